//! Real processes whose WAL is damaged or outdated.

use std::fs;
use std::os::unix::fs::FileExt as _;

use testkit::programs;

use crate::auto_join::site::Site;

const SEGMENT: &str = "member/wal/0000000000000000-0000000000000000.wal";
const NO_HEALTH_CHECK: &str = "--strict-reconfig-check=false";

/// Writes a large value and then `v`, and zeroes a sector of the large one in this member's WAL.
fn make_hole(site: &Site, member: usize) {
    let large = "x".repeat(2000);
    for value in [&large, "v"] {
        site.ctl(member, &format!("put k {value}")).unwrap();
    }
    let wal =
        fs::File::options().read(true).write(true).open(site.data(member).join(SEGMENT)).unwrap();
    let mut head = vec![0; 64 << 10];
    wal.read_exact_at(&mut head, 0).unwrap();
    let at = head.windows(large.len()).position(|bytes| bytes == large.as_bytes()).unwrap();
    wal.write_all_at(&[0; 512], at.next_multiple_of(512) as u64).unwrap();
    wal.sync_all().unwrap();
}

/// Checks that the last of three members does not start, except under a new ID.
fn check_replacement(site: &mut Site) {
    let ids = site.wait_for_voters(0, 3);
    site.start(2, &[]);
    site.wait_for_log(2, &format!("etcdctl member replace {} m2", ids[2].trim_start_matches('0')));
    site.kill(2);
    site.start(2, &["--auto-join"]);
    site.wait_for_value(2, "v");
    assert_ne!(site.wait_for_voters(2, 3)[2], ids[2]);
    assert!(site.data(2).join("removed").join(SEGMENT).exists());
}

#[test]
fn member_with_a_hole_in_its_wal_comes_back_only_under_a_new_id() {
    let mut site = Site::running(3, &[NO_HEALTH_CHECK]);
    make_hole(&site, 2);
    site.stop(2);
    check_replacement(&mut site);
}

#[test]
fn removed_member_with_a_hole_in_its_wal_comes_back_only_with_permission() {
    let mut site = Site::running(3, &[NO_HEALTH_CHECK]);
    let ids = site.wait_for_voters(0, 3);
    make_hole(&site, 2);
    site.stop(2);
    site.ctl(0, &format!("member remove {}", ids[2])).unwrap();
    fs::write(site.data(2).join("member/auto-join"), r#"{"state":"removed"}"#).unwrap();
    site.start(2, &["--auto-join"]);
    site.wait_for_log(2, "the WAL is damaged or outdated");
    assert!(!site.process(2).wait().unwrap().success());
    assert!(site.data(2).join(SEGMENT).exists());
    site.kill(2);
    site.start(2, &["--auto-join", "--auto-join-after-removal"]);
    site.wait_for_value(2, "v");
}

#[test]
fn member_with_an_outdated_directory_comes_back_only_under_a_new_id() {
    let mut site = Site::running(3, &[NO_HEALTH_CHECK]);
    site.stop(2);
    let old = [SEGMENT, "member/snap/db"]
        .map(|name| site.data(2).join(name))
        .map(|path| (fs::read(&path).unwrap(), path));
    site.start(2, &[]);
    // Only a leader that has received an acknowledgement can notice the loss. Without m1, a write needs m2's acknowledgement.
    site.wait_until(0, "it leads", || site.ctl(0, "move-leader m0 --cluster").is_ok());
    site.stop(1);
    site.wait_until(0, "it accepts writes", || site.ctl(0, "put k v").is_ok());
    site.start(1, &[]);
    site.wait_for_value(1, "v");
    site.stop(2);
    old.iter().for_each(|(content, path)| fs::write(path, content).unwrap());
    site.start(2, &[]);
    site.wait_for_log(2, "This member acknowledged entries that are not in its WAL");
    site.kill(2);
    site.start(2, &[]);
    site.wait_for_log(2, "the WAL is damaged or outdated");
    let log = site.log(2);
    assert!(log.lines().any(|line| line.contains("outdated") && line.contains("restore it again")));
    site.kill(2);
    check_replacement(&mut site);
}

#[test]
fn restored_member_does_not_join_its_old_cluster() {
    let mut site = Site::running(3, &[]);
    let file = site.path("saved.db").display().to_string();
    for line in ["put k saved", &format!("snapshot save {file}"), "put k later"] {
        site.ctl(0, line).unwrap();
    }
    let cluster = [0, 1, 2].map(|member| format!("m{member}={}", site.peer_url(member))).join(",");
    let restore = |site: &mut Site, member| {
        site.kill(member);
        fs::remove_dir_all(site.data(member)).unwrap();
        site.utl(&format!(
            "snapshot restore {file} --data-dir={} --name=m{member} --initial-cluster={cluster} --initial-advertise-peer-urls={}",
            site.data(member).display(),
            site.peer_url(member)
        ));
    };
    // The old member that remains has no quorum, so no leader can notice the shorter log.
    restore(&mut site, 1);
    restore(&mut site, 2);
    for flags in [&[][..], &["--auto-join"]] {
        site.start(2, flags);
        site.wait_for_log(2, "a peer still runs its old cluster");
        site.kill(2);
    }
    restore(&mut site, 0);
    (0..2).for_each(|member| site.start(member, &[]));
    site.wait_for_value(0, "saved");
    site.start(2, &[]);
    site.wait_for_value(2, "saved");
}

#[test]
fn running_member_heals_its_wal_and_etcd_continues_it() {
    let mut site = Site::running(1, &[]);
    site.stop(0);
    site.start(0, &["--scrub-interval=100ms"]);
    site.wait_for_log(0, "ready to serve client requests");
    make_hole(&site, 0);
    site.wait_for_log(0, "healed the WAL");
    assert!(!site.data(0).join(SEGMENT).exists());
    site.kill(0);
    if let Some(real) = programs::real_or_skip() {
        site.start_program(0, &real.etcd, &[], &[]);
        site.wait_for_value(0, "v");
        site.kill(0);
    }
    site.start(0, &[]);
    site.wait_for_value(0, "v");
}

#[test]
fn running_member_replaces_a_damaged_snap_file() {
    let mut site = Site::running(1, &[]);
    site.stop(0);
    site.start(0, &["--scrub-interval=100ms"]);
    site.wait_for_log(0, "ready to serve client requests");
    // After this, the WAL begins at the only snapshot.
    make_hole(&site, 0);
    site.wait_for_log(0, "healed the WAL");
    let dir = site.data(0).join("member/snap");
    let snaps = || {
        fs::read_dir(&dir)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.extension().is_some_and(|end| end == "snap"))
    };
    let damaged = snaps().max().unwrap();
    fs::write(&damaged, "damaged").unwrap();
    // A start can use the new file only once the WAL has its record, which comes after a sync.
    site.wait_until(0, "it has healed again", || site.log(0).matches("healed the WAL").count() > 1);
    assert!(snaps().any(|path| path > damaged));
    site.stop(0);
    site.start(0, &[]);
    site.wait_for_value(0, "v");
}
