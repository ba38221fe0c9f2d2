//! Each rule on both sides of its limit. The model in `testkit` checks how they work together.

mod plans;

use ids::ClusterId;

use super::*;
use crate::MemberStatus;

fn address(name: &str) -> Address {
    (name.to_owned(), vec![format!("http://{name}")])
}

fn members(names: &str) -> Vec<Member> {
    let member = |name: char| {
        let (name, peer_urls) = address(&name.to_string());
        Member { id: u64::from(name.as_bytes()[0]), name, peer_urls, ..Member::default() }
    };
    names.chars().map(member).collect()
}

fn record(former: &str) -> Recovered {
    Recovered {
        former_peers: addresses(&members(former)),
        first_revision: REVISION_BUMP,
        ..Recovered::default()
    }
}

fn peer(name: &str, cluster_id: u64, names: &str, status: Option<MemberStatus>) -> Peer {
    let (name, urls) = address(name);
    Peer { name, urls, reply: Reply::Running { cluster_id, members: members(names) }, status }
}

fn status(is_starting: bool, recovered: Option<Recovered>) -> Option<MemberStatus> {
    let applied = Some((1, recovered.as_ref().map_or(9, |record| record.first_revision)));
    Some(MemberStatus {
        is_starting,
        applied,
        recovered: recovered.map(Box::new),
        ..Default::default()
    })
}

/// Checks the start of the member `a` in cluster 5. Returns the rival, and whether that gives way.
fn start(names: &str, recovered: Option<&Recovered>, peers: &[Peer]) -> Option<(u64, bool)> {
    let starter = Starter {
        cluster_id: 5,
        revision: recovered.map_or(9, |record| record.first_revision),
        peer_urls: &address("a").1,
        members: &members(names),
        initial_cluster: &[],
        recovered,
    };
    starter.check(peers).err().map(|Rival { id: ClusterId(id), gives_way, .. }| (id, gives_way))
}

#[test]
fn exactly_one_of_two_starting_clusters_gives_way() {
    let own = record("bc");
    let restored = |id, is_starting| [peer("b", id, "b", status(is_starting, Some(record("ac"))))];
    assert_eq!(start("a", Some(&own), &restored(4, true)), Some((4, true)));
    assert_eq!(start("a", Some(&own), &restored(6, true)), Some((6, false)));
    assert_eq!(start("a", Some(&own), &restored(4, false)), Some((4, false)));

    // The old cluster gives way to the new one, whatever their IDs.
    let old = ["b", "c"].map(|name| peer(name, 6, "abc", status(true, None)));
    assert_eq!(start("a", Some(&own), &old), Some((6, true)));
    assert_eq!(start("abc", None, &restored(4, true)), Some((4, false)));
}

#[test]
fn only_a_related_cluster_with_a_quorum_is_a_rival() {
    let own = record("bc");
    let etcd = |name| peer(name, 4, "abc", None);
    assert_eq!(start("a", Some(&own), &[etcd("b")]), None);
    assert_eq!(start("a", Some(&own), &[etcd("b"), etcd("c")]), Some((4, false)));
    let apart = ["b", "c"].map(|name| {
        let connected_members = vec![u64::from(name.as_bytes()[0])];
        peer(name, 4, "abc", Some(MemberStatus { connected_members, ..Default::default() }))
    });
    assert_eq!(start("a", Some(&own), &apart), None);
    // Another cluster has the address of a member, or of a former one.
    assert_eq!(start("abc", None, &[peer("b", 4, "b", status(false, Some(record("xy"))))]), None);
    assert_eq!(start("a", Some(&own), &[peer("b", 4, "x", None)]), None);
    let unrelated = ["b", "c"].map(|name| peer(name, 4, "bc", None));
    assert_eq!(start("a", Some(&own), &unrelated), None);
    // A member's machine was restored under another name.
    let mut renamed = peer("x", 4, "x", status(false, Some(record("ac"))));
    renamed.name = "b".to_owned();
    assert_eq!(start("abc", None, &[renamed]), Some((4, false)));
    // The cluster is whole again on other machines.
    assert_eq!(start("axy", Some(&own), &[etcd("b"), etcd("c")]), None);
}

#[test]
fn member_starts_if_its_cluster_serves_without_it() {
    let rival = peer("e", 4, "e", status(false, Some(record("abcd"))));
    let peers = |is_starting| {
        let own = ["b", "c", "d"].map(|name| peer(name, 5, "abcde", status(is_starting, None)));
        [&own[..], std::slice::from_ref(&rival)].concat()
    };
    assert_eq!(start("abcde", None, &peers(false)), None);
    assert_eq!(start("abcde", None, &peers(true)), Some((4, false)));
}

#[test]
fn members_in_a_backup_are_former_peers_only_for_one_of_them() {
    let in_backup = addresses(&members("abc"));
    let former = |name| former_peers(&address(name).1, None, &[address(name)], &in_backup);
    assert_eq!(former("a"), addresses(&members("bc")));
    assert_eq!(former("rehearsal"), []);
    assert!(is_retired(&address("a").1, &[peer("b", 4, "bcd", None)]));
    assert!(!is_retired(&address("a").1, &[peer("b", 4, "abc", None)]));
}

#[test]
fn backups_have_more_if_they_are_longer_or_have_replaced_the_entry() {
    let end = |term, uncommitted_term| BackupEnd { index: 520, term, uncommitted_term };
    assert!(end(3, None).has_more_than(519));
    assert!(!end(3, None).has_more_than(520));
    assert!(!end(3, Some(3)).has_more_than(560));
    assert!(end(3, Some(2)).has_more_than(560));
    // An entry of an earlier term can be committed after a later leader has written its own at that index.
    assert!(end(3, Some(4)).has_more_than(560));
    assert!(!end(0, Some(2)).has_more_than(560));
}

#[test]
fn only_the_own_cluster_or_its_successor_makes_data_unnecessary() {
    use reset::is_later;
    assert!(is_later(true, 500, 500));
    assert!(!is_later(true, 499, 500));
    assert!(is_later(false, 1_000_000_480, 500));
    assert!(!is_later(false, 9_000, 500));
    // The old cluster has come back beside the recovered one, and a second recovery beside the first.
    assert!(!is_later(false, 520, 1_000_000_500));
    assert!(!is_later(false, 1_000_000_600, 1_000_000_500));
}

#[test]
fn member_with_an_unknown_program_is_reset_only_if_etcd_would_not_bootstrap() {
    let cluster = Working {
        id: 5,
        members: members("b"),
        statuses: vec![MemberStatus::default()],
        revision: Some(9),
        may_join: true,
    };
    let plan = |is_state_existing| {
        let (name, peer_urls) = address("a");
        let settings = Settings {
            name,
            peer_urls,
            initial_cluster: Vec::new(),
            is_state_existing,
            has_auto_join: true,
            program: Program::Unknown,
        };
        plan_reset(&settings, None, &cluster, ResetOptions::default()).map(|plan| plan.guard)
    };
    assert!(matches!(plan(false), Err(Refusal::UnknownProgram { .. })));
    assert_eq!(plan(true), Ok(Guard::Join));
}

#[test]
fn guard_decides_the_first_start() {
    for has_auto_join in [false, true] {
        assert_eq!(first_start(None, has_auto_join), FirstStart::AsConfigured);
        assert_eq!(first_start(Some(Guard::Join), has_auto_join), FirstStart::AutoJoin);
    }
    assert_eq!(first_start(Some(Guard::AddByHand), false), FirstStart::AsAdded);
    assert_eq!(first_start(Some(Guard::AddByHand), true), FirstStart::AutoJoin);
}

#[test]
fn starter_asks_former_and_configured_peers_until_its_cluster_is_whole() {
    let asked = |names: &str, former: &str, configured: &str| {
        let starter = Starter {
            cluster_id: 5,
            revision: 9,
            peer_urls: &address("a").1,
            members: &members(names),
            initial_cluster: &addresses(&members(configured)),
            recovered: Some(&record(former)),
        };
        starter.peers_to_ask().into_iter().map(|(name, _)| name).collect::<String>()
    };
    assert_eq!(asked("a", "bc", "axy"), "bcxy");
    assert_eq!(asked("ad", "bc", "ax"), "dbc");
    assert_eq!(asked("ad", "b", ""), "d");
    assert_eq!(asked("ade", "bcfg", "ax"), "de");
}

#[test]
fn cluster_at_a_former_peer_is_a_rival_if_it_is_the_old_one_or_may_be_a_recovered_one() {
    let own = record("bc");
    let is_rival = |own: &Recovered, names, status: Option<MemberStatus>| {
        let peers = ["b", "c"].map(|name| peer(name, 4, names, status.clone()));
        start("a", Some(own), &peers).is_some()
    };
    let at = |revision| Some(MemberStatus { applied: Some((1, revision)), ..Default::default() });
    assert!(!is_rival(&own, "bc", at(REVISION_BUMP - 1)));
    assert!(is_rival(&own, "bc", at(REVISION_BUMP)));
    let small = Recovered { first_revision: 9, ..record("xy") };
    assert!(is_rival(&own, "bc", status(false, Some(small))));
    let source = Source { cluster_id: Some(4), ..Source::default() };
    assert!(is_rival(&Recovered { source, ..own.clone() }, "bc", None));
    assert_eq!(start("a", Some(&own), &[peer("b", 4, "b", None)]), Some((4, false)));

    // Data does not give way to an empty cluster.
    let with_data = Recovered { source: Source { revision: 2, ..source }, ..own.clone() };
    assert!(!is_rival(&with_data, "bc", at(1)) && is_rival(&with_data, "bc", at(2)));
    assert!(is_rival(
        &Recovered { source: Source { revision: 1, ..source }, ..own.clone() },
        "bc",
        at(1)
    ));

    // The old cluster lists this member under its name, or at its URL.
    for change in [
        |member: &mut Member| member.name.push('2'),
        |member: &mut Member| member.peer_urls.clear(),
    ] {
        let mut list = members("abc");
        change(&mut list[0]);
        let reply = || Reply::Running { cluster_id: 4, members: list.clone() };
        let peers = ["b", "c"].map(|name| Peer { reply: reply(), ..peer(name, 4, "", None) });
        assert_eq!(start("a", Some(&own), &peers), Some((4, false)));
    }
    // A former peer counts only at its recorded URL.
    let moved = Peer { urls: address("elsewhere").1, ..peer("b", 4, "b", None) };
    assert_eq!(start("a", Some(&own), &[moved]), None);
}
