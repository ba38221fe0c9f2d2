//! Health of this member: `/health`, and `/livez` and `/readyz` with their checks.
//!
//! ```text
//! /health                    alarms, a leader, a read                  for older load balancers
//! /livez                     serializable_read                         restart it if this fails
//! /readyz                    data_corruption, serializable_read,       send it no requests if this fails
//!                            linearizable_read, non_learner, disk,
//!                            peers
//! /livez/NAME, /readyz/NAME  one check
//! ```
//!
//! Upstream: server/etcdserver/api/etcdhttp/health.go (3.5.30). Differs: the lines of `?verbose` have an order. etcd has
//! no checks `disk` and `peers` ([`address_wait`]); `/readyz?verbose` lists them only when they fail. A quarantined member fails
//! `/health` and `data_corruption`. It passes `serializable_read` without reading: a restart would not repair it.

use std::time::Instant;

use address::percent;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use proto::etcdserverpb::{AlarmType, RangeRequest};
use serde_json::json;

use super::{error, method_not_allowed, not_found};
use crate::grpc;
use crate::ops::alarms;
use crate::pipeline::address_wait;
use crate::pipeline::health::QUARANTINED;
use crate::state::Server;

/// A condition for this member to be healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    Disk,
    Peers,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
            Self::Disk => "disk",
            Self::Peers => "peers",
        }
    }

    /// Runs the check. The error says what is wrong.
    async fn run(self, server: &Server) -> Result<(), String> {
        match self {
            Self::DataCorruption if server.health.quarantined.is_set() => {
                Err(QUARANTINED.to_owned())
            }
            Self::SerializableRead if server.health.quarantined.is_set() => Ok(()),
            Self::DataCorruption if server.cluster.get().alarms.stands(AlarmType::Corrupt) => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            Self::NonLearner if server.raft.status.is_learner() => {
                Err("not supported for learner".to_owned())
            }
            Self::DataCorruption | Self::NonLearner => Ok(()),
            Self::Disk => match server.health.stalled() {
                Some(stage) => Err(format!("{} is stalled", stage.name())),
                None => Ok(()),
            },
            Self::Peers => peers_have_connected(server),
            Self::SerializableRead => read(server),
            Self::LinearizableRead => {
                server.raft.linearizable().await.map_err(|refusal| grpc::text_of(&refusal))?;
                read(server)
            }
        }
    }
}

/// Fails while a member that has just started waits for its peers to find its address.
fn peers_have_connected(server: &Server) -> Result<(), String> {
    let Some(transport) = server.peers.transport() else { return Ok(()) };
    if server.peers.address_wait.is_over(Instant::now())
        || !server.config.initial_advertise_peer_urls.iter().any(address_wait::can_move)
    {
        return Ok(());
    }
    let ids: Vec<String> =
        transport.one_way_peers().iter().map(|id| ids::MemberId(*id).to_string()).collect();
    if ids.is_empty() {
        return Ok(());
    }
    Err(format!(
        "waiting for connections from members {}, at most {} s after the start: DNS may still return this member's old address",
        ids.join(", "),
        address_wait::LIMIT.as_secs()
    ))
}

/// Reads a key from this member's state.
fn read(server: &Server) -> Result<(), String> {
    let request =
        RangeRequest { key: "\0".into(), limit: 1, keys_only: true, ..RangeRequest::default() };
    server.metrics.applying.ranges.count();
    server.storage.store.range(&request).map(drop).map_err(|error| error.to_string())
}

/// An endpoint and its checks.
#[derive(Debug, Clone, Copy)]
struct Endpoint {
    name: &'static str,
    checks: &'static [Check],
}

const ENDPOINTS: [Endpoint; 2] = [
    Endpoint { name: "livez", checks: &[Check::SerializableRead] },
    Endpoint {
        name: "readyz",
        checks: &[
            Check::Disk,
            Check::DataCorruption,
            Check::SerializableRead,
            Check::LinearizableRead,
            Check::NonLearner,
            // After the read, which waits until this member is connected to the cluster.
            Check::Peers,
        ],
    },
];

/// Answers requests to the health endpoints; `None` for any other path.
pub(super) async fn answer(
    server: &Server,
    method: &Method,
    path: &str,
    query: &str,
) -> Option<Response> {
    if path == "/health" {
        return Some(match *method {
            Method::GET => health(server, query).await,
            _ => {
                tracing::warn!(status_code = 405, "/health error");
                method_not_allowed()
            }
        });
    }
    let (name, check) = match path.strip_prefix('/')?.split_once('/') {
        Some((name, check)) => (name, Some(check)),
        None => (path.strip_prefix('/')?, None),
    };
    let endpoint = ENDPOINTS.into_iter().find(|endpoint| endpoint.name == name)?;
    let checks: Vec<Check> = match check {
        Some(wanted) => {
            endpoint.checks.iter().copied().filter(|check| check.name() == wanted).collect()
        }
        None => selected(endpoint, query),
    };
    Some(if check.is_some() && checks.is_empty() {
        not_found()
    } else if method != Method::GET {
        method_not_allowed()
    } else {
        run(server, endpoint, path, &checks, query).await
    })
}

/// Returns the endpoint's checks, except those that the query excludes.
fn selected(endpoint: Endpoint, query: &str) -> Vec<Check> {
    let excluded: Vec<String> = values(query, "exclude").filter(|name| !name.is_empty()).collect();
    for name in &excluded {
        if !endpoint.checks.iter().any(|check| check.name() == name) {
            tracing::warn!(check = name, "some health checks cannot be excluded");
        }
    }
    let is_wanted = |check: &Check| !excluded.iter().any(|name| name == check.name());
    endpoint.checks.iter().copied().filter(is_wanted).collect()
}

async fn run(
    server: &Server,
    endpoint: Endpoint,
    path: &str,
    checks: &[Check],
    query: &str,
) -> Response {
    let mut lines = String::new();
    let mut is_healthy = true;
    let mut is_stalled = false;
    for check in checks {
        if is_stalled && *check == Check::LinearizableRead {
            // It could wait for the disk until the prober has given up.
            continue;
        }
        let name = check.name();
        let result = check.run(server).await;
        server.metrics.checks.checked(endpoint.name, name, result.is_ok());
        match result {
            Ok(()) if matches!(check, Check::Disk | Check::Peers) && checks.len() > 1 => {}
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(what) => {
                is_healthy = false;
                is_stalled |= *check == Check::Disk;
                lines.push_str(&format!("[-]{name} failed: {what}\n"));
            }
        }
    }
    if !is_healthy {
        tracing::error!(path, reason = lines, status_code = 503, "Health check error");
        return error(StatusCode::SERVICE_UNAVAILABLE, &lines);
    }
    if checks.contains(&Check::Peers) && checks.contains(&Check::LinearizableRead) {
        server.peers.address_wait.finish();
    }
    tracing::debug!(path, reason = lines, status_code = 200, "Health check OK");
    let is_verbose = values(query, "verbose").next().is_some();
    let text = if is_verbose { format!("{lines}ok") } else { "ok".to_owned() };
    // Go sends this response in the form of an error too, but with status 200.
    error(StatusCode::OK, &text)
}

/// Returns the decoded values of a key in a query, in order. Like Go's `URL.Query`, it skips malformed pairs.
fn values(query: &str, name: &str) -> impl Iterator<Item = String> {
    let decode = |text: &str| {
        Some(String::from_utf8_lossy(&percent::decode_query(text.as_bytes()).ok()?).into_owned())
    };
    query.split('&').filter(|pair| !pair.contains(';')).filter_map(move |pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        if decode(key)? == name { decode(value) } else { None }
    })
}

/// Returns the reason why this member is unhealthy, with etcd's text; `None` if it is healthy. Also logs the reason.
async fn unhealthy_reason(
    server: &Server,
    excluded: &[String],
    is_serializable: bool,
) -> Option<String> {
    if server.health.quarantined.is_set() {
        tracing::warn!("serving /health false; member is quarantined");
        return Some("QUARANTINED".to_owned());
    }
    for alarm in server.cluster.get().alarms.list(AlarmType::None.into()) {
        let text = alarms::format(&alarm, server.local.version);
        if excluded.iter().any(|name| *name == machine::alarm_name(alarm.alarm)) {
            tracing::debug!(alarm = text, "/health excluded alarm");
            continue;
        }
        tracing::warn!(alarm = text, "serving /health false due to an alarm");
        return Some(match AlarmType::try_from(alarm.alarm) {
            Ok(kind @ (AlarmType::Nospace | AlarmType::Corrupt)) => {
                format!("ALARM {}", kind.as_str_name())
            }
            Ok(AlarmType::None) | Err(_) => "ALARM UNKNOWN".to_owned(),
        });
    }
    if !is_serializable
        && !server.raft.status.has_leader_after_election(server.config.election).await
    {
        tracing::warn!("serving /health false; no leader");
        return Some("RAFT NO LEADER".to_owned());
    }
    let confirmed = if is_serializable { Ok(()) } else { server.raft.linearizable().await };
    let read = confirmed.map_err(|refusal| grpc::text_of(&refusal)).and_then(|()| read(server));
    match read {
        Ok(()) => {
            tracing::debug!("serving /health true");
            None
        }
        Err(error) => {
            tracing::warn!(error, "serving /health false; Range fails");
            Some(format!("RANGE ERROR:{error}"))
        }
    }
}

async fn health(server: &Server, query: &str) -> Response {
    let excluded: Vec<String> = values(query, "exclude").collect();
    let is_serializable = values(query, "serializable").any(|value| value == "true");
    match unhealthy_reason(server, &excluded, is_serializable).await {
        None => {
            server.metrics.checks.succeeded.count();
            tracing::debug!(status_code = 200, "/health OK");
            let body = json!({ "health": "true", "reason": "" }).to_string();
            ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response()
        }
        Some(reason) => {
            server.metrics.checks.failed.count();
            let body = json!({ "health": "false", "reason": reason }).to_string();
            tracing::warn!(output = body, status_code = 503, "/health error");
            error(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::AlarmRequest;
    use proto::etcdserverpb::alarm_request::AlarmAction;
    use proto::etcdserverpb::internal_raft_request::Request as Op;

    use super::*;
    use crate::member::unconnected;
    use crate::observe::log_format::lines::Lines;

    /// Returns the reason from a `/health` response that reports an unhealthy member.
    async fn reason(server: &Server, query: &str) -> String {
        let response = answer(server, &Method::GET, "/health", query).await.unwrap();
        let status = response.status();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!((status.as_u16(), body["health"].as_str()), (503, Some("false")), "{body}");
        body["reason"].as_str().unwrap().to_owned()
    }

    #[tokio::test]
    async fn health_reports_an_alarm_as_the_reason() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        let raise = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: 7,
            alarm: AlarmType::Corrupt.into(),
        };
        server.raft.propose(Op::Alarm(raise).into()).await.unwrap();
        let (lines, _told) = Lines::gather();
        assert_eq!(reason(server, "").await, "ALARM CORRUPT");
        let told = ["WARN", "serving /health false due to an alarm", "memberID:7 alarm:CORRUPT"];
        assert_eq!(lines.with(&told), 1);
        assert_eq!(lines.with(&["WARN", "/health error", "ALARM CORRUPT", "503"]), 1);
        let well = answer(server, &Method::GET, "/health", "exclude=CORRUPT").await.unwrap();
        assert_eq!(well.status(), StatusCode::OK);
        assert_eq!(lines.with(&["DEBUG", "/health excluded alarm", "alarm:CORRUPT"]), 1);
        assert_eq!(lines.with(&["DEBUG", "serving /health true"]), 1);
        let refused = answer(server, &Method::POST, "/health", "").await.unwrap();
        assert_eq!(refused.status(), StatusCode::METHOD_NOT_ALLOWED);
        assert_eq!(lines.with(&["WARN", "/health error", "405"]), 1);
        member.stop().await;
    }

    #[tokio::test]
    async fn health_distinguishes_missing_leader_from_failed_read() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start_without_leader(unconnected::config(dir.path()));
        let server = unconnected::server(&member);
        let (lines, _told) = Lines::gather();
        assert_eq!(reason(server, "").await, "RAFT NO LEADER");
        assert_eq!(lines.with(&["WARN", "serving /health false; no leader"]), 1);
        // Let the read time out. The member itself may report that there is no leader first; then try
        // again.
        loop {
            server.raft.status.update(&raft_driver::Status {
                leader: raft::NodeId(7),
                ..raft_driver::Status::default()
            });
            tokio::time::pause();
            let reason = reason(server, "").await;
            tokio::time::resume();
            if reason != "RAFT NO LEADER" {
                assert_eq!(reason, "RANGE ERROR:etcdserver: request timed out");
                break;
            }
        }
        let told =
            ["WARN", "serving /health false; Range fails", "error=etcdserver: request timed out"];
        assert_eq!(lines.with(&told), 1);
        member.stop().await;
    }

    async fn status(server: &Server, path: &str, query: &str) -> u16 {
        answer(server, &Method::GET, path, query).await.unwrap().status().as_u16()
    }

    #[tokio::test]
    async fn health_excludes_an_alarm_of_several_members() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        for member_id in [7, 8] {
            let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
            let raise = AlarmRequest { action, member_id, alarm };
            server.raft.propose(Op::Alarm(raise).into()).await.unwrap();
        }
        assert_eq!(reason(server, "exclude=CORRUPT").await, "ALARM NOSPACE");
        assert_eq!(status(server, "/health", "exclude=NOSPACE").await, 200);
        member.stop().await;
    }

    #[tokio::test]
    async fn health_checks_need_no_token() {
        let dir = tempfile::tempdir().unwrap();
        let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
        unconnected::guard(&routes, &[]).await;
        for path in ["/health", "/livez", "/readyz"] {
            assert_eq!(status(unconnected::server(&member), path, "").await, 200, "{path}");
        }
        member.stop().await;
    }

    #[tokio::test]
    async fn member_without_a_leader_is_alive_and_a_learner_is_not_ready() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start_without_leader(unconnected::config(dir.path()));
        let server = unconnected::server(&member);
        assert_eq!(status(server, "/health", "serializable=true").await, 200);
        assert_eq!(status(server, "/livez", "").await, 200);
        assert_eq!(status(server, "/readyz", "exclude=linearizable_read").await, 200);
        // The node loop may overwrite the status before the check reads it; then try again.
        let learner = raft_driver::Status { is_learner: true, ..raft_driver::Status::default() };
        let is_refused = async || {
            server.raft.status.update(&learner);
            status(server, "/readyz", "exclude=linearizable_read").await == 503
        };
        assert!(is_refused().await || is_refused().await || is_refused().await);
        member.stop().await;
    }

    #[tokio::test]
    async fn health_queries_are_decoded_as_in_go() {
        let query = "a=%31+2&%61=x%3Dy&a&a=%zz&a=1;2&b=3&%=4";
        assert_eq!(values(query, "a").collect::<Vec<_>>(), ["1 2", "x=y", ""]);
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start_without_leader(unconnected::config(dir.path()));
        let server = unconnected::server(&member);
        assert_eq!(status(server, "/health", "%73erializable=tru%65").await, 200);
        let query = "%76erbose&exclude=linearizable%5Fread";
        let response = answer(server, &Method::GET, "/readyz", query).await.unwrap();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        assert!(body.ends_with(b"[+]non_learner ok\nok\n"), "{body:?}");
        member.stop().await;
    }
}
