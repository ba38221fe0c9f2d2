//! The Lease service: grant, revoke, keep-alive, time to live, list.
//!
//! A call that renews a lease or shows its keys needs permissions for those keys. The member that received the call checks them, even
//! if it forwards the call to the leader.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use lease::LeaseId;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use rpc::errors::Error;
use tokio_stream::StreamExt as _;
use tonic::body::Body;
use tonic::{Status, Streaming};

use super::call::Call;
use super::pipelined::Pipelined;
use super::stream_end::{self, Guard};
use super::{grpc_go_errors, hand_back, status};
use crate::access::{Credentials, Identity};
use crate::observe::traces;
use crate::ops::leases;
use crate::state::Server;
use crate::state::leases::RenewalLane;

pub(super) async fn lease_grant(
    call: &Call,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    Ok(leases::grant(call.server(), call.credentials().clone(), request).await?)
}

pub(super) async fn lease_revoke(
    call: &Call,
    request: LeaseRevokeRequest,
) -> Result<leases::Revoked, Status> {
    let id = LeaseId(request.id);
    Ok(leases::revoke(call.server(), call.credentials().clone(), id).await?)
}

pub(super) fn lease_keep_alive(call: &Call, requests: Streaming<LeaseKeepAliveRequest>) -> Body {
    let (server, credentials) = (Arc::clone(call.server()), call.lasting_credentials());
    let lane = Arc::new(RenewalLane::default());
    let moves_on = hand_back::client_moves_on(call);
    let renewals = requests.map(move |request| {
        let (server, credentials) = (Arc::clone(&server), credentials.clone());
        let lane = Arc::clone(&lane);
        async move {
            let id = LeaseId(request.map_err(grpc_go_errors::translate)?.id);
            tokio::select! {
                biased;
                response = keep_alive(&server, &credentials, id, &lane) => response,
                end = stream_end::renewal_is_overdue(&server, moves_on) => Err(end),
                end = stream_end::lease_is_at_risk(&server, id), if moves_on => Err(end),
            }
        }
    });
    let responses = Pipelined::new(renewals, Arc::clone(&call.server().leases.pipelined));
    let server = Arc::clone(call.server());
    let responses =
        Guard::new(async move { stream_end::quarantined(&server).await }).over(responses);
    call.stream_while_led(responses, Error::NoLeader.into())
}

pub(super) async fn lease_time_to_live(
    call: &Call,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let header = Some(call.server().header(0));
    let not_found = LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..Default::default() };
    let response = leases::time_to_live(call.server(), request).await?.unwrap_or(not_found);
    // Only the keys of the lease need read permission. The rest of the response does not.
    if request.keys {
        let allowed = check_listed_keys(call.server(), call.credentials(), &response).await;
        allowed.map_err(status::of_auth)?;
    }
    Ok(LeaseTimeToLiveResponse { header, ..response })
}

pub(super) async fn lease_leases(
    call: &Call,
    _: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, Status> {
    let ids = leases::list(call.server());
    check_list(call.server(), call.credentials(), &ids).await.map_err(status::of_auth)?;
    let leases = ids.into_iter().map(|id| LeaseStatus { id: id.0 }).collect();
    Ok(LeaseLeasesResponse { header: Some(call.server().header(0)), leases })
}

/// Handles one request of a keep-alive stream. A lease that does not exist has a TTL of 0.
async fn keep_alive(
    server: &Server,
    credentials: &Credentials,
    id: LeaseId,
    lane: &RenewalLane,
) -> Result<LeaseKeepAliveResponse, Status> {
    let _span = traces::lease_renew(credentials.span.as_ref(), id.0);
    check_renewal(server, credentials, id).await.map_err(status::of_auth)?;
    // Taken before the renewal, so that its revision is never ahead of what the renewal saw.
    let header = Some(server.header(0));
    let ttl = leases::renew(server, id, lane).await?.unwrap_or(0);
    Ok(LeaseKeepAliveResponse { header, id: id.0, ttl })
}

/// Checks that the user may now write all keys of the lease, since a renewal keeps them.
async fn check_renewal(
    server: &Server,
    credentials: &Credentials,
    id: LeaseId,
) -> Result<(), auth::Error> {
    if !server.access.is_enabled() {
        return Ok(());
    }
    let identity = server.access.identify(credentials).await?.ok_or(auth::Error::UserEmpty)?;
    let rights = server.access.rights();
    rights.check_lease_writes(Identity::caller(Some(&identity)), id.0, &|id, from| {
        server.leases.first_key_from(id, from)
    })?;
    server.access.recheck(Some(rights.revision()))
}

/// Checks that the user may read all keys of these leases.
async fn check_list(
    server: &Server,
    credentials: &Credentials,
    ids: &[LeaseId],
) -> Result<(), auth::Error> {
    if !server.access.is_enabled() {
        return Ok(());
    }
    let identity = server.access.identify(credentials).await?.ok_or(auth::Error::UserEmpty)?;
    let (rights, caller) = (server.access.rights(), Identity::caller(Some(&identity)));
    for id in ids {
        rights
            .check_lease_reads(caller, id.0, &|id, from| server.leases.first_key_from(id, from))?;
    }
    server.access.recheck(Some(rights.revision()))
}

/// Checks that the user may read the keys in a response. This member's own lessor cannot tell: it may lag behind the leader's, and
/// keys may have been attached while the request waited.
async fn check_listed_keys(
    server: &Server,
    credentials: &Credentials,
    response: &LeaseTimeToLiveResponse,
) -> Result<(), auth::Error> {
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

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::internal_raft_request::Request as Op;
    use rpc::etcdserverpb::lease_client::LeaseClient;

    use super::*;
    use crate::member::unconnected;

    #[tokio::test]
    async fn lease_time_to_live_checks_keys_that_were_attached_while_it_waited() {
        let dir = tempfile::tempdir().unwrap();
        let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
        let readable = [(proto::authpb::permission::Type::Read, "a", "")];
        let [_, user] = unconnected::guard(&routes, &readable).await;
        let (server, mut client) = (unconnected::server(&member), LeaseClient::new(routes));
        let leases = &server.leases;
        let grant = Op::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 100 });
        server.raft.propose(grant.into()).await.unwrap();
        for (key, expected) in [("a", Ok(1)), ("secret", Err(tonic::Code::PermissionDenied))] {
            leases.lessor().demote();
            let request = unconnected::by(&user, LeaseTimeToLiveRequest { id: 7, keys: true });
            let attach = async {
                leases.lessor().attach(LeaseId(7), key.as_bytes()).unwrap();
                leases.lessor().promote(
                    server.raft.status.term().0,
                    std::time::Duration::ZERO,
                    leases.now(),
                );
            };
            let (found, ()) = tokio::join!(biased; client.lease_time_to_live(request), attach);
            let found = found.map(|found| found.get_ref().keys.len()).map_err(|error| error.code());
            assert_eq!(found, expected, "{key}");
        }
        member.stop().await;
    }
}
