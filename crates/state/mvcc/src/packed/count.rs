//! Counts the keys of a range at a revision, without visiting most of them.
//!
//! Each run knows how many of its values are live now, and the revision from which that number holds. A count at that revision or
//! a later one takes the number. So it only looks into the runs at the two ends of the range, and into those in which a key was
//! created or deleted after its revision. Updates of existing keys and writes outside the range cost it nothing.

use super::{PackedMap, Run};

/// Number of tallies that are read in the time of visiting one key.
const TALLIES_PER_KEY: usize = 4;

/// Summary of a value, or of all values below a run.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tally {
    /// Number of values that are live now.
    pub(crate) live: usize,
    /// No value was created or deleted after this revision. It may be higher than necessary.
    pub(crate) stable_from: i64,
}

impl Tally {
    pub(super) fn of<T: Tallied>(values: &[T]) -> Self {
        let mut sum = Tally::default();
        for value in values {
            sum.add(value.tally());
        }
        sum
    }

    pub(super) fn add(&mut self, part: Tally) {
        self.live += part.live;
        self.stable_from = self.stable_from.max(part.stable_from);
    }

    pub(super) fn subtract(&mut self, part: Tally) {
        self.live -= part.live;
    }
}

/// A value of a [`PackedMap`].
pub(crate) trait Tallied {
    /// Returns the summary of this value. Called twice for each change, so it must be cheap.
    fn tally(&self) -> Tally;
}

impl<T> Tallied for Run<T> {
    fn tally(&self) -> Tally {
        self.tally
    }
}

impl<T> Tallied for Box<Run<T>> {
    fn tally(&self) -> Tally {
        self.tally
    }
}

/// Result of [`PackedMap::count`].
#[derive(Debug)]
pub(crate) struct PartialCount {
    pub(crate) count: usize,
    /// The key from which the range is still to be counted; `None` if the count is complete.
    pub(crate) rest: Option<Box<[u8]>>,
}

impl<T: Tallied> PackedMap<T> {
    /// Returns the number of values that are live now.
    pub(crate) fn live(&self) -> usize {
        self.root.tally.live
    }

    /// Counts the values from `start` to before `end` that were live at revision `at`, as `was_live` tells for a single value.
    /// Stops after about the work of visiting `keys_max` keys, but not within the first leaf.
    pub(crate) fn count(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        at: i64,
        keys_max: usize,
        was_live: impl Fn(&T) -> bool,
    ) -> PartialCount {
        if end.is_some_and(|end| end <= start) {
            return PartialCount { count: 0, rest: None };
        }
        let (first, first_key) = self.locate(start);
        let (last, end_key) = end.map_or(((self.root.len(), 0), 0), |end| self.locate(end));
        let (mut count, mut work) = (0, 0);
        for (branch_place, branch) in
            self.root.values.iter().enumerate().take(last.0 + 1).skip(first.0)
        {
            let is_inside = first.0 < branch_place && branch_place < last.0;
            let has_time = work / TALLIES_PER_KEY < keys_max;
            if is_inside && has_time && branch.tally.stable_from <= at {
                record_visits(1);
                count += branch.tally.live;
                work += 1;
                continue;
            }
            let skipped = if branch_place == first.0 { first.1 } else { 0 };
            for (leaf_place, leaf) in branch.values.iter().enumerate().skip(skipped) {
                let here = (branch_place, leaf_place);
                if here > last {
                    break;
                }
                if here > first && work / TALLIES_PER_KEY >= keys_max {
                    return PartialCount { count, rest: Some(leaf.key(0).into()) };
                }
                let from = if here == first { first_key } else { 0 };
                let values = &leaf.values[from..if here == last { end_key } else { leaf.len() }];
                if values.len() == leaf.len() && leaf.tally.stable_from <= at {
                    record_visits(1);
                    count += leaf.tally.live;
                    work += 1;
                } else {
                    record_visits(values.len());
                    count += values.iter().filter(|value| was_live(value)).count();
                    work += values.len() * TALLIES_PER_KEY;
                }
            }
        }
        PartialCount { count, rest: None }
    }

    /// Returns the positions of the branch and the leaf that cover a key, and the number of lower keys in that leaf.
    fn locate(&self, key: &[u8]) -> ((usize, usize), usize) {
        let branch_place = self.root.owner(key);
        let branch = &self.root.values[branch_place];
        let leaf_place = branch.owner(key);
        let place = branch.values[leaf_place].search(key).unwrap_or_else(|place| place);
        ((branch_place, leaf_place), place)
    }
}

#[cfg(test)]
thread_local! {
    /// Number of values and tallies that this thread has read in scans and counts.
    pub(crate) static VISITS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[cfg(test)]
pub(super) fn record_visits(visits: usize) {
    VISITS.set(VISITS.get() + visits);
}

#[cfg(not(test))]
pub(super) fn record_visits(_: usize) {}
