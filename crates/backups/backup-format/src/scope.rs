//! Decides which logs a task has to list. A year of archiving leaves millions of segments, and most tasks need few chains.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::Log;
use crate::{Catalog, Chain, ChainId, Name, Retention, STEP_BACK_MAX, Target, Time};

/// Number of recent chains whose logs are checked for holes. It covers the default retention and a few restarts.
const RECENT_CHAINS: usize = 8;

/// Most logs that a member writes at once. No earlier log reaches further than these.
const OPEN_LOGS: usize = 2;

/// Most logs that are deleted, and most that are summarised, after one backup. It bounds a member's memory.
const LOGS_PER_PRUNE: usize = 8;

/// The purpose of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Only the full backups.
    Backups,
    /// Every log.
    All,
    /// The extent of every chain: from its summary, if it has one.
    Overview,
    /// The log of this chain.
    Chain(ChainId),
    /// The timeline of this chain.
    Timeline(ChainId),
    /// [`Catalog::plan`] for this target.
    Restore(Target),
    /// The recent chains of the cluster with this id.
    Survey(ids::ClusterId),
    /// [`Catalog::prune`] and [`Catalog::new_summaries`] with this verified backup.
    Prune(Retention, ChainId),
}

impl Catalog {
    /// Returns the chains whose logs are still to be [added](Catalog::add_log). Repeat this until there are none.
    #[must_use]
    pub fn missing_logs(&self, scope: Scope) -> BTreeSet<ChainId> {
        let needed = self.needed_logs(scope);
        let is_unlisted =
            |id: &ChainId| self.listed.get(id).is_some_and(|found| found.log == Log::Unlisted);
        if scope == Scope::Overview {
            return needed.into_iter().filter(is_unlisted).collect();
        }
        // A backup and its continuations are restored and deleted together.
        let backups: BTreeSet<_> = needed.into_iter().map(|id| self.backup_of(id)).collect();
        self.listed
            .keys()
            .copied()
            .filter(|id| is_unlisted(id) && backups.contains(&self.backup_of(*id)))
            .collect()
    }

    /// Returns the chains whose logs a task reads.
    fn needed_logs(&self, scope: Scope) -> Vec<ChainId> {
        let all = self.listed.keys().copied();
        match scope {
            Scope::Backups => Vec::new(),
            Scope::All => all.collect(),
            Scope::Overview => {
                let usable = self.usable_chains();
                all.filter(|id| !self.has_summary(*id) || !usable.contains(id)).collect()
            }
            Scope::Chain(id) => vec![id],
            Scope::Timeline(id) => self.timeline_of(id).into_iter().map(Chain::id).collect(),
            Scope::Restore(target) => self.logs_to_restore(target),
            Scope::Survey(cluster_id) => self.logs_to_survey(cluster_id),
            Scope::Prune(retention, verified) => self.logs_to_prune(&retention, verified),
        }
    }

    /// The logs that reach the target, and the newest ones, which show where the archive ends.
    fn logs_to_restore(&self, target: Target) -> Vec<ChainId> {
        let starts_before_target = |chain: &Chain| target.compare(chain.manifest.first()).is_le();
        let mut nearest = self.newest_of_each_writer(OPEN_LOGS, starts_before_target);
        if let Target::Time(time) = target {
            nearest.extend(self.logs_around(time));
        }
        nearest.extend(self.newest_of_each_writer(OPEN_LOGS, |_| true));

        // Only clocks order the chains that start at one index, so any of them may have the writes after an idle time.
        let start = |chain: &Chain| (chain.timeline, chain.start().index);
        let starts: BTreeSet<_> =
            nearest.into_iter().filter_map(|id| self.chain(id)).map(start).collect();
        let tied = self.chains.iter().filter(|chain| starts.contains(&start(chain)));
        let mut logs: Vec<ChainId> = tied.map(Chain::id).collect();
        logs.extend(self.unusable_logs().into_iter().rev().take(RECENT_CHAINS));
        logs
    }

    /// The logs of a cluster's recent full backups, and those that its members may still write.
    fn logs_to_survey(&self, cluster_id: ids::ClusterId) -> Vec<ChainId> {
        let is_own = |chain: &Chain| chain.manifest.cluster_id == cluster_id;
        let backups = self.chains.iter().filter(|chain| is_own(chain) && chain.is_full_backup());
        let mut logs: Vec<ChainId> = backups.rev().take(RECENT_CHAINS).map(Chain::id).collect();
        logs.extend(self.newest_of_each_writer(OPEN_LOGS, is_own));
        logs.extend(self.unusable_logs().into_iter().rev().take(RECENT_CHAINS));
        logs
    }

    /// The next logs to delete and to summarise, and that of the verified backup.
    fn logs_to_prune(&self, retention: &Retention, verified: ChainId) -> Vec<ChainId> {
        let expired = self.expired(retention, verified).into_iter().map(|(chain, _)| chain.id());
        let mut logs: Vec<ChainId> =
            expired.filter(|id| self.has_log(*id)).take(LOGS_PER_PRUNE).collect();
        logs.extend(self.unsummarised(verified).map(Chain::id));
        logs.extend(self.unusable_logs().into_iter().take(LOGS_PER_PRUNE));
        logs.push(verified);
        logs
    }

    fn usable_chains(&self) -> BTreeSet<ChainId> {
        self.chains.iter().map(Chain::id).collect()
    }

    /// Returns the logs that belong to no usable chain, oldest first.
    fn unusable_logs(&self) -> Vec<ChainId> {
        let usable = self.usable_chains();
        self.listed.keys().copied().filter(|id| !usable.contains(id) && self.has_log(*id)).collect()
    }

    /// Returns the summaries to write for the old, intact logs in the timeline of `verified`.
    #[must_use]
    pub fn new_summaries(&self, verified: ChainId) -> Vec<Name> {
        let is_intact = |chain: &&Chain| self.is_listed(chain.id()) && chain.hole().is_none();
        self.unsummarised(verified)
            .filter(is_intact)
            .map(|chain| Name::Summary(chain.id(), chain.log))
            .collect()
    }

    /// Returns the chains of the timeline that this chain is in, oldest first.
    #[must_use]
    pub fn timeline_of(&self, id: ChainId) -> Vec<&Chain> {
        self.chain(id).map(|chain| self.timeline(chain.timeline)).unwrap_or_default()
    }

    /// Returns true if entries were archived after the full backup of this chain.
    #[must_use]
    pub fn has_log(&self, id: ChainId) -> bool {
        self.listed.get(&id).is_some_and(|found| found.log != Log::Absent || found.is_continued)
    }

    pub(crate) fn is_listed(&self, id: ChainId) -> bool {
        self.listed.get(&id).is_some_and(|found| found.is_complete())
    }

    fn has_summary(&self, id: ChainId) -> bool {
        self.listed.get(&id).is_some_and(|found| !found.summaries.is_empty())
    }

    fn unsummarised(&self, verified: ChainId) -> impl Iterator<Item = &Chain> {
        let logs =
            self.timeline_of(verified).into_iter().rev().filter(|chain| self.has_log(chain.id()));
        logs.skip(RECENT_CHAINS).filter(|chain| !self.has_summary(chain.id())).take(LOGS_PER_PRUNE)
    }

    /// Returns the logs that may reach this time, or step back to it. A log without a summary may reach any later time.
    fn logs_around(&self, time: Time) -> Vec<ChainId> {
        self.newest_of_each_writer(2 * RECENT_CHAINS, |chain| {
            chain.start().time.since(time) <= STEP_BACK_MAX
                && (time <= chain.end().time || !self.has_summary(chain.id()))
        })
    }

    /// Returns each member's last `count` logs in each timeline.
    fn newest_of_each_writer(
        &self,
        count: usize,
        is_wanted: impl Fn(&Chain) -> bool,
    ) -> Vec<ChainId> {
        let mut writers = BTreeMap::<_, Vec<ChainId>>::new();
        for chain in (1..=self.timeline_count()).flat_map(|timeline| self.timeline(timeline)) {
            if is_wanted(chain) && self.has_log(chain.id()) {
                writers
                    .entry((chain.timeline, chain.manifest.member_id))
                    .or_default()
                    .push(chain.id());
            }
        }
        writers.into_values().flat_map(|ids| ids.into_iter().rev().take(count)).collect()
    }
}
