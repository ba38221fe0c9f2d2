//! The end of a watch stream, for every reason. [`End`] waits for a reason, asks the hub for the stream's
//! [resume points](mvcc::watch::Hub::resume_points), and tells the body of the response what to send.
//!
//! | [`Reason`] | Examples | Resume points | The stream |
//! | --- | --- | --- | --- |
//! | `Final` | quarantine, no leader, permission denied | none | ends |
//! | `Resumable` | the login has ended; the member has been stuck for long | yes | ends |
//! | `Stuck` | the member has just become stuck | yes, if it ends | ends if its application cannot notice, and otherwise goes on |
//! | `Closing` | a graceful stop; a full volume | yes | ends with its connection |
//!
//! A stream that ends sends none of the events that it has not begun to send. Its resume points are before those events, so the client gets
//! them when it resumes, if it still has the permission.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use mvcc::watch::{Client, Message, ResumePoints};
use rpc::errors::Error;
use tokio::sync::{oneshot, watch};
use tonic::Status;

use crate::driver::watching::OpenStream;
use crate::grpc::call::Call;
use crate::grpc::{hand_back, stream_end};
use crate::state::Server;

/// Parts of the user agents of jetcd, of Node's etcd3 and of dotnet-etcd. These libraries resume their watches, but tell the application.
const RESUMING_AGENTS: [&str; 3] = ["grpc-java", "grpc-node", "grpc-dotnet"];

/// Why a stream ends, or may end. See the [module's documentation](self).
#[derive(Debug)]
pub(super) enum Reason {
    Final(Status),
    Resumable(Status),
    Stuck(Status),
    Closing,
}

/// The decision about a [`Reason`].
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The next messages to send.
    pub(super) resume_points: Vec<Message>,
    /// Ends the stream after them. Without it, the stream goes on.
    pub(super) status: Option<Status>,
}

/// See the [module's documentation](self).
pub(super) struct End {
    stream: Arc<OpenStream>,
    client: Client,
    reasons: BoxStream<'static, Reason>,
    /// The outcome of a reason, while it waits for the hub. The stream sends nothing meanwhile.
    deciding: Option<BoxFuture<'static, Outcome>>,
    /// The member waits with closing its connections until this is dropped. `None` for the member's own streams.
    delays_closing: Option<watch::Receiver<bool>>,
    /// Whether [`Reason::Closing`] has been decided.
    is_ready_to_close: bool,
}

impl End {
    /// `client_error` gets the status if the client's requests cannot be read.
    pub(super) fn new(
        call: &Call,
        stream: Arc<OpenStream>,
        client_error: oneshot::Receiver<Status>,
    ) -> Self {
        let moves_on = hand_back::client_moves_on(call);
        let client = Client {
            resumes: moves_on || has_resuming_agent(call),
            requires_leader: call.requires_leader(),
        };
        let delays_closing = call.is_external().then(|| call.services().watching().closing());
        let reasons = Reasons {
            server: Arc::clone(call.server()),
            is_internal: call.services().is_internal(),
            requires_leader: client.requires_leader,
            // A new stream would need a new login. That takes a quorum, and etcd's client closes its watches if it fails.
            may_move: moves_on && call.lasting_credentials().token().is_none(),
            client_error: Some(client_error),
            closing: delays_closing.clone(),
        };
        let next = |mut reasons: Reasons| async { Some((reasons.next().await, reasons)) };
        let reasons = stream::unfold(reasons, next).boxed();
        Self { stream, client, reasons, deciding: None, delays_closing, is_ready_to_close: false }
    }

    /// Returns a reason of the member or the client, if one holds. Pass it to [`End::begin`].
    pub(super) fn poll_reason(&mut self, context: &mut Context<'_>) -> Option<Reason> {
        match self.reasons.poll_next_unpin(context) {
            Poll::Ready(reason) => reason,
            Poll::Pending => None,
        }
    }

    /// Begins to decide about a reason. `taken` are the messages that the stream has taken from its queue, and not sent.
    pub(super) fn begin(&mut self, reason: Reason, taken: &VecDeque<Message>) {
        self.is_ready_to_close |= matches!(reason, Reason::Closing);
        let (stream, client) = (Arc::clone(&self.stream), self.client);
        let taken = taken.iter().cloned().collect();
        let points = async move { stream.resume_points(taken, client).await };
        self.deciding = Some(decide(reason, points).boxed());
    }

    /// Returns the outcome of the last [`End::begin`], once. The stream must neither take nor send a message while this is pending.
    pub(super) fn poll_outcome(&mut self, context: &mut Context<'_>) -> Poll<Option<Outcome>> {
        let Some(deciding) = &mut self.deciding else { return Poll::Ready(None) };
        let outcome = ready!(deciding.poll_unpin(context));
        self.deciding = None;
        Poll::Ready(Some(outcome))
    }

    /// Reports that the connection has got all the stream's output.
    pub(super) fn output_is_sent(&mut self) {
        if self.is_ready_to_close && self.deciding.is_none() {
            self.delays_closing = None;
        }
    }
}

impl fmt::Debug for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("End").field("client", &self.client).finish_non_exhaustive()
    }
}

fn has_resuming_agent(call: &Call) -> bool {
    let agent = call.metadata().get("user-agent").and_then(|agent| agent.to_str().ok());
    agent.is_some_and(|agent| RESUMING_AGENTS.iter().any(|known| agent.contains(known)))
}

/// Applies the table in the module's documentation. `points` gives `None` if the hub does not respond.
async fn decide(reason: Reason, points: impl Future<Output = Option<ResumePoints>>) -> Outcome {
    let messages = |points: Option<ResumePoints>| points.map_or(Vec::new(), |all| all.messages);
    match reason {
        Reason::Final(status) => Outcome { resume_points: Vec::new(), status: Some(status) },
        Reason::Resumable(status) => {
            Outcome { resume_points: messages(points.await), status: Some(status) }
        }
        Reason::Stuck(status) => match points.await {
            Some(ResumePoints { messages, is_noticeable: false }) => {
                Outcome { resume_points: messages, status: Some(status) }
            }
            Some(_) | None => Outcome::default(),
        },
        Reason::Closing => Outcome { resume_points: messages(points.await), status: None },
    }
}

/// The reasons that do not depend on the stream's permissions.
struct Reasons {
    server: Arc<Server>,
    is_internal: bool,
    requires_leader: bool,
    /// Whether the client can open a new stream, and resume its watches, without its application.
    may_move: bool,
    /// `None` once the client has closed its side of the stream.
    client_error: Option<oneshot::Receiver<Status>>,
    /// `None` once it has given its reason.
    closing: Option<watch::Receiver<bool>>,
}

impl Reasons {
    /// Waits for the next reason. [`Reason::Stuck`] may return a few times.
    async fn next(&mut self) -> Reason {
        let server = &*self.server;
        tokio::select! {
            biased;
            status = stream_end::quarantined(server) => Reason::Final(status),
            () = stream_end::leader_lost(server), if self.requires_leader => Reason::Final(Error::NoLeader.into()),
            Some(status) = client_error(&mut self.client_error) => Reason::Final(status),
            true = closes(&mut self.closing) => Reason::Closing,
            status = stream_end::stuck_for_long(server, self.is_internal) => Reason::Resumable(status),
            status = stream_end::newly_stuck(server), if self.may_move => Reason::Stuck(status),
        }
    }
}

/// Waits for the error, or returns `None` if there will be none.
async fn client_error(receiver: &mut Option<oneshot::Receiver<Status>>) -> Option<Status> {
    let error = receiver.as_mut()?.await.ok();
    *receiver = None;
    error
}

/// Waits until the member is about to close its connections, once. Returns false if that will not be reported.
async fn closes(receiver: &mut Option<watch::Receiver<bool>>) -> bool {
    let Some(closing) = receiver else { return false };
    let closes = closing.wait_for(|is_closing| *is_closing).await.is_ok();
    *receiver = None;
    closes
}
