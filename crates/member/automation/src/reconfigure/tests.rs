use super::*;

fn url(id: u64) -> String {
    format!("http://m{id}:2380")
}

/// Builds a cluster from one word per member: its ID, and then `*` for the leader, `l` for a learner, `d` if it is down, `u` if it has
/// not started, `c` if its data is corrupt, and `b` if it is far behind.
fn view(members: &str) -> View {
    let mut view = View { has_quorum: true, ..View::default() };
    for word in members.split(' ') {
        let id = word[..1].parse().unwrap();
        let is_down = word.contains(['d', 'u']);
        if word.contains('*') {
            view.leader = id;
        }
        view.members.push(Member {
            id,
            name: if word.contains('u') { String::new() } else { format!("m{id}") },
            peer_urls: vec![url(id)],
            is_learner: word.contains('l'),
            is_reachable: !is_down,
            is_only_damaged: word.contains('c'),
            problem: (is_down || word.contains('c')).then(|| "down".to_owned()),
            lag: LAG_MAX + u64::from(word.contains('b')),
        });
    }
    view
}

fn identity(id: u64) -> Identity {
    Identity { name: format!("m{id}"), peer_urls: vec![Url::parse(&url(id)).unwrap()] }
}

fn keep(ids: &[u64]) -> Goal {
    Goal::shrink(ids.iter().copied().map(identity).collect(), Vec::new())
}

fn replace(old: u64, new: u64) -> Goal {
    Goal::replace(old, identity(new))
}

/// Compares the beginning of the steps, as text.
#[track_caller]
fn check(goal: &Goal, view: View, expected: &str) {
    let text = |step| match step {
        Step::Change(Change::MoveLeader(to)) => format!("lead {}", to.id),
        Step::Change(Change::Remove(member)) => format!("remove {}", member.id),
        Step::Change(Change::AddLearner(new)) => format!("add {}", new.name),
        Step::Change(Change::Promote(member)) => format!("promote {}", member.id),
        Step::Change(Change::Disarm(id)) => format!("disarm {id}"),
        Step::AwaitStart(member) => format!("start {}", member.id),
        Step::Wait(reason) => format!("wait: {reason}"),
        Step::Refuse(reason) => format!("refuse: {reason}"),
        Step::Done => "done".to_owned(),
    };
    let steps = goal.preview(view).into_iter().map(text).collect::<Vec<_>>().join(", ");
    assert!(steps.starts_with(expected), "{steps}");
}

fn without_quorum(members: &str) -> View {
    View { has_quorum: false, ..view(members) }
}

#[test]
fn shrink_removes_learners_then_unhealthy_voters_and_moves_leadership_first() {
    check(&keep(&[1, 2, 3]), view("1 2* 3 4 5"), "remove 4, remove 5, done");
    check(&keep(&[1, 2, 3]), view("1 2 3 4* 5d 6l"), "remove 6, lead 1, remove 5, remove 4, done");
    check(&keep(&[1]), view("1* 2 3u"), "remove 3, remove 2, done");
    // A leader whose client port is unreachable cannot be asked.
    check(&keep(&[1, 2]), view("1 2 3*d"), "remove 3, done");
}

#[test]
fn shrink_without_surplus_members_needs_no_healthy_cluster() {
    check(&keep(&[1, 2, 3]), view("1*"), "done");
    check(&keep(&[1, 2, 3]), without_quorum("1 2d 3ul"), "done");
}

#[test]
fn shrink_removes_no_voter_until_all_kept_members_are_healthy_voters() {
    let goal = keep(&[1, 2, 3]);
    check(&goal, view("1* 2d 3 4 5"), "wait: member 2 (m2) is not healthy: down");
    check(&goal, view("1* 2l 3 4 5"), "wait: member 2 (m2) is still a learner");
    check(&goal, view("1* 2ul 3 4"), "wait: member 2 (http://m2:2380) is not healthy");
    check(&goal, view("1* 2 4 5ul"), "remove 5, wait: m3 is in --keep, but is not a member");
    check(&keep(&[1]), without_quorum("1 2d 3d"), "wait: the cluster has no quorum");
}

#[test]
fn shrink_refuses_names_that_match_no_member() {
    check(
        &keep(&[7]),
        view("1* 2l"),
        "refuse: --keep names none of the members, which are 1 (m1), 2",
    );
    let by_name = |id| Identity { peer_urls: Vec::new(), ..identity(id) };
    let goal = Goal::shrink(vec![by_name(1), by_name(2)], Vec::new());
    check(&goal, view("1* 2ul"), "refuse: no member is named m2");
    check(&goal, view("1* 2 3ul"), "remove 3, done");
}

#[test]
fn replace_continues_from_every_state() {
    let goal = replace(3, 4);
    check(&goal, view("1 2 3*"), "lead 1, remove 3, add m4");
    check(&goal, view("1* 2 3d"), "remove 3, add m4");
    check(&goal, view("1* 2"), "add m4");
    check(&goal, without_quorum("1 2d"), "wait: the cluster has no quorum");
    check(&goal, view("1* 2 4ul"), "start 4");
    check(&goal, view("1* 2 4ld"), "wait: member 4 (m4) is not healthy");
    check(&goal, view("1* 2 4lb"), "wait: member 4 (m4) is 251 entries behind");
    check(&goal, view("1* 2 4l"), "promote 4");
    check(&goal, view("1* 2 4"), "done");
    check(&replace(3, 3), view("1* 2 3d"), "remove 3, add m3");
}

#[test]
fn replace_refuses_a_removal_that_would_lose_the_quorum() {
    let goal = replace(3, 3);
    check(&goal, view("1* 2d 3"), "refuse: removing member 3 (m3) would lose the quorum");
    check(&goal, without_quorum("1 2d 3d"), "refuse: the cluster has no quorum");
    check(&goal, view("3* 4l"), "refuse: member 3 (m3) is the only voter");
    check(&goal, view("1* 2d 3d 4 5"), "remove 3");
    check(&goal, view("1* 3"), "remove 3");
    check(&goal, view("1* 2d 3l 4"), "remove 3");
}

#[test]
fn replace_keeps_a_working_member_if_the_new_one_could_not_be_added() {
    check(&replace(3, 2), view("1* 2 3"), "refuse: member 2 (m2) already has");
    check(&replace(3, 3), view("1* 2d 3 4 5"), "refuse: member 2 (m2) is not healthy");
    check(&replace(3, 3), view("1* 2 3 4l"), "refuse: the cluster already has the learner 4");
    check(&replace(3, 3), view("1* 2 3d 4l"), "remove 3");
}

#[test]
fn replace_with_a_mistyped_id_does_not_report_a_failed_member_as_replaced() {
    check(&replace(9, 3), view("1* 2 3d"), "wait: member 3 (m3) is not healthy: down; to replace");
    let moved = Goal::replace(9, Identity { name: "m3".to_owned(), ..identity(4) });
    check(&moved, view("1* 2 3d"), "refuse: member 3 (m3) already has");
}

#[test]
fn replace_with_a_mistyped_id_adds_no_member() {
    check(&replace(9, 4), view("1* 2 3d"), "refuse: no member has the ID 9");
    check(&replace(9, 4), view("1* 2 3 4l"), "promote 4");
    check(&replace(4, 5), view("1* 2 3 4"), "remove 4, add m5");
}

#[test]
fn shrink_waits_for_previous_members_that_may_still_join() {
    let start = || Goal::shrink(vec![identity(1)], [1, 2, 3].map(identity).into());
    let run = |views: &[(u64, View)]| {
        let mut goal = start();
        let step =
            |(second, view): &(u64, View)| goal.next_step(view, Duration::from_secs(*second));
        views.iter().map(step).collect::<Vec<_>>().pop().unwrap()
    };
    let waits = Step::Wait("m3 of --previous may be about to join".to_owned());
    assert_eq!(run(&[(0, view("1* 2 3")), (1, view("1*"))]), Step::Done);
    assert_eq!(run(&[(0, view("1* 2l")), (1, view("1*")), (10, view("1*"))]), waits);
    assert_eq!(run(&[(0, view("1* 2l")), (1, view("1*")), (11, view("1*"))]), Step::Done);
    // The period starts again after each removal.
    let late = [(0, view("1* 2l")), (1, view("1*")), (9, view("1* 3ul")), (11, view("1*"))];
    assert_eq!(run(&late), waits);
    let stale = [(0, without_quorum("1")), (20, without_quorum("1"))];
    assert_eq!(run(&stale), Step::Wait(NO_QUORUM.to_owned()));
}

#[test]
fn replace_removes_no_voter_without_room_for_the_learner() {
    let refusal = "refuse: the cluster already has the learner 4";
    let mut quarantined = view("1* 2 3d 4l");
    quarantined.members[2].is_reachable = true;
    check(&replace(3, 3), quarantined, refusal);
    check(&replace(3, 3), View { learners_max: Some(1), ..view("1* 2 3d 4l") }, refusal);
    check(&replace(3, 3), View { learners_max: Some(2), ..view("1* 2 3 4l") }, "remove 3, add m3");
}

#[test]
fn only_the_alarms_of_removed_members_are_cleared() {
    let view = || View { alarmed: vec![0, 2, 3], ..view("1* 2 3") };
    check(&replace(3, 3), view(), "remove 3, disarm 3, add m3");
    check(&keep(&[1, 2]), view(), "remove 3, disarm 3, done");
}

#[test]
fn last_healthy_copy_is_never_removed() {
    check(&keep(&[3]), view("1* 2 3c"), "wait: member 3 (m3) is not healthy");
    check(&replace(1, 1), view("1* 2c"), "refuse: no healthy voter would be left");
    check(&replace(3, 3), view("1* 2c 3c"), "remove 3, add m3");
}
