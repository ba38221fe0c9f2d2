//! The pacing rule of all background work: compaction, defragmentation, scrubbing, snapshots, backups, and the freeing of files.
//!
//! A job works in short steps. While the member applies entries, each step is followed by a pause of its own length, so the job leaves
//! no backlog in the disk's queue. Longer pauses gain little, and make a compaction slower than etcd's. Three things follow:
//!
//! - An idle member works at full speed.
//! - A job gets at least half of the time. It slows down with the disk, because its steps take longer.
//! - A transfer that the quorum needs runs at full speed, because no entry is committed until it ends.
//!
//! Waiting for the network is not part of a step. Hashes are not paced: their callers have short timeouts, and a compaction would overtake
//! them. A job whose caller has a timeout runs at full speed after [`paced_time`].

use std::time::Duration;

/// Longest pause. A step that met a stalled disk says nothing about the next one.
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// A member is idle when it has applied no entry for this long. Writes that a slow disk delays must not look like that.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The recent activity of a member.
#[derive(Debug)]
pub struct Pace {
    applied: u64,
    busy_until: Duration,
}

impl Pace {
    /// Begins idle, at this applied index.
    #[must_use]
    pub fn new(applied: u64) -> Self {
        Self { applied, busy_until: Duration::ZERO }
    }

    /// Returns the pause after a step that has just ended. `applied` is the applied index.
    pub fn pause_after(&mut self, took: Duration, applied: u64, now: Duration) -> Duration {
        if std::mem::replace(&mut self.applied, applied) != applied {
            self.busy_until = now + IDLE_AFTER;
        }
        match now < self.busy_until {
            true => took.min(PAUSE_MAX),
            false => Duration::ZERO,
        }
    }
}

/// Returns how long a job is paced if its caller has this timeout. `etcdctl defrag` waits only 5 s by default.
#[must_use]
pub fn paced_time(timeout: Duration) -> Duration {
    timeout / 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_pauses_only_while_entries_are_applied_and_keeps_half_of_the_time() {
        let (mut pace, ms) = (Pace::new(7), Duration::from_millis);
        assert_eq!(pace.pause_after(ms(2), 7, ms(1000)), Duration::ZERO);
        assert_eq!(pace.pause_after(ms(2), 8, ms(1002)), ms(2));
        assert_eq!(pace.pause_after(ms(2), 8, ms(1010)), ms(2));
        assert_eq!(pace.pause_after(ms(2), 8, ms(2002)), Duration::ZERO);
        assert_eq!(pace.pause_after(ms(60_000), 9, ms(70_000)), PAUSE_MAX);
    }
}
