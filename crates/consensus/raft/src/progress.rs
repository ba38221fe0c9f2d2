//! The leader's view of one follower, and the three states of replication to it.
//!
//! ```text
//!            accepted                     entries compacted away
//!   Probe ─────────────► Replicate ┐ ┌──────────────────────────► Snapshot
//!     ▲  ◄────────────── rejected  │ │                               │
//!     │    unreachable             └─┘ (from Probe too)              │
//!     └──────────────────────────────────────────────────────────────┘
//!                 snapshot reported, or an acknowledgement reconnects the log
//! ```
//!
//! - Probe: the leader does not know yet where the logs diverge. It sends one append at a time. While that is not
//!   answered, it repeats it without entries, once per heartbeat interval.
//! - Replicate: appends are pipelined, as many as [`Inflights`] allows.
//! - Snapshot: no appends are sent until the snapshot has arrived or failed.
//!
//! Invariant: `match_index < next`; in Snapshot, `next` is the pending snapshot's index plus one.
//!
//! Upstream: tracker/progress.go (3.7).

use std::{fmt, time::Duration};

use crate::{inflights::Inflights, latency::AppendLatency, types::LogIndex};

/// How the leader replicates to a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProgressState {
    /// Sends one append at a time, to find out where the logs match.
    #[default]
    Probe,
    /// Sends appends without waiting for the acknowledgement of earlier ones.
    Replicate,
    /// Sends no appends while a snapshot is under way.
    Snapshot,
}

impl fmt::Display for ProgressState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Probe => "StateProbe",
            Self::Replicate => "StateReplicate",
            Self::Snapshot => "StateSnapshot",
        })
    }
}

/// The leader's knowledge of one member. On followers and candidates only `is_learner` is meaningful.
#[derive(Clone, Debug)]
pub struct Progress {
    /// The follower's log is known to equal the leader's up to here.
    pub match_index: LogIndex,
    /// The next entry to send.
    pub next: LogIndex,
    /// The highest commit index that was sent to the follower. Lowered when messages may have been lost.
    sent_commit: LogIndex,
    /// How the leader replicates to this follower.
    pub state: ProgressState,
    /// In [`ProgressState::Snapshot`], the index of the snapshot that was sent; else zero.
    pub pending_snapshot: LogIndex,
    /// A message from the follower arrived within the last election timeout. Always set for the leader itself.
    pub recent_active: bool,
    /// Send no more appends until the follower responds to an append or a heartbeat.
    pub append_paused: bool,
    /// A heartbeat response has caused an append in this heartbeat interval.
    pub(crate) was_probed: bool,
    /// The first of the evicted entries that the driver is reading for the follower.
    pub(crate) fetching: Option<LogIndex>,
    /// Thrifty replication: when the follower must get the entries and the commit index that the leader has deferred.
    pub(crate) deferred_until: Option<Duration>,
    /// Thrifty replication: the first entry after the follower's last read index request. The follower is not deferred until that entry
    /// is committed, because more reads are likely to follow.
    pub(crate) after_last_read: LogIndex,
    /// Thrifty replication: the last entry that the follower has forwarded.
    pub(crate) proposed: LogIndex,
    /// Thrifty replication: how long the follower takes to acknowledge an append.
    pub(crate) latency: AppendLatency,
    /// Appends in flight in [`ProgressState::Replicate`].
    pub inflights: Inflights,
    /// The member receives the log and does not vote.
    pub is_learner: bool,
    /// See [`Core::set_unfit`](crate::Core::set_unfit).
    pub is_unfit: bool,
}

impl Progress {
    /// Returns the progress of a member whose log is not known yet; probing starts at `next`.
    pub fn new(next: LogIndex, is_learner: bool, inflights: Inflights) -> Self {
        Self {
            match_index: LogIndex::ZERO,
            next,
            sent_commit: LogIndex::ZERO,
            state: ProgressState::Probe,
            pending_snapshot: LogIndex::ZERO,
            recent_active: false,
            append_paused: false,
            was_probed: false,
            fetching: None,
            deferred_until: None,
            after_last_read: LogIndex::ZERO,
            proposed: LogIndex::ZERO,
            latency: AppendLatency::default(),
            inflights,
            is_learner,
            is_unfit: false,
        }
    }

    /// Ranks the follower as the target of a leadership transfer; higher is better. `recent_active` stays set for up to an election
    /// timeout after a follower has stopped, but the loss of its connection ends [`ProgressState::Replicate`] at once.
    pub fn transferee_rank(&self) -> impl Ord + use<> {
        (!self.is_unfit, self.state == ProgressState::Replicate)
    }

    /// Returns whether appends are held back.
    pub fn is_paused(&self) -> bool {
        match self.state {
            ProgressState::Probe | ProgressState::Replicate => self.append_paused,
            ProgressState::Snapshot => true,
        }
    }

    /// Returns whether an append may have entries. While the window is full, only an empty append may be sent, as a probe: if all appends
    /// in flight were lost, the response to the probe is what empties the window.
    pub(crate) fn has_room(&self) -> bool {
        self.state != ProgressState::Replicate || !self.inflights.is_full()
    }

    /// Returns the entry after which replication to the follower continues. As long as the leader keeps the entries
    /// after it, the follower needs no snapshot, unless its log turns out to hold less than the leader assumes.
    pub fn replicates_after(&self) -> LogIndex {
        match self.state {
            // Appends in flight may be lost, so entries that are not acknowledged count as missing.
            ProgressState::Replicate => self.match_index,
            ProgressState::Probe => self.next.prev(),
            ProgressState::Snapshot => self.match_index.max(self.pending_snapshot),
        }
    }

    /// Switches to probing, from the entry after the last match, or after the snapshot if one was under way.
    pub(crate) fn become_probe(&mut self) {
        // Zero unless a snapshot was under way. `Core::report_snapshot` clears it first if sending failed.
        let pending_snapshot = self.pending_snapshot;
        self.enter(ProgressState::Probe);
        self.next = self.match_index.max(pending_snapshot).next();
        self.sent_commit = self.sent_commit.min(self.next.prev());
    }

    /// Switches to pipelined replication, from the entry after the last match.
    pub(crate) fn become_replicate(&mut self) {
        self.enter(ProgressState::Replicate);
        self.next = self.match_index.next();
    }

    /// Records that a snapshot at `index` is under way.
    pub(crate) fn become_snapshot(&mut self, index: LogIndex) {
        self.enter(ProgressState::Snapshot);
        self.pending_snapshot = index;
        self.next = index.next();
        self.sent_commit = index;
    }

    fn enter(&mut self, state: ProgressState) {
        self.append_paused = false;
        self.was_probed = false;
        self.pending_snapshot = LogIndex::ZERO;
        self.state = state;
        self.inflights.clear();
    }

    /// Records an append of `count` entries from `next` on, and pauses further appends if necessary.
    ///
    /// # Panics
    /// Panics while a snapshot is under way.
    pub(crate) fn sent_entries(&mut self, count: usize, bytes: u64) {
        match self.state {
            ProgressState::Replicate => {
                if count > 0 {
                    self.next = self.next.plus(count);
                    self.inflights.add(self.next.prev(), bytes);
                }
                // An append that fills the window, or is sent although the window is full, counts as a probe.
                self.append_paused = self.inflights.is_full();
            }
            ProgressState::Probe => {
                if count > 0 {
                    self.append_paused = true;
                }
            }
            ProgressState::Snapshot => panic!("append sent while a snapshot is under way"),
        }
    }

    /// Records that `commit` was sent, with an append or a heartbeat.
    pub(crate) fn sent_commit(&mut self, commit: LogIndex) {
        self.sent_commit = commit;
    }

    /// Returns whether sending `commit` can advance the follower's commit index. It cannot once the commit index
    /// sent last covers all entries that were sent.
    pub(crate) fn can_bump_commit(&self, commit: LogIndex) -> bool {
        commit > self.sent_commit && self.sent_commit < self.next.prev()
    }

    /// Returns whether a client of the follower probably waits for a commit index that was not sent yet.
    pub(crate) fn is_waiting(&self) -> bool {
        self.proposed.max(self.after_last_read) > self.sent_commit
    }

    /// Handles an acknowledgement up to `index`. Returns false if it is stale.
    pub(crate) fn maybe_update(&mut self, index: LogIndex) -> bool {
        if index <= self.match_index {
            return false;
        }
        self.match_index = index;
        self.next = self.next.max(index.next());
        self.append_paused = false;
        true
    }

    /// Handles the rejection of an append after entry `rejected`; the logs may match at `hint`. Returns false if it is stale.
    pub(crate) fn maybe_decrease(&mut self, rejected: LogIndex, hint: LogIndex) -> bool {
        if self.state == ProgressState::Replicate {
            // Messages may arrive out of order: a rejection of an entry that was acknowledged is stale.
            if rejected <= self.match_index {
                return false;
            }
            self.next = self.match_index.next();
        } else {
            // Only one probe is under way, so the answer to another one is stale.
            if self.next.prev() != rejected {
                return false;
            }
            self.next = rejected.min(hint.next()).max(self.match_index.next());
            self.append_paused = false;
        }
        self.sent_commit = self.sent_commit.min(self.next.prev());
        true
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} match={} next={}", self.state, self.match_index, self.next)?;
        if self.is_learner {
            f.write_str(" learner")?;
        }
        if self.is_paused() {
            f.write_str(" paused")?;
        }
        if self.pending_snapshot > LogIndex::ZERO {
            write!(f, " pendingSnap={}", self.pending_snapshot)?;
        }
        if !self.recent_active {
            f.write_str(" inactive")?;
        }
        if self.inflights.count() > 0 {
            write!(f, " inflight={}", self.inflights.count())?;
            if self.inflights.is_full() {
                f.write_str("[full]")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(match_index: u64, next: u64) -> Progress {
        let mut progress = Progress::new(LogIndex(next), false, Inflights::new(10, u64::MAX));
        progress.match_index = LogIndex(match_index);
        progress
    }

    #[track_caller]
    fn check_decrease(
        state: ProgressState,
        (at, next): (u64, u64),
        (rejected, hint): (u64, u64),
        expected: Option<u64>,
    ) {
        let mut progress = progress(at, next);
        progress.state = state;
        let is_news = progress.maybe_decrease(LogIndex(rejected), LogIndex(hint));
        assert_eq!(is_news.then_some(progress.next.0), expected);
    }

    #[test]
    fn progress_next_moves_back_on_rejection() {
        use ProgressState::{Probe, Replicate};
        // A rejection that arrives after an acknowledgement of the same entry.
        check_decrease(Replicate, (5, 10), (5, 5), None);
        check_decrease(Replicate, (5, 10), (4, 4), None);
        check_decrease(Replicate, (5, 10), (9, 9), Some(6));
        // The response to an earlier probe than the one under way.
        check_decrease(Probe, (0, 10), (8, 8), None);
        check_decrease(Probe, (0, 10), (9, 9), Some(9));
        check_decrease(Probe, (0, 10), (9, 2), Some(3));
        check_decrease(Probe, (0, 10), (9, 0), Some(1));
        // `next` stays after the last match whatever the hint, and a hostile hint causes no overflow.
        check_decrease(Probe, (5, 10), (9, 0), Some(6));
        check_decrease(Probe, (0, 10), (9, u64::MAX), Some(9));
    }

    #[test]
    fn progress_probes_after_the_snapshot() {
        let mut progress = progress(1, 5);
        progress.become_snapshot(LogIndex(10));
        assert!(progress.is_paused());
        progress.become_probe();
        assert_eq!(progress.next, LogIndex(11));

        progress.become_snapshot(LogIndex(10));
        progress.pending_snapshot = LogIndex::ZERO;
        progress.become_probe();
        assert_eq!(progress.next, LogIndex(2));
    }
}
