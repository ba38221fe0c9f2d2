//! A gRPC stream of the multiplexer, and the watches on it.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::task::{Context, Poll};

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::{WatchId, closed};
use crate::{Client, Result, Streaming, Transport};

/// Most unconfirmed watches.
const PENDING_MAX: usize = 256;

/// The server chooses the first id. The others are far above any that it would choose.
const CHOSEN_ID_MIN: i64 = 1 << 32;

pub(super) struct WatchStream {
    /// The multiplexer limits the pending creations, and there is at most one cancellation for each watch.
    requests: mpsc::UnboundedSender<Box<WatchRequest>>,
    responses: Streaming<WatchResponse>,
    pub(super) token_generation: u64,
    /// The unconfirmed requests: the id that each has asked for, and its watch unless that has moved on.
    pending: VecDeque<(i64, Option<WatchId>)>,
    next_watch_id: i64,
    /// Whether the server takes the client's ids. etcd's proxy does not, and confirms in any order, so it gets one request at a time.
    takes_ids: bool,
    /// The confirmed watches, by the server's id.
    pub(super) active: BTreeMap<i64, WatchId>,
    /// The last response, or the request of the first pending watch if that is later.
    pub(super) silent_since: Instant,
}

impl WatchStream {
    pub(super) fn open(client: &Client, transport: Transport) -> Self {
        let ((requests, receiver), token_generation) =
            (mpsc::unbounded_channel(), client.token_generation());
        let unboxed = UnboundedReceiverStream::new(receiver).map(|request: Box<_>| *request);
        let responses = client.open_watch_stream(transport, unboxed);
        Self {
            requests,
            responses,
            token_generation,
            pending: VecDeque::new(),
            next_watch_id: 0,
            takes_ids: false,
            active: BTreeMap::new(),
            silent_since: Instant::now(),
        }
    }

    pub(super) fn create(&mut self, id: WatchId, request: WatchCreateRequest) {
        if self.pending.is_empty() {
            self.silent_since = Instant::now();
        }
        let watch_id = self.next_watch_id;
        self.next_watch_id = CHOSEN_ID_MIN.max(watch_id + 1);
        self.pending.push_back((watch_id, Some(id)));
        self.send(RequestUnion::CreateRequest(WatchCreateRequest { watch_id, ..request }));
    }

    pub(super) fn has_room(&self) -> bool {
        self.pending.len() < if self.takes_ids { PENDING_MAX } else { 1 }
    }

    /// Returns the watch that a response with `created` is about. A refusal has no id, and comes in order.
    pub(super) fn confirm(&mut self, watch_id: i64) -> Option<WatchId> {
        let position = self
            .pending
            .iter()
            .position(|(asked, _)| *asked == watch_id && watch_id >= CHOSEN_ID_MIN);
        self.takes_ids |= position.is_some();
        self.pending.remove(position.unwrap_or(0))?.1
    }

    pub(super) fn pending(&self) -> impl Iterator<Item = WatchId> {
        self.pending.iter().filter_map(|(_, id)| *id)
    }

    pub(super) fn take_pending(&mut self) -> Vec<WatchId> {
        self.pending.iter_mut().filter_map(|(_, id)| id.take()).collect()
    }

    pub(super) fn cancel(&mut self, watch_id: i64) {
        self.active.remove(&watch_id);
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    pub(super) fn send(&self, request: RequestUnion) {
        // If the stream is broken, its responses end with the reason.
        let _ = self.requests.send(Box::new(WatchRequest { request_union: Some(request) }));
    }

    pub(super) fn watches(&self) -> impl Iterator<Item = WatchId> {
        self.active.values().copied().chain(self.pending())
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
