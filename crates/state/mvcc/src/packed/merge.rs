//! Adds many keys at once, in ascending order.
//!
//! The old map and the new keys are two sorted lists, which are merged into a new map. So no key is searched from the root, and
//! the new leaves are full. Leaves and branches without new keys are moved as they are, if that leaves no small ones before them.

use std::vec;

use super::{
    BRANCH_LEAVES, Branch, LEAF_KEYS, Leaf, PackedMap, RUN_BYTES, Run, Tallied, separator,
};

impl<T: Tallied> PackedMap<T> {
    /// Applies changes, which must be in ascending order of their keys. Those of equal keys are applied one after the other.
    ///
    /// The memory for the old leaves is freed on the way.
    pub(crate) fn merge<'k, C>(
        &mut self,
        changes: impl Iterator<Item = (&'k [u8], C)>,
        mut update: impl FnMut(&mut T, C),
        mut insert: impl FnMut(C) -> T,
    ) {
        let mut old = Source::new(std::mem::take(self));
        let mut new = Builder::new();
        for (key, change) in changes {
            // The last key of the new map is this one if it has been changed before, or if it was just moved.
            if new.last_mut(key).is_none() && !old.move_until(Some(key), &mut new) {
                new.push(key, insert(change));
                continue;
            }
            match new.last_mut(key) {
                Some(value) => update(value, change),
                None => new.push(key, insert(change)),
            }
        }
        old.move_until(None, &mut new);
        *self = new.finish();
    }
}

/// The rest of the old map.
struct Source<T> {
    branches: vec::IntoIter<Box<Branch<T>>>,
    leaves: vec::IntoIter<Leaf<T>>,
    leaf: SourceLeaf<T>,
}

/// The rest of a leaf.
struct SourceLeaf<T> {
    bytes: Vec<u8>,
    /// End of each key of the leaf, also of those that are gone.
    ends: Vec<u32>,
    values: vec::IntoIter<T>,
}

impl<T: Tallied> Source<T> {
    fn new(map: PackedMap<T>) -> Self {
        Source {
            branches: map.root.values.into_iter(),
            leaves: Vec::new().into_iter(),
            leaf: SourceLeaf::new(Run::default()),
        }
    }

    /// Moves the keys up to and including `key`, or all. Returns whether there were any.
    fn move_until(&mut self, key: Option<&[u8]>, to: &mut Builder<T>) -> bool {
        let mut has_moved = false;
        loop {
            has_moved |= self.leaf.move_until(key, to);
            if self.leaf.values.len() > 0 {
                return has_moved;
            }
            let is_before = |leaf: &Leaf<T>| {
                leaf.last_key().is_some_and(|last| key.is_none_or(|key| last < key))
            };
            if let Some(leaf) = self.leaves.next() {
                if is_before(&leaf) && to.may_close_leaf() {
                    to.push_leaf(leaf);
                } else {
                    self.leaf = SourceLeaf::new(leaf);
                }
            } else if let Some(branch) = self.branches.next() {
                if branch.values.last().is_some_and(is_before) && to.may_close_branch() {
                    to.push_branch(branch);
                } else {
                    self.leaves = branch.values.into_iter();
                }
            } else {
                return has_moved;
            }
        }
    }
}

impl<T: Tallied> SourceLeaf<T> {
    fn new(leaf: Leaf<T>) -> Self {
        SourceLeaf { bytes: leaf.bytes, ends: leaf.ends, values: leaf.values.into_iter() }
    }

    fn start_of(&self, place: usize) -> usize {
        place.checked_sub(1).map_or(0, |before| self.ends[before] as usize)
    }

    fn move_until(&mut self, key: Option<&[u8]>, to: &mut Builder<T>) -> bool {
        let first = self.ends.len() - self.values.len();
        let is_moved = |place: usize| {
            let range = self.start_of(place)..self.ends[place] as usize;
            key.is_none_or(|key| &self.bytes[range] <= key)
        };
        // Usually there are few old keys between two new ones, so search with growing steps.
        let (mut low, mut high, mut step) = (first, self.ends.len(), 1);
        while low + step <= high && is_moved(low + step - 1) {
            low += step;
            step *= 2;
        }
        high = high.min(low + step - 1);
        while low < high {
            let middle = low + (high - low) / 2;
            if is_moved(middle) { low = middle + 1 } else { high = middle }
        }
        to.push_part(self, first, low);
        first < low
    }
}

/// The new map. Leaf and branch are built in buffers, and then copied to memory of the right size.
struct Builder<T> {
    root: Run<Box<Branch<T>>>,
    branch: Branch<T>,
    leaf: Leaf<T>,
    /// The last key before `leaf`.
    before: Vec<u8>,
}

impl<T: Tallied> Builder<T> {
    fn new() -> Self {
        Builder {
            root: Run::default(),
            branch: Run::default(),
            leaf: Run::default(),
            before: Vec::new(),
        }
    }

    /// Returns the value of the last key, if it is this one.
    fn last_mut(&mut self, key: &[u8]) -> Option<&mut T> {
        if self.leaf.last_key() == Some(key) { self.leaf.values.last_mut() } else { None }
    }

    fn push(&mut self, key: &[u8], value: T) {
        self.make_room();
        self.leaf.push_key(key);
        self.leaf.values.push(value);
    }

    /// Moves the keys from place `first` to before `end`.
    fn push_part(&mut self, from: &mut SourceLeaf<T>, mut first: usize, end: usize) {
        while first < end {
            self.make_room();
            let start = from.start_of(first);
            let mut until = end.min(first + LEAF_KEYS - self.leaf.len());
            if self.leaf.bytes.len() + (from.start_of(until) - start) > RUN_BYTES {
                // Long keys are moved one by one, so that leaves are closed where they would have been split.
                until = first + 1;
            }
            let offset = self.leaf.ends.last().copied().unwrap_or(0);
            self.leaf.bytes.extend_from_slice(&from.bytes[start..from.start_of(until)]);
            let start = first.checked_sub(1).map_or(0, |before| from.ends[before]);
            self.leaf.ends.extend(from.ends[first..until].iter().map(|end| end - start + offset));
            self.leaf.values.extend(from.values.by_ref().take(until - first));
            first = until;
        }
    }

    fn make_room(&mut self) {
        if self.leaf.is_full(LEAF_KEYS) {
            self.close_leaf();
        }
    }

    /// Whether the leaf can be closed without being small.
    fn may_close_leaf(&self) -> bool {
        self.leaf.len() == 0 || self.leaf.len() >= LEAF_KEYS / 2
    }

    /// Whether leaf and branch can be closed without being small.
    fn may_close_branch(&self) -> bool {
        self.may_close_leaf() && (self.branch.len() == 0 || self.branch.len() >= BRANCH_LEAVES / 2)
    }

    fn push_leaf(&mut self, leaf: Leaf<T>) {
        self.close_leaf();
        self.add_leaf(leaf);
    }

    /// Adds a branch, which is not empty.
    fn push_branch(&mut self, branch: Box<Branch<T>>) {
        self.close_leaf();
        self.close_branch();
        self.root.push_key(separator(&self.before, branch.values[0].key(0)));
        self.before.clear();
        self.before.extend(branch.values.last().and_then(Run::last_key).unwrap_or_default());
        self.root.values.push(branch);
    }

    fn close_leaf(&mut self) {
        if self.leaf.len() > 0 {
            let leaf = self.leaf.take();
            self.add_leaf(leaf);
        }
    }

    fn close_branch(&mut self) {
        if self.branch.len() > 0 {
            let branch = Box::new(self.branch.take());
            self.root.push_key(branch.key(0));
            self.root.values.push(branch);
        }
    }

    /// Adds a leaf, which is not empty, to the branch.
    fn add_leaf(&mut self, leaf: Leaf<T>) {
        if self.branch.is_full(BRANCH_LEAVES) {
            self.close_branch();
        }
        self.branch.push_key(separator(&self.before, leaf.key(0)));
        self.before.clear();
        self.before.extend(leaf.last_key().unwrap_or_default());
        self.branch.values.push(leaf);
    }

    fn finish(mut self) -> PackedMap<T> {
        self.close_leaf();
        self.close_branch();
        if self.root.len() == 0 {
            PackedMap::default()
        } else {
            PackedMap { root: self.root.take() }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use crate::packed::{
        PackedMap, Tallied, Tally,
        tests::{check_shape, key},
    };

    impl Tallied for Vec<u32> {
        fn tally(&self) -> Tally {
            Tally { live: self.len() % 2, stable_from: self.last().copied().map_or(0, i64::from) }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: crate::cases(24), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn packed_map_merged_from_batches_agrees_with_btree_map(
            batches in prop::collection::vec((0u32..20_000, 0u32..6000, 1u32..40), 1..12),
            later in prop::collection::vec(0u32..6000, 0..200),
        ) {
            let (mut map, mut model) = (PackedMap::default(), BTreeMap::new());
            for (first, count, step) in batches {
                // Short and wide batches, so that leaves and branches are both moved and merged.
                let numbers = (0..count).map(|number| first + number * step);
                let mut batch: Vec<_> = numbers.map(|number| match number % 5 {
                    0 => (key(number), number),
                    _ => (format!("m{:06}", number / 2).into_bytes(), number),
                }).collect();
                batch.sort();
                map.merge(
                    batch.iter().map(|(key, number)| (key.as_slice(), *number)),
                    |value: &mut Vec<u32>, number| value.push(number),
                    |number| vec![number],
                );
                for (key, number) in batch {
                    model.entry(key).or_insert_with(Vec::new).push(number);
                }
                check_shape(&map);
                prop_assert_eq!(map.len(), model.len());
            }
            // The separators must be right for later changes too.
            for number in later {
                let key = format!("m{:06}{}", number * 7 % 10_000, number % 3).into_bytes();
                if number % 4 == 0 {
                    let key = model.keys().nth(number as usize % model.len().max(1)).cloned().unwrap_or(key);
                    prop_assert_eq!(map.remove(&key), model.remove(&key));
                } else {
                    map.update_or_insert(&key, |value| value.push(number), || (vec![number], ()));
                    model.entry(key).or_insert_with(Vec::new).push(number);
                }
            }
            check_shape(&map);
            prop_assert_eq!(map.len(), model.len());
            for (key, value) in &model {
                prop_assert_eq!(map.get(key), Some(value));
            }
        }
    }
}
