//! The Rust client under cuts, stalls, lost leaders, expired tokens, compactions and cancellations, against retcd and etcd 3.7.
//!
//! The seed chooses the faults, and `CLIENT_SEEDS` the number of runs. `CLIENT_WATCHES` is the number of watches that resume at once.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use client::etcdserverpb::{AuthUserAddRequest, AuthUserGrantRoleRequest, CompactionRequest};
use client::{Client, EtcdError, Get, Keys, Session, Watch, WatchKeys};
use rustix::process::Signal;
use testenv::TIMEOUT;
use testkit::member::{self, Member, Options};
use testkit::random::Random;
use testkit::{embed, programs};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::http::get;

const TTL: Duration = Duration::from_secs(3);

/// The members check their tokens every second.
const TOKEN_EXPIRY: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    Up,
    Stalled,
    Cut,
}

struct Site {
    members: Vec<Member>,
    _folder: tempfile::TempDir,
}

impl Site {
    async fn start(program: &Path, count: usize) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let options = Options::new(program, &folder.path().join("data")).with(&[
            "--auth-token-ttl=3",
            "--bcrypt-cost=4",
            "--unsafe-no-fsync",
        ]);
        let site = Self {
            members: tokio::task::spawn_blocking(move || member::start_cluster(&options, count))
                .await
                .unwrap()
                .unwrap(),
            _folder: folder,
        };
        let (client, root) = (site.connect().await.0, || "root".to_owned());
        client
            .user_add(AuthUserAddRequest { name: root(), password: root(), ..Default::default() })
            .await
            .unwrap();
        client
            .user_grant_role(AuthUserGrantRoleRequest { user: root(), role: root() })
            .await
            .unwrap();
        client.auth_enable(Default::default()).await.unwrap();
        site
    }

    /// Returns a client, and the switch of its links to all members.
    async fn connect(&self) -> (Client, watch::Sender<Link>) {
        let (link, mut endpoints) = (watch::Sender::new(Link::Up), Vec::new());
        for member in &self.members {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            endpoints.push(listener.local_addr().unwrap().to_string());
            let (link, target) = (link.clone(), member.endpoint());
            tokio::spawn(async move {
                while let Ok((near, _)) = listener.accept().await {
                    tokio::spawn(relay(near, target.clone(), link.subscribe()));
                }
            });
        }
        let options = client::Options {
            user: Some(("root".to_owned(), "root".to_owned())),
            dial_timeout: TIMEOUT,
            timeout: Some(TIMEOUT),
            ..Default::default()
        };
        (Client::connect(endpoints, options).await.unwrap(), link)
    }

    fn signal(&self, members: &[usize], signal: Signal) {
        for at in members {
            self.members[*at].process().signal(signal).unwrap();
        }
    }

    fn metric(&self, start: &str) -> f64 {
        let pages: String =
            self.members.iter().map(|member| get(&member.endpoint(), "/metrics").1).collect();
        pages
            .lines()
            .filter(|line| line.starts_with(start))
            .map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
            .sum()
    }

    fn watches(&self) -> f64 {
        self.metric("etcd_debugging_mvcc_watcher_total")
    }
}

async fn relay(mut near: TcpStream, target: String, mut link: watch::Receiver<Link>) {
    let Ok(mut far) = TcpStream::connect(target).await else { return };
    for socket in [&near, &far] {
        socket.set_nodelay(true).unwrap();
    }
    let mut copy = std::pin::pin!(tokio::io::copy_bidirectional(&mut near, &mut far));
    while let state @ (Link::Up | Link::Stalled) = { *link.borrow_and_update() } {
        tokio::select! {
            _ = &mut copy, if state == Link::Up => return,
            changed = link.changed() => changed.unwrap(),
        }
    }
}

fn servers() -> Vec<PathBuf> {
    let real = embed::are_there_or_skip().then(|| embed::find("3.7").unwrap());
    [programs::ours().unwrap().etcd].into_iter().chain(real).collect()
}

async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds().await {
        assert!(Instant::now() < deadline, "{what}");
        sleep(Duration::from_millis(100)).await;
    }
}

async fn versions(watch: &mut Watch) -> client::Result<Vec<i64>> {
    loop {
        let response = watch.next().await.expect("a watch ends with an error")?;
        if !response.events.is_empty() {
            return Ok(response
                .events
                .into_iter()
                .map(|event| event.kv.unwrap().version)
                .collect());
        }
    }
}

/// Follows the counter, whose versions show any gap or duplicate. Now and then it cancels its watch.
async fn follow(client: Client, requires_leader: bool, seen: Arc<AtomicI64>, mut random: Random) {
    let client = if requires_leader { client.require_leader() } else { client };
    loop {
        let Ok(found) = client.get("counter").await else { continue };
        let mut version = found.kvs[0].version;
        let mut watch = client
            .watch(
                WatchKeys::new("counter").start_revision(found.header.unwrap().revision + 1).into(),
            )
            .await
            .unwrap();
        while !random.one_in(200) {
            match versions(&mut watch).await {
                Ok(versions) => {
                    for next in versions {
                        version += 1;
                        assert_eq!(next, version);
                        seen.store(version, SeqCst);
                    }
                }
                Err(error) => {
                    assert!(
                        error.etcd() == Some(EtcdError::Compacted)
                            || (requires_leader && error.etcd() == Some(EtcdError::NoLeader)),
                        "{error}"
                    );
                    break;
                }
            }
        }
    }
}

#[derive(Default)]
struct Contest {
    /// The fencing token of the latest holder.
    token: AtomicI64,
    turns: AtomicU64,
    is_over: AtomicBool,
}

/// Takes the lock again and again, and cancels some of its waits. Returns its last session, which must have left no key.
async fn compete(client: Client, contest: Arc<Contest>, mut random: Random) -> Session {
    loop {
        let Ok(session) = Session::open(&client, TTL).await else { continue };
        let acquired = loop {
            if contest.is_over.load(SeqCst) {
                return session;
            }
            if let Ok(acquired) = timeout(
                Duration::from_millis(1 << random.below(13)),
                session.acquire(b"lock", "".into()),
            )
            .await
            {
                break acquired;
            }
        };
        let held = match acquired {
            Ok(Some(held)) => held,
            Ok(None) => continue,
            Err(error) => {
                assert_eq!(error.etcd(), Some(EtcdError::LeaseNotFound), "{error}");
                continue;
            }
        };
        contest.token.fetch_max(held.revision, SeqCst);
        contest.turns.fetch_add(1, SeqCst);
        // A holder that is cut off stays until it learns of the loss.
        let work = async {
            sleep(Duration::from_millis(300)).await;
            while client.get("counter").await.is_err() {}
        };
        let overtaken = async {
            while contest.token.load(SeqCst) == held.revision {
                sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            biased;
            _ = session.lost(&held) => {}
            () = overtaken => panic!("two candidates hold the lock"),
            () = work => {}
        }
    }
}

#[expect(clippy::print_stdout, reason = "the output of a failed test has to name its seed")]
async fn run(program: &Path, seed: u64) {
    println!("{} with seed {seed}", program.display());
    let (site, mut random) = (Site::start(program, 3).await, Random::new(seed));
    let (operator, contest) = (site.connect().await.0, Arc::new(Contest::default()));
    operator.put("counter", "").await.unwrap();
    let (mut endless, mut candidates, mut links, mut seen) =
        (JoinSet::new(), JoinSet::new(), Vec::new(), Vec::new());
    let writer = operator.clone().with_timeout(Some(Duration::from_secs(1)));
    endless.spawn(async move {
        loop {
            let _ = writer.put("counter", "").await;
            sleep(Duration::from_millis(30)).await;
        }
    });
    for _ in 0..3 {
        let (client, link) = site.connect().await;
        let client = client.with_timeout(Some(Duration::from_secs(2)));
        links.push(link);
        for requires_leader in [false, false, true] {
            let version = Arc::new(AtomicI64::new(0));
            endless.spawn(follow(
                client.clone(),
                requires_leader,
                Arc::clone(&version),
                Random::new(random.number()),
            ));
            seen.push(version);
        }
        candidates.spawn(compete(client, Arc::clone(&contest), Random::new(random.number())));
    }
    let mut faults = vec![(Link::Cut, 0), (Link::Stalled, 0), (Link::Up, 1), (Link::Cut, 2)];
    while !faults.is_empty() {
        sleep(Duration::from_secs(1)).await;
        let ((state, frozen), link, first) =
            (faults.remove(random.index(faults.len())), &links[random.index(3)], random.index(3));
        let frozen = Vec::from_iter((first..first + frozen).map(|at| at % 3));
        link.send_replace(state);
        site.signal(&frozen, Signal::STOP);
        sleep(TOKEN_EXPIRY).await;
        site.signal(&frozen, Signal::CONT);
        if random.one_in(2)
            && let Ok(found) = operator.get("counter").await
        {
            // An election may make it fail.
            let _ = operator
                .compact(CompactionRequest {
                    revision: found.header.unwrap().revision,
                    physical: false,
                })
                .await;
        }
        link.send_replace(Link::Up);
    }
    until("the cluster serves", async || operator.get("counter").await.is_ok()).await;
    let (version, turns) =
        (operator.get("counter").await.unwrap().kvs[0].version, contest.turns.load(SeqCst));
    until("a watch is silent", async || seen.iter().all(|seen| seen.load(SeqCst) > version)).await;
    until("nobody gets the lock", async || contest.turns.load(SeqCst) > turns + 2).await;
    contest.is_over.store(true, SeqCst);
    let _sessions = candidates.join_all().await;
    until("a cancelled wait has left a key", async || {
        operator.execute(Get::new(Keys::prefix("lock/"))).await.is_ok_and(|found| found.count == 0)
    })
    .await;
    assert!(endless.try_join_next().is_none());
    drop(endless);
    until("a dropped watch stays on a member", async || site.watches() <= 0.0).await;
}

#[tokio::test]
async fn watches_miss_nothing_and_locks_have_one_holder_under_faults() {
    for seed in 1..=testenv::count("CLIENT_SEEDS", 1, 6) {
        for program in servers() {
            run(&program, seed).await;
        }
    }
}

#[tokio::test]
async fn many_watches_resume_with_one_login_and_unread_ones_are_paused() {
    let count = testenv::count("CLIENT_WATCHES", 1100, 10_000);
    for program in servers() {
        let site = Site::start(&program, 1).await;
        let ((client, link), mut watches) = (site.connect().await, Vec::new());
        for _ in 0..count {
            watches.push(client.execute(WatchKeys::new("key")).await.unwrap());
        }
        link.send_replace(Link::Cut);
        sleep(TOKEN_EXPIRY).await;
        let writer = site.connect().await.0;
        writer.put("key", "").await.unwrap();
        let logins = || site.metric("grpc_server_started_total{grpc_method=\"Authenticate\"");
        let before = logins();
        link.send_replace(Link::Up);
        for watch in &mut watches {
            assert_eq!(timeout(TIMEOUT, versions(watch)).await.unwrap().unwrap(), [1]);
        }
        assert_eq!(logins() - before, 1.0);

        // The stream's token expires, and the quiet watches could not resume.
        writer.put("other", "").await.unwrap();
        let revision = writer.put("other", "").await.unwrap().header.unwrap().revision;
        writer.compact(CompactionRequest { revision, physical: false }).await.unwrap();
        sleep(TOKEN_EXPIRY).await;
        let mut unread = client.execute(WatchKeys::new("large")).await.unwrap();
        for _ in 0..40 {
            writer.put("large", vec![0; 1 << 20]).await.unwrap();
        }
        until("the unread watch keeps buffering", async || site.watches() == count as f64).await;
        writer.put("key", "").await.unwrap();
        for watch in &mut watches {
            assert_eq!(timeout(TIMEOUT, versions(watch)).await.unwrap().unwrap(), [2]);
        }
        let mut late = Vec::new();
        while late.len() < 40 {
            late.extend(timeout(TIMEOUT, versions(&mut unread)).await.unwrap().unwrap());
        }
        assert!(late.into_iter().eq(1..=40));
    }
}

#[tokio::test]
async fn holder_of_a_bare_lease_learns_that_it_is_cut_off() {
    let site = Site::start(&programs::ours().unwrap().etcd, 1).await;
    let (client, link) = site.connect().await;
    let lease = client.lease_grant(10, 0).await.unwrap().id;
    let held = client.acquire(b"lock", lease, "".into()).await.unwrap().unwrap();
    let mut renewals = client.lease_keep_alive(lease);
    renewals.next().await.unwrap().unwrap();
    link.send_replace(Link::Stalled);
    // A loop with `select!` cancels the call in the same way.
    let renewal = async {
        loop {
            if let Ok(result) = timeout(Duration::from_millis(50), renewals.next()).await {
                return result;
            }
        }
    };
    let (renewal, lost) =
        timeout(TIMEOUT, async { tokio::join!(renewal, client.wait_until_lost(&held)) })
            .await
            .unwrap();
    assert!(renewal.unwrap().unwrap_err().to_string().contains("may have expired"));
    lost.unwrap();
    let token = client.request(()).metadata().get("token").unwrap().to_str().unwrap().to_owned();
    assert!(!format!("{renewals:?}").contains(&token));
}

#[tokio::test]
async fn rate_limit_leaves_no_key_of_a_failed_attempt() {
    let folder = tempfile::tempdir().unwrap();
    let options = Options::new(&programs::ours().unwrap().etcd, &folder.path().join("data"))
        .with(&["--rate-limits=prefix:lock=7"]);
    let member =
        tokio::task::spawn_blocking(move || Member::start(&options)).await.unwrap().unwrap();
    let client = Client::connect(
        [member.endpoint()],
        client::Options { timeout: Some(TIMEOUT), ..Default::default() },
    )
    .await
    .unwrap();
    let open = async || Session::open(&client, TIMEOUT).await.unwrap();
    let (holder, other) = (open().await, open().await);
    assert!(holder.try_lock(b"lock").await.unwrap().is_some());
    for _ in 0..3 {
        assert_eq!(other.try_lock(b"lock").await.unwrap(), None);
    }
    assert!(client.lease_time_to_live(other.lease(), true).await.unwrap().keys.is_empty());
}

#[tokio::test]
async fn watch_ends_if_the_revision_has_gone_back() {
    let program = programs::ours().unwrap().etcd;
    let (before, after) = tokio::join!(Site::start(&program, 1), Site::start(&program, 1));
    let (client, link) = before.connect().await;
    client.put("key", "").await.unwrap();
    let mut watch = client.execute(WatchKeys::new("quiet").start_revision(2)).await.unwrap();
    client.set_endpoints([after.members[0].endpoint()]);
    link.send_replace(Link::Cut);
    let error = timeout(TIMEOUT, versions(&mut watch)).await.unwrap().unwrap_err();
    assert_eq!(error.etcd(), Some(EtcdError::FutureRev));
}

#[tokio::test]
async fn leaders_are_listed_again_if_the_revision_has_gone_back() {
    let program = programs::ours().unwrap().etcd;
    // A lone member's watch resumes. That of a member that loses its quorum ends before the restore.
    for count in [1, 2] {
        let (before, after) = tokio::join!(Site::start(&program, count), Site::start(&program, 1));
        let ((client, link), restored) = (before.connect().await, after.connect().await.0);
        if count > 1 {
            client.set_endpoints([before.members[0].endpoint()]);
        }
        restored.put("e/a", "restored").await.unwrap();
        let mut leaders = client.leaders(b"e");
        let mut next =
            async || timeout(TIMEOUT, leaders.next()).await.unwrap().unwrap().kvs.remove(0).value;
        for value in ["1", "2", "3", "4"] {
            client.put("e/b", value).await.unwrap();
            assert_eq!(next().await, value);
        }
        if count > 1 {
            before.signal(&[1], Signal::KILL);
            let page = || get(&before.members[0].endpoint(), "/metrics").1;
            until("the watch ends", async || {
                page().contains("\netcd_debugging_mvcc_watcher_total 0\n")
            })
            .await;
        }
        client.set_endpoints([after.members[0].endpoint()]);
        link.send_replace(Link::Cut);
        assert_eq!(next().await, "restored");
        restored.put("e/a", "proclaimed").await.unwrap();
        assert_eq!(next().await, "proclaimed");
    }
}

#[tokio::test]
async fn late_write_of_a_mirror_brings_back_no_older_value() {
    let ours = programs::ours().unwrap();
    let site = Site::start(&ours.etcd, 1).await;
    let (client, target) = (site.connect().await.0, site.members[0].endpoint());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let line = format!(
        "--endpoints {target} make-mirror {} --prefix a/ --dest-prefix b/",
        listener.local_addr().unwrap()
    );
    client.auth_disable(Default::default()).await.unwrap();
    let _mirror = tokio::process::Command::new(&ours.etcdctl)
        .args(line.split(' '))
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let value =
        async |key: &'static str| client.get(key).await.unwrap().kvs.pop().map(|kv| kv.value);
    let mut withheld = Vec::new();
    for (key, next) in [("a/changed", "ready"), ("a/deleted", "again"), ("", "done")] {
        let (mut near, mut far) = (
            timeout(TIMEOUT, listener.accept()).await.unwrap().unwrap().0,
            TcpStream::connect(&target).await.unwrap(),
        );
        client.put("a/step", next).await.unwrap();
        if key.is_empty() {
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
            break;
        }
        let writes = async {
            until("the mirror runs", async || {
                value("b/step").await.is_some_and(|step| step == next)
            })
            .await;
            client.put(key, "old value").await.unwrap()
        };
        let (request, _) = tokio::join!(withhold(&mut near, &mut far, b"old value", key), writes);
        withheld.push((far, request));
    }
    client.put("a/changed", "new").await.unwrap();
    client.delete("a/deleted").await.unwrap();
    client.put("a/last", "").await.unwrap();
    until("the mirror catches up", async || value("b/last").await.is_some()).await;
    let index = client.status().await.unwrap().raft_applied_index;
    for (far, request) in &mut withheld {
        far.write_all(request).await.unwrap();
    }
    until("the late writes arrive", async || {
        client.status().await.unwrap().raft_applied_index >= index + 2
    })
    .await;
    assert_eq!(value("b/changed").await.unwrap(), "new");
    until("a deleted key is back", async || value("b/deleted").await.is_none()).await;
}

#[tokio::test]
async fn late_request_does_not_bring_back_the_key_of_a_released_lock() {
    let site = Site::start(&programs::ours().unwrap().etcd, 1).await;
    let (direct, target) = (site.connect().await.0, site.members[0].endpoint());
    direct.auth_disable(Default::default()).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let candidate = async {
        let client = Client::connect(
            [listener.local_addr().unwrap().to_string()],
            client::Options::default(),
        )
        .await
        .unwrap();
        let session = Session::open(&client, Duration::from_secs(600)).await.unwrap();
        (session.acquire(b"lock", "late value".into()).await.unwrap().unwrap(), session)
    };
    let link = watch::Sender::new(Link::Up);
    let network = async {
        let mut far = TcpStream::connect(&target).await.unwrap();
        let request =
            withhold(&mut listener.accept().await.unwrap().0, &mut far, b"late value", "lock")
                .await;
        tokio::spawn(relay(listener.accept().await.unwrap().0, target.clone(), link.subscribe()));
        (far, request)
    };
    let ((held, _session), (mut far, request)) =
        timeout(TIMEOUT, async { tokio::join!(candidate, network) }).await.unwrap();
    direct.delete(held.key.clone()).await.unwrap();
    let mut watch = direct.execute(WatchKeys::new(held.key)).await.unwrap();
    far.write_all(&request).await.unwrap();
    // A deletion has version 0.
    while timeout(TIMEOUT, versions(&mut watch)).await.unwrap().unwrap().last() != Some(&0) {}
}

/// Relays until the client sends this value for this key, and returns those bytes instead.
async fn withhold(near: &mut TcpStream, far: &mut TcpStream, value: &[u8], key: &str) -> Vec<u8> {
    loop {
        let (mut request, mut response) =
            (Vec::with_capacity(1 << 16), Vec::with_capacity(1 << 16));
        tokio::select! {
            read = near.read_buf(&mut request) => assert_ne!(read.unwrap(), 0),
            read = far.read_buf(&mut response) => assert_ne!(read.unwrap(), 0),
        }
        if [value, &key.as_bytes()[1..]]
            .iter()
            .all(|part| request.windows(part.len()).any(|window| window == *part))
        {
            // The end of the stream can follow in a frame of its own.
            let _ = timeout(Duration::from_millis(500), near.read_to_end(&mut request)).await;
            return request;
        }
        far.write_all(&request).await.unwrap();
        near.write_all(&response).await.unwrap();
    }
}

#[tokio::test]
async fn member_that_has_missed_auth_enable_lets_no_anonymous_client_change_the_cluster() {
    let site = Site::start(&programs::ours().unwrap().etcd, 3).await;
    let connect = async |member: &Member, user: Option<(String, String)>| {
        let options = client::Options { user, timeout: Some(TIMEOUT), ..Default::default() };
        Client::connect([member.endpoint()], options).await.unwrap()
    };
    let login = || Some(("root".to_owned(), "root".to_owned()));
    let first = connect(&site.members[0], login()).await;
    first.auth_disable(Default::default()).await.unwrap();
    // The member that will lag is a follower.
    let metrics = get(&site.members[1].endpoint(), "/metrics").1;
    let follower = if metrics.contains("\netcd_server_is_leader 1") { 2 } else { 1 };
    let anonymous = connect(&site.members[follower], None).await;
    anonymous.put("key", "value").await.unwrap();

    site.signal(&[follower], Signal::STOP);
    first.auth_enable(Default::default()).await.unwrap();
    let resume = async {
        sleep(Duration::from_millis(100)).await;
        site.signal(&[follower], Signal::CONT);
    };
    let compaction = anonymous.compact(CompactionRequest { revision: 2, physical: false });
    let (compacted, granted, ()) = tokio::join!(compaction, anonymous.lease_grant(60, 0), resume);
    assert_eq!(compacted.unwrap_err().etcd(), Some(EtcdError::UserEmpty));
    assert_eq!(granted.unwrap_err().etcd(), Some(EtcdError::UserEmpty));
}

#[tokio::test]
async fn watches_get_their_own_events_through_the_proxy_of_etcd_and_after_auth_enable() {
    let site = Site::start(&programs::ours().unwrap().etcd, 1).await;
    site.connect().await.0.auth_disable(Default::default()).await.unwrap();
    let client = site.connect().await.0;
    let mut anonymous = client.execute(WatchKeys::new("key")).await.unwrap();
    if let Some(real) = programs::real_or_skip() {
        let address = testenv::reserve_address().unwrap().to_string();
        let arguments = [
            "grpc-proxy",
            "start",
            "--endpoints",
            &site.members[0].endpoint(),
            "--listen-addr",
            &address,
        ];
        let _proxy = tokio::process::Command::new(real.etcd)
            .args(arguments)
            .stderr(std::process::Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let (proxied, mut watches) =
            (Client::connect([address], client::Options::default()).await.unwrap(), Vec::new());
        for number in 0..40 {
            watches.push(proxied.watch(WatchKeys::new(number.to_string()).into()).await.unwrap());
        }
        for (number, watch) in watches.iter_mut().enumerate() {
            let mut next = async || timeout(TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap();
            assert!(next().await.created);
            client.put(number.to_string(), "").await.unwrap();
            assert_eq!(next().await.events[0].kv.as_ref().unwrap().key, number.to_string());
        }
    }
    client.auth_enable(Default::default()).await.unwrap();
    client.get("key").await.unwrap();
    client.execute(WatchKeys::new("key")).await.unwrap();
    // The member has ended the first stream, and the client resumes its watch as root.
    client.put("key", "resumed").await.unwrap();
    while timeout(TIMEOUT, anonymous.next()).await.unwrap().unwrap().unwrap().events.is_empty() {}
}
