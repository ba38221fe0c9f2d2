//! Counts the keys of a range for `count_only`, and those after the limit of a page.
//!
//! The index counts quickly, except in leaves where keys were created or deleted after the revision that is read. A client that
//! lists a range in pages keeps its revision, so these leaves grow in number from page to page. But the count of a range at a past
//! revision never changes. So [`RecentCounts`] remembers it, and the next page only subtracts the keys in between.
//!
//! A missing or evicted count costs time, and never changes a result.

use std::collections::VecDeque;

use locks::{Mutex, MutexGuard};

use super::{KEYS_PER_LOCK, Source};
use crate::{KeyRange, StorageError};

/// Number of remembered counts: one for each list in progress.
const COUNTS_MAX: usize = 64;

/// A count is not remembered if the two keys of its range are longer than this together.
const RANGE_BYTES_MAX: usize = 2048;

/// A remembered count is used if it is about this many pages behind, since a client may spread its pages over all members.
const PAGES_BEHIND_MAX: usize = 8;

/// Counts at past revisions, the least recently used first. No other lock is taken while this one is held.
#[derive(Debug, Default)]
pub(super) struct RecentCounts(Mutex<VecDeque<RecentCount>>);

#[derive(Debug)]
struct RecentCount {
    incarnation: u64,
    at: i64,
    start: Box<[u8]>,
    end: Option<Box<[u8]>>,
    count: usize,
}

impl RecentCounts {
    fn lock(&self) -> MutexGuard<'_, VecDeque<RecentCount>> {
        self.0.lock()
    }

    /// Removes and returns the count with the same end and the nearest start up to `start`.
    fn take(
        &self,
        incarnation: u64,
        at: i64,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Option<RecentCount> {
        let mut counts = self.lock();
        let usable = counts.iter().enumerate().filter(|(_, known)| {
            (known.incarnation, known.at, known.end.as_deref()) == (incarnation, at, end)
                && *known.start <= *start
        });
        let (place, _) = usable.max_by_key(|(_, known)| &known.start)?;
        counts.remove(place)
    }

    fn insert(&self, count: RecentCount) {
        let mut counts = self.lock();
        if counts.len() == COUNTS_MAX {
            counts.pop_front();
        }
        counts.push_back(count);
    }
}

impl Source<'_> {
    /// Returns the number of keys of `range` that exist at `at`. `page_keys` is the number of keys that the caller has visited
    /// just before the range. The result is meaningless if the allowance is exceeded.
    pub(crate) fn count(
        &self,
        range: KeyRange<'_>,
        at: i64,
        page_keys: i64,
    ) -> Result<i64, StorageError> {
        let page_keys = usize::try_from(page_keys).unwrap_or(0);
        let count = match range {
            // Only past revisions are remembered: the writer's current one may still change.
            KeyRange::From(_) if at < self.current => {
                self.count_past(range, None, at, page_keys)?
            }
            KeyRange::Until(start, end) if at < self.current && start < end => {
                self.count_past(range, Some(end), at, page_keys)?
            }
            KeyRange::Single(_) | KeyRange::Until(..) | KeyRange::From(_) => {
                self.count_in_index(range, at, usize::MAX)?
            }
        };
        Ok(i64::try_from(count.unwrap_or(0)).expect("fewer than 2^63 keys fit in memory"))
    }

    /// Counts with the help of a remembered count, and remembers the result. Returns `None` if the allowance is exceeded.
    fn count_past(
        &self,
        range: KeyRange<'_>,
        end: Option<&[u8]>,
        at: i64,
        page_keys: usize,
    ) -> Result<Option<usize>, StorageError> {
        let (recent, incarnation, start) =
            (&self.shared.recent_counts, self.incarnation, range.start());
        let mut count = None;
        if let Some(known) = recent.take(incarnation, at, start, end) {
            let locks = 1 + page_keys.saturating_mul(PAGES_BEHIND_MAX) / KEYS_PER_LOCK;
            match self.count_in_index(KeyRange::Until(&known.start, start), at, locks)? {
                Some(between) => count = Some(known.count - between),
                // Another list may need it, or this request when it is repeated with a larger allowance.
                None => recent.insert(known),
            }
        }
        if count.is_none() && self.fits(0) {
            count = self.count_in_index(range, at, usize::MAX)?;
        }
        if let Some(count) = count
            && start.len() + end.map_or(0, <[u8]>::len) <= RANGE_BYTES_MAX
        {
            recent.insert(RecentCount {
                incarnation,
                at,
                start: start.into(),
                end: end.map(Box::from),
                count,
            });
        }
        Ok(count)
    }

    /// Counts in steps, between which the writer can take the lock. Returns `None` if that needs more than `locks` steps, or if
    /// the allowance is exceeded.
    fn count_in_index(
        &self,
        range: KeyRange<'_>,
        at: i64,
        locks: usize,
    ) -> Result<Option<usize>, StorageError> {
        let mut count = 0;
        let mut next: Option<Box<[u8]>> = None;
        for step in 0..locks {
            if step > 0 && !self.may_continue() {
                break;
            }
            let rest = next.as_deref().map_or(range, |next| range.rest_from(next));
            let part = self.content()?.index.count(rest, at, KEYS_PER_LOCK);
            count += part.count;
            next = part.rest;
            if next.is_none() {
                return Ok(Some(count));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests;
