//! The thread of the committer.

use std::collections::VecDeque;
use std::sync::Arc;

use stages::Committer;
use stages::commit::{CommitFailure, Effect, Job};

use super::environment::MemberEnvironment;
use crate::pipeline::Waiter;
use crate::pipeline::Work;
use crate::pipeline::mailbox::{Receiver, Sender, Wait};
use crate::pipeline::peers::Peers;

/// Runs the committer until the apply stage has ended and all its jobs are done.
pub(crate) fn run(
    committer: &Committer,
    inbox: &Receiver<Job<Waiter>>,
    node: &Sender<Work>,
    peers: &Arc<Peers>,
    mut env: MemberEnvironment,
) -> Result<(), CommitFailure> {
    let mut batch = VecDeque::new();
    let mut effects = Vec::new();
    let activities = Arc::clone(&env.activities);
    loop {
        if inbox.take(&mut batch, None) == Wait::Closed {
            return Ok(());
        }
        for job in batch.drain(..) {
            let _busy = activities.commit.begin();
            let result = committer.run(job, &mut env, &mut effects);
            // Handle the effects even after a failure: the caller of a defragmentation must learn why it failed.
            for effect in effects.drain(..) {
                match effect {
                    Effect::Node(input) => node.send_all([Work::Node(input)]),
                    // A caller that has gone needs no answer.
                    Effect::Answer(waiter, result) => drop(waiter.send(result)),
                    Effect::SendSnapshot(message, database) => {
                        peers.send_snapshot(message, database);
                    }
                }
            }
            result?;
        }
    }
}
