//! Timers that go off together.
//!
//! Waking a thread costs far more than the checks of most periodic tasks. So their timers end on multiples of [`STEP`], and tasks with
//! different intervals share one wake-up.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The default heartbeat interval, at which the most frequent task runs.
const STEP: Duration = Duration::from_millis(100);

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps for `interval`, or for up to half a [`STEP`] less.
pub(super) async fn sleep(interval: Duration) {
    match EPOCH.checked_add(deadline(EPOCH.elapsed(), interval)) {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Rounds the end of a sleep down to a multiple of [`STEP`], unless that would change the interval by much. A task that is out of step
/// drifts until its end is near enough.
fn deadline(now: Duration, interval: Duration) -> Duration {
    let end = now.saturating_add(interval);
    let excess = Duration::from_nanos_u128(end.as_nanos() % STEP.as_nanos());
    if excess < (interval / 4).min(STEP / 2) { end - excess } else { end }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the deadlines of a task that always wakes a millisecond late.
    fn deadlines(start_ms: u64, interval_ms: u64) -> Vec<u128> {
        let ms = Duration::from_millis;
        let next = |last: &Duration| Some(deadline(*last + ms(1), ms(interval_ms)));
        std::iter::successors(Some(ms(start_ms)), next).take(100).map(|at| at.as_millis()).collect()
    }

    #[test]
    fn tasks_fall_into_step_and_keep_their_intervals() {
        for (start, interval) in [(3, 100), (37, 100), (61, 200), (99, 500), (50, 1000)] {
            let times = deadlines(start, interval);
            assert_eq!((times[99] % 100, times[99] - times[98]), (0, interval.into()));
        }
    }

    #[test]
    fn other_intervals_are_shortened_by_less_than_a_quarter() {
        for interval in [4, 10, 70, 150, 250] {
            let times = deadlines(0, interval);
            assert!(
                times.windows(2).all(|pair| (pair[1] - pair[0]) * 4 > u128::from(interval) * 3)
            );
        }
    }
}
