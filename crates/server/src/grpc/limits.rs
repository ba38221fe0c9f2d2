//! Checks before every request: whether this member may serve it now.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::HeaderName;
use rpc::errors::Error;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::Stream;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::state::Server;

/// Metadata with the client's API version.
pub(crate) const CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");
/// Metadata of a client that requires a leader.
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");

/// Election timeouts without a leader after which a stream ends, if its client requires a leader.
const LEADERLESS_TIMEOUTS: u32 = 3;

/// Refuses every request on a learner, and the requests that [`check_metadata`] refuses.
pub(crate) fn admit(server: &Server, metadata: &MetadataMap) -> Result<(), Status> {
    if server.raft.status.is_learner() {
        return Err(Error::NotSupportedForLearner.status(server.local.version.minor));
    }
    check_metadata(server, metadata)
}

/// Refuses a request whose client version is not valid text, and a request that requires a leader while there is none.
/// Requests that learners serve too are checked with this function alone.
pub(crate) fn check_metadata(server: &Server, metadata: &MetadataMap) -> Result<(), Status> {
    if server.local.version.checks_client_version()
        && let Some(version) = metadata.as_ref().get(CLIENT_API_VERSION)
        && std::str::from_utf8(version.as_bytes()).is_err()
    {
        return Err(Error::InvalidClientAPIVersion.into());
    }
    if needs_leader(metadata) && server.raft.status.leader() == raft::NodeId::NONE {
        return Err(Error::NoLeader.into());
    }
    Ok(())
}

/// Returns true if the client requires a leader.
fn needs_leader(metadata: &MetadataMap) -> bool {
    metadata.as_ref().get(HAS_LEADER).is_some_and(|value| value.as_bytes() == b"true")
}

/// Returns when there has been no leader for [`LEADERLESS_TIMEOUTS`] election timeouts.
async fn leader_lost(server: &Server) {
    let mut leadership = server.raft.status.leadership();
    loop {
        let change = leadership.changed();
        let has_leader = server.raft.status.leader() != raft::NodeId::NONE;
        let changed = if has_leader {
            change.await
        } else {
            match timeout(LEADERLESS_TIMEOUTS * server.config.election, change).await {
                Ok(changed) => changed,
                Err(_) => return,
            }
        };
        if changed.is_err() {
            // The member is stopping, and ends its streams itself.
            return std::future::pending().await;
        }
    }
}

/// Completes when there has been no leader for some time. It watches the leader in a task of its own, because a stream is not
/// polled while its client reads slowly.
#[derive(Debug)]
pub(crate) struct LeaderGuard {
    /// `None` once the task has ended.
    watching: Option<JoinHandle<()>>,
    is_lost: bool,
}

impl LeaderGuard {
    /// Starts to watch the leader, if the client requires one.
    pub(crate) fn start(server: &Arc<Server>, metadata: &MetadataMap) -> Option<Self> {
        needs_leader(metadata).then(|| {
            let server = Arc::clone(server);
            let watching = tokio::spawn(async move { leader_lost(&server).await });
            Self { watching: Some(watching), is_lost: false }
        })
    }
}

impl Future for LeaderGuard {
    type Output = ();

    /// May be polled again after it was ready; it stays ready.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if let Some(watching) = &mut self.watching
            && let Poll::Ready(end) = Pin::new(watching).poll(context)
        {
            self.watching = None;
            self.is_lost = end.is_ok();
        }
        if self.is_lost { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for LeaderGuard {
    fn drop(&mut self) {
        if let Some(watching) = &self.watching {
            watching.abort();
        }
    }
}

/// Wraps a stream so that it ends with the status `end` when there has been no leader for some time. Changes nothing for
/// clients that do not require a leader.
pub(crate) fn end_without_leader<T, S>(
    server: &Arc<Server>,
    metadata: &MetadataMap,
    answers: S,
    end: Status,
) -> impl Stream<Item = Result<T, Status>> + Send + use<T, S>
where
    S: Stream<Item = Result<T, Status>> + Send,
    T: Send,
{
    let guard = LeaderGuard::start(server, metadata);
    EndWithoutLeader { answers: Box::pin(answers), guard, end: Some(end) }
}

/// See [`end_without_leader`].
struct EndWithoutLeader<S> {
    answers: Pin<Box<S>>,
    guard: Option<LeaderGuard>,
    /// Status to send when the leader is lost; `None` once it was sent.
    end: Option<Status>,
}

impl<T, S> Stream for EndWithoutLeader<S>
where
    S: Stream<Item = Result<T, Status>>,
{
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.end.is_none() {
            return Poll::Ready(None);
        }
        if let Poll::Ready(answer) = this.answers.as_mut().poll_next(context) {
            return Poll::Ready(answer);
        }
        if let Some(guard) = &mut this.guard
            && Pin::new(guard).poll(context).is_ready()
        {
            return Poll::Ready(this.end.take().map(Err));
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests;
