//! Runs the commands that work on a member's data directory.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;
use testenv::CommandExt as _;

/// The database of a member of etcd 3.5.30 with keys, leases, users and an alarm, at revision 101.
const DATABASE: &[u8] = include_bytes!("../../../storage/backend/tests/fixtures/rich-3.5.30.db");

/// Runs the program in a folder. Returns its exit code, the output, and the lines of standard error without times and places.
fn etcdutl(folder: &Path, line: &str) -> (i32, String, Vec<String>) {
    let output = Command::new(env!("CARGO_BIN_EXE_etcdutl"))
        .args(line.split_whitespace())
        .current_dir(folder)
        .timed_output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let short = |line: &str| match line.split('\t').collect::<Vec<_>>()[..] {
        [_, level, _, message, ref fields @ ..] => {
            format!("{level} {message} {}", fields.join(" ")).trim_end().to_owned()
        }
        _ => line.to_owned(),
    };
    let errors = text(output.stderr).lines().map(short).collect();
    (output.status.code().unwrap(), text(output.stdout), errors)
}

/// Makes a folder with the data directory `d` of a member that has not started yet.
fn restored_member() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("copy"), DATABASE).unwrap();
    let restored = etcdutl(folder.path(), "snapshot restore copy --skip-hash-check --data-dir d");
    assert_eq!(restored.0, 0, "{restored:?}");
    folder
}

#[test]
fn migrate_has_the_outputs_of_etcdutl() {
    let folder = restored_member();
    for (target, code, errors) in [
        ("3.5", 0, vec!["info storage version up-to-date {\"storage-version\": \"3.5\"}"]),
        (
            "3.7",
            0,
            vec![
                "info updated storage version {\"new-storage-version\": \"3.6.0\"}",
                "info updated storage version {\"new-storage-version\": \"3.7.0\"}",
            ],
        ),
        ("3.6", 0, vec!["info updated storage version {\"new-storage-version\": \"3.6.0\"}"]),
        ("3", 128, vec!["Error: wrong target version format, expected \"X.Y\", got \"3\""]),
        ("3.8", 1, vec!["Error: cannot create migration plan: version \"3.8.0\" is not supported"]),
        (
            "3.8 --force",
            0,
            vec![
                "info normal migrate failed, trying with force {\"error\": \"cannot create migration plan: version \\\"3.8.0\\\" is not \
                 supported\"}",
                "warn forcefully set storage version {\"storage-version\": \"3.8\"}",
            ],
        ),
        (
            "3.5 --force",
            0,
            vec![
                "info normal migrate failed, trying with force {\"error\": \"cannot create migration plan: version \\\"3.8.0\\\" is not \
             supported\"}",
                "warn forcefully cleared storage version",
            ],
        ),
    ] {
        let line = format!("migrate --data-dir d --target-version {target}");
        let errors: Vec<String> = errors.into_iter().map(ToOwned::to_owned).collect();
        assert_eq!(etcdutl(folder.path(), &line), (code, String::new(), errors), "{target}");
    }
    let missing = etcdutl(folder.path(), "migrate --data-dir nope --target-version 3.6");
    let error = "Error: stat nope/member/snap/db: no such file or directory".to_owned();
    assert_eq!(missing, (1, String::new(), vec![error]));
}

#[test]
fn check_v2store_has_the_outputs_of_etcdutl() {
    let folder = restored_member();
    let clean = "No custom content found in both v2store and WAL records.\n".to_owned();
    for line in ["--data-dir d", "--data-dir d --wal-dir d/member/wal"] {
        let shown = etcdutl(folder.path(), &format!("check v2store {line}"));
        assert_eq!(shown, (0, clean.clone(), Vec::new()));
    }
    let missing = etcdutl(folder.path(), "check v2store --data-dir nope");
    let error = "Error: open nope/member/wal: no such file or directory".to_owned();
    assert_eq!(missing, (1, String::new(), vec![error]));
}

#[test]
fn backup_makes_a_directory_for_force_new_cluster() {
    let folder = restored_member();
    for line in [
        "backup --data-dir d --backup-dir b",
        "backup --data-dir d --backup-dir c --backup-wal-dir w",
    ] {
        let (code, out, errors) = etcdutl(folder.path(), line);
        let ignored = "info ignoring EntryConfChange raft entry {\"index\": 1}";
        let trimming = "info Trimming membership information from the backend...";
        // The restored log has a snapshot after the conf change.
        assert!(!errors.iter().any(|error| error == ignored), "{errors:?}");
        assert_eq!((code, out.as_str(), errors), (0, "", vec![trimming.to_owned()]));
    }
    let path = |name: &str| folder.path().join(name);
    assert!(
        path("b/member/wal").is_dir() && path("c/member/snap/db").is_file() && path("w").is_dir()
    );
    let again = etcdutl(folder.path(), "backup --data-dir d --backup-dir b");
    let error = "Error: data-dir \"b\" not empty or could not be read".to_owned();
    assert_eq!(again, (1, String::new(), vec![error]));
}
