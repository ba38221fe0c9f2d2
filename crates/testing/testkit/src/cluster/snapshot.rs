//! A member that is too far behind catches up by a snapshot, and then has the same data as the others.
//!
//! There are three ways to fall behind: the member is paused (its watches stay open and must continue without a gap),
//! it is stopped, or it is killed while the others also compact the revisions that it lacks. Each way has its own
//! cluster, because after sending a snapshot etcd does not compact its raft log for half a minute, so that the receiver
//! can catch up.

use anyhow::{Context, Result, ensure};

use super::check::Summary;
use super::kind::Kind;
use super::members::HEALTHY_TIMEOUT;
use super::setup::Setup;
use super::trial::Trial;

/// The member that falls behind.
const LAGGARD: usize = 2;

/// Small numbers, so that the raft log is compacted soon.
const FLAGS: &[&str] = &["--snapshot-count=100", "--experimental-snapshot-catchup-entries=20"];

/// Operations while the member is away. About half of them are log entries, many times the count above.
const OPERATIONS_AWAY: usize = 1_500;

/// Revisions that the compaction keeps: fewer than were written while the member was away.
const HISTORY: i64 = 150;

/// Message that the receiver logs for each snapshot that it has applied.
const RECEIVED: &str = "applied snapshot";

/// Results of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Snapshots received.
    pub snapshots: usize,
    /// Counts of what was checked, for each way.
    pub checked: Vec<Summary>,
}

/// How the member falls behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// By SIGSTOP.
    Paused,
    /// By SIGTERM.
    Stopped,
    /// By SIGKILL, and the others compact meanwhile.
    Compacted,
}

impl Way {
    /// All ways.
    pub const ALL: &[Self] = &[Self::Paused, Self::Stopped, Self::Compacted];

    /// Parses a name, in upper or lower case.
    pub fn parse(text: &str) -> Result<Self> {
        let found = Self::ALL.iter().find(|way| format!("{way:?}").eq_ignore_ascii_case(text));
        found.copied().with_context(|| format!("no way {text:?}; there are {:?}", Self::ALL))
    }
}

/// Runs the ways one after the other. Two members run the program of the `sender`, which leads; one member runs that of
/// the `receiver`.
pub async fn run(setup: &Setup, sender: &Kind, receiver: &Kind, ways: &[Way]) -> Result<Report> {
    let mut report = Report { snapshots: 0, checked: Vec::new() };
    for &way in ways {
        let (snapshots, checked) =
            fall_behind(setup, sender, receiver, way).await.with_context(|| {
                format!("after the member was {}", format!("{way:?}").to_lowercase())
            })?;
        report.snapshots += snapshots;
        report.checked.push(checked);
    }
    Ok(report)
}

async fn fall_behind(
    setup: &Setup,
    sender: &Kind,
    receiver: &Kind,
    way: Way,
) -> Result<(usize, Summary)> {
    let mut setup = setup.below(&format!("{way:?}"));
    setup.flags.splice(0..0, FLAGS.iter().map(|flag| (*flag).to_owned()));
    let mut trial = setup.trial(vec![sender.clone(), sender.clone(), receiver.clone()]).await?;
    trial.cluster.move_leader(0).await?;
    trial.begin();
    trial.wait_operations(300).await?;
    let before = received(&trial)?;
    match way {
        Way::Paused => {
            trial.cluster.pause_node(LAGGARD)?;
            trial.wait_operations(OPERATIONS_AWAY).await?;
            trial.cluster.resume_node(LAGGARD)?;
        }
        Way::Stopped => {
            trial.cluster.stop_node(LAGGARD).await?;
            trial.wait_operations(OPERATIONS_AWAY).await?;
            trial.cluster.start_node(LAGGARD)?;
        }
        Way::Compacted => {
            trial.cluster.kill_node(LAGGARD)?;
            trial.wait_operations(OPERATIONS_AWAY).await?;
            trial.finish().await.context("with one member away")?;
            trial.compact(HISTORY).await?;
            trial.begin();
            trial.cluster.start_node(LAGGARD)?;
        }
    }
    trial.cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    trial.wait_operations(200).await?;
    trial.finish().await?;
    let snapshots = received(&trial)?.saturating_sub(before);
    ensure!(snapshots > 0, "the member took over no snapshot");
    let checked = trial.summary();
    trial.cluster.stop().await?;
    Ok((snapshots, checked))
}

fn received(trial: &Trial) -> Result<usize> {
    trial.cluster.logged(LAGGARD, RECEIVED)
}
