//! Checks of a member's process and machine: free disk space, file descriptors, the audit log, and whether it would start again.

use gotext::format_bytes;

use super::Severity::{Critical, Warning};
use super::{Check, Cluster, Diagnosis, Member, Problem};
use crate::command::command;
use crate::facts::{DATA_DIR, Descriptors, Facts, Volume};

/// A volume is reported this long before its member is short of space: two WAL segments.
const DISK_MARGIN_BYTES: u64 = 128_000_000;
/// The share at which members warn in their logs.
const DESCRIPTORS_WARNING_PERCENT: u64 = 80;

pub(super) fn check(cluster: &Cluster, out: &mut Diagnosis) {
    for (member, facts) in cluster.known() {
        let margin = |volume: &&Volume| volume.free_bytes.saturating_sub(volume.needed_bytes);
        let fullest = facts.volumes.iter().min_by_key(margin);
        for volume in &facts.volumes {
            disk_space(
                member,
                facts,
                volume,
                facts.is_short_of_space && fullest == Some(volume),
                out,
            );
        }
        if facts.is_retcd && !facts.is_restricted && facts.volumes.is_empty() {
            out.skipped(Some(member), "free disk space: the member has not reported it");
        }
        if let Some(found) = facts.descriptors {
            descriptors(cluster, member, found, out);
        }
        restart(cluster, member, facts, out);
        if let Some(problem) = facts.audit_problem.clone() {
            out.found(Problem {
                check: Check::AuditLog,
                severity: Warning,
                member: Some(member),
                summary: format!("{} cannot write its audit log", member.label()),
                evidence: problem,
                advice: "Repair the output of the audit log, or set another output and reload the member. To see the outputs",
                command: cluster.etcdctl_at(member, &["config", "show", "audit-log-outputs"]),
            });
        }
    }
}

/// `is_short`: the member says so, which under a quota it may do with any amount of free space.
fn disk_space(
    member: &Member,
    facts: &Facts,
    volume: &Volume,
    is_short: bool,
    out: &mut Diagnosis,
) {
    let Volume { path, free_bytes, needed_bytes, damaged_file_bytes, kept_bytes } = volume;
    if !is_short && *free_bytes >= needed_bytes.saturating_add(DISK_MARGIN_BYTES) {
        return;
    }
    let has_alarm =
        facts.alarms.iter().flatten().any(|(id, kind)| *id == facts.id && kind == "NOSPACE");
    let is_full = is_short || free_bytes < needed_bytes;
    let state = if is_full { "full" } else { "nearly full" };
    let severity = if is_full || has_alarm { Critical } else { Warning };
    // `needed_bytes` leaves out the writes that wait, whose size the member may not know.
    let needed = if is_short && free_bytes >= needed_bytes {
        "more".to_owned()
    } else {
        format!("at least {}", format_bytes(*needed_bytes))
    };
    let advice = match damaged_file_bytes {
        Some(bytes) => format!(
            "Move or delete {path}/member/db.damaged, which is left from a repair and takes {}. Never delete another file of the member",
            format_bytes(*bytes)
        ),
        None if !kept_bytes.is_empty() => {
            let describe = |(path, bytes): (&String, &u64)| format!("{path} ({})", format_bytes(*bytes));
            format!(
                "The member's earlier data is in {}. Move that data to another volume, or delete it if the cluster has all your data. \
                 Never delete another file of the member",
                Vec::from_iter(kept_bytes.iter().map(describe)).join(" and ")
            )
        }
        None => "Delete files that you do not need from the volume, or enlarge the volume or its quota. If the database takes the space, \
            delete keys, compact and defragment. Never delete a file of the member".to_owned(),
    };
    out.found(Problem {
        check: Check::DiskSpace,
        severity,
        member: Some(member),
        summary: format!("the disk of {} is {state}", member.label()),
        evidence: format!(
            "the volume of {path} has {} of free space, and its reserve needs {needed}",
            format_bytes(*free_bytes)
        ),
        advice: &format!(
            "{advice}. To see the free space, run this command on the member's machine"
        ),
        command: command(&["df", "-h", "--", path]),
    });
}

fn descriptors(cluster: &Cluster, member: &Member, found: Descriptors, out: &mut Diagnosis) {
    if found.open.saturating_mul(100) < found.limit.saturating_mul(DESCRIPTORS_WARNING_PERCENT) {
        return;
    }
    let advice = "Make the clients reuse their connections, or raise the member's limit (LimitNOFILE in systemd). Then check again";
    out.found(Problem {
        check: Check::FileDescriptors,
        severity: Warning,
        member: Some(member),
        summary: format!("{} is running out of file descriptors", member.label()),
        evidence: format!(
            "{} are open, and it refuses clients at about {}",
            found.open, found.limit
        ),
        advice,
        command: cluster.recheck(),
    });
}

fn restart(cluster: &Cluster, member: &Member, facts: &Facts, out: &mut Diagnosis) {
    if facts.is_retcd && !facts.is_restricted && facts.restart_problems.is_none() {
        out.skipped(
            Some(member),
            "whether it would start again: the member has not reported on its configuration and TLS files",
        );
    }
    if facts.has_refused_reload && facts.restart_problems.iter().flatten().next().is_none() {
        out.found(Problem {
            check: Check::Restart,
            severity: Warning,
            member: Some(member),
            summary: format!("{} has refused its last reload", member.label()),
            evidence: "it still has its earlier settings, but a restart would use the file"
                .to_owned(),
            advice: "Correct the member's runtime file. This command reloads the file, or shows the error",
            command: cluster.etcdctl_at(member, &["config", "reload"]),
        });
    }
    for (subject, error) in facts.restart_problems.iter().flatten() {
        let (severity, advice) = match subject.as_str() {
            DATA_DIR => (
                Critical,
                "Put the directory back, or correct its permissions. If the directory is lost, replace the member. Then check again",
            ),
            _ => (
                Warning,
                "Correct the file before the member restarts. The member's user must be able to read the file. Then check \
                again",
            ),
        };
        out.found(Problem {
            check: Check::Restart,
            severity,
            member: Some(member),
            summary: format!("{} would not start again, because of its {subject}", member.label()),
            evidence: error.clone(),
            advice,
            command: cluster.recheck(),
        });
    }
}
