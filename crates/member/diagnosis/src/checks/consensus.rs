//! Checks of quorum, lag and elections.

use super::Severity::{Critical, Warning};
use super::network::{is_down, views};
use super::{Check, Cluster, Diagnosis, LocalMember, Member, Problem, labels, span};
use crate::facts::{Facts, Stuck};

/// This many elections within [`ELECTION_WINDOW_SECONDS`] are too many. A rolling restart of three members causes up to three.
const ELECTIONS_MIN: u64 = 4;
const ELECTION_WINDOW_SECONDS: f64 = 900.0;

/// The advice for a member whose data directory says why it does not start. That message has the steps.
const HINDERED: &str =
    "Before you start the member, follow the message in the evidence. To see the member's log";

pub(super) fn check(cluster: &Cluster, out: &mut Diagnosis) {
    for member in cluster.members.iter().filter(|member| member.facts.is_none()) {
        missing(cluster, member, out);
    }
    quorum(cluster, out);
    stuck(cluster, out);
    lag(cluster, out);
    elections(cluster, out);
}

/// After a restart, a member leaves the connections of clients waiting until it has reached a quorum.
pub(super) fn silence(cluster: &Cluster, silent: &[String], out: &mut Diagnosis) {
    if silent.is_empty() {
        return;
    }
    let advice = "Start the missing members, or repair their links. To see why a retcd member waits, run doctor on its machine, as root \
        and without endpoints. Only if a majority is lost for good, use etcdutl recover --in-place on a survivor. Then check again";
    out.found(Problem {
        check: Check::NoQuorum,
        severity: Critical,
        member: None,
        summary: "no endpoint serves clients, probably because the cluster has no quorum".to_owned(),
        evidence: format!(
            "{} accepted a connection but did not respond, like a restarted member that waits for a quorum, or a hung process",
            silent.join(", ")
        ),
        advice,
        command: cluster.recheck(),
    });
}

/// Reports the member on this machine when no other can be asked about it.
pub(super) fn local_without_peers(cluster: &Cluster, out: &mut Diagnosis) {
    let Some(local) = &cluster.local else { return };
    let Some(evidence) = &local.down_evidence else {
        let what = format!(
            "{}, on this machine, which runs but does not respond. If the member has no data and waits to join, its log has the next \
             step: {}",
            local.name, local.log_command
        );
        return out.skipped(None, &what);
    };
    let mut member = Member::default();
    member.info.name.clone_from(&local.name);
    let advice = match local.hindrance {
        Some(_) => HINDERED,
        None => {
            "Start the member, and check the other machines too. Keep the member's data, which may be the last copy. To see why the \
             member is down"
        }
    };
    out.found(Problem {
        check: Check::MemberDown,
        severity: Warning,
        member: Some(&member),
        summary: format!("{}, on this machine, is down", local.name),
        evidence: with_hindrance(evidence.clone(), Some(local)),
        advice,
        command: local.log_command.clone(),
    });
}

/// Reports a member without facts.
fn missing(cluster: &Cluster, member: &Member, out: &mut Diagnosis) {
    let error = member.error.as_deref().unwrap_or("no response");
    if !is_down(cluster, member) {
        let what = match cluster.known().all(|(_, facts)| facts.is_status_only) {
            true => "everything, even whether its peers reach it",
            false => "everything but its links, which are up",
        };
        return out.skipped(Some(member), &format!("{what}: {error}"));
    }
    if cluster.is_list_guessed {
        return out.skipped(
            Some(member),
            "whether it is down or was removed: the member list is unknown",
        );
    }
    let from_peer = cluster.known().find_map(|(other, _)| {
        Some(format!(" ({}: {})", other.label(), views(other, member).next()?.error.as_ref()?))
    });
    let place = if cluster.as_local(member).is_some() { ", on this machine," } else { "" };
    let state = if member.info.name.is_empty() && cluster.has_leader() {
        "was added, but has never started"
    } else {
        "is down"
    };
    let (advice, command) = fix_for_down(cluster, member);
    out.found(Problem {
        check: Check::MemberDown,
        severity: Warning,
        member: Some(member),
        summary: format!("{}{place} {state}", member.label()),
        evidence: with_hindrance(
            format!("its peers do not reach it{}; {error}", from_peer.unwrap_or_default()),
            cluster.as_local(member),
        ),
        advice,
        command,
    });
}

fn with_hindrance(evidence: String, local: Option<&LocalMember>) -> String {
    match local.and_then(|local| local.hindrance.as_ref()) {
        Some(hindrance) => format!("{evidence}; {hindrance}"),
        None => evidence,
    }
}

/// Advises a change of the membership only if there is a leader, and the member cannot make that change itself.
fn fix_for_down(cluster: &Cluster, member: &Member) -> (&'static str, String) {
    let joins_by_itself = cluster.all_have("auto-join");
    if let Some(local) = cluster.as_local(member) {
        let advice = if local.hindrance.is_some() {
            HINDERED
        } else if cluster.has_leader() && !joins_by_itself {
            "Remove the cause, and start the member. Only if its data is lost or damaged, run etcdutl reset before the start. To see why \
             the member is down"
        } else {
            "Remove the cause, and start the member. To see why the member is down"
        };
        return (advice, local.log_command.clone());
    }
    let remove = cluster.etcdctl(Some(member), &["member", "remove", &member.info.id]);
    if !cluster.has_leader() {
        ("Start the member, or repair its links. Then check again", cluster.recheck())
    } else if member.info.name.is_empty() {
        ("Start the member. If it was added by mistake, remove it", remove)
    } else if member.info.is_learner {
        ("Start the learner. Only if the learner is gone for good, remove it", remove)
    } else if joins_by_itself {
        (
            "Start the member, or repair its links. If its data is lost, the member joins again by itself. Then check again",
            cluster.recheck(),
        )
    } else {
        (
            "Start the member, or repair its links. Only if its data is lost, replace the member with this command, and start it with \
             the settings that the command prints",
            cluster.replace_command(member),
        )
    }
}

/// Reports a lost quorum if no member has a leader, or no majority of the voters is up. Warns if exactly a majority of several voters is up.
///
/// For example, of five voters, two that are up are critical, three are a warning, and four are neither. A guessed member list may
/// have removed members and learners, so then only the leader counts.
fn quorum(cluster: &Cluster, out: &mut Diagnosis) {
    let voters: Vec<&Member> =
        cluster.members.iter().filter(|member| !member.info.is_learner).collect();
    let up = voters.iter().filter(|member| !is_down(cluster, member)).count();
    let needed = voters.len() / 2 + 1;
    let is_counted = !cluster.is_list_guessed;
    let evidence = if is_counted {
        format!("{up} of {} voters are up, and a quorum needs {needed}", voters.len())
    } else {
        "the number of voters is unknown".to_owned()
    };
    if (is_counted && up < needed) || !cluster.has_leader() {
        let leaderless = labels(
            cluster.known().filter(|(_, facts)| !facts.has_leader).map(|(member, _)| member),
        );
        let evidence = if leaderless.is_empty() {
            evidence
        } else {
            format!("{evidence}; no leader on {leaderless}")
        };
        let advice = "Start the missing members, or repair their links. Only if a majority is lost for good, stop the survivors, and run \
            this command on one survivor";
        out.found(Problem {
            check: Check::NoQuorum,
            severity: Critical,
            member: None,
            summary: "the cluster has no quorum, so writes and linearizable reads fail".to_owned(),
            evidence,
            advice,
            command: "etcdutl recover --in-place".to_owned(),
        });
    } else if is_counted && up == needed && voters.len() > 1 {
        let is_too_small = up == voters.len();
        let advice = if !is_too_small {
            "Bring the missing members back. Then check again"
        } else if voters.len() < cluster.members.len() {
            "A learner has no vote. Promote the learner when it has caught up, unless it promotes itself. Then check again"
        } else {
            "Add a third member. Then check again"
        };
        let summary = "one more failure loses the quorum".to_owned();
        out.found(Problem {
            check: Check::NoSpareMember,
            severity: Warning,
            member: None,
            summary,
            evidence,
            advice,
            command: cluster.recheck(),
        });
        if is_too_small {
            out.refer_to("tasks/add-member.md");
        }
    }
}

/// Reports the members that send their clients away. A lost quorum and a stalled disk have findings of their own.
fn stuck(cluster: &Cluster, out: &mut Diagnosis) {
    if !cluster.has_leader() {
        return;
    }
    for (member, facts) in cluster.known().filter(|(_, facts)| facts.stalled.is_none()) {
        let Some(Stuck { cause, peers }) = &facts.stuck else { continue };
        let repair_link = "Repair the link: check firewalls, routes and the MTU, in both directions. The member then catches up by itself. Then check again";
        let (what, advice) = match cause.as_str() {
            "cut-off" => ("it cannot reach a leader with a quorum", repair_link),
            "slow-link" => ("the leader's entries do not reach it in time", repair_link),
            _ => (
                "it applies entries too slowly",
                "Check the member's disk and CPU. The member catches up by itself. Then check again",
            ),
        };
        let links = match peers.as_slice() {
            [] => String::new(),
            peers => format!("; the cause is its link to {}", peers.join(" and ")),
        };
        out.found(Problem {
            check: Check::StuckMember,
            severity: Critical,
            member: Some(member),
            summary: format!("{} is stuck, and sends its clients to other members", member.label()),
            evidence: format!("{what}{links}"),
            advice,
            command: cluster.recheck(),
        });
    }
}

fn lag(cluster: &Cluster, out: &mut Diagnosis) {
    let committed = cluster
        .known()
        .map(|(_, facts)| facts.commit_index)
        .fold(cluster.committed_before, u64::max);
    let lags = |facts: &Facts| {
        facts.applied_index < cluster.committed_before
            && !facts.is_withdrawn()
            && (facts.stuck.is_none() || facts.stalled.is_some())
            && !super::damage::has(facts, "quarantine")
    };
    for (member, facts) in cluster.known().filter(|(_, facts)| lags(facts)) {
        let behind = committed - facts.applied_index;
        let advice = "Check the member's disk, links and load. When the cause is gone, the member catches up by itself. To follow its progress";
        out.found(Problem {
            check: Check::LaggingMember,
            severity: Warning,
            member: Some(member),
            summary: format!("{} is more than a second behind", member.label()),
            evidence: format!(
                "it has applied index {}, {behind} entries behind the cluster",
                facts.applied_index
            ),
            advice,
            command: cluster.etcdctl_at(member, &["endpoint", "status"]),
        });
    }
}

fn elections(cluster: &Cluster, out: &mut Diagnosis) {
    let counts = cluster.known().filter_map(|(member, facts)| Some((member, facts.elections?)));
    let frequent = counts.filter(|(_, elections)| {
        let windows = (elections.window_seconds / ELECTION_WINDOW_SECONDS).floor().max(1.0);
        elections.count as f64 / windows >= ELECTIONS_MIN as f64
    });
    if let Some((member, elections)) = frequent.max_by_key(|(_, elections)| elections.count) {
        let advice = "Look for slow disks, slow links and CPU limits, or raise --election-timeout on all members. The members log each change as \
            \"elected leader\". To see the current leader and term";
        out.found(Problem {
            check: Check::FrequentElections,
            severity: Warning,
            member: None,
            summary: "the leader changes often".to_owned(),
            evidence: format!(
                "{} has seen {} leader changes in {}",
                member.label(),
                elections.count,
                span(elections.window_seconds)
            ),
            advice,
            command: cluster.etcdctl_at(member, &["endpoint", "status"]),
        });
    }
}
