//! Transports without a member behind them, connected over loopback.

mod answers;
mod hostile;
mod messages;
mod probing;
mod proxied;
mod real;
mod snapshots;
mod strangers;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use raft::{EntryId, LogIndex, Term};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::*;

const CLUSTER: u64 = 0x49d3_79cb_f559_ade7;
/// Generous, because other tests may keep both cores busy. Tests that pass never wait this long.
const PATIENCE: Duration = Duration::from_secs(60);

/// Calls that the transport made to its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HostCall {
    Unreachable(u64),
    NotSent(u64),
    Gone(u64),
    SnapshotSent(u64, bool),
    NoSpaceForSnapshot(u64),
    RemovedBy(u64),
}

/// A host that records all calls.
#[derive(Debug)]
struct RecordingHost {
    delivered: mpsc::UnboundedSender<Message>,
    host_calls: mpsc::UnboundedSender<HostCall>,
    removed: locks::Mutex<BTreeSet<u64>>,
    is_full: AtomicBool,
}

impl Host for RecordingHost {
    fn deliver(&self, message: Message) -> Delivery {
        if self.is_full.load(Ordering::SeqCst) {
            return Delivery::Full;
        }
        match self.delivered.send(message) {
            Ok(()) => Delivery::Taken,
            Err(_) => Delivery::Stopped,
        }
    }

    fn unreachable(&self, to: NodeId) {
        let _ = self.host_calls.send(HostCall::Unreachable(to.0));
    }

    fn not_sent(&self, proposal: Message) {
        let _ = self.host_calls.send(HostCall::NotSent(proposal.to.0));
    }

    fn gone(&self, member: NodeId) {
        let _ = self.host_calls.send(HostCall::Gone(member.0));
    }

    fn snapshot_sent(&self, to: NodeId, ok: bool) {
        let _ = self.host_calls.send(HostCall::SnapshotSent(to.0, ok));
    }

    fn no_space_for_snapshot(&self, index: LogIndex) {
        let _ = self.host_calls.send(HostCall::NoSpaceForSnapshot(index.0));
    }

    fn is_removed(&self, id: u64) -> bool {
        self.removed.lock().contains(&id)
    }

    fn removed_from_cluster(&self, told_by: u64) {
        let _ = self.host_calls.send(HostCall::RemovedBy(told_by));
    }
}

/// A running transport.
struct Member {
    id: u64,
    scheme: &'static str,
    address: SocketAddr,
    disk: vfs::sim::SimDisk,
    transport: Arc<Transport>,
    host: Arc<RecordingHost>,
    delivered: mpsc::UnboundedReceiver<Message>,
    host_calls: mpsc::UnboundedReceiver<HostCall>,
    stop: watch::Sender<bool>,
    serving: JoinHandle<()>,
    /// The threads of the streams run until this is dropped.
    _streams: oneshot::Sender<()>,
}

impl Member {
    async fn start(id: u64) -> Self {
        Self::start_at(id, testenv::reserve_address().unwrap(), CLUSTER).await
    }

    async fn start_at(id: u64, address: SocketAddr, cluster_id: u64) -> Self {
        let limits = serve::Limits::new(Timeouts::DEFAULT);
        Self::start_within(id, address, cluster_id, limits, None, None).await
    }

    /// Uses TLS if both `acceptor` and `connector` are given.
    async fn start_within(
        id: u64,
        address: SocketAddr,
        cluster_id: u64,
        limits: serve::Limits,
        acceptor: Option<tls::Acceptor>,
        connector: Option<tls::Connector>,
    ) -> Self {
        let dialler = Dialler::new(Duration::from_secs(2), connector);
        Self::start_dialling(id, address, cluster_id, limits, acceptor, dialler).await
    }

    async fn start_dialling(
        id: u64,
        address: SocketAddr,
        cluster_id: u64,
        limits: serve::Limits,
        acceptor: Option<tls::Acceptor>,
        dialler: Dialler,
    ) -> Self {
        let scheme = if acceptor.is_some() { "https" } else { "http" };
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (delivered_sender, delivered) = mpsc::unbounded_channel();
        let (host_calls_sender, host_calls) = mpsc::unbounded_channel();
        let host = Arc::new(RecordingHost {
            delivered: delivered_sender,
            host_calls: host_calls_sender,
            removed: Default::default(),
            is_full: AtomicBool::new(false),
        });
        let identity = Identity {
            cluster_id: ids::ClusterId(cluster_id),
            member_id: NodeId(id),
            server_version: "3.5.30".to_owned(),
            peer_urls: vec![format!("{scheme}://{address}")],
        };
        let (held, dropped) = oneshot::channel::<()>();
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let streams = executor.handle().clone();
        let poller = Arc::new(Poller::new().unwrap());
        let polled = Arc::clone(&poller);
        std::thread::spawn(move || {
            let is_stopped = AtomicBool::new(false);
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    while !is_stopped.load(Ordering::SeqCst) {
                        polled.wait(!polled.read_ready()).unwrap();
                    }
                });
                let _ = executor.block_on(dropped);
                is_stopped.store(true, Ordering::SeqCst);
                polled.wake();
            });
        });
        let disk = vfs::sim::SimDisk::new();
        let options =
            Options { dialler, snap_dir: disk.dir(), metrics: Arc::default(), streams, poller };
        let asked: Arc<dyn Host> = Arc::clone(&host) as _;
        let transport =
            Transport::new(identity, options, SizeLimits::default(), asked, Handle::current());
        let (stop, stopping) = watch::channel(false);
        let routes = transport.routes();
        let serving =
            tokio::spawn(serve::serve_within(limits, listener, acceptor, routes, None, stopping));
        Self {
            id,
            scheme,
            address,
            disk,
            transport,
            host,
            delivered,
            host_calls,
            stop,
            serving,
            _streams: held,
        }
    }

    fn urls(&self) -> Vec<String> {
        vec![self.url()]
    }

    fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.address)
    }

    fn knows(&self, other: &Self) {
        self.transport.add_peer(other.id, &other.urls());
    }

    /// Returns true if the other member reads both streams of this one.
    fn is_read_by(&self, other: u64) -> bool {
        self.transport.peer(other).is_some_and(|peer| peer.is_read())
    }

    async fn next(&mut self) -> Message {
        timeout(PATIENCE, self.delivered.recv()).await.expect("a message arrives").unwrap()
    }

    async fn expect_call(&mut self, wanted: HostCall) {
        let heard = async { while self.host_calls.recv().await.unwrap() != wanted {} };
        timeout(PATIENCE, heard).await.unwrap_or_else(|_| panic!("{wanted:?} is told"));
    }

    fn files(&self) -> Vec<String> {
        self.disk.dir().list().unwrap().into_iter().map(|entry| entry.name).collect()
    }

    async fn stop(self) {
        self.transport.stop().await;
        self.stop.send_replace(true);
        timeout(PATIENCE, self.serving).await.expect("the server ends").unwrap();
    }
}

/// Waits for a condition.
async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let waited = async {
        while !holds() {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(PATIENCE, waited).await.unwrap_or_else(|_| panic!("not in time: {what}"));
}

/// Starts members that know each other, and waits until they read each other's streams.
async fn connected<const N: usize>(ids: [u64; N]) -> Vec<Member> {
    let mut members = Vec::new();
    for id in ids {
        members.push(Member::start(id).await);
    }
    for member in &members {
        for other in members.iter().filter(|other| other.id != member.id) {
            member.knows(other);
        }
    }
    for member in &members {
        for other in ids.into_iter().filter(|other| *other != member.id) {
            until("streams", || member.is_read_by(other)).await;
        }
    }
    members
}

fn message(from: u64, to: u64, term: u64, body: Body) -> Message {
    Message { from: NodeId(from), to: NodeId(to), term: Term(term), body }
}

fn heartbeat(from: u64, to: u64, commit: u64) -> Message {
    let body = Body::Heartbeat {
        commit: LogIndex(commit),
        context: bytes::Bytes::new(),
        fences: false,
        leader_commit: LogIndex::ZERO,
    };
    message(from, to, 2, body)
}

fn append(from: u64, to: u64, prev: u64, payload: usize) -> Message {
    let prev = EntryId { term: Term(2), index: LogIndex(prev) };
    let entry = raft::Entry {
        term: Term(2),
        index: prev.index.next(),
        data: vec![b'x'; payload].into(),
        ..raft::Entry::default()
    };
    message(from, to, 2, Body::Append { prev, entries: vec![entry], commit: prev.index })
}
