//! `--leader-priority` with real processes.

use std::time::{Duration, Instant};

use testkit::cluster::{Cluster, Config, Environment, Kind, SyncDelays};
use testkit::embed;

use crate::common;

const PREFERRED: usize = 2;

/// Runs `check` on a cluster in which [`PREFERRED`] has just been started with a priority.
fn run(kinds: &str, check: impl AsyncFnOnce(&mut Cluster)) {
    let folder = tempfile::tempdir().unwrap();
    let config = Config {
        kinds: Kind::parse_list(kinds).unwrap(),
        // A member must be healthy for ten election timeouts before it gets leadership, so the timeout cannot be longer.
        flags: vec!["--election-timeout=2000".to_owned()],
        folder: folder.path().to_owned(),
        is_proxied: false,
        has_disks: false,
    };
    common::runtime().block_on(async {
        let environment = Environment { has_sync_delays: true, ..Environment::default() };
        let mut cluster = Cluster::start_in(config, environment).await.unwrap();
        cluster.move_leader(0).await.unwrap();
        // The member that made the transfer forgets it when it restarts, and the priorities apply.
        restart(&mut cluster, 1, "0").await;
        restart(&mut cluster, PREFERRED, "10").await;
        check(&mut cluster).await;
    });
}

async fn restart(cluster: &mut Cluster, index: usize, priority: &str) {
    cluster.stop_node(index).await.unwrap();
    cluster.set_variable(index, "ETCD_LEADER_PRIORITY", priority);
    cluster.start_node(index).unwrap();
    cluster.wait_healthy(testenv::TIMEOUT).await.unwrap();
}

async fn wait_until(cluster: &Cluster, what: &str, condition: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + testenv::TIMEOUT;
    while !condition().await {
        let logs: Vec<_> = cluster.nodes().iter().map(|node| node.log_tail()).collect();
        assert!(Instant::now() < deadline, "{what}:\n{}", logs.join("\n"));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn wait_preferred_leads(cluster: &Cluster) {
    wait_until(cluster, "no transfer", async || cluster.leader().await == Some(PREFERRED)).await;
}

/// Waits until a leader has logged this reason for keeping leadership.
async fn wait_reason(cluster: &Cluster, reason: &str) {
    let has_logged = |node: &testkit::cluster::Node| {
        std::fs::read_to_string(node.log_path()).unwrap().contains(reason)
    };
    wait_until(cluster, reason, async || cluster.nodes().iter().any(has_logged)).await;
}

#[test]
fn preferred_member_leads_except_after_move_leader_until_it_restarts() {
    run("ours,ours,ours", async |cluster| {
        wait_preferred_leads(cluster).await;
        cluster.move_leader(1).await.unwrap();
        wait_reason(cluster, "an operator has moved leadership").await;
        assert_eq!(cluster.wait_healthy(testenv::TIMEOUT).await.unwrap().leader, 1);
        restart(cluster, PREFERRED, "10").await;
        wait_preferred_leads(cluster).await;
    });
}

#[test]
fn preferred_member_whose_disk_stalled_does_not_get_leadership_back() {
    run("ours,ours,ours", async |cluster| {
        wait_preferred_leads(cluster).await;
        cluster
            .delay_syncs(PREFERRED, SyncDelays { wal: Duration::MAX, ..SyncDelays::default() })
            .unwrap();
        cluster.wait_writes_accepted(&[0, 1], testenv::TIMEOUT).await.unwrap();
        wait_until(cluster, "no handover", async || matches!(cluster.leader().await, Some(0 | 1)))
            .await;
        cluster.delay_syncs(PREFERRED, SyncDelays::default()).unwrap();
        // This reason comes after the pause for its short leadership.
        wait_reason(cluster, "it has recently failed to become or stay leader").await;
        let leader = cluster.wait_healthy(testenv::TIMEOUT).await.unwrap().leader;
        let path = cluster.nodes()[leader].log_path();
        wait_until(cluster, "the stall is no reason", async || {
            let log = std::fs::read_to_string(path).unwrap();
            log.rsplit_once("it has recently failed")
                .is_some_and(|(_, rest)| rest.contains("its disk has recently stalled"))
        })
        .await;
        assert_eq!(cluster.wait_healthy(testenv::TIMEOUT).await.unwrap().leader, leader);
    });
}

#[test]
fn etcd_member_ignores_the_variable_and_counts_as_priority_0() {
    if embed::are_there_or_skip() {
        run("ours,etcd-3.5,ours", async |cluster| {
            restart(cluster, 1, "20").await;
            wait_preferred_leads(cluster).await;
        });
    }
}
