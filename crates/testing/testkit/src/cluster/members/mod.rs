//! Starts and controls a cluster of server processes on loopback.
//!
//! A [`Node`] is a slot in the cluster: its name, URLs and data directory stay the same, its program and process can
//! change. Requests are only repeated while waiting for a condition, up to a time limit. If a process exits
//! unexpectedly, the next call that notices it fails.
//!
//! This file deals with processes and disks. [`change`] changes the membership; [`status`] requests the members' status
//! and waits for conditions.

mod change;
mod node;
mod status;
mod tls;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use testenv::{Process, Reservation, Spawner};

pub use self::node::Node;
pub use self::status::{HashAt, Health};
use super::disk::Disk;
use super::kind::Kind;
use super::proxy::Proxy;
use super::sync_delay::{SyncDelayer, SyncDelays};
use super::trace::{self, Tracer};
use crate::api::Api;
use crate::member::Identity;
use crate::process;

/// Longest wait for the response of a member.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which a condition is checked.
const POLL: Duration = Duration::from_millis(25);

/// Longest time for a cluster to become healthy after all faults are repaired.
pub(crate) const HEALTHY_TIMEOUT: Duration = testenv::TIMEOUT;

/// Settings of a cluster.
#[derive(Clone, Debug)]
pub struct Config {
    /// The program of each member.
    pub kinds: Vec<Kind>,
    /// Flags for all of them.
    pub flags: Vec<String>,
    /// Folder for data directories and logs.
    pub folder: PathBuf,
    /// Whether the members speak to each other through a [`Proxy`].
    pub is_proxied: bool,
    /// Whether each member has its own file system, which can be frozen and filled (needs root).
    pub has_disks: bool,
}

/// The limits of the members' processes. The default has no limits.
#[derive(Clone, Copy, Debug, Default)]
pub struct Environment {
    /// Whether [`Cluster::delay_syncs`] works. Needs Linux 5.19.
    pub has_sync_delays: bool,
    /// The soft and hard `RLIMIT_NOFILE`. Needs `prlimit` of util-linux.
    pub descriptors: Option<u32>,
    /// The size of a tmpfs for each member's data directory. Needs root.
    pub volume_bytes: Option<u64>,
    /// Environment variables. Unlike flags, etcd ignores those that it does not know.
    pub variables: &'static [(&'static str, &'static str)],
}

/// A running cluster, with the proxy between its members if it has one.
#[derive(Debug)]
pub struct Cluster {
    config: Config,
    /// The ports of all nodes. They stay free while a node is down.
    ports: Vec<Reservation>,
    nodes: Vec<Node>,
    proxy: Option<Proxy>,
    environment: Environment,
    /// The nodes that were started since the last [`Self::take_starts`], and when.
    starts: Vec<(usize, Instant)>,
    /// Actions on nodes since the last [`Self::take_notes`], for reports.
    notes: Vec<(Instant, String)>,
}

impl Cluster {
    /// Starts a new cluster, and waits until it is healthy.
    pub async fn start(config: Config) -> Result<Self> {
        Self::start_in(config, Environment::default()).await
    }

    /// Like [`Self::start`], with members on which [`Self::delay_syncs`] works. Needs Linux 5.19.
    pub async fn start_with_sync_delays(config: Config) -> Result<Self> {
        Self::start_in(config, Environment { has_sync_delays: true, ..Environment::default() })
            .await
    }

    /// Like [`Self::start`], in the given environment.
    pub async fn start_in(config: Config, environment: Environment) -> Result<Self> {
        Self::new(config, environment).await?.bootstrap().await
    }

    /// Creates the nodes, without starting them.
    async fn new(config: Config, environment: Environment) -> Result<Self> {
        std::fs::create_dir_all(&config.folder).context("make the folder of the cluster")?;
        let proxy = config.is_proxied.then(Proxy::default);
        let kinds = config.kinds.clone();
        let mut cluster = Self {
            config,
            ports: Vec::new(),
            nodes: Vec::new(),
            proxy,
            environment,
            starts: Vec::new(),
            notes: Vec::new(),
        };
        for kind in kinds {
            let node = cluster.new_node(kind).await?;
            cluster.nodes.push(node);
        }
        Ok(cluster)
    }

    async fn bootstrap(mut self) -> Result<Self> {
        let initial: Vec<String> =
            self.nodes.iter().map(|node| format!("{}={}", node.name, node.peer_url)).collect();
        for index in 0..self.nodes.len() {
            self.nodes[index].initial_cluster = initial.join(",");
            self.nodes[index].is_initial = true;
            self.start_node(index)?;
        }
        self.wait_healthy(HEALTHY_TIMEOUT).await.context("start the cluster")?;
        Ok(self)
    }

    /// All nodes, also removed ones, so that an index always stands for the same node.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The nodes that belong to the cluster.
    pub fn members(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| !self.nodes[*index].is_removed).collect()
    }

    /// The nodes whose processes run.
    pub fn running(&self) -> Vec<usize> {
        self.members().into_iter().filter(|index| self.nodes[*index].is_running()).collect()
    }

    /// The nodes that serve clients: running voters.
    pub fn serving(&self) -> Vec<usize> {
        self.running().into_iter().filter(|index| !self.nodes[*index].is_learner).collect()
    }

    /// The proxy between the members, if the cluster was made with one.
    pub fn proxy(&self) -> Option<&Proxy> {
        self.proxy.as_ref()
    }

    /// Returns a URL that no node listens on.
    pub(crate) fn unused_url(&mut self) -> Result<String> {
        Ok(format!("http://{}", self.reserve()?))
    }

    fn reserve(&mut self) -> Result<SocketAddr> {
        let reservation = Reservation::on(Ipv4Addr::LOCALHOST).context("reserve a port")?;
        let address = reservation.address();
        self.ports.push(reservation);
        Ok(address)
    }

    async fn new_node(&mut self, kind: Kind) -> Result<Node> {
        let index = self.nodes.len();
        let (client, peer, front) = (self.reserve()?, self.reserve()?, self.reserve()?);
        let url = |address: SocketAddr| format!("http://{address}");
        let peer_url = match &mut self.proxy {
            Some(proxy) => {
                proxy.listen(index, front, peer)?;
                url(front)
            }
            None => url(peer),
        };
        let name = format!("m{index}");
        let place = self.config.folder.join(&name);
        let disk = match self.environment.volume_bytes {
            Some(bytes) => Some(Disk::tmpfs(&place, bytes).await?),
            None if self.config.has_disks => Some(Disk::new(&place).await?),
            None => None,
        };
        let variables = self.environment.variables.iter();
        Ok(Node {
            // A new file system is not empty, so the data directory lies below it.
            data_dir: if disk.is_some() { place.join("data") } else { place.clone() },
            log_path: process::log_path(&place),
            disk,
            variables: variables.map(|&(name, value)| (name.into(), value.into())).collect(),
            kind,
            client_url: url(client),
            id: 0,
            is_learner: false,
            is_removed: false,
            listen_peer_url: url(peer),
            peer_url,
            initial_cluster: String::new(),
            is_initial: false,
            process: None,
            sync_delayer: self.environment.has_sync_delays.then(SyncDelayer::new).transpose()?,
            is_paused: false,
            api: Api::connect_lazily(&url(client))?,
            name,
        })
    }

    /// Starts a node that does not run, without waiting for it.
    pub fn start_node(&mut self, index: usize) -> Result<()> {
        let node = &mut self.nodes[index];
        ensure!(node.process.is_none(), "{} runs already", node.name);
        let mut command = match self.environment.descriptors {
            Some(limit) => {
                let mut command = Command::new("prlimit");
                command.arg(format!("--nofile={limit}")).arg("--").arg(&node.kind.etcd);
                command
            }
            None => Command::new(&node.kind.etcd),
        };
        let identity = Identity {
            name: &node.name,
            data_dir: &node.data_dir,
            listen_client_urls: &node.client_url,
            client_urls: &node.client_url,
            listen_peer_urls: &node.listen_peer_url,
            peer_urls: &node.peer_url,
            initial_cluster: &node.initial_cluster,
        };
        command
            .envs(node.variables.iter().cloned())
            .args(identity.flags())
            .arg(format!(
                "--initial-cluster-state={}",
                if node.is_initial { "new" } else { "existing" }
            ))
            .args(node.kind.emulation_flag())
            .args(self.config.flags.iter().map(|flag| node.kind.flag(flag)));
        let what = format!("{} ({})", node.name, node.kind.label);
        let spawner = node.sync_delayer.as_ref().map_or(Spawner::global(), SyncDelayer::spawner);
        let process = Process::spawn_from(spawner, command, what, &node.log_path)?;
        if let Some(proxy) = &self.proxy {
            proxy.set_process(index, Some(process.pid()));
        }
        node.process = Some(process);
        node.is_paused = false;
        self.starts.push((index, Instant::now()));
        self.note("start", index);
        Ok(())
    }

    /// Sets the flags of all nodes that are started from now on.
    pub fn set_flags(&mut self, flags: Vec<String>) {
        self.config.flags = flags;
    }

    /// Sets an environment variable of a node, from its next start on.
    pub fn set_variable(&mut self, index: usize, name: &str, value: &str) {
        self.nodes[index].variables.push((name.to_owned(), value.to_owned()));
    }

    /// Sends this token with all further requests to the present nodes.
    pub fn set_token(&mut self, token: &str) {
        for node in &mut self.nodes {
            node.api = node.api.with_token(Some(token));
        }
    }

    /// Returns the nodes that were started since the last call, and when.
    pub(crate) fn take_starts(&mut self) -> Vec<(usize, Instant)> {
        std::mem::take(&mut self.starts)
    }

    fn note(&mut self, what: &str, index: usize) {
        let node = &self.nodes[index];
        self.notes.push((Instant::now(), format!("{what} {} ({})", node.name, node.kind.label)));
    }

    /// Returns the actions on nodes since the last call.
    pub(crate) fn take_notes(&mut self) -> Vec<(Instant, String)> {
        std::mem::take(&mut self.notes)
    }

    fn take_process(&mut self, index: usize) -> Result<Process> {
        if let Some(proxy) = &self.proxy {
            proxy.set_process(index, None);
        }
        let node = &mut self.nodes[index];
        node.is_paused = false;
        node.process.take().with_context(|| format!("{} does not run", node.name))
    }

    /// Stops a node and waits for a clean exit.
    pub async fn stop_node(&mut self, index: usize) -> Result<()> {
        self.note("stop", index);
        let process = self.take_process(index)?;
        let status = process::stop(process).await?;
        // After an orderly shutdown, etcd ends by the signal itself.
        let is_clean =
            status.success() || std::os::unix::process::ExitStatusExt::signal(&status) == Some(15);
        ensure!(is_clean, "unclean end of {}: {status}", self.nodes[index].name);
        Ok(())
    }

    /// Kills a node (SIGKILL).
    pub fn kill_node(&mut self, index: usize) -> Result<()> {
        self.note("kill", index);
        self.take_process(index)?.kill()?;
        Ok(())
    }

    /// Pauses a node (SIGSTOP).
    pub fn pause_node(&mut self, index: usize) -> Result<()> {
        self.note("pause", index);
        let node = &mut self.nodes[index];
        node.process.as_ref().context("nothing to pause")?.signal(Signal::STOP)?;
        node.is_paused = true;
        Ok(())
    }

    /// Resumes a paused node (SIGCONT).
    pub fn resume_node(&mut self, index: usize) -> Result<()> {
        self.note("resume", index);
        let node = &mut self.nodes[index];
        node.process.as_ref().context("nothing to resume")?.signal(Signal::CONT)?;
        node.is_paused = false;
        Ok(())
    }

    /// Sets how long the syncs of a node wait. The delays stay when the node restarts.
    pub fn delay_syncs(&self, index: usize, delays: SyncDelays) -> Result<()> {
        let delayer = self.nodes[index].sync_delayer.as_ref();
        delayer.context("the cluster was started without sync delays")?.set(delays);
        Ok(())
    }

    /// Lifts the limit of [`Environment::volume_bytes`] for a node.
    pub async fn grow_volume(&mut self, index: usize) -> Result<()> {
        self.disk(index, "grow the volume of")?.grow().await
    }

    /// The disk of a node. `what` describes the action for reports.
    pub(crate) fn disk(&mut self, index: usize, what: &str) -> Result<&mut Disk> {
        self.note(what, index);
        self.nodes[index].disk.as_mut().context("the cluster was made without disks")
    }

    /// Makes the next sync of each thread of a node fail, as long as the tracer is held.
    pub(crate) fn fail_next_sync(&mut self, index: usize) -> Result<Tracer> {
        self.note("fail the next sync of", index);
        let node = &self.nodes[index];
        let pid = node.process.as_ref().context("nothing to trace")?.pid();
        trace::fail_next_sync(pid, &node.log_path.with_extension("strace"))
    }

    /// Waits until a node exits by itself; `None` if it still runs after `timeout`.
    pub async fn wait_ended(
        &mut self,
        index: usize,
        timeout: Duration,
    ) -> Result<Option<ExitStatus>> {
        let deadline = Instant::now() + timeout;
        loop {
            let process = self.nodes[index].process.as_ref().context("nothing to wait for")?;
            if let Some(status) = process.try_wait()? {
                self.take_process(index)?;
                self.note("ended by itself:", index);
                return Ok(Some(status));
            }
            if Instant::now() > deadline {
                return Ok(None);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Restarts a node with another program on the same data directory.
    pub async fn replace_program(&mut self, index: usize, kind: &Kind) -> Result<()> {
        if self.nodes[index].process.is_some() {
            self.stop_node(index).await?;
        }
        self.nodes[index].kind = kind.clone();
        self.start_node(index)
    }

    /// The folder with the data directories and logs.
    pub fn folder(&self) -> &Path {
        &self.config.folder
    }

    /// Stops all nodes, and checks that each exits cleanly.
    pub async fn stop(mut self) -> Result<()> {
        for index in 0..self.nodes.len() {
            if self.nodes[index].is_paused {
                self.resume_node(index)?;
            }
            if self.nodes[index].process.is_some() {
                self.stop_node(index).await?;
            }
        }
        Ok(())
    }
}
