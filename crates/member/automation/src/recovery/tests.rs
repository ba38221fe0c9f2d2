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
        has_v2_writes: false,
        peer_urls: &address("a").1,
        members: &members(names),
        initial_cluster: &[],
        recovered,
    };
    starter.check(peers).err().map(|Rival { id: ClusterId(id), gives_way, .. }| (id, gives_way))
}

/// Returns the only member of cluster 4, with this record and so many writes of its own.
fn founder(is_starting: bool, record: Recovered, writes: i64) -> [Peer; 1] {
    let applied = Some((1, record.first_revision + writes));
    let status = status(is_starting, Some(record)).map(|status| MemberStatus { applied, ..status });
    [peer("b", 4, "b", status)]
}

fn replacing(id: u64, former: &str) -> Recovered {
    Recovered { replaced: vec![id], ..record(former) }
}

#[test]
fn exactly_one_of_two_starting_siblings_gives_way() {
    let own = record("bc");
    let restored = |id, is_starting| [peer("b", id, "b", status(is_starting, Some(record("ac"))))];
    assert_eq!(start("a", Some(&own), &restored(4, true)), Some((4, true)));
    assert_eq!(start("a", Some(&own), &restored(6, true)), Some((6, false)));
    assert_eq!(start("a", Some(&own), &restored(4, false)), Some((4, false)));

    // A sibling with a write goes first, also at a lower revision.
    let earlier = Recovered { first_revision: 9, ..record("ac") };
    assert_eq!(start("a", Some(&own), &founder(true, earlier.clone(), 0)), Some((4, true)));
    assert_eq!(start("a", Some(&own), &founder(true, earlier, 1)), Some((4, false)));
    // One of the two records must name the other member.
    let stranger = founder(false, record("xy"), 0);
    assert_eq!(start("a", Some(&own), &stranger), Some((4, false)));
    assert_eq!(start("a", Some(&record("c")), &stranger), None);
    assert_eq!(start("a", Some(&record("c")), &restored(4, false)), Some((4, false)));
}

#[test]
fn replaced_cluster_gives_way_to_its_successor_and_never_the_reverse() {
    let old = |record| start("abc", None, &founder(true, record, 0));
    assert_eq!(old(replacing(5, "ac")), Some((4, false)));
    assert_eq!(old(record("ac")), Some((4, false)));
    // A file was restored over the data of a stray cluster.
    assert_eq!(old(replacing(6, "ac")), Some((4, false)));
    assert_eq!(old(replacing(6, "xy")), None);

    let serving = ["b", "c"].map(|name| peer(name, 4, "abc", status(false, None)));
    assert_eq!(start("a", Some(&record("bc")), &serving), None);
    // Both were recovered, one from the other.
    let source = Source { cluster_id: Some(4), ..Source::default() };
    let later = Recovered { source, ..record("bc") };
    assert_eq!(start("a", Some(&later), &founder(false, record("ac"), 1)), None);
    let successor = founder(true, replacing(5, "ac"), 0);
    assert_eq!(start("a", Some(&record("bc")), &successor), Some((4, false)));
}

#[test]
fn recovered_cluster_in_use_gives_way_to_no_other() {
    let own = record("bc");
    assert!(!own.is_in_use(REVISION_BUMP, &members("a")));
    assert!(own.is_in_use(REVISION_BUMP + 1, &members("a")));
    let [sibling] = founder(false, record("ac"), 1);
    assert_eq!(start("ac", Some(&own), std::slice::from_ref(&sibling)), None);
    // This member has joined, and `c` has the record.
    let first = peer("c", 5, "ac", status(true, Some(record("ab"))));
    assert_eq!(start("ac", None, &[sibling, first]), None);
}

#[test]
fn record_of_a_whole_cluster_stops_only_the_cluster_that_it_has_replaced() {
    let whole = [peer("b", 4, "bde", status(false, Some(replacing(5, ""))))];
    assert_eq!(start("abc", None, &whole), Some((4, false)));
    assert_eq!(start("a", None, &whole), None);

    let beside =
        |names| start("a", None, &[peer("b", 4, names, status(false, Some(record("ac"))))]);
    assert_eq!(beside("bc"), Some((4, false)));
    assert_eq!(beside("bcd"), None);
    // Two of five are still missing.
    assert!(record("acde").is_open(&members("bcd")));
    assert!(!record("").is_open(&[]));
}

#[test]
fn whole_recovered_cluster_gives_way_only_to_its_successor() {
    let gives_way_to = |record| {
        let starter = Starter {
            cluster_id: 5,
            revision: REVISION_BUMP + 20,
            has_v2_writes: false,
            peer_urls: &address("a").1,
            members: &members("acd"),
            initial_cluster: &[],
            recovered: None,
        };
        starter.check(&founder(false, record, 0)).is_err()
    };
    assert!(!gives_way_to(replacing(3, "ac")));
    assert!(gives_way_to(replacing(5, "ac")));
    assert!(gives_way_to(Recovered { first_revision: 2 * REVISION_BUMP, ..record("ac") }));
}

#[test]
fn record_has_the_replaced_clusters_only_if_all_are_known() {
    let replaced = |recovered| {
        let end = Source { cluster_id: Some(5), ..Source::default() };
        let data = Data { end, recovered, ..Data::default() };
        Recovered::new(Some(&data), Vec::new(), Source::default(), 0).replaced
    };
    assert_eq!(replaced(None), [5]);
    assert_eq!(replaced(Some(replacing(4, "bc"))), [5, 4]);
    assert!(replaced(Some(record("bc"))).is_empty());
    assert_eq!(replaced(Some(record(""))), [5]);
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
            has_v2_writes: false,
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
    assert_eq!(asked("ade", "bcfg", "ax"), "debcfg");
}

#[test]
fn start_files_of_0_5_are_read() {
    let read = |name: &str, content: &str| {
        StartFiles::read(|asked| match asked == name {
            true => Ok(content.as_bytes().to_vec()),
            false => Err(std::io::ErrorKind::NotFound.into()),
        })
    };
    let hindrance = |name, content| {
        let found = read(name, content).and_then(|files| files.check()).err();
        found.map(|hindrance| (hindrance.forbids_start(), hindrance))
    };
    let superseded = Hindrance::Superseded("a separate cluster".to_owned());
    assert_eq!(hindrance("SUPERSEDED", "a separate cluster\n"), Some((true, superseded)));
    let removed = r#"{"state":"removed","is_confirmed":true}"#;
    assert_eq!(hindrance("auto-join", removed), Some((false, Hindrance::Removed)));
    assert_eq!(hindrance("auto-join", r#"{"state":"learner","id":1}"#), None);
    for (name, guard) in [("JOIN", Guard::Join), ("RESET", Guard::AddByHand)] {
        let files = read(name, "b=http://b:2380\n").unwrap();
        assert_eq!((files.reset, files.to_join.len()), (Some(guard), 1));
        assert_eq!(files.check(), Err(Hindrance::Reset));
    }
    let json = r#"{"former_peers":[["b",["http://b"]]],"source":{},"first_revision":1000000000}"#;
    assert_eq!(read("RECOVERED", json).unwrap().recovered, Some(record("b")));
    assert!(matches!(hindrance("RECOVERED", "{"), Some((true, Hindrance::Damaged { .. }))));
    let denied = StartFiles::read(|_| Err(std::io::ErrorKind::PermissionDenied.into()));
    assert!(denied.unwrap_err().forbids_start());
}

#[test]
fn member_is_not_its_own_former_peer_at_the_default_url() {
    let peer_urls = vec!["http://localhost:2380".to_owned()];
    let members = vec![Member { id: 7, name: "default".into(), peer_urls, ..Member::default() }];
    for (member_id, count) in [(7, 0), (8, 1)] {
        let data = Data { member_id: Some(member_id), members: members.clone(), ..Data::default() };
        assert_eq!(former_peers(&address("a").1, Some(&data), &[], &[]).len(), count);
    }
}
