//! The turns of the node loop.
//!
//! A single member runs them on one thread. Once the member learns of another member, the node loop moves to the [`workers`]. Each turn then
//! reads the streams from other members first, and writes its messages itself. So a message needs one wake-up from socket to socket, and it
//! does not wait for requests of clients. Everything else between members (handshakes, posted messages, databases, probes) runs on the
//! executor of the client requests.

use std::collections::VecDeque;
use std::mem;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use peer::Poller;
use raft_driver::Status;
use stages::apply::Order;
use stages::log::LogWork;
use stages::node::{Effect, Failure};
use stages::schedule::{Due, Stage, Unreported};
use stages::{ApplyStage, Environment as _, LogWriter, NodeLoop};
use tokio::runtime::Runtime;

use super::apply::{ApplyDriver, Recipients};
use super::environment::MemberEnvironment;
use super::log_writer::LogDriver;
use super::{Failures, workers};
use crate::pipeline::mailbox::{Receiver, Runner, Sender, mailbox};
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
    Stage(#[from] Failure),
    /// A worker thread cannot be started.
    #[error("start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// The node loop, with everything that its turns need.
pub(crate) struct NodeDriver {
    pub(crate) node: NodeLoop<Waiter>,
    pub(crate) inbox: Receiver<Work>,
    /// Sender for the inbox, for the other stages.
    pub(crate) sender: Sender<Work>,
    pub(crate) failures: Failures,
    pub(crate) wal_reader: Sender<raft_driver::Lacked>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) waiters: Arc<Waiters<Outcome>>,
    /// Recipients of the apply stage's output. They move with the stage when it stops running inline.
    pub(crate) recipients: Option<Recipients>,
    pub(crate) env: MemberEnvironment,
    pub(crate) poller: Arc<Poller>,
    /// The inboxes of the log writer and the apply stage, once they do not run inline.
    pub(crate) stages: Option<(Sender<LogWork>, Sender<Order<Waiter>>)>,
    /// The log writer and the apply stage, from [`NodeDriver::detach`] until the workers start.
    pub(crate) detached: Option<(LogDriver, ApplyDriver)>,
    /// Work from the inbox. Like `effects`, it is empty between turns.
    pub(crate) batch: VecDeque<Work>,
    pub(crate) effects: Vec<Effect<Waiter>>,
}

impl NodeDriver {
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
            // The workers begin with a turn of each stage, so what is due does not matter here.
            let has_ended = self.turn(&mut Due::default())?.is_break();
            match self.detached.take() {
                Some((log, apply)) if has_ended => {
                    drop(apply);
                    return Ok(log.close().map_err(Failure::Log)?);
                }
                Some((log, apply)) => {
                    drop(busy);
                    return Ok(workers::run(self, log, apply, streams)?);
                }
                None if has_ended => return Ok(self.node.finish()?),
                None => drop(busy),
            }
            let deadline = self.env.instant(self.node.deadline());
            // `self` has a sender for its own inbox, so it is never closed.
            self.inbox.take(&mut self.batch, Some(deadline));
        }
    }

    /// Reads the streams and runs a turn. `runner` is woken for the next input. Returns true when the node loop has ended.
    pub(crate) fn worker_turn(
        &mut self,
        runner: &Weak<dyn Runner>,
        due: &mut Due,
    ) -> Result<bool, Failure> {
        self.inbox.unpark();
        let is_data_left = self.poller.read_ready();
        self.inbox.try_take(&mut self.batch);
        if self.turn(due)?.is_break() {
            return Ok(true);
        }
        if is_data_left || !self.inbox.park(runner, self.node.awaits_log()) {
            due.now(Stage::Node);
        }
        due.by(Stage::Node, self.node.deadline());
        Ok(false)
    }

    /// Handles the batch and its effects. Returns `Break` when the node loop has to end.
    fn turn(&mut self, due: &mut Due) -> Result<ControlFlow<()>, Failure> {
        self.node.begin_turn(self.env.backlog.is_full());
        for work in self.batch.drain(..) {
            match work {
                Work::Node(input) => self.node.take(input),
                // A caller that has gone needs no answer.
                Work::Followers(reply) => drop(reply.send(self.node.replica().followers())),
                Work::Abort => return Ok(ControlFlow::Break(())),
            }
        }
        let mut messages = Vec::new();
        while self
            .node
            .step(&mut self.env, &mut self.effects)
            .inspect_err(|failure| self.record_lost_entries(failure))?
        {
            let mut effects = mem::take(&mut self.effects);
            for effect in effects.drain(..) {
                self.carry_out(effect, &mut messages, due);
            }
            self.effects = effects;
        }
        // Together, so that each stream needs one write.
        if !messages.is_empty() {
            self.env.peers.send(messages);
        }
        Ok(if self.node.has_ended() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    /// Keeps a member that has lost acknowledged entries from voting after a restart.
    fn record_lost_entries(&self, failure: &Failure) {
        let Failure::LostEntries(raft::StepError::CommitOutOfRange { commit, .. }) = failure else {
            return;
        };
        let recorded = vfs::real::RealDir::open(self.env.config.wal_path())
            .and_then(|dir| wal::lost::record(&dir, commit.0).map_err(std::io::Error::other));
        if let Err(error) = recorded {
            tracing::error!(%error, "failed to record that the WAL is outdated; do not restart this member with its data");
        }
    }

    fn carry_out(
        &mut self,
        effect: Effect<Waiter>,
        outbox: &mut Vec<raft::Message>,
        due: &mut Due,
    ) {
        match effect {
            Effect::Send(messages) if outbox.is_empty() => *outbox = messages,
            Effect::Send(messages) => outbox.extend(messages),
            Effect::ReadReady { index, context } => self.reads.confirm(&context, index),
            Effect::Dropped { request_id } => {
                self.waiters.finish_dropped(request_id, Outcome::Dropped);
            }
            Effect::Status(status) => self.share_status(&status),
            Effect::Standing(standing) => self.env.health.standing.set(standing),
            Effect::Authority(authority) => self.env.raft_status.set_authority(authority),
            Effect::Fetch(fetch) => self.wal_reader.send_all([fetch]),
            Effect::Log(work) => {
                due.log_work(&work, || self.env.now());
                if let Some((log, _)) = &self.stages {
                    log.send_all([work]);
                }
            }
            Effect::Apply(order) => {
                due.now(Stage::Apply);
                if let Some((_, apply)) = &self.stages {
                    apply.send_all([order]);
                }
            }
            Effect::StartThreads(stages) => self.detach(*stages),
            Effect::Applied(output) => {
                if let Some(recipients) = &self.recipients {
                    recipients.deliver(output);
                }
            }
        }
    }

    fn share_status(&self, status: &Status) {
        let leader_before = self.env.raft_status.leader();
        self.env.raft_status.update(status);
        if leader_before != status.leader {
            log_leader(self.env.apply_log.member_id, leader_before, status);
            self.reads.leader_changed(status.leader != raft::NodeId::NONE);
            if status.leader != raft::NodeId::NONE {
                self.env.metrics.consensus.leader_changes.count();
            }
        }
    }

    /// Prepares the log writer and the apply stage for the workers.
    pub(crate) fn detach(&mut self, (log, stage): (LogWriter, ApplyStage<Waiter>)) {
        let Some(recipients) = self.recipients.take() else { return };
        let (log_sender, inbox) = mailbox(usize::MAX);
        let (node, env) = (self.sender.clone(), self.env.clone());
        let log =
            LogDriver { log, inbox, node, env, batch: VecDeque::new(), persisted: Vec::new() };
        let (apply_sender, inbox) = mailbox(usize::MAX);
        let (node, env, batch) = (self.sender.clone(), self.env.clone(), VecDeque::new());
        let apply = ApplyDriver {
            stage,
            inbox,
            node,
            recipients,
            env,
            batch,
            unreported: Unreported::default(),
        };
        self.stages = Some((log_sender, apply_sender));
        self.detached = Some((log, apply));
    }
}

/// Logs a change of leader, in the words of etcd's raft.
fn log_leader(own: raft::NodeId, before: raft::NodeId, status: &Status) {
    let change = match (before, status.leader) {
        (before, raft::NodeId::NONE) => format!("lost leader {before}"),
        (raft::NodeId::NONE, now) => format!("elected leader {now}"),
        (before, now) => format!("changed leader from {before} to {now}"),
    };
    tracing::info!(logger = "raft", "raft.node: {own} {change} at term {}", status.term);
}
