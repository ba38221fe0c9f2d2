//! Drives the raft core of one member and keeps its work in order: entries are persisted before they are acknowledged, committed
//! before they are applied, and applied before they are read.
//!
//! [`Replica`] wraps the raft core. Its caller passes in each event as an [`Input`], carries out the [`Effect`]s that come back,
//! and reports their completion as further inputs. Nothing here blocks, reads a clock or starts a thread, so the server and the
//! simulator run the same code.
//!
//! ```text
//!  Propose ──► raft core ──► Persist ─────► (log writer) ──► Persisted ──┐
//!                 │  │                                                    │
//!                 │  └─────► Send ────────► (peers) ───────► Received ────┤
//!                 ▼                                                       ▼
//!               Apply ◄───────────────── committed ◄───────────────── raft core
//!                 └────────────────────► (state machine) ──► Applied
//! ```
//!
//! Invariants
//! - the caller carries out `Persist` effects in order, and `Apply` effects in order;
//! - the messages in [`Append::responses`] are sent only after that write is durable; messages in a `Send` effect may be sent at
//!   once (Raft thesis, section 10.2.1);
//! - a request that this member proposed reaches the state machine without being decoded again, but only if the committed entry
//!   has the index and term under which it was proposed;
//! - a proposal is reported as [dropped](Effect::Dropped) at most once, and only if it can never be committed (`proposed`, `forwarded`);
//! - a leader keeps the entries that its followers still need, in memory or in the WAL (`retention`);
//! - the log in memory stays within [`Limits`] while the WAL or the state machine hangs, if the caller asks [`Replica::is_full`];
//! - [`Status::reads_locally`] is set only while a read of the applied state is linearizable without contacting other members.

mod forwarded;
mod limits;
mod proposed;
mod retention;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::InternalRaftRequest;
use raft::{
    Append, Applied, Body, ConfChange, ConfChangeError, ConfChangeV2, ConfState, Config,
    ConfigError, Core, Entry, EntryId, Fetch, HardState, LogIndex, MemoryStorage, Message, NodeId,
    Peer, Ready, Role, SharedTrace, Snapshot, SplitMix64, StepError, Storage as _, Term,
};

use forwarded::Forwarded;
pub use limits::{Limits, RESTART_BYTES};
use proposed::Proposed;
use retention::Retention;

/// The state and the settings that a replica starts with.
pub struct Setup {
    /// Id of this member.
    pub id: NodeId,
    /// The snapshot that the log starts from. Only its metadata is used.
    pub snapshot: Snapshot,
    /// Term, vote and commit index of the log.
    pub hard_state: HardState,
    /// The entries up to the snapshot that can be read from the WAL, as [`MemoryStorage::restore_evicted`] takes them.
    pub evicted: Vec<EntryId>,
    /// The last entry of the newest raft snapshot on disk. The log may be compacted up to it.
    pub compactable: LogIndex,
    /// The log's entries after the snapshot.
    pub entries: Vec<Entry>,
    /// Entries up to this one are not handed out to the state machine again: it has applied them.
    pub applied: LogIndex,
    /// The initial members, if the log is new.
    pub bootstrap: Vec<Peer>,
    /// Whether the entries for the initial members are encoded without their id of zero, as in etcd 3.7.
    pub omits_bootstrap_ids: bool,
    /// Ticks without a leader after which the member campaigns.
    pub election_ticks: u32,
    /// Whether to ask for votes before raising the term.
    pub pre_vote: bool,
    /// Seed for the election timeout and the sequence numbers of proposals. Must be different for each member and each start.
    pub seed: u64,
    /// Receives the log lines of the raft core.
    pub trace: SharedTrace,
}

/// A request to be proposed.
#[derive(Debug, Clone)]
pub struct Proposal {
    /// Identifies the request for the caller that waits for its outcome.
    pub request_id: u64,
    /// The encoded request: the data of its log entry.
    pub data: Bytes,
    /// The decoded request.
    pub request: Arc<InternalRaftRequest>,
}

/// An event that the replica has to handle.
#[derive(Debug)]
pub enum Input {
    /// A heartbeat interval has passed.
    Tick,
    /// Propose a client's write request.
    Propose(Proposal),
    /// Propose a request that this member decided on as the leader of this term, such as revoking a lease that expired on its clock.
    /// Unless the member still leads in that term, the request is dropped.
    ProposeAsLeader(Term, Proposal),
    /// Propose a membership change.
    ProposeConfChange {
        /// Identifies the request for the caller that waits for its outcome.
        request_id: u64,
        /// The change.
        change: ConfChange,
    },
    /// A message from another member.
    Received(Message),
    /// A write to the log is durable. Comes once for each [`Effect::Persist`], in order.
    Persisted(Append),
    /// Entries are applied. Comes once for each [`Effect::Apply`], in order.
    Applied(Applied),
    /// The state machine applied a conf change. If it found the change invalid, `change` has no member id and no effect.
    /// Answered with [`Effect::ConfState`].
    ConfChangeApplied {
        /// Index of its entry.
        index: LogIndex,
        /// The change, as the state machine applied it.
        change: ConfChangeV2,
    },
    /// Request a read index for a linearizable read. Answered with [`Effect::ReadReady`]. The answer may get lost; then repeat
    /// the request.
    ReadIndex {
        /// Identifies the request.
        context: Bytes,
    },
    /// A raft snapshot was saved, so older entries can be removed from memory.
    SnapshotTaken {
        /// The last entry in the snapshot.
        index: LogIndex,
        /// The conf state at that entry.
        conf_state: ConfState,
        /// The membership document for snapshot messages to other members.
        data: Bytes,
        /// The last entry before the catch-up entries. It is removed once no follower needs it.
        compact: LogIndex,
    },
    /// Start an election without waiting for the timeout.
    Campaign,
    /// This member can reach these members. Report this repeatedly after a start, until there is a leader: once they are enough
    /// for an election, this member does not wait for the whole timeout.
    Connected(BTreeSet<NodeId>),
    /// Transfer leadership to that member. A follower forwards this to the leader.
    TransferLeader(NodeId),
    /// If this member leads, transfer leadership to the active voter whose log is most up to date. Used when this member stops
    /// or cannot do the leader's work.
    YieldLeadership,
    /// This member's disk has stalled, or works again. See [`Core::set_disk_stalled`].
    DiskStalled(bool),
    /// This member's state machine is damaged, so it must not lead. See [`Core::quarantine`].
    Quarantine,
    /// This member's state machine is intact again.
    EndQuarantine,
    /// As leader, avoid relying on these members. See [`Core::set_unfit`].
    Unfit(BTreeSet<NodeId>),
    /// As leader, send a snapshot to a member whose state machine is damaged, unless any snapshot is on its way. The member installs it
    /// beneath its log, and so gets entries meanwhile.
    Repair(NodeId),
    /// A message to that member was lost.
    Unreachable(NodeId),
    /// No byte of this forwarded proposal has left this member, and none will.
    NotSent(Message),
    /// That member's process seems to be gone. See [`Core::report_gone`].
    Gone(NodeId),
    /// The entries of an [`Effect::Fetch`], or none if the follower is to get a snapshot. Comes once for each.
    Fetched(Fetch, Vec<Entry>),
    /// The message for an [`Effect::SendSnapshot`] is complete. Report it before [`Input::SnapshotSent`]; otherwise this member
    /// keeps more entries for the receiver than necessary.
    SnapshotMade {
        /// The receiver.
        to: NodeId,
        /// The last entry applied to the state that is sent.
        index: LogIndex,
    },
    /// An [`Effect::SendSnapshot`] has succeeded or failed. Comes once for each.
    SnapshotSent {
        /// The receiver.
        to: NodeId,
        /// Whether the receiver has accepted the snapshot.
        is_taken: bool,
    },
}

/// Work that the replica hands to its caller.
#[derive(Debug)]
pub enum Effect {
    /// Send these messages to other members at once. Snapshots are never among them.
    Send(Vec<Message>),
    /// Send the database to a member that needs compacted entries. The caller first replaces the snapshot in the message by the
    /// metadata and the membership document of the state that it sends. Report the end with [`Input::SnapshotSent`].
    SendSnapshot(Message),
    /// Decide whether a follower gets these entries from the WAL, and return them with [`Input::Fetched`].
    Fetch(Lacked),
    /// Replace the content of the state machine by that of a received snapshot, before applying later entries. The log already
    /// has a durable record of the snapshot.
    Install(Snapshot),
    /// Write to the log. When the write is durable, return this with [`Input::Persisted`]; the replica then sends the responses,
    /// unless the caller has taken them out.
    Persist(Append),
    /// Apply entries to the state machine, and report it with [`Input::Applied`].
    Apply(Apply),
    /// The conf state after the change that was reported with [`Input::ConfChangeApplied`].
    ConfState(Result<ConfState, ConfChangeError>),
    /// A linearizable read may proceed once `index` is applied.
    ReadReady {
        /// The index to wait for.
        index: LogIndex,
        /// Identifies the request.
        context: Bytes,
    },
    /// The proposal will never be committed: there is no leader, for example, or a new leader has replaced its entry.
    Dropped {
        /// Id of the request.
        request_id: u64,
    },
    /// The raft core refused a message from a peer.
    Rejected(StepError),
    /// The status has changed.
    Status(Status),
}

/// Entries that a follower lacks, and that are not in memory.
#[derive(Debug, Clone, Copy)]
pub struct Lacked {
    /// The next part of them.
    pub fetch: Fetch,
    /// The number of all entries that the follower lacks.
    pub count: u64,
    /// Whether the leader has promised them to this follower: they are catch-up entries, or the follower has responded ever since they were.
    pub is_kept: bool,
    /// Whether the follower was sent a snapshot last, and did not take it.
    pub has_snapshot_failed: bool,
}

/// Committed entries for the state machine.
#[derive(Debug)]
pub struct Apply {
    /// The entries, in order.
    pub entries: Vec<Committed>,
    /// Return this with [`Input::Applied`].
    pub done: Applied,
}

/// A committed entry.
#[derive(Debug, Clone)]
pub struct Committed {
    /// The entry.
    pub entry: Entry,
    /// The decoded request, if this member proposed it as leader.
    pub request: Option<Arc<InternalRaftRequest>>,
}

/// Raft status of a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Status {
    /// The current term.
    pub term: Term,
    /// The leader, or [`NodeId::NONE`].
    pub leader: NodeId,
    /// This member's role.
    pub role: Role,
    /// Commit index.
    pub commit: LogIndex,
    /// Whether a read of this member's applied state is linearizable without a read index. This requires that the member leads
    /// and is the only member, and that it has applied an entry of its own term and all entries that were committed while there
    /// were other members. It has then applied every write that was ever acknowledged.
    pub reads_locally: bool,
    /// Whether this member is a learner.
    pub is_learner: bool,
}

/// Progress of a member, as the leader knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Follower {
    /// Id of the member.
    pub id: NodeId,
    /// The last entry that is known to be in its log.
    pub match_index: LogIndex,
    /// Whether it is a learner.
    pub is_learner: bool,
}

/// The raft core of one member, and the state that keeps its work in order.
pub struct Replica {
    core: Core<MemoryStorage>,
    proposed: Proposed,
    forwarded: Forwarded,
    status: Status,
    /// Number of snapshots that are being sent to each member.
    transfers: BTreeMap<NodeId, u32>,
    /// See [`Lacked::has_snapshot_failed`].
    failed_transfers: BTreeSet<NodeId>,
    retention: Retention,
    limits: Limits,
    /// Memory of the writes that were handed out and are not durable yet.
    unwritten_bytes: u64,
    /// Commit index when this member began to lead as the only member. `None` while there are others, or while it does not lead.
    sole_member_since: Option<LogIndex>,
}

impl Replica {
    /// Creates a replica.
    ///
    /// # Errors
    /// The parts of `setup` contradict each other.
    pub fn new(setup: Setup) -> Result<Self, ConfigError> {
        let mut storage = MemoryStorage::new();
        if !setup.snapshot.is_empty() {
            // An empty storage accepts any snapshot.
            storage
                .apply_snapshot(setup.snapshot)
                .map_err(|_| ConfigError::Bootstrap("snapshot is out of date"))?;
        }
        storage.restore_evicted(setup.evicted);
        storage.set_hard_state(setup.hard_state);
        storage.append(setup.entries);
        let mut config = Config::new(setup.id, Box::new(SplitMix64::new(setup.seed)));
        config.election_ticks = setup.election_ticks;
        config.pre_vote = setup.pre_vote;
        config.applied = setup.applied;
        config.trace = setup.trace;
        let limits = Limits::DEFAULT;
        config.max_applying_bytes = limits.applying_bytes;
        config.max_inflight_bytes = limits.inflight_bytes();
        let mut core = Core::new(config, storage)?;
        match setup.bootstrap.as_slice() {
            [] => {}
            peers if setup.omits_bootstrap_ids => core.bootstrap_without_ids(peers)?,
            peers => core.bootstrap(peers)?,
        }
        let applied = EntryId { term: Term::ZERO, index: core.applied_index() };
        Ok(Self {
            core,
            forwarded: Forwarded::new(setup.seed, applied),
            proposed: Proposed::default(),
            status: Status::default(),
            transfers: BTreeMap::new(),
            failed_transfers: BTreeSet::new(),
            retention: Retention::new(setup.election_ticks, setup.compactable),
            limits,
            unwritten_bytes: 0,
            sole_member_since: None,
        })
    }

    /// Replaces [`Limits::DEFAULT`]. Call it before the first input.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
        self.core.set_byte_limits(limits.applying_bytes, limits.inflight_bytes());
    }

    /// Says whether the WAL may lose an entry soon after it is applied. More entries then stay in memory.
    pub fn set_wal_purged_early(&mut self, is_early: bool) {
        self.retention.is_wal_purged_early = is_early;
    }

    /// Returns the last entry up to which the raft snapshots allow compaction.
    #[must_use]
    pub fn compactable(&self) -> LogIndex {
        self.retention.compactable
    }

    /// Turns thrifty replication on. See [`Core::set_batch_interval`].
    pub fn set_batch_interval(&mut self, interval: Duration) {
        self.core.set_batch_interval(interval);
    }

    /// Sets the time for thrifty replication. Call it once for each batch of inputs, before [`Replica::flush`].
    pub fn set_time(&mut self, now: Duration) {
        self.core.set_time(now);
    }

    /// Returns when [`Replica::set_time`] must be called, because a deferred append is due.
    #[must_use]
    pub fn deferred_until(&self) -> Option<Duration> {
        self.core.deferred_until()
    }

    /// Handles an input and adds its immediate effects to `effects`. After a batch of inputs, call [`Replica::flush`].
    ///
    /// The two are separate so that a batch of proposals becomes one write: `flush` asks the core for work once per batch.
    pub fn handle(&mut self, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Tick => {
                self.retention.tick(&self.core);
                self.core.tick();
                self.evict_entries();
            }
            Input::Propose(proposal) => self.propose(proposal, effects),
            Input::ProposeAsLeader(term, proposal) if self.leader_term() != Some(term) => {
                effects.push(Effect::Dropped { request_id: proposal.request_id });
            }
            Input::ProposeAsLeader(_, proposal) => self.propose(proposal, effects),
            Input::ProposeConfChange { request_id, change } => {
                if self.core.propose_conf_change(&change).is_err() {
                    effects.push(Effect::Dropped { request_id });
                }
            }
            // Empty appends too: a response would make the leader send entries again. It probes until this member has room.
            Input::Received(Message { body: Body::Append { .. }, .. }) if self.is_behind() => {}
            Input::Received(message) => {
                if let Err(error) = self.core.step(message) {
                    effects.push(Effect::Rejected(error));
                }
            }
            Input::Persisted(append) => self.persisted(append, effects),
            Input::Applied(done) => {
                self.core.applied(done);
                self.evict_entries();
            }
            Input::ConfChangeApplied { index, change } => {
                effects.push(Effect::ConfState(self.core.apply_conf_change_at(index, &change)));
            }
            Input::ReadIndex { context } => self.core.read_index(context),
            Input::SnapshotTaken { index, conf_state, data, compact } => {
                self.snapshot_taken(index, conf_state, data, compact);
            }
            Input::Campaign => self.core.campaign(),
            Input::Connected(members) => self.core.hasten_first_campaign(&members),
            Input::TransferLeader(to) => self.core.transfer_leader(to),
            Input::YieldLeadership => self.yield_leadership(),
            Input::DiskStalled(is_stalled) => self.core.set_disk_stalled(is_stalled),
            Input::Quarantine => self.core.quarantine(),
            Input::EndQuarantine => self.core.end_quarantine(),
            Input::Unfit(members) => self.core.set_unfit(&members),
            Input::Repair(_) if !self.transfers.is_empty() || !self.core.is_leader() => {}
            Input::Repair(to) => {
                self.transfers.insert(to, 1);
                let (from, term, body) =
                    (self.core.id(), self.core.term(), Body::Snapshot(Box::default()));
                effects.push(Effect::SendSnapshot(Message { from, to, term, body }));
            }
            Input::Unreachable(id) => self.core.report_unreachable(id),
            Input::NotSent(message) => self.not_sent(&message, effects),
            Input::Gone(id) => self.core.report_gone(id),
            Input::Fetched(fetch, entries) => self.fetched(fetch, entries),
            Input::SnapshotMade { to, index } => self.core.snapshot_made(to, index),
            Input::SnapshotSent { to, is_taken } => self.snapshot_sent(to, is_taken),
        }
    }

    /// Adds the remaining effects of all inputs since the last call.
    pub fn flush(&mut self, effects: &mut Vec<Effect>) {
        while self.core.has_ready() {
            let ready = self.core.ready();
            self.carry_out(ready, effects);
        }
        let status = self.current_status();
        if status != self.status {
            self.status = status;
            effects.push(Effect::Status(status));
        }
    }

    /// Returns the status as of the last [`Replica::flush`].
    #[must_use]
    pub fn status(&self) -> Status {
        self.status
    }

    /// Returns the current term, if this member leads. Unlike [`Replica::status`], it includes the inputs since the last flush.
    #[must_use]
    pub fn leader_term(&self) -> Option<Term> {
        self.core.is_leader().then(|| self.core.term())
    }

    /// Returns whether this member has forwarded that request to a leader, and has not seen it committed or lost.
    #[must_use]
    pub fn is_forwarded(&self, request_id: u64) -> bool {
        self.forwarded.contains(request_id)
    }

    /// Returns the raft core, to read its state.
    #[must_use]
    pub fn core(&self) -> &Core<MemoryStorage> {
        &self.core
    }

    /// Returns the index of the last entry in the log, even if it is not durable yet.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.core.last_index()
    }

    /// Returns the current conf state.
    #[must_use]
    pub fn conf_state(&self) -> ConfState {
        self.core.conf_state()
    }

    /// Returns the progress of all members, including this one. Empty unless this member leads.
    #[must_use]
    pub fn followers(&self) -> Vec<Follower> {
        if !self.core.is_leader() {
            return Vec::new();
        }
        let follower = |(id, progress): (NodeId, &raft::Progress)| Follower {
            id,
            match_index: progress.match_index,
            is_learner: progress.is_learner,
        };
        self.core.progress().map(follower).collect()
    }

    /// Returns whether this member leads, and has so many entries to write and apply that further proposals should wait.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.core.proposed_bytes() > self.limits.proposed_bytes
            // Small entries take much more memory than their data while they wait for the WAL.
            || (self.unwritten_bytes > self.limits.needed_bytes / 2 && self.core.is_leader())
    }

    /// Returns whether [`Input::Persisted`] could have effects other than its responses. Call it after [`Replica::flush`].
    #[must_use]
    pub fn awaits_persisted(&self) -> bool {
        self.core.awaits_persisted()
    }

    /// Returns whether raft takes proposals now: there is a leader, and if it is this member, it is not transferring leadership.
    #[must_use]
    pub fn takes_proposals(&self) -> bool {
        let status = self.core.status();
        status.soft_state.leader != NodeId::NONE && status.transferee == NodeId::NONE
    }

    /// Returns the approximate memory of the log, including the entries that are being written.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.core.storage().size_bytes() + self.unwritten_bytes
    }

    /// Returns whether this follower must write or apply entries before it accepts more. Entries that are written and not committed
    /// are no reason: it may take another append to commit them.
    fn is_behind(&self) -> bool {
        self.log_bytes() > self.limits.needed_bytes
            && !self.core.is_leader()
            && (self.unwritten_bytes > 0 || self.core.applied_index() < self.core.commit())
    }

    /// Returns the voters that could take over from this leader: they respond, and have written all committed entries that were
    /// not deferred.
    #[must_use]
    pub fn successors(&self) -> Vec<NodeId> {
        let is_fit = |(id, progress): &(NodeId, &raft::Progress)| {
            *id != self.core.id()
                && !progress.is_learner
                && (progress.match_index >= self.core.commit() || progress.lacks_only_deferred())
                && self.retention.keeps_entries_for(*id, progress)
        };
        let mut members: Vec<_> = self.core.progress().filter(is_fit).collect();
        // An unfit member is still better than a leader that cannot write.
        members.sort_by_key(|(_, progress)| std::cmp::Reverse(progress.transferee_rank()));
        members.into_iter().map(|(id, _)| id).collect()
    }

    /// Returns the entry after which the WAL should keep all entries, because a follower lacks them.
    #[must_use]
    pub fn needed_after(&self) -> Option<LogIndex> {
        self.retention.needed_after(&self.core)
    }

    /// Returns whether this member leads, and that one has not acknowledged all its entries.
    #[must_use]
    pub fn lacks_entries(&self, member: NodeId) -> bool {
        let last = self.core.last_index();
        self.core.progress().any(|(id, progress)| id == member && progress.match_index < last)
    }

    /// Returns whether this member leads, and a quorum of the others has written entries that its own WAL lacks.
    #[must_use]
    pub fn is_behind_quorum(&self) -> bool {
        let mut members = self.core.progress();
        members
            .any(|(id, progress)| id == self.core.id() && progress.match_index < self.core.commit())
    }

    fn yield_leadership(&mut self) {
        // A transfer in progress goes on: two transferees would split the vote.
        if !self.core.is_leader() || !self.takes_proposals() {
            return;
        }
        let own = self.core.id();
        let fittest = self
            .core
            .progress()
            .filter(|(id, progress)| *id != own && !progress.is_learner && progress.recent_active)
            .max_by_key(|(_, progress)| (progress.transferee_rank(), progress.match_index))
            .map(|(id, _)| id);
        if let Some(to) = fittest {
            self.core.transfer_leader(to);
        }
    }

    fn propose(&mut self, proposal: Proposal, effects: &mut Vec<Effect>) {
        if self.core.leader_fences() {
            match self.core.propose_fenced(proposal.data.clone(), self.forwarded.next_sequence()) {
                Ok(()) => self.forwarded.push(&proposal.data, Some(self.core.term())),
                Err(_) => effects.push(Effect::Dropped { request_id: proposal.request_id }),
            }
            return;
        }
        let was_leader = self.core.is_leader();
        if self.core.propose(proposal.data.clone()).is_err() {
            effects.push(Effect::Dropped { request_id: proposal.request_id });
            return;
        }
        // A follower forwards the proposal to the leader and does not learn its index.
        if was_leader {
            let id = EntryId { term: self.core.term(), index: self.core.last_index() };
            self.proposed.push(id, proposal.request_id, proposal.request);
        } else {
            self.forwarded.push(&proposal.data, None);
        }
    }

    fn not_sent(&mut self, message: &Message, effects: &mut Vec<Effect>) {
        // A proposal that this member only passed on has no waiter here.
        if let Body::Propose { entries } = &message.body
            && let [entry] = entries.as_slice()
            && message.from == self.core.id()
            && let Some(request_id) = self.forwarded.not_sent(entry, message.term)
        {
            effects.push(Effect::Dropped { request_id });
        }
    }

    fn persisted(&mut self, append: Append, effects: &mut Vec<Effect>) {
        self.unwritten_bytes = self.unwritten_bytes.saturating_sub(limits::write_bytes(&append));
        let Append { hard_state, snapshot, entries, responses, done, .. } = append;
        send(responses, effects);
        let storage = self.core.storage_mut();
        if let Some(hard_state) = hard_state {
            storage.set_hard_state(hard_state);
        }
        if let Some(snapshot) = snapshot {
            // An outdated snapshot changes nothing, and the core learns that from `done`.
            if storage.apply_snapshot(snapshot.clone()).is_ok() {
                effects.push(Effect::Install(snapshot));
            }
        }
        storage.append(entries);
        self.core.persisted(done);
    }

    fn snapshot_taken(
        &mut self,
        index: LogIndex,
        conf_state: ConfState,
        data: Bytes,
        compact: LogIndex,
    ) {
        // Fails if a newer snapshot was taken or received meanwhile. That one serves as well.
        let _ = self.core.storage_mut().create_snapshot(index, Some(conf_state), data);
        self.retention.snapshot_taken(compact, &self.core);
        self.evict_entries();
    }

    fn snapshot_sent(&mut self, to: NodeId, is_taken: bool) {
        if is_taken {
            self.failed_transfers.remove(&to);
            self.retention.catches_up(to);
        } else {
            self.failed_transfers.insert(to);
        }
        if is_taken && self.core.is_leader() {
            // etcd updates its applied index only when it applies an entry. Until then, it refuses all requests as "too many". If raft
            // drops this entry, leadership is being transferred, and the next leader appends one.
            let _ = self.core.propose(Bytes::new());
        }
        if let Some(others) = self.transfers.remove(&to).and_then(|count| count.checked_sub(1))
            && others > 0
        {
            // A member that leads again may still be sending a snapshot from its earlier term, which the receiver ignores. The
            // raft core waits for the newest transfer, so the end of an earlier one is not reported to it.
            self.transfers.insert(to, others);
            return;
        }
        self.core.report_snapshot(to, is_taken);
    }

    fn fetched(&mut self, fetch: Fetch, entries: Vec<Entry>) {
        if !entries.is_empty() {
            self.failed_transfers.remove(&fetch.to);
            self.retention.hold(fetch.to, fetch.first.prev());
            self.retention.catches_up(fetch.to);
        }
        self.core.fetched(fetch, entries);
    }

    /// Removes the entries from memory that [`Retention`] does not keep there.
    fn evict_entries(&mut self) {
        let Some(evict) = self.retention.due_eviction(&self.core, &self.limits) else { return };
        let (applied, conf_state) = (self.core.applied_index(), self.core.conf_state());
        let storage = self.core.storage_mut();
        if storage.snapshot_index() < evict {
            // The log needs a snapshot that covers the removed entries. Its data is added when it is sent.
            let _ = storage.create_snapshot(applied, Some(conf_state), Bytes::new());
        }
        // Fails only for entries beyond the log, and applied entries are in it.
        let _ = storage.evict(evict);
    }

    fn carry_out(&mut self, ready: Ready, effects: &mut Vec<Effect>) {
        let Ready { soft_state: _, read_states, messages, append, apply, fetches } = ready;
        for fetch in fetches {
            let count = self.core.last_index().0.saturating_sub(fetch.first.prev().0);
            let is_kept = fetch.first > self.retention.kept_after(fetch.to);
            let has_snapshot_failed = self.failed_transfers.contains(&fetch.to);
            effects.push(Effect::Fetch(Lacked { fetch, count, is_kept, has_snapshot_failed }));
        }
        for message in &messages {
            if matches!(message.body, Body::Snapshot(_)) {
                // The snapshot is made later, from the state at that time. It includes at least the entries applied now.
                self.core.snapshot_made(message.to, self.core.applied_index());
                *self.transfers.entry(message.to).or_default() += 1;
            }
        }
        send(messages, effects);
        if let Some(append) = append {
            self.unwritten_bytes += limits::write_bytes(&append);
            effects.push(Effect::Persist(append));
        }
        if let Some(apply) = apply {
            let entries = apply
                .entries
                .into_iter()
                .map(|entry| {
                    let mut lost = |request_id| effects.push(Effect::Dropped { request_id });
                    self.forwarded.committed(&entry, &mut lost);
                    Committed { request: self.proposed.take(entry.id(), lost), entry }
                })
                .collect();
            effects.push(Effect::Apply(Apply { entries, done: apply.done }));
        }
        for read in read_states {
            effects.push(Effect::ReadReady { index: read.index, context: read.context });
        }
    }

    fn current_status(&mut self) -> Status {
        let status = self.core.status();
        Status {
            term: status.hard_state.term,
            leader: status.soft_state.leader,
            role: status.soft_state.role,
            commit: status.hard_state.commit,
            reads_locally: self.reads_locally(),
            is_learner: self.core.is_learner(),
        }
    }

    fn reads_locally(&mut self) -> bool {
        // Being the only voter is not enough: a learner may apply an entry before this member does, and show it to its clients.
        let is_sole_member = self.core.is_sole_voter() && self.core.progress().take(2).count() == 1;
        if !is_sole_member {
            self.sole_member_since = None;
            return false;
        }
        // Members that have left may have applied the entries up to here, and shown them to their clients.
        let since = *self.sole_member_since.get_or_insert(self.core.commit());
        let applied = self.core.applied_index();
        applied >= since
            && self.core.storage().term(applied).is_ok_and(|term| term == self.core.term())
    }
}

/// Adds the effects that send these messages. Snapshots get effects of their own.
fn send(messages: Vec<Message>, effects: &mut Vec<Effect>) {
    let is_snapshot = |message: &Message| matches!(message.body, Body::Snapshot(_));
    if messages.iter().any(is_snapshot) {
        let (snapshots, others): (Vec<_>, Vec<_>) = messages.into_iter().partition(is_snapshot);
        if !others.is_empty() {
            effects.push(Effect::Send(others));
        }
        effects.extend(snapshots.into_iter().map(Effect::SendSnapshot));
    } else if !messages.is_empty() {
        effects.push(Effect::Send(messages));
    }
}

#[cfg(test)]
mod tests;
