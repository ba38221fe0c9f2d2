//! `revert` against our server and real etcd.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::PathBuf;
use std::process::ChildStdout;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Operation;
use serde_json::{Value, json};
use testkit::api::{Api, Request};
use testkit::embed;

use super::*;
use crate::cluster::NO_ELECTIONS;
use crate::common;

mod backup;
mod changes;
mod faults;

/// Number of keys from [`long_key`] whose lines do not fit into a pipe.
const LONG_KEYS: usize = 1500;

/// A single member with its folder.
struct Server {
    member: Member,
    folder: tempfile::TempDir,
}

impl Server {
    fn start(program: &Path, flags: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let options = Options::new(program, &folder.path().join("data"));
        let options = options.with(&["--heartbeat-interval=10", "--election-timeout=100"]);
        Self { member: Member::start(&options.with(flags)).unwrap(), folder }
    }

    fn ours(flags: &[&str]) -> Self {
        Self::start(&programs::ours().unwrap().etcd, flags)
    }

    /// Makes a command from words that spaces separate.
    fn command(&self, line: &str) -> Command {
        etcdctl(&self.member.endpoint(), &line.split(' ').collect::<Vec<_>>())
    }

    fn run(&self, line: &str) -> String {
        output(self.command(&format!("--dial-timeout=60s --command-timeout=60s {line}")))
    }

    /// Returns the keys and values below `a/`.
    fn content(&self) -> String {
        self.run("get a/ --prefix").replace('\n', " ").trim_end().to_owned()
    }

    fn revision(&self) -> i64 {
        read(&self.member).header.unwrap().revision
    }

    fn grant_lease(&self) -> String {
        self.run("lease grant 600").split(' ').nth(1).unwrap().to_owned()
    }

    /// Runs `revert` on `a/`. Returns its exit code, and its output followed by its errors.
    fn revert(&self, revision: i64, flags: &str) -> (i32, String) {
        let line = format!("revert --prefix=a/ --to-revision={revision} {flags}");
        finish(self.command(line.trim_end()))
    }
}

fn finish(mut command: Command) -> (i32, String) {
    let Output { status, stdout, stderr } = command.timed_output().unwrap();
    (status.code().unwrap(), String::from_utf8([stdout, stderr].concat()).unwrap())
}

#[track_caller]
fn check((code, text): (i32, String), expected_code: i32, parts: &[&str]) {
    assert!(
        code == expected_code && parts.iter().all(|part| text.contains(part)),
        "{code}: {text}"
    );
}

/// Returns the summary of JSON output, without the counts that are zero.
fn summary(text: &str) -> Value {
    let line = text.lines().rfind(|line| line.starts_with('{')).expect(text);
    let mut summary: Value = serde_json::from_str(line).unwrap();
    summary["counts"].as_object_mut().unwrap().retain(|_, count| *count != 0);
    summary
}

/// Our server, and real etcd 3.5 to 3.7.
fn all_servers() -> Vec<PathBuf> {
    let mut all = vec![programs::ours().unwrap().etcd];
    if embed::are_there_or_skip() {
        all.extend(embed::VERSIONS.iter().map(|version| embed::find(version).unwrap()));
    }
    all
}

/// Reads all keys below `a/`.
fn read(member: &Member) -> pb::RangeResponse {
    let range = pb::RangeRequest { key: "a/".into(), range_end: "a0".into(), ..Default::default() };
    common::runtime()
        .block_on(async { Api::connect(&member.url()).await.unwrap().range(range).await.unwrap() })
}

/// Writes keys in transactions of `txn_keys`.
fn fill(member: &Member, txn_keys: usize, pairs: impl IntoIterator<Item = (String, String)>) {
    let put = |(key, value): (String, String)| {
        let put = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        pb::RequestOp { request: Some(Operation::RequestPut(put)) }
    };
    let puts: Vec<_> = pairs.into_iter().map(put).collect();
    common::runtime().block_on(async {
        let api = Api::connect(&member.url()).await.unwrap();
        for chunk in puts.chunks(txn_keys) {
            let txn = pb::TxnRequest { success: chunk.to_vec(), ..Default::default() };
            api.call(Request::Txn(txn)).await.unwrap();
        }
    });
}

fn long_key(number: usize) -> String {
    format!("a/{number:04}{}", "-".repeat(1000))
}

/// Writes [`LONG_KEYS`] keys with the value `old`.
fn fill_long_keys(member: &Member) {
    fill(member, 128, (0..LONG_KEYS).map(|number| (long_key(number), "old".to_owned())));
}

/// A `revert` of [`LONG_KEYS`] keys that has written the first ones. It cannot reach the last ones until its output is read.
struct Paused {
    running: Running,
    output: BufReader<ChildStdout>,
}

impl Paused {
    fn start(endpoints: &str, revision: i64) -> Self {
        let revision = format!("--to-revision={revision}");
        let arguments = ["revert", "--prefix=a/", &revision, "--verbose", "--write-out=json"];
        let mut running = Running::of(etcdctl(endpoints, &arguments));
        let mut output = BufReader::new(running.0.stdout.take().unwrap());
        assert!(!output.fill_buf().unwrap().is_empty());
        Self { running, output }
    }

    /// Returns the exit code and the summary.
    fn resume(mut self) -> (i32, Value) {
        let mut text = String::new();
        self.output.read_to_string(&mut text).unwrap();
        (self.running.exit_code().unwrap(), summary(&text))
    }
}

#[test]
fn revert_restores_values_and_leases_and_can_be_repeated_and_undone() {
    for program in all_servers() {
        let server = Server::start(&program, &[]);
        let (alive, gone) = (server.grant_lease(), server.grant_lease());
        for line in ["a/changed old", "a/deleted old", "a/same old", "b old"] {
            server.run(&format!("put {line}"));
        }
        server.run(&format!("put a/leased old --lease={alive}"));
        server.run(&format!("put a/orphan old --lease={gone}"));
        for line in ["put a/changed bad", "del a/deleted", "del a/leased", "put a/new x", "del b"] {
            server.run(line);
        }
        server.run(&format!("lease revoke {gone}"));

        let expected = r#"overwritten "a/changed"
restored    "a/deleted"
restored    "a/leased"
kept        "a/new"
lease_gone  "a/orphan"
Dry run, nothing was changed. Reverting prefix "a/" to revision 7 would give:
       2 restored    (had been deleted)
       1 overwritten (had another value or lease)
       1 kept        (did not exist at that revision; --delete-new deletes such keys)
       1 unchanged   (already as at that revision)
       1 lease_gone  (skipped, the lease has expired or was revoked)
To apply this, replace --dry-run with --keep-changes-after 13.
"#;
        assert_eq!(server.revert(7, "--dry-run"), (6, expected.to_owned()), "{program:?}");
        assert_eq!(server.revision(), 13);

        let undo = "--to-revision 13 --keep-changes-after 14 --delete-new";
        let advice = format!(
            "To undo this: etcdctl --endpoints {} revert --prefix a/ {undo}\n",
            server.member.endpoint()
        );
        check(server.revert(7, ""), 6, &["lease_gone  \"a/orphan\"\nReverted prefix", &advice]);
        assert_eq!(server.content(), "a/changed old a/deleted old a/leased old a/new x a/same old");
        assert!(server.run(&format!("lease timetolive {alive} --keys")).contains("[a/leased]"));
        assert_eq!(server.run("get b"), "");

        let (_, again) = server.revert(7, "--write-out=json");
        assert!(again.starts_with("{\"key\":\"YS9vcnBoYW4=\",\"result\":\"lease_gone\"}\n"));
        assert_eq!(summary(&again)["counts"], json!({"kept": 1, "unchanged": 4, "lease_gone": 1}));
        assert_eq!((&summary(&again)["undo_revision"], server.revision()), (&Value::Null, 14));

        // The undo leaves later writes and deletions alone.
        server.run("put a/leased later");
        server.run("del a/same");
        let conflicts = "conflict    \"a/leased\"\nconflict    \"a/same\"\n";
        check(finish(server.command(&format!("revert --prefix a/ {undo}"))), 6, &[conflicts]);
        assert_eq!(server.content(), "a/changed bad a/leased later a/new x");

        check(finish(server.command("revert --all-keys --to-revision=5 --delete-new")), 0, &[]);
        assert_eq!(server.content(), "a/changed old a/deleted old a/same old");
        assert_eq!(server.run("get b"), "b\nold\n");

        check(server.revert(99, ""), 1, &["--to-revision 99 is in the future"]);
        check(server.revert(7, "--write-out=table"), 4, &["only simple or json"]);
        server.run("compaction 8");
        check(server.revert(7, ""), 1, &["7 has been compacted; nothing was", "--from-backup"]);
    }
}

#[test]
fn revert_keeps_a_key_absent_that_was_written_again_and_then_deleted_or_expired() {
    for program in all_servers() {
        let server = Server::start(&program, &[]);
        let keys = ["a/deleted", "a/expired", "a/untouched", "c/deleted"];
        fill(&server.member, 4, keys.map(|key| (key.into(), "old".into())));
        server.run("del a/ d");
        let lease = server.grant_lease();
        server.run(&format!("put a/expired new --lease={lease}"));
        server.run(&format!("lease revoke {lease}"));
        for line in ["put a/deleted new", "del a/deleted", "put c/deleted new", "del c/deleted"] {
            server.run(line);
        }
        let parts = ["1 restored", "3 conflict"];
        check(server.revert(2, "--prefix=c/ --keep-changes-after=3"), 6, &parts);
        assert_eq!(server.run("get a/ d"), "a/untouched\nold\n", "{program:?}");
    }
}

fn restores_many_deleted_keys(program: &Path) {
    // The server's request timeout grows with the election timeout, and the deletion takes seconds on a busy machine.
    let server = Server::start(program, &["--max-txn-ops=2000", NO_ELECTIONS]);
    let keys = testenv::count("RETCD_REVERTED_KEYS", 10_000, 100_000);
    let filled = i64::try_from(1 + keys.div_ceil(2000)).unwrap();
    let pairs = || (0..keys).map(|number| (format!("a/{number:06}"), number.to_string()));
    fill(&server.member, 2000, pairs());
    assert_eq!(server.run("del a/ --prefix"), format!("{keys}\n"));
    let (code, text) = server.revert(filled, "--write-out=json");
    assert_eq!((code, &summary(&text)["counts"]), (0, &json!({"restored": keys})), "{text}");
    assert_eq!(summary(&text)["undo_revision"], filled + 1);
    let found = read(&server.member).kvs.into_iter().map(|kv| (kv.key, kv.value));
    assert!(found.eq(pairs().map(|(key, value)| (key.into(), value.into()))));
}

#[test]
fn revert_restores_many_deleted_keys() {
    restores_many_deleted_keys(&programs::ours().unwrap().etcd);
}

#[test]
fn revert_restores_many_deleted_keys_in_real_etcd() {
    if let Some(real) = programs::real_or_skip() {
        restores_many_deleted_keys(&real.etcd);
    }
}

#[test]
fn revert_finds_the_limits_of_the_server_and_works_for_a_user_of_the_prefix() {
    for program in all_servers() {
        let limits = ["--max-txn-ops=5", "--max-request-bytes=4000", "--bcrypt-cost=4"];
        let server = Server::start(&program, &limits);
        fill(
            &server.member,
            1,
            (0..30).map(|size| (format!("a/{size:02}"), "x".repeat(size * 99))),
        );
        // A put of this key fits, but a transaction names the key three times.
        fill(&server.member, 1, [(long_key(0), "x".repeat(2000))]);
        for line in [
            "del a/ --prefix",
            "user add root:secret",
            "user add app:secret",
            "role add app",
            "user grant-role app app",
            "role grant-permission app read a/ --prefix",
            "auth enable",
        ] {
            server.run(line);
        }
        let denied = ["31 remaining   (not written, from key \"a/00\" on)", "permission denied"];
        check(server.revert(32, "--user=app:secret"), 1, &denied);
        server.run("role grant-permission app readwrite a/ --prefix --user=root:secret");
        let (code, text) = server.revert(32, "--user=app:secret --write-out=json");
        let counts = json!({"restored": 30, "too_large": 1});
        assert_eq!((code, &summary(&text)["counts"]), (6, &counts), "{program:?}");
        assert!(!text.replace("undo_warning", "").contains("warn"), "{text}");
    }
}

#[test]
fn revert_keeps_large_values_in_a_temporary_file() {
    let server = Server::ours(&["--max-request-bytes=4000000"]);
    // The small values make the pages grow. The large ones exceed the default limit of a client's requests.
    let size = |number| if number < 20 { 1 } else { 3_000_000 };
    fill(&server.member, 1, (0..24).map(|n| (format!("a/{n:02}"), "x".repeat(size(n)))));
    server.run("del a/ --prefix");
    let revert = |directory: &str| {
        let mut command = server.command("revert --prefix=a/ --to-revision=25");
        command.env("TMPDIR", server.folder.path().join(directory));
        finish(command)
    };
    check(revert("missing"), 1, &["nothing was changed. Set TMPDIR"]);
    assert_eq!(server.revision(), 26);
    check(revert("."), 0, &["24 restored"]);
    assert!(read(&server.member).kvs.iter().map(|kv| kv.value.len()).eq((0..24).map(size)));
}
