//! Watchers that read history while the state of another member is being installed.

use std::{collections::BTreeSet, sync::mpsc, time::Duration};

use mvcc::watch::{Body, Hub, Limits, WatchSpec};
use proto::etcdserverpb::{PutRequest, WatchCreateRequest};

use crate::common::Fixture;

fn apply(fixture: &mut Fixture, index: u64) {
    let request =
        PutRequest { key: "k".into(), value: index.to_string().into(), ..Default::default() };
    fixture.put(&request, &BTreeSet::new()).expect("nothing to refuse");
    fixture.writer.set_consistent_index(index, 1);
    fixture.writer.publish();
}

/// The rows are those of the new state from the first moment on, so its compact revision must become visible with them.
#[test]
fn watch_catch_up_during_snapshot_install_loses_no_event() {
    // Both members have 300 entries. The leader continues to 400, and compacts at revision 250.
    let (mut leader, mut follower) = (Fixture::new(), Fixture::new());
    for index in 1..=300 {
        apply(&mut leader, index);
        apply(&mut follower, index);
    }
    for index in 301..=400 {
        apply(&mut leader, index);
    }
    let compaction = leader.store.compact(&mut leader.writer, 250).expect("in range");
    compaction.run(&mut leader.writer, 100).expect("rows are sound");
    leader.writer.take_commit().expect("no commit runs").run().expect("the disk is sound");
    leader.send_database(&follower, 400);

    // A client of the follower requests all events since revision 100.
    let reader = follower.reader.clone();
    let mut hub = Hub::new(reader.current_revision(), Limits::default());
    let stream = hub.open_stream(Duration::ZERO, Duration::from_secs(600));
    let request = WatchCreateRequest { key: "k".into(), start_revision: 100, ..Default::default() };
    hub.create(stream, &WatchSpec::new(&request).expect("sound"), reader.current_revision());

    std::thread::scope(|scope| {
        let (hub, reader) = (&mut hub, &reader);
        let (caught_up, is_caught_up) = mpsc::channel();
        drop(follower.install(400, || {
            // The watch stage may catch up at this moment.
            scope.spawn(move || {
                while hub.catch_up(reader, 4096).expect("rows are sound") {}
                // The receiver is gone if the hub had to wait.
                let _ = caught_up.send(());
            });
            // The hub may have to wait until the state has changed. If not, it is done long before this timeout.
            let _ = is_caught_up.recv_timeout(Duration::from_millis(200));
        }));
    });
    hub.resync(reader.current_revision());
    while hub.catch_up(&reader, 4096).expect("rows are sound") {}

    let (mut events, mut compacted) = (0, None);
    while let Some(message) = hub.poll(stream) {
        match message.body {
            Body::Events(found) => events += found.len(),
            Body::Compacted { compact_revision } => compacted = Some(compact_revision),
            Body::Created | Body::Refused { .. } | Body::Canceled | Body::Progress => {}
        }
    }
    assert_eq!((events, compacted), (0, Some(250)));
}
