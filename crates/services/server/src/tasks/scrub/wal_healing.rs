//! Carries out the steps of [`stages::heal`].

use std::time::Duration;

use stages::apply::Request;
use stages::heal::{self, Step};
use tokio::time::{Instant, sleep};

use crate::state::Server;

/// Longest attempt. It outlasts an election and a slow commit, and the check of the database stays recent.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Heals the WAL, and returns whether that succeeded. Call it right after a check of the database has found no damage.
pub(super) async fn run(server: &Server, wal: &wal::Scrubber) -> bool {
    wal.request_replacement();
    let (deadline, mut refusal) = (Instant::now() + TIMEOUT, None);
    while let Some(step) = heal::next_step(wal, server.raft.status.applied()) {
        if Instant::now() >= deadline {
            tracing::warn!(
                ?step,
                ?refusal,
                "failed to heal the WAL, which needs a quorum and disk space; the next scrub tries again"
            );
            return false;
        }
        match step {
            Step::Propose => refusal = server.raft.propose(heal::filler().into()).await.err(),
            Step::SnapshotAbove(index) => {
                server.pipeline.node.send_all([Request::SnapshotAbove(index).into()])
            }
        }
        sleep(server.config.heartbeat).await;
    }
    tracing::warn!("healed the WAL with a raft snapshot and a new segment; check the disk");
    true
}
