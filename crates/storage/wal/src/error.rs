//! Errors of the log and the snapshot files.

use std::io;

/// Every error stops the member, except [`Error::Locked`]: there another process already uses this directory.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operating system reported an error.
    #[error("{file}: {action}: {source}")]
    Io {
        /// The file or directory.
        file: String,
        /// The failed operation.
        action: &'static str,
        /// Whether it was a read.
        is_read: bool,
        /// The system's error.
        source: io::Error,
    },
    /// The file is damaged, in a way that a crash cannot cause. `what` begins with etcd's own text if etcd has one.
    #[error("{file}: at offset {offset}: {what}")]
    Corrupt {
        /// The file.
        file: String,
        /// Offset of the record in the file.
        offset: u64,
        /// Description of the damage.
        what: String,
    },
    /// Another process has locked the segment.
    #[error("{file}: fileutil: file already locked")]
    Locked {
        /// The segment.
        file: String,
    },
    /// No segment can contain the index, or a segment is missing in the sequence.
    #[error("{dir}: wal: file not found: {what}")]
    NotFound {
        /// The log's directory.
        dir: String,
        /// Description of the missing segment.
        what: String,
    },
    /// The log has a snapshot with this index, but with another term.
    #[error(
        "{file}: at offset {offset}: wal: snapshot mismatch: index {index} has term {found}, not {wanted}"
    )]
    SnapshotMismatch {
        /// The file.
        file: String,
        /// Offset of the record in the file.
        offset: u64,
        /// Index of the snapshot.
        index: u64,
        /// Term in the log.
        found: u64,
        /// The requested term.
        wanted: u64,
    },
    /// The log exists already.
    #[error("{dir}: already exists")]
    Exists {
        /// The directory.
        dir: String,
    },
    /// An earlier write or sync failed, so the log accepts nothing more.
    #[error("{file}: an earlier write or sync failed; what is on disk is unknown")]
    Failed {
        /// The segment.
        file: String,
    },
}

impl Error {
    /// Returns the file or directory.
    #[must_use]
    pub fn path(&self) -> &str {
        match self {
            Self::Io { file, .. }
            | Self::Corrupt { file, .. }
            | Self::Locked { file }
            | Self::SnapshotMismatch { file, .. }
            | Self::Failed { file } => file,
            Self::NotFound { dir, .. } | Self::Exists { dir } => dir,
        }
    }

    /// Whether the volume had no space for the operation.
    #[must_use]
    pub fn is_volume_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if vfs::is_volume_full(source))
    }

    /// Whether data is wrong, missing or unreadable. Permissions, locks and failed writes are no evidence of that.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Corrupt { .. } | Self::NotFound { .. } | Self::SnapshotMismatch { .. } => true,
            Self::Io { is_read, source, .. } => *is_read && vfs::is_unreadable(source),
            Self::Locked { .. } | Self::Exists { .. } | Self::Failed { .. } => false,
        }
    }

    /// Attaches the file and the step to an error of the operating system.
    pub fn io(file: impl ToString, action: &'static str) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io { file: file.to_string(), action, is_read: false, source }
    }

    /// Like [`Error::io`], for a read.
    pub fn read(file: impl ToString, action: &'static str) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io { file: file.to_string(), action, is_read: true, source }
    }
}
