//! A number of bytes that many clients share.
//!
//! Waiters are served in order, so small reservations cannot starve a large one. Short requests should not reserve at all.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::oneshot;

/// A size is above the largest reservation, so waiting does not help.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{bytes} bytes are needed, but --memory-limit allows {bytes_max} for one request")]
pub struct TooLarge {
    /// The size that was asked for.
    pub bytes: usize,
    /// The largest reservation.
    pub bytes_max: usize,
}

/// A pool of bytes. Clones share it.
#[derive(Debug, Clone)]
pub struct Pool(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    capacity: usize,
    reservation_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    used: usize,
    waiters: VecDeque<(usize, oneshot::Sender<Reservation>)>,
}

impl Pool {
    /// Creates a pool. A reservation above `capacity`, up to `reservation_max`, is granted when the pool is unused.
    #[must_use]
    pub fn new(capacity: usize, reservation_max: usize) -> Self {
        Self(Arc::new(Shared { capacity, reservation_max, state: Mutex::default() }))
    }

    /// Returns the capacity.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.0.capacity
    }

    /// Returns the bytes that are reserved at the moment.
    #[must_use]
    pub fn used(&self) -> usize {
        self.lock().used
    }

    /// Returns true if a caller waits for room, or if less than an eighth of the pool is free.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        let state = self.lock();
        !state.waiters.is_empty() || state.used > self.0.capacity - self.0.capacity / 8
    }

    /// Reserves bytes if they fit at once, and no caller waits.
    #[must_use]
    pub fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let mut state = self.lock();
        (bytes <= self.0.reservation_max && state.waiters.is_empty() && self.fits(&state, bytes))
            .then(|| self.take(&mut state, bytes))
    }

    /// Waits until the bytes fit, and reserves them. Dropping the future gives up its place in the queue.
    ///
    /// Do not wait while holding another reservation of this pool: two such callers block each other.
    ///
    /// # Errors
    /// If the bytes can never fit.
    pub async fn reserve(&self, bytes: usize) -> Result<Reservation, TooLarge> {
        if bytes > self.0.reservation_max {
            return Err(TooLarge { bytes, bytes_max: self.0.reservation_max });
        }
        let mut waiter = {
            let mut state = self.lock();
            if state.waiters.is_empty() && self.fits(&state, bytes) {
                return Ok(self.take(&mut state, bytes));
            }
            let (sender, receiver) = oneshot::channel();
            state.waiters.push_back((bytes, sender));
            Waiter { pool: self, receiver }
        };
        Ok((&mut waiter.receiver).await.expect("the pool only drops the senders of closed waiters"))
    }

    /// Counts bytes that are allocated already, even if they do not fit. Other callers then wait longer.
    #[must_use]
    pub fn force(&self, bytes: usize) -> Reservation {
        self.take(&mut self.lock(), bytes)
    }

    fn fits(&self, state: &State, bytes: usize) -> bool {
        state.used == 0 || state.used.saturating_add(bytes) <= self.0.capacity
    }

    fn take(&self, state: &mut State, bytes: usize) -> Reservation {
        state.used += bytes;
        Reservation { pool: self.clone(), bytes }
    }

    /// Gives bytes back, and serves the waiters that fit now.
    fn release(&self, bytes: usize) {
        let mut granted = Vec::new();
        let mut state = self.lock();
        state.used -= bytes;
        while let Some((bytes, sender)) = state.waiters.pop_front() {
            if sender.is_closed() {
                continue;
            }
            if !self.fits(&state, bytes) {
                state.waiters.push_front((bytes, sender));
                break;
            }
            granted.push((sender, self.take(&mut state, bytes)));
        }
        drop(state);
        for (sender, reservation) in granted {
            // If the waiter has just left, this drops the reservation, which takes the lock again.
            drop(sender.send(reservation));
        }
    }

    /// No critical section can panic halfway, so a poisoned lock is safe to use.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A place in the queue. When a waiter leaves, those behind it may fit.
struct Waiter<'p> {
    pool: &'p Pool,
    receiver: oneshot::Receiver<Reservation>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.receiver.close();
        self.pool.release(0);
    }
}

/// Bytes of a pool. Dropping it gives them back.
#[derive(Debug)]
pub struct Reservation {
    pool: Pool,
    bytes: usize,
}

impl Reservation {
    /// Returns the reserved bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Gives back all but `bytes`. Does nothing if fewer are reserved.
    pub fn shrink_to(&mut self, bytes: usize) {
        if bytes < self.bytes {
            self.pool.release(self.bytes - bytes);
            self.bytes = bytes;
        }
    }

    /// Reserves `more` bytes if they fit at once, or if this is the pool's only reservation and may be that large.
    #[must_use]
    pub fn try_grow(&mut self, more: usize) -> bool {
        let mut state = self.pool.lock();
        let is_alone = state.used == self.bytes;
        let fits = self.bytes.saturating_add(more) <= self.pool.0.reservation_max
            && (is_alone || self.pool.fits(&state, more));
        if fits {
            state.used += more;
            self.bytes += more;
        }
        fits
    }

    /// Reserves `more` bytes beyond the capacity, for a caller that cannot wait. The pool may be overdrawn by the size of the
    /// largest reservation.
    #[must_use]
    pub fn try_overdraw(&mut self, more: usize) -> bool {
        let Shared { capacity, reservation_max, .. } = *self.pool.0;
        let mut state = self.pool.lock();
        let fits = self.bytes.saturating_add(more) <= reservation_max
            && state.used.saturating_add(more) <= capacity.saturating_add(reservation_max);
        if fits {
            state.used += more;
            self.bytes += more;
        }
        fits
    }

    /// Returns `data`, not copied. The reservation lasts until all clones and slices of the result are dropped.
    #[must_use]
    pub fn attach(self, data: Bytes) -> Bytes {
        Bytes::from_owner(Attached { data, _reservation: self })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.pool.release(self.bytes);
    }
}

struct Attached {
    data: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Attached {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
        future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn waiters_are_served_in_order_and_a_cancelled_one_blocks_no_other() {
        let pool = Pool::new(100, 200);
        let held = pool.try_reserve(60).unwrap();
        let mut large = Box::pin(pool.reserve(50));
        let mut small = Box::pin(pool.reserve(10));
        assert!(poll(&mut large).is_pending() && poll(&mut small).is_pending());
        assert!(pool.try_reserve(1).is_none() && pool.is_exhausted());
        drop(large);
        assert_eq!(pool.used(), 70);
        drop((small, held));
        assert!(pool.used() == 0 && !pool.is_exhausted());
    }

    #[test]
    fn reservation_above_the_capacity_has_the_pool_to_itself() {
        let pool = Pool::new(100, 200);
        let held = pool.try_reserve(1).unwrap();
        let mut large = Box::pin(pool.reserve(200));
        assert!(poll(&mut large).is_pending());
        drop(held);
        let Poll::Ready(Ok(mut large)) = poll(&mut large) else { panic!("not granted") };
        assert!(pool.try_reserve(1).is_none() && !large.try_grow(1));
        large.shrink_to(90);
        let other = pool.try_reserve(5).unwrap();
        assert!(large.try_grow(5) && !large.try_grow(1));
        drop(other);
        assert!(large.try_grow(100));
        let refused = poll(&mut Box::pin(pool.reserve(201)));
        assert!(matches!(refused, Poll::Ready(Err(TooLarge { bytes: 201, bytes_max: 200 }))));
    }

    #[test]
    fn attached_reservation_lasts_until_the_last_slice_is_dropped() {
        let pool = Pool::new(100, 100);
        let tail = pool.force(150).attach(Bytes::from_static(b"abc")).slice(2..);
        assert_eq!((pool.used(), &tail[..]), (150, &b"c"[..]));
        drop(tail);
        assert_eq!(pool.used(), 0);
    }
}
