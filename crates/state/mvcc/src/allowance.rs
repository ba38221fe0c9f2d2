//! Limits on the memory and the work that building one response may take.
//!
//! Code that builds a response asks its [`Allowance`] as the response grows. After the first refusal the allowance stays exceeded:
//! reads stop early, and the caller must discard the response. An allowance never influences what a request writes.

use std::cell::Cell;
use std::fmt;

/// Maximum size of a small response: copying it takes about 0.1 ms.
const SMALL_BYTES: usize = 256 * 1024;

/// A meter is asked for this much more than is needed, so that it is not called for every row.
const STEP_BYTES: usize = 32 * 1024;

/// Decides whether a response may take this many bytes in total. It is also called now and then without growth, so that it can stop
/// a read that takes too long. It may be called under the read lock of the index, and must not block.
pub type Meter<'m> = &'m dyn Fn(usize) -> bool;

/// See the module's documentation.
pub(crate) struct Allowance<'m> {
    /// `None` allows only a small response.
    meter: Option<Meter<'m>>,
    /// Bytes of the finished parts of the response.
    held: Cell<usize>,
    granted: Cell<usize>,
    is_exceeded: Cell<bool>,
}

impl fmt::Debug for Allowance<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Allowance").field("held", &self.held).finish_non_exhaustive()
    }
}

impl<'m> Allowance<'m> {
    /// Allows about 0.1 ms of work.
    pub(crate) fn small() -> Self {
        Self::new(None, SMALL_BYTES)
    }

    /// Allows what the meter allows.
    pub(crate) fn metered(meter: Meter<'m>) -> Self {
        Self::new(Some(meter), 0)
    }

    fn new(meter: Option<Meter<'m>>, granted: usize) -> Self {
        Self {
            meter,
            held: Cell::new(0),
            granted: Cell::new(granted),
            is_exceeded: Cell::new(false),
        }
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded.get()
    }

    /// Returns true if the part that is being built may take `bytes`.
    pub(crate) fn fits(&self, bytes: usize) -> bool {
        let total = self.held.get().saturating_add(bytes);
        if total > self.granted.get() {
            self.granted.set(total.saturating_add(STEP_BYTES));
            self.ask();
        }
        !self.is_exceeded()
    }

    /// Adds a finished part. Returns true if it fits.
    pub(crate) fn hold(&self, bytes: usize) -> bool {
        let fits = self.fits(bytes);
        self.held.set(self.held.get().saturating_add(bytes));
        fits
    }

    /// Returns true if more work may be done. A small allowance never allows that.
    pub(crate) fn may_continue(&self) -> bool {
        self.ask();
        !self.is_exceeded()
    }

    fn ask(&self) {
        if !self.is_exceeded() && !self.meter.is_some_and(|meter| meter(self.granted.get())) {
            self.is_exceeded.set(true);
        }
    }
}
