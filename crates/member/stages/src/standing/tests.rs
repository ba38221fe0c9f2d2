use raft::LogIndex;

use super::State::{InTouch, OutOfTouch, Stuck};
use super::*;

/// A follower with ten ticks in an election timeout.
fn follower() -> Monitor {
    let mut monitor = Monitor::new(10);
    monitor.leader_changed(true);
    monitor
}

fn at(commit: u64, applied: u64) -> Facts {
    Facts { commit: LogIndex(commit), applied: LogIndex(applied), ..Facts::default() }
}

/// Runs 100 ticks. `before` runs before each, with its number, and returns its facts. Returns the changes of state with their ticks,
/// and the number of ticks at which the member was in doubt. No forwarded proposal is ever committed.
fn run(
    monitor: &mut Monitor,
    mut before: impl FnMut(&mut Monitor, u64) -> Facts,
) -> (Vec<(u64, State)>, usize) {
    let (mut changes, mut doubts) = (Vec::new(), 0);
    let mut state = monitor.standing().state;
    for tick in 1..=100 {
        let facts = before(monitor, tick);
        doubts += usize::from(monitor.tick(1, facts, |_| true));
        if std::mem::replace(&mut state, monitor.standing().state) != state {
            changes.push((tick, state));
        }
    }
    (changes, doubts)
}

#[test]
fn follower_that_hears_its_leader_asks_nothing() {
    let healthy = run(&mut follower(), |monitor, tick| {
        // Every other heartbeat is late.
        if tick % 2 == 0 {
            monitor.heard_leader(LogIndex(tick));
        }
        at(tick - 1, tick.saturating_sub(2))
    });
    assert_eq!(healthy, (vec![], 0));
}

#[test]
fn member_that_is_cut_off_needs_a_round_trip_and_not_a_heartbeat() {
    let mut monitor = follower();
    let (changes, _) = run(&mut monitor, |_, _| at(0, 0));
    assert_eq!(changes, [(3, OutOfTouch), (25, Stuck(Cause::CutOff))]);
    let heard = run(&mut monitor, |monitor, _| {
        monitor.heard_leader(LogIndex::ZERO);
        at(0, 0)
    });
    assert_eq!(heard, (vec![], 100));
    assert!(monitor.standing().is_cut_off);
    monitor.confirmed(LogIndex::ZERO);
    assert_eq!(monitor.standing(), Standing::default());
}

#[test]
fn unanswered_read_is_late_after_three_ticks_and_two_round_trips() {
    for (round_trip, late) in [(0, 3), (2, 7), (500, 13)] {
        let mut monitor = follower();
        monitor.set_round_trip(round_trip);
        let (changes, _) = run(&mut monitor, |monitor, _| {
            monitor.heard_leader(LogIndex::ZERO);
            monitor.asked();
            at(0, 0)
        });
        assert_eq!(changes, [(late, OutOfTouch), (25, Stuck(Cause::CutOff))]);
    }
}

#[test]
fn late_commit_is_only_a_reason_to_ask() {
    let mut monitor = follower();
    let late = run(&mut monitor, |monitor, tick| {
        monitor.heard_leader(LogIndex::ZERO);
        monitor.proposed(tick);
        at(0, 0)
    });
    assert_eq!(late, (vec![], 33));
    for request_id in 0..10 {
        monitor.heard_leader(LogIndex::ZERO);
        monitor.proposed(request_id);
        assert!(!monitor.tick(1, at(0, 0), |_| false));
    }
}

#[test]
fn follower_whose_entries_do_not_arrive_is_stuck_until_they_do() {
    let (changes, _) = run(&mut follower(), |monitor, tick| {
        monitor.heard_leader(LogIndex(tick));
        // From tick 50 on, it gets four entries on each tick.
        let commit = (4 * tick.saturating_sub(50)).min(tick);
        at(commit, commit)
    });
    let expected = [(4, OutOfTouch), (26, Stuck(Cause::SlowLink)), (51, InTouch)];
    assert_eq!(changes, expected);
}

#[test]
fn slow_link_is_stuck_only_beyond_the_request_timeout() {
    let (changes, _) = run(&mut follower(), |monitor, tick| {
        // It gets one of ten entries.
        monitor.heard_leader(LogIndex(10 * tick));
        at(tick, tick)
    });
    assert_eq!(changes, [(78, Stuck(Cause::SlowLink))]);
}

#[test]
fn stuck_member_has_a_lag_only_while_it_applies_entries() {
    let mut monitor = follower();
    let mut lag_after = |ticks: std::ops::RangeInclusive<u64>, applied: fn(u64) -> u64| {
        for tick in ticks {
            monitor.heard_leader(LogIndex(10 * tick));
            monitor.tick(1, at(applied(tick), applied(tick)), |_| false);
        }
        monitor.standing().lag
    };
    assert_eq!(lag_after(1..=70, |tick| tick), None);
    assert_eq!(lag_after(71..=100, |tick| tick), Some(9));
    assert_eq!(lag_after(101..=169, |_| 100), Some(16));
    assert_eq!(lag_after(170..=170, |_| 100), None);
}

#[test]
fn member_that_counts_as_cut_off_may_still_apply_entries() {
    let mut monitor = follower();
    run(&mut monitor, |_, tick| at(tick, tick));
    assert_eq!(monitor.standing().state, Stuck(Cause::CutOff));
    assert!(monitor.standing().is_applying);
    monitor.tick(10, at(100, 100), |_| false);
    assert!(!monitor.standing().is_applying);
}

#[test]
fn slow_disk_is_stuck_only_beyond_the_request_timeout() {
    for (lag, expected) in [(70, vec![]), (71, vec![(71, Stuck(Cause::SlowApply))])] {
        let (changes, _) = run(&mut follower(), |monitor, tick| {
            monitor.heard_leader(LogIndex(tick));
            let written = tick.saturating_sub(lag);
            Facts { is_writing: true, ..at(written, written) }
        });
        assert_eq!(changes, expected);
    }
}

#[test]
fn member_that_was_far_behind_is_stuck_until_it_has_all_that_it_missed() {
    let mut monitor = follower();
    let mut state_at = |leader_commit, own| {
        monitor.heard_leader(LogIndex(leader_commit));
        monitor.tick(1, at(own, own), |_| false);
        monitor.standing().state
    };
    (1..=1000).for_each(|leader_commit| _ = state_at(leader_commit, 0));
    assert_eq!(state_at(1000, 999), Stuck(Cause::SlowLink));
    assert_eq!(state_at(1000, 1000), InTouch);
}

#[test]
fn sole_voter_is_never_stuck_and_a_quarantined_member_does_not_lag() {
    let mut monitor = follower();
    monitor.set_stalled(true);
    assert_eq!(monitor.standing().state, Stuck(Cause::StalledDisk));
    let alone = run(&mut monitor, |_, tick| Facts { is_sole_voter: true, ..at(tick, 0) });
    assert_eq!(alone, (vec![(1, InTouch)], 0));
    let quarantined = run(&mut follower(), |monitor, tick| {
        monitor.heard_leader(LogIndex(tick));
        Facts { is_quarantined: true, ..at(tick, 0) }
    });
    assert_eq!(quarantined, (vec![], 0));
}

#[test]
fn leader_is_lost_after_three_election_timeouts() {
    let mut monitor = follower();
    monitor.leader_changed(false);
    let lost_at = (1..100).find(|_| {
        monitor.tick(1, at(0, 0), |_| false);
        monitor.standing().has_lost_leader
    });
    assert_eq!(lost_at, Some(30));
    monitor.leader_changed(true);
    assert!(!monitor.standing().has_lost_leader);
}

#[test]
fn hundred_attempts_outlast_a_write_of_kubernetes_and_minutes_without_a_deadline() {
    let seconds = Duration::from_secs;
    let total = |deadline: Option<Duration>| {
        (0..100).fold(Duration::ZERO, |passed, _| {
            passed + hold_time(passed, deadline.map(|deadline| deadline.saturating_sub(passed)))
        })
    };
    assert!(total(Some(seconds(34))) > seconds(34));
    assert!(total(None) > seconds(150));
    assert_eq!(hold_time(seconds(3600), Some(seconds(5))), HOLD_MIN);
    assert_eq!(hold_time(seconds(20), None), seconds(1));
    assert_eq!([1, 8, 60].map(|age| stream_time(seconds(age))), [HOLD_MIN, seconds(2), HOLD_MAX]);
}
