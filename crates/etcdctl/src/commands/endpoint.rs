//! `endpoint health`, `status` and `hashkv`.

use std::collections::BTreeMap;
use std::time::Instant;

use client::Client;
use ids::ClusterId;
use proto::etcdserverpb::AlarmType;
use rpc::errors::Error as Etcd;
use tokio::task::JoinSet;

use super::{Outcome, alarm, ask_each, compare_hashes, endpoints_of, run, show};
use crate::command_line::Invocation;
use crate::globals::Globals;
use crate::output::{Answer, Health};
use crate::terminal;
use crate::{Exit, Failure};

/// Asks all endpoints at once and lists them in the order of their answers.
pub(crate) fn health(invocation: &Invocation<'_>) -> Outcome {
    cmdline::refuse_surplus(&invocation.arguments, 0)?;
    run(invocation, async |globals| {
        let listed = endpoints_of(invocation, &globals).await?;
        // The member list comes from any one of the given endpoints. Another of them may be in a cluster that this list lacks.
        let mut unlisted = globals.endpoints.clone();
        unlisted.retain(|endpoint| globals.endpoints.len() > 1 && !listed.contains(endpoint));
        let mut checks = JoinSet::new();
        for endpoint in listed.iter().chain(&unlisted) {
            checks.spawn(check_health(globals.clone(), endpoint.clone()));
        }
        let mut list = Vec::new();
        let mut clusters = BTreeMap::new();
        while let Some(check) = checks.join_next().await {
            let (health, cluster_id) =
                check.map_err(|error| Failure::error(format!("check an endpoint: {error}")))?;
            clusters.extend(cluster_id.map(|id| (id, health.endpoint.clone())));
            if listed.contains(&health.endpoint) {
                list.push(health);
            }
        }
        show(Answer::EndpointHealth(&list), globals.style)?;
        if invocation.flags.bool("cluster") && clusters.len() > 1 {
            let each = clusters.iter().map(|(id, url)| format!("{url} in {}", ClusterId(*id)));
            return Err(Failure::error(format!(
                "unhealthy cluster: the members are in different clusters: {}. Restart none of them, and run `etcdctl doctor`",
                Vec::from_iter(each).join(", ")
            )));
        }
        if list.iter().any(|health| !health.error.is_empty()) {
            return Err(Failure::error("unhealthy cluster"));
        }
        Ok(())
    })
}

/// Checks an endpoint with a linearizable read, which needs a quorum, and for alarms. A read that is refused for lack of
/// permission also went through consensus, so it counts as a success. Also returns the ID of the endpoint's cluster.
async fn check_health(globals: Globals, endpoint: String) -> (Health, Option<u64>) {
    let mut health = Health {
        endpoint: endpoint.clone(),
        is_healthy: false,
        took: String::new(),
        error: String::new(),
    };
    let client = match globals.client_at(&endpoint, "client").await {
        Ok(client) => client,
        Err(failure) => {
            health.error = failure.text.unwrap_or_default();
            return (health, None);
        }
    };
    let start = Instant::now();
    let answer = client.get("health").await;
    health.took = gotext::format_duration(start.elapsed());
    match answer {
        Ok(_) => {}
        Err(error) if error.etcd() == Some(Etcd::PermissionDenied) => {}
        Err(error) => {
            health.error = error.to_string();
            return (health, None);
        }
    }
    let alarms = client.alarm(alarm::get()).await;
    let header = alarms.as_ref().ok().and_then(|response| response.header.as_ref());
    let cluster_id = header.map(|header| header.cluster_id).filter(|id| *id != 0);
    match alarms {
        Ok(response) if response.alarms.is_empty() => health.is_healthy = true,
        Ok(response) => {
            health.error = "Active Alarm(s): ".to_owned();
            for alarm in response.alarms {
                health.error.push_str(match AlarmType::try_from(alarm.alarm) {
                    Ok(AlarmType::Nospace) => "NOSPACE ",
                    Ok(AlarmType::Corrupt) => "CORRUPT ",
                    Ok(AlarmType::None) | Err(_) => "UNKNOWN ",
                });
            }
        }
        Err(_) => health.error = "Unable to fetch the alarm list".to_owned(),
    }
    (health, cluster_id)
}

pub(crate) fn status(invocation: &Invocation<'_>) -> Outcome {
    cmdline::refuse_surplus(&invocation.arguments, 0)?;
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let endpoints = endpoints_of(invocation, &globals).await?;
        let mut list = Vec::new();
        let mut failed = false;
        let ask = |member: Client| async move { member.status().await };
        for (endpoint, answer) in ask_each(&client, endpoints, ask).await? {
            match answer {
                Ok(response) => list.push((endpoint, response)),
                Err(error) => {
                    terminal::error_line(&format!(
                        "Failed to get the status of endpoint {endpoint} ({error})"
                    ));
                    failed = true;
                }
            }
        }
        etcdutl::version::follow(list.iter().map(|(_, status)| status.version.as_str()));
        show(Answer::EndpointStatus(&list), globals.style)?;
        if failed { Err(Failure::silent(Exit::Error)) } else { Ok(()) }
    })
}

pub(crate) fn hash_kv(invocation: &Invocation<'_>) -> Outcome {
    cmdline::refuse_surplus(&invocation.arguments, 0)?;
    if invocation.flags.bool("compare") {
        return run(invocation, async |globals| {
            compare_hashes::compare(invocation, &globals).await
        });
    }
    let revision = invocation.flags.int("rev");
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let endpoints = endpoints_of(invocation, &globals).await?;
        let mut list = Vec::new();
        let mut last_error = None;
        let ask = |member: Client| async move {
            let hash = member.hash_kv(revision).await?;
            // Only the columns depend on it, so the hash is shown without it too.
            Ok((hash, member.status().await.map(|status| status.version).unwrap_or_default()))
        };
        let mut versions = Vec::new();
        for (endpoint, answer) in ask_each(&client, endpoints, ask).await? {
            match answer {
                Ok((response, version)) => {
                    list.push((endpoint, response));
                    versions.push(version);
                }
                Err(error) => {
                    terminal::error_line(&format!(
                        "Failed to get the hash of endpoint {endpoint} ({error})"
                    ));
                    last_error = Some(error);
                }
            }
        }
        etcdutl::version::follow(versions.iter().map(String::as_str));
        show(Answer::EndpointHashKv(&list), globals.style)?;
        last_error.map_or(Ok(()), |error| Err(Failure::error(error)))
    })
}
