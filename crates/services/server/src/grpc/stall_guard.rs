//! Ends streams while the disk is stalled, and when the member is quarantined. `tasks::stall` and the apply stage detect that.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::time::Instant;
use tonic::Status;

use crate::pipeline::health::QUARANTINED;
use crate::state::Server;

/// Ends a watch or keep-alive stream while the disk is stalled, so that its client moves to another member.
///
/// Every stream gets one election timeout first. So a client that has no better member can still renew its leases, and does not
/// reconnect in a tight loop. The only voter of a cluster ends no streams. A quarantine ends every stream at once.
pub(super) struct StallGuard {
    /// `None` once it has completed.
    stall: Option<Pin<Box<dyn Future<Output = &'static str> + Send + Sync>>>,
    /// The result of `stall`.
    message: &'static str,
}

impl StallGuard {
    pub(super) fn start(server: &Arc<Server>) -> Self {
        let quarantined = server.health.quarantined.wait_for(true);
        let (server, begun) = (Arc::clone(server), Instant::now());
        let stall = async move {
            let mut changes = server.health.stall.subscribe();
            loop {
                // Fails only if the sender is dropped, but `server` owns it.
                let _ = changes.wait_for(Option::is_some).await;
                tokio::time::sleep_until(begun + server.config.election).await;
                if changes.borrow_and_update().is_some() {
                    if server.other_members().iter().any(|member| !member.is_learner) {
                        return;
                    }
                    let _ = changes.changed().await;
                }
            }
        };
        let end = async move {
            tokio::select! {
                biased;
                () = quarantined => QUARANTINED,
                () = stall => "etcdserver: disk is stalled",
            }
        };
        Self { stall: Some(Box::pin(end)), message: "" }
    }

    /// Returns the status that ends the stream, if it must end. Otherwise the task is woken when it must.
    pub(super) fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        if let Some(stall) = &mut self.stall {
            self.message = std::task::ready!(stall.as_mut().poll(context));
            self.stall = None;
        }
        Poll::Ready(Status::unavailable(self.message))
    }
}

impl std::fmt::Debug for StallGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StallGuard").field("has_ended", &self.stall.is_none()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proto::etcdserverpb::{LeaseKeepAliveRequest, WatchRequest};
    use rpc::etcdserverpb::lease_client::LeaseClient;
    use rpc::etcdserverpb::watch_client::WatchClient;
    use stages::stall::Stage;

    use crate::config::Config;
    use crate::member::unconnected;

    #[tokio::test(flavor = "multi_thread")]
    async fn watch_and_keep_alive_streams_end_while_the_disk_is_stalled() {
        let dir = tempfile::tempdir().unwrap();
        let (heartbeat, election) = (Duration::from_millis(10), Duration::from_millis(100));
        let config = Config { heartbeat, election, ..unconnected::config(dir.path()) };
        let (member, routes) = unconnected::start_without_leader(config);
        let server = unconnected::server(&member);
        server.raft.status.wait_applied(raft::LogIndex(2)).await;
        let watches = tokio_stream::pending::<WatchRequest>();
        let mut watch = WatchClient::new(routes.clone()).watch(watches).await.unwrap().into_inner();
        let renewals = tokio_stream::pending::<LeaseKeepAliveRequest>();
        let mut keep_alive =
            LeaseClient::new(routes).lease_keep_alive(renewals).await.unwrap().into_inner();
        // Repeated, because the task reports what it finds itself.
        let stall = async {
            loop {
                server.health.stall.send_replace(Some(Stage::Commit));
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let ends =
            async { [watch.message().await.unwrap_err(), keep_alive.message().await.unwrap_err()] };
        let ends = tokio::select! { ends = ends => ends, never = stall => never };
        for end in ends {
            assert_eq!(
                (end.code(), end.message()),
                (tonic::Code::Unavailable, "etcdserver: disk is stalled")
            );
        }
        member.stop().await;
    }
}
