//! Tells the time for which a thread has waited, usually for the disk, from the time for which it has computed.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Readings of two clocks, or the difference of two such readings.
#[derive(Debug, Clone, Copy, Default)]
pub struct Times {
    /// Monotonic time.
    pub wall: Duration,
    /// CPU time of one thread.
    pub cpu: Duration,
}

impl Times {
    /// Reads the real clocks of this thread.
    #[must_use]
    pub fn now() -> Self {
        let read = |clock| clock_gettime(clock).try_into().unwrap_or_default();
        Self { wall: read(ClockId::Monotonic), cpu: read(ClockId::ThreadCPUTime) }
    }

    /// Runs `work`, and measures it with the real clocks.
    pub fn of<T>(work: impl FnOnce() -> T) -> (T, Self) {
        let begin = Self::now();
        (work(), Self::now().since(begin))
    }

    /// Returns the times since an earlier reading on the same thread.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self {
            wall: self.wall.saturating_sub(earlier.wall),
            cpu: self.cpu.saturating_sub(earlier.cpu),
        }
    }
}
