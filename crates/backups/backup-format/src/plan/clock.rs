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

/// A time in the first chain, and a point in the second that came after it but is dated before it.
type Evidence<'a> = ([&'a Chain; 2], (Time, Point));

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
        evidence.map_or(Ok(()), |(chains, (from, to))| {
            let [ahead, behind] = chains.map(|chain| chain.manifest.member_name.clone());
            Err(PlanError::Clock { time, ahead, from, behind, to, choices })
        })
    }

    /// Returns where a timeline's times go back around this time, if they do, and each clock's reading.
    fn compare_clocks<'a>(
        &self,
        chains: &[&'a Chain],
        time: Time,
    ) -> (Option<Evidence<'a>>, Vec<Reading>) {
        let all = best(chains.iter().filter_map(|chain| read(chain, time, None)).collect());
        let Some(since) = all.first().map(|last| last.point.time) else { return (None, all) };
        let step = chains
            .iter()
            .find_map(|chain| Some(([*chain; 2], self.step_back(chain, since, time)?)));
        let (mut evidence, mut ahead, mut behind) = (step, Vec::new(), Vec::new());
        let later = Vec::from_iter(chains.iter().filter(|chain| chain.end().time >= since));
        for chain in chains {
            if let Some((_, at)) = self.step_back(chain, since, time) {
                let point = chain
                    .points()
                    .filter(|point| point.time <= time && point.index > at.index)
                    .last()
                    .unwrap_or(at);
                behind.push(reading(chain, point, Some(Skew::Behind)));
            } else if let Some(last) = read(chain, time, Some(Skew::Behind)) {
                let older = later.iter().find_map(|older| {
                    Some(([**older, *chain], self.contradiction(older, chain, &last, since)?))
                });
                evidence = evidence.or(older);
                let follows_step = step.is_some_and(|(_, (_, at))| {
                    at.index <= chain.start().index && at.index < chain.end().index
                });
                if older.is_some() || follows_step {
                    behind.push(last);
                    continue;
                }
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

    /// Returns a time of `older`, from `since` on, and a point of `chain` that came after it but is dated before it.
    fn contradiction(
        &self,
        older: &Chain,
        chain: &Chain,
        last: &Reading,
        since: Time,
    ) -> Option<(Time, Point)> {
        // A chain's clock may have been corrected after its start.
        let (start, since) = (chain.start(), since.max(last.point.time));
        let is_later = |point: Point, newer: Point| {
            point.time >= since
                && point.time.since(newer.time) > TIME_ERROR_MAX + older.delay(point)
                && !point.time.is_future(self.now)
        };
        if older.start().index > start.index {
            // A log's own marks are better evidence than a backup beside it, whose capture may have been slow.
            let is_passed = !last.is_covered && older.start().index < last.point.index;
            return (is_passed && is_later(older.start(), last.point))
                .then_some((older.start().time, last.point));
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
        writes
            .chain(idle)
            .filter(|point| is_later(*point, start))
            .map(|point| (point.time, start))
            .max()
    }
}

/// Returns a chain's last state up to this time.
fn read(chain: &Chain, time: Time, skew: Option<Skew>) -> Option<Reading> {
    let is_after_step = |point: &Point| {
        skew == Some(Skew::Ahead) && chain.steps_back().any(|(from, _)| from == point.time)
    };
    let last = chain.points().filter(|point| point.time <= time && !is_after_step(point)).last()?;
    let is_covered = chain.covers(time);
    let point = if is_covered { Point { time, ..last } } else { last };
    Some(Reading { is_covered, ..reading(chain, point, skew) })
}

fn reading(chain: &Chain, point: Point, skew: Option<Skew>) -> Reading {
    let member = chain.manifest.member_name.clone();
    Reading { skew, member, chain: chain.id(), timeline: chain.timeline, point, is_covered: false }
}

/// Returns the readings that cover their time, or else the newest one.
fn best(readings: Vec<Reading>) -> Vec<Reading> {
    if readings.iter().any(|reading| reading.is_covered) {
        return readings.into_iter().filter(|reading| reading.is_covered).collect();
    }
    Vec::from_iter(readings.into_iter().max_by_key(|reading| reading.point))
}
