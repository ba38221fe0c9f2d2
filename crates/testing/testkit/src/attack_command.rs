//! `testkit attack`: attacks on a member, with a well-behaved client beside them.

use std::time::Duration;

use anyhow::{Result, ensure};
use testkit::attack::{self, Config};
use testkit::programs::Programs;

/// Longest wait for a response on an idle machine.
const LATENCY_LIMIT: Duration = Duration::from_secs(10);

/// Arguments of `testkit attack`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Only attacks whose name contains this.
    #[arg(default_value = "")]
    filter: String,
    /// Connections of the largest attack; the others use a fraction of this number.
    #[arg(long, default_value_t = 10_000)]
    connections: usize,
    /// Do not wait until the member closes silent connections itself.
    #[arg(long)]
    quick: bool,
    /// Measure only, without limits. Always the case for real etcd.
    #[arg(long)]
    unbound: bool,
    /// Fail if a response takes more than 10 s. This needs an otherwise idle machine.
    #[arg(long)]
    check_latency: bool,
}

/// Runs the attacks and prints a line for each.
pub(crate) async fn run(arguments: &Arguments, subject: &Programs) -> Result<()> {
    let config = Config {
        programs: subject.clone(),
        connections: arguments.connections,
        filter: arguments.filter.clone(),
        awaits_deadlines: !arguments.quick,
        is_bound: !arguments.unbound && !subject.label.starts_with("real"),
    };
    println!("{}: {} connections", subject.label, config.connections);
    println!(
        "{:24} {:>10} {:>10} {:>10} {:>7} {:>9} {:>7} {:>9} {:>7}",
        "attack",
        "grown KiB",
        "limit KiB",
        "left KiB",
        "rounds",
        "slowest",
        "CPU s",
        "log bytes",
        "s"
    );
    let mut slowest = Duration::ZERO;
    attack::run(&config, |outcome| {
        slowest = slowest.max(outcome.slowest);
        println!(
            "{:24} {:>10} {:>10} {:>10} {:>7} {:>6} ms {:>7.2} {:>9} {:>7.1}",
            outcome.name,
            outcome.grown_kib,
            outcome.limit_kib,
            outcome.left_kib,
            outcome.rounds,
            outcome.slowest.as_millis(),
            outcome.cpu.as_secs_f64(),
            outcome.log_bytes,
            outcome.elapsed.as_secs_f64()
        );
    })
    .await?;
    ensure!(!arguments.check_latency || slowest <= LATENCY_LIMIT, "a response took {slowest:.1?}");
    Ok(())
}
