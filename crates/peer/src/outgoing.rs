//! Streams that this member writes, as responses to the peer's requests.
//!
//! Such a response's body never ends. The HTTP server polls it whenever the socket has room, and gets all messages queued by
//! then as a single chunk: the busier the connection, the larger the chunks. So no data is copied between tasks, and a slow
//! reader can fill only the queue.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hyper::body::{Body, Frame};
use raft::{Message, NodeId};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::Host;
use super::codec::{Encoder, StreamKind, take_filled};
use super::queue::{Queue, Refused};
use super::status::Status;

/// Messages that wait for a stream, as in etcd.
const QUEUE_MESSAGES: usize = 4096;
/// Approximate size limit of a chunk. A larger message makes a larger chunk.
const CHUNK_BYTES: usize = 64 * 1024;
/// A third of the shortest read timeout. etcd takes a third of its own, which is too long for a peer with a shorter one.
const LINK_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(5_000 / 3);

/// A stream to a peer, whether the peer has connected or not.
#[derive(Debug)]
pub(crate) struct Outgoing {
    kind: StreamKind,
    peer: NodeId,
    host: Arc<dyn Host>,
    status: Arc<Status>,
    /// Limit on the entries in the queue of a connection.
    queue_bytes: usize,
    /// Locked to read or change the link. The queue's own lock is taken after this one, or without it.
    link: Mutex<Link>,
}

#[derive(Debug, Default)]
struct Link {
    /// Messages for the current connection; `None` without a connection.
    queue: Option<Arc<Queue>>,
    /// The peer was removed, or this member is stopping.
    is_stopped: bool,
}

/// Result of [`Outgoing::push`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pushed {
    /// The message was queued.
    Queued,
    /// The message was dropped.
    Full,
}

impl Outgoing {
    pub(crate) fn new(
        kind: StreamKind,
        peer: NodeId,
        host: Arc<dyn Host>,
        status: Arc<Status>,
        queue_bytes: usize,
    ) -> Self {
        Self { kind, peer, host, status, queue_bytes, link: Mutex::default() }
    }

    /// Queues a message. Returns it as an error if there is no connection.
    pub(crate) fn push(&self, message: Message) -> Result<Pushed, Message> {
        let queue = match &self.lock().queue {
            Some(queue) => Arc::clone(queue),
            None => return Err(message),
        };
        Ok(match queue.push(message) {
            Ok(()) => Pushed::Queued,
            // The connection closed in the meantime, so the message is lost like all others in its queue.
            Err(Refused::Full | Refused::Closed) => Pushed::Full,
        })
    }

    /// Returns true if the peer reads this stream.
    pub(crate) fn is_connected(&self) -> bool {
        self.lock().queue.is_some()
    }

    /// Opens the stream for a new connection, closes the older one, and returns the response body. `None` if the stream is
    /// stopped.
    pub(crate) fn attach(self: &Arc<Self>) -> Option<StreamBody> {
        let queue = Arc::new(Queue::new(QUEUE_MESSAGES, self.queue_bytes));
        let mut link = self.lock();
        if link.is_stopped {
            return None;
        }
        let replaced = link.queue.replace(Arc::clone(&queue));
        drop(link);
        if let Some(replaced) = replaced {
            if replaced.close() > 0 {
                self.host.unreachable(self.peer);
            }
            tracing::warn!(
                stream_writer_type = %self.kind,
                remote_peer_id = %self.peer,
                "closed TCP streaming connection with remote peer"
            );
        }
        tracing::info!(
            stream_writer_type = %self.kind,
            remote_peer_id = %self.peer,
            "established TCP streaming connection with remote peer"
        );
        self.status.activate();
        Some(StreamBody::new(Arc::clone(self), queue))
    }

    /// Closes the connection and refuses new ones.
    pub(crate) fn stop(&self) {
        let mut link = self.lock();
        link.is_stopped = true;
        let queue = link.queue.take();
        drop(link);
        if let Some(queue) = queue {
            queue.close();
            tracing::info!(
                stream_writer_type = %self.kind,
                remote_peer_id = %self.peer,
                "stopped TCP streaming connection with remote peer"
            );
        }
    }

    /// Called when a connection has closed. If it was the current one, messages may be lost.
    fn lost(&self, queue: &Arc<Queue>) {
        let mut link = self.lock();
        if !link.queue.as_ref().is_some_and(|current| Arc::ptr_eq(current, queue)) {
            return;
        }
        link.queue = None;
        drop(link);
        queue.close();
        self.status.figures().send_failures.count();
        self.status.deactivate(&self.kind.to_string(), "write", &"the connection was closed");
        // Messages already written to the socket may be lost too, so report this even if the queue is empty.
        self.host.unreachable(self.peer);
        tracing::warn!(
            stream_writer_type = %self.kind,
            remote_peer_id = %self.peer,
            "lost TCP streaming connection with remote peer"
        );
    }

    fn lock(&self) -> MutexGuard<'_, Link> {
        self.link.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The response body of a single connection.
#[derive(Debug)]
pub(crate) struct StreamBody {
    outgoing: Arc<Outgoing>,
    queue: Arc<Queue>,
    encoder: Encoder,
    /// Messages taken from the queue, about to be encoded. Empty between calls.
    batch: Vec<Message>,
    /// Buffer that chunks are split from. Its memory is reused once they are sent.
    buffer: BytesMut,
    link_heartbeat: Interval,
}

impl StreamBody {
    fn new(outgoing: Arc<Outgoing>, queue: Arc<Queue>) -> Self {
        let encoder = Encoder::new(outgoing.kind);
        let start = Instant::now() + LINK_HEARTBEAT_INTERVAL;
        let mut link_heartbeat = interval_at(start, LINK_HEARTBEAT_INTERVAL);
        link_heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            outgoing,
            queue,
            encoder,
            batch: Vec::new(),
            buffer: BytesMut::new(),
            link_heartbeat,
        }
    }
}

impl Body for StreamBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = &mut *self;
        match this.queue.poll_batch(context, CHUNK_BYTES, &mut this.batch) {
            Poll::Ready(()) if this.batch.is_empty() => return Poll::Ready(None),
            Poll::Ready(()) => {
                for message in this.batch.drain(..) {
                    this.encoder.encode(&message, &mut this.buffer);
                }
            }
            Poll::Pending if this.link_heartbeat.poll_tick(context).is_ready() => {
                this.encoder.encode_link_heartbeat(&mut this.buffer);
            }
            Poll::Pending => return Poll::Pending,
        }
        let chunk = take_filled(&mut this.buffer);
        this.outgoing.status.figures().sent_bytes.add(chunk.len() as u64);
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }
}

impl Drop for StreamBody {
    fn drop(&mut self) {
        self.outgoing.lost(&self.queue);
    }
}
