//! Runs `etcdutl bbolt`. The expected outputs are those of `bbolt` 1.5.1 for the same files.

use std::fs;
use std::process::Command;

use tempfile::TempDir;
use testenv::CommandExt as _;

/// The database of a member of etcd 3.5.30 with keys, leases, users and an alarm, at revision 101.
const DATABASE: &[u8] = include_bytes!("../../../storage/backend/tests/fixtures/rich-3.5.30.db");

fn folder() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("db"), DATABASE).unwrap();
    folder
}

/// Runs the program in a folder. Returns its exit code and both outputs.
fn bbolt(folder: &TempDir, line: &str) -> (i32, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_etcdutl"))
        .arg("bbolt")
        .args(line.split_whitespace())
        .current_dir(folder.path())
        .timed_output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// Commands, each after a `$`, with the output of the real tool, and the first line of its error.
const TRANSCRIPT: &str = include_str!("../fixtures/bbolt-1.5.1.txt");

#[test]
fn bbolt_has_the_outputs_of_the_real_tool() {
    let folder = folder();
    let mut commands = 0;
    for part in TRANSCRIPT.split("$ ").skip(1) {
        let (line, expected) = part.split_once('\n').unwrap();
        let (code, out, err) = bbolt(&folder, line);
        assert_eq!(code == 0, err.is_empty(), "{line}: {err}");
        let error: String = err.lines().take(1).map(|line| format!("{line}\n")).collect();
        assert_eq!(out + &error, expected, "{line}");
        commands += 1;
    }
    assert!(commands > 30);
}

#[test]
fn bbolt_compact_keeps_all_keys() {
    let folder = folder();
    let (code, out, err) = bbolt(&folder, "compact -o small db");
    assert!(code == 0 && out.starts_with("81920 -> "), "{out}{err}");
    let list = |file: &str| bbolt(&folder, &format!("keys {file} key")).1;
    assert_eq!(list("small"), list("db"));
    assert_eq!(bbolt(&folder, "check small").1, "OK\n");
    let error = "Error: source and destination are the same database file\n";
    assert_eq!(bbolt(&folder, "compact -o db db"), (1, String::new(), error.to_owned()));
    assert_eq!(fs::read(folder.path().join("db")).unwrap(), DATABASE);
}

#[test]
fn bbolt_check_describes_damage() {
    let folder = folder();
    // The first key of page 12 becomes greater than the second.
    let mut damaged = DATABASE.to_vec();
    let page = &damaged[12 * 4096..];
    let position = u32::from_le_bytes(page[20..24].try_into().unwrap()) as usize;
    damaged[12 * 4096 + 16 + position] = 0xff;
    fs::write(folder.path().join("damaged"), damaged).unwrap();
    let (code, out, err) = bbolt(&folder, "check damaged");
    assert_eq!((code, err.as_str()), (1, "Error: invalid value\n"), "{out}");
    assert!(out.contains("page 12: ") && out.ends_with(" errors found\n"), "{out}");
}
