//! `/v2/members` and `/v2/machines`: the members of the cluster and their URLs.

use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use ids::MemberId;
use proto::etcdserverpb;
use serde::{Deserialize, Serialize};

use super::auth::{Requester, check_root_to_write};
use super::keys::header_text;
use super::{Api, Failure, error, json_line, refuse_method};
use crate::config::Url;
use crate::grpc;
use crate::ops::membership::{self, MembershipError, PeerUrls};

/// A member in etcd's form.
#[derive(Debug, Serialize)]
struct Member {
    id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

impl From<etcdserverpb::Member> for Member {
    fn from(member: etcdserverpb::Member) -> Self {
        let etcdserverpb::Member { id, name, peer_urls, client_urls, .. } = member;
        Self { id: MemberId(id).to_string(), name, peer_urls, client_urls }
    }
}

/// Answers a request for the client URLs of all members.
pub(super) fn machines(api: Api<'_>, method: &Method) -> Response {
    if let Some(refused) = refuse_method(method, "GET,HEAD") {
        return refused;
    }
    let known = api.server.cluster.get();
    let urls = known.membership.members().flat_map(|member| &member.client_urls);
    let mut urls: Vec<&str> = urls.map(String::as_str).collect();
    urls.sort_unstable();
    urls.join(", ").into_response()
}

/// Answers a request. `rest` is the path after `/v2/members`.
pub(super) async fn answer(api: Api<'_>, rest: &str, request: Request) -> Response {
    if let Some(refused) = refuse_method(request.method(), "GET,POST,DELETE,PUT") {
        return refused;
    }
    if let Err(failure) = check_root_to_write(api, &Requester::of(&request)).await {
        return failure.into_response();
    }
    let name = rest.strip_prefix('/').unwrap_or(rest);
    let is_about_one = matches!(*request.method(), Method::PUT | Method::DELETE);
    let answered = if is_about_one && name.is_empty() {
        Ok(error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"))
    } else {
        match *request.method() {
            Method::GET => list(api, name),
            Method::POST => add(api, request).await,
            _ => update_or_remove(api, name, request).await,
        }
    };
    api.with_cluster_id(answered.unwrap_or_else(Failure::into_response))
}

fn list(api: Api<'_>, name: &str) -> Result<Response, Failure> {
    #[derive(Serialize)]
    struct Members {
        members: Vec<Member>,
    }
    let members = membership::list(api.server);
    match name {
        "" => {
            let members = members.into_iter().map(Member::from).collect();
            Ok(json_line(StatusCode::OK, &Members { members }))
        }
        "leader" => {
            let id = api.server.raft.status.leader().0;
            let leader = members.into_iter().find(|member| member.id == id);
            let unknown =
                || Failure::Message(StatusCode::SERVICE_UNAVAILABLE, "During election".to_owned());
            Ok(json_line(StatusCode::OK, &Member::from(leader.ok_or_else(unknown)?)))
        }
        _ => Err(Failure::Message(StatusCode::NOT_FOUND, "Not found".to_owned())),
    }
}

/// Reads the peer URLs in a request.
async fn read_urls(api: Api<'_>, request: Request) -> Result<Vec<String>, Failure> {
    #[derive(Deserialize)]
    struct Urls {
        #[serde(rename = "peerURLs", default)]
        peer_urls: Option<Vec<String>>,
    }
    let wrong = |why: String| Failure::Message(StatusCode::BAD_REQUEST, why);
    let kind = header_text(request.headers(), header::CONTENT_TYPE);
    let kind = kind.split(';').next().unwrap_or_default().trim().to_lowercase();
    if kind != "application/json" {
        let why = format!("Bad Content-Type {kind}, accept application/json");
        return Err(Failure::Message(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
    }
    let body = api.read_body(request).await.map_err(|error| error.into_failure(wrong))?;
    let urls: Urls = serde_json::from_slice(&body).map_err(|error| wrong(error.to_string()))?;
    let urls = urls.peer_urls.unwrap_or_default();
    if urls.is_empty() {
        return Err(wrong("no valid URLs given".to_owned()));
    }
    let parse = |text: &String| Url::parse(text).map(|url| url.to_string());
    urls.iter().map(parse).collect::<Result<_, _>>().map_err(|error| wrong(error.to_string()))
}

async fn add(api: Api<'_>, request: Request) -> Result<Response, Failure> {
    let peer_urls = read_urls(api, request).await?;
    check_may_change(api)?;
    let failed = |error| failure(api, error, 0);
    let peer_urls = PeerUrls::parse(&peer_urls).map_err(failed)?;
    let (member, _) = membership::add(api.server, peer_urls, false).await.map_err(failed)?;
    Ok(json_line(StatusCode::CREATED, &Member::from(member.unwrap_or_default())))
}

async fn update_or_remove(api: Api<'_>, name: &str, request: Request) -> Result<Response, Failure> {
    let id = u64::from_str_radix(name, 16).map_err(|_| no_such_member(name))?;
    let changed = if request.method() == Method::PUT {
        let peer_urls = read_urls(api, request).await?;
        check_may_change(api)?;
        membership::update(api.server, id, &peer_urls).await
    } else {
        check_may_change(api)?;
        membership::remove(api.server, id).await
    };
    changed.map_err(|error| failure(api, error, id))?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Refuses a change on a learner, and while authentication of the v3 API is on, as in etcd: a v2 request has no token.
fn check_may_change(api: Api<'_>) -> Result<(), Failure> {
    let refusal = if api.server.raft.status.is_learner() {
        rpc::errors::Error::NotSupportedForLearner
    } else if api.server.access.is_enabled() {
        rpc::errors::Error::UserEmpty
    } else {
        return Ok(());
    };
    Err(Failure::Raft(refusal.to_string()))
}

fn no_such_member(id: &str) -> Failure {
    Failure::Message(StatusCode::NOT_FOUND, format!("No such member: {id}"))
}

/// Converts the error of a change of the member `id`.
fn failure(api: Api<'_>, error: MembershipError, id: u64) -> Failure {
    if let MembershipError::Refused(refusal) = &error {
        Failure::Raft(grpc::text_of(refusal))
    } else if error == MembershipError::PeerUrlExists {
        Failure::Message(StatusCode::CONFLICT, "membership: peerURL exists".to_owned())
    } else if error != MembershipError::NotFound {
        Failure::Raft(error.to_string())
    } else if api.server.cluster.get().membership.is_removed(id) {
        Failure::Message(StatusCode::GONE, format!("Member permanently removed: {}", MemberId(id)))
    } else {
        no_such_member(&MemberId(id).to_string())
    }
}
