//! Watches the stages for a stalled disk. [`stages::stall`] has the rules.
//!
//! The task runs on the executor of the clients, because the node loop of a member that is alone waits for the disk itself. It
//! tells the node loop, which hands over leadership, and [`RaftStatus`](crate::pipeline::raft_status::RaftStatus), where health checks
//! and streams see it. The member does not exit: a process that hangs on its disk cannot, and would keep its sockets open.

use std::sync::Arc;

use stages::SpaceStatus;
use stages::node::Input;
use stages::stall::{Sample, Stage, StallDetector};
use tokio::time::MissedTickBehavior;

use crate::config::Config;
use crate::driver::activity::{Activities, Sampler};
use crate::pipeline::Pipeline;
use crate::pipeline::Work;
use crate::state::{RaftNode, Server};

/// The handles that the task uses.
pub(crate) struct StallWatch {
    config: Arc<Config>,
    raft: RaftNode,
    pipeline: Pipeline,
    is_withdrawn: tokio::sync::watch::Sender<bool>,
}

impl StallWatch {
    pub(crate) fn of(server: &Server) -> Self {
        Self {
            config: Arc::clone(&server.config),
            raft: server.raft.clone(),
            pipeline: server.pipeline.clone(),
            is_withdrawn: server.is_withdrawn.clone(),
        }
    }
}

/// Samples the stages once per heartbeat interval, until the member stops.
pub(crate) async fn watch(task: StallWatch, activities: Arc<Activities>) {
    let mut sampler = Sampler::new(activities);
    let mut detector = StallDetector::new(task.config.election_ticks());
    let mut interval = tokio::time::interval(task.config.heartbeat);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let space = task.raft.status.space();
    loop {
        interval.tick().await;
        let [wal, commit, apply] = sampler.sample();
        // A write that waits for space is a stall too: without commits, a leader can send no snapshot.
        let SpaceStatus { wal_waits, commit_waits, .. } = *space.borrow();
        let wal = if wal_waits { Sample::Waiting } else { wal };
        let commit = if commit_waits { Sample::Waiting } else { commit };
        // A member that has withdrawn is stalled at once, because `tasks::space` closes the raft connections only after the stall.
        let full = if wal_waits { Stage::Wal } else { Stage::Commit };
        let stalled =
            detector.tick([wal, commit, apply]).or(task.is_withdrawn.borrow().then_some(full));
        if stalled == task.raft.status.stalled() {
            continue;
        }
        match stalled {
            Some(stage) => tracing::warn!(stage = stage.name(), "disk is stalled"),
            None => tracing::info!("disk is no longer stalled"),
        }
        task.raft.status.set_stalled(stalled);
        task.pipeline.node.send_all([Work::Node(Input::Stalled(stalled))]);
    }
}

#[cfg(test)]
mod tests;
