//! `revert`: writes back the values that keys had at an earlier revision, with ordinary requests that every etcd serves.
//!
//! The command has two phases:
//!
//! 1. **Compare** (`compare`). It reads the old keys (from history or a `backup`) and the current keys page by page, merges them,
//!    and lets `plan` decide on each key. An absent key stays absent if it is among the later `deletions`. The steps go to a
//!    `spool`. Nothing is written yet, so a compaction or a wrong backup cannot leave the keys half reverted.
//! 2. **Write** ([`bulk`](super::bulk)). It sends the steps in transactions, each key guarded by the `mod_revision` that was compared.
//!    This phase needs no history. The transactions are not atomic together.
//!
//! `plan` and the texts of `report` are pure. Memory holds a page of each side, a transaction, the start of the spool,
//! and the keys that were deleted after the mistake.
//!
//! | Failure | Result |
//! | --- | --- |
//! | a key changes meanwhile, or its lease is gone | the key is skipped and listed |
//! | a transaction exceeds a limit of the server | it is split |
//! | no leader, a lost connection, a timeout | the request is repeated for a minute; the guards make that safe |
//! | any other error, or a signal | the summary says how far the command got, and how to continue |
//!
//! A guard cannot see a key that was created and deleted again after the comparison: such a key is restored.

mod backup;
mod compare;
mod deletions;
mod plan;
mod report;
mod settings;

use self::backup::Backup;
use self::plan::Rules;
use self::report::{Report, Summary};
use self::settings::Settings;
use super::bulk::cluster::Cluster;
use super::bulk::write;
use super::{Outcome, concurrency, is_json, run};
use crate::Failure;
use crate::command_line::Invocation;
use crate::globals::Globals;

pub(crate) fn revert(invocation: &Invocation<'_>) -> Outcome {
    let mut settings = Settings::read(invocation)?;
    run(invocation, async |globals| execute(invocation, &mut settings, &globals).await)
}

async fn execute(
    invocation: &Invocation<'_>,
    settings: &mut Settings,
    globals: &Globals,
) -> Outcome {
    let is_json = is_json(globals, "revert")?;
    (settings.endpoints, settings.connection) =
        (globals.endpoints.clone(), globals.connection.clone());
    let client = globals.quiet_client().await?.require_leader();
    let (mut cluster, start, _) =
        Cluster::open(client, settings.selection.ranges().remove(0)).await?;
    let backup = match &settings.backup.clone() {
        Some(source) => {
            Some(Backup::open(source, &invocation.flags, settings, &cluster, start).await?)
        }
        None => None,
    };
    let rules = Rules::new(settings, start).map_err(Failure::error)?;
    let compared = compare::compare(&cluster, globals, backup, settings, &rules, start).await?;

    let summary = Summary::new(settings, rules.since, compared.revision, compared.unchanged);
    let mut report = Report::new(summary, is_json, settings.is_verbose);
    // Until here a signal may end the process at once, because nothing is written.
    cluster.stop_on(concurrency::interruptions()?);
    report.begin(compared.writes);
    let outcome = write::write(&cluster, compared.steps, settings.is_dry_run, &mut report).await;
    report.finish(outcome.err())
}
