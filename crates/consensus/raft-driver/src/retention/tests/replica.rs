//! Tests of the reports of a replica in a group, and of the limits at which it refuses more work.

use std::time::Duration;

use super::*;

const KB: usize = 1000;

fn stall(group: &mut Group, id: u64) {
    group.stalled.insert(id, VecDeque::new());
}

#[test]
fn only_the_leader_reports_the_progress_of_the_members() {
    let group = Group::new();
    let all = [1, 2, 3].map(NodeId);
    assert_eq!(group.members[&2].conf_state().voters, all);
    assert!(group.leader().followers().iter().map(|follower| follower.id).eq(all));
    assert!(group.members[&2].followers().is_empty());
}

#[test]
fn leader_is_full_when_half_of_its_log_limit_waits_for_the_wal() {
    let mut group = Group::new();
    assert!(!group.leader().awaits_persisted());
    stall(&mut group, LEADER);
    group.put(vec![1; KB].into());
    assert!(group.leader().awaits_persisted());
    let unwritten = group.leader().unwritten_bytes;
    assert!(unwritten > KB as u64);
    for (limit, is_full) in [(unwritten, true), (2 * unwritten - 2, true), (2 * unwritten, false)] {
        group.leader_mut().limits.needed_bytes = limit;
        assert_eq!(group.leader().is_full(), is_full, "{limit}");
    }
}

#[test]
fn follower_is_behind_only_above_its_limit_and_with_entries_to_write_or_apply() {
    let mut group = Group::new();
    let is_behind = |follower: &mut Replica, excess_bytes| {
        let limit = follower.log_bytes() - excess_bytes;
        let before = std::mem::replace(&mut follower.limits.needed_bytes, limit);
        let is_behind = follower.is_behind();
        follower.limits.needed_bytes = before;
        is_behind
    };
    assert!(!is_behind(group.members.get_mut(&3).unwrap(), 1));

    // Nothing is committed, so there is only the write.
    group.disconnected.insert(2);
    stall(&mut group, 3);
    group.put(vec![1; KB].into());
    assert!(is_behind(group.members.get_mut(&3).unwrap(), 1));
    assert!(!is_behind(group.members.get_mut(&3).unwrap(), 0));

    // The entry is committed and written, and not applied.
    group.disconnected.clear();
    group.tick(3);
    let follower = group.members.get_mut(&3).unwrap();
    for append in group.stalled.remove(&3).unwrap() {
        follower.handle(Input::Persisted(append), &mut Vec::new());
    }
    assert_eq!(follower.unwritten_bytes, 0);
    assert!(is_behind(follower, 1));
}

#[test]
fn leader_yields_to_one_other_voter_and_takes_no_proposals_meanwhile() {
    let mut group = Group::new();
    assert!(!Replica::new(group.setup(4)).unwrap().takes_proposals());
    assert!(group.leader().takes_proposals());
    // The leader itself now has the longest log.
    group.disconnected.extend([2, 3]);
    group.put(vec![1].into());
    group.take_input(LEADER, Input::YieldLeadership);
    assert!(!group.leader().takes_proposals());

    let transferee = |group: &Group| group.leader().core.status().transferee;
    let other = if transferee(&group) == NodeId(2) { NodeId(3) } else { NodeId(2) };
    group.take_input(LEADER, Input::TransferLeader(other));
    group.take_input(LEADER, Input::YieldLeadership);
    assert_eq!(transferee(&group), other);
}

#[test]
fn leader_defers_appends_under_steady_load() {
    let (mut group, interval) = (Group::new(), Duration::from_millis(3));
    group.leader_mut().set_batch_interval(interval);
    assert_eq!(group.leader().deferred_until(), None);
    let mut now = Duration::from_secs(1);
    for _ in 0..200 {
        now += interval / 30;
        group.leader_mut().set_time(now);
        group.put(vec![1].into());
    }
    let until = group.leader().deferred_until().unwrap();
    assert!((now..=now + interval).contains(&until));
}
