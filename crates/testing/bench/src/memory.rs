//! `bench memory`: a member must stay below its `--memory-limit` under a load that would need far more.
//!
//! The member stores a dataset. Then watchers of all keys stop reading, and clients list all keys at the same time,
//! while another client puts. The command fails if the member's anonymous memory reaches the limit, if a put fails, if
//! a list has wrong content or fails with an error that etcd's client does not retry, or if no list completes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use testkit::cluster::Kind;
use testkit::member::{Member, Options};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::access::Access;
use crate::background::{Background, Stop};
use crate::bad_clients::StalledWatcher;
use crate::dataset::{Dataset, ListCheck};
use crate::grpc::{self, CallError, Connection, frame};
use crate::process::{self, PeakMemory};
use crate::report;

const VALUE_BYTES: usize = 10_000;

/// As key and as range end, this stands for all keys.
const ALL: Bytes = Bytes::from_static(b"\0");

/// The fewest puts: 10 MB of events for each watcher.
const PUTS_MIN: usize = 1000;
const PUT_INTERVAL: Duration = Duration::from_millis(5);
const PUT_TIMEOUT: Duration = Duration::from_secs(10);

/// Like etcd's client, a list makes 100 attempts with 25 ms between them.
const LIST_ATTEMPTS: usize = 100;
const LIST_BACKOFF: Duration = Duration::from_millis(25);

/// Time after which a run counts as hung.
const RUN_TIMEOUT: Duration = Duration::from_secs(900);

/// Settings of a run.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The server: a binary, or `ours`.
    server: String,
    /// The member's `--memory-limit`, in MiB.
    #[arg(long, default_value_t = 512)]
    limit_mib: u32,
    /// Megabytes of values, each of 10 kB.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(1..=1500))]
    values_mb: u16,
    /// Clients that list all keys.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    listers: u16,
    /// Watchers of all keys that do not read, each with a connection. Every second one starts at the first revision.
    #[arg(long, default_value_t = 1000)]
    watchers: u16,
    /// Parent of the data directory.
    #[arg(long, default_value = ".")]
    folder: PathBuf,
}

/// Runs the load and prints the result.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    process::raise_descriptor_limit()?;
    crate::in_folder(&arguments.folder, false, |folder| run_in(folder, arguments))
}

fn run_in(folder: &Path, arguments: &Arguments) -> Result<()> {
    let Arguments { limit_mib, values_mb, listers, watchers, .. } = *arguments;
    let options = Options::new(&Kind::parse(&arguments.server)?.etcd, &folder.join("data"));
    let member = Member::start(&options.with(&[&format!("--memory-limit={limit_mib}MiB")]))?;
    let memory = PeakMemory::start(vec![member.pid()]);
    let endpoint = member.endpoint();
    let dataset =
        Dataset::new("data", usize::from(values_mb) * 1_000_000 / VALUE_BYTES, VALUE_BYTES);
    let report_peak = |step: String| {
        report::print_line(&format!("{step}; peak anonymous memory {:.0} MiB", memory.peak_mib()));
    };
    let load = async {
        dataset.store(&endpoint).await?;
        report_peak(format!("{values_mb} MB of values stored"));
        let mut stalled = Vec::new();
        for index in 0..watchers {
            let start_revision = i64::from(index % 2);
            let watch = pb::WatchCreateRequest {
                key: ALL,
                range_end: ALL,
                start_revision,
                ..Default::default()
            };
            stalled.push(StalledWatcher::open(&endpoint, watch).await?);
        }
        report_peak(format!("{watchers} watchers stopped reading"));
        let writer = Background::spawn({
            let endpoint = endpoint.clone();
            async move |stop| put_until(&endpoint, stop).await
        });
        let start = Instant::now();
        let mut clients = JoinSet::new();
        for _ in 0..listers {
            clients.spawn_local(list_with_retries(endpoint.clone(), dataset.clone()));
        }
        let (mut completed, mut refusals) = (0, BTreeMap::<String, usize>::new());
        while let Some(result) = clients.join_next().await {
            let errors = result??;
            completed += u16::from(errors.len() < LIST_ATTEMPTS);
            for error in errors {
                *refusals.entry(error).or_default() += 1;
            }
        }
        let (seconds, retryable) =
            (start.elapsed().as_secs_f64(), refusals.values().sum::<usize>());
        report_peak(format!(
            "{completed} of {listers} lists completed in {seconds:.1} s, {retryable} attempts got a retryable error"
        ));
        for (error, count) in refusals {
            report::print_line(&format!("  {count} times {error}"));
        }
        let (puts, slowest) = writer.finish().await?;
        report_peak(format!(
            "{puts} puts, none failed, the slowest took {} ms",
            slowest.as_millis()
        ));
        ensure!(completed > 0, "no list completed");
        Ok(())
    };
    crate::block_on(async { timeout(RUN_TIMEOUT, load).await.context("the run hangs")? })?;
    let peak = memory.peak_mib();
    ensure!(peak < f64::from(limit_mib), "{peak:.0} MiB with a limit of {limit_mib} MiB");
    Ok(())
}

/// Puts until `stop`, and at least [`PUTS_MIN`] times. Returns the number of puts and the longest latency.
async fn put_until(endpoint: &str, mut stop: Stop) -> Result<(usize, Duration)> {
    // These keys sort after the listed dataset.
    let keys = Dataset::new("put", 100, VALUE_BYTES);
    let connection = Connection::open(endpoint, &Access::default()).await?;
    let target = connection.method(grpc::PUT);
    let (mut puts, mut slowest, mut is_stopped) = (0, Duration::ZERO, false);
    while !is_stopped || puts < PUTS_MIN {
        let start = Instant::now();
        let put = timeout(PUT_TIMEOUT, connection.unary(&target, frame(&keys.put(puts)))).await;
        put.context("a put timed out")?.context("a put failed")?;
        (puts, slowest) = (puts + 1, slowest.max(start.elapsed()));
        is_stopped = is_stopped || timeout(PUT_INTERVAL, &mut stop).await.is_ok();
    }
    Ok((puts, slowest))
}

/// Lists all keys until that succeeds or the attempts are used up. Returns the errors of the failed attempts.
async fn list_with_retries(endpoint: String, dataset: Dataset) -> Result<Vec<String>> {
    let connection = Connection::open(&endpoint, &Access::default()).await?;
    let mut errors = Vec::new();
    while errors.len() < LIST_ATTEMPTS {
        let Err(error) = list(&connection, &dataset).await else { break };
        match error.downcast_ref() {
            Some(status @ CallError::Status { .. }) if status.is_unavailable() => {
                errors.push(status.to_string());
            }
            Some(_) | None => return Err(anyhow!("a list failed: {error:#}")),
        }
        tokio::time::sleep(LIST_BACKOFF).await;
    }
    Ok(errors)
}

async fn list(connection: &Connection, dataset: &Dataset) -> Result<()> {
    let request = frame(&pb::RangeRequest { key: ALL, range_end: ALL, ..Default::default() });
    let pending = connection.send(&connection.method(grpc::RANGE), request).await?;
    let mut response = pending.response().await?;
    let mut check = ListCheck::new(dataset);
    while let Some(chunk) = response.next_chunk().await? {
        check.feed(&chunk)?;
    }
    response.finish().await?;
    check.finish()
}
