//! The program `testkit <command>` for long runs. The tests of this crate are short runs of the same functions.

#![allow(clippy::print_stdout, reason = "a command line program reports on standard output")]

mod attack_command;
mod clients_command;
mod cluster_command;
mod conformance_command;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::{Parser, Subcommand};
use testkit::cluster::Kind;
use testkit::differential::{self, Rules, Stop};
use testkit::programs::Programs;
use testkit::{canary, cli, crash, embed, fixtures, programs, random};

/// Runs our binaries beside real etcd.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Directory of the binaries under test (default: those built with testkit; `real`: real etcd).
    #[arg(long, global = true)]
    subject: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Fetches Debian's etcd packages into the target directory, touching nothing else.
    FetchEtcd,
    /// Builds members of newer etcd with Go into the target directory, and fetches etcd's raft test cases.
    BuildEtcd,
    /// Prints which binaries would be used.
    Programs,
    /// Compares the outputs of etcdctl against real etcd and the subject.
    Cli {
        /// Only scripts whose name contains this.
        #[arg(default_value = "")]
        filter: String,
        /// Compare the clients: real servers on both sides, and the subject's etcdctl on one.
        #[arg(long)]
        clients: bool,
        /// Print the reference's transcript.
        #[arg(long)]
        show: bool,
    },
    /// Sends random operations to real etcd and the subject and compares all responses.
    Differential(DifferentialArguments),
    /// Sends random requests of the v2 API to real etcd and the subject and compares all responses.
    DifferentialV2 {
        /// Number of requests.
        #[arg(long, default_value_t = 1_000)]
        requests: u64,
        /// The seed; a new one by default.
        #[arg(long)]
        seed: Option<u64>,
        /// The two servers.
        #[arg(long, default_value = "real:ours")]
        kinds: String,
    },
    /// Lets real etcd write intact, crashed and damaged data directories, and compares the subject's responses on them.
    Fixtures {
        /// The etcd servers (comma-separated). Each needs its etcdctl and etcdutl beside it.
        #[arg(long, default_value = "real,etcd-3.6,etcd-3.7")]
        kinds: String,
        /// Parent of the data directories. They are kept if the run fails.
        #[arg(long)]
        folder: Option<PathBuf>,
    },
    /// Kills the subject under load repeatedly and checks that no acknowledged write is lost.
    Crash(CrashArguments),
    /// Attacks a member of the subject with hostile connections, while a well-behaved client uses it.
    Attack(attack_command::Arguments),
    /// Sends secrets to a member and searches for them where they do not belong.
    Canary,
    /// Runs clusters of real processes: mixed binaries, faults, checked load.
    Cluster(cluster_command::Arguments),
    /// Runs etcd's own tests against the subject and prints a table of the results.
    Conformance(conformance_command::Arguments),
}

#[derive(Debug, clap::Args)]
struct DifferentialArguments {
    /// Total number of operations.
    #[arg(long, default_value_t = 100_000)]
    operations: u64,
    /// The seed; a new one by default.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of runs, each with the next seed.
    #[arg(long, default_value_t = 1)]
    runs: u64,
    /// Number of phases, with a restart of both servers between them.
    #[arg(long, default_value_t = 1)]
    phases: u64,
    /// Swap the data directories of the two servers between phases.
    #[arg(long)]
    swap: bool,
    /// How a phase ends: term, kill, mixed.
    #[arg(long, default_value = "term")]
    stop: String,
    /// Longest ordinary value, in bytes.
    #[arg(long, default_value_t = 48)]
    value_bytes: usize,
    /// Parent of the data directories (a tmpfs makes the run faster).
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Enable authentication, and send requests of several users while their permissions change.
    #[arg(long)]
    users: bool,
    /// With --users: one of the servers is older than 3.5.28; leave out requests for which it checks no permissions.
    #[arg(long)]
    old_rules: bool,
    /// Create watches in one of this many draws; 0 for none.
    #[arg(long, default_value_t = 1000)]
    watches_one_in: u64,
    /// The two servers: `real`, `ours`, `etcd-3.7`, `ours-3.7` and the like, or the path of a binary.
    #[arg(long, default_value = "real:ours")]
    kinds: String,
    /// Flags for both servers, as `--flag=--snapshot-count=50`.
    #[arg(long = "flag", allow_hyphen_values = true)]
    flags: Vec<String>,
}

impl DifferentialArguments {
    fn run(&self) -> Result<()> {
        let (left, right) = self.kinds.split_once(':').context("--kinds is LEFT:RIGHT")?;
        let (left, right) = (Kind::parse(left)?, Kind::parse(right)?);
        let first = self.seed.unwrap_or_else(random::fresh_seed);
        let stop = match self.stop.as_str() {
            "term" => Stop::Term,
            "kill" => Stop::Kill,
            "mixed" => Stop::Mixed,
            other => bail!("unknown way to stop {other:?}"),
        };
        for seed in first..first + self.runs {
            println!(
                "seed {seed}: {} operations, {} and {}",
                self.operations, left.label, right.label
            );
            let parent = self.folder.clone().unwrap_or_else(std::env::temp_dir);
            let folder = tempfile::Builder::new()
                .prefix("retcd-diff-")
                .tempdir_in(parent)
                .context("make a folder")?;
            let config = differential::Config {
                seed,
                operations: self.operations,
                left: left.clone(),
                right: right.clone(),
                phases: self.phases,
                is_swapping: self.swap,
                stop,
                flags: self.flags.clone(),
                users: self.users.then_some(if self.old_rules {
                    Rules::Old
                } else {
                    Rules::Present
                }),
                value_bytes_max: self.value_bytes,
                folder: Some(folder.path().to_owned()),
                watches_one_in: self.watches_one_in,
                is_verbose: true,
            };
            let report = runtime()?.block_on(differential::run(&config));
            match report {
                Ok(report) => {
                    for (outcome, count) in &report.outcomes {
                        println!("{count:9} {outcome}");
                    }
                    println!(
                        "seed {seed}: equal: {} answers ({} refusals), {} events, {} hashes, revision {}, in {:.1?}",
                        report.operations,
                        report.refusals,
                        report.events,
                        report.hashes,
                        report.revision,
                        report.elapsed
                    );
                }
                Err(error) => {
                    println!(
                        "seed {seed}: kept the data directories in {}",
                        folder.keep().display()
                    );
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
struct CrashArguments {
    /// Number of rounds, each with a kill under load.
    #[arg(long, default_value_t = 20)]
    rounds: u64,
    /// The seed; a new one by default.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of concurrent writers.
    #[arg(long, default_value_t = 32)]
    writers: usize,
    /// Longest load before a kill, in milliseconds.
    #[arg(long, default_value_t = 1_000)]
    load_ms: u64,
    /// Parent of the data directories.
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Flags for the server, as `--flag=--snapshot-count=50`.
    #[arg(long = "flag", allow_hyphen_values = true)]
    flags: Vec<String>,
}

impl CrashArguments {
    fn run(&self, subject: &Programs) -> Result<()> {
        let seed = self.seed.unwrap_or_else(random::fresh_seed);
        let parent = self.folder.clone().unwrap_or_else(std::env::temp_dir);
        let folder = tempfile::Builder::new()
            .prefix("retcd-crash-")
            .tempdir_in(parent)
            .context("make a folder")?;
        let config = crash::Config {
            seed,
            rounds: self.rounds,
            writers: self.writers,
            program: subject.clone(),
            other: programs::real(),
            load_max: std::time::Duration::from_millis(self.load_ms),
            flags: self.flags.clone(),
            folder: Some(folder.path().to_owned()),
        };
        println!("seed {seed}: {} kills of {}", self.rounds, subject.label);
        match runtime()?.block_on(crash::run(&config)) {
            Ok(report) => println!("seed {seed}: nothing lost: {report:?}"),
            Err(error) => {
                println!("seed {seed}: kept the data directory in {}", folder.keep().display());
                return Err(error);
            }
        }
        Ok(())
    }
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    // A single thread, because the servers need the cores.
    tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")
}

fn main() -> ExitCode {
    match testenv::show_logs_on_error(|| run(&Arguments::parse())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<()> {
    let subject = || match &arguments.subject {
        None => programs::ours(),
        Some(folder) if folder.as_os_str() == "real" => reference(),
        Some(folder) => Programs::in_folder("subject", folder),
    };
    match &arguments.command {
        Command::FetchEtcd => {
            let programs = programs::fetch()?;
            println!("{}: {}", programs.label, programs.etcd.display());
        }
        Command::BuildEtcd => {
            for program in embed::build()? {
                println!("{}", program.display());
            }
        }
        Command::Programs => {
            println!("{:#?}\n{:#?}", programs::real(), subject());
        }
        Command::Differential(arguments) => arguments.run()?,
        Command::DifferentialV2 { requests, seed, kinds } => {
            let (left, right) = kinds.split_once(':').context("--kinds is LEFT:RIGHT")?;
            let seed = seed.unwrap_or_else(random::fresh_seed);
            println!("seed {seed}: {requests} requests of the v2 API, {left} and {right}");
            let (left, right) = (Kind::parse(left)?, Kind::parse(right)?);
            let refusals = differential::run_v2(&left, &right, *requests, seed)?;
            println!("seed {seed}: equal, {refusals} of them refusals");
        }
        Command::Fixtures { kinds, folder } => {
            for kind in Kind::parse_list(kinds)? {
                check_fixtures(&kind, &subject()?, folder.clone())?;
            }
        }
        Command::Crash(arguments) => arguments.run(&subject()?)?,
        Command::Attack(arguments) => {
            runtime()?.block_on(attack_command::run(arguments, &subject()?))?;
        }
        Command::Canary => {
            for (tokens, version) in canary::RUNS {
                println!("{}", runtime()?.block_on(canary::run(&subject()?, tokens, version))?);
            }
        }
        Command::Cluster(arguments) => cluster_command::run(arguments, &runtime()?)?,
        Command::Conformance(arguments) => conformance_command::run(arguments, &subject()?)?,
        Command::Cli { filter, clients, show } => {
            let (real, subject) = (reference()?, subject()?);
            let scripts = cli::scripts(filter)?;
            let left = cli::Side { label: &real.label, etcd: &real.etcd, etcdctl: &real.etcdctl };
            let right = if *clients {
                cli::Side { etcdctl: &subject.etcdctl, label: "our client", ..left }
            } else {
                cli::Side { etcd: &subject.etcd, label: &subject.label, ..left }
            };
            if *show {
                for script in &scripts {
                    for block in cli::transcript(script, left, real.etcdutl.as_deref())? {
                        print!("{block}");
                    }
                }
                return Ok(());
            }
            let report = cli::compare(&scripts, left, right, real.etcdutl.as_deref())?;
            for difference in &report.differences {
                println!("{difference}");
            }
            println!("{} steps compared, {} differ", report.steps, report.differences.len());
            if !report.differences.is_empty() {
                bail!("the outputs differ");
            }
        }
    }
    Ok(())
}

fn check_fixtures(kind: &Kind, subject: &Programs, parent: Option<PathBuf>) -> Result<()> {
    let folder = tempfile::Builder::new()
        .prefix("retcd-fixtures-")
        .tempdir_in(parent.unwrap_or_else(std::env::temp_dir))
        .context("make a folder")?;
    if let Err(error) = fixtures::check(kind, subject, folder.path()) {
        println!("kept logs and data directories in {}", folder.keep().display());
        return Err(error.context(kind.label.clone()));
    }
    println!("{}: all fixtures passed", kind.label);
    Ok(())
}

fn reference() -> Result<Programs> {
    programs::real().context("real etcd absent: run `testkit fetch-etcd`, or set RETCD_REAL_ETCD")
}
