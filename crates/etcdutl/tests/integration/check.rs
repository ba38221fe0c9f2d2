//! `check data`: runs the program on directories of real etcd, intact and damaged ones, and compares its prediction with the start.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use backend::Writer;
use backend::schema::{Bucket, Revision, RowKey, cluster, members, meta};
use bootstrap::{Beginning, Dirs, FoundingOptions, Options};
use machine::{Quota, Version};
use sha256::Sha256;
use tempfile::TempDir;
use testenv::CommandExt as _;
use vfs::real::RealDir;

use crate::fixtures::{self, DATABASE, SEGMENT, write_member};

/// Runs the program. Returns its exit code, and its output as JSON.
fn check(path: &Path, flags: &str) -> (i32, serde_json::Value) {
    let output = Command::new(env!("CARGO_BIN_EXE_etcdutl"))
        .args(["check", "data", "-w", "json"])
        .args(flags.split_whitespace())
        .arg(path)
        .timed_output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    let json = serde_json::from_str(&text).unwrap_or_else(|_| panic!("{text:?} {errors:?}"));
    (output.status.code().unwrap(), json)
}

fn member_dirs(data: &Path) -> Dirs {
    let member = RealDir::open(data).unwrap().create_subdir("member").unwrap();
    let snap = member.create_subdir("snap").unwrap();
    Dirs { snap, wal_parent: member, wal_name: "wal".to_owned() }
}

/// Opens the member as the server does, with the same flags as the check.
fn open(data: &Path, flags: &str) -> Result<bootstrap::Member, bootstrap::Error> {
    let words: Vec<&str> = flags.split_whitespace().collect();
    let flag = |name: &str| words.iter().skip_while(|word| **word != name).nth(1).copied();
    let mut machine = machine::Options::new(0, Version::EMULATED[0]);
    machine.quota =
        Quota::from_flag(flag("--quota-backend-bytes").map_or(0, |n| n.parse().unwrap()));
    machine.learners_max = flag("--max-learners").map_or(1, |n| n.parse().unwrap());
    let asked = flag("--emulated-version");
    let versions = Version::EMULATED.into_iter();
    let options = Options {
        beginning: Beginning::Found(FoundingOptions {
            name: "n".to_owned(),
            members: vec![("n".to_owned(), vec!["http://127.0.0.1:2380".to_owned()])],
            cluster_token: String::new(),
        }),
        wal: wal::Options { segment_bytes: 1 << 20 },
        backend: backend::Options { initial_map_bytes: 0, ..backend::Options::default() },
        machine,
        asked_version: asked.map(|asked| {
            versions.into_iter().find(|version| version.to_string().starts_with(asked)).unwrap()
        }),
        force_new_cluster: false,
        catchup_bytes: u64::MAX,
        election_ticks: 10,
        pre_vote: true,
        seed: 1,
        trace: Arc::new(raft::Silent),
    };
    bootstrap::open(member_dirs(data), &options)
}

/// Names, lengths and times of all files.
fn listing(dir: &Path) -> Vec<(PathBuf, u64, i64, i64)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let meta = fs::metadata(&path).unwrap();
        if meta.is_dir() {
            found.extend(listing(&path));
        }
        found.push((path, meta.len(), meta.mtime(), meta.mtime_nsec()));
    }
    found.sort();
    found
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, target).unwrap();
        }
    }
}

/// A way to damage a member's directory: the kind of problem to be found, flags, and the change.
type Damage<'d> = (&'d str, &'d str, &'d dyn Fn(&Path));

/// Damages copies of a good directory. The first problem found must be of the given kind, and the prediction must come true.
fn check_damages(damages: &[Damage<'_>]) {
    for (number, (kind, flags, damage)) in damages.iter().enumerate() {
        let folder = tempfile::tempdir().unwrap();
        let original = folder.path().join("original");
        write_member(&original);
        damage(&original);
        // A process that another test starts inherits this one's locks for a moment, so the files are checked under a new lock.
        let data = &folder.path().join("copy");
        copy(&original, data);
        let before = listing(data);
        let (code, report) = check(data, flags);
        assert_eq!(listing(data), before, "{number} {kind}: the check changes nothing");
        let problems = report["problems"].as_array().unwrap();
        let first = problems.first().unwrap_or_else(|| panic!("{number} {kind}: {report}"));
        assert_eq!(first["kind"], *kind, "{number}: {report}");
        assert_eq!(first["exitCode"], code, "{number}: {report}");
        let opened = open(data, flags).map(drop).map_err(|error| error.to_string());
        assert_eq!(report["starts"], opened.is_ok(), "{number} {kind}: {opened:?} {report}");
    }
}

fn database(data: &Path) -> PathBuf {
    data.join("member/snap/db")
}

fn segment(data: &Path) -> PathBuf {
    data.join("member/wal").join(SEGMENT)
}

/// Changes the content of a file.
fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Changes rows of the database.
fn edit_rows(data: &Path, change: impl FnOnce(&mut Writer)) {
    let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
    let (mut writer, _) = backend::open(&member_dirs(data).snap, &options).unwrap();
    change(&mut writer);
    writer.publish();
    writer.take_commit().unwrap().run().unwrap();
}

#[test]
fn check_data_reports_no_problem_for_directories_of_etcd() {
    for name in ["rich-3.5.16", "rich-3.5.30", "killed-3.5.30"] {
        let folder = tempfile::tempdir().unwrap();
        fixtures::write(name, folder.path());
        let before = listing(folder.path());
        let (code, report) = check(folder.path(), "");
        assert_eq!((code, &report["starts"]), (0, &true.into()), "{name}: {report}");
        assert_eq!(report["problems"], serde_json::json!([]), "{name}");
        assert_eq!(listing(folder.path()), before);
        open(folder.path(), "").map(drop).unwrap();
    }
}

#[test]
fn check_data_finds_damage_to_the_log() {
    let end = |bytes: &[u8]| bytes.iter().rposition(|&byte| byte != 0).unwrap();
    check_damages(&[
        ("torn-log", "", &|data| edit(&segment(data), |bytes| bytes.truncate(end(bytes) - 4))),
        ("log", "", &|data| {
            edit(&segment(data), |bytes| {
                let last = end(bytes);
                bytes[last - 1] ^= 1;
            })
        }),
        ("log", "", &|data| {
            edit(&segment(data), |bytes| {
                let middle = end(bytes) / 2;
                bytes[middle] ^= 0x10;
            })
        }),
        ("log", "", &|data| edit(&segment(data), |bytes| bytes[11] ^= 1)),
        // A whole sector that was never written.
        ("mismatch", "", &|data| {
            edit(&segment(data), |bytes| {
                let middle = (end(bytes) / 2).next_multiple_of(512);
                bytes[middle..].fill(0);
            })
        }),
        ("mismatch", "", &|data| edit(&segment(data), |bytes| bytes.truncate(end(bytes) / 2))),
        ("log", "", &|data| fs::write(segment(data), "").unwrap()),
        ("missing", "", &|data| fs::remove_dir_all(data.join("member/wal")).unwrap()),
        ("missing", "", &|data| fs::remove_file(segment(data)).unwrap()),
        // The path may be wrong, but a new member would start there.
        ("missing", "", &|data| fs::remove_dir_all(data.join("member")).unwrap()),
        ("missing", "", &|data| {
            let later = "0000000000000001-00000000000000ff.wal";
            fs::rename(segment(data), data.join("member/wal").join(later)).unwrap();
        }),
        ("missing", "", &|data| {
            let later = "0000000000000002-00000000000000ff.wal";
            fs::copy(segment(data), data.join("member/wal").join(later)).unwrap();
        }),
    ]);
}

#[test]
fn check_data_finds_damage_to_the_database() {
    const PAGE: usize = 4096;
    check_damages(&[
        ("missing", "", &|data| fs::remove_file(database(data)).unwrap()),
        ("missing", "", &|data| fs::write(database(data), "").unwrap()),
        ("database", "", &|data| edit(&database(data), |bytes| bytes.truncate(5 * PAGE))),
        ("database", "", &|data| edit(&database(data), |bytes| bytes[..2 * PAGE].fill(0))),
        // The page with the newest rows of keys.
        ("database", "", &|data| {
            edit(&database(data), |bytes| {
                let view = backend::open_view(&member_dirs(data).snap, "db").unwrap();
                let (key, _) = view.rows(..).unwrap().last().unwrap().unwrap();
                let place = view.place_of(Bucket::Key, key.encode().as_ref()).to_string();
                let page: usize = place.rsplit(' ').next().unwrap().parse().unwrap();
                bytes[page * PAGE + 8] ^= 1;
            })
        }),
        ("database", "", &|data| {
            let row = RowKey::put(Revision::first_of(1 << 20));
            edit_rows(data, |writer| writer.put_row(row, vec![0xff; 9].into()));
        }),
        ("database", "", &|data| {
            edit_rows(data, |writer| {
                writer.put(Bucket::Lease, b"short".to_vec().into(), b"x".to_vec().into());
            });
        }),
        // The database of a member that was killed before it committed anything.
        ("missing", "", &|data| fs::write(database(data), fixtures::KILLED_DATABASE).unwrap()),
        // The database of another cluster, whose log is shorter, and the same as if it were of this moment.
        ("foreign", "", &|data| {
            let own = backend::open_view(&member_dirs(data).snap, "db").unwrap();
            let (index, term) = (meta::consistent_index(&own).unwrap(), meta::term(&own).unwrap());
            drop(own);
            fs::write(database(data), fixtures::OTHER_DATABASE).unwrap();
            edit_rows(data, |writer| writer.restart_log(backend::Consistent { index, term }));
        }),
        ("quota", "--quota-backend-bytes 85000", &|_| {}),
    ]);
}

#[test]
fn check_data_finds_contradictions_versions_and_v2_data() {
    let set_version = |version: &'static str| {
        move |data: &Path| edit_rows(data, |writer| cluster::put_version(writer, version))
    };
    let storage_version = |data: &Path| {
        edit_rows(data, |writer| meta::put_storage_version(writer, Some("3.9.0")));
    };
    let newest_snap = |data: &Path| {
        let snap = member_dirs(data).snap;
        let newest = wal::snap::names(&snap).unwrap().remove(0);
        (snap, newest)
    };
    check_damages(&[
        ("mismatch", "", &|data| {
            edit_rows(data, |writer| writer.set_consistent_index(100_000, 3));
        }),
        ("mismatch", "", &|data| {
            edit_rows(data, |writer| {
                let index = writer.consistent().index;
                writer.set_consistent_index(index, 77);
            });
        }),
        ("snapshot", "", &|data| {
            let (snap, newest) = newest_snap(data);
            edit(&snap.path().join(newest), |bytes| bytes[40] ^= 1);
        }),
        ("v2-data", "--emulated-version 3.6", &|data| {
            let (snap, newest) = newest_snap(data);
            let mut snapshot = wal::snap::load(&snap, &newest).unwrap();
            let mut document: serde_json::Value =
                serde_json::from_slice(&snapshot.data.unwrap()).unwrap();
            document["Root"]["Children"]["1"]["Children"]["app"] =
                serde_json::json!({ "Path": "/1/app", "Value": "x" });
            snapshot.data = Some(document.to_string().into_bytes().into());
            wal::snap::save(&snap, &snapshot).unwrap();
        }),
        ("version", "", &set_version("3.9.0")),
        ("version", "", &set_version("four")),
        ("version", "--emulated-version 3.6", &storage_version),
        ("version", "--emulated-version 3.5", &set_version("3.6.0")),
        ("version", "--emulated-version 3.7", &|_| {}),
        ("membership", "--emulated-version 3.6 --max-learners 0", &|_| {}),
        ("membership", "", &|data| {
            edit_rows(data, |writer| {
                let own = members::all(&writer.view()).unwrap();
                let learner = own.into_iter().find(|member| member.is_learner);
                members::forget(writer, learner.unwrap().id);
            });
        }),
        ("membership", "", &|data| {
            edit_rows(data, |writer| {
                let peer_urls = vec!["http://127.0.0.1:9".to_owned()];
                let other = members::MemberRow { id: 77, peer_urls, ..Default::default() };
                members::put(writer, &other);
            });
        }),
    ]);
}

/// As root, a start ignores owner and rights, so the system is asked what the owner of the data directory may do.
#[test]
fn check_data_finds_wrong_owner_and_rights() {
    const OWNER: u32 = 65_534;
    let is_root = testenv::is_root();
    let set_mode = |path: PathBuf, mode| {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    };
    type Case<'d> = (bool, &'d dyn Fn(&Path) -> PathBuf);
    let cases: [Case<'_>; 3] = [
        (true, &|data| {
            chown(database(data), Some(0), Some(0)).unwrap();
            database(data)
        }),
        (false, &|data| {
            set_mode(segment(data), 0o400);
            segment(data)
        }),
        (false, &|data| {
            set_mode(data.join("member/snap"), 0o500);
            data.join("member/snap")
        }),
    ];
    for (needs_root, damage) in cases {
        if needs_root && !testenv::root_or_skip("change a file's owner") {
            continue;
        }
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path();
        write_member(data);
        if is_root {
            let owned = listing(data).into_iter().map(|(path, ..)| path);
            for path in owned.chain([data.to_owned()]) {
                chown(path, Some(OWNER), Some(OWNER)).unwrap();
            }
        }
        assert_eq!(check(data, "").0, 0, "with the right owner");
        let damaged = damage(data);
        let (code, report) = check(data, "");
        assert_eq!((code, &report["starts"]), (11, &false.into()), "{report}");
        let what = report["problems"][0]["what"].as_str().unwrap();
        assert!(what.starts_with(damaged.to_str().unwrap()), "{what}");
        if is_root {
            use std::os::unix::process::CommandExt as _;
            let test =
                Command::new("test").arg("-w").arg(&damaged).uid(OWNER).gid(OWNER).timed_output();
            assert!(!test.unwrap().status.success(), "{damaged:?} can be written");
        }
        // Otherwise the folder cannot be removed.
        set_mode(data.join("member/snap"), 0o700);
    }
}

#[test]
fn check_data_does_not_disturb_a_running_member() {
    let folder = tempfile::tempdir().unwrap();
    write_member(folder.path());
    let member = open(folder.path(), "").unwrap();
    let (code, report) = check(folder.path(), "");
    assert_eq!((code, &report["starts"]), (10, &false.into()), "{report}");
    let advice = report["problems"][0]["advice"].as_str().unwrap();
    assert!(advice.contains("check a copy"), "{advice}");
    drop(member);
    // See `check_damages` for the lock, which may be held a moment longer.
    let codes = (0..100).map(|_| check(folder.path(), "").0);
    assert_eq!(codes.into_iter().find(|code| *code != 10), Some(0));
}

#[test]
fn check_data_examines_snapshots_and_copies_of_databases() {
    let folder: TempDir = tempfile::tempdir().unwrap();
    let path = folder.path().join("file");
    let check = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        let (code, report) = check(&path, "");
        assert_eq!(fs::read(&path).unwrap(), bytes);
        assert_eq!(report["starts"], code == 0, "{report}");
        code
    };
    let mut snapshot = [DATABASE, &Sha256::digest(DATABASE)].concat();
    assert_eq!(check(DATABASE), 0);
    assert_eq!(check(&snapshot), 0);
    assert_eq!(check(&snapshot[..snapshot.len() - 5]), 16, "the hash was cut off");
    assert_eq!(check(&DATABASE[..DATABASE.len() / 2 / 4096 * 4096]), 16, "pages are missing");
    assert_eq!(check(b"no database"), 16);
    let unused = snapshot.len() - 33;
    snapshot[unused] ^= 1;
    assert_eq!(check(&snapshot), 16, "the hash is another one");
}

#[test]
fn check_data_explains_problems_in_plain_text() {
    let folder = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_etcdutl"))
            .args(["check", "data"])
            .args(arguments)
            .current_dir(&folder)
            .timed_output()
            .unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    write_member(&folder.path().join("d"));
    let (code, text) = run(&["d"]);
    assert!(code == 0 && text.starts_with("d: no problem: a member will start (member "), "{text}");
    fs::remove_file(database(&folder.path().join("d"))).unwrap();
    let (code, text) = run(&["d"]);
    assert_eq!(code, 13);
    assert!(text.starts_with("d: no member will start\nmissing: d/member/snap: "), "{text}");
    assert!(text.contains("\n  To do: check the path, the mounts and --wal-dir"), "{text}");
    write_member(&folder.path().join("e"));
    fs::rename(folder.path().join("e/member/wal"), folder.path().join("log")).unwrap();
    assert_eq!(run(&["e"]).0, 13);
    assert_eq!(run(&["e", "--wal-dir", "log"]).0, 0);
    assert_eq!(run(&["d", "--emulated-version", "3.4"]).0, 128);
    assert_eq!(run(&[]).0, 128);
    assert!(run(&["--help"]).1.contains("  10  in-use: "));
}
