//! A gRPC stream of the multiplexer, and the watches on it.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::task::{Context, Poll};

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::{WatchId, closed};
use crate::{Client, Result, Streaming, Transport};

pub(super) struct WatchStream {
    /// The multiplexer limits the pending creations, and there is at most one cancellation for each watch.
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    pub(super) token_generation: u64,
    /// The watches that are requested, but not confirmed. The server confirms them in order.
    pub(super) pending: VecDeque<WatchId>,
    /// The confirmed watches, by the server's id.
    pub(super) active: BTreeMap<i64, WatchId>,
    /// The last response, or the request of the first pending watch if that is later.
    pub(super) silent_since: Instant,
}

impl WatchStream {
    pub(super) fn open(client: &Client, transport: Transport) -> Self {
        let ((requests, receiver), token_generation) =
            (mpsc::unbounded_channel(), client.token_generation());
        let responses = client.open_watch_stream(transport, UnboundedReceiverStream::new(receiver));
        Self {
            requests,
            responses,
            token_generation,
            pending: VecDeque::new(),
            active: BTreeMap::new(),
            silent_since: Instant::now(),
        }
    }

    pub(super) fn create(&mut self, id: WatchId, request: WatchCreateRequest) {
        if self.pending.is_empty() {
            self.silent_since = Instant::now();
        }
        self.pending.push_back(id);
        self.send(RequestUnion::CreateRequest(request));
    }

    pub(super) fn cancel(&mut self, watch_id: i64) {
        self.active.remove(&watch_id);
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    pub(super) fn send(&self, request: RequestUnion) {
        // If the stream is broken, its responses end with the reason.
        let _ = self.requests.send(WatchRequest { request_union: Some(request) });
    }

    pub(super) fn watches(&self) -> impl Iterator<Item = WatchId> {
        self.active.values().chain(&self.pending).copied()
    }

    pub(super) fn poll_response(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<WatchResponse>> {
        pin!(self.responses.message_of_any_size()).poll(context).map(|message| {
            self.silent_since = Instant::now();
            message?.ok_or_else(closed)
        })
    }
}
