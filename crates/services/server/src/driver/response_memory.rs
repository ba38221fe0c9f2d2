//! Decides how much of a write's response the apply stage builds.
//!
//! A transaction can ask for many large ranges, and every member applies it. Only the member whose client waits reads them. Apply
//! cannot wait for memory or refuse the entry, so it overdraws the response pool up to a bound. Beyond that, the writes are applied and
//! the client gets an error that says so.

use std::cell::RefCell;
use std::sync::Arc;

use memory::{Pool, Reservation};

use crate::pipeline::proposals::Outcome;
use crate::pipeline::proposals::Waiters;
use crate::state::Server;

/// A response of this size is always built.
const FREE_BYTES: usize = 128 * 1024;

/// The memory for the responses of the batch that is being applied. Each handler reserves for its own response when it gets it.
#[derive(Debug)]
pub(crate) struct ResponseMemory {
    waiters: Arc<Waiters<Outcome>>,
    pool: Pool,
    entry: RefCell<Option<Reservation>>,
    batch: Vec<Reservation>,
}

/// A clone has no reservations.
impl Clone for ResponseMemory {
    fn clone(&self) -> Self {
        let (waiters, pool) = (Arc::clone(&self.waiters), self.pool.clone());
        Self { waiters, pool, entry: RefCell::default(), batch: Vec::new() }
    }
}

impl ResponseMemory {
    pub(crate) fn new(server: &Server) -> Self {
        let (waiters, pool) =
            (Arc::clone(&server.pipeline.waiters), server.memory.responses.clone());
        Self { waiters, pool, entry: RefCell::default(), batch: Vec::new() }
    }

    /// Returns true if a client waits for the present entry, and its response may take `bytes`.
    pub(crate) fn allows(&self, request_id: u64, bytes: usize) -> bool {
        if !self.waiters.contains(request_id) {
            return false;
        }
        if bytes <= FREE_BYTES {
            return true;
        }
        let mut entry = self.entry.borrow_mut();
        let reservation = entry.get_or_insert_with(|| self.pool.force(0));
        let more = bytes.saturating_sub(reservation.bytes());
        more == 0 || reservation.try_overdraw(more)
    }

    /// Ends an entry. A response that was cut is dropped at once.
    pub(super) fn end_entry(&mut self, is_cut: bool) {
        self.batch.extend(self.entry.get_mut().take().filter(|_| !is_cut));
    }

    /// Ends a batch, whose responses are handed over next.
    pub(super) fn end_batch(&mut self) {
        self.batch.clear();
    }
}
