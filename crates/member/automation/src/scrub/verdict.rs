//! Decides what the hashes of the members prove.
//!
//! A member judges only itself. It is wrong if a majority of the voters has valid checksums, and agrees on other data. Members that run etcd
//! have no checksums, and an unconfirmed database may be a copy of a wrong one, so their hashes are only reported.

use std::collections::{BTreeMap, BTreeSet};

use crate::{MemberStatus, PeerStatus, Provenance};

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
    /// All other voters.
    pub witnesses: Vec<Witness>,
    /// All other learners. Only [`Self::is_unanimous`] needs their hashes.
    pub learners: Vec<Witness>,
}

/// The conclusion from a round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// All hashes that can be compared are equal.
    Equal,
    /// These voters have other data, which does not prove this member wrong.
    Differ(Vec<u64>),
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

impl Round {
    fn testimony(&self, witness: &Witness) -> Option<Testimony> {
        let (own_index, own) = self.after;
        // A quarantined member reports the index of one database, and perhaps the revision of another.
        let applied = witness
            .status
            .known()
            .filter(|status| !status.is_quarantined)
            .and_then(|status| status.applied);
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

    /// Returns whether each other member has this member's hash, or knows that its own data is wrong. That confirms a database. A silent member
    /// may be the only one that is right.
    #[must_use]
    pub fn is_unanimous(&self) -> bool {
        self.witnesses.iter().chain(&self.learners).all(|witness| {
            self.testimony(witness) == Some(Testimony::Same)
                || witness.status.known().is_some_and(MemberStatus::has_wrong_data)
        })
    }

    /// Updates the voters whose data is known to differ. A voter stays among them until it has the same hash or is removed, or either side
    /// is outvoted: neither silence nor a wrong checksum shows which side was right.
    pub fn update_mismatch(&self, verdict: &Verdict, differing: &mut BTreeSet<u64>) {
        let is_unsettled = |witness: &Witness| {
            let is_outvoted = witness
                .status
                .known()
                .is_some_and(|status| status.is_quarantined && !status.is_damaged);
            self.testimony(witness) != Some(Testimony::Same) && !is_outvoted
        };
        differing.retain(|id| {
            self.witnesses.iter().any(|witness| witness.id == *id && is_unsettled(witness))
        });
        match verdict {
            Verdict::Equal => {}
            Verdict::Differ(ids) => differing.extend(ids),
            Verdict::Outvoted(_) => differing.clear(),
        }
    }

    /// Returns `None` if no other voter has a hash that can be compared.
    pub(super) fn verdict(&self) -> Option<Verdict> {
        let testimonies: Vec<_> = self
            .witnesses
            .iter()
            .filter_map(|witness| Some((witness, self.testimony(witness)?)))
            .collect();
        let (mut differing, mut healthy) = (Vec::new(), BTreeMap::<Testimony, Vec<u64>>::new());
        for (witness, testimony) in
            testimonies.iter().filter(|(_, testimony)| *testimony != Testimony::Same)
        {
            differing.push(witness.id);
            if witness.status.known().is_some_and(|status| {
                status.data_objection().is_none() && status.provenance == Provenance::Confirmed
            }) {
                healthy.entry(*testimony).or_default().push(witness.id);
            }
        }
        // At least two: if a learner and the only voter differ, either may be wrong.
        let majority = ((self.witnesses.len() + usize::from(self.is_voter)) / 2 + 1).max(2);
        match healthy.into_values().find(|group| group.len() >= majority) {
            Some(group) => Some(Verdict::Outvoted(group)),
            None if differing.is_empty() => (!testimonies.is_empty()).then_some(Verdict::Equal),
            None => Some(Verdict::Differ(differing)),
        }
    }
}
