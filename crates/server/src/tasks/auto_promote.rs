//! Promotes learners that have caught up (feature gate `AutoPromoteLearners`).
//!
//! Only the leader knows the progress of a learner, so only the leader's setting counts. The task samples the progress once per
//! heartbeat interval, and [`policy`] decides. The promotion is that of `etcdctl member promote`, with the same checks. After a
//! failure the learner has to keep up for another period. Nothing is stored: a new leader starts the period again.

mod policy;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::peer_jobs;
use crate::ops::membership::{self, MembershipError};
use crate::state::Server;
use policy::{Learner, Planner, Sample};

/// Runs as long as the member, if the feature is on.
pub(crate) async fn run(server: Arc<Server>) {
    if !server.config.auto_promote_learners {
        return;
    }
    let mut planner = Planner::new(server.config.election);
    let epoch = Instant::now();
    let mut exclusions = BTreeMap::new();
    loop {
        tokio::time::sleep(server.config.heartbeat).await;
        if let Some(id) = planner.observe(&sample(&server).await, epoch.elapsed()) {
            promote(&server, id, &mut exclusions).await;
        }
    }
}

/// Returns a sample without learners unless this member leads.
async fn sample(server: &Server) -> Sample {
    let status = &server.raft.status;
    let mut sample =
        Sample { term: status.term().0, commit: status.commit().0, learners: Vec::new() };
    let cluster = server.cluster.get();
    if !status.is_leader() || !cluster.membership.members().any(|member| member.is_learner) {
        return sample;
    }
    // The request fails only while the member stops.
    let Ok(followers) = server.raft.followers().await else { return sample };
    for follower in followers.iter().filter(|follower| follower.is_learner) {
        let id = follower.id.0;
        sample.learners.push(Learner {
            id,
            match_index: follower.match_index.0,
            has_started: cluster.membership.member(id).is_some_and(|found| !found.name.is_empty()),
            is_connected: server.peers.transport().and_then(|all| all.active_since(id)).is_some(),
        });
    }
    sample
}

/// `exclusions` has the reason that was last logged for each learner, because a learner may stay one for good.
async fn promote(server: &Arc<Server>, id: u64, exclusions: &mut BTreeMap<u64, &'static str>) {
    let member_id = format!("{id:x}");
    let statuses = peer_jobs::fetch(server).await;
    let Some((_, status)) = statuses.iter().find(|(peer, _)| *peer == id) else { return };
    if let Some(reason) = policy::exclusion(status) {
        if exclusions.insert(id, reason) != Some(reason) {
            tracing::info!(member_id, reason, "learner has caught up, but is not promoted");
        }
        return;
    }
    let promotion = membership::promote_as_leader(server, id);
    let error = match tokio::time::timeout(server.config.request_timeout(), promotion).await {
        Ok(Ok(_)) => return tracing::info!(member_id, "promoted learner automatically"),
        // A client has promoted or removed the learner meanwhile, or another member leads.
        Ok(Err(
            MembershipError::NotLearner | MembershipError::NotFound | MembershipError::NotLeader,
        )) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "request timed out".to_owned(),
    };
    tracing::warn!(member_id, error, "failed to promote learner automatically; will retry");
}
