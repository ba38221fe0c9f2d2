//! `check perf` and `check datascale`, ended early by a signal.

use super::*;

#[test]
fn check_ends_at_a_signal_deletes_its_keys_and_shows_the_result() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let endpoint = member.endpoint();
    let has_keys = || {
        !output(etcdctl(&endpoint, &["get", "/etcdctl-check", "--prefix", "--limit=1"])).is_empty()
    };
    for (arguments, line) in [
        (&["check", "perf", "--auto-compact", "--auto-defrag"][..], ": Throughput "),
        (&["check", "datascale", "--load=medium", "--auto-compact"], "Compacted with revision "),
    ] {
        let mut check = Running::of(etcdctl(&endpoint, arguments));
        until("keys", has_keys);
        kill_process(Pid::from_child(&check.0), Signal::INT).unwrap();
        let lines = testenv::lines(check.0.stdout.take().unwrap());
        let shown: String = lines.map(|line| line.unwrap() + "\n").collect();
        assert!(shown.contains(line), "{shown}");
        assert!(!has_keys());
        assert!(check.exit_code().is_some());
    }
    output(etcdctl(&endpoint, &["put", "/etcdctl-check-perf/k", "v"]));
    let text = "Error: prefix \"/etcdctl-check-perf/\" has keys. Delete with 'etcdctl del --prefix /etcdctl-check-perf/' first";
    assert_eq!(failure(etcdctl(&endpoint, &["check", "perf"])), (Some(3), text.to_owned()));
    let text = "Error: unknown load option x".to_owned();
    assert_eq!(failure(etcdctl(&endpoint, &["check", "perf", "--load=x"])), (Some(4), text));
}
