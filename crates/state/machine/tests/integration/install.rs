//! Installs a backend received from another member.

#![allow(clippy::wildcard_enum_match_arm, reason = "a test stops at what it does not expect")]

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use backend::schema::Bucket;
use machine::{ConfChangeContext, Effect, Member, Payload};
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{
    AuthRoleAddRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
};
use proto::raftpb;
use vfs::OpenMode;

use crate::common::{Fixture, MEMBER};

fn add(id: u64, url: &str) -> Payload {
    let member = Member { id, peer_urls: vec![url.to_owned()], ..Member::default() };
    Payload::ConfChange(raftpb::ConfChange {
        node_id: id,
        context: Some(ConfChangeContext { member, is_promote: false }.encode().into()),
        ..raftpb::ConfChange::default()
    })
}

fn remove(id: u64) -> Payload {
    Payload::ConfChange(raftpb::ConfChange {
        node_id: id,
        r#type: raftpb::ConfChangeType::ConfChangeRemoveNode.into(),
        ..raftpb::ConfChange::default()
    })
}

fn put(key: &'static str, lease: i64) -> Op {
    Op::Put(PutRequest { key: key.into(), lease, ..PutRequest::default() })
}

/// Copies the committed database of one machine to the place where another expects that of the snapshot at `index`.
fn send_database(from: &mut Fixture, to: &Fixture, index: u64) {
    let mut stream = from.machine.writer().view().snapshot();
    let mut content = vec![0; usize::try_from(stream.len_bytes()).unwrap()];
    let mut filled = 0;
    while filled < content.len() {
        filled += stream.read(&mut content[filled..]).unwrap();
    }
    let name = backend::snapshot_db_name(index);
    let file = to.dir.open(&name, OpenMode::Create).unwrap();
    file.write_at(&content, 0).unwrap();
    file.sync_data().unwrap();
}

#[test]
fn install_uses_the_pass_of_the_download_only_for_the_same_file() {
    let (mut leader, mut follower) = (Fixture::new(), Fixture::new());
    leader.apply(add(MEMBER, "http://a:1"));
    leader.ok(Op::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 }));
    leader.ok(put("k", 7));
    leader.commit();
    let (snapshot, view) = (leader.machine.snapshot(), leader.machine.writer().view());
    let dir = Arc::clone(&follower.dir);
    let download = || {
        let (mut download, mut stream) =
            (backend::Download::create(&dir, 3, 0).unwrap(), view.snapshot());
        let mut content = vec![0; usize::try_from(stream.len_bytes()).unwrap()];
        stream.read(&mut content).unwrap();
        download.write(&content).unwrap();
        let rows = machine::check_download(&download).unwrap();
        download.keep().unwrap();
        rows
    };
    let rows = download();
    leader.ok(put("later", 0));
    leader.commit();
    send_database(&mut leader, &follower, 3);
    let error = follower.machine.receive_with(&snapshot, rows).unwrap_err().to_string();
    assert!(error.contains("has changed since it was checked"), "{error}");

    dir.remove(&backend::snapshot_db_name(3)).unwrap();
    let received = follower.machine.receive_with(&snapshot, download()).unwrap();
    drop(follower.machine.take_over(received, |_| {}).unwrap());
    follower.index = 3;
    follower.ok(put("new", 0));
    follower.commit();
    assert_eq!(follower.machine.reader().range(&get("k")).unwrap().count, 1);
    assert_eq!(follower.machine.writer().view().check(), []);
    follower.ok(Op::LeaseRevoke(LeaseRevokeRequest { id: 7 }));
    assert_eq!(follower.machine.reader().range(&get("k")).unwrap().count, 0);
}

fn get(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

#[test]
fn snapshot_install_takes_over_all_state() {
    let mut leader = Fixture::new();
    leader.apply(add(MEMBER, "http://a:1"));
    leader.apply(add(2, "http://b:1"));
    leader.ok(Op::LeaseGrant(LeaseGrantRequest { id: 8, ttl: 60 }));
    for key in ["x", "y", "z"] {
        leader.ok(put(key, 8));
    }
    leader.commit();
    let snapshot = leader.machine.snapshot();

    let mut follower = Fixture::new();
    follower.apply(add(MEMBER, "http://a:1"));
    follower.ok(put("old", 0));
    follower.commit();
    send_database(&mut leader, &follower, snapshot.metadata.index);

    let reader = follower.machine.reader();
    let lessor = follower.machine.lessor();
    assert!(follower.machine.install(&snapshot).unwrap().is_none());
    follower.index = snapshot.metadata.index;
    assert_eq!(follower.machine.applied(), leader.machine.applied());
    assert_eq!(follower.machine.membership(), leader.machine.membership());
    assert_eq!(follower.machine.conf_state(), leader.machine.conf_state());
    // Existing handles see the new content.
    assert_eq!(reader.current_revision(), 4);
    assert_eq!(lessor.lock().keys(lease::LeaseId(8)).count(), 3);
    assert_eq!(follower.rows(&Bucket::ALL), leader.rows(&Bucket::ALL));

    let (ours, theirs) = (follower.ok(put("next", 8)), leader.ok(put("next", 8)));
    assert_eq!(ours, theirs);
    assert_eq!(follower.rows(&Bucket::ALL), leader.rows(&Bucket::ALL));
}

/// The old state stays in use until the new one has been read.
#[test]
fn snapshot_install_of_invalid_state_changes_nothing() {
    let mut leader = Fixture::new();
    leader.apply(add(MEMBER, "http://a:1"));
    leader.ok(put("new", 0));
    leader.ok(put("new", 0));
    leader.commit();
    let sound = leader.machine.snapshot();

    let mut follower = Fixture::new();
    follower.apply(add(MEMBER, "http://a:1"));
    follower.ok(put("old", 0));
    follower.commit();
    let before = follower.rows(&Bucket::ALL);

    let missing = follower.machine.receive(&sound).unwrap_err().to_string();
    assert!(missing.contains("0000000000000003.snap.db is missing"), "{missing}");
    send_database(&mut leader, &follower, 3);
    let malformed = raftpb::Snapshot { data: Some("{".into()), ..sound.clone() };
    let refused = follower.machine.receive(&malformed).unwrap_err().to_string();
    assert!(refused.starts_with("document of the raft snapshot"), "{refused}");

    assert_eq!(follower.rows(&Bucket::ALL), before);
    assert_eq!(follower.machine.reader().range(&get("old")).unwrap().count, 1);
    follower.machine.install(&sound).unwrap();
    assert_eq!(follower.rows(&Bucket::ALL), leader.rows(&Bucket::ALL));
}

/// Otherwise a client could read rows of the new state with permissions that it has lost.
#[test]
fn snapshot_install_changes_permissions_before_reads_see_new_rows() {
    let mut leader = Fixture::new();
    leader.apply(add(MEMBER, "http://a:1"));
    leader.ok(Op::AuthRoleAdd(AuthRoleAddRequest { name: "r".to_owned() }));
    leader.ok(put("k", 0));
    leader.commit();
    let mut follower = Fixture::new();
    follower.apply(add(MEMBER, "http://a:1"));
    follower.commit();
    send_database(&mut leader, &follower, 3);

    let in_force = &AtomicU64::new(follower.machine.auth().revision());
    let reader = &follower.machine.reader();
    let received = follower.machine.receive(&leader.machine.snapshot()).unwrap();
    assert_eq!(reader.range(&get("k")).unwrap().count, 0, "the old state is served meanwhile");
    std::thread::scope(|scope| {
        let (done, is_done) = mpsc::channel();
        let share = |rights: &Arc<auth::Snapshot>| {
            scope.spawn(move || {
                let found = reader.range(&get("k")).unwrap();
                assert_eq!((found.count, in_force.load(Ordering::SeqCst)), (1, 2));
                // The receiver is gone if this read had to wait for the change of state.
                let _ = done.send(());
            });
            // The read may have to wait until the state has changed. If not, it is done long before this timeout.
            let _ = is_done.recv_timeout(Duration::from_millis(200));
            in_force.store(rights.revision(), Ordering::SeqCst);
        };
        drop(follower.machine.take_over(received, share).unwrap());
    });
}

/// etcd 3.8 sends no membership document, and a database may be ahead of the snapshot that it comes with.
#[test]
fn snapshot_install_repeats_results_of_recorded_conf_changes() {
    let mut leader = Fixture::new();
    leader.apply(add(MEMBER, "http://a:1"));
    leader.apply(add(2, "http://b:1"));
    let snapshot = raftpb::Snapshot { data: None, ..leader.machine.snapshot() };
    // The second change is refused: another member uses the URL.
    let changes = [add(3, "http://c:1"), add(4, "http://b:1"), remove(2), add(5, "http://b:1")];
    let first_results: Vec<_> = changes.iter().map(|change| leader.apply(change.clone())).collect();
    leader.commit();

    let mut follower = Fixture::new();
    follower.apply(add(MEMBER, "http://a:1"));
    follower.commit();
    send_database(&mut leader, &follower, snapshot.metadata.index);
    follower.machine.install(&snapshot).unwrap();
    follower.index = snapshot.metadata.index;
    let conf_changes = |applied: &machine::Applied| {
        let changes = applied.effects.iter().filter_map(|effect| match effect {
            Effect::ConfChange(change) => Some(change.clone()),
            _ => None,
        });
        changes.collect::<Vec<_>>()
    };
    for (change, first) in changes.into_iter().zip(&first_results) {
        assert_eq!(conf_changes(&follower.apply(change)), conf_changes(first));
    }
    assert_eq!(follower.machine.conf_state(), leader.machine.conf_state());
    assert_eq!(follower.machine.membership(), leader.machine.membership());
}
