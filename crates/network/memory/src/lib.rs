//! The memory budget of a process: one limit, and the caps and pools that are derived from it.
//!
//! ```text
//!  --memory-limit, or detect() ─► Limits ─┬─► byte caps of queues that have one owner (plain numbers, also for pure crates)
//!                                         └─► Pools that many clients share: requests, responses, watch
//! ```
//!
//! Code that is about to allocate much for a client takes a [`Reservation`] from a [`Pool`] first, and keeps it for as long as the
//! memory is in use. [`Reservation::attach`] ties it to the bytes of a response, so it ends when the last byte is sent.
//!
//! A reservation can fail in two ways: the pool is full at the moment, or the size can never fit ([`TooLarge`]). Callers that wait
//! for room set their own timeout, or rely on the client's deadline.
//!
//! The budget counts anonymous memory that depends on the load. It does not count the key index, leases, the v2 store or the
//! mapped database file. About half of the limit is left for the first three.

mod detect;
mod limits;
mod pool;

pub use detect::detect;
pub use limits::{LIMIT_MIN_BYTES, Limits};
pub use pool::{Pool, Reservation, TooLarge};

/// The limits and pools of a process. Clones share the pools.
#[derive(Debug, Clone)]
pub struct Budget {
    /// All byte caps.
    pub limits: Limits,
    /// Requests that are being received or decoded.
    pub requests: Pool,
    /// Responses that are being built or sent, except those of watches.
    pub responses: Pool,
    /// Watch events that wait for their clients.
    pub watch: Pool,
}

impl Budget {
    /// Creates the budget for a limit of `total_bytes`.
    #[must_use]
    pub fn new(total_bytes: u64) -> Self {
        let limits = Limits::new(total_bytes);
        let pool = |capacity| Pool::new(capacity, limits.reservation_bytes);
        Self {
            limits,
            requests: pool(limits.requests_bytes),
            responses: pool(limits.responses_bytes),
            watch: pool(limits.watch_bytes),
        }
    }

    /// Returns true if one of the pools is exhausted. Clients that hold memory and make no progress should then be dropped.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.requests.is_exhausted() || self.responses.is_exhausted() || self.watch.is_exhausted()
    }
}
