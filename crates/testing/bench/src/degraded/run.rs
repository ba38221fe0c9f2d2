//! A run: a new cluster of three, the well-behaved client, and the faults of one condition.
//!
//! ```text
//! start, store keys │ client warms up │ faults │ recovery │ requests in progress end; leases and watches are checked
//!                                     └──── measured ─────┘
//! ```

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use testkit::cluster::{Cluster, Config, Kind, Node, SyncDelays};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, sleep_until};

use super::blame::{BAD_CLIENTS, Blame};
use super::catch_up;
use super::client::{self, SharedHistory};
use super::conditions::{Condition, Fault, Members};
use super::figures::{Figure, Figures};
use super::history::Operation;
use crate::background::Background;
use crate::bad_clients;
use crate::process::{self, PeakMemory};

/// The number of voters.
pub(super) const MEMBERS: usize = 3;

/// Time after the faults that is still measured.
const RECOVERY: Duration = Duration::from_secs(3);

/// Time between the restarts of two members, in which the client reconnects.
const RESTART_PAUSE: Duration = Duration::from_secs(2);

/// The client counts as served when this many requests of each kind have succeeded.
const SERVED: [(Operation, usize); 3] =
    [(Operation::Put, 10), (Operation::Get, 10), (Operation::Page, 3)];

/// Longest wait until the cluster is healthy or the client is served. An election with slow disks can take many rounds.
pub(super) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(45);

/// Longest wait for the members to close the sockets of clients that have left.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A member may keep this many more descriptors without a leak, for example for idle connections to its peers.
const DESCRIPTOR_MARGIN: usize = 20;

pub(super) const POLL: Duration = Duration::from_millis(50);

/// Shrinking a volume fails if its member has just written more than is to stay free.
const SHRINK_ATTEMPTS: usize = 100;

/// Settings of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    /// How long the faults last. Restarts take as long as they need.
    pub(super) fault_time: Duration,
    pub(super) request_timeout: Duration,
    /// Whether the faults then continue until the client is served. The run fails if it is not.
    pub(super) must_serve: bool,
    /// Whether they also continue until etcdctl names their cause. The run fails if it does not.
    pub(super) must_blame: bool,
}

/// The result of a run.
#[derive(Debug)]
pub(super) struct Measured {
    pub(super) figures: Figures,
    /// The client's failed requests by kind and error.
    pub(super) failures: BTreeMap<String, usize>,
    /// Successful actions of the misbehaving clients.
    pub(super) load_actions: u64,
    pub(super) longest_renewal_gap: Duration,
    /// The findings of etcdctl about the faults.
    pub(super) blamed: Option<String>,
}

/// Runs a condition on members of this kind. Fails if a member returns wrong data or does not recover, or if it exits
/// although no resource was exhausted.
pub(super) async fn run(
    kind: &Kind,
    flags: &[String],
    condition: &Condition,
    plan: Plan,
    folder: &Path,
) -> Result<Measured> {
    let config = Config {
        kinds: vec![kind.clone(); MEMBERS],
        flags: crate::compare::with_folder(flags, folder),
        folder: folder.to_owned(),
        is_proxied: true,
        has_disks: false,
    };
    let mut cluster = Cluster::start_in(config, condition.environment).await?;
    let endpoints: Vec<String> = cluster.nodes().iter().map(endpoint).collect();
    client::listed().store(&endpoints[0]).await?;
    if condition.is_cpu_bound() {
        bad_clients::bulk().store(&endpoints[0]).await?;
    }
    let history = SharedHistory::default();
    let client = Background::spawn({
        let history = history.clone();
        async move |stop| client::run(&endpoints, plan.request_timeout, history, stop).await
    });
    wait_served(&client, &history).await.context("before the fault")?;

    let before = cluster.wait_healthy(PROGRESS_TIMEOUT).await?;
    let memory = Some(PeakMemory::start(pids(&cluster)));
    let mut run = Run { memory, ..Run::new(cluster, before.leader) };
    let descriptors = run.descriptors()?;
    let follower = run.indexes(Members::Follower)[0];
    if condition.has_catch_up() {
        catch_up::fall_behind(&mut run.cluster, run.leader, follower).await?;
    }
    let (peer_bytes, start) = (run.peer_bytes()?, Instant::now());
    for fault in &condition.faults {
        run.inject(*fault).await?;
    }
    let mut figures = Figures::new();
    if condition.has_catch_up() {
        figures.extend(catch_up::measure(&run.cluster, run.leader, follower).await?);
    }
    sleep_until((start + plan.fault_time.max(condition.fault_time_min)).into()).await;
    if plan.must_serve {
        wait_served(&client, &history).await.context("during the fault")?;
    }
    let mut blamed = None;
    if plan.must_blame {
        let blame = run.blame(kind, condition);
        blamed = Some(spawn_blocking(move || blame.wait()).await??);
    }
    if condition.exhausts_resource() {
        figures.insert(Figure::Exits, run.collect_exits().await?.len() as f64);
    }
    let load_actions = run.repair(condition).await?;
    sleep(RECOVERY).await;
    let window = start..Instant::now();
    let peer_bytes = (run.peer_bytes()? - peer_bytes) as f64;

    let expired = client.finish().await;
    // A member that has exited is the better explanation for an error of the client.
    let after = run.cluster.wait_healthy(PROGRESS_TIMEOUT).await.context("after the fault")?;
    let leaked = run.leaked_descriptors(&descriptors).await?;
    let history = history.lock();
    let failures = history.failures(start);
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    figures.extend([
        (Figure::Failed, failures.values().sum::<usize>() as f64),
        (Figure::P99Ms, ms(history.p99(start, plan.request_timeout))),
        (Figure::OutageMs, ms(history.longest_outage(&window))),
        (Figure::WatchDelayMs, ms(history.longest_watch_delay())),
        (Figure::Elections, (after.term - before.term) as f64),
        (Figure::ExpiredLeases, expired? as f64),
        (Figure::PeerMb, peer_bytes / 1e6),
        (Figure::PeerBytesPerPut, peer_bytes / history.attempts(Operation::Put, start) as f64),
        (Figure::MemoryMib, run.memory.as_ref().map_or(0.0, PeakMemory::peak_mib)),
        (Figure::LeakedDescriptors, leaked as f64),
    ]);
    Ok(Measured {
        figures,
        failures,
        load_actions,
        longest_renewal_gap: history.longest_renewal_gap,
        blamed,
    })
}

/// Waits until requests of each kind succeed that start from now on, or until the client ends with its own error.
pub(super) async fn wait_served(client: &Background<usize>, history: &SharedHistory) -> Result<()> {
    let start = Instant::now();
    for (operation, needed) in SERVED {
        while history.lock().successes(operation, start) < needed && !client.has_ended() {
            ensure!(
                start.elapsed() < PROGRESS_TIMEOUT,
                "fewer than {needed} requests of the kind {operation:?} succeeded in {PROGRESS_TIMEOUT:?}: {:?}",
                history.lock().failures(start)
            );
            sleep(POLL).await;
        }
    }
    Ok(())
}

pub(crate) fn endpoint(node: &Node) -> String {
    node.client_url.trim_start_matches("http://").to_owned()
}

fn pids(cluster: &Cluster) -> Vec<u32> {
    cluster.nodes().iter().filter_map(Node::pid).collect()
}

/// Shrinks the tmpfs of a data directory until `free_bytes` are left. That has the effect of filling it, but takes no time or memory.
fn shrink_volume(data_dir: &Path, free_bytes: u64) -> Result<()> {
    let volume = data_dir.parent().context("no volume")?;
    let mut errors = Vec::new();
    for _ in 0..SHRINK_ATTEMPTS {
        let space = rustix::fs::statvfs(volume).context("measure a volume")?;
        let size = (space.f_blocks - space.f_bfree) * space.f_frsize
            + free_bytes.min(space.f_bfree * space.f_frsize);
        let mut mount = Command::new("mount");
        mount.arg("-o").arg(format!("remount,size={size}")).arg(volume);
        let output = mount.output().context("run mount")?;
        if output.status.success() {
            return Ok(());
        }
        errors = output.stderr;
    }
    bail!("shrink {}: {}", volume.display(), String::from_utf8_lossy(&errors))
}

/// The cluster while faults are injected.
pub(super) struct Run {
    pub(super) cluster: Cluster,
    /// The leader before the faults.
    leader: usize,
    /// `None` if memory is not measured.
    memory: Option<PeakMemory>,
    loads: Vec<Background<u64>>,
}

impl Run {
    pub(super) fn new(cluster: Cluster, leader: usize) -> Self {
        Self { cluster, leader, memory: None, loads: Vec::new() }
    }

    pub(super) fn indexes(&self, members: Members) -> Vec<usize> {
        let after_leader = match members {
            Members::Learner => return vec![MEMBERS],
            Members::Leader => 0..1,
            Members::Follower => 1..2,
            Members::Followers => 1..MEMBERS,
            Members::All => 0..MEMBERS,
        };
        after_leader.map(|offset| (self.leader + offset) % MEMBERS).collect()
    }

    pub(super) async fn inject(&mut self, fault: Fault) -> Result<()> {
        match fault {
            Fault::Syncs(members, delays) => {
                for index in self.indexes(members) {
                    self.cluster.delay_syncs(index, delays)?;
                }
            }
            Fault::Links(senders, receivers, link) => {
                for from in self.indexes(senders) {
                    for to in self.indexes(receivers) {
                        self.cluster.proxy().context("no proxy")?.set(from, to, link);
                    }
                }
            }
            Fault::Fill(members, free_bytes) => {
                for index in self.indexes(members) {
                    let data_dir = self.cluster.nodes()[index].data_dir().to_owned();
                    // The proxy between the members shares this thread.
                    spawn_blocking(move || shrink_volume(&data_dir, free_bytes)).await??;
                }
            }
            Fault::Pause(members) => {
                for index in self.indexes(members) {
                    self.cluster.pause_node(index)?;
                }
            }
            Fault::Kill(members) => {
                for index in self.indexes(members) {
                    self.cluster.kill_node(index)?;
                }
            }
            Fault::Restart(members) => {
                for index in self.indexes(members) {
                    self.cluster.stop_node(index).await?;
                    self.start_node(index)?;
                    self.cluster.wait_healthy(PROGRESS_TIMEOUT).await?;
                    sleep(RESTART_PAUSE).await;
                }
            }
            Fault::FollowerReturns => self.start_node(self.indexes(Members::Follower)[0])?,
            Fault::Clients(members, load) => {
                let nodes = self.cluster.nodes();
                let endpoints =
                    self.indexes(members).iter().map(|at| endpoint(&nodes[*at])).collect();
                self.loads.push(Background::spawn(async move |stop| {
                    crate::socket::set_source(BAD_CLIENTS);
                    load.run(endpoints, stop).await
                }));
            }
        }
        Ok(())
    }

    fn blame(&self, kind: &Kind, condition: &Condition) -> Blame {
        let at_fault = condition.faults.iter().filter_map(|fault| match *fault {
            Fault::Links(Members::All, members, _)
            | Fault::Links(members, ..)
            | Fault::Syncs(members, _)
            | Fault::Fill(members, _)
            | Fault::Pause(members)
            | Fault::Kill(members) => Some(self.indexes(members)),
            Fault::Restart(_) | Fault::Clients(..) | Fault::FollowerReturns => None,
        });
        let nodes = self.cluster.nodes();
        Blame {
            etcdctl: kind.etcd.with_file_name("etcdctl"),
            endpoints: nodes.iter().map(endpoint).collect::<Vec<_>>().join(","),
            members: at_fault.flatten().map(|index| nodes[index].name.clone()).collect(),
            has_bad_clients: condition.is_cpu_bound(),
        }
    }

    /// Returns the members that have exited by themselves since the last call. [`Self::repair`] starts them again.
    pub(super) async fn collect_exits(&mut self) -> Result<Vec<usize>> {
        let mut exits = Vec::new();
        for index in self.cluster.running() {
            if self.cluster.wait_ended(index, Duration::ZERO).await?.is_some() {
                exits.push(index);
            }
        }
        Ok(exits)
    }

    /// Ends all faults, and returns the number of successful actions of the misbehaving clients.
    pub(super) async fn repair(&mut self, condition: &Condition) -> Result<u64> {
        self.cluster.proxy().context("no proxy")?.heal();
        for index in self.cluster.members() {
            if condition.environment.volume_bytes.is_some() {
                self.cluster.grow_volume(index).await?;
            }
            self.cluster.delay_syncs(index, SyncDelays::default())?;
            let node = &self.cluster.nodes()[index];
            if node.pid().is_none() {
                self.start_node(index)?;
            } else if !node.is_running() {
                self.cluster.resume_node(index)?;
            }
        }
        let mut actions = 0;
        for load in self.loads.drain(..) {
            actions += load.finish().await?;
        }
        Ok(actions)
    }

    fn start_node(&mut self, index: usize) -> Result<()> {
        self.cluster.start_node(index)?;
        if let Some(memory) = &self.memory {
            memory.set_pids(pids(&self.cluster));
        }
        Ok(())
    }

    fn peer_bytes(&self) -> Result<u64> {
        Ok(self.cluster.proxy().context("no proxy")?.sent_bytes())
    }

    fn descriptors(&self) -> Result<Vec<usize>> {
        pids(&self.cluster).into_iter().map(process::descriptors).collect()
    }

    /// The largest number of descriptors beyond the margin that a member has gained and does not close.
    async fn leaked_descriptors(&self, before: &[usize]) -> Result<usize> {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        loop {
            let counts = self.descriptors()?.into_iter().zip(before);
            let excess = counts.map(|(now, before)| now.saturating_sub(before + DESCRIPTOR_MARGIN));
            let leaked = excess.max().unwrap_or(0);
            if leaked == 0 || Instant::now() > deadline {
                return Ok(leaked);
            }
            sleep(POLL).await;
        }
    }
}
