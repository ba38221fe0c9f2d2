//! The timeouts of connections between members.

use std::time::Duration;

pub use dial::Timeouts;

/// Returns the time that a peer gets for reading a database of this size, up to twice and from a slow disk: 40 s for each GB.
#[must_use]
pub fn time_to_read(bytes: u64) -> Duration {
    Duration::from_secs(bytes / 25_000_000)
}
