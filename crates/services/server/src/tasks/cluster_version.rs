//! The leader keeps the cluster version up to date. It is the lowest version of all members, and rises when the last member
//! has been upgraded. After a downgrade was enabled, the cluster version is lowered by one minor version before any member
//! is. From then on, what only the newer version knows is out of use and out of the log, and the members can be restarted
//! with the older version. When all of them run it, the downgrade ends.
//!
//! Upstream: `server/etcdserver/cluster_util.go`, `server.go` (`monitorVersions`, 3.5.30), `version/monitor.go`
//! (3.6.14).

use std::sync::Arc;
use std::time::Duration;

use machine::{Downgrade, Version};
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::membershippb::ClusterVersionSetRequest;

use super::pre_3_5_members;
use crate::ops;
use crate::ops::peer_status;
use crate::state::{Proposal, Server};

/// Interval at which the leader checks the members' versions.
const EVERY: Duration = Duration::from_secs(4);
/// Version of a new cluster if not all of its members could be asked.
pub(crate) const UNDECIDED: Version = Version::v3(0, 0);

/// Updates the cluster version whenever this member leads. Runs as long as the member.
pub(crate) async fn watch(server: Arc<Server>) {
    let mut leadership = server.raft.status.leadership();
    loop {
        if server.raft.status.is_leader() {
            update(&server).await;
        }
        // Check at once after a change of leader: a new cluster has no version until its first leader has checked.
        let _ = tokio::time::timeout(EVERY, leadership.changed()).await;
    }
}

/// Waits until the cluster has a version, if this member is the leader that sets it. So clients find a complete cluster.
pub(crate) async fn settled(server: &Server) {
    let (mut changes, mut leadership) = (server.cluster.changes(), server.raft.status.leadership());
    while server.raft.status.is_leader() && server.cluster.get().membership.version().is_none() {
        let changed = tokio::select! {
            changed = changes.changed() => changed,
            changed = leadership.changed() => changed,
        };
        if changed.is_err() {
            // The member is stopping.
            return;
        }
    }
}

/// Checks the members' versions once, and proposes a new cluster version if it has changed.
pub(crate) async fn update(server: &Server) {
    // The decision may be outdated by a later leader's, so it is dropped when this leadership ends.
    let term = server.raft.status.term();
    let known = server.cluster.get();
    if known.membership.members().len() == 0 {
        // The entries that add the founding members are not applied yet.
        return;
    }
    let current = known.membership.version();
    // In a new cluster, this waits until the members can be asked, for a limited time.
    let others = pre_3_5_members::ask(server).await;
    let lowest = versions(server, &others).and_then(|versions| versions.into_iter().min());
    let Some(next) = decide(server.local.version, current, lowest, known.membership.downgrade())
    else {
        return;
    };
    let (op, api) = if pre_3_5_members::may_exist(server.local.version, current, &others) {
        (machine::v2::cluster_version(next), "v2")
    } else {
        (Op::ClusterVersionSet(ClusterVersionSetRequest { ver: next.to_string() }), "v3")
    };
    match current {
        None => {
            tracing::info!(cluster_version = %next, "setting up initial cluster version using {api} API");
        }
        Some(from) => tracing::info!(%from, to = %next, "updating cluster version using {api} API"),
    }
    if let Err(error) = server.raft.propose(Proposal::of_leader(term, op)).await {
        // The next check tries again.
        tracing::warn!(error = %error, "failed to update cluster version");
    }
}

/// Returns the new cluster version if it has to change: the lowest version of the members, or the target of a downgrade.
/// `lowest` is `None` unless all members have reported their versions.
fn decide(
    own: Version,
    current: Option<Version>,
    lowest: Option<Version>,
    downgrade: &Downgrade,
) -> Option<Version> {
    let lowest = lowest.map(Version::of_cluster);
    let Some(current) = current else { return Some(lowest.unwrap_or(UNDECIDED)) };
    let lowest = lowest?;
    if own.lowers_cluster_version_first() && downgrade.enabled {
        let target = Version::parse(&downgrade.target_version)?;
        // Members that run the older version already do not prevent this.
        let may_follow = lowest == target || lowest.one_below() == target;
        return (target == current.one_below() && may_follow).then_some(target);
    }
    // A 3.5 leader lowers the cluster version after a member has been downgraded, even if no downgrade is enabled. A 3.6
    // leader lowers it before that.
    let is_lowered = !own.lowers_cluster_version_first() && lowest == current.one_below();
    (lowest.major == current.major && lowest > current || is_lowered).then_some(lowest)
}

/// Ends a downgrade when all members run the target version. Acts whenever this member leads, and runs as long as the member.
pub(crate) async fn watch_downgrade(server: Arc<Server>) {
    let every = server.config.downgrade_check_interval;
    if every.is_zero() {
        return;
    }
    loop {
        tokio::time::sleep(every).await;
        if server.raft.status.is_leader() {
            end_downgrade(&server).await;
        }
    }
}

/// Ends the downgrade that is enabled, if it is complete.
pub(crate) async fn end_downgrade(server: &Server) {
    let known = server.cluster.get();
    let downgrade = known.membership.downgrade();
    let Some(target) = Version::parse(&downgrade.target_version).filter(|_| downgrade.enabled)
    else {
        return;
    };
    let versions = versions(server, &peer_status::versions(server).await).unwrap_or_default();
    if versions.is_empty() || versions.iter().any(|version| version.of_cluster() != target) {
        return;
    }
    tracing::info!(cluster_version = %target, "the cluster has been downgraded");
    if let Err(error) = ops::downgrade::cancel(server).await {
        tracing::warn!(%error, "failed to cancel downgrade");
    }
}

/// Returns the versions of all members; `None` unless all of them reported theirs.
fn versions(server: &Server, others: &[(u64, Option<Version>)]) -> Option<Vec<Version>> {
    let mut versions = vec![server.local.version];
    for &(id, version) in others {
        if version.is_none() {
            tracing::warn!(remote_member_id = %ids::MemberId(id), "failed to get version");
        }
        versions.push(version?);
    }
    Some(versions)
}

#[cfg(test)]
mod tests {
    use super::*;

    const V3_5: Version = Version::EMULATED[0];
    const V3_6: Version = Version::EMULATED[1];
    const V3_7: Version = Version::EMULATED[2];

    #[track_caller]
    fn check(own: Version, current: &str, lowest: Option<Version>, target: &str, next: &str) {
        let downgrade =
            Downgrade { enabled: !target.is_empty(), target_version: target.to_owned() };
        let decided = decide(own, Version::parse(current), lowest, &downgrade);
        let decided = decided.map(|version| version.to_string()).unwrap_or_default();
        assert_eq!(decided, next);
    }

    #[test]
    fn cluster_version_rises_with_the_last_member() {
        check(V3_6, "", Some(V3_6), "", "3.6.0");
        check(V3_6, "", None, "", "3.0.0");
        check(V3_6, "3.0.0", Some(V3_6), "", "3.6.0");
        check(V3_6, "3.5.0", Some(V3_5), "", "");
        check(V3_7, "3.5.0", Some(V3_7), "", "3.7.0");
        check(V3_7, "3.6.0", None, "", "");
        check(V3_6, "3.6.0", Some(V3_5), "", "");
    }

    #[test]
    fn cluster_version_is_lowered_to_3_4_after_a_member() {
        check(V3_5, "3.5.0", Some(Version::v3(4, 0)), "", "3.4.0");
    }

    #[test]
    fn cluster_version_is_lowered_before_the_members() {
        check(V3_6, "3.6.0", Some(V3_6), "3.5.0", "3.5.0");
        check(V3_6, "3.6.0", Some(V3_5), "3.5.0", "3.5.0");
        check(V3_6, "3.5.0", Some(V3_6), "3.5.0", "");
        check(V3_7, "3.7.0", Some(V3_7), "3.5.0", "");
        check(V3_6, "3.6.0", None, "3.5.0", "");
        check(V3_5, "3.6.0", Some(V3_5), "3.5.0", "3.5.0");
    }
}
