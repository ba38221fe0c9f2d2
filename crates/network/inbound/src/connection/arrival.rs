//! Memory for request bodies while they arrive.
//!
//! A connection reserves ahead, in steps that cover a whole request of the default maximum size. So connections with one request each
//! never wait for each other halfway. The part that a slow client has not used is given back at the next check, so a client that stops
//! sending holds no more than it has sent.
//!
//! A connection that interleaves many large requests needs several steps before the first request is complete. Such connections could
//! fill the pool and wait for each other. So they overdraw it, within a bound. Beyond that, the connection refuses its newest requests,
//! so that the older ones can complete: a connection that is not read also holds up its small calls and its keep-alives.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use memory::{Pool, Reservation};
use tokio::time::Instant;

use super::{CHECK_INTERVAL, MEMORY_WAIT_LIMIT, OVERDRAFT_FACTOR, STALL_LIMIT};

/// Bytes that need no reservation. Ordinary requests are much smaller, so they never wait behind large ones.
pub(super) const FREE_BYTES: usize = 128 * 1024;
/// Size of one reservation.
const STEP_BYTES: usize = 2 * 1024 * 1024;
/// A client that sends less within [`STALL_LIMIT`] is stalled.
const PROGRESS_BYTES: usize = 16 * 1024;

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
    /// The overdraft is used up, and the connection should refuse some of its requests.
    TooMany,
    /// The wait for memory took too long.
    NoMemory,
}

/// The error of a request body that was given up because memory is short. The client may repeat the request.
#[derive(Debug, Clone, Copy)]
pub struct NoRequestMemory;

impl NoRequestMemory {
    /// Returns true if this error is among the causes of a body's error.
    #[must_use]
    pub fn caused(error: &(dyn std::error::Error + 'static)) -> bool {
        std::iter::successors(Some(error), |error| error.source())
            .any(<dyn std::error::Error>::is::<Self>)
    }
}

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
            let held = self.held();
            if held >= bytes {
                self.waiting = None;
                return Poll::Ready(());
            }
            if held > 0 && bytes > STEP_BYTES && self.may_overdraw() {
                self.reservation = Some(self.pool.force(held + STEP_BYTES));
                continue;
            }
            let waiting = self.waiting.get_or_insert_with(|| {
                let pool = self.pool.clone();
                // No limit is so low that a step is too large.
                let step = Box::pin(async move { pool.reserve(STEP_BYTES).await.ok() });
                Waiting { since: Instant::now(), step }
            });
            let step = ready!(waiting.step.as_mut().poll(context));
            // One reservation replaces both.
            self.reservation = Some(self.pool.force(held + STEP_BYTES));
            drop(step);
            self.waiting = None;
            self.progress = (Instant::now(), 0);
        }
    }

    fn held(&self) -> usize {
        self.reservation.as_ref().map_or(0, Reservation::bytes)
    }

    fn may_overdraw(&self) -> bool {
        self.pool.used() + STEP_BYTES <= self.pool.capacity().saturating_mul(OVERDRAFT_FACTOR)
    }

    /// Returns true if the connection waits for memory, most of which it holds itself.
    pub(super) fn waits_for_itself(&self) -> bool {
        self.waiting.is_some() && self.held() > self.pool.capacity().max(self.pool.used() / 2)
    }

    /// Gives back the memory that was reserved ahead, and decides whether the incomplete requests may go on.
    pub(super) fn check(&mut self, bytes: usize) -> Verdict {
        if let Some(waited) = self.waiting.as_ref().map(|waiting| waiting.since.elapsed()) {
            let held = self.held();
            if held > 0 && self.may_overdraw() {
                self.reservation = Some(self.pool.force(held + STEP_BYTES));
                self.waiting = None;
                self.progress = (Instant::now(), 0);
                return Verdict::Continue;
            }
            return match waited {
                _ if waited >= MEMORY_WAIT_LIMIT => Verdict::NoMemory,
                _ if held > 0 && waited >= CHECK_INTERVAL => Verdict::TooMany,
                _ => Verdict::Continue,
            };
        }
        let Some(reservation) = &mut self.reservation else { return Verdict::Continue };
        reservation.shrink_to(bytes);
        let is_stalled = self.progress.0.elapsed() >= STALL_LIMIT && self.pool.is_exhausted();
        if is_stalled { Verdict::Stalled } else { Verdict::Continue }
    }
}
