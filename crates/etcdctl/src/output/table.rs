//! The table format, and the rows that the simple format shares with it.

use gotext::format_table;
use ids::MemberId;
use proto::etcdserverpb as pb;

use super::Answer;

const MEMBER_COLUMNS: [&str; 6] =
    ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];
const HEALTH_COLUMNS: [&str; 4] = ["endpoint", "health", "took", "error"];
const HASH_COLUMNS: [&str; 2] = ["endpoint", "hash"];
const STATUS_COLUMNS: [&str; 10] = [
    "endpoint",
    "ID",
    "version",
    "db size",
    "is leader",
    "is learner",
    "raft term",
    "raft index",
    "raft applied index",
    "errors",
];

/// Renders an answer, or `None` where etcd has no table.
pub fn render(answer: Answer<'_>) -> Option<String> {
    match answer {
        Answer::MemberList(response) => Some(format_table(&MEMBER_COLUMNS, &member_rows(response))),
        Answer::EndpointHealth(list) => Some(format_table(&HEALTH_COLUMNS, &health_rows(list))),
        Answer::EndpointStatus(list) => Some(format_table(&STATUS_COLUMNS, &status_rows(list))),
        Answer::EndpointHashKv(list) => Some(format_table(&HASH_COLUMNS, &hash_rows(list))),
        Answer::Put(_)
        | Answer::Get(_)
        | Answer::Del(_)
        | Answer::Txn(_)
        | Answer::Watch(_)
        | Answer::LeaseGrant(_)
        | Answer::LeaseRevoke { .. }
        | Answer::LeaseKeepAlive(_)
        | Answer::LeaseTimeToLive { .. }
        | Answer::LeaseList(_)
        | Answer::MemberAdd(_)
        | Answer::MemberRemove { .. }
        | Answer::MemberUpdate { .. }
        | Answer::MemberPromote { .. }
        | Answer::Alarm(_)
        | Answer::Downgrade { .. }
        | Answer::MoveLeader { .. } => None,
    }
}

pub(super) fn member_rows(response: &pb::MemberListResponse) -> Vec<Vec<String>> {
    let row = |member: &pb::Member| {
        let status = if member.name.is_empty() { "unstarted" } else { "started" };
        vec![
            MemberId(member.id).to_string(),
            status.to_owned(),
            member.name.clone(),
            member.peer_urls.join(","),
            member.client_urls.join(","),
            member.is_learner.to_string(),
        ]
    };
    response.members.iter().map(row).collect()
}

fn health_rows(list: &[super::Health]) -> Vec<Vec<String>> {
    let row = |health: &super::Health| {
        vec![
            health.endpoint.clone(),
            health.is_healthy.to_string(),
            health.took.clone(),
            health.error.clone(),
        ]
    };
    list.iter().map(row).collect()
}

pub(super) fn status_rows(list: &[(String, pb::StatusResponse)]) -> Vec<Vec<String>> {
    let row = |(endpoint, status): &(String, pb::StatusResponse)| {
        let member = super::header(status.header.as_ref()).member_id;
        vec![
            endpoint.clone(),
            MemberId(member).to_string(),
            status.version.clone(),
            gotext::format_bytes(u64::try_from(status.db_size).unwrap_or(0)),
            (status.leader == member).to_string(),
            status.is_learner.to_string(),
            status.raft_term.to_string(),
            status.raft_index.to_string(),
            status.raft_applied_index.to_string(),
            status.errors.join(", "),
        ]
    };
    list.iter().map(row).collect()
}

pub(super) fn hash_rows(list: &[(String, pb::HashKvResponse)]) -> Vec<Vec<String>> {
    list.iter()
        .map(|(endpoint, response)| vec![endpoint.clone(), response.hash.to_string()])
        .collect()
}
