//! The channels to another member, and the tasks that serve them.

use std::sync::Arc;
use std::time::Instant;

use locks::Mutex;
use raft::{Body, Message, NodeId};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::codec::StreamKind;
use super::incoming::Incoming;
use super::outgoing::{Outgoing, Pushed};
use super::pipeline::{self, Sender};
#[cfg(test)]
use super::prober::Health;
use super::prober::Prober;
use super::queue::Queue;
use super::status::Status;
use super::stream_writer::{Connection, StreamWriter};
use super::urls::Urls;
use super::{Shared, report_unsent};

/// Whether this member counts the other one as a member of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberKind {
    /// A member of the cluster: has streams in both directions.
    Peer,
    /// A member known only from its own requests. It gets messages by POST until the membership lists it as a peer.
    Remote,
}

/// All channels to another member. Dropping this ends them.
#[derive(Debug)]
pub(crate) struct Channels {
    id: NodeId,
    pub(crate) urls: Arc<Urls>,
    pub(crate) status: Arc<Status>,
    shared: Arc<Shared>,
    appends: Arc<Outgoing>,
    messages: Arc<Outgoing>,
    posts: Arc<Queue>,
    prober: Arc<Prober>,
    runtime: Handle,
    /// Stream readers, senders, the prober and snapshots being sent. Locked to add a task or to end all.
    tasks: Mutex<JoinSet<()>>,
}

impl Channels {
    /// Creates channels that do nothing before [`Self::start`].
    pub(crate) fn new(id: u64, urls: Arc<Urls>, shared: Arc<Shared>, runtime: Handle) -> Self {
        let id = NodeId(id);
        let silence_max = shared.options.dialler.timeouts.read;
        let status = Arc::new(Status::new(id.0, silence_max, shared.options.metrics.of(id.0)));
        let queue_bytes = shared.sizes.queue_bytes;
        let outgoing = |kind| {
            let (host, status) = (Arc::clone(&shared.host), Arc::clone(&status));
            Arc::new(Outgoing::new(kind, id, host, status, queue_bytes))
        };
        Self {
            id,
            prober: Arc::new(Prober::new(
                id.0,
                Arc::clone(&urls),
                Arc::clone(&status),
                Arc::clone(&shared),
            )),
            urls,
            appends: outgoing(StreamKind::Append),
            messages: outgoing(StreamKind::Message),
            status,
            shared,
            posts: Arc::new(Queue::new(pipeline::QUEUE_MESSAGES, queue_bytes)),
            runtime,
            tasks: Mutex::default(),
        }
    }

    /// Starts the tasks that post messages and, for a peer, those that dial it.
    pub(crate) fn start(&self, member_kind: MemberKind) {
        for _ in 0..pipeline::SENDERS {
            let sender = Sender {
                queue: Arc::clone(&self.posts),
                urls: Arc::clone(&self.urls),
                status: Arc::clone(&self.status),
                shared: Arc::clone(&self.shared),
            };
            self.spawn(sender.run());
        }
        if member_kind == MemberKind::Peer {
            for kind in StreamKind::ALL {
                let incoming = Incoming {
                    kind,
                    peer: self.id,
                    urls: Arc::clone(&self.urls),
                    status: Arc::clone(&self.status),
                    shared: Arc::clone(&self.shared),
                };
                let streams = self.shared.options.streams.clone();
                self.spawn_on(incoming.run(), &streams);
            }
            self.spawn(Arc::clone(&self.prober).run());
            tracing::info!(remote_peer_id = %self.id, "started remote peer");
        }
    }

    /// Queues a message for the best available channel. If that is a stream, returns its connection, and the caller must call
    /// [`Connection::write_queued`]. If the channel is full, the message is dropped and reported as lost.
    pub(crate) fn queue(&self, message: Message) -> Option<Arc<Connection>> {
        let kind = message.body.kind();
        let channel = match self.push(message) {
            Ok(connection) => return connection,
            Err(channel) => channel,
        };
        self.shared.host.unreachable(self.id);
        self.status.figures().send_failures.count();
        if let Some(count) = self.shared.dropped.is_due() {
            tracing::warn!(
                message_type = %kind,
                remote_peer_id = %self.id,
                channel,
                count,
                "dropped internal Raft message since sending buffer is full"
            );
        }
        None
    }

    /// Queues a message. Returns the name of the channel if that is full.
    fn push(&self, message: Message) -> Result<Option<Arc<Connection>>, &'static str> {
        let mut unsent = message;
        let is_append = matches!(unsent.body, Body::Append { .. });
        for stream in
            [is_append.then_some(&self.appends), Some(&self.messages)].into_iter().flatten()
        {
            unsent = match stream.push(unsent) {
                Ok(Pushed::Queued(connection)) => return Ok(Some(connection)),
                Ok(Pushed::Refused(unsent)) => {
                    report_unsent(&*self.shared.host, [unsent]);
                    return Err("stream");
                }
                Err(unsent) => unsent,
            };
        }
        let Err(unsent) = self.posts.push(unsent) else { return Ok(None) };
        report_unsent(&*self.shared.host, [unsent]);
        Err("pipeline")
    }

    /// Opens a stream that the member requested and returns its writer; `None` if these channels are stopped.
    pub(crate) fn attach(&self, kind: StreamKind) -> Option<StreamWriter> {
        match kind {
            StreamKind::Append => self.appends.attach(),
            StreamKind::Message => self.messages.attach(),
        }
    }

    /// Returns true if the member reads both streams.
    pub(crate) fn is_read(&self) -> bool {
        self.appends.is_connected() && self.messages.is_connected()
    }

    pub(crate) fn active_since(&self) -> Option<Instant> {
        self.status.active_since()
    }

    pub(crate) fn losses(&self) -> [Option<Instant>; 2] {
        self.status.losses()
    }

    pub(crate) fn round_trip(&self) -> std::time::Duration {
        self.prober.round_trip()
    }

    /// Returns the prober's measurements.
    #[cfg(test)]
    pub(crate) fn health(&self) -> Health {
        self.prober.health()
    }

    /// Runs a task that is aborted when these channels stop.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(task, &self.runtime);
    }

    fn spawn_on(&self, task: impl Future<Output = ()> + Send + 'static, runtime: &Handle) {
        let mut tasks = self.tasks.lock();
        // Finished tasks stay in the set until they are joined.
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(task, runtime);
    }

    /// Closes all channels and aborts their tasks.
    pub(crate) fn stop(&self) {
        self.appends.stop();
        self.messages.stop();
        self.posts.close();
        self.tasks.lock().abort_all();
        tracing::info!(remote_peer_id = %self.id, "stopped remote peer");
    }

    /// Stops all channels and waits until their tasks have ended.
    pub(crate) async fn stopped(&self) {
        self.stop();
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        while tasks.join_next().await.is_some() {}
    }
}

impl Drop for Channels {
    fn drop(&mut self) {
        self.appends.stop();
        self.messages.stop();
        self.posts.close();
    }
}
