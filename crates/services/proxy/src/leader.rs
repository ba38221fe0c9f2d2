//! Tracks whether the cluster has a leader, for client streams that must end without one.
//!
//! The proxy opens a watch stream that requires a leader. A member ends such a stream when it loses the leader. If
//! the stream ends because the connection broke, that says nothing about the leader, and the proxy just reopens it.
//!
//! Upstream: `server/proxy/grpcproxy/leader.go` (3.6.16). Differs: until the first response the state is unknown
//! (upstream: no leader).

use std::time::Duration;

use client::Client;
use proto::etcdserverpb::WatchCreateRequest;
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// The proxy watches this key from this revision, so that there are never any events. Same as upstream.
const KEY: &str = "__lostleader";
const REVISION: i64 = i64::MAX - 2;

/// Pause before the stream is reopened. Upstream also tries ten times a second.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);

/// Whether the cluster has a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leader {
    /// No member has answered yet.
    Unknown,
    Here,
    Lost,
}

/// Knows whether the cluster has a leader. Clones share the state.
#[derive(Debug, Clone)]
pub(crate) struct Tracker {
    state: watch::Receiver<Leader>,
}

impl Tracker {
    /// Starts the task that tracks the leader. It runs until it is aborted with the returned handle.
    pub(crate) fn start(client: &Client) -> (Self, AbortHandle) {
        let (sender, state) = watch::channel(Leader::Unknown);
        let task = tokio::spawn(follow(client.clone().require_leader(), sender));
        (Self { state }, task.abort_handle())
    }

    /// Waits until there is no leader.
    pub(crate) async fn lost(&self) {
        let mut state = self.state.clone();
        if state.wait_for(|state| *state == Leader::Lost).await.is_err() {
            // The proxy is stopping, which ends the client's stream too.
            std::future::pending::<()>().await;
        }
    }
}

async fn follow(client: Client, state: watch::Sender<Leader>) {
    loop {
        match one_stream(&client, &state).await {
            Err(error) if error.etcd() == Some(rpc::errors::Error::NoLeader) => {
                state.send_replace(Leader::Lost);
            }
            Ok(()) | Err(_) => {}
        }
        tokio::time::sleep(REOPEN_PAUSE).await;
    }
}

async fn one_stream(client: &Client, state: &watch::Sender<Leader>) -> client::Result<()> {
    let (sender, mut stream) = client.watch_stream().await?;
    let request = WatchCreateRequest {
        key: KEY.into(),
        start_revision: REVISION,
        // A stuck member sends only such a watch to another member. Otherwise the proxy would take that member's state for the cluster's.
        progress_notify: true,
        ..WatchCreateRequest::default()
    };
    sender.create(request).await?;
    // Any response will do, also the rejection of the watch when authentication is enabled.
    while stream.message().await?.is_some() {
        state.send_replace(Leader::Here);
    }
    Ok(())
}
