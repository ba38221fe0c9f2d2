//! Commands and flags that etcdctl 3.5 does not have.

use super::*;

#[test]
fn get_selects_keys_by_revision_and_reads_them_as_a_stream() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--emulated-version=3.7"]);
    let run = |arguments: &[&str]| output(etcdctl(&member.endpoint(), arguments));
    for key in ["a", "b", "a"] {
        run(&["put", key, "v"]);
    }
    for (flags, expected) in [
        (&["--min-mod-rev=4"][..], "a"),
        (&["--max-mod-rev=3"], "b"),
        (&["--min-create-rev=3"], "b"),
        (&["--max-create-rev=2"], "a"),
        (&["--min-mod-rev=5"], ""),
        (&["--min-create-rev=2", "--max-create-rev=3"], "ab"),
    ] {
        let found = run(&[&["get", "", "--prefix", "--keys-only"], flags].concat());
        assert_eq!(found.replace('\n', ""), expected, "{flags:?}");
    }
    let get = ["get", "a", "--min-mod-rev=3", "--max-mod-rev=2"];
    let refused = (Some(4), "Error: getMinModRev(=3) > getMaxModRev(=2)".to_owned());
    assert_eq!(failure(etcdctl(&member.endpoint(), &get)), refused);

    // The first page has ten keys.
    for number in 0..12 {
        run(&["put", &format!("k{number}"), "v"]);
    }
    for flags in [&["--prefix"][..], &["--prefix", "--limit=11"], &["--prefix", "--rev=3"]] {
        let all = [&["get", "", "-w", "json"], flags].concat();
        assert_eq!(run(&[&all[..], &["--stream"]].concat()), run(&all), "{flags:?}");
    }
}

#[test]
fn member_list_works_without_a_quorum_if_it_may_be_serializable() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let endpoint = member.endpoint();
    output(etcdctl(&endpoint, &["member", "add", "m2", "--peer-urls=http://127.0.0.1:1"]));
    let list = |consistency| etcdctl(&endpoint, &["member", "list", "--consistency", consistency]);
    assert_eq!(output(list("s")).lines().count(), 2);
    let mut linearizable = list("l");
    linearizable.arg("--command-timeout=300ms");
    assert_eq!(failure(linearizable), (Some(1), "Error: context deadline exceeded".to_owned()));
    assert_eq!(failure(list("x")), (Some(4), "Error: unknown consistency flag \"x\"".to_owned()));
}

#[test]
fn downgrade_is_checked_enabled_and_canceled() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--emulated-version=3.6"]);
    let downgrade =
        |arguments: &[&str]| etcdctl(&member.endpoint(), &[&["downgrade"], arguments].concat());
    let success = |action| format!("Downgrade {action} success, cluster version 3.6\n");
    assert_eq!(output(downgrade(&["validate", "3.5"])), success("validate"));
    assert_eq!(output(downgrade(&["enable", "3.5"])), success("enable"));
    assert_eq!(output(downgrade(&["cancel"])), success("cancel"));
    let json = output(downgrade(&["validate", "3.5", "-w", "json"]));
    assert!(
        json.starts_with("{\"header\":{") && json.ends_with(",\"version\":\"3.6\"}\n"),
        "{json}"
    );
    for (arguments, expected) in [
        (&["validate"][..], (Some(128), "Error: TARGET_VERSION not provided")),
        (&["enable", "3.5", "3.4"], (Some(128), "Error: too many arguments")),
        (
            &["enable", "3.5", "-w", "table"],
            (Some(4), "Error: table not supported as output format"),
        ),
    ] {
        let (code, text) = failure(downgrade(arguments));
        assert_eq!((code, text.as_str()), expected, "{arguments:?}");
    }
}

#[test]
fn endpoint_status_and_hashkv_have_the_named_fields_of_3_6() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--emulated-version=3.6", "--quota-backend-bytes=7000000"]);
    let run = |version: &str, arguments: &[&str]| {
        let mut command = etcdctl(&member.endpoint(), arguments);
        command.env("ETCD_EMULATED_VERSION", version);
        output(command)
    };
    until("the storage version", || {
        run("3.6", &["endpoint", "status", "-w=json"]).contains(r#""storageVersion":"3.6.0""#)
    });
    for (command, format, added) in [
        ("status", "json", r#","dbSizeQuota":7000000,"downgradeInfo":{}}}]"#),
        ("status", "fields", "\"DBSizeQuota\" : 7000000\n"),
        ("status", "fields", "\"DowngradeTargetVersion\" : \"\"\n\"DowngradeEnabled\" : false\n"),
        ("hashkv", "json", r#","hash_revision":1}}]"#),
        ("hashkv", "fields", "\"HashRevision\" : 1\n"),
    ] {
        for version in ["3.5", "3.6"] {
            let shown = run(version, &["endpoint", command, "-w", format]);
            assert_eq!(shown.contains(added), version == "3.6", "{version}: {shown}");
        }
    }
    let fields = run("3.6", &["endpoint", "status", "-w=fields"]);
    assert_eq!(fields.matches("\"RaftTerm\"").count(), 1, "{fields}");
}

#[test]
fn credentials_do_no_harm_after_auth_disable() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--bcrypt-cost=4"]);
    let run = |arguments: &[&str]| output(etcdctl(&member.endpoint(), arguments));
    run(&["user", "add", "root:p"]);
    run(&["auth", "enable"]);
    run(&["auth", "disable", "--user=root:p"]);
    for credentials in ["--user=root:p", "--auth-jwt-token=stale.1"] {
        assert_eq!(run(&["put", "k", "v", credentials]), "OK\n", "{credentials}");
    }
}
