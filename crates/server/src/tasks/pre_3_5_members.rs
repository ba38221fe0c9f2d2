//! Finds out whether the cluster has members older than 3.5.
//!
//! Such members stop when they apply the requests with which newer members publish themselves and set the cluster version.
//! So in their presence, this member uses the requests of etcd 3.5 for both ([`machine::v2`]). Otherwise it must not use
//! those, because members of 3.7 stop at them.
//!
//! A cluster version of 3.5 or more means that there are no older members. A lower one means that there are, or that there
//! were until a moment ago. A new cluster has no version yet, so its members are asked for theirs. Members that start slowly
//! are waited for, once in the life of a cluster.

use std::time::Duration;

use machine::Version;
use raft::NodeId;
use tokio::time::{Instant, timeout};

use super::cluster_version::UNDECIDED;
use super::peer_versions;
use crate::state::RaftNode;

/// Maximum time to wait for the members of a new cluster, from the moment when it has a leader.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Pause before the members are asked again.
const RETRY: Duration = Duration::from_millis(50);

/// Returns whether the cluster has members older than 3.5. If necessary, waits for the members' answers, but at most
/// [`WAIT_MAX`] once there is a leader. After that, members without an answer count as new.
pub(crate) async fn exist(raft: &RaftNode) -> bool {
    let mut deadline = None;
    let mut changes = raft.pipeline.cluster.changes();
    loop {
        let known = raft.pipeline.cluster.get();
        if let Some(answer) = answer_by_versions(raft.local.version, known.membership.version()) {
            return answer;
        }
        // Before the first entries are applied, the members are unknown.
        let is_founded = known.membership.members().len() > 0;
        let versions = peer_versions::fetch(&raft.others()).await;
        if versions
            .iter()
            .any(|(_, version)| version.is_some_and(|version| !version.has_v3_cluster_requests()))
        {
            return true;
        }
        if is_founded && versions.iter().all(|(_, version)| version.is_some()) {
            return false;
        }
        if raft.status.leader() != NodeId::NONE {
            let end = *deadline.get_or_insert_with(|| Instant::now() + WAIT_MAX);
            if Instant::now() >= end {
                return false;
            }
        }
        // Look again when the members or the cluster version change. If the member stops, this future is dropped.
        let _ = timeout(RETRY, changes.changed()).await;
    }
}

/// Returns the answer if the versions of this member and of the cluster are sufficient for it.
fn answer_by_versions(own: Version, cluster: Option<Version>) -> Option<bool> {
    if own.one_below().has_v3_cluster_requests() {
        // The versions of members differ by at most one minor version.
        return Some(false);
    }
    let decided = cluster.filter(|version| *version > UNDECIDED)?;
    Some(!decided.has_v3_cluster_requests())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_version_tells_whether_members_are_older_than_3_5() {
        let [v3_5, v3_6, v3_7] = Version::EMULATED;
        assert_eq!(answer_by_versions(v3_5, Some(Version::v3(4, 0))), Some(true));
        assert_eq!(answer_by_versions(v3_5, Some(Version::v3(5, 0))), Some(false));
        assert_eq!(answer_by_versions(v3_5, Some(Version::v3(6, 0))), Some(false));
        assert_eq!(answer_by_versions(v3_5, Some(UNDECIDED)), None);
        assert_eq!(answer_by_versions(v3_5, None), None);
        assert_eq!(answer_by_versions(v3_6, None), Some(false));
        assert_eq!(answer_by_versions(v3_7, Some(Version::v3(6, 0))), Some(false));
    }
}
