//! Decides whether retcd's cell is worse than etcd's.

use std::time::Duration;

use super::applications::Watch;
use super::cells::{Cell, Fate, WatchCell};

/// The timeout of the applications' calls.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// An election takes up to two seconds more or less by chance.
const DELAY_MARGIN: Duration = Duration::from_secs(2);

/// The calls that an application begins in [`DELAY_MARGIN`].
const CALLS_MARGIN: usize = 8;

/// Both margins grow by the control's figure divided by this, because libraries choose endpoints and backoffs at random.
const MARGIN_DIVISOR: u8 = 4;

/// A figure of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Measure {
    FailedCalls,
    LostWatches,
    LostLeases,
    Unexpected,
    Delay,
}

impl Measure {
    pub(super) const ALL: [Self; 5] =
        [Self::FailedCalls, Self::LostWatches, Self::LostLeases, Self::Unexpected, Self::Delay];

    /// Returns true if the measure has no margin, and does not need an idle machine.
    pub(super) fn is_exact(self) -> bool {
        !matches!(self, Self::FailedCalls | Self::Delay)
    }
}

/// Returns the measures in which the subject is worse than the control.
///
/// Each watch is compared with the same watch of the control. For example, if etcd loses the quiet watch, retcd may lose it too, or
/// keep it with a response without events. That allows nothing for the busy watch.
pub(super) fn judge(subject: &Cell, control: &Cell) -> Vec<Measure> {
    let any_watch = |is_worse: fn(WatchCell, WatchCell) -> bool| {
        subject.watches.into_iter().zip(control.watches).any(|(own, other)| is_worse(own, other))
    };
    let is_worse = |measure: &Measure| match measure {
        Measure::FailedCalls => has_more_failed_calls(subject, control),
        Measure::LostWatches => any_watch(is_lost_alone),
        Measure::LostLeases => subject.has_lost_lease && !control.has_lost_lease,
        Measure::Unexpected => any_watch(has_more_unexpected),
        Measure::Delay => has_longer_delay(subject, control),
    };
    Measure::ALL.into_iter().filter(is_worse).collect()
}

fn is_lost_alone(subject: WatchCell, control: WatchCell) -> bool {
    subject.fate == Fate::Lost && control.fate != Fate::Lost
}

fn has_more_unexpected(subject: WatchCell, control: WatchCell) -> bool {
    // A watch that a notification has saved is not worse than a lost watch. Nothing excuses wrong events.
    let is_saved = subject.fate != Fate::Lost && control.fate == Fate::Lost;
    subject.wrong_events > control.wrong_events
        || (subject.empty_responses > control.empty_responses && !is_saved)
}

fn has_more_failed_calls(subject: &Cell, control: &Cell) -> bool {
    let margin = CALLS_MARGIN + control.failed_calls / usize::from(MARGIN_DIVISOR);
    !control.has_exited && subject.failed_calls > control.failed_calls + margin
}

/// A late result is not worse than none. So a failed call of the control counts as a delay of the whole timeout, and events may be
/// late without limit if the control has lost the watch.
fn has_longer_delay(subject: &Cell, control: &Cell) -> bool {
    let mut allowed = control.longest_delay();
    if control.failed_calls > 0 || control.has_exited {
        allowed = allowed.max(CALL_TIMEOUT);
    }
    allowed += DELAY_MARGIN + allowed / u32::from(MARGIN_DIVISOR);
    let control_has_events = control.watches[Watch::Busy as usize].fate == Fate::Kept;
    subject.call_delay > allowed || (control_has_events && subject.event_delay > allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEPT: WatchCell = WatchCell { fate: Fate::Kept, empty_responses: 0, wrong_events: 0 };
    const LOST: WatchCell = WatchCell { fate: Fate::Lost, ..KEPT };
    const NO_LEADER: WatchCell = WatchCell { fate: Fate::NoLeader, ..KEPT };
    const NOTIFIED: WatchCell = WatchCell { empty_responses: 1, ..KEPT };

    fn judge_watches(subject: [WatchCell; 2], control: [WatchCell; 2]) -> Vec<Measure> {
        let cell = |watches| Cell { watches, ..Cell::default() };
        judge(&cell(subject), &cell(control))
    }

    #[test]
    fn watch_may_be_lost_only_if_the_control_loses_the_same_watch() {
        assert_eq!(judge_watches([KEPT, LOST], [KEPT, LOST]), []);
        assert_eq!(judge_watches([KEPT, KEPT], [LOST, LOST]), []);
        assert_eq!(judge_watches([LOST, KEPT], [KEPT, LOST]), [Measure::LostWatches]);
    }

    #[test]
    fn lost_watch_of_the_control_excuses_only_a_notification_that_saved_the_same_watch() {
        assert_eq!(judge_watches([KEPT, NOTIFIED], [KEPT, LOST]), []);
        let in_vain = WatchCell { fate: Fate::Lost, ..NOTIFIED };
        let skipping = WatchCell { wrong_events: 1, ..KEPT };
        for subject in [[NOTIFIED, KEPT], [KEPT, in_vain], [KEPT, skipping]] {
            assert_eq!(judge_watches(subject, [KEPT, LOST]), [Measure::Unexpected], "{subject:?}");
        }
    }

    #[test]
    fn race_with_no_leader_neither_fails_nor_excuses() {
        assert_eq!(judge_watches([NO_LEADER; 2], [KEPT; 2]), []);
        let worse = judge_watches([LOST, NOTIFIED], [NO_LEADER; 2]);
        assert_eq!(worse, [Measure::LostWatches, Measure::Unexpected]);
    }

    #[test]
    fn control_is_the_worst_of_its_cells_in_each_measure() {
        let lease = Cell { has_lost_lease: true, ..Cell::default() };
        let watch = Cell { watches: [LOST, KEPT], ..Cell::default() };
        let both = Cell { has_lost_lease: true, ..watch.clone() };
        assert_eq!(judge(&both, &watch), [Measure::LostLeases]);
        assert_eq!(judge(&both, &Cell::worst([&lease, &watch])), []);
    }

    #[test]
    fn failed_calls_have_a_margin() {
        let cell = |failed_calls| Cell { failed_calls, ..Cell::default() };
        assert_eq!(judge(&cell(58), &cell(40)), []);
        assert_eq!(judge(&cell(59), &cell(40)), [Measure::FailedCalls]);
    }

    #[test]
    fn late_result_is_worse_than_a_quick_one_but_not_worse_than_none() {
        let slow_call = Cell { call_delay: Duration::from_secs(4), ..Cell::default() };
        assert_eq!(judge(&slow_call, &Cell::default()), [Measure::Delay]);
        assert_eq!(judge(&slow_call, &Cell { failed_calls: 1, ..Cell::default() }), []);
        let late_event = Cell { event_delay: Duration::from_secs(30), ..Cell::default() };
        assert_eq!(judge(&late_event, &Cell::default()), [Measure::Delay]);
        assert_eq!(judge(&late_event, &Cell { watches: [LOST, KEPT], ..Cell::default() }), []);
    }
}
