//! The checks before a handler runs, as the method's row in [`super::methods::METHODS`] asks for them.
//!
//! The first check that fails gives the error, so their order is part of etcd's API:
//!
//! ```text
//!  memory ─► (decoding) ─► quarantine ─► learner ─► client version ─► leader ─► hold ─► rate limit ─► quota ─► validation ─► permission
//! ```
//!
//! This member may lag behind a change of users or roles. So a call that changes the cluster then passes [`catch_up`].
//!
//! The limits on pending proposals are in [`crate::state::RaftNode`], because they also apply to the v2 API and to the member's own
//! requests. So is the check for a NOSPACE alarm, which follows those of the token and the request's size.

use std::sync::Arc;

use bytes::Bytes;
use memory::Reservation;
use proto::etcdserverpb::{AlarmType, RequestOp, ResponseOp};
use proto::nested::TxnShape;
use rpc::errors::Error;
use tonic::Status;

use super::call::Call;
use super::keys::KeyUse;
use super::messages::Request;
use super::methods::{CatchUp, Kind, Learner, Memory, Permission};
use super::receive::{self, LARGE_BYTES};
use super::{hand_back, status, stream_end};
use crate::access::{Credentials, Identity};
use crate::observe::log_format;
use crate::observe::metrics::calls::CLIENT_API_VERSION;
use crate::observe::traffic::Client;
use crate::ops::alarms;
use crate::pipeline::health::Needs;
use crate::state::Server;
use crate::state::rate_limits::range_has_prefix;

/// A transaction with more compares and operations than this takes over half a megabyte when it is decoded.
const MANY_ELEMENTS: usize = 2048;

/// Memory for a compare or an operation: its place in a list that may be half empty, and its response.
const ELEMENT_BYTES: usize = 2 * size_of::<RequestOp>() + size_of::<ResponseOp>();

/// Counts a large request against the memory budget until the result is dropped. New requests wait while the pool is full. A
/// transaction with very many operations is refused, or waits for memory, before it is decoded.
pub(super) async fn reserve_memory(
    call: &Call,
    message: &Bytes,
) -> Result<Option<Reservation>, Status> {
    let server = call.server();
    let pool = &server.memory.requests;
    let shape = match call.method().memory {
        Memory::Uncounted => return Ok(None),
        Memory::Message => None,
        // An element takes at least two bytes.
        Memory::Operations => (message.len() > 2 * MANY_ELEMENTS).then(|| TxnShape::of(message)),
    };
    let Some(shape) = shape.filter(|shape| shape.elements > MANY_ELEMENTS) else {
        return Ok((message.len() >= LARGE_BYTES).then(|| pool.force(message.len())));
    };
    // The transaction may be read-only. It is checked again when it is decoded.
    check_member(call, false, &|| true)?;
    check_leader(call).await?;
    if shape.longest_list > server.config.max_txn_ops as usize {
        return Err(Error::TooManyOps.into());
    }
    // Boxed, so that other requests do not pay for the size of this future.
    Box::pin(receive::reserve(pool, message.len() + shape.elements * ELEMENT_BYTES)).await.map(Some)
}

/// Makes all checks that follow decoding, and returns the request if it passes.
pub(super) async fn check<R: Request>(call: &Call, mut request: R) -> Result<R, Status> {
    let (server, method) = (call.server(), call.method());
    check_member(call, request.is_serializable(), &|| request.is_read_only())?;
    check_leader(call).await?;
    if !server.health.standing.is_in_touch() {
        // Boxed, so that other requests do not pay for the size of this future.
        request = Box::pin(hand_back::hold(call, request)).await?;
    }
    if method.is_limited
        && server.rate_limits.is_on()
        && call.is_external()
        && !request.is_health_check(server)
    {
        check_rate(call, &request).await?;
    }
    if method.checks_quota {
        check_quota(server, request.cost_bytes())?;
    }
    request.validate(server)?;
    let only_lists = method.permission == Permission::RootToChange && request.is_read_only();
    check_permission(call, call.credentials(), only_lists).await?;
    let waits = match method.catch_up {
        CatchUp::Never | CatchUp::InHandler => false,
        CatchUp::WithRoot => !server.access.rights().roles_of(auth::ROOT_USER).is_empty(),
        CatchUp::Always => !request.is_read_only(),
    };
    if waits {
        // Boxed, so that other requests do not pay for the size of this future.
        Box::pin(catch_up(call)).await?;
    }
    Ok(request)
}

/// Waits until this member has every change of users and roles that was complete when the call arrived, and checks its permission again.
pub(super) async fn catch_up(call: &Call) -> Result<(), Status> {
    let raft = &call.server().raft;
    let caught_up = if call.credentials().may_be_abandoned {
        raft.catch_up_under_one_leader().await
    } else {
        raft.linearizable().await
    };
    caught_up.map_err(|refusal| status::of(&refusal))?;
    check_permission(call, &call.lasting_credentials(), false).await
}

/// Checks the method's [`Permission`] against this member's users and roles.
async fn check_permission(
    call: &Call,
    credentials: &Credentials,
    only_lists: bool,
) -> Result<(), Status> {
    let (server, method) = (call.server(), call.method());
    let access = &server.access;
    let allowed = match method.permission {
        Permission::Anyone | Permission::Keys | Permission::OnApply => return Ok(()),
        Permission::User => access.require_identity(credentials).await,
        // Boxed, so that other requests do not pay for the size of this future.
        Permission::Operator => {
            Box::pin(access.require_operator(call.metadata().as_ref(), credentials)).await
        }
        Permission::RootToChange if only_lists => access.require_identity(credentials).await,
        Permission::Root | Permission::RootRawErrors | Permission::RootToChange => {
            access.require_admin(credentials).await
        }
    };
    allowed.map_err(|error| {
        if method.permission == Permission::RootRawErrors {
            status::of_maintenance_auth(error, server.local.version)
        } else {
            status::of_auth(error)
        }
    })
}

/// Takes the request's tokens. Without authentication, the name in the client's certificate stands for its user.
async fn check_rate(call: &Call, request: &impl Request) -> Result<(), Status> {
    let server = call.server();
    let (user, identity) = if server.access.is_enabled() {
        let identity = Box::pin(server.access.identify_ahead(call.credentials())).await;
        (identity.as_ref().and(call.credentials().user()), identity)
    } else {
        (call.common_name(), None)
    };
    // A caller without valid credentials, or without permission for a range, is refused later. It must not use up the tokens of others.
    let may_access = |key: &[u8], end: &[u8]| {
        let Some(identity) = &identity else { return !server.access.is_enabled() };
        let (rights, caller) = (server.access.rights(), Identity::caller(Some(identity)));
        rights
            .check_write(caller, key, end)
            .or_else(|_| rights.check_read(caller, key, end))
            .is_ok()
    };
    let has_prefix = |prefix: &[u8]| {
        let mut has_prefix = false;
        request.visit_keys(&mut |KeyUse { key, end, .. }| {
            has_prefix = has_prefix || (range_has_prefix(key, end, prefix) && may_access(key, end));
        });
        has_prefix
    };
    let client = Client { user, address: call.remote().map(|remote| remote.ip()) };
    if request.is_watch_check() {
        Box::pin(server.rate_limits.wait(client, has_prefix)).await;
        return Ok(());
    }
    let taken = server.rate_limits.take(client, &has_prefix, call.received_at());
    taken.map_err(|exceeded| Status::resource_exhausted(exceeded.to_string()))
}

/// Checks that this member may serve the call now.
fn check_member(
    call: &Call,
    is_serializable: bool,
    is_read_only: &dyn Fn() -> bool,
) -> Result<(), Status> {
    let server = call.server();
    let needs_user =
        || call.method().permission != Permission::Anyone && server.access.is_enabled();
    if let Some(refusal) = server.health.refusal(Needs::IntactData)
        && (!call.method().in_quarantine || needs_user())
    {
        return Err(Status::unavailable(refusal));
    }
    let learner_serves = || match call.method().learner {
        Learner::Never => false,
        Learner::Serializable => is_serializable || server.config.learner_serve_reads,
        Learner::WithFlag => server.config.learner_serve_reads,
        Learner::ReadOnly => server.config.learner_serve_reads && is_read_only(),
        Learner::Always => true,
    };
    if server.raft.status.is_learner() && !learner_serves() {
        let has_precondition_codes = server.local.version.has_precondition_codes();
        return Err(Error::NotSupportedForLearner.status_with(has_precondition_codes));
    }
    if server.local.version.checks_client_version()
        && let Some(version) = inbound::find_header(call.metadata().as_ref(), CLIENT_API_VERSION)
        && std::str::from_utf8(version.as_bytes()).is_err()
    {
        return Err(Error::InvalidClientAPIVersion.into());
    }
    Ok(())
}

/// Refuses a call that requires a leader if there is none. Unlike etcd, it waits for the election of a leadership transfer.
async fn check_leader(call: &Call) -> Result<(), Status> {
    let server = call.server();
    if call.requires_leader()
        && !server.raft.status.has_leader_after_election(server.config.election).await
    {
        // Boxed, so that other requests do not pay for the size of this future.
        return Box::pin(check_without_leader(call)).await;
    }
    Ok(())
}

/// Refuses a call that requires a leader, when there is none.
///
/// A stuck member ends its streams before etcd would. Their clients may come back to it on their way to another member, and `no leader`
/// would end their watches. So they are sent on, until the time at which etcd would have ended their streams.
async fn check_without_leader(call: &Call) -> Result<(), Status> {
    let (server, method) = (call.server(), call.method());
    let standing = &server.health.standing;
    let are_streams_moving = standing.cause().is_some() && !standing.get().has_lost_leader;
    if are_streams_moving && hand_back::client_moves_on(call) {
        if method.kind == Kind::BidiStream {
            tokio::time::sleep(server.config.heartbeat).await;
            return Err(stream_end::stuck_status());
        }
        // etcd's client logs in for each stream, with the stream's headers. The hold hands that login back.
        if method.name() == "Authenticate" {
            return Ok(());
        }
    }
    Err(Error::NoLeader.into())
}

/// Refuses a request for which the database has no room, and raises the NOSPACE alarm. An alarm that is active already is not
/// raised again, so clients that keep trying add nothing to the log.
fn check_quota(server: &Arc<Server>, cost_bytes: u64) -> Result<(), Status> {
    let storage = &server.storage;
    if cost_bytes == 0
        || !server.health.enforces_quota.is_set()
        || server.runtime.quota().has_room(storage.backend.size_when_committed(), cost_bytes)
    {
        return Ok(());
    }
    let (member_id, kind) = (server.local.member_id.0, AlarmType::Nospace);
    if !server.cluster.get().has_alarm(member_id, kind) {
        log_format::over_quota(&server.runtime.get());
        let server = Arc::clone(server);
        tokio::spawn(async move {
            if let Err(error) = alarms::raise(&server.raft, member_id, kind).await {
                tracing::warn!(error = %error, "failed to raise alarm");
            }
        });
    }
    Err(Error::NoSpace.into())
}

#[cfg(test)]
mod tests;
