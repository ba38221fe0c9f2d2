//! Checks what a lease promises: its keys stay for the whole TTL after each acknowledged renewal, and are then deleted
//! together, in one revision.
//!
//! The time of an expiry cannot be observed. But it lies before the first time that a client saw its revision, and a
//! renewal takes effect after it was sent. So a lease has expired too early if a client saw the expiry less than a TTL
//! after it had sent a renewal that was acknowledged by then. The members' clocks do not matter for this.
//!
//! There is an exception in etcd: a deposed leader that does not know it yet (because it was paused, for example) still
//! acknowledges keep-alives. A new leader restarts the TTL of all leases when it is elected. So a renewal counts from
//! the time when it was sent, or from the last time at which its leader certainly had no successor, whichever is
//! earlier. That last time is when the client sent a write that was then acknowledged in the leader's term.
//!
//! Real etcd also breaks its promise in one case. A leader that was paused long enough to be deposed may still take
//! itself for the leader when it wakes up, because of an old confirmation, and revoke a lease that its successor has
//! renewed (seen with 3.5.16; its log lacks the line "Ignore the lease revoking request" then). With such members in
//! the cluster, a lease that has seen two terms may end early. Such leases are counted, see
//! [`Checker::tolerate_deposed_leaders`].

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;

use super::{Checker, Observed};
use crate::cluster::history::Lease;

impl Checker {
    pub(super) fn learn_leases(&mut self, leases: std::collections::BTreeMap<i64, Lease>) {
        for (id, lease) in leases {
            let known = self.leases.entry(id).or_default();
            known.ttl = known.ttl.max(lease.ttl);
            known.renewals.extend(lease.renewals);
            known.revoked = known.revoked.or(lease.revoked);
            known.reported_gone = known.reported_gone.or(lease.reported_gone);
        }
    }

    /// Accounts for events without a writer: they must be the end of a lease.
    pub(super) fn end_lease(
        &mut self,
        events: &[Event],
        known: Option<Duration>,
        observed: &Observed,
    ) -> Result<()> {
        let deleted: Option<Vec<_>> = events
            .iter()
            .map(|event| event.kv.as_ref().filter(|_| event.r#type() == EventType::Delete))
            .collect();
        let nobody = || format!("nobody wrote {events:?}");
        let deleted = deleted.with_context(nobody)?;
        let first = deleted.first().with_context(nobody)?;
        let id = self.store.get(&first.key, self.revision()).map_or(0, |kv| kv.lease);
        ensure!(id != 0, nobody());
        let keys = deleted.iter().map(|kv| kv.key.clone()).collect();
        let attached = self.store.attached(id);
        ensure!(attached == keys, "lease {id:x} ended with {keys:?}, but held {attached:?}");
        let lease = self.leases.get(&id).with_context(|| format!("lease {id:x} is nobody's"))?;
        if lease.revoked.is_some_and(|sent| known.is_none_or(|known| sent <= known)) {
            self.summary.leases_revoked += 1;
            return Ok(());
        }
        if let Some(known) = known {
            for renewal in lease.renewals.iter().filter(|renewal| renewal.returned <= known) {
                let from = if observed.term_at(known) > renewal.term {
                    renewal.invoked.min(observed.no_successor_until(renewal.term))
                } else {
                    renewal.invoked
                };
                if from + lease.ttl > known && self.is_tolerant {
                    let first = lease.renewals.iter().map(|renewal| renewal.term).min();
                    if first.is_some_and(|term| term < observed.term_at(known)) {
                        self.summary.leases_cut_short += 1;
                        return Ok(());
                    }
                }
                ensure!(
                    from + lease.ttl <= known,
                    "lease {id:x} expired too early: renewed by {renewal:?} (surely in force at {from:?}) for {:?}, gone at {known:?}",
                    lease.ttl
                );
            }
        }
        self.summary.leases_expired += 1;
        Ok(())
    }

    /// The number of keys that are still attached to a lease.
    pub fn leased_keys(&self) -> usize {
        self.leases.keys().map(|id| self.store.attached(*id).len()).sum()
    }
}
