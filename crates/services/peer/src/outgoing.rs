//! Streams that this member writes, as responses to the peer's requests.
//!
//! Such a response's body never ends. [`Outgoing`] keeps track of the current connection, and [`super::stream_writer`] writes to it.

use std::sync::Arc;

use locks::Mutex;
use raft::{Message, NodeId};

use super::codec::StreamKind;
use super::queue::Queue;
use super::status::Status;
use super::stream_writer::{Connection, StreamWriter};
use super::{Host, report_unsent};

/// Messages that wait for a stream, as in etcd.
const QUEUE_MESSAGES: usize = 4096;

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
    connection: Option<Arc<Connection>>,
    /// The peer was removed, or this member is stopping.
    is_stopped: bool,
}

/// Result of [`Outgoing::push`].
#[derive(Debug)]
pub(crate) enum Pushed {
    /// The message was queued. It waits for [`Connection::write_queued`].
    Queued(Arc<Connection>),
    /// The message found the queue full, or the connection has closed in the meantime.
    Refused(Message),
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
        let Some(connection) = self.link.lock().connection.clone() else { return Err(message) };
        Ok(match connection.queue.push(message) {
            Ok(()) => Pushed::Queued(connection),
            Err(message) => Pushed::Refused(message),
        })
    }

    /// Returns true if the peer reads this stream.
    pub(crate) fn is_connected(&self) -> bool {
        self.link.lock().connection.is_some()
    }

    /// Opens the stream for a new connection, closes the older one, and returns the writer. `None` if the stream is stopped.
    pub(crate) fn attach(self: &Arc<Self>) -> Option<StreamWriter> {
        let connection = Arc::new(Connection::new(Queue::new(QUEUE_MESSAGES, self.queue_bytes)));
        let mut link = self.link.lock();
        if link.is_stopped {
            return None;
        }
        let replaced = link.connection.replace(Arc::clone(&connection));
        drop(link);
        if let Some(replaced) = replaced {
            let unsent = replaced.close();
            if !unsent.is_empty() {
                report_unsent(&*self.host, unsent);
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
        self.status.contact();
        let status = Arc::clone(&self.status);
        Some(StreamWriter { outgoing: Arc::clone(self), connection, kind: self.kind, status })
    }

    /// Closes the connection and refuses new ones.
    pub(crate) fn stop(&self) {
        let mut link = self.link.lock();
        link.is_stopped = true;
        let connection = link.connection.take();
        drop(link);
        if let Some(connection) = connection {
            connection.close();
            tracing::info!(
                stream_writer_type = %self.kind,
                remote_peer_id = %self.peer,
                "stopped TCP streaming connection with remote peer"
            );
        }
    }

    /// Called when a connection has closed. If it was the current one, messages may be lost.
    pub(crate) fn lost(&self, connection: &Arc<Connection>) {
        let mut link = self.link.lock();
        if !link.connection.as_ref().is_some_and(|current| Arc::ptr_eq(current, connection)) {
            return;
        }
        link.connection = None;
        drop(link);
        report_unsent(&*self.host, connection.close());
        self.status.figures().send_failures.count();
        self.status.failed(&self.kind.to_string(), "write", &"the connection was closed");
        // Messages already written to the socket may be lost too, so report this even if the queue is empty.
        self.host.unreachable(self.peer);
        tracing::warn!(stream_writer_type = %self.kind, remote_peer_id = %self.peer, "lost TCP streaming connection with remote peer");
    }
}
