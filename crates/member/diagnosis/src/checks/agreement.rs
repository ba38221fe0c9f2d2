//! Checks that the members agree: on their settings, on what they trust, and on the membership.

use std::collections::{BTreeMap, BTreeSet};

use gotext::escape_controls;

use super::Severity::{Critical, Warning};
use super::{Check, Cluster, Diagnosis, Member, Problem, labels};
use crate::facts::Facts;

/// The members with each value of a flag.
type Values<'a> = BTreeMap<&'a str, Vec<&'a Member>>;

pub(super) fn check(cluster: &Cluster, out: &mut Diagnosis) {
    for (name, values) in differences(cluster, |facts| &facts.settings) {
        let flag = name.split(' ').next().unwrap_or(name);
        // etcd has no `config show`.
        let showing = values
            .values()
            .flatten()
            .filter(|member| member.facts.as_ref().is_some_and(|facts| facts.is_retcd));
        let endpoints: Vec<String> =
            showing.filter_map(|member| cluster.own_endpoint(member).cloned()).collect();
        let (next, command) = match endpoints.as_slice() {
            [] => ("Then check again", cluster.recheck()),
            endpoints => (
                "To see where each member takes the value from",
                cluster.connection.etcdctl(endpoints, &["config", "show", flag]),
            ),
        };
        let advice = if flag.ends_with("-file") {
            "Copy the file to all members from the place where you issue certificates. Do not copy it from a member, whose file may be \
             old"
        } else if flag.starts_with("listen-") {
            "Remove the http URL, which asks for no certificate"
        } else {
            "Give all members the same value"
        };
        let summary = format!("--{name} differs between members");
        let advice = format!("{advice}. {next}");
        out.found(Problem {
            check: Check::DifferentSettings,
            severity: Warning,
            member: None,
            summary,
            evidence: describe(&values),
            advice: &advice,
            command,
        });
    }
    for (flag, values) in differences(cluster, |facts| &facts.minor_settings) {
        out.notes.push(escape_controls(&format!("--{flag} is {}", describe(&values))).into_owned());
    }
    if cluster.known().filter(|(_, facts)| facts.has_hmac_key).count() > 1 {
        out.not_applicable(None, "whether the HMAC keys of --auth-token are equal: they are secret, so compare the files yourself");
    }
    // Not a gap, so that an upgrade does not change the exit code.
    for (member, _) in cluster.known().filter(|(_, facts)| {
        facts.is_retcd && facts.minor_settings.is_empty() && facts.settings.len() > 1
    }) {
        out.not_applicable(
            Some(member),
            "CAs, CRLs and most settings: its release of retcd does not report them",
        );
    }
}

fn differences(
    cluster: &Cluster,
    settings: fn(&Facts) -> &BTreeMap<String, String>,
) -> BTreeMap<&str, Values<'_>> {
    let mut all: BTreeMap<&str, Values<'_>> = BTreeMap::new();
    for (member, facts) in cluster.known() {
        for (flag, value) in settings(facts) {
            all.entry(flag).or_default().entry(value).or_default().push(member);
        }
    }
    all.retain(|_, values| values.len() > 1);
    all
}

fn describe(values: &Values<'_>) -> String {
    let each = values
        .iter()
        .map(|(value, members)| format!("{value} on {}", labels(members.iter().copied())));
    each.collect::<Vec<_>>().join("; ")
}

/// Returns a diagnosis if two clusters with different IDs claim the same member: a recovery or a restore has made a new cluster, and
/// members of the old one still run. Two single members do not count, because they may both have the default name and URL.
#[must_use]
pub fn diagnose_old_and_new(
    responses: &[(&String, &Facts)],
    listed: &[(String, String)],
) -> Option<Diagnosis> {
    let known = Vec::from_iter(responses.iter().filter(|(_, facts)| !facts.cluster_id.is_empty()));
    let mut evidence = BTreeSet::new();
    for (endpoint, facts) in &known {
        let are_both_listed = |other: &Facts| {
            other.cluster_id != facts.cluster_id
                && is_listed(facts, listed)
                && is_listed(other, listed)
        };
        if known.iter().any(|(_, other)| claim_same_member(facts, other) || are_both_listed(other))
        {
            let revision = facts
                .revision
                .map(|revision| format!(", at revision {revision}"))
                .unwrap_or_default();
            let own = facts
                .members
                .iter()
                .find(|member| member.id == facts.id && !member.name.is_empty());
            let name = own.map_or(*endpoint, |member| &member.name);
            let state = if facts.has_leader { "serves" } else { "has no leader" };
            evidence.insert(format!("{name} {state} in cluster {}{revision}", facts.cluster_id));
        }
    }
    if evidence.is_empty() {
        return None;
    }
    let mut diagnosis = Diagnosis::default();
    let advice = "First check which cluster has the latest values of your keys. Do not judge by the revision, because every recovery \
        adds a billion to it. Stop all members of the wrong cluster, because clients that reach them get other data. Then run this \
        command on each stopped member. The command moves the member's data aside, and deletes nothing";
    diagnosis.found(Problem {
        check: Check::SplitCluster,
        severity: Critical,
        member: None,
        summary: "the members are in different clusters: old members may still run after a recovery or a restore, or a member may have \
            started without its data".to_owned(),
        evidence: Vec::from_iter(evidence).join("; "),
        advice,
        command: "etcdutl reset".to_owned(),
    });
    diagnosis.refer_to("tasks/lost-quorum.md");
    diagnosis.skipped(None, "everything else, until there is only one cluster");
    Some(diagnosis)
}

/// Returns whether the member has one of these names and peer URLs, which are from an `--initial-cluster`. Members that were each restored
/// in place have nothing else in common.
fn is_listed(facts: &Facts, listed: &[(String, String)]) -> bool {
    let own = facts.members.iter().find(|member| member.id == facts.id);
    own.is_some_and(|own| {
        listed.iter().any(|(name, url)| own.name == *name && own.peer_urls.contains(url))
    })
}

fn claim_same_member(a: &Facts, b: &Facts) -> bool {
    if a.cluster_id == b.cluster_id || a.members.len().max(b.members.len()) < 2 {
        return false;
    }
    a.members.iter().any(|one| {
        b.members.iter().any(|other| one.name == other.name && one.peer_urls == other.peer_urls)
    })
}

/// Returns a diagnosis if these endpoints are in separate clusters with the same ID. Other advice could then destroy data, so it has no
/// other finding. Call it for two rounds of responses: a membership change can look the same for a moment.
#[must_use]
pub fn diagnose_split(cluster: &Cluster, responses: &[(&String, &Facts)]) -> Option<Diagnosis> {
    let mut working = Vec::new();
    for &(endpoint, facts) in responses {
        // A member that is stalled or has no leader may have a member list of any age.
        if facts.has_leader && facts.stalled.is_none() && !facts.members.is_empty() {
            working.push((endpoint, facts));
        }
    }
    let mut is_split = false;
    let mut endpoints = BTreeSet::new();
    let mut evidence = BTreeSet::new();
    for &(endpoint, facts) in &working {
        is_split |= working.iter().any(|(_, other)| are_separate(facts, other));
        endpoints.insert(endpoint.clone());
        evidence.insert(format!("{endpoint} lists {}", member_list(facts)));
    }
    if !is_split {
        return None;
    }
    let mut diagnosis = Diagnosis::default();
    let advice = "If one member has lost its data and started empty, stop only that member. On its machine, run etcdutl reset --peer \
        URL, with the peer URL of another member. If no member has lost its data, and the endpoints should be one cluster, stop the \
        clients, and save a snapshot of each endpoint. Choose one snapshot, and restore all members from it, each with --name, \
        --initial-advertise-peer-urls and the whole --initial-cluster. Keep the other snapshots, because only they have the writes of \
        the other clusters. To compare the endpoints";
    diagnosis.found(Problem {
        check: Check::SplitCluster,
        severity: Critical,
        member: None,
        summary: "the endpoints are in separate clusters with the same ID, and each accepts its own writes".to_owned(),
        evidence: Vec::from_iter(evidence).join("; "),
        advice,
        command: cluster.connection.etcdctl(&Vec::from_iter(endpoints), &["endpoint", "status"]),
    });
    diagnosis.skipped(None, "everything else: give doctor the endpoints of only one cluster");
    Some(diagnosis)
}

/// Whether the facts of `a` show that `b` is in another cluster. Call it for both orders.
///
/// In one cluster, the leader lists every member, and of two followers at least one lists the other. Also, only one process leads under
/// a member ID. Two members that break one of these rules are separate.
///
/// For example, A lists A and B, and C lists A, B and C. If A is a follower, it may not have applied the addition of C yet. If A leads,
/// they are separate.
fn are_separate(a: &Facts, b: &Facts) -> bool {
    if a.id == b.id
        && a.is_leader
        && b.is_leader
        && let (Some(process_a), Some(process_b)) = (a.process_nonce, b.process_nonce)
        && process_a != process_b
    {
        // One machine is a clone of the other.
        return true;
    }
    if a.is_leader { lacks(a, b) } else { lacks(a, b) && lacks(b, a) }
}

fn member_list(facts: &Facts) -> String {
    let mut entries = Vec::new();
    for member in &facts.members {
        entries.push(format!("{} ({})", member.name, member.client_urls.join(",")));
    }
    entries.join(", ")
}

/// Returns whether a member's list lacks the entry that the other member has for itself. Members that were restored with the default flags
/// all have the same ID, so the name and the client URLs count too.
fn lacks(member: &Facts, other: &Facts) -> bool {
    let Some(own) =
        other.members.iter().find(|entry| entry.id == other.id && !entry.name.is_empty())
    else {
        return false;
    };
    !member.members.iter().any(|entry| {
        entry.id == own.id
            && (member.id != other.id
                || (&entry.name, &entry.client_urls) == (&own.name, &own.client_urls))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemberInfo;

    /// The first member of a list is the one that responds. Each is an ID and a name, `!` marks a leader, and `*` a clone.
    fn is_split(lists: [&str; 2]) -> bool {
        let facts = lists.map(|list| {
            let info = |word: &str| MemberInfo {
                id: word[..1].into(),
                name: word[1..2].into(),
                ..MemberInfo::default()
            };
            let members = list.split(' ').map(info).collect();
            Facts {
                id: list[..1].into(),
                members,
                has_leader: true,
                is_leader: list.contains('!'),
                process_nonce: Some(list.contains('*').into()),
                ..Facts::default()
            }
        });
        let endpoint = String::new();
        diagnose_split(&Cluster::default(), &facts.each_ref().map(|facts| (&endpoint, facts)))
            .is_some()
    }

    #[test]
    fn separate_clusters_are_told_from_a_follower_with_an_old_member_list() {
        for split in [["1a!", "1a!*"], ["1a!", "1b!"], ["1a!", "2b 1a 3c"], ["1a 2b", "3c 4d"]] {
            assert!(is_split(split), "{split:?}");
        }
        for whole in [["1a!", "1a!"], ["1a 2b", "3c! 1a 2b"], ["1a 2b", "2b! 1z"]] {
            assert!(!is_split(whole), "{whole:?}");
        }
    }
}
