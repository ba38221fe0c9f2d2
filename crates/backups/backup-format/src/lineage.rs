//! The recorded origin of a timeline, and the state that a member keeps about its backups.
//!
//! [`HistoryIds`] tell clusters apart, but a copy of the data directories has the same ids. A member that finds the backups of
//! such a copy starts a new [`Branch`]. A restore creates new ids, and records its source as the [`Parent`].

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use crate::{Catalog, ChainId, HistoryIds, Manifest, StoreId, Time};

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
    /// The store.
    pub store: Option<KnownStore>,
    /// The member's `--backup-url`, for `etcdutl recover`. A new member has not listed that store yet.
    pub url: Option<String>,
}

impl MemberState {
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
