//! Checks of disks, space and alarms.

use std::collections::BTreeSet;

use gotext::format_bytes;

use super::Severity::{Critical, Warning};
use super::{Check, Cluster, Diagnosis, Member, span};
use crate::facts::{Facts, SLOW_COMMIT_SECONDS, SLOW_FSYNC_SECONDS};

const QUOTA_WARNING_PERCENT: u64 = 80;
const QUOTA_CRITICAL_PERCENT: u64 = 95;
/// Less free space than this, or than a tenth of the quota, is not worth a defragmentation.
const FREE_BYTES_MIN: u64 = 100 << 20;
/// Fewer old revisions than this are not worth a compaction.
const OLD_REVISIONS_MIN: i64 = 10_000;
const COMPACTION_AGE_MAX_SECONDS: f64 = 86_400.0;

pub(super) fn check(cluster: &Cluster, out: &mut Diagnosis) {
    for (member, facts) in cluster.known() {
        disk(cluster, member, facts, out);
        size(member, facts, out);
    }
    alarms(cluster, out);
    compaction(cluster, out);
}

fn disk(cluster: &Cluster, member: &Member, facts: &Facts, out: &mut Diagnosis) {
    let mut evidence: Vec<String> =
        facts.stalled.iter().map(|stage| format!("its {stage} makes no progress")).collect();
    let timed = [
        ("WAL syncs", facts.wal_fsync, SLOW_FSYNC_SECONDS),
        ("database commits", facts.backend_commit, SLOW_COMMIT_SECONDS),
    ];
    for (what, latency, limit) in timed {
        match latency {
            Some(latency) if latency.is_slow() => evidence.push(format!(
                "{} of {} {what} in {} took over {}",
                latency.slow,
                latency.count,
                span(latency.window_seconds),
                span(limit)
            )),
            Some(_) => {}
            None => out
                .skipped(Some(member), &format!("{what}: their durations are not in the metrics")),
        }
    }
    if evidence.is_empty() {
        return;
    }
    let (severity, state) =
        if facts.stalled.is_some() { (Critical, "stalled") } else { (Warning, "slow") };
    let is_successor = |(other, facts): &(&Member, &Facts)| {
        let is_slow =
            [facts.wal_fsync, facts.backend_commit].iter().flatten().any(crate::Latency::is_slow);
        !other.info.is_learner && !is_slow && facts.stalled.is_none()
    };
    let fix = match cluster.known().find(is_successor).filter(|_| facts.is_leader) {
        Some((other, _)) => (
            "Give it a faster disk that nothing else uses. Until then, move the leadership",
            format!("{} move-leader {}", member.etcdctl(), other.info.id),
        ),
        None => (
            "Give it a faster disk that nothing else uses. To see the disk's load",
            "iostat -x 1".to_owned(),
        ),
    };
    let summary = format!("the disk of {} is {state}", member.label());
    out.found((Check::SlowDisk, severity), Some(member), summary, evidence.join("; "), fix);
}

fn size(member: &Member, facts: &Facts, out: &mut Diagnosis) {
    let Some((total, in_use)) = facts.db_bytes.zip(facts.db_in_use_bytes) else {
        return out.skipped(
            Some(member),
            "quota and fragmentation: the database size is not in the metrics",
        );
    };
    let (name, defrag) = (member.label(), format!("{} defrag", member.etcdctl()));
    let sizes = format!(
        "its file has {}, of which {} are in use",
        format_bytes(total),
        format_bytes(in_use)
    );
    let free = total.saturating_sub(in_use);
    let quota = facts.quota_bytes();
    if free >= in_use
        && free >= quota.map_or(FREE_BYTES_MIN, |quota| FREE_BYTES_MIN.min(quota / 10))
    {
        let summary = format!("most of the database file of {name} is free space");
        out.found(
            (Check::Fragmentation, Warning),
            Some(member),
            summary,
            sizes.clone(),
            ("Defragment it", defrag.clone()),
        );
    }
    let Some(quota) = quota else { return };
    let percent = total.saturating_mul(100) / quota;
    if percent >= QUOTA_WARNING_PERCENT {
        out.found(
            (Check::Quota, if percent >= QUOTA_CRITICAL_PERCENT { Critical } else { Warning }),
            Some(member),
            format!("{name} has used {percent} % of its quota of {}", format_bytes(quota)),
            sizes,
            (
                "Delete keys (etcdctl top shows the largest), or raise --quota-backend-bytes. To drop the history and free its space",
                match facts.revision.filter(|revision| Some(*revision) > facts.compact_revision) {
                    Some(revision) => format!("{} compaction --physical {revision} && {defrag}", member.etcdctl()),
                    None => defrag,
                },
            ),
        );
    }
}

fn alarms(cluster: &Cluster, out: &mut Diagnosis) {
    if cluster.known().all(|(_, facts)| facts.alarms.is_none()) {
        return out.skipped(None, "alarms: no member has reported its status");
    }
    let active: BTreeSet<_> =
        cluster.known().flat_map(|(_, facts)| facts.alarms.iter().flatten()).collect();
    for (id, kind) in active {
        let member = cluster.member(id);
        let name = member.map_or(id.as_str(), Member::label);
        let (effect, advice) = match kind.as_str() {
            "NOSPACE" => (
                "the cluster refuses puts",
                "Compact and defragment, or raise --quota-backend-bytes. If the member logs \"the volume is nearly full\", free disk space instead of raising the quota. Then",
            ),
            _ => (
                "the cluster refuses requests",
                "Compare the members with etcdctl endpoint hashkv --cluster, and replace the one that differs. Then",
            ),
        };
        let evidence = format!("{name} has the alarm {kind}");
        let fix = (advice, format!("{} alarm disarm", cluster.etcdctl(None)));
        out.found(
            (Check::Alarm, Critical),
            member,
            format!("{effect} because of a {kind} alarm"),
            evidence,
            fix,
        );
    }
}

fn compaction(cluster: &Cluster, out: &mut Diagnosis) {
    if cluster.known().any(|(_, facts)| facts.compacts_automatically == Some(true)) {
        return;
    }
    let history =
        |(_, facts): (_, &Facts)| Some((facts.revision?, facts.compact_revision?, facts.keys?));
    let Some((revision, compacted, keys)) = cluster.known().filter_map(history).max() else {
        return out.skipped(None, "compaction: the revisions are not in the metrics");
    };
    let since =
        cluster.known().filter_map(|(_, facts)| facts.uncompacted_seconds).fold(0.0, f64::max);
    let revisions = revision.saturating_sub(compacted.max(0));
    // etcd does not show its retention, which may not have passed yet.
    let is_off = cluster.known().all(|(_, facts)| facts.compacts_automatically == Some(false));
    let is_overdue = (is_off && compacted <= 0) || since > COMPACTION_AGE_MAX_SECONDS;
    if is_overdue && revisions.saturating_sub_unsigned(keys) >= OLD_REVISIONS_MIN {
        let when =
            if compacted <= 0 { "never".to_owned() } else { format!("not for {}", span(since)) };
        out.found(
            (Check::NoCompaction, Warning),
            None,
            "nothing compacts the history, so the database keeps growing".to_owned(),
            format!("{revisions} revisions are kept for {keys} keys; compacted: {when}"),
            (
                "Unless you keep it on purpose, set --auto-compaction-retention=1h on all members. To drop the history now",
                format!("{} compaction {revision}", cluster.etcdctl(None)),
            ),
        );
    }
}
