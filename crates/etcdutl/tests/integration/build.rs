//! Tests that `etcdutl` names its version and commit on request.

use std::process::Command;

use testenv::CommandExt as _;

fn version(flags: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcdutl"));
    let output = command.env_clear().arg("version").args(flags).timed_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn version_adds_the_build_only_on_request() {
    let (plain, long) = (version(&[]), version(&["--build"]));
    assert_eq!(plain.lines().count(), 2, "{plain}");
    let added = long.strip_prefix(&format!("{plain}Git SHA: ")).unwrap();
    let (commit, version) = added.split_once("\nretcd Version: ").unwrap();
    let is_id = commit.len() == 12 && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    assert!(is_id || commit == "unknown", "{long}");
    assert_eq!(version.trim_end(), env!("CARGO_PKG_VERSION"));
}
