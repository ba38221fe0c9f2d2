//! Tests of the program as an operator uses it: real processes, their log lines and exit codes, and members that discover each
//! other.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::time::Duration;

use client::{Client, Options};
use proto::etcdserverpb as pb;
use rustix::process::Signal;
use serde_json::Value;
use testenv::{CommandExt as _, Process};

mod connections;
mod descriptors;
mod settings;

/// Limit of all waits. It is long enough for a slow machine, and only a failing test uses it up.
const PATIENCE: Duration = testenv::TIMEOUT;

/// A running `etcd` whose log is JSON.
struct Etcd {
    process: Process,
    /// The lines that were read so far.
    seen: Vec<Value>,
}

fn command(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcd"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCD_") {
            command.env_remove(name);
        }
    }
    command.args(args);
    command
}

impl Etcd {
    fn start(args: &[&str]) -> Self {
        Self::of(command(args))
    }

    fn of(command: Command) -> Self {
        Self { process: Process::start(command).unwrap(), seen: Vec::new() }
    }

    /// Returns the first log line with this message. Waits for it if necessary.
    fn line(&mut self, message: &str) -> Value {
        self.line_where(|line| line["msg"].as_str().is_some_and(|msg| msg.contains(message)))
    }

    /// Returns the first log line that matches. Waits for it if necessary.
    fn line_where(&mut self, is_it: impl Fn(&Value) -> bool) -> Value {
        if let Some(line) = self.seen.iter().find(|line| is_it(line)) {
            return line.clone();
        }
        for line in self.process.lines().skip(self.seen.len()) {
            let line = line.expect("the line comes in time");
            let line: Value = serde_json::from_str(&line)
                .unwrap_or_else(|error| panic!("{error}: not a line of JSON: {line}"));
            for key in ["level", "ts", "caller", "msg"] {
                assert!(line[key].as_str().is_some_and(|text| !text.is_empty()), "{key}: {line}");
            }
            self.seen.push(line.clone());
            if is_it(&line) {
                return line;
            }
        }
        panic!("the process ended without the line");
    }

    /// The address that the member serves clients on.
    fn client_address(&mut self) -> String {
        self.line("serving client traffic")["address"].as_str().unwrap().to_owned()
    }
}

/// A URL on a reserved port.
fn free_url() -> String {
    format!("http://{}", testenv::reserve_address().unwrap())
}

/// A member with ports and a directory of its own.
fn member(dir: &std::path::Path, name: &str, more: &[&str]) -> Etcd {
    Etcd::of(member_command(dir, name, more))
}

fn member_command(dir: &std::path::Path, name: &str, more: &[&str]) -> Command {
    let data_dir = dir.join(name);
    let peer_url = free_url();
    let mut args = vec![
        "--name",
        name,
        "--data-dir",
        data_dir.to_str().unwrap(),
        "--listen-client-urls=http://127.0.0.1:0",
        "--advertise-client-urls=http://127.0.0.1:0",
        "--listen-peer-urls",
        &peer_url,
        "--initial-advertise-peer-urls",
        &peer_url,
    ];
    args.extend_from_slice(more);
    command(&args)
}

async fn client_of(etcd: &mut Etcd) -> Client {
    let options = Options { timeout: Some(PATIENCE), ..Options::default() };
    Client::connect([etcd.client_address()], options).await.unwrap()
}

#[tokio::test]
async fn discovery_v3_forms_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut registry = member(dir.path(), "registry", &[]);
    let endpoint = registry.client_address();
    let client = client_of(&mut registry).await;

    // Without a size in the registry, the token is refused.
    let endpoints = format!("--discovery-endpoints=http://{endpoint}");
    let mut early = member(dir.path(), "early", &[&endpoints, "--discovery-token=t"]);
    assert_eq!(
        early.line("discovery token was already used")["error"],
        "failed to join discovery cluster (discovery: size key not found)"
    );
    assert_eq!(early.process.wait().unwrap().code(), Some(1));

    client.put("/_etcd/registry/t/_config/size", "2").await.unwrap();
    let flags = [endpoints.as_str(), "--discovery-token=t", "--discovery-user=u:secret"];
    let mut first = member(dir.path(), "first", &flags[..2]);
    first.line("waiting for peers from discovery service");
    let mut second = member(dir.path(), "second", &flags[..2]);
    for found in [&mut first, &mut second] {
        found.line("ready to serve client requests");
        let start = found.line("starting an etcd server");
        let cluster = start["initial-cluster"].as_str().unwrap();
        assert!(cluster.contains("first=http://") && cluster.contains(",second=http://"));
        assert_eq!(start["initial-cluster-token"], "t");
    }
    // They are one cluster.
    client_of(&mut first).await.put("k", "v").await.unwrap();
    assert_eq!(client_of(&mut second).await.get("k").await.unwrap().kvs[0].value, "v");

    let mut late = member(dir.path(), "late", &flags[..2]);
    assert_eq!(
        late.line("discovery token was already used")["error"],
        "failed to join discovery cluster (discovery: cluster is full)"
    );
    assert!(!dir.path().join("late").exists(), "nothing is written before");
}

/// A v2 discovery service that gives these answers, one for each request, and then stops.
fn keys_service(answers: &'static [&'static str]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://me:secret@{}/v2/keys/t", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for body in answers {
            let (mut socket, _) = listener.accept().unwrap();
            // A request is short and arrives in one or two pieces. The answer may be sent before the second piece arrives.
            let _ = socket.read(&mut [0; 4096]).unwrap();
            let length = body.len();
            let head = "HTTP/1.1 200 OK\r\nX-Etcd-Index: 9\r\nConnection: close\r\nContent-Length";
            socket.write_all(format!("{head}: {length}\r\n\r\n{body}").as_bytes()).unwrap();
            let _ = socket.read_to_end(&mut Vec::new());
        }
    });
    url
}

#[test]
fn discovery_v2_with_a_used_token_fails_as_in_etcd() {
    const SIZE: &str = r#"{"node":{"key":"/t/_config/size","value":"1"}}"#;
    const FULL: &str = r#"{"node":{"nodes":[{"key":"/t/b","value":"b=http://127.0.0.1:1"}]}}"#;
    let dir = tempfile::tempdir().unwrap();
    let full = "failed to join discovery cluster (discovery: cluster is full)";
    for (answers, more, lines) in [
        (
            &[SIZE, FULL][..],
            &["--discovery-fallback=exit"][..],
            &[
                ("failed to bootstrap; discovery token was already used", Some(full)),
                ("do not reuse discovery token; generate a new one to bootstrap a cluster", None),
            ][..],
        ),
        (
            &[SIZE, FULL],
            &["--emulated-version=3.6"],
            &[
                ("V2 discovery is deprecated!", None),
                ("failed to bootstrap; discovery token was already used", Some(full)),
            ],
        ),
        (
            &[SIZE, "<html>"],
            &[],
            &[(
                "failed to start etcd",
                Some("failed to join discovery cluster (discovery: bad discovery endpoint)"),
            )],
        ),
    ] {
        let discovery = format!("--discovery={}", keys_service(answers));
        let args: Vec<&str> = [discovery.as_str()].iter().chain(more).copied().collect();
        let mut etcd = member(dir.path(), "late", &args);
        for (message, error) in lines {
            let line = etcd.line(message);
            assert_eq!(line["level"], "warn", "{line}");
            assert_eq!(line["error"].as_str(), *error, "{line}");
        }
        assert_eq!(etcd.process.wait().unwrap().code(), Some(1));
        assert!(!dir.path().join("late").exists(), "nothing is written before");
        assert!(!format!("{:?}", etcd.seen).contains("secret"), "{:?}", etcd.seen);
    }
}

#[test]
fn config_file_starts_a_member_whose_log_hides_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log").join("etcd.log");
    std::fs::create_dir(dir.path().join("log")).unwrap();
    let file = dir.path().join("etcd.yml");
    let peer = free_url().replace("http://", "http://me:secret@");
    let text = format!(
        "name: f\ndata-dir: {}\nlisten-client-urls: http://127.0.0.1:0\nlisten-peer-urls: {peer}\n\
         initial-advertise-peer-urls: {peer}\ninitial-cluster: f={peer}\nsnapshot-catchup-entries: 1000\n\
         log-outputs: [stderr, {}]\nenable-log-rotation: true\nnosuch: 1\n",
        dir.path().join("data").display(),
        log.display()
    );
    std::fs::write(&file, text).unwrap();
    let mut etcd = Etcd::start(&["--config-file", file.to_str().unwrap(), "--name=other"]);
    let start = etcd.line("starting an etcd server");
    assert_eq!(start["snapshot-catchup-entries"], 1000);
    assert_eq!(start["election-timeout"], "1s");
    assert_eq!(start["name"], "f");
    assert_eq!(start["listen-peer-urls"][0], peer.replace("secret", "***"));
    etcd.line("ready to serve client requests");
    etcd.client_address();
    assert_eq!(etcd.line("unknown key")["key"], "nosuch");
    assert_eq!(etcd.line("are ignored next to")["ignored"][0], "--name");
    assert_eq!(etcd.line("values that are not defaults")["config-file"][0], "data-dir");
    // Another thread writes to the file than to stderr.
    let read = || std::fs::read_to_string(&log).unwrap();
    let is_written = || read().contains("\"msg\":\"ready to serve client requests\"");
    etcd.process.wait_until("the file has the line", is_written).unwrap();
    let written = read();
    assert!(!written.contains("secret"), "{written}");
    let told: Vec<String> = etcd.seen.iter().map(Value::to_string).collect();
    assert!(!told.join("\n").contains("secret"));
}

/// Starts a member whose stderr is full, and waits until it is healthy. Returns its address and the end of stderr that a log
/// collector would read.
fn member_with_full_stderr(dir: &std::path::Path) -> (Process, String, UnixStream) {
    let (mut stderr, collector) = UnixStream::pair().unwrap();
    collector.set_read_timeout(Some(PATIENCE)).unwrap();
    stderr.set_nonblocking(true).unwrap();
    let full = std::iter::repeat_with(|| stderr.write(&[b'\n'; 4096])).find_map(Result::err);
    assert_eq!(full.unwrap().kind(), std::io::ErrorKind::WouldBlock);
    stderr.set_nonblocking(false).unwrap();

    let url = free_url();
    let urls = ["listen", "advertise"].map(|verb| format!("--{verb}-client-urls={url}"));
    let more = [urls[0].as_str(), &urls[1], "--log-level=debug"];
    let command = member_command(dir, "full-stderr", &more);
    let etcd = Process::start_with_stderr(command, OwnedFd::from(stderr).into()).unwrap();
    let address = url.replace("http://", "");
    let request = b"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let is_healthy = || {
        let answer = TcpStream::connect(&address).and_then(|mut socket| {
            socket.set_read_timeout(Some(PATIENCE))?;
            socket.write_all(request)?;
            std::io::read_to_string(socket)
        });
        answer.is_ok_and(|answer| answer.contains("\"health\":\"true\""))
    };
    etcd.wait_until("it is healthy", is_healthy).unwrap();
    (etcd, address, collector)
}

#[test]
fn log_output_that_hangs_does_not_delay_clients_and_gets_all_lines_later() {
    let dir = tempfile::tempdir().unwrap();
    let (_etcd, address, mut collector) = member_with_full_stderr(dir.path());
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let options = Options { timeout: Some(PATIENCE), ..Options::default() };
        let client = Client::connect([&address], options).await.unwrap();
        for _ in 0..100 {
            client.put("k", "v").await.unwrap();
        }
    });
    let mut told = String::new();
    while !told.contains("serving client traffic") {
        let mut piece = [0; 65_536];
        let length = collector.read(&mut piece).unwrap();
        told.push_str(&String::from_utf8_lossy(&piece[..length]));
        assert!(length > 0, "{told}");
    }
    assert!(told.contains("\"msg\":\"Running: \""), "{told}");
    assert!(!told.contains("lines are missing"), "{told}");
}

#[test]
fn log_output_that_hangs_does_not_stop_sigterm_and_sigquit() {
    for (signal, ended) in [(Signal::TERM, (Some(15), None)), (Signal::QUIT, (None, Some(2)))] {
        let dir = tempfile::tempdir().unwrap();
        let (etcd, _, _collector) = member_with_full_stderr(dir.path());
        etcd.signal(signal).unwrap();
        let status = etcd.wait().unwrap();
        assert_eq!((status.signal(), status.code()), ended, "{status}");
    }
}

/// The variable may be a misspelt one for a password.
#[test]
fn log_shows_unknown_variables_without_their_values() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = member_command(dir.path(), "unknown", &[]);
    command.env("ETCD_DISCOVERY_PASSWRD", "hush");
    let mut etcd = Etcd::of(command);
    let line = etcd.line("unrecognized environment variable");
    assert_eq!(line["environment-variable"], "ETCD_DISCOVERY_PASSWRD=***");
    etcd.line("ready to serve client requests");
    assert!(!format!("{:?}", etcd.seen).contains("hush"), "{:?}", etcd.seen);
}

#[test]
fn request_slower_than_the_warning_durations_is_logged() {
    let dir = tempfile::tempdir().unwrap();
    let mut etcd = member(
        dir.path(),
        "slow",
        &["--warning-apply-duration=1ns", "--warning-unary-request-duration=1ns"],
    );
    // Without `initial-cluster`, the member is alone. The entry that publishes its name and URLs takes longer than 1 ns to
    // apply.
    let line = etcd.line("apply request took too long");
    assert_eq!(
        (line["level"].as_str(), line["expected-duration"].as_str()),
        (Some("warn"), Some("1ns"))
    );
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async { client_of(&mut etcd).await.put("k", "v").await.unwrap() });
    let line = etcd.line("request stats");
    assert_eq!(line["response type"], "/etcdserverpb.KV/Put");
    assert!(
        line["time spent"].is_string() && line["remote"].as_str().unwrap().contains("127.0.0.1")
    );
    let sizes = ["request count", "request size", "response count"].map(|name| line[name].as_i64());
    assert_eq!(sizes, [Some(1), Some(6), Some(0)]);
    assert!(line["response size"].as_i64().unwrap() > 20, "{line}");
    assert_eq!(line["request content"], "key:\"k\" value_size:1 ");
    // The first write of a new store. The size is that of the response when the entry is applied: a header with only revision 2
    // takes four bytes.
    let put = etcd.line_where(|line| {
        line["msg"] == "apply request took too long"
            && line["request"].as_str().is_some_and(|request| request.contains("put:"))
    });
    assert_eq!(put["response"], "size:4");
}

#[test]
fn grpc_proxy_log_shows_calls_without_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let mut etcd = member(dir.path(), "alone", &[]);
    let address = free_url().replace("http://", "");
    let mut proxy = Etcd::start(&[
        "grpc-proxy",
        "start",
        "--advertise-client-url=",
        "--experimental-enable-grpc-logging",
        &format!("--endpoints={}", etcd.client_address()),
        &format!("--listen-addr={address}"),
    ]);
    proxy.line("started gRPC proxy");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let options = Options { timeout: Some(PATIENCE), ..Options::default() };
        let client = Client::connect([&address], options).await.unwrap();
        let (name, password) = ("bob".to_owned(), "hush".to_owned());
        let user = pb::AuthUserAddRequest { name, password, ..pb::AuthUserAddRequest::default() };
        client.user_add(user.clone()).await.unwrap();
        client.user_add(user).await.unwrap_err();
    });
    let line = proxy.line("received payload logged as grpc.request.content field");
    assert_eq!(line["grpc.request.content"], r#"{"name":"bob","password":"<hidden>"}"#);
    assert_eq!(
        (&line["grpc.service"], &line["grpc.method"]),
        (&"etcdserverpb.Auth".into(), &"UserAdd".into())
    );
    assert!(line["peer.address"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
    let line = proxy.line("returned response payload");
    assert!(line["grpc.response.content"].as_str().unwrap().contains("header"), "{line}");
    proxy.line_where(|line| {
        line["grpc.response.error"]
            == "rpc error: code = FailedPrecondition desc = etcdserver: user name already exists"
    });
    assert!(!proxy.seen.iter().any(|line| line.to_string().contains("hush")), "{:#?}", proxy.seen);
}

#[test]
fn signals_unknown_to_etcd_are_ignored_and_sigquit_exits_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut etcd = member(dir.path(), "signals", &[]);
    etcd.client_address();
    // Scripts that rotate logs send such signals.
    for signal in [Signal::USR1, Signal::USR2, Signal::ALARM] {
        etcd.process.signal(signal).unwrap();
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async { client_of(&mut etcd).await.put("k", "v").await.unwrap() });
    etcd.process.signal(Signal::QUIT).unwrap();
    assert_eq!(etcd.process.wait().unwrap().code(), Some(2));
    let rest: Vec<String> = etcd.process.lines().map(Result::unwrap).collect();
    assert!(rest.iter().any(|line| line == "SIGQUIT: quit"), "{rest:?}");
    assert!(rest.iter().any(|line| line.contains("\"node\"")), "{rest:?}");
}

#[test]
fn sigterm_ends_a_member_that_waits_for_an_answer_of_the_others() {
    let dir = tempfile::tempdir().unwrap();
    // Accepts connections, but does not answer.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let own = free_url();
    let cluster = format!("m1={own},m2=http://{}", silent.local_addr().unwrap());
    let etcd = Etcd::start(&[
        "--name=m1",
        &format!("--data-dir={}", dir.path().join("m1").display()),
        "--listen-client-urls=http://127.0.0.1:0",
        "--advertise-client-urls=http://127.0.0.1:0",
        &format!("--listen-peer-urls={own}"),
        &format!("--initial-advertise-peer-urls={own}"),
        &format!("--initial-cluster={cluster}"),
        "--initial-cluster-state=existing",
    ]);
    let _connection = testenv::accept(&silent).unwrap();
    etcd.process.signal(Signal::TERM).unwrap();
    assert_eq!(etcd.process.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
}

#[test]
fn exit_codes_of_refused_configurations_are_those_of_etcd() {
    for (args, code, message, want) in [
        (
            &["--pre-vote=maybe"][..],
            2,
            "",
            "invalid boolean value \"maybe\" for -pre-vote: parse error",
        ),
        (
            &["--config-file=/nope"],
            1,
            "failed to verify flags",
            "open /nope: no such file or directory",
        ),
        (
            &["--name=y", "--initial-cluster=x=http://127.0.0.1:2380"],
            1,
            "discovery failed",
            "couldn't find local name \\\"y\\\" in the initial cluster configuration",
        ),
        (
            &["--listen-client-urls=http://127.0.0.1:1"],
            1,
            "advertise client URLs are not set",
            "--advertise-client-urls is required",
        ),
        (
            &["--log-outputs=systemd/journal,stdout"],
            1,
            "failed to verify flags",
            "running with systemd/journal",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let output = command(args).current_dir(dir.path()).timed_output().unwrap();
        let told = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {told}");
        assert!(told.contains(message) && told.contains(want), "{args:?}: {told}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "{args:?} leaves nothing");
    }
}

/// CVE-2020-15113 (GHSA-chh6-ppwq-jh92): only the owner has access to new directories, and an existing data directory that is
/// open to others gets a warning.
#[test]
fn cve_2020_15113_data_dir_is_private_or_gets_a_warning() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    let mut fresh = member(dir.path(), "fresh", &[]);
    fresh.line("ready to serve client requests");
    for path in ["fresh", "fresh/member", "fresh/member/wal", "fresh/member/snap"] {
        let mode = std::fs::metadata(dir.path().join(path)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "{path}");
    }
    assert!(!fresh.seen.iter().any(|line| line["msg"] == "check file permission"));
    let open = dir.path().join("open");
    std::fs::create_dir(&open).unwrap();
    std::fs::set_permissions(&open, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut warned = member(dir.path(), "open", &[]);
    let warning = warned.line("check file permission");
    assert!(warning["error"].as_str().unwrap().contains("\"755\""), "{warning}");
}

/// Since etcd 3.6 only the owner can read rotated log files. A member of an existing cluster knows its version only when it has
/// started; the file is already open then.
#[test]
fn log_rotation_makes_private_files_in_existing_clusters_of_3_6() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    for (name, emulated, expected) in [("a", "3.5", 0o644), ("b", "3.6", 0o600)] {
        let mut new = member(dir.path(), name, &[&format!("--emulated-version={emulated}")]);
        new.line("ready to serve client requests");
        drop(new);
        let log = dir.path().join(format!("{name}.log"));
        let output = format!("--log-outputs=stderr,{}", log.display());
        let mut restarted = member(dir.path(), name, &["--enable-log-rotation", &output]);
        restarted.line("ready to serve client requests");
        let has_mode = || {
            let mode = std::fs::metadata(&log).unwrap().permissions().mode() & 0o777;
            // The umask of this process may take bits away.
            mode & !expected == 0 && mode & 0o600 == 0o600
        };
        restarted.process.wait_until(&format!("the mode is {expected:o}"), has_mode).unwrap();
    }
}

/// Returns a number from `/proc/PID/FILE`, in kB.
#[cfg(target_os = "linux")]
fn kilobytes(etcd: &Etcd, file: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{}/{file}", etcd.process.pid())).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.trim_end_matches("kB").trim().parse().unwrap()
}

#[cfg(target_os = "linux")]
#[test]
fn memory_mlock_locks_pages_on_use_and_huge_pages_are_off() {
    let dir = tempfile::tempdir().unwrap();
    let mut plain = member(dir.path(), "plain", &[]);
    plain.line("ready to serve client requests");
    // The allocator may have got one or two huge pages before the program disabled them.
    let huge = kilobytes(&plain, "smaps_rollup", "AnonHugePages:");
    assert!(huge <= 4096, "{huge} kB");
    assert_eq!(kilobytes(&plain, "status", "VmLck:"), 0);

    let locking = member_command(dir.path(), "locked", &["--memory-mlock"]);
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap();
    let may_lock = u64::from_str_radix(mask.trim(), 16).unwrap() & (1 << 14) != 0;
    if may_lock {
        let mut locked = Etcd::of(locking);
        locked.line("ready to serve client requests");
        let (locked, resident) =
            (kilobytes(&locked, "status", "VmLck:"), kilobytes(&locked, "status", "VmRSS:"));
        assert!(locked > 0);
        assert!(resident < 200_000, "{resident} kB are real");
    } else {
        testenv::skip("root", "locking all memory needs CAP_IPC_LOCK");
        // The user's own limit may be high enough.
        let mut limited = Command::new("sh");
        limited.args(["-c", "ulimit -l 0 && exec \"$@\"", "sh"]);
        limited.arg(locking.get_program()).args(locking.get_args());
        let error =
            Etcd::of(limited).line("discovery failed")["error"].as_str().unwrap().to_owned();
        assert!(error.starts_with("--memory-mlock: lock memory: "), "{error}");
    }
}

#[test]
fn log_messages_are_those_of_etcd_without_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let mut etcd = member(
        dir.path(),
        "audit",
        &[
            "--snapshot-count=5",
            "--quota-backend-bytes=50000000000",
            "--log-level=debug",
            "--emulated-version=3.7",
        ],
    );
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let removed = runtime.block_on(async {
        let client = client_of(&mut etcd).await;
        for _ in 0..6 {
            client.put("k", "secret value").await.unwrap();
        }
        let compaction = pb::CompactionRequest { revision: 5, physical: true };
        client.compact(compaction).await.unwrap();
        client.defragment().await.unwrap();
        let (name, role, user) = ("u".to_owned(), "r".to_owned(), "u".to_owned());
        let password = "secret password".to_owned();
        let user_add = pb::AuthUserAddRequest { name, password, ..Default::default() };
        client.user_add(user_add).await.unwrap();
        client.role_add(pb::AuthRoleAddRequest { name: role.clone() }).await.unwrap();
        let grant = pb::AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
        client.user_grant_role(grant).await.unwrap();
        let revoke = pb::AuthUserRevokeRoleRequest { name: user, role };
        client.user_revoke_role(revoke).await.unwrap();
        let lease = client.lease_grant(100, 7).await.unwrap().id;
        client.lease_keep_alive_once(lease).await.unwrap();
        client.put("", "secret value").await.unwrap_err();
        let learner = pb::MemberAddRequest {
            peer_urls: vec!["http://127.0.0.1:1".to_owned()],
            is_learner: true,
        };
        let added = client.member_add(learner).await.unwrap().member.unwrap().id;
        client.member_remove(added).await.unwrap();
        format!("{added:x}")
    });
    for (message, level, value) in [
        ("simple token is not cryptographically signed", "warn", None),
        ("quota exceeds the maximum value", "warn", Some(("quota-size", "50 GB"))),
        ("added member", "info", Some(("added-peer-is-learner", "false"))),
        ("elected leader", "info", Some(("logger", "raft"))),
        ("grpc service status changed", "info", Some(("status", "SERVING"))),
        ("triggering snapshot", "info", Some(("snapshot-forced", "false"))),
        ("saved snapshot to disk", "info", None),
        ("finished scheduled compaction", "info", Some(("number-of-keys-compacted", "3"))),
        ("storing new hash", "info", Some(("compact-revision", "-1"))),
        ("finished defragmenting directory", "info", None),
        ("added a user", "info", Some(("user-name", "u"))),
        ("created a role", "info", Some(("role-name", "r"))),
        ("granted a role to a user", "info", Some(("user-roles", "[\"r\"]"))),
        ("revoked a role from a user", "info", Some(("old-user-roles", "[\"r\"]"))),
        (
            "applied a configuration change",
            "info",
            Some(("raft-conf-change", "ConfChangeAddLearnerNode")),
        ),
        ("removed member", "info", Some(("removed-remote-peer-id", removed.as_str()))),
        ("Applying entry", "debug", Some(("entry-type", "EntryConfChange"))),
        ("renewed a lease", "debug", Some(("lease-id", "0000000000000007"))),
        ("gRPC call failed", "debug", Some(("error", "etcdserver: key is not provided"))),
    ] {
        let line = etcd.line(message);
        assert_eq!(line["level"], level, "{line}");
        if let Some((name, value)) = value {
            let found = line[name].as_str().map_or_else(|| line[name].to_string(), str::to_owned);
            assert_eq!(found, value, "{line}");
        }
    }
    let compacted = etcd.line("finished scheduled compaction");
    for name in ["compact-revision", "took", "hash", "current-db-size-in-use"] {
        assert!(!compacted[name].is_null(), "{name}: {compacted}");
    }
    let told: Vec<String> = etcd.seen.iter().map(Value::to_string).collect();
    assert!(!told.join("\n").contains("secret"));
}

/// The log says at the start which flags were set, and whether on the command line, in the environment or in the file.
#[test]
fn log_shows_the_source_of_each_flag() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = member_command(dir.path(), "sources", &["--max-wals=7"]);
    command.env("ETCD_MAX_SNAPSHOTS", "8").env("ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES", "9");
    let mut etcd = Etcd::of(command);
    let line = etcd.line("configuration values that are not defaults");
    assert_eq!(line["level"], "info");
    let expected = [
        "advertise-client-urls",
        "data-dir",
        "initial-advertise-peer-urls",
        "listen-client-urls",
        "listen-peer-urls",
        "max-wals",
        "name",
    ];
    assert_eq!(line["command-line"], serde_json::json!(expected));
    let expected = ["max-snapshots", "experimental-snapshot-catchup-entries"];
    assert_eq!(line["environment"], serde_json::json!(expected));
    assert_eq!(line["config-file"], serde_json::json!([]));
    let start = etcd.line("starting an etcd server");
    for (name, value) in [("max-wals", 7), ("max-snapshots", 8), ("snapshot-catchup-entries", 9)] {
        assert_eq!(start[name], value, "{name}");
    }
}

#[test]
fn alarm_nospace_is_logged_when_the_quota_is_exceeded() {
    let dir = tempfile::tempdir().unwrap();
    let mut etcd = member(dir.path(), "full", &["--quota-backend-bytes=1000000"]);
    let refused = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = client_of(&mut etcd).await;
        loop {
            if let Err(refused) = client.put("k", vec![b'v'; 100_000]).await {
                break refused.to_string();
            }
        }
    });
    assert!(refused.contains("mvcc: database space exceeded"), "{refused}");
    let line = etcd.line("message exceeded backend quota; raising alarm");
    assert_eq!((&line["level"], &line["quota-size"]), (&"warn".into(), &"1.0 MB".into()));
    assert_eq!(line["quota-size-bytes"], 1_000_000);
    assert_eq!(line["error"], "etcdserver: mvcc: database space exceeded");
}

/// The user `nobody` needs only a directory of its own to run a member.
#[test]
fn a_user_without_rights_runs_a_member_in_his_own_directory() {
    use std::os::unix::fs::MetadataExt as _;
    const NOBODY: u32 = 65_534;
    if !testenv::root_or_skip("become another user") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    std::os::unix::fs::chown(dir.path(), Some(NOBODY), Some(NOBODY)).unwrap();
    // Other users may have no access to the build directory. With `fs::copy`, the child of a parallel test could inherit the open
    // file, and executing it would fail with ETXTBSY.
    let program = dir.path().join("etcd");
    let copy = Command::new("cp").arg(env!("CARGO_BIN_EXE_etcd")).arg(&program).timed_output();
    assert!(copy.unwrap().status.success());
    let as_nobody = |name, more: &[&str]| {
        let own = member_command(dir.path(), name, more);
        let mut command = Command::new("setpriv");
        let user = [format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")];
        command.args(user).args(["--clear-groups", "--"]).arg(&program).args(own.get_args());
        for (name, value) in own.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    };
    let mut etcd = Etcd::of(as_nobody("nobodys", &[]));
    etcd.line("ready to serve client requests");
    for path in ["nobodys", "nobodys/member/wal", "nobodys/member/snap/db"] {
        let found = std::fs::metadata(dir.path().join(path)).unwrap();
        assert_eq!((found.uid(), found.gid(), found.mode() & 0o077), (NOBODY, NOBODY, 0), "{path}");
    }
    // A data directory that belongs to root is refused.
    std::fs::create_dir(dir.path().join("roots")).unwrap();
    std::os::unix::fs::chown(dir.path().join("roots"), Some(0), Some(0)).unwrap();
    let refused = as_nobody("roots", &[]).timed_output().unwrap();
    let told = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(1), "{told}");
    assert!(told.contains("permission denied") || told.contains("Permission denied"), "{told}");
    assert_eq!(std::fs::read_dir(dir.path().join("roots")).unwrap().count(), 0);
}

/// Begins `count` gRPC calls on a connection and gives them up at once, as a client does whose calls reach their deadline
/// together. Returns true if the next call on the connection is answered.
fn is_served_after_abandoned_calls(address: &str, count: u32) -> bool {
    use std::io::{Read as _, Write as _};
    let frame = |kind, flags, stream: u32, payload: &[u8]| {
        let length = u8::try_from(payload.len()).unwrap();
        [&[0, 0, length, kind, flags][..], &stream.to_be_bytes(), payload].concat()
    };
    let mut headers = Vec::new();
    for text in [
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", "localhost"),
        (":path", "/etcdserverpb.KV/Range"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ] {
        // A literal header field without indexing.
        headers.push(0);
        for text in <[&str; 2]>::from(text) {
            headers.push(u8::try_from(text.len()).unwrap());
            headers.extend(text.as_bytes());
        }
    }
    let begin = |stream| frame(1, 4, stream, &headers);
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(4, 0, 0, &[]));
    for call in 0..count {
        // RST_STREAM with the code CANCEL.
        bytes.extend([begin(2 * call + 1), frame(3, 0, 2 * call + 1, &[0, 0, 0, 8])].concat());
    }
    let last = 2 * count + 1;
    // The request for the key `a`.
    bytes.extend([begin(last), frame(0, 1, last, &[0, 0, 0, 0, 3, 0x0a, 1, b'a'])].concat());
    let mut connection = testenv::connect(address).unwrap();
    // The server may close the connection before it has read everything.
    let _ = connection.write_all(&bytes);
    let mut head = [0; 9];
    while connection.read_exact(&mut head).is_ok() {
        let [_, high, low, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; usize::from(u16::from_be_bytes([high, low]))];
        if connection.read_exact(&mut payload).is_err() {
            return false;
        }
        // The end of the answer is in a HEADERS frame with the flag END_STREAM.
        if kind == 1 && flags & 1 == 1 && u32::from_be_bytes(stream) == last {
            return true;
        }
    }
    false
}

#[test]
fn initial_cluster_version_applies_only_to_a_new_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut new = member(dir.path(), "m", &["--initial-cluster-version=3.6"]);
    assert_eq!(
        new.line("bootstrapping a cluster, which gets the lowest etcd version of its members")["version"],
        "3.6"
    );
    new.line("cluster version is updated");
    drop(new);
    let mut restarted = member(dir.path(), "m", &["--initial-cluster-version=3.7"]);
    let started = restarted.line("starting etcd server");
    assert!(started["local-server-version"].as_str().unwrap().starts_with("3.6."), "{started}");
}

/// The cluster has no version yet, because its second member never starts.
#[test]
fn restart_before_the_cluster_has_a_version_keeps_that_of_the_first_start() {
    let (own, absent) = (free_url(), free_url());
    let cluster = [
        format!("--initial-cluster=m={own},absent={absent}"),
        format!("--initial-advertise-peer-urls={own}"),
    ];
    for (first, second) in [("3.5", "3.7"), ("3.7", "3.5")] {
        let dir = tempfile::tempdir().unwrap();
        for asked in [first, second] {
            let flag = format!("--initial-cluster-version={asked}");
            let mut etcd = member(dir.path(), "m", &[&cluster[0], &cluster[1], &flag]);
            let started = etcd.line("starting etcd server");
            assert!(
                started["local-server-version"].as_str().unwrap().starts_with(first),
                "{started}"
            );
            etcd.line("serving peer traffic");
        }
    }
}

/// Some twenty calls that reached their deadline together ended the connection, with all its watches.
#[test]
fn grpc_connection_survives_a_thousand_abandoned_calls() {
    let dir = tempfile::tempdir().unwrap();
    let mut etcd = member(dir.path(), "alone", &["--emulated-version=3.5"]);
    let client_address = etcd.client_address();
    let peer_address = etcd.line("serving peer traffic")["address"].as_str().unwrap().to_owned();
    let proxy_address = free_url().replace("http://", "");
    let mut proxy = Etcd::start(&[
        "grpc-proxy",
        "start",
        "--advertise-client-url=",
        &format!("--endpoints={client_address}"),
        &format!("--listen-addr={proxy_address}"),
    ]);
    proxy.line("started gRPC proxy");
    for address in [client_address, peer_address, proxy_address] {
        assert!(is_served_after_abandoned_calls(&address, 1000), "{address}");
    }
}

/// Clients of etcd 3.5 that use the peer port find the same services, users and rights as on the client port.
#[tokio::test]
async fn peer_port_serves_grpc_clients_of_etcd_3_5() {
    let dir = tempfile::tempdir().unwrap();
    let mut newer = member(dir.path(), "newer", &["--emulated-version=3.6"]);
    newer.line("ready to serve client requests");
    let address = newer.line("serving peer traffic")["address"].as_str().unwrap().to_owned();
    assert!(!is_served_after_abandoned_calls(&address, 0));

    let mut etcd = member(dir.path(), "older", &["--emulated-version=3.5", "--bcrypt-cost=4"]);
    let address = etcd.line("serving peer traffic")["address"].as_str().unwrap().to_owned();
    let connect = async |user: Option<(&str, &str)>| {
        let user = user.map(|(name, password)| (name.to_owned(), password.to_owned()));
        // The dial timeout limits the login.
        let options = Options { timeout: Some(PATIENCE), user, ..Options::default() };
        Client::connect([&address], Options { dial_timeout: PATIENCE, ..options }).await.unwrap()
    };
    let anybody = connect(None).await;
    anybody.put("k", "v").await.unwrap();
    let found = client_of(&mut etcd).await.get("k").await.unwrap();
    assert_eq!(found.kvs[0].value, "v");
    let refused = anybody.lock("l", 0).await.unwrap_err().to_string();
    assert!(refused.contains("unknown service v3lockpb.Lock"), "{refused}");

    let (name, password) = ("root".to_owned(), "secret".to_owned());
    let user = pb::AuthUserAddRequest { name, password, ..pb::AuthUserAddRequest::default() };
    anybody.user_add(user).await.unwrap();
    anybody.role_add(pb::AuthRoleAddRequest { name: "root".to_owned() }).await.unwrap();
    let grant = pb::AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
    anybody.user_grant_role(grant).await.unwrap();
    anybody.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let refused = anybody.get("k").await.unwrap_err().to_string();
    assert!(refused.contains("user name is empty"), "{refused}");
    connect(Some(("root", "secret"))).await.get("k").await.unwrap();
}

/// `0.0.0.0`, `[::]` and an address without a host mean both IPv4 and IPv6, as in Go. All servers here are in a network of their
/// own, because they can be reached from anywhere.
#[test]
fn listener_of_all_addresses_serves_ipv4_and_ipv6() {
    // Root in a container may lack the capability.
    let probe = Command::new("unshare").args(["--net", "ip", "link"]).timed_output();
    if !probe.is_ok_and(|probe| probe.status.success()) {
        return testenv::skip("root", "network namespaces need root and iproute2");
    }
    let dir = tempfile::tempdir().unwrap();
    let data_dir = format!("--data-dir={}", dir.path().join("data").display());
    let mut command = Command::new("unshare");
    command.args(["--net", "--", "sh", "-c", "ip link set lo up && exec \"$0\" \"$@\""]);
    command.arg(env!("CARGO_BIN_EXE_etcd")).args([
        data_dir.as_str(),
        "--listen-client-urls=http://0.0.0.0:2379",
        "--advertise-client-urls=http://127.0.0.1:2379",
        // Separate listeners for the two families work, too.
        "--listen-peer-urls=http://0.0.0.0:2380,http://[::1]:2380",
        "--listen-metrics-urls=http://[::]:2381",
    ]);
    let mut etcd = Etcd::of(command);
    assert_eq!(etcd.client_address(), "[::]:2379");
    let network = format!("--net=/proc/{}/ns/net", etcd.process.pid());
    let beside = |program: &str, args: &[&str]| {
        let mut command = Command::new("nsenter");
        command.args([&network, "--", program]).args(args);
        command
    };
    let own = env!("CARGO_BIN_EXE_etcd");
    let endpoints = "--endpoints=127.0.0.1:2379";
    let proxy =
        ["grpc-proxy", "start", "--advertise-client-url=", "--listen-addr=:2382", endpoints];
    let mut proxy = Etcd::of(beside(own, &proxy));
    proxy.line("started gRPC proxy");
    let gateway = ["gateway", "start", "--listen-addr=0.0.0.0:2383", endpoints];
    let mut gateway = Etcd::of(beside(own, &gateway));
    gateway.line("ready to proxy client requests");
    for (port, path) in
        [(2379, "health"), (2380, "version"), (2381, "health"), (2382, "health"), (2383, "health")]
    {
        for host in ["127.0.0.1", "[::1]"] {
            let url = format!("http://{host}:{port}/{path}");
            let answered = beside("curl", &["-sSf", "-m60", &url]).timed_output().unwrap();
            assert!(answered.status.success(), "{url}: {answered:?}");
        }
    }
}
