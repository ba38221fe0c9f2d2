//! The atomics that order other memory. All others in the product are relaxed.
//!
//! The crate `interleavings` runs this file under a model checker, and shows that each of its orderings is needed.

use super::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use super::sync::atomic::{AtomicU64, fence};

/// A number whose reader also sees everything that its writer did before.
#[derive(Debug, Default)]
pub struct Published(AtomicU64);

impl Published {
    /// Begins with this value.
    #[must_use]
    pub fn new(value: u64) -> Self {
        Self(AtomicU64::new(value))
    }

    /// Returns the value.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Acquire)
    }

    /// Replaces the value.
    #[inline]
    pub fn set(&self, value: u64) {
        self.0.store(value, Release);
    }
}

/// Merges the wake-ups between two polls into one.
#[derive(Debug, Default)]
pub struct WakeFlag(AtomicU64);

impl WakeFlag {
    /// Returns true if the caller must schedule a poll. Otherwise the scheduled one will see the caller's changes.
    #[inline]
    pub fn raise(&self) -> bool {
        self.0.swap(1, Release) == 0
    }

    /// Call this before each poll.
    #[inline]
    pub fn lower(&self) {
        // A store would not do: the poll could overtake it, and miss a change whose wake-up still finds the flag raised.
        self.0.swap(0, Acquire);
    }
}

/// Lets a writer skip its notifications while nobody listens. Either the writer sees a new listener, or that sees the writer's change.
#[derive(Debug, Default)]
pub struct Listeners(AtomicU64);

impl Listeners {
    /// Call this before reading the state.
    pub fn add(&self) {
        self.0.fetch_add(1, Relaxed);
        fence(SeqCst);
    }

    /// Undoes [`Listeners::add`].
    pub fn remove(&self) {
        self.0.fetch_sub(1, Relaxed);
    }

    /// Call this after changing the state.
    #[inline]
    pub fn is_empty(&self) -> bool {
        fence(SeqCst);
        self.0.load(Relaxed) == 0
    }
}
