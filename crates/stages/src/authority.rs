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
//! - a revocation for expiry is proposed only in the term in which it was decided ([`replica::Input::ProposeAsLeader`]);
//! - a leader renews leases only after it has applied an entry of its own term. Each revocation of an earlier term is applied by then,
//!   or will never be committed.
//!
//! Upstream: `ensureLeadership` in `server/etcdserver/server.go` (3.6.14), which asks a quorum only after a pause of the process.

use std::time::Duration;

use bytes::Bytes;
use lease::{LeaseId, Lessor};
use raft::Term;

/// See the [module's documentation](self). The default covers nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Authority {
    /// The term in which this member leads.
    pub term: Term,
    /// The end, on this member's clock.
    pub until: Duration,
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
        Self { term, until: sent.saturating_add(election / 4 * 3) }
    }

    /// Returns whether the lessor of `term` may acknowledge a keep-alive that arrived at `time`.
    #[must_use]
    pub fn covers(self, term: u64, time: Duration) -> bool {
        self.term.0 == term && time <= self.until
    }

    /// Returns the leases to revoke and checkpoint in [`Authority::term`]. A leader that is cut off gets none: it cannot tell whether
    /// clients still send keep-alives.
    #[must_use]
    pub fn due_leases(self, lessor: &mut Lessor, now: Duration) -> DueLeases {
        if !lessor.primary_term().is_some_and(|term| self.covers(term, now)) {
            return DueLeases::default();
        }
        DueLeases {
            expired: lessor.expired(now, lease::EXPIRED_PER_ROUND),
            checkpoints: lessor.due_checkpoints(now, usize::MAX),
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
        Some(Self { term: Term(u64::from_be_bytes(term)), until })
    }
}
