//! Leases: grant, revoke, renew, time to live, list.
//!
//! Grants and revocations go through the raft log. Only the leader counts the time of leases, so other members forward renewals
//! and TTL requests to it. A renewal changes the leader's lessor, and adds an entry to the log only if the lease has a checkpoint to
//! clear. `tasks::lease_expiry` revokes the leases that have expired. [`stages::authority`] explains why a renewed lease never ends early.

use std::sync::Arc;
use std::time::Duration;

use lease::{LeaseId, RenewError, Renewal};
use machine::RequestError;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::forward::{self, ForwardError, ForwardedLease};
use super::{ApplyTimeout, wait_for_apply};
use crate::access::Credentials;
use crate::observe::audit::{Audit, Fields, Record, Verdict};
use crate::observe::traces;
use crate::state::leases::{Leases, RenewalLane};
use crate::state::{Proposal, Refusal, Server};

/// Why an operation on a lease failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeaseError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Forward(#[from] ForwardError),
    #[error(transparent)]
    ApplyTimeout(#[from] ApplyTimeout),
    /// A renewal did not complete within the request timeout.
    #[error("etcdserver: request timed out")]
    Timeout,
    /// No member counted the time of leases within the request timeout.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// No quorum confirmed that this member still leads.
    #[error("not a primary lessor")]
    LeadershipUnconfirmed,
    #[error("the state machine returned a response of the wrong type")]
    UnexpectedResponse,
}

/// Result of a request to this member's own lessor.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LeaseLookup<T> {
    /// The lease exists; this is the result.
    Found(T),
    /// There is no such lease (any more).
    NotFound,
    /// This member does not count the time of leases: it does not lead, or was only just elected.
    NotPrimary,
}

/// The result of a revocation.
#[derive(Debug)]
pub(crate) struct Revoked {
    pub(crate) response: LeaseRevokeResponse,
    /// The keys that were deleted with the lease.
    pub(crate) keys: Vec<lease::Key>,
}

/// Grants a lease to a client. Generates an ID if the request has none.
pub(crate) async fn grant(
    server: &Server,
    mut credentials: Credentials,
    mut request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, LeaseError> {
    let is_generated = request.id == 0;
    if is_generated {
        request.id = positive_id(server.pipeline.ids.next());
    }
    let _span = traces::lease_grant(&mut credentials.span, &request);
    let answer = loop {
        match server.raft.propose(Proposal::of_client(&credentials, Op::LeaseGrant(request))).await
        {
            // Members whose IDs end alike count through the same lease IDs, so the next one may be taken too.
            Err(Refusal::Request(RequestError::LeaseExists)) if is_generated => {
                request.id = positive_id(rand::random());
            }
            answer => break answer?,
        }
    };
    let machine::Response::LeaseGrant(response) = answer.response else {
        return Err(LeaseError::UnexpectedResponse);
    };
    Ok(LeaseGrantResponse { header: Some(server.header(answer.revision)), ..response })
}

fn positive_id(bits: u64) -> i64 {
    (bits.cast_signed() & i64::MAX).max(1)
}

/// Revokes a lease for a client, and deletes its keys. The state machine checks that the client may write them.
pub(crate) async fn revoke(
    server: &Server,
    mut credentials: Credentials,
    id: LeaseId,
) -> Result<Revoked, LeaseError> {
    let _span = traces::lease_revoke(&mut credentials.span, id.0);
    let op = Op::LeaseRevoke(LeaseRevokeRequest { id: id.0 });
    let answer = server.raft.propose(Proposal::of_client(&credentials, op)).await?;
    let machine::Response::LeaseRevoke(keys) = answer.response else {
        return Err(LeaseError::UnexpectedResponse);
    };
    Ok(Revoked {
        response: LeaseRevokeResponse { header: Some(server.header(answer.revision)) },
        keys,
    })
}

/// Revokes a lease that has expired on the clock of the leader of `term`. Raft drops the proposal if that leadership has ended: the
/// lease may have been renewed since.
pub(crate) async fn revoke_expired(
    server: &Server,
    term: raft::Term,
    id: LeaseId,
) -> Result<(), Refusal> {
    let Server { raft, leases, audit, .. } = server;
    let op = Op::LeaseRevoke(LeaseRevokeRequest { id: id.0 });
    let attached = keys_for_audit(leases, audit, id);
    let answer = raft.propose(Proposal::of_leader(term, op)).await;
    let verdict = match &answer {
        Ok(_) => Verdict::Ok,
        Err(Refusal::Request(_) | Refusal::Dropped) => Verdict::Failed,
        Err(_) => Verdict::Unknown,
    };
    if verdict != Verdict::Failed && audit.is_on() {
        let mut details = Fields::default();
        details.id("lease_id", id.0);
        match answer.as_ref().map(|answer| &answer.response) {
            Ok(machine::Response::LeaseRevoke(deleted)) => details.lease_keys(deleted, verdict),
            Ok(_) | Err(_) => details.lease_keys(&attached, verdict),
        }
        let revision = answer.as_ref().map_or(0, |answer| answer.revision);
        audit.write(&Record {
            details: Some(&details),
            revision,
            ..Record::new("LeaseExpiry", verdict)
        });
    }
    answer.map(drop)
}

/// Returns the keys of a lease before its revocation, for an audit record whose result is unknown. Without an audit log there are none.
pub(crate) fn keys_for_audit(leases: &Leases, audit: &Audit, id: LeaseId) -> Vec<lease::Key> {
    if audit.is_on() { leases.shared.keys(id) } else { Vec::new() }
}

/// Returns the IDs of the leases that this member knows.
pub(crate) fn list(server: &Server) -> Vec<LeaseId> {
    server.leases.shared.leases()
}

/// Renews a lease on this member or through the leader. Returns its TTL in seconds, or `None` if the lease does not exist.
///
/// A new leader counts the time of leases only after it has applied an entry of its own term, and leadership may change
/// at any moment. In both cases the renewal is repeated until the request times out.
pub(crate) async fn renew(
    server: &Server,
    id: LeaseId,
    lane: &RenewalLane,
) -> Result<Option<i64>, LeaseError> {
    let deadline = Instant::now() + server.config.request_timeout();
    loop {
        if server.raft.status.is_leader() {
            match renew_as_leader(server, id).await? {
                LeaseLookup::Found(ttl) => return Ok(Some(ttl)),
                LeaseLookup::NotFound => return Ok(None),
                LeaseLookup::NotPrimary => {}
            }
        } else {
            match forward::renew(server, id, lane).await? {
                ForwardedLease::Found(ttl) => return Ok(Some(ttl)),
                ForwardedLease::NotFound => return Ok(None),
                ForwardedLease::BecameLeader => continue,
            }
        }
        if Instant::now() >= deadline {
            return Err(LeaseError::Timeout);
        }
        sleep(forward::RETRY).await;
    }
}

/// Renews a lease in this member's lessor, and never forwards. Returns the TTL in seconds.
pub(crate) async fn renew_as_leader(
    server: &Server,
    id: LeaseId,
) -> Result<LeaseLookup<i64>, LeaseError> {
    renew_by(server, id, server.leases.now(), Instant::now() + server.config.heartbeat).await
}

/// Renews a batch of leases in this member's lessor, within half of the election timeout for which its sender waits. Returns their TTLs,
/// and 0 for those that fail or would take longer.
pub(crate) async fn renew_batch_as_leader(server: &Server, ids: Vec<i64>) -> Vec<i64> {
    let arrived = server.leases.now();
    let apply_deadline = Instant::now() + server.config.heartbeat / 4;
    let deadline = Instant::now() + server.config.election / 2;
    let mut ttls = Vec::with_capacity(ids.len());
    for id in ids {
        let renewal = renew_by(server, LeaseId(id), arrived, apply_deadline);
        // An unknown lease takes a quorum's round trip, which the other renewals must not wait for.
        let is_known = server.leases.lessor().contains(LeaseId(id));
        ttls.push(
            match timeout_at(if is_known { deadline } else { apply_deadline }, renewal).await {
                Ok(Ok(LeaseLookup::Found(ttl))) => ttl,
                Ok(Ok(LeaseLookup::NotFound | LeaseLookup::NotPrimary) | Err(_)) | Err(_) => 0,
            },
        );
    }
    ttls
}

/// Handles a keep-alive that `arrived` at this time of the leases' clock. The renewal of a known lease waits for committed entries until `apply_deadline` at most.
async fn renew_by(
    server: &Server,
    id: LeaseId,
    arrived: Duration,
    apply_deadline: Instant,
) -> Result<LeaseLookup<i64>, LeaseError> {
    let leases = &server.leases;
    if !server.raft.status.is_leader() {
        return Ok(LeaseLookup::NotPrimary);
    }
    if !leases.lessor().contains(id) {
        if !Box::pin(catch_up(server, id)).await? {
            return Ok(LeaseLookup::NotPrimary);
        }
    } else if !server.local.version.has_fast_lease_keep_alive() && Instant::now() < apply_deadline {
        // The renewal should see a committed revocation. But it must not fail or come late because the disk is slow: the lease
        // would expire.
        let status = &server.raft.status;
        let _ = timeout_at(apply_deadline, status.wait_applied(status.commit())).await;
    }
    loop {
        let renewed = leases.lessor().renew(id, leases.now());
        let waited = match renewed {
            Ok(Renewal::Renewed { ttl, term }) => {
                if !server.raft.status.authority().covers(term, arrived)
                    && !Box::pin(wait_for_authority(server, term, arrived)).await?
                {
                    return Ok(LeaseLookup::NotPrimary);
                }
                server.metrics.leases.renewed.count();
                tracing::debug!(lease_id = %id, ttl, "renewed a lease");
                return Ok(LeaseLookup::Found(ttl));
            }
            Err(RenewError::NotFound { .. }) => return Ok(LeaseLookup::NotFound),
            Err(RenewError::NotPrimary) => return Ok(LeaseLookup::NotPrimary),
            Ok(Renewal::ClearCheckpoint) => {
                Box::pin(while_leading(server, clear_checkpoint(server, id))).await
            }
            // The lease is being revoked. Wait for the result, unless the leader changes: the next one may never have heard of the
            // revocation.
            Err(RenewError::Expired { .. }) => {
                Box::pin(while_leading(server, wait_until_revoked(server, id))).await
            }
        };
        let Some(waited) = waited else { return Ok(LeaseLookup::NotPrimary) };
        waited?;
    }
}

/// Looks up a lease on this member or through the leader. Returns `None` if the lease does not exist. The caller sets the header.
pub(crate) async fn time_to_live(
    server: &Server,
    request: LeaseTimeToLiveRequest,
) -> Result<Option<LeaseTimeToLiveResponse>, LeaseError> {
    let deadline = Instant::now() + server.config.request_timeout();
    loop {
        if !server.raft.status.is_leader() {
            match forward::time_to_live(server, request).await? {
                ForwardedLease::Found(response) => return Ok(Some(response)),
                ForwardedLease::NotFound => return Ok(None),
                ForwardedLease::BecameLeader => {}
            }
        } else if catch_up(server, LeaseId(request.id)).await? {
            match time_to_live_as_leader(server, request) {
                LeaseLookup::Found(response) => return Ok(Some(response)),
                LeaseLookup::NotFound => return Ok(None),
                LeaseLookup::NotPrimary => {}
            }
        }
        // A new leader counts the time of leases after it has applied an entry of its own term.
        if Instant::now() >= deadline {
            return Err(LeaseError::LeaderChanged);
        }
        sleep(server.config.heartbeat).await;
    }
}

/// Looks up a lease in this member's lessor, and never forwards. Call [`catch_up`] first: a committed entry may grant or
/// revoke the lease.
pub(crate) fn time_to_live_as_leader(
    server: &Server,
    request: LeaseTimeToLiveRequest,
) -> LeaseLookup<LeaseTimeToLiveResponse> {
    let id = LeaseId(request.id);
    // Before the lookup, so that a revocation that has detached some of the keys meanwhile is noticed.
    let keys = if request.keys { server.leases.shared.keys(id) } else { Vec::new() };
    let mut lessor = server.leases.lessor();
    // A new leader may not have applied the grant yet, so it cannot say that the lease does not exist.
    if !lessor.is_primary() {
        return LeaseLookup::NotPrimary;
    }
    let Ok(times) = lessor.time_to_live(id, server.leases.now()) else {
        return LeaseLookup::NotFound;
    };
    let Some(ttl) = times.remaining else { return LeaseLookup::NotPrimary };
    drop(lessor);
    // One buffer for all keys saves an allocation for each.
    let mut joined = bytes::Bytes::from(keys.concat());
    let keys = keys.iter().map(|key| joined.split_to(key.len())).collect();
    let granted_ttl = times.granted;
    LeaseLookup::Found(LeaseTimeToLiveResponse { header: None, id: id.0, ttl, granted_ttl, keys })
}

/// Waits until a quorum has confirmed the leadership of `term` recently enough for a keep-alive. Returns false if that has ended.
async fn wait_for_authority(
    server: &Server,
    term: u64,
    arrived: Duration,
) -> Result<bool, LeaseError> {
    let confirmed = while_leading(server, server.raft.status.wait_authority(term, arrived));
    let confirmed = timeout(server.config.request_timeout(), confirmed).await.map_err(|error| {
        tracing::warn!(error = %error, "failed to check current member's leadership");
        LeaseError::LeadershipUnconfirmed
    })?;
    Ok(confirmed == Some(true))
}

/// Runs `work` while this member leads. Returns `None` as soon as it does not, without starting `work` if it did not lead before.
async fn while_leading<T>(server: &Server, work: impl Future<Output = T>) -> Option<T> {
    let status = &server.raft.status;
    let mut leadership = status.leadership();
    let deposed = async { while status.is_leader() && leadership.changed().await.is_ok() {} };
    tokio::select! {
        biased;
        () = deposed => None,
        result = work => Some(result),
    }
}

/// Waits until all committed entries are applied, since one of them may grant or revoke the lease. Returns false if this member
/// stops leading first.
///
/// Differs from etcd, which waits for one second. Here the followers may commit an entry two syncs before the leader has written it.
pub(crate) async fn catch_up(server: &Server, id: LeaseId) -> Result<bool, LeaseError> {
    let caught_up = async {
        wait_for_apply(&server.raft).await?;
        // A successor that this member has not heard of may have granted the lease.
        if !server.leases.lessor().contains(id) {
            server.raft.linearizable().await?;
        }
        Ok::<(), LeaseError>(())
    };
    Ok(while_leading(server, caught_up).await.transpose()?.is_some())
}

/// Clears the checkpoint of a renewed lease, so that the next leader also gives it its full time.
async fn clear_checkpoint(server: &Server, id: LeaseId) -> Result<(), LeaseError> {
    // In a task, because a stream whose client does not read is not polled: it would get the lock and keep it.
    let checkpointing = Arc::clone(&server.leases.checkpointing);
    let waited = tokio::spawn(async move { drop(checkpointing.lock().await) }).await;
    waited.map_err(|_| Refusal::Stopped)?;
    let checkpoints = vec![LeaseCheckpoint { id: id.0, remaining_ttl: 0 }];
    let clear = Op::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints });
    match server.raft.propose(clear.into()).await {
        // If the lease was revoked meanwhile, the renewal finds that out. An error would end the stream, with its other leases.
        Ok(_) | Err(Refusal::Request(RequestError::LeaseNotFound)) => Ok(()),
        Err(refusal) => Err(refusal.into()),
    }
}

async fn wait_until_revoked(server: &Server, id: LeaseId) -> Result<(), LeaseError> {
    let deadline = Instant::now() + server.config.request_timeout();
    while server.leases.lessor().contains(id) {
        if Instant::now() >= deadline {
            return Err(LeaseError::Timeout);
        }
        sleep(server.config.heartbeat).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
