//! Fetches the versions of the other members from their peer ports.

use std::time::Duration;

use http::StatusCode;
use machine::{Member, Version};
use peer::{Question, answers};

use crate::state::Others;

/// Timeout for the response of one member.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks the other members for their versions; `None` for a member that does not answer.
pub(super) async fn fetch(others: &Others) -> Vec<(u64, Option<Version>)> {
    let members: Vec<Member> = others.cluster.get().membership.members().cloned().collect();
    let mut versions = Vec::with_capacity(members.len());
    for member in members.iter().filter(|member| member.id != others.local.member_id) {
        versions.push((member.id, version_of(others, member).await));
    }
    versions
}

async fn version_of(others: &Others, member: &Member) -> Option<Version> {
    for url in &member.peer_urls {
        let answer = others.peers.client().call(url, Question::get("/version"), TIMEOUT).await;
        let Ok(answer) = answer.inspect_err(|error| {
            tracing::debug!(url, error = %error, "failed to get a member's version");
        }) else {
            continue;
        };
        if answer.status != StatusCode::OK {
            continue;
        }
        return answers::server_version(&answer.body);
    }
    None
}
