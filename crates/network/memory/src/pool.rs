//! A number of bytes that many clients share.
//!
//! Reservations above a quarter of the capacity are large. They have a capacity and a queue of their own, so a slow client with a large
//! response delays only other large responses. Within each class, waiters are served in order, so none starves. Short requests should
//! not reserve at all.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use locks::{Mutex, MutexGuard};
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
    ordinary: Account,
    large: Account,
}

/// The reservations of one class.
#[derive(Debug, Default)]
struct Account {
    used: usize,
    waiters: VecDeque<(usize, oneshot::Sender<Reservation>)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Class {
    Ordinary,
    Large,
}

impl State {
    fn of(&mut self, class: Class) -> &mut Account {
        match class {
            Class::Ordinary => &mut self.ordinary,
            Class::Large => &mut self.large,
        }
    }
}

impl Pool {
    /// Creates a pool. A reservation above `capacity`, up to `reservation_max`, is granted when there is no other large one.
    #[must_use]
    pub fn new(capacity: usize, reservation_max: usize) -> Self {
        Self(Arc::new(Shared { capacity, reservation_max, state: Mutex::default() }))
    }

    /// Returns the capacity of each class.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.0.capacity
    }

    /// Returns the bytes that are reserved at the moment.
    #[must_use]
    pub fn used(&self) -> usize {
        let state = self.lock();
        state.ordinary.used + state.large.used
    }

    /// Returns true if a caller waits for room, or if ordinary reservations leave less than an eighth of the capacity.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        let State { ordinary, large } = &*self.lock();
        !(ordinary.waiters.is_empty() && large.waiters.is_empty())
            || ordinary.used > self.0.capacity - self.0.capacity / 8
    }

    /// Returns true if these bytes would leave half of the capacity for ordinary reservations. For callers that can do with less.
    #[must_use]
    pub fn can_spare(&self, bytes: usize) -> bool {
        self.lock().ordinary.used.saturating_add(bytes) <= self.0.capacity / 2
    }

    /// Reserves bytes if they fit at once, and no caller waits.
    #[must_use]
    pub fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let class = self.class_of(bytes);
        let mut state = self.lock();
        let account = state.of(class);
        (bytes <= self.0.reservation_max
            && account.waiters.is_empty()
            && self.fits(account.used, bytes))
        .then(|| self.take(account, class, bytes))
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
        let class = self.class_of(bytes);
        let mut waiter = {
            let mut state = self.lock();
            let account = state.of(class);
            if account.waiters.is_empty() && self.fits(account.used, bytes) {
                return Ok(self.take(account, class, bytes));
            }
            let (sender, receiver) = oneshot::channel();
            account.waiters.push_back((bytes, sender));
            Waiter { pool: self, class, receiver }
        };
        Ok((&mut waiter.receiver).await.expect("the pool only drops the senders of closed waiters"))
    }

    /// Counts bytes that are allocated already, even if they do not fit. They count as ordinary, whatever their number, so other callers
    /// then wait longer.
    #[must_use]
    pub fn force(&self, bytes: usize) -> Reservation {
        self.take(self.lock().of(Class::Ordinary), Class::Ordinary, bytes)
    }

    /// Like [`Pool::force`], for a single response that may be large.
    #[must_use]
    pub fn force_one(&self, bytes: usize) -> Reservation {
        let class = self.class_of(bytes);
        self.take(self.lock().of(class), class, bytes)
    }

    fn class_of(&self, bytes: usize) -> Class {
        if bytes > self.0.capacity / 4 { Class::Large } else { Class::Ordinary }
    }

    fn fits(&self, used: usize, bytes: usize) -> bool {
        used == 0 || used.saturating_add(bytes) <= self.0.capacity
    }

    fn take(&self, account: &mut Account, class: Class, bytes: usize) -> Reservation {
        account.used += bytes;
        Reservation { pool: self.clone(), class, bytes }
    }

    /// Gives bytes back, and serves the waiters that fit now.
    fn release(&self, class: Class, bytes: usize) {
        let mut granted = Vec::new();
        let mut state = self.lock();
        let account = state.of(class);
        account.used -= bytes;
        while let Some((bytes, sender)) = account.waiters.pop_front() {
            if sender.is_closed() {
                continue;
            }
            if !self.fits(account.used, bytes) {
                account.waiters.push_front((bytes, sender));
                break;
            }
            granted.push((sender, self.take(account, class, bytes)));
        }
        drop(state);
        for (sender, reservation) in granted {
            // If the waiter has just left, this drops the reservation, which takes the lock again.
            drop(sender.send(reservation));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

/// A place in the queue. When a waiter leaves, those behind it may fit.
struct Waiter<'p> {
    pool: &'p Pool,
    class: Class,
    receiver: oneshot::Receiver<Reservation>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.receiver.close();
        self.pool.release(self.class, 0);
    }
}

/// Bytes of a pool. Dropping it gives them back.
#[derive(Debug)]
pub struct Reservation {
    pool: Pool,
    class: Class,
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
        if bytes >= self.bytes {
            return;
        }
        if self.class == Class::Large && self.pool.class_of(bytes) == Class::Ordinary {
            *self = self.pool.force(bytes);
        } else {
            self.pool.release(self.class, self.bytes - bytes);
            self.bytes = bytes;
        }
    }

    /// Reserves `more` bytes if they fit at once. A reservation that becomes large does not overtake the waiters of that class.
    #[must_use]
    pub fn try_grow(&mut self, more: usize) -> bool {
        self.grow_if(more, |pool, others, bytes, overtakes| !overtakes && pool.fits(others, bytes))
    }

    /// Reserves `more` bytes beyond the capacity, for a caller that cannot wait. A class may be overdrawn up to the size of the largest
    /// reservation.
    #[must_use]
    pub fn try_overdraw(&mut self, more: usize) -> bool {
        self.grow_if(more, |pool, others, bytes, _| {
            others.saturating_add(bytes) <= pool.0.reservation_max
        })
    }

    /// `allows` gets the bytes of the other reservations in the new class, the new size, and whether callers wait for that class.
    fn grow_if(&mut self, more: usize, allows: impl Fn(&Pool, usize, usize, bool) -> bool) -> bool {
        let bytes = self.bytes.saturating_add(more);
        let class = self.pool.class_of(bytes);
        let mut state = self.pool.lock();
        let account = state.of(class);
        let is_same = class == self.class;
        let others = account.used - if is_same { self.bytes } else { 0 };
        let overtakes = !is_same && !account.waiters.is_empty();
        if bytes > self.pool.0.reservation_max || !allows(&self.pool, others, bytes, overtakes) {
            return false;
        }
        if is_same {
            account.used += more;
            self.bytes = bytes;
        } else {
            let moved = self.pool.take(account, class, bytes);
            drop(state);
            *self = moved;
        }
        true
    }

    /// Returns `data`, not copied. The reservation lasts until all clones and slices of the result are dropped.
    #[must_use]
    pub fn attach(self, data: Bytes) -> Bytes {
        Bytes::from_owner(Attached { data, _reservation: self })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.pool.release(self.class, self.bytes);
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
        let held = pool.force(85);
        let mut first = Box::pin(pool.reserve(25));
        let mut second = Box::pin(pool.reserve(10));
        assert!(poll(&mut first).is_pending() && poll(&mut second).is_pending());
        assert!(pool.try_reserve(1).is_none() && pool.is_exhausted());
        drop(first);
        assert_eq!(pool.used(), 95);
        drop((second, held));
        assert!(pool.used() == 0 && !pool.is_exhausted());
    }

    #[test]
    fn large_and_ordinary_reservations_do_not_wait_for_each_other() {
        let pool = Pool::new(100, 200);
        let mut ordinary = pool.try_reserve(25).unwrap();
        let mut large = pool.try_reserve(200).unwrap();
        let mut next = Box::pin(pool.reserve(50));
        assert!(poll(&mut next).is_pending() && pool.try_reserve(25).is_some());
        assert!(!large.try_grow(1) && !ordinary.try_grow(1) && !ordinary.try_overdraw(1));
        large.shrink_to(10);
        assert!(matches!(poll(&mut next), Poll::Ready(Ok(_))));
        assert!(ordinary.try_grow(100) && large.try_overdraw(50));
        assert_eq!(pool.used(), 185);
        drop((ordinary, large));
        assert_eq!(pool.used(), 0);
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
