//! Checks of quorum, links, lag and elections.

use super::Severity::{Critical, Warning};
use super::{Check, Cluster, Diagnosis, Member, labels, span};
use crate::facts::Link;

/// The default heartbeat interval, for members that do not report theirs.
const HEARTBEAT_SECONDS: f64 = 0.1;
/// This many elections within [`ELECTION_WINDOW_SECONDS`] are too many. A rolling restart of three members causes up to three.
const ELECTIONS_MIN: u64 = 4;
const ELECTION_WINDOW_SECONDS: f64 = 900.0;

pub(super) fn check(cluster: &Cluster, out: &mut Diagnosis) {
    quorum(cluster, out);
    links(cluster, out);
    lag(cluster, out);
    elections(cluster, out);
}

/// Returns what the two members report about the link between them.
fn views<'a>(a: &'a Member, b: &'a Member) -> impl Iterator<Item = &'a Link> {
    let view = |from: &'a Member, to: &Member| {
        from.facts.as_ref()?.links.iter().find(|link| link.to == to.info.id)
    };
    view(a, b).into_iter().chain(view(b, a))
}

/// A member is down only if its peers do not reach it either: its client URL may be unreachable from here.
fn is_down(cluster: &Cluster, member: &Member) -> bool {
    let is_reached_by = |other| views(member, other).any(|link| link.is_up);
    member.facts.is_none() && !cluster.members.iter().any(is_reached_by)
}

fn quorum(cluster: &Cluster, out: &mut Diagnosis) {
    for member in cluster.members.iter().filter(|member| member.facts.is_none()) {
        let error = member.error.as_deref().unwrap_or("no response");
        if !is_down(cluster, member) {
            out.skipped(Some(member), &format!("everything but its links, which are up: {error}"));
            continue;
        }
        if cluster.is_list_guessed {
            out.skipped(
                Some(member),
                "whether it is down or was removed: the member list is unknown",
            );
            continue;
        }
        out.found(
            (Check::MemberDown, Warning),
            Some(member),
            format!("{} is down", member.label()),
            format!("its peers do not reach it; {error}"),
            ("Start it. If its data is lost, replace it", cluster.replace_command(member)),
        );
    }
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
    let has_leader = cluster.known().any(|(_, facts)| facts.has_leader);
    if (is_counted && up < needed) || !has_leader {
        let leaderless = labels(
            cluster.known().filter(|(_, facts)| !facts.has_leader).map(|(member, _)| member),
        );
        out.found(
            (Check::NoQuorum, Critical),
            None,
            "the cluster has no quorum, so writes and linearizable reads fail".to_owned(),
            if leaderless.is_empty() { evidence } else { format!("{evidence}; no leader on {leaderless}") },
            (
                "Start the missing members, or repair their links. If a majority is lost for good, stop the rest and recover",
                "etcdutl recover --help".to_owned(),
            ),
        );
    } else if is_counted && up == needed && voters.len() > 1 {
        let fix = if up < voters.len() {
            ("Bring the missing members back, and then check", "endpoint health --cluster")
        } else {
            ("Add a member", "member add NAME --learner --peer-urls URL")
        };
        let summary = "one more failure loses the quorum".to_owned();
        out.found(
            (Check::NoSpareMember, Warning),
            None,
            summary,
            evidence,
            (fix.0, format!("{} {}", cluster.etcdctl(None), fix.1)),
        );
    }
}

/// A link that is broken or slow.
struct BadLink<'a> {
    ends: [&'a Member; 2],
    evidence: String,
}

fn links(cluster: &Cluster, out: &mut Diagnosis) {
    let heartbeat_ms = |(_, facts): (_, &crate::Facts)| {
        facts.settings.get("heartbeat-interval")?.parse::<f64>().ok()
    };
    let limit = cluster.known().find_map(heartbeat_ms).map_or(HEARTBEAT_SECONDS, |ms| ms / 1e3);
    let running: Vec<&Member> =
        cluster.members.iter().filter(|member| !is_down(cluster, member)).collect();
    let (mut broken, mut slow) = (Vec::new(), Vec::new());
    for (at, a) in running.iter().enumerate() {
        for b in &running[at + 1..] {
            let between = format!("between {} and {}", a.label(), b.label());
            let rtt = views(a, b)
                .filter(|link| link.is_up)
                .filter_map(|link| link.rtt_seconds)
                .reduce(f64::min);
            // It is enough if one side can dial the other.
            if views(a, b).next().is_some() && !views(a, b).any(|link| link.is_up) {
                broken.push(BadLink { ends: [a, b], evidence: format!("no response {between}") });
            } else if let Some(rtt) = rtt.filter(|rtt| *rtt > limit) {
                slow.push(BadLink {
                    ends: [a, b],
                    evidence: format!("a round trip takes {} {between}", span(rtt)),
                });
            }
        }
    }
    let probe = || "curl -w '%{time_total}\\n' PEER_URL/version".to_owned();
    if let Some((member, evidence)) = blame(&broken) {
        let summary = member.map_or("members cannot reach each other".to_owned(), |member| {
            format!("{} is cut off from other members", member.label())
        });
        let fix =
            ("Check firewalls, routes and peer certificates. From the other member, try", probe());
        out.found((Check::BrokenLink, Warning), member, summary, evidence, fix);
    }
    if let Some((member, evidence)) = blame(&slow) {
        let subject = member.map_or("links between members".to_owned(), |member| {
            format!("the links of {}", member.label())
        });
        let summary =
            format!("{subject} are slower than the heartbeat interval of {}", span(limit));
        let fix = (
            "Repair the network, or raise --heartbeat-interval and --election-timeout on all members. To measure",
            probe(),
        );
        out.found((Check::SlowLink, Warning), member, summary, evidence, fix);
    }
}

/// Returns the only member that all these links have in common, if there is one, and their evidence.
fn blame<'a>(links: &[BadLink<'a>]) -> Option<(Option<&'a Member>, String)> {
    let is_on_all = |member: &&Member| {
        links.iter().all(|link| link.ends.iter().any(|end| end.info.id == member.info.id))
    };
    let member = links.first()?.ends.into_iter().find(is_on_all).filter(|_| links.len() > 1);
    Some((member, links.iter().map(|link| link.evidence.as_str()).collect::<Vec<_>>().join("; ")))
}

fn lag(cluster: &Cluster, out: &mut Diagnosis) {
    let committed = cluster
        .known()
        .map(|(_, facts)| facts.commit_index)
        .fold(cluster.committed_before, u64::max);
    for (member, facts) in
        cluster.known().filter(|(_, facts)| facts.applied_index < cluster.committed_before)
    {
        let behind = committed - facts.applied_index;
        out.found(
            (Check::LaggingMember, Warning),
            Some(member),
            format!("{} is more than a second behind", member.label()),
            format!(
                "it has applied index {}, {behind} entries behind the cluster",
                facts.applied_index
            ),
            (
                "Check its disk, links and load. If it does not catch up, replace it",
                cluster.replace_command(member),
            ),
        );
    }
}

fn elections(cluster: &Cluster, out: &mut Diagnosis) {
    let counts = cluster.known().filter_map(|(member, facts)| Some((member, facts.elections?)));
    let frequent = counts.filter(|(_, elections)| {
        let windows = (elections.window_seconds / ELECTION_WINDOW_SECONDS).floor().max(1.0);
        elections.count as f64 / windows >= ELECTIONS_MIN as f64
    });
    if let Some((member, elections)) = frequent.max_by_key(|(_, elections)| elections.count) {
        out.found(
            (Check::FrequentElections, Warning),
            None,
            "the leader changes often".to_owned(),
            format!("{} has seen {} leader changes in {}", member.label(), elections.count, span(elections.window_seconds)),
            (
                "Look for slow disks, slow links and CPU limits, or raise --election-timeout on all members. For the times",
                "journalctl -u etcd | grep 'elected leader'".to_owned(),
            ),
        );
    }
}
