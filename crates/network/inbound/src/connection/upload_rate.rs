//! Fits the flow-control window of an HTTP/2 connection to the speed of the client's link.
//!
//! A client sends all that the window allows, and its keep-alive ping then waits behind those bytes. If they take longer than its
//! keep-alive timeout, it closes a connection that works. So the window starts at 64 KiB, and grows to twice the bytes that have arrived
//! within one second. It never shrinks. On a fast link it triples with each round trip, which is faster than TCP's slow start.
//!
//! Upstream: grpc-go has the same effect with an estimate of the bandwidth-delay product, for which it sends pings.

use std::time::Duration;

use tokio::time::Instant;

/// Length of a measurement.
const PERIOD: Duration = Duration::from_secs(1);
/// The window holds the bytes of this many periods. More than one, so that it also grows if a round trip takes longer than a period.
const WINDOW_PERIODS: u32 = 2;

/// Counts the bytes of request bodies in the current period.
#[derive(Debug)]
pub(super) struct UploadRate {
    since: Instant,
    bytes: u32,
}

impl UploadRate {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now, bytes: 0 }
    }

    /// Counts bytes that have arrived. Returns the window that the current period allows.
    pub(super) fn count(&mut self, bytes: u32, now: Instant) -> u32 {
        if now >= self.since + PERIOD {
            *self = Self::new(now);
        }
        self.bytes = self.bytes.saturating_add(bytes);
        self.bytes.saturating_mul(WINDOW_PERIODS)
    }
}
