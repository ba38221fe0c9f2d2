//! Deadlines of gRPC calls (`grpc-timeout`). When a deadline passes, its call ends, whatever it is doing: it is dropped as if its
//! client had disconnected, which releases everything that it holds, and the answer is DeadlineExceeded: in the headers, or in the
//! trailers if a stream has already begun. A message that is partly sent is completed, unless its stream is reset.
//!
//! For calls without the header, the only cost is looking for it.
//!
//! Upstream: grpc-go's http2_server.go.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::HeaderMap;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};
use tonic::Status;
use tonic::body::Body;

/// End of a call.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deadline(Instant);

impl Deadline {
    /// Reads the headers of a call. Returns `None` if the call has no deadline, or one beyond the clock's range.
    pub(super) fn of_call(headers: &HeaderMap) -> Result<Option<Self>, Status> {
        let timeout = inbound::grpc_timeout(headers).map_err(Status::internal)?;
        Ok(timeout.and_then(|timeout| Instant::now().checked_add(timeout)).map(Self))
    }

    pub(super) fn remaining(self) -> std::time::Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    pub(super) fn has_passed(self) -> bool {
        self.0 <= Instant::now()
    }

    /// Waits for a call until the deadline. Returns `None` if the deadline passes first. A call that arrives too late does not
    /// start.
    pub(super) async fn limit<F: Future>(self, call: F) -> Option<F::Output> {
        if self.has_passed() {
            return None;
        }
        timeout_at(self.0, call).await.ok()
    }

    /// Ends a stream of responses at the deadline.
    pub(super) fn limit_body(self, response: http::Response<Body>) -> http::Response<Body> {
        if response.body().is_end_stream() {
            return response;
        }
        let sleep = Box::pin(sleep_until(self.0));
        response.map(|body| Body::new(DeadlineBody { body: Some(body), deadline: self, sleep }))
    }
}

/// Go's error for an exceeded deadline.
pub(super) fn deadline_error() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// A response body that ends at the deadline.
#[derive(Debug)]
struct DeadlineBody {
    /// `None` after the end.
    body: Option<Body>,
    deadline: Deadline,
    sleep: Pin<Box<Sleep>>,
}

impl HttpBody for DeadlineBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        // Checked first, so that a stream that always has data ends too. Timers may fire a tick late, so the clock counts too.
        if !this.deadline.has_passed() && this.sleep.as_mut().poll(context).is_pending() {
            return Pin::new(body).poll_frame(context);
        }
        this.body = None;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(match deadline_error().add_header(&mut trailers) {
            Ok(()) => Ok(Frame::trailers(trailers)),
            Err(status) => Err(status),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        // The trailers may come before the body's announced size is reached.
        SizeHint::default()
    }
}

#[cfg(test)]
mod tests;
