//! The standard library's locks without poisoning, and our own [protocols of atomics](atomic).
//!
//! A panic ends the process, or stops an embedded member. Its other threads must then still get their locks, so that they can stop too.
//!
//! **A lock that client threads take is held for no I/O and no unbounded loop.** Test builds check that: see [`rule`].

pub mod atomic;
pub mod rule;

use std::ops::{Deref, DerefMut};
use std::sync::{self, PoisonError, TryLockError};
use std::time::Duration;

use crate::rule::Hold;

/// See [`sync::MutexGuard`].
pub type MutexGuard<'a, T> = Guard<sync::MutexGuard<'a, T>>;
/// See [`sync::RwLockReadGuard`].
pub type RwLockReadGuard<'a, T> = Guard<sync::RwLockReadGuard<'a, T>>;
/// See [`sync::RwLockWriteGuard`].
pub type RwLockWriteGuard<'a, T> = Guard<sync::RwLockWriteGuard<'a, T>>;

/// A guard of the standard library, which the [`rule`] counts.
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct Guard<G> {
    inner: G,
    hold: Hold,
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.inner
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.inner
    }
}

/// See [`sync::Mutex`].
#[derive(Debug, Default)]
pub struct Mutex<T: ?Sized>(sync::Mutex<T>);

impl<T> Mutex<T> {
    /// Returns an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(sync::Mutex::new(value))
    }

    /// Returns the value.
    pub fn into_inner(self) -> T {
        self.0.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: ?Sized> Mutex<T> {
    /// Blocks until it has the lock.
    #[cfg_attr(debug_assertions, track_caller)]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        Guard { hold: Hold::short(), ..self.lock_for_long() }
    }

    /// Like [`Mutex::lock`], but exempt from the [`rule`]. Only for a lock that no client thread waits for.
    pub fn lock_for_long(&self) -> MutexGuard<'_, T> {
        Guard { inner: self.0.lock().unwrap_or_else(PoisonError::into_inner), hold: Hold::long() }
    }

    /// Takes the lock if it is free.
    #[cfg_attr(debug_assertions, track_caller)]
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        let inner = match self.0.try_lock() {
            Ok(guard) => guard,
            Err(TryLockError::Poisoned(error)) => error.into_inner(),
            Err(TryLockError::WouldBlock) => return None,
        };
        Some(Guard { inner, hold: Hold::short() })
    }

    /// Returns the value without locking.
    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner)
    }
}

/// See [`sync::RwLock`].
#[derive(Debug, Default)]
pub struct RwLock<T>(sync::RwLock<T>);

impl<T> RwLock<T> {
    /// Returns an unlocked lock.
    pub const fn new(value: T) -> Self {
        Self(sync::RwLock::new(value))
    }

    /// Blocks until it has shared access.
    #[cfg_attr(debug_assertions, track_caller)]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        Guard { hold: Hold::short(), ..self.read_for_long() }
    }

    /// Like [`RwLock::read`], but exempt from the [`rule`]. Only while no other thread can want to write: a writer that waits blocks
    /// all readers.
    pub fn read_for_long(&self) -> RwLockReadGuard<'_, T> {
        Guard { inner: self.0.read().unwrap_or_else(PoisonError::into_inner), hold: Hold::long() }
    }

    /// Returns the value without locking.
    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks until it has exclusive access.
    #[cfg_attr(debug_assertions, track_caller)]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        Guard { inner: self.0.write().unwrap_or_else(PoisonError::into_inner), hold: Hold::short() }
    }
}

/// See [`sync::Condvar`]. A wait may end without a notification.
#[derive(Debug, Default)]
pub struct Condvar(sync::Condvar);

impl Condvar {
    /// Releases the lock until a notification.
    pub fn wait<'a, T>(&self, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
        let Guard { inner, hold } = guard;
        Guard { inner: self.0.wait(inner).unwrap_or_else(PoisonError::into_inner), hold }
    }

    /// Releases the lock until a notification, or for this long.
    pub fn wait_timeout<'a, T>(
        &self,
        guard: MutexGuard<'a, T>,
        timeout: Duration,
    ) -> (MutexGuard<'a, T>, sync::WaitTimeoutResult) {
        let Guard { inner, hold } = guard;
        let (inner, result) =
            self.0.wait_timeout(inner, timeout).unwrap_or_else(PoisonError::into_inner);
        (Guard { inner, hold }, result)
    }

    /// Wakes one waiting thread.
    pub fn notify_one(&self) {
        self.0.notify_one();
    }

    /// Wakes all waiting threads.
    pub fn notify_all(&self) {
        self.0.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_work_after_a_panic() {
        let (mutex, shared) = (Mutex::new(1), RwLock::new(2));
        let panicked = std::panic::catch_unwind(|| {
            let _guards = (mutex.lock(), shared.write());
            panic!("on purpose");
        });
        assert!(panicked.is_err() && mutex.try_lock().is_some());
        assert_eq!((*mutex.lock(), *shared.read()), (1, 2));
    }
}
