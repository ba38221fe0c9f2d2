//! `testkit cluster …`: the runs with clusters of real processes.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use testkit::cluster::restore::Tools;
use testkit::cluster::snapshot::Way;
use testkit::cluster::{
    Kind, Setup, deploy, failover, faults, learner, names, pairs, restore, roll, snapshot, soak,
    tokens, upgrade, v2,
};
use testkit::programs::{self, Programs};
use testkit::random;

use crate::clients_command;

/// Arguments that all runs share.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    run: Run,
    /// The seed; a new one by default.
    #[arg(long, global = true)]
    seed: Option<u64>,
    /// Parent of the data directories. They are kept if the run fails.
    #[arg(long, global = true)]
    folder: Option<PathBuf>,
    /// Flags for all members, as `--flag=--snapshot-count=50`.
    #[arg(long = "flag", global = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

/// Real etcd and our program, in both roles.
const PAIRINGS: &str = "real:ours,ours:real,ours:ours";

/// Parses a comma-separated list of pairings.
fn pairings(text: &str) -> Result<Vec<(Kind, Kind)>> {
    text.split(',')
        .map(|pair| {
            let (one, other) =
                pair.split_once(':').with_context(|| format!("no pair: {pair:?}"))?;
            Ok((Kind::parse(one)?, Kind::parse(other)?))
        })
        .collect()
}

#[derive(Debug, Subcommand)]
enum Run {
    /// Replaces the binaries of all members one by one, under load, and back.
    Roll {
        /// The binaries at the start: `real`, `ours`, `etcd-3.6`, `etcd-3.7`, `ours-3.6`, or paths.
        #[arg(long, default_value = "real,real,real")]
        kinds: String,
        /// The binaries in between.
        #[arg(long, default_value = "ours,ours,ours")]
        to: String,
        /// Operations between two steps.
        #[arg(long, default_value_t = 500)]
        operations: usize,
    },
    /// A rolling upgrade from an earlier release and back, under load, with TLS, authentication, backups and scrubbing.
    Upgrade {
        /// The directory with `etcd` and `etcdutl` of that release.
        release: PathBuf,
        /// The etcd version of the cluster.
        #[arg(long, default_value = "3.5")]
        emulated_version: String,
        /// Operations under each leader.
        #[arg(long, default_value_t = 500)]
        operations: usize,
    },
    /// Mixed operations on clusters whose leader and followers are different binaries.
    Pairs {
        /// Comma-separated pairings, each `leader:followers`.
        #[arg(long, default_value = PAIRINGS)]
        kinds: String,
        /// Operations for each pairing.
        #[arg(long, default_value_t = 50_000)]
        operations: u64,
        /// Several users send them, while their permissions change. Needs the newest patch releases of etcd.
        #[arg(long)]
        users: bool,
    },
    /// A member falls behind and catches up by a snapshot.
    Snapshot {
        /// Comma-separated pairings, each `sender:receiver`.
        #[arg(long, default_value = PAIRINGS)]
        kinds: String,
        /// How the member falls behind (comma-separated).
        #[arg(long, default_value = "paused,stopped,compacted")]
        ways: String,
    },
    /// Members join as learners, are promoted, and replace others.
    Learner {
        /// Comma-separated pairings, each `cluster:learner`.
        #[arg(long, default_value = PAIRINGS)]
        kinds: String,
    },
    /// Authentication: tokens of each member at each member, permissions, passwords.
    Tokens {
        /// The binaries of each cluster: members separated by commas, clusters by colons.
        #[arg(long, default_value = "real,ours,ours:real,real,ours")]
        kinds: String,
    },
    /// The v2 API: equal responses from all members, of which each is killed once.
    V2 {
        /// The binaries of the members.
        #[arg(long, default_value = "real,ours,ours")]
        kinds: String,
    },
    /// All data directories are lost, and the cluster is restored from a backup that was saved under load.
    Restore {
        /// Comma-separated pairings, each `saver:restorer`: members and tools that save the backup, and that restore it.
        #[arg(long, default_value = "ours:ours,ours:real,real:ours")]
        kinds: String,
    },
    /// The documented deployment, each member in a network namespace (needs root): without TLS, then with TLS.
    Deploy {
        /// The binaries of the three members.
        #[arg(long, default_value = "ours,ours,ours")]
        kinds: String,
        /// `http`, `https` or both.
        #[arg(long, default_value = "http,https")]
        schemes: String,
    },
    /// Members that know each other by name, with addresses and a name server that do not respond (needs root).
    Names {
        /// The binary of the three members.
        #[arg(long, default_value = "ours")]
        kind: String,
    },
    /// Kills or freezes the leader repeatedly, and measures what that does to writes at the followers.
    Failover {
        /// The binaries: as for `roll`.
        #[arg(long, default_value = "ours,ours,ours")]
        kinds: String,
        /// How the leader fails.
        #[arg(long, value_enum, default_value = "kill")]
        fault: failover::Fault,
        /// Number of faults.
        #[arg(long, default_value_t = 100)]
        rounds: usize,
        /// Fail if a write fails, or none succeeds for two election timeouts. This needs an otherwise idle machine.
        #[arg(long)]
        check_latency: bool,
    },
    /// Real client libraries under faults and routine changes, beside etcd. Fails if a client is worse off than on etcd.
    Clients(clients_command::Arguments),
    /// Random faults and mistakes under load, with all automatic features on. The members must recover by themselves.
    Soak {
        /// Duration of the run.
        #[arg(long, default_value_t = 3600)]
        seconds: u64,
    },
    /// Random faults under load, each cycle checked.
    Faults {
        /// The binaries: as for `roll`.
        #[arg(long, default_value = "ours,ours,ours")]
        kinds: String,
        /// Number of faults.
        #[arg(long, default_value_t = 20)]
        cycles: u64,
        /// The faults to choose from (comma-separated); all by default.
        #[arg(long)]
        faults: Option<String>,
    },
}

/// Runs a command. After an error, the folder with data directories and logs is kept, and its path printed.
pub(crate) fn run(arguments: &Arguments, runtime: &tokio::runtime::Runtime) -> Result<()> {
    let parent = arguments.folder.clone().unwrap_or_else(std::env::temp_dir);
    let folder = tempfile::Builder::new()
        .prefix("retcd-cluster-")
        .tempdir_in(parent)
        .context("make a folder")?;
    let seed = arguments.seed.unwrap_or_else(random::fresh_seed);
    println!("seed {seed}");
    let run = run_in(arguments, seed, folder.path());
    let result = if matches!(arguments.run, Run::Clients(_)) {
        // Starting a process blocks a thread, while the proxies of the other clusters must go on.
        let mut threads = tokio::runtime::Builder::new_multi_thread();
        threads.worker_threads(4).enable_all().build()?.block_on(run)
    } else {
        runtime.block_on(run)
    };
    if result.is_err() {
        println!("seed {seed}: kept logs and data directories in {}", folder.keep().display());
    }
    result
}

async fn run_in(arguments: &Arguments, seed: u64, folder: &Path) -> Result<()> {
    let setup = Setup { seed, flags: arguments.flags.clone(), folder: folder.to_owned() };
    match &arguments.run {
        Run::Roll { kinds, to, operations } => {
            let (kinds, to) = (Kind::parse_list(kinds)?, Kind::parse_list(to)?);
            let config = roll::Config { kinds, to, operations: *operations };
            let report = roll::run(&setup, &config).await?;
            println!("seed {seed}: {report:#?}");
        }
        Run::Upgrade { release, emulated_version, operations } => {
            let (old, new) = (Programs::in_folder("release", release)?, programs::ours()?);
            let (version, operations) = (emulated_version.clone(), *operations);
            let config = upgrade::Config { old, new, version, operations };
            println!("seed {seed}: {:#?}", upgrade::run(&setup, &config).await?);
        }
        Run::Soak { seconds } => {
            let report = soak::run(&setup, std::time::Duration::from_secs(*seconds)).await?;
            println!("seed {seed}: {report:#?}");
        }
        Run::Pairs { kinds, operations, users } => {
            for (number, (leader, follower)) in pairings(kinds)?.into_iter().enumerate() {
                let label = format!("{} leads, {} follow", leader.label, follower.label);
                let config =
                    pairs::Config { leader, follower, operations: *operations, has_users: *users };
                let report = pairs::run(&setup.below(&number.to_string()), &config).await;
                println!("seed {seed}: {label}: {:?}", report.with_context(|| label.clone())?);
            }
        }
        Run::Snapshot { kinds, ways } => {
            let ways: Vec<_> = ways.split(',').map(Way::parse).collect::<Result<_>>()?;
            for (number, (sender, receiver)) in pairings(kinds)?.into_iter().enumerate() {
                let label = format!("{} sends to {}", sender.label, receiver.label);
                let setup = setup.below(&number.to_string());
                let report = snapshot::run(&setup, &sender, &receiver, &ways).await;
                println!("seed {seed}: {label}: {:?}", report.with_context(|| label.clone())?);
            }
        }
        Run::Learner { kinds } => {
            for (number, (members, learner)) in pairings(kinds)?.into_iter().enumerate() {
                let label = format!("{} joins {}", learner.label, members.label);
                let setup = setup.below(&number.to_string());
                let report = learner::run(&setup, &members, &learner).await;
                println!("seed {seed}: {label}: {:?}", report.with_context(|| label.clone())?);
            }
        }
        Run::Tokens { kinds } => {
            for (number, kinds) in kinds.split(':').enumerate() {
                let setup = setup.below(&number.to_string());
                let report = tokens::run(&setup, Kind::parse_list(kinds)?).await;
                println!("seed {seed}: users of {kinds}: {:?}", report.context(kinds.to_owned())?);
            }
        }
        Run::V2 { kinds } => {
            let index = v2::run(&setup, Kind::parse_list(kinds)?).await?;
            println!("seed {seed}: {kinds} have equal v2 keys up to index {index}");
        }
        Run::Restore { kinds } => {
            for (number, (saver, restorer)) in pairings(kinds)?.into_iter().enumerate() {
                let label = format!("{} saves, {} restores", saver.label, restorer.label);
                let (saver, restorer) = (Tools::beside(saver)?, Tools::beside(restorer)?);
                let setup = setup.below(&number.to_string());
                let report = restore::run(&setup, &saver, &restorer).await;
                println!("seed {seed}: {label}: {:?}", report.with_context(|| label.clone())?);
            }
        }
        Run::Clients(arguments) => clients_command::run(arguments, &setup).await?,
        Run::Deploy { kinds, schemes } => deploy(&setup, kinds, schemes)?,
        Run::Names { kind } => {
            for line in names::run(&Kind::parse(kind)?, &setup.folder)? {
                println!("{line}");
            }
        }
        Run::Faults { kinds, cycles, faults } => {
            let kinds = Kind::parse_list(kinds)?;
            run_faults(&setup, kinds, *cycles, faults.as_deref()).await?;
        }
        Run::Failover { kinds, fault, rounds, check_latency } => {
            let report = run_failover(&setup, &Kind::parse_list(kinds)?, *fault, *rounds).await?;
            if *check_latency {
                report.check()?;
            }
        }
    }
    Ok(())
}

fn deploy(setup: &Setup, kinds: &str, schemes: &str) -> Result<()> {
    let real = programs::real().context("real etcd absent: its etcdctl is the client")?;
    for scheme in schemes.split(',') {
        let config = deploy::Config {
            kinds: Kind::parse_list(kinds)?,
            scheme: match scheme {
                "http" => deploy::Scheme::Http,
                "https" => deploy::Scheme::Https,
                other => bail!("unknown scheme {other:?}"),
            },
            etcdctl: real.etcdctl.clone(),
            folder: setup.folder.join(scheme),
        };
        for line in deploy::run(&config).with_context(|| scheme.to_owned())? {
            println!("{line}");
        }
    }
    Ok(())
}

async fn run_faults(
    setup: &Setup,
    kinds: Vec<Kind>,
    cycles: u64,
    faults: Option<&str>,
) -> Result<()> {
    let wanted = match faults {
        Some(list) => list.split(',').map(faults::Fault::parse).collect::<Result<_>>()?,
        None => faults::Fault::ALL.to_vec(),
    };
    let faults = faults::possible_or_skip(&wanted).await;
    let config = faults::Config { cycles, kinds, faults, is_verbose: true };
    let report = faults::run(setup, &config).await?;
    let seed = setup.seed;
    println!("seed {seed}: {:#?}", (&report.faults, report.checked));
    for (fault, times) in &report.failovers {
        println!("seed {seed}: {fault:?}: writes accepted again after {times:.2?}");
    }
    Ok(())
}

async fn run_failover(
    setup: &Setup,
    kinds: &[Kind],
    fault: failover::Fault,
    rounds: usize,
) -> Result<failover::Report> {
    let report = failover::run(setup, kinds, fault, rounds).await?;
    println!(
        "{rounds} failovers: writes accepted again after {:.2?} (p50), {:.2?} (p99), {:.2?} (longest); {} elections split",
        report.percentile(50),
        report.percentile(99),
        report.percentile(100),
        report.splits()
    );
    println!("{} writes failed; the slowest took {:.2?}", report.failed(), report.slowest());
    Ok(report)
}
