//! Errors that stop a member, or keep it from starting.

use crate::Version;

/// This member can no longer be trusted, and must stop.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// The log contains an entry that this member cannot apply.
    #[error("entry {index}: {what}")]
    Entry {
        /// Index of the entry.
        index: u64,
        /// The problem found.
        what: String,
    },
    /// The log has a request of the v2 API, and this member has no v2 store. The message has etcd's words in it.
    #[error(
        "entry {index}: v2 request {method} {path}: detected disallowed v2 WAL for stage --v2-deprecation=write-only: only members \
         of 3.5 have keys of the v2 API, and nothing was changed; delete the keys with a member of 3.5 (--enable-v2), let it take a \
         snapshot, and start again"
    )]
    V2Request {
        /// Index of the entry.
        index: u64,
        /// Method of the request.
        method: String,
        /// Path of the request.
        path: String,
    },
    /// An entry is not the successor of the last one applied.
    #[error("entry {got} comes after entry {applied}")]
    OutOfOrder {
        /// The last entry applied.
        applied: u64,
        /// The entry received.
        got: u64,
    },
    /// The cluster version is newer than this member supports.
    #[error("entry {index}: cluster version {cluster} is above this member's {own}")]
    ClusterVersion {
        /// Index of the entry.
        index: u64,
        /// The cluster's version.
        cluster: Version,
        /// This member's version.
        own: Version,
    },
    /// The store's data cannot be read.
    #[error(transparent)]
    Storage(#[from] mvcc::StorageError),
    /// The backend failed.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// The state received with a snapshot cannot be installed.
    #[error(transparent)]
    Open(#[from] OpenError),
}

impl Fatal {
    /// Returns whether the database file is damaged. The machine can then be [suspended](crate::Machine::suspend) instead.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Backend(error) | Self::Storage(mvcc::StorageError::Backend(error)) if error.is_damage())
    }
}

/// Errors in the data from which a member starts, or which it received with a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The membership document in the raft snapshot (the v2 store) is not in etcd's format.
    #[error("document of the raft snapshot: {0}")]
    Document(String),
    /// The raft snapshot has keys of the v2 API, which this member must not have. The message begins like etcd's.
    #[error(
        "document of the raft snapshot: detected disallowed custom content in v2store for stage --v2-deprecation=write-only: v2 data \
         at {path}: {keys} keys of the v2 API, which etcd has up to 3.5. Nothing was changed. Move them to v3 with \
         etcdutl migrate-v2, or delete them with a member of 3.5 (--enable-v2), and start again"
    )]
    V2Data {
        /// The top-level directory or key.
        path: String,
        /// Number of keys below it.
        keys: usize,
    },
    /// A stored cluster version is malformed.
    #[error("cluster version {0:?} is not of the form 3.x.y")]
    MalformedVersion(String),
    /// The cluster is newer than this member.
    #[error("cluster version {cluster} is above this member's {own}")]
    ClusterVersion {
        /// The cluster's version.
        cluster: Version,
        /// This member's version.
        own: Version,
    },
    /// The cluster is being downgraded to another version than this member's.
    #[error(
        "a downgrade of the cluster to {target} is enabled: a member of version {own} must not join"
    )]
    Downgrade {
        /// The downgrade's target.
        target: String,
        /// This member's version.
        own: Version,
    },
    /// The rows were written by a newer etcd.
    #[error("storage version {found} is above this member's {own}")]
    StorageVersion {
        /// The storage version of the rows.
        found: String,
        /// This member's version.
        own: Version,
    },
    /// The store's data cannot be read.
    #[error(transparent)]
    Storage(#[from] mvcc::StorageError),
    /// The backend failed.
    #[error(transparent)]
    Backend(#[from] backend::Error),
}
