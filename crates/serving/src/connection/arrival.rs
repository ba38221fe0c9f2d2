//! Memory for request bodies while they arrive.
//!
//! A connection reserves ahead, in steps that cover a whole request of the default maximum size. So connections with one request each
//! never wait for each other halfway. The part that a slow client has not used is given back at the next check, so a client that stops
//! sending holds no more than it has sent.
//!
//! A connection that interleaves many large requests needs several steps before the first request is complete. Such connections could
//! fill the pool and wait for each other. So they may overdraw it, within a bound, when they have waited until a check.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use memory::{Pool, Reservation};
use tokio::time::Instant;

use super::STALL_LIMIT;

/// Bytes that need no reservation. Ordinary requests are much smaller, so they never wait behind large ones.
pub(super) const FREE_BYTES: usize = 128 * 1024;
/// Size of one reservation.
const STEP_BYTES: usize = 2 * 1024 * 1024;
/// A client that sends less within [`STALL_LIMIT`] is stalled.
const PROGRESS_BYTES: usize = 16 * 1024;
/// An overdraft takes the pool to at most this multiple of its capacity, which is a quarter of the memory limit.
const OVERDRAFT_FACTOR: usize = 4;
/// Longest wait for memory. Longer than it takes to drop stalled clients. It also ends a deadlock that the overdraft cannot resolve.
const WAIT_LIMIT: Duration = Duration::from_secs(6);

/// The reservation for the incomplete requests of a connection.
pub(super) struct Arrival {
    pool: Pool,
    reservation: Option<Reservation>,
    waiting: Option<Waiting>,
    /// When the client last made progress, and the bytes since then.
    progress: (Instant, usize),
}

struct Waiting {
    since: Instant,
    step: Pin<Box<dyn Future<Output = Option<Reservation>> + Send>>,
}

/// The result of [`Arrival::check`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Continue,
    /// The client has stopped sending, and other clients need the memory.
    Stalled,
    /// The wait for memory took too long.
    NoMemory,
}

/// The error of a request body that was given up because memory is short. The client may repeat the request.
#[derive(Debug, Clone, Copy)]
pub struct NoRequestMemory;

impl fmt::Display for NoRequestMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("etcdserver: requests in progress exceed --memory-limit")
    }
}

impl std::error::Error for NoRequestMemory {}

impl Arrival {
    pub(super) fn new(pool: &Pool) -> Self {
        Self { pool: pool.clone(), reservation: None, waiting: None, progress: (Instant::now(), 0) }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Counts bytes that have arrived.
    pub(super) fn count(&mut self, bytes: usize) {
        self.progress.1 += bytes;
        if self.progress.1 >= PROGRESS_BYTES {
            self.progress = (Instant::now(), 0);
        }
    }

    /// Gives back the bytes of a request that is complete. Its call accounts for them now, so the next request has to reserve again.
    pub(super) fn complete(&mut self, bytes: usize) {
        if let Some(reservation) = &mut self.reservation {
            reservation.shrink_to(reservation.bytes().saturating_sub(bytes));
        }
    }

    /// Adjusts the reservation to the bytes of incomplete requests. The caller reads no more until this is ready.
    pub(super) fn poll_cover(&mut self, bytes: usize, context: &mut Context<'_>) -> Poll<()> {
        if bytes <= FREE_BYTES {
            (self.reservation, self.waiting) = (None, None);
            return Poll::Ready(());
        }
        loop {
            if let Some(reservation) = &mut self.reservation {
                if reservation.bytes() >= bytes {
                    self.waiting = None;
                    return Poll::Ready(());
                }
                if reservation.try_grow(STEP_BYTES) {
                    continue;
                }
            }
            let waiting = self.waiting.get_or_insert_with(|| {
                let pool = self.pool.clone();
                // No limit is so low that a step is too large.
                let step = Box::pin(async move { pool.reserve(STEP_BYTES).await.ok() });
                Waiting { since: Instant::now(), step }
            });
            let step = ready!(waiting.step.as_mut().poll(context));
            let held = self.reservation.as_ref().map_or(0, Reservation::bytes);
            // One reservation replaces both.
            self.reservation = Some(self.pool.force(held + STEP_BYTES));
            drop(step);
            self.waiting = None;
            self.progress = (Instant::now(), 0);
        }
    }

    /// Gives back the memory that was reserved ahead, and decides whether the incomplete requests may go on.
    pub(super) fn check(&mut self, bytes: usize) -> Verdict {
        if let Some(waiting) = &self.waiting {
            let held = self.reservation.as_ref().map_or(0, Reservation::bytes);
            let room = self
                .pool
                .capacity()
                .saturating_mul(OVERDRAFT_FACTOR)
                .saturating_sub(self.pool.used());
            if held > 0 && room >= STEP_BYTES {
                let more = held.saturating_mul(OVERDRAFT_FACTOR).clamp(STEP_BYTES, room);
                self.reservation = Some(self.pool.force(held + more));
                self.waiting = None;
                self.progress = (Instant::now(), 0);
                return Verdict::Continue;
            }
            let is_late = waiting.since.elapsed() >= WAIT_LIMIT;
            return if is_late { Verdict::NoMemory } else { Verdict::Continue };
        }
        let Some(reservation) = &mut self.reservation else { return Verdict::Continue };
        reservation.shrink_to(bytes);
        let is_stalled = self.progress.0.elapsed() >= STALL_LIMIT && self.pool.is_exhausted();
        if is_stalled { Verdict::Stalled } else { Verdict::Continue }
    }
}
