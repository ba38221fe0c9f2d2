//! Tests of the decisions: all combinations of responses, and a seeded simulation of members that are killed at any step.

use ids::MemberId;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

fn url(member: usize) -> String {
    format!("http://m{member}:2380")
}

fn joiner(member: usize, process: u64) -> Joiner {
    let status = JoinerStatus {
        name: format!("m{member}"),
        first: "m0".to_owned(),
        token: "t".to_owned(),
        process,
        has_old_data: false,
    };
    Joiner {
        status,
        peer_urls: vec![url(member)],
        may_bootstrap: true,
        learners_max: 1,
        predecessor_cluster: None,
    }
}

fn new_member(member: usize, id: u64, is_learner: bool) -> Member {
    Member {
        id,
        peer_urls: vec![url(member)],
        is_learner,
        name: format!("m{member}"),
        client_urls: vec![format!("http://m{member}:2379")],
    }
}

fn peers(replies: impl IntoIterator<Item = Reply>) -> Vec<Peer> {
    let peer = |(member, reply)| Peer {
        name: format!("m{member}"),
        urls: vec![url(member)],
        reply,
        status: None,
    };
    replies.into_iter().enumerate().map(peer).collect()
}

fn waiting(member: usize) -> Reply {
    Reply::Waiting(joiner(member, 0).status)
}

fn running(cluster_id: u64, members: &[usize]) -> Reply {
    let members = members.iter().map(|&member| new_member(member, member as u64, false)).collect();
    Reply::Running { cluster_id, members }
}

fn silent() -> Reply {
    Reply::Silent("no such host".to_owned())
}

fn cluster_with(statuses: Vec<MemberStatus>) -> Cluster {
    Cluster { id: 1, running: Vec::new(), endpoints: Vec::new(), has_lost_quorum: false, statuses }
}

/// Returns the next change if all members dial this process.
fn change_when_dialled(
    joiner: &Joiner,
    members: &[Member],
    statuses: Vec<MemberStatus>,
) -> Result<Change, Wait> {
    let streams = members.iter().flat_map(|from| members.iter().map(|to| Some((from.id, to.id))));
    let dials: Vec<Dial> = streams.map(|stream| Dial { cluster_id: 1, stream }).collect();
    next_change(joiner, &cluster_with(statuses), members, &dials)
}

#[test]
fn predecessor_is_removed_only_with_evidence_and_room_for_its_replacement() {
    let (joiner, mut members) = (
        joiner(0, 0),
        vec![new_member(0, 5, false), new_member(1, 6, false), new_member(2, 7, false)],
    );
    let dial = |cluster_id, from| Dial { cluster_id, stream: Some((from, 5)) };
    let after = |dials: &[Dial]| next_change(&joiner, &cluster_with(Vec::new()), &members, dials);
    assert_eq!(after(&[dial(1, 6), dial(2, 7)]), Err(Wait::NotDialled(MemberId(5))));
    assert_eq!(after(&[dial(1, 6), dial(1, 7)]), Ok(Change::Remove(5)));

    let peer = MemberStatus { member_id: Some(6), ..MemberStatus::default() };
    let connected = MemberStatus { connected_members: vec![5, 6], ..peer.clone() };
    assert_eq!(
        change_when_dialled(&joiner, &members, vec![connected]),
        Err(Wait::PredecessorIsAlive(MemberId(5)))
    );
    let recent = vec![MemberStatus { is_recent_replacement: true, ..peer }];
    let limited = Wait::TooManyReplacements { id: MemberId(5), others: "m1".to_owned() };
    assert_eq!(change_when_dialled(&joiner, &members, recent.clone()), Err(limited));
    members.extend([new_member(3, 8, false), new_member(4, 9, false)]);
    assert_eq!(change_when_dialled(&joiner, &members, recent), Ok(Change::Remove(5)));
    members.push(new_member(5, 10, true));
    assert!(matches!(
        change_when_dialled(&joiner, &members, Vec::new()),
        Err(Wait::OtherLearner(_))
    ));
}

#[test]
fn cluster_with_other_names_urls_or_token_is_foreign() {
    let listed = new_member(1, 6, false);
    let moved = Member { peer_urls: vec![url(9)], ..new_member(2, 7, false) };
    for (members, token, is_foreign) in [
        (vec![Member { name: "billing".to_owned(), ..listed.clone() }], "t", true),
        (vec![listed.clone(), moved.clone()], DEFAULT_TOKEN, true),
        (vec![listed.clone(), moved], "t", false),
        (vec![listed.clone()], "t-2", true),
        (vec![listed.clone()], &bootstrap_token("t", 5), false),
        (vec![listed.clone(), new_member(8, 8, false)], DEFAULT_TOKEN, false),
        (vec![listed, new_member(0, 5, false)], "other", false),
    ] {
        let mut peers = peers([waiting(0), Reply::Running { cluster_id: 1, members }, silent()]);
        peers[1].status = Some(MemberStatus { token: token.to_owned(), ..MemberStatus::default() });
        match survey(&joiner(0, 0), &peers) {
            Err(Wait::Foreign { .. }) if is_foreign => {}
            Ok(Found::Cluster(_)) if !is_foreign => {}
            other => panic!("{other:?} for {peers:?}"),
        }
    }
}

#[test]
fn second_cluster_with_the_same_names_and_token_is_foreign_while_the_listed_member_responds() {
    let members = vec![
        new_member(1, 6, false),
        Member { peer_urls: vec![url(9)], ..new_member(2, 7, false) },
    ];
    let mut peers =
        peers([waiting(0), Reply::Running { cluster_id: 9, members }, running(1, &[2])]);
    peers[1].status = Some(MemberStatus { token: "t".to_owned(), ..MemberStatus::default() });
    assert!(matches!(survey(&joiner(0, 0), &peers), Ok(Found::Cluster(Cluster { id: 1, .. }))));
}

#[test]
fn auto_join_bootstraps_only_if_every_member_says_that_it_has_no_data() {
    let replies = |member| {
        let status = || joiner(member, 0).status;
        [
            waiting(member),
            running(1, &[0, 1, 2]),
            running(2, &[0, 1, 2]),
            // The cluster of another release, and a learner that has no entries yet.
            running(3, &[7]),
            running(1, &[]),
            silent(),
            waiting((member + 1) % 3),
            Reply::Waiting(JoinerStatus { first: "m2".to_owned(), ..status() }),
            Reply::Waiting(JoinerStatus { token: "other".to_owned(), ..status() }),
            Reply::Waiting(JoinerStatus { has_old_data: true, ..status() }),
        ]
    };
    for (member, combination) in (0..3).flat_map(|member| (0..1000).map(move |all| (member, all))) {
        let kinds = [combination % 10, combination / 10 % 10, combination / 100];
        let peers = peers((0..3).map(|peer| replies(peer)[kinds[peer]].clone()));
        let found = survey(&joiner(member, 0), &peers);
        assert_eq!(found == Ok(Found::NoCluster), member == 0 && combination == 0, "{peers:?}");
        let joins = kinds[member] == 0 && kinds.contains(&1) != kinds.contains(&2);
        assert_eq!(matches!(found, Ok(Found::Cluster(_))), joins, "m{member}: {peers:?}");
    }
}

#[test]
fn auto_join_bootstraps_a_list_of_one_unless_that_is_forbidden_or_hides_old_data() {
    let mut joiner = joiner(0, 0);
    assert_eq!(survey(&joiner, &[]), Ok(Found::NoCluster));
    joiner.status.has_old_data = true;
    assert_eq!(survey(&joiner, &[]), Err(Wait::OldData("m0".to_owned())));
    joiner.may_bootstrap = false;
    assert_eq!(survey(&joiner, &[]), Err(Wait::BootstrapForbidden));
}

#[test]
fn auto_join_removes_no_member_that_may_be_alive() {
    let cluster = || running(1, &[0, 1, 2]);
    for at_own_url in [cluster(), Reply::Waiting(joiner(0, 1).status)] {
        let peers = peers([at_own_url, cluster(), cluster()]);
        assert_eq!(survey(&joiner(0, 0), &peers), Err(Wait::Duplicate));
    }
    let elsewhere = Member { peer_urls: vec![url(9)], ..new_member(0, 5, false) };
    let change =
        change_when_dialled(&joiner(0, 0), &[elsewhere, new_member(1, 6, false)], Vec::new());
    assert_eq!(change, Err(Wait::NameTaken { id: MemberId(5), urls: url(9) }));
}

#[test]
fn auto_join_prefers_voters_that_respond_and_notices_a_lost_quorum() {
    let find = |replies: [Reply; 3]| find_own_cluster("m0", 1, &peers(replies)).unwrap();
    let found = find([waiting(0), silent(), running(1, &[0, 1, 2])]);
    assert_eq!(
        (found.endpoints, found.has_lost_quorum),
        (vec!["http://m2:2379".to_owned()], false)
    );
    assert!(find([waiting(0), waiting(1), running(1, &[0, 1, 2])]).has_lost_quorum);
    assert!(find([waiting(0), silent(), running(1, &[0, 2])]).has_lost_quorum);
}

/// The next step of a simulated process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Down,
    Survey,
    /// The member list that decided on this change may be out of date by now.
    Change(Change),
    CreateWal(u64),
    Run(u64),
}

/// Members on an unreliable network, and a model of the cluster's checks.
struct World {
    steps: Vec<Step>,
    /// The member id in each WAL.
    disks: Vec<Option<u64>>,
    members: Vec<Member>,
    /// Ids with which a WAL was created.
    used_ids: BTreeSet<u64>,
    last_id: u64,
    random: StdRng,
}

impl World {
    fn is_up(&self, id: u64) -> bool {
        self.steps.contains(&Step::Run(id))
    }

    /// Returns whether a majority of the voters has this property.
    fn has_quorum(&self, counts: impl Fn(u64) -> bool) -> bool {
        let voters = || self.members.iter().filter(|listed| !listed.is_learner);
        2 * voters().filter(|listed| counts(listed.id)).count() > voters().count()
    }

    fn can_commit(&self) -> bool {
        self.has_quorum(|id| self.is_up(id))
    }

    fn reply(&self, member: usize) -> Reply {
        match self.steps[member] {
            Step::Down | Step::CreateWal(_) => silent(),
            Step::Survey | Step::Change(_) => waiting(member),
            Step::Run(_) => Reply::Running { cluster_id: 1, members: self.members.clone() },
        }
    }

    fn survey(&mut self, member: usize, has_faults: bool) -> Step {
        let count = self.steps.len();
        let mut replies = Vec::new();
        for peer in 0..count {
            let stale_address = self.random.random_range(0..count);
            replies.push(match self.random.random_range(0..10) {
                0 if has_faults => silent(),
                1 if has_faults => self.reply(stale_address),
                _ => self.reply(peer),
            });
        }
        let joiner = joiner(member, 0);
        match survey(&joiner, &peers(replies)) {
            Ok(Found::NoCluster) => {
                assert!(self.disks.iter().all(Option::is_none), "a second cluster");
                self.last_id += 1;
                self.members = vec![new_member(member, self.last_id, false)];
                Step::CreateWal(self.last_id)
            }
            Ok(Found::Cluster(_)) if self.can_commit() => {
                change_when_dialled(&joiner, &self.members, Vec::new())
                    .map_or(Step::Survey, Step::Change)
            }
            Ok(Found::Cluster(_)) | Err(_) => Step::Survey,
        }
    }

    fn change(&mut self, member: usize, change: Change) -> Step {
        let blocks = |listed: &Member| listed.is_learner || listed.peer_urls == [url(member)];
        match change {
            _ if !self.can_commit() => {}
            Change::Remove(id) => {
                assert!(!self.disks.contains(&Some(id)), "removed a member that has its data");
                self.members.retain(|listed| listed.id != id);
            }
            Change::Add if self.members.iter().any(blocks) => {}
            Change::Add => {
                self.last_id += 1;
                let (name, client_urls) = Default::default();
                self.members.push(Member {
                    name,
                    client_urls,
                    ..new_member(member, self.last_id, true)
                });
                return Step::CreateWal(self.last_id);
            }
        }
        Step::Survey
    }

    fn step(&mut self, has_faults: bool) {
        let member = self.random.random_range(0..self.steps.len());
        if has_faults && self.random.random_ratio(1, 8) {
            self.steps[member] = Step::Down;
            // Without a majority of the disks, only an operator can help.
            let lost = self.disks[member];
            let survives = self.has_quorum(|id| lost != Some(id) && self.disks.contains(&Some(id)));
            let is_learner =
                self.members.iter().any(|listed| listed.is_learner && lost == Some(listed.id));
            if (survives || is_learner) && self.random.random_ratio(1, 2) {
                self.disks[member] = None;
            }
            return;
        }
        self.steps[member] = match self.steps[member] {
            Step::Down => self.disks[member].map_or(Step::Survey, Step::Run),
            Step::Survey => self.survey(member, has_faults),
            Step::Change(change) => self.change(member, change),
            Step::CreateWal(id) => {
                assert!(self.used_ids.insert(id), "an old id");
                self.disks[member] = Some(id);
                Step::Run(id)
            }
            Step::Run(id) => {
                if self.can_commit() {
                    let promoted = self.members.iter_mut().find(|listed| listed.id == id).unwrap();
                    *promoted = new_member(member, id, false);
                }
                Step::Run(id)
            }
        };
    }
}

#[test]
fn auto_join_ends_with_one_cluster_of_voters_after_kills_and_lost_disks() {
    for seed in 0..300 {
        let count = [2, 3, 5][usize::try_from(seed % 3).unwrap()];
        let mut world = World {
            steps: vec![Step::Down; count],
            disks: vec![None; count],
            members: Vec::new(),
            used_ids: BTreeSet::new(),
            last_id: 0,
            random: StdRng::seed_from_u64(seed),
        };
        for step in 0..800 {
            world.step(step < seed);
        }
        let mut members = world.members.clone();
        members.sort_by(|one, other| one.name.cmp(&other.name));
        let voters =
            (0..count).map(|member| new_member(member, world.disks[member].unwrap_or(0), false));
        assert_eq!(members, voters.collect::<Vec<_>>(), "seed {seed}: {:?}", world.steps);
    }
}

#[test]
fn refused_joiner_names_the_member_that_is_down() {
    let members = [0, 1, 2].map(|member| new_member(member, member as u64 + 1, false));
    let connected = |connected_members| MemberStatus { connected_members, ..Default::default() };
    let explain = |statuses| {
        let cluster = Cluster {
            id: 1,
            running: vec!["m0".to_owned()],
            endpoints: Vec::new(),
            has_lost_quorum: false,
            statuses,
        };
        explain_refusal(Wait::Unhealthy(String::new()), &joiner(3, 1), &cluster, &members)
    };
    assert_eq!(
        explain(vec![connected(vec![1, 2])]),
        Wait::MemberDown { id: MemberId(3), name: "m2".into(), urls: url(2) }
    );
    assert_eq!(explain(vec![connected(vec![1, 2, 3])]), Wait::Unhealthy(String::new()));
    // Members of etcd have no status, and so give no evidence.
    assert_eq!(explain(Vec::new()), Wait::Unhealthy(String::new()));
}
