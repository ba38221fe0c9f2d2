use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{DowngradeVersionTestRequest, InternalRaftRequest};
use proto::raftpb;
use vfs::sim::SimDisk;
use wal::Batch;

use super::*;
use crate::testing::{dirs, options, run_until_leader, write_log};

const V3_5: Version = OLDEST_STORAGE;
const V3_6: Version = Version::v3(6, 0);
const V3_7: Version = Version::v3(7, 0);

/// Makes the directories of a stopped member of a cluster of one, with a database of 3.5.
fn stopped_member() -> SimDisk {
    let disk = SimDisk::new();
    write_log(&disk, "a", 8, 8);
    let mut member = run_until_leader(crate::open(dirs(&disk), &options(true)).unwrap());
    member.machine.writer().take_commit().unwrap().run().unwrap();
    disk
}

fn stored(disk: &SimDisk) -> Option<String> {
    let view = backend::open_view(&dirs(disk).snap, backend::DB_FILE).unwrap();
    backend::schema::meta::storage_version(&view).unwrap()
}

fn run(disk: &SimDisk, target: Version, is_forced: bool) -> String {
    match migrate(&dirs(disk), target, is_forced) {
        Ok(Migration::UpToDate) => "up to date".to_owned(),
        Ok(Migration::Migrated(steps)) => {
            steps.iter().map(Version::to_string).collect::<Vec<_>>().join(", ")
        }
        Ok(Migration::Forced(refused)) => format!("forced: {refused}"),
        Err(refused) => refused.to_string(),
    }
}

#[test]
fn migrate_changes_the_storage_version_in_both_directions() {
    let disk = stopped_member();
    for (target, shown, row) in [
        (V3_5, "up to date", None),
        (V3_6, "3.6.0", Some("3.6.0")),
        (V3_6, "up to date", Some("3.6.0")),
        (V3_5, "3.5.0", None),
        (V3_7, "3.6.0, 3.7.0", Some("3.7.0")),
        (V3_5, "3.6.0, 3.5.0", None),
    ] {
        assert_eq!(run(&disk, target, false), shown);
        assert_eq!(stored(&disk).as_deref(), row, "{target}");
        run_until_leader(crate::open(dirs(&disk), &options(false)).unwrap());
    }
}

#[test]
fn migrate_refuses_versions_that_cannot_apply_the_log() {
    let disk = stopped_member();
    run(&disk, V3_7, false);
    let test = DowngradeVersionTestRequest { ver: "3.7.0".to_owned() };
    let request = InternalRaftRequest {
        request: Some(Op::DowngradeVersionTest(test)),
        ..InternalRaftRequest::default()
    };
    let mut member = crate::open(dirs(&disk), &options(false)).unwrap();
    let entry = raftpb::Entry {
        term: 9,
        index: member.wal.last_index() + 1,
        data: Some(Bytes::from(request.encode_to_vec())),
        ..raftpb::Entry::default()
    };
    member.wal.append(&Batch { entries: &[entry], hard_state: None }).unwrap();
    drop(member);

    let refused = "cannot downgrade storage, WAL contains newer entries, as the target version (3.6.0) is lower than the version \
                   (3.7.0) detected from WAL logs";
    assert_eq!(run(&disk, V3_6, false), refused);
    assert_eq!(stored(&disk).as_deref(), Some("3.7.0"));
    assert_eq!(run(&disk, V3_6, true), format!("forced: {refused}"));
    assert_eq!(stored(&disk).as_deref(), Some("3.6.0"));
}

#[test]
fn migrate_knows_the_versions_of_this_program_only() {
    let disk = stopped_member();
    let refused = "cannot create migration plan: version \"3.8.0\" is not supported";
    assert_eq!(run(&disk, Version::v3(9, 0), false), refused);
    let major = "cannot create migration plan: changing major storage version is not supported";
    assert_eq!(run(&disk, Version { major: 4, minor: 0, patch: 0 }, false), major);
    assert_eq!(stored(&disk), None);
    assert_eq!(run(&disk, Version::v3(8, 0), true), format!("forced: {refused}"));
    assert_eq!(run(&disk, V3_7, false), refused);
}

#[test]
fn migrate_needs_a_database_of_3_5_at_least() {
    let disk = SimDisk::new();
    write_log(&disk, "a", 4, 4);
    assert_eq!(run(&disk, V3_6, true), "missing term information");
}
