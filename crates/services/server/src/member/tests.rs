//! Tests with a faulty or slow disk, and with a log that lost entries.

mod defrag;
mod drain;
mod emulated_versions;
mod lost_change;
mod one_way_join;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::thread::ThreadId;
use std::time::Duration;

use locks::Mutex;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{
    AlarmType, CompactionRequest, DefragmentRequest, DeleteRangeRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest,
};
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::io::AsyncReadExt as _;

use super::faulty::{FaultyDisk, Step};
use super::*;
use crate::config::{ClusterState, Config, Url};
use crate::http::call_router::CallRouter;
use crate::ops;
use crate::state::{Refusal, Server};

/// Timeout for everything that must end. It is long enough for a slow machine, and costs nothing in a successful test.
const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until a condition holds. It depends on the work of other threads.
async fn until(what: &str, is_so: impl Fn() -> bool) {
    const LIMIT: Duration = Duration::from_secs(30);
    let looking = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(tokio::time::timeout(LIMIT, looking).await.is_ok(), "{what}");
}

/// A configuration with which a member only commits its database when it has to.
fn quiet_config(dir: &std::path::Path) -> Config {
    Config {
        backend_batch_interval: Duration::from_secs(3600),
        // Short, because a restarted member of a cluster waits for an election.
        heartbeat: Duration::from_millis(10),
        election: Duration::from_millis(100),
        unsafe_no_fsync: true,
        ..unconnected::config(dir)
    }
}

/// Starts a member. `is_alone`: all stages run in the thread of the node loop. Otherwise they have their own
/// threads, as in a cluster.
async fn start(config: Config, disk: &Arc<FaultyDisk>, is_alone: bool) -> (Member, CallRouter) {
    if is_alone {
        return unconnected::start_on_disk(config, disk).await;
    }
    let (member, _) = unconnected::start(config.clone()).await;
    member.stop().await;
    let config = Config { initial_cluster_state: ClusterState::Existing, ..config };
    unconnected::start_on_disk(config, disk).await
}

async fn put(routes: &CallRouter, key: &str) -> Result<(), tonic::Status> {
    let put = PutRequest { key: key.to_owned().into(), ..PutRequest::default() };
    KvClient::new(routes.clone()).put(put).await.map(drop)
}

/// Makes the member use its disk in all ways that occur between start and stop. The requests may fail.
async fn use_disk(server: &Server, routes: &CallRouter) {
    let mut maintenance = MaintenanceClient::new(routes.clone());
    for key in ["a", "b", "c", "d"] {
        let _ = put(routes, key).await;
    }
    let _ = server.raft.commit().await;
    let compaction = CompactionRequest { revision: 3, physical: true };
    let _ = KvClient::new(routes.clone()).compact(compaction).await;
    let _ = maintenance.defragment(DefragmentRequest {}).await;
}

/// Uses the disk. Returns `None` if the member can still commit afterwards, otherwise the failure that ends it.
async fn outcome(member: &mut Member, routes: &CallRouter) -> Option<Failure> {
    let server = Arc::clone(&member.server);
    let commits = async {
        use_disk(&server, routes).await;
        put(routes, "after").await.is_ok() && server.raft.commit().await.is_ok()
    };
    let has_committed = tokio::select! {
        biased;
        failure = unconnected::failed(member) => return Some(failure),
        has_committed = commits => has_committed,
    };
    // The request may fail before the failure of the stage is reported.
    if has_committed { None } else { Some(unconnected::failed(member).await) }
}

/// A kind of disk operation. All operations of one kind must have the same outcome when they fail, because timing decides their order.
type Kind = (Step, String);

/// The disk operations of one run.
#[derive(Default)]
struct Operations {
    counts: BTreeMap<Kind, usize>,
    last_of_thread: HashMap<ThreadId, Kind>,
}

impl Operations {
    /// Counts an operation of the calling thread. Returns its kind, and how many of that kind came before.
    fn count(&mut self, step: Step, name: &str) -> (Kind, usize) {
        // The constant part of the file's name, which is the same in each run.
        let part = ["db.tmp", "tmp", ".wal"].into_iter().find(|part| name.contains(part));
        let plain = (step, part.unwrap_or(name).to_owned());
        let last = self.last_of_thread.insert(std::thread::current().id(), plain.clone());
        // A directory is synced for the operation just before.
        let kind = match (step, last) {
            (Step::SyncDir, Some((Step::Rename, file))) => (step, format!("renamed {file}")),
            (Step::SyncDir, Some((_, file))) => (step, file),
            (_, _) => plain,
        };
        let count = self.counts.entry(kind.clone()).or_insert(0);
        (kind, std::mem::replace(count, *count + 1))
    }
}

/// Returns whether a member must stop when this kind of operation fails.
fn must_stop((step, file): &Kind, error: io::ErrorKind) -> bool {
    match (step, file.as_str()) {
        // After any error but a full disk, it is unknown which of the two files is the database.
        (Step::Rename, "db.tmp") => error != io::ErrorKind::StorageFull,
        // Until then, the copy of a defragmentation can be thrown away.
        (_, "db.tmp") => false,
        // The WAL, the database, a raft snapshot or their directories: the member no longer knows what is durable.
        (_, _) => true,
    }
}

/// Returns whether a full volume makes the member repeat this kind of operation. Other tests cover that, because it takes a while, and
/// because the meta page of the database is an exception.
fn waits_for_space((step, file): &Kind) -> bool {
    matches!((step, file.as_str()), (Step::Write | Step::Resize, "db") | (_, "tmp" | "renamed tmp"))
}

/// Runs a member on a disk. `failing`: the kind of operation that fails once, the number of such operations before that, and
/// the error. Returns how often each kind of operation occurred, and the failure that ended the member, if any.
async fn work(
    is_alone: bool,
    failing: Option<(Kind, usize, io::ErrorKind)>,
) -> (BTreeMap<Kind, usize>, Option<Failure>) {
    let dir = tempfile::tempdir().unwrap();
    let disk = FaultyDisk::new();
    let config = Config { snapshot_count: Some(2), ..quiet_config(dir.path()) };
    let (mut member, routes) = start(config, &disk, is_alone).await;
    let steps = Arc::new(Mutex::new(Operations::default()));
    let (counted, what) = (Arc::clone(&steps), format!("alone: {is_alone}, {failing:?}"));
    let fatal = failing.clone().filter(|(kind, _, error)| must_stop(kind, *error));
    disk.set_rule(move |step, name| {
        // Another thread reserves the next WAL segment, before or after the rule is set. The WAL works without it.
        if matches!(name, "0.tmp" | "1.tmp") {
            return Ok(());
        }
        let (kind, before) = counted.lock().count(step, name);
        match &failing {
            Some((failing, after, error)) if *failing == kind && before == *after => {
                Err((*error).into())
            }
            // The WAL repeats the write if it can free its next segment, so the volume must stay full.
            Some((failing, after, io::ErrorKind::StorageFull))
                if *failing == kind && kind.1 == ".wal" && before >= *after =>
            {
                Err(io::ErrorKind::StorageFull.into())
            }
            Some(_) | None => Ok(()),
        }
    });
    let ended = tokio::time::timeout(PATIENCE, outcome(&mut member, &routes)).await;
    let mut ended = ended.unwrap_or_else(|_| panic!("the member serves and cannot commit: {what}"));
    let steps = steps.lock().counts.clone();
    // Timing decides how often an operation occurs, so a late one may be missing in this run.
    let is_fatal =
        fatal.is_some_and(|(kind, after, _)| steps.get(&kind).is_some_and(|&count| count > after));
    if is_fatal && ended.is_none() {
        // A raft snapshot is saved after the commit that the last request waited for.
        let failed = tokio::time::timeout(PATIENCE, unconnected::failed(&mut member)).await;
        ended = Some(failed.unwrap_or_else(|_| panic!("the member must stop: {what}")));
    }
    // Only now, or the WAL's second attempt at a late write could succeed.
    disk.set_rule(|_, _| Ok(()));
    assert!(is_fatal || ended.is_none(), "the member must go on: {what}: {ended:?}");
    if ended.is_none() {
        member.stop().await;
    }
    (steps, ended)
}

/// Lets each disk operation fail, each time with a new member.
async fn fail_each_step(is_alone: bool, error: io::ErrorKind) {
    let (steps, ended) = work(is_alone, None).await;
    assert!(ended.is_none(), "{ended:?}");
    let has = |step, name: &str| steps.contains_key(&(step, name.to_owned()));
    assert!(has(Step::Rename, "db.tmp") && has(Step::Rename, "tmp") && has(Step::Sync, "db"));
    assert!(has(Step::SyncDir, "db.tmp") && has(Step::SyncDir, "renamed db.tmp"));
    for (kind, count) in steps {
        if error == io::ErrorKind::StorageFull && waits_for_space(&kind) {
            continue;
        }
        for after in 0..count {
            let (_, ended) = work(is_alone, Some((kind.clone(), after, error))).await;
            let what = format!("{error:?}, alone: {is_alone}, {kind:?} after {after}: {ended:?}");
            if let Some(failure) = &ended {
                let cause = io::Error::from(error).to_string();
                assert!(failure.to_string().contains(&cause), "{what}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_failure_stops_a_single_member_unless_the_file_is_disposable() {
    let _watchdog = testenv::watchdog();
    fail_each_step(true, io::ErrorKind::TimedOut).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_failure_stops_a_cluster_member_unless_the_file_is_disposable() {
    let _watchdog = testenv::watchdog();
    fail_each_step(false, io::ErrorKind::TimedOut).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_full_stops_a_member_if_a_sync_or_a_write_to_reserved_space_fails() {
    let _watchdog = testenv::watchdog();
    fail_each_step(true, io::ErrorKind::StorageFull).await;
}

/// Stops a member whose disk fails. Returns the reported failure.
async fn failure_while_stopping(member: Member) -> String {
    let stopped = tokio::time::timeout(PATIENCE, unconnected::shut_down(member)).await;
    stopped.expect("the member does not stop").unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_reports_failure_of_the_last_commit() {
    let _watchdog = testenv::watchdog();
    for is_alone in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let disk = FaultyDisk::new();
        let (member, routes) = start(quiet_config(dir.path()), &disk, is_alone).await;
        put(&routes, "a").await.unwrap();
        disk.set_rule(|step, name| match (step, name) {
            (Step::Write, "db") => Err(io::ErrorKind::TimedOut.into()),
            (_, _) => Ok(()),
        });
        let failure = failure_while_stopping(member).await;
        assert!(failure.contains("timed out"), "{failure}");
        // The routes keep the database open.
        drop(routes);
        // The write is in the log, although it is missing in the database.
        let (member, _) = unconnected::start(quiet_config(dir.path())).await;
        assert_eq!(member.server.storage.store.current_revision(), 2);
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_completes_although_a_running_commit_fails() {
    let _watchdog = testenv::watchdog();
    for is_alone in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let disk = FaultyDisk::new();
        let (member, routes) = start(quiet_config(dir.path()), &disk, is_alone).await;
        put(&routes, "a").await.unwrap();
        let (reached, mut reaches) = mpsc::unbounded_channel();
        let (fails, may_fail) = std::sync::mpsc::channel::<()>();
        let may_fail = Mutex::new(may_fail);
        disk.set_rule(move |step, name| match (step, name) {
            (Step::Write, "db") => {
                let _ = reached.send(());
                // Returns when the sender is dropped.
                let _ = may_fail.lock().recv();
                Err(io::ErrorKind::TimedOut.into())
            }
            (_, _) => Ok(()),
        });
        let server = Arc::clone(&member.server);
        let commit = tokio::spawn(async move { server.raft.commit().await });
        reaches.recv().await.unwrap();
        let mut stopping = member.stopping.subscribe();
        let release = async {
            stopping.wait_for(|is_stopping| *is_stopping).await.unwrap();
            drop(fails);
        };
        let (failure, ()) = tokio::join!(failure_while_stopping(member), release);
        assert!(failure.starts_with("commit: "), "{failure}");
        assert!(commit.await.unwrap().is_err());
    }
}

/// A member that is alone has nothing left to write then.
#[tokio::test(flavor = "multi_thread")]
async fn shutdown_of_cluster_member_reports_failure_to_close_the_wal() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let disk = FaultyDisk::new();
    let (member, routes) = start(quiet_config(dir.path()), &disk, false).await;
    put(&routes, "a").await.unwrap();
    disk.set_rule(|step, name| {
        let fails = matches!(step, Step::Write | Step::Sync) && name.ends_with(".wal");
        if fails { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    });
    let failure = failure_while_stopping(member).await;
    assert!(failure.contains("no storage space"), "{failure}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stage_failure_ends_the_other_stages() {
    let _watchdog = testenv::watchdog();
    for is_alone in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let disk = FaultyDisk::new();
        let (mut member, _) = start(quiet_config(dir.path()), &disk, is_alone).await;
        let (failures, _received) =
            crate::driver::Failures::channel(member.server.pipeline.node.clone());
        failures.spawn("watch", || Err("cannot read the history")).unwrap().join().unwrap();
        let stages = std::mem::take(&mut member.stages);
        let joined = tokio::task::spawn_blocking(move || {
            stages.into_iter().for_each(|stage| stage.join().unwrap());
        });
        tokio::time::timeout(PATIENCE, joined).await.expect("a stage goes on").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_a_stage_is_reported_and_ends_all_stages() {
    let _watchdog = testenv::watchdog();
    for (is_alone, file, stage) in
        [(true, ".wal", "node"), (true, "db", "commit"), (false, ".wal", "wal")]
    {
        let dir = tempfile::tempdir().unwrap();
        let disk = FaultyDisk::new();
        let (mut member, routes) = start(quiet_config(dir.path()), &disk, is_alone).await;
        put(&routes, "before").await.unwrap();
        let has_panicked = std::sync::atomic::AtomicBool::new(false);
        disk.set_rule(move |step, name| {
            let is_due = step == Step::Write && name.ends_with(file);
            let is_first = is_due && !has_panicked.swap(true, std::sync::atomic::Ordering::SeqCst);
            assert!(!is_first, "planted bug");
            Ok(())
        });
        let failure = tokio::time::timeout(PATIENCE, outcome(&mut member, &routes)).await.unwrap();
        assert_eq!(failure.unwrap().to_string(), format!("{stage}: panicked: planted bug"));
        tokio::time::timeout(PATIENCE, member.abort()).await.expect("a stage goes on");

        drop(routes);
        let (member, _) = unconnected::start(quiet_config(dir.path())).await;
        assert!(member.server.storage.store.current_revision() >= 2);
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_a_background_task_is_reported() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let (mut member, _) = unconnected::start_without_leader(quiet_config(dir.path()));
    member.tasks.spawn(async { panic!("planted bug") });
    assert!(!tokio::time::timeout(PATIENCE, member.ready()).await.unwrap());
    let failure = member.run_until_stopped().await.unwrap_err();
    assert_eq!(failure.to_string(), "background task: panicked: planted bug");
}

#[tokio::test(flavor = "multi_thread")]
async fn wal_without_acknowledged_entries_ends_the_member_with_advice() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let (mut member, _) = unconnected::start_without_leader(unconnected::config(dir.path()));
    let commit = raft::LogIndex(1000);
    let heartbeat = raft::Message {
        to: member.server.local.member_id,
        from: raft::NodeId(7),
        term: raft::Term(9),
        body: raft::Body::Heartbeat {
            commit,
            context: bytes::Bytes::new(),
            fences: false,
            leader_commit: raft::LogIndex::ZERO,
        },
    };
    member.server.pipeline.node.send_all([raft_driver::Input::Received(heartbeat).into()]);
    let failure = tokio::time::timeout(PATIENCE, unconnected::failed(&mut member)).await.unwrap();
    let failure = failure.to_string();
    for part in [
        "commit 1000 is out of range [lastIndex(2)]. Was the raft log corrupted, truncated, or lost?",
        "its data directory is new or an older copy",
        "restore it again",
        "move its data aside and run `etcdctl member replace`",
    ] {
        assert!(failure.contains(part), "{failure}");
    }
    member.stop().await;
}

/// Starts a defragmentation that blocks before its last step, until the returned sender is dropped.
async fn start_waiting_defragmentation(
    disk: &FaultyDisk,
    routes: &CallRouter,
) -> (std::sync::mpsc::Sender<()>, tokio::task::JoinHandle<Result<(), tonic::Status>>) {
    let (reached, mut reaches) = mpsc::unbounded_channel();
    let (sender, may_go_on) = std::sync::mpsc::channel::<()>();
    let may_go_on = Mutex::new(may_go_on);
    disk.set_rule(move |step, name| {
        if step == Step::Rename && name.starts_with("db.tmp.") {
            let _ = reached.send(());
            // Returns when the sender is dropped.
            let _ = may_go_on.lock().recv();
        }
        Ok(())
    });
    let mut maintenance = MaintenanceClient::new(routes.clone());
    let defragmentation =
        tokio::spawn(async move { maintenance.defragment(DefragmentRequest {}).await.map(drop) });
    reaches.recv().await.unwrap();
    (sender, defragmentation)
}

/// Puts a value of this size. Returns when the apply stage has also reported its uncommitted bytes.
async fn put_bytes(server: &Server, key: &str, bytes: usize) -> Result<(), Refusal> {
    let value = vec![b'v'; bytes].into();
    let put = PutRequest { key: key.to_owned().into(), value, ..PutRequest::default() };
    let answer = server.raft.propose(Op::Put(put).into()).await;
    // The node loop answers this in its next turn.
    server.raft.followers().await.unwrap();
    answer.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn put_waits_while_too_much_is_uncommitted_and_leases_do_not() {
    let _watchdog = testenv::watchdog();
    const VALUE_BYTES: usize = 32 << 20;
    let dir = tempfile::tempdir().unwrap();
    let disk = FaultyDisk::new();
    let config = Config {
        max_request_bytes: 2 * VALUE_BYTES as u64,
        // It adds to the request timeout, which must outlast a large commit on a busy machine.
        election: Duration::from_secs(30),
        ..quiet_config(dir.path())
    };
    let (member, routes) = unconnected::start_on_disk(config, &disk).await;
    let server = Arc::clone(&member.server);
    let (may_go_on, defragmentation) = start_waiting_defragmentation(&disk, &routes).await;
    let mut puts = 0;
    while !server.pipeline.backlog.is_full() {
        put_bytes(&server, "large", VALUE_BYTES).await.unwrap();
        puts += 1;
        assert!(puts <= 8, "nothing holds the puts back");
    }

    let refused = server.raft.hold_back(&Op::Put(PutRequest::default()), Duration::ZERO).await;
    assert_eq!(refused.unwrap_err(), Refusal::TooManyRequests);
    let waiting = tokio::spawn({
        let server = Arc::clone(&server);
        async move { put_bytes(&server, "small", 1).await }
    });
    let lease = LeaseGrantRequest { id: 7, ttl: 100 };
    server.raft.propose(Op::LeaseGrant(lease).into()).await.unwrap();
    server.raft.propose(Op::LeaseRevoke(LeaseRevokeRequest { id: 7 }).into()).await.unwrap();
    let delete = DeleteRangeRequest { key: "large".into(), ..DeleteRangeRequest::default() };
    server.raft.propose(Op::DeleteRange(delete).into()).await.unwrap();
    assert!(!waiting.is_finished());

    drop(may_go_on);
    defragmentation.await.unwrap().unwrap();
    waiting.await.unwrap().unwrap();
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_limits_puts_during_a_defragmentation() {
    let _watchdog = testenv::watchdog();
    const VALUE_BYTES: usize = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let disk = FaultyDisk::new();
    let config = Config { quota_backend_bytes: 16 << 20, ..quiet_config(dir.path()) };
    let (member, routes) = unconnected::start_on_disk(config, &disk).await;
    let server = Arc::clone(&member.server);
    let (may_go_on, defragmentation) = start_waiting_defragmentation(&disk, &routes).await;
    let mut puts = 0;
    let refusal = loop {
        match put_bytes(&server, &format!("key{puts}"), VALUE_BYTES).await {
            Ok(()) => puts += 1,
            Err(refusal) => break refusal,
        }
        assert!(puts < 16, "the quota does not count what waits for a commit");
    };
    assert_eq!(refusal, Refusal::Request(machine::RequestError::OverQuota));
    assert!(puts > 12, "refused after {puts} MiB of 16");
    let alarms = server.cluster.get().alarms.list(AlarmType::Nospace.into());
    assert_eq!(alarms.len(), 1);

    drop(may_go_on);
    defragmentation.await.unwrap().unwrap();
    server.raft.commit().await.unwrap();
    // The estimate agrees with the size of the file.
    let file_bytes = member.server.storage.backend.size().total_bytes;
    assert!(file_bytes < 18 << 20, "{file_bytes}");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn steady_small_writes_share_one_commit_a_second() {
    let _watchdog = testenv::watchdog();
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::new());
    let (member, routes) = unconnected::start_on_disk(unconnected::config(dir.path()), &disk).await;
    let committed = || member.server.metrics.committing.commit.count();
    // These use up the burst that a quiet member allows.
    for _ in 0..40 {
        member.server.raft.commit().await.unwrap();
    }
    let (begun, before) = (std::time::Instant::now(), committed());
    while committed() < before + 3 {
        put(&routes, "key").await.unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // The start of the member may still ask for commits of its own.
    assert!(begun.elapsed() >= Duration::from_secs(1), "{:?}", begun.elapsed());
    member.stop().await;
}

/// Here, each commit takes until new writes wait for the next one.
#[tokio::test(flavor = "multi_thread")]
async fn defrag_gets_its_turn_while_commits_are_always_due() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let disk = FaultyDisk::new();
    let config = Config { backend_batch_interval: Duration::ZERO, ..quiet_config(dir.path()) };
    let (member, routes) = unconnected::start_on_disk(config, &disk).await;
    let server = Arc::clone(&member.server);
    let (store, stopping) = (server.storage.store.clone(), member.stopping.subscribe());
    disk.set_rule(move |step, name| {
        if (step, name) == (Step::Sync, "db") {
            let revision = store.current_revision();
            while store.current_revision() == revision && !*stopping.borrow() {
                std::thread::yield_now();
            }
        }
        Ok(())
    });
    let puts = tokio::spawn(async move {
        let put = PutRequest { key: "a".into(), ..PutRequest::default() };
        while server.raft.propose(Op::Put(put.clone()).into()).await.is_ok() {}
    });
    let mut maintenance = MaintenanceClient::new(routes);
    let defragmentation = maintenance.defragment(DefragmentRequest {});
    let ended = tokio::time::timeout(PATIENCE, defragmentation).await;
    ended.expect("the defragmentation never begins").unwrap();
    member.stop().await;
    puts.await.unwrap();
}

/// New members that start together waited two seconds for each other's answers.
#[tokio::test(flavor = "multi_thread")]
async fn new_member_turns_other_new_members_away_until_it_is_open() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let peer_urls =
        vec![Url::parse(&format!("unix://{}", dir.path().join("peers").display())).unwrap()];
    // Accepts connections, and never answers.
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let other_url = Url::parse(&format!("http://{}", other.local_addr().unwrap())).unwrap();
    let config = Config {
        listen_peer_urls: peer_urls.clone(),
        listen_client_urls: Vec::new(),
        initial_advertise_peer_urls: peer_urls.clone(),
        initial_cluster: vec![
            ("default".to_owned(), peer_urls),
            ("other".to_owned(), vec![other_url]),
        ],
        // The new member waits that long for the answer of the other one.
        election: 2 * PATIENCE,
        ..unconnected::config(&dir.path().join("data"))
    };
    let starting = Member::start(config);
    let turned_away = async {
        // The new member asks, so it listens too.
        let asked = tokio::task::spawn_blocking(move || other.accept().unwrap().0).await.unwrap();
        let mut caller = tokio::net::UnixStream::connect(dir.path().join("peers")).await.unwrap();
        let mut answer = Vec::new();
        // The end of the connection may come as an error.
        let ended = tokio::time::timeout(PATIENCE, caller.read_to_end(&mut answer)).await;
        drop(asked);
        (ended.is_ok(), answer)
    };
    tokio::select! {
        _ = starting => panic!("it starts without an answer"),
        (has_ended, answer) = turned_away => assert!(has_ended && answer.is_empty(), "{answer:?}"),
    }
}

/// Copies the files of a member, as a kill would leave them. The member must be idle.
fn copy_files(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let copy = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy_files(&path, &copy);
        } else if path.extension().is_none_or(|extension| extension != "tmp") {
            std::fs::copy(&path, &copy).unwrap();
        }
    }
}

/// The raft snapshot follows entries that write no rows, so only its own commit stores their index.
#[tokio::test(flavor = "multi_thread")]
async fn member_without_fsync_starts_after_a_kill_and_removes_temporary_files() {
    let _watchdog = testenv::watchdog();
    let (dir, killed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let config = Config { snapshot_count: Some(10), ..quiet_config(dir.path()) };
    let (member, routes) = unconnected::start(config).await;
    let server = unconnected::server(&member);
    put(&routes, "before").await.unwrap();
    while server.raft.status.applied().0 < 14 {
        server.raft.propose(Op::Alarm(Default::default()).into()).await.unwrap();
    }
    server.raft.commit().await.unwrap();
    put(&routes, "after").await.unwrap();
    copy_files(dir.path(), killed.path());
    member.stop().await;

    let snap = killed.path().join("member/snap");
    let names = || std::fs::read_dir(&snap).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(names().any(|name| name.to_string_lossy().ends_with(".snap")));
    for name in ["tmp123", "db.tmp.123"] {
        std::fs::write(snap.join(name), "left over").unwrap();
    }
    let (member, _) = unconnected::start(quiet_config(killed.path())).await;
    assert_eq!(unconnected::server(&member).storage.store.current_revision(), 3);
    assert!(names().all(|name| !name.to_string_lossy().contains("tmp")));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn force_new_cluster_removes_a_learner_of_the_log_or_the_snapshot() {
    let _watchdog = testenv::watchdog();
    for snapshot_count in [1, 1000] {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { snapshot_count: Some(snapshot_count), ..quiet_config(dir.path()) };
        let (member, routes) = unconnected::start(config.clone()).await;
        let server = unconnected::server(&member);
        let peer_urls = vec![format!("unix://{}", dir.path().join("learner").display())];
        let learner = machine::Member { id: 5, peer_urls, is_learner: true, ..Default::default() };
        let context = machine::ConfChangeContext { member: learner, is_promote: false }.encode();
        server
            .raft
            .propose_conf_change(raft::ConfChangeKind::AddLearnerNode, 5, context)
            .await
            .unwrap();
        for key in ["a", "b", "c"] {
            put(&routes, key).await.unwrap();
            server.raft.commit().await.unwrap();
        }
        drop(routes);
        member.stop().await;

        for force_new_cluster in [true, false] {
            let (member, _) =
                unconnected::start(Config { force_new_cluster, ..config.clone() }).await;
            let server = unconnected::server(&member);
            assert_eq!(server.cluster.get().membership.members().len(), 1, "{snapshot_count}");
            assert_eq!(server.raft.followers().await.unwrap().len(), 1, "{snapshot_count}");
            member.stop().await;
        }
    }
}

/// A follower may apply a grant, and forward the first renewal, before the leader has applied the grant.
#[tokio::test]
async fn lease_renewal_waits_until_its_committed_grant_is_applied() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    let server = unconnected::server(&member);
    // After this the node loop has no new status to report.
    server.raft.followers().await.unwrap();
    server.raft.status.update(&raft_driver::Status {
        role: raft::Role::Leader,
        leader: server.local.member_id,
        commit: server.raft.status.commit().next(),
        reads_locally: true,
        ..Default::default()
    });
    let renew = ops::leases::renew_as_leader(&member.server, lease::LeaseId(7));
    let grant = server.raft.propose(Op::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 100 }).into());
    let (renewed, granted) = tokio::join!(biased; renew, grant);
    granted.unwrap();
    assert_eq!(renewed.unwrap(), ops::leases::LeaseLookup::Found(100));
    member.stop().await;
}
