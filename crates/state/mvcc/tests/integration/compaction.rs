//! The work of a compaction follows what it deletes. `model` and `crash` check which rows stay.

use std::collections::BTreeSet;

use mvcc::CompactionStep;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest};

use crate::common::Fixture;

fn put(fixture: &mut Fixture, number: usize, value_bytes: usize) {
    let (key, value) = (format!("k{number:04}").into(), vec![7; value_bytes].into());
    let (_, _changes) =
        fixture.put(&PutRequest { key, value, ..Default::default() }, &BTreeSet::new()).unwrap();
}

fn compact(fixture: &mut Fixture) -> mvcc::Compaction {
    fixture.commit();
    let revision = fixture.store.current_revision();
    fixture.store.compact(&mut fixture.writer, revision).unwrap()
}

/// Runs a compaction at the newest revision. Returns whether it has hashed, and the rows and kept bytes of each step that deletes.
fn steps(fixture: &mut Fixture, limit: usize, kept_bytes_max: u64) -> (bool, Vec<(usize, u64)>) {
    let (mut compaction, mut has_hashed, mut deletions) = (compact(fixture), false, Vec::new());
    loop {
        let step = compaction.step_within(limit, kept_bytes_max).unwrap();
        has_hashed |= step == CompactionStep::Hashed;
        if let CompactionStep::Delete { rows, kept_bytes, .. } = &step {
            deletions.push((rows.len(), *kept_bytes));
        }
        if step.apply(&mut fixture.writer).is_break() {
            return (has_hashed, deletions);
        }
    }
}

#[test]
fn large_database_is_read_only_where_rows_are_deleted_unless_its_hash_is_wanted() {
    let mut fixture = Fixture::new();
    (0..2000).for_each(|number| put(&mut fixture, number, 10_000));
    (0..5).for_each(|number| put(&mut fixture, 400 * number, 10_000));
    let (has_hashed, deletions) = steps(&mut fixture, 3, u64::MAX);
    assert!(!has_hashed && fixture.reader.compaction_hashes().is_empty());
    assert!(
        matches!(deletions[..], [(3, 30_000..=100_000), (2, 20_000..=70_000)]),
        "{deletions:?}"
    );
    assert_eq!(fixture.rows().len(), 2000);

    fixture.reader.want_compaction_hashes(1);
    for is_wanted in [true, false] {
        put(&mut fixture, 0, 1);
        let expected = fixture.reader.hash_kv(0).unwrap().hashed;
        assert_eq!(steps(&mut fixture, 100, u64::MAX).0, is_wanted);
        assert_eq!(fixture.reader.compaction_hashes().contains(&expected), is_wanted);
    }
}

#[test]
fn step_ends_after_the_leaf_that_exceeds_the_limit_and_an_emptied_leaf_costs_nothing() {
    let mut fixture = Fixture::new();
    (0..400).for_each(|number| put(&mut fixture, number, 300));
    (0..4).for_each(|number| put(&mut fixture, 100 * number, 300));
    let (_, deletions) = steps(&mut fixture, 1000, 1);
    assert!(deletions.iter().map(|(rows, _)| *rows).eq([1; 4]), "{deletions:?}");

    (0..400).for_each(|number| put(&mut fixture, number, 300));
    let (_, deletions) = steps(&mut fixture, 1000, 1);
    assert!(matches!(deletions[..], [(400, ..4096)]), "{deletions:?}");
}

/// Otherwise the put would outlive its tombstone, and the key would come back at the next start.
#[test]
fn next_compaction_deletes_the_rows_that_a_dropped_one_has_left() {
    for steps_before_drop in 0..8 {
        let mut fixture = Fixture::new();
        (0..3).for_each(|number| put(&mut fixture, number, 1));
        let all = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
        let (_, _changes) = fixture.store.delete_range(&mut fixture.writer, &all).unwrap();
        let dropped = compact(&mut fixture);
        fixture.compactions.push(dropped);
        (0..steps_before_drop).for_each(|_| fixture.step_compaction(2));
        put(&mut fixture, 9, 1);
        steps(&mut fixture, 1000, u64::MAX);
        assert_eq!(fixture.restart().rows().len(), 1, "after {steps_before_drop} steps");
    }
}

#[test]
fn compaction_that_skips_its_hash_stores_none_and_deletes_the_same_rows() {
    // Before the hash, and within it.
    for steps_before in [0, 3] {
        let mut fixture = Fixture::new();
        (0..20).for_each(|number| put(&mut fixture, number % 2, 1));
        let mut compaction = compact(&mut fixture);
        (0..steps_before).for_each(|_| drop(compaction.step(2).unwrap()));
        compaction.skip_hash();
        compaction.run(&mut fixture.writer, 2).unwrap();
        assert!(fixture.reader.compaction_hashes().is_empty());
        assert_eq!(fixture.rows().len(), 2);
    }
}

#[test]
fn step_compacts_only_a_part_of_a_large_index() {
    let mut fixture = Fixture::new();
    (0..9000).for_each(|number| put(&mut fixture, number, 1));
    let mut compaction = compact(&mut fixture);
    // The first step only begins.
    for _ in 0..3 {
        assert_eq!(compaction.step(1).unwrap(), CompactionStep::Again { is_waiting: false });
    }
}

#[test]
fn only_a_full_step_of_deletions_is_followed_by_a_pause() {
    let mut fixture = Fixture::new();
    (0..6).for_each(|_| put(&mut fixture, 0, 1));
    let (mut compaction, mut pauses) = (compact(&mut fixture), Vec::new());
    loop {
        let step = compaction.step(3).unwrap();
        if let CompactionStep::Delete { rows, .. } = &step {
            pauses.push((rows.len(), step.wants_pause()));
        }
        if step.apply(&mut fixture.writer).is_break() {
            break;
        }
    }
    assert_eq!(pauses, [(3, true), (2, false)]);
}

/// They are of the old database, which may be replaced because it is wrong.
#[test]
fn received_database_drops_the_hashes_of_earlier_compactions() {
    let (mut leader, mut follower) = (Fixture::new(), Fixture::new());
    put(&mut follower, 0, 1);
    steps(&mut follower, 10, u64::MAX);
    assert_eq!(follower.reader.compaction_hashes().len(), 1);
    (0..3).for_each(|number| put(&mut leader, number, 1));
    leader.commit();
    let index = leader.writer.consistent().index;
    leader.send_database(&follower, index);
    drop(follower.install(index, || {}));
    assert!(follower.reader.compaction_hashes().is_empty());
}

#[test]
fn hash_of_revision_0_is_that_of_the_newest_even_after_a_compaction_at_0() {
    let mut fixture = Fixture::new();
    let compaction = fixture.store.compact(&mut fixture.writer, 0).unwrap();
    compaction.run(&mut fixture.writer, 10).unwrap();
    put(&mut fixture, 0, 1);
    assert_eq!(fixture.reader.hash_kv(0).unwrap().hashed.revision, 2);
}

/// To etcd, a tombstone at the compact revision is a row to keep. It then leaves out the older rows that it does not keep.
#[test]
fn hash_of_a_compaction_at_the_deletion_of_the_last_key_leaves_out_its_compacted_value() {
    let hash = |value_bytes| {
        let mut fixture = Fixture::new();
        put(&mut fixture, 0, value_bytes);
        steps(&mut fixture, 10, u64::MAX);
        let all = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
        let (_, _changes) = fixture.store.delete_range(&mut fixture.writer, &all).unwrap();
        steps(&mut fixture, 10, u64::MAX);
        fixture.reader.compaction_hashes()[0]
    };
    assert_eq!(hash(1), hash(2));
}
