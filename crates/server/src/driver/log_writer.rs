//! The thread of the log writer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use replica::Input;
use stages::LogWriter;
use stages::log::LogWork;

use super::environment::MemberEnvironment;
use crate::pipeline::Work;
use crate::pipeline::mailbox::{Receiver, Sender, Wait};

/// Time without a write after which the last commit index is written, although nothing waits for it.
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
        if !persisted.is_empty() {
            node.send_all(persisted.drain(..).map(Input::Persisted).map(Work::from));
        }
        let busy = activities.wal.begin();
        log.record_snapshot(&mut env)?;
        drop(busy);
        let pause_ends = log.has_staged().then(|| Instant::now() + PAUSE);
        match inbox.take(&mut batch, pause_ends) {
            Wait::Closed => return log.close(),
            Wait::TimedOut => {
                let _busy = activities.wal.begin();
                log.write_staged()?;
            }
            Wait::Ready => {}
        }
        for work in batch.drain(..) {
            log.push(work);
        }
    }
}
