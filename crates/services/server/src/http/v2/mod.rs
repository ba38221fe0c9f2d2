//! etcd's older API, version 2 (`--enable-v2`), for members that emulate etcd 3.5.
//!
//! | Path | |
//! | --- | --- |
//! | `/v2/keys` | `keys`: reads, writes and watches of keys (`watch`) |
//! | `/v2/members`, `/v2/machines` | `members` |
//! | `/v2/stats` | `stats` |
//! | `/v2/auth` | `users`: users, roles, and whether passwords are asked for; `auth` checks permissions, `records` stores them |
//!
//! With `--experimental-enable-v2v3`, the keys are in the v3 store (`over_v3`), and so are users and roles.
//!
//! Writes and reads with `quorum=true` go through the log like requests of the v3 API. Other reads see this member's state.
//!
//! Missing: latencies and rates of the connections between members in `/v2/stats`, which are left out or 0.
//!
//! Upstream: `server/etcdserver/api/v2http`, `api/v2auth` (3.5.36).

mod auth;
mod body;
mod form;
mod keys;
mod members;
mod over_v3;
mod records;
mod stats;
mod users;
mod watch;

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use backend::schema::to_go_json;
use bytes::Bytes;
use proto::etcdserverpb::Request as V2Request;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use serde::Serialize;
use v2store::{Code, Error, Event};

use super::audit::Audited;
use super::{error, not_found};
use crate::grpc;
use crate::observe::audit::Class;
use crate::state::v2::users::UsersError;
use crate::state::v2::{V2State, now};
use crate::state::{Proposal, Server};
use body::BodyError;
pub(super) use over_v3::OverV3;

const INDEX: HeaderName = HeaderName::from_static("x-etcd-index");
const RAFT_INDEX: HeaderName = HeaderName::from_static("x-raft-index");
const RAFT_TERM: HeaderName = HeaderName::from_static("x-raft-term");

/// A refused request.
#[derive(Debug)]
enum Failure {
    /// By the store. The body has etcd's number.
    Store(Error),
    /// By this member or the cluster: the request was not applied, or not in time.
    Raft(String),
    /// By a handler, with a status and a message.
    Message(StatusCode, String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

impl From<UsersError> for Failure {
    fn from(error: UsersError) -> Self {
        Self::Raft(match error {
            UsersError::Refused(refusal) => grpc::text_of(&refusal),
            UsersError::Read(_) | UsersError::Contended => error.to_string(),
        })
    }
}

impl Failure {
    fn into_response(self) -> Response {
        let (status, message) = match self {
            Self::Store(error) => return store_error(&error),
            Self::Raft(why) => {
                tracing::warn!(internal_server_error = why, "v2 response error");
                (StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error".to_owned())
            }
            Self::Message(status, message) => (status, message),
        };
        #[derive(Serialize)]
        struct Message {
            message: String,
        }
        json(status, to_go_json(&Message { message }))
    }
}

/// The parts of a member that the handlers use.
#[derive(Debug, Clone, Copy)]
struct Api<'a> {
    server: &'a Arc<Server>,
    v2: &'a Arc<V2State>,
    /// Serves the keys, if they are in the v3 store.
    over_v3: Option<&'a OverV3>,
    /// The audit record of the request, which also keeps its verified user.
    audited: &'a Audited<'a>,
}

/// Answers a request whose path begins with `/v2/`.
pub(super) async fn answer(
    server: &Arc<Server>,
    v2: &Arc<V2State>,
    over_v3: Option<&OverV3>,
    path: &str,
    request: Request,
    refusal: Option<&str>,
) -> Response {
    let class = if keys::is_read(request.method()) { Class::Read } else { Class::Write };
    let key = path.strip_prefix("/v2/keys");
    let method = format!("{} {}", request.method(), if key.is_some() { "/v2/keys" } else { path });
    let audited = Audited::begin(&server.audit, class, method, request.extensions());
    if let Some(key) = key {
        audited.details().key_range(key.as_bytes(), b"");
    }
    let response = match refusal {
        Some(text) => {
            Failure::Message(StatusCode::SERVICE_UNAVAILABLE, text.to_owned()).into_response()
        }
        None => route(Api { server, v2, over_v3, audited: &audited }, path, request).await,
    };
    if let Some(index) = response.headers().get(INDEX).and_then(|index| index.to_str().ok()) {
        audited.details().plain("v2_index", index);
    }
    audited.end(response)
}

async fn route(api: Api<'_>, path: &str, request: Request) -> Response {
    let under = |prefix: &str| {
        path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    if let Some(key) = under("/v2/keys") {
        keys::answer(api, key, request).await
    } else if let Some(rest) = under("/v2/members") {
        members::answer(api, rest, request).await
    } else if path == "/v2/machines" {
        members::machines(api, request.method())
    } else if let Some(name) = under("/v2/stats") {
        stats::answer(api, name, request.method())
    } else if let Some(rest) = under("/v2/auth") {
        users::answer(api, rest, request).await
    } else {
        not_found()
    }
}

impl Api<'_> {
    /// Executes a request: reads here, everything else through the log.
    async fn execute(self, request: V2Request) -> Result<Arc<Event>, Failure> {
        if matches!(request.method.as_str(), "GET" | "HEAD") {
            return Ok(Arc::new(self.v2.get(&request.path, request.recursive)?));
        }
        let proposal = Proposal::of_v2_client(Op::V2(Box::new(request)));
        let proposed = self.server.raft.propose(proposal).await;
        let answer = proposed.map_err(|refusal| Failure::Raft(grpc::text_of(&refusal)))?;
        let machine::Response::V2(outcome) = answer.response else {
            return Err(Failure::Raft("received response with no Event/Watcher".to_owned()));
        };
        outcome?.ok_or_else(|| Failure::Raft("received response with no Event/Watcher".to_owned()))
    }

    /// Reads the body of a request. Keep the result while values that were parsed from it are in use.
    async fn read_body(self, request: Request) -> Result<Bytes, BodyError> {
        body::read(request.into_body(), &self.server.memory.requests).await
    }

    fn with_cluster_id(self, response: Response) -> Response {
        (peer::cluster_header(self.server.local.cluster_id), response).into_response()
    }

    /// Adds the index of the store, and the index and the term of raft.
    fn with_indexes(self, mut response: Response, store_index: u64) -> Response {
        let raft = &self.server.raft.status;
        response.headers_mut().extend([
            (INDEX, store_index.into()),
            (RAFT_INDEX, raft.commit().0.into()),
            (RAFT_TERM, HeaderValue::from(raft.term().0)),
        ]);
        response
    }
}

fn json(status: StatusCode, body: String) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// Creates a response with a line of JSON.
fn json_line(status: StatusCode, value: &impl Serialize) -> Response {
    json(status, to_go_json(value) + "\n")
}

fn store_error(error: &Error) -> Response {
    let status = StatusCode::from_u16(error.code.http_status());
    let mut response = json_line(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), error);
    response.headers_mut().insert(INDEX, error.index.into());
    response
}

/// Refuses methods other than these, which are separated by commas.
fn refuse_method(method: &Method, allowed: &'static str) -> Option<Response> {
    if allowed.split(',').any(|name| name == method.as_str()) {
        return None;
    }
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    Some(response)
}

#[cfg(test)]
mod tests;
