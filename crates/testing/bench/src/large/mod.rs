//! `bench large`: a cluster with much data and many connections, during each kind of background work.
//!
//! ```text
//! fill ─► requests ─► leases ─► backup ─► hash ─► scheduled-backup ─► restore ─► scrub ─► restart ─► compaction ─► rolling-restart
//!      ─► new-member ─► defrag
//! ```
//!
//! The [`fill`] creates one of the [`objects`] for every 3,000 bytes of the requested size, and ages the file. [`steps`] run beside puts of
//! 10,000 objects from all over the key space, and beside idle watches, with a compaction every five minutes. Each reports its
//! duration, the latency of the puts, the growth of the file, and its reads from the [`disk`].
//! Times depend on the machine, so they are only printed; the command fails if a step does.

mod compactor;
mod disk;
mod fill;
pub(crate) mod leases;
mod objects;
mod page_cache;
mod steps;

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum as _;
use proto::etcdserverpb as pb;
use testkit::cluster::Kind;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::steps::Run;
use crate::grpc::{self, Connection};
use crate::{load, process, report};

const FLAGS: [&str; 2] = ["--quota-backend-bytes=137438953472", "--snapshot-count=10000"];
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a step counts as hung.
const STEP_TIMEOUT: Duration = Duration::from_secs(7200);

/// Settings of a run.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The servers, which run in turn: each a binary, `real`, `etcd-3.7` or `ours`.
    #[arg(required = true)]
    servers: Vec<String>,
    /// Size of each member's database in megabytes. 30000 gives 10 million keys.
    #[arg(long, default_value_t = 8000, value_parser = clap::value_parser!(u16).range(1..))]
    data_mb: u16,
    /// Rounds of updates and a compaction after the fill. They make the file about a third larger. 0 leaves it fresh.
    #[arg(long, default_value_t = 20)]
    ageing_rounds: u8,
    /// Page cache of each member after the fill, in megabytes. Needs root. The default is no limit.
    #[arg(long, value_parser = clap::value_parser!(u32).range(50..))]
    cache_mb: Option<u32>,
    /// Members of the cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    members: u8,
    /// The steps after the fill (comma-separated). The default is all of them.
    #[arg(long, value_delimiter = ',')]
    steps: Vec<Step>,
    /// Let each further server take over the data of the one before, instead of filling a database of its own. It must open the
    /// cluster's version.
    #[arg(long)]
    same_data: bool,
    /// Rows that the step `compaction` removes. The default is one for each hundred keys.
    #[arg(long)]
    obsolete_rows: Option<usize>,
    /// Connections with a watch each, spread over the members.
    #[arg(long, default_value_t = 5000)]
    connections: usize,
    /// Leases that expire together, each with a key.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    leases: u32,
    /// Puts or gets per second. A new member joins under five times as many puts.
    #[arg(long, default_value = "1000", value_parser = load::parse_rate)]
    rate: f64,
    /// Seconds of each measurement without background work.
    #[arg(long, default_value = "10", value_parser = load::parse_seconds)]
    seconds: Duration,
    /// Flags for all members, as `--flag=--election-timeout=5000`. An election can make a step fail.
    #[arg(long = "flag", allow_hyphen_values = true)]
    flags: Vec<String>,
    /// Parent of the data directories. It needs space for one database per member, and for one more; a scheduled backup
    /// needs two more.
    #[arg(long, default_value = ".")]
    folder: PathBuf,
}

impl Arguments {
    /// The flags of a member, which end with `more`.
    fn member_flags(&self, more: &[&str]) -> Vec<String> {
        let given = self.flags.iter().map(String::as_str);
        FLAGS.into_iter().chain(given).chain(more.iter().copied()).map(str::to_owned).collect()
    }

    fn selects(&self, step: Step) -> bool {
        self.steps.is_empty()
            || self.steps.contains(&step)
            || (step == Step::ScheduledBackup && self.selects(Step::Restore))
    }
}

/// The steps, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Step {
    /// Gets and puts without background work, and gets of random keys.
    Requests,
    /// Leases expire together.
    Leases,
    /// The stream of `etcdctl snapshot save`.
    Backup,
    /// `HashKV` of the newest revision.
    Hash,
    /// `etcdctl snapshot create`, into a folder. Only retcd has it.
    ScheduledBackup,
    /// `etcdutl snapshot restore` of that backup, to the members' disk. It implies `scheduled-backup`.
    Restore,
    /// A restart with scrubbing, until the pages are checked. Only retcd has it.
    Scrub,
    /// Two restarts, with and without the database in the page cache.
    Restart,
    /// Updates all over the key space, and a compaction of the rows that they have replaced. The file is evicted from the page cache.
    Compaction,
    /// Each member is stopped for six times `--seconds` and started again, the leader last. Needs three members.
    RollingRestart,
    /// A learner catches up, and is removed again.
    NewMember,
    /// A defragmentation of the leader.
    Defrag,
}

/// Runs the servers and prints the table. If a step fails, the table has the figures until then, and the other servers still run.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    process::raise_descriptor_limit()?;
    let kinds: Vec<Kind> =
        arguments.servers.iter().map(|server| Kind::parse(server)).collect::<Result<_>>()?;
    let servers_per_fill = if arguments.same_data { kinds.len() } else { 1 };
    let (mut columns, mut outcome) = (Vec::new(), Ok(()));
    for kinds in kinds.chunks(servers_per_fill) {
        let mut figures: Vec<_> =
            kinds.iter().map(|kind| report::Column::new(&kind.label)).collect();
        let result = crate::in_folder(&arguments.folder, false, |folder| {
            crate::block_on(measure(folder, kinds, arguments, &mut figures))
        });
        outcome = outcome.and(result);
        columns.extend(figures);
    }
    report::print_columns(&columns);
    outcome
}

/// Fills a database with the first server, and runs the steps with each.
async fn measure(
    folder: &Path,
    kinds: &[Kind],
    arguments: &Arguments,
    columns: &mut [report::Column],
) -> Result<()> {
    let mut servers = kinds.iter().cloned().zip(columns);
    let (kind, figures) = servers.next().context("no server")?;
    let mut run = Run::start(folder, kind, arguments, figures).await?;
    timeout(STEP_TIMEOUT, run.fill()).await?.context("fill the database")?;
    run_steps(&mut run, arguments).await?;
    for (kind, figures) in servers {
        timeout(STEP_TIMEOUT, run.take_over(kind, figures)).await?.context("take over the data")?;
        run_steps(&mut run, arguments).await?;
    }
    Ok(())
}

async fn run_steps(run: &mut Run<'_>, arguments: &Arguments) -> Result<()> {
    for &step in Step::value_variants() {
        if arguments.selects(step) {
            run.show_peak_memory();
            let result = timeout(STEP_TIMEOUT, run.step(step)).await?;
            result.with_context(|| format!("step {step:?} of {}", run.label()))?;
        }
    }
    run.finish();
    Ok(())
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

async fn status(connection: &Connection) -> Result<pb::StatusResponse> {
    connection.call(grpc::STATUS, &pb::StatusRequest {}).await
}

async fn revision(connection: &Connection) -> Result<i64> {
    Ok(status(connection).await?.header.context("a status has no header")?.revision)
}
