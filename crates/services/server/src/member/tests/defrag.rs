//! Defragmentation beside commits, compactions and shutdown, and its automatic start.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use locks::Mutex;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{AlarmType, CompactionRequest};
use tokio::sync::{Notify, oneshot};

use super::{PATIENCE, put_bytes, quiet_config};
use crate::config::{AutoDefrag, Config};
use crate::member::faulty::{FaultyDisk, Step};
use crate::member::unconnected;
use crate::ops::alarms;
use crate::ops::maintenance::defrag;
use crate::pipeline::Work;
use crate::state::{Refusal, Server};

const VALUE_BYTES: usize = 256 << 10;

/// Stores enough for several steps of a copy.
async fn fill(server: &Server, key: impl Fn(usize) -> String) {
    for index in 0..16 {
        put_bytes(server, &key(index), VALUE_BYTES).await.unwrap();
    }
}

async fn compact(server: &Server) -> i64 {
    let revision = server.storage.store.current_revision();
    let compaction = CompactionRequest { revision, physical: false };
    server.raft.propose(Op::Compaction(compaction).into()).await.unwrap();
    revision
}

/// Holds the first step of a copy, and records the commits and the swap from then on.
struct Gate {
    reached: Arc<Notify>,
    open: mpsc::Sender<()>,
    events: Arc<Mutex<Vec<&'static str>>>,
    copy_syncs: Arc<AtomicUsize>,
}

impl Gate {
    fn new(disk: &FaultyDisk) -> Self {
        let (open, opened) = mpsc::channel::<()>();
        let gate = Self {
            reached: Arc::default(),
            open,
            events: Arc::default(),
            copy_syncs: Arc::default(),
        };
        let copy_syncs = Arc::clone(&gate.copy_syncs);
        let (reached, events) = (Arc::clone(&gate.reached), Arc::clone(&gate.events));
        let opened = Mutex::new(opened);
        disk.set_rule(move |step, name| -> io::Result<()> {
            let is_copy = name.starts_with("db.tmp.");
            if step == Step::Open && is_copy {
                events.lock().clear();
                reached.notify_one();
                // Returns when the sender is dropped.
                let _ = opened.lock().recv();
            } else if step == Step::Rename && is_copy {
                events.lock().push("swap");
            } else if step == Step::Sync && name == "db" {
                events.lock().push("commit");
            } else if step == Step::Sync && is_copy {
                copy_syncs.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        });
        gate
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_continue_during_the_copy_and_a_compaction_waits_for_it() {
    let _watchdog = testenv::watchdog();
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::new());
    let (member, _) = unconnected::start_on_disk(quiet_config(dir.path()), &disk).await;
    let server = Arc::clone(&member.server);
    fill(&server, |_| "key".to_owned()).await;
    let Gate { reached, open, events, .. } = Gate::new(&disk);
    let defragmentation = defrag::rewrite(&server);
    reached.notified().await;
    let revision = compact(&server).await;
    let (reply, committed) = oneshot::channel();
    server.pipeline.node.send_all([stages::apply::Request::Commit(reply).into()]);
    put_bytes(&server, "meanwhile", 1).await.unwrap();
    assert!(*server.storage.compacted.borrow() < revision);
    drop(open);
    committed.await.unwrap().unwrap();
    defragmentation.await.unwrap();
    assert_eq!(events.lock().first(), Some(&"commit"));

    // The compaction continues, and the next defragmentation waits for it.
    defrag::rewrite(&server).await.unwrap();
    assert_eq!(*server.storage.compacted.borrow(), revision);
    assert!(server.storage.backend.size().total_bytes < 2 * VALUE_BYTES as u64);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_takes_larger_steps_only_while_a_caller_is_short_of_time() {
    let _watchdog = testenv::watchdog();
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::new());
    let (member, _) = unconnected::start_on_disk(quiet_config(dir.path()), &disk).await;
    let server = Arc::clone(&member.server);
    fill(&server, |index| format!("key{index}")).await;
    let Gate { reached, open, copy_syncs, .. } = Gate::new(&disk);
    let release = async {
        reached.notified().await;
        // The caller's timer fires before this one, so its request is ahead of the put.
        tokio::time::sleep(Duration::from_millis(10)).await;
        put_bytes(&server, "meanwhile", 1).await.unwrap();
        drop(open);
    };
    tokio::join!(biased; defrag::defragment(&server, Some(Duration::ZERO)), release).0.unwrap();
    let hurried = copy_syncs.swap(0, Ordering::Relaxed);
    // The end of the last step reaches the apply stage before this commit ends.
    server.raft.commit().await.unwrap();
    defrag::defragment(&server, None).await.unwrap();
    let paced = copy_syncs.load(Ordering::Relaxed);
    assert!(hurried + 4 <= paced, "{hurried} and {paced} syncs");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_cancels_the_copy_and_removes_it() {
    let _watchdog = testenv::watchdog();
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::new());
    let (member, _) = unconnected::start_on_disk(quiet_config(dir.path()), &disk).await;
    let server = Arc::clone(&member.server);
    fill(&server, |index| format!("key{index}")).await;
    let Gate { reached, open, events, .. } = Gate::new(&disk);
    let defragmentation = defrag::rewrite(&server);
    reached.notified().await;
    server.pipeline.node.send_all([Work::Node(stages::node::Input::Stop)]);
    drop(open);
    assert_eq!(defragmentation.await.unwrap_err().to_string(), Refusal::Stopped.to_string());
    member.stop().await;
    assert!(!events.lock().contains(&"swap"));
    for entry in std::fs::read_dir(server.config.db_path().parent().unwrap()).unwrap() {
        let name = entry.unwrap().file_name();
        assert!(!name.to_string_lossy().starts_with("db.tmp"), "{name:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_member_defragments_and_clears_only_its_own_nospace_alarm() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        quota_backend_bytes: 3 << 20,
        auto_defrag: Some(AutoDefrag { min_bytes: 100 << 20 }),
        auto_disalarm: true,
        ..quiet_config(dir.path())
    };
    let (member, _) = unconnected::start(config).await;
    let server = Arc::clone(&member.server);
    while put_bytes(&server, "key", VALUE_BYTES).await.is_ok() {}
    server.raft.commit().await.unwrap();
    let (own, other) = (server.local.member_id.0, server.local.member_id.0 ^ 1);
    let alarmed = |kind: AlarmType| -> Vec<u64> {
        server.cluster.get().alarms.list(kind.into()).iter().map(|alarm| alarm.member_id).collect()
    };
    assert_eq!(alarmed(AlarmType::Nospace), [own]);
    alarms::raise(&server.raft, other, AlarmType::Nospace).await.unwrap();
    compact(&server).await;
    let cleared = async {
        while alarmed(AlarmType::Nospace).contains(&own) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, cleared).await.unwrap();
    assert_eq!(alarmed(AlarmType::Nospace), [other]);
    assert!(server.storage.backend.size().total_bytes < 1 << 20);
    member.stop().await;
}
