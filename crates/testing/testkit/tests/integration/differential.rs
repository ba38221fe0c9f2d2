//! Sends random operations to real etcd and to our server and compares all responses, also with swapped data directories.
//!
//! `RETCD_OPERATIONS` and `RETCD_SEED` change the run; `cargo run --release -p testkit -- differential` is for long ones.

use testkit::cluster::Kind;
use testkit::differential::{Config, Rules, Stop, run, run_quota};
use testkit::{embed, programs};

use crate::common;

fn config(left: &str, right: &str) -> Config {
    Config {
        seed: common::seed(),
        operations: testenv::count("RETCD_OPERATIONS", 600, 3_000),
        left: Kind::parse(left).unwrap(),
        right: Kind::parse(right).unwrap(),
        phases: 1,
        is_swapping: false,
        stop: Stop::Term,
        flags: Vec::new(),
        value_bytes_max: 48,
        folder: None,
        users: None,
        watches_one_in: 40,
        is_verbose: false,
    }
}

fn check(config: &Config) {
    let report =
        common::runtime().block_on(run(config)).unwrap_or_else(|error| panic!("{error:#}"));
    assert!(report.operations >= config.operations, "{report:?}");
    assert!(report.events > 0 && report.hashes > 0 && report.refusals > 0, "{report:?}");
}

#[test]
fn differential_random_operations_get_equal_responses() {
    if programs::real_or_skip().is_some() {
        check(&config("real", "ours"));
    }
}

/// Requests of root, of users and with bad tokens, while permissions and passwords change. Our server emulates the
/// version that it is compared with.
#[test]
fn differential_permission_checks_give_equal_responses() {
    if programs::real_or_skip().is_some() {
        check(&Config { users: Some(Rules::Old), ..config("real", "ours") });
    }
    for version in embed::VERSIONS {
        if embed::are_there_or_skip() {
            let (theirs, ours) = (embed::label(version), format!("ours-{version}"));
            check(&Config { users: Some(Rules::Present), phases: 2, ..config(&theirs, &ours) });
        }
    }
}

/// Covers RangeStream and watches, where versions differ.
#[test]
fn differential_newer_versions_give_equal_responses() {
    for version in embed::VERSIONS {
        if embed::are_there_or_skip() {
            let (theirs, ours) = (embed::label(version), format!("ours-{version}"));
            check(&config(&theirs, &ours));
        }
    }
}

/// Compares which requests are refused when the quota is used up, and how writes become possible again, across a restart.
/// Debian's etcd is left out: before 3.5.33 an alarm did not refuse puts in nested transactions.
#[test]
fn quota_exhaustion_has_equal_consequences() {
    if !embed::are_there_or_skip() {
        return;
    }
    for version in embed::VERSIONS {
        let (theirs, ours) = (embed::label(version), format!("ours-{version}"));
        let (left, right) = (Kind::parse(&theirs).unwrap(), Kind::parse(&ours).unwrap());
        let steps = common::runtime()
            .block_on(run_quota(&left, &right))
            .unwrap_or_else(|error| panic!("{theirs}: {error:#}"));
        let refused = steps.iter().filter(|(_, outcome)| outcome.contains("space exceeded"));
        assert!(refused.count() >= 10, "{theirs}: {steps:?}");
        let last = steps.iter().rfind(|(what, _)| *what == "put a large value");
        assert_eq!(last, Some(&("put a large value", "ok".to_owned())), "{theirs}: {steps:?}");
    }
}

/// Our server and real etcd swap their data directories four times, after SIGTERM and after SIGKILL, with raft
/// snapshots every 50 entries and random compactions.
#[test]
fn data_dir_can_be_swapped_with_real_etcd() {
    if programs::real_or_skip().is_none() {
        return;
    }
    let config = Config {
        phases: 5,
        is_swapping: true,
        stop: Stop::Mixed,
        flags: vec!["--snapshot-count=50".to_owned()],
        ..config("real", "ours")
    };
    check(&config);
}

/// Needs no real etcd: two servers of ours are restarted, and compared only with each other.
#[test]
fn restart_changes_no_data_of_a_member() {
    check(&Config { phases: 3, stop: Stop::Mixed, is_swapping: true, ..config("ours", "ours") });
}
