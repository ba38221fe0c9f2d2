//! The lessor, shared by the state machine and the services that renew and list leases.
//!
//! Each keep-alive takes its lock on a client thread. So work on many leases or keys is done in steps of [`ITEMS_PER_LOCK`], and a thread
//! that waits gets the lock between two steps.
//!
//! Only the state machine's thread grants, revokes, attaches, promotes and demotes, so these never overlap. Other threads may see them
//! half done:
//! - during a promotion, the lessor is not the primary yet;
//! - during a revocation, the lease is gone already, and some of its keys are still attached.
//!
//! A list that takes several steps is no snapshot: it may or may not contain an item that changes meanwhile.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use backend::Writer;
use locks::{Mutex, MutexGuard};

use crate::{Key, LeaseId, Lessor, NotFound, expiry};

/// Maximum number of leases or keys that are handled under one lock: about a millisecond at most.
const ITEMS_PER_LOCK: usize = 1024;

/// See the module's documentation. Clones share the lessor.
#[derive(Debug, Clone)]
pub struct SharedLessor(Arc<Locks>);

#[derive(Debug)]
struct Locks {
    /// Held by the thread that is next to lock `lessor`.
    turnstile: Mutex<()>,
    /// The only locks taken while it is held are those inside the backend's writer and, when a received state is installed, the store's.
    lessor: Mutex<Lessor>,
}

impl SharedLessor {
    /// Shares a lessor.
    #[must_use]
    pub fn new(lessor: Lessor) -> Self {
        Self(Arc::new(Locks { turnstile: Mutex::new(()), lessor: Mutex::new(lessor) }))
    }

    /// Locks the lessor, for a call that concerns one lease or key.
    #[cfg_attr(debug_assertions, track_caller)]
    pub fn lock(&self) -> MutexGuard<'_, Lessor> {
        match self.0.lessor.try_lock() {
            Some(lessor) => lessor,
            None => self.lock_for_step(),
        }
    }

    /// Locks the lessor for any time. Only for a program without client threads, such as the simulator.
    pub fn lock_for_long(&self) -> MutexGuard<'_, Lessor> {
        self.0.lessor.lock_for_long()
    }

    /// Locks the lessor after a thread that already waits. A mutex is not fair: a loop would relock it before that thread has woken up.
    #[cfg_attr(debug_assertions, track_caller)]
    fn lock_for_step(&self) -> MutexGuard<'_, Lessor> {
        let _next = self.0.turnstile.lock();
        self.0.lessor.lock()
    }

    /// See [`Lessor::leases`].
    #[must_use]
    pub fn leases(&self) -> Vec<LeaseId> {
        expiry::ids_in_order(self.map_leases(Lessor::expiries))
    }

    /// See [`Lessor::keys`].
    #[must_use]
    pub fn keys(&self, id: LeaseId) -> Vec<Key> {
        let mut keys: Vec<Key> = Vec::new();
        loop {
            let lessor = self.lock_for_step();
            let rest = lessor.attachments.keys_after(id, keys.last());
            let step: Vec<Key> = rest.take(ITEMS_PER_LOCK).cloned().collect();
            drop(lessor);
            let is_last = step.len() < ITEMS_PER_LOCK;
            keys.extend(step);
            if is_last {
                return keys;
            }
        }
    }

    /// Attaches each key to its new lease, or detaches it if that is 0.
    pub fn update_keys<K: AsRef<[u8]>>(&self, changes: impl IntoIterator<Item = (K, LeaseId)>) {
        let mut changes = changes.into_iter();
        let mut lessor = self.lock();
        // Without leases, no key is attached to one.
        if lessor.is_empty() {
            return;
        }
        for (count, (key, id)) in (1..).zip(&mut changes) {
            if id.0 == 0 {
                lessor.detach(key.as_ref());
            } else {
                // A put with an unknown lease was refused before. But `ignore_lease` may keep a key on a lease that no longer exists.
                let _ = lessor.attach(id, key.as_ref());
            }
            if count % ITEMS_PER_LOCK == 0 {
                drop(lessor);
                lessor = self.lock_for_step();
            }
        }
    }

    /// See [`Lessor::revoke`].
    pub fn revoke(&self, id: LeaseId, writer: &mut Writer) -> Result<Vec<Key>, NotFound> {
        let mut lessor = self.lock();
        lessor.remove(id, writer)?;
        let mut keys = Vec::new();
        loop {
            let step = lessor.attachments.take(id, ITEMS_PER_LOCK);
            drop(lessor);
            let is_last = step.len() < ITEMS_PER_LOCK;
            keys.extend(step);
            if is_last {
                return Ok(keys);
            }
            lessor = self.lock_for_step();
        }
    }

    /// See [`Lessor::promote`].
    pub fn promote(&self, term: u64, extend: Duration, now: Duration) {
        self.demote();
        let remaining = expiry::spread(self.map_leases(Lessor::remaining_times));
        for step in remaining.chunks(ITEMS_PER_LOCK) {
            self.lock_for_step().start_counting(step, extend, now);
        }
        self.lock().become_primary(term, extend, now);
    }

    /// See [`Lessor::demote`].
    pub fn demote(&self) {
        let schedules = self.lock().stop_counting();
        // Freeing them takes a while, so do it after releasing the lock.
        drop(schedules);
    }

    /// See [`Lessor::expired`]. Returns none unless this member is the primary of `term`.
    #[must_use]
    pub fn expired(&self, term: u64, now: Duration, limit: usize) -> Vec<LeaseId> {
        let mut expired = Vec::new();
        while expired.len() < limit {
            let mut lessor = self.lock_for_step();
            if lessor.primary_term() != Some(term) {
                return Vec::new();
            }
            expired.extend(lessor.expired_among(ITEMS_PER_LOCK, now, limit - expired.len()));
            if lessor.next_look().is_none_or(|at| at > now) {
                break;
            }
        }
        expired
    }

    /// See [`Lessor::due_checkpoints`]. Returns all, or none unless this member is the primary of `term`.
    #[must_use]
    pub fn due_checkpoints(&self, term: u64, now: Duration) -> Vec<(LeaseId, i64)> {
        let mut due = Vec::new();
        loop {
            let mut lessor = self.lock_for_step();
            if lessor.primary_term() != Some(term) {
                return Vec::new();
            }
            due.extend(lessor.due_checkpoints(now, ITEMS_PER_LOCK));
            if !lessor.checkpoints.has_due(now) {
                return due;
            }
        }
    }

    /// Collects a time for each lease. `times` returns those of a limited number of leases, from a bound on.
    fn map_leases(
        &self,
        times: impl Fn(&Lessor, Bound<LeaseId>, usize) -> Vec<(Duration, LeaseId)>,
    ) -> Vec<(Duration, LeaseId)> {
        let mut all: Vec<(Duration, LeaseId)> = Vec::new();
        loop {
            let start = all.last().map_or(Bound::Unbounded, |(_, id)| Bound::Excluded(*id));
            let step = times(&self.lock_for_step(), start, ITEMS_PER_LOCK);
            all.extend(&step);
            if step.len() < ITEMS_PER_LOCK {
                return all;
            }
        }
    }
}

#[cfg(test)]
mod tests;
