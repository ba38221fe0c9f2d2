//! The leader's loop that revokes expired leases and checkpoints the others.
//!
//! ```text
//! deadline ─► begin_round ─► the caller proposes the checkpoints, and each revocation that is_still_due ─► end_round
//! ```
//!
//! [`Authority`] decides whether a leader may, and [`Pace`] when a round of up to [`lease::EXPIRED_PER_ROUND`] revocations begins. Rounds
//! overlap, so a slow commit delays none. The pace belongs to one term: a round of an earlier term is decided before the next leader
//! expires anything, so it neither counts as unfinished nor causes a rest, however late the caller reports its end.

use std::time::Duration;

use lease::{LeaseId, Lessor, Pace, SharedLessor};
use raft::{LogIndex, Term};

use crate::Authority;
use crate::authority::DueLeases;

/// The state of the member while it leads.
#[derive(Debug, Clone, Copy)]
pub struct Leader {
    /// The term in which it leads.
    pub term: Term,
    /// Its commit index.
    pub commit: LogIndex,
    /// Its last authority, which may be that of an earlier term.
    pub authority: Authority,
    /// A quarantined leader refuses renewals until it has handed over, so it must not expire leases.
    pub is_quarantined: bool,
}

/// A round that has begun. Return it with [`Expiry::end_round`] when each revocation is applied or has failed.
#[derive(Debug)]
#[must_use]
pub struct Round {
    /// The only term in which its entries may be proposed.
    pub term: Term,
    /// The leases to revoke and to checkpoint.
    pub due: DueLeases,
    paced: (Term, lease::Round),
}

/// See the [module's documentation](self).
#[derive(Debug, Default)]
pub struct Expiry {
    /// The term of `pace`.
    term: Term,
    pace: Pace,
}

impl Expiry {
    /// Returns whether [`Expiry::deadline`] needs the applied indexes of the voters.
    #[must_use]
    pub fn needs_voters(&self) -> bool {
        self.pace.has_backlog()
    }

    /// Returns when the next round begins, or `None` if an earlier one has to end first. [`Pace::next_round`] describes `voters`.
    #[must_use]
    pub fn deadline(&self, leader: &Leader, voters: &[Option<u64>]) -> Option<Duration> {
        if leader.term != self.term {
            return Some(Duration::ZERO);
        }
        self.pace.next_round(leader.commit.0, voters)
    }

    /// Begins the round that is due. It may be empty.
    pub fn begin_round(&mut self, leader: &Leader, lessor: &SharedLessor, now: Duration) -> Round {
        if leader.term != self.term {
            *self = Self { term: leader.term, pace: Pace::default() };
        }
        let due = match leader.is_quarantined {
            true => DueLeases::default(),
            false => leader.authority.due_leases(lessor, now),
        };
        let paced = (self.term, self.pace.begin_round(&lessor.lock(), &due.expired, now));
        Round { term: leader.authority.term, due, paced }
    }

    /// Records the end of a round.
    pub fn end_round(&mut self, round: Round, now: Duration) {
        let (term, paced) = round.paced;
        if term == self.term {
            self.pace.end_round(paced, now);
        }
    }
}

/// Returns whether a revocation of a round may still be proposed. While it waited for its turn, a client may have revoked the lease and
/// granted another with the same ID.
#[must_use]
pub fn is_still_due(id: LeaseId, lessor: &mut Lessor, now: Duration) -> bool {
    lessor.is_expired(id, now)
}

#[cfg(test)]
mod tests {
    use lease::EXPIRED_PER_ROUND;

    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn leader(term: u64) -> Leader {
        let (term, commit) = (Term(term), LogIndex::ZERO);
        Leader {
            term,
            commit,
            authority: Authority::until(term, Duration::MAX),
            is_quarantined: false,
        }
    }

    /// Returns the lessor of term 1, with enough expired leases for many rounds.
    fn lessor() -> (SharedLessor, backend::Writer) {
        let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
        let (mut writer, _) = backend::open(&vfs::sim::SimDisk::new().dir(), &options).unwrap();
        let mut lessor = Lessor::new(lease::Config::default());
        lessor.promote(1, Duration::ZERO, Duration::ZERO);
        for id in (1..).map(LeaseId).take(5 * EXPIRED_PER_ROUND) {
            lessor.grant(id, 10, Duration::ZERO, &mut writer).unwrap();
        }
        (SharedLessor::new(lessor), writer)
    }

    #[test]
    fn time_as_a_follower_does_not_count_as_the_duration_of_a_round() {
        let (mut expiry, (lessor, _)) = (Expiry::default(), lessor());
        let old = expiry.begin_round(&leader(1), &lessor, NOW);
        assert_eq!(old.due.expired.len(), EXPIRED_PER_ROUND);
        lessor.demote();
        lessor.promote(3, Duration::ZERO, NOW);

        let later = 2 * NOW;
        assert_eq!(expiry.deadline(&leader(3), &[]), Some(Duration::ZERO));
        // These rounds use up etcd's rate, so only the rest after them decides about the next.
        for _ in 0..4 {
            let round = expiry.begin_round(&leader(3), &lessor, later);
            expiry.end_round(round, later);
        }
        expiry.end_round(old, later);
        assert!(expiry.needs_voters());
        assert_eq!(expiry.deadline(&leader(3), &[]), Some(later));
        assert!(expiry.deadline(&leader(3), &[None]) > Some(later));
    }

    #[test]
    fn quarantined_or_unconfirmed_leader_expires_nothing() {
        for leader in [
            Leader { is_quarantined: true, ..leader(1) },
            Leader { authority: Authority::default(), ..leader(1) },
        ] {
            let mut expiry = Expiry::default();
            assert_eq!(expiry.begin_round(&leader, &lessor().0, NOW).due, DueLeases::default());
            assert!(!expiry.needs_voters() && expiry.deadline(&leader, &[]) > Some(NOW));
        }
    }

    #[test]
    fn new_lease_with_the_id_of_an_expired_one_is_not_revoked() {
        let (lessor, mut writer) = lessor();
        let id = Expiry::default().begin_round(&leader(1), &lessor, NOW).due.expired[0];
        assert!(is_still_due(id, &mut lessor.lock(), NOW));
        lessor.revoke(id, &mut writer).unwrap();
        lessor.lock().grant(id, 10, NOW, &mut writer).unwrap();
        assert!(!is_still_due(id, &mut lessor.lock(), NOW));
    }
}
