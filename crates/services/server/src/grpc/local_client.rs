//! In-process client of this member's KV, Lease and Watch services. The lock and election services are built on it.
//!
//! The calls go through the same services as calls from the network, with the metadata and the credentials of the
//! client's own call. So a user without permission for a key cannot lock it either, and only ordinary keys and leases are
//! replicated.
//!
//! Locks and elections queue their candidates in the same way ([`Candidate`]). Each candidate has a key under a common
//! prefix, named after its lease. The candidate with the oldest key holds the lock, or is the leader.
//!
//! Upstream: `client/v3/concurrency` and `server/etcdserver/api/v3client` (3.5).

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseKeepAliveRequest,
    PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::event::EventType;
use rpc::errors::Error;
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::etcdserverpb::lease_client::LeaseClient;
use rpc::etcdserverpb::watch_client::WatchClient;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status, Streaming};

use super::call::{Call, OnBehalfOf};
use super::services::Services;
use super::status;

/// Time to live, in seconds, of the lease that is created for a call without one. It is not kept alive.
const LEASE_TTL_SECONDS: i64 = 60;

/// Headers that describe the message of the client's call, not the client. They are not copied to the inner calls.
const OF_THE_MESSAGE: &[&str] =
    &["content-length", "grpc-encoding", "grpc-accept-encoding", "grpc-timeout"];

/// Calls the services on behalf of one client. Errors have the form that etcd's in-process client gives them, see
/// [`as_client_error`].
#[derive(Debug, Clone)]
pub(super) struct Caller {
    services: Services,
    metadata: MetadataMap,
    client: OnBehalfOf,
}

impl Caller {
    /// Takes the identity of a client's call.
    pub(super) fn new(call: &Call) -> Self {
        let mut metadata = call.metadata().clone();
        for name in OF_THE_MESSAGE {
            metadata.remove(*name);
        }
        let client = OnBehalfOf {
            credentials: call.lasting_credentials(),
            deadline: call.deadline(),
            connection: call.connection().cloned(),
            method: call.method().path,
        };
        Self { services: call.services().internal(), metadata, client }
    }

    /// Checks the client's token now, for a call that may wait longer than the token is valid.
    pub(super) async fn authenticated(mut self) -> Result<Self, Status> {
        let user = self.services.server().access.authenticate(&self.client.credentials).await;
        if let Some(user) = user.map_err(|error| as_client_error(status::of_auth(error)))? {
            self.client.credentials.replace_token(user);
        }
        Ok(self)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut extensions = Extensions::new();
        extensions.insert(self.client.clone());
        Request::from_parts(self.metadata.clone(), extensions, message)
    }

    /// Returns a KV client that accepts responses of any size.
    fn kv(&self) -> KvClient<Services> {
        KvClient::new(self.services.clone()).max_decoding_message_size(usize::MAX)
    }

    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        let answer = self.kv().range(self.request(request)).await;
        answer.map(tonic::Response::into_inner).map_err(as_client_error)
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        let answer = self.kv().txn(self.request(request)).await;
        answer.map(tonic::Response::into_inner).map_err(as_client_error)
    }

    pub(super) async fn delete(&self, key: Bytes) -> Result<DeleteRangeResponse, Status> {
        let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        let answer = self.kv().delete_range(self.request(request)).await;
        answer.map(tonic::Response::into_inner).map_err(as_client_error)
    }

    pub(super) async fn watch(
        &self,
        request: WatchCreateRequest,
    ) -> Result<Streaming<WatchResponse>, Status> {
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
        let mut client =
            WatchClient::new(self.services.clone()).max_decoding_message_size(usize::MAX);
        let answers = client.watch(self.request(tokio_stream::once(create))).await;
        answers.map(tonic::Response::into_inner).map_err(as_client_error)
    }

    /// Returns the lease of a session: the given one, which is renewed once, or a new one if `given` is 0.
    pub(super) async fn lease(&self, given: i64) -> Result<i64, Status> {
        let mut client = LeaseClient::new(self.services.clone());
        if given == 0 {
            let request = LeaseGrantRequest { ttl: LEASE_TTL_SECONDS, id: 0 };
            let granted = client.lease_grant(self.request(request)).await;
            return granted.map(|granted| granted.into_inner().id).map_err(as_client_error);
        }
        // Do not wait for the renewal: if the lease does not exist, the put that uses it fails.
        let mut renewal = self.request(tokio_stream::once(LeaseKeepAliveRequest { id: given }));
        // In etcd a task of the session sends the renewal, so it does not belong to the call's trace.
        if let Some(outer) = renewal.extensions_mut().get_mut::<OnBehalfOf>() {
            outer.credentials.span = None;
        }
        tokio::spawn(async move {
            match client.lease_keep_alive(renewal).await {
                Ok(mut answers) => drop(answers.get_mut().message().await),
                Err(error) => tracing::debug!(error = error.message(), "cannot renew the lease"),
            }
        });
        Ok(given)
    }

    /// Creates a candidate's key under a name, or reads it if it exists already. `then` is the transaction's second operation.
    /// The transaction completes even if the client cancels this call; a key that it created is then deleted.
    pub(super) async fn join(
        &self,
        name: &[u8],
        lease: i64,
        value: Bytes,
        then: Option<RequestOp>,
    ) -> Result<(TxnResponse, Candidate), Status> {
        let (caller, prefix) = (self.clone(), prefix_of(name));
        let key = key_of(&prefix, lease);
        let ops = |first| [first].into_iter().chain(then.clone()).collect();
        let request = TxnRequest {
            compare: vec![created_at(key.clone(), 0)],
            success: ops(put_op(key.clone(), value, lease)),
            failure: ops(range_op(RangeRequest { key: key.clone(), ..RangeRequest::default() })),
        };
        let joining = tokio::spawn(async move {
            let joined = caller.txn(request).await?;
            let revision = match found_by(&joined, 0) {
                [kv, ..] if !joined.succeeded => kv.create_revision,
                _ => revision_of(joined.header.as_ref()),
            };
            let deletes_key = joined.succeeded;
            let candidate = Candidate { caller, prefix, key, revision, deletes_key };
            Ok((joined, candidate))
        });
        joining.await.unwrap_or_else(|error| Err(Status::internal(error.to_string())))
    }

    /// Reads the oldest key under a prefix.
    pub(super) async fn oldest(&self, prefix: &[u8]) -> Result<RangeResponse, Status> {
        self.range(oldest_below(prefix)).await
    }

    /// Returns the newest key under the prefix with a create revision of `revision` or less, and the revision of the read.
    async fn newest_up_to(
        &self,
        prefix: &[u8],
        revision: i64,
    ) -> Result<Option<(Bytes, i64)>, Status> {
        let found = self
            .range(RangeRequest {
                sort_order: SortOrder::Descend.into(),
                max_create_revision: revision,
                ..oldest_below(prefix)
            })
            .await?;
        Ok(found.kvs.into_iter().next().map(|kv| (kv.key, revision_of(found.header.as_ref()))))
    }

    /// Waits until a key that existed at `revision` is deleted. Also returns if the history since then is compacted; the
    /// caller must then read again.
    async fn wait_until_deleted(&self, key: Bytes, revision: i64) -> Result<(), Status> {
        let request =
            WatchCreateRequest { key, start_revision: revision, ..WatchCreateRequest::default() };
        let mut answers = self.watch(request).await?;
        while let Some(answer) = answers.message().await.map_err(as_client_error)? {
            let is_deleted = |event: &proto::mvccpb::Event| event.r#type() == EventType::Delete;
            if answer.compact_revision != 0 || answer.events.iter().any(is_deleted) {
                return Ok(());
            }
            if answer.canceled {
                return Err(Status::unknown(answer.cancel_reason));
            }
        }
        Err(Status::unknown("lost watcher waiting for delete"))
    }
}

/// A client that waits for a lock or for leadership, or has it. Made by [`Caller::join`]. If that call created the key, the
/// key is deleted when this value is dropped, unless [`Candidate::keep_key`] was called.
#[derive(Debug)]
pub(super) struct Candidate {
    caller: Caller,
    prefix: Bytes,
    /// The candidate's key.
    pub(super) key: Bytes,
    /// Create revision of the key.
    pub(super) revision: i64,
    /// Whether the key is deleted when this value is dropped.
    deletes_key: bool,
}

impl Candidate {
    /// Waits until this candidate's key is the oldest, and returns the header of the read that showed it. Returns `None` as soon as the
    /// key is gone, for example because its lease has ended.
    ///
    /// From here on the key is deleted if the client leaves, which drops this value at this await or a later one. That includes a key
    /// that existed before the call.
    pub(super) async fn wait(&mut self) -> Result<Option<ResponseHeader>, Status> {
        self.deletes_key = true;
        let Self { caller, prefix, key, revision, .. } = &*self;
        loop {
            // The newest of the older keys is the last to be deleted if the candidates finish in order.
            let older = caller.newest_up_to(prefix, revision - 1).await?;
            // Read second: a key that exists now has existed all the time.
            let own =
                caller.range(RangeRequest { key: key.clone(), ..RangeRequest::default() }).await?;
            if own.kvs.first().is_none_or(|kv| kv.create_revision != *revision) {
                return Ok(None);
            }
            let header = own.header.unwrap_or_default();
            let Some((older, seen)) = older else { return Ok(Some(header)) };
            tokio::select! {
                deleted = caller.wait_until_deleted(older, seen) => deleted?,
                deleted = caller.wait_until_deleted(key.clone(), header.revision) => deleted?,
            }
        }
    }

    /// Keeps the key when this value is dropped.
    pub(super) fn keep_key(mut self) {
        self.deletes_key = false;
    }

    /// Deletes the key, in the background.
    pub(super) fn delete_key(mut self) {
        self.deletes_key = true;
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        if !self.deletes_key {
            return;
        }
        // Without a runtime the member has stopped. The key is then deleted when its lease ends.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let caller = self.caller.clone();
        let request = TxnRequest {
            compare: vec![created_at(self.key.clone(), self.revision)],
            success: vec![delete_op(self.key.clone())],
            failure: Vec::new(),
        };
        runtime.spawn(async move {
            if let Err(error) = caller.txn(request).await {
                tracing::warn!(
                    error = error.message(),
                    "failed to delete the key of a cancelled lock or campaign"
                );
            }
        });
    }
}

/// Returns the prefix of the keys for the name of a lock or election.
pub(super) fn prefix_of(name: &[u8]) -> Bytes {
    Bytes::from([name, b"/"].concat())
}

/// Returns a lease's key under a prefix: the prefix and the lease ID in hexadecimal.
pub(super) fn key_of(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    Bytes::from([prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat())
}

/// Returns the range end for the keys under a prefix. The last byte of the prefix must not be 0xff.
pub(super) fn end_of(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last = last.saturating_add(1);
    }
    Bytes::from(end)
}

/// Returns the request for the oldest key under a prefix.
pub(super) fn oldest_below(prefix: &[u8]) -> RangeRequest {
    RangeRequest {
        key: Bytes::copy_from_slice(prefix),
        range_end: end_of(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// Returns a comparison that succeeds if the key was created at this revision; with 0, if the key does not exist.
pub(super) fn created_at(key: Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key,
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

pub(super) fn put_op(key: Bytes, value: Bytes, lease: i64) -> RequestOp {
    let request = PutRequest { key, value, lease, ..PutRequest::default() };
    RequestOp { request: Some(Op::RequestPut(request)) }
}

pub(super) fn range_op(request: RangeRequest) -> RequestOp {
    RequestOp { request: Some(Op::RequestRange(request)) }
}

pub(super) fn delete_op(key: Bytes) -> RequestOp {
    let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    RequestOp { request: Some(Op::RequestDeleteRange(request)) }
}

/// Returns the pairs that operation `op` of a transaction found; none if it was not a range.
pub(super) fn found_by(response: &TxnResponse, op: usize) -> &[proto::mvccpb::KeyValue] {
    use proto::etcdserverpb::response_op::Response;
    match response.responses.get(op).and_then(|response| response.response.as_ref()) {
        Some(Response::ResponseRange(range)) => &range.kvs,
        _ => &[],
    }
}

pub(super) fn revision_of(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Converts an error to the form that etcd's in-process client gives it: an error that etcd knows keeps its text, but its
/// code becomes `Unknown`.
fn as_client_error(status: Status) -> Status {
    if Error::from_message(status.message()).is_some() {
        Status::new(Code::Unknown, status.message())
    } else {
        status
    }
}

#[cfg(test)]
mod tests;
