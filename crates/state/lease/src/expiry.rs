//! The expiry queue: when to check which lease.
//!
//! The queue is a heap, ordered by time. Renewing a lease changes its expiry, but not the heap. When the old time
//! comes, the queue finds that the lease expires later, and inserts it again for the new time. So a keep-alive costs
//! no heap operation, and each lease is checked once in a time to live.
//!
//! The `queued_at` field of a lease tells which of its entries is valid. Entries of revoked leases, and older ones of
//! ids that were granted again, are void. They are removed when their time comes, or when there are too many of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use crate::{Lease, LeaseId};

/// Number of void entries that are tolerated before the heap is rebuilt.
const VOID_ENTRIES_TOLERATED: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct ExpiryQueue {
    heap: BinaryHeap<Reverse<(Duration, LeaseId)>>,
}

impl ExpiryQueue {
    /// Sets the expiry of a lease.
    pub(crate) fn set(&mut self, id: LeaseId, lease: &mut Lease, expiry: Duration) {
        lease.expiry = Some(expiry);
        // An entry that is too early is moved when its time comes. One that is too late would delay the expiry.
        if lease.queued_at.is_none_or(|queued_at| expiry < queued_at) {
            self.queue(id, lease, expiry);
        }
    }

    fn queue(&mut self, id: LeaseId, lease: &mut Lease, at: Duration) {
        lease.queued_at = Some(at);
        self.heap.push(Reverse((at, id)));
    }

    /// Returns up to `limit` leases that have expired at `now`, in order of expiry. They are checked again after
    /// `retry_after`.
    pub(crate) fn due(
        &mut self,
        leases: &mut BTreeMap<LeaseId, Lease>,
        now: Duration,
        retry_after: Duration,
        limit: usize,
    ) -> Vec<LeaseId> {
        let mut due = Vec::new();
        while due.len() < limit {
            let Some(&Reverse((at, id))) = self.heap.peek() else { break };
            if at > now {
                break;
            }
            self.heap.pop();
            let Some(lease) = leases.get_mut(&id) else { continue };
            if lease.queued_at != Some(at) {
                continue;
            }
            match lease.expiry {
                Some(expiry) if at < expiry => self.queue(id, lease, expiry),
                Some(_) => {
                    // With a retry of zero this loop would find the same lease for ever.
                    let again = now.saturating_add(retry_after.max(Duration::from_millis(1)));
                    self.queue(id, lease, again);
                    due.push(id);
                }
                None => lease.queued_at = None,
            }
        }
        due
    }

    pub(crate) fn next_look(&self) -> Option<Duration> {
        self.heap.peek().map(|Reverse((at, _))| *at)
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.heap.len()
    }

    pub(crate) fn clear(&mut self) {
        self.heap.clear();
    }

    /// Removes void entries if there are too many. Otherwise they would pile up when leases with long times to live
    /// are revoked early.
    pub(crate) fn remove_void_entries(&mut self, leases: &BTreeMap<LeaseId, Lease>) {
        if self.heap.len() > 2 * leases.len() + VOID_ENTRIES_TOLERATED {
            self.heap.retain(|Reverse((at, id))| {
                leases.get(id).is_some_and(|lease| lease.queued_at == Some(*at))
            });
        }
    }
}

/// Delays sorted times so that at most `per_second` of them fall into any second.
pub(crate) fn spread(order: &mut [(Duration, LeaseId)], per_second: usize) {
    for index in per_second..order.len() {
        let earliest =
            order.get(index - per_second).map(|(at, _)| at.saturating_add(Duration::from_secs(1)));
        if let (Some(earliest), Some((at, _))) = (earliest, order.get_mut(index)) {
            *at = earliest.max(*at);
        }
    }
}
