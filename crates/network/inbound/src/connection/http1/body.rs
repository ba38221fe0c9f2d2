//! The body of an HTTP/1.1 request, which reserves memory while it arrives.

use std::error::Error;
use std::fmt;
use std::future::Future as _;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use memory::Pool;
use tokio::time::{Sleep, sleep};

use crate::connection::arrival::{Arrival, FREE_BYTES, NoRequestMemory, Verdict};
use crate::connection::{CHECK_INTERVAL, warn_stalled};

type BodyError = Box<dyn Error + Send + Sync>;

/// The body of an HTTP/1.1 request. It fails if it gets no memory, or if its client stalls while memory is short.
pub struct Http1Body {
    incoming: Incoming,
    /// `None` if the body is a stream of messages, or has ended.
    arrival: Option<Arrival>,
    received_bytes: usize,
    check: Option<Pin<Box<Sleep>>>,
    remote: Option<SocketAddr>,
}

impl fmt::Debug for Http1Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.incoming.fmt(f)
    }
}

impl Http1Body {
    pub(super) fn new(incoming: Incoming, pool: Option<&Pool>, remote: Option<SocketAddr>) -> Self {
        Self { incoming, arrival: pool.map(Arrival::new), received_bytes: 0, check: None, remote }
    }

    /// Runs the checks that are due. Ready if the body must fail.
    fn poll_checks(&mut self, context: &mut Context<'_>) -> Poll<BodyError> {
        let Some(arrival) = self.arrival.as_mut().filter(|_| self.received_bytes > FREE_BYTES)
        else {
            return Poll::Pending;
        };
        loop {
            let check = self.check.get_or_insert_with(|| Box::pin(sleep(CHECK_INTERVAL)));
            ready!(check.as_mut().poll(context));
            self.check = None;
            match arrival.check(self.received_bytes) {
                Verdict::Continue | Verdict::TooMany => continue,
                Verdict::Stalled => warn_stalled(self.remote, "failed its incomplete request"),
                Verdict::NoMemory => {}
            }
            self.arrival = None;
            return Poll::Ready(Box::new(NoRequestMemory));
        }
    }
}

impl Body for Http1Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = &mut *self;
        if let Poll::Ready(error) = this.poll_checks(context) {
            return Poll::Ready(Some(Err(error)));
        }
        if let Some(arrival) = &mut this.arrival {
            ready!(arrival.poll_cover(this.received_bytes, context));
        }
        let frame = ready!(Pin::new(&mut this.incoming).poll_frame(context));
        match (&frame, &mut this.arrival) {
            (Some(Ok(frame)), Some(arrival)) if !this.incoming.is_end_stream() => {
                let bytes = frame.data_ref().map_or(0, Bytes::len);
                arrival.count(bytes);
                this.received_bytes += bytes;
            }
            _ => this.arrival = None,
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}
