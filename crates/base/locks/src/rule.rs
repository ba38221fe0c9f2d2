//! Checks that a lock is held for no I/O and no unbounded loop.
//!
//! A member has few client threads, and each serves many connections. A thread that waits for a lock serves none of them. So the rule
//! holds for every lock, unless it is taken with [`Mutex::lock_for_long`] or [`RwLock::read_for_long`].
//!
//! In builds with debug assertions, each thread counts its guards. File operations and row reads call [`check_io`], and loops over keys,
//! leases and watchers call [`count_steps`]. Both panic if the rule is broken, and name the line that took the lock. They measure no time,
//! so a busy machine fails no test. In other builds they do nothing, and a guard is that of the standard library.
//!
//! [`Mutex::lock_for_long`]: crate::Mutex::lock_for_long
//! [`RwLock::read_for_long`]: crate::RwLock::read_for_long

use std::cell::Cell;
use std::panic::Location;

/// Maximum number of steps under one lock. A step costs about as much as a lookup in a map.
pub const STEPS_MAX: usize = 4096;

/// The locks of a thread.
#[derive(Clone, Copy)]
struct Held {
    guards: usize,
    /// Where the first of them was taken.
    place: &'static Location<'static>,
    /// Steps since then.
    steps: usize,
}

thread_local! {
    static HELD: Cell<Option<Held>> = const { Cell::new(None) };
}

/// Call this before an operation that may wait for a disk.
///
/// # Panics
/// With debug assertions, if this thread holds a lock.
#[inline]
#[track_caller]
pub fn check_io() {
    if let Some(held) = held() {
        panic!("I/O under the lock taken at {}", held.place);
    }
}

/// Call this in a loop whose length depends on the data.
///
/// # Panics
/// With debug assertions, if this thread has made more than [`STEPS_MAX`] steps since it took a lock that it still holds.
#[inline]
#[track_caller]
pub fn count_steps(count: usize) {
    if let Some(mut held) = held() {
        held.steps += count;
        HELD.set(Some(held));
        assert!(held.steps <= STEPS_MAX, "a long loop under the lock taken at {}", held.place);
    }
}

#[inline]
fn held() -> Option<Held> {
    // A second panic would abort the process, and hide the first.
    if cfg!(debug_assertions) && !std::thread::panicking() { HELD.get() } else { None }
}

/// Counts a guard until it is dropped. Without debug assertions it has no size.
#[derive(Debug)]
pub(crate) struct Hold {
    #[cfg(debug_assertions)]
    is_checked: bool,
}

impl Hold {
    /// Returns a hold that the rule does not apply to.
    pub(crate) const fn long() -> Self {
        Self {
            #[cfg(debug_assertions)]
            is_checked: false,
        }
    }

    #[inline]
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn short() -> Self {
        if cfg!(debug_assertions) {
            let mut held =
                HELD.get().unwrap_or(Held { guards: 0, place: Location::caller(), steps: 0 });
            held.guards += 1;
            HELD.set(Some(held));
        }
        Self {
            #[cfg(debug_assertions)]
            is_checked: true,
        }
    }
}

#[cfg(debug_assertions)]
impl Drop for Hold {
    fn drop(&mut self) {
        if self.is_checked
            && let Some(mut held) = HELD.take()
            && held.guards > 1
        {
            held.guards -= 1;
            HELD.set(Some(held));
        }
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use std::panic::catch_unwind;

    use super::*;
    use crate::{Mutex, RwLock};

    #[test]
    fn io_panics_until_the_last_guard_is_dropped() {
        let (mutex, shared) = (Mutex::new(()), RwLock::new(()));
        let first = mutex.lock();
        let second = shared.read();
        drop(first);
        let message = catch_unwind(check_io).unwrap_err().downcast::<String>().unwrap();
        assert!(message.contains(file!()), "{message}");
        drop(second);
        assert!(catch_unwind(check_io).is_ok());
    }

    #[test]
    fn steps_are_limited_for_each_time_that_a_lock_is_taken() {
        let shared = RwLock::new(());
        for _ in 0..2 {
            let _guard = shared.write();
            count_steps(STEPS_MAX);
            assert!(catch_unwind(|| count_steps(1)).is_err());
        }
    }

    #[test]
    fn long_holds_are_not_checked() {
        let (mutex, shared) = (Mutex::new(()), RwLock::new(()));
        let _guards = (mutex.lock_for_long(), shared.read_for_long());
        assert!(catch_unwind(check_io).is_ok());
        assert!(catch_unwind(|| count_steps(STEPS_MAX + 1)).is_ok());
    }
}
