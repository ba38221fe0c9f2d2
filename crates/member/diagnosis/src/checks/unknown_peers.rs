//! Finds a split from one side: members that are not in this cluster keep dialling one of its members as their peer.
//!
//! That does not show which side is right. A member that has lost its data and bootstrapped again looks just like the survivor that an
//! operator has recovered. So the advice covers both, and its command changes nothing.

use super::Severity::Critical;
use super::{Check, Cluster, Diagnosis, Problem, labels};
use crate::facts::{Facts, UnknownPeer};

pub(super) fn check(cluster: &Cluster, out: &mut Diagnosis) {
    let mut dialled = Vec::new();
    let mut evidence = Vec::new();
    let mut caller_urls = Vec::new();
    for (member, facts) in cluster.known() {
        let outsiders = facts.unknown_peers.iter().filter(|peer| is_outsider(facts, peer));
        caller_urls.extend(outsiders.clone().filter_map(|peer| peer.peer_url.as_deref()));
        let callers: Vec<String> = outsiders.map(describe).collect();
        if callers.is_empty() {
            continue;
        }
        dialled.push(member);
        evidence.push(format!(
            "{} has {} keys at revision {} in cluster {}, and is dialled by {}",
            member.label(),
            facts.keys.unwrap_or_default(),
            facts.revision.unwrap_or_default(),
            facts.cluster_id,
            callers.join(", ")
        ));
    }
    if dialled.is_empty() {
        return;
    }
    let names = labels(dialled);
    let caller = caller_urls.first().unwrap_or(&"PEER_URL_OF_A_CALLER");
    let advice = format!(
        "Clients can get different data from the two clusters, so first check which cluster has your keys. If the cluster of {names} was \
         recovered or restored, leave that cluster running. Stop the members that dial it, and run `etcdutl reset` on their machines. \
         Only if the cluster of {names} restarted empty and lacks your keys, stop its members, and run `etcdutl reset --peer {caller}` \
         on their machines. If those members are an unrelated cluster, remove {names} from that cluster's member list. Then check again"
    );
    out.found(Problem {
        check: Check::SplitCluster,
        severity: Critical,
        member: None,
        summary: format!("members of a separate cluster dial {names} as their peer"),
        evidence: evidence.join("; "),
        advice: &advice,
        command: cluster.recheck(),
    });
    out.refer_to("reference/doctor.md");
}

/// Whether a caller is outside this cluster. With the same cluster ID, it may be a new member of which a follower has not heard yet. So it
/// counts only at a member that takes part in every addition: the leader, or the only voter.
///
/// For example, kubeadm's first node lists only itself. Without its data it bootstraps again, and computes the same cluster ID.
fn is_outsider(dialled: &Facts, caller: &UnknownPeer) -> bool {
    if caller.cluster_id != dialled.cluster_id {
        return true;
    }
    let voters = dialled.members.iter().filter(|member| !member.is_learner);
    let is_only_voter = voters.map(|member| &member.id).eq([&dialled.id]);
    (dialled.is_leader || is_only_voter)
        && dialled.members.iter().all(|member| member.id != caller.id)
}

fn describe(peer: &UnknownPeer) -> String {
    format!("{} of cluster {}", peer.peer_url.as_ref().unwrap_or(&peer.id), peer.cluster_id)
}
