//! Checks of the links between members, their clocks, and their client ports.

use super::Severity::{Critical, Warning};
use super::{Check, Cluster, Diagnosis, Member, Problem, span};
use crate::facts::{Facts, Link};

/// The default heartbeat interval, for members that do not report theirs.
const HEARTBEAT_SECONDS: f64 = 0.1;
/// The difference of clocks at which members warn in their logs.
const CLOCK_DRIFT_SECONDS: f64 = 1.0;

pub(super) fn check(cluster: &Cluster, out: &mut Diagnosis) {
    links(cluster, out);
    for member in running_except(cluster, |facts| {
        facts.refuses_clients || super::damage::has(facts, "quarantine")
    }) {
        let Some(evidence) = member.client_url_error.clone() else { continue };
        let advice = "Compare the member's --advertise-client-urls with its --listen-client-urls, and check firewalls and its \
            certificate. Then check again";
        out.found(Problem {
            check: Check::ClientPort,
            severity: Warning,
            member: Some(member),
            summary: format!("{} runs, but clients cannot use its advertised URL", member.label()),
            evidence,
            advice,
            command: cluster.recheck(),
        });
    }
}

/// Returns the members that are neither down, nor have closed the connections in question on purpose.
fn running_except(
    cluster: &Cluster,
    has_closed: fn(&Facts) -> bool,
) -> impl Iterator<Item = &Member> {
    cluster.members.iter().filter(move |member| {
        !is_down(cluster, member) && !member.facts.as_ref().is_some_and(has_closed)
    })
}

/// Returns what `from` reports about its link to `to`.
fn view<'a>(from: &'a Member, to: &Member) -> Option<&'a Link> {
    from.facts.as_ref()?.links.iter().find(|link| link.to == to.info.id)
}

/// Returns what the two members report about the link between them.
pub(super) fn views<'a>(a: &'a Member, b: &'a Member) -> impl Iterator<Item = &'a Link> {
    view(a, b).into_iter().chain(view(b, a))
}

/// A member is down only if its peers do not reach it either: its client URL may be unreachable from here.
pub(super) fn is_down(cluster: &Cluster, member: &Member) -> bool {
    let is_reached_by = |other| views(member, other).any(|link| link.is_up);
    member.facts.is_none()
        && cluster.known().any(|(_, facts)| !facts.is_status_only)
        && !cluster.members.iter().any(is_reached_by)
}

/// A link with a problem.
struct BadLink<'a> {
    ends: [&'a Member; 2],
    evidence: String,
}

fn links(cluster: &Cluster, out: &mut Diagnosis) {
    let heartbeat_ms =
        |(_, facts): (_, &Facts)| facts.settings.get("heartbeat-interval")?.parse::<f64>().ok();
    let limit = cluster.known().find_map(heartbeat_ms).map_or(HEARTBEAT_SECONDS, |ms| ms / 1e3);
    let running: Vec<&Member> = running_except(cluster, Facts::is_withdrawn).collect();
    let (mut broken, mut slow, mut drifting) = (Vec::new(), Vec::new(), Vec::new());
    for (at, a) in running.iter().enumerate() {
        for b in &running[at + 1..] {
            let bad = |evidence| BadLink { ends: [a, b], evidence };
            broken.extend(break_evidence(a, b).map(bad));
            let rtts = views(a, b).filter(|link| link.is_up).filter_map(|link| link.rtt_seconds);
            let between = format!("between {} and {}", a.label(), b.label());
            let rtt = rtts.reduce(f64::min).filter(|rtt| *rtt > limit);
            slow.extend(rtt.map(|rtt| bad(format!("a round trip takes {} {between}", span(rtt)))));
            drifting.extend(drift_evidence(a, b).or_else(|| drift_evidence(b, a)).map(bad));
        }
    }
    if let Some((member, evidence)) = blame(&broken) {
        let summary = member.map_or("a link between two members is broken".to_owned(), |member| {
            format!("the links of {} are broken", member.label())
        });
        let advice = "Check firewalls, routes, the MTU and peer certificates, in both directions. If the members have a proxy variable, \
            list all members in NO_PROXY. Then check again";
        // Heartbeats still pass such a link, so raft does not work around it.
        let loses_entries = broken
            .iter()
            .any(|BadLink { ends: [a, b], .. }| views(a, b).any(|link| link.loses_large_packets));
        out.found(Problem {
            check: Check::BrokenLink,
            severity: if loses_entries { Critical } else { Warning },
            member,
            summary,
            evidence,
            advice,
            command: cluster.recheck(),
        });
    }
    if let Some((member, evidence)) = blame(&slow) {
        let subject = member.map_or("links between members".to_owned(), |member| {
            format!("the links of {}", member.label())
        });
        let summary =
            format!("{subject} are slower than the heartbeat interval of {}", span(limit));
        let advice = "Repair the network, or raise --heartbeat-interval and --election-timeout on all members. Then check again";
        out.found(Problem {
            check: Check::SlowLink,
            severity: Warning,
            member,
            summary,
            evidence,
            advice,
            command: cluster.recheck(),
        });
    }
    if let Some((member, evidence)) = blame(&drifting) {
        let summary = member.map_or("the clocks of the members differ".to_owned(), |member| {
            format!("the clock of {} differs from the others", member.label())
        });
        let advice = "Run NTP on all machines: certificates, tokens and backups depend on the time. Then check again";
        out.found(Problem {
            check: Check::ClockDrift,
            severity: Warning,
            member,
            summary,
            evidence,
            advice,
            command: cluster.recheck(),
        });
    }
}

/// Raft works if one side can dial the other, but keep-alives and snapshots need the connections of both.
fn break_evidence(a: &Member, b: &Member) -> Option<String> {
    let dial_error = |(from, to): (&Member, &Member)| {
        if view(from, to)?.loses_large_packets {
            return Some(format!(
                "large packets from {} to {} are lost, and small ones arrive, as with a wrong MTU",
                from.label(),
                to.label()
            ));
        }
        let error = view(from, to).filter(|link| link.rtt_seconds.is_none())?.error.as_ref()?;
        Some(format!("{} cannot connect to {} ({error})", from.label(), to.label()))
    };
    let errors: Vec<String> = [(a, b), (b, a)].into_iter().filter_map(dial_error).collect();
    if !errors.is_empty() {
        return Some(errors.join("; "));
    }
    let is_cut = views(a, b).next().is_some() && !views(a, b).any(|link| link.is_up);
    is_cut.then(|| format!("no response between {} and {}", a.label(), b.label()))
}

fn drift_evidence(from: &Member, to: &Member) -> Option<String> {
    let link = view(from, to).filter(|link| link.is_up)?;
    let ahead = link.clock_ahead_seconds?;
    let (first, second) = if ahead > 0.0 { (to, from) } else { (from, to) };
    (ahead.abs() > CLOCK_DRIFT_SECONDS + link.rtt_seconds?)
        .then(|| format!("{} is {} ahead of {}", first.label(), span(ahead.abs()), second.label()))
}

/// Returns the only member that all these links have in common, if there is one, and their evidence.
fn blame<'a>(links: &[BadLink<'a>]) -> Option<(Option<&'a Member>, String)> {
    let is_on_all = |member: &&Member| {
        links.iter().all(|link| link.ends.iter().any(|end| end.info.id == member.info.id))
    };
    let member = links.first()?.ends.into_iter().find(is_on_all).filter(|_| links.len() > 1);
    Some((member, links.iter().map(|link| link.evidence.as_str()).collect::<Vec<_>>().join("; ")))
}
