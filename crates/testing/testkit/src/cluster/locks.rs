//! Impatient clients of the Lock and Election services.
//!
//! Their deadlines are shorter than an election. They repeat a call with the same lease until it succeeds, at the same member or
//! another, through gRPC or JSON. Each turn has a new lease that outlasts the run, and ends with its revocation. So while a client holds a
//! lock, no other may get it, and its key must exist.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use proto::etcdserverpb as pb;
use proto::v3electionpb::CampaignRequest;
use proto::v3lockpb::LockRequest;
use rpc::v3electionpb::election_client::ElectionClient;
use rpc::v3lockpb::lock_client::LockClient;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::members::HEALTHY_TIMEOUT;
use crate::api::{Api, Channel, Request, Response};
use crate::random::Random;

/// The prefix of all their keys.
pub(super) const PREFIX: &str = "m/";

/// Half of them are locks, and half elections.
const NAMES: u64 = 4;
/// With more, a lock would hardly ever be free when a repeated call arrives.
const CLIENTS_PER_NAME: u64 = 2;
const TTL_SECONDS: i64 = 3600;
/// Longest deadline of a call for a lock, in milliseconds. The election timeout is 1,000.
const DEADLINE_MAX_MS: u64 = 700;
/// Longest time for which a client holds a lock, or rests before it asks for one.
const PAUSE_MAX_MS: u64 = 300;

#[derive(Clone, Debug)]
struct Endpoint {
    address: String,
    channel: Channel,
}

/// Running clients. They are stopped when this is dropped.
#[derive(Debug)]
pub(super) struct LockClients {
    endpoints: watch::Sender<Vec<Endpoint>>,
    is_running: watch::Sender<bool>,
    clients: JoinSet<Result<u64>>,
}

impl LockClients {
    /// Starts the clients, at members with these client URLs. There must be one.
    pub(super) fn start(random: &mut Random, urls: &[String]) -> Self {
        let (endpoints, is_running) = (watch::Sender::default(), watch::Sender::new(true));
        let mut all = Self { endpoints, is_running, clients: JoinSet::new() };
        all.set_urls(urls);
        let holders = Arc::default();
        for number in 0..NAMES * CLIENTS_PER_NAME {
            let client = Client {
                name: format!("{PREFIX}{}", number % NAMES),
                is_election: number % 2 == 1,
                random: Random::new(random.number()),
                member: 0,
                endpoints: all.endpoints.subscribe(),
                holders: Arc::clone(&holders),
            };
            all.clients.spawn(client.run(all.is_running.subscribe()));
        }
        all
    }

    /// Replaces the members. An empty list is ignored: the only one is being replaced.
    pub(super) fn set_urls(&self, urls: &[String]) {
        let endpoint = |url: &String| Endpoint {
            address: url.trim_start_matches("http://").to_owned(),
            channel: Channel::new(url).expect("the cluster has connected to this URL"),
        };
        if !urls.is_empty() {
            self.endpoints.send_replace(urls.iter().map(endpoint).collect());
        }
    }

    /// Lets each client finish its turn, which no abandoned call may block. Returns the number of turns, or the first violation.
    pub(super) async fn finish(mut self) -> Result<u64> {
        self.is_running.send_replace(false);
        let mut turns = 0;
        while let Some(ended) = timeout(HEALTHY_TIMEOUT, self.clients.join_next())
            .await
            .context("a client of a healthy cluster does not get its lock")?
        {
            turns += ended.context("a client panicked")??;
        }
        Ok(turns)
    }
}

struct Client {
    name: String,
    is_election: bool,
    random: Random,
    member: usize,
    endpoints: watch::Receiver<Vec<Endpoint>>,
    /// Guards the lease that holds each name, as the clients know it.
    holders: Arc<Mutex<BTreeMap<String, i64>>>,
}

impl Client {
    async fn run(mut self, is_running: watch::Receiver<bool>) -> Result<u64> {
        let mut turns = 0;
        while *is_running.borrow() {
            let id = self.random.between(1 << 41, 1 << 62);
            let grant = Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: TTL_SECONDS });
            self.repeat(grant, Some("lease already exists")).await;
            self.pause().await;
            let held = self.take_turn(id).await;
            // Also after a violation, so that the other clients can finish.
            let revoke = Request::LeaseRevoke(pb::LeaseRevokeRequest { id });
            self.repeat(revoke, Some("lease not found")).await;
            held?;
            turns += 1;
        }
        Ok(turns)
    }

    /// Gets the lock, holds it for a while, and checks that it is still held.
    async fn take_turn(&mut self, lease: i64) -> Result<()> {
        let mut calls = 1;
        while !self.call(lease).await {
            calls += 1;
        }
        let (name, holders) = (self.name.clone(), Arc::clone(&self.holders));
        let holders = || holders.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(other) = holders().insert(name.clone(), lease) {
            bail!(
                "two holders of {name}: call {calls} of lease {lease:x} succeeded while {other:x} held it"
            );
        }
        self.pause().await;
        let key = format!("{name}/{lease:x}");
        let read =
            Request::Range(pb::RangeRequest { key: key.clone().into(), ..Default::default() });
        let found = self.repeat(read, None).await;
        holders().remove(&name);
        ensure!(
            matches!(found, Some(Response::Range(found)) if found.count == 1),
            "call {calls} returned {key}, but that key is gone while its lease lives"
        );
        Ok(())
    }

    /// Makes one call for the lock. Returns true if it has succeeded.
    async fn call(&mut self, lease: i64) -> bool {
        let deadline = Duration::from_millis(1 + self.random.below(DEADLINE_MAX_MS));
        let (is_json, endpoint, begun) = (self.random.one_in(2), self.endpoint(), Instant::now());
        let call = async {
            match is_json {
                true => self.call_json(&endpoint.address, lease).await,
                false => self.call_grpc(endpoint.channel, lease).await,
            }
        };
        let has_succeeded = matches!(timeout(deadline, call).await, Ok(Ok(())));
        if !has_succeeded {
            self.after_failure(begun).await;
        }
        has_succeeded
    }

    async fn call_grpc(&self, channel: Channel, lease: i64) -> Result<()> {
        let name = self.name.clone().into();
        if self.is_election {
            let request = CampaignRequest { name, lease, ..Default::default() };
            ElectionClient::new(channel).campaign(request).await?;
        } else {
            LockClient::new(channel).lock(LockRequest { name, lease }).await?;
        }
        Ok(())
    }

    /// Dropping this future closes the connection.
    async fn call_json(&self, address: &str, lease: i64) -> Result<()> {
        let path = if self.is_election { "election/campaign" } else { "lock/lock" };
        let name = BASE64_STANDARD.encode(&self.name);
        let body = serde_json::json!({ "name": name, "lease": lease.to_string() }).to_string();
        let head = format!(
            "POST /v3/{path} HTTP/1.1\r\nHost: {address}\r\nContent-Length: {}",
            body.len()
        );
        let mut socket = TcpStream::connect(address).await?;
        socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
        let mut status = *b"HTTP/1.1 ???";
        socket.read_exact(&mut status).await?;
        ensure!(status == *b"HTTP/1.1 200", "refused");
        Ok(())
    }

    /// Repeats a request until it succeeds. Returns `None` for the error `done`, which shows that an earlier attempt has.
    async fn repeat(&mut self, request: Request, done: Option<&str>) -> Option<Response> {
        loop {
            let (api, begun) = (Api::on(self.endpoint().channel), Instant::now());
            match timeout(Duration::from_millis(DEADLINE_MAX_MS), api.call(request.clone())).await {
                Ok(Ok(response)) => return Some(response),
                Ok(Err(error)) if done.is_some_and(|done| error.message.contains(done)) => {
                    return None;
                }
                Ok(Err(_)) | Err(_) => self.after_failure(begun).await,
            }
        }
    }

    fn endpoint(&self) -> Endpoint {
        let endpoints = self.endpoints.borrow();
        endpoints[self.member % endpoints.len()].clone()
    }

    async fn after_failure(&mut self, begun: Instant) {
        if self.random.one_in(2) {
            self.member = self.random.index(60);
        }
        // A member that is down refuses connections at once. After a timeout, the next call follows without a pause.
        tokio::time::sleep_until(begun + Duration::from_millis(10)).await;
    }

    async fn pause(&mut self) {
        sleep(Duration::from_millis(self.random.below(PAUSE_MAX_MS))).await;
    }
}
