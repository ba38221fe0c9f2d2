//! Builds the index from the key bucket: at start, and for a received raft snapshot while the old store still serves requests.
//!
//! A [`Loader`] takes the rows from the pass that opens the database, in the order of the file. The index is built fastest in the order of
//! keys, so rows are gathered in batches. Each [`Batch`] is sorted, and then merged into the index.

mod batch;
/// Returns the revision of a [committed](backend::View::committed) view, without reading all rows.
///
/// # Errors
/// The database cannot be read.
pub fn stored_revision(view: &View) -> Result<i64, backend::Error> {
    let last_row = view.last_tree_row()?.map(|row| row.revision.main);
    // A compaction can remove the last row, and a restore can mark later revisions as compacted.
    let revisions = [last_row, meta::scheduled_compaction(view)?, meta::finished_compaction(view)?];
    Ok(revisions.into_iter().flatten().fold(FIRST_REVISION, i64::max))
}

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt, ops::Bound};

use backend::{
    FileScan, RowSink, View,
    schema::{Revision, RowKey, meta},
};
use bytes::Bytes;

use self::batch::{BATCH_BYTES, BATCH_BYTES_MAX, BATCH_BYTES_PER_KEY, BATCH_BYTES_PER_ROW, Batch};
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
        Loader::default().finish(view)
    }

    /// Lease and key of each existing key with a lease, in the order of keys.
    #[must_use]
    pub fn attachments(&self) -> &[(i64, Bytes)] {
        &self.attachments
    }
}

/// Checks the rows while a database is opened, without keeping them.
#[derive(Debug, Default)]
pub struct RowCheck {
    has_problem: bool,
}

impl RowSink for RowCheck {
    fn add(&mut self, _: RowKey, value: &[u8]) {
        self.has_problem |= RowView::parse(value).is_err();
    }

    fn discard(&mut self) {
        self.has_problem = true;
    }
}

impl RowCheck {
    /// Returns the result for a view of that database. After a problem, it reads all rows again to name the first wrong one.
    ///
    /// # Errors
    /// If etcd could not have written a row.
    pub fn finish(self, view: &View) -> Result<(), StorageError> {
        if self.has_problem {
            for row in view.rows(..)? {
                let (key, value) = row?;
                check_row(view, key, &value)?;
            }
        }
        Ok(())
    }
}

/// Checks a row that the caller has read from `view`.
///
/// # Errors
/// If etcd could not have written the row.
pub fn check_row(view: &View, key: RowKey, value: &[u8]) -> Result<(), StorageError> {
    let malformed = |what| StorageError::row(key.revision, what).within(view);
    RowView::parse(value).map(drop).map_err(|error| malformed(error.0))
}

/// Builds the index while a database is opened: pass it to the backend, and then [finish](Loader::finish) it with a view of that database.
pub struct Loader {
    index: KeyIndex,
    /// For each key, the newest row with a lease, unless a later one is known.
    leases: BTreeMap<Box<[u8]>, (Revision, i64)>,
    batch: Batch,
    /// Memory for the first batch.
    batch_bytes: usize,
    rows: usize,
    newest: Option<Revision>,
    /// The pass has met a problem, so [`Loader::finish`] reads all rows again, and names the first one that is wrong.
    is_discarded: bool,
    /// See [`Loader::with_scan`].
    scan: Option<FileScan>,
}

impl Default for Loader {
    fn default() -> Self {
        Self {
            index: KeyIndex::default(),
            leases: BTreeMap::new(),
            batch: Batch::default(),
            batch_bytes: BATCH_BYTES,
            rows: 0,
            newest: None,
            is_discarded: false,
            scan: None,
        }
    }
}

impl fmt::Debug for Loader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Loader").field("rows", &self.rows).finish_non_exhaustive()
    }
}

impl RowSink for Loader {
    fn add(&mut self, key: RowKey, value: &[u8]) {
        if !self.is_discarded && self.push(key, value).is_err() {
            self.discard();
        }
    }

    fn discard(&mut self) {
        *self = Self { is_discarded: true, ..Self::default() };
    }

    fn take_scan(&mut self) -> Option<FileScan> {
        self.scan.take()
    }
}

impl Loader {
    /// Adds the result of a check that has given this loader all rows, so that opening the file does not read it again. Without a result,
    /// the loader starts empty.
    #[must_use]
    pub fn with_scan(self, scan: Option<FileScan>) -> Self {
        if scan.is_some() { Self { scan, ..self } } else { Self::default() }
    }

    /// Reads the rows of the view that are newer than those it has, and completes the index. No row may have been deleted meanwhile.
    ///
    /// # Errors
    /// If etcd could not have written a row.
    pub fn finish(self, view: &View) -> Result<Loaded, StorageError> {
        let loaded = self.complete(view).map_err(|error| error.within(view));
        view.release_memory();
        loaded
    }

    fn complete(mut self, view: &View) -> Result<Loaded, StorageError> {
        let finished = meta::finished_compaction(view)?.unwrap_or(NEVER_COMPACTED);
        let scheduled = meta::scheduled_compaction(view)?.unwrap_or(NEVER_COMPACTED);
        // An unfinished compaction may have removed rows already.
        let compacted = finished.max(scheduled);
        let start = self.newest.map_or(Bound::Unbounded, Bound::Excluded);
        for row in view.rows((start, Bound::Unbounded))? {
            let (key, value) = row?;
            self.push(key, &value)?;
        }
        self.merge_batch();
        let Self { mut index, leases, newest, .. } = self;
        index.finish_restore();
        // A restored backup may have a compact revision after its last row (etcdutl's --bump-revision).
        let current = newest.map_or(0, |newest| newest.main).max(FIRST_REVISION).max(compacted);
        if current > REVISION_MAX {
            let what = "the revision is beyond any that could have been reached";
            return Err(StorageError::row(Revision::first_of(current), what));
        }
        let attachments = leases
            .into_iter()
            .filter(|(key, (revision, _))| {
                index.find(key, current).is_some_and(|found| found.modified == *revision)
            })
            .map(|(key, (_, lease))| (lease, Bytes::from(key.into_vec())))
            .collect();
        let is_compaction_unfinished = scheduled > finished;
        Ok(Loaded { index, attachments, current, compacted, is_compaction_unfinished })
    }

    fn push(&mut self, key: RowKey, value: &[u8]) -> Result<(), StorageError> {
        let pair = RowView::parse(value)
            .map_err(|malformed| StorageError::row(key.revision, malformed.0))?;
        if pair.key.len() > KEY_BYTES_MAX {
            return Err(StorageError::row(key.revision, "the key is longer than any message"));
        }
        (self.newest, self.rows) = (self.newest.max(Some(key.revision)), self.rows + 1);
        let (change, lease) = if key.is_tombstone {
            (RestoredChange::Tombstone, 0)
        } else {
            let RowView { create_revision, version, lease, .. } = pair;
            (RestoredChange::Put { create_revision, version }, lease)
        };
        self.batch.push(pair.key, RestoredRow { revision: key.revision, change }, lease);
        // Each merge copies the index. Batches grow with it, or the time would be quadratic.
        let grown = (self.index.live() * BATCH_BYTES_PER_KEY).max(self.rows * BATCH_BYTES_PER_ROW);
        if self.batch.is_full(self.batch_bytes.max(grown).min(BATCH_BYTES_MAX)) {
            self.merge_batch();
        }
        Ok(())
    }

    fn merge_batch(&mut self) {
        self.batch.sort();
        self.index.restore(self.batch.sorted().map(|(key, row, _)| (key, row)));
        if self.batch.has_leases() || !self.leases.is_empty() {
            for (key, RestoredRow { revision, .. }, lease) in self.batch.sorted() {
                match self.leases.get_mut(key) {
                    Some((known, _)) if *known >= revision => {}
                    Some(known) if lease != 0 => *known = (revision, lease),
                    Some(_) => _ = self.leases.remove(key),
                    None if lease != 0 => _ = self.leases.insert(key.into(), (revision, lease)),
                    None => {}
                }
            }
        }
        self.batch.clear();
    }
}
