//! Cuts power at any file operation, also during a compaction. The reopened store must be in the state at the consistent
//! index, and running the interrupted compaction again must leave exactly the right rows.

use std::collections::BTreeSet;

use mvcc::watch::{Body, Hub, Limits, WatchSpec};
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, WatchCreateRequest};
use vfs::sim::{Replayer, Seeded, SimDisk};

use crate::common::{self, Fixture, Model};

/// The model after each entry. The position is the consistent index.
struct History {
    states: Vec<Model>,
}

/// Writes, deletes and compacts, with commits in between, and records the model after each entry.
fn run(seed: u64, fixture: &mut Fixture) -> History {
    let mut random = Seeded::new(seed);
    let mut model = Model::default();
    let mut states = vec![model.clone()];
    for _ in 0..120 {
        let key = format!("k{}", random.below(6));
        match random.below(12) {
            0..7 => {
                let value = "v".repeat(random.below(300));
                let request =
                    PutRequest { key: key.into(), value: value.into(), ..Default::default() };
                let (_, _changes) =
                    fixture.put(&request, &BTreeSet::new()).expect("nothing to refuse");
                model.put(&request).expect("nothing to refuse");
            }
            7..9 => {
                let range_end = if random.below(3) == 0 { "\0" } else { "" };
                let request = DeleteRangeRequest {
                    key: key.into(),
                    range_end: range_end.into(),
                    ..Default::default()
                };
                let Fixture { store, writer, .. } = &mut *fixture;
                let (_, _changes) = store.delete_range(writer, &request).expect("rows are sound");
                model.delete_range(&request);
            }
            9 => {
                let back = i64::try_from(random.below(5)).expect("small");
                let revision = model.current - back;
                if let Ok(compaction) = fixture.store.compact(&mut fixture.writer, revision) {
                    model.compact(revision).expect("as the store");
                    fixture.compactions.push(compaction);
                }
            }
            _ => {}
        }
        states.push(model.clone());
        let index = u64::try_from(states.len() - 1).expect("small");
        fixture.writer.set_consistent_index(index, 1);
        fixture.writer.publish();
        for _ in 0..random.below(3) {
            fixture.step_compaction(1 + random.below(4));
        }
        if random.below(6) == 0 {
            let job = fixture.writer.take_commit().expect("no commit runs");
            job.run().expect("the disk is sound");
        }
    }
    History { states }
}

/// Opens a disk after a crash, and compares the store with the model.
fn check(disk: SimDisk, history: &History) {
    let mut fixture = Fixture::open(disk);
    let index = usize::try_from(fixture.writer.consistent().index).expect("small");
    let model = &history.states[index];
    let check_reads = |fixture: &Fixture| {
        assert_eq!(fixture.reader.current_revision(), model.current);
        assert_eq!(fixture.reader.compact_revision(), model.compacted);
        for at in model.compacted.max(1)..=model.current {
            let request = RangeRequest {
                key: "\0".into(),
                range_end: "\0".into(),
                revision: at,
                ..Default::default()
            };
            let response =
                fixture.reader.range(&request).expect("readable").into_response().expect("sound");
            assert_eq!(response.kvs, model.state(at).into_values().collect::<Vec<_>>(), "at {at}");
        }
    };
    check_reads(&fixture);
    fixture.finish_compactions();
    check_reads(&fixture);
    assert_eq!(fixture.rows(), model.rows());
    let hashed = fixture.reader.hash_kv(model.current).expect("readable").hashed;
    assert_eq!(hashed.hash, model.hash(&model.rows(), model.current, model.compacted, false));
}

#[test]
fn compaction_interrupted_by_crash_leaves_the_right_rows() {
    let images = u64::from(common::cases(2));
    for seed in 0..3 {
        let disk = SimDisk::new();
        // Create the database before recording.
        drop(Fixture::open(disk.clone()));
        disk.kill();
        let mut fixture = Fixture::open(disk.clone());
        disk.record();
        let history = run(seed, &mut fixture);
        let journal = disk.take_journal();
        let mut replayer = Replayer::new(&journal);
        let mut cuts = 0;
        loop {
            let plan = replayer.plan();
            for picks in plan.picks(images, seed) {
                check(plan.image(&picks), &history);
                cuts += 1;
            }
            if replayer.advance().is_none() {
                break;
            }
        }
        assert!(cuts > 100, "{cuts}");
    }
}

/// Returns a store whose key `k` was put at revision 2 and deleted at 3, with a scheduled compaction at 3.
fn compacting_at_a_deletion() -> Fixture {
    let mut fixture = Fixture::new();
    let put = PutRequest { key: "k".into(), ..Default::default() };
    let (_, _changes) = fixture.put(&put, &BTreeSet::new()).expect("nothing to refuse");
    let delete = DeleteRangeRequest { key: "k".into(), ..Default::default() };
    let Fixture { store, writer, compactions, .. } = &mut fixture;
    let (_, _changes) = store.delete_range(writer, &delete).expect("rows are sound");
    compactions.push(store.compact(writer, 3).expect("in range"));
    fixture
}

/// Older etcd releases also removed the tombstone at the compact revision.
#[test]
fn revision_does_not_decrease_after_a_crash_in_a_compaction_that_removed_all_rows() {
    let mut fixture = compacting_at_a_deletion();
    for (row, _) in fixture.rows() {
        fixture.writer.delete_row(row);
    }
    let fixture = fixture.restart();
    assert_eq!((fixture.rows().len(), fixture.reader.current_revision()), (0, 3));
}

#[test]
fn compact_revision_can_be_watched_and_hashed_also_after_a_restart() {
    let mut fixture = compacting_at_a_deletion();
    fixture.finish_compactions();
    for _ in 0..2 {
        let mut hub = Hub::new(3, Limits::default());
        let stream = hub.open_stream(std::time::Duration::ZERO, std::time::Duration::MAX);
        let request =
            WatchCreateRequest { key: "k".into(), start_revision: 3, ..Default::default() };
        hub.create(stream, &WatchSpec::new(&request).expect("valid"), 3);
        while hub.catch_up(&fixture.reader, 100).expect("rows are sound") {}
        let last = std::iter::from_fn(|| hub.poll(stream)).last().expect("a message").body;
        assert!(matches!(&last, Body::Events(events) if events.len() == 1), "{last:?}");
        assert_eq!(fixture.reader.hash_kv(3).expect("not compacted").hashed.revision, 3);
        fixture = fixture.restart();
    }
}
