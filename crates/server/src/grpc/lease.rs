//! The Lease service: grant, revoke, keep-alive, time to live, list.
//!
//! Grants and revocations go through the raft log. Only the leader counts the time of leases: a renewal changes its lessor,
//! and adds an entry to the log only if the lease has a checkpoint to clear.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use lease::{LeaseId, RenewError, Renewal};
use machine::{Response as Applied, quota};
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use rpc::errors::Error;
use rpc::etcdserverpb::lease_server::Lease;
use stages::TICKS_UNTIL_DOUBT;
use tokio::time::Instant;
use tokio_stream::{Stream, StreamExt as _};
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status, Streaming};

use super::quota::QuotaCheck;
use super::{limits, status, wording};
use crate::access::{Credentials, Identity};
use crate::observe::traces;
use crate::state::Server;
use crate::state::forward::{self, ForwardedLease};
use crate::state::{Proposal, Refusal};
use crate::tasks::stall::StallGuard;

/// Implements the generated `Lease` trait.
#[derive(Debug, Clone)]
pub(crate) struct Service {
    server: Arc<Server>,
    quota: QuotaCheck,
}

impl Service {
    pub(super) fn new(server: &Arc<Server>) -> Self {
        Self { server: Arc::clone(server), quota: QuotaCheck::new(server) }
    }

    async fn keep_alive(&self, call: &Call, id: LeaseId) -> Result<LeaseKeepAliveResponse, Status> {
        let _span = traces::lease_renew(self.server.span(&call.extensions), id.0);
        self.check_renewal(call, id).await.map_err(status::of_auth)?;
        // Taken before the renewal, so that its revision is never ahead of what the renewal saw.
        let header = self.server.header(0);
        let ttl = self.renew(id).await?;
        Ok(LeaseKeepAliveResponse { header: Some(header), id: id.0, ttl })
    }

    /// Checks that the user may write all keys of the lease, since a renewal keeps them. The member that received the request
    /// checks this, even if the leader renews the lease.
    async fn check_renewal(&self, call: &Call, id: LeaseId) -> Result<(), auth::Error> {
        let server = &self.server;
        if !server.access.is_enabled() {
            return Ok(());
        }
        let identity =
            server.access.identify(&call.credentials()).await?.ok_or(auth::Error::UserEmpty)?;
        let rights = server.access.rights();
        rights.check_lease_writes(Identity::caller(Some(&identity)), id.0, &|id, from| {
            server.leases.first_key_from(id, from)
        })?;
        server.access.recheck(Some(rights.revision()))
    }

    /// Renews a lease on this member or through the leader. Returns its time to live, or 0 if the lease does not exist (any
    /// more).
    ///
    /// A new leader counts the time of leases only after it has applied an entry of its own term, and leadership may change
    /// at any moment. In both cases the renewal is repeated until the request times out.
    async fn renew(&self, id: LeaseId) -> Result<i64, Status> {
        let deadline = Instant::now() + self.server.config.request_timeout();
        loop {
            if self.server.raft.status.is_leader() {
                match renew_here(&self.server, id).await? {
                    Renewed::For(ttl) => return Ok(ttl),
                    Renewed::NotFound => return Ok(0),
                    Renewed::NotPrimary => {}
                }
            } else {
                match forward::keep_alive(&self.server, id.0).await? {
                    ForwardedLease::Known(ttl) => return Ok(ttl),
                    ForwardedLease::NotFound => return Ok(0),
                    ForwardedLease::LedHere => continue,
                }
            }
            if Instant::now() >= deadline {
                return Err(Error::Timeout.into());
            }
            tokio::time::sleep(forward::RETRY).await;
        }
    }
}

impl Service {
    /// Checks that the user may read all keys of these leases. Returns the auth revision of the permissions that were
    /// checked; `None` while authentication is off.
    async fn check_keys(
        &self,
        credentials: &Credentials,
        ids: &[i64],
    ) -> Result<Option<u64>, auth::Error> {
        let server = &self.server;
        if !server.access.is_enabled() {
            return Ok(None);
        }
        let identity = server.access.identify(credentials).await?.ok_or(auth::Error::UserEmpty)?;
        let rights = server.access.rights();
        let caller = Identity::caller(Some(&identity));
        for &id in ids {
            rights.check_lease_reads(caller, id, &|id, from| {
                server.leases.first_key_from(id, from)
            })?;
        }
        Ok(Some(rights.revision()))
    }

    /// Checks that the user may read the keys in a response. This member's own lessor cannot tell: it may lag behind the leader's, and
    /// keys may have been attached while the request waited.
    async fn check_listed_keys(
        &self,
        credentials: &Credentials,
        response: &LeaseTimeToLiveResponse,
    ) -> Result<(), auth::Error> {
        let server = &self.server;
        if !server.access.is_enabled() {
            return Ok(());
        }
        let identity = server.access.identify(credentials).await?.ok_or(auth::Error::UserEmpty)?;
        // A Go leader does not sort the keys.
        let keys: BTreeSet<&[u8]> = response.keys.iter().map(|key| &key[..]).collect();
        let first_from = |_, from: &[u8]| {
            let mut rest = keys.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
            rest.next().map(|key| lease::Key::from(*key))
        };
        let caller = Identity::caller(Some(&identity));
        server.access.rights().check_lease_reads(caller, response.id, &first_from)
    }
}

/// The call that opened a keep-alive stream. Permissions are checked for each request of the stream, as of its own time.
#[derive(Debug)]
struct Call {
    metadata: MetadataMap,
    extensions: Extensions,
}

impl Call {
    fn of<T>(request: &Request<T>) -> Arc<Self> {
        Arc::new(Self {
            metadata: request.metadata().clone(),
            extensions: request.extensions().clone(),
        })
    }

    fn credentials(&self) -> Credentials {
        Credentials::of(&self.metadata, &self.extensions)
    }
}

/// Result of a renewal on this member.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Renewed {
    /// The lease is renewed for this many seconds.
    For(i64),
    /// There is no such lease (any more).
    NotFound,
    /// This member does not count the time of leases: it does not lead, or was only just elected.
    NotPrimary,
}

/// Renews a lease on the leader.
pub(crate) async fn renew_here(server: &Server, id: LeaseId) -> Result<Renewed, Status> {
    if !ensure_leadership(server).await? {
        return Ok(Renewed::NotPrimary);
    }
    if !server.leases.lessor().contains(id) {
        if !catch_up(server).await? {
            return Ok(Renewed::NotPrimary);
        }
    } else if server.local.version.minor < 7 {
        // Since 3.7, the renewal of a known lease does not wait (feature gate FastLeaseKeepAlive, on by default). Before, it sees a
        // committed revocation. But it must not fail or come late because the disk is slow: the lease would expire.
        let status = &server.raft.status;
        let applied = status.wait_applied(status.commit());
        let _ = tokio::time::timeout(server.config.heartbeat, applied).await;
    }
    loop {
        let renewed = server.leases.lessor().renew(id, server.leases.now());
        match renewed {
            Ok(Renewal::Renewed { ttl }) => {
                server.metrics.leases.renewed.count();
                tracing::debug!(lease_id = %id, ttl, "renewed a lease");
                return Ok(Renewed::For(ttl));
            }
            Ok(Renewal::ClearCheckpoint) => {
                match while_leading(server, clear_checkpoint(server, id)).await {
                    Some(cleared) => cleared?,
                    None => return Ok(Renewed::NotPrimary),
                }
            }
            Err(RenewError::NotFound { .. }) => return Ok(Renewed::NotFound),
            // The lease has expired and is being revoked. Wait for the result.
            Err(RenewError::Expired { .. }) => {
                match while_leading(server, wait_until_gone(server, id)).await {
                    Some(gone) => gone?,
                    // The next leader may never have heard of the revocation.
                    None => return Ok(Renewed::NotPrimary),
                }
            }
            Err(RenewError::NotPrimary) => return Ok(Renewed::NotPrimary),
        }
    }
}

/// After a pause of this process, confirms with a read index that this member still leads. Meanwhile another member may have
/// become leader, and have revoked leases. Returns false if this member no longer leads.
///
/// Upstream: `ensureLeadership` in `server/etcdserver/server.go` (3.6.14). Differs: etcd forgets a pause at the next tick,
/// which may come before it reads the messages of the new leader.
async fn ensure_leadership(server: &Server) -> Result<bool, Status> {
    let limit = TICKS_UNTIL_DOUBT * server.config.heartbeat;
    let Some(pauses) = server.raft.status.doubts_leadership(limit) else {
        return Ok(true);
    };
    let Some(proof) = while_leading(server, server.raft.linearizable()).await else {
        return Ok(false);
    };
    if !server.raft.status.is_leader() {
        return Ok(false);
    }
    match proof {
        Ok(()) => {
            server.raft.status.leadership_proved(pauses);
            Ok(true)
        }
        Err(error) => {
            tracing::warn!(error = %error, "failed to check current member's leadership");
            Err(Error::NotPrimaryLessor.into())
        }
    }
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
async fn catch_up(server: &Server) -> Result<bool, Status> {
    let status = &server.raft.status;
    let applied = while_leading(server, status.wait_applied(status.commit()));
    match tokio::time::timeout(server.config.request_timeout(), applied).await {
        Ok(applied) => Ok(applied.is_some()),
        Err(_) => Err(Error::TimeoutWaitAppliedIndex.into()),
    }
}

/// Clears the checkpoint of a renewed lease, so that the next leader also gives it its full time.
async fn clear_checkpoint(server: &Server, id: LeaseId) -> Result<(), Status> {
    let checkpoints = vec![LeaseCheckpoint { id: id.0, remaining_ttl: 0 }];
    let clear = Op::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints });
    match server.raft.propose(clear.into()).await {
        // If the lease was revoked meanwhile, the renewal finds that out. An error would end the stream, with its other leases.
        Ok(_) | Err(Refusal::Request(machine::RequestError::LeaseNotFound)) => Ok(()),
        Err(refusal) => Err(status::of(&refusal)),
    }
}

async fn wait_until_gone(server: &Server, id: LeaseId) -> Result<(), Status> {
    let deadline = Instant::now() + server.config.request_timeout();
    while server.leases.lessor().contains(id) {
        if Instant::now() >= deadline {
            return Err(Error::Timeout.into());
        }
        tokio::time::sleep(server.config.heartbeat).await;
    }
    Ok(())
}

/// Result of looking up a lease on this member.
#[derive(Debug)]
pub(crate) enum TimeToLive {
    /// The response, without its header.
    Known(LeaseTimeToLiveResponse),
    /// There is no such lease.
    NotFound,
    /// This member does not count the time of leases.
    NotPrimary,
}

/// Looks up a lease and its remaining time, which only the leader knows.
pub(crate) fn time_to_live_here(server: &Server, request: &LeaseTimeToLiveRequest) -> TimeToLive {
    let id = LeaseId(request.id);
    let lessor = server.leases.lessor();
    // A new leader may not have applied the grant yet, so it cannot say that the lease does not exist.
    if !lessor.is_primary() {
        return TimeToLive::NotPrimary;
    }
    let Ok(times) = lessor.time_to_live(id, server.leases.now()) else {
        return TimeToLive::NotFound;
    };
    let Some(ttl) = times.remaining else { return TimeToLive::NotPrimary };
    let keys = if request.keys {
        lessor.keys(id).map(|key| bytes::Bytes::copy_from_slice(key)).collect()
    } else {
        Vec::new()
    };
    TimeToLive::Known(LeaseTimeToLiveResponse {
        header: None,
        id: id.0,
        ttl,
        granted_ttl: times.granted,
        keys,
    })
}

#[tonic::async_trait]
impl Lease for Service {
    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let mut credentials = self.server.credentials(&request);
        let mut request = request.into_inner();
        self.quota.check(quota::LEASE_COST_BYTES)?;
        self.server.access.require_identity(&credentials).await.map_err(status::of_auth)?;
        while request.id == 0 {
            // The generated ID is positive, and never 0.
            request.id =
                i64::try_from(self.server.pipeline.ids.next() & 0x7fff_ffff_ffff_ffff).unwrap_or(0);
        }
        let _span = traces::lease_grant(&mut credentials, &request);
        let answer = self
            .server
            .raft
            .propose(Proposal::of_client(&credentials, Op::LeaseGrant(request)))
            .await
            .map_err(|refusal| status::of(&refusal))?;
        let Applied::LeaseGrant(mut response) = answer.response else {
            return Err(Status::internal("the state machine answered another request"));
        };
        response.header = Some(self.server.header(answer.revision));
        Ok(Response::new(response))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let mut credentials = self.server.credentials(&request);
        let _span = traces::lease_revoke(&mut credentials, request.get_ref().id);
        self.server.access.require_identity(&credentials).await.map_err(status::of_auth)?;
        let answer = self
            .server
            .raft
            .propose(Proposal::of_client(&credentials, Op::LeaseRevoke(request.into_inner())))
            .await
            .map_err(|refusal| status::of(&refusal))?;
        Ok(Response::new(LeaseRevokeResponse { header: Some(self.server.header(answer.revision)) }))
    }

    type LeaseKeepAliveStream =
        Pin<Box<dyn Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let service = self.clone();
        let call = Call::of(&request);
        let metadata = request.metadata().clone();
        let answers = request.into_inner().then(move |request| {
            let (service, call) = (service.clone(), Arc::clone(&call));
            async move {
                let request = request.map_err(wording::of_stream)?;
                service.keep_alive(&call, LeaseId(request.id)).await
            }
        });
        let server = &self.server;
        let answers = UntilErrorOrStall {
            answers: Some(Box::pin(answers)),
            guard: StallGuard::start(server),
        };
        let answers =
            limits::end_without_leader(server, &metadata, answers, Error::NoLeader.into());
        Ok(Response::new(Box::pin(answers)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let credentials = self.server.credentials(&request);
        let request = request.into_inner();
        self.server.access.require_identity(&credentials).await.map_err(status::of_auth)?;
        let header = Some(self.server.header(0));
        let unknown = || LeaseTimeToLiveResponse {
            id: request.id,
            ttl: -1,
            ..LeaseTimeToLiveResponse::default()
        };
        let deadline = Instant::now() + self.server.config.request_timeout();
        let response = loop {
            let answer = if self.server.raft.status.is_leader() {
                match catch_up(&self.server).await? {
                    true => time_to_live_here(&self.server, &request),
                    false => TimeToLive::NotPrimary,
                }
            } else {
                match forward::time_to_live(&self.server, request).await? {
                    ForwardedLease::Known(response) => TimeToLive::Known(response),
                    ForwardedLease::NotFound => TimeToLive::NotFound,
                    ForwardedLease::LedHere => TimeToLive::NotPrimary,
                }
            };
            match answer {
                TimeToLive::Known(response) => break response,
                TimeToLive::NotFound => break unknown(),
                // This member was only just elected. It counts the time of leases after it has applied an entry of its own
                // term.
                TimeToLive::NotPrimary if Instant::now() >= deadline => {
                    return Err(Error::LeaderChanged.into());
                }
                TimeToLive::NotPrimary => tokio::time::sleep(self.server.config.heartbeat).await,
            }
        };
        // Only the keys of the lease need read permission. The rest of the response does not.
        if request.keys {
            self.check_listed_keys(&credentials, &response).await.map_err(status::of_auth)?;
        }
        Ok(Response::new(LeaseTimeToLiveResponse { header, ..response }))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let ids: Vec<i64> =
            self.server.leases.lessor().leases().into_iter().map(|id| id.0).collect();
        let credentials = self.server.credentials(&request);
        let checked_revision =
            self.check_keys(&credentials, &ids).await.map_err(status::of_auth)?;
        self.server.access.recheck(checked_revision).map_err(status::of_auth)?;
        let leases = ids.into_iter().map(|id| LeaseStatus { id }).collect();
        Ok(Response::new(LeaseLeasesResponse { header: Some(self.server.header(0)), leases }))
    }
}

/// Ends a keep-alive stream after the first error, and when the disk is stalled.
struct UntilErrorOrStall<S> {
    /// `None` once the stream has ended.
    answers: Option<Pin<Box<S>>>,
    guard: StallGuard,
}

impl<T, S: Stream<Item = Result<T, Status>>> Stream for UntilErrorOrStall<S> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(answers) = &mut self.answers else { return Poll::Ready(None) };
        let answer = match answers.as_mut().poll_next(context) {
            Poll::Ready(answer) => answer,
            Poll::Pending => Some(Err(std::task::ready!(self.guard.poll_end(context)))),
        };
        if !matches!(answer, Some(Ok(_))) {
            self.answers = None;
        }
        Poll::Ready(answer)
    }
}

/// Proposes checkpoints of the remaining time of long leases, so that the next leader does not give them their full time
/// again.
async fn propose_checkpoints(server: &Server) {
    /// Maximum number of checkpoints in one entry, as in etcd.
    const PER_ENTRY: usize = 1000;
    loop {
        let due = server.leases.lessor().due_checkpoints(server.leases.now(), PER_ENTRY);
        if due.is_empty() {
            return;
        }
        let checkpoints = due
            .into_iter()
            .map(|(id, remaining_ttl)| LeaseCheckpoint { id: id.0, remaining_ttl })
            .collect();
        let op = Op::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints });
        if let Err(error) = server.raft.propose(Proposal::of_leader(op)).await {
            // These leases get their next checkpoint after a renewal, or from the next leader.
            tracing::warn!(error = %error, "failed to checkpoint leases");
            return;
        }
    }
}

/// Revokes expired leases and checkpoints the others, whenever this member leads. Runs until the member stops.
pub(crate) async fn expire(server: Arc<Server>) {
    /// As in etcd, expired leases are revoked twice a second, up to `EXPIRED_PER_ROUND` each time, with at most
    /// `IN_FLIGHT_MAX` revocations in progress.
    const EVERY: std::time::Duration = std::time::Duration::from_millis(500);
    const IN_FLIGHT_MAX: usize = 16;
    let in_flight = Arc::new(tokio::sync::Semaphore::new(IN_FLIGHT_MAX));
    let mut interval = tokio::time::interval(EVERY);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        if !server.raft.status.is_leader() {
            continue;
        }
        if server.config.lease_checkpoint_interval.is_some() {
            // In a separate task, because revocations must not wait for it.
            let server = Arc::clone(&server);
            tokio::spawn(async move { propose_checkpoints(&server).await });
        }
        let expired = server.leases.lessor().expired(server.leases.now(), lease::EXPIRED_PER_ROUND);
        for id in expired {
            let Ok(permit) = Arc::clone(&in_flight).acquire_owned().await else { return };
            let server = Arc::clone(&server);
            tokio::spawn(async move {
                tracing::debug!(lease_id = %id, "revoking a lease that has run out");
                // Dropped if this member no longer leads: the lease may have been renewed on the new leader.
                let revoke = Op::LeaseRevoke(LeaseRevokeRequest { id: id.0 });
                let revoked = server.raft.propose(Proposal::of_leader(revoke)).await;
                drop(permit);
                match revoked {
                    Ok(_) => server.metrics.leases.expired.count(),
                    Err(
                        Refusal::Request(machine::RequestError::LeaseNotFound)
                        | Refusal::Dropped
                        | Refusal::Stopped,
                    ) => {}
                    // The lessor reports the lease again later.
                    Err(error) => {
                        tracing::warn!(lease_id = %id, error = %error, "failed to revoke lease")
                    }
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::unconnected;

    #[tokio::test]
    async fn lease_keep_alive_waits_until_a_new_leader_counts_time() {
        const ID: i64 = 7;
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        let server = server;
        server
            .raft
            .propose(Op::LeaseGrant(LeaseGrantRequest { id: ID, ttl: 100 }).into())
            .await
            .unwrap();
        // The state between the election and the first entry of the new term.
        server.leases.lessor().demote();
        let service = Service::new(server);
        let first_entry = async {
            server.leases.lessor().promote(std::time::Duration::ZERO, server.leases.now())
        };
        let (renewed, ()) = tokio::join!(biased; service.renew(LeaseId(ID)), first_entry);
        assert_eq!(renewed.unwrap(), 100);
        member.stop().await;
    }

    /// Starts a member that has no leader, and pretends that it leads.
    async fn start_as_leader(dir: &std::path::Path) -> crate::member::Member {
        // So long that the member holds no elections, and that no wait ends by its timeout.
        let election = std::time::Duration::from_secs(3600);
        let config = crate::config::Config { election, ..unconnected::config(dir) };
        let (member, _) = unconnected::start_without_leader(config);
        let server = unconnected::server(&member);
        server.raft.status.wait_applied(raft::LogIndex(2)).await;
        // After this the node loop has no new status to report.
        server.raft.followers().await.unwrap();
        set_role(server, raft::Role::Leader);
        member
    }

    /// Sets the role, with a commit index that is never applied.
    fn set_role(server: &Server, role: raft::Role) {
        let leader =
            raft::NodeId(if role == raft::Role::Leader { server.local.member_id } else { 7 });
        let status =
            replica::Status { role, leader, commit: raft::LogIndex(100), ..Default::default() };
        server.raft.status.update(&status);
    }

    #[tokio::test]
    async fn lease_renewal_stops_waiting_when_leadership_is_lost() {
        let dir = tempfile::tempdir().unwrap();
        let member = start_as_leader(dir.path()).await;
        let server = unconnected::server(&member);
        // First it waits for apply, then for a proof of leadership.
        for had_paused in [false, true] {
            set_role(server, raft::Role::Leader);
            server.raft.status.ticked(had_paused);
            let depose = async { set_role(server, raft::Role::Follower) };
            let (renewed, ()) = tokio::join!(biased; renew_here(server, LeaseId(7)), depose);
            assert_eq!(renewed.unwrap(), Renewed::NotPrimary);
        }
        member.stop().await;
    }

    #[tokio::test]
    async fn lease_is_renewed_although_apply_waits_for_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        let grant = Op::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 100 });
        server.raft.propose(grant.into()).await.unwrap();
        server.raft.followers().await.unwrap();
        let status = replica::Status {
            role: raft::Role::Leader,
            leader: raft::NodeId(server.local.member_id),
            commit: raft::LogIndex(100),
            reads_locally: true,
            ..Default::default()
        };
        server.raft.status.update(&status);
        assert_eq!(renew_here(server, LeaseId(7)).await.unwrap(), Renewed::For(100));
        member.stop().await;
    }

    fn grant(id: i64) -> Proposal<'static> {
        Op::LeaseGrant(LeaseGrantRequest { id, ttl: 100 }).into()
    }

    #[tokio::test]
    async fn lease_that_is_revoked_during_its_renewal_has_a_ttl_of_zero() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        server.raft.propose(grant(7)).await.unwrap();
        server.raft.propose(Op::LeaseRevoke(LeaseRevokeRequest { id: 7 }).into()).await.unwrap();
        // The renewal found a checkpoint before the revocation was applied.
        clear_checkpoint(server, LeaseId(7)).await.unwrap();
        assert_eq!(Service::new(unconnected::server(&member)).renew(LeaseId(7)).await.unwrap(), 0);
        member.stop().await;
    }

    #[tokio::test]
    async fn lease_time_to_live_waits_until_a_new_leader_has_applied_the_grant() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        let (service, server) = (Service::new(server), server);
        server.leases.lessor().demote();
        let request = Request::new(LeaseTimeToLiveRequest { id: 7, keys: false });
        let catch_up = async {
            server.raft.propose(grant(7)).await.unwrap();
            server.leases.lessor().promote(std::time::Duration::ZERO, server.leases.now());
        };
        let (found, ()) = tokio::join!(biased; service.lease_time_to_live(request), catch_up);
        assert_eq!(found.unwrap().get_ref().granted_ttl, 100);
        member.stop().await;
    }

    #[tokio::test]
    async fn lease_time_to_live_checks_keys_that_were_attached_while_it_waited() {
        let dir = tempfile::tempdir().unwrap();
        let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
        let readable = [(proto::authpb::permission::Type::Read, "a", "")];
        let [_, user] = unconnected::guard(&routes, &readable).await;
        let server = unconnected::server(&member);
        let (service, server) = (Service::new(server), server);
        server.raft.propose(grant(7)).await.unwrap();
        for (key, expected) in [("a", Ok(1)), ("secret", Err(tonic::Code::PermissionDenied))] {
            server.leases.lessor().demote();
            let request = unconnected::by(&user, LeaseTimeToLiveRequest { id: 7, keys: true });
            let attach = async {
                server.leases.lessor().attach(LeaseId(7), key.as_bytes()).unwrap();
                server.leases.lessor().promote(std::time::Duration::ZERO, server.leases.now());
            };
            let (found, ()) = tokio::join!(biased; service.lease_time_to_live(request), attach);
            let found = found.map(|found| found.get_ref().keys.len()).map_err(|error| error.code());
            assert_eq!(found, expected, "{key}");
        }
        member.stop().await;
    }
}
