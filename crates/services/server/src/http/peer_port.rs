//! Paths of the peer port outside `/raft`, for other members and for operators' scripts.
//!
//! Paths, codes and bodies are etcd's: see `server/etcdserver/api/etcdhttp/peer.go`, `lease/leasehttp` (3.5.30).
//!
//! With authentication on, only a promotion needs credentials, as in etcd. Members send none with their other requests: the member
//! that forwards a request about a lease has checked its client.

mod promotion;

use std::sync::Arc;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{FromRequest, Path, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use bytes::Bytes;
use peer::{CLUSTER_ID, MemberRow, renewals, requests};
use prost::Message as _;
use proto::etcdserverpb::{LeaseKeepAliveResponse, LeaseTimeToLiveResponse, ResponseHeader};
use proto::leasepb::LeaseInternalResponse;
use serde_json::json;

use super::audit::Audited;
use super::errors::{error, method_not_allowed, not_found, unavailable};
use crate::config::{Config, Url};
use crate::grpc;
use crate::observe::audit::Class;
use crate::ops::facts;
use crate::ops::leases::{self, LeaseError, LeaseLookup};
use crate::ops::maintenance::{self, MaintenanceError};
use crate::pipeline::health::Needs;
use crate::state::Server;

/// Largest accepted request body. All requests here are small.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// As many as a leader remembers, so that it asks again before they are used up.
const COMPACTIONS_HASHED_AFTER_REQUEST: usize = 10;

const NOT_PRIMARY: &str = "not a primary lessor";

/// Whether the peer port also serves gRPC, as etcd 3.5 does unless it uses TLS there. If the client port serves only clients with
/// a certificate, so that it knows them all, the peer port serves none. Neither does a TCP peer port if clients are restricted to
/// Unix sockets.
pub(crate) fn serves_grpc(server: &Server, has_tls: bool) -> bool {
    let Config { client_tls, listen_client_urls, listen_peer_urls, .. } = &*server.config;
    let needs_certificate =
        client_tls.asks_for_certificates() && listen_client_urls.iter().all(Url::is_secure);
    let is_unix = |url: &Url| url.socket_path().is_some();
    let is_local_only =
        listen_client_urls.iter().all(is_unix) && !listen_peer_urls.iter().all(is_unix);
    server.local.version.serves_grpc_on_peer_port()
        && !has_tls
        && !needs_certificate
        && !is_local_only
}

/// A condition for serving a request.
#[derive(Debug, Clone, Copy)]
enum Condition {
    Get,
    Health(Needs),
}

/// Builds the router for these paths. The first condition that fails gives the error.
pub(crate) fn routes(server: &Arc<Server>) -> Router {
    use Condition::{Get, Health};
    // A new member that got an outdated list of members would exit.
    const CURRENT: Condition = Health(Needs::CurrentData);
    // A wrong hash would make the leader raise the CORRUPT alarm, which stops all writes. A request about a lease is repeated, and
    // reaches the next leader.
    const INTACT: Condition = Health(Needs::IntactData);
    let routes: [(_, &'static [Condition], _); 11] = [
        ("/version", &[CURRENT, Get], any(version)),
        ("/members", &[CURRENT, Get], any(members)),
        ("/members/promote/{id}", &[CURRENT], any(promote)),
        ("/members/promote/{id}/forwarded", &[CURRENT], any(promotion::is_forwarded)),
        ("/members/hashkv", &[CURRENT, Get, INTACT], any(hash_kv)),
        ("/leases", &[CURRENT, INTACT], any(keep_alive)),
        ("/leases/internal", &[CURRENT, INTACT], any(time_to_live)),
        (renewals::PATH, &[CURRENT, INTACT], any(keep_alive_batch)),
        ("/downgrade/enabled", &[CURRENT, Get], any(downgrade_enabled)),
        (automation::STATUS_PATH, &[Get], any(job_status)),
        (facts::PATH, &[Get], any(member_facts)),
    ];
    let mut router = Router::new().fallback(async || not_found());
    for (path, conditions, handler) in routes {
        let admission = from_fn_with_state((Arc::clone(server), conditions), admit);
        router = router.route(path, handler.layer(admission));
    }
    router.with_state(Arc::clone(server))
}

/// Runs a route's handler if the request meets its conditions.
async fn admit(
    State((server, conditions)): State<(Arc<Server>, &'static [Condition])>,
    request: Request,
    next: Next,
) -> Response {
    let refusal = conditions.iter().find_map(|condition| match *condition {
        Condition::Get => (request.method() != Method::GET).then(method_not_allowed),
        Condition::Health(needs) => server.health.refusal(needs).map(unavailable),
    });
    match refusal {
        Some(refusal) => refusal,
        None => next.run(request).await,
    }
}

async fn version(State(server): State<Arc<Server>>) -> Response {
    super::version::response(&server)
}

/// Only retcd has this path.
async fn job_status(State(server): State<Arc<Server>>) -> Response {
    json_response(&server, json!(server.status()).to_string())
}

/// Only retcd has this path.
async fn member_facts(State(server): State<Arc<Server>>) -> Response {
    json_response(&server, json!(facts::collect_for_peers(&server).await).to_string())
}

async fn promote(
    State(server): State<Arc<Server>>,
    Path(id): Path<String>,
    head: Parts,
) -> Response {
    let method = format!("{} /members/promote", head.method);
    let audited = Audited::begin(&server.audit, Class::Write, method, &head.extensions);
    if let Ok(id) = id.parse::<u64>() {
        audited.details().id("target_member", id);
    }
    let response = promotion::promote(&server, &head, &id).await;
    audited.end(with_cluster_id(&server, response))
}

async fn members(State(server): State<Arc<Server>>) -> Response {
    list(&server, server.cluster.get().membership.members().map(MemberRow::from).collect())
}

fn list(server: &Server, rows: Vec<MemberRow>) -> Response {
    json_response(server, format!("{}\n", json!(rows)))
}

fn json_response(server: &Server, body: String) -> Response {
    with_cluster_id(server, ([(header::CONTENT_TYPE, "application/json")], body))
}

fn with_cluster_id(server: &Server, response: impl IntoResponse) -> Response {
    (peer::cluster_header(server.local.cluster_id), response).into_response()
}

async fn hash_kv(State(server): State<Arc<Server>>, request: Request) -> Response {
    let agent = request.headers().get("user-agent");
    let is_from_etcd = agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Go-http-client/"));
    let given = request.headers().get(CLUSTER_ID).and_then(|id| id.to_str().ok());
    if given.is_some_and(|id| id != server.local.cluster_id.to_string()) {
        return error(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch");
    }
    let Ok(body) = to_bytes(request.into_body(), BODY_BYTES_MAX).await else {
        return error(StatusCode::BAD_REQUEST, "error reading body");
    };
    // etcd's corruption checks count a learner like a voter: if its data differed, they would stop the cluster, or keep a voter from
    // starting. They skip a member without a hash. retcd's scrubbing needs the hashes of learners.
    if is_from_etcd && !server.cluster.get().is_voter(server.local.member_id.0) {
        return error(
            StatusCode::SERVICE_UNAVAILABLE,
            "a retcd learner takes no part in corruption checks",
        );
    }
    let Some(revision) = requests::revision_to_hash(&body) else { return unreadable() };
    // After a compaction at 0, an etcd leader expects that compaction's hash for revision 0. The newest hash would raise a false alarm.
    if revision == 0 && server.storage.store.compact_revision() == 0 {
        return error(
            StatusCode::SERVICE_UNAVAILABLE,
            "revision 0 is ambiguous after a compaction there",
        );
    }
    // This is CompactHashCheck, which the leader may have on although this member has not. The other checks ask for the newest revision.
    let store = &server.storage.store;
    if revision == store.compact_revision() && revision < store.current_revision() {
        store.want_compaction_hashes(COMPACTIONS_HASHED_AFTER_REQUEST);
    }
    let hash = match maintenance::hash_kv(&server.storage, revision).await {
        // etcd would compare it, and raise a false alarm.
        Ok(hash) if is_from_etcd && !hash.hashed.is_comparable => {
            return error(StatusCode::SERVICE_UNAVAILABLE, "an empty store has no comparable hash");
        }
        Ok(hash) => hash,
        Err(MaintenanceError::Store(mvcc::Error::Request(refused))) => {
            let text = match refused {
                mvcc::RequestError::Compacted { .. } => {
                    "mvcc: required revision has been compacted"
                }
                mvcc::RequestError::FutureRevision { .. } => {
                    "mvcc: required revision is a future revision"
                }
                mvcc::RequestError::KeyNotFound
                | mvcc::RequestError::LeaseNotFound { .. }
                | mvcc::RequestError::Malformed(_) => "mvcc: the hash cannot be computed",
            };
            return with_cluster_id(&server, error(StatusCode::BAD_REQUEST, text));
        }
        Err(MaintenanceError::Task(_)) => {
            return error(StatusCode::INTERNAL_SERVER_ERROR, "stopped");
        }
        Err(failed) => return error(StatusCode::INTERNAL_SERVER_ERROR, &failed.to_string()),
    };
    let mut answer = json!({
        "header": { "revision": hash.current_revision },
        "hash": hash.hashed.hash,
    });
    if hash.hashed.compact_revision != 0 {
        answer["compact_revision"] = json!(hash.hashed.compact_revision);
    }
    if server.local.version.has_hash_revision() {
        answer["hash_revision"] = json!(hash.hashed.revision);
    }
    json_response(&server, answer.to_string())
}

/// The body of a POST request.
struct Posted(Bytes);

impl FromRequest<Arc<Server>> for Posted {
    type Rejection = Response;

    async fn from_request(request: Request, _: &Arc<Server>) -> Result<Self, Response> {
        if request.method() != Method::POST {
            return Err(error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"));
        }
        let body = to_bytes(request.into_body(), BODY_BYTES_MAX).await.map(Self);
        body.map_err(|_| error(StatusCode::PAYLOAD_TOO_LARGE, "http: request body too large"))
    }
}

fn unreadable() -> Response {
    error(StatusCode::BAD_REQUEST, "error unmarshalling request")
}

fn protobuf(body: Vec<u8>) -> Response {
    ([(header::CONTENT_TYPE, "application/protobuf")], body).into_response()
}

async fn keep_alive(State(server): State<Arc<Server>>, Posted(body): Posted) -> Response {
    let Some(id) = requests::lease_to_renew(body) else { return unreadable() };
    match leases::renew_as_leader(&server, lease::LeaseId(id)).await {
        Ok(LeaseLookup::Found(ttl)) => {
            protobuf(LeaseKeepAliveResponse { header: None, id, ttl }.encode_to_vec())
        }
        Ok(LeaseLookup::NotFound) => error(StatusCode::NOT_FOUND, "lease not found"),
        Ok(LeaseLookup::NotPrimary) => error(StatusCode::BAD_REQUEST, NOT_PRIMARY),
        Err(LeaseError::Refused(refusal)) => {
            error(StatusCode::BAD_REQUEST, &grpc::text_of(&refusal))
        }
        Err(failed) => error(StatusCode::BAD_REQUEST, &failed.to_string()),
    }
}

/// Only retcd has this path. A renewal that fails or has to wait long is left to a request of its own.
async fn keep_alive_batch(State(server): State<Arc<Server>>, Posted(body): Posted) -> Response {
    let Some(ids) = renewals::decode(&body) else { return unreadable() };
    renewals::encode(leases::renew_batch_as_leader(&server, ids).await).into_response()
}

async fn time_to_live(State(server): State<Arc<Server>>, Posted(body): Posted) -> Response {
    let Some(request) = requests::time_to_live_request(body) else { return unreadable() };
    // A committed entry may grant or revoke the lease. On a slow disk, the leader applies it up to two syncs later.
    match leases::catch_up(&server, lease::LeaseId(request.id)).await {
        Ok(true) => {}
        Ok(false) => return error(StatusCode::INTERNAL_SERVER_ERROR, NOT_PRIMARY),
        Err(_) => {
            let text = "waiting for node to catch up its applied index has timed out";
            return error(StatusCode::REQUEST_TIMEOUT, text);
        }
    }
    match leases::time_to_live_as_leader(&server, request) {
        LeaseLookup::Found(response) => {
            let response =
                LeaseTimeToLiveResponse { header: Some(ResponseHeader::default()), ..response };
            let response = LeaseInternalResponse { lease_time_to_live_response: Some(response) };
            protobuf(response.encode_to_vec())
        }
        LeaseLookup::NotFound => error(StatusCode::NOT_FOUND, "lease not found"),
        LeaseLookup::NotPrimary => error(StatusCode::INTERNAL_SERVER_ERROR, NOT_PRIMARY),
    }
}

async fn downgrade_enabled(State(server): State<Arc<Server>>) -> Response {
    let response = match server.raft.linearizable().await {
        Ok(()) => {
            let enabled = server.cluster.get().membership.downgrade().enabled;
            ([(header::CONTENT_TYPE, "text/plain")], enabled.to_string()).into_response()
        }
        Err(refusal) => error(StatusCode::INTERNAL_SERVER_ERROR, &grpc::text_of(&refusal)),
    };
    with_cluster_id(&server, response)
}

#[cfg(test)]
mod tests;
