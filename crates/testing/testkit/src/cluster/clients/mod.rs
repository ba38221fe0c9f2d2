//! The table of clients: applications with stock libraries live through an event, on retcd and on etcd at the same time.
//!
//! A *row* is a library with its endpoints and its login (`rows`). A *column* is an event (`events`). Each login has its own
//! clusters: the subject, which runs retcd, and the controls, which run etcd. A long fault and `auth enable` have a second control,
//! whose affected members are killed and started again. All applications of a login share these clusters (`run`).
//! A *cell* is what one application saw (`applications`, `cells`), and it fails if retcd was worse than every control (`judgement`, `table`).
//!
//! ```text
//! start the members -> start the applications -> write the quiet keys -> compact -> EVENT -> last writes -> cells
//!                      (at the faulty member)    |---------------- app/busy changes all the time ----------------|
//! ```
//!
//! Lost watches, lost leases and unexpected responses are exact counts, so chance must not decide them:
//!
//! - All streams begin at the member that gets the fault (`endpoints`), and the same member leads in every cluster.
//! - No event begins before the applications of all clusters have started, because starting takes most of the CPU time.
//! - etcd ends a watch that requires a leader 3 to 5 s after its member was cut off, depending on two timers. A fault of 4 s ends such
//!   a watch in about half of the runs. So this end is shown but not judged, if it comes no sooner than etcd's can.
//! - The libraries choose their next endpoint at random, and in a long fault that can decide about a lease. The driver cannot
//!   control this choice. So it repeats the logins that have a failing cell, and keeps the controls of all attempts. A cell fails if it
//!   fails in every attempt. The table still lists the cells that passed only when they were repeated.

mod applications;
mod cells;
mod endpoints;
mod events;
mod judgement;
mod operator;
mod rows;
mod run;
mod table;

use std::path::PathBuf;

use anyhow::{Context, Result};
use tokio::task::JoinSet;

use self::cells::Cell;
pub use self::events::Event;
use self::judgement::{Measure, judge};
use self::rows::Row;
pub use self::rows::{Endpoints, Library, Login};
use self::run::{Plan, Run, Side};
pub use self::table::Column;
use super::{Kind, Setup};

/// How often a cluster is started at most. A start fails rarely, unless an application is broken.
const START_ATTEMPTS: usize = 3;

/// Clusters that run at the same time. With more, two cores are too slow for the applications to start.
const CLUSTERS_MAX: usize = 6;

/// Settings of a table.
#[derive(Clone, Debug)]
pub struct Config {
    /// The server under test.
    pub subject: Kind,
    /// The server to compare with.
    pub control: Kind,
    /// The original `etcdctl`.
    pub etcdctl: PathBuf,
    /// The folder with an executable for each other library.
    pub applications: PathBuf,
    /// Selects the rows.
    pub libraries: Vec<Library>,
    /// Selects the rows.
    pub endpoints: Vec<Endpoints>,
    /// Selects the rows.
    pub logins: Vec<Login>,
    /// How often a login with a failing cell runs at most.
    pub attempts: usize,
    /// Whether failed calls and delays are judged.
    pub checks_latency: bool,
}

/// The results of a row in a column.
#[derive(Debug)]
struct Comparison {
    row: Row,
    /// retcd's cell, of the last attempt that was judged.
    subject: Cell,
    /// etcd's cells with the same event, one for each attempt.
    controls: Vec<Cell>,
    /// etcd's cells with stopped members, one for each attempt at an event that has such a control.
    stopped_controls: Vec<Cell>,
    /// The measures in which retcd is worse.
    worse: Vec<Measure>,
    /// retcd's cells of earlier attempts, which failed.
    earlier: Vec<(Cell, Vec<Measure>)>,
}

/// Runs an event with all selected rows. The column is empty if no selected row takes part in this event.
pub async fn run_column(setup: &Setup, config: &Config, event: Event) -> Result<Column> {
    let mut logins = config.logins.clone();
    logins.retain(|login| !rows::select(config, event, *login).is_empty());
    let mut comparisons: Vec<Comparison> = Vec::new();
    for attempt in 1..=config.attempts {
        let setup = setup.below(&format!("{event}-attempt-{attempt}"));
        let results = match run_logins(&setup, config, event, &logins).await {
            Ok(results) => results,
            // For example, an election on a busy machine has cost an application its lease before the event.
            Err(error) if attempt < config.attempts => {
                eprintln!("running {event} again: {error:#}");
                continue;
            }
            Err(error) => return Err(error),
        };
        for login in &logins {
            for (index, row) in rows::select(config, event, *login).into_iter().enumerate() {
                let cell = |side| {
                    let is_wanted = |plan: &Plan| plan.login == *login && plan.side == side;
                    let (_, cells) = results.iter().find(|(plan, _)| is_wanted(plan))?;
                    Some(cells[index].clone())
                };
                let subject = cell(Side::Subject).context("the subject has no result")?;
                let position = comparisons.iter().position(|known| known.row == row);
                let comparison = match position {
                    Some(position) if comparisons[position].worse.is_empty() => continue,
                    Some(position) => comparisons[position].repeat(subject),
                    None => comparisons.push_mut(Comparison::new(row, subject)),
                };
                comparison.controls.extend(cell(Side::Control));
                comparison.stopped_controls.extend(cell(Side::StoppedControl));
                comparison.judge(config.checks_latency);
            }
        }
        let failing = || comparisons.iter().filter(|comparison| !comparison.worse.is_empty());
        logins.retain(|login| failing().any(|comparison| comparison.row.login == *login));
    }
    comparisons.sort_by_key(|comparison| comparison.row);
    Ok(Column { event, comparisons })
}

impl Comparison {
    fn new(row: Row, subject: Cell) -> Self {
        Self {
            row,
            subject,
            controls: Vec::new(),
            stopped_controls: Vec::new(),
            worse: Vec::new(),
            earlier: Vec::new(),
        }
    }

    /// Replaces retcd's failing cell by that of a new attempt.
    fn repeat(&mut self, subject: Cell) -> &mut Self {
        let failed = std::mem::replace(&mut self.subject, subject);
        self.earlier.push((failed, std::mem::take(&mut self.worse)));
        self
    }

    fn judge(&mut self, checks_latency: bool) {
        let control = Cell::worst(self.controls.iter().chain(&self.stopped_controls));
        self.worse = judge(&self.subject, &control);
        self.worse.retain(|measure| checks_latency || measure.is_exact());
    }
}

/// Calls [`run_clusters`] with as many logins at a time as [`CLUSTERS_MAX`] allows.
async fn run_logins(
    setup: &Setup,
    config: &Config,
    event: Event,
    logins: &[Login],
) -> Result<Vec<(Plan, Vec<Cell>)>> {
    let clusters_per_login = if event.has_stopped_control() { 3 } else { 2 };
    let mut results = Vec::new();
    for logins in logins.chunks(CLUSTERS_MAX / clusters_per_login) {
        results.extend(run_clusters(setup, config, event, logins).await?);
    }
    Ok(results)
}

/// Runs the subject and the controls of these logins at the same time. Returns each cluster's cells, in the order of its rows.
async fn run_clusters(
    setup: &Setup,
    config: &Config,
    event: Event,
    logins: &[Login],
) -> Result<Vec<(Plan, Vec<Cell>)>> {
    let mut starts = JoinSet::new();
    for &login in logins {
        for side in [Side::Subject, Side::Control, Side::StoppedControl] {
            if side == Side::StoppedControl && !event.has_stopped_control() {
                continue;
            }
            starts.spawn(start(setup.clone(), config.clone(), Plan { event, login, side }));
        }
    }
    let runs: Vec<Run> = starts.join_all().await.into_iter().collect::<Result<_>>()?;

    let mut observations = JoinSet::new();
    for mut run in runs {
        observations.spawn(async move { (run.observe().await, run) });
    }
    // No cluster ends before all are finished: killing processes blocks a thread that carries the peers' traffic.
    let mut results = Vec::new();
    for (cells, run) in observations.join_all().await {
        let plan = run.plan();
        results.push((plan, cells.with_context(|| plan.to_string())?));
        run.end()?;
    }
    Ok(results)
}

/// Starts a cluster with its applications. On a busy machine an election can fail an application's setup, so this tries again.
async fn start(setup: Setup, config: Config, plan: Plan) -> Result<Run> {
    let mut attempt = 1;
    loop {
        let setup = setup.below(&format!("{plan}-start-{attempt}"));
        match Run::start(setup, config.clone(), plan).await {
            Err(error) if attempt < START_ATTEMPTS => eprintln!("starting {plan} again: {error:#}"),
            result => return result.with_context(|| format!("start {plan}")),
        }
        attempt += 1;
    }
}
