//! Sets of key ranges.
//!
//! A set consists of disjoint, ordered ranges. Ranges that overlap or touch are merged, as in etcd: a user who may
//! read `[a, c)` and `[c, f)` may read `[a, f)`. So a range is granted if a single range of the set covers it.
//!
//! ```text
//! granted   [a----c) [c----f)      [k]   [x------∞
//! kept      [a-----------f)        [k]   [x------∞
//! asked         [b----d)                    [y---∞      yes
//!                      [e-----------l)                  no: a gap
//! ```

use std::sync::Arc;

use bytes::Bytes;

/// `range_end` of a range of all keys from its start on, in requests and permissions.
const OPEN_END: &[u8] = &[0];

/// Where a range ends. `Before` sorts below `Open`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    /// The range ends before this key.
    Before(Bytes),
    /// The range has no end.
    Open,
}

impl End {
    /// Whether a range that starts at `key` overlaps or touches a range with this end.
    fn reaches(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key <= &**end,
            Self::Open => true,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Range {
    start: Bytes,
    end: End,
}

/// A set of key ranges.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ranges {
    /// Disjoint ranges that do not touch, in order.
    ranges: Vec<Range>,
}

impl Ranges {
    /// Returns the union of permissions. Each is a key and a range end, as in a role: without an end it is a single key,
    /// and an end of one zero byte stands for all keys from the first on. Permissions that cover no key are ignored.
    pub fn union<'a>(permissions: impl IntoIterator<Item = (&'a Bytes, &'a Bytes)>) -> Self {
        let mut all: Vec<Range> = permissions
            .into_iter()
            .filter(|(key, _)| !key.is_empty())
            .map(|(key, end)| Range { start: key.clone(), end: end_of(key, end) })
            .filter(|range| match &range.end {
                End::Before(end) => range.start < *end,
                End::Open => true,
            })
            .collect();
        all.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        let mut ranges: Vec<Range> = Vec::with_capacity(all.len());
        for range in all {
            match ranges.last_mut() {
                Some(last) if last.end.reaches(&range.start) => {
                    if range.end > last.end {
                        last.end = range.end;
                    }
                }
                _ => ranges.push(range),
            }
        }
        Self { ranges }
    }

    /// Whether the set covers all keys of a request: a single key without an end, or a range as in [`Ranges::union`].
    ///
    /// A range that ends at or before its start contains no key. Its start must be in the set. etcd decides alike if
    /// the end equals the start; for a lower end, its verdict depends on the shape of its tree.
    #[must_use]
    pub fn cover(&self, key: &[u8], range_end: &[u8]) -> bool {
        let Some(range) = self.range_at(key) else { return false };
        match &range.end {
            End::Open => true,
            End::Before(_) if range_end == OPEN_END => false,
            End::Before(end) => range_end.is_empty() || range_end <= &**end,
        }
    }

    /// Whether the set covers all keys of a sorted collection. `first` is its first key, and `first_from` returns the first key
    /// at or after its argument. Looks at one key in each range of the set, not at every key.
    pub(crate) fn cover_sorted(
        &self,
        first: Arc<[u8]>,
        first_from: impl Fn(&[u8]) -> Option<Arc<[u8]>>,
    ) -> bool {
        let mut next = Some(first);
        while let Some(key) = next {
            match self.range_at(&key).map(|range| &range.end) {
                None => return false,
                Some(End::Open) => return true,
                Some(End::Before(end)) => next = first_from(end),
            }
        }
        true
    }

    /// Returns the range that contains the key.
    fn range_at(&self, key: &[u8]) -> Option<&Range> {
        let behind = self.ranges.partition_point(|range| *range.start <= *key);
        let range = self.ranges.get(behind.checked_sub(1)?)?;
        match &range.end {
            End::Before(end) => (*key < **end).then_some(range),
            End::Open => Some(range),
        }
    }
}

fn end_of(key: &Bytes, range_end: &Bytes) -> End {
    match &**range_end {
        OPEN_END => End::Open,
        // A range of a single key ends before the next possible key.
        [] => End::Before([&**key, &[0]].concat().into()),
        _ => End::Before(range_end.clone()),
    }
}

/// Whether a permission is valid: it has a key, and an end that is absent, after the key, or open.
pub(crate) fn is_valid_permission(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || key < range_end || range_end == OPEN_END)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn ranges(permissions: &[(&'static str, &'static str)]) -> Ranges {
        let owned: Vec<(Bytes, Bytes)> =
            permissions.iter().map(|(key, end)| (Bytes::from(*key), Bytes::from(*end))).collect();
        Ranges::union(owned.iter().map(|(key, end)| (key, end)))
    }

    fn check(granted: &[(&'static str, &'static str)], asked: (&str, &str), expected: bool) {
        let found = ranges(granted).cover(asked.0.as_bytes(), asked.1.as_bytes());
        assert_eq!(found, expected, "{granted:?} asked for {asked:?}");
    }

    #[test]
    fn permission_ranges_that_touch_are_merged() {
        let granted = [("c", "f"), ("a", "c")];
        check(&granted, ("a", "f"), true);
        check(&granted, ("b", "d"), true);
        check(&granted, ("b", "g"), false);
        check(&granted, ("f", ""), false);
        check(&[("a", "c"), ("d", "f")], ("b", "e"), false);
    }

    #[test]
    fn permission_for_a_key_is_a_range_up_to_the_next_key() {
        check(&[("k", "")], ("k", ""), true);
        check(&[("k", "")], ("k", "k\0"), true);
        check(&[("k", "")], ("k", "l"), false);
        check(&[("k", ""), ("k\0", "l")], ("k", "l"), true);
        check(&[("k", "")], ("k\0", ""), false);
    }

    #[test]
    fn permission_for_an_open_range_needs_an_open_end() {
        check(&[("k", "\0")], ("k", "\0"), true);
        check(&[("k", "\0")], ("z", "\0"), true);
        check(&[("k", "\0")], ("z", ""), true);
        check(&[("k", "\0")], ("j", "\0"), false);
        check(&[("k", "z")], ("k", "\0"), false);
        check(&[("\0", "\0")], ("\0", "\0"), true);
    }

    #[test]
    fn permission_for_an_inverted_range_depends_on_its_start() {
        check(&[("a", "c")], ("b", "a"), true);
        check(&[("a", "c")], ("d", "b"), false);
        check(&[("c", "e")], ("d", "a"), true);
    }

    #[test]
    fn permission_without_keys_grants_nothing() {
        check(&[("", "")], ("a", ""), false);
        check(&[("", "\0")], ("a", ""), false);
        check(&[("c", "a")], ("b", ""), false);
        check(&[], ("a", ""), false);
        check(&[("a", "b")], ("", ""), false);
    }

    /// Short keys over an alphabet of three bytes.
    fn keys() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0_u8..3, 1..3)
    }

    fn ends() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0_u8..3, 0..3)
    }

    /// All keys of up to four bytes, which are enough to distinguish ranges of shorter ones.
    fn universe() -> Vec<Vec<u8>> {
        let mut all = vec![vec![]];
        let mut level: Vec<Vec<u8>> = vec![vec![]];
        for _ in 0..4 {
            level = level
                .iter()
                .flat_map(|key| (0_u8..3).map(move |byte| [&key[..], &[byte]].concat()))
                .collect();
            all.extend(level.clone());
        }
        all.retain(|key| !key.is_empty());
        all
    }

    fn holds(key: &[u8], (start, end): (&[u8], &[u8])) -> bool {
        match end {
            [] => key == start,
            OPEN_END => key >= start,
            _ => key >= start && key < end,
        }
    }

    proptest! {
        #[test]
        fn permission_ranges_cover_the_same_keys_as_a_model(
            granted in prop::collection::vec((keys(), ends()), 0..6),
            (key, end) in (keys(), ends()),
        ) {
            let owned: Vec<(Bytes, Bytes)> = granted
                .iter()
                .map(|(key, end)| (Bytes::from(key.clone()), Bytes::from(end.clone())))
                .collect();
            let found = Ranges::union(owned.iter().map(|(key, end)| (key, end))).cover(&key, &end);
            let asked: BTreeSet<_> =
                universe().into_iter().filter(|k| holds(k, (&key, &end))).collect();
            // There are also longer keys in the requested range. If a granted range ends within it, a key of the
            // universe shows that, since these are two bytes longer than any bound.
            let mut model = asked
                .iter()
                .all(|k| granted.iter().any(|(start, end)| holds(k, (start, end))));
            if asked.is_empty() {
                model = granted.iter().any(|(start, end)| holds(&key, (start, end)));
            }
            if end == OPEN_END {
                // The request includes keys with bytes above the alphabet too.
                model &= granted.iter().any(|(_, end)| end == OPEN_END);
            }
            prop_assert_eq!(found, model, "{:?} asked for {:?}..{:?}", granted, key, end);
        }
    }
}
