//! `make-mirror` between two members.

use super::*;

fn write(source: &str, arguments: &[&str]) {
    output(etcdctl(source, arguments));
}

fn make_mirror(source: &str, destination: &str, flags: &[&str]) -> Command {
    etcdctl(source, &[&["make-mirror", destination], flags].concat())
}

/// Waits until a member has these keys and values, one after the other.
fn until_mirrored(destination: &str, expected: &str) {
    until(expected, || {
        let found = output(etcdctl(destination, &["get", "", "--prefix"]));
        found.replace('\n', " ").trim_end() == expected
    });
}

/// Starts two members with folders of their own.
fn start_two(folders: &[tempfile::TempDir; 2]) -> [Member; 2] {
    folders.each_ref().map(|folder| start(folder.path(), &[]))
}

#[test]
fn make_mirror_copies_keys_and_follows_them_over_restarts_of_both_clusters() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [source, destination] = start_two(&folders);
    // The addresses stay when the members restart.
    let (from, to) = (source.endpoint(), destination.endpoint());
    for key in ["a/1", "a/2", "b/1"] {
        write(&from, &["put", key, "old"]);
    }
    let _mirror = Running::of(make_mirror(&from, &to, &["--prefix=a/", "--dest-prefix=m/"]));
    until_mirrored(&to, "m/1 old m/2 old");
    write(&from, &["del", "a/1"]);
    write(&from, &["put", "b/1", "new"]);
    write(&from, &["put", "a/2", "new"]);
    until_mirrored(&to, "m/2 new");

    destination.stop().unwrap();
    write(&from, &["put", "a/3", "x"]);
    write(&from, &["del", "a/2"]);
    let _destination = start(folders[1].path(), &[&format!("--listen-client-urls=http://{to}")]);
    until_mirrored(&to, "m/3 x");

    source.stop().unwrap();
    let _source = start(folders[0].path(), &[&format!("--listen-client-urls=http://{from}")]);
    write(&from, &["put", "a/4", "x"]);
    until_mirrored(&to, "m/3 x m/4 x");
}

#[test]
fn make_mirror_from_a_revision_keeps_prefixes_and_fails_if_that_is_compacted() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [source, destination] = start_two(&folders);
    let (from, to) = (source.endpoint(), destination.endpoint());
    for number in 1..=4 {
        write(&from, &["put", &format!("a/{number}"), "x"]);
    }
    let flags = ["--prefix=a/", "--rev=4", "--max-txn-ops=1"];
    let mirror = Running::of(make_mirror(&from, &to, &flags));
    until_mirrored(&to, "a/3 x a/4 x");
    drop(mirror);
    write(&from, &["compaction", "4"]);
    let text = "Error: etcdserver: mvcc: required revision has been compacted".to_owned();
    assert_eq!(failure(make_mirror(&from, &to, &["--rev=3"])), (Some(1), text));
    let text = "Error: open /missing: no such file or directory".to_owned();
    assert_eq!(failure(make_mirror(&from, &to, &["--dest-key=/missing"])), (Some(128), text));
}

/// Runs a command with this standard input.
fn feed(folder: &Path, mut command: Command, input: &str) {
    std::fs::write(folder.join("input"), input).unwrap();
    command.stdin(File::open(folder.join("input")).unwrap());
    output(command);
}

fn until_keys(destination: &str, count: usize) {
    until("the keys", || {
        let keys = output(etcdctl(destination, &["get", "", "--prefix", "--keys-only"]));
        keys.split_whitespace().count() == count
    });
}

/// Starts a mirror whose standard error goes to a file.
fn start_logged(mut command: Command, log: &Path) -> Running {
    command.stderr(File::create(log).unwrap());
    Running::of(command)
}

#[test]
fn make_mirror_splits_revisions_for_a_destination_with_lower_limits() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let folder = folders[0].path();
    let source = start(folder, &[]);
    let destination = start(folders[1].path(), &["--max-txn-ops=4", "--max-request-bytes=4096"]);
    let (from, to) = (source.endpoint(), destination.endpoint());
    let txn =
        |operations: &str| feed(folder, etcdctl(&from, &["txn"]), &format!("\n{operations}\n\n"));
    let puts = |prefix: &str, value: &str| -> String {
        (0..20).map(|number| format!("put {prefix}{number} {value}\n")).collect()
    };
    txn(&puts("a", "v"));
    let mut mirror = start_logged(make_mirror(&from, &to, &[]), &folder.join("log"));
    until_keys(&to, 20);
    txn(&puts("b", &"v".repeat(3000)));
    until_keys(&to, 40);
    // This revision changes `b0` twice.
    txn("put b0 v\ndel b --from-key\n");
    until_keys(&to, 20);

    write(&from, &["put", "large", &"v".repeat(5000)]);
    assert_eq!(mirror.exit_code(), Some(1));
    let log = std::fs::read_to_string(folder.join("log")).unwrap();
    assert!(log.contains("Error: key \"large\" is too large for the destination"), "{log}");
}

#[test]
fn make_mirror_copies_a_value_above_the_default_limit_of_clients() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let limit = "--max-request-bytes=4000000";
    let members = folders.each_ref().map(|folder| start(folder.path(), &[limit]));
    let [from, to] = members.each_ref().map(Member::endpoint);
    feed(folders[0].path(), etcdctl(&from, &["put", "k", limit]), &"v".repeat(3_000_000));
    let _mirror = Running::of(make_mirror(&from, &to, &[]));
    until_keys(&to, 1);
}

#[test]
fn make_mirror_reconnects_after_a_revision_that_deletes_and_puts_a_key() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let folder = folders[0].path();
    let [source, destination] = start_two(&folders);
    let (from, to) = (source.endpoint(), destination.endpoint());
    write(&from, &["put", "z", "1"]);
    let _mirror = Running::of(make_mirror(&from, &to, &[]));
    until_mirrored(&to, "z 1");
    feed(folder, etcdctl(&from, &["txn"]), "\ndel a --from-key\nput z 2\n\n\n");
    write(&from, &["put", "a", "3"]);
    until_mirrored(&to, "a 3 z 2");

    source.stop().unwrap();
    let _source = start(folder, &[&format!("--listen-client-urls=http://{from}")]);
    write(&from, &["put", "b", "4"]);
    until_mirrored(&to, "a 3 b 4 z 2");
}

/// The replacement has the same cluster id, as after a restore with the same flags.
#[test]
fn make_mirror_stops_when_the_source_has_lost_revisions() {
    for (later_puts, evidence) in [(1, "revision went back from 4 to 2"), (5, "revision 4 differs")]
    {
        let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let [source, destination] = start_two(&folders);
        let (from, to) = (source.endpoint(), destination.endpoint());
        let log = folders[0].path().join("log");
        let mut mirror = start_logged(make_mirror(&from, &to, &[]), &log);
        for key in ["a", "b", "c"] {
            write(&from, &["put", key, "old"]);
        }
        until_keys(&to, 3);

        // The replacement takes its writes at another address, so that the mirror sees only the result.
        let restored = tempfile::tempdir().unwrap();
        let replacement = start(restored.path(), &[]);
        for _ in 0..later_puts {
            write(&replacement.endpoint(), &["put", "a", "new"]);
        }
        replacement.stop().unwrap();
        source.stop().unwrap();
        let _source = start(restored.path(), &[&format!("--listen-client-urls=http://{from}")]);
        assert_eq!(mirror.exit_code(), Some(1));
        let log = std::fs::read_to_string(log).unwrap();
        assert!(log.contains("Error: the source was restored") && log.contains(evidence), "{log}");
        until_mirrored(&to, "a old b old c old");
    }
}

/// Both histories have the last mirrored change. Progress notifications have moved the watch past the revision of `a/2`.
#[test]
fn make_mirror_does_not_skip_changes_at_revisions_that_had_none_before_a_restore() {
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let source = start(folders[0].path(), &["--experimental-watch-progress-notify-interval=100ms"]);
    let [destination, replacement] = [1, 2].map(|index| start(folders[index].path(), &[]));
    let (from, to) = (source.endpoint(), destination.endpoint());
    write(&from, &["put", "a/1", "v"]);
    let log = folders[0].path().join("log");
    let mut mirror = start_logged(make_mirror(&from, &to, &["--prefix=a/"]), &log);
    until_keys(&to, 1);
    write(&from, &["put", "b", "v"]);
    for key in ["a/1", "a/2", "b"] {
        write(&replacement.endpoint(), &["put", key, "v"]);
    }
    replacement.stop().unwrap();
    // Leaves time for a notification. If none arrives, the mirror copies `a/2`, which is right too.
    std::thread::sleep(Duration::from_millis(400));
    source.stop().unwrap();
    let _source = start(folders[2].path(), &[&format!("--listen-client-urls=http://{from}")]);
    until("the key or the error", || {
        let has_ended = mirror.0.try_wait().unwrap().is_some();
        let is_reported = std::fs::read_to_string(&log).unwrap().contains("revision 3 differs");
        (has_ended && is_reported) || !output(etcdctl(&to, &["get", "a/2"])).is_empty()
    });
}
