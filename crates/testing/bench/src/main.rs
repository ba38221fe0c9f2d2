//! `bench`: a load generator for etcd servers. Measures one server, or compares two.
//!
//! ```text
//! bench put --endpoint 127.0.0.1:2379 --pid 4711 --clients 64      one workload, closed loop
//! bench put --rate 5000                                            the same, open loop
//! bench compare real ours                                          every row, two servers in turn
//! bench degraded real ours                                         the same with slow disks, links and clients
//! bench degraded etcd-3.7 ours --seed 1                            generated faults, data and maintenance
//! bench memory ours                                                a member under its memory limit
//! bench defrag real ours                                           a defragmentation under load
//! bench backup real ours                                           an encrypted backup under load, and its restore
//! bench jobs etcd-3.7 ours                                         each maintenance job under load
//! bench large real ours                                            much data, many connections and leases
//! bench wide ours                                                  every call, format, proxy and tool, at two sizes
//! bench rate-limit ours                                            a client beside one that exceeds its rate limit
//! ```
//!
//! - [`load`]: closed and open loop, warm-up, recording of latencies;
//! - [`workload`]: the operations of each workload; [`kubernetes`]: those of a Kubernetes cluster;
//! - [`access`]: TLS and users;
//! - [`grpc`], [`gateway`]: clients with little overhead, because the generator shares the machine with the server;
//! - [`process`]: CPU, memory and disk writes of the server, from `/proc`;
//! - [`compare`]: the comparison from which the project's published figures come, with the table of its [`rows`]. It can also use
//!   [`etcd_benchmark`] as the client;
//! - [`degraded`], [`memory`]: what a well-behaved client sees during faults and overload. They store a [`dataset`],
//!   and run [`bad_clients`] in the [`background`];
//! - [`defrag`]: the latency of puts and the size of the file when a database is defragmented;
//! - [`backup`]: the size and cost of an encrypted backup of [`pods`], and the time of its restore;
//! - [`jobs`]: the time of each maintenance job, and its pauses beside those of a [`control`];
//! - [`large`]: each kind of background work in a large cluster;
//! - [`rate_limit`]: what a refused client costs another. These five measure [`steady_puts`];
//! - [`wide`]: a short run of each kind of work, to find the kinds that cost more than with etcd.
//!
//! A workload runs on one thread, so that on a machine with two cores the server has a core to itself.

mod access;
mod background;
mod backup;
mod bad_clients;
mod compare;
mod control;
mod dataset;
mod defrag;
mod degraded;
mod etcd_benchmark;
mod gateway;
mod grpc;
mod jobs;
mod kubernetes;
mod large;
mod load;
mod memory;
mod pods;
mod process;
mod rate_limit;
mod report;
mod rows;
mod socket;
mod steady_puts;
mod wide;
mod workload;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use clap::{Parser, Subcommand};

use crate::access::Access;
use crate::compare::CompareArguments;
use crate::load::Plan;
use crate::process::Processes;
use crate::report::Outcome;
use crate::workload::{Shape, Workload};

/// A load generator for etcd servers.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Run(Run),
    /// The same workloads on two servers in turn.
    Compare(CompareArguments),
    /// Clusters of two servers with slow disks, slow links and misbehaving clients; with `--seed`, in generated scenarios.
    Degraded(degraded::CompareArguments),
    /// Some of these conditions on one server; fails if a count exceeds its bound.
    DegradedCheck(degraded::CheckArguments),
    /// All these conditions on one server; fails unless `etcdctl doctor` or `top` names the member or client at fault.
    DegradedBlame(degraded::CheckArguments),
    /// Large lists and watchers that do not read; fails if the member exceeds its memory limit.
    Memory(memory::Arguments),
    /// A half-free database is defragmented under a steady rate of puts, on two servers in turn.
    Defrag(defrag::Arguments),
    /// A compressed and encrypted backup under a steady rate of puts, and its restore beside that of a plain file.
    Backup(backup::Arguments),
    /// The time of each maintenance job, and the latency of puts beside it, on each server in turn.
    Jobs(jobs::Arguments),
    /// Requests, background work and restarts in a large cluster, on each server in turn.
    Large(large::Arguments),
    /// The latency of a client beside one that far exceeds its rate limit.
    RateLimit(rate_limit::Arguments),
    /// CPU time and memory of every call, output format, proxy and tool, as ratios to etcd, worst first.
    Wide(wide::Arguments),
}

/// A workload on one server.
#[derive(Debug, Subcommand)]
enum Run {
    /// Puts.
    Put(RunArguments),
    /// Transactions of puts.
    TxnPut(RunArguments),
    /// Ranges over keys that are put first.
    Range(RunArguments),
    /// Lists of all keys in pages of `--keys`; counts pages.
    Page(RunArguments),
    /// The requests of a Kubernetes cluster. A node sends a heartbeat every ten seconds, and rollouts make up the rest of `--rate`.
    Kubernetes(RunArguments),
    /// Ranges and puts.
    Mixed(RunArguments),
    /// Lease grants.
    LeaseGrant(RunArguments),
    /// Lease keep-alives. Each client has a lease and a stream; with `--conns` as large as `--clients` also a
    /// connection, like a real client.
    LeaseKeepalive(RunArguments),
    /// Puts of one key with many watchers; counts delivered events.
    WatchFanOut(RunArguments),
    /// Puts of many keys with a watcher each; counts delivered events.
    WatchMany(RunArguments),
    /// Puts of one key with `--watchers` watchers, beside clients that read all keys; counts delivered events.
    WatchBesideReads(RunArguments),
    /// Puts of `--key-space` different keys.
    Fill(RunArguments),
    /// Puts through the JSON gateway.
    GatewayPut(RunArguments),
    /// Gets through the JSON gateway.
    GatewayGet(RunArguments),
}

impl Run {
    fn split(self) -> (Workload, RunArguments) {
        match self {
            Self::Put(arguments) => (Workload::Put, arguments),
            Self::TxnPut(arguments) => (Workload::TxnPut, arguments),
            Self::Range(arguments) => (Workload::Range, arguments),
            Self::Page(arguments) => (Workload::Page, arguments),
            Self::Kubernetes(arguments) => (Workload::Kubernetes, arguments),
            Self::Mixed(arguments) => (Workload::Mixed, arguments),
            Self::LeaseGrant(arguments) => (Workload::LeaseGrant, arguments),
            Self::LeaseKeepalive(arguments) => (Workload::LeaseKeepalive, arguments),
            Self::WatchFanOut(arguments) => (Workload::WatchFanOut, arguments),
            Self::WatchMany(arguments) => (Workload::WatchMany, arguments),
            Self::WatchBesideReads(arguments) => (Workload::WatchBesideReads, arguments),
            Self::Fill(arguments) => (Workload::Fill, arguments),
            Self::GatewayPut(arguments) => (Workload::GatewayPut, arguments),
            Self::GatewayGet(arguments) => (Workload::GatewayGet, arguments),
        }
    }
}

#[derive(Clone, Debug, clap::Args)]
struct RunArguments {
    /// The server, or the members of a cluster (comma-separated): connections are spread over them.
    #[arg(long, default_value = "127.0.0.1:2379", value_delimiter = ',')]
    endpoint: Vec<String>,
    /// The process ids (comma-separated) whose CPU time, memory and disk writes are reported together.
    #[arg(long, value_delimiter = ',')]
    pid: Vec<u32>,
    /// Measured seconds.
    #[arg(long, default_value = "10", value_parser = load::parse_seconds)]
    seconds: Duration,
    /// Seconds of warm-up before that, not measured.
    #[arg(long, default_value = "1", value_parser = load::parse_seconds)]
    warmup: Duration,
    /// Operations per second (open loop). Without it, each client starts its next operation when the last one ends
    /// (closed loop).
    #[arg(long, value_parser = load::parse_rate)]
    rate: Option<f64>,
    /// Stop after this many operations.
    #[arg(long)]
    total: Option<u64>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    shape: Shape,
    #[command(flatten)]
    access: Access,
}

fn main() -> ExitCode {
    testkit::member::keep_default_threads();
    match testkit::member::show_logs_on_error(|| run(Arguments::parse().command)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> Result<()> {
    let (workload, arguments) = match command {
        Command::Run(run) => run.split(),
        Command::Compare(arguments) => return compare::compare(&arguments),
        Command::Degraded(arguments) => return degraded::compare(&arguments),
        Command::DegradedCheck(arguments) => return degraded::check(&arguments),
        Command::DegradedBlame(arguments) => return degraded::blame(&arguments),
        Command::RateLimit(arguments) => return rate_limit::run(&arguments),
        Command::Wide(arguments) => return wide::run(&arguments),
        Command::Memory(arguments) => return memory::run(&arguments),
        Command::Defrag(arguments) => return defrag::run(&arguments),
        Command::Backup(arguments) => return backup::run(&arguments),
        Command::Jobs(arguments) => return jobs::run(&arguments),
        Command::Large(arguments) => return large::run(&arguments),
    };
    let outcome = in_runtime(workload, &arguments, true)?;
    if arguments.json {
        report::print_line(&serde_json::to_string_pretty(&outcome).context("encode the result")?);
    } else {
        report::print_line(outcome.human().trim_end());
    }
    Ok(())
}

/// Runs one workload on a runtime of its own.
fn in_runtime(workload: Workload, arguments: &RunArguments, has_progress: bool) -> Result<Outcome> {
    let is_counted = arguments.total.is_some() || workload == Workload::Fill;
    let plan = Plan {
        clients: arguments.shape.clients,
        warmup: arguments.warmup,
        // A run with a fixed number of operations lasts until they are done.
        duration: if is_counted { load::DURATION_MAX } else { arguments.seconds },
        rate: arguments.rate,
        total: arguments.total,
        has_progress,
    };
    let server = (!arguments.pid.is_empty()).then(|| Processes::new(&arguments.pid));
    let runtime = runtime()?;
    let local = tokio::task::LocalSet::new();
    let measured = local.block_on(
        &runtime,
        workload::run(
            workload,
            &arguments.shape,
            &arguments.access,
            &plan,
            &arguments.endpoint,
            server.as_ref(),
        ),
    )?;
    let name = clap::ValueEnum::to_possible_value(&workload);
    let name = name.map(|value| value.get_name().to_owned()).unwrap_or_default();
    Ok(Outcome::new(&name, plan.clients, &measured))
}

/// Waits until a server answers a linearizable read. Retries after 2 ms, so that the measured time stays exact.
fn wait_for_answer(address: &str, limit: Duration) -> Result<()> {
    let runtime = runtime()?;
    let deadline = Instant::now() + limit;
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime, async {
        let request = proto::etcdserverpb::RangeRequest {
            key: Bytes::from_static(b"k"),
            ..Default::default()
        };
        let request = grpc::frame(&request);
        while Instant::now() < deadline {
            if let Ok(connection) = grpc::Connection::open(address, &Access::default()).await {
                let target = connection.method(grpc::RANGE);
                let answer = connection.unary(&target, request.clone());
                if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_secs(10), answer).await {
                    return Ok(());
                }
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        bail!("no response from {address} in {limit:?}")
    })
}

/// Runs a future on this thread. Its tasks end with it.
fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = runtime()?;
    tokio::task::LocalSet::new().block_on(&runtime, future)
}

/// Runs `work` in a new folder below `parent`. The folder is kept if asked for, and after an error: the members' logs
/// may show the cause.
fn in_folder<T>(parent: &Path, keep: bool, work: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let folder = tempfile::Builder::new()
        .prefix("bench-data-")
        .disable_cleanup(keep)
        .tempdir_in(parent)
        .context("create a directory")?;
    work(folder.path()).map_err(|error| error.context(format!("kept {}", folder.keep().display())))
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")
}
