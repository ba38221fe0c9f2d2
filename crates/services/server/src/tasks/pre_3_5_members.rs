//! Finds out whether the cluster has members older than 3.5.
//!
//! Such members stop when they apply the requests with which newer members publish themselves and set the cluster version.
//! So in their presence, this member uses the requests of etcd 3.5 for both ([`machine::v2`]). Otherwise it must not use
//! those, because members of 3.7 stop at them.
//!
//! The cluster version alone does not tell: a new cluster has none, and it stays at 3.5 until after a member was downgraded to 3.4. So the
//! members are asked for their versions. Members that start slowly are waited for, once in the life of a cluster.

use std::time::Duration;

use machine::Version;
use raft::NodeId;
use tokio::time::{Instant, timeout};

use super::cluster_version::UNDECIDED;
use crate::ops::peer_status;
use crate::state::Server;

/// Maximum time to wait for the members of a new cluster, from the moment when it has a leader.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Pause before the members are asked again.
const RETRY: Duration = Duration::from_millis(50);
/// Maximum delay of a restart by a member that does not respond. It allows a TLS handshake between regions.
const RESTART_WAIT_MAX: Duration = Duration::from_millis(250);

/// Asks the other members if necessary, and returns the result of [`may_exist`].
pub(crate) async fn exist(server: &Server) -> bool {
    let own = server.local.version;
    if !is_next_to_3_4(own) {
        return false;
    }
    let cluster = || server.cluster.get().membership.version();
    let others = if is_decided(cluster()) {
        let Ok(others) = timeout(RESTART_WAIT_MAX, ask(server)).await else {
            return silent_member_may_be_older(cluster());
        };
        others
    } else {
        ask(server).await
    };
    may_exist(own, cluster(), &others)
}

/// A member that does not respond may be restarting with the version before the cluster's.
fn silent_member_may_be_older(cluster: Option<Version>) -> bool {
    cluster.is_some_and(is_next_to_3_4)
}

/// Returns the versions of the other members. In a new cluster that may have older members, waits for their responses, but at most
/// [`WAIT_MAX`] once there is a leader.
pub(super) async fn ask(server: &Server) -> Vec<(u64, Option<Version>)> {
    let mut deadline = None;
    let mut changes = server.cluster.changes();
    loop {
        let known = server.cluster.get();
        let own = server.local.version;
        let cluster = known.membership.version();
        let versions = peer_status::versions(server).await;

        // No further response would change the result.
        if !is_next_to_3_4(own) || is_decided(cluster) || may_exist(own, cluster, &versions) {
            return versions;
        }
        // Before the first entries are applied, the members are unknown.
        let knows_members = known.membership.members().len() > 0;
        if knows_members && versions.iter().all(|(_, version)| version.is_some()) {
            return versions;
        }
        if server.raft.status.leader() != NodeId::NONE {
            let now = Instant::now();
            if now >= *deadline.get_or_insert(now + WAIT_MAX) {
                return versions;
            }
        }
        // Look again when the members or the cluster version change. If the member stops, this future is dropped.
        let _ = timeout(RETRY, changes.changed()).await;
    }
}

/// Returns whether a member older than 3.5 may have to apply a request that is proposed now.
pub(super) fn may_exist(
    own: Version,
    cluster: Option<Version>,
    others: &[(u64, Option<Version>)],
) -> bool {
    let cluster = cluster.filter(|_| is_decided(cluster));
    let is_older = |version: Version| !version.has_v3_cluster_requests();
    let may_be_older = |(_, version): &(u64, Option<Version>)| match version {
        Some(version) => is_older(*version),
        // In a new cluster, it may as well run 3.7.
        None => silent_member_may_be_older(cluster),
    };
    is_next_to_3_4(own) && (cluster.is_some_and(is_older) || others.iter().any(may_be_older))
}

/// The versions of members differ by at most one minor version.
fn is_next_to_3_4(own: Version) -> bool {
    !own.one_below().has_v3_cluster_requests()
}

fn is_decided(cluster: Option<Version>) -> bool {
    cluster > Some(UNDECIDED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_that_was_or_may_be_downgraded_to_3_4_counts_before_the_cluster_version_is_lowered() {
        let [v3_4, v3_5, v3_6] = [4, 5, 6].map(|minor| Some(Version::v3(minor, 0)));
        for (own, cluster, other, expected) in [
            (v3_5, v3_5, v3_4, true),
            (v3_5, v3_5, None, true),
            (v3_5, v3_5, v3_5, false),
            (v3_5, v3_5, v3_6, false),
            (v3_5, v3_4, v3_5, true),
            (v3_5, v3_6, None, false),
            (v3_5, None, v3_4, true),
            (v3_5, None, None, false),
            (v3_5, Some(UNDECIDED), None, false),
            (v3_6, v3_5, None, false),
        ] {
            let found = may_exist(own.unwrap(), cluster, &[(1, own), (2, other)]);
            assert_eq!(found, expected, "{own:?} {cluster:?} {other:?}");
        }
    }
}
