//! Clients that are expensive for a server: they stop reading, vanish, reconnect all at once, or move a lot of data.
//!
//! A server may refuse any of their requests. Only the actions that succeed are counted, and a load without one fails.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use proto::etcdserverpb::{self as pb, range_request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, sleep_until};

use crate::access::Access;
use crate::background::Stop;
use crate::dataset::Dataset;
use crate::grpc::{self, Connection, Driver, Incoming, Outgoing, frame, frame_watch};

/// Wait after a failed action.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Time for requests to leave before their client stops or vanishes.
const SEND_TIME: Duration = Duration::from_millis(100);

/// Time for the other clients to connect before idle connections take all descriptors.
const IDLE_START: Duration = Duration::from_millis(500);

/// A client that overwrites keeps the history of its last puts, and compacts when it has this many more.
const KEPT_PUTS: usize = 24;
const PUTS_PER_COMPACTION: usize = 5;

/// After this time without a response, that client goes to the next member.
const OVERWRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The behaviour of the misbehaving clients at each member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// A client requests 30 lists of 10 MB and stops reading.
    StalledLists,
    /// 100 watchers stop reading, and another client writes 1 MB a second to their keys.
    StalledWatches,
    /// 50 clients a second start a watch, by gRPC or HTTP/1.1, or a list of 1 MB, and close their sockets.
    Vanishing,
    /// 300 clients reconnect at the same moment every three seconds; each lists 20 keys and starts a watch.
    Reconnecting,
    /// Four clients list 10 MB in a loop.
    Lists,
    /// The same, sorted by value.
    SortedLists,
    /// The same, unsorted, through the JSON gateway.
    JsonLists,
    /// A client puts a value of 1 MB ten times a second.
    LargeWrites,
    /// 400 clients connect and make no call. A client whose connection is closed returns after up to a second.
    IdleConnections,
    /// A client overwrites a value of 1 MB this many times a second, and compacts regularly. It is the only client
    /// for all members: it keeps its connection until a request fails, and then goes to the next member.
    Overwrites(u32),
}

/// The keys that the loads read. They must be stored first.
pub(crate) fn bulk() -> Dataset {
    Dataset::new("bulk", 10_000, 1000)
}

/// The action that a client repeats.
#[derive(Clone, Copy)]
enum Action {
    StallLists,
    StallWatch,
    VanishFromWatch,
    VanishFromHttpWatch,
    VanishFromList,
    Reconnect,
    List,
    SortedList,
    JsonList,
    PutWatched,
    PutLarge,
    StayIdle,
    Overwrite(u32),
}

impl Load {
    /// Each action with its number of clients and its period in milliseconds.
    fn actions(self) -> Vec<(Action, usize, u64)> {
        let actions: &[_] = match self {
            Self::StalledLists => &[(Action::StallLists, 1, 0)],
            Self::StalledWatches => &[(Action::StallWatch, 100, 0), (Action::PutWatched, 1, 100)],
            Self::Vanishing => &[
                (Action::VanishFromWatch, 4, 200),
                (Action::VanishFromHttpWatch, 4, 200),
                (Action::VanishFromList, 2, 200),
            ],
            Self::Reconnecting => &[(Action::Reconnect, 300, 3000)],
            Self::Lists => &[(Action::List, 4, 0)],
            Self::SortedLists => &[(Action::SortedList, 4, 0)],
            Self::JsonLists => &[(Action::JsonList, 4, 0)],
            Self::LargeWrites => &[(Action::PutLarge, 1, 100)],
            Self::IdleConnections => &[(Action::StayIdle, 400, 1000)],
            Self::Overwrites(rate) => &[(Action::Overwrite(rate), 1, 0)],
        };
        actions.to_vec()
    }

    /// Runs the clients until `stop`, and returns the number of their successful actions.
    pub(crate) async fn run(self, endpoints: Vec<String>, stop: Stop) -> Result<u64> {
        let shared = Rc::new(Shared {
            bulk: bulk(),
            watched: Dataset::new("watched", 1, 100_000),
            large: Dataset::new("large", 1, 1_000_000),
            endpoints: endpoints.clone(),
            connections: Cell::new(0),
            successes: Cell::new(0),
            last_error: Cell::new(None),
        });
        let start = Instant::now();
        let members = if matches!(self, Self::Overwrites(_)) { 1 } else { endpoints.len() };
        for endpoint in endpoints.iter().take(members) {
            for (action, clients, period_ms) in self.actions() {
                for _ in 0..clients {
                    let client = Client { shared: Rc::clone(&shared), endpoint: endpoint.clone() };
                    spawn_local(client.repeat(action, start, Duration::from_millis(period_ms)));
                }
            }
        }
        // The sender is only ever dropped.
        let _ = stop.await;
        let successes = shared.successes.get();
        ensure!(successes > 0, "no action of {self:?} succeeded: {:?}", shared.last_error.take());
        Ok(successes)
    }
}

struct Shared {
    bulk: Dataset,
    watched: Dataset,
    large: Dataset,
    endpoints: Vec<String>,
    /// Connection attempts of the client that overwrites.
    connections: Cell<usize>,
    successes: Cell<u64>,
    last_error: Cell<Option<anyhow::Error>>,
}

struct Client {
    shared: Rc<Shared>,
    endpoint: String,
}

impl Client {
    async fn repeat(self, action: Action, mut next: Instant, period: Duration) {
        loop {
            next = Instant::now().max(next + period);
            if let Err(error) = self.act(action, next).await {
                self.shared.last_error.set(Some(error));
                sleep(RETRY_AFTER).await;
            }
            sleep_until(next).await;
        }
    }

    /// Acts once, on a new connection. `next` is the time of the next action.
    async fn act(&self, action: Action, next: Instant) -> Result<()> {
        let Shared { bulk, watched, large, .. } = &*self.shared;
        match action {
            Action::StallLists => {
                let _open = self.request_without_reading(&bulk.list(), 30).await?;
                self.count_success();
                std::future::pending::<()>().await;
            }
            Action::StallWatch => {
                let _open = StalledWatcher::open(&self.endpoint, watched.watch()).await?;
                self.count_success();
                std::future::pending::<()>().await;
            }
            Action::VanishFromWatch => {
                StalledWatcher::open(&self.endpoint, bulk.watch()).await?;
            }
            Action::VanishFromHttpWatch => {
                let key = BASE64_STANDARD.encode(bulk.key(0));
                self.post("watch", &format!(r#"{{"create_request":{{"key":"{key}"}}}}"#)).await?;
            }
            Action::VanishFromList => {
                let request = pb::RangeRequest { limit: 1000, ..bulk.list() };
                drop(self.request_without_reading(&request, 1).await?);
            }
            Action::Reconnect => {
                let page = pb::RangeRequest { range_end: bulk.key(20), ..bulk.list() };
                let connection = self.call(grpc::RANGE, frame(&page)).await?;
                let target = connection.method(grpc::WATCH);
                let _watch = connection.stream(&target, frame_watch(bulk.watch())).await?;
                sleep_until(next).await;
            }
            Action::List => drop(self.call(grpc::RANGE, frame(&bulk.list())).await?),
            Action::SortedList => {
                let request = pb::RangeRequest {
                    sort_order: range_request::SortOrder::Descend.into(),
                    sort_target: range_request::SortTarget::Value.into(),
                    ..bulk.list()
                };
                self.call(grpc::RANGE, frame(&request)).await?;
            }
            Action::JsonList => {
                let [key, end] = [0, bulk.count()].map(|at| BASE64_STANDARD.encode(bulk.key(at)));
                let request = format!(r#"{{"key":"{key}","range_end":"{end}"}}"#);
                let mut socket = self.post("kv/range", &request).await?;
                let mut buffer = vec![0; 256 << 10];
                while socket.read(&mut buffer).await? > 0 {}
            }
            Action::PutWatched => drop(self.call(grpc::PUT, frame(&watched.put(0))).await?),
            Action::PutLarge => drop(self.call(grpc::PUT, frame(&large.put(0))).await?),
            Action::StayIdle => {
                sleep(IDLE_START).await;
                let (_connection, driver) = Connection::open_undriven(&self.endpoint).await?;
                self.count_success();
                return Ok(driver.await?);
            }
            Action::Overwrite(rate) => return self.overwrite(rate).await,
        }
        self.count_success();
        Ok(())
    }

    /// Overwrites and compacts until a request fails.
    async fn overwrite(&self, rate: u32) -> Result<()> {
        let Shared { endpoints, connections, .. } = &*self.shared;
        let endpoint = &endpoints[connections.replace(connections.get() + 1) % endpoints.len()];
        let mut connection = Connection::open(endpoint, &Access::default()).await?;
        connection.set_timeout(OVERWRITE_TIMEOUT);
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
        let mut revisions = VecDeque::new();
        loop {
            for _ in 0..PUTS_PER_COMPACTION {
                ticks.tick().await;
                let put: pb::PutResponse =
                    connection.call(grpc::PUT, &self.shared.large.put(0)).await?;
                revisions.push_back(put.header.context("no header")?.revision);
                self.count_success();
            }
            let old = revisions.len().saturating_sub(KEPT_PUTS);
            if let Some(revision) = revisions.drain(..old).next_back() {
                let request = pb::CompactionRequest { revision, physical: false };
                connection.call::<pb::CompactionResponse>(grpc::COMPACT, &request).await?;
            }
        }
    }

    fn count_success(&self) {
        self.shared.successes.update(|count| count + 1);
    }

    /// Makes a call on a new connection, discards the response, and returns the connection.
    async fn call(&self, method: &'static str, request: Bytes) -> Result<Connection> {
        let connection = Connection::open(&self.endpoint, &Access::default()).await?;
        let pending = connection.send(&connection.method(method), request).await?;
        pending.response().await?.finish().await?;
        Ok(connection)
    }

    /// Sends a range request `count` times. The socket stays open and unread until the result is dropped.
    async fn request_without_reading(
        &self,
        request: &pb::RangeRequest,
        count: usize,
    ) -> Result<Driver> {
        let (connection, mut driver) = Connection::open_with_small_windows(&self.endpoint).await?;
        let target = connection.method(grpc::RANGE);
        drive(&mut driver, async {
            let mut calls = Vec::new();
            for _ in 0..count {
                calls.push(connection.send(&target, frame(request)).await?);
            }
            sleep(SEND_TIME).await;
            // The driver is not polled again, so dropping the calls sends no cancellation.
            Ok(())
        })
        .await?;
        Ok(driver)
    }

    /// Posts to the JSON gateway, and returns the socket after the status of the response.
    async fn post(&self, path: &str, body: &str) -> Result<TcpStream> {
        const OK: &[u8; 12] = b"HTTP/1.1 200";
        let mut socket = crate::socket::connect(&self.endpoint).await?;
        let request = format!(
            "POST /v3/{path} HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        socket.write_all(request.as_bytes()).await?;
        let mut status = [0; OK.len()];
        socket.read_exact(&mut status).await?;
        ensure!(&status == OK, "{}", String::from_utf8_lossy(&status));
        Ok(socket)
    }
}

/// A watch on its own connection, whose socket is not read after the watch was created. Dropping it closes the socket.
pub(crate) struct StalledWatcher {
    _driver: Driver,
    _stream: (Outgoing, Incoming),
}

impl StalledWatcher {
    /// Creates the watch, and waits for the server's confirmation.
    pub(crate) async fn open(endpoint: &str, watch: pb::WatchCreateRequest) -> Result<Self> {
        let (connection, mut driver) = Connection::open_with_small_windows(endpoint).await?;
        let stream = drive(&mut driver, async {
            let target = connection.method(grpc::WATCH);
            let (outgoing, mut incoming) = connection.stream(&target, frame_watch(watch)).await?;
            let first = incoming.next().await?.context("the watch stream has ended")?;
            let first = <pb::WatchResponse as prost::Message>::decode(first)?;
            ensure!(first.created && !first.canceled, "watch refused: {}", first.cancel_reason);
            Ok((outgoing, incoming))
        })
        .await?;
        Ok(Self { _driver: driver, _stream: stream })
    }
}

/// Polls a connection's driver until `work` completes.
async fn drive<T>(driver: &mut Driver, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        result = work => result,
        result = driver => Err(anyhow::anyhow!("the connection was closed: {result:?}")),
    }
}
