//! Fetches the status and the version of the other members from their peer ports.

use std::time::Duration;

use automation::PeerStatus;
use futures_util::future::join_all;
use http::StatusCode;
use machine::{Member, Version};
use peer::answers;

use crate::state::Server;

/// Timeout for the response of one member.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks all other members at once, and returns their responses in the order of their IDs.
pub(crate) async fn fetch(server: &Server) -> Vec<(u64, PeerStatus)> {
    let ask = |member: Member| async move { (member.id, fetch_one(server, &member).await) };
    let mut responses = join_all(server.other_members().into_iter().map(ask)).await;
    responses.sort_unstable_by_key(|(id, _)| *id);
    responses
}

/// Asks one member, at each of its URLs until it responds.
pub(crate) async fn fetch_one(server: &Server, member: &Member) -> PeerStatus {
    for url in &member.peer_urls {
        match peer::ask_status(server.peers.client(), url, server.local.cluster_id).await {
            PeerStatus::Known(status) if status.member_id.is_some_and(|id| id != member.id) => {
                tracing::debug!(url, "another member responded to a status request");
            }
            PeerStatus::Unreachable => {}
            status @ (PeerStatus::Known(_) | PeerStatus::Unsupported) => {
                server.runs_retcd.lock().insert(member.id, status.known().is_some());
                return status;
            }
        }
    }
    PeerStatus::Unreachable
}

/// Returns false if every other member runs retcd. Those that are connected are asked. One that is down counts as what it ran last, and as
/// etcd if it has not responded since this member's start. One that has never started does not count.
pub(crate) async fn may_run_etcd(server: &Server) -> bool {
    let members = server.other_members();
    let connected = members.iter().filter(|member| server.peers.active_since(member.id).is_some());
    join_all(connected.map(|member| fetch_one(server, member))).await;
    let runs_retcd = server.runs_retcd.lock();
    members
        .iter()
        .any(|member| !runs_retcd.get(&member.id).copied().unwrap_or(member.name.is_empty()))
}

/// Asks the other members for their versions; `None` for a member that does not respond.
pub(crate) async fn versions(server: &Server) -> Vec<(u64, Option<Version>)> {
    let mut versions = Vec::new();
    for member in server.other_members() {
        versions.push((member.id, version_of(server, &member).await));
    }
    versions
}

async fn version_of(server: &Server, member: &Member) -> Option<Version> {
    for url in &member.peer_urls {
        match server.peers.client().get(url, "/version", TIMEOUT).await {
            Ok(response) if response.status != StatusCode::OK => {}
            Ok(response) => return answers::server_version(&response.body),
            Err(error) => tracing::debug!(url, %error, "failed to get a member's version"),
        }
    }
    None
}
