//! Computes a member's [`Standing`] from what its node loop sees.

use std::collections::VecDeque;

use raft::LogIndex;

use super::{Cause, Standing, State};

/// Ticks without an expected message after which a member is out of touch. Heartbeats come on each tick, and one may be late.
const LATE_TICKS: u64 = 3;

/// Election timeouts for which a member that makes progress may lag behind. Requests time out after as many.
const LAG_TIMEOUTS: u64 = 7;

/// Election timeouts without a leader after which the leader counts as lost, as in etcd.
const LEADERLESS_TIMEOUTS: u64 = 3;

/// Most targets that are remembered. With default settings, they cover more than the longest lag that matters.
const TARGETS_MAX: usize = 128;

/// The state of raft at a tick.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Facts {
    pub(crate) is_sole_voter: bool,
    pub(crate) is_quarantined: bool,
    /// Whether a write to the WAL is in progress.
    pub(crate) is_writing: bool,
    /// The last committed entry in this member's log.
    pub(crate) commit: LogIndex,
    pub(crate) applied: LogIndex,
}

/// An entry that this member knows to be committed, and has not applied.
#[derive(Debug, Clone, Copy)]
struct Target {
    index: LogIndex,
    /// [`Monitor::now`] and [`Monitor::idle_ticks`] when the member learned that.
    known_at: u64,
    known_at_idle: u64,
}

/// See the [module's documentation](super). All times are ticks since the start.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    election_ticks: u64,
    round_trip_ticks: u64,
    now: u64,
    /// Counts only the ticks at which the WAL was idle. A leader sends no entries to a member that has not written the earlier ones.
    idle_ticks: u64,
    /// [`Monitor::idle_ticks`] when a committed entry last arrived.
    advanced_at_idle: u64,
    /// The last tick at which an entry was applied.
    applied_at: u64,
    /// The last message from a leader, or the last response to a read index request.
    heard_at: u64,
    /// The oldest read index request since the last response.
    asked_at: Option<u64>,
    /// A proposal that waits for its commit: its request id, and when it was made.
    sample: Option<(u64, u64)>,
    cut_off_since: Option<u64>,
    /// The last tick with a leader. `None` while there is one.
    leaderless_since: Option<u64>,
    /// The highest commit index that the leader has named.
    leader_commit: LogIndex,
    /// At most one for each tick, oldest first.
    targets: VecDeque<Target>,
    facts: Facts,
    is_stalled: bool,
}

impl Monitor {
    pub(crate) fn new(election_ticks: u32) -> Self {
        let election_ticks = election_ticks.into();
        Self { election_ticks, leaderless_since: Some(0), ..Self::default() }
    }

    /// Sets the round-trip time to the most distant peer. Raft does not work with more than half an election timeout.
    pub(crate) fn set_round_trip(&mut self, ticks: u64) {
        self.round_trip_ticks = ticks.min(self.election_ticks / 2);
    }

    pub(crate) fn set_stalled(&mut self, is_stalled: bool) {
        self.is_stalled = is_stalled;
    }

    pub(crate) fn leader_changed(&mut self, has_leader: bool) {
        self.leaderless_since = if has_leader { None } else { Some(self.now) };
        // The new leader names its own commit index.
        self.leader_commit = LogIndex::ZERO;
        self.targets.clear();
    }

    /// Records a message from the leader, which says that the entries up to `commit` are committed.
    pub(crate) fn heard_leader(&mut self, commit: LogIndex) {
        self.heard_at = self.now;
        self.leader_commit = self.leader_commit.max(commit);
    }

    /// Records a read index request.
    pub(crate) fn asked(&mut self) {
        self.asked_at.get_or_insert(self.now);
    }

    /// Records the response to a read index request.
    pub(crate) fn confirmed(&mut self, index: LogIndex) {
        self.heard_leader(index);
        self.asked_at = None;
        self.cut_off_since = None;
    }

    /// Records a proposal of this member.
    pub(crate) fn proposed(&mut self, request_id: u64) {
        self.sample.get_or_insert((request_id, self.now));
    }

    /// Counts ticks. Returns whether the member is in doubt, and should request a read index. `is_forwarded` says whether a proposal
    /// was sent to the leader and is not committed yet.
    pub(crate) fn tick(
        &mut self,
        ticks: u32,
        facts: Facts,
        is_forwarded: impl FnOnce(u64) -> bool,
    ) -> bool {
        self.now += u64::from(ticks);
        if !facts.is_writing {
            self.idle_ticks += u64::from(ticks);
        }
        if facts.commit > self.facts.commit {
            self.advanced_at_idle = self.idle_ticks;
        }
        if facts.applied > self.facts.applied {
            self.applied_at = self.now;
        }
        self.facts = facts;
        if facts.is_sole_voter {
            self.confirmed(facts.commit);
        }
        self.update_targets();

        if self.now - self.heard_at >= LATE_TICKS {
            self.cut_off_since.get_or_insert(self.heard_at);
        }
        if let Some(asked_at) = self.asked_at
            && self.now - asked_at >= self.patience()
        {
            self.cut_off_since.get_or_insert(asked_at);
        }

        // A late commit may be due to slow disks. So it is only a reason to ask, and the response needs no disk.
        let mut is_commit_late = false;
        if let Some((request_id, proposed_at)) = self.sample {
            let is_pending = is_forwarded(request_id);
            is_commit_late = is_pending && self.now - proposed_at >= self.patience();
            if is_commit_late || !is_pending {
                self.sample = None;
            }
        }
        is_commit_late || self.cut_off_since.is_some()
    }

    /// Returns the ticks after which a response is late. It may take a round trip to the leader, and one from there to a quorum.
    fn patience(&self) -> u64 {
        LATE_TICKS + 2 * self.round_trip_ticks
    }

    fn update_targets(&mut self) {
        let Facts { commit, applied, is_quarantined, .. } = self.facts;
        // A quarantined member refuses its clients, and may apply nothing.
        if is_quarantined {
            return self.targets.clear();
        }
        while self.targets.pop_front_if(|target| target.index <= applied).is_some() {}
        let index = self.leader_commit.max(commit);
        let is_full = self.targets.len() >= TARGETS_MAX;
        match self.targets.back_mut() {
            Some(last) if is_full || index <= last.index => last.index = last.index.max(index),
            Some(_) | None if index > applied => {
                let target = Target { index, known_at: self.now, known_at_idle: self.idle_ticks };
                self.targets.push_back(target);
            }
            Some(_) | None => {}
        }
    }

    pub(crate) fn standing(&self) -> Standing {
        let leaderless_ticks = self.leaderless_since.map_or(0, |since| self.now - since);
        let state = self.state();
        Standing {
            state,
            lag: self.lag(state),
            is_applying: matches!(state, State::Stuck(_))
                && self.now - self.applied_at < self.election_ticks,
            is_cut_off: self.cut_off_since.is_some(),
            has_lost_leader: leaderless_ticks >= LEADERLESS_TIMEOUTS * self.election_ticks,
        }
    }

    /// See [`Standing::lag`].
    fn lag(&self, state: State) -> Option<u32> {
        let is_slow = matches!(state, State::Stuck(Cause::SlowLink | Cause::SlowApply));
        if !is_slow || self.now - self.applied_at >= LAG_TIMEOUTS * self.election_ticks {
            return None;
        }
        let timeouts = self.unapplied_ticks().div_ceil(self.election_ticks).max(LAG_TIMEOUTS);
        Some(u32::try_from(timeouts).unwrap_or(u32::MAX))
    }

    /// Returns for how long the member has known of the oldest committed entry that it has not applied.
    fn unapplied_ticks(&self) -> u64 {
        self.targets.front().map_or(0, |target| self.now - target.known_at)
    }

    fn state(&self) -> State {
        let stuck_ticks = self.election_ticks * 5 / 2;
        let cut_off_ticks = self.cut_off_since.map_or(0, |since| self.now - since);
        let first_missing = self.targets.iter().find(|target| target.index > self.facts.commit);
        let missing_ticks =
            first_missing.map_or(0, |target| self.idle_ticks - target.known_at_idle);
        let halted_ticks = missing_ticks.min(self.idle_ticks - self.advanced_at_idle);

        if self.facts.is_sole_voter {
            State::InTouch
        } else if self.is_stalled {
            State::Stuck(Cause::StalledDisk)
        } else if cut_off_ticks >= stuck_ticks {
            State::Stuck(Cause::CutOff)
        } else if halted_ticks >= stuck_ticks {
            State::Stuck(Cause::SlowLink)
        } else if self.unapplied_ticks() >= LAG_TIMEOUTS * self.election_ticks {
            State::Stuck(if missing_ticks >= stuck_ticks {
                Cause::SlowLink
            } else {
                Cause::SlowApply
            })
        } else if self.cut_off_since.is_some() || halted_ticks >= self.patience() {
            State::OutOfTouch
        } else {
            State::InTouch
        }
    }
}
