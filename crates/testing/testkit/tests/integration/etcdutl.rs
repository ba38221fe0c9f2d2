//! Our offline tools together with members: real etcd starts on directories that our etcdutl has changed.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use testenv::CommandExt as _;
use testkit::embed;
use testkit::member::{Member, Options};
use testkit::programs::{self, Programs};

mod shares;

/// Runs a program with arguments. Returns both outputs.
#[track_caller]
fn run(program: &Path, line: &str) -> String {
    let output = Command::new(program).args(line.split_whitespace()).timed_output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    assert!(output.status.success(), "{line}: {text}");
    text
}

/// Our programs, and the data directory of a stopped member.
struct Site {
    ours: Programs,
    data: PathBuf,
    folder: TempDir,
}

impl Site {
    /// Runs our member until it has the key `k`.
    fn new() -> Self {
        let ours = programs::ours().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let site = Self { ours, data, folder };
        let member = Member::start(&Options::new(&site.ours.etcd, &site.data)).unwrap();
        site.etcdctl(&member, "put k v");
        member.stop().unwrap();
        site
    }

    fn etcdctl(&self, member: &Member, line: &str) -> String {
        run(&self.ours.etcdctl, &format!("--endpoints {} {line}", member.url()))
    }

    /// Runs our etcdutl on the data directory.
    fn etcdutl(&self, line: &str) -> String {
        let line = format!("{line} --data-dir {}", self.data.display());
        run(self.ours.etcdutl.as_deref().unwrap(), &line)
    }
}

#[test]
fn migrate_decides_which_etcd_starts() {
    if !embed::are_there_or_skip() {
        return;
    }
    let site = Site::new();
    let start = || Member::start(&Options::new(&embed::find("3.6").unwrap(), &site.data));
    site.etcdutl("migrate --target-version 3.7");
    let refused = start().unwrap_err().to_string();
    assert!(refused.contains("version \\\"3.7.0\\\" is not supported"), "{refused}");
    site.etcdutl("migrate --target-version 3.6");
    let member = start().unwrap();
    assert_eq!(site.etcdctl(&member, "get k"), "k\nv\n");
    member.stop().unwrap();
}

#[test]
fn backup_starts_in_real_etcd() {
    if !embed::are_there_or_skip() {
        return;
    }
    let site = Site::new();
    let copy = site.folder.path().join("copy");
    site.etcdutl(&format!("backup --backup-dir {}", copy.display()));
    let options = Options::new(&embed::find("3.5").unwrap(), &copy);
    let member = Member::start(&options.with(&["--force-new-cluster"])).unwrap();
    assert_eq!(site.etcdctl(&member, "get k"), "k\nv\n");
    member.stop().unwrap();
}

#[test]
fn member_does_not_start_on_an_unfinished_restore() {
    let site = Site::new();
    let backup = site.folder.path().join("backup");
    fs::copy(site.data.join("member/snap/db"), &backup).unwrap();
    fs::rename(site.data.join("member"), site.data.join("member.restore")).unwrap();
    let start = || Member::start(&Options::new(&site.ours.etcd, &site.data));
    let error = format!("{:#}", start().map(drop).unwrap_err());
    assert!(error.contains("a restore into this data directory did not finish"), "{error}");
    site.etcdutl(&format!("snapshot restore {} --skip-hash-check", backup.display()));
    assert_eq!(site.etcdctl(&start().unwrap(), "get k --print-value-only"), "v\n");
}

#[test]
fn snapshot_save_replaces_a_part_file_and_needs_no_listing_of_the_folder() {
    let site = Site::new();
    let member = Member::start(&Options::new(&site.ours.etcd, &site.data)).unwrap();
    let path = |name: &str| site.folder.path().join(name);
    let set_mode = |name: &str, mode| {
        fs::set_permissions(path(name), fs::Permissions::from_mode(mode)).unwrap();
    };
    fs::write(path("open.part"), "kept").unwrap();
    set_mode("open.part", 0o666);
    fs::hard_link(path("open.part"), path("other")).unwrap();
    symlink(path("other"), path("linked.part")).unwrap();
    for name in ["open", "linked"] {
        site.etcdctl(&member, &format!("snapshot save {}", path(name).display()));
        assert_eq!(fs::symlink_metadata(path(name)).unwrap().mode(), 0o100_600);
        assert_eq!(fs::read(path("other")).unwrap(), b"kept");
    }

    // Root can list any folder, and another user may have no access to the build directory.
    run(Path::new("cp"), &format!("{} {}", site.ours.etcdctl.display(), path("etcdctl").display()));
    fs::create_dir(path("drop")).unwrap();
    [("", 0o755), ("etcdctl", 0o755), ("drop", 0o333)]
        .into_iter()
        .for_each(|(name, mode)| set_mode(name, mode));
    let mut save = Command::new(path("etcdctl"));
    save.arg(format!("--endpoints={}", member.url()))
        .args(["snapshot", "save"])
        .arg(path("drop/backup"));
    if testenv::is_root() {
        save.uid(65_534).gid(65_534);
    }
    let output = save.timed_output().unwrap();
    set_mode("drop", 0o700);
    assert!(output.status.success() && path("drop/backup").is_file(), "{output:?}");
}

/// Returns the first ConfChange in the WAL of a member, up to the tag of its node id.
fn bootstrap_conf_change(data: &Path) -> Vec<u8> {
    let wal = fs::read(data.join("member/wal/0000000000000000-0000000000000000.wal")).unwrap();
    let find = |bytes: &[u8]| wal.windows(bytes.len()).position(|found| found == bytes).unwrap();
    // Term 1, index 1, and the tag of the payload. The length of the payload follows.
    let entry = find(&[0x10, 1, 0x18, 1, 0x22]) + 5;
    let payload = entry + if wal[entry] < 0x80 { 1 } else { 2 };
    let node_id = wal[payload..].iter().position(|byte| *byte == 0x18).unwrap();
    wal[payload..=payload + node_id].to_vec()
}

#[test]
fn bootstrap_conf_changes_are_encoded_as_by_etcd() {
    if !embed::are_there_or_skip() {
        return;
    }
    let ours = programs::ours().unwrap();
    for (version, fields) in [("3.6", &[0x08, 0, 0x10, 0, 0x18][..]), ("3.7", &[0x10, 0, 0x18])] {
        let folder = tempfile::tempdir().unwrap();
        let [real, own, restored, backup] =
            ["real", "own", "restored", "backup"].map(|name| folder.path().join(name));
        Member::start(&Options::new(&embed::find(version).unwrap(), &real))
            .unwrap()
            .stop()
            .unwrap();
        let options = Options::new(&ours.etcd, &own).with(&["--emulated-version", version]);
        let member = Member::start(&options).unwrap();
        let save = format!("--endpoints {} snapshot save {}", member.url(), backup.display());
        run(&ours.etcdctl, &save);
        member.stop().unwrap();
        let mut restore = Command::new(ours.etcdutl.as_deref().unwrap());
        restore.env("ETCD_EMULATED_VERSION", version).args(["snapshot", "restore"]).arg(&backup);
        assert!(restore.arg("--data-dir").arg(&restored).timed_output().unwrap().status.success());
        for data in [real, own, restored] {
            assert_eq!(bootstrap_conf_change(&data), fields, "{}", data.display());
        }
    }
}

#[test]
fn member_warns_about_a_skipped_pem_block() {
    let (ours, folder) = (programs::ours().unwrap(), tempfile::tempdir().unwrap());
    let init =
        format!("pki init {} --initial-cluster a=https://127.0.0.1:2380", folder.path().display());
    run(&ours.etcdutl.unwrap(), &init);
    let file = |name| folder.path().join("members/a").join(name);
    let ca = fs::read_to_string(file("peer-ca.pem")).unwrap();
    fs::write(file("bundle"), ca + "-----BEGIN PKCS7-----\nAAAA\n-----END PKCS7-----\n").unwrap();
    let mut options = Options::new(&ours.etcd, &folder.path().join("data"));
    options.peer_scheme = testkit::member::Scheme::Https;
    for (flag, name) in [("cert", "peer.pem"), ("key", "peer-key.pem"), ("trusted-ca", "bundle")] {
        options.flags.push(format!("--peer-{flag}-file={}", file(name).display()));
    }
    Member::start(&options).unwrap().stop().unwrap();
    let log = fs::read_to_string(options.log_path()).unwrap();
    assert!(log.contains("PKCS #7 block are not read"), "{log}");
}
