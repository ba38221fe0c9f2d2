//! Thread of the node loop.
//!
//! Once the member learns of another member, the streams from other members are tasks on this thread, which run between the
//! turns of the node loop, and a turn writes its messages itself. So a message needs one wake-up from socket to socket instead of three with a change
//! of threads each, and it does not wait for requests of clients. Everything else between members (handshakes, posted
//! messages, databases, probes) runs on the executor of the client requests.

use std::collections::VecDeque;
use std::future::{Future as _, poll_fn};
use std::mem;
use std::ops::ControlFlow;
use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::thread::JoinHandle;

use replica::Status;
use stages::apply::Order;
use stages::log::LogWork;
use stages::node::Effect;
use stages::{ApplyStage, LogWriter, NodeLoop};
use tokio::runtime::Runtime;
use tokio::task::yield_now;
use tokio::time::sleep_until;

use super::apply::{self, Recipients};
use super::environment::MemberEnvironment;
use super::{Failures, log_writer};
use crate::pipeline::mailbox::{Receiver, Sender, mailbox};
use crate::pipeline::proposals::Outcome;
use crate::pipeline::proposals::Waiters;
use crate::pipeline::reads::Reads;
use crate::pipeline::{Waiter, Work};

/// Maximum number of inputs that clients can queue. With 256 bytes each they take some megabytes, and on two cores clients
/// never have that many in flight. Beyond it, requests are refused with "too many requests".
pub(crate) const INBOX_CAPACITY: usize = 20_000;

/// Why the node loop failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeFailure {
    /// A stage that runs in this thread failed, or the log lacks entries that this member acknowledged.
    #[error(transparent)]
    Stage(#[from] stages::node::Failure),
    /// The thread of a stage cannot be started.
    #[error("start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// The inbox and the thread of a stage.
type Stage<W> = (Sender<W>, JoinHandle<()>);

/// The node loop, with everything that its thread needs.
pub(crate) struct NodeThread {
    pub(crate) node: NodeLoop<Waiter>,
    pub(crate) inbox: Receiver<Work>,
    /// Sender for the inbox, for the other stages.
    pub(crate) sender: Sender<Work>,
    pub(crate) failures: Failures,
    pub(crate) reads: Arc<Reads>,
    pub(crate) waiters: Arc<Waiters<Outcome>>,
    /// Recipients of the apply stage's output. They move to its thread once it has one.
    pub(crate) recipients: Option<Recipients>,
    pub(crate) env: MemberEnvironment,
    /// The log writer and the apply stage, once they have threads.
    pub(crate) stages: Option<(Stage<LogWork>, Stage<Order<Waiter>>)>,
    /// Work from the inbox. Like `effects`, it is empty between turns.
    pub(crate) batch: VecDeque<Work>,
    pub(crate) effects: Vec<Effect<Waiter>>,
}

impl NodeThread {
    /// Runs until it is told to stop. Then the state machine makes its last commit and the log is closed. `streams` is the
    /// executor of this thread, for the streams from and to other members.
    pub(crate) fn run(self, streams: Runtime) -> Result<(), NodeFailure> {
        let ended = self.run_with(&streams);
        // Do not wait for blocking tasks. They must not delay the end, or the report of a failure.
        streams.shutdown_background();
        ended
    }

    fn run_with(mut self, streams: &Runtime) -> Result<(), NodeFailure> {
        let activities = Arc::clone(&self.env.activities);
        loop {
            let busy = activities.inline.begin();
            if self.turn()?.is_break() {
                return self.finish();
            }
            drop(busy);
            if !self.node.runs_inline() {
                // As a task, it runs right after a stream has delivered a message. Before the future of `block_on`, tokio would poll
                // the sockets again.
                return match streams.block_on(streams.spawn(self.run_beside_streams())) {
                    Ok(ended) => ended?.finish(),
                    Err(error) => resume_unwind(error.into_panic()),
                };
            }
            let deadline = self.env.instant(self.node.deadline());
            // `self` has a sender for its own inbox, so it is never closed.
            self.inbox.take(&mut self.batch, Some(deadline));
        }
    }

    /// Runs the node loop once there are other members. The tasks of the streams run while the inbox is
    /// empty, and between two turns. Returns when the node loop has to end.
    async fn run_beside_streams(mut self) -> Result<Self, NodeFailure> {
        let mut ticking = pin!(sleep_until(self.env.instant(self.node.deadline()).into()));
        loop {
            if !self.inbox.is_empty() {
                // Let the streams run, however busy the inbox is.
                yield_now().await;
            }
            let awaits_log = self.node.awaits_log();
            poll_fn(|context| match self.inbox.poll_take(&mut self.batch, awaits_log, context) {
                Poll::Pending => ticking.as_mut().poll(context),
                // `self` has a sender for its own inbox, so it is never closed.
                Poll::Ready(_) => Poll::Ready(()),
            })
            .await;
            if self.turn()?.is_break() {
                return Ok(self);
            }
            let deadline = self.env.instant(self.node.deadline());
            if ticking.deadline().into_std() != deadline {
                ticking.as_mut().reset(deadline.into());
            }
        }
    }

    /// Handles the batch and its effects. Returns `Break` when the node loop has to end.
    fn turn(&mut self) -> Result<ControlFlow<()>, NodeFailure> {
        self.node.begin_turn(self.env.backlog.is_full());
        for work in self.batch.drain(..) {
            match work {
                Work::Node(input) => self.node.take(input, &mut self.env),
                // A caller that has gone needs no answer.
                Work::Followers(reply) => drop(reply.send(self.node.replica().followers())),
                Work::Abort => return Ok(ControlFlow::Break(())),
            }
        }
        let mut messages = Vec::new();
        while self.node.step(&mut self.env, &mut self.effects)? {
            let mut effects = mem::take(&mut self.effects);
            for effect in effects.drain(..) {
                self.carry_out(effect, &mut messages)?;
            }
            self.effects = effects;
        }
        // Together, so that each stream needs one write.
        if !messages.is_empty() {
            self.env.peers.send(messages);
        }
        Ok(if self.node.has_ended() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    fn carry_out(
        &mut self,
        effect: Effect<Waiter>,
        outbox: &mut Vec<raft::Message>,
    ) -> Result<(), NodeFailure> {
        match effect {
            Effect::Send(messages) if outbox.is_empty() => *outbox = messages,
            Effect::Send(messages) => outbox.extend(messages),
            Effect::ReadReady { index, context } => self.reads.confirm(&context, index),
            Effect::Dropped { request_id } => {
                self.waiters.finish_dropped(request_id, Outcome::Dropped);
            }
            Effect::Status(status) => self.share_status(&status),
            Effect::Log(work) => match (&self.stages, &work) {
                (Some(((log, _), _)), LogWork::Commit(_)) => log.send_by_deadline([work]),
                (Some(((log, _), _)), _) => log.send_all([work]),
                (None, _) => {}
            },
            Effect::Apply(order) => {
                if let Some((_, (apply, _))) = &self.stages {
                    apply.send_all([order]);
                }
            }
            Effect::StartThreads(stages) => self.start_threads(*stages)?,
            Effect::Applied(output) => {
                if let Some(recipients) = &self.recipients {
                    recipients.deliver(output);
                }
            }
        }
        Ok(())
    }

    fn share_status(&self, status: &Status) {
        let leader_before = self.env.raft_status.leader();
        self.env.raft_status.update(status);
        if leader_before != status.leader {
            log_leader(self.env.apply_log.member_id, leader_before, status);
            if status.leader != raft::NodeId::NONE {
                // Not when the leader is lost: a round that began then would fail too, with all reads that had waited for it.
                self.reads.leader_changed();
                self.env.metrics.consensus.leader_changes.count();
            }
        }
    }

    /// Gives log writer and apply stage threads of their own.
    pub(crate) fn start_threads(
        &mut self,
        (log, apply): (LogWriter, ApplyStage<Waiter>),
    ) -> std::io::Result<()> {
        let Some(recipients) = self.recipients.take() else { return Ok(()) };
        let (log_sender, inbox) = mailbox(usize::MAX);
        let (node, env) = (self.sender.clone(), self.env.clone());
        let log_thread =
            self.failures.spawn("wal", move || log_writer::run(log, &inbox, &node, env))?;
        let (apply_sender, inbox) = mailbox(usize::MAX);
        let (node, env) = (self.sender.clone(), self.env.clone());
        let apply_thread = self
            .failures
            .spawn("apply", move || apply::run(apply, &inbox, &node, &recipients, env))?;
        self.stages = Some(((log_sender, log_thread), (apply_sender, apply_thread)));
        Ok(())
    }

    /// Ends the stages, the apply stage first. The log is closed even if the last commit fails, because the
    /// next start begins with it.
    fn finish(self) -> Result<(), NodeFailure> {
        if let Some((log, apply)) = self.stages {
            join_stage(apply);
            join_stage(log);
        }
        Ok(self.node.finish()?)
    }
}

/// Closes a stage's inbox and waits for its thread. If the stage failed, it has already reported that.
fn join_stage<W>((inbox, thread): Stage<W>) {
    drop(inbox);
    let _ = thread.join();
}

/// Logs a change of leader, in the words of etcd's raft.
fn log_leader(own: u64, before: raft::NodeId, status: &Status) {
    let (now, term) = (status.leader.0, status.term.0);
    match (before, status.leader) {
        (before, raft::NodeId::NONE) => tracing::info!(
            logger = "raft",
            "raft.node: {own:x} lost leader {:x} at term {term}",
            before.0
        ),
        (raft::NodeId::NONE, _) => tracing::info!(
            logger = "raft",
            "raft.node: {own:x} elected leader {now:x} at term {term}"
        ),
        (before, _) => tracing::info!(
            logger = "raft",
            "raft.node: {own:x} changed leader from {:x} to {now:x} at term {term}",
            before.0
        ),
    }
}
