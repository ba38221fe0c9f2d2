//! Key index: which revisions wrote each key.
//!
//! Answers "what was key k at revision r" without touching disk. Rebuilt from the `key` bucket at start.
//!
//! Keys are stored in a [`PackedMap`]. A key takes its own bytes and about 25 more, until it is changed again. Keys are
//! copied, so they keep no network buffers alive.
//!
//! One thread writes, and readers share the lock that the caller holds around the index. Readers ignore entries newer than
//! the requested revision, so they can run while a transaction is in progress. But [`KeyIndex::compact_leaves`] removes
//! history: below [`KeyIndex::incomplete_below`] answers are incomplete, and readers check this while they hold the lock.

mod history;

use std::ops::ControlFlow;

use backend::schema::{Revision, RowKey};

use self::history::{Entry, KeyRows};
use crate::{
    KeyRange,
    packed::{PackedMap, PartialCount},
};

pub(crate) use self::history::{Found, KeptRow};

/// Maximum number of keys visited under one lock: about 0.1 ms, which a put may have to wait.
pub(crate) const KEYS_PER_LOCK: usize = 2048;

/// The part of a row that the index needs besides its key, see [`KeyIndex::restore`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RestoredRow {
    pub(crate) revision: Revision,
    pub(crate) change: RestoredChange,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestoredChange {
    Put { create_revision: i64, version: i64 },
    Tombstone,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex {
    keys: PackedMap<Entry>,
    /// Compaction may have removed history below this revision.
    incomplete_below: i64,
    /// Rows that belong to no history, until a compaction takes them. See [`Entry::finish_restore`].
    orphans: Vec<RowKey>,
}

impl KeyIndex {
    /// Returns the number of existing keys.
    pub(crate) fn live(&self) -> usize {
        self.keys.live()
    }

    /// Returns the number of keys, including deleted ones that compaction has not removed yet.
    #[cfg(test)]
    fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns all keys with their histories as text, for comparing two indexes.
    #[cfg(test)]
    pub(crate) fn histories(&self) -> Vec<(Vec<u8>, String)> {
        let mut histories = Vec::new();
        let _ = self.visit_entries(KeyRange::From(&[]), &mut |key, entry| {
            histories.push((key.to_vec(), format!("{entry:?}")));
            ControlFlow::Continue(())
        });
        histories
    }

    /// Returns the revision below which answers may be incomplete.
    pub(crate) fn incomplete_below(&self) -> i64 {
        self.incomplete_below
    }

    /// Finds a key at main revision `at`.
    pub(crate) fn find(&self, key: &[u8], at: i64) -> Option<Found> {
        self.keys.get(key)?.find(at)
    }

    /// Visits the keys of `range` that exist at main revision `at`, in order, until `visit` breaks or [`KEYS_PER_LOCK`] keys were looked
    /// at. Deleted keys count too. Returns where the rest of the range begins, if there may be any.
    pub(crate) fn visit(
        &self,
        range: KeyRange<'_>,
        at: i64,
        visit: &mut dyn FnMut(&[u8], Found) -> ControlFlow<()>,
    ) -> Option<Vec<u8>> {
        if let KeyRange::Single(key) = range {
            let _ = visit(key, self.find(key, at)?);
            return None;
        }
        self.visit_some_entries(range, &mut |key, entry| match entry.find(at) {
            Some(found) => visit(key, found),
            None => ControlFlow::Continue(()),
        })
    }

    /// Returns all keys of `range` that exist at main revision `at`.
    #[cfg(test)]
    pub(crate) fn all(&self, range: KeyRange<'_>, at: i64) -> Vec<(Vec<u8>, Found)> {
        let (mut all, mut next) = (Vec::new(), None::<Vec<u8>>);
        loop {
            let rest = next.as_deref().map_or(range, |next| range.rest_from(next));
            next = self.visit(rest, at, &mut |key, found| {
                all.push((key.to_vec(), found));
                ControlFlow::Continue(())
            });
            if next.is_none() {
                return all;
            }
        }
    }

    /// Counts the keys of `range` that exist at main revision `at`. Stops after about the work of visiting `keys_max` keys.
    pub(crate) fn count(&self, range: KeyRange<'_>, at: i64, keys_max: usize) -> PartialCount {
        let end = match range {
            KeyRange::Single(key) => {
                return PartialCount {
                    count: usize::from(self.find(key, at).is_some()),
                    rest: None,
                };
            }
            KeyRange::Until(_, end) => Some(end),
            KeyRange::From(_) => None,
        };
        self.keys.count(range.start(), end, at, keys_max, |entry| entry.find(at).is_some())
    }

    /// Looks for a row that a compaction at `at` would keep, in up to [`KEYS_PER_LOCK`] keys from `start` on. Breaks with whether the index
    /// has one, or continues with the next start.
    ///
    /// `with_tombstones` distinguishes two cases in etcd: a compaction keeps the tombstone at its own revision, HashKV
    /// does not. Stops at the first row found, which is nearly always that of the first key.
    pub(crate) fn keeps_any(
        &self,
        start: &[u8],
        at: i64,
        with_tombstones: bool,
    ) -> ControlFlow<bool, Vec<u8>> {
        let mut is_kept = false;
        let next = self.visit_some_entries(KeyRange::From(start), &mut |_, entry| {
            is_kept = entry.kept_at(at).is_some_and(|kept| with_tombstones || !kept.is_tombstone);
            if is_kept { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        match next {
            Some(next) if !is_kept => ControlFlow::Continue(next),
            Some(_) | None => ControlFlow::Break(is_kept),
        }
    }

    /// Returns the rows that a compaction at `at` keeps, without tombstones, in order.
    pub(crate) fn live_revisions(&self, at: i64) -> Vec<Revision> {
        let mut revisions = Vec::new();
        let _ = self.visit_entries(KeyRange::From(&[]), &mut |_, entry| {
            revisions.extend(
                entry.kept_at(at).filter(|kept| !kept.is_tombstone).map(|kept| kept.revision),
            );
            ControlFlow::Continue(())
        });
        revisions.sort_unstable();
        revisions
    }

    /// Returns the row of `key` that a compaction at `at` keeps, which may be a tombstone at `at`.
    pub(crate) fn kept_at(&self, key: &[u8], at: i64) -> Option<KeptRow> {
        self.keys.get(key)?.kept_at(at)
    }

    /// Whether a compaction at `at` keeps the row `revision` of `key`.
    #[cfg(test)]
    fn keeps(&self, key: &[u8], revision: Revision, at: i64) -> bool {
        self.keys.get(key).is_some_and(|entry| entry.keeps(revision, at))
    }

    /// Records a put. Returns the create revision and the new version of the key.
    pub(crate) fn put(&mut self, key: &[u8], revision: Revision) -> Found {
        self.keys.update_or_insert(
            key,
            |entry| entry.put(revision),
            || {
                (
                    Entry::created(revision),
                    Found { modified: revision, created: revision.main, version: 1 },
                )
            },
        )
    }

    /// Records a deletion. Returns whether the key existed.
    pub(crate) fn tombstone(&mut self, key: &[u8], revision: Revision) -> bool {
        self.keys.update(key, |entry| entry.tombstone(revision)).unwrap_or(false)
    }

    /// Adds rows that were read from disk, in ascending order of their keys. The rows of a key may come in any order, and in several
    /// calls. Call [`KeyIndex::finish_restore`] after the last one.
    pub(crate) fn restore<'k>(&mut self, rows: impl Iterator<Item = (&'k [u8], RestoredRow)>) {
        let mut rows = rows.peekable();
        let keys = std::iter::from_fn(|| {
            let (key, first) = rows.next()?;
            let others = std::iter::from_fn(|| rows.next_if(|(next, _)| *next == key));
            Some((key, KeyRows::new(first, others.map(|(_, row)| row).collect())))
        });
        self.keys.merge(keys, Entry::add_rows, Entry::of_rows);
    }

    /// See [`Entry::finish_restore`].
    pub(crate) fn finish_restore(&mut self) {
        let mut finish = |entry: &mut Entry| {
            entry.finish_restore(&mut self.orphans);
            true
        };
        let mut cursor: Option<Box<[u8]>> = Some(Box::default());
        while let Some(key) = cursor {
            cursor = self.keys.retain_in_leaf(&key, &mut finish);
        }
    }

    /// Announces a compaction at `at`: from now on, answers below it are incomplete. Returns the orphaned rows up to `at`.
    pub(crate) fn begin_compaction(&mut self, at: i64) -> Vec<RowKey> {
        self.incomplete_below = self.incomplete_below.max(at);
        self.orphans.extract_if(.., |row| row.revision.main <= at).collect()
    }

    /// Removes history for a compaction at `at`, in `leaves` leaves from `cursor` on, and adds its rows to `obsolete`. Returns whether
    /// there are more leaves.
    pub(crate) fn compact_leaves(
        &mut self,
        cursor: &mut Box<[u8]>,
        leaves: usize,
        at: i64,
        obsolete: &mut Vec<RowKey>,
    ) -> bool {
        for _ in 0..leaves {
            match self.keys.retain_in_leaf(cursor, |entry| entry.compact(at, obsolete)) {
                Some(next) => *cursor = next,
                None => return false,
            }
        }
        true
    }

    /// Visits up to [`KEYS_PER_LOCK`] keys of a range, until `visit` breaks. Returns where the rest begins, if there may be any.
    fn visit_some_entries(
        &self,
        range: KeyRange<'_>,
        visit: &mut dyn FnMut(&[u8], &Entry) -> ControlFlow<()>,
    ) -> Option<Vec<u8>> {
        let (mut seen, mut next) = (0, None);
        let _ = self.visit_entries(range, &mut |key, entry| {
            seen += 1;
            if visit(key, entry).is_continue() && seen < KEYS_PER_LOCK {
                return ControlFlow::Continue(());
            }
            // The next possible key.
            next = Some([key, &[0]].concat());
            ControlFlow::Break(())
        });
        next
    }

    /// Visits all keys of a range, including their whole history.
    fn visit_entries(
        &self,
        range: KeyRange<'_>,
        visit: &mut dyn FnMut(&[u8], &Entry) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        if range.is_empty() {
            return ControlFlow::Continue(());
        }
        match range {
            KeyRange::From(start) => self.keys.visit_from(start, visit),
            KeyRange::Single(_) | KeyRange::Until(..) => {
                // Distinguishes the end of the range from a break by the caller.
                let mut is_over = false;
                let flow = self.keys.visit_from(range.start(), &mut |key, entry| {
                    if range.contains(key) {
                        return visit(key, entry);
                    }
                    is_over = true;
                    ControlFlow::Break(())
                });
                if is_over { ControlFlow::Continue(()) } else { flow }
            }
        }
    }
}

#[cfg(test)]
mod tests;
