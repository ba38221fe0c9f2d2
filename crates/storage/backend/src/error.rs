//! Errors of the backend. All of them stop the member, except [damage](Error::is_damage), those of a check or a copy, and a defragmentation
//! that failed before the file swap.

use std::io;

use crate::Place;
use crate::schema::Bucket;

/// An error of the backend.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Reading or writing the database file failed, or its pages are damaged.
    #[error(transparent)]
    Bolt(#[from] bolt::Error),
    /// A file operation in the snapshot directory failed.
    #[error("{step} {path}: {source}")]
    Io {
        /// The failed step, in the present tense: `open`, `rename`.
        step: &'static str,
        /// The file.
        path: String,
        /// The cause.
        source: io::Error,
    },
    /// A row that etcd could not have written. `key` is shown escaped.
    #[error("{place}: bucket {bucket}, key {key}: {what}")]
    CorruptRow {
        /// Where the row is.
        place: Place,
        /// The bucket of the row.
        bucket: Bucket,
        /// The row's key, escaped.
        key: String,
        /// The problem found.
        what: String,
    },
    /// A bucket that every etcd database has is missing.
    #[error("{file}: bucket {bucket} is missing")]
    BucketMissing {
        /// The database file.
        file: String,
        /// The bucket.
        bucket: Bucket,
    },
    /// The database is behind the raft snapshot, and the database that belongs to the snapshot is missing.
    #[error(
        "failed to find database snapshot file (snap: snapshot file doesn't exist): {file} is at index {consistent_index}, behind the raft snapshot at {snapshot_index}, and {wanted} is missing"
    )]
    SnapshotDbMissing {
        /// The database file.
        file: String,
        /// The consistent index of that file.
        consistent_index: u64,
        /// The index of the raft snapshot.
        snapshot_index: u64,
        /// Name of the missing file.
        wanted: String,
    },
    /// The database received with a raft snapshot is older than the snapshot.
    #[error(
        "{file} is at index {consistent_index}, which does not match the raft snapshot at {snapshot_index}"
    )]
    SnapshotMismatch {
        /// The database that came with the snapshot.
        file: String,
        /// The consistent index of that file.
        consistent_index: u64,
        /// The index of the raft snapshot.
        snapshot_index: u64,
    },
    /// The database is known to be damaged.
    #[error("the database is damaged: {evidence}. {advice}")]
    Damaged {
        /// The first finding.
        evidence: String,
        /// The way to use it anyway.
        advice: String,
    },
    /// The database cannot be replaced while a commit or a defragmentation runs.
    #[error("a commit or a defragmentation is running")]
    Busy,
    /// A commit failed, or the last step of a defragmentation. Applied entries are missing on disk and will not be written.
    #[error("the database accepts no further commits: {cause}")]
    Poisoned {
        /// The first failure.
        cause: String,
    },
}

impl Error {
    /// Whether another process has locked the database file.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        matches!(self, Self::Bolt(bolt::Error::Locked { .. }))
    }

    /// Whether the file is damaged. [`crate::Reader::damage`] has the finding then, if the file is open.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Bolt(bolt::Error::Corrupt { .. }) | Self::Damaged { .. })
            || matches!(self, Self::Bolt(bolt::Error::Io { step: "read", source, .. }) if vfs::is_unreadable(source))
    }

    /// Whether a [view that does not wait](crate::View::set_cached_only) needs a page from the disk. That is no failure.
    #[must_use]
    pub fn is_uncached(&self) -> bool {
        matches!(self, Self::Bolt(bolt::Error::Uncached))
    }
}

/// Wraps an error of the operating system with the step and the file.
pub(crate) fn io_error(
    step: &'static str,
    dir: &std::path::Path,
    name: &str,
) -> impl FnOnce(io::Error) -> Error {
    let path = dir.join(name).display().to_string();
    move |source| Error::Io { step, path, source }
}
