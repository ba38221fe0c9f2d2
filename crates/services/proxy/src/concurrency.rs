//! The Lock and Election services in a namespace: names and keys get the prefix in requests, and lose it in responses.
//!
//! Members build the keys of a lock or an election from its name, so these keys lie in the namespace too. Without a namespace the
//! calls are forwarded instead.

use std::pin::Pin;

use bytes::Bytes;
use client::retry::Policy;
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use rpc::v3electionpb::election_client::ElectionClient;
use rpc::v3electionpb::election_server::Election;
use rpc::v3lockpb::lock_client::LockClient;
use rpc::v3lockpb::lock_server::Lock;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

use crate::namespace::Namespace;
use crate::upstream::{Caller, Upstream, call, status_of, with_grpc_go_text};

/// Calls a method of the cluster with the caller's metadata.
macro_rules! forward {
    ($service:expr, $policy:ident, $stub:ident::$method:ident, $request:expr) => {{
        let caller = Caller::of($request.metadata());
        let request = $request.into_inner();
        call!($service.upstream, &caller, Policy::$policy, $stub::$method, request).await
    }};
}

/// Both services. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Service {
    pub(crate) upstream: Upstream,
    pub(crate) namespace: Namespace,
}

impl Service {
    fn prefix_name(&self, name: &mut Bytes) {
        *name = self.namespace.key(name);
    }

    /// An empty key stays empty, so that the member refuses it.
    fn prefix_key(&self, key: &mut Bytes) {
        if !key.is_empty() {
            *key = self.namespace.key(key);
        }
    }

    fn prefix_leader(&self, leader: Option<&mut LeaderKey>) {
        if let Some(leader) = leader {
            self.prefix_name(&mut leader.name);
            self.prefix_key(&mut leader.key);
        }
    }
}

fn strip_leader(namespace: &Namespace, mut response: LeaderResponse) -> LeaderResponse {
    if let Some(pair) = &mut response.kv {
        namespace.strip(&mut pair.key);
    }
    response
}

#[tonic::async_trait]
impl Lock for Service {
    async fn lock(
        &self,
        mut request: Request<LockRequest>,
    ) -> Result<Response<LockResponse>, Status> {
        self.prefix_name(&mut request.get_mut().name);
        let mut response = forward!(self, NonRepeatable, LockClient::lock, request)?;
        self.namespace.strip(&mut response.key);
        Ok(Response::new(response))
    }

    async fn unlock(
        &self,
        mut request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        self.prefix_key(&mut request.get_mut().key);
        forward!(self, NonRepeatable, LockClient::unlock, request).map(Response::new)
    }
}

#[tonic::async_trait]
impl Election for Service {
    type ObserveStream = Pin<Box<dyn Stream<Item = Result<LeaderResponse, Status>> + Send>>;

    async fn campaign(
        &self,
        mut request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        self.prefix_name(&mut request.get_mut().name);
        let mut response = forward!(self, NonRepeatable, ElectionClient::campaign, request)?;
        if let Some(leader) = &mut response.leader {
            self.namespace.strip(&mut leader.name);
            self.namespace.strip(&mut leader.key);
        }
        Ok(Response::new(response))
    }

    async fn proclaim(
        &self,
        mut request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        self.prefix_leader(request.get_mut().leader.as_mut());
        forward!(self, NonRepeatable, ElectionClient::proclaim, request).map(Response::new)
    }

    async fn leader(
        &self,
        mut request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        self.prefix_name(&mut request.get_mut().name);
        let response = forward!(self, Repeatable, ElectionClient::leader, request)?;
        Ok(Response::new(strip_leader(&self.namespace, response)))
    }

    async fn observe(
        &self,
        mut request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        self.prefix_name(&mut request.get_mut().name);
        let leaders = forward!(self, Repeatable, ElectionClient::observe, request)?;
        let namespace = self.namespace.clone();
        Ok(Response::new(Box::pin(leaders.map(move |leader| match leader {
            Ok(leader) => Ok(strip_leader(&namespace, leader)),
            Err(status) => Err(status_of(&client::Error::from(with_grpc_go_text(status)))),
        }))))
    }

    async fn resign(
        &self,
        mut request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        self.prefix_leader(request.get_mut().leader.as_mut());
        forward!(self, NonRepeatable, ElectionClient::resign, request).map(Response::new)
    }
}
