//! Owners, permissions, volumes and separate WAL directories.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;
use testenv::CommandExt as _;

use super::{etcdutl, folder, run};

/// User and group `nobody`.
const NOBODY: u32 = 65_534;

fn set_mode(path: impl AsRef<Path>, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

#[track_caller]
fn succeed(folder: &TempDir, line: &str) -> String {
    let (code, out, err) = etcdutl(folder, line);
    assert_eq!(code, 0, "{line}: {out}{err}");
    err
}

fn assert_owned_by_nobody(path: &Path) {
    let found = fs::metadata(path).unwrap();
    assert_eq!((found.uid(), found.gid()), (NOBODY, NOBODY), "{path:?}");
    if found.is_dir() {
        fs::read_dir(path)
            .unwrap()
            .for_each(|entry| assert_owned_by_nobody(&entry.unwrap().path()));
    }
}

#[test]
fn tools_that_root_runs_keep_the_owner() {
    if !testenv::root_or_skip("change a file's owner") {
        return;
    }
    let folder = folder();
    let path = |name: &str| folder.path().join(name);
    for dir in ["empty", "home"] {
        fs::create_dir(path(dir)).unwrap();
        chown(path(dir), Some(NOBODY), Some(NOBODY)).unwrap();
    }
    succeed(&folder, "snapshot restore backup --data-dir empty");
    succeed(&folder, "snapshot restore backup --data-dir home/a/b --wal-dir logs/b");
    succeed(&folder, "backup --data-dir empty --backup-dir home/copy");
    set_mode(path("empty/member/snap/db"), 0o660);
    succeed(&folder, "defrag --data-dir empty");
    assert_eq!(fs::metadata(path("empty/member/snap/db")).unwrap().mode() & 0o777, 0o660);
    succeed(&folder, "migrate --data-dir empty --target-version 3.6");
    succeed(&folder, "bbolt compact empty/member/snap/db -o compacted");
    succeed(&folder, "bbolt surgery freelist abandon empty/member/snap/db --output repaired");
    for name in ["empty", "home", "logs", "compacted", "repaired"] {
        assert_owned_by_nobody(&path(name));
    }
}

#[test]
fn restore_accepts_new_volumes_for_data_and_wal() {
    let folder = folder();
    let kept = ["data/lost+found", "wal/lost+found"].map(|name| folder.path().join(name));
    kept.iter().for_each(|path| fs::create_dir_all(path).unwrap());
    // A restore that fails keeps them too.
    assert_eq!(etcdutl(&folder, "snapshot restore copy --data-dir data --wal-dir wal").0, 1);
    succeed(&folder, "snapshot restore backup --data-dir data --wal-dir wal");
    assert!(kept.iter().all(|path| path.is_dir()));
    succeed(&folder, "check data data --wal-dir wal");
    let (code, _, err) = etcdutl(&folder, "snapshot restore backup --data-dir other --wal-dir wal");
    assert_eq!((code, err.as_str()), (1, "Error: wal-dir \"wal\" exists\n"));
}

#[test]
fn restore_leaves_the_files_of_a_running_restore_alone() {
    for locked in ["data", "wal"] {
        let folder = folder();
        let path = |name: &str| folder.path().join(name);
        let files = ["data/member.restore/snap/db", "wal/unfinished-restore", "wal/0.tmp"];
        for file in files.map(path) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "running").unwrap();
        }
        let lock = fs::File::open(path(locked)).unwrap();
        lock.lock().unwrap();
        let line = "snapshot restore backup --data-dir data --wal-dir wal";
        let (code, _, err) = etcdutl(&folder, line);
        let text = format!("Error: another restore or backup is writing to {locked:?}\n");
        assert!(code == 1 && err.ends_with(&text), "{err}");
        assert!(files.iter().all(|file| fs::read(path(file)).unwrap() == b"running"));
        lock.unlock().unwrap();
        succeed(&folder, line);
    }
    succeed(&folder(), "snapshot restore backup --data-dir both --wal-dir both");
    succeed(&folder(), "snapshot restore backup --data-dir data --wal-dir data/logs/wal");
}

#[test]
fn backups_work_in_a_folder_that_cannot_be_listed() {
    let folder = folder();
    let path = |name: &str| folder.path().join(name);
    // The user may have no access to the build directory. `cp`, because a file that this process has open cannot be run.
    let binary = path("etcdutl");
    let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_etcdutl")).arg(&binary).timed_output();
    assert!(copied.unwrap().status.success());
    fs::create_dir(path("drop")).unwrap();
    fs::rename(path("backup"), path("drop/backup")).unwrap();
    for (name, mode) in [("", 0o755), ("etcdutl", 0o755), ("drop/backup", 0o644), ("drop", 0o333)] {
        set_mode(path(name), mode);
    }
    for line in [
        "snapshot status drop/backup",
        "check data drop/backup",
        "hashkv drop/backup",
        "db drop/backup",
        "bbolt compact drop/backup -o drop/compacted",
        "snapshot restore drop/backup --data-dir drop/d --wal-dir drop/w",
        "backup --data-dir drop/d --wal-dir drop/w --backup-dir drop/copy",
        "migrate-v2 --data-dir drop/d --wal-dir drop/w --output drop/moved",
    ] {
        let mut command = Command::new(&binary);
        if testenv::is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        let (code, out, err) = run(&mut command, &folder, line);
        assert_eq!(code, 0, "{line}: {out}{err}");
    }
    // Otherwise the folder cannot be removed.
    set_mode(path("drop"), 0o700);
}

#[test]
fn every_offline_command_takes_a_separate_wal_dir() {
    let folder = folder();
    succeed(&folder, "snapshot restore backup --data-dir d --wal-dir w");
    for line in [
        "defrag --data-dir d",
        "db d",
        "log d --wal-dir w",
        "check data d --wal-dir w",
        "check v2store --data-dir d --wal-dir w",
        "backup --data-dir d --wal-dir w --backup-dir b",
        "migrate-v2 --data-dir d --wal-dir w --output moved",
        "migrate --data-dir d --wal-dir w --target-version 3.6",
        "migrate --data-dir d --wal-dir w --target-version 3.5",
    ] {
        succeed(&folder, line);
    }
}

#[test]
fn backup_may_be_made_beside_other_files() {
    let folder = folder();
    succeed(&folder, "snapshot restore backup --data-dir d");
    fs::create_dir(folder.path().join("today")).unwrap();
    fs::write(folder.path().join("today/v3.db"), "kept").unwrap();
    succeed(&folder, "backup --data-dir d --backup-dir today");
    assert!(folder.path().join("today/member/snap/db").is_file());
    assert_eq!(fs::read(folder.path().join("today/v3.db")).unwrap(), b"kept");
}

#[test]
fn copying_the_database_of_a_running_member_gives_a_warning() {
    let folder = folder();
    let database = fs::File::open(folder.path().join("copy")).unwrap();
    for (name, is_running) in [("stopped", false), ("running", true)] {
        if is_running {
            database.lock().unwrap();
        }
        for line in [
            format!("snapshot restore copy --skip-hash-check --data-dir {name}"),
            format!("bbolt surgery freelist abandon copy --output {name}.db"),
        ] {
            let err = succeed(&folder, &line);
            assert_eq!(err.contains("the database of a running member"), is_running, "{err}");
        }
    }
}

#[test]
fn temporary_files_are_not_written_through_symlinks() {
    let folder = folder();
    let path = |name: &str| folder.path().join(name);
    fs::create_dir_all(path("other/snap")).unwrap();
    fs::write(path("other/snap/db"), "kept").unwrap();
    fs::create_dir(path("d")).unwrap();
    symlink(path("other"), path("d/member.restore")).unwrap();
    symlink(path("other/snap/db"), path("moved.part")).unwrap();
    succeed(&folder, "snapshot restore backup --data-dir d");
    succeed(&folder, "migrate-v2 --data-dir d --output moved");
    assert_eq!(fs::read(path("other/snap/db")).unwrap(), b"kept");
    assert_eq!(fs::symlink_metadata(path("moved")).unwrap().mode(), 0o100_600);
}

#[test]
fn check_data_finds_an_unfinished_restore() {
    let folder = folder();
    fs::create_dir_all(folder.path().join("d/member.restore/snap")).unwrap();
    let (code, out, _) = etcdutl(&folder, "check data d");
    assert!(code == 13 && out.starts_with("d: no member will start\n"), "{out}");
    assert!(out.contains("a restore into this data directory did not finish"), "{out}");
}
