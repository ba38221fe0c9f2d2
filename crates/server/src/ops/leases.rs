//! Leases: grant, revoke, renew, time to live, list.
//!
//! Grants and revocations go through the raft log. Only the leader counts the time of leases, so other members forward renewals
//! and TTL requests to it. A renewal changes the leader's lessor, and adds an entry to the log only if the lease has a checkpoint to
//! clear. `tasks::lease_expiry` revokes the leases that have expired.

use lease::{LeaseId, RenewError, Renewal};
use machine::RequestError;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use stages::TICKS_UNTIL_DOUBT;
use tokio::time::{Instant, sleep, timeout_at};

use super::forward::{self, ForwardError, ForwardedLease};
use super::{ApplyTimeout, wait_for_apply};
use crate::access::Credentials;
use crate::observe::audit::{Fields, Record, Verdict};
use crate::observe::traces;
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
    /// This member was paused, and could not confirm that it still leads.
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

/// Grants a lease to a client. Generates an ID if the request has none.
pub(crate) async fn grant(
    server: &Server,
    mut credentials: Credentials,
    mut request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, LeaseError> {
    while request.id == 0 {
        // The generated ID is positive, and never 0.
        request.id = i64::try_from(server.pipeline.ids.next() & 0x7fff_ffff_ffff_ffff).unwrap_or(0);
    }
    let _span = traces::lease_grant(&mut credentials.span, &request);
    let proposal = Proposal::of_client(&credentials, Op::LeaseGrant(request));
    let answer = server.raft.propose(proposal).await?;
    let machine::Response::LeaseGrant(response) = answer.response else {
        return Err(LeaseError::UnexpectedResponse);
    };
    Ok(LeaseGrantResponse { header: Some(server.header(answer.revision)), ..response })
}

/// Revokes a lease for a client, and deletes its keys. The state machine checks that the client may write them.
pub(crate) async fn revoke(
    server: &Server,
    mut credentials: Credentials,
    id: LeaseId,
) -> Result<LeaseRevokeResponse, LeaseError> {
    let _span = traces::lease_revoke(&mut credentials.span, id.0);
    let op = Op::LeaseRevoke(LeaseRevokeRequest { id: id.0 });
    let answer = server.raft.propose(Proposal::of_client(&credentials, op)).await?;
    Ok(LeaseRevokeResponse { header: Some(server.header(answer.revision)) })
}

/// Revokes a lease that has expired on this leader's clock. Raft drops the proposal if this member no longer leads: the lease may
/// have been renewed on the new leader.
pub(crate) async fn revoke_expired(server: &Server, id: LeaseId) -> Result<(), Refusal> {
    let op = Op::LeaseRevoke(LeaseRevokeRequest { id: id.0 });
    let answer = server.raft.propose(Proposal::of_leader(op)).await;
    let verdict = match &answer {
        Ok(_) => Verdict::Ok,
        Err(Refusal::Request(_) | Refusal::Dropped) => Verdict::Failed,
        Err(_) => Verdict::Unknown,
    };
    if verdict != Verdict::Failed && server.audit.is_on() {
        let mut details = Fields::default();
        details.id("lease_id", id.0);
        let revision = answer.as_ref().map_or(0, |answer| answer.revision);
        server.audit.write(&Record {
            details: Some(&details),
            revision,
            ..Record::new("LeaseExpiry", verdict)
        });
    }
    answer.map(drop)
}

/// Returns the IDs of the leases that this member knows.
pub(crate) fn list(server: &Server) -> Vec<LeaseId> {
    server.leases.lessor().leases()
}

/// Renews a lease on this member or through the leader. Returns its TTL in seconds, or `None` if the lease does not exist.
///
/// A new leader counts the time of leases only after it has applied an entry of its own term, and leadership may change
/// at any moment. In both cases the renewal is repeated until the request times out.
pub(crate) async fn renew(server: &Server, id: LeaseId) -> Result<Option<i64>, LeaseError> {
    let deadline = Instant::now() + server.config.request_timeout();
    loop {
        if server.raft.status.is_leader() {
            match renew_as_leader(server, id).await? {
                LeaseLookup::Found(ttl) => return Ok(Some(ttl)),
                LeaseLookup::NotFound => return Ok(None),
                LeaseLookup::NotPrimary => {}
            }
        } else {
            match forward::renew(server, id).await? {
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
    renew_by(server, id, Instant::now() + server.config.heartbeat).await
}

/// Renews a batch of leases in this member's lessor, within the heartbeat interval for which its sender waits. Returns their TTLs, and 0
/// for those that fail or would take longer.
pub(crate) async fn renew_batch_as_leader(server: &Server, ids: Vec<i64>) -> Vec<i64> {
    let apply_deadline = Instant::now() + server.config.heartbeat / 4;
    let deadline = apply_deadline + server.config.heartbeat / 4;
    let mut ttls = Vec::with_capacity(ids.len());
    for id in ids {
        ttls.push(
            match timeout_at(deadline, renew_by(server, LeaseId(id), apply_deadline)).await {
                Ok(Ok(LeaseLookup::Found(ttl))) => ttl,
                Ok(Ok(LeaseLookup::NotFound | LeaseLookup::NotPrimary) | Err(_)) | Err(_) => 0,
            },
        );
    }
    ttls
}

/// The renewal of a known lease waits for committed entries until `apply_deadline` at most.
async fn renew_by(
    server: &Server,
    id: LeaseId,
    apply_deadline: Instant,
) -> Result<LeaseLookup<i64>, LeaseError> {
    let leases = &server.leases;
    if !ensure_leadership(server).await? {
        return Ok(LeaseLookup::NotPrimary);
    }
    if !leases.lessor().contains(id) {
        if !catch_up(server).await? {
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
            Ok(Renewal::Renewed { ttl }) => {
                server.metrics.leases.renewed.count();
                tracing::debug!(lease_id = %id, ttl, "renewed a lease");
                return Ok(LeaseLookup::Found(ttl));
            }
            Err(RenewError::NotFound { .. }) => return Ok(LeaseLookup::NotFound),
            Err(RenewError::NotPrimary) => return Ok(LeaseLookup::NotPrimary),
            Ok(Renewal::ClearCheckpoint) => {
                while_leading(server, clear_checkpoint(server, id)).await
            }
            // The lease is being revoked. Wait for the result, unless the leader changes: the next one may never have heard of the
            // revocation.
            Err(RenewError::Expired { .. }) => {
                while_leading(server, wait_until_revoked(server, id)).await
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
        } else if catch_up(server).await? {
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

/// Looks up a lease in this member's lessor, and never forwards. Call [`wait_for_apply`] first: a committed entry may grant or
/// revoke the lease.
pub(crate) fn time_to_live_as_leader(
    server: &Server,
    request: LeaseTimeToLiveRequest,
) -> LeaseLookup<LeaseTimeToLiveResponse> {
    let id = LeaseId(request.id);
    let lessor = server.leases.lessor();
    // A new leader may not have applied the grant yet, so it cannot say that the lease does not exist.
    if !lessor.is_primary() {
        return LeaseLookup::NotPrimary;
    }
    let Ok(times) = lessor.time_to_live(id, server.leases.now()) else {
        return LeaseLookup::NotFound;
    };
    let Some(ttl) = times.remaining else { return LeaseLookup::NotPrimary };
    let keys = if request.keys {
        lessor.keys(id).map(|key| bytes::Bytes::copy_from_slice(key)).collect()
    } else {
        Vec::new()
    };
    let granted_ttl = times.granted;
    LeaseLookup::Found(LeaseTimeToLiveResponse { header: None, id: id.0, ttl, granted_ttl, keys })
}

/// After a pause of this process, confirms with a read index that this member still leads. Meanwhile another member may have
/// become leader, and have revoked leases. Returns false if this member no longer leads.
///
/// Upstream: `ensureLeadership` in `server/etcdserver/server.go` (3.6.14). Differs: etcd forgets a pause at the next tick,
/// which may come before it reads the messages of the new leader.
async fn ensure_leadership(server: &Server) -> Result<bool, LeaseError> {
    let status = &server.raft.status;
    let Some(pauses) = status.doubts_leadership(TICKS_UNTIL_DOUBT * server.config.heartbeat) else {
        return Ok(true);
    };
    let Some(proof) = while_leading(server, server.raft.linearizable()).await else {
        return Ok(false);
    };
    if !status.is_leader() {
        return Ok(false);
    }
    if let Err(error) = proof {
        tracing::warn!(error = %error, "failed to check current member's leadership");
        return Err(LeaseError::LeadershipUnconfirmed);
    }
    status.leadership_proved(pauses);
    Ok(true)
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
async fn catch_up(server: &Server) -> Result<bool, ApplyTimeout> {
    Ok(while_leading(server, wait_for_apply(server)).await.transpose()?.is_some())
}

/// Clears the checkpoint of a renewed lease, so that the next leader also gives it its full time.
async fn clear_checkpoint(server: &Server, id: LeaseId) -> Result<(), LeaseError> {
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
