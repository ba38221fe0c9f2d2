//! Keeps the events that wait for clients within a number of bytes, by evicting the oldest.
//!
//! A client that reads takes its events before they are old, so evictions mostly concern clients that do not read.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use super::Events;

/// Counts the memory of all lists of events that a hub has created, wherever they are now.
#[derive(Debug)]
pub(super) struct EventMemory {
    pub(super) limit_bytes: usize,
    used: Arc<AtomicUsize>,
    /// The resident lists, oldest first. Entries of dropped lists are removed from time to time.
    resident: VecDeque<Weak<Events>>,
    /// The length of `resident` at which all entries of dropped lists are removed.
    sweep_at: usize,
}

impl EventMemory {
    pub(super) fn unlimited() -> Self {
        let resident = VecDeque::new();
        EventMemory { limit_bytes: usize::MAX, used: Arc::default(), resident, sweep_at: 0 }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(super) fn counter(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.used)
    }

    /// Whether the limit is exceeded although all lists are evicted.
    pub(super) fn is_exceeded(&self) -> bool {
        self.used_bytes() > self.limit_bytes
    }

    /// Counts a new list, and evicts old ones as needed.
    pub(super) fn admit(&mut self, mut events: Events) -> Arc<Events> {
        let is_resident = events.count_in(&self.used);
        let events = Arc::new(events);
        while self.resident.pop_front_if(|oldest| oldest.strong_count() == 0).is_some() {}
        if self.resident.len() >= self.sweep_at {
            self.resident.retain(|list| list.strong_count() > 0);
            self.sweep_at = 2 * self.resident.len() + 64;
        }
        if is_resident {
            self.resident.push_back(Arc::downgrade(&events));
        }
        while self.is_exceeded()
            && let Some(oldest) = self.resident.pop_front()
        {
            if let Some(oldest) = oldest.upgrade() {
                oldest.evict();
            }
        }
        events
    }
}
