//! The request for the status of another member.

use std::time::Duration;

use automation::{MemberStatus, PeerStatus, STATUS_PATH};
use http::StatusCode;

use crate::PeerClient;

/// Timeout for the response.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks the member of this cluster that has this URL.
pub async fn ask_status(client: &PeerClient, url: &str, cluster_id: ids::ClusterId) -> PeerStatus {
    match client.get(url, STATUS_PATH, TIMEOUT).await {
        // etcd does not have this path, but neither does any other server at the address of a member that is down.
        Ok(response) if response.status == StatusCode::NOT_FOUND => {
            let members = client.get(url, "/members", TIMEOUT).await;
            if members.is_ok_and(|members| members.cluster_id() == Some(cluster_id)) {
                return PeerStatus::Unsupported;
            }
            tracing::debug!(url, "the response to a status request is not from a member");
        }
        Ok(response) => {
            if response.status == StatusCode::OK
                && response.cluster_id() == Some(cluster_id)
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
