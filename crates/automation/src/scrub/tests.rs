use backend::Provenance::{self, Confirmed, Log, Unverified};

use super::Verdict::{Disputed, Equal, NoMajority, OthersDiffer, Outvoted, Unknown};
use super::verdict::is_confirmed;
use super::*;
use crate::{MemberStatus, PeerStatus};

const AT: Revisions = Revisions { current: 10, compacted: 5 };
const INTACT: Integrity = Integrity { is_damaged: false, provenance: Log, generation: 0 };
const DAMAGED: Integrity = Integrity { is_damaged: true, ..INTACT };

fn status(provenance: Provenance) -> PeerStatus {
    PeerStatus::Known(MemberStatus { provenance, ..MemberStatus::default() })
}

/// Returns the round of a voter with the hash 1. The other voters have the IDs 2, 3 and so on; hash 0 means no response.
fn round(hashes: &[u32]) -> Round {
    let witness = |(id, &value)| Witness {
        id,
        is_voter: true,
        hash: (value != 0).then_some(Hash { value, of: AT, newest: 10 }),
        status: status(Log),
    };
    let witnesses = (2..).zip(hashes).map(witness).collect();
    Round { hashed: AT, own: Ok(1), has_keys: true, is_voter: true, after: (20, AT), witnesses }
}

fn verdict(round: &Round) -> Verdict {
    round.verdict(INTACT)
}

#[test]
fn only_a_majority_of_all_voters_with_one_hash_outvotes_a_member() {
    for (hashes, expected) in [
        (&[][..], Unknown),
        (&[0, 0], Unknown),
        (&[1, 0], Equal),
        (&[1, 1], Equal),
        (&[1, 7], OthersDiffer(vec![3])),
        (&[7], NoMajority(vec![2])),
        (&[7, 0], NoMajority(vec![2])),
        (&[7, 8], NoMajority(vec![2, 3])),
        (&[7, 7], Outvoted(vec![2, 3])),
        (&[7, 7, 1], NoMajority(vec![2, 3])),
        (&[7, 7, 0, 0], NoMajority(vec![2, 3])),
        (&[7, 7, 1, 1], OthersDiffer(vec![2, 3])),
        (&[7, 1, 7, 7], Outvoted(vec![2, 4, 5])),
    ] {
        assert_eq!(verdict(&round(hashes)), expected, "{hashes:?}");
    }
}

#[test]
fn hashes_of_other_revisions_prove_nothing() {
    for hashed in [Revisions { compacted: 4, ..AT }, Revisions { current: 9, ..AT }] {
        assert_eq!(verdict(&Round { hashed, ..round(&[7, 7]) }), Unknown);
    }
    assert_eq!(verdict(&Round { has_keys: false, ..round(&[7, 7]) }), Unknown);
}

#[test]
fn learner_has_no_vote_and_is_outvoted_only_by_two_or_more() {
    let of_learner = |hashes| verdict(&Round { is_voter: false, ..round(hashes) });
    assert_eq!(of_learner(&[7]), NoMajority(vec![2]));
    assert_eq!(of_learner(&[7, 1]), NoMajority(vec![2]));
    assert_eq!(of_learner(&[7, 7, 1]), Outvoted(vec![2, 3]));
}

#[test]
fn member_with_unreadable_rows_differs_from_every_hash() {
    let own = Err(String::new());
    let of = |hashes| verdict(&Round { own: own.clone(), ..round(hashes) });
    assert_eq!(of(&[1, 1]), Outvoted(vec![2, 3]));
    assert_eq!(of(&[1, 0]), NoMajority(vec![2]));
    assert_eq!(of(&[]), Unknown);
}

#[test]
fn mismatch_counts_after_three_rounds_in_a_row() {
    let out = || Outvoted(vec![2, 3]);
    assert!(is_confirmed(&[out(), Equal]));
    assert!(is_confirmed(&[out(), Unknown, out(), out()]));
    assert!(!is_confirmed(&[out(), Unknown, out()]));
    assert!(!is_confirmed(&[out(), out(), NoMajority(vec![2]), out()]));
    assert!(!is_confirmed(&[Unknown, Unknown, Unknown]));
}

#[test]
fn possible_copies_outvote_only_a_member_whose_digest_has_failed() {
    for copy in [status(Unverified), status(Confirmed), PeerStatus::Unsupported] {
        let mut round = round(&[7, 7]);
        round.witnesses[1].status = copy;
        assert_eq!(round.verdict(INTACT), Disputed(vec![2, 3]));
        assert_eq!(round.verdict(DAMAGED), Outvoted(vec![2, 3]));
    }
}

#[test]
fn other_revision_at_the_same_applied_index_is_a_mismatch() {
    let lacking = Revisions { current: 8, ..AT };
    let behind = Round { hashed: lacking, after: (20, lacking), ..round(&[1, 1]) };
    assert_eq!(verdict(&behind), Outvoted(vec![2, 3]));
    for (index, expected) in [(19, Equal), (20, OthersDiffer(vec![3]))] {
        let mut round = round(&[1, 0]);
        let status = MemberStatus { applied: Some((index, 8)), ..MemberStatus::default() };
        round.witnesses[1].status = PeerStatus::Known(status);
        assert_eq!(verdict(&round), expected);
    }
}

#[test]
fn member_whose_revision_is_ahead_is_outvoted_only_by_members_that_applied_the_whole_log() {
    for (provenance, expected) in [(Log, Outvoted(vec![2, 3])), (Confirmed, Disputed(vec![2, 3]))] {
        let mut round = round(&[0, 0]);
        let status = MemberStatus { applied: Some((20, 8)), provenance, ..MemberStatus::default() };
        round
            .witnesses
            .iter_mut()
            .for_each(|witness| witness.status = PeerStatus::Known(status.clone()));
        assert_eq!(verdict(&round), expected);
        assert!(round.has_rival(Log), "it must not lead or be copied");
    }
}

#[test]
fn one_voter_whose_revision_is_ahead_does_not_displace_a_verified_leader() {
    let lacking = Revisions { current: 8, ..AT };
    let round = Round { hashed: lacking, after: (20, lacking), ..round(&[1, 0]) };
    assert_eq!([Log, Confirmed, Unverified].map(|own| round.has_rival(own)), [false, false, true]);
}

fn scrubber(repairs: bool) -> Scrubber {
    let (interval, election) = (Duration::from_secs(60), Duration::from_secs(1));
    Scrubber::new(Settings { interval, election, repairs }, false, Duration::ZERO)
}

fn three_times(scrubber: &mut Scrubber, own: Integrity, round: &Round) -> Vec<Action> {
    (0..3).flat_map(|_| scrubber.conclude(own, Ok(round.clone()), Duration::ZERO)).collect()
}

#[test]
fn suspect_is_cleared_by_agreement_and_not_by_silence() {
    let mut scrubber = scrubber(false);
    scrubber.resume_suspicion();
    for (hashes, is_suspect) in [([7, 0], true), ([0, 0], true), ([1, 0], false)] {
        three_times(&mut scrubber, INTACT, &round(&hashes));
        assert_eq!(scrubber.is_suspect(), is_suspect, "{hashes:?}");
    }
}

#[test]
fn suspect_is_no_rival() {
    let mut round = round(&[7, 0]);
    assert!(round.has_rival(Unverified));
    let suspect = MemberStatus { provenance: Log, is_suspect: true, ..MemberStatus::default() };
    round.witnesses[0].status = PeerStatus::Known(suspect);
    assert!(!round.has_rival(Unverified));
}

#[test]
fn silent_member_prevents_a_confirmation() {
    let own = Integrity::default();
    for (hashes, expected) in [([1, 1], true), ([1, 0], false), ([1, 7], false)] {
        let actions = three_times(&mut scrubber(false), own, &round(&hashes));
        assert_eq!(actions.contains(&Action::ConfirmRows(own)), expected, "{hashes:?}");
    }
}

#[test]
fn failed_digest_is_corrected_only_after_a_compaction_of_the_rows_that_hashes_leave_out() {
    let (mut scrubber, mut round) = (scrubber(false), round(&[1, 1]));
    assert!(!three_times(&mut scrubber, DAMAGED, &round).contains(&Action::ConfirmRows(DAMAGED)));
    let of = Revisions { compacted: 10, ..AT };
    (round.hashed, round.after) = (of, (20, of));
    round.witnesses.iter_mut().flat_map(|witness| &mut witness.hash).for_each(|hash| hash.of = of);
    assert!(three_times(&mut scrubber, DAMAGED, &round).contains(&Action::ConfirmRows(DAMAGED)));
}

#[test]
fn repair_is_tried_once_and_ends_the_quarantine_only_if_the_copy_agrees() {
    let copy = Integrity { generation: 1, ..Integrity::default() };
    for (hashes, expected) in [([1, 1], Action::Repaired), ([7, 7], Action::RepairFailed)] {
        let mut scrubber = scrubber(true);
        three_times(&mut scrubber, DAMAGED, &round(&[7, 7]));
        assert!(scrubber.wants_repair(DAMAGED) && scrubber.is_due(copy, Duration::ZERO));
        assert_eq!(three_times(&mut scrubber, copy, &round(&[0, 0])), []);
        assert!(three_times(&mut scrubber, copy, &round(&hashes)).contains(&expected));
        assert!(!scrubber.wants_repair(copy));
    }
}
