//! The [`stages::Environment`] of a simulated member: provides its clock, and lets the witness check
//! everything that the stages do.

use std::collections::VecDeque;
use std::time::Duration;

use lease::Lessor;
use machine::{Effect, Machine};
use raft::{Append, ConfChangeError, ConfState, LogIndex, NodeId, StepError};
use stages::apply::{CaughtUp, CaughtUpFrom};
use stages::catch_up::{Follower, Reason};
use stages::defrag::Cancellation;
use stages::stall::Stage;
use stages::{Environment, LogWrite, SpaceStatus};

use super::degraded::Degraded;
use super::env::{Env, Event, Life, Step};
use super::marks::Mark;
use super::plant::PlantedBug;
use crate::solo::lock;
use crate::violation::{Violation, broken};

/// Time after which a removed member stops. Until then, it can tell the others about its removal.
const RETIRE_US: u64 = 1_000_000;

/// The part of raft's state that is certainly on disk.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Durable {
    pub(super) term: u64,
    pub(super) vote: u64,
    pub(super) last: u64,
}

/// Observations about the stages of a member.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) durable: Durable,
    /// Index of the last entry in the committed database.
    pub(super) committed: u64,
    /// Index of the last entry in the database when the member started, or last installed one.
    pub(super) held: u64,
    /// The member's database.
    pub(super) backend: Option<backend::Reader>,
    /// Number of durable writes to the log.
    pub(super) durable_writes: u64,
    /// Number of bytes that are applied but not committed.
    pub(super) uncommitted: u64,
    /// Whether the log has begun a new segment, so that the next one must be preallocated.
    pub(super) has_new_segment: bool,
    pub(super) space: SpaceStatus,
    /// Whether a defragmentation is copying.
    pub(super) is_defragmenting: bool,
    /// The leases from before an installed snapshot, for a planted bug.
    pub(super) kept_leases: Option<Lessor>,
}

/// The environment of a stage during one call.
pub(super) struct Surroundings<'a> {
    life: Life,
    now: Duration,
    seen: &'a mut Seen,
    env: &'a mut Env,
    /// The rest of the batch that is being applied.
    batch: VecDeque<raft::Entry>,
    /// The first check that failed.
    broken: Option<Violation>,
}

impl<'a> Surroundings<'a> {
    pub(super) fn new(life: Life, now: Duration, seen: &'a mut Seen, env: &'a mut Env) -> Self {
        Self { life, now, seen, env, batch: VecDeque::new(), broken: None }
    }

    pub(super) fn plant(&self) -> PlantedBug {
        self.env.plant
    }

    /// Returns an error if a check failed.
    pub(super) fn end(self) -> Step {
        self.broken.map_or(Ok(()), |violation| Err(violation.into()))
    }

    fn check(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.broken.get_or_insert(violation);
        }
    }

    fn trace(&mut self, what: &'static str, numbers: [u64; 3]) {
        self.env.trace(self.life.node, what, numbers);
    }

    /// Compares the state machine with the model.
    fn check_state(&mut self, machine: &Machine) {
        // While entries are replayed after a restart, the database is ahead of the applied index.
        let index = machine.applied().max(self.seen.held);
        let lessor = machine.lessor();
        let result =
            self.env.witness.holds(self.life.node, index, &machine.reader(), &lock(&lessor));
        // The comparison may be the first to read a damaged page.
        if self.seen.backend.as_ref().is_none_or(|backend| backend.damage().is_none()) {
            self.check(result);
        }
    }
}

impl Environment for Surroundings<'_> {
    fn now(&self) -> Duration {
        self.now
    }

    fn next_request_id(&mut self) -> u64 {
        self.env.name()
    }

    fn leadership_yielded(&mut self, _stalled: Stage, _to: NodeId) {
        self.env.mark(Mark::LeadershipYielded);
        self.trace("yield", [0; 3]);
    }

    fn configured(&mut self, state: &ConfState) {
        self.trace("conf", [state.voters.len() as u64, state.learners.len() as u64, 0]);
    }

    fn conf_change_refused(&mut self, error: &ConfChangeError) {
        // The state machine has validated the change before.
        self.check(broken("raft takes committed changes", error.to_string()));
    }

    fn message_refused(&mut self, error: &StepError) {
        self.trace("refused", [0; 3]);
        let why = error.to_string();
        if matches!(error, StepError::Dropped(_))
            && self.env.degraded.as_ref().is_some_and(Degraded::has_quick_elections)
        {
            self.check(broken("forwarded proposals outlast a handover", why.clone()));
        }
        // A leader that was deposed while it sent a snapshot may send one of a later term than its own.
        let is_late = why.contains("snapshot is out of reach");
        if why.contains("malformed") && !is_late {
            self.check(broken("messages of correct peers are taken", why));
        }
    }

    fn log_written(&mut self, appends: &[Append], _write: &LogWrite) {
        self.seen.durable_writes += 1;
        let durable = &mut self.seen.durable;
        for append in appends {
            if let Some(snapshot) = &append.snapshot {
                durable.last = snapshot.metadata.index.0;
            }
            if let Some(state) = &append.hard_state {
                (durable.term, durable.vote) = (state.term.0, state.vote.0);
            }
            if let Some(last) = append.entries.last() {
                durable.last = last.index.0;
            }
        }
        let numbers = [durable.term, durable.last, appends.len() as u64];
        self.trace("durable", numbers);
    }

    fn segment_wanted(&mut self) {
        self.seen.has_new_segment = true;
    }

    fn follower(&self, _id: NodeId) -> Follower {
        Follower { replays_safely: self.env.swarm.are_followers_retcd, has_started: true }
    }

    fn snapshot_chosen(&mut self, lacked: &raft_driver::Lacked, reason: Reason) {
        self.trace("snapshot chosen", [lacked.fetch.first.0, lacked.count, reason as u64]);
    }

    fn fetch_failed(&mut self, fetch: &raft::Fetch, _error: &dyn std::error::Error) {
        self.env.mark(Mark::EntriesPurged);
        self.trace("not in wal", [fetch.first.0, 0, 0]);
    }

    fn space_changed(&mut self, status: &SpaceStatus, space: &stages::Space) {
        for (is_so, mark) in [
            (status.is_short, Mark::VolumeFull),
            (status.commit_waits, Mark::CommitWaitedForSpace),
            (status.wal_waits, Mark::WalWaitedForSpace),
        ] {
            if is_so {
                self.env.mark(mark);
            }
        }
        let waits = 10 * u64::from(status.wal_waits) + u64::from(status.commit_waits);
        self.trace("short", [u64::from(status.is_short), waits, space.db_free_bytes]);
        self.seen.space = status.clone();
    }

    fn batch_begins(&mut self, entries: &[raft_driver::Committed]) {
        self.batch = entries.iter().map(|committed| committed.entry.clone()).collect();
    }

    fn entry_begins(&mut self, _entry: &machine::Committed, _machine: &Machine) {
        let entry = self.batch.pop_front().expect("each entry belongs to a batch");
        let result = self.env.witness.applies(self.life.node, &entry, self.env.now_us());
        self.check(result);
        for mark in self.env.witness.take_seen() {
            self.env.mark(mark);
        }
    }

    fn caught_up(&mut self, how: &CaughtUp) {
        self.env.mark(match how.from {
            CaughtUpFrom::Log => Mark::CaughtUpFromLog,
            CaughtUpFrom::Snapshot => Mark::CaughtUpFromSnapshot,
        });
    }

    fn entry_applied(
        &mut self,
        entry: &machine::Committed,
        applied: &machine::Applied,
        machine: &Machine,
        _took: Duration,
    ) {
        let (id, index) = (self.life.node, entry.index);
        let is_new = index > self.seen.held;
        if !machine.is_suspended() {
            let result = self.env.witness.answers(id, index, is_new, applied.outcome.as_ref());
            self.check(result);
        }
        if let Some(batch) = &applied.events {
            let result = self.env.witness.publishes(id, batch);
            self.check(result);
        }
        for effect in &applied.effects {
            match effect {
                Effect::Compact(_) => self.env.mark(Mark::Compacted),
                Effect::SelfRemoved => {
                    self.env.mark(Mark::MemberRemoved);
                    self.env.after(RETIRE_US, Event::Retire(self.life));
                }
                _ => {}
            }
        }
    }

    fn batch_applied(&mut self, machine: &Machine) {
        self.trace("apply", [machine.applied(), machine.revision().unsigned_abs(), 0]);
        if self.env.disk.chance_ppm(10_000) {
            self.check_state(machine);
        }
    }

    fn uncommitted(&mut self, bytes: u64) {
        self.seen.uncommitted = bytes;
    }

    fn install_begins(&mut self, index: LogIndex, machine: &Machine) {
        self.trace("install", [index.0, machine.applied(), 0]);
        self.env.mark(Mark::SnapshotInstalled);
        if index.0 < machine.applied() {
            self.env.mark(Mark::InstalledBeneathLog);
        }
        if self.env.plant == PlantedBug::LeasesKeptAtInstall {
            let empty = Lessor::new(lease::Config::default());
            self.seen.kept_leases = Some(std::mem::replace(&mut *lock(&machine.lessor()), empty));
        }
    }

    fn quarantine_changed(&mut self, is_quarantined: bool) {
        self.trace("quarantine", [is_quarantined.into(), 0, 0]);
        self.env.mark(if is_quarantined { Mark::Quarantined } else { Mark::Repaired });
    }

    fn install_prepared(&mut self) {
        super::transfer::keep_second_copies(self.env, self.life);
    }

    fn installed(&mut self, machine: &Machine) {
        if let Some(kept) = self.seen.kept_leases.take() {
            *lock(&machine.lessor()) = kept;
        }
        // A leader that still replays its log after a restart sends a database that is ahead of the snapshot.
        if let Some(reader) = &self.seen.backend {
            let held = backend::schema::meta::consistent_index(&reader.view());
            self.seen.held = held.expect("the database was just read");
        }
        self.check_state(machine);
    }

    fn committed(&mut self, stats: &backend::CommitStats, _took: Duration) {
        self.trace("commit", [stats.consistent_index, stats.ops, 0]);
        self.seen.committed = stats.consistent_index;
        if self.seen.is_defragmenting {
            self.env.mark(Mark::CommittedDuringDefragmentation);
        }
    }

    fn defragmentation_begins(&mut self) {
        self.seen.is_defragmenting = true;
    }

    fn defragmentation_canceled(&mut self, _cause: Cancellation) {
        self.seen.is_defragmenting = false;
        self.env.mark(Mark::DefragmentationCanceled);
    }

    fn defragmented(
        &mut self,
        result: &Result<backend::DefragStats, backend::Error>,
        _took: Duration,
    ) {
        self.seen.is_defragmenting = false;
        if result.is_ok() {
            self.env.mark(Mark::Defragmented);
        }
    }

    fn snapshot_saved(&mut self, index: LogIndex, compact: LogIndex) {
        self.env.mark(Mark::SnapshotTaken);
        self.trace("snapshot", [index.0, compact.0, 0]);
    }
}
