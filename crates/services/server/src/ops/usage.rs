//! Builds the document of `etcdctl top` from the last scan, the counted requests and the open watchers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use diagnosis::{
    Activity, ClientActivity, PrefixActivity, Traffic, Usage, busiest, display_key, most_written,
    prefix_of,
};
use tokio::task::{JoinError, spawn_blocking};

use super::space;
use crate::driver::watching::Watching;
use crate::state::Server;
use crate::state::inspection::Grouping;

/// Which scan the space is to come from.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Scan {
    Skip,
    /// A scan that is reused long enough to keep the cost of polling low.
    Recent,
    NoOlderThan(Duration),
}

/// Returns this member's usage, with at most `limit` rows in each table besides that for the rest.
pub(crate) async fn collect(
    server: &Arc<Server>,
    watching: &Arc<Watching>,
    grouping: Grouping,
    scan: Scan,
    limit: usize,
) -> Result<Usage, JoinError> {
    let limit = limit.min(space::ROWS_MAX);
    let mut usage = Usage { member: server.config.name.clone(), ..Usage::default() };
    match scan {
        Scan::Skip => {}
        Scan::Recent => space::read(server, &grouping, None, limit, &mut usage),
        Scan::NoOlderThan(age) => space::read(server, &grouping, Some(age), limit, &mut usage),
    }
    let (server, watching) = (Arc::clone(server), Arc::clone(watching));
    // There may be a million watchers.
    usage.traffic = spawn_blocking(move || traffic(&server, &watching, &grouping, limit)).await?;
    Ok(usage)
}

fn traffic(server: &Server, watching: &Watching, grouping: &Grouping, limit: usize) -> Traffic {
    let now = Instant::now();
    let (mut tables, time, is_sampled) = server.traffic.read(now);
    let watchers = |watchers| Activity { watchers, ..Activity::default() };
    for (stream, client) in watching.clients() {
        let keys = watching.keys(stream);
        for key in &keys {
            tables.add_key(key, &watchers(1));
        }
        if !keys.is_empty() {
            tables.add_client(client.client().to_string(), &watchers(keys.len() as u64));
        }
    }
    let mut grouped: HashMap<&[u8], Activity> = HashMap::new();
    for (prefix, row) in
        tables.prefixes.iter().filter(|(prefix, _)| prefix.starts_with(&grouping.prefix))
    {
        grouped
            .entry(prefix_of(prefix, grouping.prefix.len(), grouping.depth))
            .or_default()
            .add(row);
    }
    let prefixes = busiest(displayed(grouped), tables.other_prefixes, limit)
        .map(|(prefix, activity)| PrefixActivity { prefix, activity });
    let clients = busiest(displayed(tables.clients), tables.other_clients, limit)
        .map(|(client, activity)| ClientActivity { client, activity });
    tables.written_keys.retain(|key, _| key.starts_with(&grouping.prefix));
    let written_keys = most_written(displayed(tables.written_keys), limit);
    let mut slowest = server.traffic.slowest(now);
    slowest.truncate(limit);
    Traffic {
        seconds: time.as_secs_f64(),
        is_sampled,
        prefixes: prefixes.collect(),
        clients: clients.collect(),
        written_keys,
        slowest,
    }
}

fn displayed(rows: HashMap<impl AsRef<[u8]>, Activity>) -> Vec<(String, Activity)> {
    rows.into_iter().map(|(name, row)| (display_key(name.as_ref()), row)).collect()
}
