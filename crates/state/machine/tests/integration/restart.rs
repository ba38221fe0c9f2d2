//! Restarts with other flags, and members that apply the log later than the others. All must have the same voters.

#![allow(clippy::wildcard_enum_match_arm, reason = "a test stops at what it does not expect")]

use backend::schema::{Bucket, members};
use machine::{
    Applied, ConfChangeContext, Effect, Member, Options, Payload, RequestError, Version,
};
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{AuthRoleAddRequest, AuthUserAddRequest};
use proto::raftpb::ConfChangeType::{
    ConfChangeAddLearnerNode, ConfChangeAddNode, ConfChangeRemoveNode, ConfChangeUpdateNode,
};
use proto::{membershippb, raftpb};

use crate::common::{self, Fixture, MEMBER};

const V3_5: Version = Version::EMULATED[0];
const V3_6: Version = Version::EMULATED[1];

fn change(kind: raftpb::ConfChangeType, id: u64, peer_url: &str, is_promote: bool) -> Payload {
    let is_learner = kind == ConfChangeAddLearnerNode;
    let member =
        Member { id, peer_urls: vec![peer_url.to_owned()], is_learner, ..Member::default() };
    Payload::ConfChange(raftpb::ConfChange {
        id: 1,
        r#type: kind.into(),
        node_id: id,
        context: Some(ConfChangeContext { member, is_promote }.encode().into()),
    })
}

fn add(id: u64) -> Payload {
    change(ConfChangeAddNode, id, &format!("http://m{id}:2380"), false)
}

fn add_learner(id: u64) -> Payload {
    change(ConfChangeAddLearnerNode, id, &format!("http://m{id}:2380"), false)
}

fn promote(id: u64) -> Payload {
    change(ConfChangeAddNode, id, "", true)
}

fn update(id: u64) -> Payload {
    change(ConfChangeUpdateNode, id, &format!("http://moved{id}:2380"), false)
}

fn remove(id: u64) -> Payload {
    change(ConfChangeRemoveNode, id, "", false)
}

fn options(version: Version, learners_max: usize) -> Options {
    Options { learners_max, ..Options::new(MEMBER, version) }
}

fn apply_all(fixture: &mut Fixture, log: &[Payload]) -> Vec<Applied> {
    log.iter().map(|payload| fixture.apply(payload.clone())).collect()
}

fn refusals(applied: &[Applied]) -> Vec<RequestError> {
    let outcomes = applied.iter().filter_map(|applied| applied.outcome.clone());
    outcomes.filter_map(Result::err).collect()
}

fn voters(fixture: &Fixture) -> Vec<u64> {
    let voters = &fixture.machine.conf_state().voters;
    voters.iter().copied().filter(|voter| *voter != MEMBER).collect()
}

/// Applies a log, restarts with other options, and applies the log again. Returns the other voters before and after the restart.
fn restart_with(first: Options, then: Options, log: &[Payload]) -> (Vec<u64>, Vec<u64>) {
    let mut fixture = Fixture::with(first);
    apply_all(&mut fixture, log);
    fixture.commit();
    let before = voters(&fixture);
    let members = fixture.machine.membership().clone();
    fixture.options = then;
    let mut fixture = fixture.restart();
    apply_all(&mut fixture, log);
    assert_eq!(fixture.machine.membership(), &members);
    (before, voters(&fixture))
}

#[test]
fn learner_promotion_survives_restart_with_lower_max_learners() {
    let log = [
        add(MEMBER),
        add_learner(2),
        add_learner(3),
        add_learner(4),
        promote(3),
        promote(4),
        promote(2),
    ];
    let (before, after) = restart_with(options(V3_6, 3), options(V3_6, 1), &log);
    assert_eq!((before, after), (vec![2, 3, 4], vec![2, 3, 4]));
}

#[test]
fn learner_refusal_survives_restart_with_higher_max_learners() {
    let log = [add(MEMBER), add_learner(2), add_learner(3), promote(2)];
    let (before, after) = restart_with(options(V3_6, 1), options(V3_6, 3), &log);
    assert_eq!((before, after), (vec![2], vec![2]));
}

/// `member add --learner || member add`: within one second, both create the same id.
#[test]
fn member_id_refused_as_learner_then_added_as_voter_survives_restart() {
    let log = [add(MEMBER), add_learner(2), add_learner(3), add(3), remove(2)];
    for learners_max in [1, 3] {
        let (before, after) = restart_with(options(V3_6, 1), options(V3_6, learners_max), &log);
        assert_eq!((before, after), (vec![3], vec![3]));
    }
}

#[test]
fn learner_promotion_has_the_same_result_after_upgrade_and_downgrade() {
    let log = [add(MEMBER), add_learner(2), update(2), promote(2)];
    for (first, then) in [(V3_5, V3_6), (V3_6, V3_5)] {
        let (before, after) = restart_with(options(first, 1), options(then, 1), &log);
        assert_eq!((before, after), (vec![2], vec![2]));
    }
}

/// Up to 3.5.30, an update of a learner's URLs cleared its learner flag.
#[test]
fn learner_flag_that_an_older_version_cleared_stays_so_after_restart() {
    let log = [add(MEMBER), add_learner(2), update(2)];
    let mut fixture = Fixture::with(options(V3_5, 1));
    apply_all(&mut fixture, &log);
    let learner = fixture.machine.membership().member(2).unwrap().clone();
    let writer = fixture.machine.writer();
    members::put(writer, &Member { is_learner: false, ..learner });
    writer.publish();
    fixture.commit();
    let mut fixture = fixture.restart();
    apply_all(&mut fixture, &log);
    assert!(!fixture.machine.membership().member(2).unwrap().is_learner);
}

/// etcd 3.8 sends snapshots without a document, so the members come from the rows.
#[test]
fn conf_changes_do_not_affect_raft_after_restart_without_document() {
    let mut fixture = Fixture::with(options(V3_6, 1));
    apply_all(&mut fixture, &[add(MEMBER), add(2)]);
    let snapshot = raftpb::Snapshot { data: None, ..fixture.machine.snapshot() };
    let log = [add_learner(2), add(3), add_learner(4), remove(2)];
    let refused = refusals(&apply_all(&mut fixture, &log));
    assert_eq!(refused, [RequestError::MemberExists]);
    let conf_state = fixture.machine.conf_state().clone();
    fixture.commit();
    fixture.snapshot = snapshot;
    let mut fixture = fixture.restart();
    assert_eq!(fixture.machine.conf_state(), &conf_state, "raft starts from this");
    for applied in apply_all(&mut fixture, &log) {
        let [Effect::ConfChange(change)] = &applied.effects[..] else { panic!("{applied:?}") };
        assert_eq!(change.node_id, 0);
    }
    assert_eq!(fixture.machine.conf_state(), &conf_state);
}

/// The cluster grew with `--max-learners=3`, and the flag was lowered later. A new member applies the log from its first entry.
#[test]
fn member_added_with_lower_max_learners_counts_the_same_voters() {
    let publish = Op::ClusterMemberAttrSet(membershippb::ClusterMemberAttrSetRequest {
        member_id: 4,
        member_attributes: Some(membershippb::Attributes {
            name: "m4".into(),
            client_urls: vec!["http://m4:2379".into()],
        }),
    });
    let log = [
        add(MEMBER),
        add_learner(2),
        add_learner(3),
        add_learner(4),
        common::request(publish),
        update(3),
        promote(2),
        promote(3),
        promote(4),
    ];
    let mut old = Fixture::with(options(V3_6, 3));
    apply_all(&mut old, &log);
    let mut new = Fixture::with(options(V3_6, 1));
    let applied = apply_all(&mut new, &log);
    assert_eq!(voters(&new), [2, 3, 4]);
    assert_eq!(new.machine.conf_state(), old.machine.conf_state());
    assert_eq!(new.machine.membership(), old.machine.membership());
    assert_eq!(new.rows(&Bucket::ALL), old.rows(&Bucket::ALL));
    assert!(
        matches!(
            &applied[8].effects[..],
            [Effect::ConfChange(_), Effect::Peer(machine::PeerChange::Add { id: 4, .. })]
        ),
        "connects to the member: {:?}",
        applied[8].effects
    );

    // The same after a restart, also from a snapshot between refusal and promotion.
    let expected = old.machine.membership();
    new.commit();
    for start in [0, 5] {
        let mut begun = Fixture::with(options(V3_6, 1));
        apply_all(&mut begun, &log[..start]);
        let snapshot =
            if start == 0 { raftpb::Snapshot::default() } else { begun.machine.snapshot() };
        new.snapshot = snapshot;
        new = new.restart();
        apply_all(&mut new, &log[start..]);
        assert_eq!(new.machine.membership(), expected, "from entry {start}");
        assert_eq!(new.machine.conf_state(), old.machine.conf_state(), "from entry {start}");
    }
}

/// During an upgrade, members of both versions apply the same entries.
#[test]
fn cluster_version_selects_the_rules_of_members_of_two_versions() {
    let set = |version: &str| {
        common::request(Op::ClusterVersionSet(membershippb::ClusterVersionSetRequest {
            ver: version.into(),
        }))
    };
    let log = [add(MEMBER), set("3.5.0"), add_learner(2), add_learner(3), update(2)];
    let [mut old, mut new] = [V3_5, V3_6].map(|version| Fixture::with(options(version, 2)));
    for member in [&mut old, &mut new] {
        let refused = refusals(&apply_all(member, &log));
        assert_eq!(refused, [RequestError::TooManyLearners], "3.5 has one learner at a time");
    }
    assert_eq!(new.rows(&Bucket::ALL), old.rows(&Bucket::ALL));
    assert_eq!(new.machine.conf_state(), old.machine.conf_state());

    apply_all(&mut new, &[set("3.6.0")]);
    let learners = [add_learner(4), add_learner(5)];
    assert_eq!(refusals(&apply_all(&mut new, &learners)), [RequestError::TooManyLearners]);
}

/// etcd 3.5 keeps the configuration of the old cluster in a restored database.
#[test]
fn conf_state_of_a_restored_database_does_not_affect_voters() {
    let mut fixture = Fixture::with(options(V3_6, 2));
    apply_all(&mut fixture, &[add(MEMBER), add(2)]);
    let old = raftpb::ConfState { voters: vec![77, 78], ..raftpb::ConfState::default() };
    backend::schema::meta::put_conf_state(fixture.machine.writer(), &old.into());
    fixture.machine.writer().publish();
    fixture.commit();
    let mut fixture = fixture.restart();
    apply_all(&mut fixture, &[add(MEMBER), add(2)]);
    assert_eq!(voters(&fixture), [2]);
}

/// etcd proposes such a name without a check. A member that has it in its log must get past that entry at each start.
#[test]
fn name_too_long_for_the_database_is_refused_when_it_is_applied() {
    let name = "n".repeat(32_769);
    let user = AuthUserAddRequest { name: name.clone(), ..AuthUserAddRequest::default() };
    let mut fixture = Fixture::new();
    for op in [Op::AuthUserAdd(user), Op::AuthRoleAdd(AuthRoleAddRequest { name })] {
        assert_eq!(fixture.refused(op), RequestError::Auth(auth::Error::InvalidAuthMgmt));
    }
    fixture.commit();
    assert_eq!(fixture.restart().machine.auth().revision(), 1);
}

#[test]
fn v2_keys_stop_later_versions_unless_the_check_is_skipped() {
    let mut snapshot = Fixture::with(Options::new(MEMBER, V3_5)).machine.snapshot();
    let keys =
        r#"{"Root":{"Path":"/","Children":{"1":{"Path":"/1","Children":{"a":{"Path":"/1/a"}}}}}}"#;
    snapshot.data = Some(keys.into());
    for version in Version::EMULATED {
        for skips_v2_check in [false, true] {
            let options = Options { skips_v2_check, ..Options::new(MEMBER, version) };
            let dir = vfs::sim::SimDisk::new().dir();
            let refusal = common::try_open(&dir, &options, &snapshot).err();
            if version == V3_5 || skips_v2_check {
                assert!(refusal.is_none(), "{version}: {refusal:?}");
            } else {
                assert!(matches!(refusal, Some(machine::OpenError::V2Data { keys: 1, .. })));
            }
        }
    }
}

/// The replayed promotion and update find no row of their member.
#[test]
fn promotion_of_a_member_that_was_removed_later_is_replayed() {
    let log = [add(MEMBER), add_learner(2), promote(2), update(2), remove(2), add(3)];
    for version in Version::EMULATED {
        let (before, after) = restart_with(options(version, 1), options(version, 1), &log);
        assert_eq!((before, after), (vec![3], vec![3]), "{version}");
    }
}
