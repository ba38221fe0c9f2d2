//! The reactions to a shortage of disk space. One member's full volume costs at most that member.
//!
//! | If | Then |
//! | --- | --- |
//! | the leader is short of space | it transfers leadership to a voter with room |
//! | a follower's volume is full, and the others can serve | it closes its client ports and raft connections, so that clients, load balancers and members of any release treat it as stopped |
//! | that no longer holds | it reconnects, and opens its client ports when it has caught up, as after a restart |
//! | the voters that grow into their reserves leave no majority with room | each of them raises the NOSPACE alarm, which keeps the room to delete and compact |
//! | a majority responds, and has room | every member that knows the alarm's cause clears it |
//!
//! Members that run etcd count as having room. A silent voter neither raises the alarm nor ends it. Learners never count.

use std::time::Duration;

use crate::fitness::{Candidate, Duty};
use crate::{MemberStatus, PeerStatus};

/// Most election timeouts between two attempts to transfer leadership. An attempt stops proposals for up to one.
const PAUSE_ELECTIONS_MAX: u32 = 32;

/// A member's view at one moment.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Its own status.
    pub own: MemberStatus,
    /// Whether a write to its WAL or database waits for space.
    pub write_waits: bool,
    /// Whether it is a voter.
    pub is_voter: bool,
    /// Whether it leads.
    pub is_leader: bool,
    /// The other voters.
    pub voters: Vec<Candidate>,
    /// Whether any NOSPACE alarm is active.
    pub has_alarm: bool,
}

impl Facts {
    /// Returns whether this member must raise the alarm. Further responses cannot change that.
    #[must_use]
    pub fn must_raise_alarm(&self) -> bool {
        let others =
            self.voters.iter().filter(|voter| !voter.status.known().is_some_and(needs_alarm));
        // A member that applies nothing would not see the alarm, and raise it again and again.
        self.is_voter
            && needs_alarm(&self.own)
            && !self.own.is_out_of_space
            && !self.has_alarm
            && !self.is_majority(others.count())
    }

    /// Returns whether the alarms that were raised for disk space must be cleared.
    #[must_use]
    pub fn must_clear_alarms(&self) -> bool {
        self.has_alarm && self.has_majority_without(needs_alarm)
    }

    /// Returns whether this member must close its client ports and raft connections. A leader hands over first.
    ///
    /// A majority must be better off. Otherwise the clients can at least read here, and a member that still applies entries gets the
    /// deletions and compactions that may let its commit fit.
    #[must_use]
    pub fn must_refuse_clients(&self) -> bool {
        let is_dispensable = if self.own.is_out_of_space {
            self.has_majority_without(|status| status.is_out_of_space)
        } else {
            // The stall shows that the member could not free the space itself.
            self.write_waits
                && self.own.is_stalled
                && self.has_majority_without(|status| status.is_short_of_space)
        };
        is_dispensable && !self.is_leader
    }

    /// Returns whether a majority of the voters has responded, and does not have a problem.
    fn has_majority_without(&self, has_problem: impl Fn(&MemberStatus) -> bool) -> bool {
        let is_fine = |voter: &&Candidate| match &voter.status {
            PeerStatus::Known(status) => !has_problem(status),
            PeerStatus::Unsupported => true,
            PeerStatus::Unreachable => false,
        };
        let own = usize::from(self.is_voter && !has_problem(&self.own));
        self.is_majority(own + self.voters.iter().filter(is_fine).count())
    }

    fn is_majority(&self, count: usize) -> bool {
        count > (self.voters.len() + usize::from(self.is_voter)) / 2
    }
}

/// Returns whether a member counts towards the alarm. The alarm can only stop the member's own growth.
fn needs_alarm(status: &MemberStatus) -> bool {
    status.is_short_of_space && !status.fits_in_files
}

/// Decides when a leader that is short of space transfers leadership. Each attempt has another target, and a longer pause after it.
#[derive(Debug, Default)]
pub struct Handover {
    attempts: u32,
    next_attempt: Duration,
}

impl Handover {
    /// Returns the voter to transfer leadership to now. `election` is the election timeout.
    pub fn decide(&mut self, facts: &Facts, election: Duration, now: Duration) -> Option<u64> {
        if !facts.is_leader || !facts.own.is_short_of_space || now < self.next_attempt {
            return None;
        }
        if now > self.next_attempt + election.saturating_mul(PAUSE_ELECTIONS_MAX) {
            self.attempts = 0;
        }
        let fit = facts.voters.iter().filter(|voter| voter.objection(Duty::Lead).is_none());
        let to = fit.cycle().nth(self.attempts as usize)?.id;
        self.attempts += 1;
        let pause = 2_u32.saturating_pow(self.attempts).min(PAUSE_ELECTIONS_MAX);
        self.next_attempt = now + election.saturating_mul(pause);
        Some(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a voter: with `r`oom, `s`hort, writing into its `f`iles, stalled in a `c`ommit, `o`ut of space, `e`tcd, or silent
    /// (`?`). The first is this member.
    fn facts(members: &str) -> Facts {
        let status = |letter| MemberStatus {
            is_short_of_space: letter != 'r',
            is_stalled: "co".contains(letter),
            fits_in_files: letter == 'f',
            is_out_of_space: letter == 'o',
            ..MemberStatus::default()
        };
        let voter = |(id, letter)| match letter {
            'e' => Candidate::healthy(id, PeerStatus::Unsupported),
            '?' => Candidate::healthy(id, PeerStatus::Unreachable),
            _ => Candidate::healthy(id, PeerStatus::Known(status(letter))),
        };
        let mut letters = members.chars();
        let own = status(letters.next().unwrap());
        Facts {
            write_waits: own.is_stalled,
            own,
            is_voter: true,
            voters: (2..).zip(letters).map(voter).collect(),
            ..Facts::default()
        }
    }

    #[test]
    fn alarm_is_raised_only_if_reported_shortages_leave_no_majority() {
        for members in ["s", "sr", "ssr", "so?", "sss", "ssrr", "sssee"] {
            assert!(facts(members).must_raise_alarm(), "{members}");
            assert!(!Facts { has_alarm: true, ..facts(members) }.must_raise_alarm());
            assert!(!Facts { is_voter: false, ..facts(members) }.must_raise_alarm());
        }
        for members in ["r", "srr", "see", "s??", "sr?", "rss", "ssrre", "oss", "f", "fss", "cff"] {
            assert!(!facts(members).must_raise_alarm(), "{members}");
        }
    }

    #[test]
    fn alarm_is_cleared_once_a_majority_responds_with_room() {
        let clears = |members| Facts { has_alarm: true, ..facts(members) }.must_clear_alarms();
        assert!(["r", "rr?", "srr", "res", "rrrso", "f", "cff"].into_iter().all(clears));
        assert!(!["s", "rs", "rs?", "r??", "rss", "rrss"].into_iter().any(clears));
        assert!(!Facts { has_alarm: true, is_voter: false, ..facts("rrs") }.must_clear_alarms());
    }

    #[test]
    fn clients_are_refused_only_if_the_others_can_serve_them() {
        let refuses = |members| facts(members).must_refuse_clients();
        assert!(["orr", "oee", "osr", "ocr", "oorrr", "crr", "cee"].into_iter().all(refuses));
        assert!(!["o", "or", "oor", "or?", "srr", "cor", "ccr", "csr"].into_iter().any(refuses));
        assert!(Facts { is_voter: false, ..facts("or") }.must_refuse_clients());
        assert!(!Facts { is_leader: true, ..facts("orr") }.must_refuse_clients());
        assert!(!Facts { write_waits: true, ..facts("srr") }.must_refuse_clients());
    }

    #[test]
    fn leader_tries_each_voter_with_room_with_growing_pauses() {
        let attempts = |members| {
            let (facts, mut handover) =
                (Facts { is_leader: true, ..facts(members) }, Handover::default());
            let second = Duration::from_secs(1);
            let attempt = |at| Some((at, handover.decide(&facts, second, second * at)?));
            (0..15).filter_map(attempt).collect::<Vec<_>>()
        };
        assert_eq!(attempts("ssr?e"), [(0, 3), (2, 5), (6, 3), (14, 5)]);
        assert!(attempts("ss?").is_empty() && attempts("rrr").is_empty());
    }
}
