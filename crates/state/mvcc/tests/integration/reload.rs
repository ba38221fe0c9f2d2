//! A member that is far behind installs the content of another one. Reads see either the old or the new state, and
//! watchers continue where they were.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use mvcc::{
    CompactionStep,
    watch::{Body, Hub, Limits, WatchSpec},
};
use proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};

use crate::common::Fixture;

/// Applies entry `index` of the log that both members have.
fn apply(fixture: &mut Fixture, index: u64) -> mvcc::Changes {
    let key = format!("k{:03}", index % 100);
    let lease = i64::from(index.is_multiple_of(7));
    let request = PutRequest {
        key: key.into(),
        value: index.to_string().into(),
        lease,
        ..Default::default()
    };
    let (_, changes) = fixture.put(&request, &BTreeSet::from([1])).expect("nothing to refuse");
    fixture.writer.set_consistent_index(index, 1);
    fixture.writer.publish();
    changes
}

fn all_at(revision: i64) -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() }
}

#[test]
fn snapshot_install_replaces_all_content_at_once() {
    let mut leader = Fixture::new();
    for index in 1..=1000 {
        apply(&mut leader, index);
    }
    let compaction = leader.store.compact(&mut leader.writer, 500).expect("in range");
    compaction.run(&mut leader.writer, 100).expect("rows are sound");
    leader.writer.take_commit().expect("no commit runs").run().expect("the disk is sound");

    let mut follower = Fixture::new();
    for index in 1..=300 {
        apply(&mut follower, index);
    }
    let stale = follower.store.compact(&mut follower.writer, 200).expect("in range");
    follower.compactions.push(stale);
    leader.send_database(&follower, 1000);

    // One watcher is synced, one has to catch up, and one starts in the future. All need revisions that come with the snapshot.
    let mut hub = Hub::new(follower.reader.current_revision(), Limits::default());
    let watched = hub.open_stream(Duration::ZERO, Duration::from_secs(600));
    for start_revision in [0, 250, 600] {
        let request =
            WatchCreateRequest { key: "k007".into(), start_revision, ..Default::default() };
        hub.create(
            watched,
            &WatchSpec::new(&request).expect("sound"),
            follower.reader.current_revision(),
        );
    }

    let (reader, done) = (follower.reader.clone(), &AtomicBool::new(false));
    let replaced = std::thread::scope(|scope| {
        scope.spawn(move || {
            while !done.load(Ordering::Relaxed) {
                let range = reader.range(&all_at(0)).expect("readable");
                assert!(range.revision == 301 || range.revision == 1001);
                let newest = range.revision;
                let response = range.into_response().expect("sound");
                assert_eq!(response.count, 100);
                assert_eq!(response.kvs.iter().map(|pair| pair.mod_revision).max(), Some(newest));
                let hashed = reader.hash_kv(0).expect("readable").hashed;
                assert!(hashed.revision == 301 || hashed.revision == 1001);
            }
        });
        let replaced = follower.install(1000, || {});
        done.store(true, Ordering::Relaxed);
        replaced
    });
    assert!(replaced.compaction.is_none());
    let expected: BTreeSet<_> = (901..=1000)
        .filter(|index: &u64| index.is_multiple_of(7))
        .map(|index| format!("k{:03}", index % 100))
        .collect();
    let attached: BTreeSet<_> = follower
        .attachments
        .iter()
        .map(|(_, key)| String::from_utf8_lossy(key).into_owned())
        .collect();
    assert_eq!(attached, expected);

    assert_eq!(follower.reader.compact_revision(), 500);
    for revision in [500, 777, 1001] {
        assert_eq!(
            follower.reader.range(&all_at(revision)).expect("readable").kvs,
            leader.reader.range(&all_at(revision)).expect("readable").kvs
        );
    }
    assert_eq!(follower.rows(), leader.rows());
    assert_eq!(
        follower.reader.hash_kv(900).expect("readable").hashed,
        leader.reader.hash_kv(900).expect("readable").hashed
    );
    // The compaction of the old content is abandoned.
    let stale = follower.compactions.first_mut().expect("it was made");
    assert_eq!(stale.step(100).expect("nothing is read"), CompactionStep::Abandoned);

    hub.resync(follower.reader.current_revision());
    while hub.catch_up(&follower.reader, 64).expect("rows are sound") {}
    let batch = apply(&mut follower, 1007).batch.expect("a change");
    hub.publish(&batch, &follower.reader).expect("rows are sound");
    let (mut counts, mut ended) = ([0; 3], Vec::new());
    while let Some(message) = hub.poll(watched) {
        match message.body {
            Body::Events(events) => {
                counts[usize::try_from(message.watch_id).expect("small")] += events.len()
            }
            Body::Compacted { compact_revision } => {
                ended.push((message.watch_id, compact_revision))
            }
            Body::Created | Body::Refused { .. } | Body::Canceled | Body::Progress => {}
        }
    }
    // The first two watchers need revisions 302 and 250, which are compacted. The third one starts at 600.
    assert_eq!(ended, [(1, 500), (0, 500)]);
    assert_eq!(counts, [0, 0, 5]);
}
