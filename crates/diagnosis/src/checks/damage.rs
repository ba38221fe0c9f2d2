//! The check of damaged data. A hash that differs does not tell which member is wrong, so it never leads to a replacement.

use super::Severity::Critical;
use super::{Check, Cluster, Diagnosis, Member, labels};
use crate::facts::Facts;

/// The check that compares members with each other.
const HASH: &str = "hash";

const REPLACED_BY_HAND: &str = ". If you have replaced its database with a good copy since the finding, only delete member/digest and any member/QUARANTINED, and restart it";

pub(super) fn check(cluster: &Cluster, out: &mut Diagnosis) {
    let has = |facts: &Facts, name: &str| facts.damage.iter().any(|check| check == name);
    for (member, facts) in cluster.known().filter(|(_, facts)| is_damaged(facts)) {
        out.found(
            (Check::Damage, Critical),
            Some(member),
            format!("scrubbing has found damage on {}", member.label()),
            format!(
                "failed checks: {}{}",
                facts.damage.join(", "),
                if has(facts, "digest") { REPLACED_BY_HAND } else { "" }
            ),
            fix(cluster, member, facts),
        );
    }
    let is_explained =
        cluster.known().any(|(_, facts)| has(facts, "digest") || has(facts, "quarantine"));
    let reporters: Vec<&Member> =
        cluster.known().filter(|(_, facts)| has(facts, HASH)).map(|(member, _)| member).collect();
    if !reporters.is_empty() && !is_explained {
        let suspects = cluster.known().filter(|(_, facts)| facts.is_suspect);
        let suspects: String = suspects
            .map(|(member, _)| format!("; {} is the most likely to be wrong", member.label()))
            .collect();
        out.found(
            (Check::Damage, Critical),
            None,
            "the members had different data at the last comparison".to_owned(),
            format!("reported by {}, whose own data may be right{suspects}", labels(reporters)),
            (
                "Find out which data is right before you replace a member: a majority can be copies of one damaged member. To compare them",
                cluster.hash_command(),
            ),
        );
    }
}

pub(super) fn is_damaged(facts: &Facts) -> bool {
    facts.damage.iter().any(|check| check != HASH)
}

fn fix(cluster: &Cluster, member: &Member, facts: &Facts) -> (&'static str, String) {
    let is_source =
        |other: &Member| !other.info.is_learner && !other.facts.as_ref().is_some_and(is_damaged);
    if !cluster.members.iter().any(is_source) {
        return (
            "No voter has intact files. Check the disks, and restore a backup with etcdutl snapshot restore. To save the current keys first",
            cluster.etcdctl_at(member, &["get", "", "--prefix", "--write-out=json"])
                + " >keys.json",
        );
    }
    // A damaged leader hands over as soon as a healthy voter has caught up.
    let is_needed = facts.is_leader && facts.damage.iter().any(|check| check == "digest");
    if is_needed || !cluster.known().any(|(other, _)| is_source(other)) {
        return (
            "Do not replace it yet: it may have the only current data. It sends no snapshot, so writes stop if the quorum needs a member \
             that is far behind. Start the members that are down. If they are lost, restore a backup, or accept its data: delete \
             member/digest and restart it. To see which members have caught up",
            cluster.etcdctl_at(member, &["endpoint", "status", "--cluster"]),
        );
    }
    let advice = match facts.wants_repair {
        true => {
            "It has asked the leader for a new database (--auto-repair). Check its disk. If none arrives, read the leader's log first: \
             if users, roles or leases differ, move the leadership to a member that is right. Only then replace this one, and start it with the settings that this prints"
        }
        false => "Check its disk. Replace it, and start it with the settings that this prints",
    };
    (advice, cluster.replace_command(member))
}
