//! Tests with a member whose syncs hang.

use std::sync::mpsc;
use std::time::Duration;

use locks::Mutex;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, PutRequest};
use stages::stall::Stage;
use tower_service::Service as _;

use crate::config::Config;
use crate::member::faulty::{FaultyDisk, Step};
use crate::member::unconnected;
use crate::state::{RaftNode, Refusal};

fn config(dir: &std::path::Path) -> Config {
    let (heartbeat, election) = (Duration::from_millis(10), Duration::from_millis(100));
    Config { heartbeat, election, ..unconnected::config(dir) }
}

/// Lets the syncs of files whose names end like this hang, until the returned sender is dropped.
fn hang(disk: &FaultyDisk, suffix: &'static str) -> mpsc::Sender<()> {
    let (sender, ends) = mpsc::channel();
    let ends = Mutex::new(ends);
    disk.set_rule(move |step, name| {
        if step == Step::Sync && name.ends_with(suffix) {
            let _ = ends.lock().recv();
        }
        Ok(())
    });
    sender
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_a_hung_sync_is_alive_but_not_ready() {
    for (suffix, stage) in [(".wal", Stage::Wal), ("db", Stage::Commit)] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::new());
        let (member, routes) = unconnected::start_on_disk(config(dir.path()), &disk).await;
        let server = unconnected::server(&member);
        let mut stalls = server.health.stall.subscribe();
        let hung = hang(&disk, suffix);
        let put = Op::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
        let get = async |path: &str| {
            let request = http::Request::get(path).body(axum::body::Body::empty()).unwrap();
            let response = routes.clone().call(request).await.unwrap();
            let status = response.status().as_u16();
            let body =
                axum::body::to_bytes(axum::body::Body::new(response.into_body()), usize::MAX).await;
            (status, String::from_utf8(body.unwrap().to_vec()).unwrap())
        };
        let observe = async {
            stalls.wait_for(|stalled| *stalled == Some(stage)).await.unwrap();
            for path in ["/readyz", "/readyz/disk"] {
                let (status, body) = get(path).await;
                assert_eq!(status, 503);
                assert!(body.starts_with(&format!("[-]disk failed: {}", stage.name())), "{body}");
            }
            assert_eq!(get("/livez").await.0, 200);
            assert!(get("/metrics").await.1.contains("\nretcd_disk_stalled 1\n"));
            drop(hung);
            stalls.wait_for(Option::is_none).await.unwrap();
        };
        // The put times out if the machine is very slow.
        let (_, ()) = tokio::join!(server.raft.propose(put.into()), observe);
        member.stop().await;
    }
}

/// Lets all writes to the database fail from the next commit on, although the volume reports free space.
async fn use_up_quota(disk: &FaultyDisk, raft: &RaftNode) {
    raft.commit().await.unwrap();
    disk.set_rule(|step, name| match (step, name) {
        (Step::Write, "db") => Err(std::io::ErrorKind::QuotaExceeded.into()),
        _ => Ok(()),
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_without_space_is_a_stall_and_fails_its_callers() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::new());
    let (member, _) = unconnected::start_on_disk(config(dir.path()), &disk).await;
    let raft = &unconnected::server(&member).raft;
    let mut stalls = unconnected::server(&member).health.stall.subscribe();
    use_up_quota(&disk, raft).await;
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    raft.propose(Op::Put(put).into()).await.unwrap();
    let refusal = raft.commit().await.unwrap_err();
    assert!(matches!(refusal, Refusal::Request(machine::RequestError::NoSpace)), "{refusal}");
    stalls.wait_for(|stalled| *stalled == Some(Stage::Commit)).await.unwrap();
    disk.set_rule(|_, _| Ok(()));
    stalls.wait_for(Option::is_none).await.unwrap();
    raft.commit().await.unwrap();
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_has_withdrawn_is_stalled() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(config(dir.path())).await;
    let server = unconnected::server(&member);
    // `tasks::space` resets the flag whenever the status of the volume changes.
    while server.health.stalled().is_none() {
        server.health.withdrawn.set(true);
        tokio::time::sleep(server.config.heartbeat).await;
    }
    server.health.withdrawn.set(false);
    server.health.stall.subscribe().wait_for(Option::is_none).await.unwrap();
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_skips_a_commit_without_space_and_the_wal_restores_it() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::new());
    let (member, _) = unconnected::start_on_disk(config(dir.path()), &disk).await;
    let raft = &unconnected::server(&member).raft;
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    raft.propose(Op::Put(put).into()).await.unwrap();
    use_up_quota(&disk, raft).await;
    let delete = DeleteRangeRequest { key: "k".into(), ..DeleteRangeRequest::default() };
    raft.propose(Op::DeleteRange(delete).into()).await.unwrap();
    unconnected::shut_down(member).await.unwrap();
    let (member, _) = unconnected::start(config(dir.path())).await;
    assert_eq!(unconnected::server(&member).storage.store.current_revision(), 3);
    member.stop().await;
}

/// A lease grant is not held back before it is proposed, like the entries that a follower gets.
#[tokio::test(flavor = "multi_thread")]
async fn apply_pauses_while_the_commit_backlog_is_full() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::new());
    let config = Config {
        memory_limit: memory::LIMIT_MIN_BYTES,
        max_request_bytes: 32 << 20,
        ..config(dir.path())
    };
    let (member, _) = unconnected::start_on_disk(config, &disk).await;
    let server = unconnected::server(&member);
    let hung = hang(&disk, "db");
    let put =
        PutRequest { key: "k".into(), value: vec![0; 16 << 20].into(), ..PutRequest::default() };
    server.raft.propose(Op::Put(put).into()).await.unwrap();
    let applied = server.raft.status.applied();
    let grant = server.raft.propose(Op::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 100 }).into());
    let observe = async {
        while server.raft.status.commit() == applied {
            server.raft.followers().await.unwrap();
        }
        server.raft.followers().await.unwrap();
        assert_eq!(server.raft.status.applied(), applied);
        drop(hung);
        server.raft.status.wait_applied(applied.next()).await;
    };
    // The grant times out if the machine is very slow.
    let (_, ()) = tokio::join!(grant, observe);
    member.stop().await;
}
