//! Promotions of learners that other members forward to the leader.
//!
//! With authentication on, a promotion needs the token of a user with the root role in `Authorization`, as in etcd. A client may have
//! used a certificate instead, or a token that only the forwarding member knows. So before the leader refuses, it sends
//! `GET /members/promote/ID/forwarded` to the peer URLs of the other members. It allows the promotion if one of them confirms that it is
//! forwarding this promotion for an authorized client.
//!
//! Upstream: `server/etcdserver/api/etcdhttp/peer.go` (3.5.37). Differs: etcd refuses with 500 and without a reason.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use peer::{CallError, MemberRow};
use tonic::metadata::MetadataMap;

use super::{error, list, method_not_allowed};
use crate::access::Credentials;
use crate::grpc;
use crate::ops::membership::{self, MembershipError};
use crate::state::{Refusal, Server};

/// Timeout for a request to another member. It is well within the request timeout of the forwarding member, which is at least 5 s.
const ASK_TIMEOUT: Duration = Duration::from_millis(2500);
/// The body with which a member confirms that it is forwarding a promotion.
const FORWARDED: &str = "forwarded\n";

pub(super) async fn promote(server: &Server, head: &Parts, id: &str) -> Response {
    if head.method != Method::POST {
        let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("POST"));
        return response;
    }
    let Ok(id) = id.parse::<u64>() else {
        let text = format!("member {id} not found in cluster");
        return error(StatusCode::NOT_FOUND, &text);
    };
    // Even a leader may not have applied the last change of users and roles yet.
    if server.raft.status.is_leader()
        && let Err(refusal) = server.raft.linearizable().await
    {
        return refused(refusal.into());
    }
    if let Err(refusal) = authorize(server, id, &head.headers).await {
        tracing::warn!(member_id = %ids::MemberId(id), error = %refusal, "failed to promote a member");
        let status = match refusal == auth::Error::PermissionDenied {
            true => StatusCode::FORBIDDEN,
            false => StatusCode::UNAUTHORIZED,
        };
        return error(status, &grpc::text_of(&refusal.into()));
    }
    if !server.raft.status.is_leader() {
        return refused(MembershipError::NotLeader);
    }
    let promoted = membership::promote_as_leader(server, id);
    match tokio::time::timeout(server.config.request_timeout(), promoted).await {
        Ok(Ok(members)) => list(server, members.into_iter().map(MemberRow::from).collect()),
        Ok(Err(failed)) => refused(failed),
        Err(_) => error(StatusCode::REQUEST_TIMEOUT, "etcdserver: request timed out"),
    }
}

/// Converts a refused promotion to the response that the forwarding member expects.
fn refused(failed: MembershipError) -> Response {
    match failed {
        MembershipError::NotFound => error(StatusCode::NOT_FOUND, "membership: ID not found"),
        MembershipError::NotLearner => {
            error(StatusCode::PRECONDITION_FAILED, "membership: can only promote a learner member")
        }
        MembershipError::NotLeader
        | MembershipError::LearnerNotReady
        | MembershipError::PeerUrlExists => {
            error(StatusCode::PRECONDITION_FAILED, &failed.to_string())
        }
        MembershipError::Refused(refusal @ Refusal::Request(_)) => {
            error(StatusCode::PRECONDITION_FAILED, &grpc::text_of(&refusal))
        }
        MembershipError::Refused(refusal) => {
            error(StatusCode::INTERNAL_SERVER_ERROR, &grpc::text_of(&refusal))
        }
        MembershipError::NotEnoughStarted
        | MembershipError::Unhealthy
        | MembershipError::InvalidUrls
        | MembershipError::ApplyTimeout(_)
        | MembershipError::Forward(_)
        | MembershipError::FromLeader(_) => {
            error(StatusCode::INTERNAL_SERVER_ERROR, &failed.to_string())
        }
    }
}

/// Checks that the promotion comes from a user with the root role, if authentication is on.
async fn authorize(server: &Server, id: u64, headers: &HeaderMap) -> Result<(), auth::Error> {
    // The name in a peer certificate is not a user.
    let metadata = MetadataMap::from_headers(headers.clone());
    let credentials = Credentials::of(&metadata, &Extensions::new());
    let Err(refusal) = server.access.require_admin(&credentials).await else { return Ok(()) };
    // This member may have become the leader while it was forwarding the promotion.
    if server.forwarded_promotions.contains(id) {
        return Ok(());
    }
    let known = server.cluster.get();
    let mut responses = FuturesUnordered::new();
    let own = server.local.member_id.0;
    for member in known.membership.members().filter(|member| member.id != own) {
        for url in &member.peer_urls {
            responses.push(confirms_forwarding(server, url, id));
        }
    }
    while let Some(response) = responses.next().await {
        match response {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "failed to ask a member about a promotion"),
        }
    }
    Err(refusal)
}

/// Asks the member at this URL. The status alone is not enough: a reverse proxy may respond for a member that is down.
async fn confirms_forwarding(server: &Server, url: &str, id: u64) -> Result<bool, CallError> {
    let path = format!("/members/promote/{id}/forwarded");
    let response = server.peers.client().get(url, &path, ASK_TIMEOUT).await?;
    Ok(response.status == StatusCode::OK && response.body == FORWARDED)
}

/// Tells the leader whether this member is forwarding the promotion of a learner. Never responds with 404, which a leader of 0.5 takes for a yes.
pub(super) async fn is_forwarded(
    State(server): State<Arc<Server>>,
    method: Method,
    Path(id): Path<String>,
) -> Response {
    if method != Method::GET {
        return method_not_allowed();
    }
    if id.parse().is_ok_and(|id| server.forwarded_promotions.contains(id)) {
        FORWARDED.into_response()
    } else {
        error(StatusCode::FORBIDDEN, "this member is not forwarding that promotion")
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::body::{Body, to_bytes};
    use proto::etcdserverpb::MemberAddRequest;
    use raft::{NodeId, Role};
    use rpc::etcdserverpb::cluster_client::ClusterClient;
    use tokio::net::TcpListener;
    use tokio::sync::{mpsc, watch};
    use tower_service::Service as _;

    use super::*;
    use crate::config::Url;
    use crate::member::{Member, unconnected};

    /// Serves the peer port of a mock member until the returned sender is dropped. Returns its URL too.
    async fn mock(routes: Router) -> (String, watch::Sender<bool>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (stop, stopping) = watch::channel(false);
        tokio::spawn(peer::serve(peer::Timeouts::DEFAULT, listener, None, routes, None, stopping));
        (url, stop)
    }

    /// Returns a value of `--auth-token` whose key is in this directory.
    fn jwt(dir: &tempfile::TempDir) -> String {
        let key = dir.path().join("key");
        std::fs::write(&key, "a secret").unwrap();
        format!("jwt,sign-method=HS256,priv-key={}", key.display())
    }

    async fn send(member: &Member, method: &str, path: &str, token: &str) -> (u16, String) {
        let mut request = http::Request::builder().method(method).uri(path);
        if !token.is_empty() {
            request = request.header(header::AUTHORIZATION, token);
        }
        let request = request.body(Body::empty()).unwrap();
        let (head, body) =
            unconnected::peer_routes(member).call(request).await.unwrap().into_parts();
        let body = to_bytes(body, 1024).await.unwrap();
        (head.status.as_u16(), String::from_utf8_lossy(&body).trim().to_owned())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn peer_port_promotion_needs_a_root_token_or_a_forwarding_member() {
        let dir = tempfile::tempdir().unwrap();
        for (name, auth_token) in [("simple", "simple".to_owned()), ("jwt", jwt(&dir))] {
            let (other_response, response) = watch::channel((403, ""));
            let respond = move || {
                let (status, body) = *response.borrow();
                std::future::ready((StatusCode::from_u16(status).unwrap(), body))
            };
            let (url, _stop) = mock(Router::new().fallback(respond)).await;
            let mut config = unconnected::config(&dir.path().join(name));
            config.auth_token = auth_token;
            let (member, routes) = unconnected::start(config).await;
            let add = MemberAddRequest { peer_urls: vec![url], is_learner: true };
            ClusterClient::new(routes.clone()).member_add(add).await.unwrap();
            // There is no member 7, which only an authorized caller learns.
            let allowed = (404, "membership: ID not found");
            let promote =
                async |token: &str| send(&member, "POST", "/members/promote/7", token).await;
            assert_eq!(promote("").await.1, allowed.1, "authentication is off");
            let [root, user] = unconnected::guard(&routes, &[]).await;
            let no_token = (401, "etcdserver: user name is empty");
            let invalid = (401, "etcdserver: invalid auth token");
            let idle = (403, "");
            for (token, other, expected) in [
                (root.as_str(), idle, allowed),
                (user.as_str(), idle, (403, "etcdserver: permission denied")),
                ("wrong", idle, invalid),
                ("", idle, no_token),
                // The other member is etcd.
                ("", (405, ""), no_token),
                // It forwards the promotion for a client with a certificate, or with a token that only it knows.
                ("", (200, FORWARDED), allowed),
                ("wrong", (200, FORWARDED), allowed),
                // Another server responds at its URL.
                ("", (200, "hello"), no_token),
                // A proxy passes on `/version`, but not this path.
                ("", (404, r#"{"etcdserver":"3.5.36"}"#), no_token),
            ] {
                other_response.send_replace(other);
                let (status, text) = promote(token).await;
                assert_eq!((status, text.as_str()), expected, "{name} {token:?} {other:?}");
            }
            member.stop().await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn forwarded_promotion_has_the_token_and_is_confirmed_only_while_it_waits() {
        // The leader responds when the test sends it a status.
        let (arrivals, mut arrived) = mpsc::unbounded_channel();
        let respond = move |headers: HeaderMap| {
            let (reply, status) = tokio::sync::oneshot::channel::<(StatusCode, &'static str)>();
            arrivals.send((headers, reply)).unwrap();
            async { status.await.unwrap() }
        };
        let routes = Router::new().route("/members/promote/7", axum::routing::post(respond));
        let (url, _stop) = mock(routes).await;
        let dir = tempfile::tempdir().unwrap();
        // The follower has no quorum, so its users and the token come from another cluster.
        let mut config = unconnected::config(&dir.path().join("source"));
        config.auth_token = jwt(&dir);
        let (source, routes) = unconnected::start(config).await;
        let [root, _] = unconnected::guard(&routes, &[]).await;
        let rights = unconnected::server(&source).access.rights();
        source.stop().await;
        let mut config = unconnected::config(&dir.path().join("follower"));
        config.auth_token = jwt(&dir);
        config.election = Duration::from_secs(3600);
        config.initial_cluster.push(("leader".to_owned(), vec![Url::parse(&url).unwrap()]));
        let (member, _) = unconnected::start_without_leader(config);
        let server = unconnected::server(&member);
        let mut changes = server.cluster.changes();
        let known = changes.wait_for(|known| known.membership.members().len() == 2).await;
        let ids: Vec<u64> = known.unwrap().membership.members().map(|found| found.id).collect();
        let leader = NodeId(ids.into_iter().find(|id| *id != server.local.member_id.0).unwrap());
        server.access.set_rights(&rights);
        let confirms = async |id: u64| {
            send(&member, "GET", &format!("/members/promote/{id}/forwarded"), "").await.0
        };
        // Repeated, because the node loop has a status of its own.
        let elect = async {
            loop {
                let role = Role::Follower;
                server.raft.status.update(&raft_driver::Status {
                    leader,
                    role,
                    ..Default::default()
                });
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let check = async {
            let (headers, reply) = arrived.recv().await.unwrap();
            assert_eq!(headers[header::AUTHORIZATION], root.as_str());
            assert_eq!((confirms(7).await, confirms(8).await), (200, 403));
            assert_eq!(authorize(server, 7, &HeaderMap::new()).await, Ok(()));
            reply.send((StatusCode::UNAUTHORIZED, "etcdserver: invalid auth token\n")).unwrap();
        };
        let promote = membership::promote(server, 7, Some(&root));
        let both = async { tokio::join!(promote, check).0 };
        let promoted = tokio::select! {
            promoted = tokio::time::timeout(Duration::from_secs(60), both) => promoted.unwrap(),
            () = elect => unreachable!("this is repeated for ever"),
        };
        assert_eq!(tonic::Status::from(promoted.unwrap_err()).code(), tonic::Code::Unauthenticated);
        assert_eq!(confirms(7).await, 403);
        member.stop().await;
    }
}
