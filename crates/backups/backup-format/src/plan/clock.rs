//! Decides whether the archive's timestamps can be trusted at a target time.
//!
//! Indexes order the states, and clocks only date them. Times never decrease within a chain. A wrong clock shows as a step back that
//! ended a chain, or as a chain that starts before the time of an older state. Nothing tells whether one clock was slow or the other
//! fast, so the operator chooses.

use std::time::Duration;

use super::error::{PlanError, Reading, Skew};
use crate::{Catalog, Chain, ChainId, Point, TIME_ERROR_MAX, Time};

/// Longest time that two equal backups cover. Beyond it, a wrong clock is more likely than an idle cluster without backups.
const UNCHANGED_MAX: Duration = Duration::from_secs(32 * 24 * 3600);

impl Catalog {
    /// Returns true if a later backup proves that no key has changed from this chain's end until this time.
    pub(super) fn is_unchanged_until(&self, chain: &Chain, time: Time) -> bool {
        let end = chain.end();
        let chains = || self.chains.iter().filter(|other| other.timeline == chain.timeline);
        let is_late_enough = |next: &&Chain| {
            next.start().time >= time
                && next.start().time.since(time) + TIME_ERROR_MAX >= next.delay(next.start())
        };
        chains().find(is_late_enough).map(Chain::start).is_some_and(|next| {
            let is_change = |point: Point| point.revision > end.revision && point.time < next.time;
            next.revision == end.revision
                && next.time.since(end.time) <= UNCHANGED_MAX
                && !next.time.is_future(self.now)
                && !chains().flat_map(Chain::points).any(is_change)
        })
    }

    /// Refuses a time if the clocks of these chains disagree about it, or about the last state before it.
    pub(super) fn check_clocks(
        &self,
        chains: &[&Chain],
        time: Time,
        only: Option<ChainId>,
    ) -> Result<(), PlanError> {
        let timeline = match only.and_then(|id| self.chain(id)) {
            Some(named) if named.covers(time) => return Ok(()),
            Some(named) => Some(named.timeline),
            None => self.timeline_at(time),
        };
        let (mut evidence, mut choices) = (None, Vec::new());
        for timeline in timeline.map_or(1..=self.timeline_count(), |known| known..=known) {
            let mut chains = chains.to_vec();
            chains.retain(|chain| chain.timeline == timeline);
            let (found, readings) = self.compare_clocks(&chains, time);
            evidence = found.or(evidence);
            choices.extend(readings);
        }
        evidence
            .map_or(Ok(()), |[older, newer]| Err(PlanError::Clock { time, older, newer, choices }))
    }

    /// Returns two points of a timeline whose times are out of order around this time, if there are any, and each clock's reading.
    fn compare_clocks(&self, chains: &[&Chain], time: Time) -> (Option<[Point; 2]>, Vec<Reading>) {
        let Some(last) = readings(chains, time, None).pop() else { return (None, Vec::new()) };
        let since = if last.is_covered { time } else { last.point.time };
        let step = chains.iter().find_map(|chain| {
            let [from, to] = chain.step_back()?;
            let is_plausible = !from.time.is_future(self.now) || chain.covers(time);
            (to.time <= time && since <= from.time && is_plausible).then_some((chain, [from, to]))
        });
        let (mut ahead, mut behind) = (Vec::new(), Vec::new());
        let mut evidence = step.map(|(_, points)| points);
        let later = Vec::from_iter(chains.iter().filter(|chain| chain.end().time >= since));
        for chain in chains.iter().copied().filter(|chain| chain.start().time <= time) {
            let older = later.iter().find_map(|older| self.contradiction(older, chain, since));
            evidence = evidence.or(older.map(|older| [older, chain.start()]));
            let follows_step = step
                .zip(chain.manifest.base)
                .is_some_and(|((ended, _), base)| self.depends_on(base.chain, ended.id()));
            if follows_step || older.is_some() { &mut behind } else { &mut ahead }.push(chain);
        }
        let skew = Some(Skew::Behind);
        let mut behind = readings(&behind, time, skew);
        if let Some((ended, [_, point])) = step.filter(|_| behind.is_empty()) {
            let (chain, timeline) = (ended.id(), ended.timeline);
            behind.push(Reading { skew, chain, timeline, point, is_covered: false });
        }
        (evidence, [readings(&ahead, time, evidence.and(Some(Skew::Ahead))), behind].concat())
    }

    /// Returns a point of `older` that came before `chain`, but is dated after its start and after `since`.
    fn contradiction(&self, older: &Chain, chain: &Chain, since: Time) -> Option<Point> {
        let start = chain.start();
        if older.start().index > start.index {
            return None;
        }
        // A lagging member dates entries late, but catches up before it starts a chain.
        let is_timed = |point: &Point| {
            older.manifest.member_id == chain.manifest.member_id || older.covers(point.time)
        };
        let writes = older.segments.iter().map(|segment| segment.end);
        let writes = writes.filter(|end| end.index <= start.index).filter(is_timed);
        // An idle log overlaps the next chain during that chain's upload, but not beyond its first write.
        let idle = [older.start(), older.end()]
            .into_iter()
            .filter(is_timed)
            .chain(self.listed[&older.id()].idle.iter().copied());
        let first_write = chain.segments.first().map(|segment| segment.end.time);
        let idle = idle.filter(|point| match first_write {
            Some(first) if point.index == start.index && *point != older.start() => {
                point.time > first
            }
            _ => point.index < start.index,
        });
        let is_later = |point: &Point| {
            point.time >= since
                && point.time.since(start.time) > TIME_ERROR_MAX + older.delay(*point)
                && !point.time.is_future(self.now)
        };
        writes.chain(idle).filter(is_later).max()
    }
}

/// Returns each chain that covers the time, or else the last point before it.
fn readings(chains: &[&Chain], time: Time, skew: Option<Skew>) -> Vec<Reading> {
    let read = |chain: &&Chain| {
        let point = chain.points().filter(|point| point.time <= time).last()?;
        Some(Reading {
            skew,
            chain: chain.id(),
            timeline: chain.timeline,
            point,
            is_covered: chain.covers(time),
        })
    };
    let (mut found, earlier): (Vec<_>, Vec<_>) =
        chains.iter().filter_map(read).partition(|reading| reading.is_covered);
    if found.is_empty() {
        found.extend(earlier.into_iter().max_by_key(|reading| reading.point));
    }
    found
}
