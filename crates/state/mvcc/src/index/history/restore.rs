//! Builds a key's history from rows that arrive in any order.
//!
//! The result is that of etcd, which reads them in the order of their revisions: the oldest row gives the create revision and the version,
//! and later rows count on from there. A tombstone that follows a tombstone is ignored, but only [at the end](Entry::finish_restore),
//! because the put between them may still arrive. Until then it is a generation of its own.

use std::iter;

use backend::schema::RowKey;

use super::{Entry, Generation, History};
use crate::index::{RestoredChange, RestoredRow};

/// Rows of one key, oldest first. Most keys have one, which needs no allocation.
pub(in crate::index) struct KeyRows {
    oldest: RestoredRow,
    later: Vec<RestoredRow>,
}

impl KeyRows {
    /// Sorts the rows.
    pub(in crate::index) fn new(first: RestoredRow, mut others: Vec<RestoredRow>) -> Self {
        if others.is_empty() {
            return Self { oldest: first, later: others };
        }
        others.push(first);
        others.sort_by_key(order);
        Self { oldest: others.remove(0), later: others }
    }
}

/// The order of the rows in the database.
fn order(row: &RestoredRow) -> impl Ord + use<> {
    (row.revision, row.change == RestoredChange::Tombstone)
}

impl Entry {
    /// Creates the history of a key from its first rows.
    pub(in crate::index) fn of_rows(rows: KeyRows) -> Self {
        Self::replay(rows.oldest, rows.later.into_iter())
    }

    /// Adds rows. Unless all of them are newer than the known ones, this takes time for the whole history.
    pub(in crate::index) fn add_rows(&mut self, rows: KeyRows) {
        let oldest = rows.oldest;
        let mut new = iter::once(oldest).chain(rows.later).peekable();
        if self.last() < Some(oldest.revision) {
            return new.for_each(|row| self.append(row));
        }
        let history = std::mem::take(self.history_mut());
        let mut known = history.rows().peekable();
        let mut merged = iter::from_fn(|| match known.peek() {
            Some(old) => {
                let old = order(old);
                new.next_if(|row| order(row) < old).or_else(|| known.next())
            }
            None => new.next(),
        });
        *self = Self::replay(merged.next().unwrap_or(oldest), merged);
    }

    /// Moves the tombstones that follow a tombstone to `orphans`. Compactions of older versions may leave them; etcd logs that and continues.
    pub(in crate::index) fn finish_restore(&mut self, orphans: &mut Vec<RowKey>) {
        if let Entry::History(history) = self
            && !history.closed.is_empty()
        {
            let alone = history.closed.extract_if(1.., |generation| generation.older.is_empty());
            orphans.extend(alone.map(|generation| RowKey::tombstone(generation.last)));
        }
    }

    fn replay(oldest: RestoredRow, later: impl Iterator<Item = RestoredRow>) -> Self {
        let mut entry = match oldest.change {
            RestoredChange::Put { create_revision, version } => {
                Entry::restored(oldest.revision, create_revision, version)
            }
            RestoredChange::Tombstone => Entry::restored_tombstone(oldest.revision),
        };
        later.for_each(|row| entry.append(row));
        entry
    }

    /// Ignores a row that is not newer than the last one.
    fn append(&mut self, RestoredRow { revision, change }: RestoredRow) {
        if self.last() >= Some(revision) {
            return;
        }
        if change != RestoredChange::Tombstone {
            self.put(revision);
        } else if !self.tombstone(revision) {
            self.history_mut().closed.push(Generation::begin(revision));
        }
    }
}

impl History {
    /// Returns the rows from which [`Entry::replay`] builds this history.
    fn rows(&self) -> impl Iterator<Item = RestoredRow> {
        let closed = self.closed.iter().map(|generation| (generation, true));
        closed.chain(self.open.iter().map(|open| (open, false))).flat_map(
            |(generation, is_closed)| {
                // Only the first put's version is ever used. A generation is shorter than 2^63.
                let version = generation.version.saturating_sub(generation.older.len() as i64);
                let put = RestoredChange::Put { create_revision: generation.created, version };
                let change = if is_closed { RestoredChange::Tombstone } else { put };
                let older = generation
                    .older
                    .iter()
                    .map(move |&revision| RestoredRow { revision, change: put });
                older.chain([RestoredRow { revision: generation.last, change }])
            },
        )
    }
}
