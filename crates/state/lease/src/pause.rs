//! Detects that the process did not run: it was stopped, or its virtual machine was suspended.
//!
//! A running member calls its lessor at least every [`TICK`], so a much longer gap between two calls is a pause. Any call can be the
//! first one after it: a keep-alive that waited in a socket may overtake the timer.
//!
//! A suspension during which the monotonic clock stands still is not detected. It takes no time from the leases either.

use std::time::Duration;

/// Interval between two calls of [`Lessor::tick`](crate::Lessor::tick).
pub const TICK: Duration = Duration::from_millis(250);

/// Shortest gap between two calls that is a pause. Timers on a busy machine are late by less, and the default minimum TTL is 2 s.
const GAP_MIN: Duration = Duration::from_millis(750);

/// A time in which the member could not receive keep-alives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pause {
    /// Time of the last call before it.
    pub(crate) after: Duration,
    /// The gap without one [`TICK`], for which the member may still have run. So leases age however often it is paused.
    pub(crate) length: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct PauseDetector {
    /// Latest time of any call; `None` before the first tick.
    seen: Option<Duration>,
    /// End of the last pause.
    resumed: Duration,
}

impl PauseDetector {
    /// Begins to look for pauses, unless it has begun already.
    pub(crate) fn start(&mut self, now: Duration) {
        self.seen.get_or_insert(now);
    }

    /// Records a call. Returns the pause that ends with it.
    pub(crate) fn observe(&mut self, now: Duration) -> Option<Pause> {
        let after = self.seen?;
        self.seen = Some(after.max(now));
        let gap = now.checked_sub(after).filter(|gap| *gap >= GAP_MIN)?;
        self.resumed = now;
        Some(Pause { after, length: gap - TICK })
    }

    /// Returns the end of the last pause.
    pub(crate) fn resumed(&self) -> Duration {
        self.resumed
    }
}
