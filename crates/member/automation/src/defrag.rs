//! Decides when a member defragments, and which member goes first. Pure: sizes, time and the peers' status are arguments.
//!
//! Space that a compaction frees is normally reused before the next one, and rewriting the file would gain nothing. So half of the
//! file must stay free until the next compaction has finished. As that may never come, it also suffices that half of the file
//! will be free in an hour, at the current rate of writes.

use std::time::Duration;

use crate::{MemberStatus, PeerStatus};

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
pub struct Sample {
    /// Size of the file.
    pub total_bytes: u64,
    /// Approximate size after a defragmentation.
    pub live_bytes: u64,
    /// The quota, if there is one.
    pub quota_bytes: Option<u64>,
    /// Whether any member has a NOSPACE alarm.
    pub has_alarm: bool,
    /// Revision of the last finished compaction.
    pub compacted: i64,
    /// Whether a compaction runs.
    pub is_compacting: bool,
}

impl Sample {
    /// Returns the space that a defragmentation would free.
    pub fn free_bytes(&self) -> u64 {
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

/// Returns whether a member may start a defragmentation of its own. A damaged file stays as it is, for diagnosis.
pub fn may_start(own: &MemberStatus) -> bool {
    !own.is_defragmenting && !own.has_wrong_data()
}

/// Returns whether a member may clear its own NOSPACE alarm. No other member knows these facts.
pub fn may_disarm(size_bytes: u64, quota_bytes: Option<u64>, volume_has_room: bool) -> bool {
    volume_has_room && has_room(size_bytes, quota_bytes)
}

/// Returns true if a database of this size is far enough below the quota to clear its alarm.
fn has_room(size_bytes: u64, quota_bytes: Option<u64>) -> bool {
    quota_bytes.is_none_or(|quota| size_bytes < percent(quota, ROOM_PERCENT))
}

fn percent(bytes: u64, percent: u64) -> u64 {
    bytes / 100 * percent
}

/// Why a defragmentation is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// Half of the file stays free.
    FreeSpace,
    /// The file is close to the quota.
    Quota,
}

impl Reason {
    /// Returns the reason for the log.
    pub fn text(self) -> &'static str {
        match self {
            Self::FreeSpace => "half of the database file stays free",
            Self::Quota => "the database file is close to the quota",
        }
    }
}

/// A defragmentation that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Due {
    /// Why it is due.
    pub reason: Reason,
    /// Time since it became due.
    waited: Duration,
}

/// Follows the samples of one database.
#[derive(Debug, Default)]
pub struct Planner {
    min_bytes: u64,
    /// The first sample since which enough has been free, and its time.
    free_since: Option<(Sample, Duration)>,
    due_since: Option<Duration>,
    retry_delay: Duration,
    retry_at: Duration,
}

impl Planner {
    /// `min_bytes` is the least free space that is worth a defragmentation.
    pub fn new(min_bytes: u64) -> Self {
        Self { min_bytes, ..Self::default() }
    }

    /// Takes the next sample, and returns whether to defragment.
    pub fn observe(&mut self, sample: &Sample, now: Duration) -> Option<Due> {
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

    /// Records a defragmentation.
    pub fn succeeded(&mut self) {
        *self = Self::new(self.min_bytes);
    }

    /// Records a failure, and returns the time until the next attempt.
    pub fn failed(&mut self, now: Duration) -> Duration {
        self.retry_delay = (self.retry_delay * 2).clamp(RETRY_MIN, RETRY_MAX);
        self.retry_at = now + self.retry_delay;
        self.retry_delay
    }
}

/// Whether a member may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// It may start.
    Go,
    /// This member defragments, or goes first.
    After(u64),
    /// The followers have not had time to announce their defragmentations.
    AfterFollowers,
}

/// Decides whether member `local` may start. Followers go in the order of their IDs, and the leader goes last.
pub fn turn(local: u64, leader: u64, peers: &[(u64, PeerStatus)], due: Due) -> Turn {
    if due.waited >= WAIT_MAX {
        return Turn::Go;
    }
    let rank = |member: u64| (member == leader, member);
    let mut turn = Turn::Go;
    for (member, response) in peers {
        let PeerStatus::Known(status) = response else { continue };
        if status.is_defragmenting || (status.wants_defrag && rank(*member) < rank(local)) {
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
