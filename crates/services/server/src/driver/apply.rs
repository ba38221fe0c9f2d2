//! The turns of the apply stage on a member that has peers, and the delivery of its answers and events.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use stages::apply::{Answer, ApplyStage, Order, Output};
use stages::commit::Job;
use stages::node::Input;
use stages::schedule::{self, Due, Stage, Unreported};
use tokio::runtime::Handle;

use super::environment::MemberEnvironment;
use super::watching::Watching;
use crate::pipeline::Work;
use crate::pipeline::mailbox::{Receiver, Sender};
use crate::pipeline::proposals::Outcome;
use crate::pipeline::proposals::Waiters;
use crate::pipeline::{Waiter, waking};

/// The apply stage, with everything that its turns need.
pub(crate) struct ApplyDriver {
    pub(crate) stage: ApplyStage<Waiter>,
    pub(crate) inbox: Receiver<Order<Waiter>>,
    pub(crate) node: Sender<Work>,
    pub(crate) recipients: Recipients,
    pub(crate) env: MemberEnvironment,
    /// Empty between turns.
    pub(crate) batch: VecDeque<Order<Waiter>>,
    pub(crate) unreported: Unreported,
}

impl ApplyDriver {
    /// Carries out the orders that have gathered, and the work that is due. Returns true after the last commit.
    pub(crate) fn turn(&mut self, due: &mut Due) -> Result<bool, machine::Fatal> {
        self.inbox.try_take(&mut self.batch);
        for order in self.batch.drain(..) {
            self.stage.push(order);
        }
        let activities = Arc::clone(&self.env.activities);
        let _busy = activities.apply.begin();
        let mut output = Output::default();
        while self.stage.step(&mut self.env, &mut output)? {
            self.deliver(mem::take(&mut output));
        }
        self.stage.run_due_work(&mut self.env, &mut output)?;
        self.deliver(output);
        if self.stage.has_ended() {
            self.stage.last_commit()?;
            self.node.send_all([Work::Node(Input::ApplyEnded)]);
            return Ok(true);
        }
        if let Some(deadline) = self.stage.deadline() {
            due.by(Stage::Apply, deadline);
        }
        Ok(false)
    }

    fn deliver(&mut self, mut output: Output<Waiter>) {
        report(mem::take(&mut output.inputs), &self.node, &mut self.unreported);
        self.recipients.deliver_from_worker(output);
    }
}

/// Gives raft the stage's inputs.
fn report(inputs: Vec<raft_driver::Input>, node: &Sender<Work>, unreported: &mut Unreported) {
    if unreported.must_wake(&inputs) {
        node.send_all(inputs.into_iter().map(Work::from));
    } else if !inputs.is_empty() {
        node.send_quietly(inputs.into_iter().map(Work::from));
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

    /// Delivers the output from a worker, after [`report`]. The worker writes a few responses itself. For many, it is faster to let the
    /// executor wake the waiting tasks; on a single member it is not.
    fn deliver_from_worker(&self, output: Output<Waiter>) {
        let is_direct = schedule::responds_directly(&output);
        let Output { inputs: _, answers, events, reloaded, jobs, replaced } = output;
        if is_direct {
            let _entered = self.executor.enter();
            inbound::connection::respond_directly(|| {
                answer(&self.waiters, answers);
                self.deliver_rest((events, reloaded), jobs);
            });
        } else {
            if !answers.is_empty() {
                let waiters = Arc::clone(&self.waiters);
                waking::wake(answers.len(), &self.executor, move || answer(&waiters, answers));
            }
            self.deliver_rest((events, reloaded), jobs);
        }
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
