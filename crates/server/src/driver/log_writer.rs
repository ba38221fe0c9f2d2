//! The thread of the log writer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use replica::Input;
use stages::LogWriter;
use stages::log::{LogWork, take_responses};

use super::environment::MemberEnvironment;
use crate::pipeline::Work;
use crate::pipeline::mailbox::{Receiver, Sender, Wait};

/// Time without a write after which the last commit index is written, although nothing waits for it. A commit index usually follows a
/// write within this time, and then does not wake the thread.
const PAUSE: Duration = Duration::from_millis(5);

/// Runs the log writer until the node loop has ended, then closes the log.
pub(crate) fn run(
    mut log: LogWriter,
    inbox: &Receiver<LogWork>,
    node: &Sender<Work>,
    mut env: MemberEnvironment,
) -> Result<(), wal::Error> {
    let mut batch = VecDeque::new();
    let mut persisted = Vec::new();
    let activities = Arc::clone(&env.activities);
    loop {
        let busy = activities.wal.begin();
        log.write(false, &mut env, &mut persisted)?;
        drop(busy);
        let has_written = !persisted.is_empty();
        if has_written {
            let responses = take_responses(&mut persisted);
            node.send_if_awaited(persisted.drain(..).map(Input::Persisted).map(Work::from));
            if !responses.is_empty() {
                env.peers.send(responses);
            }
        }
        let busy = activities.wal.begin();
        log.record_snapshot(&mut env)?;
        drop(busy);
        let pause_ends = (has_written || log.has_staged()).then(|| Instant::now() + PAUSE);
        if inbox.take(&mut batch, pause_ends) == Wait::Closed {
            return log.close();
        }
        for work in batch.drain(..) {
            log.push(work);
        }
        if log.pending_writes() == 0 && pause_ends.is_some_and(|end| Instant::now() >= end) {
            let _busy = activities.wal.begin();
            log.write_staged()?;
        }
    }
}
