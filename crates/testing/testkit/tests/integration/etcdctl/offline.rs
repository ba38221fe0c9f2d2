//! Commands of etcdctl that work on files, as etcdutl does.

use super::*;

#[test]
fn defrag_of_a_data_directory_needs_no_server() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let value = "v".repeat(100_000);
    for _ in 0..20 {
        output(etcdctl(&member.endpoint(), &["put", "k", &value]));
    }
    output(etcdctl(&member.endpoint(), &["compaction", "--physical", "21"]));
    member.stop().unwrap();
    let data = folder.path().join("data");
    let size = || std::fs::metadata(data.join("member/snap/db")).unwrap().len();
    let before = size();
    let defrag = |data: &Path| etcdctl("", &["defrag", "--data-dir", data.to_str().unwrap()]);
    assert_eq!(output(defrag(&data)), "");
    assert!(size() < before / 2, "{} of {before}", size());
    let missing = folder.path().join("missing");
    let text =
        format!("Error: open {}/member/snap/db: no such file or directory", missing.display());
    assert_eq!(failure(defrag(&missing)), (Some(1), text));
}

#[test]
fn snapshot_status_and_restore_work_as_in_etcdutl() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    output(etcdctl(&member.endpoint(), &["put", "k", "v"]));
    let run = |arguments: &[&str]| {
        let mut command = etcdctl(&member.endpoint(), arguments);
        command.current_dir(folder.path()).timed_output().unwrap()
    };
    assert!(run(&["snapshot", "save", "backup"]).status.success());
    let status = run(&["snapshot", "status", "backup", "-w", "json"]);
    let text = |bytes| String::from_utf8(bytes).unwrap();
    assert!(text(status.stdout).contains("\"revision\":2,"));
    assert_eq!(text(status.stderr), "Deprecated: Use `etcdutl snapshot status` instead.\n\n");
    // Unlike etcdutl, it needs no --data-dir.
    let restored = run(&[
        "snapshot",
        "restore",
        "backup",
        "--name=m1",
        "--initial-cluster=m1=http://localhost:2380",
    ]);
    assert!(restored.status.success());
    let log = text(restored.stderr);
    assert!(log.starts_with("Deprecated: Use `etcdutl snapshot restore` instead.\n\n"), "{log}");
    let options = Options::new(&programs::ours().unwrap().etcd, &folder.path().join("m1.etcd"));
    let restored = Member::start(&options).unwrap();
    assert_eq!(output(etcdctl(&restored.endpoint(), &["get", "k"])), "k\nv\n");
}
