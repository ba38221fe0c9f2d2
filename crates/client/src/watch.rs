//! Watches: several share a gRPC stream, and all resume after a lost connection.
//!
//! A task owns the gRPC stream, and knows the next revision of each watch. When the stream breaks, the task opens
//! another one and creates every watch again from that revision. So a consumer sees each event once and in order.
//!
//! The queue of a watch is bounded. A consumer that stops reading blocks the other watches of its [`Watcher`] and,
//! through flow control, the server's stream. So independent consumers should have watchers of their own.
//!
//! Upstream: client/v3/watch.go (3.5). Differs: starting a watch does not wait for its creation, and a slow consumer
//! blocks the other watches of its watcher.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use rpc::etcdserverpb::watch_client::WatchClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::client::{Client, Streaming};
use crate::error::{Error, Result};

/// Capacity of the response queue of a watch. A full queue blocks the stream.
const QUEUE_RESPONSES_MAX: usize = 256;

/// Capacity of the request queue of a stream.
const STREAM_REQUESTS_MAX: usize = 1024;

/// Pause before a broken stream is reopened.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);

/// Watch id of a response that is meant for all watches of the stream.
const BROADCAST: i64 = -1;

impl Client {
    /// Creates a watcher. Its stream is opened with the first watch.
    pub fn watcher(&self) -> Watcher {
        self.start_watcher(false)
    }

    fn start_watcher(&self, reports_resumptions: bool) -> Watcher {
        let (commands, receiver) = mpsc::channel(STREAM_REQUESTS_MAX);
        let task = WatcherTask { reports_resumptions, ..WatcherTask::new(self.clone(), receiver) };
        tokio::spawn(task.run());
        Watcher { commands }
    }

    /// Starts a watch with a stream of its own.
    pub async fn watch(&self, request: WatchCreateRequest) -> Result<Watch> {
        self.watcher().watch(request).await
    }

    /// Like [`Client::watch`], but the consumer gets another response with `created` each time the watch is resumed.
    pub async fn watch_with_resumptions(&self, request: WatchCreateRequest) -> Result<Watch> {
        self.start_watcher(true).watch(request).await
    }

    /// Opens a watch stream without the logic of [`Watcher`]: requests and responses are passed on unchanged, and
    /// nothing is resumed.
    pub async fn watch_stream(&self) -> Result<(WatchSender, Streaming<WatchResponse>)> {
        let (sender, receiver) = mpsc::channel(STREAM_REQUESTS_MAX);
        let request = self.request(ReceiverStream::new(receiver));
        let mut stub = WatchClient::new(self.transport()).max_decoding_message_size(usize::MAX);
        let stream = Streaming::new(self, async move { stub.watch(request).await });
        Ok((WatchSender { sender }, stream))
    }
}

/// Sends requests on a watch stream.
#[derive(Clone, Debug)]
pub struct WatchSender {
    sender: mpsc::Sender<WatchRequest>,
}

impl WatchSender {
    /// Requests a watch. The response contains its id.
    pub async fn create(&self, request: WatchCreateRequest) -> Result<()> {
        self.send(RequestUnion::CreateRequest(request)).await
    }

    /// Cancels a watch.
    pub async fn cancel(&self, watch_id: i64) -> Result<()> {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })).await
    }

    /// Requests a progress notification: the revision up to which all watches of the stream have been served.
    pub async fn progress(&self) -> Result<()> {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await
    }

    async fn send(&self, union: RequestUnion) -> Result<()> {
        let request = WatchRequest { request_union: Some(union) };
        self.sender.send(request).await.map_err(|_| closed())
    }
}

/// Starts watches that share a stream. The stream ends when the watcher and all its watches are dropped.
#[derive(Clone, Debug)]
pub struct Watcher {
    commands: mpsc::Sender<Command>,
}

impl Watcher {
    /// Starts a watch. `watch_id` in the request is ignored: the server chooses the id.
    pub async fn watch(&self, request: WatchCreateRequest) -> Result<Watch> {
        let (sender, responses) = mpsc::channel(QUEUE_RESPONSES_MAX);
        let request = WatchCreateRequest { watch_id: 0, ..request };
        self.send(Command::Create { request, sender }).await?;
        Ok(Watch { confirmation: None, responses, _watcher: self.clone() })
    }

    /// Requests a progress notification. All watches of the stream get it, or none if one of them is still catching up.
    pub async fn request_progress(&self) -> Result<()> {
        self.send(Command::Progress).await
    }

    async fn send(&self, command: Command) -> Result<()> {
        self.commands.send(command).await.map_err(|_| closed())
    }
}

/// A watch, which is a `Stream` and resumes after a lost connection. If it is dropped, it is canceled on the server when its next response arrives.
#[derive(Debug)]
pub struct Watch {
    /// The first response, if it has left the queue but the consumer has not got it.
    confirmation: Option<WatchResponse>,
    responses: mpsc::Receiver<Result<WatchResponse>>,
    /// Keeps the stream open.
    _watcher: Watcher,
}

impl Watch {
    /// Returns the next response: the confirmation, events (with fragments joined), a progress notification, or a
    /// final response with `canceled`. Returns `None` after the end.
    pub async fn next(&mut self) -> Option<Result<WatchResponse>> {
        tokio_stream::StreamExt::next(self).await
    }

    /// Waits until the server has created or refused the watch. The consumer still gets that response.
    pub(crate) async fn confirmed(mut self) -> Result<Self> {
        self.confirmation = Some(self.next().await.ok_or_else(closed)??);
        Ok(self)
    }
}

impl tokio_stream::Stream for Watch {
    type Item = Result<WatchResponse>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.confirmation.take() {
            Some(confirmation) => Poll::Ready(Some(Ok(confirmation))),
            None => self.responses.poll_recv(context),
        }
    }
}

#[derive(Debug)]
enum Command {
    Create { request: WatchCreateRequest, sender: mpsc::Sender<Result<WatchResponse>> },
    Progress,
}

/// The state of a watch.
struct WatchState {
    request: WatchCreateRequest,
    sender: mpsc::Sender<Result<WatchResponse>>,
    /// Next revision that the consumer has to see. Without a start revision it is 0 until the server has confirmed the watch.
    next_revision: i64,
    /// Whether the consumer has got the confirmation.
    confirmed: bool,
    /// Fragments of a response that is not complete yet.
    partial: Option<WatchResponse>,
}

/// The task behind a [`Watcher`].
struct WatcherTask {
    client: Client,
    commands: mpsc::Receiver<Command>,
    /// Watches that are requested on the current stream, but not confirmed. The server confirms them in order.
    pending: VecDeque<WatchState>,
    /// Watches that are confirmed on the current stream, by the server's watch id.
    active: BTreeMap<i64, WatchState>,
    /// Whether the current stream has a new token, since the server refused the one of the last stream.
    has_new_token: bool,
    /// Whether confirmations after a resumption are passed on too.
    reports_resumptions: bool,
}

/// Outcome of an iteration of the task's loop.
enum Turn {
    Continue,
    /// The watcher and all its watches are dropped.
    Finished,
    Broken(Error),
}

impl WatcherTask {
    fn new(client: Client, commands: mpsc::Receiver<Command>) -> Self {
        let (pending, active) = (VecDeque::new(), BTreeMap::new());
        Self { client, commands, pending, active, has_new_token: false, reports_resumptions: false }
    }

    async fn run(mut self) {
        // Open the stream with the first watch. Until then there is no watch that could get a progress notification.
        while self.pending.is_empty() {
            match self.commands.recv().await {
                Some(Command::Create { request, sender }) => {
                    self.pending.push_back(WatchState::new(request, sender))
                }
                Some(Command::Progress) => {}
                None => return,
            }
        }
        loop {
            let error = match self.serve_one_stream().await {
                Ok(()) => return,
                Err(error) => error,
            };
            let lost_leader = error.etcd() == Some(rpc::errors::Error::NoLeader);
            if lost_leader || !self.client.can_reopen_after(&error).await {
                return self.fail_all(&error).await;
            }
            self.prepare_resumption();
            tokio::time::sleep(REOPEN_PAUSE).await;
        }
    }

    /// Serves all watches on one stream. Returns `Ok` when the watcher and its watches are dropped, or the error
    /// that broke the stream.
    async fn serve_one_stream(&mut self) -> Result<()> {
        let (sender, mut stream) = self.client.watch_stream().await?;
        for state in &self.pending {
            sender.create(state.resuming_request()).await?;
        }
        loop {
            let turn = tokio::select! {
                command = self.commands.recv() => self.command(command, &sender).await,
                response = stream.message() => match response {
                    Ok(Some(response)) => self.response(response, &sender).await,
                    Ok(None) => Turn::Broken(closed()),
                    Err(error) => Turn::Broken(error),
                },
            };
            match turn {
                Turn::Continue => {}
                Turn::Finished => return Ok(()),
                Turn::Broken(error) => return Err(error),
            }
        }
    }

    async fn command(&mut self, command: Option<Command>, sender: &WatchSender) -> Turn {
        let sent = match command {
            Some(Command::Create { request, sender: responses }) => {
                let state = WatchState::new(request, responses);
                let sent = sender.create(state.resuming_request()).await;
                self.pending.push_back(state);
                sent
            }
            Some(Command::Progress) => sender.progress().await,
            None => return Turn::Finished,
        };
        sent.map_or_else(Turn::Broken, |()| Turn::Continue)
    }

    async fn response(&mut self, response: WatchResponse, sender: &WatchSender) -> Turn {
        if response.created {
            if let Some(refusal) = self.refused_token(&response) {
                return Turn::Broken(refusal);
            }
            self.created(response).await;
            return Turn::Continue;
        }
        if response.watch_id == BROADCAST {
            for state in self.active.values_mut() {
                state.deliver(response.clone()).await;
            }
            return Turn::Continue;
        }
        let id = response.watch_id;
        let canceled = response.canceled;
        let Some(state) = self.active.get_mut(&id) else { return Turn::Continue };
        let alive = state.deliver(response).await;
        if canceled || !alive {
            self.active.remove(&id);
        }
        // The consumer has dropped the watch, so cancel it on the server.
        if !alive && !canceled {
            return sender.cancel(id).await.map_or_else(Turn::Broken, |()| Turn::Continue);
        }
        Turn::Continue
    }

    /// Returns an error if the server refused a watch because of the token, and a new token may help. The watch stays
    /// pending, so the next stream creates it again.
    fn refused_token(&mut self, response: &WatchResponse) -> Option<Error> {
        // The reason is a gRPC status as text.
        let reason = response.cancel_reason.rsplit("desc = ").next().unwrap_or_default();
        let refusal = Error::rpc(Code::Unauthenticated, reason);
        let is_refused = response.canceled && self.client.token_is_refused(&refusal);
        let may_help = is_refused && !self.has_new_token;
        self.has_new_token = is_refused;
        may_help.then_some(refusal)
    }

    async fn created(&mut self, response: WatchResponse) {
        let Some(mut state) = self.pending.pop_front() else { return };
        if state.next_revision == 0 {
            state.next_revision = revision(&response).saturating_add(1);
        }
        let id = response.watch_id;
        let refused = response.canceled;
        if !state.confirmed || refused || self.reports_resumptions {
            state.confirmed = true;
            let _ = state.sender.send(Ok(response)).await;
        }
        if !refused {
            self.active.insert(id, state);
        }
    }

    /// Moves all watches to `pending`, so that the next stream creates them again, in the order of their ids.
    fn prepare_resumption(&mut self) {
        let confirmed = std::mem::take(&mut self.active).into_values();
        let unconfirmed = std::mem::take(&mut self.pending);
        self.pending =
            confirmed.chain(unconfirmed).filter(|state| !state.sender.is_closed()).collect();
        for state in &mut self.pending {
            state.partial = None;
        }
    }

    async fn fail_all(&mut self, error: &Error) {
        for state in self.active.values().chain(&self.pending) {
            let _ = state.sender.send(Err(error.clone())).await;
        }
    }
}

impl WatchState {
    fn new(request: WatchCreateRequest, sender: mpsc::Sender<Result<WatchResponse>>) -> Self {
        let next_revision = request.start_revision;
        Self { request, sender, next_revision, confirmed: false, partial: None }
    }

    fn resuming_request(&self) -> WatchCreateRequest {
        WatchCreateRequest { start_revision: self.next_revision, ..self.request.clone() }
    }

    /// Passes a response on. Returns false if the consumer has dropped the watch.
    async fn deliver(&mut self, mut response: WatchResponse) -> bool {
        if let Some(mut partial) = self.partial.take() {
            partial.events.append(&mut response.events);
            partial.fragment = response.fragment;
            response = partial;
        }
        if response.fragment {
            self.partial = Some(response);
            return !self.sender.is_closed();
        }
        let last =
            response.events.last().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision);
        // A response without events is a progress notification: all events up to its revision have been delivered.
        let seen = last.unwrap_or_else(|| if response.canceled { 0 } else { revision(&response) });
        self.next_revision = self.next_revision.max(seen.saturating_add(1));
        self.sender.send(Ok(response)).await.is_ok()
    }
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

fn closed() -> Error {
    Error::rpc(Code::Unavailable, "the watch stream is closed")
}
