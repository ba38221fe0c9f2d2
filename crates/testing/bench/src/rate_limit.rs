//! `bench rate-limit`: the latency of a client on a cluster of three, alone and beside a client that far exceeds its rate limit.
//!
//! Both put through the leader at fixed rates. The two phases alternate, and each figure is the median of its rounds.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use testkit::cluster::{Cluster, Config, Kind};
use tokio::time::sleep;

use crate::background::Background;
use crate::compare::median;
use crate::dataset::Dataset;
use crate::degraded::endpoint;
use crate::steady_puts::{p99, put_until};
use crate::{load, report};

/// Not measured. A limit admits a burst first.
const WARMUP: Duration = Duration::from_millis(500);

/// Settings of a run.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The server: a binary of retcd, or `ours`.
    subject: String,
    /// Puts per second of the measured client.
    #[arg(long, default_value = "500", value_parser = load::parse_rate)]
    rate: f64,
    /// The other client's limit, in requests per second.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// How many times its limit the other client sends.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    factor: u32,
    /// Rounds of each phase.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds of each phase.
    #[arg(long, default_value = "3", value_parser = load::parse_seconds)]
    seconds: Duration,
    /// Parent of the data directories.
    #[arg(long, default_value = ".")]
    folder: PathBuf,
}

/// Runs the rounds and prints the result.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    crate::in_folder(&arguments.folder, false, |folder| crate::block_on(measure(folder, arguments)))
}

async fn measure(folder: &Path, arguments: &Arguments) -> Result<()> {
    let cluster = Cluster::start(Config {
        kinds: vec![Kind::parse(&arguments.subject)?; 3],
        flags: vec![
            format!("--rate-limits=prefix:limited/={}", arguments.limit),
            // An election after a stall of the machine would make puts fail.
            "--election-timeout=10000".to_owned(),
        ],
        folder: folder.to_owned(),
        is_proxied: false,
        has_disks: false,
    })
    .await?;
    let leader = endpoint(&cluster.nodes()[cluster.leader().await.context("no leader")?]);
    let start = |name, rate| {
        let (leader, keys) = (leader.clone(), Dataset::new(name, 10_000, 256));
        Background::spawn(async move |stop| put_until(&leader, keys, rate, stop).await)
    };
    let measured = start("measured", arguments.rate);
    let phase = async || {
        sleep(WARMUP).await;
        let begun = Instant::now();
        sleep(arguments.seconds).await;
        begun..Instant::now()
    };
    let (mut phases, mut limited) = ([Vec::new(), Vec::new()], Vec::new());
    for _ in 0..arguments.rounds {
        phases[0].push(phase().await);
        let other = start("limited", f64::from(arguments.limit) * f64::from(arguments.factor));
        phases[1].push(phase().await);
        limited.extend(other.finish().await?);
    }
    let puts = measured.finish().await?;
    ensure!(puts.iter().all(|put| put.is_ok), "puts of the client without a limit have failed");
    let [alone, beside] = phases.map(|times| {
        let micros: Vec<f64> =
            times.iter().map(|time| p99(&puts, time).as_secs_f64() * 1e6).collect();
        median(&micros).unwrap_or_default()
    });
    report::print_line(&format!(
        "p99 alone {}, beside the limited client {} ({:.2} times); that client had {} of {} puts accepted",
        report::time(alone),
        report::time(beside),
        beside / alone,
        limited.iter().filter(|put| put.is_ok).count(),
        limited.len()
    ));
    Ok(())
}
