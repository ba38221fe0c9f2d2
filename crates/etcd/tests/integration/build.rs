//! Tests that `etcd` names its version and commit.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use testenv::{CommandExt as _, Process};

const VERSION: &str = env!("CARGO_PKG_VERSION");

fn command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcd"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCD_") {
            command.env_remove(name);
        }
    }
    command
}

/// Returns the commit that `etcd --version` prints.
fn commit() -> String {
    let output = command().arg("--version").timed_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.ends_with(&format!("\nretcd release: {VERSION}\n")), "{text}");
    text.lines().nth(1).unwrap().strip_prefix("Git SHA: ").unwrap().to_owned()
}

fn check_log_line(line: &str) {
    let line: Value = serde_json::from_str(line).unwrap();
    assert_eq!(line["retcd-version"], VERSION, "{line}");
    assert_eq!(line["git-sha"], commit(), "{line}");
}

#[test]
fn version_names_a_commit_of_the_source_tree() {
    let commit = commit();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let archived =
        std::fs::read_to_string(root.join("crates/base/buildinfo/archived-commit")).unwrap();
    // Not only `HEAD`, which may have moved since the build.
    let mut git = Command::new("git");
    let history = git.current_dir(root).args(["--git-dir=.git", "rev-list", "HEAD"]).timed_output();
    match history {
        _ if !archived.starts_with('$') => assert_eq!(commit, archived[..12]),
        Ok(history) if history.status.success() => {
            let history = String::from_utf8(history.stdout).unwrap();
            assert!(history.lines().any(|id| id[..12] == commit), "{commit}");
        }
        Ok(_) | Err(_) => assert_eq!(commit, "unknown"),
    }
}

#[test]
fn first_log_line_and_metric_name_the_build() {
    let folder = tempfile::tempdir().unwrap();
    let address = testenv::reserve_address().unwrap();
    let mut etcd = command();
    // A variable is logged before the command line.
    etcd.env("ETCD_DATA_DIR", folder.path()).arg("--listen-peer-urls=http://127.0.0.1:0");
    etcd.arg(format!("--listen-client-urls=http://{address}"));
    etcd.arg(format!("--advertise-client-urls=http://{address}"));
    let etcd = Process::start(etcd).unwrap();
    check_log_line(&etcd.lines().next().unwrap().unwrap());
    check_log_line(&etcd.wait_logged("starting an etcd server").unwrap());
    etcd.wait_logged("serving client traffic").unwrap();

    let mut connection = testenv::connect(address).unwrap();
    connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let mut page = String::new();
    connection.read_to_string(&mut page).unwrap();
    let sample = format!("\nretcd_build_info{{commit=\"{}\",version=\"{VERSION}\"}} 1\n", commit());
    assert!(page.contains(&sample), "{page}");
}

#[test]
fn first_log_line_of_a_refused_start_names_the_build() {
    for flags in [&["--heartbeat-interval=0"], &["--name=flag"]] {
        let output = command().env("ETCD_NAME", "variable").args(flags).timed_output().unwrap();
        assert!(!output.status.success());
        check_log_line(String::from_utf8(output.stderr).unwrap().lines().next().unwrap());
    }
}

#[test]
fn first_log_line_of_a_proxy_names_the_build() {
    let endpoints = format!("--endpoints={}", testenv::reserve_address().unwrap());
    for proxy in ["gateway", "grpc-proxy"] {
        let mut etcd = command();
        etcd.args([proxy, "start", &endpoints, "--listen-addr=127.0.0.1:0"]);
        let etcd = Process::start(etcd).unwrap();
        check_log_line(&etcd.lines().next().unwrap().unwrap());
    }
}

#[test]
fn invalid_number_of_worker_threads_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let output =
        command().current_dir(&folder).env("TOKIO_WORKER_THREADS", "0").timed_output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8(output.stderr).unwrap().contains("must be a number above 0"));
}
