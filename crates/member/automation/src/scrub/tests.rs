use super::Verdict::{Differ, Equal, Outvoted};
use super::*;
use crate::{MemberStatus, PeerStatus, Provenance};

const AT: Revisions = Revisions { current: 10, compacted: 5 };

fn healthy() -> MemberStatus {
    MemberStatus { provenance: Provenance::Confirmed, ..MemberStatus::default() }
}

/// Returns the round of a voter with the hash 1. The other voters have the IDs 2, 3 and so on; hash 0 means no response.
fn round(hashes: &[u32]) -> Round {
    let witness = |(id, &value)| Witness {
        id,
        hash: (value != 0).then_some(Hash { value, of: AT, newest: 10 }),
        status: PeerStatus::Known(healthy()),
    };
    let witnesses = (2..).zip(hashes).map(witness).collect();
    Round {
        hashed: AT,
        own: Ok(1),
        has_keys: true,
        is_voter: true,
        after: (20, AT),
        witnesses,
        learners: Vec::new(),
    }
}

#[test]
fn only_a_majority_of_all_voters_with_one_hash_outvotes_a_member() {
    assert_eq!(round(&[0, 0]).verdict(), None);
    for (hashes, expected) in [
        (&[1, 0][..], Equal),
        (&[1, 7], Differ(vec![3])),
        (&[7], Differ(vec![2])),
        (&[7, 0], Differ(vec![2])),
        (&[7, 8], Differ(vec![2, 3])),
        (&[7, 7], Outvoted(vec![2, 3])),
        (&[7, 7, 1], Differ(vec![2, 3])),
        (&[7, 7, 0, 0], Differ(vec![2, 3])),
        (&[7, 1, 7, 7], Outvoted(vec![2, 4, 5])),
    ] {
        assert_eq!(round(hashes).verdict(), Some(expected), "{hashes:?}");
    }
}

#[test]
fn hashes_of_other_revisions_prove_nothing() {
    for hashed in [Revisions { compacted: 4, ..AT }, Revisions { current: 9, ..AT }] {
        assert_eq!(Round { hashed, ..round(&[7, 7]) }.verdict(), None);
    }
    assert_eq!(Round { has_keys: false, ..round(&[7, 7]) }.verdict(), None);
}

#[test]
fn learner_is_outvoted_only_by_two_or_more() {
    let of_learner = |hashes| Round { is_voter: false, ..round(hashes) }.verdict().unwrap();
    assert_eq!(of_learner(&[7]), Differ(vec![2]));
    assert_eq!(of_learner(&[7, 7, 1]), Outvoted(vec![2, 3]));
}

#[test]
fn member_with_unreadable_rows_differs_from_every_hash() {
    assert_eq!(
        Round { own: Err(String::new()), ..round(&[1, 1]) }.verdict(),
        Some(Outvoted(vec![2, 3]))
    );
}

#[test]
fn voter_without_valid_checksums_outvotes_nobody() {
    let damaged = PeerStatus::Known(MemberStatus { is_damaged: true, ..healthy() });
    for status in [damaged, PeerStatus::Unsupported, PeerStatus::Unreachable] {
        let mut round = round(&[7, 7]);
        round.witnesses[1].status = status;
        assert_eq!(round.verdict(), Some(Differ(vec![2, 3])));
    }
}

#[test]
fn other_revision_at_the_same_applied_index_is_a_mismatch() {
    let lacking = Revisions { current: 8, ..AT };
    let behind = Round { hashed: lacking, after: (20, lacking), ..round(&[1, 1]) };
    assert_eq!(behind.verdict(), Some(Outvoted(vec![2, 3])));
    for (index, expected) in [(19, Equal), (20, Differ(vec![3]))] {
        let mut round = round(&[1, 0]);
        let status = MemberStatus { applied: Some((index, 8)), ..MemberStatus::default() };
        round.witnesses[1].status = PeerStatus::Known(status);
        assert_eq!(round.verdict(), Some(expected));
    }
}

#[test]
fn mismatch_counts_after_three_rounds_in_a_row() {
    let result = |rounds: &[[u32; 2]]| {
        let mut comparison = Comparison::default();
        rounds.iter().find_map(|hashes| comparison.add(Ok(&round(hashes))))
    };
    assert_eq!(result(&[[7, 7], [1, 1]]), Some(Ok(Equal)));
    assert_eq!(result(&[[7, 7], [0, 0], [7, 7], [7, 7]]), Some(Ok(Outvoted(vec![2, 3]))));
    assert_eq!(result(&[[7, 7], [7, 7], [7, 1], [7, 7]]), None);
    assert!(result(&[[0, 0]; ROUNDS_MAX]).unwrap().is_err());
}

#[test]
fn copy_outvotes_nobody_until_all_members_have_had_its_hash() {
    let mut with_copy = round(&[7, 7]);
    with_copy.witnesses[1].status =
        PeerStatus::Known(MemberStatus { provenance: Provenance::Unverified, ..healthy() });
    assert!(!Round { learners: round(&[7]).witnesses, ..round(&[1, 1]) }.is_unanimous());
    assert_eq!(with_copy.verdict(), Some(Differ(vec![2, 3])));
    assert_eq!(
        [[1, 1], [1, 7], [1, 0]].map(|hashes| round(&hashes).is_unanimous()),
        [true, false, false]
    );
}

#[test]
fn mismatch_lasts_until_that_voter_agrees_or_is_removed() {
    let mut differing = std::collections::BTreeSet::new();
    let mut count = |round: Round| {
        round.update_mismatch(&round.verdict().unwrap(), &mut differing);
        differing.len()
    };
    let mut damaged = round(&[1, 0]);
    damaged.witnesses[1].status =
        PeerStatus::Known(MemberStatus { is_quarantined: true, is_damaged: true, ..healthy() });
    assert_eq!(
        [round(&[1, 7]), round(&[1, 0]), damaged, round(&[1, 1])].map(&mut count),
        [1, 1, 1, 0]
    );
    assert_eq!([round(&[1, 7]), round(&[7, 7])].map(&mut count), [1, 0]);
    assert_eq!([round(&[1, 7]), round(&[1])].map(count), [1, 0]);
}
