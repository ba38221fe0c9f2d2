//! Finds members that refuse each other, because a restore has left one out or has given them different data.
//!
//! The other checks would see only the effects, and blame firewalls or lag. So this diagnosis has no other finding.

use std::collections::BTreeSet;

use super::Severity::Critical;
use super::{Check, Cluster, Diagnosis, Fix, Member, Problem, labels};
use crate::facts::RestoreConflict;

/// Two members that refuse each other.
struct Pair<'a> {
    ends: [&'a Member; 2],
    /// The end that was restored, if the other was left out.
    only_restored: Option<&'a Member>,
    evidence: String,
}

pub(super) fn diagnose(cluster: &Cluster) -> Option<Diagnosis> {
    let pairs = pairs(cluster);
    if pairs.is_empty() {
        return None;
    }
    let is_refused = |member: &&Member| {
        let serves = member.facts.as_ref().is_some_and(|facts| facts.has_leader);
        !serves && pairs.iter().flat_map(|pair| pair.ends).any(|end| end.info.id == member.info.id)
    };
    let refused = Vec::from_iter(cluster.members.iter().filter(is_refused));
    let Fix { advice, command } = fix(cluster, &pairs, &refused);
    // Both ends report the same conflict.
    let evidence = BTreeSet::from_iter(pairs.iter().map(|pair| pair.evidence.as_str()));
    let mut diagnosis = Diagnosis::default();
    diagnosis.found(Problem {
        check: Check::SplitCluster,
        severity: Critical,
        member: if let [member] = refused[..] { Some(member) } else { None },
        summary: "members refuse each other, because their data does not continue the same restore"
            .to_owned(),
        evidence: Vec::from_iter(evidence).join("; "),
        advice: &advice,
        command,
    });
    diagnosis.refer_to("reference/restore.md");
    diagnosis.skipped(None, "everything else, until all members have the same data");
    Some(diagnosis)
}

fn pairs(cluster: &Cluster) -> Vec<Pair<'_>> {
    let mut pairs = Vec::new();
    for (member, facts) in cluster.known() {
        for link in &facts.links {
            let Some(conflict) = link.restore_conflict else { continue };
            let Some(peer) = cluster.member(&link.to) else { continue };
            let (only_restored, evidence) = match conflict {
                RestoreConflict::OwnDataIsOld => (Some(peer), left_out(member, peer)),
                RestoreConflict::PeerDataIsOld => (Some(member), left_out(peer, member)),
                RestoreConflict::DifferentRestores => {
                    let mut names = [member.label(), peer.label()];
                    names.sort_unstable();
                    (None, format!("{} were restored from different data", names.join(" and ")))
                }
            };
            pairs.push(Pair { ends: [member, peer], only_restored, evidence });
        }
    }
    pairs
}

fn left_out(old: &Member, restored: &Member) -> String {
    format!("{} was left out of the restore of {}", old.label(), restored.label())
}

/// `etcdutl reset` needs a quorum of the others. It gives up a restore for older data only if it is told to.
fn fix(cluster: &Cluster, pairs: &[Pair<'_>], refused: &[&Member]) -> Fix {
    const RESTORE_ALL: &str = "stop all members, and restore each member from the same file";
    if !cluster.has_leader() {
        let advice = format!(
            "No group of members has a quorum. Start any member that is down. If there is still no quorum, {RESTORE_ALL}. Then check \
             again"
        );
        return Fix { advice, command: cluster.recheck() };
    }
    let mut restored = pairs.iter().filter_map(|pair| pair.only_restored);
    let gives_up_restore =
        restored.any(|one| refused.iter().any(|member| member.info.id == one.info.id));
    let names = labels(refused.iter().copied());
    Fix {
        advice: format!(
            "If you need the data of {names} instead, stop all members, and run etcdutl recover --in-place there. If a snapshot file has \
             the right data, {RESTORE_ALL}. If the members that serve have the right data, stop {names}, run this command there, and \
             follow the steps that it prints. The command moves the old data aside, and deletes nothing"
        ),
        command: if gives_up_restore {
            "etcdutl reset --skip-revision-check"
        } else {
            "etcdutl reset"
        }
        .to_owned(),
    }
}
