//! Commands that choose among several endpoints, or ask each of them.

use serde_json::Value;

use super::*;

fn with_auto_tls(folder: &Path) -> Options {
    let mut options = Options::new(&programs::ours().unwrap().etcd, &folder.join("data"));
    options.client_scheme = Scheme::Https;
    options.with(&["--auto-tls"])
}

#[test]
fn endpoint_commands_find_the_cluster_by_flag_or_variable_with_authentication() {
    let folder = tempfile::tempdir().unwrap();
    // Only the member list has the second socket.
    let [given, advertised] =
        ["a", "b"].map(|name| format!("unix://{}", folder.path().join(name).display()));
    let _member = start(
        folder.path(),
        &[
            "--emulated-version=3.7",
            "--bcrypt-cost=4",
            &format!("--listen-client-urls={given},{advertised}"),
            &format!("--advertise-client-urls={advertised}"),
        ],
    );
    output(etcdctl(&given, &["user", "add", "root:p"]));
    output(etcdctl(&given, &["auth", "enable"]));
    for name in ["health", "status", "hashkv"] {
        for (flags, variable, expected) in [
            (&["--cluster"][..], "", &advertised),
            (&[], "true", &advertised),
            (&[], "false", &given),
            (&["--cluster=false"], "true", &given),
        ] {
            let mut command = etcdctl(&given, &[&["endpoint", name], flags].concat());
            command.envs([("ETCDCTL_USER", "root:p"), ("ETCDCTL_CLUSTER", variable)]);
            let shown = output(command);
            assert!(shown.starts_with(expected), "{name} {flags:?} {variable}: {shown}");
        }
    }
}

#[test]
fn move_leader_finds_the_leader_among_tls_endpoints() {
    let folder = tempfile::tempdir().unwrap();
    // Only the command changes the leader.
    let options = with_auto_tls(folder.path()).with(&["--election-timeout=5000"]);
    let members = testkit::member::start_cluster(&options, 2).unwrap();
    let endpoints = format!("{},{}", members[0].url(), members[1].url());
    let run = |arguments: &[&str]| {
        output(etcdctl(&endpoints, &[arguments, &["--insecure-skip-tls-verify"]].concat()))
    };
    let status =
        || serde_json::from_str::<Value>(&run(&["endpoint", "status", "-w=json"])).unwrap();
    // The leader is the first endpoint once, and the second once.
    for place in [0, 1, 0] {
        let target = status()[place]["Status"]["header"]["member_id"].as_u64().unwrap();
        let moved = run(&["move-leader", &format!("{target:x}")]);
        assert!(moved.ends_with(&format!("{target:x}\n")), "{moved}");
        until("the new leader", || {
            let status = status();
            [0, 1].iter().all(|place| status[place]["Status"]["leader"] == target)
        });
    }
}

#[test]
fn certificate_is_checked_against_the_endpoint_that_answers() {
    let folder = tempfile::tempdir().unwrap();
    let member = Member::start(&with_auto_tls(folder.path())).unwrap();
    let down = testenv::reserve_address_on([127, 0, 0, 2].into()).unwrap();
    let endpoints = format!("https://{down},{}", member.url());
    let mut put = etcdctl(&endpoints, &["put", "k", "v", "--cacert"]);
    put.arg(folder.path().join("data/fixtures/client/cert.pem"));
    assert_eq!(output(put), "OK\n");
}

#[test]
fn check_datascale_reads_the_metrics_over_tls() {
    let folder = tempfile::tempdir().unwrap();
    let member = Member::start(&with_auto_tls(folder.path())).unwrap();
    let command = |arguments: &[&str]| {
        let mut command = etcdctl(&member.url(), arguments);
        command.arg("--cacert").arg(folder.path().join("data/fixtures/client/cert.pem"));
        command
    };
    // The check writes only after it has read the member's memory usage.
    let _check = Running::of(command(&["check", "datascale"]));
    until("a write", || {
        !output(command(&["get", "key", "--write-out=json"])).contains("\"revision\":1,")
    });
}
