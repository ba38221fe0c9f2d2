use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use proto::etcdserverpb::RangeRequest;
use vfs::{Dir, sim::SimDisk};

use super::*;
use crate::{Compaction, Loaded, Rules, Store, WriteTxn, packed::VISITS};

struct Fixture {
    store: Store,
    writer: backend::Writer,
    /// Long prefixes make small leaves and branches, so that a few thousand keys split and merge both.
    prefix_bytes: usize,
}

impl Fixture {
    fn new(prefix_bytes: usize) -> Self {
        let dir: std::sync::Arc<dyn Dir> = SimDisk::new().dir();
        let (writer, reader) = backend::open(&dir, &backend::Options::default()).unwrap();
        Fixture {
            store: Store::open(reader, Rules::default()).unwrap().store,
            writer,
            prefix_bytes,
        }
    }

    fn key(&self, number: usize) -> Bytes {
        format!("{}{number:07}", "/".repeat(self.prefix_bytes)).into()
    }

    /// Puts or deletes keys in a transaction that is not finished yet.
    fn begin(&mut self, numbers: impl Iterator<Item = usize>, is_put: bool) -> WriteTxn<'_> {
        let keys: Vec<_> = numbers.map(|number| self.key(number)).collect();
        let mut txn = self.store.begin(&mut self.writer);
        for key in keys {
            if is_put {
                txn.put(&key, b"", 0);
            } else {
                txn.delete_range(KeyRange::Single(&key));
            }
        }
        txn
    }

    fn write(&mut self, numbers: impl Iterator<Item = usize>, is_put: bool) -> i64 {
        self.begin(numbers, is_put).finish().revision
    }

    /// Returns a request for a page, or for the count alone if `limit` is 0.
    fn request(
        &self,
        start: usize,
        end: Option<usize>,
        limit: usize,
        revision: i64,
    ) -> RangeRequest {
        RangeRequest {
            key: self.key(start),
            range_end: end.map_or(Bytes::from_static(&[0]), |end| self.key(end)),
            limit: i64::try_from(limit).unwrap(),
            count_only: limit == 0,
            revision,
            ..RangeRequest::default()
        }
    }

    /// Returns the count of a response, and the number of values and tallies that were read for it.
    fn read(&self, request: &RangeRequest) -> (usize, usize) {
        VISITS.set(0);
        let count = self.store.reader().range(request).unwrap().count;
        (usize::try_from(count).unwrap(), VISITS.get())
    }
}

const KEYS: usize = 5000;

#[derive(Debug, Clone)]
enum Step {
    Write {
        first: usize,
        keys: usize,
        stride: usize,
        is_put: bool,
    },
    /// Starts a compaction at this percentage of the history. It advances a little with each later step.
    Compact(i64),
    Restart,
    /// Reads a few pages at this percentage of the history.
    List {
        start: usize,
        end: Option<usize>,
        limit: usize,
        part: i64,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let keys = prop_oneof![1usize..4, 1usize..1500];
    let stride = prop_oneof![Just(1usize), 1usize..200];
    let end = prop_oneof![Just(None), Just(Some(KEYS - 100)), (0..KEYS).prop_map(Some)];
    let limit = prop_oneof![Just(0usize), 1usize..300];
    let step = prop_oneof![
        8 => (0..KEYS, keys, stride, any::<bool>()).prop_map(|(first, keys, stride, is_put)| Step::Write { first, keys, stride, is_put }),
        2 => (0i64..=100).prop_map(Step::Compact),
        1 => Just(Step::Restart),
        8 => (0..KEYS / 2, end, limit, 0i64..=120).prop_map(|(start, end, limit, part)| Step::List { start, end, limit, part }),
    ];
    prop::collection::vec(step, 1..50)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: crate::cases(16), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn range_count_agrees_with_a_naive_count(steps in steps(), prefix_bytes in prop_oneof![Just(1usize), Just(1000)], stride in 1usize..3) {
        let mut fixture = Fixture::new(prefix_bytes);
        let mut exists: Vec<_> = (0..KEYS).map(|number| number % stride == 0).collect();
        let mut lowest = fixture.write((0..KEYS).step_by(stride), true);
        let mut model = BTreeMap::from([(lowest, exists.clone())]);
        let mut compaction: Option<Compaction> = None;
        for step in steps {
            let current = fixture.store.current_revision();
            let revision_at = |part: i64| lowest + (current - lowest) * part.min(100) / 100;
            match step {
                Step::Write { first, keys, stride, is_put } => {
                    let numbers = (first..KEYS).step_by(stride).take(keys);
                    let (reader, all) = (fixture.store.reader(), fixture.request(0, None, 0, 0));
                    let txn = fixture.begin(numbers.clone(), is_put);
                    // The index is ahead of readers until the transaction ends.
                    prop_assert_eq!(reader.range(&all).unwrap().count, naive_count(&exists));
                    numbers.for_each(|number| exists[number] = is_put);
                    let own = txn.source().count(KeyRange::From(b""), txn.revision(), 0).unwrap();
                    prop_assert_eq!(own, naive_count(&exists));
                    model.insert(txn.finish().revision, exists.clone());
                    prop_assert_eq!(i64::try_from(reader.key_count()).unwrap(), own);
                }
                Step::Compact(part) if revision_at(part) > lowest => {
                    if let Some(earlier) = compaction.take() {
                        earlier.run(&mut fixture.writer, 1000).unwrap();
                    }
                    lowest = revision_at(part);
                    compaction = Some(fixture.store.compact(&mut fixture.writer, lowest).unwrap());
                }
                Step::Compact(_) => {}
                Step::Restart => {
                    let restored = Store::open(fixture.writer.reader(), Rules::default()).unwrap();
                    (fixture.store, compaction) = (restored.store, restored.compaction);
                }
                Step::List { start, end, limit, part } => {
                    let at = revision_at(part);
                    for page in [0, 1, 1, 2, 9, 3] {
                        let start = start + page * limit.max(50);
                        let expected = naive_count(model[&at].get(start..end.unwrap_or(KEYS)).unwrap_or(&[]));
                        let (reader, request) = (fixture.store.reader(), fixture.request(start, end, limit, at));
                        let quick = reader.range_if_quick(&request).unwrap();
                        let range = reader.range(&request).unwrap();
                        prop_assert_eq!(range.count, expected);
                        prop_assert_eq!(range.more, limit > 0 && expected > request.limit);
                        prop_assert_eq!(i64::try_from(range.kvs.len()).unwrap(), expected.min(request.limit));
                        prop_assert!(quick.is_none_or(|quick| quick == range));
                    }
                }
            }
            compaction.take_if(|compaction| compaction.step(300).unwrap().apply(&mut fixture.writer).is_break());
        }
    }
}

fn naive_count(exists: &[bool]) -> i64 {
    exists.iter().map(|exists| i64::from(*exists)).sum()
}

/// Returns the visits for the first page of a list, for its dearest later page, and for a count at its revision.
fn visits_of_list(keys: usize) -> [usize; 3] {
    // The range has the even numbers below `end`, and further keys follow it.
    let (mut fixture, end) = (Fixture::new(1), 2 * keys);
    let at = fixture.write((0..end + 2000).step_by(2), true);
    let (count, first) = fixture.read(&fixture.request(0, Some(end), 500, 0));
    assert_eq!(count, keys);

    // Updates, and changes outside the range, do not make a count dearer.
    fixture.write((0..end).step_by(end / 100), true);
    fixture.write(end + 200..end + 1000, false);
    let (count, count_only) = fixture.read(&fixture.request(0, Some(end), 0, at));
    assert_eq!(count, keys);

    let mut later = 0;
    for page in 1..10 {
        // Creations and deletions are spread over the whole range.
        fixture.write((2 * page + 1..end).step_by(end / 100 + 2 * page), true);
        fixture.write((2 * page..end).step_by(end / 100 + 2 * page), false);
        let (count, visits) = fixture.read(&fixture.request(1000 * page, Some(end), 500, at));
        assert_eq!(count, keys - 500 * page);
        later = later.max(visits);
    }
    [first, later, count_only]
}

#[test]
fn page_visits_do_not_grow_with_the_range() {
    let (small, large) = (visits_of_list(10_000), visits_of_list(100_000));
    for (small, large) in small.into_iter().zip(large) {
        assert!(small < 1200 && 2 * large <= 3 * small, "{small} and {large} visits");
    }
}

#[test]
fn count_that_visits_many_keys_is_quick_only_when_remembered() {
    let mut fixture = Fixture::new(1);
    let at = fixture.write(0..KEYS, true);
    fixture.write((0..KEYS).step_by(10), false);
    let (reader, request) = (fixture.store.reader(), fixture.request(0, None, 0, at));
    assert_eq!(reader.range_if_quick(&request).unwrap(), None);
    assert_eq!(fixture.read(&request).0, KEYS);
    assert_eq!(reader.range_if_quick(&request).unwrap().map(|range| range.count), Some(5000));
}

#[test]
fn remembered_count_is_not_used_after_a_snapshot_is_installed() {
    let [mut fixture, other] = [10, 20].map(|keys| {
        let mut fixture = Fixture::new(1);
        fixture.write(0..keys, true);
        fixture.write(0..1, false);
        fixture
    });
    let request = fixture.request(0, None, 0, 2);
    assert_eq!(fixture.read(&request).0, 10);
    drop(fixture.store.replace(Loaded::read(&other.writer.view()).unwrap(), || ()));
    assert_eq!(fixture.read(&request).0, 20);
}

#[test]
fn remembered_counts_are_limited_in_number_and_size() {
    for (prefix_bytes, expected) in [(1, COUNTS_MAX), (RANGE_BYTES_MAX, 0)] {
        let mut fixture = Fixture::new(prefix_bytes);
        let at = fixture.write(0..100, true);
        fixture.write(0..1, false);
        for end in 1..100 {
            assert_eq!(fixture.read(&fixture.request(0, Some(end), 0, at)).0, end);
        }
        assert_eq!(fixture.store.reader().shared().recent_counts.lock().len(), expected);
    }
}
