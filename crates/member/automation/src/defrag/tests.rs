use super::*;

const MIB: u64 = 1 << 20;

/// A file of `total` MiB, of which `live` are in use, with a quota of 10,000 MiB.
fn file(total: u64, live: u64) -> Sample {
    Sample {
        total_bytes: total * MIB,
        live_bytes: live * MIB,
        quota_bytes: Some(10_000 * MIB),
        has_alarm: false,
        compacted: 1,
        is_compacting: false,
    }
}

/// Returns the second and the reason of the first decision to defragment, with one sample a second for two hours.
fn first_due(sample_at: impl Fn(u64) -> Sample) -> Option<(u64, Reason)> {
    let mut planner = Planner::new(100 * MIB);
    (0..7200).find_map(|at| {
        planner.observe(&sample_at(at), Duration::from_secs(at)).map(|due| (at, due.reason))
    })
}

#[test]
fn idle_file_is_due_if_half_of_it_and_the_minimum_are_free() {
    assert_eq!(first_due(|_| file(1000, 500)), Some((10, Reason::FreeSpace)));
    assert_eq!(first_due(|_| file(1000, 501)), None);
    assert_eq!(first_due(|_| file(100, 1)), None);
}

#[test]
fn space_that_is_reused_before_the_next_compaction_is_not_reclaimed() {
    for cycle in [60, 300, 3600] {
        let sample = |at: u64| Sample {
            compacted: i64::try_from(at / cycle).unwrap(),
            ..file(1000, 100 + (at % cycle) * 900 / cycle)
        };
        assert_eq!(first_due(sample), None, "a compaction every {cycle} s");
    }
}

#[test]
fn space_that_stays_free_for_a_compaction_cycle_is_reclaimed() {
    let sample = |at: u64| Sample {
        compacted: i64::try_from(at / 300).unwrap(),
        ..file(1000, 100 + at % 300)
    };
    assert_eq!(first_due(sample), Some((300, Reason::FreeSpace)));
}

#[test]
fn free_space_counts_from_the_end_of_the_compaction() {
    let sample = |at: u64| Sample {
        is_compacting: at < 100,
        compacted: i64::from(at >= 100),
        ..file(1000, 100)
    };
    assert_eq!(first_due(sample), Some((110, Reason::FreeSpace)));
}

#[test]
fn file_near_the_quota_is_due_at_once_if_a_rewrite_makes_room() {
    let with_alarm = |sample| Sample { has_alarm: true, ..sample };
    for (sample, is_due) in [
        (file(9000, 7900), true),
        (file(8900, 7000), false),
        (file(9900, 8500), false),
        (with_alarm(file(9900, 8500)), true),
        (with_alarm(file(9900, 9100)), false),
        (with_alarm(file(9010, 8990)), false),
        (Sample { quota_bytes: None, ..file(9000, 7900) }, false),
        (Sample { quota_bytes: Some(10 * MIB), ..file(10, 7) }, true),
    ] {
        assert_eq!(first_due(|_| sample), is_due.then_some((0, Reason::Quota)), "{sample:?}");
    }
}

#[test]
fn failures_are_retried_with_growing_delays() {
    let mut planner = Planner::new(0);
    let mut attempts = Vec::new();
    for at in 0..300 {
        if planner.observe(&file(9500, 10), Duration::from_secs(at)).is_some() {
            planner.failed(Duration::from_secs(at));
            attempts.push(at);
        }
    }
    assert_eq!(attempts, [0, 30, 90, 210]);
}

#[test]
fn room_ends_at_90_percent_of_the_quota() {
    assert!(has_room(899, Some(1000)) && !has_room(900, Some(1000)) && has_room(u64::MAX, None));
}

#[test]
fn alarm_is_disarmed_only_with_room_in_the_quota_and_on_the_volume() {
    assert!(may_disarm(899, Some(1000), true));
    assert!(!may_disarm(900, Some(1000), true) && !may_disarm(899, Some(1000), false));
}

fn peer(wants_defrag: bool, is_defragmenting: bool) -> PeerStatus {
    PeerStatus::Known(MemberStatus { wants_defrag, is_defragmenting, ..MemberStatus::default() })
}

fn due_for(waited: Duration) -> Due {
    Due { reason: Reason::FreeSpace, waited }
}

#[test]
fn members_go_one_at_a_time_and_the_leader_last() {
    let (mut waiting, mut order) = (vec![1, 2, 3], Vec::new());
    while !waiting.is_empty() {
        let may_go = |&local: &u64| {
            let others = (1..=3).filter(|&member| member != local);
            let peers: Vec<_> = others.map(|id| (id, peer(waiting.contains(&id), false))).collect();
            turn(local, 1, &peers, due_for(LEADER_DELAY)) == Turn::Go
        };
        let going: Vec<u64> = waiting.iter().copied().filter(may_go).collect();
        assert_eq!(going.len(), 1, "{going:?}");
        waiting.retain(|member| !going.contains(member));
        order.extend(going);
    }
    assert_eq!(order, [2, 3, 1]);
}

#[test]
fn member_waits_for_a_running_rewrite_but_not_forever() {
    let peers = [(9, peer(false, true))];
    assert_eq!(turn(1, 9, &peers, due_for(Duration::ZERO)), Turn::After(9));
    assert_eq!(turn(1, 9, &peers, due_for(WAIT_MAX)), Turn::Go);
}

#[test]
fn leader_waits_only_for_members_that_can_announce_a_rewrite() {
    let now = due_for(Duration::ZERO);
    assert_eq!(turn(1, 1, &[(2, peer(false, false))], now), Turn::AfterFollowers);
    assert_eq!(
        turn(1, 1, &[(2, PeerStatus::Unsupported), (3, PeerStatus::Unreachable)], now),
        Turn::Go
    );
    assert_eq!(turn(1, 1, &[], now), Turn::Go);
}
