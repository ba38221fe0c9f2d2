//! The check of damaged data. A hash that differs does not tell which member is wrong, so it never leads to a replacement.

use super::Severity::{Critical, Warning};
use super::{Check, Cluster, Diagnosis, Fix, Member, Problem, labels};
use crate::facts::Facts;

/// The check that compares members with each other.
const HASH: &str = "hash";

/// Whether this check has failed: `digest` if the database does not match its checksums, `quarantine` if the member has stopped serving.
pub(super) fn has(facts: &Facts, check: &str) -> bool {
    facts.damage.iter().any(|failed| failed == check)
}

pub(super) fn check(cluster: &Cluster, out: &mut Diagnosis) {
    for (member, facts) in cluster.known().filter(|(_, facts)| is_damaged(facts)) {
        let Fix { advice, command } = fix(cluster, member, facts);
        out.found(Problem {
            check: Check::Damage,
            severity: Critical,
            member: Some(member),
            summary: format!("scrubbing has found damage on {}", member.label()),
            evidence: format!("failed checks: {}", facts.damage.join(", ")),
            advice: &advice,
            command,
        });
    }
    for (member, _) in cluster.known().filter(|(_, facts)| facts.was_repaired && !is_damaged(facts))
    {
        let advice = "Check the member's disk. A restart of the member clears this warning. Then check again";
        out.found(Problem {
            check: Check::Damage,
            severity: Warning,
            member: Some(member),
            summary: format!(
                "the database of {} was damaged, and has been repaired",
                member.label()
            ),
            evidence: "its log has the finding".to_owned(),
            advice,
            command: cluster.recheck(),
        });
    }
    let is_explained =
        cluster.known().any(|(_, facts)| has(facts, "digest") || has(facts, "quarantine"));
    if !is_explained
        && let Some(evidence) = hashes_differ(cluster).or_else(|| revisions_differ(cluster))
    {
        let advice = "Find out which data is right before you replace a member. The majority can be wrong, if those members have copied \
            their data from one damaged member. To compare the members";
        out.found(Problem {
            check: Check::Damage,
            severity: Critical,
            member: None,
            summary: "the members had different data at the last comparison".to_owned(),
            evidence,
            advice,
            command: cluster.hash_command(),
        });
    }
}

fn hashes_differ(cluster: &Cluster) -> Option<String> {
    let reporters = labels_of(cluster, |facts| has(facts, HASH))?;
    let copies = labels_of(cluster, |facts| facts.is_unconfirmed).map_or(String::new(), |names| {
        format!("; unconfirmed databases, which may be copies: {names}")
    });
    Some(format!("reported by {reporters}, whose own data may be right{copies}"))
}

/// Finds a member that was left out of a restore, for example. It has the same log as the others, on top of other data.
fn revisions_differ(cluster: &Cluster) -> Option<String> {
    let expected = cluster.revision_before?;
    let is_short = |facts: &Facts| {
        facts.applied_index >= cluster.committed_before
            && facts.revision.is_some_and(|own| own < expected)
            && !is_damaged(facts)
    };
    let names = labels_of(cluster, is_short)?;
    Some(format!(
        "revision {expected} is missing on {names}, after the same entries. A restore may have left out a member"
    ))
}

/// Returns `None` if no member matches.
fn labels_of(cluster: &Cluster, matches: impl Fn(&Facts) -> bool) -> Option<String> {
    let members = cluster.known().filter(|(_, facts)| matches(facts)).map(|(member, _)| member);
    Some(labels(members)).filter(|names| !names.is_empty())
}

/// Whether a check other than the comparison of hashes has failed.
pub(super) fn is_damaged(facts: &Facts) -> bool {
    facts.damage.iter().any(|check| check != HASH)
}

/// Chooses the fix for a damaged member.
///
/// A replacement discards the member's data, so it is advised only if an intact voter has responded, from which the data can be copied.
/// A member whose database fails its checksums sends no snapshots, so the others may be far behind it. For such a member, an intact voter
/// must also lead in its place, which proves that this voter has all committed writes.
///
/// For example, the database of voter A fails its checksums:
///
/// | Voters B and C | Advice |
/// | --- | --- |
/// | B is intact, and leads | replace A, unless it is repaired |
/// | B is intact, but A leads or there is no leader | keep A, and start the members that are down |
/// | B is damaged, and C does not respond | the same, because C may be intact |
/// | both are damaged | recover or restore |
fn fix(cluster: &Cluster, member: &Member, facts: &Facts) -> Fix {
    debug_assert!(is_damaged(facts), "the member must not count as a source of its own data");
    let mut has_unknown_voter = false;
    let mut has_intact_voter = false;
    let mut has_intact_leader = false;
    for voter in &cluster.members {
        if voter.info.is_learner {
            continue;
        }
        match &voter.facts {
            None => has_unknown_voter = true,
            Some(other) if is_damaged(other) => {}
            Some(other) => {
                has_intact_voter = true;
                has_intact_leader |= other.is_leader;
            }
        }
    }
    if !has_intact_voter && !has_unknown_voter {
        return fix_all_voters(cluster);
    }
    // A damaged leader hands over as soon as an intact voter has caught up.
    let has_handed_over = has_intact_leader && !facts.is_leader;
    let may_be_ahead = has(facts, "digest") && !has_handed_over;
    if has_intact_voter && !may_be_ahead {
        replace(cluster, member, facts)
    } else {
        keep(cluster, member)
    }
}

/// Returns the fix for a cluster in which every voter reports damage.
fn fix_all_voters(cluster: &Cluster) -> Fix {
    let advice = "No voter has intact files. Check the disks, and keep the data directories, because they may have writes that the \
        backups lack. Stop the members, and run etcdutl recover --dry-run on their directories, including those of learners. Only if the \
        dry run fails, or finds fewer writes than a backup has, restore that backup with etcdutl snapshot restore. If no backup has all \
        writes, choose one member, and accept its data with etcdutl defrag --accept-damage. Then check again";
    Fix { advice: advice.to_owned(), command: cluster.recheck() }
}

fn keep(cluster: &Cluster, member: &Member) -> Fix {
    let advice = "Do not replace this member yet, because it may have the only current data. A damaged member sends no snapshot, so \
        writes stop if the quorum needs a member that is far behind. Start the members that are down. If those members are lost, keep \
        this member's data directory, and try etcdutl recover --dry-run on it. Only if the dry run fails, or finds fewer writes than a \
        backup has, restore the backup or accept the damaged data. To accept the data, stop the member, and run etcdutl defrag \
        --accept-damage. To see which members have caught up";
    let command = cluster.etcdctl_at(member, &["endpoint", "status", "--cluster"]);
    Fix { advice: advice.to_owned(), command }
}

/// Advises a replacement as the last resort, after the step that may make it unnecessary.
fn replace(cluster: &Cluster, member: &Member, facts: &Facts) -> Fix {
    let condition = if facts.wants_repair {
        "The member has asked the leader for a new database, and serves again when the database has arrived. Check the member's disk. If \
         the leader runs the original etcd, it sends no database, so choose another leader with etcdctl move-leader. Only if no database \
         arrives"
    } else if !has(facts, "digest") && has(facts, "quarantine") {
        "The member's checksums are valid, so compare the keys first. The majority can be wrong, if those members have copied their data \
         from one damaged member. If the other members are right"
    } else if facts.was_repaired {
        "The member was repaired before, so it waits before its next repair. Its log names any other obstacle. If its disk is failing, \
         replace the disk. If the member is still not repaired"
    } else {
        "Check the member's disk, and read in its log why it is not repaired. If you cannot fix that cause"
    };
    let (how, command) = cluster.replacement(member);
    Fix { advice: format!("{condition}, {how}"), command }
}
