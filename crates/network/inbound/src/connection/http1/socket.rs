//! The socket of an HTTP/1.1 connection. hyper reads and writes it, and later perhaps a WebSocket. The connection's task reads ahead.
//!
//! A write fails when the client has taken nothing for [`STALL_LIMIT`] while memory is short. A read fails when the head of a request
//! has begun and is not complete within [`HEAD_LIMIT`].

use std::future::Future as _;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use locks::{Mutex, MutexGuard};
use memory::{Budget, Reservation};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::HEAD_LIMIT;
use super::target::Escaper;
use crate::connection::{CHECK_INTERVAL, STALL_LIMIT, warn_stalled};

/// Most bytes that are read ahead. A client that has sent more than that is noticed only when a write fails.
const AHEAD_MAX: usize = 16 * 1024;
/// Size of one such read.
const AHEAD_READ_BYTES: usize = 512;
/// Size of hyper's write buffer, which is full while a large response waits for the client.
const WRITE_BUFFER_BYTES: usize = 408 * 1024;

/// The side for hyper.
pub(super) struct Socket<S> {
    shared: Reader<S>,
    budget: Budget,
    remote: Option<SocketAddr>,
    /// While a write waits: the next check for a stall, and the reservation for the unwritten bytes.
    blocked: Option<(Pin<Box<Sleep>>, Reservation)>,
}

/// The side for the connection's task. Both sides are used by one task at a time, so the lock is never contended.
pub(super) struct Reader<S>(Arc<Mutex<Shared<S>>>);

struct Shared<S> {
    socket: S,
    /// Bytes that were read from the socket, and not yet by hyper.
    ahead: BytesMut,
    escaper: Escaper,
    /// Starts when a read first waits for the rest of a head.
    head_timer: Option<Pin<Box<Sleep>>>,
    /// Whether reading ahead has found the end of the input.
    has_ended: bool,
    /// The last read or write; `None` while a write waits.
    last_active: Option<Instant>,
}

/// The result of reading ahead.
pub(super) enum Ahead {
    /// There is news for hyper: bytes, or the end of the input.
    Read,
    /// The input has ended, and nothing was read or written since this time.
    Silent(Instant),
}

impl<S> Reader<S> {
    /// Reports that hyper has parsed a head. `length` is that of the body, or `None` if it is chunked.
    pub(super) fn begin_body(&self, length: Option<u64>) {
        let mut shared = self.lock();
        shared.escaper.begin_body(length);
        shared.head_timer = None;
    }

    /// Reports that the further input is not HTTP.
    pub(super) fn switch_protocol(&self) {
        self.lock().escaper.turn_off();
    }

    fn lock(&self) -> MutexGuard<'_, Shared<S>> {
        self.0.lock()
    }
}

impl<S: AsyncRead + Unpin> Reader<S> {
    /// Reads ahead. Call it after each poll of hyper, which wakes the task in the cases where this function does not.
    pub(super) fn poll_ahead(&self, context: &mut Context<'_>) -> Poll<io::Result<Ahead>> {
        let mut shared = self.lock();
        if shared.has_ended {
            return shared
                .last_active
                .map_or(Poll::Pending, |at| Poll::Ready(Ok(Ahead::Silent(at))));
        }
        if shared.ahead.len() >= AHEAD_MAX {
            return Poll::Pending;
        }
        let mut bytes = [0; AHEAD_READ_BYTES];
        let mut buffer = ReadBuf::new(&mut bytes);
        match ready!(Pin::new(&mut shared.socket).poll_read(context, &mut buffer)) {
            // Many clients end TLS without a notification.
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                return Poll::Ready(Err(error));
            }
            Ok(()) | Err(_) => {}
        }
        shared.has_ended = buffer.filled().is_empty();
        shared.ahead.extend_from_slice(buffer.filled());
        Poll::Ready(Ok(Ahead::Read))
    }

    /// Returns whether the input has ended. After a complete request it reads ahead first, because a member that was paused finds the
    /// request and the end together.
    pub(super) fn has_ended(&self, context: &mut Context<'_>) -> io::Result<bool> {
        while self.lock().escaper.is_between_requests() {
            match self.poll_ahead(context)? {
                // hyper may have to look at the news.
                Poll::Ready(Ahead::Read) => context.waker().wake_by_ref(),
                Poll::Ready(Ahead::Silent(_)) | Poll::Pending => break,
            }
        }
        Ok(self.lock().has_ended)
    }
}

impl<S: Unpin> Socket<S> {
    /// `begin` has the bytes that were read already.
    pub(super) fn new(
        socket: S,
        begin: BytesMut,
        budget: &Budget,
        remote: Option<SocketAddr>,
    ) -> (Self, Reader<S>) {
        let last_active = Some(Instant::now());
        let escaper = Escaper::default();
        let shared = Shared {
            socket,
            ahead: begin,
            escaper,
            head_timer: None,
            has_ended: false,
            last_active,
        };
        let shared = Arc::new(Mutex::new(shared));
        let reader = Reader(Arc::clone(&shared));
        (Self { shared: Reader(shared), budget: budget.clone(), remote, blocked: None }, reader)
    }

    /// Polls a write or a flush, and checks for a stall while it waits. hyper also flushes when it has written nothing, so only
    /// `is_write` counts as activity.
    fn poll_output<T>(
        &mut self,
        context: &mut Context<'_>,
        is_write: bool,
        poll: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut shared = self.shared.lock();
        if let Poll::Ready(result) = poll(Pin::new(&mut shared.socket), context) {
            if self.blocked.take().is_some() || is_write {
                shared.last_active = Some(Instant::now());
            }
            return Poll::Ready(result);
        }
        shared.last_active = None;
        let (check, _) = self.blocked.get_or_insert_with(|| {
            (Box::pin(sleep(STALL_LIMIT)), self.budget.responses.force(WRITE_BUFFER_BYTES))
        });
        loop {
            ready!(check.as_mut().poll(context));
            if self.budget.is_exhausted() {
                warn_stalled(self.remote, "closed its connection");
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Socket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut shared = self.shared.lock();
        let Shared { socket, ahead, escaper, head_timer, has_ended, last_active, .. } =
            &mut *shared;
        let start = buffer.filled().len();
        if ahead.is_empty() && !escaper.has_output() {
            if *has_ended {
                return Poll::Ready(Ok(()));
            }
            let read = Pin::new(socket).poll_read(context, buffer);
            if read.is_pending() && escaper.is_in_head() {
                let timer = head_timer.get_or_insert_with(|| Box::pin(sleep(HEAD_LIMIT)));
                return timer.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()));
            }
            ready!(read)?;
            let end = start + escaper.pass(&buffer.filled()[start..]);
            ahead.extend_from_slice(&buffer.filled()[end..]);
            buffer.set_filled(end);
        }
        if buffer.filled().len() == start {
            escaper.copy(ahead, buffer);
            if ahead.is_empty() {
                // The buffer may have held the beginning of a large body.
                *ahead = BytesMut::new();
            }
        }
        *last_active = last_active.map(|_| Instant::now());
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_output(context, true, |socket, context| socket.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_output(context, true, |socket, context| {
            socket.poll_write_vectored(context, parts)
        })
    }

    fn is_write_vectored(&self) -> bool {
        self.shared.lock().socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(context, false, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(context, false, AsyncWrite::poll_shutdown)
    }
}
