//! A pass over all rows up to one revision, in steps that hold nothing between them.

use std::ops::Bound;

use backend::schema::Revision;

use crate::row::RowView;
use crate::shared::Content;
use crate::{Error, Reader, RequestError, StorageError};

/// The position of a scan.
#[derive(Debug, Clone)]
pub struct RowScan {
    revision: i64,
    incarnation: u64,
    start: Bound<Revision>,
}

/// A row that a scan has found.
#[derive(Debug, Clone, Copy)]
pub struct ScannedRow<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Size of the value.
    pub value_bytes: usize,
    /// Whether it is the key's value at the revision of the scan. Otherwise it is an older value or a tombstone.
    pub is_live: bool,
}

impl RowScan {
    /// Begins a scan at the current revision.
    #[must_use]
    pub fn new(store: &Reader) -> Self {
        let content = store.shared().content();
        Self {
            revision: store.current_revision(),
            incarnation: content.incarnation,
            start: Bound::Unbounded,
        }
    }

    /// Returns the revision of the scan.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Visits up to `rows_max` rows. Returns true at the end.
    ///
    /// # Errors
    /// [`RequestError::Compacted`] if a compaction has passed the revision, or a snapshot has replaced the store. Or a row is damaged.
    pub fn step(
        &mut self,
        store: &Reader,
        rows_max: usize,
        mut visit: impl FnMut(ScannedRow<'_>),
    ) -> Result<bool, Error> {
        let shared = store.shared();
        let view = shared.backend.view();
        // After the view is taken, so that it has all live rows.
        self.check(store, &shared.content())?;
        let end = Bound::Excluded(Revision::first_of(self.revision.saturating_add(1)));
        for (number, row) in view.rows((self.start, end))?.enumerate() {
            if number == rows_max {
                return Ok(false);
            }
            let (place, encoded) = row?;
            let row = RowView::parse(&encoded)
                .map_err(|malformed| StorageError::row(place.revision, malformed.0))?;
            let content = shared.content();
            self.check(store, &content)?;
            let found = content.index.find(row.key, self.revision);
            drop(content);
            let is_live = found.is_some_and(|found| found.modified == place.revision);
            visit(ScannedRow { key: row.key, value_bytes: row.value.len(), is_live });
            self.start = Bound::Excluded(place.revision);
        }
        view.release_memory();
        Ok(true)
    }

    fn check(&self, store: &Reader, content: &Content) -> Result<(), RequestError> {
        if content.incarnation == self.incarnation
            && content.index.incomplete_below() <= self.revision
        {
            return Ok(());
        }
        Err(RequestError::Compacted {
            requested: self.revision,
            compacted: store.compact_revision(),
        })
    }
}
