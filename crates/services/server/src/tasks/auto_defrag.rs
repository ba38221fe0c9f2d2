//! Automatic defragmentation (`--auto-defrag`), and clearing of this member's NOSPACE alarm (`--auto-disalarm`).
//!
//! The task samples the database once a second, and [`automation::defrag`] decides. The rewrite is the one of `etcdctl defrag`.
//!
//! Members take turns through their job status. A member announces that it wants to defragment, and waits for the peers that go
//! first. Then it announces that it defragments, and asks once more, so that two members that decide at the same moment notice
//! each other. Members that run etcd or do not respond are ignored: two rewrites at a time are harmless.

use std::sync::Arc;
use std::time::{Duration, Instant};

use automation::defrag::{self as policy, Due, Planner, Sample, Turn};
use gotext::{format_bytes, format_duration};
use proto::etcdserverpb::AlarmType;

use crate::ops::maintenance::MaintenanceError;
use crate::ops::maintenance::defrag::{self, Announcement};
use crate::ops::{alarms, peer_status};
use crate::state::{Refusal, Server};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs as long as the member, if one of the two features is on.
pub(crate) async fn run(server: Arc<Server>) {
    let config = &server.config;
    if config.auto_defrag.is_none() && !config.auto_disalarm {
        return;
    }
    let mut task = config.auto_defrag.map(|settings| AutoDefrag {
        planner: Planner::new(settings.min_bytes),
        epoch: Instant::now(),
        waits_for: None,
    });
    loop {
        super::aligned::sleep(SAMPLE_INTERVAL).await;
        if let Some(task) = &mut task {
            task.check(&server).await;
        }
        if config.auto_disalarm {
            disarm_if_there_is_room(&server).await;
        }
    }
}

struct AutoDefrag {
    planner: Planner,
    epoch: Instant,
    /// The member for which this one waits, to log it only once.
    waits_for: Option<u64>,
}

impl AutoDefrag {
    async fn check(&mut self, server: &Server) {
        let sample = sample(server);
        let may_start = policy::may_start(&server.status());
        let due = self.planner.observe(&sample, self.epoch.elapsed()).filter(|_| may_start);
        server.jobs.send_modify(|jobs| jobs.wants_defrag = due.is_some());
        let Some(due) = due else { return };
        // Only an operator may try a copy that fills the volume. Another process could then take the old file's free pages.
        let space = server.storage.volumes.space();
        if let Err(error) = space.check_copy(space.live_bytes + space.next_bytes) {
            let retry_in = format_duration(self.planner.failed(self.epoch.elapsed()));
            server.metrics.committing.defrag_failures.count();
            return tracing::warn!(%error, retry_in, "automatic defragmentation will be retried");
        }
        let Some(announcement) = self.take_turn(server, due).await else { return };
        tracing::info!(
            reason = due.reason.text(),
            current_db_size = format_bytes(sample.total_bytes),
            reclaimable = format_bytes(sample.free_bytes()),
            "starting automatic defragmentation"
        );
        let result = defrag::rewrite(server).await;
        server.jobs.send_modify(|jobs| jobs.wants_defrag = false);
        drop(announcement);
        match result {
            Ok(()) => self.planner.succeeded(),
            Err(MaintenanceError::Refused(Refusal::Stopped)) => {}
            // The committer has logged the error.
            Err(_) => {
                let retry_in = format_duration(self.planner.failed(self.epoch.elapsed()));
                tracing::info!(retry_in, "automatic defragmentation will be retried");
            }
        }
    }

    /// Returns the announcement of the defragmentation, if it is this member's turn.
    async fn take_turn(&mut self, server: &Server, due: Due) -> Option<Announcement> {
        let turn = async || {
            let peers = peer_status::fetch(server).await;
            policy::turn(server.local.member_id.0, server.raft.status.leader().0, &peers, due)
        };
        match turn().await {
            Turn::Go => {
                let announcement = Announcement::new(&server.health);
                self.waits_for = None;
                return (turn().await == Turn::Go).then_some(announcement);
            }
            Turn::After(member) if self.waits_for != Some(member) => {
                self.waits_for = Some(member);
                tracing::info!(member_id = %ids::MemberId(member), "automatic defragmentation waits for another member");
            }
            Turn::After(_) | Turn::AfterFollowers => {}
        }
        None
    }
}

fn sample(server: &Server) -> Sample {
    let storage = &server.storage;
    let compacted = *storage.compacted.borrow();
    Sample {
        total_bytes: storage.backend.size().total_bytes,
        live_bytes: storage.backend.size().in_use_bytes,
        quota_bytes: server.runtime.get().quota_bytes(),
        has_alarm: !server.cluster.get().alarms.list(AlarmType::Nospace.into()).is_empty(),
        compacted,
        is_compacting: storage.store.compact_revision() > compacted,
    }
}

/// Clears the NOSPACE alarm of this member. Only a member itself knows its size, its quota and its free disk space.
async fn disarm_if_there_is_room(server: &Server) {
    let member_id = server.local.member_id.0;
    let active = server.cluster.get().alarms.list(AlarmType::Nospace.into());
    let Some(&alarm) = active.iter().find(|alarm| alarm.member_id == member_id) else { return };
    let size_bytes = server.storage.backend.size_when_committed();
    let volume_has_room = !server.health.space.borrow().needs_alarm();
    if !policy::may_disarm(size_bytes, server.runtime.get().quota_bytes(), volume_has_room) {
        return;
    }
    match alarms::clear(&server.raft, alarm).await {
        Ok(()) => tracing::info!(
            current_db_size = format_bytes(size_bytes),
            "cleared this member's NOSPACE alarm: the database is below 90% of the quota, and its volume has room"
        ),
        Err(error) => {
            tracing::warn!(error = %error, "failed to clear this member's NOSPACE alarm; retrying");
        }
    }
}
