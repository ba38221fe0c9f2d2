//! The expiry queue: when to check which lease.
//!
//! The queue has one entry for each lease, ordered by time. Renewing a lease changes its expiry, but not the queue. When the old time
//! comes, the queue finds that the lease expires later, and inserts it again for the new time. So a keep-alive costs
//! no operation on the queue, and each lease is checked once in a time to live.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{Lease, LeaseId};

/// If there are at least this many leases, promotion spreads their expiries.
const SPREAD_FROM: usize = 1000;

/// Maximum number of leases that expire in one second after a promotion: as in etcd, three quarters of the 1000 that it
/// revokes in a second.
pub(crate) const SPREAD_PER_SECOND: usize = 750;

#[derive(Debug, Default)]
pub(crate) struct ExpiryQueue {
    /// Each lease at its `queued_at`.
    entries: BTreeSet<(Duration, LeaseId)>,
}

impl ExpiryQueue {
    /// Sets the expiry of a lease.
    pub(crate) fn set(&mut self, id: LeaseId, lease: &mut Lease, expiry: Duration) {
        lease.expiry = Some(expiry);
        // An entry that is too early is moved when its time comes. One that is too late would delay the expiry.
        if lease.queued_at.is_none_or(|queued_at| expiry < queued_at) {
            self.remove(id, lease);
            self.queue(id, lease, expiry);
        }
    }

    pub(crate) fn remove(&mut self, id: LeaseId, lease: &Lease) {
        if let Some(at) = lease.queued_at {
            self.entries.remove(&(at, id));
        }
    }

    fn queue(&mut self, id: LeaseId, lease: &mut Lease, at: Duration) {
        lease.queued_at = Some(at);
        self.entries.insert((at, id));
    }

    /// Checks the first lease, if its time has come. Returns it if it has expired; it is then checked again after `retry_after`.
    pub(crate) fn check_first(
        &mut self,
        leases: &mut BTreeMap<LeaseId, Lease>,
        now: Duration,
        retry_after: Duration,
    ) -> Check {
        let Some(&(at, id)) = self.entries.first().filter(|(at, _)| *at <= now) else {
            return Check::NoneDue;
        };
        locks::rule::count_steps(1);
        self.entries.pop_first();
        let lease = leases.get_mut(&id).expect("a lease leaves the queue when it is revoked");
        let expiry = lease.expiry.expect("a lease in the queue has an expiry");
        if at < expiry {
            self.queue(id, lease, expiry);
            return Check::Renewed;
        }
        // With a retry of zero, the caller would find the same lease for ever.
        self.queue(id, lease, now.saturating_add(retry_after.max(Duration::from_millis(1))));
        Check::Expired(id)
    }

    pub(crate) fn next_look(&self) -> Option<Duration> {
        self.entries.first().map(|(at, _)| *at)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }
}

/// Result of [`ExpiryQueue::check_first`].
pub(crate) enum Check {
    NoneDue,
    Renewed,
    Expired(LeaseId),
}

/// If there are many times, delays them so that at most [`SPREAD_PER_SECOND`] fall into any second.
pub(crate) fn spread(mut times: Vec<(Duration, LeaseId)>) -> Vec<(Duration, LeaseId)> {
    if times.len() >= SPREAD_FROM {
        times.sort_unstable();
        for index in SPREAD_PER_SECOND..times.len() {
            let earliest =
                times[index - SPREAD_PER_SECOND].0.saturating_add(Duration::from_secs(1));
            times[index].0 = earliest.max(times[index].0);
        }
    }
    times
}

/// Returns the leases in the order of their times.
pub(crate) fn ids_in_order(mut times: Vec<(Duration, LeaseId)>) -> Vec<LeaseId> {
    times.sort_unstable();
    times.into_iter().map(|(_, id)| id).collect()
}
