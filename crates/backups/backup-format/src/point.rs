//! Positions in a cluster's history.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Two clocks that differ by more than this cannot both be right.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);

/// A restore to a time can lack the entries of this long before it. A writer whose last read index is older records an untimed span.
pub const TIME_ERROR_MAX: Duration = Duration::from_secs(3);

/// Largest step back of the clock that a log waits out. After a larger one, the writer starts a new chain.
pub const STEP_BACK_MAX: Duration = Duration::from_secs(30);

/// Milliseconds since the Unix epoch, by the clock of the member that wrote the object.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Time(pub u64);

impl Time {
    /// Converts a duration since the Unix epoch, rounding down.
    #[must_use]
    pub fn from_unix(since_epoch: Duration) -> Self {
        Self(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns the duration since the Unix epoch.
    #[must_use]
    pub fn to_unix(self) -> Duration {
        Duration::from_millis(self.0)
    }

    /// Returns true if this is so far after `now` that one of the two clocks is wrong.
    #[must_use]
    pub fn is_future(self, now: Self) -> bool {
        self.since(now) > CLOCK_SKEW_MAX
    }

    /// Returns the time that has passed since `earlier`, or zero if that is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&gotext::format_time(self.to_unix()))
    }
}

/// A member's state at some time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Point {
    /// Index of the last applied entry.
    pub index: u64,
    /// The store's revision after that entry.
    pub revision: i64,
    /// When the member was in this state.
    pub time: Time,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({})", self.revision, self.time)
    }
}
