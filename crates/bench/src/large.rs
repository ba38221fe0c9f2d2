//! `bench large`: a cluster of three with much data and many connections, on two servers in turn.
//!
//! ```text
//! fill ─► open a watch on each connection ─► puts ────────────────────────────────────────────────────────►
//!                                            baseline | compaction | a learner catches up | leases expire
//! ```
//!
//! A third of the stored revisions are outdated, and the compaction removes them. The watches get no events. Times depend on the
//! machine, so they are only printed; the command fails if a step does.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{self as pb, request_op::Request as Op};
use testkit::cluster::{Cluster, Config, Kind, Node};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use crate::access::Access;
use crate::background::Background;
use crate::dataset::Dataset;
use crate::degraded::endpoint;
use crate::grpc::{self, Connection, Incoming, Outgoing, frame_watch};
use crate::process::{self, PeakMemory};
use crate::steady_puts::{Put, p99, put_until};
use crate::{load, report};

const MEMBERS: usize = 3;
/// A revision with its key fills two pages.
const VALUE_BYTES: usize = 8000;
/// etcd keeps thousands of entries in memory, so they must be small.
const KEYS_PER_TXN: usize = 8;
const FILL_CALLERS: usize = 16;
const LEASE_CALLERS: usize = 256;
/// Leases that are created to measure how long all will take. They do not expire.
const SAMPLE_LEASES: u32 = 2000;
const BASELINE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a run counts as hung.
const RUN_TIMEOUT: Duration = Duration::from_secs(3600);

/// Settings of a run.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The server to compare with: a binary, `real` or `etcd-3.7`.
    first: String,
    /// The server under test: a binary, or `ours`.
    second: String,
    /// Megabytes of values on each member.
    #[arg(long, default_value_t = 8000, value_parser = clap::value_parser!(u16).range(1..))]
    data_mb: u16,
    /// Connections, spread over the members.
    #[arg(long, default_value_t = 5000)]
    connections: usize,
    /// Leases that expire together, each with a key.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    leases: u32,
    /// Puts per second.
    #[arg(long, default_value = "500", value_parser = load::parse_rate)]
    rate: f64,
    /// Parent of the data directories. It needs space for five times the data.
    #[arg(long, default_value = ".")]
    folder: PathBuf,
}

/// The results of one server.
struct Figures {
    /// The name and the time of each step.
    steps: [(&'static str, Range<Instant>); 4],
    puts: Vec<Put>,
    memory_mib: f64,
}

/// Runs both servers and prints the table.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    process::raise_descriptor_limit()?;
    let measure = |server: &str| {
        crate::in_folder(&arguments.folder, false, |folder| {
            let run = measure(folder, Kind::parse(server)?, arguments);
            crate::block_on(async { timeout(RUN_TIMEOUT, run).await.context("the run hangs")? })
                .with_context(|| format!("run {server}"))
        })
    };
    let (first, second) = (measure(&arguments.first)?, measure(&arguments.second)?);
    let time = report::duration;
    let row = report::side_by_side((&arguments.first, &first), (&arguments.second, &second));
    for (step, (name, _)) in first.steps.iter().enumerate() {
        row(&format!("{name}: duration"), &|f| time(f.steps[step].1.end - f.steps[step].1.start));
        row(&format!("{name}: put p99"), &|f| time(p99(&f.puts, &f.steps[step].1)));
    }
    row("failed puts", &|f| {
        format!("{} of {}", f.puts.iter().filter(|put| !put.is_ok).count(), f.puts.len())
    });
    row("peak anonymous memory of a member", &|f| format!("{:.0} MiB", f.memory_mib));
    Ok(())
}

async fn measure(folder: &Path, kind: Kind, arguments: &Arguments) -> Result<Figures> {
    let flags = ["--quota-backend-bytes=137438953472", "--snapshot-count=10000"];
    let mut cluster = Cluster::start(Config {
        kinds: vec![kind.clone(); MEMBERS],
        flags: flags.map(str::to_owned).into(),
        folder: folder.to_owned(),
        is_proxied: false,
        has_disks: false,
    })
    .await?;
    let memory = PeakMemory::start(cluster.nodes().iter().filter_map(Node::pid).collect());
    let endpoints: Vec<String> = cluster.nodes().iter().map(endpoint).collect();
    let leader = endpoints[cluster.leader().await.context("no leader")?].clone();
    let connection = Connection::open(&leader, &Access::default()).await?;
    fill(&connection, usize::from(arguments.data_mb) * 1_000_000 / VALUE_BYTES).await?;
    let _watches = open_watches(&endpoints, arguments.connections).await?;

    let (keys, rate) = (Dataset::new("puts", 10_000, 1024), arguments.rate);
    let writer = Background::spawn(async move |stop| put_until(&leader, keys, rate, stop).await);
    let begun = Instant::now();
    sleep(BASELINE).await;
    let baseline = begun..Instant::now();
    let steps = [
        ("baseline", baseline),
        ("compaction", compact(&connection).await?),
        ("new member", add_learner(&mut cluster, &kind, &connection).await?),
        ("lease expiry", expire_leases(&connection, arguments.leases).await?),
    ];
    Ok(Figures { steps, puts: writer.finish().await?, memory_mib: memory.peak_mib() })
}

async fn revision(connection: &Connection) -> Result<i64> {
    let status: pb::StatusResponse = connection.call(grpc::STATUS, &pb::StatusRequest {}).await?;
    Ok(status.header.context("a status has no header")?.revision)
}

/// Runs `work` for each number below `count`, on this many tasks.
async fn for_each(
    count: usize,
    callers: usize,
    work: impl AsyncFn(usize) -> Result<()> + 'static,
) -> Result<()> {
    let (work, mut tasks) = (Rc::new(work), JoinSet::new());
    for first in 0..callers {
        let work = Rc::clone(&work);
        tasks.spawn_local(async move {
            for number in (first..count).step_by(callers) {
                work(number).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

async fn fill(connection: &Connection, revisions: usize) -> Result<()> {
    let keys = Dataset::new("data", revisions * 2 / 3, VALUE_BYTES);
    let connection = connection.clone();
    for_each(revisions / KEYS_PER_TXN, FILL_CALLERS, async move |txn| {
        let put = |index| pb::RequestOp { request: Some(Op::RequestPut(keys.put(index))) };
        let success = (txn * KEYS_PER_TXN..).take(KEYS_PER_TXN).map(put).collect();
        let request = pb::TxnRequest { success, ..Default::default() };
        connection.call::<pb::TxnResponse>(grpc::TXN, &request).await.map(drop)
    })
    .await
    .context("fill the database")
}

async fn open_watches(endpoints: &[String], count: usize) -> Result<Vec<(Outgoing, Incoming)>> {
    let (create, mut streams) = (frame_watch(Dataset::new("watched", 1, 1).watch()), Vec::new());
    for endpoint in endpoints.iter().cycle().take(count) {
        let connection = Connection::open(endpoint, &Access::default()).await?;
        let mut stream = connection.stream(&connection.method(grpc::WATCH), create.clone()).await?;
        stream.1.next().await?.context("a watch stream has ended")?;
        streams.push(stream);
    }
    Ok(streams)
}

async fn compact(connection: &Connection) -> Result<Range<Instant>> {
    let request = pb::CompactionRequest { revision: revision(connection).await?, physical: true };
    let begun = Instant::now();
    connection.call::<pb::CompactionResponse>(grpc::COMPACT, &request).await?;
    Ok(begun..Instant::now())
}

/// Returns the time from the start of a learner until it has reached a revision that the leader had just before.
async fn add_learner(
    cluster: &mut Cluster,
    kind: &Kind,
    leader: &Connection,
) -> Result<Range<Instant>> {
    let learner = cluster.add_member(kind, true).await?;
    let (begun, endpoint) = (Instant::now(), endpoint(&cluster.nodes()[learner]));
    loop {
        let target = revision(leader).await?;
        sleep(POLL_INTERVAL).await;
        // It refuses connections, or does not respond, until it has the database.
        let own = async { revision(&Connection::open(&endpoint, &Access::default()).await?).await };
        if matches!(timeout(POLL_INTERVAL, own).await, Ok(Ok(own)) if own >= target) {
            return Ok(begun..Instant::now());
        }
        ensure!(
            cluster.wait_ended(learner, Duration::ZERO).await?.is_none(),
            "the learner has exited"
        );
    }
}

/// Returns the time from the expiry of the leases until all their keys are deleted.
async fn expire_leases(connection: &Connection, count: u32) -> Result<Range<Instant>> {
    let (begun, sample) = (Instant::now(), count.min(SAMPLE_LEASES));
    grant(connection, Dataset::new("sample", sample.try_into()?, 100), begun + RUN_TIMEOUT).await?;
    let expiry = Instant::now() + begun.elapsed() * 3 * count / sample + Duration::from_secs(4);
    let keys = Dataset::new("leased", count.try_into()?, 100);
    let remaining = pb::RangeRequest { count_only: true, ..keys.list() };
    grant(connection, keys, expiry).await?;
    sleep_until(expiry.into()).await;
    while connection.call::<pb::RangeResponse>(grpc::RANGE, &remaining).await?.count > 0 {
        sleep(5 * POLL_INTERVAL).await;
    }
    Ok(expiry..Instant::now())
}

/// Puts each key on a lease of its own. TTLs are whole seconds, so the leases expire within the second after `expiry`.
async fn grant(connection: &Connection, keys: Dataset, expiry: Instant) -> Result<()> {
    let connection = connection.clone();
    for_each(keys.count(), LEASE_CALLERS, async move |index| {
        let ttl =
            expiry.checked_duration_since(Instant::now()).context("granting takes too long")?;
        let grant = pb::LeaseGrantRequest { ttl: i64::try_from(ttl.as_secs())? + 1, id: 0 };
        let lease = connection.call::<pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &grant).await?.id;
        let put = pb::PutRequest { lease, ..keys.put(index) };
        connection.call::<pb::PutResponse>(grpc::PUT, &put).await.map(drop)
    })
    .await
}
