//! The bodies of requests.
//!
//! Nearly every request is complete when its call starts: its body is then a single value. A longer one passes through an
//! [`Inbox`], whose lock is held to add or take bytes. The client may send on while the call has few bytes left to read.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};
use locks::Mutex;

use super::calls::Wakeups;
use super::http1::Http1Body;

/// Unread bytes of a body from which on the client has to wait, when it has used up its window.
const UNREAD_MAX: usize = 64 * 1024;

/// The body of a request.
#[derive(Debug)]
pub enum RequestBody {
    /// Over HTTP/1.1.
    Http1(Box<Http1Body>),
    /// Over HTTP/2, complete. Empty once it was taken.
    Whole(Bytes),
    /// Over HTTP/2, while it arrives.
    Parts(RequestParts),
}

/// The body of a request that is not complete.
#[derive(Debug)]
pub struct RequestParts {
    stream: u32,
    inbox: Arc<Mutex<Inbox>>,
    wakeups: Arc<Wakeups>,
}

#[derive(Debug, Default)]
struct Inbox {
    unread: BytesMut,
    /// Bytes that the client may send again only when fewer are unread.
    held: u32,
    /// Whether no more bytes follow.
    is_complete: bool,
    /// Whether the stream ended before the body did.
    is_reset: bool,
    reader: Option<Waker>,
}

/// The connection's side of [`RequestParts`]. Dropping it before the end of the body tells the call that the client is gone.
#[derive(Debug)]
pub(super) struct BodyWriter(Arc<Mutex<Inbox>>);

impl BodyWriter {
    /// Creates a body that begins with these bytes.
    pub(super) fn new(stream: u32, begin: Bytes, wakeups: &Arc<Wakeups>) -> (Self, RequestParts) {
        let inbox = Inbox { unread: begin.into(), ..Inbox::default() };
        let inbox = Arc::new(Mutex::new(inbox));
        let reader =
            RequestParts { stream, inbox: Arc::clone(&inbox), wakeups: Arc::clone(wakeups) };
        (Self(inbox), reader)
    }

    /// Adds bytes. Returns false if the client may not send as many again yet: the call reads slowly.
    pub(super) fn push(&self, part: &[u8], is_complete: bool) -> bool {
        let is_read = Arc::strong_count(&self.0) > 1;
        let mut inbox = self.0.lock();
        if is_read {
            inbox.unread.extend_from_slice(part);
        } else {
            inbox.unread = BytesMut::new();
        }
        inbox.is_complete = is_complete;
        let may_send = inbox.unread.len() <= UNREAD_MAX;
        if !may_send {
            inbox.held += u32::try_from(part.len()).unwrap_or(u32::MAX);
        }
        let reader = inbox.reader.take();
        drop(inbox);
        if let Some(reader) = reader {
            reader.wake();
        }
        may_send
    }
}

impl Drop for BodyWriter {
    fn drop(&mut self) {
        let mut inbox = self.0.lock();
        inbox.is_reset = !inbox.is_complete;
        let reader = inbox.reader.take();
        drop(inbox);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

impl RequestParts {
    fn poll_bytes(&mut self, context: &Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let mut inbox = self.inbox.lock();
        if !inbox.unread.is_empty() {
            let bytes = inbox.unread.split().freeze();
            let held = std::mem::take(&mut inbox.held);
            drop(inbox);
            if held > 0 {
                self.wakeups.release(self.stream, held);
            }
            return Poll::Ready(Some(Ok(bytes)));
        }
        if inbox.is_complete {
            return Poll::Ready(None);
        }
        if inbox.is_reset {
            let error = io::Error::new(io::ErrorKind::ConnectionReset, "the client is gone");
            return Poll::Ready(Some(Err(error)));
        }
        inbox.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match &mut *self {
            Self::Http1(body) => Pin::new(body).poll_frame(context),
            Self::Whole(body) if body.is_empty() => Poll::Ready(None),
            Self::Whole(body) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(body))))),
            Self::Parts(body) => {
                let part = ready!(body.poll_bytes(context));
                Poll::Ready(part.map(|part| part.map(Frame::data).map_err(Into::into)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Whole(body) => body.is_empty(),
            Self::Parts(body) => {
                let inbox = body.inbox.lock();
                inbox.is_complete && inbox.unread.is_empty()
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(body) => body.size_hint(),
            Self::Whole(body) => SizeHint::with_exact(body.len() as u64),
            Self::Parts(_) => SizeHint::default(),
        }
    }
}
