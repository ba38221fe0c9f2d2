//! `doctor`: collects the facts of all members, and prints what [`diagnosis::diagnose`] finds.
//!
//! It asks each member twice. The first round finds the members and the commit index. The second follows a second later, so a member that has
//! not applied that index lags, however busy the cluster is.

mod examine;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use diagnosis::{Cluster, Diagnosis, Member, MemberInfo, Severity, diagnose};
use serde::Serialize;
use tokio::task::JoinSet;

use self::examine::{Examined, examine};
use super::operations::{is_json, print_json, printable};
use super::{Outcome, run};
use crate::command_line::Invocation;
use crate::globals::Globals;
use crate::{Exit, Failure, terminal};

const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// The exit codes are those of Nagios plugins.
const WARNING: i32 = 1;
const CRITICAL: i32 = 2;
const UNKNOWN: i32 = 3;

/// The JSON output.
#[derive(Serialize)]
struct Report<'a> {
    status: &'static str,
    #[serde(flatten)]
    diagnosis: &'a Diagnosis,
    members: &'a [Member],
}

/// An endpoint, and its facts or why there are none.
type Response = (String, Result<Examined, String>);

pub(super) fn doctor(invocation: &Invocation<'_>) -> Outcome {
    if !invocation.arguments.is_empty() {
        return Err(Failure::arguments("doctor takes no arguments"));
    }
    run(invocation, async |globals| {
        let is_json = is_json(&globals)?;
        let (cluster, diagnosis) = check(&globals).await.unwrap_or_else(|reasons| {
            let mut diagnosis = Diagnosis::default();
            reasons.iter().for_each(|reason| diagnosis.skipped(None, reason));
            (Cluster::default(), diagnosis)
        });
        let (status, code) = match diagnosis.findings.iter().map(|finding| finding.severity).max() {
            Some(Severity::Critical) => ("critical", CRITICAL),
            Some(Severity::Warning) => ("warning", WARNING),
            None if cluster.members.is_empty() || cluster.is_list_guessed => ("unknown", UNKNOWN),
            None => ("ok", 0),
        };
        if is_json {
            print_json(&Report { status, diagnosis: &diagnosis, members: &cluster.members })?;
        } else {
            terminal::out(printable(&render(&cluster, &diagnosis)).as_bytes());
        }
        if code == 0 { Ok(()) } else { Err(Failure::silent(Exit::OfCommand(code))) }
    })
}

/// Returns the reasons if no check is possible.
async fn check(globals: &Globals) -> Result<(Cluster, Diagnosis), Vec<String>> {
    let mut first = ask(globals, globals.endpoints.clone(), "").await;
    let (list, cluster_id) = member_list(&first)?;
    let is_list_guessed = first
        .iter()
        .flat_map(|(_, response)| response)
        .all(|examined| examined.facts.members.is_empty());
    let is_asked = |url: &String| first.iter().any(|(endpoint, _)| endpoint == url);
    let missing =
        list.iter().filter(|info| find(&first, info).is_none()).flat_map(|info| &info.client_urls);
    let missing = missing.filter(|url| !is_asked(url)).cloned().collect();
    first.extend(ask(globals, missing, &cluster_id).await);

    let found: Vec<_> = list.iter().filter_map(|info| find(&first, info)).collect();
    let committed_before =
        found.iter().map(|(_, examined)| examined.facts.commit_index).max().unwrap_or(0);
    tokio::time::sleep(ROUND_PAUSE).await;
    let second =
        ask(globals, found.iter().map(|(endpoint, _)| (*endpoint).clone()).collect(), &cluster_id)
            .await;

    let member = |info: &MemberInfo| {
        let facts = find(&second, info).map(|(_, examined)| examined.facts.clone());
        let is_own = |endpoint: &String| {
            info.client_urls.contains(endpoint)
                || find(&first, info).is_some_and(|(used, _)| used == endpoint)
        };
        let failure = second.iter().chain(&first).find(|(endpoint, _)| is_own(endpoint)).map(
            |(endpoint, response)| match response {
                Ok(_) => format!("another member responds at {endpoint}"),
                Err(error) => format!("{endpoint}: {error}"),
            },
        );
        let error = facts
            .is_none()
            .then(|| failure.unwrap_or_else(|| "its client URL is unknown".to_owned()));
        Member { info: info.clone(), facts, error }
    };
    let cluster =
        Cluster { members: list.iter().map(member).collect(), committed_before, is_list_guessed };
    if cluster.members.iter().all(|member| member.facts.is_none()) {
        return Err(failures(&second));
    }
    let mut diagnosis = diagnose(&cluster);
    for member in &cluster.members {
        for limit in find(&second, &member.info).iter().flat_map(|(_, examined)| &examined.limits) {
            diagnosis.skipped(Some(member), limit);
        }
    }
    Ok((cluster, diagnosis))
}

/// Examines all endpoints at once. A member of another cluster counts as a failure; `cluster_id` is empty if it is unknown.
async fn ask(globals: &Globals, endpoints: Vec<String>, cluster_id: &str) -> Vec<Response> {
    let mut tasks = JoinSet::new();
    for endpoint in endpoints {
        let globals = globals.clone();
        tasks.spawn(async move { (endpoint.clone(), examine(&globals, &endpoint).await) });
    }
    let mut responses = tasks.join_all().await;
    for (_, response) in &mut responses {
        let id = response.as_ref().map_or("", |examined| &examined.facts.cluster_id);
        if !cluster_id.is_empty() && !id.is_empty() && id != cluster_id {
            *response = Err(format!("it serves another cluster, {id}"));
        }
    }
    responses.sort_by(|a, b| a.0.cmp(&b.0));
    responses
}

fn find<'a>(responses: &'a [Response], member: &MemberInfo) -> Option<(&'a String, &'a Examined)> {
    let mut examined = responses
        .iter()
        .filter_map(|(endpoint, response)| Some((endpoint, response.as_ref().ok()?)));
    examined.find(|(_, examined)| examined.facts.id == member.id)
}

fn failures(responses: &[Response]) -> Vec<String> {
    responses
        .iter()
        .filter_map(|(endpoint, response)| {
            Some(format!("{endpoint}: {}", response.as_ref().err()?))
        })
        .collect()
}

/// Returns the newest member list and the cluster ID. If no member gives one, it has the IDs from the metrics.
fn member_list(responses: &[Response]) -> Result<(Vec<MemberInfo>, String), Vec<String>> {
    let all = || responses.iter().filter_map(|(_, response)| Some(&response.as_ref().ok()?.facts));
    let clusters: BTreeSet<&str> =
        all().map(|facts| facts.cluster_id.as_str()).filter(|id| !id.is_empty()).collect();
    if clusters.len() > 1 {
        return Err(vec![format!(
            "the endpoints belong to different clusters: {}",
            Vec::from_iter(clusters).join(", ")
        )]);
    }
    let newest = all()
        .max_by_key(|facts| (!facts.members.is_empty(), facts.applied_index))
        .ok_or_else(|| failures(responses))?;
    let mut list = newest.members.clone();
    if list.is_empty() {
        let ids = newest.links.iter().map(|link| &link.to).chain([&newest.id]);
        list.extend(ids.map(|id| MemberInfo { id: id.clone(), ..MemberInfo::default() }));
        for info in &mut list {
            info.client_urls.extend(find(responses, info).map(|(endpoint, _)| endpoint.clone()));
        }
    }
    list.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    Ok((list, newest.cluster_id.clone()))
}

fn render(cluster: &Cluster, Diagnosis { findings, unchecked }: &Diagnosis) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    for found in findings {
        let severity = if found.severity == Severity::Critical { "CRITICAL" } else { "WARNING" };
        let _ = writeln!(
            text,
            "{severity} {}: {}\n  Evidence: {}",
            found.check.name(),
            found.summary,
            found.evidence
        );
        let _ = writeln!(text, "  Fix: {}:\n    {}\n", found.advice, found.command);
    }
    for (number, entry) in unchecked.iter().enumerate() {
        let members = if entry.members.is_empty() {
            String::new()
        } else {
            format!("on {}: ", entry.members.join(", "))
        };
        let _ = writeln!(
            text,
            "{}  {members}{}",
            if number == 0 { "Not checked:\n" } else { "" },
            entry.reason
        );
    }
    let checked = cluster.members.iter().filter(|member| member.facts.is_some()).count();
    let problems = match findings.len() {
        _ if checked == 0 => return text + "No member could be checked.\n",
        0 if cluster.is_list_guessed => {
            return text + "The result is unknown: the member list could not be read.\n";
        }
        0 => "no problems".to_owned(),
        1 => "1 problem".to_owned(),
        count => format!("{count} problems"),
    };
    text + &format!("Checked {checked} of {} members: {problems} found.\n", cluster.members.len())
}
