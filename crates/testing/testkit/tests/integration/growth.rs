//! With a large database, a member neither sends it nor reads it without need.

use proto::etcdserverpb as pb;
use rustix::process::Signal;
use testkit::api::{Api, Request};
use tokio::task::JoinSet;

use crate::auto_join::site::Site;
use crate::common;

/// Puts each of 20 keys this many times, through the first member.
fn write(site: &Site, prefix: &str, rounds: usize, value_bytes: usize) {
    common::runtime().block_on(async {
        let (api, mut writers) = (Api::connect(&site.client_url(0)).await.unwrap(), JoinSet::new());
        for number in 0..20 {
            let (key, value) = (format!("{prefix}{number}").into(), vec![7; value_bytes].into());
            let (api, put) = (api.clone(), pb::PutRequest { key, value, ..Default::default() });
            writers.spawn(async move {
                for _ in 0..rounds {
                    api.call(Request::Put(put.clone())).await.unwrap();
                }
            });
        }
        writers.join_all().await;
    });
}

#[test]
fn follower_catches_up_from_the_wal_of_restarted_members_unless_the_flag_limits_that() {
    let mut site = Site::running(3, &["--snapshot-count=300", "--unsafe-no-fsync"]);
    write(&site, "large", 1, 1_000_000);
    for (value, flags) in [("first", &[][..]), ("second", &["--snapshot-catchup-entries=5000"])] {
        site.stop(2);
        // The raft snapshots and the catch-up entries move past what the follower has.
        write(&site, "small", 300, 1);
        site.ctl(0, &format!("put k {value}")).unwrap();
        (0..2).for_each(|member| site.stop(member));
        (0..2).for_each(|member| site.start(member, flags));
        site.wait_for_value(0, value);
        write(&site, "small", 30, 1);
        site.start(2, &[]);
        site.wait_for_value(2, value);
        assert_eq!(site.log(2).contains("received and saved database snapshot"), !flags.is_empty());
        site.ctl(0, "endpoint hashkv --cluster --compare").unwrap();
    }
}

#[test]
fn follower_hashes_its_compactions_once_the_leader_checks_them() {
    let mut site = Site::new(2, &["--initial-cluster-version=3.7"]);
    site.start(0, &["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=200ms"]);
    site.start(1, &[]);
    site.wait_for_voters(0, 2);
    let status = site.ctl(0, "endpoint status").unwrap();
    site.ctl(0, &format!("move-leader --cluster {}", status.split(", ").nth(1).unwrap())).unwrap();
    write(&site, "large", 1, 1_000_000);
    site.ctl(0, "defrag --cluster").unwrap();

    site.ctl(1, "compaction --current --physical").unwrap();
    assert!(!site.log(1).contains("storing new hash"));
    site.ctl(1, "put k v").unwrap();
    // The first of them may have begun before the put.
    let skipped = || site.log(0).matches("skipped revision in compaction hash check").count();
    let before = skipped();
    site.wait_until(0, "the leader has asked", || skipped() >= before + 2);
    site.ctl(1, "compaction --current --physical").unwrap();
    site.wait_for_log(1, "storing new hash");
    assert_eq!(site.ctl(0, "alarm list").unwrap(), "");
}

#[test]
fn follower_that_replays_more_than_its_quota_raises_no_alarm() {
    let mut site = Site::running(3, &["--quota-backend-bytes=20000000", "--unsafe-no-fsync"]);
    site.stop(2);
    for _ in 0..8 {
        write(&site, "large", 5, 100_000);
        site.ctl(0, "compaction --current --physical").unwrap();
        // The second commit after a compaction can reuse its pages.
        site.ctl(0, "put k v").unwrap();
        site.ctl(0, "compaction --current --physical").unwrap();
    }
    site.ctl(0, "put k last").unwrap();
    site.start(2, &["--compaction-batch-limit=1", "--compaction-sleep-interval=1h"]);
    site.wait_for_value(2, "last");
    site.ctl(2, "put k more").unwrap();
    assert_eq!(site.ctl(0, "alarm list").unwrap(), "");
    assert!(!site.log(2).contains("received and saved database snapshot"));
}

/// Its old log has the indexes and the terms of the new one.
#[test]
fn member_that_was_left_out_of_a_new_bootstrap_gets_a_snapshot() {
    let mut site = Site::running(3, &["--snapshot-count=300", "--unsafe-no-fsync"]);
    site.ctl(2, "put old v").unwrap();
    let term = |site: &Site, member| {
        let status = site.ctl(member, "endpoint status -w json").unwrap();
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        status[0]["Status"]["raftTerm"].as_u64().unwrap()
    };
    let old_term = term(&site, 2);
    site.kill(2);
    (0..2).for_each(|member| site.lose_data(member));
    (0..2).for_each(|member| site.start(member, &[]));
    site.wait_until(0, "it accepts writes", || site.ctl(0, "put k new").is_ok());
    write(&site, "large", 1, 1_000_000);
    write(&site, "small", 300, 1);
    // A restart drops the catch-up entries. With a higher term, the old member would win an election, as in etcd.
    loop {
        site.stop(1);
        site.stop(0);
        (0..2).for_each(|member| site.start(member, &[]));
        site.wait_for_value(0, "new");
        if term(&site, 0) > old_term {
            break;
        }
    }
    site.start(2, &[]);
    site.wait_for_log(2, "received and saved database snapshot");
    site.wait_for_value(2, "new");
    assert_eq!(site.ctl(2, "get old").unwrap(), "");
}

#[test]
fn follower_that_has_missed_a_defragmentation_shrinks_its_file_and_raises_no_alarm() {
    let mut site = Site::running(3, &["--quota-backend-bytes=8000000", "--unsafe-no-fsync"]);
    write(&site, "large", 3, 100_000);
    site.ctl(2, "put k first").unwrap();
    site.stop(2);
    site.ctl(0, "compaction --current --physical").unwrap();
    (0..2).for_each(|member| drop(site.ctl(member, "defrag").unwrap()));
    site.ctl(0, "put k last").unwrap();
    site.start(2, &["--quota-backend-bytes=5000000"]);
    site.wait_for_log(2, "finished defragment");
    site.ctl(2, "put k more").unwrap();
    assert_eq!(site.ctl(0, "alarm list").unwrap(), "");
    assert!(site.log(2).contains("caught up with the leader"));
    assert!(site.probe(2, "/metrics").contains("retcd_catch_ups_total{source=\"log\"} 1"));
}

#[test]
fn follower_that_was_paused_reports_the_few_entries_that_it_has_missed() {
    let site = Site::running(3, &["--unsafe-no-fsync"]);
    site.ctl(0, "move-leader --cluster m0").unwrap();
    site.ctl(2, "put k first").unwrap();
    let catch_ups = || site.log(2).matches("caught up with the leader").count();
    let before = catch_ups();
    site.process(2).signal(Signal::STOP).unwrap();
    // Write more than the leader sends ahead.
    write(&site, "large", 5, 1_000_000);
    site.wait_for_log(0, "peer became inactive");
    site.process(2).signal(Signal::CONT).unwrap();
    site.wait_until(2, "it has caught up", || catch_ups() > before);
}

#[test]
fn new_member_gets_a_snapshot_and_says_so() {
    let mut site = Site::running(1, &["--auto-join"]);
    site.ctl(0, "put k v").unwrap();
    let new = site.add_machine();
    let cluster = [0, new].map(|member| format!("m{member}={}", site.peer_url(member))).join(",");
    site.start(new, &[&format!("--initial-cluster={cluster}")]);
    site.wait_for_value(new, "v");
    site.wait_for_log(0, "the follower's log is empty");
    assert!(site.probe(new, "/metrics").contains("retcd_catch_ups_total{source=\"snapshot\"} 1"));
    assert!(!site.log(new).contains("timed out publishing"));
}
