//! Holds a call while the member is out of touch, and hands it back when the member is stuck. [`stages::standing`] has the rules.
//!
//! etcd's client takes turns among its endpoints. It repeats a write after `Unavailable` only if the text says that the request was never sent.
//! So a stuck member responds with that text, and the client's next attempt goes to another member.
//!
//! A write is held before its handler starts, and the hold owns the request. A write that has passed is never handed back, whatever
//! happens to it. A linearizable read is handed back while it waits for its read index, and a [`login`] at any stage.
//! A member that only lags keeps a read whose deadline allows for the lag: each new attempt of a client with one endpoint would begin the
//! wait again.
//!
//! Only clients that send `client-api-version` are known to repeat such a call. The writes of other clients wait in
//! [`RaftNode::propose`](crate::state::RaftNode::propose).

use stages::standing::{HOLD_MIN, Unsent, hold_time};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::call::Call;
use super::messages::Request;
use super::methods::Hold;
use super::status;
use crate::observe::metrics::calls::CLIENT_API_VERSION;
use crate::pipeline::reads::Patience;
use crate::pipeline::standing::Stuck;

/// The next step of a call that is held.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Waits {
    /// A member that lags serves a read late.
    ToRead,
    /// A proposal of a member that lags would time out.
    ToPropose,
}

/// Returns whether the call's client tries another member after `Unavailable`.
pub(super) fn client_moves_on(call: &Call) -> bool {
    call.is_external()
        && inbound::find_header(call.metadata().as_ref(), CLIENT_API_VERSION).is_some()
}

/// Holds a request at a member that is not in touch, until a linearizable read has shown that the member can serve it.
pub(super) async fn hold<R: Request>(call: &Call, request: R) -> Result<R, Status> {
    if !client_moves_on(call) {
        return Ok(request);
    }
    let server = call.server();
    let needs_cluster = match call.method().hold {
        Hold::Never => return Ok(request),
        Hold::Writes => call.is_write(),
        Hold::Always => !request.is_serializable(),
    };
    let ready = async {
        if needs_cluster {
            // If it fails, the handler reports its own error.
            let _ = server.raft.linearizable().await;
        }
        // A token from another member is valid only when this member has applied its login.
        server.access.identify_ahead(call.credentials()).await;
    };
    Ok(unless_handed_back(call, request, Waits::ToPropose, ready).await?.0)
}

/// Waits until the member's state is new enough for a linearizable read.
pub(super) async fn linearizable<R: Request>(call: &Call, request: R) -> Result<R, Status> {
    let waiting = call.server().raft.linearizable_with(Patience::WhileApplying);
    let (request, confirmed) = unless_handed_back(call, request, Waits::ToRead, waiting).await?;
    confirmed.map_err(|refusal| status::of(&refusal))?;
    Ok(request)
}

/// Waits for a login, and hands it back at any stage: a second login does no harm. etcd's client logs in for each new stream, and gives up its
/// watches if that times out.
pub(super) async fn login<T>(
    call: &Call,
    login: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    unless_handed_back(call, (), Waits::ToPropose, login).await?.1
}

/// Keeps the request until `waiting` completes.
async fn unless_handed_back<R, T>(
    call: &Call,
    request: R,
    waits: Waits,
    waiting: impl Future<Output = T>,
) -> Result<(R, T), Status> {
    let unsent = Unsent::new(request);
    let due = async {
        sleep(HOLD_MIN).await;
        // Boxed, so that other requests do not pay for the size of this future.
        Box::pin(until_due(call, waits)).await;
    };
    tokio::select! {
        biased;
        result = waiting => Ok((unsent.release(), result)),
        () = due => Err(status::of_handed_back(unsent.hand_back())),
    }
}

/// Returns when the call is to be handed back.
async fn until_due(call: &Call, waits: Waits) {
    if !client_moves_on(call) {
        return std::future::pending().await;
    }
    let remaining = call.deadline().map(|deadline| deadline.remaining());
    let (server, begun) = (call.server(), Instant::from_std(call.received_at()));
    let due = |stuck: Stuck| {
        if waits == Waits::ToRead
            && let Some(lag) = stuck.lag
            && remaining.is_none_or(|remaining| remaining > server.config.election * lag)
        {
            return None;
        }
        Some(begun + hold_time(stuck.duration_at(begun), remaining))
    };
    server.health.standing.wait_stuck(due).await;
}

#[cfg(test)]
mod tests;
