//! The Cluster service: lists, adds, removes, updates and promotes members. Its response headers have no revision.

use std::sync::Arc;

use proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use rpc::etcdserverpb::cluster_server::Cluster;
use tonic::{Request, Response, Status};

use super::{limits, status};
use crate::ops::membership::{self, PeerUrls};
use crate::state::Server;

/// Implements the generated `Cluster` trait.
#[derive(Debug)]
pub(super) struct Service {
    server: Arc<Server>,
}

impl Service {
    pub(super) fn new(server: &Arc<Server>) -> Self {
        Self { server: Arc::clone(server) }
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
        let request = request.into_inner();
        let peer_urls = PeerUrls::parse(&request.peer_urls)?;
        self.server.access.require_admin(&credentials).await.map_err(status::of_auth)?;
        let (member, members) =
            membership::add(&self.server, peer_urls, request.is_learner).await?;
        let header = Some(self.server.bare_header());
        Ok(Response::new(MemberAddResponse { header, member, members }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let credentials = self.server.credentials(&request);
        self.server.access.require_admin(&credentials).await.map_err(status::of_auth)?;
        let members = membership::remove(&self.server, request.get_ref().id).await?;
        Ok(Response::new(MemberRemoveResponse { header: Some(self.server.bare_header()), members }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let credentials = self.server.credentials(&request);
        self.server.access.require_admin(&credentials).await.map_err(status::of_auth)?;
        let request = request.into_inner();
        let members = membership::update(&self.server, request.id, &request.peer_urls).await?;
        Ok(Response::new(MemberUpdateResponse { header: Some(self.server.bare_header()), members }))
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
        let members = membership::list(&self.server);
        Ok(Response::new(MemberListResponse { header: Some(self.server.bare_header()), members }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let credentials = self.server.credentials(&request);
        self.server.access.require_admin(&credentials).await.map_err(status::of_auth)?;
        let id = request.get_ref().id;
        let members = membership::promote(&self.server, id, credentials.token()).await?;
        Ok(Response::new(MemberPromoteResponse {
            header: Some(self.server.bare_header()),
            members,
        }))
    }
}
