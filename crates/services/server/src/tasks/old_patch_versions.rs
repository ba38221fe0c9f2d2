//! Warns about members whose etcd release applies some entries differently from this member, so that their data can diverge.
//!
//! Every member asks, since the leader may be the old one. A member that does not answer is asked again later.
//! A Kubernetes API server causes no such entries, so there is no warning while it seems to be the only client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use machine::Version;

use crate::ops::facts::clients;
use crate::ops::peer_status;
use crate::state::Server;

/// Interval at which the members are asked for their versions, unless the membership changes earlier.
const INTERVAL: Duration = Duration::from_secs(60);

/// Warns once for each member and version, and again when other clients appear. Runs as long as the member.
pub(crate) async fn watch(server: Arc<Server>) {
    let mut changes = server.cluster.changes();
    let mut seen = SeenVersions::default();
    let mut is_only_kubernetes = false;
    loop {
        // The statuses tell `peer_status::may_run_etcd` what a member ran before it went down.
        let (versions, _) =
            tokio::join!(peer_status::versions(&server), peer_status::fetch(&server));
        if versions.iter().any(|(_, version)| version.and_then(Version::safe_upgrade).is_some())
            && let Some(verdict) = check_clients(&server).await
            && verdict != is_only_kubernetes
        {
            is_only_kubernetes = verdict;
            seen = SeenVersions::default();
        }
        for (id, version, safe) in seen.update(&versions) {
            // The differences are known only within a minor version.
            if is_only_kubernetes && version.of_cluster() == safe.of_cluster() {
                tracing::info!(
                    remote_member_id = %ids::MemberId(id),
                    remote_version = %version,
                    lowest_safe_version = %safe,
                    "a member runs an old etcd release, which is safe while Kubernetes is the only client, as the keys suggest"
                );
                continue;
            }
            tracing::warn!(
                remote_member_id = %ids::MemberId(id),
                remote_version = %version,
                lowest_safe_version = %safe,
                "a member runs an etcd release that applies some requests differently, so its data can diverge; \
                 upgrade or replace it, then compare the members with etcdctl endpoint hashkv"
            );
        }
        // The sender lives in `server`, so this waits.
        let _ = tokio::time::timeout(INTERVAL, changes.changed()).await;
    }
}

/// Returns whether Kubernetes seems to be the only client. A member that has just joined first needs the keys.
async fn check_clients(server: &Server) -> Option<bool> {
    if let Err(error) = server.raft.linearizable().await {
        tracing::debug!(%error, "failed to catch up; judging the clients by the local keys");
    }
    clients::is_only_kubernetes(server).await
}

/// The last known version of each other member.
#[derive(Debug, Default)]
struct SeenVersions(BTreeMap<u64, Version>);

impl SeenVersions {
    /// Records the members' responses. Returns the members that newly report an old release, each with that release and the lowest
    /// safe one.
    fn update(&mut self, responses: &[(u64, Option<Version>)]) -> Vec<(u64, Version, Version)> {
        self.0.retain(|id, _| responses.iter().any(|(member, _)| member == id));
        let versions = responses.iter().filter_map(|&(id, version)| Some((id, version?)));
        let changed = versions.filter(|&(id, version)| self.0.insert(id, version) != Some(version));
        changed.filter_map(|(id, version)| Some((id, version, version.safe_upgrade()?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_release_is_reported_once_for_each_member_and_version() {
        let [old, newer, safe] = [16, 35, 36].map(|patch| Version::v3(5, patch));
        let mut seen = SeenVersions::default();
        assert_eq!(seen.update(&[(1, Some(old)), (2, Some(safe)), (3, None)]), [(1, old, safe)]);
        assert_eq!(seen.update(&[(1, None), (2, Some(safe)), (3, Some(old))]), [(3, old, safe)]);
        assert_eq!(seen.update(&[(1, Some(old)), (3, Some(newer))]), [(3, newer, safe)]);
    }
}
