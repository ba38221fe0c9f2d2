//! Sends snapshots: the message and then the database, as a single POST body.
//!
//! A blocking thread reads the database, a few blocks ahead of the socket. Its pages are checked meanwhile, because a
//! receiver that runs etcd cannot check it. After a failure, the body breaks off before its last block.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::{HeaderValue, Method, header};
use hyper::body::Frame;
use raft::{Message, NodeId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::client::{self, CallError};
use super::codec::encode_sized;
use super::log_format::Transfer;
use super::pipeline::{PostError, check};
use super::status::Status;
use super::urls::Urls;
use super::{Host, Shared, Url};

/// Limit on outgoing snapshots, as in etcd.
pub(crate) const AT_ONCE: usize = 16;
/// Size of a read from the database, and of a chunk of the body.
const BLOCK_BYTES: usize = 128 * 1024;
/// Blocks that are read before the socket needs them.
const BLOCKS_AHEAD: usize = 4;
/// If the body makes no progress for this long, or for the write timeout if that is longer, sending has failed.
const STALL_LIMIT: Duration = Duration::from_secs(30);
/// Time for the response after the last byte, if the database is small. Meanwhile raft sends nothing to that peer.
const ANSWER_LIMIT: Duration = Duration::from_secs(300);
/// Time to read the body of the response, which is short.
const ANSWER_BODY_LIMIT: Duration = Duration::from_secs(5);
/// Time before raft may try again to send a database that is damaged.
const DAMAGED_PAUSE: Duration = Duration::from_secs(5);

/// Reports the result to the host exactly once, even if the task is aborted.
#[derive(Debug)]
pub(crate) struct Report {
    host: Arc<dyn Host>,
    to: NodeId,
    is_sent: bool,
}

impl Report {
    pub(crate) fn new(host: Arc<dyn Host>, to: NodeId) -> Self {
        Self { host, to, is_sent: false }
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        if !self.is_sent {
            self.host.unreachable(self.to);
        }
        self.host.snapshot_sent(self.to, self.is_sent);
    }
}

/// State of a snapshot that is being sent.
#[derive(Debug)]
pub(crate) struct Sending {
    pub(crate) urls: Arc<Urls>,
    pub(crate) status: Arc<Status>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) report: Report,
}

impl Sending {
    /// Sends the snapshot and reports the result.
    pub(crate) async fn run(mut self, message: Message, db: backend::Snapshot) {
        let url = self.urls.pick();
        let to = message.to;
        let db_bytes = db.len_bytes();
        let size = gotext::format_bytes(db_bytes);
        let raft::Body::Snapshot(snapshot) = &message.body else { return };
        let index = snapshot.metadata.index.0;
        tracing::info!(snapshot_index = index, remote_peer_id = %to, bytes = db_bytes, size, "sending database snapshot");
        let status = Arc::clone(&self.status);
        let figures = &status.figures().snapshots_sent;
        let _under_way = figures.under_way.enter();
        let start = Instant::now();
        let db = match prepare(db).await {
            Ok(db) => db,
            Err(error) => return self.refuse(to, &error).await,
        };
        let (failure, mut failed) = oneshot::channel();
        let blocks = read_ahead(db, Arc::clone(&self.shared.host), failure);
        let posted = self.post(&url, &message, blocks, db_bytes).await;
        if let Ok(error) = failed.try_recv() {
            // The peer is not to blame.
            return self.refuse(to, &error).await;
        }
        match posted {
            Ok(()) => {
                self.status.contact();
                figures.succeeded.count();
                figures.took.observe(start.elapsed());
                status.figures().sent_bytes.add(db_bytes);
                self.report.is_sent = true;
                tracing::info!(snapshot_index = index, remote_peer_id = %to, bytes = db_bytes, size, "sent database snapshot");
            }
            Err(error) => {
                figures.failed.count();
                self.urls.failed(&url);
                self.status.failed("snapshot", "post", &error);
                tracing::warn!(
                    snapshot_index = index,
                    remote_peer_id = %to,
                    bytes = db_bytes,
                    size,
                    error = %error,
                    "failed to send database snapshot"
                );
            }
        }
    }

    async fn refuse(&self, to: NodeId, error: &str) {
        self.status.figures().snapshots_sent.failed.count();
        tracing::error!(remote_peer_id = %to, error, "refused to send database snapshot");
        tokio::time::sleep(DAMAGED_PAUSE).await;
    }

    async fn post(
        &self,
        url: &Url,
        message: &Message,
        blocks: BlockReceiver,
        db_bytes: u64,
    ) -> Result<(), PostError> {
        let mut headers = self.shared.headers_for(message.to);
        let octets = HeaderValue::from_static("application/octet-stream");
        headers.insert(header::CONTENT_TYPE, octets);
        let mut head = BytesMut::new();
        encode_sized(message, &mut head);
        let (progress, progressed) =
            watch::channel(Progress { at: Instant::now(), is_read: false });
        let answer_limit = ANSWER_LIMIT + super::time_to_read(db_bytes);
        let body = Blocks { head: head.freeze(), blocks, progress };
        let request =
            client::request(Method::POST, url, "/raft/snapshot", headers, Body::new(body))
                .map_err(CallError::from)?;
        let client = &self.shared.client;
        let stall_limit = STALL_LIMIT.max(self.shared.options.dialler.timeouts.write);
        let (response, connection) = tokio::select! {
            sent = client.send(url, request) => sent?,
            limit = stalled(progressed, stall_limit, answer_limit) => return Err(CallError::TimedOut(limit).into()),
        };
        let read = timeout(ANSWER_BODY_LIMIT, client.read(url, response, connection)).await;
        check(&self.shared.identity, &read.map_err(|_| CallError::TimedOut(ANSWER_BODY_LIMIT))??)
    }
}

async fn prepare(mut db: backend::Snapshot) -> Result<backend::Snapshot, String> {
    let preparing = tokio::task::spawn_blocking(move || db.prepare().map(|()| db));
    preparing.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// Progress of the body.
#[derive(Debug, Clone, Copy)]
struct Progress {
    at: Instant,
    /// The connection has taken the whole body.
    is_read: bool,
}

/// Returns when there was no progress for too long; the result is the limit that was exceeded.
async fn stalled(
    mut progressed: watch::Receiver<Progress>,
    stall_limit: Duration,
    answer_limit: Duration,
) -> Duration {
    loop {
        let Progress { at, is_read } = *progressed.borrow_and_update();
        let limit = if is_read { answer_limit } else { stall_limit };
        tokio::select! {
            () = sleep_until(at + limit) => return limit,
            changed = progressed.changed() => if changed.is_err() {
                // The body was dropped, whether it was sent completely or not. Only the response can still arrive.
                sleep_until(at + answer_limit).await;
                return answer_limit;
            },
        }
    }
}

/// The blocks of a database. An error is the last one.
type BlockReceiver = mpsc::Receiver<io::Result<Bytes>>;

/// Reads the database on another thread, at the pace of the host. If that fails, `failure` gets the reason before the blocks end.
fn read_ahead(
    mut db: backend::Snapshot,
    host: Arc<dyn Host>,
    failure: oneshot::Sender<String>,
) -> BlockReceiver {
    let (sender, blocks) = mpsc::channel(BLOCKS_AHEAD);
    let transfer = Transfer::begin(db.len_bytes());
    tokio::task::spawn_blocking(move || {
        let _under_way = transfer;
        let error = loop {
            let mut block = vec![0; BLOCK_BYTES];
            let (read, took) = vfs::Times::of(|| db.read(&mut block));
            match read {
                Ok(0) => return,
                Ok(count) => block.truncate(count),
                Err(error) => break error,
            }
            let next_step = Instant::now() + host.pause_after(took);
            // The receiver is gone if the connection broke.
            if sender.blocking_send(Ok(Bytes::from(block))).is_err() {
                return;
            }
            std::thread::sleep(next_step - Instant::now());
        };
        let _ = failure.send(error.to_string());
        let _ = sender.blocking_send(Err(io::Error::other(error.to_string())));
    });
    blocks
}

/// The request body: the message, then the blocks of the database. A failed read breaks the connection, so that the peer does
/// not mistake a partial database for a complete one.
#[derive(Debug)]
struct Blocks {
    /// The rest of the message. It may contain a large v2 store, so it goes in blocks too: each block counts as progress.
    head: Bytes,
    blocks: BlockReceiver,
    progress: watch::Sender<Progress>,
}

impl hyper::body::Body for Blocks {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let next = match self.head.len() {
            0 => self.blocks.poll_recv(context),
            1..=BLOCK_BYTES => Poll::Ready(Some(Ok(std::mem::take(&mut self.head)))),
            _ => Poll::Ready(Some(Ok(self.head.split_to(BLOCK_BYTES)))),
        };
        next.map(|block| {
            self.progress.send_replace(Progress { at: Instant::now(), is_read: block.is_none() });
            block.map(|block| block.map(Frame::data))
        })
    }
}
