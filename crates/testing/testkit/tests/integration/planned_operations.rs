//! Moving the leader and restarting members fail no request or stream at a member that stays up.
//!
//! The clients never retry, and their gRPC calls require a leader. `RETCD_ROUNDS` makes the test longer.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::{v3electionpb, v3lockpb};
use rpc::etcdserverpb::cluster_client::ClusterClient;
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::etcdserverpb::lease_client::LeaseClient;
use rpc::etcdserverpb::watch_client::WatchClient;
use rpc::v3electionpb::election_client::ElectionClient;
use rpc::v3lockpb::lock_client::LockClient;
use rustix::process::{Pid, Signal, kill_process};
use testkit::api::Channel;
use testkit::cluster::proxy::Link;
use testkit::cluster::{Cluster, Config, Kind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use crate::{common, http};

const MEMBERS: usize = 3;
const TTL_SECONDS: i64 = 600;

/// With this timeout, a busy machine causes no unplanned election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between two rounds of a client, which leaves CPU time for the members.
const PAUSE: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug)]
enum Work {
    Read,
    Write,
    Lease,
    KeepAlive,
    Watch,
    Lock,
    Campaign,
    Http,
    Idle,
}

const WORK: [Work; 9] = [
    Work::Read,
    Work::Write,
    Work::Lease,
    Work::KeepAlive,
    Work::Watch,
    Work::Lock,
    Work::Campaign,
    Work::Http,
    Work::Idle,
];

/// A client of a member, with a connection of its own.
struct Client {
    address: String,
    channel: Channel,
    /// No other client writes this key.
    key: String,
    rounds: Arc<AtomicU64>,
    stop: watch::Receiver<bool>,
}

fn led<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

impl Client {
    /// Counts a round. Returns false when the client is to stop.
    async fn goes_on(&self) -> bool {
        self.rounds.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(PAUSE).await;
        !*self.stop.borrow()
    }

    async fn run(&self, work: Work) -> Result<()> {
        match work {
            Work::Read => self.read().await,
            Work::Write => self.write().await,
            Work::Lease => self.lease().await,
            Work::KeepAlive => self.keep_alive().await,
            Work::Watch => self.watch().await,
            Work::Lock => self.lock().await,
            Work::Campaign => self.campaign().await,
            Work::Http => self.http().await,
            Work::Idle => self.idle().await,
        }
    }

    fn put(&self) -> pb::PutRequest {
        pb::PutRequest { key: self.key.clone().into(), ..Default::default() }
    }

    async fn grant(&self) -> Result<i64> {
        let request = led(pb::LeaseGrantRequest { ttl: TTL_SECONDS, id: 0 });
        Ok(LeaseClient::new(self.channel.clone())
            .lease_grant(request)
            .await
            .context("grant")?
            .into_inner()
            .id)
    }

    async fn read(&self) -> Result<()> {
        let mut kv = KvClient::new(self.channel.clone());
        let list =
            pb::RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
        let request = Some(pb::request_op::Request::RequestRange(list.clone()));
        let txn = pb::TxnRequest { success: vec![pb::RequestOp { request }], ..Default::default() };
        while self.goes_on().await {
            kv.range(led(list.clone())).await.context("list")?;
            kv.txn(led(txn.clone())).await.context("read-only txn")?;
            let members = led(pb::MemberListRequest { linearizable: true });
            ClusterClient::new(self.channel.clone())
                .member_list(members)
                .await
                .context("member list")?;
        }
        Ok(())
    }

    /// The versions of the key show that each write is applied once.
    async fn write(&self) -> Result<()> {
        let mut kv = KvClient::new(self.channel.clone());
        let request = Some(pb::request_op::Request::RequestPut(self.put()));
        let txn = pb::TxnRequest { success: vec![pb::RequestOp { request }], ..Default::default() };
        let mut version = None;
        while self.goes_on().await {
            kv.txn(led(txn.clone())).await.context("txn")?;
            let put =
                kv.put(led(pb::PutRequest { prev_kv: true, ..self.put() })).await.context("put")?;
            let found = put.into_inner().prev_kv.context("no key")?.version;
            ensure!(
                version.replace(found).is_none_or(|last| found == last + 2),
                "a write was repeated or lost"
            );
        }
        Ok(())
    }

    async fn lease(&self) -> Result<()> {
        let mut leases = LeaseClient::new(self.channel.clone());
        while self.goes_on().await {
            let id = self.grant().await?;
            let request = led(pb::LeaseTimeToLiveRequest { id, keys: true });
            let ttl =
                leases.lease_time_to_live(request).await.context("time to live")?.into_inner().ttl;
            ensure!((1..2 * TTL_SECONDS).contains(&ttl), "the TTL is {ttl}");
            leases.lease_leases(led(pb::LeaseLeasesRequest {})).await.context("list leases")?;
            leases.lease_revoke(led(pb::LeaseRevokeRequest { id })).await.context("revoke")?;
        }
        Ok(())
    }

    async fn keep_alive(&self) -> Result<()> {
        let renewal = pb::LeaseKeepAliveRequest { id: self.grant().await? };
        let (sender, requests) = mpsc::channel(1);
        sender.send(renewal).await?;
        let mut leases = LeaseClient::new(self.channel.clone());
        let mut responses =
            leases.lease_keep_alive(led(ReceiverStream::new(requests))).await?.into_inner();
        while self.goes_on().await {
            let ttl = responses.message().await?.context("the stream has ended")?.ttl;
            ensure!(ttl == TTL_SECONDS, "the TTL is {ttl}");
            sender.send(renewal).await?;
        }
        Ok(())
    }

    /// Keeps one watch open all the time, and opens another in each round.
    async fn watch(&self) -> Result<()> {
        let open = async || {
            let create =
                pb::WatchCreateRequest { key: self.key.clone().into(), ..Default::default() };
            let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
            // The client library resets a stream only after its sender is dropped too.
            let (sender, requests) = mpsc::channel(1);
            sender.send(pb::WatchRequest { request_union }).await?;
            let requests = ReceiverStream::new(requests);
            let mut responses =
                WatchClient::new(self.channel.clone()).watch(led(requests)).await?.into_inner();
            ensure!(
                responses.message().await?.is_some_and(|first| first.created && !first.canceled)
            );
            Ok((sender, responses))
        };
        let mut lasting = open().await?;
        while self.goes_on().await {
            let mut fresh = open().await.context("open a watch")?;
            KvClient::new(self.channel.clone()).put(led(self.put())).await.context("put")?;
            for (_, responses) in [&mut lasting, &mut fresh] {
                let response = responses.message().await?.context("the stream has ended")?;
                ensure!(response.events.len() == 1, "{response:?}");
            }
        }
        Ok(())
    }

    /// The clients of all members compete for one lock, so they mostly wait.
    async fn lock(&self) -> Result<()> {
        let (mut locks, lease) = (LockClient::new(self.channel.clone()), self.grant().await?);
        while self.goes_on().await {
            let request = led(v3lockpb::LockRequest { name: "lock".into(), lease });
            let key = locks.lock(request).await.context("lock")?.into_inner().key;
            locks.unlock(led(v3lockpb::UnlockRequest { key })).await.context("unlock")?;
        }
        Ok(())
    }

    async fn campaign(&self) -> Result<()> {
        let (mut elections, lease) =
            (ElectionClient::new(self.channel.clone()), self.grant().await?);
        while self.goes_on().await {
            let request = led(v3electionpb::CampaignRequest {
                name: "election".into(),
                lease,
                ..Default::default()
            });
            let leader = elections.campaign(request).await.context("campaign")?.into_inner().leader;
            elections
                .resign(led(v3electionpb::ResignRequest { leader }))
                .await
                .context("resign")?;
        }
        Ok(())
    }

    async fn http(&self) -> Result<()> {
        const REQUESTS: [(&str, &str); 6] = [
            ("POST /v3/kv/put", r#"{"key":"anNvbg=="}"#),
            ("POST /v3/kv/range", r#"{"key":"anNvbg=="}"#),
            ("PUT /v2/keys/key?value=1", ""),
            ("GET /v2/keys/key?quorum=true", ""),
            ("GET /health", ""),
            ("GET /readyz", ""),
        ];
        const HEADERS: &str = "Grpc-Metadata-Hasleader: true\r\nGrpc-Timeout: 60S\r\n";
        while self.goes_on().await {
            for (request, body) in REQUESTS {
                let address = self.address.clone();
                let send = move || http::send(&address, request, HEADERS, body);
                let (code, response) = tokio::task::spawn_blocking(send).await?;
                // A v2 write cannot carry a deadline, so it is not repeated.
                let is_given_up =
                    request.starts_with("PUT /v2/") && response.contains("request timed out");
                ensure!(matches!(code, 200 | 201) || is_given_up, "{request}: {code} {response}");
            }
        }
        Ok(())
    }

    async fn idle(&self) -> Result<()> {
        let mut socket = tokio::net::TcpStream::connect(&self.address).await?;
        socket.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
        while self.goes_on().await {}
        socket
            .write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            .await?;
        let mut responses = String::new();
        socket.read_to_string(&mut responses).await?;
        ensure!(responses.matches("HTTP/1.1 200").count() == 2, "{responses}");
        Ok(())
    }
}

/// The clients of one member.
struct Load {
    clients: JoinSet<Result<()>>,
    rounds: Vec<Arc<AtomicU64>>,
    stop: watch::Sender<bool>,
}

impl Load {
    fn start(cluster: &Cluster, index: usize) -> Self {
        let node = &cluster.nodes()[index];
        let mut load =
            Self { clients: JoinSet::new(), rounds: Vec::new(), stop: watch::Sender::new(false) };
        for work in WORK {
            let client = Client {
                address: node.client_url.trim_start_matches("http://").to_owned(),
                channel: Channel::new(&node.client_url).unwrap(),
                key: format!("{}/{work:?}", node.name),
                rounds: Arc::default(),
                stop: load.stop.subscribe(),
            };
            load.rounds.push(Arc::clone(&client.rounds));
            load.clients.spawn(async move { client.run(work).await.context(client.key) });
        }
        load
    }

    async fn stop(&mut self) -> Result<()> {
        self.stop.send_replace(true);
        while let Some(result) =
            tokio::time::timeout(testenv::TIMEOUT, self.clients.join_next()).await?
        {
            result??;
        }
        Ok(())
    }
}

/// Waits until each client has completed the round that it is in. Fails if a client has failed.
async fn wait_progress(loads: &mut [Load]) -> Result<()> {
    let rounds = |loads: &[Load]| -> Vec<u64> {
        loads
            .iter()
            .flat_map(|load| &load.rounds)
            .map(|count| count.load(Ordering::Relaxed))
            .collect()
    };
    let (before, deadline) = (rounds(loads), Instant::now() + testenv::TIMEOUT);
    while rounds(loads).iter().zip(&before).any(|(now, before)| *now < before + 2) {
        for load in &mut *loads {
            load.clients.try_join_next().transpose()?.transpose()?;
        }
        ensure!(Instant::now() < deadline, "a client hangs: {before:?}, then {:?}", rounds(loads));
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

async fn check(config: Config, delay: Duration) -> Result<()> {
    let mut cluster = Cluster::start(config).await?;
    if let Some(proxy) = cluster.proxy() {
        (0..MEMBERS)
            .for_each(|index| proxy.set_both(index, (index + 1) % MEMBERS, Link::Delay(delay)));
    }
    let mut loads: Vec<_> = (0..MEMBERS).map(|index| Load::start(&cluster, index)).collect();
    for _ in 0..common::number("RETCD_ROUNDS", 1) {
        for step in [1, 1, 2, 2, 1, 2] {
            wait_progress(&mut loads).await?;
            let leader = cluster.wait_healthy(testenv::TIMEOUT).await?.leader;
            let target = cluster.nodes()[(leader + step) % MEMBERS].id;
            let moved = cluster.nodes()[leader].api().move_leader(target).await;
            ensure!(moved.is_ok(), "{moved:?}");
            wait_progress(&mut loads).await.context("after move-leader")?;
        }
        // The leader, a follower, and the next leader.
        for offset in [0, 1, 0] {
            let index = (cluster.wait_healthy(testenv::TIMEOUT).await?.leader + offset) % MEMBERS;
            loads[index].stop().await?;
            cluster.stop_node(index).await?;
            cluster.start_node(index)?;
            cluster.wait_healthy(testenv::TIMEOUT).await?;
            loads[index] = Load::start(&cluster, index);
            wait_progress(&mut loads)
                .await
                .with_context(|| format!("after the restart of m{index}"))?;
        }
    }
    for load in &mut loads {
        load.stop().await?;
    }
    Ok(())
}

fn config(folder: &Path, is_proxied: bool) -> Config {
    Config {
        kinds: vec![Kind::parse("ours").unwrap(); MEMBERS],
        flags: vec![
            format!("--election-timeout={}", ELECTION_TIMEOUT.as_millis()),
            "--enable-v2".to_owned(),
        ],
        folder: folder.to_owned(),
        is_proxied,
        has_disks: false,
    }
}

fn run(delay: Duration) {
    let folder = tempfile::Builder::new().prefix("retcd-planned-").tempdir().unwrap();
    let config = config(folder.path(), !delay.is_zero());
    if let Err(error) = common::runtime().block_on(check(config, delay)) {
        panic!("{error:#}\nkept logs and data directories in {}", folder.keep().display());
    }
}

#[test]
fn moving_the_leader_and_restarts_fail_no_request() {
    run(Duration::ZERO);
}

/// The members are without a leader for longer, and more messages are in flight.
#[test]
fn moving_the_leader_and_restarts_fail_no_request_over_slow_links() {
    run(Duration::from_millis(10));
}

/// Once per election timeout, raft forgets which followers are active, until their next responses arrive.
#[test]
fn leader_that_stops_right_after_a_quorum_check_transfers_leadership() {
    let folder = tempfile::tempdir().unwrap();
    common::runtime().block_on(async {
        let mut cluster = Cluster::start(config(folder.path(), true)).await.unwrap();
        let leader = (cluster.wait_healthy(testenv::TIMEOUT).await.unwrap().leader + 1) % MEMBERS;
        cluster.move_leader(leader).await.unwrap();
        let proxy = cluster.proxy().unwrap();
        (0..MEMBERS).for_each(|follower| proxy.set(follower, leader, Link::Stall));
        // The first check of the new leader succeeds, and leaves no trace to wait for.
        tokio::time::sleep(ELECTION_TIMEOUT).await;
        let pid = cluster.nodes()[leader].pid().unwrap().try_into().unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), Signal::TERM).unwrap();
        cluster.wait_logged(leader, "closing etcd server").await.unwrap();
        tokio::time::sleep(ELECTION_TIMEOUT / 10).await;
        proxy.heal();
        cluster.wait_logged(leader, "leadership transfer finished").await.unwrap();
    });
}
