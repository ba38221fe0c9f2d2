//! The end of a member: the reasons for it, and the two ways to stop.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Member, auto_join};
use crate::driver::Failure;
use crate::observe::{log_format, traces};
use crate::pipeline::Work;

/// Time that a removed member keeps running, so that the entry that removes it reaches the other members. One second, as in etcd.
const REMOVAL_GRACE: Duration = Duration::from_secs(1);

/// Longest wait for calls in progress and unsent responses at a stop. With a leadership transfer and the last commit, a stop still fits
/// into the ten seconds after which Docker kills a container.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// Stops the listeners, in two steps.
#[derive(Debug, Default)]
pub(super) struct Stopping {
    /// Set first. Each connection drops its receiver when it is drained.
    pub(super) clients: watch::Sender<bool>,
    /// Listeners for peers and metrics, which the calls in progress still need.
    pub(super) others: watch::Sender<bool>,
}

impl Stopping {
    /// Returns a receiver for the second step, after which the stages end.
    pub(super) fn subscribe(&self) -> watch::Receiver<bool> {
        self.others.subscribe()
    }
}

impl Member {
    /// Waits until the member has to stop. Returns `Ok` if it was removed from its cluster; call [`Member::shutdown`] then.
    ///
    /// # Errors
    /// A stage failed, or a stage or a task panicked. The member can no longer be trusted: call [`Member::abort`], or end the process.
    pub async fn stopped(&mut self) -> Result<(), Failure> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let mut removal = self.server.peers.removal();
        tokio::select! {
            biased;
            Some(failure) = self.failures.recv() => Err(failure),
            Some(failure) = first_panic("background task", &mut self.tasks) => Err(failure),
            Some(failure) = first_panic("listener", &mut self.listeners) => Err(failure),
            _ = removal.wait_for(|removed| *removed) => Ok(()),
        }
    }

    /// Stops gracefully: completes the calls in progress, transfers leadership, and ends the stages in the order of the data flow.
    ///
    /// # Errors
    /// A stage failed meanwhile, for example during the last commit. Everything else has ended nevertheless.
    pub async fn shutdown(mut self) -> Result<(), Failure> {
        self.server.health.stopping.set(true);
        if *self.server.peers.removal().borrow() {
            auto_join::record_removal(&self.server.config, self.record_lock.clone()).await;
            // If this member leads, it must still tell the others about the removal.
            tokio::time::sleep(REMOVAL_GRACE).await;
            tracing::error!(
                local_member_id = %self.server.local.member_id,
                advice = "If it is meant to be a member, stop its service, run `etcdutl reset`, and start it",
                "this member was removed from the cluster: it stops, and its data directory cannot be used again"
            );
        }
        self.log_close("closing");
        // Waiting lock calls now leave their queues. Without a quorum, their keys stay until their leases end.
        let _ = tokio::time::timeout(self.server.config.election, self.server.lock_calls.closed())
            .await;
        // Before the drain, which waits until clients have read what was written.
        self.watching.prepare_closing().await;
        // Drain first: a leader drops proposals while it transfers leadership.
        self.drain().await;
        self.yield_leadership().await;
        let result = self.close(Work::Node(::stages::node::Input::Stop)).await;
        self.log_close("closed");
        result
    }

    fn log_close(&self, state: &str) {
        let config = &self.server.config;
        tracing::info!(
            name = config.name,
            data_dir = %config.data_dir.display(),
            advertise_peer_urls = ?log_format::urls(&config.initial_advertise_peer_urls),
            advertise_client_urls = ?log_format::urls(&config.advertise_client_urls),
            "{state} etcd server"
        );
    }

    /// Stops at once, and waits until the stages have ended. Calls in progress fail, and the next start replays the WAL.
    pub async fn abort(mut self) {
        self.stopping.clients.send_replace(true);
        if let Err(error) = self.close(Work::Abort).await {
            tracing::warn!(%error, "a stage failed while the member was stopping");
        }
    }

    /// Transfers leadership to another member, so that the cluster does not have to wait for an election timeout.
    async fn yield_leadership(&self) {
        let known = self.server.cluster.get();
        let voters = known.membership.members().filter(|member| !member.is_learner).count();
        if !self.server.raft.status.is_leader() || voters < 2 {
            if voters == 1 {
                tracing::info!(
                    local_member_id = %self.server.local.member_id,
                    current_leader_member_id = %self.server.raft.status.leader(),
                    "skipped leadership transfer for single voting member cluster"
                );
            }
            return;
        }
        let mut leadership = self.server.raft.status.leadership();
        let handed_over = async {
            let status = &self.server.raft.status;
            while status.is_leader() || status.leader() == raft::NodeId::NONE {
                // Repeated, because raft knows no active follower between a quorum check and the next heartbeat responses.
                self.server.pipeline.node.send_all([raft_driver::Input::YieldLeadership.into()]);
                tokio::select! {
                    _ = leadership.changed() => {}
                    () = tokio::time::sleep(self.server.config.heartbeat) => {}
                }
            }
        };
        match tokio::time::timeout(self.server.config.election, handed_over).await {
            Ok(()) => {
                tracing::info!("leadership transfer finished");
                // Proposals that followers have sent to this member meanwhile are still to be passed on to the new leader.
                tokio::time::sleep(self.server.config.heartbeat).await;
            }
            Err(_) => tracing::warn!("failed to transfer leadership in an election timeout"),
        }
    }

    /// Accepts no more calls, and waits until clients have the responses to those in progress. Watches and keep-alive streams
    /// go on until the stages end.
    async fn drain(&self) {
        self.stopping.clients.send_replace(true);
        if tokio::time::timeout(DRAIN_LIMIT, self.stopping.clients.closed()).await.is_err() {
            tracing::warn!(timeout = ?DRAIN_LIMIT, "stopping with client requests in progress");
        }
    }

    /// Ends everything that runs, the stages with the given order. Returns the first failure that is not reported yet.
    async fn close(&mut self, order: Work) -> Result<(), Failure> {
        let is_graceful = !matches!(order, Work::Abort);
        self.stopping.others.send_replace(true);
        self.tasks.abort_all();
        if let Some(transport) = self.server.peers.transport() {
            transport.stop().await;
        }
        self.server.pipeline.node.send_all([order]);
        // This also waits for the log writer and the apply stage, which a node loop that fails does not join.
        while let Some(failure) = self.failures.recv().await {
            self.failure.get_or_insert(failure);
        }
        // The threads have only their exit left, and have reported their results.
        self.stages.drain(..).for_each(|stage| drop(stage.join()));
        self.server.pipeline.waiters.clear();
        self.listeners.shutdown().await;
        if let Some(backups) = self.backups.take() {
            backups.stop(is_graceful && self.failure.is_none()).await;
        }
        if let Some(exporter) = self.exporter.take() {
            exporter.shutdown(traces::SHUTDOWN_LIMIT).await;
        }
        // These tasks keep the database open.
        self.server.client_tasks.shutdown().await;
        self.tasks.shutdown().await;
        self.server.audit.flush().await;
        self.failure.take().map_or(Ok(()), Err)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // After `shutdown` or `abort`, this has no receiver.
        self.server.pipeline.node.send_all([Work::Abort]);
    }
}

/// Waits until one of these tasks panics. Returns `None` when all have ended without a panic.
async fn first_panic(name: &'static str, tasks: &mut JoinSet<()>) -> Option<Failure> {
    loop {
        if let Err(error) = tasks.join_next().await?
            && let Ok(panic) = error.try_into_panic()
        {
            return Some(Failure::from_panic(name, &*panic));
        }
    }
}
