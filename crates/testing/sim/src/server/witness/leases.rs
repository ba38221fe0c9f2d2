//! The leases after each entry, and the earliest time at which each lease may expire.
//!
//! A lease lasts for its TTL from its grant, and from the arrival of each keep-alive that any member has acknowledged. How long that is
//! in virtual time depends on the fastest possible clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::etcdserverpb::internal_raft_request::Request;

use crate::violation::{Violation, broken};

/// Heartbeat interval of the members.
pub(in crate::server) const HEARTBEAT: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Lease {
    ttl_us: u64,
    counted_from_us: u64,
}

#[derive(Debug)]
pub(super) struct Leases {
    drift_ppm: u64,
    least_ttl: i64,
    live: BTreeMap<i64, Lease>,
    /// Index of the entry, id of the lease, and whether it was granted or revoked.
    changes: Vec<(u64, i64, bool)>,
    /// Ids of the revocations that members proposed because a lease had expired.
    expiries: BTreeSet<u64>,
    /// When leases were revoked for that reason, and their shortest TTLs in virtual time.
    expired: BTreeMap<i64, (u64, u64)>,
}

impl Leases {
    pub(super) fn new(drift_ppm: u64, election_ticks: i64) -> Self {
        let ticks = u32::try_from(election_ticks).unwrap_or(10);
        Self {
            drift_ppm,
            least_ttl: lease::min_ttl(ticks, HEARTBEAT),
            live: BTreeMap::new(),
            changes: Vec::new(),
            expiries: BTreeSet::new(),
            expired: BTreeMap::new(),
        }
    }

    /// Returns the request with the TTL that the state machine uses.
    pub(super) fn with_least_ttl(&self, request: Request) -> Request {
        match request {
            Request::LeaseGrant(mut grant) => {
                grant.ttl = grant.ttl.max(self.least_ttl);
                Request::LeaseGrant(grant)
            }
            other => other,
        }
    }

    pub(super) fn granted(&mut self, index: u64, id: i64, ttl: i64, now_us: u64) {
        let ttl_us = u64::try_from(ttl).unwrap_or(0) * 1_000_000;
        self.live.insert(id, Lease { ttl_us, counted_from_us: now_us });
        self.changes.push((index, id, true));
    }

    pub(super) fn renewed(
        &mut self,
        node: u64,
        id: i64,
        arrived_us: u64,
        now_us: u64,
    ) -> Result<(), Violation> {
        if let Some(lease) = self.live.get_mut(&id) {
            lease.counted_from_us = lease.counted_from_us.max(arrived_us);
        }
        match self.expired.get(&id) {
            Some(&(expired_us, lasts_us)) if expired_us + 1 < arrived_us + lasts_us => {
                let detail = format!(
                    "n{node} renews lease {id} at {now_us} us, which expired at {expired_us} us"
                );
                broken("leases last their time", detail)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn expires(&mut self, name: u64, _lease: i64) {
        self.expiries.insert(name);
    }

    /// Checks a revocation. Returns whether the lease had expired.
    pub(super) fn revoked(
        &mut self,
        index: u64,
        id: i64,
        name: u64,
        now_us: u64,
    ) -> Result<bool, Violation> {
        self.changes.push((index, id, false));
        let Some(lease) = self.live.remove(&id) else { return Ok(false) };
        if !self.expiries.contains(&name) {
            return Ok(false);
        }
        let lasts_us = lease.ttl_us * 1_000_000 / (1_000_000 + self.drift_ppm);
        if now_us + 1 < lease.counted_from_us + lasts_us {
            let detail = format!(
                "lease {id} of {} s is revoked by entry {index} at {now_us} us, counted from {} us",
                lease.ttl_us / 1_000_000,
                lease.counted_from_us
            );
            return broken("leases last their time", detail);
        }
        self.expired.insert(id, (now_us, lasts_us));
        Ok(true)
    }

    /// Returns the leases that exist after an entry.
    pub(super) fn at(&self, index: u64) -> BTreeSet<i64> {
        let mut live = BTreeSet::new();
        for &(_, id, is_granted) in self.changes.iter().take_while(|change| change.0 <= index) {
            if is_granted {
                live.insert(id);
            } else {
                live.remove(&id);
            }
        }
        live
    }
}
