//! Fetches the status of the other members from their peer ports.

use std::time::Duration;

use automation::{MemberStatus, PeerStatus, STATUS_PATH};
use http::StatusCode;
use machine::Member;
use peer::{PeerClient, Question};
use tokio::task::JoinSet;

use crate::state::Others;

const CLUSTER_ID: &str = "x-etcd-cluster-id";

/// Timeout for the response of one member.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks all other members at once, and returns their responses in the order of their IDs.
pub(crate) async fn fetch(others: &Others) -> Vec<(u64, PeerStatus)> {
    let mut requests = JoinSet::new();
    for member in others.cluster.get().membership.members() {
        if member.id != others.local.member_id {
            let (others, member) = (others.clone(), member.clone());
            requests.spawn(async move { (member.id, fetch_one(&others, &member).await) });
        }
    }
    let mut responses = requests.join_all().await;
    responses.sort_unstable_by_key(|(id, _)| *id);
    responses
}

/// Asks one member, at each of its URLs until it responds.
pub(crate) async fn fetch_one(others: &Others, member: &Member) -> PeerStatus {
    for url in &member.peer_urls {
        match ask(others.peers.client(), url, others.local.cluster_id).await {
            PeerStatus::Known(status) if status.member_id.is_some_and(|id| id != member.id) => {
                tracing::debug!(url, "another member responded to a status request");
            }
            PeerStatus::Unreachable => {}
            status @ (PeerStatus::Known(_) | PeerStatus::Unsupported) => return status,
        }
    }
    PeerStatus::Unreachable
}

/// Asks the member of this cluster that has this URL.
pub(crate) async fn ask(client: &PeerClient, url: &str, cluster_id: u64) -> PeerStatus {
    match client.call(url, Question::get(STATUS_PATH), TIMEOUT).await {
        Ok(response) if response.status == StatusCode::NOT_FOUND => return PeerStatus::Unsupported,
        Ok(response) => {
            let is_ours = response
                .headers
                .get(CLUSTER_ID)
                .is_some_and(|id| *id == *format!("{cluster_id:x}"));
            if response.status == StatusCode::OK
                && is_ours
                && let Ok(status) = serde_json::from_slice::<MemberStatus>(&response.body)
            {
                return PeerStatus::Known(status);
            }
            tracing::debug!(url, status = %response.status, "unexpected response to a status request");
        }
        Err(error) => tracing::debug!(url, %error, "failed to get a member's status"),
    }
    PeerStatus::Unreachable
}
