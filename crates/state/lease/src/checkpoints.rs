//! The schedule of checkpoints: when the remaining time of which lease is replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::LeaseId;

/// Times of the next checkpoints, at most one for each lease.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    at: BTreeMap<LeaseId, Duration>,
    order: BTreeSet<(Duration, LeaseId)>,
}

impl Checkpoints {
    /// Schedules the next checkpoint of a lease, an interval from now, unless the lease expires before.
    pub(crate) fn schedule(
        &mut self,
        interval: Option<Duration>,
        id: LeaseId,
        remaining: i64,
        now: Duration,
    ) {
        self.remove(id);
        let Some(interval) = interval else { return };
        if crate::seconds(remaining).as_secs() > interval.as_secs() {
            let at = now.saturating_add(interval);
            self.at.insert(id, at);
            self.order.insert((at, id));
        }
    }

    /// Removes and returns the first lease that is due.
    pub(crate) fn pop_due(&mut self, now: Duration) -> Option<LeaseId> {
        let &(at, id) = self.order.first()?;
        if at > now {
            return None;
        }
        locks::rule::count_steps(1);
        self.remove(id);
        Some(id)
    }

    pub(crate) fn has_due(&self, now: Duration) -> bool {
        self.order.first().is_some_and(|(at, _)| *at <= now)
    }

    pub(crate) fn remove(&mut self, id: LeaseId) {
        if let Some(at) = self.at.remove(&id) {
            self.order.remove(&(at, id));
        }
    }
}
