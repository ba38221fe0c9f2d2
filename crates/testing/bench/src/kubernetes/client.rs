//! The etcd client of one resource in an API server.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::task::spawn_local;

use crate::grpc::{self, CallError, Connection, Incoming, Outgoing, frame, frame_watch};

/// The default `--request-timeout` of the API server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Without RangeStream, the watch cache is filled in pages of this size.
const INITIAL_PAGE_KEYS: i64 = 10_000;
const EVENT_TTL_SECONDS: i64 = 3600;

/// Has a connection to each member, and uses them in turn.
pub(super) struct Client {
    connections: Vec<Connection>,
    next: Cell<usize>,
}

/// A watcher on a stream of its own.
pub(super) struct Watcher {
    stream: RefCell<Outgoing>,
    events: Rc<Cell<usize>>,
}

impl Client {
    /// Clients with different numbers start at different members.
    pub(super) fn new(connections: &[Connection], number: usize) -> Self {
        Self { connections: connections.to_vec(), next: Cell::new(number) }
    }

    fn next_connection(&self) -> Connection {
        self.connections[self.next.replace(self.next.get() + 1) % self.connections.len()].clone()
    }

    pub(super) async fn call<R: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<R> {
        let mut connection = self.next_connection();
        connection.set_timeout(REQUEST_TIMEOUT);
        connection.call(path, request).await
    }

    pub(super) async fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse> {
        self.call(grpc::RANGE, request).await
    }

    pub(super) async fn get(&self, key: Bytes) -> Result<pb::RangeResponse> {
        self.range(&pb::RangeRequest { key, ..Default::default() }).await
    }

    pub(super) async fn grant_lease(&self) -> Result<i64> {
        let request = pb::LeaseGrantRequest { ttl: EVENT_TTL_SECONDS, id: 0 };
        Ok(self.call::<pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &request).await?.id)
    }

    /// Applies `write` if the key was last modified at `revision`, and then returns the new revision. A new key has revision 0.
    pub(super) async fn write_if(
        &self,
        key: &Bytes,
        revision: i64,
        write: Op,
    ) -> Result<Option<i64>> {
        let mut request = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: key.clone(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(revision)),
                ..Default::default()
            }],
            success: vec![pb::RequestOp { request: Some(write) }],
            failure: Vec::new(),
        };
        if revision != 0 {
            let get = pb::RangeRequest { key: key.clone(), ..Default::default() };
            request.failure.push(pb::RequestOp { request: Some(Op::RequestRange(get)) });
        }
        let response: pb::TxnResponse = self.call(grpc::TXN, &request).await?;
        Ok(response.succeeded.then_some(response.header.context("no header")?.revision))
    }

    /// Starts a watch cache: reads the range, and watches it from that revision.
    pub(super) async fn list_and_watch(&self, range: pb::RangeRequest) -> Result<Watcher> {
        let revision = self.get(range.key.clone()).await?.header.context("no header")?.revision;
        let list = pb::RangeRequest { revision, ..range.clone() };
        match self.read_stream(&list).await {
            Err(error) if error.is_unimplemented() => self.read_pages(list).await?,
            result => result?,
        }
        let create = frame_watch(pb::WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            start_revision: revision + 1,
            prev_kv: true,
            progress_notify: true,
            ..Default::default()
        });
        let mut connection = self.next_connection();
        connection.require_leader();
        let (stream, incoming) = connection.stream(&connection.method(grpc::WATCH), create).await?;
        let events = Rc::default();
        spawn_local(count_events(incoming, Rc::clone(&events)));
        Ok(Watcher { stream: RefCell::new(stream), events })
    }

    async fn read_stream(&self, request: &pb::RangeRequest) -> Result<(), CallError> {
        let connection = self.next_connection();
        let call = connection.send(&connection.method(grpc::RANGE_STREAM), frame(request)).await?;
        call.response().await?.finish().await
    }

    async fn read_pages(&self, mut request: pb::RangeRequest) -> Result<()> {
        request.limit = INITIAL_PAGE_KEYS;
        loop {
            let page = self.range(&request).await?;
            if !page.more {
                return Ok(());
            }
            let last = page.kvs.last().context("a page has no keys")?;
            request.key = [&last.key[..], b"\0"].concat().into();
        }
    }
}

impl Watcher {
    /// Returns the number of events so far.
    pub(super) fn events(&self) -> usize {
        self.events.get()
    }

    pub(super) fn request_progress(&self) -> Result<()> {
        let request_union = Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        Ok(self.stream.borrow_mut().send(frame(&pb::WatchRequest { request_union }))?)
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
