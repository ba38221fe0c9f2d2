//! Watches. Each delivers every event once and in order, or ends with an error.
//!
//! ```text
//!  Watcher, Watch ── commands ──► multiplexer task ◄──► gRPC stream
//!           Watch ◄── its own queue ──┘
//! ```
//!
//! The task never waits for a consumer or for the stream, so no watch delays another. It ends with the last handle.
//!
//! Upstream: client/v3/watch.go (3.5). Differs: the queues are bounded. A watch whose queue is full is canceled on the server, and
//! created again when its consumer has caught up.

mod codec;
mod multiplexer;
mod queue;
mod stream;

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use http::uri::PathAndQuery;
use locks::Mutex;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::client::StreamMetadata;
use crate::{Client, Error, EtcdError, Result, Streaming, Transport};
use codec::WatchCodec;
use multiplexer::{Command, Multiplexer};
use queue::{Item, Queue};

/// Capacity of the request queue of a [`WatchSender`].
const STREAM_REQUESTS_MAX: usize = 1024;

/// Identifies a watch in this process. The server's id changes with each resumption.
type WatchId = u64;

static NEXT_ID: AtomicU64 = AtomicU64::new(0);

impl Client {
    /// Creates a watcher with a stream of its own, which is opened with the first watch.
    pub fn watcher(&self) -> Watcher {
        let (commands, receiver) = mpsc::unbounded_channel();
        self.runtime().spawn(Multiplexer::new(self.clone()).run(receiver));
        Watcher { commands }
    }

    /// Starts a watch, without waiting for its creation. The watches of a client and its clones share a stream.
    pub async fn watch(&self, request: WatchCreateRequest) -> Result<Watch> {
        self.shared_watcher().start(request, false).await
    }

    /// Like [`Client::watch`], but the consumer gets another response with `created` each time the watch is resumed.
    pub async fn watch_with_resumptions(&self, request: WatchCreateRequest) -> Result<Watch> {
        self.shared_watcher().start(request, true).await
    }

    /// Opens a watch stream without the logic of [`Watcher`]: requests and responses are passed on unchanged, and
    /// nothing is resumed.
    pub async fn watch_stream(&self) -> Result<(WatchSender, Streaming<WatchResponse>)> {
        let (sender, receiver) = mpsc::channel(STREAM_REQUESTS_MAX);
        Ok((
            WatchSender { sender },
            self.open_watch_stream(self.transport(), ReceiverStream::new(receiver)),
        ))
    }

    fn open_watch_stream(
        &self,
        transport: Transport,
        requests: impl tokio_stream::Stream<Item = WatchRequest> + Send + 'static,
    ) -> Streaming<WatchResponse> {
        let request = self.request(requests);
        let mut grpc = tonic::client::Grpc::new(transport).max_decoding_message_size(usize::MAX);
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        Streaming::new(self, async move { grpc.streaming(request, path, WatchCodec).await })
    }
}

/// The watchers that a client's clones share. Only their watches keep them alive.
#[derive(Default)]
pub(crate) struct SharedWatchers(
    Mutex<HashMap<StreamMetadata, mpsc::WeakUnboundedSender<Command>>>,
);

impl SharedWatchers {
    pub(crate) fn get_or_start(
        &self,
        metadata: StreamMetadata,
        start: impl FnOnce() -> Watcher,
    ) -> Watcher {
        let mut watchers = self.0.lock();
        if let Some(commands) = watchers.get(&metadata).and_then(|weak| weak.upgrade())
            && !commands.is_closed()
        {
            return Watcher { commands };
        }
        watchers.retain(|_, weak| weak.strong_count() > 0);
        let watcher = start();
        watchers.insert(metadata, watcher.commands.downgrade());
        watcher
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

/// Starts watches that share a stream, and requests their progress. It stays usable after its watches have failed.
#[derive(Clone, Debug)]
pub struct Watcher {
    commands: mpsc::UnboundedSender<Command>,
}

impl Watcher {
    /// Starts a watch. `watch_id` in the request is ignored.
    pub async fn watch(&self, request: WatchCreateRequest) -> Result<Watch> {
        self.start(request, false).await
    }

    /// Requests a progress notification. All watches of the stream get it, or none if one of them is still catching up.
    pub async fn request_progress(&self) -> Result<()> {
        self.send(Command::Progress).await
    }

    async fn start(&self, request: WatchCreateRequest, reports_resumptions: bool) -> Result<Watch> {
        let (id, (queue, items)) =
            (NEXT_ID.fetch_add(1, Ordering::Relaxed), Queue::new(reports_resumptions));
        self.send(Command::Create(id, Box::new((request, queue)))).await?;
        Ok(Watch { id, confirmation: None, items, has_ended: false, watcher: self.clone() })
    }

    async fn send(&self, command: Command) -> Result<()> {
        // A loop of calls has to let the task run.
        tokio::task::coop::consume_budget().await;
        self.commands.send(command).map_err(|_| closed())
    }
}

/// A watch, which is a `Stream` and resumes after a lost connection. Dropping it cancels it on the server.
#[derive(Debug)]
pub struct Watch {
    id: WatchId,
    /// The first response, if it has left the queue but the consumer has not got it.
    confirmation: Option<WatchResponse>,
    items: mpsc::UnboundedReceiver<Item>,
    has_ended: bool,
    watcher: Watcher,
}

impl Watch {
    /// Returns the next response: the confirmation, events (with fragments joined), a progress notification, or the server's last
    /// response, which has `canceled`. The last item is always an error, and `None` follows it. Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<WatchResponse>> {
        tokio_stream::StreamExt::next(self).await
    }

    /// Waits until the server has created the watch. The consumer still gets that response.
    pub(crate) async fn confirmed(mut self) -> Result<Self> {
        let response = self.next().await.ok_or_else(closed)??;
        if response.canceled && response.compact_revision == 0 {
            return Err(cancellation(&response));
        }
        self.confirmation = Some(response);
        Ok(self)
    }
}

impl tokio_stream::Stream for Watch {
    type Item = Result<WatchResponse>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_ended || self.confirmation.is_some() {
            return Poll::Ready(self.confirmation.take().map(Ok));
        }
        let error = loop {
            match ready!(self.items.poll_recv(context)) {
                Some(Item::Response(response, _memory)) => return Poll::Ready(Some(Ok(*response))),
                Some(Item::Paused)
                    if self.watcher.commands.send(Command::Resume(self.id)).is_ok() => {}
                Some(Item::End(error)) => break *error,
                // The task's runtime has shut down.
                Some(Item::Paused) | None => break closed(),
            }
        };
        self.has_ended = true;
        Poll::Ready(Some(Err(error)))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // Without the task, the stream is closed already.
        let _ = self.watcher.commands.send(Command::Cancel(self.id));
    }
}

/// Returns the reason of a response with `canceled`.
fn cancellation(response: &WatchResponse) -> Error {
    // The reason can be a gRPC status as text.
    let reason = response.cancel_reason.rsplit("desc = ").next().unwrap_or_default();
    match EtcdError::from_message(reason) {
        _ if response.compact_revision != 0 => Error::of_etcd(EtcdError::Compacted),
        Some(known) => Error::of_etcd(known),
        None if reason.is_empty() => {
            Error::rpc(Code::Cancelled, "the server has canceled the watch")
        }
        None => Error::rpc(Code::FailedPrecondition, reason),
    }
}

fn closed() -> Error {
    Error::rpc(Code::Unavailable, "the watch stream is closed")
}
