//! Evidence that two backups belong to the same history.
//!
//! A cluster that is bootstrapped again has its old cluster id and member ids, and can pass its old index and revision. But its data
//! directories are new. So each data directory gets a random id, the members of a cluster merge their ids, and each manifest has the
//! ids that its writer knew. The ids outlive the replacement of every member, but not the loss of all data directories.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Most ids in a set. It is well above the size of a cluster, so a replaced member displaces few of them.
const IDS_MAX: usize = 16;

/// Random ids of data directories that have held the same history. In JSON, an array of hexadecimal strings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Vec<String>", from = "Vec<String>")]
pub struct HistoryIds(BTreeSet<u64>);

impl HistoryIds {
    /// Returns the set of a data directory that has none yet.
    #[must_use]
    pub fn new(random: u64) -> Self {
        Self([random].into())
    }

    /// Adds the ids of another member. Only the lowest ids are kept, so that all members keep the same ones.
    pub fn merge(&mut self, other: &Self) {
        self.0 = self.0.union(&other.0).copied().take(IDS_MAX).collect();
    }

    /// Returns true if there is no id, as in the manifests of earlier releases.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        self.0.iter().copied()
    }

    /// Returns true if the sets share an id.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        !self.0.is_disjoint(&other.0)
    }
}

impl From<HistoryIds> for Vec<String> {
    fn from(ids: HistoryIds) -> Self {
        ids.0.iter().map(|id| format!("{id:x}")).collect()
    }
}

/// Skips damaged ids, which must not make a good backup unusable, and keeps the lowest ones, as a merge does.
impl From<Vec<String>> for HistoryIds {
    fn from(texts: Vec<String>) -> Self {
        let ids = texts.iter().filter_map(|text| u64::from_str_radix(text, 16).ok());
        Self(BTreeSet::from_iter(ids).into_iter().take(IDS_MAX).collect())
    }
}
