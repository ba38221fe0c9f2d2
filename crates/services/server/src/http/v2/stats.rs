//! `/v2/stats`: counters of the store, and about this member and its followers.

use std::collections::BTreeMap;

use axum::http::{Method, StatusCode};
use axum::response::Response;
use backend::schema::to_go_json;
use ids::MemberId;
use serde::Serialize;

use super::{Api, Failure, json, not_found, now, refuse_method};

/// Answers a request for these statistics.
pub(super) fn answer(api: Api<'_>, name: &str, method: &Method) -> Response {
    if !matches!(name, "/store" | "/self" | "/leader") {
        return not_found();
    }
    if let Some(refused) = refuse_method(method, "GET") {
        return refused;
    }
    let text = match name {
        "/store" => to_go_json(&api.v2.lock().store.stats()),
        "/self" => own(api),
        _ if api.server.raft.status.is_leader() => followers(api),
        _ => {
            let why = "not current leader".to_owned();
            return Failure::Message(StatusCode::FORBIDDEN, why).into_response();
        }
    };
    json(StatusCode::OK, text)
}

/// Returns the statistics of this member. A follower does not know when the leader was elected, and gives the time of its own start.
fn own(api: Api<'_>) -> String {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Own<'a> {
        name: &'a str,
        id: String,
        state: &'static str,
        start_time: String,
        leader_info: LeaderInfo,
        recv_append_request_cnt: u64,
        send_append_request_cnt: u64,
    }
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct LeaderInfo {
        leader: String,
        uptime: String,
        start_time: String,
    }
    let raft = &api.server.raft.status;
    let started = api.v2.started();
    let is_leader = raft.is_leader();
    let elected = raft.elected().filter(|_| is_leader).map(|at| at.elapsed());
    let led_for = elected.unwrap_or_else(|| now().saturating_sub(started));
    let own = Own {
        name: &api.server.config.name,
        id: api.server.local.member_id.to_string(),
        state: if is_leader { "StateLeader" } else { "StateFollower" },
        start_time: gotext::format_time(started),
        leader_info: LeaderInfo {
            leader: leader_name(raft.leader().0),
            uptime: gotext::format_duration(led_for),
            start_time: gotext::format_time(now().saturating_sub(led_for)),
        },
        recv_append_request_cnt: 0,
        send_append_request_cnt: 0,
    };
    to_go_json(&own)
}

fn leader_name(id: u64) -> String {
    if id == 0 { String::new() } else { MemberId(id).to_string() }
}

/// Returns the followers of this member, which leads.
fn followers(api: Api<'_>) -> String {
    #[derive(Serialize)]
    struct Leader {
        leader: String,
        followers: BTreeMap<String, Follower>,
    }
    #[derive(Default, Serialize)]
    struct Follower {
        latency: Latency,
        counts: Counts,
    }
    #[derive(Default, Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Latency {
        current: u64,
        average: u64,
        standard_deviation: u64,
        minimum: u64,
        maximum: u64,
    }
    #[derive(Default, Serialize)]
    struct Counts {
        fail: u64,
        success: u64,
    }
    let own = api.server.local.member_id.0;
    let known = api.server.cluster.get();
    let others = known.membership.members().filter(|member| member.id != own);
    let followers = others.map(|member| (MemberId(member.id).to_string(), Follower::default()));
    to_go_json(&Leader { leader: MemberId(own).to_string(), followers: followers.collect() })
}
