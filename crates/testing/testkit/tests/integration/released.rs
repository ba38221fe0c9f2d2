//! The upgrade promise: the current binaries open the data of earlier releases, and have their commands. See `fixtures/released`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use serde_json::Value;
use tempfile::TempDir;
use testenv::CommandExt as _;
use testkit::api::{Api, AuthRequest, AuthResponse, Request, Response};
use testkit::member::{Member, Options};
use testkit::programs;
use tonic::Code;

use crate::{common, http};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/released");

/// The revision of the last write.
const REVISION: i64 = 154;

/// Returns the files whose names end like this.
fn files(suffix: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(FIXTURES).unwrap().map(|entry| entry.unwrap().path());
    let found: Vec<PathBuf> =
        paths.filter(|path| path.to_str().unwrap().ends_with(suffix)).collect();
    assert!(!found.is_empty(), "no {suffix} in {FIXTURES}");
    found
}

/// Returns the archives of the v2 API, or all others.
fn archives(is_v2: bool) -> Vec<PathBuf> {
    let is_wanted = |path: &PathBuf| path.to_str().unwrap().ends_with("-v2.tar.gz") == is_v2;
    files(".tar.gz").into_iter().filter(is_wanted).collect()
}

fn output_of(command: &mut Command) -> String {
    let output = command.timed_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Unpacks an archive, and returns the options of a member that uses it.
fn unpack(archive: &Path) -> (TempDir, Options) {
    eprintln!("checking {}", archive.display());
    let folder = tempfile::tempdir().unwrap();
    output_of(Command::new("tar").arg("-xzf").arg(archive).current_dir(&folder));
    let options = Options::new(&programs::ours().unwrap().etcd, &folder.path().join("data"));
    (folder, options)
}

/// The values that a release reported about its directory.
struct Recorded {
    version: String,
    hash: u32,
    lease: i64,
    member: u64,
}

impl Recorded {
    fn read(archive: &Path) -> Self {
        let stem = archive.to_str().unwrap().strip_suffix(".tar.gz").unwrap();
        let text = fs::read_to_string(format!("{stem}.txt")).unwrap();
        let values: BTreeMap<&str, &str> =
            text.lines().map(|line| line.split_once(' ').unwrap()).collect();
        Self {
            version: stem.rsplit_once('-').unwrap().1.to_owned(),
            hash: values["hash"].parse().unwrap(),
            lease: i64::from_str_radix(values["lease"], 16).unwrap(),
            member: u64::from_str_radix(values["member"], 16).unwrap(),
        }
    }
}

/// Replays the writes of `add`, and returns the keys at [`REVISION`] in order.
fn expected_keys(lease: i64) -> Vec<KeyValue> {
    let early =
        (1..=120).map(|i| (format!("key/{}", i % 40).into(), Some(format!("value {i}")), 0));
    let middle = [
        (b"key/1".to_vec(), None, 0),
        (b"leased/one".to_vec(), Some("1".to_owned()), lease),
        (b"binary\x01\xff".to_vec(), Some("x".repeat(70_000)), 0),
    ];
    let late = (1..=30).map(|i| (format!("late/{i}").into(), Some(i.to_string()), 0));
    replay(early.chain(middle).chain(late))
}

/// Returns the keys of a new cluster after these writes: a key, its value or `None` for a delete, and its lease.
fn replay(writes: impl Iterator<Item = (Vec<u8>, Option<String>, i64)>) -> Vec<KeyValue> {
    let mut keys: BTreeMap<Vec<u8>, KeyValue> = BTreeMap::new();
    for (revision, (key, value, lease)) in (2..).zip(writes) {
        let Some(value) = value else {
            keys.remove(&key);
            continue;
        };
        let new =
            KeyValue { key: key.clone().into(), create_revision: revision, ..KeyValue::default() };
        let kv = keys.entry(key).or_insert(new);
        (kv.value, kv.mod_revision, kv.lease) = (value.into(), revision, lease);
        kv.version += 1;
    }
    keys.into_values().collect()
}

async fn log_in(member: &Member, user: &str) -> Api {
    let api = Api::connect(&member.url()).await.unwrap();
    api.with_token(Some(&api.authenticate(user, &format!("{user}-pw")).await.unwrap()))
}

fn get(key: &'static str, revision: i64) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), revision, ..pb::RangeRequest::default() }
}

async fn check_contents(root: &Api, reader: &Api, recorded: &Recorded) {
    let all = pb::RangeRequest { range_end: "\0".into(), ..get("\0", REVISION) };
    assert_eq!(root.range(all).await.unwrap().kvs, expected_keys(recorded.lease));
    assert_eq!(root.hash_kv(REVISION).await.unwrap().hash, recorded.hash);
    assert_eq!(root.range(get("key/2", 60)).await.unwrap().kvs[0].value, "value 42");
    let compacted = root.range(get("key/2", 59)).await.unwrap_err();
    assert!(compacted.message.contains("has been compacted"), "{compacted:?}");

    let lease = pb::LeaseTimeToLiveRequest { id: recorded.lease, keys: true };
    let lease = root.call(Request::LeaseTimeToLive(lease)).await.unwrap();
    let Response::LeaseTimeToLive(lease) = lease else { panic!("{lease:?}") };
    assert_eq!(lease.granted_ttl, 2_000_000_000);
    assert_eq!(lease.keys, ["leased/one"]);

    let users = AuthRequest::UserList(pb::AuthUserListRequest::default());
    let users = root.call(Request::Auth(users)).await.unwrap();
    let Response::Auth(AuthResponse::UserList(users)) = users else { panic!("{users:?}") };
    assert_eq!(users.users, ["reader", "root"]);
    assert_eq!(reader.range(get("key/2", 0)).await.unwrap().kvs[0].value, "value 82");
    assert_eq!(reader.range(get("late/2", 0)).await.unwrap_err().code, Code::PermissionDenied);

    let members = root.member_list(true).await.unwrap();
    assert_eq!(members.iter().map(|member| member.id).collect::<Vec<_>>(), [recorded.member]);
    let version = root.status().await.unwrap().version;
    assert!(version.starts_with(&recorded.version), "the member emulates {version}");
}

/// The second start reads the files as the current server has written them.
#[test]
fn released_data_directories_keep_their_contents_and_accept_writes() {
    for archive in archives(false) {
        let (_folder, options) = unpack(&archive);
        let recorded = Recorded::read(&archive);
        for start in 1..=2 {
            let member = Member::start(&options).unwrap();
            common::runtime().block_on(async {
                let (root, reader) =
                    (log_in(&member, "root").await, log_in(&member, "reader").await);
                check_contents(&root, &reader, &recorded).await;
                let put = pb::PutRequest { key: "new".into(), ..pb::PutRequest::default() };
                assert_eq!(root.put(put).await.unwrap().header.unwrap().revision, REVISION + start);
            });
            member.stop().unwrap();
        }
    }
}

#[test]
fn released_data_directories_keep_their_v2_keys() {
    let expected: BTreeMap<String, (String, u64)> =
        (1..=80).map(|i| (format!("/folder{}/key{i}", i % 4), (i.to_string(), i - 1))).collect();
    for archive in archives(true) {
        let (_folder, options) = unpack(&archive);
        let options = options.with(&["--enable-v2"]);
        for _ in 0..2 {
            let member = Member::start(&options).unwrap();
            let (_, body) = http::get(&member.endpoint(), "/v2/keys/?recursive=true&quorum=true");
            let tree: Value = serde_json::from_str(&body).unwrap();
            let children = |node: &Value| node["nodes"].as_array().unwrap().clone();
            let leaves: Vec<Value> = children(&tree["node"]).iter().flat_map(children).collect();
            // The member's own entries come first, so indexes are compared relative to the first key.
            let index = |leaf: &Value| leaf["modifiedIndex"].as_u64().unwrap();
            let first = leaves.iter().map(index).min().unwrap();
            let text = |value: &Value| value.as_str().unwrap().to_owned();
            let found = leaves
                .iter()
                .map(|leaf| (text(&leaf["key"]), (text(&leaf["value"]), index(leaf) - first)));
            assert_eq!(found.collect::<BTreeMap<_, _>>(), expected);
            member.stop().unwrap();
        }
    }
}

fn etcdutl(folder: &TempDir, line: &str) -> String {
    let etcdutl = programs::ours().unwrap().etcd.with_file_name("etcdutl");
    output_of(Command::new(etcdutl).args(line.split_whitespace()).current_dir(folder))
}

/// Restores a backup store to a revision, and returns the keys and the IDs of the leases.
fn restore(archive: &Path, revision: usize) -> (Vec<KeyValue>, Vec<i64>) {
    let (folder, options) = unpack(archive);
    let key = if folder.path().join("identity").exists() { "--identity identity" } else { "" };
    etcdutl(
        &folder,
        &format!("snapshot restore backups --to-revision {revision} --data-dir data {key}"),
    );
    let member = Member::start(&options).unwrap();
    common::runtime().block_on(async {
        let api = Api::connect(&member.url()).await.unwrap();
        let all = pb::RangeRequest { range_end: "\0".into(), ..get("\0", 0) };
        let leases = api.call(Request::LeaseLeases(pb::LeaseLeasesRequest {})).await.unwrap();
        let Response::LeaseLeases(list) = leases else { panic!("{leases:?}") };
        (api.range(all).await.unwrap().kvs, list.leases.iter().map(|lease| lease.id).collect())
    })
}

#[test]
fn released_backups_restore_to_a_revision() {
    let kinds = ["-plain-backups.tgz", "-compressed-backups.tgz", "-encrypted-backups.tgz"];
    for archive in kinds.into_iter().flat_map(files) {
        for revision in [20, 55, 92] {
            let (keys, leases) = restore(&archive, revision);
            let [lease] = leases[..] else { panic!("{leases:?}") };
            let puts = (1..=90)
                .map(|i| (format!("key/{}", i % 30).into(), Some(format!("value {i}")), lease));
            let writes = puts.chain([(b"key/1".to_vec(), None, 0)]);
            assert_eq!(keys, replay(writes.take(revision - 1)));
        }
    }
}

#[test]
fn released_backups_without_leases_restore_to_a_revision() {
    for revision in [30, 61] {
        let (keys, _) = restore(&Path::new(FIXTURES).join("30c1b76-backups.tgz"), revision);
        let puts = (1..revision)
            .map(|i| (format!("key/{}", i % 20).into(), Some(format!("value {i}")), 0));
        assert_eq!(keys, replay(puts));
    }
}

/// Returns what a renewal must keep, by file: the subject, issuer and SANs of a certificate, or the serial numbers in a CRL.
fn pki_contents(pki: &Path) -> BTreeMap<String, String> {
    let run = |program: &str, line: &str| {
        output_of(Command::new(program).args(line.split(' ')).current_dir(pki))
    };
    let mut contents = BTreeMap::new();
    for file in run("find", "-L . -type f -not -path */.*").lines() {
        let text = if file.ends_with(".crl") {
            let is_pem = fs::read(pki.join(file)).unwrap().starts_with(b"-----");
            let format = if is_pem { "PEM" } else { "DER" };
            let crl = run("openssl", &format!("crl -inform {format} -in {file} -noout -text"));
            crl.lines().filter(|line| line.contains("Serial Number")).collect()
        } else if file.ends_with(".pem") && !file.ends_with("-key.pem") {
            run("openssl", &format!("x509 -in {file} -noout -subject -issuer -ext subjectAltName"))
        } else {
            continue;
        };
        contents.insert(file.to_owned(), text);
    }
    contents
}

#[test]
fn released_pki_directories_keep_names_and_revocations_when_renewed() {
    if Command::new("openssl").arg("version").timed_output().is_err() {
        return testenv::skip("openssl", "openssl is not installed");
    }
    for archive in files("-pki.tgz") {
        let (folder, _) = unpack(&archive);
        let pki = folder.path().join("pki");
        let certificate = || fs::read(pki.join("members/b/server.pem")).unwrap();
        let (before, old_certificate) = (pki_contents(&pki), certificate());
        assert!(before["./members/b/server.pem"].contains("DNS:b.example"), "{before:#?}");
        assert!(before["./members/b/client.crl"].contains("Serial Number"), "{before:#?}");
        etcdutl(&folder, "pki renew pki");
        assert_ne!(certificate(), old_certificate);
        let after = pki_contents(&pki);
        for (file, content) in &before {
            assert_eq!(after.get(file), Some(content), "{file}");
        }
    }
}

#[test]
fn released_commands_and_flags_still_exist() {
    let binaries = programs::ours().unwrap().etcd.with_file_name("");
    let current = output_of(Command::new(format!("{FIXTURES}/interface")).arg(binaries));
    for list in files(".interface.gz") {
        let released = output_of(Command::new("gzip").arg("-dc").arg(&list));
        let gone: Vec<&str> =
            released.lines().filter(|line| !current.lines().any(|own| own == *line)).collect();
        assert!(
            released.contains("etcdctl member add --learner") && gone.is_empty(),
            "{}: {gone:?}",
            list.display()
        );
    }
}
