//! In-process client of this member's KV, Lease and Watch services. The lock and election services are built on it.
//!
//! The calls go through the same services as calls from the network, with the metadata and the credentials of the
//! client's own call. So a user without permission for a key cannot lock it either, and only ordinary keys and leases are
//! replicated.
//!
//! An inner call is refused if users or roles change while it runs. The client cannot repeat that one step, and may have left. So
//! [`Caller`] repeats it.
//!
//! Upstream: `server/etcdserver/api/v3client` (3.5). Differs: etcd does not repeat such a call.

use std::sync::{Arc, Weak};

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
use rpc::errors::Error;
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::etcdserverpb::lease_client::LeaseClient;
use rpc::etcdserverpb::watch_client::WatchClient;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Response, Status, Streaming};

use super::call::{Call, HAS_LEADER, OnBehalfOf};
use super::services::Services;
use super::status;
use crate::state::Server;

/// Time to live, in seconds, of the lease that is created for a call without one. It is not kept alive.
const LEASE_TTL_SECONDS: i64 = 60;

/// Headers that describe the client's call, not the client. They are not copied to the inner calls. A call that requires a leader was
/// admitted with one, and goes on waiting without.
const OF_THE_CALL: &[&str] =
    &["content-length", "grpc-encoding", "grpc-accept-encoding", "grpc-timeout", HAS_LEADER];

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
        for name in OF_THE_CALL {
            metadata.remove(*name);
        }
        let client = OnBehalfOf {
            credentials: call.lasting_credentials(),
            deadline: call.deadline(),
            connection: call.connection().cloned(),
            method: call.method().path,
            interest: None,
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

    /// Returns a caller for another task. Its writes begin no attempt after `interest` is dropped.
    pub(super) fn while_wanted(&self, interest: Weak<()>) -> Self {
        let client = OnBehalfOf { interest: Some(interest), ..self.client.clone() };
        Self { client, ..self.clone() }
    }

    /// Returns a caller that deletes the key of this call, also after the user has got a new password.
    pub(super) fn for_cleanup(&self) -> Self {
        let mut caller = self.clone();
        caller.client.credentials.keep_after_password_change();
        caller
    }

    /// Returns whether a write may be repeated for this client.
    pub(super) fn may_repeat(&self) -> bool {
        !self.client.credentials.may_be_abandoned
    }

    pub(super) fn server(&self) -> &Arc<Server> {
        self.services.server()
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

    /// Makes a call with one response. See the module's documentation.
    async fn unary<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<T, Status> {
        let is_outdated = |error: &Status| error.message() == Error::AuthOldRevision.message();
        let answer = self.server().access.through_changes(is_outdated, call).await;
        answer.map(Response::into_inner).map_err(as_client_error)
    }

    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.unary(|| async { self.kv().range(self.request(request.clone())).await }).await
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.unary(|| async { self.kv().txn(self.request(request.clone())).await }).await
    }

    pub(super) async fn delete(&self, key: Bytes) -> Result<DeleteRangeResponse, Status> {
        let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        self.unary(|| async { self.kv().delete_range(self.request(request.clone())).await }).await
    }

    pub(super) async fn watch(
        &self,
        request: WatchCreateRequest,
    ) -> Result<Streaming<WatchResponse>, Status> {
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
        let mut client =
            WatchClient::new(self.services.clone()).max_decoding_message_size(usize::MAX);
        let answers = client.watch(self.request(tokio_stream::once(create))).await;
        answers.map(Response::into_inner).map_err(as_client_error)
    }

    /// Returns the lease of a session: the given one, which is renewed once, or a new one if `given` is 0.
    pub(super) async fn lease(&self, given: i64) -> Result<i64, Status> {
        if given == 0 {
            let request = LeaseGrantRequest { ttl: LEASE_TTL_SECONDS, id: 0 };
            let grant = || async { self.leases().lease_grant(self.request(request)).await };
            return Ok(self.unary(grant).await?.id);
        }
        let mut caller = self.clone();
        // In etcd a task of the session sends the renewal, so it does not belong to the call's trace.
        caller.client.credentials.span = None;
        // Do not wait for the renewal: if the lease does not exist, the put that uses it fails.
        tokio::spawn(async move {
            if let Err(error) = caller.unary(|| caller.renew(given)).await {
                tracing::debug!(error = error.message(), "cannot renew the lease");
            }
        });
        Ok(given)
    }

    async fn renew(&self, id: i64) -> Result<Response<()>, Status> {
        let renewal = self.request(tokio_stream::once(LeaseKeepAliveRequest { id }));
        let mut answers = self.leases().lease_keep_alive(renewal).await?;
        answers.get_mut().message().await?;
        Ok(answers.map(drop))
    }

    fn leases(&self) -> LeaseClient<Services> {
        LeaseClient::new(self.services.clone())
    }

    /// Reads the oldest key under a prefix.
    pub(super) async fn oldest(&self, prefix: &[u8]) -> Result<RangeResponse, Status> {
        self.range(oldest_below(prefix)).await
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
pub(super) fn as_client_error(status: Status) -> Status {
    if Error::from_message(status.message()).is_some() {
        Status::new(Code::Unknown, status.message())
    } else {
        status
    }
}

#[cfg(test)]
mod tests;
