//! Errors of the store, separated by what happens next: answer the client, or stop the member.

use backend::{
    Place, View,
    schema::{Bucket, Revision, RowKey},
};

use crate::check::CheckError;

/// Error of an operation of the store.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request is refused. All members refuse it alike, and nothing was written.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// This member's data cannot be read. The member must stop.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Error {
    /// Whether a [reader that does not wait](crate::Reader::cached_only) needs a page from the disk. That is no failure.
    #[must_use]
    pub fn is_uncached(&self) -> bool {
        matches!(self, Self::Storage(StorageError::Backend(error)) if error.is_uncached())
    }
}

/// Reasons for refusing a request. Nothing was written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The revision is below the compact revision or, for a compaction, equal to it.
    #[error("revision {requested} has been compacted, history starts at {compacted}")]
    Compacted {
        /// The requested revision.
        requested: i64,
        /// The compact revision; -1 before the first compaction.
        compacted: i64,
    },
    /// The revision does not exist yet.
    #[error("revision {requested} is a future revision, the store is at {current}")]
    FutureRevision {
        /// The requested revision.
        requested: i64,
        /// The revision of the store.
        current: i64,
    },
    /// `ignore_value` or `ignore_lease` on a key that does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// The put refers to a lease that does not exist.
    #[error("lease {lease:x} not found")]
    LeaseNotFound {
        /// Id of the lease.
        lease: i64,
    },
    /// The request is malformed. [`crate::check`] should have refused it before it was proposed.
    #[error(transparent)]
    Malformed(#[from] CheckError),
}

/// Reasons why this member's data cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The backend failed.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// A row of the key bucket is missing or damaged.
    #[error("{}key bucket, row {main}_{sub}: {what}", prefix(place.as_deref()))]
    Row {
        /// Location of the row, or where it should be; `None` if unknown.
        place: Option<Box<Place>>,
        /// Main revision of the row.
        main: i64,
        /// Sub revision of the row.
        sub: i64,
        /// The problem found.
        what: &'static str,
    },
    /// The whole content was replaced while a request was being answered. Readers start over by themselves.
    #[error("the store was replaced by a snapshot")]
    Replaced,
}

impl StorageError {
    /// Returns whether the database file is damaged. See [`backend::Error::is_damage`].
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Backend(error) if error.is_damage())
    }

    /// Creates an error about a row. The caller adds the row's location with [`StorageError::within`].
    pub(crate) fn row(revision: Revision, what: &'static str) -> Self {
        StorageError::Row { place: None, main: revision.main, sub: revision.sub, what }
    }

    /// Adds file and page to an error about a row that was read in `view`.
    pub(crate) fn within(mut self, view: &View) -> Self {
        if let StorageError::Row { place: place @ None, main, sub, .. } = &mut self {
            let key = RowKey::put(Revision::new(*main, *sub)).encode();
            *place = Some(Box::new(view.place_of(Bucket::Key, key.as_ref())));
        }
        self
    }
}

fn prefix(place: Option<&Place>) -> String {
    place.map_or(String::new(), |place| format!("{place}: "))
}

impl From<backend::Error> for Error {
    fn from(error: backend::Error) -> Self {
        Error::Storage(StorageError::Backend(error))
    }
}
