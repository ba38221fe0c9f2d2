//! The directories are made in the way that the source code of each tool makes them.

use machine::bootstrap::Founding;
use machine::{Committed, Membership, Quota};
use vfs::OpenMode;
use vfs::sim::{LoseAll, SimDisk};

use super::*;
use crate::check::{CheckOptions, check_member};
use crate::testing::{
    create_log, dirs, ids, options, put, run_until_leader, save_snapshot, take_snapshot,
};
use crate::{Member, Options, Origin, open};

/// The database of a member of etcd 3.5.30 at revision 101. Its cluster has a learner and a removed member.
const DATABASE: &[u8] = include_bytes!("../../../../storage/backend/tests/fixtures/rich-3.5.30.db");

/// A cluster of one with etcd's default peer URL, which is the placeholder of `--force-new-cluster` too.
fn default_cluster() -> Founding {
    Founding::new([("default".to_owned(), vec!["http://localhost:2380".to_owned()])], "t")
}

fn edit(disk: &SimDisk, change: impl FnOnce(&mut Writer)) {
    let (mut writer, _) = backend::open(&dirs(disk).snap, &options(false).backend).unwrap();
    change(&mut writer);
    writer.take_commit().unwrap().run().unwrap();
}

fn commit(mut member: Member) {
    member.machine.writer().take_commit().unwrap().run().unwrap();
}

/// Restores as etcdctl up to 3.4 does: only the applied index changes in the database.
fn restored_by_old_etcdctl() -> SimDisk {
    let disk = SimDisk::new();
    let file = dirs(&disk).snap.open(backend::DB_FILE, OpenMode::Create).unwrap();
    file.write_at(DATABASE, 0).unwrap();
    edit(&disk, |writer| writer.restart_log(Consistent { index: 1, ..writer.consistent() }));
    let cluster = default_cluster();
    let own = cluster.members[0].id;
    let conf_state = raftpb::ConfState { voters: vec![own], ..Default::default() };
    let snapshot = raftpb::Snapshot {
        data: Some(document::encode(&Membership::of(cluster.members.clone())).into()),
        metadata: raftpb::SnapshotMetadata { conf_state, index: 1, term: 1 },
    };
    save_snapshot(&dirs(&disk), &mut create_log(&disk, own, &cluster.entries()), &snapshot);
    disk
}

#[test]
fn directory_restored_by_old_etcdctl_starts_with_the_new_members() {
    let disk = restored_by_old_etcdctl();
    let check = CheckOptions { asked_version: None, quota: Quota::from_flag(0), learners_max: 1 };
    assert_eq!(check_member(&dirs(&disk), &check).findings, []);
    // The second start finds entries applied after the restore.
    for _ in 0..2 {
        let member = run_until_leader(open(dirs(&disk), &options(false)).unwrap());
        assert_eq!((ids(&member), member.machine.revision()), (vec![member.member_id.0], 101));
        let rows = members::all(&member.backend.view()).unwrap();
        assert!(rows.iter().eq(member.machine.membership().members()), "{rows:?}");
        assert_eq!(members::removed(&member.backend.view()).unwrap(), [0; 0]);
        commit(member);
    }
}

#[test]
fn database_from_the_restore_of_another_cluster_is_refused() {
    let disk = restored_by_old_etcdctl();
    // A newer tool writes the term along with the members.
    edit(&disk, |writer| writer.restart_log(Consistent { index: 1, term: 1 }));
    for is_forced in [false, true] {
        let error = open(dirs(&disk), &options(is_forced)).map(drop).unwrap_err();
        assert!(matches!(error, Error::OtherCluster { .. }), "{error}");
    }
}

#[test]
fn term_that_etcd_3_4_did_not_update_is_ignored() {
    let disk = restored_by_old_etcdctl();
    commit(run_until_leader(open(dirs(&disk), &options(false)).unwrap()));
    edit(&disk, |writer| writer.restart_log(Consistent { term: 77, ..writer.consistent() }));
    let error = open(dirs(&disk), &options(false)).map(drop).unwrap_err();
    assert!(matches!(error, Error::EntryReplaced { .. }), "{error}");
    edit(&disk, |writer| cluster::put_version(writer, "3.4.0"));
    assert_eq!(open(dirs(&disk), &options(false)).unwrap().machine.revision(), 101);
}

#[test]
fn restored_backup_starts_as_an_older_version() {
    let [v3_5, v3_6, v3_7] = Version::EMULATED;
    for (saved, asked) in [(v3_6, v3_5), (v3_7, v3_5), (v3_7, v3_6)] {
        let disk = restored_by_old_etcdctl();
        edit(&disk, |writer| {
            cluster::put_version(writer, &saved.of_cluster().to_string());
            machine::put_storage_version(writer, saved.of_cluster());
        });
        let start = |asked_version| open(dirs(&disk), &Options { asked_version, ..options(false) });
        assert_eq!(start(None).unwrap().machine.version(), saved);
        commit(run_until_leader(start(Some(asked)).unwrap()));
        // The leader has not set a cluster version yet.
        assert_eq!(start(Some(asked)).unwrap().machine.version(), asked);
        assert_eq!(start(None).unwrap().machine.version(), asked);
        assert_eq!(start(Some(v3_6)).unwrap().machine.revision(), 101);
    }
}

/// Makes a copy as `etcdctl backup` up to 3.4 does. The member had puts from entry 2 to entry 9, and perhaps a raft snapshot at 5.
/// The copy has a new member id, and its WAL lacks two entries, so that it ends at 7. Returns the copy, still with the database.
fn copied_by_old_etcdctl(has_snapshot: bool) -> SimDisk {
    let disk = SimDisk::new();
    let cluster = default_cluster();
    let log = [cluster.entries(), (2..=9).map(put).collect()].concat();
    create_log(&disk, cluster.members[0].id, &log).close().unwrap();
    let start = || open(dirs(&disk), &options(false)).unwrap();
    let snapshot = has_snapshot.then(|| take_snapshot(start(), log[..5].to_vec()));
    let mut member = start();
    for entry in log.into_iter().skip(if has_snapshot { 5 } else { 0 }) {
        let entry = Committed::from_entry(entry).unwrap();
        member.machine.apply(&entry, std::time::Duration::ZERO).unwrap();
    }
    members::clear(member.machine.writer()).unwrap();
    commit(member);

    disk.dir().remove_subdir("wal").unwrap();
    let first = if has_snapshot { 6 } else { 1 };
    let mut wal = create_log(&disk, 0xbac, &(first..=7).map(put).collect::<Vec<_>>());
    if let Some(snapshot) = snapshot {
        save_snapshot(&dirs(&disk), &mut wal, &snapshot);
    }
    disk
}

/// Starts a copy with `--force-new-cluster`, and once more without it after a power cut.
fn check_copy_starts(disk: &SimDisk, revision: i64) {
    drop(open(dirs(disk), &options(true)).unwrap());
    disk.crash(&mut LoseAll);
    let member = run_until_leader(open(dirs(disk), &options(false)).unwrap());
    assert_eq!((ids(&member), member.machine.revision()), (vec![0xbac], revision));
    let own = member.machine.membership().member(0xbac).unwrap();
    assert_eq!(own.peer_urls, ["http://localhost:2380"]);
    assert_eq!(members::all(&member.backend.view()).unwrap().len(), 1);
}

#[test]
fn backup_of_old_etcdctl_with_renumbered_entries_starts() {
    for has_snapshot in [false, true] {
        check_copy_starts(&copied_by_old_etcdctl(has_snapshot), 9);
    }
}

#[test]
fn backup_of_old_etcdctl_without_a_database_starts() {
    let disk = copied_by_old_etcdctl(true);
    dirs(&disk).snap.remove(backend::DB_FILE).unwrap();
    let prepared = crate::prepare(dirs(&disk), &options(true)).unwrap();
    assert!(matches!(&prepared.origin, Origin::Restart(restart) if restart.lacked_database));
    // The start is interrupted after it has created an empty database.
    drop(prepared);
    check_copy_starts(&disk, 3);
}

#[test]
fn force_new_cluster_still_refuses_a_member_that_lost_its_database() {
    let disk = restored_by_old_etcdctl();
    dirs(&disk).snap.remove(backend::DB_FILE).unwrap();
    let error = open(dirs(&disk), &options(true)).map(drop).unwrap_err();
    assert!(matches!(error, Error::DatabaseMissing { .. }), "{error}");
}
