//! Decides when a member defragments, and which member goes first. Pure: sizes, time and the peers' status are arguments.
//!
//! Space that a compaction frees is normally reused before the next one, and rewriting the file would gain nothing. So half of the
//! file must stay free until the next compaction has finished. As that may never come, it also suffices that half of the file
//! will be free in an hour, at the current rate of writes.

use std::time::Duration;

use crate::tasks::peer_jobs::PeerJobs;

/// Share of the quota below which a database has room. It is the threshold of the `etcd-defrag` tool.
const ROOM_PERCENT: u64 = 90;

/// Without an alarm, a file near the quota is rewritten if it shrinks to this share. The gap keeps rewrites apart.
const SHRUNK_PERCENT: u64 = 80;

/// Shortest time over which the rate of writes is measured.
const RATE_WINDOW: Duration = Duration::from_secs(10);

/// The longest interval of auto-compaction.
const HORIZON: Duration = Duration::from_secs(3600);

/// Time that a leader gives its followers to announce their defragmentations. They sample at other moments.
const LEADER_DELAY: Duration = Duration::from_secs(3);

/// Longest wait for other members, whose disks may hang.
const WAIT_MAX: Duration = Duration::from_secs(30 * 60);

/// Delay after a failure. It doubles with each further failure.
const RETRY_MIN: Duration = Duration::from_secs(30);
const RETRY_MAX: Duration = Duration::from_secs(30 * 60);

/// The state of the database at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) total_bytes: u64,
    /// Approximate size after a defragmentation.
    pub(super) live_bytes: u64,
    pub(super) quota_bytes: Option<u64>,
    /// Whether any member has a NOSPACE alarm.
    pub(super) has_alarm: bool,
    /// Revision of the last finished compaction.
    pub(super) compacted: i64,
    pub(super) is_compacting: bool,
}

impl Sample {
    pub(super) fn free_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.live_bytes)
    }

    fn avoids_quota(&self) -> bool {
        let Some(quota) = self.quota_bytes else { return false };
        let target = if self.has_alarm { ROOM_PERCENT } else { SHRUNK_PERCENT };
        // A new file has a few free pages too. Without the last condition, it could be rewritten again and again.
        !has_room(self.total_bytes, Some(quota))
            && self.live_bytes < percent(quota, target)
            && self.free_bytes() >= percent(quota, 1)
    }
}

/// Returns true if a database of this size is far enough below the quota to clear its alarm.
pub(super) fn has_room(size_bytes: u64, quota_bytes: Option<u64>) -> bool {
    quota_bytes.is_none_or(|quota| size_bytes < percent(quota, ROOM_PERCENT))
}

fn percent(bytes: u64, percent: u64) -> u64 {
    bytes / 100 * percent
}

/// Why a defragmentation is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    FreeSpace,
    Quota,
}

impl Reason {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::FreeSpace => "half of the database file stays free",
            Self::Quota => "the database file is close to the quota",
        }
    }
}

/// A defragmentation that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Due {
    pub(super) reason: Reason,
    /// Time since it became due.
    waited: Duration,
}

/// Follows the samples of one database.
#[derive(Debug, Default)]
pub(super) struct Planner {
    min_bytes: u64,
    /// The first sample since which enough has been free, and its time.
    free_since: Option<(Sample, Duration)>,
    due_since: Option<Duration>,
    retry_delay: Duration,
    retry_at: Duration,
}

impl Planner {
    pub(super) fn new(min_bytes: u64) -> Self {
        Self { min_bytes, ..Self::default() }
    }

    /// Takes the next sample, and returns whether to defragment.
    pub(super) fn observe(&mut self, sample: &Sample, now: Duration) -> Option<Due> {
        let stays_free = self.stays_free(sample, now);
        let reason = match (sample.avoids_quota(), stays_free) {
            (true, _) => Some(Reason::Quota),
            (false, true) => Some(Reason::FreeSpace),
            (false, false) => None,
        };
        let Some(reason) = reason.filter(|_| now >= self.retry_at) else {
            self.due_since = None;
            return None;
        };
        Some(Due { reason, waited: now.saturating_sub(*self.due_since.get_or_insert(now)) })
    }

    fn stays_free(&mut self, sample: &Sample, now: Duration) -> bool {
        let enough = self.min_bytes.max(sample.total_bytes / 2);
        let Some(spare) = sample.free_bytes().checked_sub(enough) else {
            self.free_since = None;
            return false;
        };
        if sample.is_compacting && self.free_since.is_none() {
            return false;
        }
        let (first, since) = *self.free_since.get_or_insert((*sample, now));
        let elapsed = now.saturating_sub(since);
        let used = first.free_bytes().saturating_sub(sample.free_bytes());
        let lasts =
            u128::from(used) * HORIZON.as_millis() <= u128::from(spare) * elapsed.as_millis();
        // A running compaction hides the writes, because it frees space.
        sample.compacted != first.compacted
            || (elapsed >= RATE_WINDOW && lasts && !sample.is_compacting)
    }

    pub(super) fn succeeded(&mut self) {
        *self = Self::new(self.min_bytes);
    }

    /// Records a failure, and returns the time until the next attempt.
    pub(super) fn failed(&mut self, now: Duration) -> Duration {
        self.retry_delay = (self.retry_delay * 2).clamp(RETRY_MIN, RETRY_MAX);
        self.retry_at = now + self.retry_delay;
        self.retry_delay
    }
}

/// Whether a member may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Go,
    /// This member defragments, or goes first.
    After(u64),
    /// The followers have not had time to announce their defragmentations.
    AfterFollowers,
}

/// Decides whether member `local` may start. Followers go in the order of their IDs, and the leader goes last.
pub(super) fn turn(local: u64, leader: u64, peers: &[(u64, PeerJobs)], due: Due) -> Turn {
    if due.waited >= WAIT_MAX {
        return Turn::Go;
    }
    let rank = |member: u64| (member == leader, member);
    let mut turn = Turn::Go;
    for (member, response) in peers {
        let PeerJobs::Known(jobs) = response else { continue };
        if jobs.is_defragmenting || (jobs.wants_defrag && rank(*member) < rank(local)) {
            return Turn::After(*member);
        }
        if local == leader && due.waited < LEADER_DELAY {
            turn = Turn::AfterFollowers;
        }
    }
    turn
}

#[cfg(test)]
mod tests;
