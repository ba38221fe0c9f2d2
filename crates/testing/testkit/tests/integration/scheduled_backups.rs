//! `--backup-url` and `--backup-log` with real processes and real stores. The simulator covers the timing and the faults in between.

use std::fs;
use std::io::{self, Read as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use testenv::CommandExt as _;
use testkit::embed;
use testkit::member::{self, Member, Options};
use testkit::programs::{self, Programs};
use testkit::s3::S3Server;

use crate::http::{get, send};

const SUCCESSES: &str = "retcd_backup_successes_total";
const FAILURES: &str = "retcd_backup_failures_total{operation=\"backup\"}";
const LOG_FAILURES: &str = "retcd_backup_failures_total{operation=\"log\"}";
const LAG: &str = "retcd_backup_log_lag_seconds";
const LAST_SUCCESS: &str = "retcd_backup_last_success_timestamp_seconds";
const ACTIVE: &str = "retcd_backup_log_active";
const ARCHIVED: &str = "retcd_backup_log_revision";
const READ_TIMEOUTS: &str = "etcd_server_slow_read_indexes_total";
const SECRET: &str = "very/secret";

struct Site {
    ours: Programs,
    folder: TempDir,
    /// The store, and the variables for it.
    url: String,
    environment: Vec<(String, String)>,
}

impl Site {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let url = folder.path().join("backups").display().to_string();
        Self { ours: programs::ours().unwrap(), folder, url, environment: Vec::new() }
    }

    fn set(&mut self, variables: &[(&str, impl ToString)]) {
        let owned = variables.iter().map(|(name, value)| ((*name).to_owned(), value.to_string()));
        self.environment.extend(owned);
    }

    fn options(&self, name: &str, flags: &[&str]) -> Options {
        let mut options = Options::new(&self.ours.etcd, &self.folder.path().join(name)).with(flags);
        options.environment = self.environment.clone();
        options.environment.push(("ETCD_BACKUP_URL".to_owned(), self.url.clone()));
        options
    }

    fn start(&self, name: &str, flags: &[&str]) -> Member {
        Member::start(&self.options(name, flags)).unwrap()
    }

    #[track_caller]
    fn run(&self, program: &Path, line: &str) -> String {
        let mut command = Command::new(program);
        command.args(line.split_whitespace()).envs(self.environment.iter().cloned());
        let output = command.timed_output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn etcdctl(&self, member: &Member, line: &str) -> String {
        let endpoint = member.url();
        self.run(
            &self.ours.etcdctl,
            &format!("--endpoints {endpoint} --dial-timeout 60s --command-timeout 60s {line}"),
        )
    }

    /// Restores a file or the latest state of a store, and starts `program` on the result.
    fn restore(&self, source: &str, program: &Path) -> Member {
        let data = self.folder.path().join("restored");
        let line = format!(
            "snapshot restore {source} --data-dir {} --name m1 --initial-cluster m1=http://127.0.0.1:2380 \
             --initial-advertise-peer-urls http://127.0.0.1:2380",
            data.display()
        );
        self.run(self.ours.etcdutl.as_deref().unwrap(), &line);
        Member::start(&Options::new(program, &data)).unwrap()
    }

    /// Returns the files below the store's folder, sorted.
    fn files(&self) -> Vec<PathBuf> {
        let mut files = vec![PathBuf::from(&self.url)];
        while let Some(at) = files.iter().position(|path| path.is_dir()) {
            let entries = fs::read_dir(files.remove(at)).unwrap();
            files.extend(entries.map(|entry| entry.unwrap().path()));
        }
        files.sort();
        files
    }

    fn snapshots(&self) -> Vec<PathBuf> {
        let is_snapshot = |path: &PathBuf| path.extension().is_some_and(|end| end == "db");
        self.files().into_iter().filter(is_snapshot).collect()
    }
}

fn metric(member: &Member, name: &str) -> f64 {
    let (_, page) = get(&member.endpoint(), "/metrics");
    testenv::metric(&page, name).unwrap_or_else(|| panic!("{name} is missing"))
}

#[track_caller]
fn until(member: &Member, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + testenv::TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out:\n{}", member.log_tail());
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Waits until a metric has reached a value.
#[track_caller]
fn reach(member: &Member, name: &str, value: f64) {
    until(member, || metric(member, name) >= value);
}

/// Stops a member, and returns its log, which must not have the secret.
fn stop(member: Member) -> String {
    assert!(!get(&member.endpoint(), "/debug/vars").1.contains(SECRET));
    let path = member.options().log_path();
    member.stop().unwrap();
    let read = || fs::read_to_string(&path).unwrap();
    let deadline = Instant::now() + testenv::TIMEOUT;
    while !read().contains("closed etcd server") {
        assert!(Instant::now() < deadline, "{}", read());
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(!read().contains(SECRET));
    read()
}

#[test]
fn backups_are_ordinary_snapshots_and_an_empty_cluster_displaces_none() {
    let site = Site::new();
    let flags = ["--backup-interval=300ms", "--backup-retention=2"];
    let member = site.start("good", &flags);
    site.etcdctl(&member, "put k v");
    reach(&member, SUCCESSES, metric(&member, SUCCESSES) + 5.0);
    assert!(metric(&member, LAST_SUCCESS) > 0.0);
    assert!(!get(&member.endpoint(), "/metrics").1.contains("retcd_backup_log"));
    stop(member);
    // The stop may have interrupted a backup or its pruning.
    let (files, snapshots) = (site.files(), site.snapshots());
    assert!((2..=3).contains(&snapshots.len()), "{files:?}");

    // This cluster even has the same id.
    let empty = site.start("empty", &flags);
    reach(&empty, FAILURES, 3.0);
    assert_eq!(site.files(), files);
    let log = stop(empty);
    assert_eq!(log.matches("the cluster is empty, but the store has a backup").count(), 1, "{log}");

    let Some(real) = programs::real_or_skip() else { return };
    site.run(
        real.etcdutl.as_deref().unwrap(),
        &format!("snapshot status {}", snapshots[1].display()),
    );
    let restored = site.restore(snapshots[1].to_str().unwrap(), &real.etcd);
    assert_eq!(site.etcdctl(&restored, "get k"), "k\nv\n");
}

#[test]
fn retention_continues_after_a_restart_but_not_in_an_emptied_cluster_with_a_higher_revision() {
    let site = Site::new();
    let flags = ["--backup-interval=200ms", "--backup-retention=1"];
    let back_up = || {
        let member = site.start("data", &flags);
        // The first backup has finished its pruning when the second one is counted.
        reach(&member, SUCCESSES, 2.0);
        stop(member);
        let is_complete = |snapshot: &PathBuf| snapshot.with_extension("json").exists();
        site.snapshots().into_iter().filter(is_complete).collect::<Vec<_>>()
    };
    let write_without_backups = |puts| {
        let options = Options { environment: Vec::new(), ..site.options("data", &[]) };
        let member = Member::start(&options).unwrap();
        for _ in 0..puts {
            site.etcdctl(&member, "put k v");
        }
        stop(member);
    };
    write_without_backups(1);
    let before_restart = back_up();
    let good = back_up();
    assert!(!good.is_empty() && before_restart.iter().all(|path| !path.exists()), "{good:?}");

    // The ids of cluster and member stay the same, and so do the other files in `member`.
    for name in ["snap", "wal"] {
        fs::remove_dir_all(site.folder.path().join("data/member").join(name)).unwrap();
    }
    write_without_backups(15);
    let all = back_up();
    assert!(good.iter().all(|path| all.contains(path)), "{good:?} {all:?}");
}

#[test]
fn shutdown_uploads_the_last_entries_without_their_secrets() {
    let site = Site::new();
    let member =
        site.start("data", &["--backup-log", "--backup-log-interval=1h", "--bcrypt-cost=4"]);
    reach(&member, ACTIVE, 1.0);
    site.etcdctl(&member, "user add root:plain-password");
    site.etcdctl(&member, "auth enable");
    let login = r#"{"name":"root","password":"plain-password"}"#;
    let mut socket = testenv::connect(member.endpoint()).unwrap();
    let head = format!("POST /v3/auth/authenticate HTTP/1.0\r\nContent-Length: {}", login.len());
    io::Write::write_all(&mut socket, format!("{head}\r\n\r\n{login}").as_bytes()).unwrap();
    let response = io::read_to_string(socket).unwrap();
    let (token, _) = response.split_once("\"token\":\"").unwrap().1.split_once('.').unwrap();
    site.etcdctl(&member, "--user root:plain-password put k last-value");
    stop(member);

    let stored: Vec<u8> = site.files().iter().flat_map(|path| fs::read(path).unwrap()).collect();
    let stored = String::from_utf8_lossy(&stored);
    assert!(stored.contains("last-value"));
    assert!(!stored.contains(token) && !stored.contains("plain-password"));
    let restored = site.restore(&site.url, &site.ours.etcd);
    assert_eq!(site.etcdctl(&restored, "--user root:plain-password get k"), "k\nlast-value\n");
}

#[test]
fn peer_takes_over_archiving_in_a_cluster_with_a_go_member() {
    if !embed::are_there_or_skip() {
        return;
    }
    let mut site = Site::new();
    // etcd gets the variables too, and ignores them.
    site.set(&[("ETCD_BACKUP_LOG", "true"), ("ETCD_BACKUP_LOG_INTERVAL", "500ms")]);
    let (go, ours) = (embed::find("3.5").unwrap(), &site.ours.etcd);
    let chooser = site.folder.path().join("etcd");
    let script =
        format!("#!/bin/sh\n[ \"$1\" = --name=m1 ] && exec {go:?} \"$@\"\nexec {ours:?} \"$@\"\n");
    fs::write(&chooser, script).unwrap();
    fs::set_permissions(&chooser, fs::Permissions::from_mode(0o755)).unwrap();
    let options =
        Options { program: chooser, ..site.options("cluster", &["--election-timeout=3000"]) };
    let mut members = member::start_cluster(&options, 3).unwrap();
    let go = members.remove(0);
    site.etcdctl(&go, "put a 1");
    until(&members[0], || {
        let archivers = members.iter().filter(|member| metric(member, ACTIVE) == 1.0);
        archivers.map(|member| metric(member, ARCHIVED)).eq([2.0])
    });
    let archiver = members.iter().position(|member| metric(member, ACTIVE) == 1.0).unwrap();
    members.remove(archiver).kill().unwrap();
    let successor = members.remove(0);
    reach(&successor, ACTIVE, 1.0);
    site.etcdctl(&go, "put b 2");
    reach(&successor, ARCHIVED, 3.0);
    drop((go, successor));
    let list = format!("snapshot list {}", site.url);
    let listed = site.run(site.ours.etcdutl.as_deref().unwrap(), &list);
    assert!(!listed.contains("different histories"), "{listed}");
    let restored = site.restore(&site.url, &embed::find("3.5").unwrap());
    assert_eq!(site.etcdctl(&restored, "get a c"), "a\n1\nb\n2\n");
}

#[test]
fn log_continues_from_the_wal_after_a_crash_and_an_upgrade_without_its_secrets() {
    let site = Site::new();
    let start = |version: &str| {
        let member = site.start(
            "data",
            &[
                "--backup-log",
                "--backup-log-interval=1h",
                "--bcrypt-cost=4",
                "--emulated-version",
                version,
            ],
        );
        reach(&member, ACTIVE, 1.0);
        member
    };
    let member = start("3.5");
    for line in [
        "put k v",
        "user add root:plain-password",
        "auth enable",
        "--user root:plain-password del k",
    ] {
        site.etcdctl(&member, line);
    }
    member.kill().unwrap();
    let member = start("3.6");
    until(&member, || get(&member.endpoint(), "/version").1.contains(r#""etcdcluster":"3.6"#));
    stop(member);

    assert_eq!(site.snapshots().len(), 1);
    let listed = site.run(
        site.ours.etcdutl.as_deref().unwrap(),
        &format!("snapshot list {} --verify", site.url),
    );
    assert!(listed.contains("continued") && !listed.contains("Gap"), "{listed}");
    let stored: Vec<u8> = site.files().iter().flat_map(|path| fs::read(path).unwrap()).collect();
    assert!(!String::from_utf8_lossy(&stored).contains("plain-password"));
    let restored = site.restore(&format!("{} --to-revision 2", site.url), &site.ours.etcd);
    assert_eq!(site.etcdctl(&restored, "--user root:plain-password get k"), "k\nv\n");
    assert!(site.etcdctl(&restored, "--user root:plain-password auth status").contains("true"));
}

#[test]
fn member_that_has_lost_its_settings_deletes_nothing_and_writes_no_plain_text() {
    let site = Site::new();
    let interval = "--backup-interval=300ms";
    let recipient =
        "--backup-recipient=age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
    let member = site.start("data", &[interval, recipient, "--backup-retention=1000"]);
    reach(&member, SUCCESSES, 7.0);
    stop(member);
    let files = site.files();
    let member = site.start("data", &[interval]);
    reach(&member, FAILURES, 2.0);
    assert!(stop(member).contains("has no --backup-recipient"));
    assert_eq!(site.files(), files);
    let member = site.start("data", &[interval, "--backup-recipient=none"]);
    reach(&member, SUCCESSES, 2.0);
    stop(member);
    assert!(files.iter().all(|path| path.exists()));
    let member = site.start("data", &[interval, recipient, "--backup-retention=5"]);
    until(&member, || !files[0].exists());
}

#[test]
fn snapshot_save_skips_an_endpoint_that_is_down_and_refuses_two_clusters() {
    let site = Site::new();
    let [first, second] = ["a", "b"].map(|name| {
        let options = Options::new(&site.ours.etcd, &site.folder.path().join(name));
        Member::start(&Options { name: name.to_owned(), ..options }).unwrap()
    });
    let endpoints = format!("{},{}", first.url(), second.url());
    let save = || {
        Command::new(&site.ours.etcdctl)
            .args(["snapshot", "save", &site.url])
            .env("ETCDCTL_ENDPOINTS", &endpoints)
            .timed_output()
            .unwrap()
    };
    until(&first, || String::from_utf8_lossy(&save().stderr).contains("different clusters"));
    second.kill().unwrap();
    until(&first, || save().status.success());
}

#[test]
fn member_without_a_quorum_takes_no_backup() {
    let mut site = Site::new();
    // A member without a leader makes no attempt, so the leader must outlast the delay between two attempts.
    site.set(&[("ETCD_BACKUP_INTERVAL", "100ms"), ("ETCD_ELECTION_TIMEOUT", "5000")]);
    // This file makes the store unusable while the cluster has its quorum.
    fs::write(&site.url, "").unwrap();
    let mut members = member::start_cluster(&site.options("cluster", &[]), 2).unwrap();
    reach(&members[0], FAILURES, 1.0);
    let alone = members.remove(0);
    let timeouts = metric(&alone, READ_TIMEOUTS);
    members.remove(0).kill().unwrap();
    fs::remove_file(&site.url).unwrap();
    let failures = metric(&alone, FAILURES);
    reach(&alone, READ_TIMEOUTS, timeouts + 1.0);
    reach(&alone, FAILURES, failures + 1.0);
    assert!(!Path::new(&site.url).exists());
}

#[test]
fn s3_store_gets_the_log_and_wrong_credentials_only_fail_the_backups() {
    let Some(s3) = S3Server::start() else { return };
    let mut site = Site::new();
    site.url = s3.url("scheduled");
    site.set(&s3.env());
    let flags = ["--backup-log", "--backup-log-interval=300ms"];
    let member = site.start("data", &flags);
    reach(&member, ACTIVE, 1.0);
    site.etcdctl(&member, "put k v");
    reach(&member, ARCHIVED, 2.0);
    stop(member);
    let restored = site.restore(&site.url, &site.ours.etcd);
    assert_eq!(site.etcdctl(&restored, "get k"), "k\nv\n");

    site.set(&[("AWS_SECRET_ACCESS_KEY", SECRET)]);
    let member = site.start("other", &flags);
    reach(&member, FAILURES, 2.0);
    site.etcdctl(&member, "put k v");
    assert!(metric(&member, LAG) > 0.0);
    assert_eq!(stop(member).matches("cannot take backups").count(), 1);
}

#[test]
fn backup_to_a_store_that_stalls_goes_through_a_local_copy() {
    let Some(s3) = S3Server::start() else { return };
    let mut site = Site::new();
    site.url = s3.url("stalled");
    site.set(&s3.env());
    // A proxy that holds back all but the first megabyte of a connection.
    let (proxy, resumed) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(OnceLock::new()));
    let endpoint = format!("--backup-s3-endpoint=http://{}", proxy.local_addr().unwrap());
    let (address, resume) = (s3.endpoint().replace("http://", ""), Arc::clone(&resumed));
    std::thread::spawn(move || {
        for client in proxy.incoming() {
            let (client, server) =
                (Arc::new(client.unwrap()), Arc::new(TcpStream::connect(&address).unwrap()));
            let (from, to, resumed) =
                (Arc::clone(&client), Arc::clone(&server), Arc::clone(&resumed));
            std::thread::spawn(move || io::copy(&mut &*server, &mut &*client));
            std::thread::spawn(move || {
                io::copy(&mut (&*from).take(1 << 20), &mut &*to)?;
                resumed.wait();
                io::copy(&mut &*from, &mut &*to)
            });
        }
    });
    let member = site.start("data", &[&endpoint]);
    reach(&member, SUCCESSES, 1.0);
    let value = site.folder.path().join("value");
    fs::write(&value, "v".repeat(1_000_000)).unwrap();
    for key in 0..24 {
        let mut put = Command::new("sh");
        put.args(["-c", r#""$0" --command-timeout=60s --endpoints "$2" put "$3" <"$1""#])
            .args([&site.ours.etcdctl, &value]);
        assert!(put.args([member.url(), key.to_string()]).timed_output().unwrap().status.success());
    }
    let has_copy = || {
        let files = fs::read_dir(format!("/proc/{}/fd", member.pid())).unwrap().flatten();
        files
            .flat_map(|file| fs::read_link(file.path()))
            .any(|path| path.ends_with("db.tmp.backup (deleted)"))
    };
    std::thread::scope(|scope| {
        scope.spawn(|| site.etcdctl(&member, "snapshot create"));
        until(&member, has_copy);
        resume.set(()).unwrap();
    });
    until(&member, || !has_copy());
    stop(member);
    let restored = site.restore(&site.url, &site.ours.etcd);
    assert_eq!(site.etcdctl(&restored, "get 23 --print-value-only").trim().len(), 1_000_000);
}

#[test]
fn store_that_hangs_is_reported_and_delays_neither_requests_nor_the_shutdown() {
    let store = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut site = Site::new();
    site.url = "s3://bucket".to_owned();
    site.set(&[("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", SECRET)]);
    let endpoint = format!("--backup-s3-endpoint=http://{}", store.local_addr().unwrap());
    let member = site.start("data", &["--backup-log", &endpoint]);
    let request = testenv::accept(&store).unwrap();
    site.etcdctl(&member, "put k v");
    assert_eq!(site.etcdctl(&member, "get k"), "k\nv\n");
    // The request has not timed out, so nothing has waited for it.
    assert_eq!((metric(&member, FAILURES), metric(&member, LAST_SUCCESS)), (0.0, 0.0));
    assert!(metric(&member, LAG) > 0.0);

    // The timeout takes a minute, so the store now closes each connection without a response.
    drop(request);
    store.set_nonblocking(true).unwrap();
    until(&member, || {
        drop(store.accept());
        metric(&member, FAILURES) > 0.0
    });
    site.etcdctl(&member, "put k v");
    // The store hangs again during the shutdown.
    let _request = testenv::accept(&store).unwrap();
    assert_eq!(stop(member).matches("cannot take backups").count(), 1);
}

#[test]
fn folder_that_becomes_unwritable_fails_only_backups_and_uploads() {
    let site = Site::new();
    // Permissions do not stop root, so a link points to a folder or to a file.
    let path = |name| site.folder.path().join(name);
    let point_to = |name| {
        std::os::unix::fs::symlink(path(name), path("link")).unwrap();
        fs::rename(path("link"), &site.url).unwrap();
    };
    fs::create_dir(path("folder")).unwrap();
    fs::write(path("file"), "").unwrap();
    point_to("folder");
    let flags = ["--backup-interval=1s", "--backup-log", "--backup-log-interval=100ms"];
    let member = site.start("data", &flags);
    reach(&member, ACTIVE, 1.0);

    point_to("file");
    site.etcdctl(&member, "put k v");
    reach(&member, LOG_FAILURES, 1.0);
    reach(&member, FAILURES, 1.0);
    site.etcdctl(&member, "put k later");
    assert_eq!(site.etcdctl(&member, "get k"), "k\nlater\n");
    assert!(metric(&member, LAG) > 0.0);

    point_to("folder");
    reach(&member, ARCHIVED, 3.0);
    let log = stop(member);
    assert!(log.contains("failed to upload a log segment"), "{log}");
    assert!(
        log.contains("cannot take backups") || log.contains("failed to take a backup"),
        "{log}"
    );
}

#[test]
fn emptied_store_is_reported_until_the_operator_accepts_it() {
    const MISSING: &str = "retcd_backup_problem{kind=\"store_missing\"}";
    let site = Site::new();
    let member = site.start("data", &[]);
    site.etcdctl(&member, "snapshot create");
    stop(member);
    fs::remove_dir_all(&site.url).unwrap();
    let member = site.start("data", &[]);
    reach(&member, MISSING, 1.0);
    for line in ["doctor", "snapshot create"] {
        let output = Command::new(&site.ours.etcdctl)
            .args(["--endpoints", &member.url()])
            .args(line.split(' '))
            .timed_output()
            .unwrap();
        assert!(
            !output.status.success() && format!("{output:?}").contains("--new-store"),
            "{output:?}"
        );
    }
    assert!(!Path::new(&site.url).exists());
    site.etcdctl(&member, "snapshot create --new-store");
    assert_eq!((metric(&member, MISSING), site.snapshots().len()), (0.0, 1));
}

#[test]
fn revert_reaches_an_idle_time_in_an_encrypted_log() {
    let site = Site::new();
    let keys = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../backups/backup-format/testdata/format-2.key");
    let text = fs::read_to_string(&keys).unwrap();
    let recipient = format!(
        "--backup-recipient={}",
        text.split_whitespace().find(|word| word.starts_with("age1")).unwrap()
    );
    let member = site.start("data", &["--backup-log", "--backup-log-interval=200ms", &recipient]);
    reach(&member, ACTIVE, 1.0);
    site.etcdctl(&member, "put k right-value");
    let mut time = String::new();
    let store = format!("{} --identity {}", site.url, keys.display());
    // The end of the chain moves on although the cluster is idle.
    let list = || {
        site.run(site.ours.etcdutl.as_deref().unwrap(), &format!("snapshot list {store} -w json"))
    };
    let end = || {
        serde_json::from_str::<serde_json::Value>(&list()).unwrap()["chains"][0]["to"]["time"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    reach(&member, ARCHIVED, 2.0);
    for _ in 0..2 {
        until(&member, || end() != time);
        time = end();
    }
    site.etcdctl(&member, "put k wrong-value");
    site.etcdctl(&member, &format!("revert --prefix k --to-time {time} --from-backup {store}"));
    assert_eq!(site.etcdctl(&member, "get k"), "k\nright-value\n");
    stop(member);
    let stored: Vec<u8> = site.files().iter().flat_map(|path| fs::read(path).unwrap()).collect();
    assert!(!String::from_utf8_lossy(&stored).contains("-value"));
}

/// Found by a `revert --from-backup` that hung: the facts took a read lock twice, and the backup task asked for the write lock between.
#[test]
fn facts_requests_do_not_deadlock_with_the_backup_task() {
    let site = Site::new();
    let member = site.start("data", &["--backup-log", "--backup-log-interval=10ms"]);
    reach(&member, ACTIVE, 1.0);
    let address = member.peer_url().replace("http://", "");
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                for _ in 0..200 {
                    let (head, body) = get(&address, "/retcd/facts");
                    assert!(head.contains(" 200 "), "{head}\n{body}");
                }
            });
        }
    });
    stop(member);
}

#[test]
fn golden_archive_of_format_2_is_restored() {
    let (site, folder) = (
        Site::new(),
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../backups/backup-format/testdata/format-2"),
    );
    let restored = site.restore(&format!("{folder} --identity {folder}.key"), &site.ours.etcd);
    assert_eq!(site.etcdctl(&restored, "get a z"), "a\n1\nb\n2\n");
}

#[test]
fn restore_after_a_full_quota_and_a_defragmentation_is_small() {
    let site = Site::new();
    let member = site.start("data", &["--backup-log", "--quota-backend-bytes=1000000"]);
    let value = "v".repeat(100_000);
    let put = || {
        Command::new(&site.ours.etcdctl)
            .args(["--endpoints", &member.url(), "put", "k", &value])
            .timed_output()
            .unwrap()
    };
    until(&member, || !put().status.success());
    let saved: serde_json::Value =
        serde_json::from_str(&site.etcdctl(&member, "snapshot create -w json")).unwrap();
    for line in [&format!("compaction --physical {}", saved["revision"]), "defrag", "alarm disarm"]
    {
        site.etcdctl(&member, line);
    }
    stop(member);
    let restored = site.restore(&site.url, &site.ours.etcd);
    assert!(metric(&restored, "etcd_mvcc_db_total_size_in_bytes") < 700_000.0);
}

#[test]
fn recovered_cluster_that_has_all_writes_succeeds_the_old_one_in_the_store() {
    let site = Site::new();
    let path = |name| site.folder.path().join(name).display().to_string();
    let write = |name| {
        let member = site.start(name, &[]);
        site.etcdctl(&member, &format!("put k {name}"));
        site.etcdctl(&member, "snapshot create");
        stop(member);
    };
    write("old");
    // As on a member that has only just joined.
    let file = path("old/member/backup-state.json");
    let mut state: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    state["store"].take();
    fs::write(file, state.to_string()).unwrap();
    let recover = format!("recover {} --data-dir {}", path("old"), path("new"));
    site.run(site.ours.etcdutl.as_deref().unwrap(), &recover);
    write("new");
    let restored = site.restore(&site.url, &site.ours.etcd);
    assert_eq!(site.etcdctl(&restored, "get k"), "k\nnew\n");
}

#[test]
fn recover_points_to_later_backups_and_doctor_does_not_advise_to_delete_them() {
    let site = Site::new();
    let path = |name| site.folder.path().join(name).display().to_string();
    let etcdutl = |line: &str| site.run(site.ours.etcdutl.as_deref().unwrap(), line);
    let write = |line| {
        let member = site.start("data", &[]);
        site.etcdctl(&member, line);
        site.etcdctl(&member, "snapshot create");
        stop(member);
    };
    write("put early v");
    site.run(Path::new("cp"), &format!("-a {} {}", path("data"), path("behind")));
    let recover = format!("recover {} --data-dir {}", path("behind"), path("recovered"));
    assert!(!etcdutl(&format!("{recover} --dry-run")).contains("HAVE MORE"));
    // Without the WAL, writes may be missing.
    fs::create_dir(path("empty")).unwrap();
    let without_wal =
        format!("recover {0} --source-wal-dir {0}={1} --dry-run", path("behind"), path("empty"));
    let report = etcdutl(&without_wal);
    assert!(report.contains("have no later writes") && !report.contains("First look"), "{report}");
    write("put late v");

    let report = etcdutl(&recover);
    assert!(
        report.contains("ARE MISSING") && report.contains("they reach revision 3 "),
        "{report}"
    );
    // Only what the result lacks counts as lost.
    let json = etcdutl(&format!("recover {} --dry-run -w json", path("behind")));
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    let first_lost = json["index"].as_u64().unwrap() + 1;
    assert!(report.contains(&format!("Entries {first_lost} to ")), "{report}");
    let member = site.start("recovered", &[]);
    reach(&member, "retcd_backup_problem{kind=\"other_cluster\"}", 1.0);
    let mut doctor = Command::new(&site.ours.etcdctl);
    doctor.args(["--endpoints", &member.url(), "--command-timeout=60s", "doctor", "-w=json"]);
    let advice = String::from_utf8(doctor.timed_output().unwrap().stdout).unwrap();
    assert!(
        advice.contains("Keep those backups") && !advice.contains("snapshot delete"),
        "{advice}"
    );
    stop(member);

    let (_, command) = report.split_once("etcdutl snapshot restore ").unwrap();
    let restored = site.restore(command.split_once(" --dry-run").unwrap().0, &site.ours.etcd);
    assert_eq!(site.etcdctl(&restored, "get late"), "late\nv\n");

    // An unusable store does not stop a recovery.
    fs::remove_dir_all(&site.url).unwrap();
    fs::write(&site.url, "").unwrap();
    assert!(etcdutl(&without_wal).contains("First look"));
}

/// The header for the v2 user `root` with the password `pw`.
const V2_ROOT: &str = "Authorization: Basic cm9vdDpwdw==\r\n";

/// Sends a request to the v2 keys as root, checks that it succeeds, and returns its node.
#[track_caller]
fn v2_node(member: &Member, request: &str, form: &str) -> serde_json::Value {
    let headers = format!("{V2_ROOT}Content-Type: application/x-www-form-urlencoded\r\n");
    let (code, body) = send(&member.endpoint(), request, &headers, form);
    assert!(matches!(code, 200 | 201), "{request}: {code} {body}");
    serde_json::from_str::<serde_json::Value>(&body).unwrap()["node"].take()
}

#[test]
fn restore_has_the_v2_keys_and_login_of_the_backup_and_of_the_log() {
    let site = Site::new();
    let v2 = ["--enable-v2", "--bcrypt-cost=4"];
    let member = site.start("old", &[v2[0], v2[1], "--backup-log", "--backup-log-interval=100ms"]);
    let archive = |revision: f64| {
        site.etcdctl(&member, "put k v");
        reach(&member, ARCHIVED, revision);
    };
    reach(&member, ACTIVE, 1.0);
    // Only the log has this key at revision 2.
    v2_node(&member, "PUT /v2/keys/early", "value=1");
    archive(2.0);
    let at_2 = site.folder.path().join("at-2.db").display().to_string();
    let etcdutl = site.ours.etcdutl.as_deref().unwrap();
    site.run(etcdutl, &format!("snapshot export {} {at_2} --to-revision 2", site.url));

    let guest = r#"{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#;
    for (path, body) in [
        ("users/root", r#"{"user":"root","password":"pw"}"#),
        ("enable", ""),
        ("roles/guest", guest),
    ] {
        let headers = format!("{V2_ROOT}Content-Type: application/json\r\n");
        let (code, text) =
            send(&member.endpoint(), &format!("PUT /v2/auth/{path}"), &headers, body);
        assert!(matches!(code, 200 | 201), "{path}: {code} {text}");
    }
    site.etcdctl(&member, "snapshot create");
    // The first learner advances the v2 index, on which the condition and the in-order key depend. The second one is refused.
    site.etcdctl(&member, "member add one --learner --peer-urls http://127.0.0.1:1");
    let second = r#"{"peerURLs":["http://127.0.0.1:2"],"isLearner":true}"#;
    assert_ne!(send(&member.endpoint(), "POST /v3/cluster/member/add", "", second).0, 200);
    let index = v2_node(&member, "PUT /v2/keys/late", "value=1")["modifiedIndex"].take();
    v2_node(&member, &format!("PUT /v2/keys/late?prevIndex={index}"), "value=2");
    v2_node(&member, "POST /v2/keys/queue", "value=3");
    v2_node(&member, "DELETE /v2/keys/early", "");
    archive(3.0);
    let all = "GET /v2/keys/?recursive=true&sorted=true";
    let expected = v2_node(&member, all, "");
    stop(member);

    let restore = |name: &str, source: &str| {
        let data = site.folder.path().join(name);
        let line = format!(
            "snapshot restore {source} --data-dir {} --name m1 --initial-cluster m1=http://127.0.0.1:2380 \
             --initial-advertise-peer-urls http://127.0.0.1:2380",
            data.display()
        );
        site.run(etcdutl, &line);
        Member::start(&Options::new(&site.ours.etcd, &data).with(&v2)).unwrap()
    };
    let latest = restore("latest", &site.url);
    assert_eq!(v2_node(&latest, all, ""), expected);
    assert_eq!(send(&latest.endpoint(), "GET /v2/keys/late", "", "").0, 401);
    // A watcher of the old cluster is told to read again.
    let watch = format!("GET /v2/keys/late?wait=true&waitIndex={index}");
    let (_, body) = send(&latest.endpoint(), &watch, V2_ROOT, "");
    assert!(body.contains(r#""errorCode":401"#), "{body}");

    let exported = restore("exported", &at_2);
    assert_eq!(send(&exported.endpoint(), "GET /v2/keys/early", "", "").0, 200);
    assert_eq!(send(&exported.endpoint(), "GET /v2/keys/late", "", "").0, 404);
}

#[test]
fn full_backup_is_due_once_if_the_last_one_lacks_the_v2_data() {
    let site = Site::new();
    let member = site.start("data", &["--enable-v2"]);
    reach(&member, SUCCESSES, 1.0);
    v2_node(&member, "PUT /v2/keys/a", "value=1");
    stop(member);
    let member = site.start("data", &["--enable-v2"]);
    let formats = || {
        let mut manifests = site.files();
        manifests.retain(|path| path.extension().is_some_and(|end| end == "json"));
        let format = |path: &PathBuf| {
            let json: serde_json::Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
            json["format"].as_u64().unwrap()
        };
        let mut formats: Vec<u64> = manifests.iter().map(format).collect();
        formats.sort_unstable();
        formats
    };
    reach(&member, SUCCESSES, 1.0);
    stop(member);

    // The first survey sets this metric, and starts any backup that is due.
    let member = site.start("data", &["--enable-v2"]);
    until(&member, || {
        testenv::metric(&get(&member.endpoint(), "/metrics").1, LAST_SUCCESS) > Some(0.0)
    });
    assert!(metric(&member, "retcd_backup_inflight") < 1.0);
    assert_eq!(formats(), [1, 4]);
}
