//! Checks of the scheduled backups.

use std::collections::BTreeMap;

use super::Severity::Warning;
use super::{Check, Cluster, Diagnosis, Fix, Member, Problem, labels, span};
use crate::command::command;
use crate::facts::Backups;

/// Added to two intervals for the age of a backup.
const BACKUP_MARGIN_SECONDS: f64 = 600.0;

/// Added to the log interval for the age of a write that is not restorable yet. It covers a takeover.
const LOG_MARGIN_SECONDS: f64 = 60.0;

pub(super) fn check(cluster: &Cluster, out: &mut Diagnosis) {
    problems(cluster, out);
    unshared_store(cluster, out);
    age(cluster, out);
}

/// Reports each kind of problem once, with the evidence of the first member that has it.
fn problems(cluster: &Cluster, out: &mut Diagnosis) {
    let mut kinds: BTreeMap<&str, Report<'_>> = BTreeMap::new();
    for (member, facts) in cluster.known() {
        let Some(backups) = &facts.backups else { continue };
        for (kind, evidence) in &backups.problems {
            let first = Report {
                first: member,
                store_arguments: &backups.store_arguments,
                evidence,
                members: Vec::new(),
            };
            kinds.entry(kind).or_insert(first).members.push(member);
        }
    }
    for (kind, report) in kinds {
        let Fix { advice, command } = fix(cluster, kind, &report);
        out.found(Problem {
            check: Check::BackupProblem,
            severity: Warning,
            member: (report.members.len() == 1).then_some(report.first),
            summary: summary(kind).to_owned(),
            evidence: format!("{}: {}", labels(report.members), report.evidence),
            advice: &advice,
            command,
        });
    }
}

/// Reports a member that is alone with its store, although others have the same URL.
fn unshared_store(cluster: &Cluster, out: &mut Diagnosis) {
    let with_store =
        cluster.known().filter_map(|(member, facts)| Some((member, facts.backups.as_ref()?)));
    let all = Vec::from_iter(with_store.filter(|(_, backups)| !backups.store_markers.is_empty()));
    let sharing_with = |own: &Backups| {
        let sharing =
            all.iter().filter(|(_, other)| !other.store_markers.is_disjoint(&own.store_markers));
        sharing.count()
    };
    for &(member, own) in all.iter().filter(|(_, own)| sharing_with(own) == 1) {
        let others = all.iter().filter(|(other, backups)| {
            other.info.id != member.info.id && backups.store_arguments == own.store_arguments
        });
        let others = labels(others.map(|(other, _)| *other));
        let Some(url) = own.store_arguments.first().filter(|_| !others.is_empty()) else {
            continue;
        };
        out.found(Problem {
            check: Check::BackupProblem,
            severity: Warning,
            member: Some(member),
            summary: format!("the backup store of {} is not shared with the others", member.label()),
            evidence: format!("{url} has another marker file there than on {others}"),
            advice: "Check that the shared store is mounted on the member's machine. Backups on the machine's own disk are lost if the \
                machine is lost. Then take a backup on that member",
            command: cluster.etcdctl_at(member, &["snapshot", "create", "--new-store"]),
        });
    }
}

/// The members that have one kind of problem, with the store and the evidence of the first.
struct Report<'a> {
    first: &'a Member,
    store_arguments: &'a [String],
    evidence: &'a str,
    members: Vec<&'a Member>,
}

fn summary(kind: &str) -> &'static str {
    match kind {
        "store_missing" => "the backup store is missing",
        "other_cluster" => "the backup store has another cluster's backups",
        "clock" => "a wrong clock affects the backups",
        "damage" => "a backup is damaged or unreadable",
        "gap" => "the archived log has a gap",
        "prune" => "old backups cannot be deleted",
        "log" => "the log cannot be archived",
        _ => "backups fail",
    }
}

fn fix(cluster: &Cluster, kind: &str, report: &Report<'_>) -> Fix {
    let mut words = vec!["etcdutl", "snapshot", "list"];
    words.extend(report.store_arguments.iter().map(String::as_str));
    let list = command(&words);
    let create = cluster.etcdctl_at(report.first, &["snapshot", "create"]);
    let (advice, command) = match kind {
        "store_missing" => ("Bring the store back, and take a backup", create),
        "other_cluster" => (
            "Keep those backups. They can have writes that this cluster lacks, for example after `etcdutl recover`. To separate the \
             backups of the two clusters, give this cluster a new --backup-url. To see how far each timeline reaches",
            list,
        ),
        "clock" => ("Correct the clocks of the members. To see the times of the backups", list),
        "damage" => (
            "If the error is about a permission, the store or a newer format, fix that cause. For any other error, take a new backup. \
             Keep the old backup, because a part of it may still be restorable. To see what can be restored",
            format!("{list} --verify"),
        ),
        "gap" => (
            "You can restore the states before and after the gap. If a member logs `failed to close a gap`, fix that error. If no member \
             does, the gap stays until the backup before the gap expires. With a higher --max-wals, a longer outage of the store leaves \
             no gap. To see all gaps",
            list,
        ),
        "prune" => (
            "Allow the members to delete from the store; the next backup tries again. To see all backups",
            list,
        ),
        _ => ("Fix this error, and take a backup", create),
    };
    Fix { advice: advice.to_owned(), command }
}

/// Reports backups that are out of date: the newest that any member knows is older than two intervals, attempts have failed and there is
/// none, or [the archived log is late](late_log). While no attempt has failed, a backup may just take long, and gets ten more minutes.
///
/// For example, an hourly backup that is 125 minutes old is reported only after a failure.
fn age(cluster: &Cluster, out: &mut Diagnosis) {
    let all = || cluster.known().filter_map(|(_, facts)| facts.backups.as_ref());
    let Some(interval) = all().map(|backups| backups.interval_seconds).reduce(f64::min) else {
        if !cluster.is_restricted() {
            out.not_applicable(None, "backups: no member reports any (--backup-url)");
        }
        return;
    };
    let taker =
        cluster.known().filter(|(_, facts)| facts.backups.is_some()).map(|(member, _)| member);
    let Some(taker) = taker.min_by_key(|member| member.endpoint.is_none()) else { return };
    let failures = all().map(|backups| backups.failures).fold(0, u64::saturating_add);
    let margin = if failures > 0 { 0.0 } else { BACKUP_MARGIN_SECONDS };
    let newest_age = all().filter_map(|backups| backups.age_seconds).reduce(f64::min);
    let evidence = match newest_age {
        None if failures > 0 => "there is no backup".to_owned(),
        Some(age) if age > 2.0 * interval + margin => {
            format!(
                "the newest backup is {} old, and a backup is due every {}",
                span(age),
                span(interval)
            )
        }
        None | Some(_) => match late_log(cluster) {
            Some(lag) => format!("the archived log is {} behind", span(lag)),
            None => return,
        },
    };
    let advice = "Find the backup error in the members' logs, and fix it. Until then, you can write a backup to a file with etcdctl \
        snapshot save. After the fix, take a backup";
    out.found(Problem {
        check: Check::StaleBackup,
        severity: Warning,
        member: None,
        summary: "the backups are out of date".to_owned(),
        evidence: format!("{evidence}; {failures} attempts have failed"),
        advice,
        command: cluster.etcdctl_at(taker, &["snapshot", "create"]),
    });
}

/// Returns the highest lag of the archived log in seconds, if it exceeds the longest log interval by more than the margin.
fn late_log(cluster: &Cluster) -> Option<f64> {
    let mut lags = Vec::new();
    let mut intervals = Vec::new();
    for (_, facts) in cluster.known() {
        let Some(backups) = &facts.backups else { continue };
        intervals.extend(backups.log_interval_seconds);
        // Only the member that archives knows of a late upload. A member that is cut off does not know who archives.
        if facts.has_leader {
            lags.extend(backups.log_lag_seconds);
        }
    }
    let lag = lags.into_iter().reduce(f64::max)?;
    let lag_max = match intervals.into_iter().reduce(f64::max) {
        Some(interval) => interval + LOG_MARGIN_SECONDS,
        None => BACKUP_MARGIN_SECONDS,
    };
    (lag > lag_max).then_some(lag)
}
