//! Tells a cluster's chains from those of a copy that has not started a timeline of its own.
//!
//! A copy of the disks has the same history ids and the same branch. If the original is idle, the copy finds nothing in the store that it
//! lacks, and continues the original's log. The original notices that only at its next survey. Until then, the timeline is *forked*.
//!
//! The raft terms show a fork: a backup has only committed entries, and the terms of a cluster's committed entries never decrease. The
//! names of the objects have the terms, so this needs no download and no key. A fork in which both sides have the same terms is not found.

use std::collections::BTreeMap;

use crate::{Branch, Catalog, Chain, HistoryIds, Manifest};

/// An entry that a cluster has committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommittedEntry {
    /// Its index.
    pub index: u64,
    /// Its term, which is not 0.
    pub term: u64,
}

/// Returns true if no cluster can have committed the entries of both lists.
///
/// Example: entry 24 in term 2 and entry 20 in term 3. Entry 19 in term 2 fits either.
fn contradict(first: &[CommittedEntry], second: &[CommittedEntry]) -> bool {
    let decreases = |a: &CommittedEntry, b: &CommittedEntry| a.index <= b.index && a.term > b.term;
    first.iter().any(|a| second.iter().any(|b| decreases(a, b) || decreases(b, a)))
}

impl Catalog {
    /// Returns true if these chains cannot both be from one cluster.
    pub(crate) fn are_forked(&self, first: &Chain, second: &Chain) -> bool {
        contradict(&self.known_entries(first), &self.known_entries(second))
    }

    /// Returns the entries with a known term that a restore of the whole chain includes.
    fn known_entries(&self, chain: &Chain) -> Vec<CommittedEntry> {
        let mut terms = BTreeMap::new();
        let mut last_index = chain.end().index;
        // A chain without `writer` has no term marks.
        if self.is_listed(chain.id()) && chain.manifest.writer.is_some() {
            terms.insert(last_index, chain.as_base().term);
        }
        for manifest in self.ancestry(chain.id()) {
            let Some(listed) = self.listed.get(&manifest.chain) else { break };
            let mut previous_term = manifest.term;
            terms.insert(manifest.point.index, manifest.term);
            for (&index, &term) in listed.terms.range(..=last_index) {
                terms.insert(index, term);
                // Only among the segments does every term have its mark.
                if index > manifest.point.index {
                    terms.insert(index - 1, previous_term);
                    previous_term = term;
                }
            }
            if let Some(base) = manifest.base {
                terms.insert(base.point.index, base.term);
                last_index = base.point.index;
            }
        }
        terms.retain(|_, term| *term != 0);
        terms.into_iter().map(|(index, term)| CommittedEntry { index, term }).collect()
    }
}

/// The history of a cluster, as far as one data directory knows it. The cluster ID would not do: a cluster that is bootstrapped again gets
/// the same one.
#[derive(Debug, Clone, Default)]
pub struct OwnHistory {
    /// Its history ids.
    pub ids: HistoryIds,
    /// Its branch.
    pub branch: Branch,
    /// Some of its committed entries, including the last one.
    pub committed: Vec<CommittedEntry>,
}

impl OwnHistory {
    /// Returns true if this cluster has written the chain, or a copy that shares its timeline.
    #[must_use]
    pub fn shares_timeline(&self, manifest: &Manifest) -> bool {
        manifest.history_ids.overlaps(&self.ids) && manifest.branch() == self.branch
    }

    /// Returns true if the chain is in this cluster's timeline, but contradicts the data.
    #[must_use]
    pub fn is_of_copy(&self, catalog: &Catalog, chain: &Chain) -> bool {
        self.shares_timeline(&chain.manifest)
            && contradict(&self.committed, &catalog.known_entries(chain))
    }

    /// Returns the chains of this cluster's timeline that do not contradict the data.
    #[must_use]
    pub fn chains<'c>(&self, catalog: &'c Catalog) -> Vec<&'c Chain> {
        let mut chains = Vec::from_iter(&catalog.chains);
        chains.retain(|chain| self.shares_timeline(&chain.manifest));
        chains.retain(|chain| !self.is_of_copy(catalog, chain));
        chains
    }

    /// Returns true if `chain` is on the data's side of every fork: it contradicts the same chains as the data.
    ///
    /// Example: the data ends at entry 19. One chain goes on in term 2, and another in term 3. Either may be the copy's, so both fail.
    /// With data up to entry 22 in term 2, the first chain passes. A full backup at entry 500 in term 3 then fails: both sides can reach that.
    #[must_use]
    pub fn is_on_own_side(&self, catalog: &Catalog, chain: &Chain) -> bool {
        let mut others =
            catalog.chains.iter().filter(|other| self.shares_timeline(&other.manifest));
        others.all(|other| catalog.are_forked(chain, other) == self.is_of_copy(catalog, other))
    }
}
