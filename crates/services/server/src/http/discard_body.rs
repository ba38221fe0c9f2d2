//! Discards the unread rest of a request's body before the response is sent.
//!
//! If the body of an HTTP/2 request is dropped, its stream is reset, and a client that is still sending reports the reset
//! instead of the response (curl: error 92). So the rest is read and discarded first, up to a limit on size and time.
//!
//! Upstream: Go's net/http, which has the same size limit.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Frame, SizeHint};
use locks::Mutex;

/// Most bytes that are discarded, as in Go.
const BYTES_MAX: usize = 256 * 1024;
/// Longest time spent on it. After that, the response is sent anyway.
const TIME_MAX: Duration = Duration::from_millis(500);

/// Keeps a request's body while a handler reads from it.
#[derive(Debug)]
pub(super) struct UnreadBody(Arc<Mutex<Body>>);

impl UnreadBody {
    /// Wraps a body. Returns the part for the handler, and a handle to discard the rest; `None` if the body is empty.
    pub(super) fn wrap(body: Body) -> (Body, Option<Self>) {
        if body.is_end_stream() {
            return (body, None);
        }
        let shared = Arc::new(Mutex::new(body));
        (Body::new(HandlerBody(Arc::clone(&shared))), Some(Self(shared)))
    }

    /// Reads and discards the rest, unless the handler's response still uses the body.
    pub(super) async fn discard(self) {
        let Some(body) = Arc::into_inner(self.0) else { return };
        let mut body = body.into_inner();
        let reading = async {
            let mut bytes = 0;
            while let Some(Ok(frame)) = body.frame().await {
                bytes += frame.data_ref().map_or(0, Bytes::len);
                if bytes > BYTES_MAX {
                    break;
                }
            }
        };
        // If this takes too long, the response is sent anyway.
        let _ = tokio::time::timeout(TIME_MAX, reading).await;
    }
}

/// The body that the handler reads. Only the handler polls it, so the lock is never contended.
#[derive(Debug)]
struct HandlerBody(Arc<Mutex<Body>>);

impl HttpBody for HandlerBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut body = self.0.lock();
        Poll::Ready(ready!(Pin::new(&mut *body).poll_frame(context)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().size_hint()
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt as _;

    use super::*;

    /// An endless body: sends this many KiB, then nothing more. Also returns a count of the KiB that were read.
    fn endless(kilobytes: usize) -> (Body, Arc<Mutex<usize>>) {
        let read = Arc::new(Mutex::new(0));
        let counter = Arc::clone(&read);
        let sent = (0..kilobytes).map(move |_| {
            *counter.lock() += 1;
            Ok::<_, std::convert::Infallible>(Bytes::from(vec![0; 1024]))
        });
        (Body::from_stream(tokio_stream::iter(sent).chain(tokio_stream::pending())), read)
    }

    #[tokio::test]
    async fn request_body_discard_has_size_and_time_limits() {
        assert!(UnreadBody::wrap(Body::empty()).1.is_none());
        for (kilobytes, expected) in [(10, 10), (10_000, 257)] {
            let (body, read) = endless(kilobytes);
            let (body, unread) = UnreadBody::wrap(body);
            drop(body);
            unread.unwrap().discard().await;
            assert_eq!(*read.lock(), expected);
        }
    }

    #[tokio::test]
    async fn request_body_still_in_use_is_not_discarded() {
        let (body, read) = endless(1);
        let (body, unread) = UnreadBody::wrap(body);
        unread.unwrap().discard().await;
        assert_eq!(*read.lock(), 0);
        let first = body.into_data_stream().next().await.unwrap().unwrap();
        assert_eq!(first.len(), 1024);
    }
}
