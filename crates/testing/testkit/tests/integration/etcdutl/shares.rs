//! The tools on a file system that lacks operations, as network shares do. `strace` makes the system calls fail.

use super::*;

/// Runs a tool in `folder` with these options of `strace`. Returns its error output if it fails.
fn traced(folder: &Path, options: &str, line: &str) -> Result<(), String> {
    let (program, arguments) = line.split_once(' ').unwrap();
    let output = Command::new("strace")
        .args(["-f", "-o", "/dev/null"])
        .args(options.split_whitespace())
        .arg(programs::ours().unwrap().etcd.with_file_name(program))
        .args(arguments.split(' '))
        .current_dir(folder)
        .timed_output()
        .unwrap();
    output
        .status
        .success()
        .then_some(())
        .ok_or_else(|| format!("{options} {line}: {}", String::from_utf8_lossy(&output.stderr)))
}

#[test]
fn tools_work_without_optional_file_operations() {
    if !Command::new("strace").arg("true").timed_output().is_ok_and(|run| run.status.success()) {
        return testenv::skip("strace", "strace is missing, or may not trace");
    }
    let site = Site::new();
    let store = site.folder.path().join("store");
    fs::create_dir(&store).unwrap();
    let mut options = Options::new(&site.ours.etcd, &site.data);
    options.flags.push(format!("--backup-url=file://{}", store.display()));
    let member = Member::start(&options).unwrap();
    site.etcdctl(&member, "snapshot create");
    let save = format!("etcdctl --endpoints {} snapshot save saved", member.url());
    let export = "etcdutl snapshot export ../store exported";
    let init = "etcdutl pki init p --initial-cluster a=https://127.0.0.1:2380";
    let all = [
        &save,
        export,
        init,
        "etcdutl snapshot restore exported --data-dir d",
        "etcdutl defrag --data-dir d",
    ];
    let share = site.folder.path().canonicalize().unwrap().join("share");
    let directories = ["", "/p", "/d", "/d/member", "/d/member/snap"]
        .map(|path| format!("-P {}{path}", share.display()))
        .join(" ");
    let others = "-e inject=linkat:error=EPERM -e inject=renameat2:error=EINVAL -e inject=fallocate,fchmod,fchown,fstatfs:error=524";
    for (options, lines) in [
        (&*format!("{directories} -e inject=fsync:error=EINVAL"), &all[..]),
        (others, &all),
        // The later locks of the export are those in the temporary directory.
        ("-e inject=flock:error=ENOLCK:when=1", &all[..4]),
    ] {
        fs::create_dir(&share).unwrap();
        for line in lines {
            traced(&share, options, line).unwrap();
        }
        fs::remove_dir_all(&share).unwrap();
    }
    // The share refuses to rename the first WAL segment or the database while it is open.
    for (directory, command) in
        [("d/member.restore/wal", "snapshot restore store"), ("d/member/snap", "defrag")]
    {
        let path = share.with_file_name(directory);
        let refusal = format!("-P {} -e inject=/renameat:error=EACCES:when=1", path.display());
        traced(site.folder.path(), &refusal, &format!("etcdutl {command} --data-dir d")).unwrap();
    }
    let restored =
        Member::start(&Options::new(&site.ours.etcd, &share.with_file_name("d"))).unwrap();
    assert_eq!(site.etcdctl(&restored, "get k"), "k\nv\n");
    restored.stop().unwrap();
    // A sync that exists and fails is an error.
    fs::create_dir(&share).unwrap();
    for line in &all[..4] {
        let error =
            traced(&share, &format!("{directories} -e inject=fsync:error=EIO"), line).unwrap_err();
        assert!(error.contains("nput/output error"), "{error}");
    }
    member.stop().unwrap();
}
