//! Rows that wait to be sorted by key.

use std::hint::black_box;

use backend::schema::Revision;

use crate::index::{RestoredChange, RestoredRow};

/// Memory for a batch. The first puts of 700 000 keys with 16 bytes fit.
///
/// To merge a batch, the whole index is copied, leaf by leaf. So the fewer batches, the faster.
pub(super) const BATCH_BYTES: usize = 36 << 20;

/// Memory for a batch, for each key in the index: about a quarter of what a key of Kubernetes takes there.
pub(super) const BATCH_BYTES_PER_KEY: usize = 24;

/// The same for each row: a quarter of what a revision takes in the index.
pub(super) const BATCH_BYTES_PER_ROW: usize = 4;

/// Limit of that growth. A batch counts its bytes with 32 bits.
pub(super) const BATCH_BYTES_MAX: usize = 512 << 20;

/// Rows in the order of their arrival. Keys are copied, because reading them in the database in their own order takes longer.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// All keys, without separators.
    keys: Vec<u8>,
    rows: Vec<BatchRow>,
    /// Rows that do not fit into a [`BatchRow`].
    details: Vec<Details>,
    /// Main revision of the first row.
    first_main: i64,
    order: Vec<SortedRow>,
}

/// The first put of a key, without lease, or a reference to the details of another row.
#[derive(Debug, Clone, Copy)]
struct BatchRow {
    /// End of its key in `keys`. It starts where the previous one ends.
    key_end: u32,
    /// Main revision, relative to `first_main`.
    main: i32,
    sub: u32,
    /// Place in `details`, from 1 on; 0 if there are none.
    details: u32,
}

#[derive(Debug, Clone, Copy)]
struct Details {
    row: RestoredRow,
    lease: i64,
}

/// A piece of a row's key (see [`piece`]) in the upper half, and its place in `rows` in the lower one. So a comparison of two
/// numbers is enough, and rows with equal keys stay in order.
type SortedRow = u128;

/// Number of bytes of a key in a piece.
const PIECE_BYTES: usize = 7;

/// Number of rows that [`Batch::sorted`] reads ahead.
const READ_AHEAD: usize = 32;

impl Batch {
    pub(super) fn push(&mut self, key: &[u8], row: RestoredRow, lease: i64) {
        if self.rows.is_empty() {
            self.first_main = row.revision.main;
        }
        self.keys.extend_from_slice(key);
        let key_end =
            u32::try_from(self.keys.len()).expect("a batch and the longest key are shorter");
        let Revision { main, sub } = row.revision;
        let is_first_put = row.change == RestoredChange::Put { create_revision: main, version: 1 };
        let short = (i32::try_from(main - self.first_main), u32::try_from(sub));
        self.rows.push(match short {
            (Ok(main), Ok(sub)) if is_first_put && lease == 0 => {
                BatchRow { key_end, main, sub, details: 0 }
            }
            _ => {
                self.details.push(Details { row, lease });
                let details = u32::try_from(self.details.len()).expect("a batch has fewer rows");
                BatchRow { key_end, main: 0, sub: 0, details }
            }
        });
    }

    /// Whether the batch takes this much memory.
    pub(super) fn is_full(&self, bytes_max: usize) -> bool {
        let row_bytes = size_of::<BatchRow>() + size_of::<SortedRow>();
        let bytes = self.keys.len()
            + self.rows.len() * row_bytes
            + self.details.len() * size_of::<Details>();
        bytes >= bytes_max
    }

    /// Whether any row has a lease.
    pub(super) fn has_leases(&self) -> bool {
        self.details.iter().any(|details| details.lease != 0)
    }

    pub(super) fn clear(&mut self) {
        self.keys.clear();
        self.rows.clear();
        self.details.clear();
    }

    /// Sorts the rows by key. Those with equal keys stay in the order of their arrival.
    pub(super) fn sort(&mut self) {
        let mut order = std::mem::take(&mut self.order);
        order.clear();
        order.extend((0..self.rows.len()).map(|place| place as u128));
        // Groups of rows whose keys have the same first bytes, and the number of these bytes.
        let mut groups = vec![(0..order.len(), 0)];
        while let Some((range, depth)) = groups.pop() {
            let mut start = range.start;
            let group = &mut order[range];
            let depth = self.common_bytes(group, depth);
            for row in group.iter_mut() {
                let place = place_of(*row);
                *row = u128::from(piece(&self.key(place)[depth..])) << 64 | place as u128;
            }
            group.sort_unstable();
            for equal in group.chunk_by(|a, b| a >> 64 == b >> 64) {
                let end = start + equal.len();
                if equal.len() > 1 && has_more(equal[0]) {
                    groups.push((start..end, depth + PIECE_BYTES));
                }
                start = end;
            }
        }
        self.order = order;
    }

    /// Returns the rows in the order of the last [`Self::sort`], each with its key and lease.
    pub(super) fn sorted(&self) -> impl Iterator<Item = (&[u8], RestoredRow, i64)> {
        self.order.chunks(READ_AHEAD).flat_map(|rows| {
            // The rows are in random places. Short loops let the processor wait for many of them at once.
            let mut ahead: [(&[u8], usize); READ_AHEAD] = [(&[], 0); READ_AHEAD];
            for (ahead, &row) in ahead.iter_mut().zip(rows) {
                *ahead = (self.key(place_of(row)), place_of(row));
            }
            for (key, _) in ahead {
                black_box(key.first().copied());
            }
            ahead.into_iter().take(rows.len()).map(|(key, place)| {
                let Details { row, lease } = self.details(place);
                (key, row, lease)
            })
        })
    }

    fn details(&self, place: usize) -> Details {
        let BatchRow { key_end: _, main, sub, details } = self.rows[place];
        if let Some(details) = details.checked_sub(1) {
            return self.details[details as usize];
        }
        let revision = Revision::new(self.first_main + i64::from(main), i64::from(sub));
        let change = RestoredChange::Put { create_revision: revision.main, version: 1 };
        Details { row: RestoredRow { revision, change }, lease: 0 }
    }

    fn key(&self, place: usize) -> &[u8] {
        let start = place.checked_sub(1).map_or(0, |before| self.rows[before].key_end);
        &self.keys[start as usize..self.rows[place].key_end as usize]
    }

    /// Returns how many first bytes the keys of a group share. The caller knows of `known` already.
    fn common_bytes(&self, group: &[SortedRow], known: usize) -> usize {
        let Some((&first, others)) = group.split_first() else { return known };
        let first = self.key(place_of(first));
        let mut common = first.len();
        for &other in others {
            let other = self.key(place_of(other));
            if other.get(known..common) != Some(&first[known..common]) {
                let pairs = first[known..common].iter().zip(&other[known..]);
                common = known + pairs.take_while(|(first, other)| first == other).count();
            }
        }
        common
    }
}

#[allow(clippy::cast_possible_truncation, reason = "the lower half is a place")]
fn place_of(row: SortedRow) -> usize {
    row as usize
}

/// Returns the first bytes of the rest of a key as a number that sorts like them. The last byte tells how long the rest is, so
/// that keys that differ only in zeros at the end have different numbers.
fn piece(rest: &[u8]) -> u64 {
    if let Some(bytes) = rest.first_chunk::<{ PIECE_BYTES + 1 }>() {
        return u64::from_be_bytes(*bytes) | 0xff;
    }
    let mut bytes = [0; PIECE_BYTES + 1];
    for (to, from) in bytes.iter_mut().zip(rest) {
        *to = *from;
    }
    u64::from_be_bytes(bytes) | rest.len() as u64
}

/// Whether the key has bytes after the piece.
fn has_more(row: SortedRow) -> bool {
    (row >> 64) & 0xff == 0xff
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        // Few different bytes, also zeros, so that many keys are equal or begin with others.
        let bytes = prop::collection::vec(prop_oneof![Just(0u8), Just(b'a'), Just(0xff)], 0..12);
        (prop::sample::select(vec!["", "/registry/pods/", "/registry/"]), bytes)
            .prop_map(|(prefix, bytes)| [prefix.as_bytes(), &bytes].concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: crate::cases(200), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn key_bucket_rows_are_sorted_by_key_and_revision(keys in prop::collection::vec((key(), 0i64..4), 0..200)) {
            let mut batch = Batch::default();
            let mut expected = Vec::new();
            for (main, (key, kind)) in (1..).zip(keys) {
                let (revision, change, lease) = match kind {
                    0 => (Revision::new(main, kind), RestoredChange::Tombstone, 0),
                    1 => (Revision::new(main, main << 40), RestoredChange::Put { create_revision: main, version: 1 }, 0),
                    2 => (Revision::new(main << 40, 5), RestoredChange::Put { create_revision: main, version: 9 }, 7),
                    _ => (Revision::new(main, 5), RestoredChange::Put { create_revision: main, version: 1 }, 0),
                };
                let row = RestoredRow { revision, change };
                batch.push(&key, row, lease);
                expected.push((key, row, lease));
            }
            batch.sort();
            expected.sort_by(|a, b| a.0.cmp(&b.0));
            let sorted: Vec<_> = batch.sorted().map(|(key, row, lease)| (key.to_vec(), row, lease)).collect();
            prop_assert_eq!(sorted, expected);
        }
    }
}
