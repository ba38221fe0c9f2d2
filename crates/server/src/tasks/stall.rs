//! Watches the stages for a stalled disk, and ends streams while there is one. [`stages::stall`] has the rules.
//!
//! The task runs on the executor of the clients, because the node loop of a member that is alone waits for the disk itself. It
//! tells the node loop, which hands over leadership, and [`RaftStatus`](crate::pipeline::raft_status::RaftStatus), where health checks
//! and streams see it. The member does not exit: a process that hangs on its disk cannot, and would keep its sockets open.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use stages::node::Input;
use stages::stall::StallDetector;
use tokio::time::{Instant, MissedTickBehavior};
use tonic::Status;

use crate::driver::activity::{Activities, Sampler};
use crate::pipeline::Work;
use crate::state::Server;

/// Samples the stages once per heartbeat interval, until the member stops.
pub(crate) async fn watch(server: Arc<Server>, activities: Arc<Activities>) {
    let mut sampler = Sampler::new(activities);
    let mut detector = StallDetector::new(server.config.election_ticks());
    let mut interval = tokio::time::interval(server.config.heartbeat);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let stalled = detector.tick(sampler.sample());
        if stalled == server.raft.status.stalled() {
            continue;
        }
        match stalled {
            Some(stage) => tracing::warn!(stage = stage.name(), "disk is stalled"),
            None => tracing::info!("disk is no longer stalled"),
        }
        server.raft.status.set_stalled(stalled);
        server.pipeline.node.send_all([Work::Node(Input::Stalled(stalled))]);
    }
}

/// Ends a watch or keep-alive stream while the disk is stalled, so that its client moves to another member.
///
/// Every stream gets one election timeout first. So a client that has no better member can still renew its leases, and does not
/// reconnect in a tight loop. The only voter of a cluster ends no streams.
pub(crate) struct StallGuard {
    /// `None` once it has completed.
    stall: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl StallGuard {
    pub(crate) fn start(server: &Arc<Server>) -> Self {
        let (server, begun) = (Arc::clone(server), Instant::now());
        let stall = async move {
            let mut changes = server.raft.status.stalls();
            loop {
                // Fails only if the sender is dropped, but `requests` owns it.
                let _ = changes.wait_for(Option::is_some).await;
                tokio::time::sleep_until(begun + server.config.election).await;
                if changes.borrow_and_update().is_some() {
                    if has_other_voter(&server) {
                        return;
                    }
                    let _ = changes.changed().await;
                }
            }
        };
        Self { stall: Some(Box::pin(stall)) }
    }

    /// Returns the status that ends the stream, if it must end. Otherwise the task is woken when it must.
    pub(crate) fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        if let Some(stall) = &mut self.stall {
            std::task::ready!(stall.as_mut().poll(context));
            self.stall = None;
        }
        Poll::Ready(Status::unavailable("etcdserver: disk is stalled"))
    }
}

impl std::fmt::Debug for StallGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StallGuard").field("has_ended", &self.stall.is_none()).finish()
    }
}

fn has_other_voter(server: &Server) -> bool {
    let known = server.cluster.get();
    known
        .membership
        .members()
        .any(|member| member.id != server.local.member_id && !member.is_learner)
}

#[cfg(test)]
mod tests;
