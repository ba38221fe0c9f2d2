//! Revokes expired leases and checkpoints the others, whenever this member leads. [`stages::authority`] has the rules.
//!
//! A round revokes up to [`lease::EXPIRED_PER_ROUND`] leases, and ends when they are applied. After a full round, the next one follows a
//! pause as long as that round. So revocations slow down when the cluster does, where etcd has a fixed rate of 1000 a second.

use std::sync::Arc;
use std::time::Duration;

use lease::LeaseId;
use machine::RequestError;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest};
use raft::Term;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::ops;
use crate::state::{Proposal, Refusal, Server};

/// Interval between two rounds, as in etcd, unless more leases have expired.
const INTERVAL: Duration = Duration::from_millis(500);
/// Longest pause after a full round. On a slow link a round takes long, but costs the members little.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// Maximum number of checkpoints in one entry, as in etcd.
const CHECKPOINTS_PER_ENTRY: usize = 1000;

/// Runs until the member stops.
pub(crate) async fn run(server: Arc<Server>) {
    let mut next_round = Instant::now();
    loop {
        sleep_until(next_round).await;
        let begun = Instant::now();
        next_round = begun + INTERVAL;
        // A quarantined leader refuses renewals until it has handed over.
        if !server.raft.status.is_leader() || server.quarantine.is_active() {
            continue;
        }
        let authority = server.raft.status.authority();
        let checkpointing = Arc::clone(&server.leases.checkpointing).lock_owned().await;
        let due = authority.due_leases(&mut server.leases.lessor(), server.leases.now());
        if due.checkpoints.is_empty() {
            drop(checkpointing);
        } else {
            // In a separate task, because revocations must not wait for it.
            let server = Arc::clone(&server);
            tokio::spawn(async move {
                checkpoint(&server, authority.term, &due.checkpoints).await;
                drop(checkpointing);
            });
        }
        let mut revocations = JoinSet::new();
        for &id in &due.expired {
            let server = Arc::clone(&server);
            revocations.spawn(async move { revoke(&server, authority.term, id).await });
        }
        while revocations.join_next().await.is_some() {}
        if due.expired.len() == lease::EXPIRED_PER_ROUND {
            next_round = Instant::now() + begun.elapsed().min(PAUSE_MAX);
        }
    }
}

async fn revoke(server: &Server, term: Term, id: LeaseId) {
    // While this revocation waited for its turn, a client may have revoked the lease and granted another with the same ID.
    if !server.leases.lessor().is_expired(id, server.leases.now()) {
        return;
    }
    tracing::debug!(lease_id = %id, "revoking an expired lease");
    match ops::leases::revoke_expired(server, term, id).await {
        Ok(()) => server.metrics.leases.expired.count(),
        Err(
            Refusal::Request(RequestError::LeaseNotFound) | Refusal::Dropped | Refusal::Stopped,
        ) => {}
        // The lessor reports the lease again later.
        Err(error) => tracing::warn!(lease_id = %id, error = %error, "failed to revoke lease"),
    }
}

/// Proposes checkpoints of the remaining time of long leases, so that the next leader does not give them their full time
/// again.
async fn checkpoint(server: &Server, term: Term, due: &[(LeaseId, i64)]) {
    for leases in due.chunks(CHECKPOINTS_PER_ENTRY) {
        let checkpoints = leases
            .iter()
            .map(|&(id, remaining_ttl)| LeaseCheckpoint { id: id.0, remaining_ttl })
            .collect();
        let op = Op::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints });
        if let Err(error) = server.raft.propose(Proposal::of_leader(term, op)).await {
            // These leases get their next checkpoint after a renewal, or from the next leader.
            tracing::warn!(error = %error, "failed to checkpoint leases");
            return;
        }
    }
}
