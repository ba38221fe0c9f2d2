//! `top`: space by prefix from the first member, and the requests to all given members added up.

mod render;
mod screen;

use std::time::Duration;

use client::Client;
use diagnosis::{Activity, Traffic, Usage};
use rpc::operations::UsageRequest;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::render::View;
use super::operations::{clients, decode, is_json, print_json, printable};
use super::{Outcome, run};
use crate::command_line::Invocation;
use crate::{Failure, terminal};

const ROWS_DEFAULT: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Allows for a later request that travels longer than the one that started the scan.
const SCAN_AGE_MARGIN: Duration = Duration::from_millis(50);

pub(crate) fn top(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    let prefix = match invocation.arguments.as_slice() {
        [] => Vec::new(),
        [prefix] => prefix.clone(),
        _ => return Err(Failure::arguments("top takes at most one prefix")),
    };
    let number = |name| {
        u32::try_from(flags.int(name))
            .map_err(|_| Failure::arguments(format!("--{name} is out of range")))
    };
    let (depth, limit, interval) =
        (number("depth")?, number("limit")?, flags.duration("interval").max(POLL_INTERVAL));
    let request = UsageRequest {
        prefix: prefix.into(),
        depth,
        limit,
        scan_age_max_ms: 0,
        traffic_only: flags.bool("no-space"),
    };
    run(invocation, async |globals| {
        let is_json = is_json(&globals)?;
        let clients = clients(invocation, &globals).await?;
        if is_json || flags.bool("once") || !terminal::output_is_seen() {
            let (usage, failures) =
                measure(&clients, with_rows(&request, ROWS_DEFAULT), interval).await?;
            if is_json {
                print_json(&usage)?;
            } else {
                terminal::out(
                    render::usage(&usage, usize::MAX, &[View::Prefixes, View::Keys]).as_bytes(),
                );
            }
            return if failures.is_empty() {
                Ok(())
            } else {
                Err(Failure::error(printable(&failures.join("; "))))
            };
        }
        screen::run(&clients, request.clone(), interval).await
    })
}

/// Returns the request with this number of rows, unless the user has chosen one.
fn with_rows(request: &UsageRequest, rows: usize) -> UsageRequest {
    let limit = if request.limit == 0 { u32::try_from(rows).unwrap_or(1) } else { request.limit };
    UsageRequest { limit, ..request.clone() }
}

/// Waits for a new scan, and until requests have been counted for `interval`.
async fn measure(
    clients: &[(String, Client)],
    mut request: UsageRequest,
    interval: Duration,
) -> Result<(Usage, Vec<String>), Failure> {
    let (begun, mut clients, mut failures) = (Instant::now(), clients.to_vec(), Vec::new());
    request.scan_age_max_ms = 1;
    loop {
        let (usage, failed) = ask(&clients, &request).await?;
        // An endpoint that is down would cost its timeout in each round.
        clients.retain(|(endpoint, _)| failed.iter().all(|(other, _)| other != endpoint));
        failures.extend(describe(&failed));
        // The sum has the first member's time, and the others may have just started to count.
        let is_counted = begun.elapsed() >= interval
            || (clients.len() == 1 && usage.traffic.seconds >= interval.as_secs_f64());
        if is_counted && !usage.is_scanning {
            failures
                .extend(usage.scan_error.iter().map(|error| format!("the scan failed: {error}")));
            return Ok((usage, failures));
        }
        sleep(POLL_INTERVAL).await;
        request.scan_age_max_ms =
            u64::try_from((begun.elapsed() + SCAN_AGE_MARGIN).as_millis()).unwrap_or(u64::MAX);
    }
}

/// Asks all members at once. Returns the sum of those that respond, and the errors of the others.
async fn ask(
    clients: &[(String, Client)],
    request: &UsageRequest,
) -> Result<(Usage, Vec<(String, String)>), Failure> {
    let mut calls = JoinSet::new();
    for (number, (_, client)) in clients.iter().cloned().enumerate() {
        let request =
            UsageRequest { traffic_only: request.traffic_only || number > 0, ..request.clone() };
        calls.spawn(async move { (number, decode::<Usage>(client.usage(request).await)) });
    }
    let mut responses = calls.join_all().await;
    responses.sort_by_key(|(number, _)| *number);
    // If the first member has failed, the space comes from the next that responds.
    let next = responses.iter_mut().find(|(_, response)| response.is_ok());
    if let Some((number, response)) =
        next.filter(|(number, _)| *number > 0 && !request.traffic_only)
    {
        let (_, client) = &clients[*number];
        *response = decode(client.usage(request.clone()).await);
    }
    let (mut sum, mut failures) = (None::<Usage>, Vec::new());
    for (number, response) in responses {
        match (response, &mut sum) {
            (Ok(usage), Some(sum)) => {
                sum.member = format!("{}, {}", sum.member, usage.member);
                add(&mut sum.traffic, usage.traffic, request.limit as usize);
            }
            (Ok(usage), None) => sum = Some(usage),
            (Err(error), _) => failures.push((clients[number].0.clone(), error)),
        }
    }
    Ok((sum.ok_or_else(|| Failure::error(printable(&describe(&failures).join("; "))))?, failures))
}

/// Returns a line for each endpoint and its error.
fn describe(failures: &[(String, String)]) -> Vec<String> {
    failures.iter().map(|(endpoint, error)| format!("{endpoint}: {error}")).collect()
}

/// Adds the traffic of another member, scaled to the time that `sum` covers.
fn add(sum: &mut Traffic, other: Traffic, limit: usize) {
    let factor = if other.seconds > 0.0 { sum.seconds / other.seconds } else { 0.0 };
    sum.is_sampled |= other.is_sampled;
    let prefixes = |traffic: &Traffic| {
        traffic.prefixes.iter().map(|row| (row.prefix.clone(), row.activity)).collect()
    };
    let clients = |traffic: &Traffic| {
        traffic.clients.iter().map(|row| (row.client.clone(), row.activity)).collect()
    };
    let merged = merge(prefixes(sum), prefixes(&other), factor, limit);
    sum.prefixes =
        merged.map(|(prefix, activity)| diagnosis::PrefixActivity { prefix, activity }).collect();
    let merged = merge(clients(sum), clients(&other), factor, limit);
    sum.clients =
        merged.map(|(client, activity)| diagnosis::ClientActivity { client, activity }).collect();
    let keys = |traffic: &Traffic| {
        traffic.written_keys.iter().map(|row| (Some(row.key.clone()), row.activity)).collect()
    };
    let merged = merge(keys(sum), keys(&other), factor, usize::MAX);
    sum.written_keys =
        diagnosis::most_written(merged.filter_map(|(key, row)| Some((key?, row))).collect(), limit);
    sum.slowest.extend(other.slowest);
    sum.slowest.sort_by(|a, b| b.seconds.total_cmp(&a.seconds));
    sum.slowest.truncate(limit);
}

type Row = (Option<String>, Activity);

fn merge(
    sum: Vec<Row>,
    other: Vec<Row>,
    factor: f64,
    limit: usize,
) -> impl Iterator<Item = Row> + use<> {
    #[expect(clippy::cast_possible_truncation, reason = "rounded, and the cast saturates")]
    let scale = |count: u64| (count as f64 * factor).round() as u64;
    let scaled = |(name, row): Row| {
        (
            name,
            Activity {
                reads: scale(row.reads),
                writes: scale(row.writes),
                errors: scale(row.errors),
                bytes: scale(row.bytes),
                ..row
            },
        )
    };
    let (mut named, mut rest) =
        (std::collections::BTreeMap::<String, Activity>::new(), Activity::default());
    for (name, row) in sum.into_iter().chain(other.into_iter().map(scaled)) {
        name.map_or(&mut rest, |name| named.entry(name).or_default()).add(&row);
    }
    diagnosis::busiest(named.into_iter().collect(), rest, limit)
}
