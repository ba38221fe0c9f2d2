//! `bench degraded`: what a well-behaved client sees while disks, links, members or other clients misbehave.
//!
//! Each of the [`conditions`] is a [`run`] on a new cluster. The [`client`] reaches all members through its [`balancer`]
//! and writes a [`history`], from which the [`figures`] are computed. [`compare`] prints them for two servers;
//! [`check`] holds one server to bounds on counts, and [`blame()`] checks its diagnosis. With a seed, [`compare`] runs
//! [`generated`] scenarios instead of the conditions.
//!
//! A run has its own threads: one for the cluster and the proxy between its members, one for the well-behaved client,
//! and one for misbehaving clients. A run that fails keeps its folder and does not stop the others.

mod balancer;
mod blame;
pub(crate) mod catch_up;
mod client;
mod conditions;
mod figures;
mod generated;
mod history;
mod run;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use testkit::cluster::Kind;

use self::conditions::{CHECKED, Condition};
use self::figures::{Figure, Figures};
use self::run::Plan;
pub(crate) use self::run::endpoint;
use crate::{load, process, report};

/// The default `--command-timeout` of etcdctl.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long each condition's fault lasts, unless `--seconds` is given.
const FAULT_TIME: Duration = Duration::from_secs(12);

/// The short form has a long timeout, so that a busy machine does not make requests fail.
const CHECK_PLAN: Plan = Plan {
    fault_time: Duration::from_secs(7),
    request_timeout: Duration::from_secs(15),
    must_serve: true,
    must_blame: false,
};

/// A stall of this length and a sync delay of 0.6 s add up to the election timeout.
const STALL_MAX: Duration = Duration::from_millis(400);

/// Time between the starts of parallel runs: starting a cluster needs the CPUs.
const STAGGER: Duration = Duration::from_secs(1);

/// Settings of all commands.
#[derive(Clone, Debug, clap::Args)]
struct Common {
    /// Only the conditions with these names (comma-separated). A name that no condition has selects all that contain it.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// Number of parallel runs. Conditions with misbehaving clients always run alone.
    #[arg(long, default_value = "6")]
    jobs: NonZeroUsize,
    /// Parent of the data directories. On a tmpfs such as /dev/shm, the injected sync delays are the only ones.
    #[arg(long, default_value = ".")]
    folder: PathBuf,
    /// Keep the data directories and logs of all runs, not only of those that fail.
    #[arg(long)]
    keep: bool,
}

/// Settings of a comparison.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CompareArguments {
    /// The server to compare with: a binary, `real` (Debian's etcd as fetched by testkit), `etcd-3.7` or `ours`.
    reference: String,
    /// The server under test.
    subject: String,
    /// Seconds that each fault lasts [default: 12, and 7 in a scenario].
    #[arg(long, value_parser = load::parse_seconds)]
    seconds: Option<Duration>,
    /// Runs of each condition on each server; the table has the medians [default: 1]. A scenario fails if it is worse in this many
    /// rounds [default: 3].
    #[arg(long)]
    rounds: Option<NonZeroUsize>,
    /// Flags for the subject only. `{folder}` stands for the folder of a run.
    #[arg(long = "subject-flag", allow_hyphen_values = true)]
    subject_flags: Vec<String>,
    /// List the conditions or scenarios, and exit.
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    selection: generated::Selection,
    #[command(flatten)]
    common: Common,
}

/// Settings of the short form.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CheckArguments {
    /// The server under test: a binary, `ours` or `real`.
    subject: String,
    #[command(flatten)]
    common: Common,
}

/// A run, and its figures once it has succeeded.
struct Job<'a> {
    kind: &'a Kind,
    flags: &'a [String],
    condition: &'a Condition,
    figures: OnceLock<Figures>,
}

impl<'a> Job<'a> {
    fn new(kind: &'a Kind, condition: &'a Condition) -> Self {
        Self { kind, flags: &[], condition, figures: OnceLock::new() }
    }
}

/// Runs the conditions on both servers and prints the table. Fails afterwards if a run has failed.
pub(crate) fn compare(arguments: &CompareArguments) -> Result<()> {
    let scenarios = arguments.selection.scenarios();
    if !scenarios.is_empty() {
        return generated::compare(arguments, &scenarios);
    }
    let mut conditions = conditions::select(&arguments.common.rows)?;
    if arguments.list {
        conditions.iter().for_each(|condition| report::print_line(&condition.name));
        return Ok(());
    }
    let skipped = skip_impossible(&mut conditions);
    ensure!(!conditions.is_empty(), "{}", skipped.join("\n"));
    let kinds = [Kind::parse(&arguments.reference)?, Kind::parse(&arguments.subject)?];
    // The two servers run side by side, so that a change in the machine's speed affects both.
    let rounds = arguments.rounds.map_or(1, NonZeroUsize::get);
    let runs_per_condition = rounds * kinds.len();
    let mut jobs = Vec::new();
    for condition in &conditions {
        for _ in 0..rounds {
            jobs.push(Job::new(&kinds[0], condition));
            jobs.push(Job { flags: &arguments.subject_flags, ..Job::new(&kinds[1], condition) });
        }
    }
    let plan = Plan {
        fault_time: arguments.seconds.unwrap_or(FAULT_TIME),
        request_timeout: REQUEST_TIMEOUT,
        must_serve: false,
        must_blame: false,
    };
    run_all(&jobs, plan, &arguments.common, |_, _, _| Ok(()))?;

    report::print_line(&format!("{} → {}\n", kinds[0].label, kinds[1].label));
    report::print_line(&figures::table_head());
    let mut notes = Vec::new();
    for (condition, jobs) in conditions.iter().zip(jobs.chunks(runs_per_condition)) {
        let [reference, subject] = [0, 1].map(|side| {
            let runs = jobs.iter().skip(side).step_by(kinds.len()).map(|job| job.figures.get());
            figures::medians(&runs.collect::<Option<Vec<_>>>()?)
        });
        report::print_line(&figures::table_row(
            &condition.name,
            reference.as_ref(),
            subject.as_ref(),
        ));
        notes.extend(figures::extra_lines(&condition.name, reference.as_ref(), subject.as_ref()));
    }
    notes.extend(skipped.iter().map(|reason| format!("- {reason}")));
    if !notes.is_empty() {
        report::print_line(&format!("\n{}", notes.join("\n")));
    }
    ensure_all_succeeded(&jobs)
}

/// Removes the conditions that this user cannot set up, and returns the reasons.
fn skip_impossible(conditions: &mut Vec<Condition>) -> Vec<String> {
    let mut reasons = Vec::new();
    conditions.retain(|condition| {
        if condition.environment.volume_bytes.is_some()
            && let Err(error) = crate::block_on(testkit::cluster::check_volumes())
        {
            reasons.push(format!("{} was skipped: failed to {error}", condition.name));
            return false;
        }
        true
    });
    reasons
}

/// Runs the conditions that have bounds. Fails if the client is not served during a fault, or a bound is exceeded. If the machine
/// has stalled during a run, the counts that depend on timing are only reported.
pub(crate) fn check(arguments: &CheckArguments) -> Result<()> {
    let kind = Kind::parse(&arguments.subject)?;
    let selected = conditions::select(&arguments.common.rows)?;
    let find = |name: &str| selected.iter().find(|condition| condition.name == name);
    let jobs: Vec<_> =
        CHECKED.iter().filter_map(|(name, _)| Some(Job::new(&kind, find(name)?))).collect();
    ensure!(!jobs.is_empty(), "none of the selected conditions has bounds");
    run_all(&jobs, CHECK_PLAN, &arguments.common, |condition, figures, stall| {
        let rows = CHECKED.iter().filter(|(name, _)| *name == condition.name);
        for (figure, bound) in rows.flat_map(|(_, bounds)| *bounds) {
            let value = figures[figure];
            if value <= *bound {
                continue;
            }
            let excess = format!("{figure:?} is {value:.0}, and the bound is {bound}");
            ensure!(stall >= STALL_MAX && *figure != Figure::LeakedDescriptors, excess);
            eprintln!("{}: {excess}, but the machine stalled for {stall:.1?}", condition.name);
        }
        Ok(())
    })?;
    ensure_all_succeeded(&jobs)
}

/// Runs the conditions with a lasting fault, and the healthy one. Fails unless the member or client at fault is named.
pub(crate) fn blame(arguments: &CheckArguments) -> Result<()> {
    let kind = Kind::parse(&arguments.subject)?;
    let mut conditions = conditions::select(&arguments.common.rows)?;
    conditions.retain(Condition::has_culprit);
    // With the page, a member counts requests before `top` asks for them.
    let flags = ["--enable-status-page".to_owned()];
    let jobs: Vec<_> = conditions
        .iter()
        .map(|condition| Job { flags: &flags, ..Job::new(&kind, condition) })
        .collect();
    let plan =
        Plan { fault_time: Duration::ZERO, must_serve: false, must_blame: true, ..CHECK_PLAN };
    run_all(&jobs, plan, &arguments.common, |_, _, _| Ok(()))?;
    ensure_all_succeeded(&jobs)
}

/// Runs the jobs that mostly wait in parallel, and then the others one at a time. `accept` can fail a finished run. It
/// gets the longest stall of the machine, which is measured only for plans with [`Plan::must_serve`].
fn run_all(
    jobs: &[Job],
    plan: Plan,
    common: &Common,
    accept: impl Fn(&Condition, &Figures, Duration) -> Result<()> + Sync,
) -> Result<()> {
    process::raise_descriptor_limit()?;
    let run_job = |job: &Job| {
        let label = format!("{} on {}", job.condition.name, job.kind.label);
        let result = crate::in_folder(&common.folder, common.keep, |folder| {
            if common.keep {
                eprintln!("{label}: runs in {}", folder.display());
            }
            let run =
                || crate::block_on(run::run(job.kind, job.flags, job.condition, plan, folder));
            let (measured, stall) = if plan.must_serve {
                crate::control::longest_stall(folder, run)?
            } else {
                (run()?, Duration::ZERO)
            };
            eprintln!("{label}: {}", describe(&measured));
            accept(job.condition, &measured.figures, stall)?;
            job.figures.get_or_init(|| measured.figures);
            Ok(())
        });
        if let Err(error) = result {
            eprintln!("{label}: FAILED: {error:#}");
        }
    };
    let (alone, parallel): (Vec<_>, Vec<_>) =
        jobs.iter().partition(|job| job.condition.is_cpu_bound());
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..common.jobs.get().min(parallel.len()) {
            scope.spawn(|| {
                // Relaxed: the indexes only have to differ.
                while let Some(job) = parallel.get(next.fetch_add(1, Ordering::Relaxed)) {
                    run_job(job);
                }
            });
            std::thread::sleep(STAGGER);
        }
    });
    alone.into_iter().for_each(run_job);
    Ok(())
}

fn describe(measured: &run::Measured) -> String {
    let mut lines = vec![figures::one_line(&measured.figures)];
    lines
        .push(format!("at most {:.1?} between keep-alive responses", measured.longest_renewal_gap));
    lines.extend(measured.blamed.clone());
    if measured.load_actions > 0 {
        lines.push(format!("{} actions of other clients succeeded", measured.load_actions));
    }
    lines.extend(measured.failures.iter().map(|(error, count)| format!("{count} times {error}")));
    lines.join("\n    ")
}

fn ensure_all_succeeded(jobs: &[Job]) -> Result<()> {
    let failed = jobs.iter().filter(|job| job.figures.get().is_none());
    let failed: Vec<_> =
        failed.map(|job| format!("{} on {}", job.condition.name, job.kind.label)).collect();
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}
