//! Decides whether the archive's timestamps can be trusted at a target time.
//!
//! Indexes order the states, and clocks only date them. Times never decrease within a chain, so a wrong clock shows as a chain that
//! starts before the time of an older state. Nothing tells whether one clock was slow or the other fast, so the operator chooses.

use std::time::Duration;

use super::error::{PlanError, Reading};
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
                && next.start().time.since(time) + TIME_ERROR_MAX >= next.capture_duration()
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
        let mut chains = chains.to_vec();
        chains.retain(|chain| Some(chain.timeline) == timeline);
        let Some(last) = readings(&chains, time, false).pop() else { return Ok(()) };
        let since = if last.is_covered { time } else { last.point.time };
        let (mut ahead, mut behind, mut evidence) = (Vec::new(), Vec::new(), None);
        let later = Vec::from_iter(chains.iter().filter(|chain| chain.end().time > since));
        for chain in chains.iter().copied().filter(|chain| chain.start().time <= time) {
            match later.iter().find_map(|older| self.contradiction(older, chain, since)) {
                Some(older) => {
                    evidence.get_or_insert((older, chain.start()));
                    behind.push(chain);
                }
                None => ahead.push(chain),
            }
        }
        let Some((older, newer)) = evidence else { return Ok(()) };
        let choices = [readings(&ahead, time, false), readings(&behind, time, true)].concat();
        Err(PlanError::Clock { time, older, newer, choices })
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
            point.time > since
                && point.time.since(start.time) > TIME_ERROR_MAX + older.capture_duration()
                && !point.time.is_future(self.now)
        };
        writes.chain(idle).filter(is_later).max()
    }
}

/// Returns each chain that covers the time, or else the last point before it.
fn readings(chains: &[&Chain], time: Time, is_behind: bool) -> Vec<Reading> {
    let read = |chain: &&Chain| {
        let point = chain.points().filter(|point| point.time <= time).last()?;
        Some(Reading { is_behind, chain: chain.id(), point, is_covered: chain.covers(time) })
    };
    let (mut found, earlier): (Vec<_>, Vec<_>) =
        chains.iter().filter_map(read).partition(|reading| reading.is_covered);
    if found.is_empty() {
        found.extend(earlier.into_iter().max_by_key(|reading| reading.point));
    }
    found
}
