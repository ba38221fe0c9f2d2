//! Our etcdctl in situations that Debian's does not handle, with real processes.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use testenv::{ChildExt as _, CommandExt as _, Process, wait_until as until};
use testkit::member::{Member, Options, Scheme};
use testkit::programs;

mod check;
mod endpoints;
mod input;
mod keys;
mod later_versions;
mod make_mirror;
mod members;
mod offline;
mod proxies;
mod revert;

/// Limit of all waits. Only a failing test uses it up.
const PATIENCE: Duration = testenv::TIMEOUT;

fn start(folder: &Path, flags: &[&str]) -> Member {
    let options = Options::new(&programs::ours().unwrap().etcd, &folder.join("data"));
    Member::start(&options.with(flags)).unwrap()
}

fn etcdctl(endpoints: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(programs::ours().unwrap().etcdctl);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCDCTL_") {
            command.env_remove(name);
        }
    }
    command.arg(format!("--endpoints={endpoints}")).args(arguments).stdin(Stdio::null());
    command
}

/// Runs a command that must succeed, and returns its standard output.
fn output(mut command: Command) -> String {
    if !command.get_args().any(|word| word.to_string_lossy().starts_with("--command-timeout")) {
        // The default is too short for a busy machine.
        command.env("ETCDCTL_COMMAND_TIMEOUT", format!("{PATIENCE:?}"));
    }
    // `CommandExt::timed_output` would replace the command's standard input.
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let Output { status, stdout, stderr } = child.timed_output().unwrap();
    assert!(status.success(), "{command:?}: {status}: {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap()
}

/// Runs a command that must fail. Returns its exit code and the last line of its standard error.
fn failure(mut command: Command) -> (Option<i32>, String) {
    let Output { status, stderr, .. } = command.timed_output().unwrap();
    let text = String::from_utf8(stderr).unwrap();
    (status.code(), text.lines().last().unwrap_or_default().to_owned())
}

/// A running etcdctl; dropping it kills it.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.timed_wait();
    }
}

impl Running {
    fn of(mut command: Command) -> Self {
        Self(command.default_signals().stdout(Stdio::piped()).spawn().unwrap())
    }

    /// Waits until it ends by itself, and returns its exit code.
    fn exit_code(&mut self) -> Option<i32> {
        self.0.timed_wait().unwrap().code()
    }
}

#[test]
fn lock_is_held_until_its_command_has_ended_also_after_sigterm() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let keys = || output(etcdctl(&member.endpoint(), &["get", "l/", "--prefix", "--keys-only"]));
    // Ends with the folder at the latest, so that a failed test leaves no process behind.
    let script = "touch begun; while [ -e begun ]; do sleep 0.05; done; exit 7";
    let mut command = etcdctl(&member.endpoint(), &["lock", "l", "--", "sh", "-c", script]);
    command.current_dir(folder.path());
    let mut locked = Running::of(command);
    until("the command", || folder.path().join("begun").exists());
    for signal in [Signal::TERM, Signal::HUP, Signal::INT] {
        kill_process(Pid::from_child(&locked.0), signal).unwrap();
        std::thread::sleep(Duration::from_millis(200));
        assert!(keys().starts_with("l/"), "{signal:?}");
    }
    std::fs::remove_file(folder.path().join("begun")).unwrap();
    assert_eq!(locked.exit_code(), Some(7));
    assert_eq!(keys(), "");
}

#[test]
fn lock_stops_its_command_and_the_children_when_the_lock_is_lost() {
    for (loss, trap) in [("revoke", ""), ("delete", "trap '' TERM;"), ("outage", "")] {
        let folder = tempfile::tempdir().unwrap();
        let member = start(folder.path(), &[]);
        let endpoint = member.endpoint();
        let run = |arguments: &[&str]| output(etcdctl(&endpoint, arguments));
        // Ends with the folder at the latest, so that a failed test leaves no process behind.
        let script =
            format!("{trap} (touch begun; while [ -e begun ]; do sleep 0.05; done) & wait");
        // After an outage, etcdctl exits when the lease ends. An attempt to revoke the lease would outlast the test.
        let ttl = if loss == "outage" { "--ttl=5" } else { "--ttl=600" };
        let lock = ["--command-timeout=24h", "lock", ttl, "l", "--", "sh", "-c", &script];
        let mut command = etcdctl(&endpoint, &lock);
        command.current_dir(folder.path()).default_signals().stderr(Stdio::piped());
        let locked = command.spawn().unwrap();
        until("the command", || folder.path().join("begun").exists());
        match loss {
            "revoke" => {
                drop(run(&["lease", "revoke", run(&["lease", "list"]).lines().last().unwrap()]))
            }
            "delete" => drop(run(&["del", "l/", "--prefix"])),
            _ => drop(member.kill().unwrap()),
        }
        // The output ends only when the child of the shell has exited too.
        let Output { status, stderr, .. } = locked.timed_output().unwrap();
        let text = String::from_utf8(stderr).unwrap();
        assert_eq!(status.code(), Some(1), "{loss}: {text}");
        assert!(
            text.contains("Error: lock lost: ") && text.ends_with("was stopped\n"),
            "{loss}: {text}"
        );
    }
}

#[test]
fn lock_without_a_positive_ttl_lasts_a_minute_and_an_interrupted_wait_leaves_no_key() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let run = |arguments: &[&str]| output(etcdctl(&member.endpoint(), arguments));
    let keys = || run(&["get", "l/", "--prefix", "--keys-only"]);
    run(&["put", "l/holder", ""]);
    let mut waiting = Running::of(etcdctl(&member.endpoint(), &["lock", "--ttl=0", "l"]));
    until("the candidate", || keys().matches("l/").count() == 2);
    let lease = run(&["lease", "timetolive", run(&["lease", "list"]).lines().last().unwrap()]);
    assert!(lease.contains(" granted with TTL(60s)"), "{lease}");
    kill_process(Pid::from_child(&waiting.0), Signal::INT).unwrap();
    assert_eq!(waiting.exit_code(), Some(1));
    assert_eq!(keys().trim(), "l/holder");
}

#[test]
fn lock_and_elect_fail_when_their_lease_ends_while_they_wait() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let run = |arguments: &[&str]| output(etcdctl(&member.endpoint(), arguments));
    run(&["put", "l/holder", ""]);
    for command in [&["lock", "l"][..], &["elect", "l", "v"]] {
        let mut waiting = Running::of(etcdctl(&member.endpoint(), command));
        until("the candidate", || run(&["get", "l/", "--prefix"]).matches("l/").count() == 2);
        run(&["lease", "revoke", run(&["lease", "list"]).lines().last().unwrap()]);
        assert_eq!(waiting.exit_code(), Some(1));
    }
}

#[test]
fn lease_keep_alive_that_is_refused_does_not_report_the_lease_as_expired() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--bcrypt-cost=4"]);
    let run = |arguments: &[&str]| output(etcdctl(&member.endpoint(), arguments));
    let granted = run(&["lease", "grant", "600"]);
    let lease = granted.split(' ').nth(1).unwrap();
    run(&["put", "k", "v", "--lease", lease]);
    run(&["user", "add", "root:p"]);
    run(&["user", "add", "a:b", "--new-user-password=c:d"]);
    run(&["auth", "enable"]);
    let renew = ["lease", "keep-alive", lease, "--user=a:b", "--password=c:d"];
    let refused = (Some(2), "Error: etcdserver: permission denied".to_owned());
    assert_eq!(failure(etcdctl(&member.endpoint(), &renew)), refused);
    let gone = run(&["lease", "keep-alive", "7", "--user=root:p"]);
    assert_eq!(gone, "lease 0000000000000007 expired or revoked.\n");
}

#[test]
fn lock_and_elect_continue_after_a_member_has_restarted() {
    let folder = tempfile::tempdir().unwrap();
    // Tokens expire all the time, and a member may forget them when it restarts.
    let tokens = ["--auth-token-ttl=1", "--bcrypt-cost=4"];
    let member = start(folder.path(), &tokens);
    let address = member.endpoint();
    output(etcdctl(&address, &["user", "add", "root:p"]));
    output(etcdctl(&address, &["auth", "enable"]));
    let endpoint = format!("http://root:p@{address}");
    let run = |arguments: &[&str]| output(etcdctl(&endpoint, arguments));
    run(&["put", "l/other", ""]);
    run(&["put", "e/first", "one"]);
    let lock = ["lock", "--ttl=60", "l", "--", "sh", "-c", "exit 7"];
    let mut waiting = Running::of(etcdctl(&endpoint, &lock));
    let mut campaigning = Running::of(etcdctl(&endpoint, &["elect", "e", "three"]));
    let mut listening = Running::of(etcdctl(&endpoint, &["elect", "--listen", "e"]));
    let mut leaders = testenv::lines(listening.0.stdout.take().unwrap());
    let mut leader = || [leaders.next().unwrap().unwrap(), leaders.next().unwrap().unwrap()];
    assert_eq!(leader(), ["e/first", "one"]);
    until("the candidates", || {
        run(&["get", "l/", "--prefix", "--keys-only"]).matches("l/").count() == 2
            && run(&["get", "e/", "--prefix", "--keys-only"]).matches("e/").count() == 2
    });

    member.stop().unwrap();
    let listen = format!("--listen-client-urls=http://{address}");
    let _member = start(folder.path(), &[tokens[0], tokens[1], &listen]);
    run(&["put", "e/first", "two"]);
    assert_eq!(leader(), ["e/first", "two"]);
    run(&["del", "e/first"]);
    assert_eq!(leader()[1], "three");
    let mut won = testenv::lines(campaigning.0.stdout.take().unwrap());
    assert_eq!([won.next(), won.next()].map(|line| line.unwrap().unwrap())[1], "three");
    assert!(waiting.0.try_wait().unwrap().is_none());
    run(&["del", "l/other"]);
    assert_eq!(waiting.exit_code(), Some(7));
    kill_process(Pid::from_child(&campaigning.0), Signal::TERM).unwrap();
    assert_eq!(campaigning.exit_code(), Some(0));
    assert_eq!(run(&["get", "", "--prefix"]), "");
}

#[test]
fn member_add_prints_the_variables_when_the_new_member_is_needed_for_a_quorum() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let address = testenv::reserve_address().unwrap();
    let urls = format!("--peer-urls=http://{address}");
    let printed = output(etcdctl(&member.endpoint(), &["member", "add", "m2", &urls]));
    let (_, variables) = printed.split_once("\n\n").unwrap();
    let mut cluster: Vec<&str> =
        variables.lines().nth(1).unwrap().split(['"', ',']).skip(1).collect();
    cluster.sort_unstable();
    assert_eq!(cluster, ["", "m1=http://127.0.0.1:2380", &format!("m2=http://{address}")]);
    assert!(variables.starts_with("ETCD_NAME=\"m2\"\n"), "{variables}");
}

#[test]
fn command_timeout_ends_all_commands_that_do_not_wait_or_follow() {
    let folder = tempfile::tempdir().unwrap();
    let addresses = [(); 3].map(|()| testenv::reserve_address().unwrap());
    let endpoints = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let snapshot = folder.path().join("snapshot");
    let snapshot = format!("snapshot save {}", snapshot.display());
    let commands = "get k\nput k v\ndel k\ntxn\ncompaction 1\nalarm list\nalarm disarm\ndefrag\nendpoint health\n\
        endpoint status\nendpoint hashkv\nendpoint status --cluster\nmove-leader 1\nmember list\nmember remove 1\n\
        member promote 1\nmember add n --peer-urls=http://127.0.0.1:1\nlease grant 9\nlease revoke 1\nlease timetolive 1\n\
        lease list\nlease keep-alive --once 1\nauth enable\nauth status\nuser add u:p\nuser get u --detail\nuser list\n\
        role add r\nrole get r\nrole list";
    let transaction = folder.path().join("txn");
    std::fs::write(&transaction, "\nput a b").unwrap();
    let mut running = Vec::new();
    for line in commands.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let mut command = etcdctl(&endpoints, &words);
        command.arg("--command-timeout=300ms").stdin(File::open(&transaction).unwrap());
        running.push((line, Running::of(command)));
    }
    let mut command = etcdctl(&addresses[0].to_string(), &snapshot.split(' ').collect::<Vec<_>>());
    command.arg("--command-timeout=300ms");
    running.push(("snapshot save", Running::of(command)));
    let mut command = etcdctl(&addresses[0].to_string(), &["get", "k", "--user=u:p"]);
    command.env("ETCDCTL_COMMAND_TIMEOUT", "300ms");
    running.push(("get --user", Running::of(command)));
    for (line, mut command) in running {
        let code = command.exit_code().unwrap();
        assert!(matches!(code, 1 | 2 | 5), "{line}: {code}");
    }
}

#[test]
fn snapshot_save_names_the_storage_version() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--emulated-version=3.6", "--snapshot-count=1"]);
    let run = |arguments: &[&str]| output(etcdctl(&member.endpoint(), arguments));
    run(&["put", "k", "v"]);
    let path = folder.path().join("snapshot").display().to_string();
    let saved = run(&["snapshot", "save", &path]);
    assert_eq!(saved, format!("Snapshot saved at {path}\nServer version 3.6.0\n"));
    let status = run(&["snapshot", "status", &path, "--write-out=json"]);
    assert!(status.ends_with(",\"version\":\"3.6.0\"}\n"), "{status}");
}

#[test]
fn snapshot_status_fails_for_damaged_pages() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let path = folder.path().join("snapshot").display().to_string();
    output(etcdctl(&member.endpoint(), &["put", "k", "v"]));
    output(etcdctl(&member.endpoint(), &["snapshot", "save", &path]));
    let status = || etcdctl(&member.endpoint(), &["snapshot", "status", &path]);
    output(status());
    // The two meta pages and the checksum stay.
    let mut bytes = std::fs::read(&path).unwrap();
    let pages = 2 * rustix::param::page_size()..bytes.len() - 32;
    bytes[pages].fill(0);
    std::fs::write(&path, bytes).unwrap();
    assert_eq!(failure(status()).0, Some(1));
}

#[test]
fn member_promote_prints_json() {
    let folder = tempfile::tempdir().unwrap();
    let peer = |name: &str| format!("unix://{name}:2380");
    let spawn = |name: &str, cluster: String, state: &str| {
        let mut command = Command::new(programs::ours().unwrap().etcd);
        let clients = format!("unix://{name}:2379");
        command.current_dir(folder.path()).args([
            format!("--name={name}"),
            format!("--listen-client-urls={clients}"),
            format!("--advertise-client-urls={clients}"),
            format!("--listen-peer-urls={}", peer(name)),
            format!("--initial-advertise-peer-urls={}", peer(name)),
            format!("--initial-cluster={cluster}"),
            format!("--initial-cluster-state={state}"),
        ]);
        Process::start(command).unwrap()
    };
    let _voter = spawn("m1", format!("m1={}", peer("m1")), "new");
    let endpoint = format!("unix://{}", folder.path().join("m1:2379").display());
    let add = ["member", "add", "m2", "--learner", "--command-timeout=60s", "--peer-urls"];
    let added = output(etcdctl(&endpoint, &[&add[..], &[&peer("m2")]].concat()));
    let id = added.split_whitespace().nth(1).unwrap();
    let learner = spawn("m2", format!("m1={},m2={}", peer("m1"), peer("m2")), "existing");
    let mut promoted = Vec::new();
    let is_promoted = || {
        promoted = etcdctl(&endpoint, &["member", "promote", id, "-w=json"])
            .timed_output()
            .unwrap()
            .stdout;
        !promoted.is_empty()
    };
    learner.wait_until("it is promoted", is_promoted).unwrap();
    let promoted: serde_json::Value = serde_json::from_slice(&promoted).unwrap();
    let members = promoted["members"].as_array().unwrap();
    assert!(members.len() == 2 && members.iter().all(|member| member["isLearner"].is_null()));
}

#[test]
fn member_add_names_learners_as_etcdctl_3_6_does() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--emulated-version=3.6", "--max-learners=2"]);
    for (version, verb) in [("", "added to"), ("3.6", "added as learner to")] {
        let url = format!("--peer-urls=http://127.0.0.1:{}", 1 + version.len());
        let mut command = etcdctl(&member.endpoint(), &["member", "add", "m", &url, "--learner"]);
        command.env("ETCD_EMULATED_VERSION", version);
        let printed = output(command);
        assert!(printed.contains(&format!(" {verb} cluster ")), "{printed}");
    }
}

#[test]
fn endpoints_with_https_use_tls_without_flags() {
    let folder = tempfile::tempdir().unwrap();
    let mut options = Options::new(&programs::ours().unwrap().etcd, &folder.path().join("data"));
    options.client_scheme = Scheme::Https;
    let member = Member::start(&options.with(&["--auto-tls"])).unwrap();
    let certificate = folder.path().join("data/fixtures/client/cert.pem");
    let refusing = testenv::reserve_address().unwrap();
    for endpoints in [
        member.url(),
        format!("http://{refusing}, {}", member.url()),
        format!("\"{refusing}, HTTPS://{}/ \"", member.endpoint()),
    ] {
        for arguments in [&["put", "k", "v"][..], &["get", "k"]] {
            let mut command = etcdctl(&endpoints, arguments);
            command.env("SSL_CERT_FILE", &certificate);
            output(command);
            // A flag that does not ask for TLS by itself.
            let mut command = etcdctl(&endpoints, arguments);
            output({
                command.arg("--insecure-skip-tls-verify");
                command
            });
        }
    }
}

#[test]
fn endpoint_with_name_and_password_logs_in() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--bcrypt-cost=4"]);
    let run = |arguments: &[&str]| output(etcdctl(&member.endpoint(), arguments));
    run(&["user", "add", "root:p@ss"]);
    run(&["auth", "enable"]);
    let endpoint = format!("http://root:p@ss@{}", member.endpoint());
    assert_eq!(output(etcdctl(&endpoint, &["put", "k", "v"])), "OK\n");
    let status = output(etcdctl(&endpoint, &["endpoint", "status"]));
    assert!(status.starts_with(&format!("http://{}, ", member.endpoint())), "{status}");
}

#[test]
fn watch_goes_on_after_the_end_of_a_file_without_a_final_line_end() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let file = |name: &str, text: &str| {
        let text = format!("\u{feff}{text}");
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(folder.path().join(name), bytes).unwrap();
        File::open(folder.path().join(name)).unwrap()
    };
    let mut watch = etcdctl(&member.endpoint(), &["watch", "-i"]);
    watch.stdin(file("watches", "watch a --rev=1\r\nwatch b --rev=1"));
    let mut watching = Running::of(watch);
    let mut txn = etcdctl(&member.endpoint(), &["txn"]);
    txn.stdin(file("requests", "ver(\"b\") = \"0\"\r\n\r\nput b \u{e9}"));
    assert_eq!(output(txn), "SUCCESS\n\nOK\n");
    let mut events = testenv::lines(watching.0.stdout.take().unwrap());
    for expected in ["PUT", "b", "\u{e9}"] {
        assert_eq!(events.next().unwrap().unwrap(), expected);
    }
    assert!(watching.0.try_wait().unwrap().is_none());
}

#[test]
fn etcdctl_without_clone3_names_seccomp() {
    let sandbox =
        testenv::Spawner::new(|| testkit::cluster::Sandbox::WithoutClone3.enter().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let get = etcdctl(&format!("unix://{}/socket", folder.path().display()), &["get", "key"]);
    let log = folder.path().join("log");
    let process = Process::spawn_from(&sandbox, get, "etcdctl".to_owned(), &log).unwrap();
    process.wait_logged("seccomp allows clone3").unwrap();
    assert_eq!(process.wait().unwrap().code(), Some(1));
}
