//! Runs the program on files of its own, and opens restored directories as a member does.

mod archived;
mod compressed;
mod pki;
mod places;
mod secrets;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use bootstrap::{Beginning, Dirs, FoundingOptions, Member, Options};
use machine::Version;
use sha256::Sha256;
use tempfile::TempDir;
use testenv::CommandExt as _;
use vfs::Dir;
use vfs::real::RealDir;

/// The database of a member of etcd 3.5.30 with keys, leases, users and an alarm, at revision 101.
const DATABASE: &[u8] = include_bytes!("../../../storage/backend/tests/fixtures/rich-3.5.30.db");

/// Makes a folder with `backup`, as `etcdctl snapshot save` writes it, and `copy`, the database alone.
fn folder() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let backup = [DATABASE, &Sha256::digest(DATABASE)].concat();
    fs::write(folder.path().join("backup"), backup).unwrap();
    fs::write(folder.path().join("copy"), DATABASE).unwrap();
    folder
}

/// Runs the program in a folder. Returns its exit code and both outputs.
fn etcdutl(folder: &TempDir, line: &str) -> (i32, String, String) {
    run(Command::new(env!("CARGO_BIN_EXE_etcdutl")).env_remove(VERSION), folder, line)
}

/// The variable with the etcd version that the program emulates.
const VERSION: &str = "ETCD_EMULATED_VERSION";

fn run(command: &mut Command, folder: &TempDir, line: &str) -> (i32, String, String) {
    let output =
        command.args(line.split_whitespace()).current_dir(folder.path()).timed_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

#[test]
fn surplus_argument_and_mistyped_subcommand_are_refused() {
    let folder = folder();
    for (line, expected, reason) in [
        ("defrag --data-dir a b", 128, "too many arguments"),
        ("backup --data-dir a --backup-dir b --with-v3 false", 128, "too many arguments"),
        ("reset a", 128, "too many arguments"),
        ("snapshot restroe backup", 1, "unknown command \"restroe\" for \"etcdutl snapshot\""),
    ] {
        let (code, _, errors) = etcdutl(&folder, line);
        assert!(code == expected && errors.contains(reason), "{line}: {code} {errors}");
    }
}

/// Opens a restored member as the server does.
fn open(member: &Path, wal_parent: &Path, wal_name: &str) -> Member {
    let dirs = Dirs {
        snap: RealDir::open(member.join("snap")).unwrap(),
        wal_parent: RealDir::open(wal_parent).unwrap(),
        wal_name: wal_name.to_owned(),
    };
    let options = Options {
        // A restored member does not need these.
        beginning: Beginning::Found(FoundingOptions {
            name: String::new(),
            members: Vec::new(),
            cluster_token: String::new(),
        }),
        wal: wal::Options::default(),
        backend: backend::Options::default(),
        machine: machine::Options::new(0, Version::EMULATED[0]),
        asked_version: None,
        force_new_cluster: false,
        catchup_bytes: u64::MAX,
        election_ticks: 10,
        pre_vote: true,
        seed: 1,
        trace: Arc::new(raft::Silent),
    };
    bootstrap::open(dirs, &options).unwrap()
}

/// All rows of the `key` bucket.
fn rows(view: &backend::View) -> Vec<(String, Vec<u8>)> {
    let rows = view.rows(..).unwrap().map(|row| row.unwrap());
    rows.map(|(key, value)| (key.revision.to_string(), value.to_vec())).collect()
}

#[test]
fn timeout_waits_for_a_member_that_stops() {
    let folder = folder();
    let database = fs::File::open(folder.path().join("copy")).unwrap();
    database.lock().unwrap();
    let (code, _, told) = etcdutl(&folder, "snapshot status copy");
    assert!(code == 1 && told.contains("lock"), "{told}");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(std::time::Duration::from_millis(200));
            database.unlock().unwrap();
        });
        let (code, _, told) = etcdutl(&folder, "snapshot status copy --timeout 60s");
        assert_eq!((code, told.as_str()), (0, ""));
    });
}

#[test]
fn snapshot_status_shows_hash_revision_and_size() {
    let folder = folder();
    // As etcdutl 3.5.16 shows it.
    for file in ["backup", "copy"] {
        let shown = etcdutl(&folder, &format!("snap stat {file}"));
        assert_eq!(shown, (0, "1b3bb5ba, 101, 87, 82 kB\n".to_owned(), String::new()));
    }
}

#[test]
fn snapshot_status_warns_if_the_checksum_is_wrong() {
    let folder = folder();
    let mut backup = fs::read(folder.path().join("backup")).unwrap();
    fs::write(folder.path().join("short"), &backup[..backup.len() - 5]).unwrap();
    *backup.last_mut().unwrap() ^= 1;
    fs::write(folder.path().join("changed"), backup).unwrap();
    for (file, reason) in [("short", "it is truncated"), ("changed", "expected sha256")] {
        let (code, out, err) = etcdutl(&folder, &format!("snapshot status {file}"));
        assert_eq!((code, out.as_str()), (0, "1b3bb5ba, 101, 87, 82 kB\n"));
        assert!(err.contains("\twarn\t") && err.contains(reason), "{err}");
    }
}

#[test]
fn etcdutl_3_6_counts_live_keys_and_has_a_default_data_dir() {
    for version in ["3.6", "3.7"] {
        let folder = folder();
        let etcdutl = |line: &str| {
            run(Command::new(env!("CARGO_BIN_EXE_etcdutl")).env(VERSION, version), &folder, line)
        };
        assert_eq!(etcdutl("snapshot restore backup --bump-revision 5 --mark-compacted").0, 0);
        let member = folder.path().join("default.etcd/member");
        let statuses = ["backup", "default.etcd/member/snap/db"]
            .map(|file| etcdutl(&format!("snapshot status {file} -w json")).1);
        let all = proto::etcdserverpb::RangeRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            ..Default::default()
        };
        let keys = open(&member, &member, "wal").machine.reader().range(&all).unwrap().count;
        assert!(0 < keys && keys < 65, "{keys}");
        for status in statuses {
            assert!(status.contains(&format!("\"totalKey\":{keys},")), "{keys}: {status}");
        }
    }
}

#[test]
fn empty_files_and_other_databases_are_not_restored() {
    let folder = folder();
    fs::write(folder.path().join("empty"), "").unwrap();
    let dir = RealDir::open(folder.path()).unwrap();
    drop(bolt::Db::open(&dir, "bolt", &bolt::Options::default()).unwrap());
    // A process that another test starts may inherit the lock of the first file.
    fs::copy(folder.path().join("bolt"), folder.path().join("other")).unwrap();
    for (file, why) in [("empty", "it is empty"), ("other", "it has no bucket \"key\"")] {
        let why = format!("the file is not an etcd snapshot or database: {why}\n");
        let line = format!("snapshot restore {file} --skip-hash-check --data-dir new");
        let (code, _, err) = etcdutl(&folder, &line);
        assert!(code == 1 && err.ends_with(&why), "{err}");
        assert!(!folder.path().join("new").exists());
        let (code, out, _) = etcdutl(&folder, &format!("check data {file}"));
        assert!(code == 16 && out.contains(&why), "{out}");
        assert!(out.contains("To do: copy the file again, use another backup"), "{out}");
    }
}

#[test]
fn check_data_accepts_a_newer_backup_for_an_older_version() {
    let folder = folder();
    assert_eq!(etcdutl(&folder, "snapshot restore backup --data-dir d").0, 0);
    let snap = RealDir::open(folder.path().join("d/member/snap")).unwrap();
    let (mut writer, _) = backend::open(&snap, &backend::Options::default()).unwrap();
    backend::schema::cluster::put_version(&mut writer, "3.6.0");
    writer.take_commit().unwrap().run().unwrap();
    fs::copy(snap.path().join("db"), folder.path().join("newer")).unwrap();
    let (code, out, _) = etcdutl(&folder, "check data newer --emulated-version 3.5");
    assert!(code == 0 && out.contains("etcd 3.5."), "{out}");
}

#[test]
fn snapshot_restore_gives_a_member_all_saved_keys() {
    let folder = folder();
    let saved: Arc<dyn Dir> = RealDir::open(folder.path()).unwrap();
    let saved = rows(&backend::open_view(&saved, "copy").unwrap());
    assert_eq!(saved.len(), 65);
    let cluster = "--name b --initial-cluster a=http://10.0.0.1:2380,b=http://10.0.0.2:2380 \
                   --initial-advertise-peer-urls http://10.0.0.2:2380";
    let path = |name: &str| folder.path().join(name);
    for (line, data, wal_parent, wal_name) in [
        ("backup --data-dir b.etcd", "b.etcd", "b.etcd/member", "wal"),
        ("copy --skip-hash-check --data-dir new/b --wal-dir logs/b", "new/b", "logs", "b"),
    ] {
        let (code, out, err) = etcdutl(&folder, &format!("snapshot restore {line} {cluster}"));
        assert_eq!((code, out.as_str()), (0, ""), "{err}");
        let steps: Vec<&str> = err.lines().filter_map(|line| line.split('\t').nth(3)).collect();
        let trimming = "Trimming membership information from the backend...";
        assert_eq!(
            steps,
            ["restoring snapshot", trimming, "added member", "added member", "restored snapshot"]
        );
        let member = open(&path(data).join("member"), &path(wal_parent), wal_name);
        assert_eq!(rows(&member.backend.view()), saved);
        let urls: Vec<_> = member.machine.membership().members().map(|m| &m.peer_urls).collect();
        assert_eq!(urls.len(), 2, "{urls:?}");
        assert_eq!(
            member.machine.membership().member(member.member_id.0).unwrap().peer_urls,
            ["http://10.0.0.2:2380"]
        );
    }
    let (code, _, err) = etcdutl(&folder, "snapshot restore backup --data-dir b.etcd");
    assert_eq!(
        (code, err.as_str()),
        (1, "Error: data-dir \"b.etcd\" not empty or could not be read\n")
    );
}

#[test]
fn snapshot_restore_that_fails_creates_nothing() {
    let folder = folder();
    for (line, code, error) in [
        ("", 128, "snapshot restore requires exactly one argument"),
        ("nope", 1, "open nope: no such file or directory"),
        ("copy", 1, "snapshot missing hash but --skip-hash-check=false"),
        ("backup --wal-dir backup", 1, "wal-dir \"backup\" exists"),
        ("backup --mark-compacted", 128, "--mark-compacted required if --revision-bump > 0"),
        (
            "backup --name n",
            1,
            "couldn't find local name \"n\" in the initial cluster configuration",
        ),
    ] {
        let line = format!("snapshot restore {line} --data-dir new/member");
        let (found, out, err) = etcdutl(&folder, &line);
        assert_eq!((found, out.as_str()), (code, ""), "{line}: {err}");
        assert_eq!(err.lines().last(), Some(format!("Error: {error}").as_str()), "{line}");
        assert!(!folder.path().join("new").exists(), "{line}");
    }
}

#[test]
fn command_line_errors_are_those_of_etcdutl() {
    let folder = folder();
    for (line, code, first) in [
        ("badcmd", 1, "Error: unknown command \"badcmd\" for \"etcdutl\""),
        ("--version", 1, "Error: unknown flag: --version"),
        ("snapshot restore backup", 1, "Error: required flag(s) \"data-dir\" not set"),
        ("snapshot status", 128, "Error: snapshot status requires exactly one argument"),
        ("snapshot status nope", 1, "Error: stat nope: no such file or directory"),
        ("snapshot status backup -w bad", 4, "Error: unsupported output format"),
        ("snapshot status backup -w protobuf", 4, "Error: protobuf not supported as output format"),
        (
            "snapshot restore backup --bump-revision -1",
            1,
            "Error: invalid argument \"-1\" for \"--bump-revision\" flag: strconv.ParseUint: parsing \"-1\": invalid syntax",
        ),
    ] {
        let (found, out, err) = etcdutl(&folder, line);
        assert_eq!((found, out.as_str()), (code, ""), "{line}: {err}");
        assert_eq!(err.lines().next(), Some(first), "{line}");
        assert_eq!(err.lines().last(), Some(first), "{line}");
    }
}

/// The member of this database answered the same to `HashKV`.
#[test]
fn hashkv_equals_the_hash_of_the_member() {
    let folder = folder();
    for (line, output) in [
        ("--rev 100", "1428542406, 100, 98\n"),
        ("", "3445110020, 101, 98\n"),
        ("-w json", "{\"hash\":3445110020,\"hashRevision\":101,\"compactRevision\":98}\n"),
    ] {
        let shown = etcdutl(&folder, &format!("hashkv backup {line}"));
        assert_eq!(shown, (0, output.to_owned(), String::new()), "{line}");
    }
    let (code, _, err) = etcdutl(&folder, "hashkv backup --rev 9");
    assert!(
        code == 1 && err.starts_with("Error: mvcc: required revision has been compacted"),
        "{err}"
    );
}

#[test]
fn defrag_gives_free_space_back() {
    let folder = folder();
    etcdutl(&folder, "snapshot restore backup --data-dir d");
    let database = folder.path().join("d/member/snap/db");
    let before = fs::metadata(&database).unwrap().len();
    let (code, _, err) = etcdutl(&folder, "defrag --data-dir d");
    assert_eq!(code, 0, "{err}");
    assert!(
        err.contains("\tfinished defragmenting directory\t{\"path\": \"d/member/snap/db\""),
        "{err}"
    );
    assert!(fs::metadata(&database).unwrap().len() <= before);
    let member = folder.path().join("d/member");
    assert_eq!(rows(&open(&member, &member, "wal").backend.view()).len(), 65);
    let (code, _, err) = etcdutl(&folder, "defrag --data-dir nope");
    let error = "Error: Failed to defragment etcd data[nope] (open nope/member/snap/db: no such file or directory)\n";
    assert_eq!((code, err.as_str()), (1, error));
}

#[test]
fn completion_knows_the_commands_of_etcdutl() {
    let folder = folder();
    let (code, script, _) = etcdutl(&folder, "completion bash");
    assert_eq!(code, 0);
    assert!(script.ends_with("-F _etcdutl_complete etcdutl\n"), "{script}");
    let (code, answer, _) = etcdutl(&folder, "__completeNoDesc snapshot res");
    assert_eq!((code, answer.as_str()), (0, "restore\n:4\n"));
}
