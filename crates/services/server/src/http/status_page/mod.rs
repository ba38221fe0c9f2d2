//! The read-only status page (`--enable-status-page`): three embedded files, and the JSON document that they poll.
//!
//! With authentication on, all four need the root role. The member asks its peers for their facts on their peer ports, so the page needs no
//! quorum. The document has keys and user names but no values, and the script inserts them only as text.

use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use diagnosis::{Check, Cluster, Diagnosis, Member, by_cause, diagnose};
use serde_json::json;
use tokio::task::JoinSet;
use tonic::metadata::MetadataMap;

use super::audit::Audited;
use super::{error, method_not_allowed, not_found};
use crate::access::{Credentials, basic_login};
use crate::driver::watching::Watching;
use crate::observe::audit::Class;
use crate::ops::{facts, usage};
use crate::state::Server;
use crate::state::inspection::Grouping;

/// The path of the page.
pub(super) const PATH: &str = "/retcd/ui/";

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
const PREFIX_DEPTH: usize = 2;
const TABLE_ROWS: usize = 8;

/// Responds to a request for a file below [`PATH`].
pub(super) async fn answer(
    server: &Arc<Server>,
    watching: &Arc<Watching>,
    name: &str,
    head: &Parts,
    refusal: Option<&str>,
) -> Response {
    if head.method != Method::GET {
        return method_not_allowed();
    }
    let mut response = if let Some(refusal) = refusal {
        error(StatusCode::SERVICE_UNAVAILABLE, refusal)
    } else if let Some(refusal) = authorize(server, head).await {
        refusal
    } else {
        file(server, watching, name).await
    };
    response.headers_mut().extend([
        (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    ]);
    response
}

/// Returns the refusal for a caller that is not root.
async fn authorize(server: &Server, head: &Parts) -> Option<Response> {
    let credentials =
        Credentials::of(&MetadataMap::from_headers(head.headers.clone()), &head.extensions);
    let refused = server.access.require_operator(&head.headers, &credentials).await.err()?;
    let mut response =
        error(StatusCode::UNAUTHORIZED, "the status page needs a user with the root role");
    response.headers_mut().insert(
        header::WWW_AUTHENTICATE,
        HeaderValue::from_static("Basic realm=\"retcd\", charset=\"UTF-8\""),
    );
    // A browser always asks without credentials first.
    if refused == auth::Error::UserEmpty {
        return Some(response);
    }
    let audited =
        Audited::begin(&server.audit, Class::Routine, format!("GET {PATH}"), &head.extensions);
    if let Some(user) = credentials.user() {
        audited.user.get_or_init(|| user.to_owned());
    }
    if let Some((user, _)) = basic_login(&head.headers) {
        audited.details().text("target_user", user);
    }
    Some(audited.end(response))
}

async fn file(server: &Arc<Server>, watching: &Arc<Watching>, name: &str) -> Response {
    let (kind, content) = match name {
        "" => ("text/html; charset=utf-8", include_str!("index.html").to_owned()),
        "app.js" => ("text/javascript; charset=utf-8", include_str!("app.js").to_owned()),
        "style.css" => ("text/css; charset=utf-8", include_str!("style.css").to_owned()),
        "status.json" => match status(server, watching).await {
            Ok(status) => ("application/json", status.to_string()),
            Err(failure) => return error(StatusCode::INTERNAL_SERVER_ERROR, &failure.to_string()),
        },
        _ => return not_found(),
    };
    ([(header::CONTENT_TYPE, kind)], content).into_response()
}

async fn status(
    server: &Arc<Server>,
    watching: &Arc<Watching>,
) -> Result<serde_json::Value, tokio::task::JoinError> {
    let grouping = Grouping { prefix: Vec::new(), depth: PREFIX_DEPTH };
    let usage = usage::collect(server, watching, grouping, usage::Scan::Recent, TABLE_ROWS).await?;
    let cluster = cluster(server).await;
    let Diagnosis { findings, unchecked, notes } = diagnose_from_here(&cluster);
    Ok(json!({
        "id": server.local.member_id.to_string(),
        "diagnosis": { "findings": by_cause(findings), "unchecked": unchecked, "notes": notes },
        "members": cluster.members,
        "usage": usage,
        "history": server.history.points(&facts::sample(server)),
    }))
}

/// From one member, a broken link looks like a lost member or a lost quorum. So the page advises no replacement and no recovery.
fn diagnose_from_here(cluster: &Cluster) -> Diagnosis {
    let mut diagnosis = diagnose(cluster);
    for finding in &mut diagnosis.findings {
        if [Check::MemberDown, Check::NoQuorum].contains(&finding.check) {
            "This page has only this member's view, in which a broken link looks the same. Ask all members"
                .clone_into(&mut finding.advice);
            "etcdctl doctor".clone_into(&mut finding.command);
        }
    }
    diagnosis
}

async fn cluster(server: &Arc<Server>) -> Cluster {
    let committed_before = server.history.committed_before(std::time::Instant::now());
    let mut requests = JoinSet::new();
    for member in server.cluster.get().membership.members() {
        let (server, member) = (Arc::clone(server), member.clone());
        requests.spawn(async move {
            let found = facts::peers::facts(&server, &member).await;
            let (info, error) = (facts::member_info(&member), found.as_ref().err().cloned());
            Member { info, error, facts: found.ok(), ..Member::default() }
        });
    }
    let mut members = requests.join_all().await;
    members.sort_by(|a, b| a.label().cmp(b.label()));
    Cluster { members, committed_before, ..Cluster::default() }
}
