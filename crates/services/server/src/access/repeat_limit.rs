//! Until when a member may repeat a client's write that was lost.
//!
//! A client that has given up may have written a newer value since, or taken a lock again. So a repetition needs evidence that the client
//! still waits. A gRPC call gives that: its deadline and its cancellation reach the member through any proxy. An open HTTP connection does
//! not, because a proxy may keep it after its own client has left, as HAProxy does by default.

use std::time::Duration;

use tokio::time::Instant;

/// How long an HTTP client is taken to wait. This covers a leadership transfer and a crash of the leader's process, and is shorter than
/// the timeouts that clients use.
const HTTP_PATIENCE: Duration = Duration::from_millis(400);

/// The default is no limit, for a call that ends when its client gives up.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RepeatLimit(Option<Instant>);

impl RepeatLimit {
    /// Returns the limit of an HTTP request without a deadline that has just arrived.
    pub(crate) fn of_http_request() -> Self {
        Self(Some(Instant::now() + HTTP_PATIENCE))
    }

    pub(crate) fn has_passed(self) -> bool {
        self.0.is_some_and(|limit| Instant::now() >= limit)
    }
}
