//! The properties of request and response messages that admission, tracing and the log need.

use std::future::{Future, ready};

use bytes::Bytes;
use inbound::connection::Reply;
use lease::LeaseId;
use machine::quota;
use memory::{Budget, Reservation};
use otlp::{Parent, Span};
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::nested::{Nested as _, NestedError};
use proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use rpc::errors::Error;
use rpc::{health, operations};
use tonic::Status;
use tonic::body::Body;

use super::keys::{self, KeyUse};
use super::local_client::{key_of, prefix_of};
use super::quick_reads::QuickReads;
use super::{audit, auth, grpc_go_errors, kv, response, status};
use crate::observe::audit::{Fields, Verdict};
use crate::observe::slow::{KvMethod, Outcome, RangeStats};
use crate::observe::traces;
use crate::ops::leases::Revoked;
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

    /// Visits all keys and ranges that the request may read or write.
    fn visit_keys(&self, visit: &mut dyn FnMut(KeyUse<'_>)) {
        if let Some((key, end)) = self.key_range() {
            visit(KeyUse { key, end, op: None });
        }
    }

    /// Returns the lease whose keys the request deletes.
    fn revoked_lease(&self) -> Option<LeaseId> {
        None
    }

    /// Adds its subject to an audit record, apart from the key range. Never a value or a password.
    fn describe(&self, _: &mut Fields) {}

    /// Whether this is a read with which `etcdctl endpoint health` or Kubernetes checks a member.
    fn is_health_check(&self, _: &Server) -> bool {
        false
    }

    /// Whether this has the form of the read with which a proxy checks the permission for a new watcher.
    fn is_watch_check(&self) -> bool {
        false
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

impl Request for pb::MemberListRequest {
    fn is_serializable(&self) -> bool {
        !self.linearizable
    }
}

impl Request for pb::RangeRequest {
    const KV_METHOD: Option<KvMethod> = Some(KvMethod::Range);

    fn key_range(&self) -> Option<(&Bytes, &Bytes)> {
        Some((&self.key, &self.range_end))
    }

    /// Kubernetes reads `health` below its `--etcd-prefix`, and never writes it. A key of that name that exists belongs to somebody else.
    fn is_health_check(&self, server: &Server) -> bool {
        let is_missing = || {
            let found = server.storage.store.key_lengths(mvcc::KeyRange::Single(&self.key));
            found.is_ok_and(|(count, _)| count == 0)
        };
        self.range_end.is_empty()
            && (self.key == "health"
                || self.key == "/registry/health"
                || (self.key.ends_with(b"/health") && self.revision <= 0 && is_missing()))
    }

    fn is_watch_check(&self) -> bool {
        self.serializable && self.count_only && self.limit == 1
    }

    fn is_serializable(&self) -> bool {
        self.serializable
    }

    fn validate(&self, server: &Server) -> Result<(), Status> {
        mvcc::check::range(self, machine::mvcc_rules(server.local.version)).map_err(invalid)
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

    fn describe(&self, fields: &mut Fields) {
        audit::lease_id(self.lease, fields);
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

    fn visit_keys(&self, visit: &mut dyn FnMut(KeyUse<'_>)) {
        keys::visit_txn(self, None, &mut |used| visit(used));
    }

    fn is_read_only(&self) -> bool {
        kv::is_read_only(self)
    }

    fn cost_bytes(&self) -> u64 {
        quota::txn_cost(self)
    }

    fn validate(&self, server: &Server) -> Result<(), Status> {
        let ops_max = usize::try_from(server.config.max_txn_ops).unwrap_or(usize::MAX);
        mvcc::check::txn(self, ops_max, machine::mvcc_rules(server.local.version)).map_err(invalid)
    }

    fn step_span(&self, parent: &mut Option<Parent>) -> Span {
        traces::txn(parent, self, || kv::is_read_only(self))
    }
}

impl Request for pb::CompactionRequest {
    fn describe(&self, fields: &mut Fields) {
        fields.plain("compact_revision", self.revision);
    }

    fn step_span(&self, parent: &mut Option<Parent>) -> Span {
        traces::compact(parent, self)
    }
}

impl Request for pb::LeaseGrantRequest {
    fn cost_bytes(&self) -> u64 {
        quota::LEASE_COST_BYTES
    }
}

impl Request for pb::LeaseRevokeRequest {
    fn revoked_lease(&self) -> Option<LeaseId> {
        Some(LeaseId(self.id))
    }

    fn describe(&self, fields: &mut Fields) {
        fields.id("lease_id", self.id);
    }
}

impl Request for pb::AlarmRequest {
    fn describe(&self, fields: &mut Fields) {
        fields.text("action", self.action().as_str_name());
        fields.text("alarm", self.alarm().as_str_name());
        fields.id("target_member", self.member_id);
    }

    fn is_read_only(&self) -> bool {
        self.action == i32::from(AlarmAction::Get)
    }
}

impl Request for pb::MemberAddRequest {
    fn describe(&self, fields: &mut Fields) {
        audit::peer_urls(&self.peer_urls, fields);
        fields.plain("is_learner", self.is_learner);
    }

    fn validate(&self, _: &Server) -> Result<(), Status> {
        Ok(PeerUrls::parse(&self.peer_urls).map(drop)?)
    }
}

impl Request for pb::AuthUserAddRequest {
    fn describe(&self, fields: &mut Fields) {
        fields.text("target_user", &self.name);
    }

    fn validate(&self, _: &Server) -> Result<(), Status> {
        auth::check_name("user", &self.name)
    }
}

impl Request for pb::AuthRoleAddRequest {
    fn describe(&self, fields: &mut Fields) {
        fields.text("role", &self.name);
    }

    fn validate(&self, _: &Server) -> Result<(), Status> {
        auth::check_name("role", &self.name)
    }
}

impl Request for lock::LockRequest {
    fn key_range(&self) -> Option<(&Bytes, &Bytes)> {
        Some((&self.name, &NO_END))
    }

    fn visit_keys(&self, visit: &mut dyn FnMut(KeyUse<'_>)) {
        visit(KeyUse { key: &key_of(&prefix_of(&self.name), self.lease), end: b"", op: None });
    }
}

impl Request for election::CampaignRequest {
    fn key_range(&self) -> Option<(&Bytes, &Bytes)> {
        Some((&self.name, &NO_END))
    }

    fn visit_keys(&self, visit: &mut dyn FnMut(KeyUse<'_>)) {
        visit(KeyUse { key: &key_of(&prefix_of(&self.name), self.lease), end: b"", op: None });
    }
}

impl Request for election::LeaderRequest {
    fn key_range(&self) -> Option<(&Bytes, &Bytes)> {
        Some((&self.name, &NO_END))
    }

    fn visit_keys(&self, visit: &mut dyn FnMut(KeyUse<'_>)) {
        // The keys of the candidates are `NAME/LEASE`, and `0` follows `/`.
        let end = [&self.name[..], b"0"].concat();
        visit(KeyUse { key: &prefix_of(&self.name), end: &end, op: None });
    }
}

/// Implements [`Request`] for messages that have at most a single key (after `:`) and a description for the audit log (after `=>`).
macro_rules! requests {
    ($($message:ty $(: |$request:ident| $key:expr)? $(=> $describe:expr)?),*) => {$(
        impl Request for $message {
            $(fn key_range(&self) -> Option<(&Bytes, &Bytes)> {
                let $request = self;
                Some(($key, &NO_END))
            })?

            $(fn describe(&self, fields: &mut Fields) {
                let describe: fn(&Self, &mut Fields) = $describe;
                describe(self, fields);
            })?
        }
    )*};
}

requests! {
    lock::UnlockRequest: |request| &request.key,
    election::ProclaimRequest: |request| &request.leader.as_ref()?.key,
    election::ResignRequest: |request| &request.leader.as_ref()?.key,
    pb::LeaseTimeToLiveRequest => |request, fields| fields.id("lease_id", request.id),
    pb::MemberRemoveRequest => |request, fields| fields.id("target_member", request.id),
    pb::MemberPromoteRequest => |request, fields| fields.id("target_member", request.id),
    pb::MemberUpdateRequest => |request, fields| {
        fields.id("target_member", request.id);
        audit::peer_urls(&request.peer_urls, fields);
    },
    pb::MoveLeaderRequest => |request, fields| fields.id("target_member", request.target_id),
    pb::DowngradeRequest => |request, fields| {
        fields.text("action", request.action().as_str_name());
        fields.text("version", &request.version);
    },
    pb::AuthenticateRequest => |request, fields| fields.text("target_user", &request.name),
    pb::AuthUserGetRequest => |request, fields| fields.text("target_user", &request.name),
    pb::AuthUserDeleteRequest => |request, fields| fields.text("target_user", &request.name),
    pb::AuthUserChangePasswordRequest => |request, fields| fields.text("target_user", &request.name),
    pb::AuthUserGrantRoleRequest => |request, fields| {
        fields.text("target_user", &request.user);
        fields.text("role", &request.role);
    },
    pb::AuthUserRevokeRoleRequest => |request, fields| {
        fields.text("target_user", &request.name);
        fields.text("role", &request.role);
    },
    pb::AuthRoleGetRequest => |request, fields| fields.text("role", &request.role),
    pb::AuthRoleDeleteRequest => |request, fields| fields.text("role", &request.role),
    pb::AuthRoleGrantPermissionRequest => |request, fields| {
        fields.text("role", &request.name);
        if let Some(permission) = &request.perm {
            fields.text("permission", permission.perm_type().as_str_name());
            fields.key_range(&permission.key, &permission.range_end);
        }
    },
    pb::AuthRoleRevokePermissionRequest => |request, fields| {
        fields.text("role", &request.role);
        fields.key_range(&request.key, &request.range_end);
    },
    pb::LeaseLeasesRequest,
    pb::StatusRequest, pb::DefragmentRequest, pb::HashRequest, pb::HashKvRequest, pb::SnapshotRequest,
    pb::AuthEnableRequest, pb::AuthDisableRequest, pb::AuthStatusRequest, pb::AuthUserListRequest, pb::AuthRoleListRequest,
    operations::FactsRequest, operations::PeerFactsRequest, operations::UsageRequest, operations::SettingsRequest, operations::ReloadRequest, operations::BackupRequest,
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

    /// Adds its result to an audit record, apart from the revision.
    fn describe(&self, _: &mut Fields) {}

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
    /// Present if `encoded` still has rows to read.
    pub(super) reads: Option<QuickReads>,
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
        ready(response::of_range(self.encoded, self.reservation, self.reads))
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

impl Response for Revoked {
    fn revision(&self) -> i64 {
        self.response.revision()
    }

    fn describe(&self, fields: &mut Fields) {
        fields.lease_keys(&self.keys, Verdict::Ok);
    }

    fn into_reply(
        self,
        budget: &Budget,
    ) -> impl Future<Output = Result<Reply<Body>, Status>> + Send {
        self.response.into_reply(budget)
    }
}

/// Implements [`Response`] for messages: first those with a header, then those without.
macro_rules! responses {
    ($($message:ty $(: $outcome:path)? $(=> $describe:expr)?),*; $($headerless:ty),*) => {
        $(impl Response for $message {
            fn revision(&self) -> i64 {
                self.header.as_ref().map_or(0, |header| header.revision)
            }

            $(fn outcome(&self) -> Outcome<'_> {
                $outcome(self)
            })?

            $(fn describe(&self, fields: &mut Fields) {
                let describe: fn(&Self, &mut Fields) = $describe;
                describe(self, fields);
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
    pb::DeleteRangeResponse: Outcome::DeleteRange => |response, fields| fields.plain("deleted", response.deleted),
    pb::LeaseGrantResponse => |response, fields| fields.id("lease_id", response.id),
    pb::CompactionResponse,
    pb::LeaseRevokeResponse, pb::LeaseTimeToLiveResponse, pb::LeaseLeasesResponse,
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
    health::HealthCheckResponse, health::HealthListResponse, operations::Document
}
