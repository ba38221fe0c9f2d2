//! Revokes expired leases and checkpoints the others, whenever this member leads.
//!
//! [`stages::expiry`] makes the decisions. This task gives it the time and the voters' applied indexes, and proposes its entries. Each round
//! and each status request is a task of its own, so a slow commit or a voter that does not respond delays no round.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use lease::LeaseId;
use machine::{Member, RequestError};
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest};
use raft::Term;
use stages::expiry::{self, Expiry, Leader, Round};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::ops;
use crate::ops::peer_status;
use crate::state::{Proposal, RaftNode, Refusal, Server};

/// At most [`lease::TICK`], and a multiple of the step of [`super::aligned`].
const TICK: Duration = Duration::from_millis(200);
/// Delay before a request for a voter's applied index.
const POLL_DELAY: Duration = Duration::from_millis(10);
/// The same if the last request gave none. A voter that runs etcd never does.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of checkpoints in one entry, as in etcd.
const CHECKPOINTS_PER_ENTRY: usize = 1000;

/// Runs until the member stops.
pub(crate) async fn run(server: Arc<Server>) {
    tokio::join!(tick(&server), expire(&server));
}

/// Lets the lessor detect pauses of the process. It must wait for nothing but its timer.
async fn tick(server: &Server) {
    loop {
        let paused = server.leases.lessor().tick(server.leases.now());
        if !paused.is_zero() {
            tracing::info!(?paused, "extended the leases, because this member was paused");
        }
        super::aligned::sleep(TICK).await;
    }
}

async fn expire(server: &Arc<Server>) {
    let (mut expiry, mut voters, mut rounds) =
        (Expiry::default(), Voters::default(), JoinSet::new());
    let status = &server.raft.status;
    let mut leadership = status.leadership();
    loop {
        // A follower needs no timer. The wait fails only if the sender is dropped, but `server` owns it.
        let _ = leadership.wait_for(|_| status.is_leader()).await;
        let applied = if expiry.needs_voters() { voters.poll(server) } else { Vec::new() };
        let deadline = expiry.deadline(&leader(server), &applied);
        let wait = deadline.map_or(Duration::MAX, |at| at.saturating_sub(server.leases.now()));
        if wait.is_zero() {
            let mut round = begin_round(server, &mut expiry).await;
            let server = Arc::clone(server);
            rounds.spawn(async move {
                revoke_all(&server, round.term, mem::take(&mut round.due.expired)).await;
                round
            });
            continue;
        }
        tokio::select! {
            () = sleep(wait) => {}
            Some(Ok(round)) = rounds.join_next() => expiry.end_round(round, server.leases.now()),
            Some(()) = voters.receive() => {}
        }
    }
}

fn leader(server: &Server) -> Leader {
    let status = &server.raft.status;
    Leader {
        term: status.term(),
        commit: status.commit(),
        authority: status.authority(),
        is_quarantined: server.health.quarantined.is_set(),
    }
}

/// The applied indexes of the other voters, from their `/retcd/status`.
#[derive(Default)]
struct Voters {
    /// The result of the last request to each voter.
    applied: BTreeMap<u64, Option<u64>>,
    /// The voters for which `requests` has a task.
    asked: BTreeSet<u64>,
    requests: JoinSet<(u64, Option<u64>)>,
}

impl Voters {
    /// Returns the last known applied index of each connected voter, and asks for a newer one.
    fn poll(&mut self, server: &Arc<Server>) -> Vec<Option<u64>> {
        let known = server.cluster.get();
        let is_live_voter =
            |member: &&Member| !member.is_learner && server.peers.active_since(member.id).is_some();
        let voters: Vec<_> = known.membership.members().filter(is_live_voter).collect();
        self.applied.retain(|id, _| voters.iter().any(|voter| voter.id == *id));
        for &voter in &voters {
            if self.asked.insert(voter.id) {
                let has_failed = self.applied.get(&voter.id) == Some(&None);
                let (server, voter) = (Arc::clone(server), voter.clone());
                self.requests.spawn(async move {
                    sleep(if has_failed { RETRY_DELAY } else { POLL_DELAY }).await;
                    let status = peer_status::fetch_one(&server, &voter).await;
                    (voter.id, status.known().and_then(|status| Some(status.applied?.0)))
                });
            }
        }
        voters.iter().map(|voter| self.applied.get(&voter.id).copied().flatten()).collect()
    }

    /// Waits for the result of one request. Returns `None` if there is no request.
    async fn receive(&mut self) -> Option<()> {
        let (id, applied) = self.requests.join_next().await?.ok()?;
        self.asked.remove(&id);
        self.applied.insert(id, applied);
        Some(())
    }
}

/// Begins a round, and proposes its checkpoints.
async fn begin_round(server: &Server, expiry: &mut Expiry) -> Round {
    let checkpointing = Arc::clone(&server.leases.checkpointing).lock_owned().await;
    let leader = leader(server);
    let mut round = expiry.begin_round(&leader, &server.leases.shared, server.leases.now());
    let (term, checkpoints) = (round.term, mem::take(&mut round.due.checkpoints));
    if !checkpoints.is_empty() {
        // In a separate task, because revocations must not wait for it.
        let raft = server.raft.clone();
        tokio::spawn(async move {
            checkpoint(&raft, term, &checkpoints).await;
            drop(checkpointing);
        });
    }
    round
}

async fn revoke_all(server: &Arc<Server>, term: Term, expired: Vec<LeaseId>) {
    let mut revocations = JoinSet::new();
    for id in expired {
        let server = Arc::clone(server);
        revocations.spawn(async move { revoke(&server, term, id).await });
    }
    while revocations.join_next().await.is_some() {}
}

async fn revoke(server: &Server, term: Term, id: LeaseId) {
    if !expiry::is_still_due(id, &mut server.leases.lessor(), server.leases.now()) {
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
async fn checkpoint(raft: &RaftNode, term: Term, due: &[(LeaseId, i64)]) {
    for leases in due.chunks(CHECKPOINTS_PER_ENTRY) {
        let checkpoints = leases
            .iter()
            .map(|&(id, remaining_ttl)| LeaseCheckpoint { id: id.0, remaining_ttl })
            .collect();
        let op = Op::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints });
        if let Err(error) = raft.propose(Proposal::of_leader(term, op)).await {
            // These leases get their next checkpoint after a renewal, or from the next leader.
            tracing::warn!(error = %error, "failed to checkpoint leases");
            return;
        }
    }
}
