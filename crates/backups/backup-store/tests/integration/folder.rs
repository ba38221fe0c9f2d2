//! Stores in folders.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use backup_format::Target;
use backup_store::Location;
use testenv::CommandExt as _;

use crate::support::{
    backup, check_life_cycle, check_read_only, failure, open_folder, publish_chain,
};

#[tokio::test]
async fn folder_stores_verifies_and_prunes() {
    let dir = tempfile::tempdir().unwrap();
    check_life_cycle(&open_folder(dir.path())).await;
    let mut names = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(names.all(|name| !name.to_str().unwrap().ends_with(".log")));
}

#[tokio::test]
async fn folder_is_created_on_the_first_write_and_is_private() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("new/backups");
    let store = open_folder(&root);
    assert!(store.list().await.unwrap().is_empty() && !root.exists());
    publish_chain(&store, 1, 100).await;
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let objects = store.list().await.unwrap();
    assert_eq!(objects.len(), 3);
    for path in objects.iter().map(|object| root.join(&object.name)) {
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o600, 0o700));
    }
}

#[tokio::test]
async fn only_a_folder_with_mode_2770_shares_its_backups() {
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    for share_mode in [0o2770, 0o770, 0o2750, 0o2775, 0o2777, 0o1777] {
        let share = tempfile::tempdir().unwrap();
        fs::set_permissions(&share, fs::Permissions::from_mode(share_mode)).unwrap();
        let root = share.path().join("cluster");
        let store = open_folder(&root);
        publish_chain(&store, 1, 100).await;
        let expected = if share_mode == 0o2770 { (0o640, 0o770) } else { (0o600, 0o700) };
        for path in store.list().await.unwrap().iter().map(|object| root.join(&object.name)) {
            assert_eq!((mode(&path), mode(path.parent().unwrap())), expected, "{share_mode:o}");
        }
    }
}

#[tokio::test]
async fn folder_with_private_backups_stays_private_until_they_are_shared() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_folder(dir.path());
    let set_mode = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
    let mode = |name: String| fs::metadata(dir.path().join(name)).unwrap().permissions().mode();
    let modes = |chain| ["db", "json", "log"].map(|end| mode(format!("{chain}.{end}")) & 0o777);
    let old = publish_chain(&store, 1, 100).await.chain;
    set_mode(dir.path(), 0o2770).unwrap();
    assert_eq!(modes(publish_chain(&store, 2, 100).await.chain), [0o600, 0o600, 0o700]);
    set_mode(&dir.path().join(format!("{old}.json")), 0o660).unwrap();
    assert_eq!(modes(publish_chain(&store, 3, 100).await.chain), [0o640, 0o640, 0o770]);
}

#[test]
fn urls_are_parsed_and_invalid_ones_are_not_quoted() {
    let parsed = |url| Location::parse(url).unwrap().to_string();
    assert_eq!(parsed("s3://bucket/a/b/"), "s3://bucket/a/b");
    assert_eq!(parsed("s3://bucket"), "s3://bucket");
    assert_eq!(parsed("file:///my%20backups"), "/my backups");
    assert_eq!(parsed("./a:b"), "./a:b");
    for url in [
        "",
        "s3://",
        "s3:/hush",
        "s3://key:hush@bucket",
        "s3://key:hush/more@bucket",
        "s3://bucket?secret=hush",
        "s3://bucket/hush/../b",
        "https://key:hush@s3.test/bucket",
        "gs://hush",
        "file://hush/backups",
        "hush@host:/backups",
    ] {
        assert!(failure(Location::parse(url)).starts_with("invalid backup URL"), "{url}");
    }
}

#[tokio::test]
async fn real_etcdutl_restores_a_published_backup() {
    let Some(real) = testkit::programs::real_or_skip() else { return };
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../backup-format/testdata/format-1");
    let plan = open_folder(&golden)
        .catalog(backup_format::Scope::All)
        .await
        .unwrap()
        .plan(Target::Latest, None)
        .unwrap();
    let name = format!("{}.db", plan.manifest.chain);
    let dir = tempfile::tempdir().unwrap();
    let snapshot = fs::File::open(golden.join(&name)).unwrap();
    open_folder(dir.path()).publish(&plan.manifest, snapshot).await.unwrap();
    let mut restore = Command::new(real.etcdutl.unwrap_or(real.etcdctl));
    restore.current_dir(dir.path()).args(["snapshot", "restore", &name, "--data-dir", "data"]);
    let output = restore.timed_output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// The test runs itself again in its own mount namespace, with a file system of 1 MiB.
#[test]
fn full_folder_keeps_its_backups_and_read_only_folder_restores() {
    const VARIABLE: &str = "RETCD_TEST_SMALL_FOLDER";
    let succeeds = |command: &mut Command| {
        let output = command.timed_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let Some(folder) = env::var_os(VARIABLE) else {
        if testenv::root_or_skip("mount a small file system") {
            let dir = tempfile::tempdir().unwrap();
            let mut child = Command::new("unshare");
            child.arg("--mount").arg(env::current_exe().unwrap()).env(VARIABLE, dir.path());
            assert!(succeeds(child.arg("folder::full_folder")).contains("1 passed"));
        }
        return;
    };
    succeeds(Command::new("mount").args(["-t", "tmpfs", "-o", "size=1m", "none"]).arg(&folder));
    let store = open_folder(folder.as_ref());
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        publish_chain(&store, 1, 100).await;
        let before = store.list().await.unwrap();
        let (manifest, snapshot) = backup(2, 2 << 20);
        let error = failure(store.publish(&manifest, snapshot).await);
        assert!(error.ends_with("no space left on device"), "{error}");
        assert_eq!(store.list().await.unwrap(), before);
    });
    succeeds(Command::new("mount").args(["-o", "remount,ro"]).arg(&folder));
    assert!(check_read_only(store).ends_with("read-only file system"));
}

#[tokio::test]
async fn snapshot_that_reads_back_wrong_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    // It runs after each write.
    let damage = move |_| {
        let file = fs::read_dir(&path).unwrap().next().unwrap().unwrap().path();
        let mut bytes = fs::read(&file).unwrap();
        bytes[5] ^= 1;
        fs::write(file, bytes).unwrap();
        std::time::Duration::ZERO
    };
    let store = open_folder(dir.path()).with_pace(std::sync::Arc::new(damage));
    let (manifest, snapshot) = backup(1, 100);
    assert!(failure(store.publish(&manifest, snapshot).await).ends_with("checksum mismatch"));
    assert_eq!(store.list().await.unwrap().len(), 0);
}

#[tokio::test]
async fn deletion_spares_the_content_of_links_and_of_open_files() {
    let dir = tempfile::tempdir().unwrap();
    let (store, content) = (open_folder(dir.path()), vec![7; 9 << 20]);
    let path = |name| dir.path().join(name);
    for name in ["linked", "open", "unused"] {
        fs::write(path(name), &content).unwrap();
    }
    fs::hard_link(path("linked"), path("kept")).unwrap();
    std::os::unix::fs::symlink(path("kept"), path("symlink")).unwrap();
    let reader = fs::File::open(path("open")).unwrap();
    for name in ["linked", "open", "unused", "symlink"] {
        store.delete(name).await.unwrap();
        assert!(!path(name).exists());
    }
    assert!(fs::read(path("kept")).unwrap() == content);
    assert_eq!(reader.metadata().unwrap().len(), content.len() as u64);
}
