//! Decides when the pending changes have waited long enough for a commit of the database.
//!
//! Each commit costs two syncs and rewrites a path of each tree, so small commits are rate-limited, with a token bucket. After a quiet
//! period, [`BURST`] of them follow their writes as quickly as in etcd. Under a steady stream of small writes, there is one per long interval.

use std::time::Duration;

/// Size of the pending changes from which a longer wait saves little. A large commit also delays the syncs of the WAL.
const BUSY_BYTES: u64 = 512 << 10;
/// Size of the token bucket, in commits.
const BURST: u32 = 20;

/// See the [module's documentation](self).
#[derive(Debug)]
pub(super) struct CommitTimer {
    /// Time that a change waits if the rate limit allows a commit.
    short: Duration,
    /// Longest time that a change waits, and the time in which the bucket gains a token.
    long: Duration,
    /// When the bucket is full again.
    full_at: Duration,
}

impl CommitTimer {
    pub(super) fn new(short: Duration, long: Duration) -> Self {
        Self { short, long, full_at: Duration::ZERO }
    }

    /// Returns when to commit changes of this size, the oldest of which was made at `since`.
    pub(super) fn deadline(&self, since: Duration, bytes: u64) -> Duration {
        let earliest = since + self.short;
        if bytes >= BUSY_BYTES {
            return earliest;
        }
        let next_token = self.full_at.saturating_sub(self.long * (BURST - 1));
        earliest.max(next_token)
    }

    /// Takes a token, if there is one.
    pub(super) fn commit_taken(&mut self, now: Duration) {
        self.full_at = (self.full_at.max(now) + self.long).min(now + self.long * BURST);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(100);
    const LONG: Duration = Duration::from_secs(1);

    /// Writes without a pause for 40 commits of this size, and returns how long each waited.
    fn waits(timer: &mut CommitTimer, now: &mut Duration, bytes: u64) -> Vec<Duration> {
        let mut waits = Vec::new();
        for _ in 0..40 {
            let since = *now;
            *now = timer.deadline(since, bytes);
            timer.commit_taken(*now);
            waits.push(now.saturating_sub(since));
        }
        waits
    }

    #[test]
    fn small_writes_are_committed_quickly_after_a_quiet_period_and_then_once_a_second() {
        let (mut timer, mut now) = (CommitTimer::new(SHORT, LONG), Duration::ZERO);
        for _ in 0..2 {
            let waits = waits(&mut timer, &mut now, 100);
            assert_eq!(waits[..20], [SHORT; 20]);
            assert_eq!(waits[25..], [LONG; 15]);
            now += LONG * BURST;
        }
    }

    #[test]
    fn large_commits_are_not_limited_and_leave_no_debt() {
        let (mut timer, mut now) = (CommitTimer::new(SHORT, LONG), Duration::ZERO);
        assert_eq!(waits(&mut timer, &mut now, BUSY_BYTES), [SHORT; 40]);
        assert_eq!(waits(&mut timer, &mut now, 100), [LONG; 40]);
    }
}
