//! The keys that a list of operations puts and deletes, for the duplicate check.
//!
//! Whenever two sets are compared or merged, only the smaller one is visited. So checking n operations takes O(n log² n)
//! comparisons, however they are nested.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Bound,
};

use crate::KeyRange;

/// The end of a range: a key, and whether the range includes it. Ends compare like the sets of keys before them.
type End<'a> = (&'a [u8], bool);

#[derive(Default)]
pub(super) struct ChangedKeys<'a> {
    puts: BTreeSet<&'a [u8]>,
    /// Disjoint ranges, by their first key.
    deletes: BTreeMap<&'a [u8], End<'a>>,
}

impl<'a> ChangedKeys<'a> {
    /// Adds a put. Returns false if its key is already put or deleted.
    pub(super) fn put(&mut self, key: &'a [u8]) -> bool {
        !self.is_deleted(key) && self.puts.insert(key)
    }

    /// Adds a delete. As in etcd, one without an end is ignored.
    pub(super) fn delete(&mut self, range: KeyRange<'a>) {
        match range {
            KeyRange::Single(key) => self.add_range(key, (key, true)),
            KeyRange::Until(start, end) if start < end => self.add_range(start, (end, false)),
            KeyRange::Until(..) | KeyRange::From(_) => {}
        }
    }

    /// Whether `later` puts a key that is put or deleted here.
    pub(super) fn conflicts_with_puts_of(&self, later: &Self) -> bool {
        let (fewer, more) = if self.puts.len() < later.puts.len() {
            (&self.puts, &later.puts)
        } else {
            (&later.puts, &self.puts)
        };
        if fewer.iter().any(|key| more.contains(key)) {
            return true;
        }
        if later.puts.len() <= self.deletes.len() {
            return later.puts.iter().any(|key| self.is_deleted(key));
        }
        self.deletes.iter().any(|(start, end)| {
            let mut from_start = later.puts.range::<&[u8], _>(start..);
            from_start.next().is_some_and(|key| (*key, false) < *end)
        })
    }

    /// Adds all changes of `other`, without a check.
    pub(super) fn merge(&mut self, mut other: Self) {
        if self.puts.len() < other.puts.len() {
            mem::swap(&mut self.puts, &mut other.puts);
        }
        self.puts.extend(other.puts);
        if self.deletes.len() < other.deletes.len() {
            mem::swap(&mut self.deletes, &mut other.deletes);
        }
        for (start, end) in other.deletes {
            self.add_range(start, end);
        }
    }

    fn is_deleted(&self, key: &'a [u8]) -> bool {
        self.range_at(key).is_some()
    }

    /// Returns the deleted range that contains a key.
    fn range_at(&self, key: &'a [u8]) -> Option<(&'a [u8], End<'a>)> {
        let (start, end) = self.deletes.range::<&[u8], _>(..=key).next_back()?;
        ((key, false) < *end).then_some((*start, *end))
    }

    /// Adds a range that is not empty, and merges it with those that it overlaps.
    fn add_range(&mut self, start: &'a [u8], end: End<'a>) {
        let (start, known_end) = self.range_at(start).unwrap_or((start, end));
        let mut end = end.max(known_end);
        let after_start = (Bound::Excluded(start), Bound::Unbounded);
        while let Some((&next, &next_end)) = self.deletes.range::<&[u8], _>(after_start).next()
            && (next, false) < end
        {
            self.deletes.remove(next);
            end = end.max(next_end);
        }
        self.deletes.insert(start, end);
    }
}
