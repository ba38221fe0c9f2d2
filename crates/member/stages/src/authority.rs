//! The time for which a leader may acknowledge keep-alives and expire leases without asking a quorum.
//!
//! A keep-alive does not go through the raft log, so a leader that has a successor and does not know it could still acknowledge one.
//! That does no harm for a while, because a new leader gives every lease its TTL plus an election timeout:
//!
//! ```text
//! old leader   heartbeat ─► a quorum confirms it       acknowledges keep-alives until here
//!                  │◄──────────── 3/4 election timeout ────────────►│
//! new leader         elected after the heartbeat ─► leases last one election timeout + TTL from here
//! ```
//!
//! So the node loop has a quorum confirm the heartbeats of each tick, through a read index, and publishes the resulting [`Authority`].
//! The remaining quarter allows for clocks that differ in speed by 10 % in each direction.
//!
//! Together with two more rules, no lease expires within its TTL after an acknowledged keep-alive:
//! - a revocation for expiry is proposed only in the term in which it was decided ([`raft_driver::Input::ProposeAsLeader`]);
//! - a leader renews leases only after it has applied an entry of its own term. Each revocation of an earlier term is applied by then,
//!   or will never be committed.
//!
//! Upstream: `ensureLeadership` in `server/etcdserver/server.go` (3.6.14), which asks a quorum only after a pause of the process.

use std::time::Duration;

use bytes::Bytes;
use lease::{LeaseId, SharedLessor};
use raft::Term;

/// See the [module's documentation](self). The default covers nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Authority {
    /// The term in which this member leads.
    pub term: Term,
    /// The end, on this member's clock.
    pub until: Duration,
    /// Until when leases may expire. This counts from the quorum's response: over a slow link, `until` may have passed by then.
    pub expires_until: Duration,
}

/// Leases to revoke and to checkpoint.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DueLeases {
    /// The leases that have expired.
    pub expired: Vec<LeaseId>,
    /// Leases with their remaining seconds.
    pub checkpoints: Vec<(LeaseId, i64)>,
}

impl Authority {
    /// Returns the authority that a heartbeat gives once a quorum has confirmed it.
    pub(crate) fn of_heartbeat(term: Term, sent: Duration, election: Duration) -> Self {
        Self::until(term, sent.saturating_add(election / 4 * 3))
    }

    /// Returns an authority that ends at this time, for keep-alives and for expiry.
    #[must_use]
    pub fn until(term: Term, until: Duration) -> Self {
        Self { term, until, expires_until: until }
    }

    /// Returns this authority as it is once a quorum has confirmed it, at `now`.
    pub(crate) fn confirmed(self, now: Duration, election: Duration) -> Self {
        Self { expires_until: Self::of_heartbeat(self.term, now, election).until, ..self }
    }

    /// Returns whether the lessor of `term` may acknowledge a keep-alive that arrived at `time`.
    #[must_use]
    pub fn covers(self, term: u64, time: Duration) -> bool {
        self.term.0 == term && time <= self.until
    }

    /// Returns the leases to revoke and checkpoint in [`Authority::term`]. A leader that is cut off gets none: it cannot tell whether
    /// clients still send keep-alives.
    #[must_use]
    pub fn due_leases(self, lessor: &SharedLessor, now: Duration) -> DueLeases {
        if now > self.expires_until {
            return DueLeases::default();
        }
        DueLeases {
            expired: lessor.expired(self.term.0, now, lease::EXPIRED_PER_ROUND),
            checkpoints: lessor.due_checkpoints(self.term.0, now),
        }
    }

    /// Encodes this as the context of a read index request. It is longer than the contexts of [`crate::read_index`].
    pub(crate) fn to_context(self) -> Bytes {
        let micros = u64::try_from(self.until.as_micros()).unwrap_or(u64::MAX);
        [self.term.0.to_be_bytes(), micros.to_be_bytes()].concat().into()
    }

    pub(crate) fn from_context(context: &[u8]) -> Option<Self> {
        let (&[term, micros], []) = context.as_chunks() else { return None };
        let until = Duration::from_micros(u64::from_be_bytes(micros));
        Some(Self::until(Term(u64::from_be_bytes(term)), until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_expire_over_a_link_that_is_slower_than_the_authority_lasts() {
        let (seconds, term) = (Duration::from_secs, Term(2));
        let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
        let (mut writer, _) = backend::open(&vfs::sim::SimDisk::new().dir(), &options).unwrap();
        let config =
            lease::Config { min_ttl: 1, retry_after: seconds(3), checkpoint_interval: None };
        let lessor = SharedLessor::new(lease::Lessor::new(config));
        lessor.promote(term.0, Duration::ZERO, Duration::ZERO);
        lessor.lock().grant(LeaseId(7), 3, Duration::ZERO, &mut writer).unwrap();

        let sent = Authority::of_heartbeat(term, seconds(10), seconds(1));
        let authority = sent.confirmed(seconds(11), seconds(1));
        assert!(!authority.covers(term.0, seconds(11)));
        assert_eq!(authority.due_leases(&lessor, seconds(12)), DueLeases::default());
        assert_eq!(authority.due_leases(&lessor, seconds(11)).expired, [LeaseId(7)]);
    }
}
