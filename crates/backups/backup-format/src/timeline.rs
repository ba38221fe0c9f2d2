//! Groups chains into timelines, and decides whether one timeline has replaced another.
//!
//! A timeline is a set of chains with one history. The cluster id is not enough to tell: a cluster that was restored, or started
//! empty by accident, often has its old id. So each manifest records [`HistoryIds`](crate::HistoryIds) and a
//! [`Lineage`]. Clocks separate only the chains of earlier releases, which recorded less.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{Catalog, Chain, ChainId, Lineage, Manifest, Parent, Point, Predecessor, Time};

/// How much older than its time a backup's state usually is, at most.
const BACKUP_LAG_MAX: Duration = Duration::from_secs(2);

/// The same for points of two members, whose clocks differ.
const MEMBER_SKEW_MAX: Duration = Duration::from_secs(10);

/// Half of a restore's default revision bump, which is the only trace of a restore by an earlier release.
const RESTORE_JUMP_MIN: i64 = 500_000_000;

/// Most predecessors that a restore records. It bounds the size of a manifest.
const PREDECESSORS_MAX: usize = 32;

/// Time after a full backup in which the end of the previous log may still arrive. It covers a takeover and a few retries.
pub const LOG_UPLOAD_GRACE: Duration = Duration::from_secs(60);

/// A part of a timeline that no chain covers. Both ends can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    /// Number of the timeline.
    pub timeline: usize,
    /// The last restorable point before the gap.
    pub after: Point,
    /// The first restorable point after the gap.
    pub before: Point,
}

impl Catalog {
    /// Returns the number of timelines.
    #[must_use]
    pub fn timeline_count(&self) -> usize {
        self.chains.iter().map(|chain| chain.timeline).max().unwrap_or(0)
    }

    /// Returns the chains of a timeline, oldest first. They are ordered by index, so a wrong clock does not matter.
    #[must_use]
    pub fn timeline(&self, timeline: usize) -> Vec<&Chain> {
        let mut chains: Vec<_> =
            self.chains.iter().filter(|chain| chain.timeline == timeline).collect();
        chains.sort_by_key(|chain| (chain.start().index, !chain.start().time.is_future(self.now)));
        chains
    }

    /// Returns the parts of each timeline in which the revision changed and that no chain covers.
    #[must_use]
    pub fn gaps(&self) -> Vec<Gap> {
        let mut gaps = Vec::new();
        for timeline in 1..=self.timeline_count() {
            let mut covered: Option<Point> = None;
            let mut chains = self.timeline(timeline);
            chains.sort_by_key(|chain| chain.manifest.first().index);
            for chain in chains {
                let before = chain.manifest.first();
                let after = covered.filter(|after| after.revision < before.revision);
                gaps.extend(after.map(|after| Gap { timeline, after, before }));
                covered = covered.max(Some(chain.end()));
            }
        }
        gaps
    }

    /// Returns true if a log should have covered this gap: the log was on, and nobody has deleted that part.
    #[must_use]
    pub fn is_unintended(&self, gap: &Gap) -> bool {
        let chains = self.timeline(gap.timeline);
        let writers = || chains.iter().filter_map(|chain| Some((chain, chain.manifest.writer?)));
        writers().any(|(chain, writer)| writer.archives_log && chain.end().index == gap.after.index)
            && writers().any(|(chain, writer)| {
                chain.start() == gap.before
                    && writer.log_end.is_some_and(|end| end <= gap.after.index)
            })
    }

    /// Returns true if the log for this gap may be on its way: a full backup can arrive before the last segments that precede it.
    #[must_use]
    pub fn is_pending(&self, gap: &Gap) -> bool {
        let time = gap.before.time;
        // The log has arrived already, in a chain that was deleted.
        let deleted =
            self.listed.values().filter(|log| !log.has_manifest && log.snapshots.is_empty());
        let is_lost = deleted.flat_map(|log| log.segments.keys()).any(|segment| {
            segment.end.index > gap.after.index && segment.first_index <= gap.before.index
        });
        self.now.since(time) < LOG_UPLOAD_GRACE
            && !time.is_future(self.now)
            && !is_lost
            && self.is_unintended(gap)
    }

    /// Returns the backup from which a timeline was restored.
    #[must_use]
    pub fn parent(&self, timeline: usize) -> Option<&Parent> {
        self.lineages(timeline).find_map(|lineage| lineage.parent.as_ref())
    }

    /// Returns the timeline that has replaced all others.
    #[must_use]
    pub fn current_timeline(&self) -> Option<usize> {
        self.successor(&Vec::from_iter(1..=self.timeline_count()))
    }

    /// Returns the timeline that was current at this time.
    pub(crate) fn timeline_at(&self, time: Time) -> Option<usize> {
        // An unrelated cluster may have existed before its first backup.
        let mut begun = self.family(1);
        let are_related = begun.len() == self.timeline_count();
        begun.retain(|timeline| are_related && self.began(*timeline) <= time);
        self.successor(&Vec::from_iter(begun))
    }

    /// Returns the one of these timelines that a restore created from the others, after they had ended.
    ///
    /// For example, timeline 2 was restored from 1, and began at 10:00. It is the successor if 1 ended at 09:50. If 1 went on until 10:05,
    /// then 2 may be a rehearsal, and there is no successor.
    fn successor(&self, timelines: &[usize]) -> Option<usize> {
        let new = timelines.iter().copied().max_by_key(|timeline| self.began(*timeline))?;
        let family = self.family(new);
        let is_restored = family.iter().any(|old| self.follows(new, *old));
        // A clock that was ahead must not put an abandoned attempt after the timeline in use.
        let is_dated = !self.began(new).is_future(self.now);
        for &old in timelines {
            if old == new {
                continue;
            }
            let is_predecessor = family.contains(&old) && !self.follows(old, new);
            let had_ended = is_dated && self.ended(old) < self.began(new);
            if !(is_restored && is_predecessor && had_ended) {
                return None;
            }
        }
        Some(new)
    }

    /// Returns the timelines that restores connect with this one, including itself.
    #[must_use]
    pub fn family(&self, timeline: usize) -> BTreeSet<usize> {
        let (mut family, mut unvisited) = (BTreeSet::from([timeline]), vec![timeline]);
        while let Some(known) = unvisited.pop() {
            let is_related =
                |other: &usize| self.follows(known, *other) || self.follows(*other, known);
            let related = (1..=self.timeline_count()).filter(is_related);
            unvisited.extend(related.filter(|other| family.insert(*other)));
        }
        family
    }

    fn began(&self, timeline: usize) -> Time {
        let starts = self.timeline(timeline).into_iter().map(|chain| chain.start().time);
        starts
            .chain(self.lineages(timeline).filter_map(|lineage| lineage.began))
            .min()
            .unwrap_or_default()
    }

    /// Returns the last time at which a timeline is known to have been in use.
    fn ended(&self, timeline: usize) -> Time {
        let points = self
            .timeline(timeline)
            .into_iter()
            .flat_map(|chain| chain.points().chain([chain.furthest]));
        let times = points.map(|point| point.time);
        times.max_by_key(|time| (!time.is_future(self.now), *time)).unwrap_or_default()
    }

    fn lineages(&self, timeline: usize) -> impl Iterator<Item = &Lineage> {
        let origins =
            self.timeline(timeline).into_iter().filter_map(|chain| chain.manifest.origin.as_ref());
        origins.map(|origin| &origin.lineage)
    }

    /// Returns the timelines that a restore from this chain follows, newest first.
    pub(crate) fn predecessors_of_restore(&self, source: ChainId) -> Vec<Predecessor> {
        let family =
            self.chain(source).map(|chain| self.family(chain.timeline)).unwrap_or_default();
        let newest = family.into_iter().rev().filter_map(|timeline| self.timeline(timeline).pop());
        let describe = |Chain { manifest, .. }: &Chain| Predecessor {
            history_ids: manifest.history_ids.clone(),
            branch: manifest.branch(),
        };
        newest.map(describe).take(PREDECESSORS_MAX).collect()
    }

    /// Returns true if `new` was restored from `old`, or from a related timeline while `old` existed.
    pub(crate) fn follows(&self, new: usize, old: usize) -> bool {
        let predecessors = self
            .lineages(new)
            .flat_map(|lineage| &lineage.parent)
            .find(|parent| !parent.predecessors.is_empty());
        let is_recorded = |parent: &Parent| {
            self.timeline(old).iter().any(|Chain { manifest, .. }| {
                parent.predecessors.iter().any(|known| {
                    known.branch == manifest.branch()
                        && known.history_ids.overlaps(&manifest.history_ids)
                })
            })
        };
        self.is_child(new, old) || (new != old && predecessors.is_some_and(is_recorded))
    }

    fn is_child(&self, new: usize, old: usize) -> bool {
        let mut old = self.timeline(old).into_iter();
        match (self.parent(new), self.timeline(new).first()) {
            (Some(parent), _) => old.any(|chain| {
                chain.id() == parent.chain
                    || chain.manifest.history_ids.overlaps(&parent.history_ids)
            }),
            (None, Some(first)) if first.manifest.origin.is_none() => old.all(|chain| {
                first.start().revision.saturating_sub(chain.furthest.revision) >= RESTORE_JUMP_MIN
            }),
            (None, _) => false,
        }
    }

    /// Puts each chain into the most recently used timeline that it can continue, or into a new timeline.
    pub(crate) fn assign_timelines(&mut self) {
        let histories = histories(&self.chains);
        // Timelines with the positions of their chains; the most recently used one is last.
        let mut timelines: Vec<(usize, Vec<usize>)> = Vec::new();
        for at in 0..self.chains.len() {
            let continues = |&earlier: &usize| {
                histories[earlier].zip(histories[at]).is_none_or(|(old, new)| old == new)
                    && agree(&self.chains[earlier], &self.chains[at].manifest)
            };
            let continued =
                timelines.iter().rposition(|(_, earlier)| earlier.iter().rev().all(continues));
            let (number, mut members) = match continued {
                Some(position) => timelines.remove(position),
                None => (timelines.len() + 1, Vec::new()),
            };
            self.chains[at].timeline = number;
            members.push(at);
            timelines.push((number, members));
        }
    }
}

/// Returns a label for each chain that has history ids. Labels are equal if shared ids connect the chains, even through others.
fn histories(chains: &[Chain]) -> Vec<Option<usize>> {
    let mut labels = BTreeMap::new();
    for (label, chain) in chains.iter().enumerate() {
        let ids = chain.manifest.history_ids.iter();
        let joined: Vec<usize> = ids.filter_map(|id| labels.insert(id, label)).collect();
        labels.values_mut().filter(|old| joined.contains(old)).for_each(|old| *old = label);
    }
    chains
        .iter()
        .map(|chain| labels.get(&chain.manifest.history_ids.iter().next()?).copied())
        .collect()
}

/// Returns true if a backup with a later time than this chain's can belong to the same history.
///
/// Cluster id and branch must be equal, and indexes and revisions must be in the same order. For example, index 50 with revision 30 cannot
/// follow index 40 with revision 35. If the manifests do not record their history, the cluster must also not have gone back over time.
fn agree(chain: &Chain, backup: &Manifest) -> bool {
    let earlier = &chain.manifest;
    if backup.cluster_id != earlier.cluster_id || backup.branch() != earlier.branch() {
        return false;
    }
    let is_recorded = (earlier.origin.is_some() || backup.origin.is_some())
        && !earlier.history_ids.is_empty()
        && !backup.history_ids.is_empty();
    let tolerance =
        if backup.member_id == earlier.member_id { BACKUP_LAG_MAX } else { MEMBER_SKEW_MAX };

    // The segments are in order, so the nearest ones decide.
    let new = backup.point;
    let next = chain.segments.partition_point(|segment| segment.end.index <= new.index);
    let nearest =
        chain.segments[next.saturating_sub(1)..].iter().take(2).map(|segment| segment.end);
    for old in nearest.chain([chain.start(), chain.end()]) {
        let is_out_of_order = (old.index <= new.index && old.revision > new.revision)
            || (old.index >= new.index && old.revision < new.revision);
        let has_lost_entries = old.index > new.index && new.time.since(old.time) > tolerance;
        let has_lost_keys = old.revision > 1 && backup.empty_at.is_some_and(|time| old.time < time);
        if is_out_of_order || (!is_recorded && (has_lost_entries || has_lost_keys)) {
            return false;
        }
    }
    true
}
