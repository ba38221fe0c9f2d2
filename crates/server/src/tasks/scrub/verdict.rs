//! Decides what the hashes of the members prove. No I/O.

use std::collections::BTreeMap;

use peer::answers::PeerHash;

/// Rounds that must find the same mismatch before it counts.
const CONFIRMATIONS: usize = 3;

/// This member's own result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum OwnHash {
    Hash(u32),
    /// Its rows are too damaged to be hashed, for this reason.
    Unreadable(String),
}

/// The results of all members at one revision.
#[derive(Debug, Clone)]
pub(super) struct Round {
    pub(super) revision: i64,
    /// This member's compact revision.
    pub(super) compact_revision: i64,
    /// Whether the members were asked for their newest revision instead of `revision`.
    pub(super) asked_for_newest: bool,
    pub(super) own: OwnHash,
    pub(super) is_voter: bool,
    /// The other voters, with their responses. Learners are no witnesses: the quorum does not count them either.
    pub(super) voters: Vec<(u64, Option<PeerHash>)>,
}

/// The conclusion from a round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// No other voter has a hash that can be compared.
    Unknown,
    /// All hashes that can be compared are equal.
    Equal,
    /// A majority has this member's hash, and these voters have another.
    OthersDiffer(Vec<u64>),
    /// These voters have another hash, and no hash has a majority.
    NoMajority(Vec<u64>),
    /// These voters are a majority, and agree on another hash than this member's.
    Outvoted(Vec<u64>),
}

pub(super) fn verdict(round: &Round) -> Verdict {
    let mut by_hash: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for (id, response) in &round.voters {
        if let Some(response) = response
            && response.compact_revision == round.compact_revision
            && (!round.asked_for_newest || response.current_revision == round.revision)
        {
            by_hash.entry(response.hash).or_default().push(*id);
        }
    }
    if by_hash.is_empty() {
        return Verdict::Unknown;
    }
    let agreeing = match &round.own {
        OwnHash::Hash(hash) => by_hash.remove(hash).unwrap_or_default().len(),
        OwnHash::Unreadable(_) => 0,
    };
    let own_vote = usize::from(round.is_voter);
    // At least two: if a learner and the only voter differ, either may be wrong.
    let majority = ((round.voters.len() + own_vote) / 2 + 1).max(2);
    if let Some(witnesses) = by_hash.values().find(|ids| ids.len() >= majority) {
        return Verdict::Outvoted(witnesses.clone());
    }
    let mut differing: Vec<u64> = by_hash.into_values().flatten().collect();
    differing.sort_unstable();
    if differing.is_empty() {
        Verdict::Equal
    } else if agreeing + own_vote >= majority {
        Verdict::OthersDiffer(differing)
    } else {
        Verdict::NoMajority(differing)
    }
}

/// Returns true if the last of these verdicts is final: equal hashes at once, a mismatch when the rounds before it found the same kind.
/// Rounds without a result neither confirm nor refute.
pub(super) fn is_confirmed(verdicts: &[Verdict]) -> bool {
    match verdicts.last() {
        None | Some(Verdict::Unknown) => false,
        Some(Verdict::Equal) => true,
        Some(last @ (Verdict::OthersDiffer(_) | Verdict::NoMajority(_) | Verdict::Outvoted(_))) => {
            let known = verdicts.iter().rev().filter(|verdict| **verdict != Verdict::Unknown);
            let kind = std::mem::discriminant(last);
            known.take_while(|verdict| std::mem::discriminant(*verdict) == kind).count()
                >= CONFIRMATIONS
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Equal, NoMajority, OthersDiffer, Outvoted, Unknown};
    use super::*;

    /// Returns the round of a voter with the hash 1. The other voters have the IDs 2, 3 and so on; hash 0 means no response.
    fn round(hashes: &[u32]) -> Round {
        let response = |&hash| {
            (hash != 0).then_some(PeerHash { hash, compact_revision: 5, current_revision: 11 })
        };
        Round {
            revision: 10,
            compact_revision: 5,
            asked_for_newest: false,
            own: OwnHash::Hash(1),
            is_voter: true,
            voters: (2..).zip(hashes.iter().map(response)).collect(),
        }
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
        let outvoted = round(&[7, 7]);
        assert_eq!(verdict(&Round { compact_revision: 4, ..outvoted.clone() }), Unknown);
        let newest = Round { asked_for_newest: true, ..outvoted };
        assert_eq!(verdict(&newest), Unknown);
        assert_eq!(verdict(&Round { revision: 11, ..newest }), Outvoted(vec![2, 3]));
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
        let own = OwnHash::Unreadable(String::new());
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
}
