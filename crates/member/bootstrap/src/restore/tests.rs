use backend::schema::{alarm, auth, lease};
use sha256::Sha256;
use vfs::OpenMode;
use vfs::sim::{Fault, FaultKind, KeepAll, LoseAll, Replayer, Seeded, SimDisk};

use super::*;
use crate::testing::{ids, run_until_leader};
use crate::{Beginning, Dirs, Error, Member, Options, Origin, check_restore_finished};

/// The database of a member of etcd 3.5.30 with keys, leases, users and an alarm, at revision 101.
const DATABASE: &[u8] = include_bytes!("../../../../storage/backend/tests/fixtures/rich-3.5.30.db");

fn file(content: &[u8]) -> Arc<dyn File> {
    let file = SimDisk::new().dir().open("backup", OpenMode::Create).unwrap();
    file.write_at(content, 0).unwrap();
    file
}

/// The database as `etcdctl snapshot save` writes it.
fn backup() -> Vec<u8> {
    [DATABASE, &Sha256::digest(DATABASE)].concat()
}

fn options(name: &str, names: &[&str]) -> RestoreOptions {
    let members = names.iter().map(|&name| (name.to_owned(), vec![format!("http://{name}:2380")]));
    RestoreOptions {
        wal: wal::Options { segment_bytes: 64 * 1024 },
        ..RestoreOptions::new(FoundingOptions {
            name: name.to_owned(),
            members: members.collect(),
            cluster_token: "restored".to_owned(),
        })
    }
}

/// A data directory, with the log in it or beside it.
fn target(disk: &SimDisk, has_own_log: bool) -> RestoreTarget {
    let data = disk.dir().create_subdir("data").unwrap();
    disk.dir().sync().unwrap();
    let wal_parent = has_own_log.then(|| disk.dir());
    RestoreTarget { data, wal_parent, wal_name: "wal".to_owned() }
}

/// Starts a member as the server does.
fn start(disk: &SimDisk, has_own_log: bool) -> Result<Member, Error> {
    let data = disk.dir().subdir("data").unwrap();
    check_restore_finished(&data)?;
    let member = data.create_subdir("member").unwrap();
    let snap = member.create_subdir("snap").unwrap();
    let wal_parent = if has_own_log { disk.dir() } else { member };
    let dirs = Dirs { snap, wal_parent, wal_name: "wal".to_owned() };
    let beginning = Beginning::Found(options("a", &["a"]).founding);
    crate::open(dirs, &Options { beginning, ..crate::testing::options(false) })
}

fn names(dir: &Arc<dyn Dir>) -> Vec<String> {
    dir.list().unwrap().into_iter().map(|entry| entry.name).collect()
}

#[test]
fn snapshot_restore_makes_a_member_that_leads_and_has_all_content() {
    for has_own_log in [false, true] {
        let disk = SimDisk::new();
        let source = file(&backup());
        let restored =
            restore(&*source, &target(&disk, has_own_log), &options("a", &["a"])).unwrap();
        assert_eq!(restored.revisions, None);
        disk.crash(&mut LoseAll);

        let member = run_until_leader(start(&disk, has_own_log).unwrap());
        assert_eq!(
            (member.member_id.0, member.cluster_id.0),
            (restored.member_id, restored.founding.cluster_id.0)
        );
        assert_eq!(ids(&member), [restored.member_id]);
        assert_eq!(member.machine.revision(), 101);
        assert_eq!(member.machine.membership().removed().len(), 0);
        let Origin::Restart(restart) = &member.origin else { panic!("{:?}", member.origin) };
        assert!(!restart.had_old_members);
        let view = member.backend.view();
        assert_eq!(lease::all(&view).unwrap().count(), 3);
        assert!(auth::is_enabled(&view).unwrap());
        assert_eq!(auth::users(&view).unwrap().len(), 4);
        assert_eq!(alarm::all(&view).unwrap().len(), 1);
    }
}

#[test]
fn snapshot_restore_gives_three_members_the_same_log() {
    let names = ["a", "b", "c"];
    let mut members = Vec::new();
    for name in names {
        let disk = SimDisk::new();
        restore(&*file(&backup()), &target(&disk, false), &options(name, &names)).unwrap();
        members.push(start(&disk, false).unwrap());
    }
    let voters = members[0].machine.conf_state().voters.clone();
    assert_eq!(voters.len(), 3);
    for member in &members {
        assert_eq!(member.cluster_id.0, members[0].cluster_id.0);
        assert_eq!((member.snapshot_index, member.wal.last_index()), (3, 3));
        assert_eq!(member.machine.conf_state().voters, voters);
        assert_eq!(ids(member), voters);
    }
    let mut own: Vec<u64> = members.iter().map(|member| member.member_id.0).collect();
    own.sort_unstable();
    assert_eq!(own, voters);
}

/// Clients that watch from a revision of the old cluster are told that it is compacted.
#[test]
fn snapshot_restore_increases_the_revision_and_compacts() {
    let disk = SimDisk::new();
    let bumped = RestoreOptions { revision_bump: 1000, ..options("a", &["a"]) };
    let source = file(&backup());
    let restored = restore(&*source, &target(&disk, false), &bumped).unwrap();
    assert_eq!(restored.revisions, Some((101, 1101)));
    assert_eq!(restored.first_revision, 1101);
    let member = start(&disk, false).unwrap();
    assert_eq!(member.machine.revision(), 1101);
    assert!(member.compaction.is_some());

    let too_far = RestoreOptions { revision_bump: i64::MAX, ..bumped };
    let error = restore(&*source, &target(&SimDisk::new(), false), &too_far).unwrap_err();
    assert_eq!(error.to_string(), "revision 101 cannot be increased by 9223372036854775807");
}

#[test]
fn snapshot_restore_checks_the_hash_of_the_file() {
    let refused = |content: &[u8], checks_hash| {
        let disk = SimDisk::new();
        let target = target(&disk, false);
        let options = RestoreOptions { checks_hash, ..options("a", &["a"]) };
        let restored = restore(&*file(content), &target, &options);
        assert_eq!(names(&target.data).len(), usize::from(restored.is_ok()));
        restored.map(drop).map_err(|error| error.to_string())
    };
    let missing = Err("snapshot missing hash but --skip-hash-check=false".to_owned());
    assert_eq!(refused(DATABASE, true), missing);
    assert_eq!(refused(b"", true), missing);
    assert_eq!(refused(DATABASE, false), Ok(()));
    assert_eq!(refused(&backup(), false), Ok(()));
    let mut damaged = backup();
    damaged[50_000] ^= 1;
    let error = refused(&damaged, true).unwrap_err();
    assert!(error.starts_with("expected sha256 [") && error.contains("], got ["), "{error}");
    // Without the hash, pages and rows are still checked.
    refused(&DATABASE[..40_960], false).unwrap_err();
}

#[test]
fn snapshot_restore_refuses_files_that_are_not_databases() {
    let hash_of_nothing = Sha256::digest(b"").to_vec();
    for content in [Vec::new(), hash_of_nothing, vec![0; 16_384], b"<html>404</html>".to_vec()] {
        let target = target(&SimDisk::new(), false);
        let options = RestoreOptions { checks_hash: false, ..options("a", &["a"]) };
        let error = restore(&*file(&content), &target, &options).unwrap_err();
        assert!(matches!(error, RestoreError::NotEtcd { .. }), "{error}");
        assert_eq!(names(&target.data), [""; 0]);
    }
}

#[test]
fn snapshot_restore_that_fails_leaves_nothing() {
    let source = file(&backup());
    let options = options("a", &["a"]);
    for has_own_log in [false, true] {
        for kind in [
            FaultKind::Write,
            FaultKind::Sync,
            FaultKind::SyncDir,
            FaultKind::Resize,
            FaultKind::Names,
        ] {
            let mut failures = 0;
            for skip in 0..20 {
                let disk = SimDisk::new();
                let target = target(&disk, has_own_log);
                disk.inject(Fault::once(kind, skip));
                match restore(&*source, &target, &options) {
                    Ok(_) => assert_eq!(names(&target.data), ["member"]),
                    Err(error) => {
                        failures += 1;
                        assert_eq!(names(&target.data), [""; 0], "{kind:?} {skip}: {error}");
                        assert_eq!(names(&disk.dir()), ["data"], "{kind:?} {skip}: {error}");
                    }
                }
            }
            assert!(failures > 0, "{kind:?}");
        }
    }
}

/// Restores on `disk`, and returns the disk as it is after a crash at each step: a kill, and two kinds of power cut.
fn crashes_of_restore(disk: &SimDisk, has_own_log: bool) -> Vec<SimDisk> {
    let target = target(disk, has_own_log);
    disk.record();
    restore(&*file(&backup()), &target, &options("a", &["a"])).unwrap();
    let journal = disk.take_journal();
    let mut replayer = Replayer::new(&journal);
    let mut images = Vec::new();
    while replayer.advance().is_some() {
        let plan = replayer.plan();
        let mut seeded = Seeded::new(images.len() as u64);
        images.push(plan.image_with(&mut KeepAll));
        images.push(plan.image_with(&mut LoseAll));
        images.push(plan.image_with(&mut seeded));
    }
    images
}

/// Checks that a member starts with all content, or is refused until the next restore. Returns whether it was refused.
fn check_after_crash(image: &SimDisk, has_own_log: bool) -> bool {
    let is_refused = match start(image, has_own_log) {
        Ok(_) => false,
        Err(Error::UnfinishedRestore { .. }) => {
            restore(&*file(&backup()), &target(image, has_own_log), &options("a", &["a"])).unwrap();
            true
        }
        Err(error) => panic!("{error}"),
    };
    assert_eq!(start(image, has_own_log).unwrap().machine.revision(), 101);
    is_refused
}

#[test]
fn snapshot_restore_that_is_cut_off_leaves_no_empty_member() {
    for has_own_log in [false, true] {
        let mut images = crashes_of_restore(&SimDisk::new(), has_own_log);
        // A power cut may lose the very first step, and then the disk has no trace of the restore.
        let has_trace = |image: &SimDisk| !names(&image.dir().subdir("data").unwrap()).is_empty();
        assert!(has_trace(&images[0]) && images[3..].iter().all(has_trace));
        images.retain(has_trace);
        let refused = images.iter().filter(|image| check_after_crash(image, has_own_log)).count();
        assert!(0 < refused && refused < images.len(), "{refused}");
    }
}

#[test]
fn second_restore_that_fails_or_is_cut_off_leaves_no_empty_member() {
    for has_own_log in [false, true] {
        let is_unfinished =
            |image: &SimDisk| names(&image.dir().subdir("data").unwrap()) == ["member.restore"];
        let last_unfinished = || {
            let images = crashes_of_restore(&SimDisk::new(), has_own_log);
            images.into_iter().rfind(is_unfinished).unwrap()
        };
        for image in crashes_of_restore(&last_unfinished(), has_own_log) {
            check_after_crash(&image, has_own_log);
        }
        let disk = last_unfinished();
        restore(&*file(b""), &target(&disk, has_own_log), &options("a", &["a"])).unwrap_err();
        assert!(check_after_crash(&disk, has_own_log));
    }
}

#[test]
fn snapshot_restore_does_not_replace_the_wal_of_another_member() {
    let disk = SimDisk::new();
    let first = target(&disk, true);
    restore(&*file(&backup()), &first, &options("a", &["a"])).unwrap();
    // As after a kill right after the last rename.
    disk.dir().subdir("wal").unwrap().open("unfinished-restore", OpenMode::Create).unwrap();
    let second = RestoreTarget { data: disk.dir().create_subdir("other").unwrap(), ..first };
    let error = restore(&*file(&backup()), &second, &options("a", &["a"])).unwrap_err();
    assert_eq!(error.to_string(), "wal-dir \"/sim/wal\" exists");
    assert_eq!(start(&disk, true).unwrap().machine.revision(), 101);
}

#[test]
fn member_with_data_starts_beside_an_unfinished_restore() {
    let disk = SimDisk::new();
    let target = target(&disk, false);
    restore(&*file(&backup()), &target, &options("a", &["a"])).unwrap();
    target.data.create_subdir("member.restore").unwrap();
    assert_eq!(start(&disk, false).unwrap().machine.revision(), 101);
}

#[test]
fn snapshot_restore_replaces_an_unfinished_one_but_no_files() {
    let disk = SimDisk::new();
    let target = target(&disk, false);
    let unfinished = target.data.create_subdir("member.restore").unwrap();
    unfinished.open("db", OpenMode::Create).unwrap();
    let source = file(&backup());
    restore(&*source, &target, &options("a", &["a"])).unwrap();
    assert_eq!(names(&target.data), ["member"]);
    let error = restore(&*source, &target, &options("a", &["a"])).unwrap_err();
    assert_eq!(error.to_string(), "data-dir \"/sim/data\" not empty or could not be read");
    start(&disk, false).unwrap();
}

#[test]
fn snapshot_restore_accepts_the_path_to_an_empty_wal_directory_and_nothing_else() {
    for (paths, is_accepted) in [
        (&["disk/wal"][..], true),
        (&["lost+found/file", "disk/wal/lost+found"], true),
        (&["file"], false),
        (&["member"], false),
        (&["disk/file"], false),
        (&["disk/wal/file"], false),
        (&["disk/wal", "disk/other"], false),
    ] {
        let target = target(&SimDisk::new(), false);
        for path in paths {
            let mut dir = Arc::clone(&target.data);
            for name in path.split('/') {
                match name {
                    "file" => drop(dir.open(name, OpenMode::Create).unwrap()),
                    _ => dir = dir.create_subdir(name).unwrap(),
                }
            }
        }
        let expected = match is_accepted {
            true => None,
            false => Some("data-dir \"/sim/data\" not empty or could not be read"),
        };
        let error = restore(&*file(&backup()), &target, &options("a", &["a"])).err();
        assert_eq!(error.map(|error| error.to_string()).as_deref(), expected, "{paths:?}");
    }
}
