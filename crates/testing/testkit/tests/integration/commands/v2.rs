//! The same commands with `ETCDCTL_API=2`, by real etcdctl and by ours, each on a real etcd of its own with the same content.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::thread;

use testenv::{ChildExt as _, CommandExt as _};
use testkit::member::{Member, Options, Ports};
use testkit::programs;

/// Commands with their words between spaces; `_` stands for a space in a word. They build on each other.
const COMMANDS: &[&str] = &[
    // Help and wrong command lines.
    "",
    "-v",
    "help get",
    "backup -h",
    "set -h",
    "user",
    "user help",
    "role grant -h",
    "foo",
    "--foo",
    "user foo",
    "set --ttl x k v",
    "ls -r --recursive",
    // Keys.
    "set a 1",
    "get a",
    "-o extended get a",
    "-o json get /a",
    "-o yaml get a",
    "get none",
    "get",
    "set k",
    "set b <x&>_ü_\"q\"",
    "-o json set b 3",
    "mk a 2",
    "mk c/d/e 5",
    "mk --in-order q v",
    "mkdir d",
    "mkdir d",
    "setdir d2",
    "updatedir none",
    "update a 5",
    "update none 5",
    "get c",
    "ls -r -p --sort",
    "ls a",
    "-o json ls -r c",
    "rm c",
    "rmdir c",
    "rm -r c",
    "-o json rmdir d",
    "set a 2 --swap-with-value 9",
    "set a 2 --swap-with-value 5",
    "set a 3 --swap-with-index 1",
    "rm a --with-value x",
    "rm a --with-index 2",
    "-o extended rm a",
    "set x_y/../ü?%z# a=b&c+d",
    "get ü?%z#",
    "set -- -k -v",
    "get -- -k",
    "set w/a 1",
    "--debug --no-sync rm b",
    // The store has only these changes after the index.
    "watch --after-index 15 -r /w",
    "-o json watch --after-index 15 /w/a",
    "exec-watch --after-index 15 -r /w -- sh -c echo_$ETCD_WATCH_KEY_$ETCD_WATCH_VALUE;_kill_-INT_$PPID",
    "exec-watch a",
    // Members and health.
    "member list",
    "member remove x",
    "member remove m1",
    "member add n http://127.0.0.1",
    "member update 1 http://127.0.0.1:9",
    "cluster-health",
    // Endpoints and time limits.
    "--endpoints 127.0.0.1:1 ls",
    "--endpoints localhost:1 ls",
    "--endpoints http://127.0.0.1:1 get a",
    "--endpoints http://127.0.0.1:1 --no-sync get a",
    "--endpoints http://127.0.0.1:1 --no-sync rm a",
    "--endpoints http://127.0.0.1:1 cluster-health",
    "--cert-file x ls",
    "--ca-file /nonexistent ls",
    // Users, roles and authentication.
    "user add root:x",
    "user add u1:p",
    "user list",
    "role add r1",
    "role add r1",
    "role grant r1 --path=/x --read",
    "role grant r1 --path=/x --read",
    "role grant r1 --path=x --rw",
    "role grant r1 --path=/x",
    "role get r1",
    "user grant u1 --roles r1",
    "user grant u1",
    "user get u1",
    "auth enable",
    "auth enable",
    "role list",
    "user list",
    "-u root:x role list",
    "-u root:y user list",
    "-u root:x role revoke r1 --path=/x --read",
    "-u root:x user remove u1",
    "-u root:x user remove u1",
    "-u root:x auth disable",
];

/// Starts real etcd with the v2 API. Unlike the members of other tests, it publishes the URL that it has.
fn start(etcd: &Path, folder: &Path) -> (Member, String) {
    let options = Options::new(etcd, &folder.join("data")).with(&[
        "--enable-v2",
        // The member's ID follows from this URL, and must be the same in both runs.
        "--initial-advertise-peer-urls=http://127.0.0.1:2380",
        "--initial-cluster=m1=http://127.0.0.1:2380",
    ]);
    let member = Member::spawn_at(&options, &Ports::reserve().unwrap()).unwrap();
    member.wait_ready().unwrap();
    let url = member.url();
    (member, url)
}

/// Runs a command. Returns its exit code and its outputs, without what differs between servers.
fn run(etcdctl: &Path, url: &str, line: &str) -> String {
    let words = line.split(' ').filter(|word| !word.is_empty()).map(|word| word.replace('_', " "));
    // The names of variables have the character that stands for a space.
    let words = words.map(|word| word.replace("ETCD WATCH ", "ETCD_WATCH_"));
    let mut command = Command::new(etcdctl);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCDCTL_") {
            command.env_remove(name);
        }
    }
    if !line.is_empty() {
        // The defaults are too short for a busy machine.
        command.args(["--timeout=60s", "--total-timeout=60s"]);
    }
    command.args(words).env("ETCDCTL_API", "2").env("ETCDCTL_ENDPOINTS", url);
    let Output { status, stdout, stderr } = command.timed_output().unwrap();
    let [stdout, stderr] = [stdout, stderr].map(|text| {
        let text = String::from_utf8(text).unwrap().replace(url, "URL");
        let text = text.lines().map(|line| match line.trim().strip_prefix("3.5.") {
            Some(patch) if !patch.contains('.') => "VERSION",
            _ => line.strip_prefix("etcdctl version: 3.5.").map_or(line, |_| "VERSION"),
        });
        text.collect::<Vec<_>>().join("\n")
    });
    format!("{line}\nexit code {:?}\nstdout:\n{stdout}\nstderr:\n{stderr}", status.code())
}

#[test]
fn etcdctl_v2_commands_do_the_same_as_real_etcdctl() {
    let Some(real) = programs::real_or_skip() else { return };
    let ours = programs::ours().unwrap();
    let outputs = |etcdctl: &Path| -> Vec<String> {
        let folder = tempfile::tempdir().unwrap();
        let (_member, url) = start(&real.etcd, folder.path());
        COMMANDS.iter().map(|line| run(etcdctl, &url, line)).collect()
    };
    let (expected, found) = thread::scope(|scope| {
        let expected = scope.spawn(|| outputs(&real.etcdctl));
        let found = outputs(&ours.etcdctl);
        (expected.join().unwrap(), found)
    });
    for (expected, found) in expected.iter().zip(&found) {
        assert_eq!(found, expected);
    }
}

#[test]
fn etcdctl_v2_reads_values_and_passwords_from_standard_input() {
    let Some(real) = programs::real_or_skip() else { return };
    let folder = tempfile::tempdir().unwrap();
    let (_member, url) = start(&real.etcd, folder.path());
    let etcdctl = programs::ours().unwrap().etcdctl;
    for (arguments, input, expected) in [
        (&["set", "k"][..], "a\nb\n", "a\nb\n\n"),
        (&["user", "add", "root"], "secret\n", "New password: \nUser root created\n"),
        (&["--username", "root", "user", "list"], "secret\n", "Password: \nroot\n"),
    ] {
        let mut command = Command::new(&etcdctl);
        command.args(["--timeout=60s", "--total-timeout=60s"]);
        command.args(arguments).env("ETCDCTL_API", "2").env("ETCDCTL_ENDPOINTS", &url);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.timed_output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected, "{arguments:?}");
    }
}
