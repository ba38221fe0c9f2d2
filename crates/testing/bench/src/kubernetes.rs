//! The requests of a Kubernetes cluster, as the API servers of version 1.37 send them. Each connection is an API server.
//!
//! A node renews its Lease object every ten seconds, and those heartbeats are half of all requests: a cluster sends a request a second
//! for every five nodes. [`MIX`] has the rest, which is a model and not a recording. Each API server watches pods, nodes and Lease
//! objects with `prev_kv`. The history is compacted every two seconds instead of every five minutes, so that a short run has compactions.
//!
//! Lists use RangeStream, and Range if the server does not implement it, as before etcd 3.7. An API server lists each resource when it starts.
//!
//! The run fails unless each watcher receives an event for each update.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::watch_request::RequestUnion;
use testkit::random::Random;
use tokio::task::spawn_local;

use crate::grpc::{self, Connection, Incoming, Outgoing, frame, frame_watch};
use crate::load::{Call, Measured, Plan, Recording, drive};
use crate::process::Processes;

const PODS_PER_NODE: usize = 10;
const EVENT_BYTES: usize = 600;
/// An API server attaches this many events to a lease.
const EVENTS_PER_LEASE: usize = 1000;
const PAGE_KEYS: i64 = 500;
/// Without RangeStream, the watch cache is filled in pages of this size.
const INITIAL_PAGE_KEYS: i64 = 10_000;
/// The API servers agree on each compaction through this key.
const COMPACT_REV_KEY: &str = "compact_rev_key";
const COMPACTION_INTERVAL: Duration = Duration::from_secs(2);
/// Objects in a transaction of the setup.
const SETUP_BATCH: usize = 100;
/// Longest wait for the last watch events.
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
enum Operation {
    Heartbeat,
    UpdatePod,
    UpdateNode,
    CreateEvent,
    GetPod,
    ListPods,
    /// Estimates the size of a resource that has no watch cache.
    ListEventKeys,
    /// A consistent read from the watch cache: gets the current revision, and requests progress.
    ConsistentRead,
}

/// The operations among every 200.
const MIX: [(Operation, usize); 8] = [
    (Operation::Heartbeat, 100),
    (Operation::UpdatePod, 40),
    (Operation::UpdateNode, 8),
    (Operation::CreateEvent, 36),
    (Operation::GetPod, 10),
    (Operation::ListPods, 1),
    (Operation::ListEventKeys, 1),
    (Operation::ConsistentRead, 4),
];

/// Coprime to 200, so that steps of this length visit all of [`MIX`], and spread each operation evenly.
const STRIDE: usize = 77;

/// The objects of a resource.
struct Resource {
    name: &'static str,
    /// The sizes of its objects.
    bytes: Range<usize>,
    /// The revision of each object's last update.
    revisions: Vec<Cell<i64>>,
    next: Cell<usize>,
}

struct ApiServer {
    connection: Connection,
    watch: RefCell<Outgoing>,
    /// Number of events that its watchers have received.
    events: Rc<Cell<usize>>,
    /// The lease of new events, and the number of events on it.
    lease: Cell<(i64, usize)>,
    /// False once RangeStream was refused.
    has_range_stream: Cell<bool>,
}

struct Cluster {
    servers: Vec<ApiServer>,
    leases: Resource,
    pods: Resource,
    nodes: Resource,
    random: Bytes,
    operations: Cell<usize>,
    updates: Cell<usize>,
    /// The latest revision of an update.
    revision: Cell<i64>,
    /// The key of the next page of pods.
    next_page: RefCell<Bytes>,
    /// When the last compaction began, and the revision for the next one.
    compaction: Cell<(Instant, i64)>,
    compact_key_revision: Cell<i64>,
}

/// Stores the objects, starts the watches and runs the load.
pub(crate) async fn run(
    connections: Vec<Connection>,
    nodes: usize,
    plan: &Plan,
    server: Option<&Processes>,
) -> Result<Measured> {
    let cluster = Rc::new(Cluster::start(connections, nodes).await?);
    let shared = Rc::clone(&cluster);
    let measured = drive(plan, server, Recording::PerCall, move |Call { .. }| {
        let cluster = Rc::clone(&shared);
        async move { cluster.next_operation().await }
    });
    let measured = measured.await?;
    let deadline = Instant::now() + EVENT_TIMEOUT;
    for server in &cluster.servers {
        while server.events.get() < cluster.updates.get() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let (events, updates) = (server.events.get(), cluster.updates.get());
        // An update that has failed may have been applied.
        ensure!(events == updates || measured.errors > 0, "{events} events for {updates} updates");
    }
    Ok(measured)
}

impl Resource {
    fn new(name: &'static str, count: usize, bytes: Range<usize>) -> Self {
        Self { name, bytes, revisions: vec![Cell::new(0); count], next: Cell::new(0) }
    }

    fn key(&self, index: usize) -> Bytes {
        format!("/registry/{}/default/object-{index:08}", self.name).into()
    }

    fn range(&self) -> pb::RangeRequest {
        let (key, range_end) = (self.key(0), self.key(self.revisions.len()));
        pb::RangeRequest { key, range_end, ..Default::default() }
    }

    fn put(&self, index: usize, random: &Bytes) -> pb::PutRequest {
        let value = random.slice(..self.bytes.start + index * 7919 % self.bytes.len());
        pb::PutRequest { key: self.key(index), value, ..Default::default() }
    }

    fn next_index(&self) -> usize {
        self.next.replace(self.next.get() + 1) % self.revisions.len()
    }

    /// Stores all objects, and returns the last revision.
    async fn store(&self, connection: &Connection, random: &Bytes) -> Result<i64> {
        let mut last = 0;
        for (batch, revisions) in self.revisions.chunks(SETUP_BATCH).enumerate() {
            let indexes = (batch * SETUP_BATCH..).take(revisions.len());
            let success = indexes.map(|index| request_op(Op::RequestPut(self.put(index, random))));
            let request = pb::TxnRequest { success: success.collect(), ..Default::default() };
            let response: pb::TxnResponse = connection.call(grpc::TXN, &request).await?;
            last = response.header.context("no header")?.revision;
            revisions.iter().for_each(|revision| revision.set(last));
        }
        Ok(last)
    }
}

impl Cluster {
    async fn start(connections: Vec<Connection>, nodes: usize) -> Result<Self> {
        let mut random = Random::new(1);
        let mut cluster = Self {
            servers: Vec::new(),
            leases: Resource::new("leases", nodes, 500..600),
            pods: Resource::new("pods", nodes * PODS_PER_NODE, 1024..10_240),
            nodes: Resource::new("minions", nodes, 8192..10_240),
            random: (0..10_240).map(|_| random.number().to_le_bytes()[0]).collect(),
            operations: Cell::new(0),
            updates: Cell::new(0),
            revision: Cell::new(0),
            next_page: RefCell::default(),
            compaction: Cell::new((Instant::now(), 0)),
            compact_key_revision: Cell::new(0),
        };
        let resources = [&cluster.leases, &cluster.pods, &cluster.nodes];
        let first = connections.first().context("no connection")?;
        for resource in resources {
            cluster.revision.set(resource.store(first, &cluster.random).await?);
        }
        let revision = cluster.revision.get();
        for connection in connections {
            cluster.servers.push(ApiServer::start(connection, resources, revision + 1).await?);
        }
        let claim = pb::RangeRequest { key: COMPACT_REV_KEY.into(), ..Default::default() };
        let claim: pb::RangeResponse =
            cluster.servers[0].connection.call(grpc::RANGE, &claim).await?;
        cluster.compact_key_revision.set(claim.kvs.first().map_or(0, |kv| kv.mod_revision));
        cluster.next_page.replace(cluster.pods.key(0));
        cluster.compaction.set((Instant::now(), revision));
        Ok(cluster)
    }

    async fn next_operation(&self) -> Result<()> {
        let number = self.operations.replace(self.operations.get() + 1);
        let server = &self.servers[number % self.servers.len()];
        let (compacted, revision) = self.compaction.get();
        if compacted.elapsed() >= COMPACTION_INTERVAL && revision < self.revision.get() {
            self.compaction.set((Instant::now(), self.revision.get()));
            let (key, value) = (COMPACT_REV_KEY.into(), revision.to_string().into());
            let put = pb::PutRequest { key, value, ..Default::default() };
            let claimed = server.guarded_put(put, self.compact_key_revision.get()).await?;
            let Some(claimed) = claimed else { return Ok(()) };
            self.compact_key_revision.set(claimed);
            let request = pb::CompactionRequest { revision, physical: false };
            return server
                .connection
                .call::<pb::CompactionResponse>(grpc::COMPACT, &request)
                .await
                .map(drop);
        }
        match operation(number) {
            Operation::Heartbeat => self.update(server, &self.leases).await,
            Operation::UpdatePod => self.update(server, &self.pods).await,
            Operation::UpdateNode => self.update(server, &self.nodes).await,
            Operation::CreateEvent => self.create_event(server, number).await,
            Operation::GetPod => {
                let key = self.pods.key(number % self.pods.revisions.len());
                server.range(&pb::RangeRequest { key, ..Default::default() }).await.map(drop)
            }
            Operation::ListPods => self.list_pods(server).await,
            Operation::ListEventKeys => {
                let (key, range_end) = ("/registry/events/".into(), "/registry/events0".into());
                let request =
                    pb::RangeRequest { key, range_end, keys_only: true, ..Default::default() };
                server.connection.call::<pb::RangeResponse>(grpc::RANGE, &request).await.map(drop)
            }
            Operation::ConsistentRead => {
                let request =
                    pb::RangeRequest { key: "/registry/pods".into(), ..Default::default() };
                server.connection.call::<pb::RangeResponse>(grpc::RANGE, &request).await?;
                let request_union =
                    Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
                Ok(server.watch.borrow_mut().send(frame(&pb::WatchRequest { request_union }))?)
            }
        }
    }

    async fn update(&self, server: &ApiServer, resource: &Resource) -> Result<()> {
        let index = resource.next_index();
        let known = &resource.revisions[index];
        // Fails only while another update of the object is under way, which then records its revision.
        if let Some(revision) =
            server.guarded_put(resource.put(index, &self.random), known.get()).await?
        {
            known.set(revision);
            self.revision.set(self.revision.get().max(revision));
            self.updates.set(self.updates.get() + 1);
        }
        Ok(())
    }

    async fn create_event(&self, server: &ApiServer, number: usize) -> Result<()> {
        let (mut lease, events) = server.lease.get();
        server.lease.set((lease, (events + 1) % EVENTS_PER_LEASE));
        if events + 1 == EVENTS_PER_LEASE {
            lease = grant(&server.connection).await?;
            server.lease.set((lease, server.lease.get().1));
        }
        let key = format!("/registry/events/default/{lease:x}-{number}").into();
        let value = self.random.slice(..EVENT_BYTES);
        let created =
            server.guarded_put(pb::PutRequest { key, value, lease, ..Default::default() }, 0);
        created.await?.map(drop).context("a new event exists already")
    }

    /// Reads the next page at a slightly older revision, as all pages but the first do.
    async fn list_pods(&self, server: &ApiServer) -> Result<()> {
        let (key, revision) = (self.next_page.borrow().clone(), self.compaction.get().1);
        let request = pb::RangeRequest { key, revision, limit: PAGE_KEYS, ..self.pods.range() };
        let next = server.list(&request).await?;
        self.next_page.replace(next.unwrap_or_else(|| self.pods.key(0)));
        Ok(())
    }
}

impl ApiServer {
    async fn start(
        connection: Connection,
        resources: [&Resource; 3],
        start_revision: i64,
    ) -> Result<Self> {
        let [first, others @ ..] = resources.map(|resource| {
            let pb::RangeRequest { key, range_end, .. } = resource.range();
            frame_watch(pb::WatchCreateRequest {
                key,
                range_end,
                start_revision,
                prev_kv: true,
                progress_notify: true,
                ..Default::default()
            })
        });
        let (mut watch, incoming) =
            connection.stream(&connection.method(grpc::WATCH), first).await?;
        others.into_iter().try_for_each(|create| watch.send(create))?;
        let events = Rc::default();
        spawn_local(count_events(incoming, Rc::clone(&events)));
        let lease = Cell::new((grant(&connection).await?, 0));
        let server = Self {
            connection,
            watch: RefCell::new(watch),
            events,
            lease,
            has_range_stream: Cell::new(true),
        };
        for resource in resources {
            let mut request = pb::RangeRequest { revision: start_revision - 1, ..resource.range() };
            while let Some(next) = server.list(&request).await? {
                request.key = next;
            }
        }
        Ok(server)
    }

    /// Reads a page, or without a limit as much as the server sends at once. Returns the first key of the next page.
    async fn list(&self, request: &pb::RangeRequest) -> Result<Option<Bytes>> {
        let streamed = match self.has_range_stream.get() {
            true => self.range_stream(request).await?,
            false => None,
        };
        let page = match streamed {
            Some(page) => page,
            None => {
                self.has_range_stream.set(false);
                let limit = if request.limit == 0 { INITIAL_PAGE_KEYS } else { request.limit };
                self.range(&pb::RangeRequest { limit, ..request.clone() }).await?
            }
        };
        let last = page.kvs.last().context("a list has no keys")?;
        Ok(page.more.then(|| [&last.key[..], b"\0"].concat().into()))
    }

    /// Returns the last key of the stream and its `more`; `None` if the server does not implement the method.
    async fn range_stream(&self, request: &pb::RangeRequest) -> Result<Option<pb::RangeResponse>> {
        let call = self
            .connection
            .send(&self.connection.method(grpc::RANGE_STREAM), frame(request))
            .await?;
        let mut incoming = match call.response().await {
            Err(error) if error.is_unimplemented() => return Ok(None),
            incoming => incoming?,
        };
        let mut end = pb::RangeResponse::default();
        while let Some(message) = incoming.next().await? {
            let mut chunk =
                pb::RangeStreamResponse::decode(message)?.range_response.unwrap_or_default();
            end.kvs = chunk.kvs.pop().or(end.kvs.pop()).into_iter().collect();
            end.more = chunk.more;
        }
        match incoming.finish().await {
            // Over TLS, etcd sends its refusal in the trailers.
            Err(error) if error.is_unimplemented() => Ok(None),
            finished => Ok(finished.map(|()| Some(end))?),
        }
    }

    async fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse> {
        let response: pb::RangeResponse = self.connection.call(grpc::RANGE, request).await?;
        ensure!(response.count > 0, "a range has no keys");
        Ok(response)
    }

    /// Puts the key if it was last modified at `revision`, and returns the new revision.
    async fn guarded_put(&self, put: pb::PutRequest, revision: i64) -> Result<Option<i64>> {
        let key = put.key.clone();
        let request = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: key.clone(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(revision)),
                ..Default::default()
            }],
            success: vec![request_op(Op::RequestPut(put))],
            failure: vec![request_op(Op::RequestRange(pb::RangeRequest {
                key,
                ..Default::default()
            }))],
        };
        let response: pb::TxnResponse = self.connection.call(grpc::TXN, &request).await?;
        Ok(response.succeeded.then_some(response.header.context("no header")?.revision))
    }
}

/// Counts events until the stream ends or is malformed. The missing events then fail the run.
async fn count_events(mut incoming: Incoming, events: Rc<Cell<usize>>) {
    while let Ok(Some(message)) = incoming.next().await
        && let Ok(response) = pb::WatchResponse::decode(message)
    {
        events.set(events.get() + response.events.len());
    }
}

async fn grant(connection: &Connection) -> Result<i64> {
    let request = pb::LeaseGrantRequest { ttl: 3600, id: 0 };
    Ok(connection.call::<pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &request).await?.id)
}

fn request_op(request: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn operation(number: usize) -> Operation {
    let mut place = number * STRIDE % MIX.iter().map(|(_, count)| count).sum::<usize>();
    for (operation, count) in MIX {
        match place.checked_sub(count) {
            Some(rest) => place = rest,
            None => return operation,
        }
    }
    unreachable!("the place is below the sum of the counts")
}
