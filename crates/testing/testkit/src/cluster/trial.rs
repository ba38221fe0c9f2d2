//! A cluster under a checked workload.
//!
//! ```text
//! begin ── load, faults ── finish: heal what is broken, quiet, healthy, leases gone, watches caught up, history read, checked, hashes equal
//! ```

use std::fmt::Write;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::mvccpb::Event;

use super::check::{Checker, Summary};
use super::history::{Clock, History, Watch};
use super::locks::LockClients;
use super::members::{Cluster, HEALTHY_TIMEOUT, HashAt};
use super::workload::{self, Workload};
use crate::api::{Api, Request};
use crate::random::Random;

/// Longest time for the last leases to expire once the cluster is healthy: their TTL, two election timeouts (a new
/// leader restarts all leases and adds an election timeout), and a reserve for a busy machine.
const LEASES_GONE_TIMEOUT: Duration = Duration::from_secs(12);

/// Time within which a healthy cluster gets an alarm that a member has decided on. The member proposes it twice a second.
const ALARM_DELAY_MAX: Duration = Duration::from_secs(1);

/// A cluster, its clients, and the checker of its history.
#[derive(Debug)]
pub struct Trial {
    /// The members.
    pub cluster: Cluster,
    /// Source of all random choices of the run.
    pub random: Random,
    config: workload::Config,
    checker: Checker,
    clock: Clock,
    round: u64,
    load: Option<Workload>,
    lock_clients: Option<LockClients>,
    /// Turns of the clients of locks so far.
    turns: u64,
}

impl Trial {
    /// Takes a new cluster, which must be empty.
    pub fn new(cluster: Cluster, config: workload::Config) -> Self {
        let random = Random::new(config.seed);
        Self {
            cluster,
            random,
            config,
            checker: Checker::new(),
            clock: Clock::start(),
            round: 0,
            load: None,
            lock_clients: None,
            turns: 0,
        }
    }

    /// Counts of what was checked so far.
    pub fn summary(&self) -> Summary {
        Summary { lock_turns: self.turns, ..self.checker.summary() }
    }

    /// Starts the clients.
    pub fn begin(&mut self) {
        self.round += 1;
        self.set_tolerances();
        self.cluster.take_starts();
        self.cluster.take_notes();
        let endpoints = self.endpoints();
        let revision = self.checker.revision();
        self.load =
            Some(Workload::start(self.config.clone(), self.round, self.clock, revision, endpoints));
    }

    fn set_tolerances(&mut self) {
        let nodes = self.cluster.nodes();
        if nodes.iter().any(|node| node.kind.is_careless_with_leases()) {
            self.checker.tolerate_deposed_leaders();
        }
        if nodes.iter().any(|node| node.kind.may_rewind_future_watches()) {
            self.config.watches_ahead = false;
        }
    }

    /// Adds clients of locks and elections until [`Self::finish`], unless all members run etcd.
    pub fn add_lock_clients(&mut self) {
        let urls = self.lock_urls();
        if !urls.is_empty() {
            self.lock_clients = Some(LockClients::start(&mut self.random, &urls));
        }
    }

    fn lock_urls(&self) -> Vec<String> {
        let nodes = self.cluster.nodes().iter();
        let voters = nodes.filter(|node| !node.is_removed && !node.is_learner);
        let careful = voters.filter(|node| !node.kind.is_careless_with_locks());
        careful.map(|node| node.client_url.clone()).collect()
    }

    /// Tells the clients the current members.
    pub fn follow_members(&self) {
        if let Some(load) = &self.load {
            load.set_endpoints(self.endpoints());
        }
        if let Some(clients) = &self.lock_clients {
            clients.set_urls(&self.lock_urls());
        }
    }

    fn endpoints(&self) -> Vec<Option<Api>> {
        let is_served = |index: usize| {
            let node = &self.cluster.nodes()[index];
            !node.is_removed && !node.is_learner
        };
        (0..self.cluster.nodes().len())
            .map(|index| is_served(index).then(|| self.cluster.nodes()[index].api().clone()))
            .collect()
    }

    /// Waits until the clients have finished `count` more operations.
    pub async fn wait_operations(&self, count: usize) -> Result<()> {
        let load = self.load.as_ref().context("no clients")?;
        let target = load.operations() + count;
        let deadline = Instant::now() + HEALTHY_TIMEOUT;
        while load.operations() < target {
            ensure!(Instant::now() < deadline, "the clients do not get on");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Waits until the cluster has acknowledged `count` more puts. Unlike [`Self::wait_operations`], this fails under an alarm.
    pub async fn wait_puts(&self, count: usize) -> Result<()> {
        let load = self.load.as_ref().context("no clients")?;
        let target = load.acknowledged_puts() + count;
        let deadline = Instant::now() + HEALTHY_TIMEOUT;
        while load.acknowledged_puts() < target {
            ensure!(Instant::now() < deadline, "the cluster acknowledges no puts");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Puts a key of the caller's, so that the history has its writer. The value must be unique.
    pub async fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        self.load.as_ref().context("no clients")?.put(key, value).await
    }

    /// Clears NOSPACE alarms until none has been raised for a while.
    pub async fn disarm_until_quiet(&self) -> Result<()> {
        let deadline = Instant::now() + HEALTHY_TIMEOUT;
        self.cluster.disarm().await?;
        loop {
            tokio::time::sleep(ALARM_DELAY_MAX).await;
            if self.cluster.disarm().await? == 0 {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "the NOSPACE alarm keeps returning");
        }
    }

    /// Adds clients that only read and watch, and only at this node.
    pub fn add_readers(&mut self, index: usize) -> Result<()> {
        let api = self.cluster.nodes()[index].api();
        self.load.as_mut().context("no clients")?.add_readers(index, api);
        Ok(())
    }

    /// Waits until a node has answered `count` more linearizable reads.
    pub async fn wait_reads(&self, index: usize, count: usize) -> Result<()> {
        let load = self.load.as_ref().context("no clients")?;
        let target = load.linearizable_reads(index) + count;
        let deadline = Instant::now() + HEALTHY_TIMEOUT;
        while load.linearizable_reads(index) < target {
            ensure!(Instant::now() < deadline, "node {index} answers no linearizable reads");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Repairs all links, ends the load, checks everything, and returns the hash that all members agree on.
    pub async fn finish(&mut self) -> Result<HashAt> {
        let mut load = self.load.take().context("no clients")?;
        // Programs may have been replaced since [`Self::begin`].
        self.set_tolerances();
        if let Some(proxy) = self.cluster.proxy() {
            proxy.heal();
        }
        load.quiet().await?;
        self.cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
        if let Some(clients) = self.lock_clients.take() {
            self.turns += clients.finish().await?;
        }
        self.wait_leases_gone().await?;
        let drained = self.cluster.revision().await?;
        let mut history = load.finish(drained, HEALTHY_TIMEOUT).await?;
        history.starts = self
            .cluster
            .take_starts()
            .into_iter()
            .map(|(node, at)| (node, self.clock.at(at)))
            .collect();
        // This read comes last, so that it covers everything that a client has seen.
        let revision = self.cluster.revision().await?;
        let serving = self.cluster.serving();
        let witness = self.random.pick(&serving);
        self.cluster.wait_revision(witness, revision).await?;
        let node = &self.cluster.nodes()[witness];
        let events = read_events(node.api(), self.checker.revision() + 1, revision)
            .await
            .with_context(|| format!("read the history from {}", node.name))?;
        let recorded = history.clone();
        let checked = self.checker.check(history, &events);
        if checked.is_err() {
            self.write_history(&recorded).context("write the history")?;
        }
        let (name, label) = {
            let node = &self.cluster.nodes()[witness];
            (node.name.clone(), node.kind.label.clone())
        };
        checked.with_context(|| format!("history (history.txt), as read from {name} ({label})"))?;
        ensure!(self.checker.leased_keys() == 0, "keys are left on leases that are gone");
        self.cluster.equal_hashes().await
    }

    /// Writes the history to `history.txt`, beside the logs: a line for each event, in the order of time.
    fn write_history(&mut self, history: &History) -> Result<()> {
        let mut lines: Vec<(Duration, String)> = Vec::new();
        for (at, note) in self.cluster.take_notes() {
            lines.push((self.clock.at(at), note));
        }
        for operation in &history.operations {
            lines.push((operation.invoked, format!("{operation:?}")));
        }
        for watch in &history.watches {
            let Watch { member, start, .. } = watch;
            for batch in &watch.batches {
                let what = format!("watch on {member} from revision {start}: {batch:?}");
                lines.push((batch.received, what));
            }
        }
        for (id, lease) in &history.leases {
            for renewal in &lease.renewals {
                lines.push((renewal.invoked, format!("lease {id:x}: {renewal:?}")));
            }
            if let Some(at) = lease.revoked {
                lines.push((at, format!("lease {id:x}: revoked by its client")));
            }
        }
        lines.sort();
        // The first line relates the times below to the time of day, which the logs have.
        let mut text = format!("written at {:?} = {:?}\n", self.clock.now(), SystemTime::now());
        for (at, line) in lines {
            let _ = writeln!(text, "{:>12.6} {line}", at.as_secs_f64());
        }
        std::fs::write(self.cluster.folder().join("history.txt"), text)?;
        Ok(())
    }

    /// Compacts all but the newest `keep` of the checked revisions.
    pub async fn compact(&mut self, keep: i64) -> Result<()> {
        let revision = self.checker.revision() - keep;
        let node = self.cluster.serving().first().copied().context("nothing runs")?;
        let request = pb::CompactionRequest { revision, physical: true };
        let api = self.cluster.nodes()[node].api();
        api.call(Request::Compact(request))
            .await
            .map_err(|refusal| anyhow!("compact: {refusal:?}"))?;
        self.checker.compact(revision);
        Ok(())
    }

    /// Waits until all keys with leases are gone. The clients have stopped sending keep-alives by now.
    async fn wait_leases_gone(&self) -> Result<()> {
        let started = Instant::now();
        let leased = pb::RangeRequest {
            key: Bytes::from_static(b"l/"),
            range_end: Bytes::from_static(b"l0"),
            ..Default::default()
        };
        loop {
            let node = self.cluster.serving().first().copied().context("nothing runs")?;
            let api = self.cluster.nodes()[node].api();
            let answer = tokio::time::timeout(HEALTHY_TIMEOUT, api.range(leased.clone())).await;
            if let Ok(Ok(answer)) = &answer
                && answer.kvs.is_empty()
            {
                return Ok(());
            }
            ensure!(
                started.elapsed() < LEASES_GONE_TIMEOUT,
                "leases that nobody keeps alive still hold keys after {LEASES_GONE_TIMEOUT:?}: {answer:?}"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Reads all events from one revision to another, by a watch.
async fn read_events(api: &Api, first: i64, last: i64) -> Result<Vec<(i64, Vec<Event>)>> {
    let mut revisions: Vec<(i64, Vec<Event>)> = Vec::new();
    if first > last {
        return Ok(revisions);
    }
    let refused = |refusal| anyhow!("watch from revision {first}: {refusal:?}");
    let mut stream = api.watch_all(first).await.map_err(refused)?;
    while revisions.last().is_none_or(|(revision, _)| *revision < last) {
        let message = tokio::time::timeout(HEALTHY_TIMEOUT, stream.next())
            .await
            .with_context(|| format!("the watch stops before revision {last}"))?
            .map_err(refused)?
            .context("the watch ends")?;
        ensure!(!message.canceled, "the watch is canceled: {}", message.cancel_reason);
        for event in message.events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            match revisions.last_mut() {
                Some((newest, events)) if *newest == revision => events.push(event),
                Some(_) | None => revisions.push((revision, vec![event])),
            }
        }
    }
    // Later revisions belong to the next check.
    revisions.retain(|(revision, _)| *revision <= last);
    Ok(revisions)
}
