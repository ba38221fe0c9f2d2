//! The responses of a watch that its consumer has not read, and the limits on their memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use prost::Message as _;
use proto::etcdserverpb::WatchResponse;
use tokio::sync::mpsc;

use crate::Error;

/// Size at which a queue is full.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// While all queues of a multiplexer together have this size, each is full at [`QUEUE_BYTES_MIN`].
const TOTAL_BYTES_MAX: usize = 64 << 20;
const QUEUE_BYTES_MIN: usize = 8 << 10;

/// A number of queued bytes. It guards no other data, so its ordering is relaxed.
pub(super) type Usage = Arc<AtomicUsize>;

/// The contents are boxed, because even an empty channel has room for 32 items.
#[derive(Debug)]
pub(super) enum Item {
    Response(Box<WatchResponse>, Reservation),
    /// The watch is canceled on the server until the consumer gets here.
    Paused,
    End(Box<Error>),
}

/// Counts a response for its queue and its multiplexer, until it is read or dropped.
#[derive(Debug)]
pub(super) struct Reservation(usize, [Usage; 2]);

impl Drop for Reservation {
    fn drop(&mut self) {
        for usage in &self.1 {
            usage.fetch_sub(self.0, Ordering::Relaxed);
        }
    }
}

/// The multiplexer's end of a queue.
#[derive(Debug)]
pub(super) struct Queue {
    items: mpsc::UnboundedSender<Item>,
    usage: Usage,
    is_confirmed: bool,
    reports_resumptions: bool,
}

impl Queue {
    pub(super) fn new(reports_resumptions: bool) -> (Self, mpsc::UnboundedReceiver<Item>) {
        let (items, receiver) = mpsc::unbounded_channel();
        (
            Self { items, usage: Usage::default(), is_confirmed: false, reports_resumptions },
            receiver,
        )
    }

    /// Adds a response, unless it only confirms a resumption. Returns false if the watch has to pause.
    pub(super) fn push(&mut self, response: WatchResponse, total: &Usage) -> bool {
        let was_confirmed = std::mem::replace(&mut self.is_confirmed, true);
        if response.created && !response.canceled && was_confirmed && !self.reports_resumptions {
            return true;
        }
        let bytes =
            size_of::<WatchResponse>() + size_of_val(&response.events[..]) + response.encoded_len();
        let usages = [&self.usage, total];
        // The sizes before this response count, so that one large response does not pause a consumer that keeps up.
        let [own, all] = usages.map(|usage| usage.fetch_add(bytes, Ordering::Relaxed));
        self.send(Item::Response(response.into(), Reservation(bytes, usages.map(Arc::clone))));
        own < if all < TOTAL_BYTES_MAX { QUEUE_BYTES_MAX } else { QUEUE_BYTES_MIN }
    }

    pub(super) fn send(&self, item: Item) {
        // If the watch was dropped, its cancellation follows.
        let _ = self.items.send(item);
    }
}
