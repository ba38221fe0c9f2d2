use super::*;
use crate::MemberStatus;

const LOCAL: u64 = 1;
const TERM: u64 = 5;
const SECOND: Duration = Duration::from_secs(1);

fn voter(id: u64, leader_priority: u32) -> Candidate {
    let status = MemberStatus {
        leader_priority,
        is_fit_to_lead: true,
        connected_members: vec![1, 2, 3],
        ..MemberStatus::default()
    };
    Candidate::healthy(id, PeerStatus::Known(status))
}

fn status(voter: &mut Candidate) -> &mut MemberStatus {
    let PeerStatus::Known(status) = &mut voter.status else { panic!("no status") };
    status
}

/// A leader of priority 5 runs once a second from `start` on. Member 2 has priority 9, and member 3 has none. Returns the time and
/// the target of the first transfer within 6,000 seconds.
fn next_transfer(
    planner: &mut Planner,
    term: u64,
    start: u32,
    change: impl Fn(u32, &mut [Candidate]),
) -> Option<(u32, u64)> {
    (start..start + 6000).find_map(|second| {
        let mut sample =
            Sample { voters: vec![voter(2, 9), voter(3, 0)], connected_members: vec![1, 2, 3] };
        change(second, &mut sample.voters);
        planner.observe_leader(LOCAL, term, second * SECOND);
        match planner
            .wants_sample(second * SECOND)
            .then(|| planner.decide(&sample, second * SECOND))?
        {
            Decision::Transfer { to, .. } => Some((second, to)),
            Decision::Stay | Decision::Wait { .. } => None,
        }
    })
}

fn first_transfer(change: impl Fn(u32, &mut [Candidate])) -> Option<(u32, u64)> {
    next_transfer(&mut Planner::new(5, SECOND), TERM, 0, change)
}

#[test]
fn leadership_goes_to_the_highest_healthy_priority_after_the_stable_period() {
    assert_eq!(first_transfer(|_, _| {}), Some((10, 2)));
    assert_eq!(first_transfer(|_, voters| voters[1] = voter(3, 10)), Some((10, 3)));
    let lagging = |_, voters: &mut [Candidate]| voters[1] = Candidate { lag: 1, ..voter(3, 10) };
    assert_eq!(first_transfer(lagging), Some((10, 2)));
}

#[test]
fn one_bad_sample_starts_the_period_again_and_a_lasting_fault_prevents_the_transfer() {
    let faults: [fn(&mut Candidate); _] = [
        |voter| voter.lag = 1,
        |voter| voter.has_corrupt_alarm = true,
        |voter| voter.status = PeerStatus::Unreachable,
        |voter| voter.status = PeerStatus::Unsupported,
        |voter| {
            voter.status =
                PeerStatus::Known(serde_json::from_str(r#"{"is_archiving":true}"#).unwrap())
        },
        |voter| status(voter).leader_priority = 5,
        |voter| status(voter).is_quarantined = true,
        |voter| status(voter).is_damaged = true,
        |voter| status(voter).is_stopping = true,
        |voter| status(voter).is_defragmenting = true,
        |voter| status(voter).is_fit_to_lead = false,
        |voter| status(voter).connected_members = vec![1, 2],
    ];
    for (index, fault) in faults.into_iter().enumerate() {
        assert_eq!(first_transfer(|_, voters| fault(&mut voters[0])), None, "{index}");
        let once = first_transfer(|second, voters| {
            if second == 9 {
                fault(&mut voters[0])
            }
        });
        assert!(matches!(once, Some((20..30, 2))), "{index}: {once:?}");
    }
}

#[test]
fn pause_doubles_with_each_failed_transfer_up_to_a_limit() {
    let (mut planner, mut now) = (Planner::new(5, SECOND), 0);
    let mut gaps = Vec::new();
    for _ in 0..12 {
        let (second, to) = next_transfer(&mut planner, TERM, now, |_, _| {}).unwrap();
        planner.back_off(to, second * SECOND);
        gaps.push(second - std::mem::replace(&mut now, second));
    }
    assert_eq!(gaps, [10, 20, 30, 50, 90, 170, 330, 650, 1290, 2570, 5130, 5130]);
}

#[test]
fn pause_doubles_with_each_short_leadership_and_ends_after_a_long_one() {
    let (mut planner, mut now) = (Planner::new(5, SECOND), 0);
    let mut waits = Vec::new();
    for (round, led_seconds) in (1..).zip([30, 30, 30, 600, 30]) {
        planner.observe_leader(2, 2 * round, now * SECOND);
        let lost = now + led_seconds;
        (now, _) = next_transfer(&mut planner, 2 * round + 1, lost, |_, _| {}).unwrap();
        waits.push(now - lost);
    }
    assert_eq!(waits, [20, 30, 50, 10, 20]);
}

#[test]
fn operators_transfer_holds_for_ten_minutes_and_only_in_its_term() {
    let moved = |term| {
        move |_, voters: &mut [Candidate]| status(&mut voters[1]).moved_leader_term = Some(term)
    };
    assert_eq!(first_transfer(moved(TERM)), Some((610, 2)));
    assert_eq!(first_transfer(moved(TERM - 1)), Some((10, 2)));
}

#[test]
fn leader_without_a_higher_priority_in_sight_samples_once_per_period() {
    let mut planner = Planner::new(0, SECOND);
    let sample = Sample { voters: vec![voter(2, 0)], connected_members: vec![1, 2] };
    assert_eq!(planner.decide(&sample, SECOND), Decision::Stay);
    assert!(!planner.wants_sample(10 * SECOND) && planner.wants_sample(11 * SECOND));
}

#[test]
fn member_is_unfit_while_apply_lags_and_for_ten_minutes_after_a_stall() {
    let mut offer = Offer::new(SECOND);
    assert!(!offer.observe(false, false, SECOND));
    assert!(offer.observe(false, true, 2 * SECOND));
    assert!(!offer.observe(true, true, 3 * SECOND));
    assert!(!offer.observe(false, true, 602 * SECOND));
    assert!(offer.observe(false, true, 603 * SECOND));
}
