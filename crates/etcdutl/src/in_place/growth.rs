//! Watches whether the old cluster still writes to its backups. It then runs, although this machine cannot reach it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use automation::recovery::Refusal;
use backup_format::{Catalog, Chain, ChainId, OwnHistory, Point, Scope, Target};
use cmdline::{Failure, Flags};

use super::member::Stopped;
use super::peers::Others;
use super::{report, steps};
use crate::Outcome;
use crate::archived::{Access, Archive, SHORT_RETRY_TIMEOUT};

/// Added for the upload itself.
const UPLOAD_MARGIN: Duration = Duration::from_secs(3);
const WAIT_MAX: Duration = Duration::from_secs(35);
const POLL: Duration = Duration::from_secs(1);

/// The known facts about the cluster that the command replaces. A store may also get the uploads of a clone, or of an unrelated cluster.
#[derive(Default)]
pub(super) struct OldCluster {
    /// The record in the member's data. It is empty without data.
    pub(super) history: OwnHistory,
    /// The chain that is restored.
    pub(super) source: Option<ChainId>,
    /// The members in the settings and in the data.
    pub(super) names: Vec<String>,
}

impl OldCluster {
    /// Returns its chain that was written to last.
    ///
    /// Its chains are those of the member's data. If the restored chain is not among them, the timelines that restores connect with that
    /// chain count too. Only if neither the data nor the restored chain is in the store do the names of the writers decide.
    fn last_written<'c>(&self, catalog: &'c Catalog) -> Option<&'c Chain> {
        let mut chains = self.history.chains(catalog);
        let timelines = match self.source.and_then(|id| catalog.chain(id)) {
            Some(source) if !chains.contains(&source) => catalog.family(source.timeline),
            None if chains.is_empty() => {
                let is_named = |chain: &&Chain| self.names.contains(&chain.manifest.member_name);
                catalog.chains.iter().filter(is_named).map(|chain| chain.timeline).collect()
            }
            Some(_) | None => BTreeSet::new(),
        };
        chains.extend(catalog.chains.iter().filter(|chain| timelines.contains(&chain.timeline)));
        chains.into_iter().max_by_key(|chain| (chain.end().time, chain.end().index))
    }
}

/// The end of the old cluster's backups when the command began.
pub(super) struct Watch<'a> {
    access: &'a Access,
    cluster: OldCluster,
    end: Option<Point>,
    /// The time by which a cluster that has writes uploads again.
    due: Instant,
}

impl<'a> Watch<'a> {
    /// A cluster uploads one `--backup-log-interval` after a write. If its last write is older than three, it is idle or down, so a recovery
    /// after a real loss rarely waits. Nor does a planned restore wait that long, in which the other machines are up.
    pub(super) fn begin(
        member: &Stopped,
        access: &'a Access,
        cluster: OldCluster,
        others: Others,
        flags: &Flags,
    ) -> Result<Self, Failure> {
        let catalog = list(access, flags)?;
        let end = cluster.last_written(&catalog).map(Chain::end);
        let interval = member.config().backup.as_ref().and_then(|backup| backup.log_interval);
        let intervals = others.silent_intervals();
        let wait = interval.zip(end).map(|(interval, end)| {
            let pause_max = interval.saturating_mul(intervals).saturating_add(UPLOAD_MARGIN);
            pause_max.saturating_sub(catalog.now.since(end.time))
        });
        let due = Instant::now() + wait.unwrap_or_default().min(WAIT_MAX);
        Ok(Self { access, cluster, end, due })
    }

    /// Refuses if the next upload comes.
    pub(super) fn wait(&self, member: &Stopped, flags: &Flags) -> Outcome {
        if Instant::now() < self.due {
            report("Waiting", "to see whether the old cluster still writes to its backups")?;
        }
        while Instant::now() < self.due {
            std::thread::sleep(POLL);
            self.check(member, flags)?;
        }
        Ok(())
    }

    /// Refuses if there has been an upload.
    pub(super) fn check(&self, member: &Stopped, flags: &Flags) -> Outcome {
        let catalog = list(self.access, flags)?;
        let mark = |point: Point| (point.time, point.index);
        match self.cluster.last_written(&catalog) {
            Some(chain) if Some(mark(chain.end())) > self.end.map(mark) => {
                let writer = chain.manifest.member_name.clone();
                Err(steps::refused(&member.installed, &Refusal::BackupsGrow { writer }))
            }
            Some(_) | None => Ok(()),
        }
    }
}

fn list(access: &Access, flags: &Flags) -> Result<Catalog, Failure> {
    let mut archive = Archive::open_with(access, flags, SHORT_RETRY_TIMEOUT)?;
    archive.list_logs(Scope::Restore(Target::Latest))?;
    Ok(archive.catalog)
}
