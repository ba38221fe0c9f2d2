//! Thread of the apply stage, and the delivery of its answers and events.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use stages::apply::{Answer, ApplyStage, Order, Output};
use stages::commit::Job;
use stages::node::Input;
use tokio::runtime::Handle;

use super::environment::MemberEnvironment;
use super::watching::Watching;
use crate::pipeline::Work;
use crate::pipeline::mailbox::{Receiver, Sender, Wait};
use crate::pipeline::proposals::Outcome;
use crate::pipeline::proposals::Waiters;
use crate::pipeline::{Waiter, waking};

/// The node loop is woken for the report of applied entries only after this many bytes, far below those that make raft wait for it.
/// Otherwise it finds the report at its next turn.
const UNREPORTED_BYTES_MAX: u64 = 64 << 10;

/// Runs the stage until it is told to stop, then makes the last commit.
pub(crate) fn run(
    mut stage: ApplyStage<Waiter>,
    inbox: &Receiver<Order<Waiter>>,
    node: &Sender<Work>,
    recipients: &Recipients,
    mut env: MemberEnvironment,
) -> Result<(), machine::Fatal> {
    let mut arrived = VecDeque::new();
    let mut output = Output::default();
    let mut unreported_bytes = 0;
    let activities = Arc::clone(&env.activities);
    loop {
        let busy = activities.apply.begin();
        while stage.step(&mut env, &mut output)? {
            report(mem::take(&mut output.inputs), node, &mut unreported_bytes);
            recipients.deliver_from_thread(mem::take(&mut output));
        }
        stage.run_due_work(&mut env, &mut output)?;
        report(mem::take(&mut output.inputs), node, &mut unreported_bytes);
        recipients.deliver_from_thread(mem::take(&mut output));
        if stage.has_ended() {
            stage.last_commit()?;
            node.send_all([Work::Node(Input::ApplyEnded)]);
            return Ok(());
        }
        drop(busy);
        let deadline = stage.deadline().map(|due| env.instant(due));
        if inbox.take(&mut arrived, deadline) == Wait::Closed {
            // The node loop has ended without stopping this stage: another stage has failed, and the member ends.
            return Ok(());
        }
        for order in arrived.drain(..) {
            stage.push(order);
        }
    }
}

/// Gives raft the stage's inputs.
fn report(inputs: Vec<replica::Input>, node: &Sender<Work>, unreported_bytes: &mut u64) {
    match inputs.as_slice() {
        [] => {}
        [replica::Input::Applied(done)]
            if *unreported_bytes + done.encoded_bytes <= UNREPORTED_BYTES_MAX =>
        {
            *unreported_bytes += done.encoded_bytes;
            node.send_by_deadline(inputs.into_iter().map(Work::from));
        }
        _ => {
            *unreported_bytes = 0;
            node.send_all(inputs.into_iter().map(Work::from));
        }
    }
}

/// Recipients of the apply stage's output, except for the node loop.
#[derive(Debug)]
pub(crate) struct Recipients {
    pub(crate) committer: Sender<Job<Waiter>>,
    pub(crate) watch: Arc<Watching>,
    pub(crate) waiters: Arc<Waiters<Outcome>>,
    /// Executor of the tasks that wait for answers.
    pub(crate) executor: Handle,
}

impl Recipients {
    /// Delivers the output while the stage runs in the thread of the node loop, which has already taken the `inputs` for itself.
    pub(crate) fn deliver(&self, output: Output<Waiter>) {
        let Output { inputs: _, answers, events, reloaded, jobs, replaced } = output;
        answer(&self.waiters, answers);
        self.deliver_rest((events, reloaded), jobs);
        drop(replaced);
    }

    /// Delivers the output from the stage's own thread, after [`report`]. Here it is faster to let the executor wake the waiting tasks; in the
    /// thread of the node loop it is not.
    fn deliver_from_thread(&self, output: Output<Waiter>) {
        let Output { inputs: _, answers, events, reloaded, jobs, replaced } = output;
        if !answers.is_empty() {
            let waiters = Arc::clone(&self.waiters);
            waking::wake(answers.len(), &self.executor, move || answer(&waiters, answers));
        }
        self.deliver_rest((events, reloaded), jobs);
        drop(replaced);
    }

    fn deliver_rest(
        &self,
        (events, reloaded): (Vec<Arc<mvcc::EventBatch>>, Option<i64>),
        jobs: Vec<Job<Waiter>>,
    ) {
        if !events.is_empty() {
            // The size of this queue is limited by the requests in flight: the hub takes whole batches, and
            // never waits for a watcher.
            self.watch.publish(events);
        }
        if let Some(revision) = reloaded {
            self.watch.reloaded(revision);
        }
        if !jobs.is_empty() {
            self.committer.send_all(jobs);
        }
    }
}

impl Drop for Recipients {
    /// Stops the watch stage, because there will be no more events. It would not notice by itself: the streams have senders
    /// for its inbox too.
    fn drop(&mut self) {
        self.watch.stop();
    }
}

fn answer(waiters: &Waiters<Outcome>, answers: Vec<Answer>) {
    for Answer { request_id, data, outcome } in answers {
        waiters.finish(request_id, &data, Outcome::Applied(outcome));
    }
}

#[cfg(test)]
mod tests;
