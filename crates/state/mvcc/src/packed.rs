//! An ordered map with byte strings as keys. It is packed, so that entries need no allocations of their own.
//!
//! ```text
//!   root      | "" | f | q |              a few, unbounded
//!               │
//!   branch    | "" | b | d |              up to 128 leaves, by the lowest key that belongs to each
//!               │
//!   leaf      | a | aa | ab |             up to 64 keys, with their values
//! ```
//!
//! Each level is a [`Run`]. It stores the bytes of all its keys in one buffer, so that a search touches few cache lines.
//! A key takes its own bytes, 4 for its end, its value, and about 3 for its share of leaf and branch.
//! Each run also has a [`Tally`] of its values, so that a range is counted without visiting its keys: see [`count`].
//!
//! Measured with a million keys of 24 bytes in random order: in a standard `BTreeMap` from boxed
//! keys to such leaves, searching the separators alone took twice as long as a whole lookup here.

mod count;
mod merge;

use std::ops::ControlFlow;

#[cfg(test)]
pub(crate) use self::count::VISITS;
pub(crate) use self::count::{PartialCount, Tallied, Tally};

/// Maximum number of keys in a leaf.
///
/// An insertion moves half a leaf on average (1 KiB of values, and about as much of keys), which costs less than finding
/// the leaf. Smaller leaves would only add overhead, about 180 bytes each.
pub(crate) const LEAF_KEYS: usize = 64;

/// Maximum number of leaves in a branch. An insertion (once in 32 new keys) moves half of them, 4 KiB.
const BRANCH_LEAVES: usize = 128;

/// Runs with more key bytes than this are split early, so that long keys do not make insertions slow.
const RUN_BYTES: usize = 16 * 1024;

/// Sorted keys with their values.
#[derive(Debug)]
struct Run<T> {
    /// All keys, without separators.
    bytes: Vec<u8>,
    /// End of each key in `bytes`. A key starts where the previous one ends.
    ends: Vec<u32>,
    values: Vec<T>,
    /// Sum of the tallies of `values`. Code that changes a value in place must update it.
    tally: Tally,
}

type Leaf<T> = Run<T>;
type Branch<T> = Run<Leaf<T>>;

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct PackedMap<T> {
    /// Neither the root nor a branch is ever empty, and a leaf only if it is the only one. The first entry of a run
    /// covers all keys below the second one, even those below its own key.
    root: Run<Box<Branch<T>>>,
}

impl<T> Default for Run<T> {
    fn default() -> Self {
        Run { bytes: Vec::new(), ends: Vec::new(), values: Vec::new(), tally: Tally::default() }
    }
}

impl<T: Tallied> Default for PackedMap<T> {
    fn default() -> Self {
        PackedMap { root: Run::of_one(&[], Box::new(Run::of_one(&[], Run::default()))) }
    }
}

impl<T: Tallied> PackedMap<T> {
    /// Number of keys.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        let leaves = self.root.values.iter().flat_map(|branch| &branch.values);
        leaves.map(Run::len).sum()
    }

    /// Returns the value of a key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&T> {
        let branch = &self.root.values[self.root.owner(key)];
        let leaf = &branch.values[branch.owner(key)];
        leaf.search(key).ok().map(|place| &leaf.values[place])
    }

    /// Changes the value of a key. Returns `None` if the key is missing.
    pub(crate) fn update<R>(&mut self, key: &[u8], update: impl FnOnce(&mut T) -> R) -> Option<R> {
        self.root.change(self.root.owner(key), |branch| {
            branch
                .change(branch.owner(key), |leaf| Some(leaf.change(leaf.search(key).ok()?, update)))
        })
    }

    /// Changes the value of a key, or inserts the key, which is copied.
    pub(crate) fn update_or_insert<R>(
        &mut self,
        key: &[u8],
        update: impl FnOnce(&mut T) -> R,
        insert: impl FnOnce() -> (T, R),
    ) -> R {
        let branch_place = self.root.owner(key);
        let (result, next_branch) = self.root.change(branch_place, |branch| {
            let leaf_place = branch.owner(key);
            let (result, next_leaf) = branch.change(leaf_place, |leaf| match leaf.search(key) {
                Ok(place) => (leaf.change(place, update), None),
                Err(place) => {
                    let (value, result) = insert();
                    (result, leaf.insert_or_split(place, key, value, LEAF_KEYS))
                }
            });
            let Some(next) = next_leaf else { return (result, None) };
            let leaf = &branch.values[leaf_place];
            let lowest: Box<[u8]> = separator(leaf.key(leaf.len() - 1), next.key(0)).into();
            (result, branch.insert_or_split(leaf_place + 1, &lowest, next, BRANCH_LEAVES))
        });
        if let Some(next) = next_branch {
            // Do not shorten this separator: the last leaf of the previous branch may contain keys up to this one.
            let lowest: Box<[u8]> = next.key(0).into();
            self.root.insert(branch_place + 1, &lowest, Box::new(next));
        }
        result
    }

    /// Removes a key and returns its value.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<T> {
        let branch_place = self.root.owner(key);
        let leaf_place = self.root.values[branch_place].owner(key);
        let value = self.root.change(branch_place, |branch| {
            branch.change(leaf_place, |leaf| Some(leaf.remove(leaf.search(key).ok()?)))
        })?;
        self.merge_or_drop_leaf(branch_place, leaf_place);
        Some(value)
    }

    /// Visits the entries from `start` on, in order, until `visit` breaks.
    pub(crate) fn visit_from(
        &self,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8], &T) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let branch_place = self.root.owner(start);
        let branch = &self.root.values[branch_place];
        let mut leaf_place = branch.owner(start);
        let leaf = &branch.values[leaf_place];
        let mut place = leaf.search(start).unwrap_or_else(|place| place);
        for branch in &self.root.values[branch_place..] {
            for leaf in &branch.values[leaf_place..] {
                for place in place..leaf.values.len() {
                    count::record_visits(1);
                    locks::rule::count_steps(1);
                    visit(leaf.key(place), &leaf.values[place])?;
                }
                place = 0;
            }
            leaf_place = 0;
        }
        ControlFlow::Continue(())
    }

    /// Passes each value of the leaf that covers `cursor` to `keep`, and removes those for which it returns false.
    /// Returns the start of the next leaf, if there is one. `keep` must not change whether a value is live.
    pub(crate) fn retain_in_leaf(
        &mut self,
        cursor: &[u8],
        keep: impl FnMut(&mut T) -> bool,
    ) -> Option<Box<[u8]>> {
        let branch_place = self.root.owner(cursor);
        let leaf_place = self.root.values[branch_place].owner(cursor);
        let removed = self
            .root
            .change(branch_place, |branch| branch.change(leaf_place, |leaf| leaf.retain(keep)));
        let branch = &self.root.values[branch_place];
        let next = if leaf_place + 1 < branch.len() {
            Some(branch.key(leaf_place + 1).into())
        } else if branch_place + 1 < self.root.len() {
            Some(self.root.key(branch_place + 1).into())
        } else {
            None
        };
        if removed > 0 {
            self.merge_or_drop_leaf(branch_place, leaf_place);
        }
        next
    }

    /// Cleans up after a leaf has lost keys: appends it to the previous one if both are small, or drops it if it is empty.
    fn merge_or_drop_leaf(&mut self, branch_place: usize, leaf_place: usize) {
        let branch = &mut self.root.values[branch_place];
        if let Some(before) = leaf_place.checked_sub(1)
            && branch.values[before].has_room_for(&branch.values[leaf_place])
        {
            let leaf = branch.remove(leaf_place);
            branch.change(before, |before| before.append(leaf));
        } else if branch.values[leaf_place].len() == 0 && branch.len() > 1 {
            branch.remove(leaf_place);
        } else if branch.values[leaf_place].len() == 0 && self.root.len() > 1 {
            self.root.remove(branch_place);
        }
    }

    #[cfg(test)]
    pub(crate) fn heap_bytes(&self) -> usize {
        let branches = self.root.values.iter();
        let of_branch = |branch: &Branch<T>| {
            branch.heap_bytes()
                + branch.values.iter().map(Run::heap_bytes).sum::<usize>()
                + size_of::<Branch<T>>()
        };
        self.root.heap_bytes() + branches.map(|branch| of_branch(branch)).sum::<usize>()
    }
}

impl<T: Tallied> Run<T> {
    fn of_one(key: &[u8], value: T) -> Self {
        let mut run = Run::default();
        run.insert(0, key, value);
        run
    }

    fn len(&self) -> usize {
        self.values.len()
    }

    fn is_full(&self, most: usize) -> bool {
        self.len() >= most || (self.len() >= 2 && self.bytes.len() > RUN_BYTES)
    }

    /// Whether another leaf can be appended without the result being nearly full.
    fn has_room_for(&self, other: &Run<T>) -> bool {
        self.len() + other.len() <= LEAF_KEYS / 2
            && self.bytes.len() + other.bytes.len() <= RUN_BYTES / 2
    }

    fn start_of(&self, place: usize) -> usize {
        match place.checked_sub(1) {
            Some(before) => self.ends[before] as usize,
            None => 0,
        }
    }

    fn key(&self, place: usize) -> &[u8] {
        &self.bytes[self.start_of(place)..self.ends[place] as usize]
    }

    fn last_key(&self) -> Option<&[u8]> {
        self.len().checked_sub(1).map(|last| self.key(last))
    }

    /// Finds a key, or the position where it belongs.
    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low + (high - low) / 2;
            match self.key(middle).cmp(key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Returns the position of the entry that covers a key.
    fn owner(&self, key: &[u8]) -> usize {
        match self.search(key) {
            Ok(place) => place,
            Err(place) => place.saturating_sub(1),
        }
    }

    /// Changes a value in place, and updates the tally.
    fn change<R>(&mut self, place: usize, change: impl FnOnce(&mut T) -> R) -> R {
        let value = &mut self.values[place];
        self.tally.subtract(value.tally());
        let result = change(value);
        self.tally.add(value.tally());
        result
    }

    /// Inserts a key at its position.
    fn insert(&mut self, place: usize, key: &[u8], value: T) {
        let start = self.start_of(place);
        let len =
            u32::try_from(key.len()).expect("keys come in messages, which are shorter than 4 GiB");
        if self.values.len() == self.values.capacity() {
            // Doubling the capacity would leave a third of the memory unused.
            let more = (self.len() / 4).max(4);
            self.values.reserve_exact(more);
            self.ends.reserve_exact(more);
        }
        if self.bytes.capacity() - self.bytes.len() < key.len() {
            self.bytes.reserve_exact(key.len() + self.bytes.len() / 4);
        }
        let old_end = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.bytes.copy_within(start..old_end, start + key.len());
        self.bytes[start..][..key.len()].copy_from_slice(key);
        for end in &mut self.ends[place..] {
            *end += len;
        }
        // A run has at most RUN_BYTES before its last key is added, and a message is shorter than 2 GiB.
        let end = u32::try_from(start + key.len()).expect("a run is shorter than 4 GiB");
        self.ends.insert(place, end);
        self.tally.add(value.tally());
        self.values.insert(place, value);
    }

    /// Inserts a key at its position. If the run is full, splits it and returns the later part.
    fn insert_or_split(
        &mut self,
        place: usize,
        key: &[u8],
        value: T,
        most: usize,
    ) -> Option<Run<T>> {
        if !self.is_full(most) {
            self.insert(place, key, value);
            return None;
        }
        if place == self.len() {
            // Ascending keys: leave the full run as it is.
            self.shrink();
            return Some(Run::of_one(key, value));
        }
        let middle = (self.len() / 2).max(1);
        let mut next = self.split_off(middle);
        match place.checked_sub(middle) {
            None | Some(0) => self.insert(place, key, value),
            Some(place) => next.insert(place, key, value),
        }
        Some(next)
    }

    /// Appends a key that is greater than all others. Its value must be appended too, and the tally computed at the end.
    fn push_key(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.ends.push(u32::try_from(self.bytes.len()).expect("a run is shorter than 4 GiB"));
    }

    /// Moves the content to a run without unused memory. This one stays as a buffer.
    #[expect(
        clippy::drain_collect,
        reason = "the buffer keeps its capacity, and the run gets none to spare"
    )]
    fn take(&mut self) -> Run<T> {
        let run = Run {
            tally: Tally::of(&self.values),
            bytes: self.bytes.as_slice().to_vec(),
            ends: self.ends.as_slice().to_vec(),
            values: self.values.drain(..).collect(),
        };
        self.bytes.clear();
        self.ends.clear();
        run
    }

    fn remove(&mut self, place: usize) -> T {
        let (start, end) = (self.start_of(place), self.ends[place] as usize);
        self.bytes.drain(start..end);
        let len = u32::try_from(end - start).expect("it was added as such");
        self.ends.remove(place);
        for end in &mut self.ends[place..] {
            *end -= len;
        }
        self.tally.subtract(self.values[place].tally());
        self.values.remove(place)
    }

    /// Moves the keys from `place` on to a new run.
    fn split_off(&mut self, place: usize) -> Run<T> {
        let start = self.start_of(place);
        self.tally = Tally::of(&self.values[..place]);
        let mut tail = Run {
            tally: Tally::of(&self.values[place..]),
            bytes: self.bytes.split_off(start),
            ends: self.ends.split_off(place),
            values: self.values.split_off(place),
        };
        let before = u32::try_from(start).expect("a run is shorter than 4 GiB");
        for end in &mut tail.ends {
            *end -= before;
        }
        self.shrink();
        tail.shrink();
        tail
    }

    /// Appends a run whose keys are all greater.
    fn append(&mut self, mut other: Run<T>) {
        let offset = u32::try_from(self.bytes.len()).expect("a run is shorter than 4 GiB");
        self.bytes.append(&mut other.bytes);
        self.ends.extend(other.ends.iter().map(|end| end + offset));
        self.values.append(&mut other.values);
        self.tally.add(other.tally);
    }

    /// Passes each value to `keep`, and removes those for which it returns false. Returns the number of removed values.
    fn retain(&mut self, mut keep: impl FnMut(&mut T) -> bool) -> usize {
        let is_kept: Vec<bool> = self.values.iter_mut().map(&mut keep).collect();
        let removed = is_kept.iter().filter(|is_kept| !**is_kept).count();
        if removed > 0 {
            let mut smaller = Run { tally: self.tally, ..Run::default() };
            for (place, value) in std::mem::take(&mut self.values).into_iter().enumerate() {
                if is_kept[place] {
                    smaller.bytes.extend_from_slice(self.key(place));
                    smaller
                        .ends
                        .push(u32::try_from(smaller.bytes.len()).expect("no longer than it was"));
                    smaller.values.push(value);
                } else {
                    smaller.tally.subtract(value.tally());
                }
            }
            smaller.shrink();
            *self = smaller;
        }
        removed
    }

    fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
        self.ends.shrink_to_fit();
        self.values.shrink_to_fit();
    }

    #[cfg(test)]
    fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * 4 + self.values.capacity() * size_of::<T>()
    }
}

/// Returns the shortest key that is greater than `below`, and not greater than `above`.
fn separator<'k>(below: &[u8], above: &'k [u8]) -> &'k [u8] {
    let common = below.iter().zip(above).take_while(|(below, above)| below == above).count();
    above.get(..=common).unwrap_or(above)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn check_tally<T: Tallied>(run: &Run<T>) {
        let exact = Tally::of(&run.values);
        assert_eq!(run.tally.live, exact.live);
        assert!(run.tally.stable_from >= exact.stable_from);
    }

    pub(super) fn check_shape<T: Tallied>(map: &PackedMap<T>) {
        check_tally(&map.root);
        let mut last: Option<Vec<u8>> = None;
        let mut len = 0;
        assert!(map.root.len() > 0);
        for branch in &map.root.values {
            assert!(branch.len() > 0 && branch.len() <= BRANCH_LEAVES);
            check_tally(branch);
            for leaf in &branch.values {
                check_tally(leaf);
                assert!(leaf.len() <= LEAF_KEYS);
                assert!(leaf.len() > 0 || (map.root.len() == 1 && branch.len() == 1));
                for place in 0..leaf.len() {
                    let key = leaf.key(place).to_vec();
                    assert!(last.as_ref().is_none_or(|last| *last < key));
                    last = Some(key);
                    len += 1;
                }
            }
        }
        assert_eq!(map.len(), len);
    }

    pub(super) fn key(number: u32) -> Vec<u8> {
        let mut key = format!("{:x}", number.wrapping_mul(0x9e37_79b1) % 5000).into_bytes();
        if number.is_multiple_of(211) {
            key.resize(9000, b'x');
        }
        key
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: crate::cases(24), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn packed_map_agrees_with_btree_map(ascending in 0u32..30_000, steps in prop::collection::vec((0u32..6000, 0u8..10), 1..3000)) {
            let (mut map, mut model) = (PackedMap::default(), BTreeMap::new());
            for number in 0..ascending {
                let key = format!("m{number:06}").into_bytes();
                map.update_or_insert(&key, |_| (), || (number, ()));
                model.insert(key, number);
            }
            for (number, kind) in steps {
                // Some keys fall between the ascending ones, so that full leaves and branches split in the middle.
                let key = if number % 3 == 0 { format!("m{:06}{}", number * 5 % 30_000, number % 7).into_bytes() } else { key(number) };
                match kind {
                    0..6 => {
                        let was = map.update_or_insert(&key, |value| Some(std::mem::replace(value, number)), || (number, None));
                        prop_assert_eq!(was, model.insert(key.clone(), number));
                    }
                    6..8 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                    8 => {
                        let expected: Vec<_> = model.range(key.clone()..).take(200).map(|(key, value)| (key.clone(), *value)).collect();
                        let mut seen = Vec::new();
                        let _ = map.visit_from(&key, &mut |key, value| {
                            seen.push((key.to_vec(), *value));
                            if seen.len() == 200 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                        });
                        prop_assert_eq!(seen, expected);
                    }
                    _ => {
                        let modulus = 2 + number % 7;
                        let mut cursor: Box<[u8]> = Box::default();
                        while let Some(next) = map.retain_in_leaf(&cursor, |value| *value % modulus != 0) {
                            prop_assert!(next > cursor);
                            cursor = next;
                        }
                        model.retain(|_, value| *value % modulus != 0);
                    }
                }
                prop_assert_eq!(map.get(&key), model.get(&key));
                prop_assert_eq!(map.update(&key, |value| *value), model.get(&key).copied());
            }
            check_shape(&map);
            prop_assert_eq!(map.len(), model.len());
            for (key, value) in &model {
                prop_assert_eq!(map.get(key), Some(value));
            }
        }
    }

    #[test]
    fn packed_map_separators_are_shortest_possible() {
        let check = |below: &[u8], above: &[u8], expected: &[u8]| {
            let separator = separator(below, above);
            assert_eq!(separator, expected);
            assert!(below < separator && separator <= above);
        };
        check(b"abc", b"abd", b"abd");
        check(b"abc", b"b", b"b");
        check(b"abc", b"bzzzz", b"b");
        check(b"ab", b"abc", b"abc");
        check(b"ab", b"abcdef", b"abc");
        check(b"", b"x", b"x");
    }
}
