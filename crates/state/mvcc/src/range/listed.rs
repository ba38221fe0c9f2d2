//! The rows of a range that is sent in pages, for the case that a compaction overtakes it.
//!
//! Pages are normally read through the index, which forgets compacted revisions. A [`ListedRange`] notes the revisions of all rows
//! beforehand, a few bytes each, without reading the rows. [`super::retained`] keeps the rows.

use std::sync::Arc;

use super::chunks::{Position, RevisionList};
use super::retained::{Retention, Slot};
use super::{KeyValues, RangePlan, parse, without_value};
use crate::row::RowView;
use crate::shared::{Rows, Source};
use crate::{EncodedRange, Error, KeyRange, Reader};

/// The rows that a range request has selected.
#[derive(Debug)]
pub struct ListedRange {
    reader: Reader,
    slot: Arc<Slot>,
    plan: RangePlan,
    /// The revision that was read, and the store's revision at that time.
    at: i64,
    current: i64,
    /// Keys in the range, regardless of the limit.
    count: i64,
    list: RevisionList,
    /// The number of rows that earlier pages have passed, and the position behind them.
    next: (usize, Position),
}

impl ListedRange {
    /// The result is incomplete if the allowance of `source` is exceeded.
    pub(crate) fn read(
        reader: &Reader,
        source: &Source<'_>,
        plan: RangePlan,
        range: KeyRange<'_>,
    ) -> Result<Self, Error> {
        let mut list = RevisionList::default();
        let (count, _) = plan.select(source, range, source.at, &mut |run| {
            if source.fits(list.len_bytes()) {
                run.iter().for_each(|found| list.push(found.modified));
            }
            Ok(())
        })?;
        let slot = reader.shared().retained.register(source)?;
        let (at, current, next) = (source.at, source.current, (0, Position::default()));
        Ok(Self { reader: reader.clone(), slot, plan, at, current, count, list, next })
    }

    /// Returns the store's revision at the time of listing.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.current
    }

    /// Returns the number of keys in the range, regardless of the limit.
    #[must_use]
    pub fn count(&self) -> i64 {
        self.count
    }

    /// Returns the memory of the list.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.list.len_bytes()
    }

    /// Returns the handle that limits how long this range may keep compacted rows.
    #[must_use]
    pub fn retention(&self) -> Retention {
        Retention::of(&self.slot)
    }

    /// Returns the page after the first `skipped` pairs, a number that must not decrease. The page ends with the pair at which it
    /// reaches `bytes`.
    ///
    /// # Errors
    /// [`RequestError::Compacted`](crate::RequestError::Compacted) if the rows are no longer kept, or a row cannot be read.
    pub fn page(&mut self, skipped: usize, bytes: usize) -> Result<EncodedRange, Error> {
        let Self { list, plan, .. } = self;
        let (mut passed, mut next) = self.next;
        while passed < skipped && !list.is_end(next) {
            (passed, next) = (passed + 1, list.get(next).1);
        }
        let mut kvs = KeyValues::with_capacity(0);
        self.slot.read(&self.reader, self.at, |view| {
            let mut rows = Rows::new(view)?;
            while !list.is_end(next) && (kvs.is_empty() || kvs.encoded().len() < bytes) {
                let (revision, after) = list.get(next);
                let row = rows.row(revision)?;
                if plan.keys_only {
                    let pair = parse(&row, revision, view)?;
                    // The index does not know leases.
                    let lease = if plan.from_index { 0 } else { pair.lease };
                    kvs.push_row(&without_value(RowView { lease, ..pair }));
                } else {
                    kvs.push_row(&row);
                }
                (passed, next) = (passed + 1, after);
            }
            Ok(kvs.encoded().len())
        })?;
        self.next = (passed, next);
        let more = i64::try_from(passed).is_ok_and(|passed| passed < self.count);
        Ok(EncodedRange { revision: self.current, count: self.count, more, kvs })
    }
}
