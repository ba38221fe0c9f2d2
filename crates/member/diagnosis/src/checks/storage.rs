//! Checks of disks, space and alarms.

use std::collections::BTreeSet;

use gotext::format_bytes;

use super::Severity::{Critical, Warning};
use super::{Check, Cluster, Diagnosis, Fix, Member, Problem, span};
use crate::command::command;
use crate::facts::{Facts, SLOW_COMMIT_SECONDS, SLOW_FSYNC_SECONDS};

pub(super) const NOSPACE: &str = "NOSPACE";
const QUOTA_WARNING_PERCENT: u64 = 80;
const QUOTA_CRITICAL_PERCENT: u64 = 95;
/// Less free space than this, or than a tenth of the quota, is not worth a defragmentation.
const FREE_BYTES_MIN: u64 = 100 << 20;
/// A database up to this size is compacted or defragmented within five seconds, also on a slow disk.
const QUICK_DATABASE_BYTES: u64 = 20_000_000;
/// Fewer old revisions than this are not worth a compaction.
const OLD_REVISIONS_MIN: i64 = 10_000;
const COMPACTION_AGE_MAX_SECONDS: f64 = 86_400.0;

pub(super) fn check(cluster: &Cluster, out: &mut Diagnosis) {
    for (member, facts) in cluster.known() {
        disk(cluster, member, facts, out);
    }
    // A compaction is for the whole cluster, and fails when it is repeated. Only the first finding, that of the fullest member, has it.
    let mut compact = compaction_command(cluster);
    let mut fullest_first: Vec<_> = cluster.known().collect();
    fullest_first.sort_by_key(|(_, facts)| std::cmp::Reverse(quota_percent(facts)));
    for (member, facts) in fullest_first {
        size(cluster, member, facts, &mut compact, out);
    }
    alarms(cluster, out);
    compaction(cluster, compact, out);
}

fn disk(cluster: &Cluster, member: &Member, facts: &Facts, out: &mut Diagnosis) {
    if facts.waits_for_space() {
        return;
    }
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
            None if facts.is_status_only => {}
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
        other.info.id != member.info.id
            && !other.info.is_learner
            && !is_slow
            && facts.stalled.is_none()
    };
    let (advice, command) = match cluster.known().find(is_successor) {
        Some((other, _)) if facts.is_leader => (
            "Give the member a faster disk that nothing else uses. Until then, move the leadership",
            cluster.etcdctl_at(member, &["move-leader", cluster.argument_for(other)]),
        ),
        Some(_) | None => (
            "Give the member a faster disk that nothing else uses. To see the load of the disk, run iostat -x 1 on the member's machine. \
             Then check again",
            cluster.recheck(),
        ),
    };
    let summary = format!("the disk of {} is {state}", member.label());
    out.found(Problem {
        check: Check::SlowDisk,
        severity,
        member: Some(member),
        summary,
        evidence: evidence.join("; "),
        advice,
        command,
    });
}

fn quota_percent(facts: &Facts) -> Option<u64> {
    Some(facts.db_bytes?.saturating_mul(100) / facts.quota_bytes()?)
}

/// Returns a command that drops all history, unless there is none.
fn compaction_command(cluster: &Cluster) -> Option<String> {
    let revision = cluster.known().filter_map(|(_, facts)| facts.revision).max()?;
    let compacted = cluster.known().filter_map(|(_, facts)| facts.compact_revision).max();
    let arguments = ["compaction", "--physical", &revision.to_string()];
    (Some(revision) > compacted).then(|| with_long_timeout(cluster).etcdctl(None, &arguments))
}

/// Compacting or defragmenting a large database takes longer than etcdctl's default timeout.
fn with_long_timeout(cluster: &Cluster) -> Cluster {
    let mut cluster = cluster.clone();
    if cluster.known().any(|(_, facts)| facts.db_bytes > Some(QUICK_DATABASE_BYTES)) {
        cluster.connection.set("command-timeout", "1h");
    }
    cluster
}

/// Returns the end of the advice to defragment a member, and the command.
fn defrag(cluster: &Cluster, member: &Member, facts: &Facts) -> (&'static str, String) {
    match (member.info.is_learner, &facts.data_dir) {
        (false, _) => {
            ("defragment the member", with_long_timeout(cluster).etcdctl_at(member, &["defrag"]))
        }
        (true, Some(path)) => (
            "stop the learner, because a learner refuses etcdctl defrag. Run this command on its machine, and start the learner again",
            command(&["etcdutl", "defrag", &format!("--data-dir={path}")]),
        ),
        (true, None) => (
            "stop the learner, because a learner refuses etcdctl defrag. Run etcdutl defrag on its machine, and start the learner again. \
             For the usage",
            command(&["etcdutl", "defrag", "--help"]),
        ),
    }
}

/// Like [`defrag`], after a compaction. A member that has not applied the compaction yet would free nothing, and a linearizable read
/// waits until it has. A learner refuses such a read.
fn defrag_compacted(cluster: &Cluster, member: &Member, facts: &Facts) -> (&'static str, String) {
    let (how, defrag) = defrag(cluster, member, facts);
    let revision = cluster.known().filter_map(|(_, facts)| facts.revision).max();
    if member.info.is_learner || facts.compact_revision >= revision {
        return (how, defrag);
    }
    let read = with_long_timeout(cluster).etcdctl_at(member, &["get", "health", "--keys-only"]);
    let how = if facts.is_retcd {
        "defragment the member (the read waits for the compaction)"
    } else {
        "defragment the member (the original etcd compacts in the background, so run doctor again afterwards)"
    };
    (how, format!("{read} && {defrag}"))
}

/// Reports a database file that is mostly free space, or near its quota. The first finding that needs `compact` takes it.
fn size(
    cluster: &Cluster,
    member: &Member,
    facts: &Facts,
    compact: &mut Option<String>,
    out: &mut Diagnosis,
) {
    let Some((total, in_use)) = facts.db_bytes.zip(facts.db_in_use_bytes) else {
        return out.skipped(
            Some(member),
            "quota and fragmentation: the database size is not in the metrics",
        );
    };
    let name = member.label();
    let (how, defrag) = defrag(cluster, member, facts);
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
        out.found(Problem {
            check: Check::Fragmentation,
            severity: Warning,
            member: Some(member),
            summary,
            evidence: sizes.clone(),
            advice: &format!("To free the space, {how}"),
            command: defrag.clone(),
        });
    }
    if facts.is_status_only && quota.is_none() {
        out.skipped(Some(member), "the quota: it is not in the member's status");
    }
    let Some((quota, percent)) = quota.zip(quota_percent(facts)) else { return };
    if percent < QUOTA_WARNING_PERCENT {
        return;
    }
    let summary = format!("{name} has used {percent} % of its quota of {}", format_bytes(quota));
    // The voters have the same keys, so their own findings say whether the cluster must delete or compact.
    if member.info.is_learner && facts.is_retcd {
        let advice =
            format!("Before you promote this learner, raise its --quota-backend-bytes, or {how}");
        return out.found(Problem {
            check: Check::Quota,
            severity: Warning,
            member: Some(member),
            summary,
            evidence: sizes,
            advice: &advice,
            command: defrag,
        });
    }
    let (how, defrag) = defrag_compacted(cluster, member, facts);
    let (how, command) = match compact.take() {
        Some(compact) if member.info.is_learner => (
            "To drop the history, after which doctor says how to defragment this learner"
                .to_owned(),
            compact,
        ),
        Some(compact) => {
            (format!("To drop the history and {how}"), format!("{compact} && {defrag}"))
        }
        None => (format!("To free the space of compacted history, {how}"), defrag),
    };
    out.found(Problem {
        check: Check::Quota,
        severity: if percent >= QUOTA_CRITICAL_PERCENT { Critical } else { Warning },
        member: Some(member),
        summary,
        evidence: sizes,
        advice: &format!(
            "Delete keys (etcdctl top shows the largest), or raise --quota-backend-bytes. {how}"
        ),
        command,
    });
}

fn alarms(cluster: &Cluster, out: &mut Diagnosis) {
    if cluster.known().all(|(_, facts)| facts.alarms.is_none()) {
        if !cluster.is_restricted() {
            out.skipped(None, "alarms: no member has reported its status");
        }
        return;
    }
    let active: BTreeSet<_> =
        cluster.known().flat_map(|(_, facts)| facts.alarms.iter().flatten()).collect();
    let has_corruption = active.iter().any(|(id, kind)| is_corruption(cluster, id, kind));
    for (id, kind) in active {
        let member = cluster.member(id);
        let name = member.map_or(id.as_str(), Member::label);
        let effect = if kind == NOSPACE && !has_corruption {
            "the cluster refuses puts"
        } else {
            "the cluster refuses requests"
        };
        let Fix { advice, command } = fix_for_alarm(cluster, id, kind, has_corruption);
        out.found(Problem {
            check: Check::Alarm,
            severity: Critical,
            member,
            summary: format!("{effect} because of a {kind} alarm"),
            evidence: format!("{name} has the alarm {kind}"),
            advice: &advice,
            command,
        });
    }
}

/// Whether an alarm reports wrong data on a member that may still be in the cluster. ID 0 stands for an unidentified member.
fn is_corruption(cluster: &Cluster, id: &str, kind: &str) -> bool {
    kind != NOSPACE && (id == "0" || cluster.is_list_guessed || cluster.member(id).is_some())
}

/// Chooses the fix for the alarm of member `id`. `has_corruption` says whether any active alarm [reports wrong data](is_corruption).
///
/// `etcdctl alarm disarm` clears all alarms, and would let a corrupt member serve again. So no alarm gets that command while the cluster
/// has corruption. Otherwise all get it, except an alarm for disk space, which ends by itself.
///
/// For example, A has CORRUPT, and B has NOSPACE for its quota. A's fix compares the hashes, and B's says to resolve A's alarm first.
/// After A's removal, both get `alarm disarm`.
fn fix_for_alarm(cluster: &Cluster, id: &str, kind: &str, has_corruption: bool) -> Fix {
    if is_corruption(cluster, id, kind) {
        debug_assert!(has_corruption, "this is one of the active alarms");
        let advice = "Replace the member whose data differs. Run etcdctl alarm disarm only when all hashes are equal. To compare the \
            hashes";
        return Fix { advice: advice.to_owned(), command: cluster.hash_command() };
    }
    if has_corruption {
        let advice = "Resolve the CORRUPT alarm of the damaged member first, because etcdctl alarm disarm clears all alarms. Then check again";
        return Fix { advice: advice.to_owned(), command: cluster.recheck() };
    }
    if kind == NOSPACE
        && let Some(Member { facts: Some(facts), .. }) = cluster.member(id)
        && facts.is_short_of_space
    {
        let advice = "Free disk space, or delete keys and compact. An alarm for disk space ends by itself. Then check again";
        return Fix { advice: advice.to_owned(), command: cluster.recheck() };
    }
    let advice = if kind != NOSPACE {
        "That member has been removed, so clear the alarm"
    } else if !cluster.is_restricted() && cluster.members.iter().all(has_room) {
        "No member is near its quota or reports a full volume. The alarm may have come with a restored backup. Clear it"
    } else {
        "Compact and defragment, or raise --quota-backend-bytes. If the member logs \"the volume is nearly full\", free disk space \
         instead of raising the quota. Then clear the alarm"
    };
    Fix { advice: advice.to_owned(), command: cluster.etcdctl(None, &["alarm", "disarm"]) }
}

/// Whether a member is known to use less than half of its quota, and reports no lack of disk space.
fn has_room(member: &Member) -> bool {
    let Some(facts) = &member.facts else { return false };
    !facts.is_short_of_space && quota_percent(facts).is_some_and(|percent| percent < 50)
}

fn compaction(cluster: &Cluster, compact: Option<String>, out: &mut Diagnosis) {
    for (member, count) in
        cluster.known().filter_map(|(member, facts)| Some((member, facts.unreachable_retention?)))
    {
        let advice = "Set --auto-compaction-retention to a number of revisions, or use --auto-compaction-mode=periodic. Then check again";
        out.found(Problem {
            check: Check::NoCompaction,
            severity: Warning,
            member: Some(member),
            summary: format!("the auto-compaction of {} never compacts", member.label()),
            evidence: format!("it keeps {count} revisions. In revision mode, each nanosecond of a duration counts as one"),
            advice,
            command: cluster.recheck(),
        });
    }
    if cluster.is_restricted()
        || cluster.known().any(|(_, facts)| facts.compacts_automatically == Some(true))
    {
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
        let (next, command) = match compact {
            Some(compact) => ("To drop the history now", compact),
            None => ("Then check again", cluster.recheck()),
        };
        let advice = format!(
            "Unless you keep the history on purpose, set --auto-compaction-retention=1h on all members. {next}"
        );
        out.found(Problem {
            check: Check::NoCompaction,
            severity: Warning,
            member: None,
            summary: "nothing compacts the history, so the database keeps growing".to_owned(),
            evidence: format!("{revisions} revisions are kept for {keys} keys; compacted: {when}"),
            advice: &advice,
            command,
        });
    }
}
