//! Decides what the hashes of the members prove.
//!
//! Equal hashes are not independent evidence: a member that got its database from a damaged one agrees with it. So a majority outvotes a
//! member only if that member's own digest has failed, or if each witness has a [`Provenance`] that rules out such a copy.

use std::collections::BTreeMap;

use backend::{Integrity, Provenance};

use crate::{MemberStatus, PeerStatus};

/// Rounds that must find the same mismatch before it counts.
const CONFIRMATIONS: usize = 3;

/// The revisions of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Revisions {
    /// The newest revision; in a [`Hash`](struct@Hash), the one that was hashed.
    pub current: i64,
    /// The compact revision.
    pub compacted: i64,
}

/// Another member's HashKV.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hash {
    /// The hash.
    pub value: u32,
    /// The revisions that it covers.
    pub of: Revisions,
    /// That member's newest revision.
    pub newest: i64,
}

/// Another member and its responses.
#[derive(Debug, Clone)]
pub struct Witness {
    /// Its ID.
    pub id: u64,
    /// Learners do not count for a majority.
    pub is_voter: bool,
    /// Its hash.
    pub hash: Option<Hash>,
    /// Its status at the end of the round.
    pub status: PeerStatus,
}

/// The results of all members at one revision.
#[derive(Debug, Clone)]
pub struct Round {
    /// The revisions that this member has hashed.
    pub hashed: Revisions,
    /// Its hash, or the reason why its rows cannot be read.
    pub own: Result<u32, String>,
    /// Without a key, a hash depends on the progress of a compaction, and on the release.
    pub has_keys: bool,
    /// Whether this member votes.
    pub is_voter: bool,
    /// Its applied index and revisions after a linearizable read that followed all hashes. No correct response is ahead of them.
    pub after: (u64, Revisions),
    /// All other members.
    pub witnesses: Vec<Witness>,
}

/// The conclusion from a round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// No other voter has a hash that can be compared.
    Unknown,
    /// All hashes that can be compared are equal.
    Equal,
    /// A majority has this member's hash, and these voters have another.
    OthersDiffer(Vec<u64>),
    /// These voters have another hash, and no hash has a majority.
    NoMajority(Vec<u64>),
    /// These voters are a majority with another hash, but they may be copies of each other.
    Disputed(Vec<u64>),
    /// These voters are a majority with another hash, and this member is the one that is wrong.
    Outvoted(Vec<u64>),
}

/// How another member's data compares with this member's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Testimony {
    Same,
    Other(u32),
    /// It has revisions that this member lacks at the same applied index.
    Ahead,
    Behind,
}

impl Witness {
    fn has_wrong_data(&self) -> bool {
        self.status.known().is_some_and(MemberStatus::has_wrong_data)
    }

    fn provenance(&self) -> Provenance {
        self.status.known().map(|status| status.provenance).unwrap_or_default()
    }
}

impl Round {
    fn testimony(&self, witness: &Witness) -> Option<Testimony> {
        let (own_index, own) = self.after;
        let applied = witness.status.known().and_then(|status| status.applied);
        if applied
            .is_some_and(|(index, revision)| index >= own_index && revision < self.hashed.current)
        {
            return Some(Testimony::Behind);
        }
        let hash = witness.hash?;
        if hash.newest > own.current || hash.of.compacted > own.compacted.max(0) {
            Some(Testimony::Ahead)
        } else if hash.of != self.hashed {
            None
        } else if self.own == Ok(hash.value) {
            Some(Testimony::Same)
        } else {
            self.has_keys.then_some(Testimony::Other(hash.value))
        }
    }

    fn voters(&self) -> impl Iterator<Item = &Witness> {
        self.witnesses.iter().filter(|witness| witness.is_voter)
    }

    /// At least two: if a learner and the only voter differ, either may be wrong.
    fn majority(&self) -> usize {
        ((self.voters().count() + usize::from(self.is_voter)) / 2 + 1).max(2)
    }

    fn agrees(&self, witness: &Witness) -> bool {
        self.testimony(witness) == Some(Testimony::Same) && !witness.has_wrong_data()
    }

    /// Returns whether a majority has this member's hash.
    pub(super) fn has_majority(&self) -> bool {
        self.voters().filter(|voter| self.agrees(voter)).count() + usize::from(self.is_voter)
            >= self.majority()
    }

    /// Returns whether all members that may be right have this member's hash. A silent member may be the only one that is.
    pub(super) fn is_unanimous(&self) -> bool {
        let others = || self.witnesses.iter().filter(|witness| !witness.has_wrong_data());
        others().next().is_some() && others().all(|witness| self.agrees(witness))
    }

    /// Returns whether the voters that differ are more likely to be right than this member. Between two verified members, even a
    /// higher revision proves nothing, so it takes a majority.
    pub(super) fn has_rival(&self, own: Provenance) -> bool {
        let is_suspect =
            |voter: &Witness| voter.status.known().is_some_and(|status| status.is_suspect);
        let intact = self.voters().filter(|voter| !voter.has_wrong_data() && !is_suspect(voter));
        let differing: Vec<_> = intact
            .filter_map(|voter| {
                Some((self.testimony(voter)?, voter.provenance() >= Provenance::Confirmed))
            })
            .filter(|(testimony, _)| *testimony != Testimony::Same)
            .collect();
        let is_rival = |rival @ &(testimony, is_verified): &(Testimony, bool)| match own {
            Provenance::Unverified => is_verified || testimony == Testimony::Ahead,
            Provenance::Confirmed | Provenance::Log => {
                is_verified
                    && differing.iter().filter(|other| *other == rival).count() >= self.majority()
            }
        };
        !self.has_majority() && differing.iter().any(is_rival)
    }

    pub(super) fn verdict(&self, own: Integrity) -> Verdict {
        let mut groups: BTreeMap<Testimony, Vec<&Witness>> = BTreeMap::new();
        for voter in self.voters() {
            if let Some(testimony) = self.testimony(voter) {
                groups.entry(testimony).or_default().push(voter);
            }
        }
        if groups.is_empty() {
            return Verdict::Unknown;
        }
        groups.remove(&Testimony::Same);
        let ids = |group: &[&Witness]| group.iter().map(|witness| witness.id).collect();
        if let Some((testimony, group)) =
            groups.iter().find(|(_, group)| group.len() >= self.majority())
        {
            let is_independent = |witness: &Witness| match testimony {
                Testimony::Other(_) => {
                    witness.provenance() >= own.provenance.max(Provenance::Confirmed)
                }
                Testimony::Ahead => witness.provenance() >= Provenance::Confirmed,
                // This member may have the only copy of some writes, unless the others have applied the whole log.
                Testimony::Behind => witness.provenance() == Provenance::Log,
                Testimony::Same => false,
            };
            let credible = group.iter().filter(|witness| {
                !witness.has_wrong_data()
                    && witness.status != PeerStatus::Unreachable
                    && (own.is_damaged || self.own.is_err() || is_independent(witness))
            });
            let is_proven = credible.count() >= self.majority();
            return if is_proven {
                Verdict::Outvoted(ids(group))
            } else {
                Verdict::Disputed(ids(group))
            };
        }
        let mut differing: Vec<u64> = ids(&groups.into_values().flatten().collect::<Vec<_>>());
        differing.sort_unstable();
        if differing.is_empty() {
            Verdict::Equal
        } else if self.has_majority() {
            Verdict::OthersDiffer(differing)
        } else {
            Verdict::NoMajority(differing)
        }
    }
}

/// Returns true if the last of these verdicts is final: equal hashes at once, a mismatch when the rounds before it found the same kind.
/// Rounds without a result neither confirm nor refute.
pub(super) fn is_confirmed(verdicts: &[Verdict]) -> bool {
    match verdicts.last() {
        None | Some(Verdict::Unknown) => false,
        Some(Verdict::Equal) => true,
        Some(
            last @ (Verdict::OthersDiffer(_)
            | Verdict::NoMajority(_)
            | Verdict::Disputed(_)
            | Verdict::Outvoted(_)),
        ) => {
            let known = verdicts.iter().rev().filter(|verdict| **verdict != Verdict::Unknown);
            let kind = std::mem::discriminant(last);
            known.take_while(|verdict| std::mem::discriminant(*verdict) == kind).count()
                >= CONFIRMATIONS
        }
    }
}
