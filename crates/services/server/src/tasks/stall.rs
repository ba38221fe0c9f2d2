//! Watches the stages for a stalled disk. [`stages::stall`] has the rules.
//!
//! The task runs on the executor of the clients, because the node loop of a member that is alone waits for the disk itself. It
//! tells the node loop, which hands over leadership, and [`Health`](crate::pipeline::health::Health), where health checks
//! see it. The member does not exit: a process that hangs on its disk cannot, and would keep its sockets open.
//!
//! The task also tells the node loop how far away the peers are, for [`stages::standing`].

use std::sync::Arc;

use stages::SpaceStatus;
use stages::node::Input;
use stages::stall::{Sample, Stage, StallDetector};

use crate::driver::activity::{Activities, Sampler};
use crate::pipeline::Work;
use crate::state::Server;

/// Samples the stages once per heartbeat interval, until the member stops.
pub(crate) async fn watch(server: Arc<Server>, activities: Arc<Activities>) {
    let mut sampler = Sampler::new(activities);
    let mut detector = StallDetector::new(server.config.election_ticks());
    let mut round_trip_ticks = 0;
    loop {
        super::aligned::sleep(server.config.heartbeat).await;
        let ticks = round_trip_in_ticks(&server);
        if std::mem::replace(&mut round_trip_ticks, ticks) != ticks {
            server.pipeline.node.send_all([Work::Node(Input::RoundTrip(ticks))]);
        }
        let [wal, commit, apply] = sampler.sample();
        // A write that waits for space is a stall too: without commits, a leader can send no snapshot.
        let SpaceStatus { wal_waits, commit_waits, .. } = *server.health.space.borrow();
        let wal = if wal_waits { Sample::Waiting } else { wal };
        let commit = if commit_waits { Sample::Waiting } else { commit };
        // A member that has withdrawn is stalled at once, because `tasks::space` closes the raft connections only after the stall.
        let full = if wal_waits { Stage::Wal } else { Stage::Commit };
        let is_withdrawn = server.health.withdrawn.is_set();
        let stalled = detector.tick([wal, commit, apply]).or(is_withdrawn.then_some(full));
        if stalled == server.health.stalled() {
            continue;
        }
        match stalled {
            Some(stage) => tracing::warn!(stage = stage.name(), "disk is stalled"),
            None => tracing::info!("disk is no longer stalled"),
        }
        server.health.stall.send_replace(stalled);
        server.pipeline.node.send_all([Work::Node(Input::Stalled(stalled))]);
    }
}

/// Returns the round-trip time to the most distant peer, to the nearest heartbeat interval.
fn round_trip_in_ticks(server: &Server) -> u64 {
    let heartbeat = server.config.heartbeat;
    let time = server.peers.transport().map(|peers| peers.round_trip()).unwrap_or_default();
    let ticks = (time + heartbeat / 2).as_nanos() / heartbeat.as_nanos().max(1);
    u64::try_from(ticks).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
