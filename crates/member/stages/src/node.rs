//! The node loop: runs raft, and decides what the other stages do next.
//!
//! A turn takes everything that has gathered, hands it to the [`Replica`], and carries out what comes back until nothing
//! more does. Work that gathers meanwhile is the next turn's, so that the slower the disk, the larger the batches.
//!
//! While the member knows of no other, the node loop runs the log writer and the apply stage itself, one after another: there are
//! no heartbeats that an fsync could hold up, and each hand-over to another thread costs two context switches and, on a busy
//! machine, a wait for a processor. When it hears of another member, it gives both away ([`Effect::StartThreads`]), so that
//! heartbeats, votes and elections wait neither for the disk nor for a large transaction:
//!
//! ```text
//! inline:      NodeLoop ── write ── apply ── write ── apply ─►
//! threads:     NodeLoop ──► LogWriter ───┐        (Persisted comes back as input)
//!                 ▲   └───► ApplyStage ──┼─► …    (Applied comes back as input)
//!                 └──────────────────────┘
//! ```
//!
//! A write that has only a commit index need not be durable. If no earlier write is under way, the node loop confirms it itself, which
//! saves waking the log writer and being woken by it.
//!
//! The server shares these threads between the three stages, in a way that lets no stage wait for another.
//!
//! The log writer sends the responses of a write itself ([`crate::log::take_responses`]). After that a follower usually
//! waits for the commit index, and a leader for a follower. So a completed write wakes the node loop only if it
//! [waits for that](NodeLoop::awaits_log).
//!
//! The caller drives a turn like this:
//!
//! ```text
//! node.begin_turn(is_backlogged);
//! for input in gathered { node.take(input) }
//! while node.step(env, &mut effects)? { carry out the effects }
//! ```

use std::mem;
use std::time::Duration;

use bytes::Bytes;
use proto::walpb;
use raft::{Append, Body, LogIndex, Message, NodeId, Role, StepError, Term};
use raft_driver::{Replica, Status};

use crate::admission::{Admission, LARGE_BYTES, proposal_bytes};
use crate::apply::{self, ApplyStage, Order, Output};
use crate::log::{LogWork, LogWriter};
use crate::stall::{Handover, Stage};
use crate::standing::{Facts, Monitor, Standing};
use crate::ticks::Ticker;
use crate::{Authority, Environment, Volumes};

/// Election timeouts for which forwarded proposals wait for a leader. After that, their clients are about to give up.
const LEADER_WAIT_TIMEOUTS: u32 = 5;

/// A follower that lacks more committed entries than this has been away, even if it has not noticed. etcd would send it a snapshot.
const MISSED_ENTRIES_MAX: u64 = 5000;

/// Begins the context of a read index request that only shows whether the leader hears this member.
const PROBE: &[u8] = b"in touch?";

/// Input of the node loop. `W` is a caller who waits for the end of a commit or a defragmentation.
#[derive(Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "nearly all values are the large variant; a box would cost each an allocation"
)]
pub enum Input<W> {
    /// For raft.
    Replica(raft_driver::Input),
    /// For the apply stage.
    Apply(apply::Request<W>),
    /// The file of a raft snapshot is complete: the log may record it.
    SnapshotSaved(walpb::Snapshot),
    /// The apply stage, which does not run inline, has made its last commit.
    ApplyEnded,
    /// This stage has stalled, or none is stalled any more. See [`crate::stall`].
    Stalled(Option<Stage>),
    /// The round-trip time to the most distant peer, in heartbeat intervals.
    RoundTrip(u64),
    /// Finish the work that is there, and end.
    Stop,
}

/// An action for the caller to carry out.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "the large ones are frequent, and a box would cost each an allocation"
)]
pub enum Effect<W> {
    /// Send to other members, at once. Never snapshots.
    Send(Vec<Message>),
    /// A read may go on once `index` is applied.
    ReadReady {
        /// The index to wait for.
        index: LogIndex,
        /// Names the request.
        context: Bytes,
    },
    /// The request did not get into the log, and will not.
    Dropped {
        /// The request.
        request_id: u64,
    },
    /// The status of raft has changed.
    Status(Status),
    /// The member's standing has changed.
    Standing(Standing),
    /// This replaces the leader's earlier authority over leases.
    Authority(Authority),
    /// For the log writer, once it does not run inline.
    Log(LogWork),
    /// For the [WAL reader](crate::WalReader).
    Fetch(raft_driver::Lacked),
    /// For the apply stage, once it does not run inline.
    Apply(Order<W>),
    /// Run the log writer and the apply stage on the workers from now on. They hold work already.
    StartThreads(Box<(LogWriter, ApplyStage<W>)>),
    /// Output of the apply stage while it runs inline. The node loop has already taken the `inputs` for raft.
    Applied(Output<W>),
}

/// Why the node loop failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The log cannot be written.
    #[error("write-ahead log: {0}")]
    Log(#[from] wal::Error),
    /// The state machine cannot go on.
    #[error("apply: {0}")]
    Machine(#[from] machine::Fatal),
    /// The leader counts on entries that this member acknowledged and does not have. Its vote or its next acknowledgement
    /// could undo a commit, and no message of the leader can repair the log.
    #[error(
        "{0} This member acknowledged entries that are not in its WAL: its data directory is new or an older copy, or the disk lost \
         writes. {advice}. Otherwise check that the right volume is mounted, or move its data aside and run `etcdctl member replace`",
        advice = wal::lost::RESTORE_ADVICE
    )]
    LostEntries(StepError),
}

/// The stages that may run inline.
#[derive(Debug)]
enum Stages<W> {
    /// The node loop runs them itself.
    Inline(Box<(LogWriter, ApplyStage<W>)>),
    /// They run on the workers.
    Threads,
}

/// Runs raft. See the [module's documentation](self).
pub struct NodeLoop<W> {
    replica: Replica,
    stages: Stages<W>,
    volumes: Volumes,
    status: Status,
    ticker: Ticker,
    election: Duration,
    election_ticks: u32,
    /// The term of the leader whose commit index the apply stage was told; zero after a time without a leader.
    connected_term: Term,
    /// Whether this process has not run for an election timeout, and has not learned since which entries it has missed.
    was_paused: bool,
    /// Ticks since raft last took proposals.
    leaderless_ticks: u32,
    handover: Handover,
    monitor: Monitor,
    /// The last [`Effect::Standing`].
    standing: Standing,
    admission: Admission,
    limits: raft_driver::Limits,
    /// Whether large proposals have to wait.
    is_backlogged: bool,
    /// Whether the clock must still be checked in this turn.
    is_clock_due: bool,
    /// Whether the due work of the inline stages must still be done in this turn.
    is_work_due: bool,
    has_ended: bool,
    /// Effects of the replica that are not carried out yet.
    wanted: Vec<raft_driver::Effect>,
    /// Effects for the caller.
    effects: Vec<Effect<W>>,
    /// The last raft snapshot that the log writer was told to record.
    recorded_snapshot: LogIndex,
    /// The last [`LogWork::Hold`].
    held_after: Option<LogIndex>,
    /// Writes that the log writer has not given back yet.
    writes_under_way: usize,
    /// Writes that are complete, for the replica. Empty between steps.
    persisted: Vec<Append>,
}

impl<W> NodeLoop<W> {
    /// Starts a member, with both stages inline.
    #[must_use]
    pub fn new(
        replica: Replica,
        log: LogWriter,
        apply: ApplyStage<W>,
        heartbeat: Duration,
        election: Duration,
        now: Duration,
    ) -> Self {
        let election_ticks = election.as_nanos() / heartbeat.as_nanos().max(1);
        let election_ticks = u32::try_from(election_ticks).unwrap_or(u32::MAX);
        Self {
            recorded_snapshot: replica.compactable(),
            replica,
            volumes: log.volumes().clone(),
            stages: Stages::Inline(Box::new((log, apply))),
            status: Status::default(),
            ticker: Ticker::new(heartbeat, now),
            election,
            election_ticks,
            connected_term: Term::ZERO,
            was_paused: false,
            leaderless_ticks: 0,
            handover: Handover::new(election_ticks),
            monitor: Monitor::new(election_ticks),
            standing: Standing::default(),
            admission: Admission::default(),
            limits: raft_driver::Limits::DEFAULT,
            is_backlogged: false,
            is_clock_due: true,
            is_work_due: true,
            has_ended: false,
            wanted: Vec::new(),
            effects: Vec::new(),
            held_after: None,
            writes_under_way: 0,
            persisted: Vec::new(),
        }
    }

    /// Replaces the default byte limits of the raft log. Call it before the first turn.
    pub fn set_limits(&mut self, limits: raft_driver::Limits) {
        self.limits = limits;
        self.replica.set_limits(limits);
    }

    /// Lets this member, as leader, defer appends to followers outside the quorum for up to `interval`.
    pub fn set_batch_interval(&mut self, interval: Duration) {
        self.replica.set_batch_interval(interval);
    }

    /// Begins a turn. `is_backlogged`: so much waits for a commit of the database that large proposals must wait.
    pub fn begin_turn(&mut self, is_backlogged: bool) {
        self.is_backlogged = is_backlogged;
        self.is_clock_due = true;
        self.is_work_due = true;
    }

    /// Takes an input. What follows comes out of [`NodeLoop::step`].
    pub fn take(&mut self, input: Input<W>) {
        if let Input::Replica(input) = &input {
            self.tell_monitor(input);
        }
        if let Input::Replica(raft_driver::Input::Received(message)) = &input {
            self.tell_apply_stage(message);
        }
        match input {
            Input::Replica(input @ raft_driver::Input::Persisted(_)) => {
                self.writes_under_way -= 1;
                self.replica.handle(input, &mut self.wanted);
            }
            Input::Replica(input) => match proposal_bytes(&input) {
                Some(bytes) if self.must_wait(&input, bytes) => self.hold_back(input, bytes),
                Some(_) | None => self.replica.handle(input, &mut self.wanted),
            },
            Input::Stalled(stalled) => {
                self.handover.set_stalled(stalled);
                self.monitor.set_stalled(stalled.is_some());
                self.publish_standing();
                self.replica
                    .handle(raft_driver::Input::DiskStalled(stalled.is_some()), &mut self.wanted);
            }
            Input::RoundTrip(ticks) => self.monitor.set_round_trip(ticks),
            Input::Apply(request) => self.order(Order::Request(request)),
            Input::SnapshotSaved(record) => {
                self.recorded_snapshot = LogIndex(record.index);
                self.hold_segments();
                self.log(LogWork::RecordSnapshot(record));
            }
            Input::ApplyEnded => self.has_ended = true,
            Input::Stop => self.order(Order::Stop),
        }
    }

    /// Tells the monitor of this member's requests, and of the leader's messages.
    fn tell_monitor(&mut self, input: &raft_driver::Input) {
        if let raft_driver::Input::Propose(proposal) = input {
            self.monitor.proposed(proposal.request_id);
        } else if let raft_driver::Input::ReadIndex { .. } = input {
            self.monitor.asked();
        } else if let raft_driver::Input::Received(message) = input
            && message.term >= self.status.term
            && let Body::Append { commit, .. } | Body::Heartbeat { leader_commit: commit, .. } =
                message.body
        {
            self.monitor.heard_leader(commit);
        }
    }

    /// Tells the apply stage what it needs to know of a message, before raft acts on it.
    fn tell_apply_stage(&mut self, message: &Message) {
        if let Body::Snapshot(snapshot) = &message.body {
            self.order(Order::Request(apply::Request::Offered(snapshot.clone())));
        }
        if let Body::Append { commit, .. } = message.body {
            let last = self.replica.last_index();
            // After a pause, the first appends are old ones from the socket, which show nothing missing.
            let missed_max = if self.was_paused { 0 } else { MISSED_ENTRIES_MAX };
            let has_missed = commit.0 > last.0 + missed_max;
            if message.term > self.connected_term || has_missed {
                self.connected_term = message.term;
                self.was_paused &= !has_missed;
                self.order(Order::Request(apply::Request::Connected { last, commit }));
            }
        }
    }

    /// Does the next thing that follows from the inputs and the clock, and adds to `effects` what has to be done outside.
    /// Carry that out before the next step. Returns false at the end of the turn.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn step(
        &mut self,
        env: &mut impl Environment,
        effects: &mut Vec<Effect<W>>,
    ) -> Result<bool, Failure> {
        let goes_on = self.advance(env)?;
        effects.append(&mut self.effects);
        Ok(goes_on || !effects.is_empty())
    }

    fn advance(&mut self, env: &mut impl Environment) -> Result<bool, Failure> {
        if mem::take(&mut self.is_clock_due) {
            self.tick(env);
        }
        self.admit();
        self.replica.flush(&mut self.wanted);
        if !self.wanted.is_empty() {
            let mut wanted = mem::take(&mut self.wanted);
            for effect in wanted.drain(..) {
                self.carry_out(effect, env)?;
            }
            wanted.append(&mut self.wanted);
            self.wanted = wanted;
            self.confirm_writes();
            return Ok(true);
        }
        let Stages::Inline(stages) = &mut self.stages else { return Ok(false) };
        let (log, apply) = &mut **stages;
        if log.pending_writes() > 0 {
            let is_alone = self.status.role == Role::Leader;
            log.write(is_alone, env, &mut self.persisted)?;
            // Otherwise the writes wait for space, and a later turn tries again.
            if !self.persisted.is_empty() {
                self.writes_under_way -= self.persisted.len();
                self.confirm_writes();
                return Ok(true);
            }
        }
        let mut output = Output::default();
        let mut goes_on = apply.step(env, &mut output)?;
        if !goes_on && mem::take(&mut self.is_work_due) {
            log.record_snapshot(env)?;
            apply.run_due_work(env, &mut output)?;
            self.has_ended = apply.has_ended();
            goes_on = true;
        }
        for input in output.inputs.drain(..) {
            self.replica.handle(input, &mut self.wanted);
        }
        if !output.is_empty() {
            self.effects.push(Effect::Applied(output));
        }
        Ok(goes_on)
    }

    fn persist(&mut self, append: Append) {
        if append.must_sync || self.writes_under_way > 0 || self.runs_inline() {
            self.writes_under_way += 1;
            return self.log(LogWork::Write(append));
        }
        if let Some(state) = append.hard_state {
            self.log(LogWork::Commit(state));
        }
        self.persisted.push(append);
    }

    fn confirm_writes(&mut self) {
        for append in self.persisted.drain(..) {
            self.replica.handle(raft_driver::Input::Persisted(append), &mut self.wanted);
        }
    }

    fn tick(&mut self, env: &mut impl Environment) {
        let now = env.now();
        self.replica.set_time(now);
        let Some(ticks) = self.ticker.take(now) else { return };
        env.ticked();
        self.was_paused |= ticks.late >= self.election;
        let has_followers = self.status.role == Role::Leader && !self.runs_inline();
        if has_followers && self.ticker.is_too_late(ticks.late) {
            env.heartbeat_late(ticks.late);
        }
        // First, so that the heartbeats of this tick carry the request.
        self.renew_authority(now);
        self.replica.set_wal_purged_early(self.volumes.is_wal_purged_early());
        for _ in 0..ticks.count {
            self.replica.handle(raft_driver::Input::Tick, &mut self.wanted);
        }
        self.hold_segments();
        self.tick_monitor(ticks.count, now);
        self.leaderless_ticks = if self.replica.takes_proposals() {
            0
        } else {
            self.leaderless_ticks.saturating_add(ticks.count)
        };
        if let Some(to) = self.handover.renew(ticks.count, |id| self.replica.lacks_entries(id))
            && self.replica.status().role == Role::Leader
            && self.replica.takes_proposals()
        {
            self.replica.handle(raft_driver::Input::TransferLeader(to), &mut self.wanted);
        }
        if let Some(stalled) = self.handover.tick(ticks.count) {
            self.yield_leadership(stalled, env);
        }
    }

    fn tick_monitor(&mut self, ticks: u32, now: Duration) {
        let core = self.replica.core();
        let facts = Facts {
            is_sole_voter: core.is_sole_voter(),
            is_quarantined: core.is_quarantined(),
            is_writing: self.writes_under_way > 0,
            commit: core.commit(),
            applied: core.applied_index(),
        };
        if self.monitor.tick(ticks, facts, |request_id| self.replica.is_forwarded(request_id)) {
            self.probe_leader(now);
        }
        self.publish_standing();
    }

    /// Requests a read index, to learn whether the leader hears this follower. A leader does so on each tick anyway.
    fn probe_leader(&mut self, now: Duration) {
        if self.status.role != Role::Follower || self.status.leader == NodeId::NONE {
            return;
        }
        // etcd before 3.7 ignores a request while one with the same context waits, whichever member has sent it.
        let (id, nanos) = (self.replica.core().id().0, now.as_nanos());
        let context = [PROBE, &id.to_be_bytes(), &nanos.to_be_bytes()].concat().into();
        self.monitor.asked();
        self.replica.handle(raft_driver::Input::ReadIndex { context }, &mut self.wanted);
    }

    fn publish_standing(&mut self) {
        let standing = self.monitor.standing();
        if mem::replace(&mut self.standing, standing) != standing {
            self.effects.push(Effect::Standing(standing));
        }
    }

    /// Tells the log writer which entries followers need, of those that it may purge.
    fn hold_segments(&mut self) {
        let held = self.replica.needed_after().filter(|after| *after < self.recorded_snapshot);
        if mem::replace(&mut self.held_after, held) != held {
            self.log(LogWork::Hold(held));
        }
    }

    /// Asks a quorum to confirm that this member still leads.
    fn renew_authority(&mut self, now: Duration) {
        if let Some(term) = self.replica.leader_term().filter(|_| !self.status.reads_locally) {
            let context = Authority::of_heartbeat(term, now, self.election).to_context();
            self.replica.handle(raft_driver::Input::ReadIndex { context }, &mut self.wanted);
        }
    }

    fn change_status(&mut self, status: Status, now: impl Fn() -> Duration) {
        let before = mem::replace(&mut self.status, status);
        if before.leader != status.leader {
            self.monitor.leader_changed(status.leader != NodeId::NONE);
            // Before the status: a stream that is admitted under the new leader must not end for the lack of one.
            self.publish_standing();
            if self.standing.is_cut_off {
                self.probe_leader(now());
            }
        }
        self.effects.push(Effect::Status(status));
        if status.leader == NodeId::NONE {
            self.connected_term = Term::ZERO;
        }
        let leader_term = |status: Status| (status.role == Role::Leader).then_some(status.term);
        let (led, leads) = (leader_term(before), leader_term(status));
        if led != leads && led.is_some() {
            self.order(Order::Leadership(None));
        }
        if led != leads && leads.is_some() {
            self.order(Order::Leadership(leads));
            let last = self.replica.last_index();
            self.order(Order::Request(apply::Request::Connected { last, commit: last }));
            self.renew_authority(now());
        }
        if before.reads_locally != status.reads_locally {
            // The only member has no successor, even if its disk holds up the node loop.
            let until = if status.reads_locally { Duration::MAX } else { Duration::ZERO };
            self.effects.push(Effect::Authority(Authority::until(status.term, until)));
        }
    }

    /// Transfers leadership away from a member with a stalled stage, if another member is likely to do better.
    fn yield_leadership(&mut self, stalled: Stage, env: &mut impl Environment) {
        // Heartbeat responses say nothing about the disks of the others. Acknowledgements of entries do.
        if stalled == Stage::Wal && !self.replica.is_behind_quorum() {
            return;
        }
        if let Some(to) = self.handover.attempt(&self.replica.successors()) {
            env.leadership_yielded(stalled, to);
            self.replica.handle(raft_driver::Input::TransferLeader(to), &mut self.wanted);
        }
    }

    /// Returns whether a proposal has to wait in [`Admission`].
    fn must_wait(&self, proposal: &raft_driver::Input, bytes: usize) -> bool {
        // This member's own clients are told when raft drops their proposals, and repeat them.
        let is_forwarded = matches!(proposal, raft_driver::Input::Received(_));
        self.replica.is_full()
            || self.admission.has_earlier(bytes)
            || (self.is_backlogged && bytes >= LARGE_BYTES)
            || (is_forwarded && self.expects_leader())
    }

    /// Returns whether raft takes no proposals now, but probably will soon.
    fn expects_leader(&self) -> bool {
        !self.replica.takes_proposals()
            && self.leaderless_ticks < self.election_ticks.saturating_mul(LEADER_WAIT_TIMEOUTS)
    }

    /// Lets a proposal wait, or drops it if too many wait already.
    fn hold_back(&mut self, proposal: raft_driver::Input, bytes: usize) {
        let has_room = self.admission.bytes() < self.limits.proposed_bytes || {
            let state = self.replica.conf_state();
            let members = (state.voters.len() + state.learners.len()) as u64;
            self.admission.bytes() < self.limits.waiting_bytes(members)
        };
        if has_room {
            self.admission.push(proposal, bytes);
        } else if let raft_driver::Input::Propose(proposal) = proposal {
            self.effects.push(Effect::Dropped { request_id: proposal.request_id });
        } else if let raft_driver::Input::Received(message) = proposal {
            // Its client gets a timeout, as after a message that the network lost.
            tracing::warn!(from = %message.from, bytes, "dropped a forwarded proposal; too many proposals are waiting for the disk");
        }
    }

    /// Hands waiting proposals to raft, as far as it has room for them.
    fn admit(&mut self) {
        while !self.admission.is_empty()
            && !self.replica.is_full()
            && !self.expects_leader()
            // A follower only forwards proposals, which adds nothing to its backlog.
            && let Some(proposal) = self.admission.pop(self.is_backlogged && self.status.role == Role::Leader)
        {
            self.replica.handle(proposal, &mut self.wanted);
        }
    }

    fn carry_out(
        &mut self,
        effect: raft_driver::Effect,
        env: &mut impl Environment,
    ) -> Result<(), Failure> {
        match effect {
            raft_driver::Effect::Persist(append) => self.persist(append),
            raft_driver::Effect::Apply(batch) => self.order(Order::Apply(batch)),
            raft_driver::Effect::ConfState(Ok(state)) => {
                env.configured(&state);
                if state.voters.len() + state.learners.len() > 1 {
                    self.start_threads();
                }
            }
            // The state machine validates changes before; raft knows of none that it then refuses.
            raft_driver::Effect::ConfState(Err(error)) => {
                env.conf_change_refused(&error);
                // The member that it was about may send messages, whose streams need this thread.
                self.start_threads();
            }
            raft_driver::Effect::ReadReady { index, context } => {
                self.monitor.confirmed(index);
                if self.standing.is_cut_off {
                    self.publish_standing();
                }
                match Authority::from_context(&context) {
                    None if context.starts_with(PROBE) => {}
                    None => self.effects.push(Effect::ReadReady { index, context }),
                    Some(_) if self.status.reads_locally => {}
                    Some(authority) => {
                        let authority = authority.confirmed(env.now(), self.election);
                        self.effects.push(Effect::Authority(authority));
                    }
                }
            }
            raft_driver::Effect::Dropped { request_id } => {
                self.effects.push(Effect::Dropped { request_id });
            }
            raft_driver::Effect::Status(status) => self.change_status(status, || env.now()),
            raft_driver::Effect::Fetch(fetch) => self.effects.push(Effect::Fetch(fetch)),
            raft_driver::Effect::Send(messages) => self.effects.push(Effect::Send(messages)),
            raft_driver::Effect::SendSnapshot(message) => {
                self.order(Order::Request(apply::Request::SendSnapshot(message)));
            }
            raft_driver::Effect::Install(snapshot) => {
                // Only another member sends snapshots, whether this one has heard of it or not.
                self.start_threads();
                self.order(Order::Install(snapshot));
            }
            raft_driver::Effect::Rejected(error) => match error {
                StepError::CommitOutOfRange { .. } => return Err(Failure::LostEntries(error)),
                // About one message: the next may be fine.
                StepError::Dropped(_)
                | StepError::PeerNotFound
                | StepError::LocalSender
                | StepError::NotAddressee { .. }
                | StepError::Malformed { .. } => env.message_refused(&error),
            },
        }
        Ok(())
    }

    fn start_threads(&mut self) {
        if let Some(stages) = self.take_stages() {
            // Before anything else is done: effects may need the state machine.
            self.effects.insert(0, Effect::StartThreads(stages));
        }
    }

    /// Gives the log writer and the apply stage away, to run on the workers, if the node loop has them. For a
    /// member that knows at its start that it is not alone; afterwards the node loop decides itself.
    pub fn take_stages(&mut self) -> Option<Box<(LogWriter, ApplyStage<W>)>> {
        match mem::replace(&mut self.stages, Stages::Threads) {
            Stages::Inline(stages) => Some(stages),
            Stages::Threads => None,
        }
    }

    fn order(&mut self, order: Order<W>) {
        match &mut self.stages {
            Stages::Inline(stages) => stages.1.push(order),
            Stages::Threads => self.effects.push(Effect::Apply(order)),
        }
    }

    fn log(&mut self, work: LogWork) {
        match &mut self.stages {
            Stages::Inline(stages) => stages.0.push(work),
            Stages::Threads => self.effects.push(Effect::Log(work)),
        }
    }

    /// Returns whether the log writer and the apply stage run inline.
    #[must_use]
    pub fn runs_inline(&self) -> bool {
        matches!(self.stages, Stages::Inline(_))
    }

    /// Returns whether a completed write needs a turn at once. Otherwise it can wait for the next turn. Call it between turns.
    #[must_use]
    pub fn awaits_log(&self) -> bool {
        self.replica.awaits_persisted() || !self.admission.is_empty()
    }

    /// Returns when the next turn is due, if no input comes before.
    pub fn deadline(&mut self) -> Duration {
        let inline = match &mut self.stages {
            Stages::Inline(stages) => stages.1.deadline(),
            Stages::Threads => None,
        };
        let others = inline.into_iter().chain(self.replica.deferred_until());
        others.fold(self.ticker.next(), Duration::min)
    }

    /// Returns whether all work is done after [`Input::Stop`], but for the last commit of an inline stage.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the approximate memory of the proposals that wait before raft.
    #[must_use]
    pub fn waiting_bytes(&self) -> u64 {
        self.admission.bytes()
    }

    /// Returns the replica, to read raft's state.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns the apply stage, if it runs inline.
    #[must_use]
    pub fn apply_stage(&self) -> Option<&ApplyStage<W>> {
        match &self.stages {
            Stages::Inline(stages) => Some(&stages.1),
            Stages::Threads => None,
        }
    }

    /// Returns the apply stage, if it runs inline. See [`ApplyStage::machine_mut`].
    pub fn apply_stage_mut(&mut self) -> Option<&mut ApplyStage<W>> {
        match &mut self.stages {
            Stages::Inline(stages) => Some(&mut stages.1),
            Stages::Threads => None,
        }
    }

    /// Ends the inline stages. The last commit is made if the node loop [has ended](NodeLoop::has_ended), but not after the
    /// failure of another stage. The log is closed even if the commit fails, because the next start begins with it.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn finish(self) -> Result<(), Failure> {
        let Stages::Inline(stages) = self.stages else { return Ok(()) };
        let (log, mut apply) = *stages;
        let committed = if self.has_ended { apply.last_commit() } else { Ok(()) };
        let closed = log.close();
        committed?;
        closed?;
        Ok(())
    }
}
