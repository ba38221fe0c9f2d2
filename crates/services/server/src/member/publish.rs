//! Publishes the member's name and client URLs to the cluster, at each start.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};

use crate::observe::log_format;
use crate::state::{Refusal, Server};
use crate::tasks::pre_3_5_members;

/// Pause between two attempts.
const RETRY: Duration = Duration::from_millis(100);

/// Publishes the attributes of this member. Tries until it succeeds or the member stops. Clients are only served afterwards,
/// so there is a leader by then.
pub(crate) async fn publish(server: &Server) {
    let crate::state::LocalMember { cluster_id, member_id, version } = server.local;
    let name = server.config.name.clone();
    let client_urls: Vec<String> =
        server.config.advertise_client_urls.iter().map(ToString::to_string).collect();
    let op = if pre_3_5_members::exist(server).await {
        machine::v2::publication(member_id.0, name, client_urls)
    } else {
        Op::ClusterMemberAttrSet(ClusterMemberAttrSetRequest {
            member_id: member_id.0,
            member_attributes: Some(Attributes { name, client_urls }),
        })
    };
    let propose = || async {
        // The log of a member that has never published may come from an earlier cluster, so the leader sends it a snapshot. If the member
        // published before the leader had chosen, it would get entries instead, and continue its old log.
        server.raft.catch_up_old_log().await?;
        loop {
            tokio::select! {
                result = server.raft.propose(op.clone().into()) => return result.map(drop),
                // The snapshot may contain the request, which is then never answered.
                () = server.pipeline.status.installed.notified() => {}
            }
        }
    };
    let limits = (server.config.election * 2, server.config.request_timeout());
    if !repeat_until_applied(propose, limits).await {
        return;
    }
    tracing::info!(
        local_member_id = %member_id,
        local_member_attributes = format!(
            "{{Name:{} ClientURLs:[{}]}}",
            server.config.name,
            log_format::urls(&server.config.advertise_client_urls).join(" ")
        ),
        // The path of the attributes in the v2 store.
        request_path = version.has_v2().then(|| format!("/0/members/{member_id}/attributes")),
        %cluster_id,
        publish_timeout = gotext::format_duration(server.config.request_timeout()),
        "published local member to cluster through raft"
    );
}

/// Publishes the attributes when the member is no longer quarantined.
pub(crate) async fn after_quarantine(server: Arc<Server>) {
    // Fails only if the sender is dropped, but `server` owns it.
    server.health.quarantined.wait_for(false).await;
    publish(&server).await;
}

/// Proposes a request until it is applied. Returns false if the member stops first.
///
/// A request that is lost with a leader is never answered. Since it may take effect twice, the next one follows soon, after a wait that
/// grows from the first limit up to the second.
async fn repeat_until_applied<F: Future<Output = Result<(), Refusal>>>(
    propose: impl Fn() -> F,
    (mut limit, limit_max): (Duration, Duration),
) -> bool {
    loop {
        match tokio::time::timeout(limit, propose()).await {
            Ok(Ok(())) => return true,
            Ok(Err(Refusal::Stopped)) => return false,
            Ok(Err(error)) => {
                tracing::warn!(error = %error, "failed to publish; trying again");
                tokio::time::sleep(RETRY).await;
            }
            Err(_) => {
                tracing::warn!(waited = ?limit, "timed out publishing the local member; trying again");
                limit = (limit * 2).min(limit_max);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn publication_that_is_lost_with_a_leader_is_repeated_soon() {
        let second = Duration::from_secs(1);
        let lost = Cell::new(4);
        let propose = || async {
            if lost.replace(lost.get() - 1) > 0 {
                std::future::pending::<()>().await;
            }
            Ok(())
        };
        let begun = Instant::now();
        assert!(repeat_until_applied(propose, (second, 3 * second)).await);
        assert_eq!((lost.get(), begun.elapsed().as_secs()), (-1, 1 + 2 + 3 + 3));
    }

    #[tokio::test]
    async fn publication_ends_when_the_member_stops() {
        let propose = || std::future::ready(Err(Refusal::Stopped));
        assert!(!repeat_until_applied(propose, (Duration::MAX, Duration::MAX)).await);
    }
}
