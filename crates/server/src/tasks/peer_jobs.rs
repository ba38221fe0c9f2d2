//! Fetches the status of the other members' background jobs from their peer ports.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use machine::Member;
use peer::Question;
use tokio::task::JoinSet;

use crate::state::Server;
use crate::state::jobs::{self, Jobs};

/// Timeout for the response of one member.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The response of another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PeerJobs {
    Known(Jobs),
    /// The member runs etcd or an older retcd, which have no such jobs.
    Unsupported,
    Unreachable,
}

/// Asks all other members at once, and returns their responses in the order of their IDs.
pub(super) async fn fetch(server: &Arc<Server>) -> Vec<(u64, PeerJobs)> {
    let mut requests = JoinSet::new();
    for member in server.cluster.get().membership.members() {
        if member.id != server.local.member_id {
            let (server, member) = (Arc::clone(server), member.clone());
            requests.spawn(async move { (member.id, fetch_one(&server, &member).await) });
        }
    }
    let mut responses = requests.join_all().await;
    responses.sort_unstable_by_key(|(id, _)| *id);
    responses
}

async fn fetch_one(server: &Server, member: &Member) -> PeerJobs {
    for url in &member.peer_urls {
        match server.peers.client().call(url, Question::get(jobs::PATH), TIMEOUT).await {
            Ok(response) if response.status == StatusCode::NOT_FOUND => {
                return PeerJobs::Unsupported;
            }
            Ok(response) => match serde_json::from_slice(&response.body) {
                Ok(jobs) if response.status == StatusCode::OK => return PeerJobs::Known(jobs),
                _ => {
                    tracing::debug!(url, status = %response.status, "unexpected job status from a member")
                }
            },
            Err(error) => {
                tracing::debug!(url, error = %error, "failed to get a member's job status")
            }
        }
    }
    PeerJobs::Unreachable
}
