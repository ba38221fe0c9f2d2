//! Runs a scenario on a new cluster.
//!
//! ```text
//! start, store the shape │ client warms up │ fault, and the job │ until service returns │ requests in progress end
//!                                          └─────────────────────────── measured ──────────────────────────────────┘
//! ```
//!
//! After the fault, members that have exited are started again, as a service manager would do. Nothing else helps the cluster: no
//! alarm is disarmed. A member that exits and service that does not return are figures, not errors.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use testkit::cluster::{Cluster, Config, Kind};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, sleep_until, timeout};

use super::scenario::{Mix, Scenario};
use crate::access::Access;
use crate::background::Background;
use crate::dataset::Dataset;
use crate::degraded::client::{self, SharedHistory};
use crate::degraded::conditions::{Fault, Members};
use crate::degraded::endpoint;
use crate::degraded::figures::{Figure, Figures, RECOVERY_TIMEOUT};
use crate::degraded::run::{MEMBERS, POLL, PROGRESS_TIMEOUT, Run, wait_served};
use crate::grpc::Connection;

/// The voters by their roles before the fault. The last follower has a fault only if a majority has it.
const LEADER: usize = 0;
const LAST_FOLLOWER: usize = MEMBERS - 1;

/// Less than half of the fault's time, so that most requests that hang also fail. A put with the slow WAL still succeeds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The job starts, and the leases expire, this long after the fault has begun.
const JOB_DELAY: Duration = Duration::from_secs(1);

/// Interval at which another program takes the space that a member has freed.
const REFILL_INTERVAL: Duration = Duration::from_millis(100);

/// Longest time to store a shape.
const STORE_TIMEOUT: Duration = Duration::from_secs(180);

/// Interval of the checks whether service has returned, and of the restarts of a member that keeps exiting.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The shape is committed when no database grows by more than this in five of the members' commit intervals.
const SETTLED_BYTES_MAX: u64 = 1_000_000;
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// The result of a run.
pub(super) struct Measured {
    pub(super) figures: Figures,
    /// The client's failed requests by kind and error.
    pub(super) failures: BTreeMap<String, usize>,
}

/// Runs a scenario on members of `kind`, and one of `other` if the cluster is mixed. Fails if the cluster cannot be set up, or if a
/// member returns wrong data.
pub(super) async fn run(
    scenario: Scenario,
    kind: &Kind,
    other: &Kind,
    fault_time: Duration,
    folder: &Path,
) -> Result<Measured> {
    let cluster = start_cluster(scenario, kind, other, folder).await?;
    let endpoints: Vec<String> = cluster.nodes()[..MEMBERS].iter().map(endpoint).collect();
    client::listed().store(&endpoints[LEADER]).await?;
    let connection = Connection::open(&endpoints[LEADER], &Access::default()).await?;
    let stored = timeout(STORE_TIMEOUT, scenario.shape.store(&connection)).await;
    let expiry = stored.context("store the data")??;

    let history = SharedHistory::default();
    let client = Background::spawn({
        let history = history.clone();
        async move |stop| client::run(&endpoints, REQUEST_TIMEOUT, history, stop).await
    });
    let mut run = Run::new(cluster, LEADER);
    let measured = async {
        wait_served(&client, &history).await.context("before the fault")?;
        let mut files = Databases::settled(&run.cluster).await?;
        if let Some(expiry) = expiry {
            sleep_until((expiry - JOB_DELAY).into()).await;
        }
        // Storing the data can cause an election.
        run.cluster.move_leader(LEADER).await?;
        let start = Instant::now();
        let mut figures = tokio::select! {
            figures = disturb(&mut run, scenario, fault_time) => figures?,
            never = files.sample_forever() => match never {},
        };
        figures.insert(Figure::GrowthMb, files.growth_bytes() as f64 / 1e6);
        anyhow::Ok((start, figures))
    }
    .await;

    // The client ends by itself only on wrong data. Its last checks need a cluster that works.
    let has_wrong_data = client.has_ended();
    let finished = client.finish().await;
    let (start, mut figures) = measured?;
    if has_wrong_data || figures[&Figure::RecoverySeconds].is_finite() {
        finished?;
    }
    let failures = history.lock().failures(start);
    figures.insert(Figure::Failed, failures.values().sum::<usize>() as f64);
    Ok(Measured { figures, failures })
}

async fn start_cluster(
    scenario: Scenario,
    kind: &Kind,
    other: &Kind,
    folder: &Path,
) -> Result<Cluster> {
    let mut kinds = vec![kind.clone(); MEMBERS];
    match scenario.mix {
        Mix::Pure => {}
        Mix::MixedLeader => kinds[LEADER] = other.clone(),
        Mix::MixedFollower => kinds[LAST_FOLLOWER] = other.clone(),
    }
    let folder = folder.to_owned();
    let config = Config { kinds, flags: Vec::new(), folder, is_proxied: true, has_disks: false };
    let mut cluster = Cluster::start_in(config, scenario.condition().environment).await?;
    if scenario.placement == Members::Learner {
        cluster.add_member(kind, true).await?;
    }
    cluster.move_leader(LEADER).await?;
    Ok(cluster)
}

/// Injects the fault, starts the job, takes the fault away, and waits for service.
async fn disturb(run: &mut Run, scenario: Scenario, fault_time: Duration) -> Result<Figures> {
    let condition = scenario.condition();
    let term = run.cluster.wait_healthy(PROGRESS_TIMEOUT).await?.term;
    for fault in &condition.faults {
        run.inject(*fault).await?;
    }
    let fault_end = Instant::now() + fault_time;
    sleep(JOB_DELAY.min(fault_time)).await;
    // A local job goes to a member with the fault, but etcd's learners refuse it. Other jobs reach those members through the raft log.
    let at_fault = run.indexes(scenario.placement)[0];
    let target =
        if scenario.job.is_local() && at_fault < MEMBERS { at_fault } else { LAST_FOLLOWER };
    let target = endpoint(&run.cluster.nodes()[target]);
    let job = spawn_local(scenario.job.complete(target, scenario.shape.keys(), fault_end));
    while let Some(free_bytes) = scenario.fault.kept_free_bytes()
        && Instant::now() + REFILL_INTERVAL < fault_end
    {
        run.inject(Fault::Fill(scenario.placement, free_bytes)).await?;
        sleep(REFILL_INTERVAL).await;
    }
    sleep_until(fault_end.into()).await;

    let mut exited = BTreeSet::from_iter(run.collect_exits().await?);
    run.repair(&condition).await?;
    let mut figures = Figures::from([(Figure::RecoverySeconds, f64::INFINITY)]);
    loop {
        for index in run.collect_exits().await? {
            exited.insert(index);
            run.cluster.start_node(index)?;
        }
        match probe(&mut run.cluster, &job).await {
            Ok(new_term) => {
                figures.insert(Figure::RecoverySeconds, fault_end.elapsed().as_secs_f64());
                figures.insert(Figure::Elections, (new_term - term) as f64);
                // Other members may still be doing the job.
                sleep(REQUEST_TIMEOUT).await;
                break;
            }
            Err(error) if fault_end.elapsed() > RECOVERY_TIMEOUT => {
                let error = error.to_string();
                eprintln!("    no service: {}", error.lines().next().unwrap_or_default());
                break;
            }
            Err(_) => sleep(PROBE_INTERVAL).await,
        }
    }
    job.abort();
    exited.extend(run.collect_exits().await?);
    figures.insert(Figure::Exits, exited.len() as f64);
    Ok(figures)
}

/// Fails unless each voter accepts a put, all members apply it, and the job has succeeded. Returns the raft term.
async fn probe(cluster: &mut Cluster, job: &JoinHandle<()>) -> Result<u64> {
    let term = cluster.wait_healthy(Duration::ZERO).await?.term;
    // The write of the health check also passes under an alarm.
    let (key, mut revision) = (Dataset::new("probe", 1, 1), 0);
    for node in &cluster.nodes()[..MEMBERS] {
        let response = timeout(REQUEST_TIMEOUT, node.api().put(key.put(0))).await;
        let response = response.with_context(|| format!("{} does not respond", node.name))?;
        let response = response.map_err(|refusal| anyhow!("{}: {}", node.name, refusal.message))?;
        revision = response.header.context("no header")?.revision;
    }
    for (index, node) in cluster.nodes().iter().enumerate() {
        let applied = timeout(REQUEST_TIMEOUT, cluster.wait_revision(index, revision)).await;
        applied.with_context(|| format!("{} does not catch up", node.name))??;
    }
    ensure!(job.is_finished(), "the job has not succeeded");
    Ok(term)
}

/// The database files of all members.
struct Databases(Vec<Database>);

struct Database {
    path: PathBuf,
    first_bytes: u64,
    peak_bytes: u64,
}

impl Databases {
    /// Takes the first sizes, once all members have committed their data.
    async fn settled(cluster: &Cluster) -> Result<Self> {
        let revision = cluster.revision().await?;
        for index in cluster.members() {
            cluster.wait_revision(index, revision).await?;
        }
        let deadline = Instant::now() + PROGRESS_TIMEOUT;
        loop {
            let files = cluster.nodes().iter().map(|node| {
                let path = node.data_dir().join("member/snap/db");
                let bytes = allocated_bytes(&path).context("measure a database")?;
                Ok(Database { path, first_bytes: bytes, peak_bytes: bytes })
            });
            let mut files = Self(files.collect::<Result<_>>()?);
            sleep(SETTLE_TIME).await;
            files.sample();
            if files.growth_bytes() <= SETTLED_BYTES_MAX {
                return Ok(files);
            }
            ensure!(Instant::now() < deadline, "a database keeps growing before the fault");
        }
    }

    async fn sample_forever(&mut self) -> ! {
        loop {
            sleep(POLL).await;
            self.sample();
        }
    }

    fn sample(&mut self) {
        for file in &mut self.0 {
            // A file that is being replaced has no sample.
            file.peak_bytes = file.peak_bytes.max(allocated_bytes(&file.path).unwrap_or(0));
        }
    }

    /// The most that any one file has grown.
    fn growth_bytes(&self) -> u64 {
        self.0.iter().map(|file| file.peak_bytes - file.first_bytes).max().unwrap_or(0)
    }
}

/// The space that a file takes on its volume. etcd's database ends in a hole of up to 16 MiB.
fn allocated_bytes(path: &Path) -> std::io::Result<u64> {
    Ok(path.metadata()?.blocks() * 512)
}
