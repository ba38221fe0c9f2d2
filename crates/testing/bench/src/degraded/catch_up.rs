//! A follower that returns after a long absence: how it falls behind, and how long it takes to catch up.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use testkit::cluster::{Cluster, Node};
use tokio::time::{sleep, timeout};

use super::endpoint;
use super::figures::{Figure, Figures};
use crate::dataset::Dataset;

/// More entries than the 5,000 that a leader keeps behind its last raft snapshot, and about 50 MB.
const MISSED_PUTS: usize = 7000;
const MISSED_VALUE_BYTES: usize = 7000;

/// A follower that needs longer counts as one that never catches up.
const TIMEOUT: Duration = Duration::from_secs(40);

/// The follower has caught up when it has the revision that the leader had this long before.
const LAG_MAX: Duration = Duration::from_millis(250);

/// Both servers log this when they start a transfer.
pub(crate) const TRANSFER_MESSAGE: &str = "sending database snapshot";

/// Stops the follower, and writes the entries that it misses.
pub(super) async fn fall_behind(
    cluster: &mut Cluster,
    leader: usize,
    follower: usize,
) -> Result<()> {
    cluster.stop_node(follower).await?;
    let missed = Dataset::new("missed", MISSED_PUTS, MISSED_VALUE_BYTES);
    missed.store_singly(&endpoint(&cluster.nodes()[leader])).await
}

/// Waits until the follower, which was started just now, has caught up or the time is over.
pub(super) async fn measure(cluster: &Cluster, leader: usize, follower: usize) -> Result<Figures> {
    let (start, nodes) = (Instant::now(), cluster.nodes());
    let caught_up = async {
        loop {
            let target = revision(&nodes[leader]).await.context("request the leader's status")?;
            sleep(LAG_MAX).await;
            // A member refuses requests while it starts.
            if revision(&nodes[follower]).await.is_some_and(|revision| revision >= target) {
                return anyhow::Ok(start.elapsed().as_secs_f64());
            }
        }
    };
    let seconds = timeout(TIMEOUT, caught_up).await.unwrap_or(Ok(f64::INFINITY))?;
    let transfers = (0..nodes.len()).map(|index| cluster.logged(index, TRANSFER_MESSAGE));
    let transfers = transfers.sum::<Result<usize>>()?;
    Ok([(Figure::Transfers, transfers as f64), (Figure::CatchUpSeconds, seconds)].into())
}

async fn revision(node: &Node) -> Option<i64> {
    Some(node.api().status().await.ok()?.header?.revision)
}
