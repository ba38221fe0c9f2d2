//! `endpoint hashkv --compare`: hashes all members at one revision, and says whether they agree.
//!
//! Hashes are comparable only if they have the same revision and the same compact revision. A write or a compaction can come between
//! the requests to two members, so the command repeats the round until the hashes are comparable.
//!
//! A member that fails is left out of later rounds. The others are still compared, but the result is never "equal".
//! With `--cluster`, a learner counts only if it gives a hash: it may still be copying the data, and etcd's learners serve none.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::Client;
use ids::{ClusterId, MemberId};
use proto::etcdserverpb::{HashKvResponse, ResponseHeader};
use rpc::errors::Error as Etcd;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Outcome, is_json, member_at};
use crate::command_line::Invocation;
use crate::globals::{Globals, is_for_cluster};
use crate::{Exit, Failure, terminal};

/// Exit code if two members have different hashes.
const DIFFERENT: Exit = Exit::OfCommand(6);

const ROUNDS_MAX: usize = 10;

/// Later rounds leave out the learners, so that one that misses a compaction does not prevent a result.
const ROUNDS_WITH_LEARNERS: usize = ROUNDS_MAX - 2;

/// Limit of a hash without `--command-timeout`. A member reads its whole database for it.
const HASH_TIMEOUT: Duration = Duration::from_secs(300);

/// Pause before a round, or a request to a member that is behind, is repeated.
const PAUSE: Duration = Duration::from_millis(100);

struct Member {
    /// With `--cluster` its name, otherwise its endpoint.
    label: String,
    /// A client that reaches this member, or the reason why it is not compared.
    client: Result<Client, String>,
    /// Whether `--cluster` has found it as a learner.
    is_learner: bool,
    /// Its hash in the last round.
    hash: Option<Hash>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Hash {
    value: u32,
    revision: i64,
    compact_revision: i64,
}

pub(super) async fn compare(invocation: &Invocation<'_>, globals: &Globals) -> Outcome {
    let is_json = is_json(globals, "--compare")?;
    let given_revision = invocation.flags.int("rev");
    if given_revision < 0 {
        return Err(Failure::arguments("--rev must not be negative"));
    }
    let client = globals.quiet_client().await?;
    let mut members = match is_for_cluster(invocation) {
        true => listed_members(&client).await?,
        false => members_at(&client, &globals.endpoints).await?,
    };
    let split = describe_split(&client, &globals.endpoints).await?;
    for round in 0..ROUNDS_MAX {
        if round == ROUNDS_WITH_LEARNERS {
            for learner in
                members.iter_mut().filter(|member| member.is_learner && member.client.is_ok())
            {
                learner.client = Err("the members had compacted different revisions".to_owned());
            }
        }
        let revision = match given_revision {
            0 => choose_revision(&current_revisions(&mut members).await, round),
            given => given,
        };
        match hash_all(&mut members, revision, globals).await? {
            Round::Comparable => return report(&without_failed_learners(members), split, is_json),
            Round::Compacted if given_revision != 0 => {
                return Err(Failure::error(format!(
                    "revision {revision} has been compacted; omit --rev to compare the current one"
                )));
            }
            Round::Compacted | Round::Incomparable => tokio::time::sleep(PAUSE).await,
        }
    }
    Err(Failure::error(format!(
        "the members had compacted different revisions in {ROUNDS_MAX} attempts, so their hashes cannot be compared; try again \
         after the next compaction"
    )))
}

/// Leaves out the learners without a hash, and says why.
fn without_failed_learners(members: Vec<Member>) -> Vec<Member> {
    let mut kept = Vec::new();
    for member in members {
        if member.is_learner
            && let Err(reason) = &member.client
        {
            terminal::error_line(&format!("{} is a learner, and is not compared.", member.label));
            terminal::error_line(&format!("  Reason: {reason}"));
        } else {
            kept.push(member);
        }
    }
    kept
}

/// Returns the members of the member list, which needs no quorum.
async fn listed_members(client: &Client) -> Result<Vec<Member>, Failure> {
    let mut members = Vec::new();
    for listed in client.member_list(false).await.map_err(Failure::error)?.members {
        let label = match listed.name.is_empty() {
            true => MemberId(listed.id).to_string(),
            false => listed.name,
        };
        let mut reached = Err("it has not started".to_owned());
        for url in &listed.client_urls {
            let candidate = member_at(client, url)?;
            reached = match identify(&candidate).await {
                Ok(header) if header.member_id == listed.id => Ok(candidate),
                Ok(_) => {
                    Err(format!("{url} leads to another member; use --endpoints without --cluster"))
                }
                Err(reason) => Err(reason),
            };
            if reached.is_ok() {
                break;
            }
        }
        members.push(Member { label, client: reached, is_learner: listed.is_learner, hash: None });
    }
    members.sort_by(|left, right| left.label.cmp(&right.label));
    Ok(members)
}

/// Returns the members at the endpoints. A member is never compared with itself.
async fn members_at(client: &Client, endpoints: &[String]) -> Result<Vec<Member>, Failure> {
    if endpoints.len() < 2 {
        return Err(Failure::arguments("--compare needs --cluster, or several endpoints"));
    }
    let mut members = Vec::new();
    let mut seen = BTreeSet::new();
    for endpoint in endpoints {
        let candidate = member_at(client, endpoint)?;
        let reached = match identify(&candidate).await {
            Ok(header) if seen.insert(header.member_id) => Ok(candidate),
            Ok(_) => Err("another endpoint has the same member".to_owned()),
            Err(reason) => Err(reason),
        };
        members.push(Member {
            label: endpoint.clone(),
            client: reached,
            is_learner: false,
            hash: None,
        });
    }
    Ok(members)
}

/// Returns the verdict for endpoints in separate clusters. Those have equal hashes if they were restored from one backup.
async fn describe_split(client: &Client, endpoints: &[String]) -> Result<Option<String>, Failure> {
    if endpoints.len() < 2 {
        return Ok(None);
    }
    let mut requests = JoinSet::new();
    for endpoint in endpoints {
        let (member, endpoint) = (member_at(client, endpoint)?, endpoint.clone());
        requests.spawn(async move { Some((identify(&member).await.ok()?.cluster_id, endpoint)) });
    }
    let clusters = BTreeMap::from_iter(requests.join_all().await.into_iter().flatten());
    let each = clusters.iter().map(|(id, endpoint)| format!("{endpoint} in {}", ClusterId(*id)));
    let each = Vec::from_iter(each).join(", ");
    Ok((clusters.len() > 1).then(|| format!("The endpoints are in separate clusters: {each}.")))
}

async fn identify(client: &Client) -> Result<ResponseHeader, String> {
    let status = client.status().await.map_err(|error| error.message())?;
    Ok(status.header.unwrap_or_default())
}

async fn current_revisions(members: &mut [Member]) -> Vec<i64> {
    let mut revisions = Vec::new();
    for member in members {
        let Ok(client) = &member.client else { continue };
        match client.status().await {
            Ok(status) => revisions.push(status.header.unwrap_or_default().revision),
            Err(error) => member.client = Err(error.message()),
        }
    }
    revisions
}

/// Returns the revision to request: the highest, so that a member that lacks writes does not pass.
///
/// An idle cluster may have compacted its current revision. For that number, members return an error or a cached hash, but for 0
/// they read their data. The cluster may only look idle, so every second round uses the number. For example, `[7, 7, 7]` gives 0 and
/// then 7, and `[7, 9, 8]` gives 9.
fn choose_revision(current: &[i64], round: usize) -> i64 {
    let highest = current.iter().copied().max().unwrap_or(0);
    let looks_idle = current.iter().all(|revision| *revision == highest);
    if looks_idle && round.is_multiple_of(2) { 0 } else { highest }
}

enum Round {
    Comparable,
    /// The hashes have different revisions or compact revisions.
    Incomparable,
    /// A member has compacted the requested revision.
    Compacted,
}

/// Requests all hashes at the same time, and stores them in `members`.
async fn hash_all(
    members: &mut [Member],
    revision: i64,
    globals: &Globals,
) -> Result<Round, Failure> {
    let timeout = if globals.has_command_timeout { globals.command_timeout } else { HASH_TIMEOUT };
    let mut requests = Vec::new();
    for member in members {
        member.hash = None;
        let Ok(client) = &member.client else { continue };
        let client = client.clone().with_timeout(Some(timeout));
        let request = tokio::spawn(hash_when_applied(client, revision, globals.command_timeout));
        requests.push((member, request));
    }
    let mut bases = Vec::new();
    let mut is_compacted = false;
    for (member, request) in requests {
        match request.await.map_err(Failure::error)? {
            Ok(HashKvResponse { header, hash, compact_revision, .. }) => {
                let current = header.unwrap_or_default().revision;
                let revision = if revision == 0 { current } else { revision };
                member.hash = Some(Hash { value: hash, revision, compact_revision });
                bases.push((revision, compact_revision));
            }
            Err(error) if error.etcd() == Some(Etcd::Compacted) => is_compacted = true,
            Err(error) if error.etcd() == Some(Etcd::FutureRev) => {
                member.client = Err(format!("it has not reached revision {revision}"));
            }
            Err(error) => member.client = Err(error.message()),
        }
    }
    if is_compacted {
        return Ok(Round::Compacted);
    }
    bases.dedup();
    Ok(if bases.len() > 1 { Round::Incomparable } else { Round::Comparable })
}

/// Returns a member's hash. Waits up to `wait_max` for the member to apply the revision.
async fn hash_when_applied(
    client: Client,
    revision: i64,
    wait_max: Duration,
) -> client::Result<HashKvResponse> {
    let start = Instant::now();
    loop {
        match client.hash_kv(revision).await {
            Err(error) if error.etcd() == Some(Etcd::FutureRev) && start.elapsed() < wait_max => {
                tokio::time::sleep(PAUSE).await;
            }
            outcome => return outcome,
        }
    }
}

/// Prints the hashes of a comparable round, and the verdict.
fn report(members: &[Member], split: Option<String>, is_json: bool) -> Outcome {
    let hashes: Vec<Hash> = members.iter().filter_map(|member| member.hash).collect();
    let revision = hashes.first().map_or(0, |hash| hash.revision);
    let total = members.len();
    let (result, exit, verdict) = if hashes.iter().any(|hash| *hash != hashes[0]) {
        (
            "different",
            DIFFERENT,
            format!("The members have different hashes at revision {revision}."),
        )
    } else if let Some(verdict) = split {
        ("incomplete", Exit::Error, verdict)
    } else if hashes.len() < total || hashes.is_empty() {
        let missing = total - hashes.len();
        ("incomplete", Exit::Error, format!("{missing} of {total} members could not be compared."))
    } else if total == 1 {
        (
            "equal",
            Exit::Success,
            "The cluster has one voter, so there is nothing to compare.".to_owned(),
        )
    } else {
        (
            "equal",
            Exit::Success,
            format!("All {total} members have the same hash at revision {revision}."),
        )
    };
    if is_json {
        let members: Vec<Value> = members.iter().map(Member::json).collect();
        let report = json!({ "result": result, "revision": revision, "members": members });
        terminal::out_line(&report.to_string());
    } else {
        for Member { label, client, hash, .. } in members {
            if let Some(hash) = hash {
                terminal::out_line(&format!("{label}, {}", hash.value));
            } else if let Err(reason) = client {
                terminal::out_line(&format!("{label}, no hash: {reason}"));
            }
        }
        terminal::out_line(&verdict);
    }
    if exit == Exit::Success { Ok(()) } else { Err(Failure::silent(exit)) }
}

impl Member {
    fn json(&self) -> Value {
        json!({
            "member": self.label,
            "hash": self.hash.map(|hash| hash.value),
            "error": self.client.as_ref().err(),
        })
    }
}
