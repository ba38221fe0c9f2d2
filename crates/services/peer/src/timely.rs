//! Time limits on request bodies: on the pause between two pieces, and on the total time in proportion to the bytes received.
//! Without the second limit, a client could hold a connection forever by sending a byte now and then.
//!
//! Only the time that the reader waits for data counts, not the time that it spends writing data to disk.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use hyper::body::{Body as _, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};

/// Time limits of a body.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyLimits {
    /// Longest pause between two pieces, and the total waiting time allowed beyond that of `bytes_per_second`.
    pub(crate) pause: Duration,
    /// Lowest accepted rate. A snapshot that arrives more slowly would never complete, and all other bodies are small.
    pub(crate) bytes_per_second: u64,
}

/// Wraps a body so that reading it fails when it exceeds the limits.
pub(crate) fn limit_time(body: Body, limits: BodyLimits) -> Body {
    if body.is_end_stream() {
        return body;
    }
    let limit = Box::pin(sleep_until(Instant::now()));
    let waited = Duration::ZERO;
    Body::new(TimeLimitedBody { body, limits, count: 0, waited, waiting_since: None, limit })
}

struct TimeLimitedBody {
    body: Body,
    limits: BodyLimits,
    /// Bytes received so far.
    count: u64,
    /// Total time that the reader has waited.
    waited: Duration,
    /// Start of the current wait, if the reader is waiting.
    waiting_since: Option<Instant>,
    /// Fires when the current wait takes too long; unused between waits.
    limit: Pin<Box<Sleep>>,
}

impl TimeLimitedBody {
    fn poll_limit(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.waiting_since.is_none() {
            let BodyLimits { pause, bytes_per_second } = self.limits;
            let earned = Duration::from_secs(self.count / bytes_per_second.max(1));
            let left = (pause + earned).saturating_sub(self.waited);
            let now = Instant::now();
            self.waiting_since = Some(now);
            self.limit.as_mut().reset(now + pause.min(left));
        }
        self.limit.as_mut().poll(context)
    }
}

impl hyper::body::Body for TimeLimitedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            return self.poll_limit(context).map(|()| {
                Some(Err(axum::Error::new(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout"))))
            });
        };
        if let Some(since) = self.waiting_since.take() {
            self.waited += since.elapsed();
        }
        let brought = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        self.count += brought.map_or(0, |bytes| bytes.len() as u64);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, StreamBody};
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;

    type Piece = Result<Frame<Bytes>, std::convert::Infallible>;

    fn body(limits: BodyLimits) -> (mpsc::UnboundedSender<Piece>, Body) {
        let (pieces, arriving) = mpsc::unbounded_channel();
        let body = Body::new(StreamBody::new(UnboundedReceiverStream::new(arriving)));
        (pieces, limit_time(body, limits))
    }

    #[tokio::test]
    async fn request_body_in_time_is_unchanged() {
        let limits = BodyLimits { pause: Duration::from_secs(60), bytes_per_second: 1024 };
        let (pieces, body) = body(limits);
        for piece in [&b"one"[..], b"", b"two"] {
            pieces.send(Ok(Frame::data(Bytes::from_static(piece)))).unwrap();
        }
        drop(pieces);
        assert_eq!(body.collect().await.unwrap().to_bytes(), "onetwo");
        assert!(limit_time(Body::empty(), limits).is_end_stream());
    }

    #[tokio::test]
    async fn request_body_that_stalls_fails() {
        let limits = BodyLimits { pause: Duration::from_millis(20), bytes_per_second: 1024 };
        let (pieces, body) = body(limits);
        pieces.send(Ok(Frame::data(Bytes::from_static(b"one")))).unwrap();
        assert!(body.collect().await.is_err());
    }

    #[tokio::test]
    async fn request_body_is_not_late_if_its_reader_is_slow() {
        let limits = BodyLimits { pause: Duration::from_millis(200), bytes_per_second: u64::MAX };
        let (pieces, mut body) = body(limits);
        pieces.send(Ok(Frame::data(Bytes::from_static(b"one")))).unwrap();
        assert!(body.frame().await.unwrap().is_ok());
        tokio::time::sleep(limits.pause * 2).await;
        let late = async {
            tokio::task::yield_now().await;
            pieces.send(Ok(Frame::data(Bytes::from_static(b"two")))).unwrap();
        };
        let (frame, ()) = tokio::join!(body.frame(), late);
        assert_eq!(frame.unwrap().unwrap().into_data().unwrap(), "two");
    }

    #[tokio::test]
    async fn request_body_that_trickles_fails() {
        let limits = BodyLimits { pause: Duration::from_millis(100), bytes_per_second: 1024 };
        let (pieces, body) = body(limits);
        let trickle = tokio::spawn(async move {
            // Ends when the body is dropped.
            while pieces.send(Ok(Frame::data(Bytes::from_static(b"x")))).is_ok() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        assert!(body.collect().await.is_err());
        trickle.await.unwrap();
    }
}
