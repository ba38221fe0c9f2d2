//! The Lease service: keep-alives ([`renewals`]), `LeaseTimeToLive`, whose response lists the attached keys
//! without the namespace, and `LeaseRevoke`, which must not delete keys outside it. The other calls are forwarded.

mod renewals;

pub(crate) use renewals::{KEEP_ALIVE_PATH, KeepAlive};

use client::retry::Policy;
use proto::etcdserverpb::{
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use rpc::etcdserverpb::lease_client::LeaseClient;
use tonic::{Code, Status};

use crate::namespace::Namespace;
use crate::upstream::{Caller, Upstream, call};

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

impl TimeToLive {
    pub(crate) async fn serve(
        self,
        caller: Caller,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status> {
        let mut response = time_to_live(&self.upstream, &caller, request).await?;
        response.keys = self.namespace.strip_all(response.keys);
        Ok(response)
    }
}

/// Serves Lease.LeaseRevoke in a namespace. It refuses if the caller may not list the keys of the lease.
/// A key that is attached between the check and the revocation is not noticed.
#[derive(Debug, Clone)]
pub(crate) struct Revoke {
    pub(crate) upstream: Upstream,
    pub(crate) namespace: Namespace,
}

impl Revoke {
    pub(crate) async fn serve(
        self,
        caller: Caller,
        request: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse, Status> {
        let listing = LeaseTimeToLiveRequest { id: request.id, keys: true };
        match time_to_live(&self.upstream, &caller, listing).await {
            Ok(lease) if lease.keys.iter().all(|key| self.namespace.contains(key)) => {}
            Ok(_) => {
                let text = "grpc-proxy: the lease has keys outside the namespace";
                return Err(Status::permission_denied(text));
            }
            Err(status) if status.code() == Code::PermissionDenied => {
                let text = "grpc-proxy: revoking a lease in a namespace needs read permission for its keys";
                return Err(Status::permission_denied(text));
            }
            Err(status) => return Err(status),
        }
        let invoke = |transport, request| async move {
            LeaseClient::new(transport).lease_revoke(request).await
        };
        self.upstream.call(&caller, Policy::NonRepeatable, request, invoke).await
    }
}

async fn time_to_live(
    upstream: &Upstream,
    caller: &Caller,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    call!(upstream, caller, Policy::Repeatable, LeaseClient::lease_time_to_live, request).await
}
