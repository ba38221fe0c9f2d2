//! `revert --from-backup`.

use super::*;

/// Saves a snapshot, and returns the flag that names it.
pub(super) fn save(server: &Server) -> String {
    let path = server.folder.path().join("backup.db");
    server.run(&format!("snapshot save {}", path.display()));
    format!("--from-backup={}", path.display())
}

#[test]
fn revert_reads_a_compacted_revision_from_a_snapshot_file() {
    for program in all_servers() {
        let server = Server::start(&program, &[]);
        fill(&server.member, 50, (0..50).map(|n| (format!("a/{n:02}"), "old".to_owned())));
        let before = server.content();
        server.run("put a/49 bad");
        let backup = save(&server);
        server.run("del a/00 a/40");
        server.run("put b x");
        server.run("compaction 5");
        check(server.revert(4, &backup), 1, &["the backup has revisions 1 to 3, not 4"]);
        let unknown = ["revision 4 has been compacted, so the keys that were deleted after it"];
        check(server.revert(2, &format!("{backup} --keep-changes-after=4")), 1, &unknown);
        assert_eq!(server.revision(), 5);
        server.run("put b y");
        let parts = ["40 restored", "1 overwritten", "9 unchanged"];
        check(server.revert(2, &format!("{backup} --keep-changes-after=5")), 0, &parts);
        assert_eq!(server.content(), before, "{program:?}");
    }
}

#[test]
fn revert_refuses_the_backup_of_another_cluster_unless_told() {
    let source = Server::ours(&[]);
    source.run("put a/1 theirs");
    let backup = save(&source);

    // The twin has the ids of the source.
    let twin = Server::ours(&[]);
    check(twin.revert(2, &backup), 1, &["it has revision 2, and the cluster is at 1"]);
    twin.run("put a/1 ours");
    check(twin.revert(2, &backup), 1, &["disagree on key \"a/1\"", "--allow-other-cluster"]);
    assert_eq!(twin.content(), "a/1 ours");

    let other = Server::ours(&["--initial-cluster-token=other"]);
    check(other.revert(2, &backup), 1, &["none of the cluster's current members"]);
    check(other.revert(2, &format!("{backup} --allow-other-cluster")), 0, &["1 restored"]);
    assert_eq!(other.content(), "a/1 theirs");

    let path = source.folder.path().join("backup.db");
    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&path, bytes).unwrap();
    check(source.revert(2, &backup), 1, &["sha256"]);
}

#[test]
fn revert_reads_a_compacted_revision_from_the_archived_log() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    let flags = [&format!("--backup-url={url}"), "--backup-log", "--backup-log-interval=1s"];
    let server = Server::ours(&flags);
    let backup = format!("--from-backup={url}");
    // Only revisions after the full backup are archived.
    until("the full backup", || {
        server.run("put a/1 first");
        let list = Command::new(programs::ours().unwrap().etcdutl.unwrap())
            .args(["snapshot", "list", &url])
            .timed_output();
        String::from_utf8(list.unwrap().stdout).unwrap().contains("Z-")
    });
    server.run("put a/1 good");
    let revision = server.revision();
    server.run("del a/1");
    server.run(&format!("compaction {}", revision + 1));
    until("the segment", || server.revert(revision, &format!("{backup} --dry-run")).0 == 0);
    check(server.revert(revision, &backup), 0, &["1 restored"]);
    assert_eq!(server.content(), "a/1 good");
    check(server.revert(revision + 100, &backup), 1, &["revision"]);

    let own_store = tempfile::tempdir().unwrap();
    let twin = Server::ours(&[&format!("--backup-url=file://{}", own_store.path().display())]);
    while twin.revision() <= revision {
        twin.run("put a/1 twin");
    }
    twin.run("snapshot create");
    check(twin.revert(revision, &backup), 1, &["other data directories", "--allow-other-cluster"]);

    let other = Server::ours(&["--initial-cluster-token=other"]);
    check(other.revert(revision, &backup), 1, &["its cluster id is", "--allow-other-cluster"]);
}

#[test]
fn changes_lists_compacted_deletions_with_their_users_also_from_before_a_recovery() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("--backup-url={}", store.path().display());
    let flags = [&url, "--backup-log", "--backup-log-interval=1s", "--bcrypt-cost=4"];
    let backup = format!("--from-backup={}", store.path().display());
    let server = Server::ours(&flags);
    for command in
        ["user add root:pw", "user grant-role root root", "snapshot create", "put a/1 good"]
    {
        server.run(command);
    }
    // The logs of two full backups overlap.
    for command in ["snapshot create", "put a/2 good", "put b other", "auth enable"] {
        server.run(command);
    }
    for command in ["del a/ --prefix", "compaction --current", "auth disable"] {
        server.run(&format!("--user=root:pw {command}"));
    }
    let changes = |server: &Server, flags: &str| {
        finish(server.command(&format!("changes --prefix=a/ {backup} {flags}"))).1
    };
    let lines = |server: &Server| -> Vec<Value> {
        let listed = changes(server, "--write-out=json");
        let objects = listed.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        objects.filter(|object| object["time"].is_string()).collect()
    };
    until("the deletion is archived", || lines(&server).iter().any(|line| line["deleted"] == 2));
    let listed = lines(&server);
    let revisions: Vec<_> = listed.iter().map(|line| line["revision"].as_i64().unwrap()).collect();
    assert_eq!(revisions, [2, 3, 5]);
    assert_eq!((&listed[1]["user"], &listed[2]["user"]), (&"".into(), &"root".into()));

    let Server { member, folder } = server;
    member.stop().unwrap();
    let (programs, new) = (programs::ours().unwrap(), folder.path().join("new"));
    let mut recover = Command::new(programs.etcdutl.unwrap());
    recover.arg("recover").arg(folder.path().join("data")).arg("--data-dir").arg(&new);
    assert!(recover.timed_output().unwrap().status.success());
    let member = Member::start(&Options::new(&programs.etcd, &new).with(&flags)).unwrap();
    let server = Server { member, folder };
    server.run("snapshot create");
    let undo = "--allow-other-cluster --to-revision BEFORE";
    assert!(changes(&server, "--deletions-only").contains(undo));
    check(server.revert(4, &backup), 1, &["--allow-other-cluster"]);
    check(server.revert(4, &format!("{backup} --allow-other-cluster")), 0, &["2 restored"]);
}

#[test]
fn changes_names_no_user_for_an_expired_lease_and_fails_if_a_backup_is_damaged() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("--backup-url={}", store.path().display());
    let server =
        Server::ours(&[&url, "--backup-log", "--backup-log-interval=1s", "--bcrypt-cost=4"]);
    for command in
        ["user add root:pw", "user grant-role root root", "snapshot create", "auth enable"]
    {
        server.run(command);
    }
    // On a busy machine, the lease can expire before the put.
    until("a key has a lease", || {
        let granted = finish(server.command("--user=root:pw lease grant 3")).1;
        let lease = granted.split(' ').nth(1).unwrap();
        finish(server.command(&format!("--user=root:pw put a/1 v --lease={lease}"))).0 == 0
    });
    let changes = || {
        let backup = format!("--from-backup={}", store.path().display());
        finish(server.command(&format!("changes --prefix=a/ {backup} --write-out=json")))
    };
    until("the expiry is archived", || changes().1.contains("\"deleted\":1"));
    let listed = changes().1;
    let lines = listed.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let users: Vec<_> = lines.filter_map(|line| line["user"].as_str().map(str::to_owned)).collect();
    assert_eq!(users, ["root", ""]);

    let mut find = Command::new("find");
    find.arg(store.path()).args([
        "-type",
        "f",
        "-path",
        "*log*",
        "-exec",
        "truncate",
        "--size=-1",
        "{}",
        "+",
    ]);
    assert!(find.timed_output().unwrap().status.success());
    let (code, text) = changes();
    assert!(code == 1 && text.contains("the list is incomplete"), "{text}");
}

#[test]
fn changes_names_the_revisions_that_the_archived_log_lacks() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("--backup-url={}", store.path().display());
    let server = Server::ours(&[&url, "--backup-log", "--backup-log-interval=1s"]);
    let backup = format!("--from-backup={}", store.path().display());
    let changes = || finish(server.command(&format!("changes --all-keys {backup}")));
    let put = |revision: u8| {
        server.run("put a v");
        until("the put is archived", || changes().1.contains(&format!("2 to {revision},")));
    };
    let segments = || {
        let found = Command::new("find").arg(store.path()).args(["-name", "*.seg"]).timed_output();
        Vec::from_iter(String::from_utf8(found.unwrap().stdout).unwrap().lines().map(str::to_owned))
    };
    server.run("snapshot create");
    put(2);
    let kept = segments();
    put(3);
    server.run("snapshot create");
    put(4);
    let first_log = Path::new(&kept[0]).parent().unwrap();
    for segment in segments().iter().filter(|segment| !kept.contains(segment)) {
        if Path::new(segment).starts_with(first_log) {
            std::fs::remove_file(segment).unwrap();
        }
    }
    check(changes(), 1, &["lack the changes of the revisions 3 to 3", "This log ends at 20"]);
}
