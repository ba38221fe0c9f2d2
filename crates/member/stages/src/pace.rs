//! The pacing rule of all background work: compaction, defragmentation, scrubbing, snapshots, backups, and the freeing of files.
//!
//! A job works in short steps. While the member applies entries, the job leaves the disk alone for as long as it has waited for it, so
//! there is no backlog in the disk's queue. The time in which it computes counts towards that, and a pause makes up the rest. So:
//!
//! - A job that hashes or compresses cached pages does not pause, unless it has to wait for a core.
//! - An idle member works at full speed.
//! - A job gets at least half of the time. It slows down with the disk, because its steps take longer.
//! - A transfer that the quorum needs runs at full speed, because no entry is committed until it ends.
//!
//! Waiting for the network is not part of a step. Hashes are not paced: their callers have short timeouts, and a compaction would overtake
//! them. A job whose caller has a timeout runs at full speed after [`paced_time`].

use std::time::Duration;

use vfs::Times;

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
    pub fn pause_after(&mut self, took: Times, applied: u64, now: Duration) -> Duration {
        if std::mem::replace(&mut self.applied, applied) != applied {
            self.busy_until = now + IDLE_AFTER;
        }
        let waited = took.wall.saturating_sub(took.cpu);
        match now < self.busy_until {
            true => waited.saturating_sub(took.cpu).min(PAUSE_MAX),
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
        let took = |wall, cpu| Times { wall: ms(wall), cpu: ms(cpu) };
        assert_eq!(pace.pause_after(took(2, 0), 7, ms(1000)), Duration::ZERO);
        assert_eq!(pace.pause_after(took(2, 0), 8, ms(1002)), ms(2));
        assert_eq!(pace.pause_after(took(2, 0), 8, ms(1010)), ms(2));
        assert_eq!(pace.pause_after(took(2, 0), 8, ms(2002)), Duration::ZERO);
        assert_eq!(pace.pause_after(took(60_000, 0), 9, ms(70_000)), PAUSE_MAX);
        let after_computing = [2, 5, 10].map(|cpu| pace.pause_after(took(10, cpu), 9, ms(70_010)));
        assert_eq!(after_computing, [6, 0, 0].map(ms));
    }
}
