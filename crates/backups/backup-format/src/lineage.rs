//! The recorded origin of a timeline, and the state that a member keeps about its backups.
//!
//! [`HistoryIds`] tell clusters apart, but a copy of the data directories has the same ids. A member that finds the backups of
//! such a copy starts a new [`Branch`]. A restore creates new ids, and records its source as the [`Parent`].

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use crate::{Catalog, Chain, ChainId, HistoryIds, Manifest, StoreId, Time};

/// Tells apart the histories that continue from copies of the same data directories.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Branch {
    /// Number of times that the cluster has branched off. Its members adopt the highest one.
    pub generation: u32,
    /// Random, except in generation 0.
    pub id: u32,
}

/// The backup from which a cluster was restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parent {
    /// Its chain.
    pub chain: ChainId,
    /// The ids in its manifest, which identify its timeline after that chain is deleted.
    pub history_ids: HistoryIds,
    /// The revision at which the restored cluster started.
    pub new_revision: i64,
    /// The related timelines that the store had at the restore. They are older whatever the clocks say. Earlier releases record none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<Predecessor>,
}

/// Identifies a timeline that existed before a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// The ids in its newest manifest.
    pub history_ids: HistoryIds,
    /// Its branch.
    pub branch: Branch,
}

/// The origin of a timeline. The members of a cluster merge it, like their history ids.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// Identifies the timeline together with the history ids.
    pub branch: Branch,
    /// The time of its first backup, which retention may have deleted.
    pub began: Option<Time>,
    /// `None` unless the cluster was restored from an archive.
    pub parent: Option<Parent>,
}

impl Lineage {
    /// Adds the knowledge of another member.
    pub fn merge(&mut self, other: &Self) {
        match self.branch.cmp(&other.branch) {
            Ordering::Less => self.clone_from(other),
            Ordering::Equal => {
                self.began = self.began.into_iter().chain(other.began).min();
                self.parent = self.parent.take().or_else(|| other.parent.clone());
            }
            Ordering::Greater => {}
        }
    }

    /// Starts a new timeline. It has no parent, because nothing shows which copy the operator means to keep.
    pub fn branch_off(&mut self, id: u32) {
        let branch = Branch { generation: self.branch.generation.saturating_add(1), id };
        *self = Self { branch, began: None, parent: None };
    }
}

/// The origin of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Its timeline.
    pub lineage: Lineage,
    /// Number of backups that its writer has begun. A member recognises the backups of its clone by this number.
    pub sequence: u64,
}

/// A store that a member has used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownStore {
    /// Its URL or path.
    pub location: String,
    /// Its marker; `None` if only an earlier release has written there.
    pub id: Option<StoreId>,
    /// Index of the cluster's newest backup that the member has seen there.
    pub index: u64,
}

/// The content of `member/backup-state.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberState {
    /// The origin of the member's last backup. It is saved before the upload.
    pub origin: Origin,
    /// The chain of that backup.
    pub last_chain: Option<ChainId>,
    /// See [`Written::end_max`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_max: Option<u64>,
    /// The store.
    pub store: Option<KnownStore>,
    /// The member's `--backup-url`, for `etcdutl recover`. A new member has not listed that store yet.
    pub url: Option<String>,
}

/// A member's account of the chains that it has written. It is rolled back with the member's disk, and the store is not.
///
/// Members of different releases exchange it as JSON: add fields, and never change one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Written {
    /// See [`Origin::sequence`].
    pub sequence: u64,
    /// The chain with that number.
    pub last_chain: Option<ChainId>,
    /// No chain of the member has an entry after this index. `None` from the start of a chain until the member's next start.
    ///
    /// A chain ends with its process, and has only committed entries. So the first read index after a start covers all earlier chains.
    pub end_max: Option<u64>,
}

impl Written {
    /// Returns true if the member cannot have written all of this chain, which names it as the writer. The chain must have been listed
    /// before the member gave this account.
    ///
    /// Example: the member's fifth chain had reached entry 900 when the disks were rolled back to entry 700. The first read index after
    /// the start is 704. That contradicts the chain even if the member sees the store only at entry 90,000, with another WAL.
    #[must_use]
    pub fn contradicts(&self, chain: &Chain) -> bool {
        let Some(origin) = &chain.manifest.origin else { return false };
        // Only the last chain has the current number, and none has a higher one.
        let is_unknown = origin.sequence >= self.sequence && Some(chain.id()) != self.last_chain;
        is_unknown || self.end_max.is_some_and(|end_max| chain.end().index > end_max)
    }
}

impl MemberState {
    /// Returns the member's account of its chains.
    #[must_use]
    pub fn written(&self) -> Written {
        Written {
            sequence: self.origin.sequence,
            last_chain: self.last_chain,
            end_max: self.end_max,
        }
    }

    /// Returns the state of a member that is restored from this backup's chain.
    #[must_use]
    pub fn restored_from(backup: &Manifest, new_revision: i64, catalog: &Catalog) -> Self {
        let (chain, history_ids) = (backup.chain, backup.history_ids.clone());
        let predecessors = catalog.predecessors_of_restore(chain);
        let mut state = Self::default();
        state.origin.lineage.parent =
            Some(Parent { chain, history_ids, new_revision, predecessors });
        state
    }

    /// Returns the content of the file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers are JSON")
    }
}
