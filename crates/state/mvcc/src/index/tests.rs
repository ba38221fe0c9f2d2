use std::collections::BTreeMap as Model;

use proptest::prelude::*;

use super::*;

/// A simple model: every change of every key, and compaction as etcd's documentation describes it.
#[derive(Default, Clone, Debug)]
struct Naive {
    rows: Model<Vec<u8>, Vec<(Revision, bool)>>,
}

impl Naive {
    fn find(&self, key: &[u8], at: i64) -> Option<Found> {
        let rows = self.rows.get(key)?;
        let upto: Vec<_> = rows.iter().filter(|(revision, _)| revision.main <= at).collect();
        let &&(modified, is_tombstone) = upto.last()?;
        if is_tombstone {
            return None;
        }
        let life: Vec<_> =
            upto.iter().rev().take_while(|(_, is_tombstone)| !is_tombstone).collect();
        Some(Found { modified, created: life.last()?.0.main, version: life.len() as i64 })
    }

    fn visit(&self, range: KeyRange<'_>, at: i64) -> Vec<(Vec<u8>, Found)> {
        let keys = self.rows.keys().filter(|key| range.contains(key));
        keys.filter_map(|key| Some((key.clone(), self.find(key, at)?))).collect()
    }

    fn kept(&self, key: &[u8], at: i64) -> Option<KeptRow> {
        let (revision, is_tombstone) =
            *self.rows.get(key)?.iter().rfind(|(revision, _)| revision.main <= at)?;
        (!is_tombstone || revision.main == at).then_some(KeptRow { revision, is_tombstone })
    }
}

/// Counts in steps of `keys_max` keys.
fn count(index: &KeyIndex, range: KeyRange<'_>, at: i64, keys_max: usize) -> usize {
    let mut part = index.count(range, at, keys_max);
    let mut count = part.count;
    while let Some(rest) = part.rest {
        part = index.count(range.rest_from(&rest), at, keys_max);
        count += part.count;
    }
    count
}

/// Returns the obsolete rows, in order.
fn compact(index: &mut KeyIndex, at: i64) -> Vec<RowKey> {
    let (mut obsolete, mut cursor) = (index.begin_compaction(at), Box::default());
    while index.compact_leaves(&mut cursor, 2, at, &mut obsolete) {}
    obsolete.sort_unstable();
    obsolete
}

fn put(revision: Revision, create_revision: i64, version: i64) -> RestoredRow {
    RestoredRow { revision, change: RestoredChange::Put { create_revision, version } }
}

fn tombstone(revision: Revision) -> RestoredRow {
    RestoredRow { revision, change: RestoredChange::Tombstone }
}

#[derive(Debug, Clone)]
enum Step {
    Put(u16),
    Delete(u16),
    Compact(u8),
    Check(u8),
}

fn key_of(number: u16) -> Vec<u8> {
    // Some keys are long, so that leaves are also split because of their size.
    let mut key = format!("k{number:x}").into_bytes();
    if number.is_multiple_of(97) {
        key.resize(9000, b'x');
    }
    key
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (0u16..400).prop_map(Step::Put),
        2 => (0u16..400).prop_map(Step::Delete),
        6 => (0u16..4).prop_map(Step::Put),
        3 => (0u16..4).prop_map(Step::Delete),
        1 => any::<u8>().prop_map(Step::Compact),
        1 => any::<u8>().prop_map(Step::Check),
    ];
    proptest::collection::vec(step, 1..600)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: crate::cases(48), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn key_index_agrees_with_the_model(steps in steps()) {
        let (mut index, mut naive) = (KeyIndex::default(), Naive::default());
        let (mut revision, mut compacted) = (1i64, 0i64);
        for step in steps {
            match step {
                Step::Put(number) => {
                    revision += 1;
                    let (key, at) = (key_of(number), Revision::first_of(revision));
                    let made = index.put(&key, at);
                    naive.rows.entry(key.clone()).or_default().push((at, false));
                    prop_assert_eq!(Some(made), index.find(&key, revision));
                }
                Step::Delete(number) => {
                    let key = key_of(number);
                    let existed = naive.find(&key, revision).is_some();
                    let at = Revision::first_of(revision + 1);
                    prop_assert_eq!(index.tombstone(&key, at), existed);
                    if existed {
                        revision += 1;
                        naive.rows.entry(key).or_default().push((at, true));
                    }
                }
                Step::Compact(part) => {
                    let at = compacted + (revision - compacted) * i64::from(part) / 255;
                    for key in naive.rows.keys() {
                        prop_assert_eq!(index.kept_at(key, at), naive.kept(key, at), "{:?} at {}", key, at);
                    }
                    let any = naive.rows.keys().any(|key| naive.kept(key, at).is_some());
                    prop_assert_eq!(index.keeps_any(b"", at, true), ControlFlow::Break(any));
                    compact(&mut index, at);
                    compacted = at;
                    // The model must find the same rows after the compaction.
                    for key in naive.rows.keys() {
                        prop_assert_eq!(index.kept_at(key, at), naive.kept(key, at), "{:?} after {}", key, at);
                    }
                }
                Step::Check(part) => {
                    let at = compacted + (revision - compacted) * i64::from(part) / 255;
                    let (low, high) = (key_of(u16::from(part)), key_of(u16::from(part) * 3));
                    for range in [KeyRange::From(b""), KeyRange::Until(&low, &high), KeyRange::Single(&low)] {
                        prop_assert_eq!(index.all(range, at), naive.visit(range, at));
                        prop_assert_eq!(count(&index, range, at, usize::from(part)), naive.visit(range, at).len());
                    }
                }
            }
        }
        let live = naive.visit(KeyRange::From(b""), revision).len();
        prop_assert_eq!(index.live(), live);
        compact(&mut index, revision);
        let newest = naive.rows.values().filter(|rows| rows.last().is_some_and(|(last, dead)| !dead || last.main == revision));
        prop_assert_eq!(index.len(), newest.count());
    }

    #[test]
    fn key_index_restored_from_rows_gives_the_same_answers(steps in steps(), batch in 1usize..300) {
        let (mut index, mut rows) = (KeyIndex::default(), Vec::new());
        let mut revision = 1;
        for step in steps {
            let at = Revision::first_of(revision + 1);
            match step {
                Step::Put(number) => {
                    let made = index.put(&key_of(number), at);
                    rows.push((key_of(number), put(at, made.created, made.version)));
                    revision += 1;
                }
                Step::Delete(number) => {
                    if index.tombstone(&key_of(number), at) {
                        rows.push((key_of(number), tombstone(at)));
                        revision += 1;
                    }
                }
                Step::Compact(part) => {
                    let at = revision * i64::from(part) / 255;
                    let deleted = rows.extract_if(.., |(key, row)| row.revision.main <= at && !index.keeps(key, row.revision, at));
                    let deleted: Vec<_> =
                        deleted.map(|(_, row)| RowKey { revision: row.revision, is_tombstone: row.change == RestoredChange::Tombstone }).collect();
                    prop_assert_eq!(compact(&mut index, at), deleted);
                }
                Step::Check(_) => {}
            }
        }
        let mut restored = KeyIndex::default();
        for batch in rows.chunks_mut(batch) {
            batch.sort_by(|a, b| a.0.cmp(&b.0));
            restored.restore(batch.iter().map(|(key, row)| (key.as_slice(), *row)));
        }
        let from = index.incomplete_below();
        for at in from..=revision {
            let all = KeyRange::From(b"");
            prop_assert_eq!(restored.all(all, at), index.all(all, at), "at {}", at);
            prop_assert_eq!(count(&restored, all, at, 100), index.all(all, at).len(), "at {}", at);
            prop_assert_eq!(restored.keeps_any(b"", at, false), index.keeps_any(b"", at, false));
        }
        prop_assert_eq!((restored.len(), restored.live()), (index.len(), index.live()));
    }
}

#[test]
fn compaction_keeps_a_tombstone_exactly_at_its_revision_until_the_next() {
    // As observed with etcd 3.5.30: a put at 3, deleted at 4; b put at 5, deleted at 6.
    let mut index = KeyIndex::default();
    index.put(b"a", Revision::first_of(3));
    index.tombstone(b"a", Revision::first_of(4));
    index.put(b"b", Revision::first_of(5));
    index.tombstone(b"b", Revision::first_of(6));
    index.put(b"c", Revision::first_of(7));

    let tombstone = |main| Some(KeptRow { revision: Revision::first_of(main), is_tombstone: true });
    assert_eq!(index.kept_at(b"a", 4), tombstone(4));
    compact(&mut index, 4);
    assert_eq!(index.len(), 3);
    assert_eq!(index.kept_at(b"a", 5), None);
    compact(&mut index, 5);
    assert_eq!(index.len(), 2);
    assert_eq!(index.kept_at(b"b", 6), tombstone(6));
    compact(&mut index, 7);
    assert_eq!(index.len(), 1);
}

#[test]
fn compaction_keeps_row_of_key_deleted_and_put_in_one_txn() {
    let mut index = KeyIndex::default();
    index.put(b"b", Revision::new(2, 0));
    index.tombstone(b"b", Revision::new(3, 0));
    assert_eq!(
        index.put(b"b", Revision::new(3, 1)),
        Found { modified: Revision::new(3, 1), created: 3, version: 1 }
    );
    assert!(index.keeps(b"b", Revision::new(3, 0), 3));
    assert!(index.keeps(b"b", Revision::new(3, 1), 3));
    assert!(!index.keeps(b"b", Revision::new(2, 0), 3));
    compact(&mut index, 3);
    assert_eq!(
        index.find(b"b", 3),
        Some(Found { modified: Revision::new(3, 1), created: 3, version: 1 })
    );
    compact(&mut index, 4);
    assert_eq!(index.find(b"b", 4).map(|found| found.modified), Some(Revision::new(3, 1)));
}

#[test]
fn compaction_keeps_version_and_create_revision() {
    let mut index = KeyIndex::default();
    for main in 2..=9 {
        index.put(b"k", Revision::first_of(main));
    }
    compact(&mut index, 7);
    assert_eq!(
        index.find(b"k", 7),
        Some(Found { modified: Revision::first_of(7), created: 2, version: 6 })
    );
    assert_eq!(index.put(b"k", Revision::first_of(10)).version, 9);
}

#[test]
fn key_index_restore_ignores_impossible_rows() {
    let mut index = KeyIndex::default();
    let first = Revision::first_of;
    let rows = [
        (b"k", put(first(2), 2, 1)),
        (b"k", put(first(2), 2, 1)),
        (b"k", tombstone(first(3))),
        (b"k", tombstone(first(4))),
        (b"t", tombstone(first(5))),
        (b"t", tombstone(first(6))),
    ];
    index.restore(rows.iter().map(|(key, row)| (key.as_slice(), *row)));
    index.finish_restore();
    let mut expected = KeyIndex::default();
    expected.put(b"k", first(2));
    expected.tombstone(b"k", first(3));
    assert_eq!(index.keys.get(b"k"), expected.keys.get(b"k"));
    assert_eq!(index.keys.get(b"t"), Some(&Entry::restored_tombstone(first(5))));
    assert_eq!(index.live(), 0);
    // The tombstones that the index has left out are deleted too, each by a compaction that reaches it.
    let dead = |main| RowKey::tombstone(first(main));
    assert_eq!(compact(&mut index, 5), [RowKey::put(first(2)), dead(3), dead(4)]);
    assert_eq!(compact(&mut index, 6), [dead(5), dead(6)]);
    // More changes in one transaction than the compact form can represent.
    let far = Revision::new(7, 1 << 40);
    index.restore([(b"far".as_slice(), put(far, 7, 1))].into_iter());
    assert_eq!(index.find(b"far", 7).map(|found| found.modified), Some(far));
    compact(&mut index, 8);
    assert_eq!(index.find(b"far", 8).map(|found| found.modified), Some(far));
}

#[test]
fn key_index_memory_per_key_is_bounded() {
    let keys = 100_000u64;
    let (mut ascending, mut scattered) = (KeyIndex::default(), KeyIndex::default());
    for number in 0..keys {
        let revision = Revision::first_of(i64::try_from(number).unwrap() + 2);
        ascending.put(format!("/registry/key/{number:010}").as_bytes(), revision);
        // An odd multiplier gives every number once, in scattered order.
        let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        scattered.put(format!("/registry/key/{mixed:010}").as_bytes(), revision);
    }
    let per_key = |bytes: usize| bytes / usize::try_from(keys).unwrap();
    assert!(
        per_key(ascending.keys.heap_bytes()) <= 24 + 24,
        "{}",
        per_key(ascending.keys.heap_bytes())
    );
    assert!(
        per_key(scattered.keys.heap_bytes()) <= 2 * (24 + 20),
        "{}",
        per_key(scattered.keys.heap_bytes())
    );
}

/// Watchers with `prev_kv` and compactions look up every revision of a key. Visiting the generations one by one would take
/// 9 * 10^10 steps.
#[test]
fn index_lookups_in_300_000_generations_finish() {
    let lives =
        (1..=300_000).map(|life| (Revision::first_of(2 * life), Revision::first_of(2 * life + 1)));
    let mut entry = Entry::restored_tombstone(Revision::first_of(1));
    for (put, delete) in lives.clone() {
        entry.put(put);
        entry.tombstone(delete);
    }
    for (put, delete) in lives {
        assert_eq!(entry.find(put.main).map(|found| found.modified), Some(put));
        assert_eq!(entry.find(delete.main), None);
        assert_eq!(
            entry.kept_at(delete.main),
            Some(KeptRow { revision: delete, is_tombstone: true })
        );
    }
}
