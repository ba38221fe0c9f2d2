//! A cell of the table: what one application saw during one event, computed from its reports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::applications::{Report, Reports, Watch};
use super::operator::Write;

/// The earliest time after a cut at which etcd ends a watch with `no leader`. The member gives up its leader an election timeout after
/// the last heartbeat, and then three checks must fail, which are a second apart.
const NO_LEADER_EARLIEST: Duration = Duration::from_millis(2900);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) failed_calls: usize,
    /// The longest successful call.
    pub(super) call_delay: Duration,
    /// The longest time from the beginning of a write of the busy key to its event, or to a later one.
    pub(super) event_delay: Duration,
    /// By [`Watch`].
    pub(super) watches: [WatchCell; 2],
    pub(super) has_lost_lease: bool,
    /// An application that has exited makes no further calls, so its calls say little.
    pub(super) has_exited: bool,
    /// The application's errors, and how often each occurred.
    pub(super) texts: BTreeMap<String, usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WatchCell {
    pub(super) fate: Fate,
    /// Responses without events that the application did not ask for.
    pub(super) empty_responses: usize,
    /// Events that came twice, or were skipped.
    pub(super) wrong_events: usize,
}

/// The fate of a watch, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fate {
    #[default]
    Kept,
    /// It required a leader and ended with `no leader`, in a fault in which chance decides that on etcd.
    NoLeader,
    Lost,
}

/// The driver's side of an event.
#[derive(Clone, Debug)]
pub(super) struct Timeline {
    /// When the event began.
    pub(super) start: Instant,
    /// Calls count if they began between `start` and this time.
    pub(super) calls_end: Instant,
    /// The writes of the busy key, oldest first.
    pub(super) writes: Vec<Write>,
    /// A watch that still works delivers this value or a later one. It was written after the event.
    pub(super) last_value: u64,
    /// Whether [`Fate::NoLeader`] applies to this event.
    pub(super) races_with_no_leader: bool,
}

impl Cell {
    /// Computes a cell from all reports of an application. Without `expects_every_event`, values may be skipped and repeated.
    pub(super) fn new(reports: &Reports, timeline: &Timeline, expects_every_event: bool) -> Self {
        let mut cell = Self::default();
        let mut events: [Vec<(Instant, u64)>; 2] = Default::default();
        for (at, report) in reports {
            match report {
                Report::Ready => {}
                Report::Call { duration, error } => {
                    if (timeline.start + *duration..timeline.calls_end + *duration).contains(at) {
                        cell.add_call(*duration, error.as_deref());
                    }
                }
                Report::Event(watch, value) => events[*watch as usize].push((*at, *value)),
                Report::Unexpected(watch, text) => {
                    cell.watches[*watch as usize].empty_responses += 1;
                    cell.note(format!("{} watch got an unexpected response: {text}", watch.name()));
                }
                Report::LostWatch(watch, text) => {
                    let is_race = timeline.races_with_no_leader
                        && text.contains("no leader")
                        && *at >= timeline.start + NO_LEADER_EARLIEST;
                    let time = at.saturating_duration_since(timeline.start);
                    let fate = if is_race { Fate::NoLeader } else { Fate::Lost };
                    cell.end_watch(*watch, fate, &format!("after {time:.1?}: {text}"));
                }
                Report::LostLease(text) => cell.lose_lease(text),
                Report::Exited => {
                    cell.has_exited = true;
                    cell.note("the application has exited".to_owned());
                }
            }
        }
        for watch in Watch::BOTH {
            let events = &events[watch as usize];
            if !events.iter().any(|(_, value)| *value >= timeline.last_value) {
                cell.end_watch(watch, Fate::Lost, "silently: it did not deliver the last write");
            }
            if expects_every_event {
                cell.count_wrong_events(watch, events, timeline);
            }
        }
        cell.event_delay = longest_delay(&events[Watch::Busy as usize], timeline);
        cell
    }

    /// Returns the worst of these cells in each measure, without texts.
    pub(super) fn worst<'a>(cells: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut worst = Self::default();
        for cell in cells {
            worst.failed_calls = worst.failed_calls.max(cell.failed_calls);
            worst.call_delay = worst.call_delay.max(cell.call_delay);
            worst.event_delay = worst.event_delay.max(cell.event_delay);
            worst.has_lost_lease |= cell.has_lost_lease;
            worst.has_exited |= cell.has_exited;
            for (worst, watch) in worst.watches.iter_mut().zip(cell.watches) {
                worst.fate = worst.fate.max(watch.fate);
                worst.empty_responses = worst.empty_responses.max(watch.empty_responses);
                worst.wrong_events = worst.wrong_events.max(watch.wrong_events);
            }
        }
        worst
    }

    pub(super) fn longest_delay(&self) -> Duration {
        self.call_delay.max(self.event_delay)
    }

    /// Records the loss of the lease. Only the first reason is kept.
    pub(super) fn lose_lease(&mut self, reason: &str) {
        if !self.has_lost_lease {
            self.has_lost_lease = true;
            self.note(format!("lease lost: {reason}"));
        }
    }

    fn add_call(&mut self, duration: Duration, error: Option<&str>) {
        match error {
            None => self.call_delay = self.call_delay.max(duration),
            Some(text) => {
                self.failed_calls += 1;
                self.note(text.to_owned());
            }
        }
    }

    /// Records the end of a watch. Only the first reason counts.
    fn end_watch(&mut self, watch: Watch, fate: Fate, reason: &str) {
        if self.watches[watch as usize].fate == Fate::Kept {
            self.watches[watch as usize].fate = fate;
            self.note(format!("{} watch lost {reason}", watch.name()));
        }
    }

    fn count_wrong_events(&mut self, watch: Watch, events: &[(Instant, u64)], timeline: &Timeline) {
        let seen: BTreeSet<u64> = events.iter().map(|(_, value)| *value).collect();
        let repeated = events.len() - seen.len();
        let mut skipped = 0;
        if let (Watch::Busy, Some(first), Some(last)) = (watch, seen.first(), seen.last()) {
            let acknowledged = timeline.writes.iter().filter(|write| write.is_acknowledged);
            let values = acknowledged.map(|write| write.value);
            skipped = values.filter(|v| first < v && v < last && !seen.contains(v)).count();
        }
        if repeated + skipped > 0 {
            self.watches[watch as usize].wrong_events = repeated + skipped;
            let name = watch.name();
            self.note(format!("{name} watch repeated {repeated} events and skipped {skipped}"));
        }
    }

    fn note(&mut self, text: String) {
        *self.texts.entry(text).or_default() += 1;
    }
}

/// Returns the longest time from a write to the first event with its value or a later one. Writes without such an event do not count.
///
/// The time begins before the write. Otherwise a cluster that accepts no writes would have no delay.
fn longest_delay(events: &[(Instant, u64)], timeline: &Timeline) -> Duration {
    let mut longest = Duration::ZERO;
    for write in &timeline.writes {
        if let Some((at, _)) = events.iter().find(|(_, value)| *value >= write.value) {
            longest = longest.max(at.saturating_duration_since(write.begun_at.max(timeline.start)));
        }
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The busy key gets the value N after N seconds, up to 5. The reports have their times in seconds.
    fn cell(reports: &[(u64, Report)], races_with_no_leader: bool) -> Cell {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let writes = (1..=5)
            .map(|value| Write { value, begun_at: at(value), is_acknowledged: true })
            .collect();
        let timeline =
            Timeline { start, calls_end: at(5), writes, last_value: 5, races_with_no_leader };
        let reports = reports.iter().map(|(time, report)| (at(*time), report.clone())).collect();
        Cell::new(&reports, &timeline, true)
    }

    #[test]
    fn late_repeated_and_skipped_events_are_measured_and_a_silent_watch_is_lost() {
        let events = [(1, 1), (5, 2), (5, 2), (5, 4), (6, 5)];
        let cell = cell(&events.map(|(at, value)| (at, Report::Event(Watch::Busy, value))), false);
        assert_eq!(cell.watches.map(|watch| watch.fate), [Fate::Kept, Fate::Lost]);
        assert_eq!(cell.watches.map(|watch| watch.wrong_events), [2, 0]);
        assert_eq!(cell.event_delay, Duration::from_secs(3));
    }

    #[test]
    fn calls_count_by_the_time_at_which_they_began() {
        let failed = Report::Call { duration: Duration::from_secs(5), error: Some("late".into()) };
        let reports = [4, 5, 9, 10].map(|at| (at, failed.clone()));
        assert_eq!(cell(&reports, false).failed_calls, 2);
    }

    #[test]
    fn no_leader_is_a_loss_unless_etcd_can_end_the_watch_at_that_time() {
        let fate = |at, is_race| {
            let report = Report::LostWatch(Watch::Busy, "etcdserver: no leader".into());
            cell(&[(at, report)], is_race).watches[0].fate
        };
        assert_eq!(fate(3, true), Fate::NoLeader);
        assert_eq!(fate(2, true), Fate::Lost);
        assert_eq!(fate(3, false), Fate::Lost);
    }
}
