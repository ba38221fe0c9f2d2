//! The Cluster service: lists, adds, removes, updates and promotes members.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use machine::{ConfChangeContext, Member, ids};
use proto::etcdserverpb::{
    self, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};
use raft::ConfChangeKind;
use rpc::errors::Error;
use rpc::etcdserverpb::cluster_server::Cluster;
use tonic::{Request, Response, Status};

use super::reconfiguration::{HEALTHY_AFTER_SECONDS, ReconfigView, check_caught_up};
use super::{limits, status};
use crate::config::Url;
use crate::state::Server;

/// How often the leader checks again whether a learner has caught up, one heartbeat apart, before it refuses to promote it.
const LOOKS_AT_LEARNER: usize = 5;

/// Implements the generated `Cluster` trait.
#[derive(Debug)]
pub(crate) struct Service {
    server: Arc<Server>,
}

impl Service {
    pub(crate) fn new(server: &Arc<Server>) -> Self {
        Self { server: Arc::clone(server) }
    }

    /// Returns the response header, which has no revision in this service.
    fn header(&self) -> ResponseHeader {
        self.server.bare_header()
    }

    /// Proposes a configuration change and returns the members after it.
    async fn change(
        &self,
        kind: ConfChangeKind,
        member_id: u64,
        context: Vec<u8>,
    ) -> Result<Vec<etcdserverpb::Member>, Status> {
        self.server
            .raft
            .propose_conf_change(kind, member_id, context)
            .await
            .map_err(|refusal| status::of(&refusal))
    }
}

#[tonic::async_trait]
impl Cluster for Service {
    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let credentials = self.server.credentials(&request);
        let MemberAddRequest { peer_urls, is_learner } = request.into_inner();
        let mut peer_urls = parse_urls(&peer_urls)?;
        peer_urls.sort_unstable();
        self.server.access.require_admin(&credentials).await.map_err(status::of_auth)?;
        check_reconfig(&self.server, |view| view.check_add(is_learner))?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs());
        let id = ids::added_member_id(&peer_urls, now);
        let member = Member { id, peer_urls, is_learner, ..Member::default() };
        let kind =
            if is_learner { ConfChangeKind::AddLearnerNode } else { ConfChangeKind::AddNode };
        let context = ConfChangeContext { member, is_promote: false };
        let members = self.change(kind, id, context.encode()).await?;
        let member = members.iter().find(|member| member.id == id).cloned();
        Ok(Response::new(MemberAddResponse { header: Some(self.header()), member, members }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        self.server
            .access
            .require_admin(&self.server.credentials(&request))
            .await
            .map_err(status::of_auth)?;
        let id = request.get_ref().id;
        check_reconfig(&self.server, |view| view.check_remove(id))?;
        let members = self.change(ConfChangeKind::RemoveNode, id, Vec::new()).await?;
        Ok(Response::new(MemberRemoveResponse { header: Some(self.header()), members }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let credentials = self.server.credentials(&request);
        let MemberUpdateRequest { id, peer_urls } = request.into_inner();
        self.server.access.require_admin(&credentials).await.map_err(status::of_auth)?;
        // etcd commits any text as a URL, and a malformed URL stops all members. Here it is refused. If the member does not
        // exist either, the client gets that error, as in etcd.
        let peer_urls = parse_urls(&peer_urls).map_err(|status| {
            let is_known = self.server.cluster.get().membership.member(id).is_some();
            if is_known { status } else { Error::MemberNotFound.into() }
        })?;
        // Keep the member a learner if it is one. etcd's own proposal leaves this out, and 3.5 members then promote the
        // learner.
        let is_learner = is_learner(&self.server, id);
        let member = Member { id, peer_urls, is_learner, ..Member::default() };
        let context = ConfChangeContext { member, is_promote: false };
        let members = self.change(ConfChangeKind::UpdateNode, id, context.encode()).await?;
        Ok(Response::new(MemberUpdateResponse { header: Some(self.header()), members }))
    }

    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let credentials = self.server.credentials(&request);
        self.server.access.require_identity(&credentials).await.map_err(status::of_auth)?;
        if request.get_ref().linearizable {
            self.server.raft.linearizable().await.map_err(|refusal| status::of(&refusal))?;
        }
        let members = self.server.cluster.get().membership.to_messages();
        Ok(Response::new(MemberListResponse { header: Some(self.header()), members }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let credentials = self.server.credentials(&request);
        self.server.access.require_admin(&credentials).await.map_err(status::of_auth)?;
        let id = request.get_ref().id;
        // Leadership may change while this member waits for the learner. The request is then forwarded to the new leader.
        let promoted = match self.server.raft.status.is_leader() {
            true => promote(&self.server, id).await,
            false => Err(Error::NotLeader.into()),
        };
        let members = match promoted {
            Err(status) if status.message() == Error::NotLeader.message() => {
                crate::state::forward::promote(&self.server, id, credentials.token()).await?
            }
            decided => decided?,
        };
        Ok(Response::new(MemberPromoteResponse { header: Some(self.header()), members }))
    }
}

/// Promotes a learner to a voter. Only the leader can do this, because only it knows how far the learner has caught up.
pub(crate) async fn promote(server: &Server, id: u64) -> Result<Vec<etcdserverpb::Member>, Status> {
    caught_up(server, id)
        .await
        .and_then(|()| check_reconfig(server, |view| view.check_promote()))
        .inspect_err(|status| server.metrics.promotions.refused(status.message()))?;
    let member = Member { id, ..Member::default() };
    let context = ConfChangeContext { member, is_promote: true };
    server
        .raft
        .propose_conf_change(ConfChangeKind::AddNode, id, context.encode())
        .await
        .inspect(|_| server.metrics.promotions.succeeded.count())
        .map_err(|refusal| status::of(&refusal))
}

/// Waits a few heartbeats for a learner to catch up. Otherwise a promotion that is requested as soon as the learner serves
/// would be refused, only because the learner's latest acknowledgement has not arrived yet.
async fn caught_up(server: &Server, id: u64) -> Result<(), Status> {
    // A follower may have reported the new learner to the client before the leader has applied its entry.
    let applied = server.raft.status.wait_applied(server.raft.status.commit());
    let applied = tokio::time::timeout(server.config.request_timeout(), applied).await;
    applied.map_err(|_| Error::TimeoutWaitAppliedIndex)?;
    let mut looks = 0;
    loop {
        let followers = server.raft.followers().await.map_err(|refusal| status::of(&refusal))?;
        match check_caught_up(&followers, id, server.local.member_id) {
            Err(Error::LearnerNotReady) if looks < LOOKS_AT_LEARNER => looks += 1,
            // Raft learns of a new member just after the state machine.
            Err(Error::MemberNotFound) if looks == 0 && is_learner(server, id) => looks += 1,
            decided => return Ok(decided?),
        }
        tokio::time::sleep(server.config.heartbeat).await;
    }
}

fn is_learner(server: &Server, id: u64) -> bool {
    server.cluster.get().membership.member(id).is_some_and(|member| member.is_learner)
}

/// Runs `check` on the cluster as this member sees it now, unless `--strict-reconfig-check` is off.
fn check_reconfig(
    server: &Server,
    check: impl FnOnce(&ReconfigView<'_>) -> Result<(), Error>,
) -> Result<(), Status> {
    if !server.config.strict_reconfig_check {
        return Ok(());
    }
    let known = server.cluster.get();
    let since = |id: u64| server.peers.transport().and_then(|peers| peers.active_since(id));
    let mut connected = BTreeSet::new();
    let mut healthy = BTreeSet::new();
    for member in known.membership.members() {
        let Some(since) = since(member.id) else { continue };
        connected.insert(member.id);
        if since.elapsed() >= Duration::from_secs(HEALTHY_AFTER_SECONDS) {
            healthy.insert(member.id);
        }
    }
    let view = ReconfigView {
        membership: &known.membership,
        own: server.local.member_id,
        connected: &connected,
        healthy: &healthy,
    };
    Ok(check(&view)?)
}

/// Parses URLs and keeps their order: etcd sorts the URLs of an added member, but not those of an update.
fn parse_urls(texts: &[String]) -> Result<Vec<String>, Status> {
    let mut urls = Vec::new();
    for text in texts {
        let url = Url::parse(text.trim()).map_err(|_| Status::from(Error::MemberBadURLs))?;
        urls.push(url.to_string());
    }
    if urls.is_empty() {
        return Err(Error::MemberBadURLs.into());
    }
    Ok(urls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_keep_their_order() {
        let texts = ["http://b:1", "http://a:1"].map(str::to_owned);
        assert_eq!(parse_urls(&texts).unwrap(), texts);
        assert!(parse_urls(&[]).is_err());
    }
}
