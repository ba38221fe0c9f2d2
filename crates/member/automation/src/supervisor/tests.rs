//! The choice of repairs. The simulator tests the other decisions.

use super::*;

const LEADER: u64 = 1;
const COMMIT: u64 = 100;

/// A leader whose members are all connected, and have all entries.
struct Leader {
    supervisor: Supervisor,
    facts: Facts,
    statuses: BTreeMap<u64, PeerStatus>,
}

impl Leader {
    fn new(voters: u64) -> Self {
        let ids = 1..=voters;
        let member = |id| Member { id, name: format!("m{id}"), ..Member::default() };
        let facts = Facts {
            own: MemberStatus { connected_members: ids.clone().collect(), ..Default::default() },
            term: 2,
            leader: LEADER,
            commit: COMMIT,
            members: ids.clone().map(member).collect(),
            match_indexes: ids.map(|id| (id, COMMIT)).collect(),
            ..Facts::default()
        };
        let mut supervisor = Supervisor::new(Settings {
            member_id: LEADER,
            election: Duration::from_secs(1),
            leader_priority: 0,
            promotes_learners: false,
        });
        supervisor.observe(&facts, Duration::ZERO);
        let statuses = (2..=voters).map(|id| (id, PeerStatus::Known(MemberStatus::default())));
        Self { supervisor, facts, statuses: statuses.collect() }
    }

    fn set_request(&mut self, member: u64) {
        let status = MemberStatus { wants_repair: true, ..MemberStatus::default() };
        self.statuses.insert(member, PeerStatus::Known(status));
    }

    /// Returns the member that is sent the database at this time.
    fn repaired(&mut self, seconds: u64) -> Option<u64> {
        let now = Duration::from_secs(seconds);
        self.supervisor.observe(&self.facts, now);
        let statuses = self.statuses.clone().into_iter().collect();
        self.supervisor.decide(&self.facts, statuses, now).into_iter().find_map(|action| {
            if let Action::Repair(member) = action { Some(member) } else { None }
        })
    }
}

#[test]
fn member_is_repaired_even_if_the_quorum_needs_it() {
    let mut leader = Leader::new(2);
    leader.set_request(2);
    assert_eq!(leader.repaired(0), Some(2));
}

#[test]
fn pause_between_repairs_doubles_until_the_member_stops_asking() {
    let mut leader = Leader::new(3);
    leader.set_request(2);
    let times = Vec::from_iter((0..100).filter(|seconds| leader.repaired(*seconds).is_some()));
    assert_eq!(times, [0, 10, 30, 70]);

    // Silence does not end the backoff.
    leader.statuses.insert(2, PeerStatus::Unreachable);
    assert_eq!(leader.repaired(100), None);
    leader.set_request(2);
    assert_eq!(leader.repaired(101), None);

    leader.statuses.insert(2, PeerStatus::Known(MemberStatus::default()));
    assert_eq!(leader.repaired(102), None);
    leader.set_request(2);
    assert_eq!(leader.repaired(103), Some(2));
}

#[test]
fn member_whose_repairs_fail_does_not_hold_up_another() {
    let mut leader = Leader::new(3);
    leader.set_request(2);
    leader.set_request(3);
    assert_eq!([0, 1, 2].map(|seconds| leader.repaired(seconds)), [Some(2), Some(3), None]);
}
