//! Writes the messages of one stream to its socket.
//!
//! The HTTP server sends the head of the response and then hands the socket to [`StreamWriter::run`]. A thread that has queued messages
//! writes them itself with [`Connection::write_queued`], so a message usually wakes no task. That call makes one non-blocking write.
//! It leaves the rest to the task: a full socket, a long queue, errors and link heartbeats.
//!
//! All messages that are queued by then become a single chunk: the busier the connection, the larger the chunks. Only one chunk is
//! encoded ahead, so a slow reader can fill only the queue.

use std::future::poll_fn;
use std::io::{self, Write as _};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{BufMut as _, BytesMut};
use locks::{Mutex, MutexGuard};
use raft::Message;
use tokio::io::{AsyncRead as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::codec::{Encoder, KEPT_BYTES_MAX, StreamKind};
use super::outgoing::Outgoing;
use super::queue::Queue;
use super::status::Status;
use super::write_timeout::WriteTimeout;

/// Approximate size limit of a chunk. A larger message makes a larger chunk.
const CHUNK_BYTES: usize = 64 * 1024;
/// Room for the line before a chunk: its size in hexadecimal, and CRLF.
const SIZE_LINE_BYTES: usize = 18;
const LAST_CHUNK: &[u8] = b"0\r\n\r\n";
/// A third of the shortest read timeout. etcd takes a third of its own, which is too long for a peer with a shorter one.
const LINK_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(5_000 / 3);

/// The state of one connection that senders share with its task.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) queue: Queue,
    /// `None` unless the task runs. Messages leave the queue only under this lock, which keeps them in order. It is never held while
    /// waiting for the socket.
    output: Mutex<Option<Output>>,
    /// Wakes the task.
    wake: Notify,
}

impl Connection {
    pub(crate) fn new(queue: Queue) -> Self {
        Self { queue, output: Mutex::default(), wake: Notify::new() }
    }

    /// Writes the queued messages, or wakes the task to do so. Never waits, so any thread may call it.
    pub(crate) fn write_queued(&self) {
        let is_written = self.output.try_lock().is_some_and(|mut output| {
            output.as_mut().is_some_and(|output| output.try_write(&self.queue))
        });
        if !is_written {
            self.wake.notify_one();
        }
    }

    /// Ends the stream, and returns the messages that were still queued.
    pub(crate) fn close(&self) -> Vec<Message> {
        let unsent = self.queue.close();
        self.wake.notify_one();
        unsent
    }

    fn lock(&self) -> MutexGuard<'_, Option<Output>> {
        self.output.lock()
    }

    fn with_output<T>(&self, act: impl FnOnce(&mut Output) -> T) -> T {
        act(self.lock().as_mut().expect("only the task removes the output, when it ends"))
    }
}

/// The socket, and the chunk that is being written to it.
#[derive(Debug)]
struct Output {
    socket: WriteTimeout<tls::Stream>,
    /// False for HTTP/1.0, which some proxies use. Its body ends with the connection.
    is_chunked: bool,
    encoder: Encoder,
    status: Arc<Status>,
    /// Messages taken from the queue, about to be encoded. Empty between calls.
    batch: Vec<Message>,
    /// The chunk. Empty once it is written and flushed.
    chunk: BytesMut,
    /// Where the unwritten part of the chunk begins.
    offset: usize,
    /// The error of a sender's write, for the task.
    error: Option<io::Error>,
}

impl Output {
    /// Returns true if the socket has taken everything that was queued.
    fn try_write(&mut self, queue: &Queue) -> bool {
        if !self.chunk.is_empty() {
            return false;
        }
        let is_last = self.encode_queued(queue);
        // Without the timeout, which needs an executor. The task is not waiting for the socket, so its waker is not replaced.
        let socket = self.socket.get_mut();
        let context = &mut Context::from_waker(Waker::noop());
        match poll_write_chunk(socket, context, &mut self.chunk, &mut self.offset) {
            Poll::Ready(Ok(())) => is_last,
            Poll::Ready(Err(error)) => {
                self.error = Some(error);
                false
            }
            Poll::Pending => false,
        }
    }

    /// Completes the current chunk.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(error) = self.error.take() {
            return Poll::Ready(Err(error));
        }
        poll_write_chunk(&mut self.socket, context, &mut self.chunk, &mut self.offset)
    }

    /// Makes the next chunk from queued messages, if there are any. Returns true if none are left.
    fn encode_queued(&mut self, queue: &Queue) -> bool {
        let mut batch = std::mem::take(&mut self.batch);
        let is_last = queue.take_batch(CHUNK_BYTES, &mut batch);
        if !batch.is_empty() {
            self.encode(|encoder, chunk| {
                batch.drain(..).for_each(|message| encoder.encode(&message, chunk));
            });
        }
        self.batch = batch;
        is_last
    }

    fn encode(&mut self, encode: impl FnOnce(&mut Encoder, &mut BytesMut)) {
        self.chunk.put_bytes(0, SIZE_LINE_BYTES);
        self.offset = SIZE_LINE_BYTES;
        encode(&mut self.encoder, &mut self.chunk);
        let size = self.chunk.len() - SIZE_LINE_BYTES;
        self.status.figures().sent_bytes.add(size as u64);
        if self.is_chunked {
            let digits = size.max(1).ilog(16) as usize + 1;
            self.offset -= digits + 2;
            let written = write!(&mut self.chunk[self.offset..SIZE_LINE_BYTES], "{size:x}\r\n");
            debug_assert!(written.is_ok(), "the line has room for any size");
            self.chunk.put_slice(b"\r\n");
        }
    }

    /// Ready when the peer has closed the connection. Pending for ever once the peer sends data, which nothing reads.
    fn poll_closed(&mut self, context: &mut Context<'_>, has_data: &mut bool) -> Poll<io::Error> {
        if *has_data {
            return Poll::Pending;
        }
        let mut byte = [0];
        let mut read = ReadBuf::new(&mut byte);
        match ready!(Pin::new(&mut self.socket).poll_read(context, &mut read)) {
            Ok(()) if read.filled().is_empty() => Poll::Ready(io::ErrorKind::UnexpectedEof.into()),
            Ok(()) => {
                *has_data = true;
                Poll::Pending
            }
            Err(error) => Poll::Ready(error),
        }
    }
}

/// Writes the chunk from `offset` on, flushes it, and empties it.
fn poll_write_chunk(
    socket: &mut (impl AsyncWrite + Unpin),
    context: &mut Context<'_>,
    chunk: &mut BytesMut,
    offset: &mut usize,
) -> Poll<io::Result<()>> {
    if chunk.is_empty() {
        return Poll::Ready(Ok(()));
    }
    while *offset < chunk.len() {
        match ready!(Pin::new(&mut *socket).poll_write(context, &chunk[*offset..]))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            count => *offset += count,
        }
    }
    ready!(Pin::new(socket).poll_flush(context))?;
    if chunk.capacity() > KEPT_BYTES_MAX {
        *chunk = BytesMut::new();
    }
    chunk.clear();
    Poll::Ready(Ok(()))
}

/// The task of one connection. Dropping it reports the connection as lost.
#[derive(Debug)]
pub(crate) struct StreamWriter {
    pub(crate) outgoing: Arc<Outgoing>,
    pub(crate) connection: Arc<Connection>,
    pub(crate) kind: StreamKind,
    pub(crate) status: Arc<Status>,
}

impl StreamWriter {
    /// Writes the response body until the stream is closed or the connection fails. The head of the response must have been sent.
    pub(crate) async fn run(
        &self,
        socket: WriteTimeout<tls::Stream>,
        is_chunked: bool,
    ) -> io::Result<()> {
        let connection = &*self.connection;
        *connection.lock() = Some(Output {
            socket,
            is_chunked,
            encoder: Encoder::new(self.kind),
            status: Arc::clone(&self.status),
            batch: Vec::new(),
            chunk: BytesMut::new(),
            offset: 0,
            error: None,
        });
        let mut has_data = false;
        let closed = poll_fn(|context| {
            connection.with_output(|output| output.poll_closed(context, &mut has_data))
        });
        tokio::select! {
            written = self.write_until_closed() => written?,
            error = closed => return Err(error),
        }
        let Some(Output { mut socket, .. }) = connection.lock().take() else { return Ok(()) };
        if is_chunked {
            socket.write_all(LAST_CHUNK).await?;
        }
        socket.shutdown().await
    }

    async fn write_until_closed(&self) -> io::Result<()> {
        let connection = &*self.connection;
        let start = Instant::now() + LINK_HEARTBEAT_INTERVAL;
        let mut link_heartbeat = interval_at(start, LINK_HEARTBEAT_INTERVAL);
        link_heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_heartbeat_due = false;
        loop {
            // Read first: after the queue is closed, no sender begins another chunk.
            let is_closed = connection.queue.is_closed();
            let has_encoded = poll_fn(|context| {
                connection.with_output(|output| {
                    ready!(output.poll_write(context))?;
                    output.encode_queued(&connection.queue);
                    if std::mem::take(&mut is_heartbeat_due) && output.chunk.is_empty() {
                        output.encode(|encoder, chunk| encoder.encode_link_heartbeat(chunk));
                    }
                    let has_encoded = !output.chunk.is_empty();
                    Poll::Ready(io::Result::Ok(has_encoded))
                })
            })
            .await?;
            if has_encoded {
                poll_fn(|context| connection.with_output(|output| output.poll_write(context)))
                    .await?;
                // The other streams share this thread.
                yield_now().await;
            } else if is_closed {
                return Ok(());
            } else {
                tokio::select! {
                    () = connection.wake.notified() => {}
                    _ = link_heartbeat.tick() => is_heartbeat_due = true,
                }
            }
        }
    }
}

impl Drop for StreamWriter {
    fn drop(&mut self) {
        // Closes the socket, also if a sender still has the connection.
        drop(self.connection.lock().take());
        self.outgoing.lost(&self.connection);
    }
}
