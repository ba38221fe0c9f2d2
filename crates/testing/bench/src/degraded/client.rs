//! The well-behaved client: puts, gets and paged lists at fixed rates, watches, and keep-alives.
//!
//! The loop is open: a request starts on time even if earlier ones still wait. A stream stays with its member until it
//! fails. So that results do not depend on where a stream lands, one watch and one keep-alive stream start at each
//! member. Failed requests go into the [`History`]; wrong data ends the client with an error.

use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::balancer::{Balancer, Repeat, Turn};
use super::history::{History, Operation, Request};
use crate::background::Stop;
use crate::dataset::Dataset;
use crate::grpc::{self, CallError, frame, frame_watch};

/// Each tick starts a put and a get, and every twentieth a list.
const TICK: Duration = Duration::from_millis(50);
const TICKS_PER_LIST: usize = 20;
const PAGE_KEYS: usize = 300;

/// Leases are renewed after a third of their TTL. A member that is cut off ends its streams after up to five seconds;
/// with a shorter TTL, chance would decide whether their leases survive.
const LEASE_TTL_SECONDS: u8 = 7;

/// etcd's client renews at its first check after a third of the TTL, and checks every [`KEEP_ALIVE_RETRY`].
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(2500);

/// etcd's client waits this long before it repeats an unanswered keep-alive, or reopens the stream.
const KEEP_ALIVE_RETRY: Duration = Duration::from_millis(500);

/// The longest wait of etcd's client before it reopens a watch stream.
const WATCH_RETRY: Duration = Duration::from_millis(100);

/// Timeout of the steps before and after the measurement, when the cluster has no fault.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The keys that the client lists, in three pages. They must be stored first.
pub(super) fn listed() -> Dataset {
    Dataset::new("listed", 3 * PAGE_KEYS, 1000)
}

/// A history that the client's thread writes while the run reads it.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedHistory(Arc<Mutex<History>>);

impl SharedHistory {
    /// Locks the history. No other lock is taken meanwhile.
    pub(super) fn lock(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Client {
    balancer: Rc<Balancer>,
    history: SharedHistory,
    request_timeout: Duration,
    /// The one key that the client puts, gets and watches.
    own: Dataset,
    listed: Dataset,
}

/// Runs until `stop`, waits for requests and events that are under way, and returns the number of expired leases.
pub(super) async fn run(
    endpoints: &[String],
    request_timeout: Duration,
    history: SharedHistory,
    mut stop: Stop,
) -> Result<usize> {
    let balancer = Balancer::new(endpoints);
    timeout(SETUP_TIMEOUT, balancer.wait_connected()).await.context("connect to all members")?;
    history.lock().events.resize_with(endpoints.len(), Default::default);
    let own = Dataset::new("own", 1, 1000);
    let client = Rc::new(Client { balancer, history, request_timeout, own, listed: listed() });
    let (mut streams, mut requests, mut leases) = (JoinSet::new(), JoinSet::new(), Vec::new());
    for member in 0..endpoints.len() {
        let grant = pb::LeaseGrantRequest { ttl: LEASE_TTL_SECONDS.into(), id: 0 };
        let lease: pb::LeaseGrantResponse = client.setup_call(grpc::LEASE_GRANT, &grant).await?;
        let revision = lease.header.context("a response without a header")?.revision;
        leases.push(lease.id);
        streams.spawn_local(Rc::clone(&client).keep_alive(member, lease.id));
        streams.spawn_local(Rc::clone(&client).watch(member, revision + 1));
    }
    let mut ticks = tokio::time::interval(TICK);
    let mut tick = 0;
    loop {
        tokio::select! {
            _ = &mut stop => break,
            Some(result) = streams.join_next() => result??,
            Some(result) = requests.join_next() => result??,
            _ = ticks.tick() => {
                requests.spawn_local(Rc::clone(&client).put(Turn::new(tick)));
                requests.spawn_local(Rc::clone(&client).get(Turn::new(tick + 1)));
                if tick % TICKS_PER_LIST == 0 {
                    requests.spawn_local(Rc::clone(&client).list(Turn::new(tick / TICKS_PER_LIST)));
                }
                tick += 1;
            }
        }
    }
    requests.join_all().await.into_iter().collect::<Result<()>>()?;
    let deadline = Instant::now() + SETUP_TIMEOUT;
    while !client.history.lock().have_watches_caught_up() {
        streams.try_join_next().transpose()?.transpose()?;
        ensure!(Instant::now() < deadline, "a watch does not catch up after the fault");
        sleep(TICK).await;
    }
    let mut expired = 0;
    for id in leases {
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let lease: pb::LeaseTimeToLiveResponse =
            client.setup_call(grpc::LEASE_TIME_TO_LIVE, &request).await?;
        expired += usize::from(lease.ttl < 0);
    }
    Ok(expired)
}

impl Client {
    async fn setup_call<T: Message + Default>(
        &self,
        method: &'static str,
        request: &impl Message,
    ) -> Result<T> {
        let turn = Turn::new(0);
        let call = self.balancer.call(&turn, method, frame(request), Repeat::Safe, SETUP_TIMEOUT);
        Ok(T::decode(call.await.context(method)?)?)
    }

    /// Makes a request and records it. Returns `None` if it has failed.
    async fn request(&self, operation: Operation, turn: &Turn, request: Bytes) -> Option<Bytes> {
        let (method, repeat) = match operation {
            Operation::Put => (grpc::PUT, Repeat::Unsafe),
            Operation::Get | Operation::Page | Operation::Watch => (grpc::RANGE, Repeat::Safe),
        };
        let start = Instant::now();
        let result = self.balancer.call(turn, method, request, repeat, self.request_timeout).await;
        let (time, error) = (start..Instant::now(), result.as_ref().err().map(ToString::to_string));
        self.history.lock().requests.push(Request { operation, time, error });
        result.ok()
    }

    async fn put(self: Rc<Self>, turn: Turn) -> Result<()> {
        let sent = Instant::now();
        if let Some(response) = self.request(Operation::Put, &turn, frame(&self.own.put(0))).await {
            let header = pb::PutResponse::decode(response)?.header.context("no header")?;
            self.history.lock().puts.insert(header.revision, sent);
        }
        Ok(())
    }

    async fn get(self: Rc<Self>, turn: Turn) -> Result<()> {
        let written =
            self.history.lock().puts.last_key_value().map_or(0, |(revision, _)| *revision);
        let request = frame(&pb::RangeRequest { key: self.own.key(0), ..Default::default() });
        if let Some(response) = self.request(Operation::Get, &turn, request).await {
            let read =
                pb::RangeResponse::decode(response)?.kvs.first().map_or(0, |kv| kv.mod_revision);
            ensure!(read >= written, "stale read: revision {read} after a put at {written}");
        }
        Ok(())
    }

    /// Reads all pages at the revision of the first, as Kubernetes does.
    async fn list(self: Rc<Self>, turn: Turn) -> Result<()> {
        let mut request = pb::RangeRequest { limit: PAGE_KEYS.try_into()?, ..self.listed.list() };
        for first in (0..self.listed.count()).step_by(PAGE_KEYS) {
            request.key = self.listed.key(first);
            let Some(page) = self.request(Operation::Page, &turn, frame(&request)).await else {
                break;
            };
            let page = pb::RangeResponse::decode(page)?;
            ensure!(page.kvs.len() == PAGE_KEYS, "a page has {} keys", page.kvs.len());
            (first..).zip(&page.kvs).try_for_each(|(index, kv)| self.listed.check(index, kv))?;
            if first == 0 {
                request.revision = page.header.context("no header")?.revision;
            }
        }
        Ok(())
    }

    /// Watches the client's key, and resumes at the next member when the stream fails.
    async fn watch(self: Rc<Self>, member: usize, mut start_revision: i64) -> Result<()> {
        let (turn, mut version) = (Turn::new(member), Some(0));
        loop {
            let connection = self.balancer.pick_for_stream(&turn).await;
            let create = frame_watch(pb::WatchCreateRequest { start_revision, ..self.own.watch() });
            if let Ok((_outgoing, mut incoming)) =
                connection.stream(&connection.method(grpc::WATCH), create).await
            {
                while let Ok(Some(response)) = incoming.next().await {
                    let response = pb::WatchResponse::decode(response)?;
                    if response.compact_revision > 0 {
                        let (now, error) = (Instant::now(), Some("compacted".to_owned()));
                        let failure =
                            Request { operation: Operation::Watch, time: now..now, error };
                        self.history.lock().requests.push(failure);
                        (version, start_revision) = (None, response.compact_revision);
                        break;
                    }
                    ensure!(!response.canceled, "watch canceled: {}", response.cancel_reason);
                    for kv in response.events.into_iter().filter_map(|event| event.kv) {
                        let is_next = version.is_none_or(|version| kv.version == version + 1);
                        ensure!(is_next, "event {} after {version:?}", kv.version);
                        (version, start_revision) = (Some(kv.version), kv.mod_revision + 1);
                        self.history.lock().events[member].insert(kv.mod_revision, Instant::now());
                    }
                }
            }
            sleep(WATCH_RETRY).await;
        }
    }

    /// Renews a lease, and continues at the next member when the stream fails.
    async fn keep_alive(self: Rc<Self>, member: usize, id: i64) -> Result<()> {
        let (turn, mut renewed) = (Turn::new(member), Instant::now());
        loop {
            // A failed stream counts only if the lease expires because of it.
            let _ = self.keep_alive_on_one_stream(&turn, id, &mut renewed).await;
            sleep(KEEP_ALIVE_RETRY).await;
        }
    }

    async fn keep_alive_on_one_stream(
        &self,
        turn: &Turn,
        id: i64,
        renewed: &mut Instant,
    ) -> Result<(), CallError> {
        let request = frame(&pb::LeaseKeepAliveRequest { id });
        let connection = self.balancer.pick_for_stream(turn).await;
        let target = connection.method(grpc::LEASE_KEEP_ALIVE);
        let (mut outgoing, mut incoming) = connection.stream(&target, request.clone()).await?;
        let mut wait = KEEP_ALIVE_RETRY;
        loop {
            match timeout(wait, incoming.next()).await.ok().transpose()? {
                Some(Some(_)) => {
                    let gap = std::mem::replace(renewed, Instant::now()).elapsed();
                    let mut history = self.history.lock();
                    history.longest_renewal_gap = history.longest_renewal_gap.max(gap);
                    wait = KEEP_ALIVE_INTERVAL;
                }
                Some(None) => return Ok(()),
                None => {
                    outgoing.send(request.clone())?;
                    wait = KEEP_ALIVE_RETRY;
                }
            }
        }
    }
}
