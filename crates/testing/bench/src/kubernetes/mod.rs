//! A model of the requests of one Kubernetes API server. With 100 nodes, 190 requests a second and 204 connections to three members,
//! it is that of `tests/benchmarks/control-plane/run`.
//!
//! - [`mix`]: the measured resources, sizes and request counts;
//! - [`resource`]: the objects and the requests of one resource;
//! - [`client`]: the resource's connections, and its watcher with `prev_kv`.
//!
//! It differs from that run in these ways:
//!
//! - Requests are evenly spaced, and there are no probes.
//! - The history is compacted every two seconds, so that a short run has compactions.
//! - The watch caches are filled with RangeStream if the server implements it, as in Kubernetes 1.37.
//!
//! The run fails unless each watcher receives an event for each write.

mod client;
mod mix;
mod resource;

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

use self::client::Client;
use self::mix::{Mix, PROFILES, RESOURCES, UNUSED};
use self::resource::Resource;
use crate::grpc::{self, Connection};
use crate::load::{Call, Measured, Plan, Recording, drive};
use crate::process::Processes;

/// API servers agree on each compaction through this key.
const COMPACT_REV_KEY: &str = "compact_rev_key";
const COMPACTION_INTERVAL: Duration = Duration::from_secs(2);

struct ApiServer {
    /// In the order of [`PROFILES`], followed by the unused ones.
    resources: Vec<Resource>,
    mix: Mix,
    requests: Cell<usize>,
    compactor: Compactor,
}

struct Compactor {
    client: Client,
    /// `None` while a compaction request is in progress.
    due: Cell<Option<Instant>>,
    /// The revision of the last write to [`COMPACT_REV_KEY`].
    claimed: Cell<i64>,
}

/// Stores the objects, starts the watches and runs the load.
///
/// `connections` go to the `members` in turn. Each resource gets its own connection to each member, if there are enough.
pub(crate) async fn run(
    connections: &[Connection],
    members: usize,
    nodes: usize,
    plan: &Plan,
    server: Option<&Processes>,
) -> Result<Measured> {
    let groups: Vec<&[Connection]> = connections.chunks(members).collect();
    let client = |number: usize| Client::new(groups[number % groups.len()], number);
    let mut resources = Vec::new();
    for number in 0..RESOURCES {
        let profile = PROFILES.get(number).unwrap_or(&UNUSED);
        resources.push(Resource::start(profile, number, client(number), nodes).await?);
    }
    let api_server = Rc::new(ApiServer {
        resources,
        mix: Mix::new(nodes, plan.rate),
        requests: Cell::new(0),
        compactor: Compactor::start(client(RESOURCES)).await?,
    });

    let shared = Rc::clone(&api_server);
    let measured = drive(plan, server, Recording::PerCall, move |Call { .. }| {
        let api_server = Rc::clone(&shared);
        async move { api_server.next_operation().await }
    });
    let measured = measured.await?;
    // A write that has failed may have been applied.
    if measured.errors == 0 {
        for resource in &api_server.resources {
            resource.check_events().await?;
        }
    }
    Ok(measured)
}

impl ApiServer {
    async fn next_operation(&self) -> Result<()> {
        if self.compactor.due.get().is_some_and(|due| due <= Instant::now()) {
            return self.compactor.compact().await;
        }
        let (resource, operation) =
            self.mix.request(self.requests.replace(self.requests.get() + 1));
        self.resources[resource].send(operation).await
    }
}

impl Compactor {
    async fn start(client: Client) -> Result<Self> {
        let compactor = Self { client, due: Cell::new(None), claimed: Cell::new(0) };
        compactor.claim().await?;
        compactor.due.set(Some(Instant::now() + COMPACTION_INTERVAL));
        Ok(compactor)
    }

    /// Compacts up to the previous claim, which keeps the history of one interval.
    async fn compact(&self) -> Result<()> {
        let next = Instant::now() + COMPACTION_INTERVAL;
        self.due.set(None);
        let result = self.claim_and_compact().await;
        self.due.set(Some(next));
        result
    }

    async fn claim_and_compact(&self) -> Result<()> {
        let request = pb::CompactionRequest { revision: self.claimed.get(), physical: false };
        self.claim().await?;
        self.client.call::<pb::CompactionResponse>(grpc::COMPACT, &request).await.map(drop)
    }

    async fn claim(&self) -> Result<()> {
        let key = Bytes::from(COMPACT_REV_KEY);
        let last = self.client.get(key.clone()).await?.kvs.first().map_or(0, |kv| kv.mod_revision);
        let put = pb::PutRequest {
            key: key.clone(),
            value: last.to_string().into(),
            ..Default::default()
        };
        let claimed = self.client.write_if(&key, last, Op::RequestPut(put)).await?;
        self.claimed.set(claimed.context("another client has claimed the compaction")?);
        Ok(())
    }
}
