//! The first phase: merges the old and the current keys, and spools a step for each key that differs.

use bytes::Bytes;
use gotext::strconv;

use super::backup::{Backup, other_cluster};
use super::deletions::Deletions;
use super::plan::{Diverged, Pair, Rules};
use super::report::Progress;
use super::settings::Settings;
use crate::Failure;
use crate::commands::bulk::cluster::Cluster;
use crate::commands::bulk::pages::{PageError, Pages, Source};
use crate::commands::bulk::spool::{Spool, Steps};
use crate::commands::bulk::step::Verdict;
use crate::globals::Globals;

pub(super) struct Compared {
    pub(super) steps: Steps,
    /// Number of steps that write.
    pub(super) writes: u64,
    /// Number of keys that are equal on both sides. They have no step.
    pub(super) unchanged: u64,
    /// The revision at which the current keys were read. Reverting to it undoes the command.
    pub(super) revision: i64,
}

/// `start` is the cluster's revision at the start of the command.
pub(super) async fn compare(
    cluster: &Cluster,
    globals: &Globals,
    backup: Option<Backup>,
    settings: &Settings,
    rules: &Rules,
    start: i64,
) -> Result<Compared, Failure> {
    let old_source =
        backup.as_ref().map_or(Source::Cluster(cluster), |backup| Source::Backup(&backup.read));
    let selection = &settings.selection;
    let mut old = Pages::new(old_source, selection, settings.target);
    let mut now = Pages::new(Source::Cluster(cluster), selection, start);
    let mut deletions = Deletions::new(cluster, globals, selection, rules.since);
    let mut spool = Spool::new();
    let mut progress = Progress::new();
    let (mut keys, mut writes, mut unchanged) = (0_u64, 0, 0);
    loop {
        let next_old = old.peek().await.map_err(|error| failure(error, settings.target))?;
        let next_now = peek_current(&mut now).await?;
        let Some(key) = next_old.into_iter().chain(next_now).min() else { break };
        let pair = match (old.take(&key), now.take(&key)) {
            (Some(old), Some(now)) => Pair::Both { old, now },
            (Some(old), None) => Pair::Old(old),
            (None, Some(now)) => Pair::New(now),
            (None, None) => unreachable!("the key is the next one of either side"),
        };
        let is_deleted_later =
            matches!(pair, Pair::Old(_)) && deletions.contains(&key, now.revision()).await?;
        let step = rules.decide(pair, is_deleted_later).map_err(|Diverged(key)| {
            let (key, target) = (strconv::quote(&key), settings.target);
            other_cluster(&format!("the two disagree on key {key} at revision {target}"))
        })?;
        if step.verdict == Verdict::Unchanged {
            unchanged += 1;
        } else {
            writes += u64::from(step.verdict.is_write());
            spool.push(step)?;
        }
        keys += 1;
        progress.show(|| format!("Compared {keys} keys"));
    }
    Ok(Compared { steps: spool.finish()?, writes, unchanged, revision: now.revision() })
}

/// After a compaction, continues at the newest revision. The rules recognise the keys that were written in between.
async fn peek_current(now: &mut Pages<'_>) -> Result<Option<Bytes>, Failure> {
    let revision = now.revision();
    let next = match now.peek().await {
        Err(PageError::Compacted) => {
            now.move_to_newest();
            now.peek().await
        }
        next => next,
    };
    next.map_err(|error| failure(error, revision))
}

fn failure(error: PageError, revision: i64) -> Failure {
    match error {
        PageError::Compacted => Failure::error(format!(
            "revision {revision} has been compacted; nothing was changed. Read it from a backup: add --from-backup with a \
             snapshot file or a backup URL"
        )),
        PageError::Other(failure) => failure,
    }
}
