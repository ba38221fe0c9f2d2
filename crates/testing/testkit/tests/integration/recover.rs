//! `etcdutl recover` on the directories of killed clusters: ours, and those of each version of real etcd.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use testenv::CommandExt as _;
use testkit::member::{Member, Options, start_cluster};
use testkit::{embed, programs};

use crate::cluster::NO_ELECTIONS;

/// Runs a binary in a folder. Returns its standard output, or its standard error if it fails.
fn run(binary: &Path, folder: &Path, line: &str) -> Result<String, String> {
    let mut command = Command::new(binary);
    let output = command.args(line.split_whitespace()).current_dir(folder).timed_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Returns length and change time of every file and directory below a path.
fn stamps(path: &Path) -> BTreeMap<PathBuf, (u64, i64, i64)> {
    let found = fs::metadata(path).unwrap();
    let mut all =
        BTreeMap::from([(path.to_owned(), (found.len(), found.ctime(), found.ctime_nsec()))]);
    for entry in fs::read_dir(path).into_iter().flatten() {
        all.extend(stamps(&entry.unwrap().path()));
    }
    all
}

/// Kills a cluster of `old`, recovers from two damaged members, and starts each of `new` on the result.
fn check(old: &Path, new: &[&Path]) {
    let ours = programs::ours().unwrap();
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path();
    let etcdctl = |member: &Member, line: &str| {
        let line =
            format!("--endpoints {} --dial-timeout 60s --command-timeout 60s {line}", member.url());
        run(&ours.etcdctl, folder, &line).unwrap()
    };
    let recover =
        |line: &str| run(ours.etcdutl.as_deref().unwrap(), folder, &format!("recover {line}"));
    // The databases stay behind, so the last writes come from a WAL.
    let flags = ["--backend-batch-interval=1h", "--bcrypt-cost=4", NO_ELECTIONS];
    let options = Options::new(old, &folder.join("old")).with(&flags);
    let members = start_cluster(&options, 3).unwrap();
    let granted = etcdctl(&members[0], "lease grant 600");
    let lease = granted.split_whitespace().nth(1).unwrap();
    etcdctl(&members[0], &format!("put leased secret --lease {lease}"));
    // This commits the database of m2, with the entries so far.
    etcdctl(&members[1], "get leased");
    etcdctl(&members[1], "defrag");
    etcdctl(&members[0], "user add bob:password");
    etcdctl(&members[0], "put last secret");
    let refused = recover("old/m1 --dry-run").unwrap_err();
    assert!(refused.contains("old/m1 is in use by a running member"), "{refused}");
    for member in members {
        member.kill().unwrap();
    }

    fs::remove_dir_all(folder.join("old/m3")).unwrap();
    fs::write(folder.join("old/m1/member/snap/db"), "damaged").unwrap();
    fs::rename(folder.join("old/m2/member/wal"), folder.join("old/wal2")).unwrap();
    let before = stamps(&folder.join("old"));
    let sources = "old/m1 old/m2 --source-wal-dir old/m2=old/wal2";
    let text = recover(&format!("{sources} --dry-run")).unwrap();
    for expected in [
        "Problem in old/m1: the database old/m1/member/snap/db is damaged",
        "has the most.",
        "  the database of old/m2\n",
        "No acknowledged write is missing",
        &format!("etcdutl recover {sources} --name m1 --data-dir NEW_DIRECTORY\n"),
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
    assert!(!text.contains("secret") && !text.contains("password"), "{text}");
    if testenv::root_or_skip("mount a directory read-only") {
        let script = format!("mount -o bind,ro old old && exec \"$0\" recover {sources} --dry-run");
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &script]).arg(ours.etcdutl.as_deref().unwrap());
        let output = command.current_dir(folder).timed_output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), text, "{output:?}");
    }
    let alone = recover("old/m1 --dry-run").unwrap();
    assert!(alone.contains("MAY BE MISSING") && alone.contains("WAL of m2, m3."), "{alone}");
    for inside in ["old/m1", "old/m1/member/new", "old/wal2/new"] {
        let refused = recover(&format!("{sources} --data-dir {inside}")).unwrap_err();
        assert!(refused.contains("which recover never changes"), "{refused}");
    }

    for (number, server) in new.iter().enumerate() {
        let report = recover(&format!("{sources} --data-dir new{number} -w json")).unwrap();
        let report: Value = serde_json::from_str(&report).unwrap();
        assert_eq!((report["loss"].as_str(), report["revision"].as_i64()), (Some("none"), Some(3)));
        let add = report["nextCommands"][1].as_str().unwrap();
        assert!(add.starts_with("etcdctl member add m2 --peer-urls http://127.0.0.1:"), "{add}");

        let data = folder.join(format!("new{number}"));
        let member = Member::start(&Options::new(server, &data)).unwrap();
        assert_eq!(etcdctl(&member, "get l --prefix"), "last\nsecret\nleased\nsecret\n");
        assert_eq!(etcdctl(&member, "user list"), "bob\n");
        assert!(etcdctl(&member, &format!("lease timetolive {lease} --keys")).contains("[leased]"));
        let put: Value = serde_json::from_str(&etcdctl(&member, "put new v -w json")).unwrap();
        assert_eq!(put["header"]["revision"], 1_000_000_004);
        let cluster_id = format!("{:x}", put["header"]["cluster_id"].as_u64().unwrap());
        assert_eq!(report["newCluster"]["clusterId"], cluster_id);
        assert_ne!(report["clusterId"], cluster_id);
        member.kill().unwrap();
        fs::remove_dir_all(data).unwrap();
    }
    assert_eq!(stamps(&folder.join("old")), before);

    fs::write(folder.join("old/m2/member/QUARANTINED"), "").unwrap();
    let text = recover(&format!("{sources} --dry-run")).unwrap();
    assert!(text.contains("quarantined") && text.contains("The result is revision 3,"), "{text}");
}

#[test]
fn our_cluster_is_recovered_for_us_and_for_real_etcd() {
    let ours = programs::ours().unwrap().etcd;
    let real = embed::are_there_or_skip().then(|| embed::find("3.5").unwrap());
    let new: Vec<&Path> =
        [Some(&ours), real.as_ref()].into_iter().flatten().map(|path| &**path).collect();
    check(&ours, &new);
}

#[test]
fn clusters_of_real_etcd_are_recovered() {
    if !embed::are_there_or_skip() {
        return;
    }
    for version in embed::VERSIONS {
        let real = embed::find(version).unwrap();
        check(&real, &[&real]);
    }
}
