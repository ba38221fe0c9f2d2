//! Limits the password hashes in progress, and decides which waiting request is next.
//!
//! Normally the oldest request is next. But if requests arrive faster than they are hashed, the oldest is about to time out. Its hash is
//! wasted, its client tries again, and the queue never drains. So once a request has given up, the newest is next, until the queue is
//! empty. A request that has waited twice as long as all that gave up has a longer timeout or none. It goes first, so it cannot starve.
//!
//! The queue needs no deadlines, which HTTP clients do not send. A request gives up by dropping its future.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use locks::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// The waiting requests.
#[derive(Debug)]
struct Order<T> {
    /// By ticket, so the oldest is first. Each has the time of its arrival.
    waiting: BTreeMap<u64, (Instant, T)>,
    next_ticket: u64,
    /// The longest wait of a request that gave up, since the queue was last empty.
    gave_up_after: Duration,
}

impl<T> Order<T> {
    fn new() -> Self {
        Self { waiting: BTreeMap::new(), next_ticket: 0, gave_up_after: Duration::ZERO }
    }

    /// Adds a request, and returns its ticket.
    fn push(&mut self, request: T, now: Instant) -> u64 {
        if self.waiting.is_empty() {
            self.gave_up_after = Duration::ZERO;
        }
        self.next_ticket += 1;
        self.waiting.insert(self.next_ticket, (now, request));
        self.next_ticket
    }

    /// Removes a request, if it still waits.
    fn give_up(&mut self, ticket: u64, now: Instant) {
        if let Some((since, _)) = self.waiting.remove(&ticket) {
            self.gave_up_after = self.gave_up_after.max(now - since);
        }
    }

    /// Removes and returns the request that is next.
    fn pop(&mut self, now: Instant) -> Option<T> {
        let (_, (oldest, _)) = self.waiting.first_key_value()?;
        let next = if now - *oldest >= 2 * self.gave_up_after {
            self.waiting.pop_first()
        } else {
            self.waiting.pop_last()
        };
        next.map(|(_, (_, request))| request)
    }
}

/// Hands out a fixed number of permits.
#[derive(Debug)]
pub(super) struct HashQueue {
    /// Locked for one operation, and never while a permit is dropped.
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Unused permits. Zero while requests wait.
    free: usize,
    order: Order<oneshot::Sender<Permit>>,
}

impl HashQueue {
    pub(super) fn new(permits: usize) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(State { free: permits, order: Order::new() }) })
    }

    /// Waits for a permit.
    pub(super) async fn acquire(self: &Arc<Self>) -> Permit {
        let (sender, mut receiver) = oneshot::channel();
        let ticket = {
            let mut state = self.lock();
            if state.free > 0 {
                state.free -= 1;
                return Permit(Arc::clone(self));
            }
            state.order.push(sender, Instant::now())
        };
        // Dropped before the receiver, so a permit is rarely sent to a request that has gone.
        let _waiting = Waiting { queue: self, ticket };
        (&mut receiver).await.expect("only this request removes its sender without a permit")
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Removes a request from the queue when it is dropped.
struct Waiting<'a> {
    queue: &'a HashQueue,
    ticket: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.queue.lock().order.give_up(self.ticket, Instant::now());
    }
}

/// Allows one hash. When it is dropped, it passes to the next request.
#[derive(Debug)]
pub(super) struct Permit(Arc<HashQueue>);

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        let Some(next) = state.order.pop(Instant::now()) else {
            state.free += 1;
            return;
        };
        drop(state);
        // If that request has just given up, the permit is dropped again.
        let _ = next.send(Self(Arc::clone(&self.0)));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Simulates one core. Each client has a timeout, and tries again until a hash ends in time. They begin one after the other, ten during
    /// each hash. Returns when each had its hash. Times are in tenths of a hash.
    fn storm(timeouts: &[u64]) -> Vec<u64> {
        let (mut order, start) = (Order::new(), Instant::now());
        let mut done = vec![0; timeouts.len()];
        // The ticket and the deadline of each client's attempt.
        let mut attempts: Vec<(u64, u64)> = (0..).take(timeouts.len()).map(|at| (0, at)).collect();
        for step in 0..100 * timeouts.len() as u64 {
            let now = start + Duration::from_millis(10 * step);
            for (client, (ticket, deadline)) in attempts.iter_mut().enumerate() {
                if done[client] == 0 && *deadline == step {
                    order.give_up(*ticket, now);
                    (*ticket, *deadline) = (order.push(client, now), step + timeouts[client]);
                }
            }
            if step % 10 == 0
                && let Some(client) = order.pop(now)
                && step + 10 <= attempts[client].1
            {
                done[client] = step + 10;
            }
        }
        assert!(!done.contains(&0), "{done:?}");
        done
    }

    #[test]
    fn logins_are_hashed_in_order_while_none_gives_up() {
        assert!(storm(&[5000; 100]).is_sorted());
    }

    #[test]
    fn login_storm_with_short_timeouts_wastes_few_hashes() {
        for timeouts in [[20, 20], [67, 67], [30, 300]] {
            let end = storm(&timeouts.repeat(100)).into_iter().max().unwrap();
            assert!(end <= 2400, "{timeouts:?}: {end}");
        }
    }

    #[test]
    fn login_with_a_long_timeout_is_not_starved_by_a_storm() {
        let mut timeouts = [50; 200];
        timeouts[100] = 5000;
        assert!(storm(&timeouts)[100] <= 220);
    }

    #[test]
    fn logins_are_hashed_in_order_again_after_the_queue_was_empty() {
        let (mut order, start) = (Order::new(), Instant::now());
        let later = start + Duration::from_secs(5);
        let ticket = order.push("gives up", start);
        order.give_up(ticket, later);
        order.push("first", later);
        order.push("second", later);
        assert_eq!(order.pop(later), Some("first"));
    }

    #[test]
    fn hash_permit_is_not_lost_when_requests_give_up() {
        let queue = HashQueue::new(1);
        let permit = queue.acquire().now_or_never().unwrap();
        assert!(queue.acquire().now_or_never().is_none());
        let mut leaves_late = Box::pin(queue.acquire());
        assert!(leaves_late.as_mut().now_or_never().is_none());
        drop(permit);
        let mut stays = Box::pin(queue.acquire());
        assert!(stays.as_mut().now_or_never().is_none());
        drop(leaves_late);
        drop(stays.now_or_never().unwrap());
        assert_eq!(queue.lock().free, 1);
    }
}
