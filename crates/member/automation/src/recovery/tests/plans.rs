//! The plans and refusals of `recover`, `snapshot restore --in-place` and `reset`.

use super::*;
use crate::origin;

/// The ID of the cluster `abc`, in which the data is that of `a`.
const OWN: u64 = 5;
const OTHER: u64 = 4;

/// Returns members that have run.
fn started(names: &str) -> Vec<Member> {
    let start = |member| Member { client_urls: vec!["http://client".to_owned()], ..member };
    members(names).into_iter().map(start).collect()
}

fn running(name: &str, cluster_id: u64, names: &str) -> Peer {
    Peer {
        reply: Reply::Running { cluster_id, members: started(names) },
        ..peer(name, 0, "", None)
    }
}

fn source(term: u64, committed_revision: i64, revision: i64) -> Source {
    Source { cluster_id: Some(OWN), term: Some(term), revision, committed_revision }
}

/// Returns data at revision 500, of which 490 is committed.
fn data(names: &str) -> Data {
    Data {
        name: "a".to_owned(),
        member_id: Some(b'a'.into()),
        members: started(names),
        is_intact: true,
        last_index: 600,
        end: source(2, 490, 500),
        ..Data::default()
    }
}

fn settings() -> Settings {
    let (name, peer_urls) = address("a");
    Settings {
        name,
        peer_urls,
        initial_cluster: addresses(&members("abc")),
        is_state_existing: true,
        has_auto_join: false,
        program: Program::Retcd,
    }
}

fn working(id: u64, revision: i64) -> Working {
    let statuses = vec![MemberStatus::default()];
    Working { id, members: started("abc"), statuses, revision: Some(revision), may_join: true }
}

fn reset(data: &Data, cluster: &Working) -> Result<ResetPlan, Refusal> {
    plan_reset(&settings(), Some(data), cluster, ResetOptions::default())
}

fn end_at(index: u64) -> BackupEnd {
    BackupEnd { index, term: 2, uncommitted_term: None }
}

#[test]
fn only_committed_writes_count_against_a_later_term() {
    let beyond = |term, revision| source(term, 0, revision).has_writes_beyond(source(2, 490, 500));
    assert_eq!(beyond(1, 900), Some(false));
    assert_eq!([499, 500, 501].map(|revision| beyond(2, revision)), [false, false, true].map(Some));
    assert_eq!([489, 490, 491].map(|revision| beyond(3, revision)), [false, false, true].map(Some));
    let foreign = Source { cluster_id: Some(OTHER), ..source(2, 0, 900) };
    assert_eq!(foreign.has_writes_beyond(source(2, 490, 500)), None);
}

#[test]
fn data_belongs_to_a_cluster_with_its_id_in_which_its_member_has_run() {
    for data in [data("abc"), Data { member_id: None, ..data("abc") }] {
        assert!(data.belongs_to(OWN, &started("ab")));
        assert!(!data.belongs_to(OTHER, &started("abc")));
        assert!(!data.belongs_to(OWN, &started("bc")));
        assert!(!data.belongs_to(OWN, &members("abc")));
    }
    assert!(data("a").is_whole_cluster(&address("a").1));
    assert!(!data("a").is_whole_cluster(&address("b").1));
    assert!(!data("ab").is_whole_cluster(&address("a").1));
}

#[test]
fn any_running_peer_prevents_a_new_cluster() {
    let own = [running("b", OWN, "abcde")];
    let stranger = [running("b", OTHER, "xy")];
    assert_eq!(check_alone(&stranger, Some(&data("abc"))), Ok(()));
    assert!(matches!(check_alone(&own, None), Err(Refusal::PeersRun { .. })));
    assert!(matches!(check_alone(&own, Some(&data("abcde"))), Err(Refusal::OwnClusterRuns { .. })));
    let other = check_alone(&[running("b", OTHER, "b")], Some(&data("a")));
    assert!(matches!(other, Err(Refusal::OtherClusterRuns { .. })));

    assert_eq!(check_alone(&own, Some(&data("abc"))).unwrap_err().steps(), [Step::Start]);
    // Damaged data does not count towards the quorum.
    let damaged = Data { is_intact: false, ..data("abc") };
    assert!(matches!(check_alone(&own, Some(&damaged)), Err(Refusal::OwnClusterRuns { .. })));
    let both = ["b", "c"].map(|name| running(name, OWN, "abc"));
    let steps = check_alone(&both, Some(&damaged)).unwrap_err().steps();
    assert_eq!(steps, [Step::Reset("http://b".to_owned())]);
}

#[test]
fn recovery_takes_the_source_that_has_more_unless_the_cluster_was_replaced() {
    let choice = |index, are_replaced| {
        choose(&data("abc"), Some(Backups { end: end_at(index), are_replaced }))
    };
    assert_eq!(choice(600, false), Ok(Choice::Data));
    assert_eq!(choice(601, false), Ok(Choice::Backups));
    assert_eq!(choice(600, true), Err(Refusal::Replaced));
    let steps = steps_on_other_machines(&address("a").1);
    assert_eq!(steps, [Step::Stop, Step::Reset("http://a".to_owned()), Step::Start]);
}

#[test]
fn restore_does_not_replace_later_writes() {
    let steps = |names, revision, end| {
        check_restore_of_latest(&data(names), &address("a").1, (revision, end), String::new())
            .err()
            .map(|refusal| refusal.steps())
    };
    for revision in [500, 501, 500 - REVISION_BUMP] {
        assert_eq!(steps("abc", revision, None), None);
    }
    assert_eq!(steps("abc", 499, Some(end_at(601))), None);
    assert_eq!(steps("abc", 499, Some(end_at(599))), Some(vec![Step::Recover]));
    assert_eq!(steps("a", 499, None), Some(vec![Step::Start]));
}

#[test]
fn reset_needs_a_cluster_that_is_later_than_the_data() {
    let is_refused =
        |data: &Data, cluster| matches!(reset(data, &cluster), Err(Refusal::NotLater { .. }));
    let own = data("abc");
    assert!(!is_refused(&own, working(OWN, 490)));
    assert!(is_refused(&own, working(OWN, 489)));
    assert!(is_refused(&own, working(OTHER, 9000)));
    assert!(is_refused(&own, Working { revision: None, ..working(OWN, 0) }));
    let forced = ResetOptions { skips_revision_check: true, ..ResetOptions::default() };
    assert!(plan_reset(&settings(), Some(&own), &working(OWN, 1), forced).is_ok());

    let at = |revision| Data { end: source(2, revision, revision), ..data("abc") };
    assert!(!is_refused(&at(1), working(OTHER, 1)));
    assert!(is_refused(&at(2), working(OTHER, 1)));
    // A recovered member without a write of its own stands for the data that it was made from.
    let recovered = Some(Recovered { source: source(2, 490, 500), ..record("bc") });
    let cluster = || working(OTHER, REVISION_BUMP + 500);
    assert!(!is_refused(&Data { recovered: recovered.clone(), ..at(REVISION_BUMP) }, cluster()));
    assert!(is_refused(&Data { recovered, ..at(REVISION_BUMP + 1) }, cluster()));
}

#[test]
fn reset_of_a_removed_member_needs_only_its_clusters_id_and_revision() {
    let without_it = |id, revision| Working { members: started("bc"), ..working(id, revision) };
    let removed = Data { is_removed: true, ..data("abc") };
    assert_eq!(reset(&removed, &without_it(OWN, 490)).unwrap().later_writes, LaterWrites::No);
    assert!(reset(&removed, &without_it(OWN, 489)).is_err());
    assert!(reset(&removed, &without_it(OTHER, 9000)).is_err());
    assert!(reset(&data("abc"), &without_it(OWN, 490)).is_err());
}

#[test]
fn reset_does_not_take_v2_data_at_the_first_revision_for_an_empty_member() {
    let data = Data { has_v2_content: true, end: source(2, 1, 1), ..data("abc") };
    let later_writes = |cluster| reset(&data, &cluster).ok().map(|plan| plan.later_writes);
    assert_eq!(later_writes(working(OTHER, 1)), None);
    assert_eq!(later_writes(working(OWN, 1)), Some(LaterWrites::No));
    let record = Recovered { source: data.end, ..record("") };
    let status = MemberStatus { recovered: Some(Box::new(record)), ..MemberStatus::default() };
    let recovered = Working { statuses: vec![status], ..working(OTHER, REVISION_BUMP + 1) };
    assert_eq!(later_writes(recovered), Some(LaterWrites::Possible(1)));
}

#[test]
fn reset_accepts_a_lower_revision_of_a_cluster_that_was_restored_without_the_member() {
    let restored = |hash| origin::Record::restored(hash, 1, b"ab".map(u64::from).into());
    let later_writes = |own, id, theirs| {
        let status = MemberStatus {
            member_id: Some(b'b'.into()),
            origin: Some(Box::new(theirs)),
            ..MemberStatus::default()
        };
        let cluster = Working { statuses: vec![status], ..working(id, 300) };
        reset(&Data { origin: own, ..data("abc") }, &cluster).ok().map(|plan| plan.later_writes)
    };
    let unrestored = origin::Record::default;
    assert_eq!(later_writes(unrestored(), OWN, restored(7)), Some(LaterWrites::Possible(500)));
    assert_eq!(later_writes(restored(8), OWN, restored(7)), Some(LaterWrites::Possible(500)));
    assert_eq!(later_writes(restored(7), OWN, restored(7)), None);
    assert_eq!(later_writes(restored(7), OWN, unrestored()), None);
    assert_eq!(later_writes(unrestored(), OTHER, restored(7)), None);
}

#[test]
fn reset_warns_of_writes_that_the_running_cluster_lacks() {
    use LaterWrites::{No, Possible, Yes};
    let warning = |revision: i64, record: Option<Recovered>| {
        let status = MemberStatus { recovered: record.map(Box::new), ..MemberStatus::default() };
        let cluster = Working { statuses: vec![status], ..working(OTHER, revision) };
        reset(&data("abc"), &cluster).unwrap().later_writes
    };
    assert_eq!(reset(&data("abc"), &working(OWN, 490)).unwrap().later_writes, No);
    for bump in [REVISION_BUMP, 3 * REVISION_BUMP] {
        let made_from = |revision, source| {
            let record = Recovered { source, first_revision: bump + revision, ..record("") };
            warning(bump + 9000, Some(record))
        };
        assert_eq!([499, 500].map(|revision| made_from(0, source(2, 0, revision))), [Yes, No]);
        // A snapshot file does not tell its cluster.
        let of_file =
            [489, 490, 499, 500, 501].map(|revision| made_from(revision, Source::default()));
        assert_eq!(of_file, [Yes, Possible(500), Possible(500), No, No]);
        let of_cluster = |id| made_from(500, Source { cluster_id: Some(id), ..Source::default() });
        assert_eq!([OWN, 7].map(of_cluster), [No, Possible(500)]);
        assert_eq!(
            [489, 9000].map(|revision| warning(bump + revision, None)),
            [Yes, Possible(500)]
        );
    }
}

#[test]
fn member_that_cannot_join_by_itself_gets_the_steps_to_add_it() {
    let plan = |settings: Settings, cluster: Working, joins_by_hand| {
        let options = ResetOptions { joins_by_hand, ..ResetOptions::default() };
        plan_reset(&settings, None, &cluster, options)
    };
    let cluster = || working(OWN, 9);
    let denied = || Working { may_join: false, ..cluster() };
    let joins = plan(settings(), cluster(), false).unwrap();
    assert_eq!((joins.guard, joins.steps), (Guard::Join, vec![Step::Start]));
    assert_eq!(joins.others, "b=http://b,c=http://c");
    for (plan, obstacle) in [
        (plan(settings(), cluster(), true), Obstacle::Asked),
        (plan(settings(), denied(), false), Obstacle::Credentials),
        (plan(settings(), Working { statuses: Vec::new(), ..cluster() }, false), Obstacle::Cluster),
        (
            plan(Settings { program: Program::IgnoresGuard, ..settings() }, cluster(), false),
            Obstacle::Program,
        ),
    ] {
        let plan = plan.unwrap();
        assert_eq!((plan.guard, plan.obstacle), (Guard::AddByHand, Some(obstacle)));
        assert_eq!(plan.steps[..2], [Step::RemoveMember(b'a'.into()), Step::AddLearner]);
    }

    let change = |settings, cluster| {
        plan(settings, cluster, true).err().map(|refusal| refusal.steps()[0].clone())
    };
    let set = |flag, value: &str| Some(Step::Set(flag, value.to_owned()));
    let outdated = Settings { initial_cluster: addresses(&members("ab")), ..settings() };
    assert_eq!(
        change(outdated, cluster()),
        set("initial-cluster", "b=http://b,c=http://c,a=http://a")
    );
    let new = Settings { is_state_existing: false, ..settings() };
    assert!(plan(new.clone(), cluster(), false).is_ok());
    assert_eq!(change(new, cluster()), set("initial-cluster-state", "existing"));
    let auto_join = || Settings { has_auto_join: true, ..settings() };
    assert_eq!(change(auto_join(), cluster()), None);
    assert_eq!(change(auto_join(), denied()), set("auto-join", "false"));
}

#[test]
fn predecessor_has_the_name_of_the_member_or_its_url() {
    for settings in [
        Settings { name: "renamed".to_owned(), ..settings() },
        Settings { peer_urls: address("moved").1, ..settings() },
    ] {
        let plan = plan_reset(&settings, None, &working(OWN, 9), ResetOptions::default()).unwrap();
        assert_eq!(plan.predecessor.unwrap().name, "a");
    }
}
