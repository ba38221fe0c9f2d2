//! Ends the streams of clients that require a leader when the member has had none for some time.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::Stream;
use tonic::Status;

use crate::state::Server;

/// Election timeouts without a leader after which a stream ends, if its client requires a leader.
const LEADERLESS_TIMEOUTS: u32 = 3;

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
pub(super) struct LeaderGuard {
    /// `None` once the task has ended.
    watching: Option<JoinHandle<()>>,
    is_lost: bool,
}

impl LeaderGuard {
    pub(super) fn start(server: &Arc<Server>) -> Self {
        let server = Arc::clone(server);
        let watching = tokio::spawn(async move { leader_lost(&server).await });
        Self { watching: Some(watching), is_lost: false }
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

/// Wraps a stream so that it ends with the status `end` when `guard` completes.
pub(super) fn end_without_leader<T, S>(
    guard: Option<LeaderGuard>,
    answers: S,
    end: Status,
) -> impl Stream<Item = Result<T, Status>> + Send + use<T, S>
where
    S: Stream<Item = Result<T, Status>> + Send,
    T: Send,
{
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
