//! Moves leadership to the voter with the highest `--leader-priority`.
//!
//! Every member runs the task, because a leader with the default priority has to give way too. Twice per election timeout:
//!
//! - a member with a priority publishes in its [status](crate::state::jobs) whether it is fit to lead ([`Fitness`]);
//! - the [`Planner`] learns who leads. On the leader it also gets the progress and the statuses of the voters, and decides.
//!
//! The transfer is that of `etcdctl move-leader`. It can fail, and writes then wait for an election timeout. Nothing is stored or
//! replicated, and raft does not know the priorities, so they never affect an election.

mod policy;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::etcdserverpb::AlarmType;

use super::peer_jobs;
use crate::state::Server;
use policy::{Decision, Fitness, Planner, Sample, Voter};

/// Runs as long as the member.
pub(crate) async fn run(server: Arc<Server>) {
    let (config, status) = (&server.config, &server.raft.status);
    let mut planner = Planner::new(config.leader_priority, config.election);
    let mut fitness = Fitness::new(config.election);
    let mut stalls = status.stalls();
    let mut logged = BTreeMap::new();
    let epoch = Instant::now();
    loop {
        let commit = status.commit();
        tokio::time::sleep(config.election / 2).await;
        if config.leader_priority > 0 {
            let has_changed = stalls.has_changed().unwrap_or(false);
            let has_stalled = stalls.borrow_and_update().is_some() || has_changed;
            let is_fit = fitness.observe(has_stalled, status.applied() >= commit, epoch.elapsed());
            publish(&server, is_fit);
        }
        planner.observe_leader(status.leader().0, status.term().0, epoch.elapsed());
        if !status.is_leader() || !planner.wants_sample(epoch.elapsed()) {
            continue;
        }
        let Some(sample) = sample(&server, commit.0).await else { continue };
        match planner.decide(&sample, epoch.elapsed()) {
            Decision::Stay => {}
            Decision::Wait { member, reason } => {
                if logged.insert(member, reason) != Some(reason) {
                    let member_id = format!("{member:x}");
                    tracing::info!(
                        member_id,
                        reason,
                        "not transferring leadership to a member with a higher priority"
                    );
                }
            }
            Decision::Transfer { to, priority } => {
                logged.clear();
                transfer(&server, &mut planner, to, priority, || epoch.elapsed()).await;
            }
        }
    }
}

fn publish(server: &Server, is_fit: bool) {
    let connected = connected_members(server);
    server.jobs.send_if_modified(|jobs| {
        let is_new = jobs.is_fit_to_lead != is_fit || jobs.connected_members != connected;
        (jobs.is_fit_to_lead, jobs.connected_members) = (is_fit, connected);
        is_new
    });
}

/// Returns this member and those that it is connected to.
fn connected_members(server: &Server) -> Vec<u64> {
    let is_connected = |id: &u64| {
        *id == server.local.member_id
            || server.peers.transport().and_then(|all| all.active_since(*id)).is_some()
    };
    server.cluster.get().membership.members().map(|member| member.id).filter(is_connected).collect()
}

/// Returns `None` if this member has stopped leading meanwhile, or is stopping and transfers leadership itself.
async fn sample(server: &Arc<Server>, commit: u64) -> Option<Sample> {
    let status = &server.raft.status;
    let term = status.term();
    let followers = server.raft.followers().await.ok()?;
    let corrupt = server.cluster.get().alarms.list(AlarmType::Corrupt.into());
    let voter = |(id, status)| {
        let follower = followers.iter().find(|found| found.id.0 == id && !found.is_learner)?;
        let has_corrupt_alarm = corrupt.iter().any(|alarm| alarm.member_id == id);
        Some(Voter {
            id,
            is_caught_up: follower.match_index.0 >= commit,
            has_corrupt_alarm,
            status,
        })
    };
    let voters = peer_jobs::fetch(server).await.into_iter().filter_map(voter).collect();
    let is_current =
        status.is_leader() && status.term() == term && !server.jobs.borrow().is_stopping;
    is_current.then(|| Sample { voters, connected_members: connected_members(server) })
}

async fn transfer(
    server: &Server,
    planner: &mut Planner,
    to: u64,
    priority: u32,
    now: impl Fn() -> Duration,
) {
    let (member_id, local_priority) = (format!("{to:x}"), server.config.leader_priority);
    tracing::info!(
        member_id,
        priority,
        local_priority,
        "transferring leadership to a member with a higher priority"
    );
    if let Err(error) = server.raft.move_leader(raft::NodeId(to)).await {
        let pause = planner.back_off(to, now());
        tracing::warn!(member_id, %error, ?pause, "failed to transfer leadership to a member with a higher priority");
    }
}
