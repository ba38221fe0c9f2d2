//! The reasons for which a member ends its streams. Each function completes with the status when its reason holds.
//!
//! Ending a stream is not free: many libraries never open it again, and the others may have to log in. etcd leaves a stream open in a
//! fault, so a stuck member first ends only the streams whose applications cannot notice.
//!
//! | Reason | Ends |
//! | --- | --- |
//! | [`quarantined`] | watch and keep-alive streams, at once |
//! | [`leader_lost`] | all streams whose client requires a leader, as in etcd |
//! | [`newly_stuck`] | watch streams that can move unnoticed: [`super::watch`] decides which |
//! | [`stuck`] | a new stream that still waits for the login of its token |
//! | [`stuck_for_long`] | all watch streams, and the observers of an election |
//! | [`renewal_is_overdue`] | a keep-alive stream. A stuck member that still hears its leader can renew leases, and keeps these streams |
//! | [`lease_is_at_risk`] | the keep-alive stream of a short lease, if its client opens a new one |

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use lease::LeaseId;
use stages::standing::{Cause, HOLD_MIN, STREAMS_MOVE, stream_time};
use tokio::time::{Instant, sleep};
use tokio_stream::Stream;
use tonic::Status;

use super::call::Call;
use crate::ops::leases::LeaseError;
use crate::pipeline::health::QUARANTINED;
use crate::pipeline::standing::Stuck;
use crate::state::Server;

/// Returns the status with which a stuck member ends a stream. Clients resume after `Unavailable`, unless its text is `no leader`.
pub(super) fn stuck_status() -> Status {
    Status::unavailable("etcdserver: member cannot keep up with its cluster; use another member")
}

pub(super) async fn quarantined(server: &Server) -> Status {
    server.health.quarantined.wait_for(true).await;
    Status::unavailable(QUARANTINED)
}

/// Only for a client that moves to another member by itself.
pub(super) async fn stuck(server: &Server) -> Status {
    let begun = Instant::now();
    server.health.standing.wait_stuck(|stuck| Some(served_until(stuck, begun))).await;
    stuck_status()
}

/// Like [`stuck`], but only for [`STREAMS_MOVE`].
pub(super) async fn newly_stuck(server: &Server) -> Status {
    let begun = Instant::now();
    let end = |stuck: Stuck| {
        (stuck.duration_at(Instant::now()) < STREAMS_MOVE).then(|| served_until(stuck, begun))
    };
    server.health.standing.wait_stuck(end).await;
    stuck_status()
}

/// From then on, a client is as well off as if its member had stopped.
///
/// The member's own watch for a waiting lock call `is_internal`, and ends only for a stalled disk. A member that is cut off could not take the
/// call's key out of the queue.
pub(super) async fn stuck_for_long(server: &Server, is_internal: bool) -> Status {
    let begun = Instant::now();
    let end = |stuck: Stuck| {
        if is_internal && stuck.cause != Cause::StalledDisk {
            return None;
        }
        Some(stuck.all_streams_end_at()?.max(served_until(stuck, begun)))
    };
    server.health.standing.wait_stuck(end).await;
    stuck_status()
}

/// A new stream is served for a moment, so a client that has no better member gets what this member has.
fn served_until(stuck: Stuck, begun: Instant) -> Instant {
    begun + stream_time(stuck.duration_at(begun))
}

/// For a renewal that begins now. A client that `moves_on` opens a new stream by itself, and saves its lease at another member. A member that
/// is not cut off may still get the leader's response, so it waits longer.
pub(super) async fn renewal_is_overdue(server: &Server, moves_on: bool) -> Status {
    let begun = Instant::now();
    sleep(HOLD_MIN).await;
    let end = |stuck: Stuck| {
        let limit = if stuck.cause == Cause::CutOff { HOLD_MIN } else { server.config.election };
        let earliest = if moves_on { stuck.since } else { stuck.all_streams_end_at()? };
        Some(earliest.max(begun + limit))
    };
    // Boxed, so that other renewals do not pay for the size of this future.
    Box::pin(server.health.standing.wait_stuck(end)).await;
    stuck_status()
}

/// For a renewal that begins now, and only for a client that opens a new stream by itself. Waits for a third of the lease's TTL, and at least
/// until an election would be over. Clients renew after a third of the TTL, so that leaves them the last third for another member. Never
/// completes if this member does not know the lease.
pub(super) async fn lease_is_at_risk(server: &Server, id: LeaseId) -> Status {
    let election = server.config.election * 5 / 2;
    sleep(election).await;
    let times = server.leases.lessor().time_to_live(id, server.leases.now());
    let Ok(times) = times else { return std::future::pending().await };
    sleep((Duration::from_secs(times.granted.unsigned_abs()) / 3).saturating_sub(election)).await;
    LeaseError::Timeout.into()
}

/// Only for a client that requires a leader.
pub(super) async fn leader_lost(server: &Server) {
    server.health.standing.wait_for(|standing| standing.has_lost_leader).await;
}

/// Like [`leader_lost`], but never completes unless the call requires a leader. etcd has a different status `end` for each kind of stream.
pub(super) fn required_leader_lost(
    call: &Call,
    end: Status,
) -> impl Future<Output = Status> + Send + Sync + use<> {
    let server = call.requires_leader().then(|| Arc::clone(call.server()));
    async move {
        let Some(server) = server else { return std::future::pending().await };
        leader_lost(&server).await;
        end
    }
}

/// The end of one stream.
pub(super) struct Guard(Pin<Box<dyn Future<Output = Status> + Send + Sync>>);

impl Guard {
    pub(super) fn new(end: impl Future<Output = Status> + Send + Sync + 'static) -> Self {
        Self(Box::pin(end))
    }

    /// Returns the status that ends the stream, if it must end. Do not call it again after that.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        self.0.as_mut().poll(context)
    }

    /// Wraps a stream so that it ends after its first error, and when it has no response ready and must end.
    pub(super) fn over<S>(self, responses: S) -> Guarded<S> {
        Guarded { responses: Some(Box::pin(responses)), guard: self }
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Guard")
    }
}

/// See [`Guard::over`].
pub(super) struct Guarded<S> {
    /// `None` once the stream has ended.
    responses: Option<Pin<Box<S>>>,
    guard: Guard,
}

impl<T, S: Stream<Item = Result<T, Status>>> Stream for Guarded<S> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(responses) = &mut self.responses else { return Poll::Ready(None) };
        let response = match responses.as_mut().poll_next(context) {
            Poll::Ready(response) => response,
            Poll::Pending => Some(Err(ready!(self.guard.poll(context)))),
        };
        if !matches!(response, Some(Ok(_))) {
            self.responses = None;
        }
        Poll::Ready(response)
    }
}
