//! Decides whether the archive's timestamps can be trusted at a target time.
//!
//! Indexes order the states, and clocks only date them. Times never decrease within a chain. A wrong clock shows as a step back that
//! a log has recorded, or as a chain that starts before the time of an older state. Nothing tells whether one clock was slow or the other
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
        evidence.map_or(Ok(()), |(from, to)| Err(PlanError::Clock { time, from, to, choices }))
    }

    /// Returns where a timeline's times go back around this time, if they do, and each clock's reading.
    fn compare_clocks(
        &self,
        chains: &[&Chain],
        time: Time,
    ) -> (Option<(Time, Point)>, Vec<Reading>) {
        let all = best(chains.iter().filter_map(|chain| read(chain, time, None)).collect());
        let Some(since) = all.first().map(|last| last.point.time) else { return (None, all) };
        let step = chains.iter().find_map(|chain| self.step_back(chain, since, time));
        let (mut evidence, mut ahead, mut behind) = (step, Vec::new(), Vec::new());
        let later = Vec::from_iter(chains.iter().filter(|chain| chain.end().time >= since));
        for chain in chains {
            let Some(reading) = read(chain, time, Some(Skew::Behind)) else { continue };
            // A chain's clock may have been corrected after its start.
            let dated = since.max(reading.point.time);
            let older = later.iter().find_map(|older| self.contradiction(older, chain, dated));
            evidence = evidence.or(older.map(|older| (older.time, chain.start())));
            let follows_step = step.is_some_and(|(_, at)| {
                at.index <= chain.start().index && at.index < chain.end().index
            });
            if let Some((_, at)) = self.step_back(chain, since, time) {
                let point = if reading.point.index > at.index { reading.point } else { at };
                behind.push(Reading { point, is_covered: false, ..reading });
            } else if older.is_some() || follows_step {
                behind.push(reading);
                continue;
            }
            ahead.extend(read(chain, time, Some(Skew::Ahead)));
        }
        (evidence, if evidence.is_some() { [best(ahead), best(behind)].concat() } else { all })
    }

    /// Returns a recorded step that repeats a part of this span: the time before it, and the point just after it.
    fn step_back(&self, chain: &Chain, since: Time, until: Time) -> Option<(Time, Point)> {
        let (from, to) = chain.steps_back().find(|&(from, to)| {
            to <= until && since <= from && (!from.is_future(self.now) || chain.covers(until))
        })?;
        let last = chain.points().take_while(|point| point.time < from).last()?;
        Some((from, Point { time: to, ..last }))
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

/// Returns a chain's last state up to this time.
fn read(chain: &Chain, time: Time, skew: Option<Skew>) -> Option<Reading> {
    let is_after_step = |point: &Point| {
        skew == Some(Skew::Ahead) && chain.steps_back().any(|(from, _)| from == point.time)
    };
    let last = chain.points().filter(|point| point.time <= time && !is_after_step(point)).last()?;
    let (is_covered, member) = (chain.covers(time), chain.manifest.member_name.clone());
    let point = if is_covered { Point { time, ..last } } else { last };
    Some(Reading { skew, member, chain: chain.id(), timeline: chain.timeline, point, is_covered })
}

/// Returns the readings that cover their time, or else the newest one.
fn best(readings: Vec<Reading>) -> Vec<Reading> {
    if readings.iter().any(|reading| reading.is_covered) {
        return readings.into_iter().filter(|reading| reading.is_covered).collect();
    }
    Vec::from_iter(readings.into_iter().max_by_key(|reading| reading.point))
}
