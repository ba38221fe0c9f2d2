//! Errors, grouped by the reaction that they need.
//!
//! After [`Error::Locked`] and [`Error::Uncached`] the caller may try again. `Io`, `Corrupt` and `Poisoned` mean that the file can no longer
//! be trusted, and the member should stop. The exception is a commit that found no space, and left the database
//! [writable](crate::Db::is_poisoned). The others are mistakes of the caller, and leave the transaction unchanged.

use std::io;

/// A failed operation on a database.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operating system reported an error. After a failed write or sync the database accepts no more writes.
    #[error("{step} {file}: {source}")]
    Io {
        /// Path of the file.
        file: String,
        /// The failed operation, in the present tense.
        step: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// Another process (or another [`crate::Db`] in this one) holds the file lock.
    #[error("{file} is locked by another process")]
    Locked {
        /// Path of the file.
        file: String,
    },
    /// The file is damaged.
    #[error("{file}: page {page} (offset {offset}): {what}")]
    Corrupt {
        /// Path of the file.
        file: String,
        /// Number of the page.
        page: u64,
        /// Offset of the page in the file.
        offset: u64,
        /// Description of the damage.
        what: String,
    },
    /// A write to a database that was opened for reading only.
    #[error("{file} is opened read-only")]
    ReadOnly {
        /// Path of the file.
        file: String,
    },
    /// An earlier write or sync failed. The content of the disk is unknown, so the file must be opened again.
    #[error("{file}: an earlier write failed; reopen the database")]
    Poisoned {
        /// Path of the file.
        file: String,
    },
    /// A [bucket that does not wait](crate::Bucket::cached_only) needs a page from the disk. Repeat the read where it may wait.
    #[error("a page is not in the page cache")]
    Uncached,
    /// There is no bucket with this name.
    #[error("bucket not found")]
    BucketNotFound,
    /// A bucket with this name exists already.
    #[error("bucket already exists")]
    BucketExists,
    /// The key has a plain value where a bucket is needed, or the reverse.
    #[error("incompatible value")]
    IncompatibleValue,
    /// Keys and bucket names must not be empty.
    #[error("key required")]
    KeyRequired,
    /// The key is longer than [`crate::KEY_BYTES_MAX`].
    #[error("key too large")]
    KeyTooLarge,
    /// The value is longer than [`crate::VALUE_BYTES_MAX`].
    #[error("value too large")]
    ValueTooLarge,
    /// `apply_sorted` was given keys that do not strictly ascend.
    #[error("keys do not strictly ascend")]
    KeysOutOfOrder,
}

impl Error {
    /// Whether the volume had no space for the operation.
    #[must_use]
    pub fn is_volume_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if vfs::is_volume_full(source))
    }
}
