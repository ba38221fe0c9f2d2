//! Defragmentation of this member's database, and its status for peers and for the health service.
//!
//! [`stages::defrag`] describes the rewrite itself.

use std::time::Duration;

use stages::apply;
use tokio::sync::{oneshot, watch};

use super::MaintenanceError;
use crate::pipeline::health::Health;
use crate::state::{Refusal, Server};

/// Defragments the database for a client. The copy runs at full speed after [`stages::pace::paced_time`].
///
/// With `StopGRPCServiceOnDefrag`, the health service reports `NOT_SERVING` until the defragmentation ends.
pub(crate) async fn defragment(
    server: &Server,
    timeout: Option<Duration>,
) -> Result<(), MaintenanceError> {
    if server.health.space.borrow().commit_waits {
        // The copy begins after a commit, so the caller would wait in vain.
        server.raft.commit().await?;
    }
    let announcement = Announcement::new(&server.health);
    let stops_serving = server.config.stops_grpc_on_defrag;
    let not_serving = stops_serving.then(|| NotServing::begin(&server.health.not_serving));
    let done = rewrite(server);
    // A separate task, so that the status lasts as long as the defragmentation, even if the caller stops waiting.
    let mut task = tokio::spawn(async move {
        let _status = (announcement, not_serving);
        done.await
    });
    if let Some(timeout) = timeout {
        if let Ok(result) = tokio::time::timeout(stages::pace::paced_time(timeout), &mut task).await
        {
            return result?;
        }
        server.pipeline.node.send_all([apply::Request::HurryDefrag.into()]);
    }
    task.await?
}

/// Starts to rewrite the database file without its free pages, and returns the result. Reads, writes and commits continue.
pub(crate) fn rewrite(
    server: &Server,
) -> impl Future<Output = Result<(), MaintenanceError>> + use<> {
    let (reply, done) = oneshot::channel();
    server.pipeline.node.send_all([apply::Request::Defragment(reply).into()]);
    async { done.await.map_err(|_| Refusal::Stopped)?.map_err(MaintenanceError::Defragment) }
}

/// Tells the other members that this one defragments, until it is dropped.
pub(crate) struct Announcement(watch::Sender<usize>);

impl Announcement {
    pub(crate) fn new(health: &Health) -> Self {
        health.defragmentations.send_modify(|count| *count += 1);
        Self(health.defragmentations.clone())
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// Counts a defragmentation for the health service, until it is dropped.
struct NotServing(watch::Sender<usize>);

impl NotServing {
    fn begin(defragmentations: &watch::Sender<usize>) -> Self {
        let mut is_first = false;
        defragmentations.send_modify(|count| {
            is_first = *count == 0;
            *count += 1;
        });
        if is_first {
            tracing::warn!(
                service = "",
                status = "NOT_SERVING",
                reason = "defrag is active",
                "grpc service status changed"
            );
        }
        Self(defragmentations.clone())
    }
}

impl Drop for NotServing {
    fn drop(&mut self) {
        let mut is_last = false;
        self.0.send_modify(|count| {
            *count -= 1;
            is_last = *count == 0;
        });
        if is_last {
            log_serving();
        }
    }
}

/// Logs that the health service reports `SERVING`: at the start, and after a defragmentation.
pub(crate) fn log_serving() {
    tracing::info!(service = "", status = "SERVING", "grpc service status changed");
}
