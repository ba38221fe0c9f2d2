//! `/debug/vars`: the variables that etcd publishes through Go's expvar.
//!
//! The keys are etcd's. `memstats` has only figures that exist without a garbage collector.

use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::state::Server;

/// Returns the variables, sorted by name.
pub(super) async fn vars(server: &Server) -> Response {
    let variables = [
        ("cmdline", json!(server.config.command_line)),
        ("file_descriptor_limit", json!(file_limit())),
        ("memstats", json!({ "Sys": resident_bytes() })),
        ("raft.status", raft_status(server).await),
    ];
    let lines: Vec<String> =
        variables.iter().map(|(name, value)| format!("\"{name}\": {value}")).collect();
    let body = format!("{{\n{}\n}}\n", lines.join(",\n"));
    ([(header::CONTENT_TYPE, "application/json; charset=utf-8")], body).into_response()
}

/// Raft status in the form of the Go library; ids are hexadecimal.
async fn raft_status(server: &Server) -> Value {
    let status = &server.raft.status;
    let state = match (status.is_leader(), status.leader()) {
        (true, _) => "StateLeader",
        (false, raft::NodeId::NONE) => "StateCandidate",
        (false, _) => "StateFollower",
    };
    let followers = match status.is_leader() {
        true => server.raft.followers().await.unwrap_or_default(),
        false => Vec::new(),
    };
    let progress: serde_json::Map<String, Value> = followers
        .iter()
        .map(|follower| {
            let at = follower.match_index.0;
            (follower.id.to_string(), json!({ "match": at, "next": at + 1 }))
        })
        .collect();
    json!({
        "id": server.local.member_id.to_string(),
        "term": status.term().0,
        "commit": status.commit().0,
        "lead": status.leader().to_string(),
        "raftState": state,
        "applied": status.applied().0,
        "progress": progress,
    })
}

fn file_limit() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX)
}

fn resident_bytes() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = pages.split(' ').nth(1).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    pages.saturating_mul(rustix::param::page_size() as u64)
}
