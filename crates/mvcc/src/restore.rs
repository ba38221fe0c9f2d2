//! Builds the index from the key bucket: at start, and for a received raft snapshot while the old store still serves requests.
//!
//! Rows are ordered by revision, but the index is built fastest in the order of keys. So rows are gathered in batches. Each
//! [`Batch`] is sorted, and then merged into the index. Batches follow one another in order, so the rows of a key stay in the
//! order of their revisions.

mod batch;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use backend::{
    View,
    schema::{Revision, RowKey, meta},
};
use bytes::Bytes;

use self::batch::{BATCH_BYTES, BATCH_BYTES_MAX, BATCH_BYTES_PER_KEY, Batch};
use crate::{
    Compaction, FIRST_REVISION, StorageError, Store,
    index::{KeyIndex, RestoredChange, RestoredRow},
    row::RowView,
    shared::NEVER_COMPACTED,
};

/// Highest accepted revision. It would take 100 000 years to reach at a million writes a second, and calculations with
/// lower revisions cannot overflow.
pub const REVISION_MAX: i64 = i64::MAX / 2;

/// Longest accepted key: the limit for protobuf messages. The index counts bytes with 32 bits.
const KEY_BYTES_MAX: usize = i32::MAX as usize;

/// Result of [`Store::open`].
#[derive(Debug)]
pub struct Restored {
    /// The store.
    pub store: Store,
    /// Lease and key of each existing key with a lease, in the order of keys.
    pub attachments: Vec<(i64, Bytes)>,
    /// A compaction that was interrupted and must be run again.
    pub compaction: Option<Compaction>,
}

/// The part of the key bucket that is kept in memory, for [`Store::replace`].
#[derive(Debug)]
pub struct Loaded {
    pub(crate) index: KeyIndex,
    pub(crate) attachments: Vec<(i64, Bytes)>,
    pub(crate) current: i64,
    /// The compact revision, also of a compaction that has not finished.
    pub(crate) compacted: i64,
    pub(crate) is_compaction_unfinished: bool,
}

/// The index that was replaced by [`Store::replace`]. Dropping a large one takes long.
#[derive(Debug)]
#[must_use = "drop it where no reader waits for it"]
pub struct Replaced {
    /// A compaction that was interrupted in the new content, as in [`Restored::compaction`].
    pub compaction: Option<Compaction>,
    pub(crate) _index: KeyIndex,
}

impl Loaded {
    /// Reads every row of the view. Takes seconds for millions of them.
    ///
    /// # Errors
    /// If etcd could not have written a row.
    pub fn read(view: &View) -> Result<Self, StorageError> {
        let loaded = restore(view, BATCH_BYTES).map_err(|error| error.within(view));
        view.release_memory();
        loaded
    }

    /// Lease and key of each existing key with a lease, in the order of keys.
    #[must_use]
    pub fn attachments(&self) -> &[(i64, Bytes)] {
        &self.attachments
    }
}

/// Checks that every row of the key bucket can be read, and discards the rows.
///
/// # Errors
/// Those of [`Loaded::read`].
pub fn check_rows(view: &View) -> Result<(), StorageError> {
    for row in view.rows(..)? {
        let (key, value) = row?;
        check_row(view, key, &value)?;
    }
    Ok(())
}

/// Like [`check_rows`], for a row that the caller has read from `view`.
///
/// # Errors
/// If etcd could not have written the row.
pub fn check_row(view: &View, key: RowKey, value: &[u8]) -> Result<(), StorageError> {
    let malformed = |what| StorageError::row(key.revision, what).within(view);
    RowView::parse(value).map(drop).map_err(|error| malformed(error.0))
}

/// `batch_bytes` is the memory for the first batch.
fn restore(view: &View, batch_bytes: usize) -> Result<Loaded, StorageError> {
    let finished = meta::finished_compaction(view)?.unwrap_or(NEVER_COMPACTED);
    let scheduled = meta::scheduled_compaction(view)?.unwrap_or(NEVER_COMPACTED);
    // An unfinished compaction may have removed rows already.
    let compacted = finished.max(scheduled);
    let mut builder = IndexBuilder::default();
    let mut current = FIRST_REVISION;
    for row in view.rows(..)? {
        let (key, value) = row?;
        let pair = RowView::parse(&value)
            .map_err(|malformed| StorageError::row(key.revision, malformed.0))?;
        if pair.key.len() > KEY_BYTES_MAX {
            return Err(StorageError::row(key.revision, "the key is longer than any message"));
        }
        current = key.revision.main.max(current);
        let (change, lease) = if key.is_tombstone {
            (RestoredChange::Tombstone, 0)
        } else {
            let RowView { create_revision, version, lease, .. } = pair;
            (RestoredChange::Put { create_revision, version }, lease)
        };
        builder.batch.push(pair.key, RestoredRow { revision: key.revision, change }, lease);
        // Each merge copies the index. Batches grow with it, or the time would be quadratic.
        if builder.batch.is_full(
            batch_bytes.max(builder.index.live() * BATCH_BYTES_PER_KEY).min(BATCH_BYTES_MAX),
        ) {
            builder.merge_batch();
        }
    }
    builder.merge_batch();
    // A restored backup may have a compact revision after its last row (etcdutl's --bump-revision).
    current = current.max(compacted);
    if current > REVISION_MAX {
        let what = "the revision is beyond any that could have been reached";
        return Err(StorageError::row(Revision::first_of(current), what));
    }
    let attachments = builder
        .leases
        .into_iter()
        .map(|(key, lease)| (lease, Bytes::from(key.into_vec())))
        .collect();
    let is_compaction_unfinished = scheduled > finished;
    Ok(Loaded { index: builder.index, attachments, current, compacted, is_compaction_unfinished })
}

#[derive(Default)]
struct IndexBuilder {
    index: KeyIndex,
    leases: BTreeMap<Box<[u8]>, i64>,
    batch: Batch,
}

impl IndexBuilder {
    fn merge_batch(&mut self) {
        self.batch.sort();
        self.index.restore(self.batch.sorted().map(|(key, row, _)| (key, row)));
        if self.batch.has_leases() || !self.leases.is_empty() {
            for (key, _, lease) in self.batch.sorted() {
                if lease != 0 {
                    self.leases.insert(key.into(), lease);
                } else {
                    self.leases.remove(key);
                }
            }
        }
        self.batch.clear();
    }
}
