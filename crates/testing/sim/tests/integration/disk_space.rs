//! The files of a single member: the size of its WAL, a volume that fills up, and a start without `.snap` files.

use std::sync::Arc;
use std::time::Duration;

use machine::Version;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::internal_raft_request::Request;
use proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest, request_op,
};
use sim::{Settings, Solo};
use vfs::sim::SimDisk;

const SEGMENT_BYTES: u64 = 64_000;

/// Returns settings with which only the size of the entries causes raft snapshots.
fn settings() -> Settings {
    Settings {
        segment_bytes: SEGMENT_BYTES,
        snapshot_count: u64::MAX,
        snapshot_bytes: 3 * SEGMENT_BYTES,
        files_kept: 5,
        compaction_batch: 1000,
        ..Settings::default()
    }
}

fn start(disk: &SimDisk, settings: &Settings) -> Solo {
    let mut member = Solo::open(&disk.dir(), settings).unwrap();
    member.lead().unwrap();
    member
}

/// Applies a request, and commits if there is room. Raises the alarm in a shortage, as the server does. Returns whether the request
/// succeeded.
fn run(member: &mut Solo, request: Request) -> bool {
    member.take_answered();
    member.propose(request);
    member.settle().unwrap();
    let outcome = member.take_answered().into_iter().find_map(|answered| answered.outcome);
    for _ in 0..6 {
        if member.space().is_short {
            member.request_space_alarm();
        }
        member.step_committer().unwrap();
        member.settle().unwrap();
    }
    outcome.is_some_and(|outcome| outcome.is_ok())
}

/// Lets the committer work for a while.
fn work(member: &mut Solo, steps: usize) {
    for _ in 0..steps {
        member.pass_time(Duration::from_millis(100));
        member.step_committer().unwrap();
    }
}

fn put(member: &mut Solo) -> bool {
    let put = PutRequest { key: "k".into(), value: vec![1; 2_000].into(), ..PutRequest::default() };
    run(member, Request::Put(put))
}

fn compact(member: &mut Solo) {
    let revision = member.machine().revision();
    assert!(run(member, Request::Compaction(CompactionRequest { revision, physical: false })));
}

fn disarm(member: &mut Solo) {
    let (action, alarm) = (AlarmAction::Deactivate.into(), AlarmType::Nospace.into());
    let member_id = member.machine().member_id();
    assert!(run(member, Request::Alarm(AlarmRequest { action, member_id, alarm })));
}

fn files(disk: &SimDisk, dir: &str, suffix: &str) -> (Arc<dyn vfs::Dir>, Vec<String>) {
    let dir = disk.dir().subdir(dir).unwrap();
    let names = dir.list().unwrap().into_iter().map(|entry| entry.name);
    (dir, names.filter(|name| name.ends_with(suffix)).collect())
}

#[test]
fn wal_stays_near_its_segment_limit_however_few_entries_fill_it() {
    let disk = SimDisk::new();
    let mut member = start(&disk, &settings());
    for count in 1..=600 {
        assert!(put(&mut member));
        assert!(files(&disk, "wal", ".wal").1.len() <= 6);
        if count % 20 == 0 {
            compact(&mut member);
        }
        // A restart does not begin the count again.
        if count % 70 == 0 {
            drop(member);
            member = start(&disk, &settings());
        }
    }
}

#[test]
fn member_refuses_puts_before_its_volume_is_full_and_recovers_by_compaction() {
    let disk = SimDisk::new();
    disk.set_capacity(Some(12 * SEGMENT_BYTES));
    let mut member = start(&disk, &settings());
    let stored = (0..1000).take_while(|_| put(&mut member)).count();
    assert!((100..400).contains(&stored), "{stored}");
    drop(member);
    let mut member = start(&disk, &settings());
    work(&mut member, 10);
    assert!(member.space().needs_alarm());
    // Refused puts pass through the WAL too.
    assert!((0..200).all(|_| !put(&mut member)));
    drop(member);
    let mut member = start(&disk, &settings());
    assert!(!put(&mut member));
    compact(&mut member);
    member.defragment().unwrap();
    disarm(&mut member);
    assert!((0..50).all(|_| put(&mut member)));
}

#[test]
fn compaction_recovers_from_a_deletion_whose_tombstones_do_not_fit() {
    let disk = SimDisk::new();
    disk.set_capacity(Some(12 * SEGMENT_BYTES));
    let mut member = start(&disk, &settings());
    let put_key = |member: &mut Solo, number| {
        let put = PutRequest { key: format!("{number:0900}").into(), ..PutRequest::default() };
        run(member, Request::Put(put))
    };
    assert!((0..1000).any(|number| !put_key(&mut member, number)));
    let delete = |member: &mut Solo, from: u32, to: u32| {
        let (key, range_end) = (format!("{from:0900}").into(), format!("{to:0900}").into());
        run(member, Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
    };
    assert!(delete(&mut member, 1, 1000));
    assert!(member.space().commit_waits);
    // A defragmentation waits for that commit, and must not hold up the compaction.
    member.defragment().unwrap();
    // A compaction keeps the tombstones of its own revision.
    assert!(delete(&mut member, 0, 1));
    compact(&mut member);
    work(&mut member, 200);
    assert_eq!(member.defragmented(), Some(Ok(())));
    assert!(!member.space().is_short);
    disarm(&mut member);
    assert_eq!(member.machine().writer().pending_ops(), 0);
}

#[test]
fn compaction_that_rewrites_every_leaf_needs_little_space() {
    let disk = SimDisk::new();
    let mut member = start(&disk, &settings());
    for number in 0..200 {
        // Each large value shares its leaf with the small one before it.
        let put = |key: String, bytes| RequestOp {
            request: Some(request_op::Request::RequestPut(PutRequest {
                key: key.into(),
                value: vec![1; bytes].into(),
                ..PutRequest::default()
            })),
        };
        let success = vec![put("heartbeat".to_owned(), 10), put(format!("object{number}"), 6_000)];
        assert!(run(&mut member, Request::Txn(TxnRequest { success, ..TxnRequest::default() })));
    }
    let backend = member.machine().writer().reader();
    let before = backend.size().total_bytes;
    disk.set_capacity(Some(disk.used_bytes() + 2 * SEGMENT_BYTES));
    let revision = member.machine().revision();
    compact(&mut member);
    for _ in 0..300 {
        work(&mut member, 1);
        assert!(!member.space().is_short);
    }
    assert_eq!(
        backend::schema::meta::finished_compaction(&backend.view()).unwrap(),
        Some(revision)
    );
    assert!(backend.size().total_bytes < before + before / 8, "{before} to {:?}", backend.size());
}

#[test]
fn revocations_wait_for_a_commit_before_they_rewrite_too_many_pages() {
    let mut member = start(&SimDisk::new(), &settings());
    member.take_answered();
    let ids = || (0..12).map(|round| round * 500 + 1..=round * 500 + 500);
    for round in ids() {
        round
            .for_each(|id| member.propose(Request::LeaseGrant(LeaseGrantRequest { id, ttl: 900 })));
        work(&mut member, 3);
    }
    // The committer does not run meanwhile.
    for round in ids() {
        round.for_each(|id| member.propose(Request::LeaseRevoke(LeaseRevokeRequest { id })));
        member.settle().unwrap();
        assert!(member.machine().writer().scattered_deletions() <= 4_500);
    }
    work(&mut member, 10);
    assert_eq!(member.take_answered().iter().filter(|it| it.outcome.is_some()).count(), 12_000);
}

#[test]
fn writes_wait_for_space_in_the_wal_and_none_is_lost() {
    let disk = SimDisk::new();
    let mut member = start(&disk, &settings());
    let value = |member: &mut Solo| {
        let put =
            PutRequest { key: "k".into(), value: vec![1; 9_000].into(), ..PutRequest::default() };
        member.propose(Request::Put(put));
        work(member, 3);
    };
    // No alarm stops these writes, as on a follower whose leader has room.
    for _ in 0..30 {
        disk.set_capacity(Some(disk.used_bytes()));
        value(&mut member);
    }
    assert!(member.space().wal_waits && member.machine().revision() < 31);
    disk.set_capacity(None);
    work(&mut member, 20);
    assert!(!member.space().is_short);
    drop(member);
    assert_eq!(start(&disk, &settings()).machine().revision(), 31);
}

#[test]
fn stop_does_not_wait_for_space_and_loses_no_write() {
    let (disk, settings) = (SimDisk::new(), Settings { backlog_bytes: 4_000, ..settings() });
    let mut member = start(&disk, &settings);
    // The current WAL segment is reserved, so only the commits find no space.
    disk.set_capacity(Some(disk.used_bytes() - SEGMENT_BYTES));
    for _ in 0..8 {
        let value = vec![1; 5_000].into();
        member.propose(Request::Put(PutRequest { key: "k".into(), value, ..Default::default() }));
        work(&mut member, 3);
    }
    assert!(member.space().commit_waits && member.machine().revision() < 9);
    member.request_stop();
    work(&mut member, 10);
    assert!(member.has_stopped());
    drop(member);
    disk.set_capacity(None);
    let mut member = start(&disk, &settings);
    work(&mut member, 30);
    assert_eq!(member.machine().revision(), 9);
}

#[test]
fn member_is_out_of_space_from_a_refused_download_until_it_makes_progress() {
    let mut member = start(&SimDisk::new(), &settings());
    let applied = member.machine().applied();
    member.refuse_download(applied + 100);
    work(&mut member, 10);
    assert!(member.space().is_short && member.space().is_out_of_space(false));
    assert!(put(&mut member));
    assert!(!member.space().is_short && !member.space().is_out_of_space(false));
}

#[test]
fn refused_download_is_ignored_by_a_member_that_has_caught_up() {
    let mut member = start(&SimDisk::new(), &settings());
    assert!(put(&mut member));
    let applied = member.machine().applied();
    member.refuse_download(applied);
    work(&mut member, 10);
    assert!(!member.space().is_short && !member.space().is_out_of_space(false));
}

#[test]
fn snapshots_of_a_large_v2_store_do_not_fill_the_volume() {
    let disk = SimDisk::new();
    disk.set_capacity(Some(5 * SEGMENT_BYTES));
    let mut member = start(&disk, &settings());
    for number in 0..80 {
        let (method, path, val) = ("PUT".into(), format!("/1/k{number}"), "x".repeat(900));
        let request = proto::etcdserverpb::Request { method, path, val, ..Default::default() };
        assert!(run(&mut member, Request::V2(Box::new(request))));
        member.pass_time(Duration::from_millis(100));
    }
    assert_eq!(files(&disk, "snap", ".snap").1.len(), 1);
}

#[test]
fn reserve_for_the_v2_store_shrinks_with_it() {
    let disk = SimDisk::new();
    let mut member = start(&disk, &Settings { snapshot_bytes: 400_000, ..settings() });
    let set = |member: &mut Solo, bytes| {
        let (method, path, val) = ("PUT".into(), "/1/k".into(), "x".repeat(bytes));
        let request = proto::etcdserverpb::Request { method, path, val, ..Default::default() };
        assert!(run(member, Request::V2(Box::new(request))));
    };
    set(&mut member, 400_000);
    // The store keeps its last 1000 events.
    (0..1010).for_each(|_| set(&mut member, 1));
    disk.set_capacity(Some(disk.used_bytes() + 500_000));
    assert!((0..5).all(|_| put(&mut member)));
}

#[test]
fn member_outlives_a_volume_that_another_process_has_filled() {
    let disk = SimDisk::new();
    let mut member = start(&disk, &settings());
    assert!(put(&mut member));
    // The other process also takes the space that the member frees.
    assert!((0..50).any(|_| {
        disk.set_capacity(Some(disk.used_bytes()));
        !put(&mut member)
    }));
    let member_id = member.machine().member_id();
    assert_eq!(member.space().alarms, [member_id]);
    disk.set_capacity(None);
    work(&mut member, 10);
    assert!(!member.space().is_short);
    disarm(&mut member);
    assert!(put(&mut member));
    assert_eq!(member.machine().writer().pending_ops(), 0);
}

#[test]
fn puts_that_fit_are_accepted_while_another_process_takes_all_free_space() {
    for left_bytes in [0, 5_000] {
        let disk = SimDisk::new();
        let mut member = start(&disk, &settings());
        assert!((0..12).all(|_| put(&mut member)));
        for round in 0..12 {
            compact(&mut member);
            disk.set_capacity(Some(disk.used_bytes() + left_bytes));
            work(&mut member, 12);
            // Later rounds go on in the next WAL segment.
            assert!(member.space().is_short || round > 0);
            assert!(put(&mut member) && put(&mut member));
        }
    }
}

#[test]
fn defragmentation_takes_the_space_of_the_wal_and_no_margin() {
    for (missing_segments, fits) in [(3, true), (8, false)] {
        let disk = SimDisk::new();
        let mut member = start(&disk, &settings());
        assert!((0..400).all(|_| put(&mut member)));
        let live_bytes = member.machine().writer().reader().size().in_use_bytes;
        disk.set_capacity(Some(disk.used_bytes() + live_bytes - missing_segments * SEGMENT_BYTES));
        member.defragment().unwrap();
        work(&mut member, 500);
        let result = member.defragmented().unwrap();
        assert_eq!(result.is_ok(), fits, "{result:?}");
        assert!(put(&mut member) && !member.space().is_short);
    }
}

#[test]
fn next_segment_is_reserved_again_after_a_full_volume_took_its_space() {
    let disk = SimDisk::new();
    let mut member = start(&disk, &settings());
    assert!(put(&mut member));
    let reserved_bytes = || {
        let (dir, names) = files(&disk, "wal", ".tmp");
        dir.open(&names[0], vfs::OpenMode::Read).unwrap().len_bytes().unwrap()
    };
    for _ in 0..2 {
        assert_eq!(reserved_bytes(), SEGMENT_BYTES);
        disk.set_capacity(Some(disk.used_bytes()));
        assert!((0..3).all(|_| put(&mut member)));
        assert!(reserved_bytes() < SEGMENT_BYTES);
        disk.set_capacity(None);
        member.pass_time(Duration::from_secs(1));
        disarm(&mut member);
    }
}

#[test]
fn member_of_3_7_starts_without_snap_files_after_its_first_segment_was_purged() {
    for (version, starts) in [(Version::v3(7, 5), true), (Version::v3(6, 14), false)] {
        let (disk, settings) = (SimDisk::new(), Settings { version, ..settings() });
        let mut member = start(&disk, &settings);
        assert!((0..300).all(|_| put(&mut member)));
        drop(member);
        let (dir, names) = files(&disk, "snap", ".snap");
        names.iter().for_each(|name| dir.remove(name).unwrap());
        assert_eq!(Solo::open(&disk.dir(), &settings).is_ok(), starts, "{version}");
        if starts {
            let mut member = start(&disk, &settings);
            assert!(put(&mut member));
            assert_eq!(member.machine().revision(), 302);
        }
    }
}
