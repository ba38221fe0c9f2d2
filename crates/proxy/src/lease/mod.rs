//! The Lease service: keep-alives ([`renewals`]), `LeaseTimeToLive`, whose response lists the attached keys
//! without the namespace, and `LeaseRevoke`, which must not delete keys outside it. The other calls are forwarded.

mod renewals;

pub(crate) use renewals::{KEEP_ALIVE_PATH, KeepAlive};

use std::future::Future;
use std::pin::Pin;

use client::retry::Policy;
use proto::etcdserverpb::{
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use rpc::etcdserverpb::lease_client::LeaseClient;
use tonic::server::UnaryService;
use tonic::{Code, Request, Response, Status};

use crate::namespace::Namespace;
use crate::upstream::{Caller, Upstream};

/// Path of Lease.LeaseTimeToLive.
pub(crate) const TIME_TO_LIVE_PATH: &str = "/etcdserverpb.Lease/LeaseTimeToLive";

/// Path of Lease.LeaseRevoke.
pub(crate) const REVOKE_PATH: &str = "/etcdserverpb.Lease/LeaseRevoke";

/// Serves Lease.LeaseTimeToLive.
#[derive(Debug, Clone)]
pub(crate) struct TimeToLive {
    pub(crate) upstream: Upstream,
    pub(crate) namespace: Namespace,
}

impl UnaryService<LeaseTimeToLiveRequest> for TimeToLive {
    type Response = LeaseTimeToLiveResponse;
    type Future =
        Pin<Box<dyn Future<Output = Result<Response<LeaseTimeToLiveResponse>, Status>> + Send>>;

    fn call(&mut self, request: Request<LeaseTimeToLiveRequest>) -> Self::Future {
        let Self { upstream, namespace } = self.clone();
        Box::pin(async move {
            let caller = Caller::of(request.metadata());
            let mut response = time_to_live(&upstream, &caller, request.into_inner()).await?;
            response.keys = namespace.strip_all(response.keys);
            Ok(Response::new(response))
        })
    }
}

/// Serves Lease.LeaseRevoke in a namespace. A key that is attached between the check and the revocation is not noticed.
#[derive(Debug, Clone)]
pub(crate) struct Revoke {
    pub(crate) upstream: Upstream,
    pub(crate) namespace: Namespace,
}

impl UnaryService<LeaseRevokeRequest> for Revoke {
    type Response = LeaseRevokeResponse;
    type Future =
        Pin<Box<dyn Future<Output = Result<Response<LeaseRevokeResponse>, Status>> + Send>>;

    fn call(&mut self, request: Request<LeaseRevokeRequest>) -> Self::Future {
        let Self { upstream, namespace } = self.clone();
        Box::pin(async move {
            let caller = Caller::of(request.metadata());
            let request = request.into_inner();
            let listing = LeaseTimeToLiveRequest { id: request.id, keys: true };
            match time_to_live(&upstream, &caller, listing).await {
                Ok(lease) if lease.keys.iter().all(|key| namespace.contains(key)) => {}
                Ok(_) => {
                    let text = "grpc-proxy: the lease has keys outside the namespace";
                    return Err(Status::permission_denied(text));
                }
                // A user may have permission to write the keys but not to read them. The member checks the former.
                Err(status) if status.code() == Code::PermissionDenied => {}
                Err(status) => return Err(status),
            }
            let call = upstream.call(
                &caller,
                Policy::NonRepeatable,
                request,
                |transport, request| async move {
                    LeaseClient::new(transport).lease_revoke(request).await
                },
            );
            Ok(Response::new(call.await?))
        })
    }
}

async fn time_to_live(
    upstream: &Upstream,
    caller: &Caller,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let limit = upstream.recv_bytes_max;
    upstream
        .call(caller, Policy::Repeatable, request, |transport, request| {
            let mut stub = LeaseClient::new(transport).max_decoding_message_size(limit);
            async move { stub.lease_time_to_live(request).await }
        })
        .await
}
