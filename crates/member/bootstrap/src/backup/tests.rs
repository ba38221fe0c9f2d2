use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{InternalRaftRequest, Request};
use vfs::sim::SimDisk;

use super::*;
use crate::check::{CheckOptions, Kind, check_member};
use crate::testing::{dirs, ids, options, run_until_leader, write_log};
use crate::{Origin, V2Content, find_v2_content};

/// Makes the directories of a stopped member of a cluster of one, which has applied puts from entry 4 to entry 8.
fn stopped_member(has_snapshot: bool) -> SimDisk {
    let disk = SimDisk::new();
    write_log(&disk, "a", 8, 8);
    let mut member = run_until_leader(crate::open(dirs(&disk), &options(true)).unwrap());
    member.machine.writer().take_commit().unwrap().run().unwrap();
    if has_snapshot {
        let snapshot = member.machine.snapshot();
        wal::snap::save(&member.dirs.snap, &snapshot).unwrap();
        member.wal.sync().unwrap();
        let raftpb::SnapshotMetadata { index, term, conf_state } = snapshot.metadata;
        let record = walpb::Snapshot { index, term, conf_state: Some(conf_state) };
        member.wal.save_snapshot(&record).unwrap();
    }
    disk
}

fn copy_of(disk: &SimDisk, with_database: bool) -> Dirs {
    let data = disk.dir().create_subdir("backup").unwrap();
    let target = RestoreTarget { data, wal_parent: None, wal_name: "wal".to_owned() };
    let wal = options(false).wal;
    let options = BackupOptions { with_database, placeholder_id: 7, wal };
    let replaced = backup(&dirs(disk), &target, &options).unwrap();
    assert!(!replaced.iter().any(|(_, subject)| *subject == EntrySubject::V2), "{replaced:?}");
    let member = target.data.subdir("member").unwrap();
    let snap = member.subdir("snap").unwrap();
    Dirs { snap, wal_parent: member, wal_name: "wal".to_owned() }
}

#[test]
fn backup_starts_as_a_new_cluster_with_all_keys() {
    for (has_snapshot, with_database, revision) in
        [(false, true, 6), (true, true, 6), (false, false, 1), (true, false, 1)]
    {
        let disk = stopped_member(has_snapshot);
        let copy = copy_of(&disk, with_database);
        let member = run_until_leader(crate::open(copy, &options(true)).unwrap());
        let own = member.member_id.0;
        assert_eq!(ids(&member), [own], "snapshot {has_snapshot}, database {with_database}");
        assert_eq!(member.machine.conf_state().voters, [own]);
        assert_eq!(member.machine.revision(), revision);
    }
}

#[test]
fn backup_without_v3_starts_with_a_copy_of_the_database() {
    for has_snapshot in [false, true] {
        let disk = stopped_member(has_snapshot);
        let copy = copy_of(&disk, false);
        let original = dirs(&disk).snap.open(backend::DB_FILE, OpenMode::Read).unwrap();
        copy_database(&mut FileReader::new(&*original), &copy.snap, false).unwrap();
        let member = run_until_leader(crate::open(copy, &options(true)).unwrap());
        assert_eq!((ids(&member), member.machine.revision()), (vec![member.member_id.0], 6));
    }
}

/// After SIGKILL, the log may have acknowledged entries without a commit index that covers them.
#[test]
fn backup_of_single_member_has_entries_above_its_commit_index() {
    for with_database in [true, false] {
        let disk = stopped_member(false);
        let mut member = crate::open(dirs(&disk), &options(false)).unwrap();
        let entry = v2_put(&member, 9);
        member.wal.append(&Batch { entries: &[entry], hard_state: None }).unwrap();
        drop(member);
        let copy = crate::open(copy_of(&disk, with_database), &options(true)).unwrap();
        let Origin::Restart(restart) = &copy.origin else { panic!("{:?}", copy.origin) };
        assert_eq!(restart.forced.unwrap().discarded, 0, "database {with_database}");
    }
}

/// A request of the v2 API, as the next entry of a member's log.
fn v2_put(member: &crate::Member, term: u64) -> raftpb::Entry {
    let request =
        Request { method: "PUT".to_owned(), path: "/1/a".to_owned(), ..Request::default() };
    let request = InternalRaftRequest {
        request: Some(Op::V2(Box::new(request))),
        ..InternalRaftRequest::default()
    };
    raftpb::Entry {
        term,
        index: member.wal.last_index() + 1,
        data: Some(Bytes::from(request.encode_to_vec())),
        ..raftpb::Entry::default()
    }
}

#[test]
fn check_v2store_finds_requests_in_the_log() {
    let disk = stopped_member(true);
    let nothing = V2Content { in_snapshot: false, in_log: false };
    assert_eq!(find_v2_content(&dirs(&disk)).unwrap(), nothing);
    let mut member = crate::open(dirs(&disk), &options(false)).unwrap();
    let entry = v2_put(&member, 9);
    member.wal.append(&Batch { entries: &[entry], hard_state: None }).unwrap();
    drop(member);
    let in_log = V2Content { in_snapshot: false, in_log: true };
    assert_eq!(find_v2_content(&dirs(&disk)).unwrap(), in_log);

    let mut snapshot = wal::snap::load(&dirs(&disk).snap, &newest(&dirs(&disk).snap)).unwrap();
    let mut document = String::from_utf8(snapshot.data.unwrap().to_vec()).unwrap();
    document = document.replacen(
        r#""1":{"#,
        r#""3":{"Path":"/3","Children":{"a":{"Path":"/3/a"}}},"1":{"#,
        1,
    );
    snapshot.data = Some(Bytes::from(document));
    wal::snap::save(&dirs(&disk).snap, &snapshot).unwrap();
    let both = V2Content { in_snapshot: true, in_log: true };
    assert_eq!(find_v2_content(&dirs(&disk)).unwrap(), both);
}

#[test]
fn check_data_reports_v2_requests_in_the_wal_as_v2_data() {
    let disk = stopped_member(true);
    let mut member = crate::open(dirs(&disk), &options(false)).unwrap();
    let entry = v2_put(&member, 9);
    let hard_state = Some(raftpb::HardState { term: 9, vote: 0, commit: entry.index });
    member.wal.append(&Batch { entries: &[entry], hard_state }).unwrap();
    drop(member);
    let kinds = |asked_version| -> Vec<Kind> {
        let quota = machine::Quota::from_flag(0);
        let options = CheckOptions { asked_version, quota, learners_max: 1 };
        check_member(&dirs(&disk), &options).findings.iter().map(|found| found.kind).collect()
    };
    assert_eq!(kinds(None), []);
    assert_eq!(kinds(Some(machine::Version::EMULATED[1])), [Kind::V2Data]);
}

fn newest(snap: &Arc<dyn vfs::Dir>) -> String {
    wal::snap::names(snap).unwrap().remove(0)
}

#[test]
fn backup_has_only_the_placeholder_member_of_etcd() {
    let copy = copy_of(&stopped_member(true), true);
    let rows = members::all(&backend::open_view(&copy.snap, backend::DB_FILE).unwrap()).unwrap();
    let [member] = &rows[..] else { panic!("{rows:?}") };
    assert_eq!((member.id, member.name.as_str()), (7, "etcdctl-v2-backup"));
    assert_eq!(member.peer_urls, ["http://use-flag--force-new-cluster:2080"]);
}
