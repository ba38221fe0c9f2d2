//! The properties of request and response messages that admission, tracing and the log need.

use std::future::{Future, ready};

use bytes::Bytes;
use machine::quota;
use memory::{Budget, Reservation};
use otlp::{Parent, Span};
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::nested::{Nested as _, NestedError};
use proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use rpc::errors::Error;
use rpc::health;
use serving::connection::Reply;
use tonic::Status;
use tonic::body::Body;

use super::{auth, grpc_go_errors, kv, response, status};
use crate::observe::slow::{KvMethod, Outcome, RangeStats};
use crate::observe::traces;
use crate::ops::membership::PeerUrls;
use crate::state::Server;

/// A request message. The defaults suit a request that needs no special treatment.
pub(super) trait Request: Message + Default + 'static {
    /// Set for the requests whose content is logged if they are slow.
    const KV_METHOD: Option<KvMethod> = None;

    fn decode_request(message: Bytes) -> Result<Self, Status> {
        Self::decode(message).map_err(|error| grpc_go_errors::malformed(&error))
    }

    /// Returns the key and the range end; for a lock or an election, its name or key. A transaction has several ranges, and
    /// returns that of its first comparison or operation.
    fn key_range(&self) -> Option<(&Bytes, &Bytes)> {
        None
    }

    fn is_serializable(&self) -> bool {
        false
    }

    /// Returns true if the request changes nothing, although its method can.
    fn is_read_only(&self) -> bool {
        false
    }

    /// Returns the space that the request needs in the database.
    fn cost_bytes(&self) -> u64 {
        0
    }

    /// Refuses a malformed request. Errors that follow the permission check belong in the handler.
    fn validate(&self, _: &Server) -> Result<(), Status> {
        Ok(())
    }

    /// Starts the span in which an admitted unary request is executed.
    fn step_span(&self, _: &mut Option<Parent>) -> Span {
        Span::NONE
    }
}

/// The range end of a single key.
static NO_END: Bytes = Bytes::new();

fn invalid(error: mvcc::check::CheckError) -> Status {
    status::of_check(&error).into()
}

impl Request for pb::RangeRequest {
    const KV_METHOD: Option<KvMethod> = Some(KvMethod::Range);

    fn key_range(&self) -> Option<(&Bytes, &Bytes)> {
        Some((&self.key, &self.range_end))
    }

    fn is_serializable(&self) -> bool {
        self.serializable
    }

    fn validate(&self, server: &Server) -> Result<(), Status> {
        mvcc::check::range(self, server.local.version.mvcc_rules()).map_err(invalid)
    }

    fn step_span(&self, parent: &mut Option<Parent>) -> Span {
        traces::range(parent, self)
    }
}

impl Request for pb::PutRequest {
    const KV_METHOD: Option<KvMethod> = Some(KvMethod::Put);

    fn key_range(&self) -> Option<(&Bytes, &Bytes)> {
        Some((&self.key, &NO_END))
    }

    fn cost_bytes(&self) -> u64 {
        quota::put_cost(self)
    }

    fn validate(&self, _: &Server) -> Result<(), Status> {
        mvcc::check::put(self).map_err(invalid)
    }

    fn step_span(&self, parent: &mut Option<Parent>) -> Span {
        traces::put(parent, self)
    }
}

impl Request for pb::DeleteRangeRequest {
    const KV_METHOD: Option<KvMethod> = Some(KvMethod::DeleteRange);

    fn key_range(&self) -> Option<(&Bytes, &Bytes)> {
        Some((&self.key, &self.range_end))
    }

    fn validate(&self, _: &Server) -> Result<(), Status> {
        mvcc::check::delete_range(self).map_err(invalid)
    }

    fn step_span(&self, parent: &mut Option<Parent>) -> Span {
        traces::delete_range(parent, self)
    }
}

impl Request for pb::TxnRequest {
    const KV_METHOD: Option<KvMethod> = Some(KvMethod::Txn);

    fn decode_request(message: Bytes) -> Result<Self, Status> {
        Self::decode_nested(message).map_err(|error| match error {
            // Each level counts as an operation.
            NestedError::TooDeep => Error::TooManyOps.into(),
            NestedError::Malformed(error) => grpc_go_errors::malformed(&error),
        })
    }

    fn key_range(&self) -> Option<(&Bytes, &Bytes)> {
        use pb::request_op::Request as TxnOp;
        if let Some(compare) = self.compare.first() {
            return Some((&compare.key, &compare.range_end));
        }
        match self.success.first()?.request.as_ref()? {
            TxnOp::RequestRange(range) => range.key_range(),
            TxnOp::RequestPut(put) => put.key_range(),
            TxnOp::RequestDeleteRange(delete) => delete.key_range(),
            TxnOp::RequestTxn(_) => None,
        }
    }

    fn is_read_only(&self) -> bool {
        kv::is_read_only(self)
    }

    fn cost_bytes(&self) -> u64 {
        quota::txn_cost(self)
    }

    fn validate(&self, server: &Server) -> Result<(), Status> {
        let ops_max = usize::try_from(server.config.max_txn_ops).unwrap_or(usize::MAX);
        mvcc::check::txn(self, ops_max, server.local.version.mvcc_rules()).map_err(invalid)
    }

    fn step_span(&self, parent: &mut Option<Parent>) -> Span {
        traces::txn(parent, self, || kv::is_read_only(self))
    }
}

impl Request for pb::CompactionRequest {
    fn step_span(&self, parent: &mut Option<Parent>) -> Span {
        traces::compact(parent, self)
    }
}

impl Request for pb::LeaseGrantRequest {
    fn cost_bytes(&self) -> u64 {
        quota::LEASE_COST_BYTES
    }
}

impl Request for pb::AlarmRequest {
    fn is_read_only(&self) -> bool {
        self.action == i32::from(AlarmAction::Get)
    }
}

impl Request for pb::MemberAddRequest {
    fn validate(&self, _: &Server) -> Result<(), Status> {
        Ok(PeerUrls::parse(&self.peer_urls).map(drop)?)
    }
}

impl Request for pb::AuthUserAddRequest {
    fn validate(&self, _: &Server) -> Result<(), Status> {
        auth::check_name("user", &self.name)
    }
}

impl Request for pb::AuthRoleAddRequest {
    fn validate(&self, _: &Server) -> Result<(), Status> {
        auth::check_name("role", &self.name)
    }
}

/// Implements [`Request`] for messages that have at most a single key.
macro_rules! requests {
    ($($message:ty $(: |$request:ident| $key:expr)?),*) => {$(
        impl Request for $message {$(
            fn key_range(&self) -> Option<(&Bytes, &Bytes)> {
                let $request = self;
                Some(($key, &NO_END))
            }
        )?}
    )*};
}

requests! {
    lock::LockRequest: |request| &request.name,
    lock::UnlockRequest: |request| &request.key,
    election::CampaignRequest: |request| &request.name,
    election::LeaderRequest: |request| &request.name,
    election::ProclaimRequest: |request| &request.leader.as_ref()?.key,
    election::ResignRequest: |request| &request.leader.as_ref()?.key,
    pb::LeaseRevokeRequest, pb::LeaseTimeToLiveRequest, pb::LeaseLeasesRequest,
    pb::MemberListRequest, pb::MemberRemoveRequest, pb::MemberUpdateRequest, pb::MemberPromoteRequest,
    pb::StatusRequest, pb::DefragmentRequest, pb::HashRequest, pb::HashKvRequest, pb::SnapshotRequest,
    pb::MoveLeaderRequest, pb::DowngradeRequest,
    pb::AuthenticateRequest, pb::AuthEnableRequest, pb::AuthDisableRequest, pb::AuthStatusRequest,
    pb::AuthUserGetRequest, pb::AuthUserListRequest, pb::AuthUserDeleteRequest, pb::AuthUserChangePasswordRequest,
    pb::AuthUserGrantRoleRequest, pb::AuthUserRevokeRoleRequest,
    pb::AuthRoleGetRequest, pb::AuthRoleListRequest, pb::AuthRoleDeleteRequest,
    pb::AuthRoleGrantPermissionRequest, pb::AuthRoleRevokePermissionRequest,
    health::HealthCheckRequest, health::HealthListRequest,
    // Stands for a stream of requests, which is admitted before its first message.
    ()
}

/// The result of a unary handler.
pub(super) trait Response: Send {
    /// Returns the revision in the response's header; 0 if it has none.
    fn revision(&self) -> i64 {
        0
    }

    /// Returns the response as the log of slow requests needs it.
    fn outcome(&self) -> Outcome<'_> {
        Outcome::Other
    }

    fn into_reply(
        self,
        budget: &Budget,
    ) -> impl Future<Output = Result<Reply<Body>, Status>> + Send;
}

/// The encoded response to a range.
#[derive(Debug)]
pub(super) struct RangeResult {
    pub(super) encoded: mvcc::RangeChunks,
    /// The memory that `encoded` holds, unless the response is small.
    pub(super) reservation: Option<Reservation>,
    pub(super) stats: RangeStats,
    pub(super) revision: i64,
}

impl Response for RangeResult {
    fn revision(&self) -> i64 {
        self.revision
    }

    fn outcome(&self) -> Outcome<'_> {
        Outcome::Range(self.stats)
    }

    fn into_reply(self, _: &Budget) -> impl Future<Output = Result<Reply<Body>, Status>> + Send {
        ready(response::of_range(self.encoded, self.reservation))
    }
}

/// The response to a transaction.
#[derive(Debug)]
pub(super) struct TxnResult {
    pub(super) response: pb::TxnResponse,
    /// The memory of a large response to a read-only transaction.
    pub(super) reservation: Option<Reservation>,
}

impl Response for TxnResult {
    fn revision(&self) -> i64 {
        self.response.header.as_ref().map_or(0, |header| header.revision)
    }

    fn outcome(&self) -> Outcome<'_> {
        Outcome::Txn(&self.response)
    }

    fn into_reply(
        self,
        budget: &Budget,
    ) -> impl Future<Output = Result<Reply<Body>, Status>> + Send {
        response::of_message(budget, self.response, self.reservation)
    }
}

/// Implements [`Response`] for messages: first those with a header, then those without.
macro_rules! responses {
    ($($message:ty $(: $outcome:path)?),*; $($headerless:ty),*) => {
        $(impl Response for $message {
            fn revision(&self) -> i64 {
                self.header.as_ref().map_or(0, |header| header.revision)
            }

            $(fn outcome(&self) -> Outcome<'_> {
                $outcome(self)
            })?

            fn into_reply(self, budget: &Budget) -> impl Future<Output = Result<Reply<Body>, Status>> + Send {
                response::of_message(budget, self, None)
            }
        })*
        $(impl Response for $headerless {
            fn into_reply(self, budget: &Budget) -> impl Future<Output = Result<Reply<Body>, Status>> + Send {
                response::of_message(budget, self, None)
            }
        })*
    };
}

responses! {
    pb::PutResponse: Outcome::Put,
    pb::DeleteRangeResponse: Outcome::DeleteRange,
    pb::CompactionResponse,
    pb::LeaseGrantResponse, pb::LeaseRevokeResponse, pb::LeaseTimeToLiveResponse, pb::LeaseLeasesResponse,
    pb::MemberListResponse, pb::MemberAddResponse, pb::MemberRemoveResponse, pb::MemberUpdateResponse, pb::MemberPromoteResponse,
    pb::StatusResponse, pb::AlarmResponse, pb::DefragmentResponse, pb::HashResponse, pb::HashKvResponse,
    pb::MoveLeaderResponse, pb::DowngradeResponse,
    pb::AuthenticateResponse, pb::AuthEnableResponse, pb::AuthDisableResponse, pb::AuthStatusResponse,
    pb::AuthUserAddResponse, pb::AuthUserGetResponse, pb::AuthUserListResponse, pb::AuthUserDeleteResponse,
    pb::AuthUserChangePasswordResponse, pb::AuthUserGrantRoleResponse, pb::AuthUserRevokeRoleResponse,
    pb::AuthRoleAddResponse, pb::AuthRoleGetResponse, pb::AuthRoleListResponse, pb::AuthRoleDeleteResponse,
    pb::AuthRoleGrantPermissionResponse, pb::AuthRoleRevokePermissionResponse,
    lock::LockResponse, lock::UnlockResponse,
    election::CampaignResponse, election::ProclaimResponse, election::LeaderResponse, election::ResignResponse;
    health::HealthCheckResponse, health::HealthListResponse
}
