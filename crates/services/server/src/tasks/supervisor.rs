//! Collects the facts for [`automation::supervisor`], and carries out its actions.
//!
//! Promotions and transfers are those of `etcdctl member promote` and `move-leader`, with the same checks.

use std::sync::Arc;
use std::time::Instant;

use automation::supervisor::{Action, Facts, Settings, Supervisor, Withheld};
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use raft::NodeId;
use raft_driver::Input;

use crate::ops::membership::{self, MembershipError};
use crate::ops::{alarms, peer_status};
use crate::state::Server;

/// Runs as long as the member.
pub(crate) async fn run(server: Arc<Server>) {
    let (config, status) = (&server.config, &server.raft.status);
    let mut supervisor = Supervisor::new(Settings {
        member_id: server.local.member_id.0,
        election: config.election,
        leader_priority: config.leader_priority,
        promotes_learners: config.auto_promote_learners,
    });
    let (mut stalls, epoch) = (server.health.stall.subscribe(), Instant::now());
    loop {
        super::aligned::sleep(config.election / 2).await;
        let has_changed = stalls.has_changed().unwrap_or(false);
        // After a shortage, as after a stall, the member waits before it offers to lead again.
        let is_short = server.health.space.borrow().is_short;
        let has_stalled = stalls.borrow_and_update().is_some() || has_changed || is_short;
        let mut facts = facts(&server, has_stalled);
        let mut actions = supervisor.observe(&facts, epoch.elapsed());
        // The request fails only while the member stops.
        if supervisor.wants_statuses(&facts, epoch.elapsed())
            && let Ok(followers) = server.raft.followers().await
        {
            facts.match_indexes =
                followers.iter().map(|found| (found.id.0, found.match_index.0)).collect();
            let statuses = peer_status::fetch(&server).await;
            if status.is_leader()
                && status.term().0 == facts.term
                && !server.health.stopping.is_set()
            {
                actions.extend(supervisor.decide(&facts, statuses, epoch.elapsed()));
            }
        }
        for action in actions {
            carry_out(&server, action, &mut supervisor, epoch).await;
        }
    }
}

fn facts(server: &Server, has_stalled: bool) -> Facts {
    let (status, known) = (&server.raft.status, server.cluster.get());
    let alarms = known.alarms.list(AlarmType::None.into()).into_iter();
    Facts {
        own: server.status(),
        has_stalled,
        term: status.term().0,
        leader: status.leader().0,
        commit: status.commit().0,
        members: known.membership.members().cloned().collect(),
        alarms: alarms.map(|alarm| (alarm, known.membership.is_removed(alarm.member_id))).collect(),
        ..Facts::default()
    }
}

async fn carry_out(server: &Server, action: Action, supervisor: &mut Supervisor, epoch: Instant) {
    let tell_raft = |input: Input| server.pipeline.node.send_all([input.into()]);
    match action {
        Action::Disarm(found) => {
            let (member_id, alarm) = (NodeId(found.member_id), machine::alarm_name(found.alarm));
            match alarms::clear(&server.raft, found).await {
                Ok(()) => {
                    tracing::info!(%member_id, %alarm, "cleared the alarm of a removed member")
                }
                Err(error) => {
                    tracing::warn!(%member_id, %alarm, %error, "failed to clear the alarm of a removed member; retrying")
                }
            }
        }
        Action::OfferToLead(is_fit) => server.jobs.send_modify(|jobs| jobs.is_fit_to_lead = is_fit),
        Action::Avoid(members) => {
            tell_raft(Input::Unfit(members.into_iter().map(NodeId).collect()))
        }
        // Listing the alarms goes through the raft log.
        Action::Probe => {
            if let Err(error) = server.raft.propose(Op::Alarm(AlarmRequest::default()).into()).await
            {
                tracing::warn!(%error, "failed to probe a learner before its promotion; will retry");
            }
        }
        Action::Promote(id) => promote(server, id).await,
        Action::Prefer(to, priority) => {
            let (member_id, local_priority) = (NodeId(to), server.config.leader_priority);
            tracing::info!(%member_id, priority, local_priority, "transferring leadership to a member with a higher priority");
            if let Err(error) = server.raft.move_leader(member_id).await {
                let pause = supervisor.transfer_failed(to, epoch.elapsed());
                tracing::warn!(%member_id, %error, ?pause, "failed to transfer leadership to a member with a higher priority");
            }
        }
        Action::Repair(id) => {
            tracing::info!(member_id = %NodeId(id), "repairing a damaged member with a database snapshot");
            tell_raft(Input::Repair(NodeId(id)));
        }
        Action::Withheld(action, id, reason) => {
            let message = match action {
                Withheld::Promotion => "learner has caught up, but is not promoted",
                Withheld::Preference => {
                    "not transferring leadership to a member with a higher priority"
                }
                Withheld::Repair => "this leader cannot repair a damaged member",
            };
            tracing::info!(member_id = %NodeId(id), reason, "{message}");
        }
    }
}

async fn promote(server: &Server, id: u64) {
    let member_id = NodeId(id);
    let promotion = membership::promote_as_leader(server, id);
    let error = match tokio::time::timeout(server.config.request_timeout(), promotion).await {
        Ok(Ok(_)) => return tracing::info!(%member_id, "promoted learner automatically"),
        // A client has promoted or removed the learner meanwhile, or another member leads.
        Ok(Err(
            MembershipError::NotLearner | MembershipError::NotFound | MembershipError::NotLeader,
        )) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "request timed out".to_owned(),
    };
    tracing::warn!(%member_id, error, "failed to promote learner automatically; will retry");
}
