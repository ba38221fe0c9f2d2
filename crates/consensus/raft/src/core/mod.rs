//! The raft state machine of one member: its state, and the dispatch of ticks and messages.
//!
//! This file dispatches messages to the files that handle them, one for each concern:
//!
//! | file | concern |
//! | --- | --- |
//! | `terms` | comparing a message's term with this member's |
//! | `check` | refusing messages that no correct peer sends |
//! | `election` | timeouts, campaigns, votes, changes of role |
//! | `failover` | an early election when the leader's process is gone |
//! | `slow_disk` | election timeouts that allow for slow and stalled disks |
//! | `quarantine` | keeping a member with a damaged state machine from leading |
//! | `propose` | appending or forwarding proposals |
//! | `fence` | forwarded proposals that are valid in one term only |
//! | `append` | replicating the log, heartbeats, committing |
//! | `thrifty` | deferring appends to followers outside the quorum |
//! | `fetch` | replicating entries that are only on the disk |
//! | `snapshot` | snapshots for followers that are too far behind |
//! | `read` | linearizable reads |
//! | `membership` | configuration changes, bootstrap |
//! | `transfer` | leadership transfer |
//! | `outbox` | when a message may be sent |
//! | `ready` | work for the driver, and its confirmation |
//! | `inspect` | read access to the member's state |

use crate::{
    confchange,
    config::Config,
    error::{ConfigError, StepError},
    log::RaftLog,
    message::{Body, Message, MessageKind},
    read_only::{ReadOnly, ReadRequest},
    ready::{Fetch, SelfAck},
    storage::Storage,
    trace::trace,
    tracker::Tracker,
    types::{Entry, HardState, LogIndex, NodeId, ReadState, Role, Term},
};

mod append;
mod check;
mod election;
mod failover;
mod fence;
mod fetch;
mod inspect;
mod membership;
mod outbox;
mod propose;
mod quarantine;
mod read;
mod ready;
mod slow_disk;
mod snapshot;
mod terms;
mod thrifty;
mod transfer;

pub use election::LISTEN_TICKS;
pub use membership::{Peer, bootstrap_entries};

/// The raft state machine of one member. The [crate documentation](crate) shows how to drive it.
pub struct Core<S> {
    config: Config,

    term: Term,
    vote: NodeId,
    role: Role,
    leader: NodeId,
    is_learner: bool,

    log: RaftLog<S>,
    tracker: Tracker,
    /// Index of the last snapshot that replaced log and configuration. The configuration already includes all changes up to it.
    restored_index: LogIndex,

    /// Messages to other members that may be sent at once.
    messages: Vec<Message>,
    /// Broadcasts that wait for the next ready, so that several proposals or reads share one message to each follower.
    unsent: outbox::Unsent,
    thrifty: thrifty::Thrifty,
    /// Messages to other members that must wait until all state and entries queued before them are durable.
    after_append: Vec<Message>,
    /// Messages to this member itself that wait for the same.
    self_acks: Vec<SelfAck>,
    /// Reads of evicted entries, for the driver.
    fetches: Vec<Fetch>,

    /// Ticks since the last message from the leader; on the leader, since the last check of the quorum.
    election_elapsed: u32,
    /// Ticks since the last heartbeat was sent.
    heartbeat_elapsed: u32,
    /// Ticks after which this member campaigns: drawn anew at each change of role.
    election_timeout: u32,
    /// Whether this member has taken part in an election since its start: it has campaigned, or voted for another one.
    has_taken_part: bool,
    slow_disk: slow_disk::SlowDisk,
    quarantine: Option<quarantine::Quarantine>,
    failover: Option<failover::Failover>,

    /// The last term whose leader has announced that it takes fenced proposals.
    fenced_term: Term,
    sequences: fence::Sequences,

    /// The member that leadership is being transferred to, or [`NodeId::NONE`].
    transferee: NodeId,
    /// No configuration change is in the log after this index. A new one is accepted only once this index is applied.
    pending_conf_index: LogIndex,
    /// A follower's proposal of a configuration change, which waits until this leader has applied the committed one before it.
    held_conf_change: Option<(NodeId, Vec<Entry>)>,
    /// Payload bytes that this leader appended and that are not known to be applied. A lower bound: entries of
    /// earlier leaders are not counted.
    uncommitted_bytes: u64,

    reads: ReadOnly,
    /// Read requests that arrived before this leader committed an entry of its term.
    early_reads: Vec<ReadRequest>,
    read_states: Vec<ReadState>,

    /// Set when the leader proved that this member's log lost entries.
    lost_log: Option<StepError>,

    ready: ready::LastReady,
}

impl<S: Storage> Core<S> {
    /// Starts a member from its storage.
    ///
    /// # Errors
    /// Fails if a setting is invalid, or if storage contradicts itself or `config.applied`.
    pub fn new(mut config: Config, storage: S) -> Result<Self, ConfigError> {
        config.validate()?;
        let (hard_state, conf_state) = storage.initial_state();
        let log = RaftLog::new(storage, config.max_applying_bytes, config.trace.clone());
        let tracker = Tracker::new(config.max_inflight_messages, config.max_inflight_bytes);
        let restored = confchange::restore(&tracker, log.last_index(), &conf_state)?;

        let mut core = Self {
            term: Term::ZERO,
            vote: NodeId::NONE,
            role: Role::Follower,
            leader: NodeId::NONE,
            is_learner: false,
            log,
            tracker,
            restored_index: LogIndex::ZERO,
            messages: Vec::new(),
            unsent: outbox::Unsent::default(),
            thrifty: thrifty::Thrifty::default(),
            after_append: Vec::new(),
            self_acks: Vec::new(),
            fetches: Vec::new(),
            election_elapsed: 0,
            heartbeat_elapsed: 0,
            election_timeout: config.election_ticks,
            has_taken_part: false,
            slow_disk: slow_disk::SlowDisk::default(),
            quarantine: None,
            failover: None,
            fenced_term: Term::ZERO,
            sequences: fence::Sequences::default(),
            transferee: NodeId::NONE,
            pending_conf_index: LogIndex::ZERO,
            held_conf_change: None,
            uncommitted_bytes: 0,
            reads: ReadOnly::new(config.read_mode),
            early_reads: Vec::new(),
            read_states: Vec::new(),
            lost_log: None,
            ready: ready::LastReady::default(),
            config,
        };
        core.switch_to_config(restored);
        if !hard_state.is_empty() {
            core.load(hard_state)?;
        }
        let applied = core.config.applied;
        if applied > LogIndex::ZERO {
            // Applied entries are committed. The commit index on disk may lag behind a state machine that is synced more often.
            let (first, last) = (core.log.applied, core.log.last_index());
            if applied < first || last < applied {
                return Err(ConfigError::AppliedOutOfRange { applied, first, last });
            }
            core.log.commit_to(applied);
            core.log.applied_to(applied, 0);
        }
        core.become_follower(core.term, NodeId::NONE);

        let last = core.log.last_id();
        trace!(
            core.config.trace,
            Info,
            "newRaft {} [peers: [{}], term: {}, commit: {}, applied: {}, lastindex: {}, lastterm: {}]",
            core.config.id,
            core.tracker
                .config
                .voters
                .ids()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(","),
            core.term,
            core.log.committed,
            core.log.applied,
            last.index,
            last.term
        );
        core.ready.start(core.soft_state(), core.hard_state());
        Ok(core)
    }

    fn load(&mut self, stored: HardState) -> Result<(), ConfigError> {
        let (first, last) = (self.log.committed, self.log.last_index());
        if stored.commit < first || last < stored.commit {
            return Err(ConfigError::CommitOutOfRange {
                id: self.config.id,
                commit: stored.commit,
                first,
                last,
            });
        }
        self.log.committed = stored.commit;
        self.term = stored.term;
        self.vote = stored.vote;
        if stored.vote != NodeId::NONE {
            self.vote_synced(stored.term);
        }
        Ok(())
    }

    /// Replaces [`Config::max_applying_bytes`] and [`Config::max_inflight_bytes`]. Call it before the first tick.
    pub fn set_byte_limits(&mut self, applying_bytes: u64, inflight_bytes: u64) {
        self.log.set_applying_bytes_max(applying_bytes);
        self.tracker.set_inflight_bytes_max(inflight_bytes.max(1));
    }

    /// Returns the stable log.
    pub fn storage(&self) -> &S {
        &self.log.storage
    }

    /// Returns the stable log for the driver to append to, before it calls [`Core::persisted`] or [`Core::advance`].
    ///
    /// In asynchronous mode the driver may append as soon as it has the [`Append`](crate::Append): the core never
    /// reads unconfirmed entries from storage. Appends must keep their order.
    pub fn storage_mut(&mut self) -> &mut S {
        &mut self.log.storage
    }

    /// Moves the logical clock on by one tick.
    pub fn tick(&mut self) {
        self.slow_disk.tick();
        match self.role {
            Role::Leader => self.tick_leader(),
            Role::Follower | Role::Candidate | Role::PreCandidate => self.tick_election(),
        }
    }

    /// Handles a message from another member.
    ///
    /// # Errors
    /// Returns why the message was not processed. A message that no correct peer sends changes nothing, except that a
    /// newer term in it may have been adopted. None of the errors ends the member; see each for what to do.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        self.check(&message)?;
        self.dispatch(message)
    }

    /// Handles a message from another member that passed [`Core::check`], or a message from this member to itself.
    fn dispatch(&mut self, message: Message) -> Result<(), StepError> {
        self.notice_late_vote(&message);
        if message.term > Term::ZERO && !self.accept_term(&message) {
            return Ok(());
        }
        let Message { from, term, body, .. } = message;
        match body {
            Body::Propose { entries } if term != Term::ZERO => self.handle_fenced(from, entries),
            Body::Propose { entries } => self.handle_propose(from, entries),
            Body::Append { prev, entries, commit } => {
                if self.follow(term, from) {
                    self.handle_append(from, prev, entries, commit);
                }
                Ok(())
            }
            Body::AppendResponse { index, rejection: None } => self.handle_accepted(from, index),
            Body::AppendResponse { index, rejection: Some(rejection) } => {
                self.handle_rejected(from, index, rejection);
                Ok(())
            }
            Body::Snapshot(snapshot) => {
                if self.follow(term, from) {
                    self.handle_snapshot(from, *snapshot)?;
                }
                Ok(())
            }
            Body::Heartbeat { commit, context, fences, leader_commit: _ } => {
                if self.follow(term, from) {
                    if fences {
                        self.fenced_term = term;
                    }
                    self.handle_heartbeat(from, commit, context)?;
                }
                Ok(())
            }
            Body::HeartbeatResponse { context } => self.handle_heartbeat_response(from, &context),
            Body::Vote(request) => {
                self.handle_vote(MessageKind::Vote, from, term, request);
                Ok(())
            }
            Body::PreVote(request) => {
                self.handle_vote(MessageKind::PreVote, from, term, request);
                Ok(())
            }
            Body::VoteResponse { reject } => {
                self.handle_vote_response(MessageKind::VoteResponse, from, reject);
                Ok(())
            }
            Body::PreVoteResponse { reject } => {
                if !reject {
                    self.count_failover_vote(from, term);
                }
                self.handle_vote_response(MessageKind::PreVoteResponse, from, reject);
                Ok(())
            }
            Body::TransferLeader => {
                self.handle_transfer(from);
                Ok(())
            }
            Body::TimeoutNow => {
                self.handle_timeout_now(from);
                Ok(())
            }
            Body::ReadIndex { context } => {
                self.handle_read_index(ReadRequest { from, context });
                Ok(())
            }
            Body::ReadIndexResponse { index, context } => {
                if self.role == Role::Follower {
                    self.read_states.push(ReadState { index, context });
                }
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests;
