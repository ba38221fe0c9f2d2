//! The steps of a client's call, in order.
//!
//! ```text
//!  1. deadline   the end of the call, from its headers
//!  2. metrics    the call and its messages are counted; a span begins if it is traced
//!  3. slow calls the clock for their log line starts
//!  4. service    decodes the request, checks it, executes it, and encodes the response
//!  5. log, metrics, span: the call ends, or its stream goes on until it does
//! ```
//!
//! A call can be dropped at any step, because its client disconnects. Each step notices that by itself.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, StatusCode};
use http_body_util::Full;
use serving::connection::{Reply, RequestBody};
use tonic::body::Body;

use super::deadline::{Deadline, deadline_error};
use super::response;
use crate::observe::slow::OtherCall;
use crate::state::Server;

/// Header with the compression of a request's messages.
pub(super) const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
/// Length of a message's prefix: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// The future of a response.
pub(crate) type Answer = Pin<Box<dyn Future<Output = Reply<Body>> + Send + 'static>>;

/// A service that can be called through a shared reference.
pub(super) trait Called: Send + Sync {
    fn call(&self, request: http::Request<CallBody>) -> Answer;
}

/// The messages of a request.
#[derive(Debug)]
pub(crate) enum CallBody {
    /// All of them. Nearly every unary call has this.
    Whole(Bytes),
    /// They are still to be read.
    Stream(Body),
}

impl From<RequestBody> for CallBody {
    fn from(body: RequestBody) -> Self {
        match body {
            RequestBody::Whole(bytes) => Self::Whole(bytes),
            body @ (RequestBody::Http1(_) | RequestBody::Parts(_)) => Self::Stream(Body::new(body)),
        }
    }
}

impl From<CallBody> for Body {
    fn from(body: CallBody) -> Self {
        match body {
            CallBody::Whole(bytes) => Self::new(Full::new(bytes)),
            CallBody::Stream(body) => body,
        }
    }
}

/// Answers the call of a client.
pub(super) async fn answer(
    service: Arc<dyn Called>,
    server: Arc<Server>,
    mut request: http::Request<CallBody>,
) -> Reply<Body> {
    let deadline = match Deadline::of_call(request.headers()) {
        Ok(deadline) => deadline,
        Err(refusal) => {
            let mut refusal: http::Response<Body> = refusal.into_http();
            *refusal.status_mut() = StatusCode::BAD_REQUEST;
            return Reply::Http(refusal);
        }
    };
    if let Some(deadline) = deadline {
        request.extensions_mut().insert(deadline);
    }

    let mut record = server.metrics.calls.begin(request.uri().path(), request.headers());
    if let Some(record) = &mut record {
        record.span = server.traces.as_ref().and_then(|traces| traces.begin(&mut request));
        request = request.map(|body| match body {
            CallBody::Whole(bytes) => {
                record.count_received(&bytes);
                CallBody::Whole(bytes)
            }
            CallBody::Stream(body) => CallBody::Stream(record.counting_received(body)),
        });
    }

    let slow = OtherCall::begin(&server, &request);
    let reply = match deadline {
        None => service.call(request).await,
        Some(deadline) => match deadline.limit(|| service.call(request)).await {
            Some(Reply::Http(response)) => Reply::Http(deadline.limit_body(response)),
            Some(message) => message,
            None => Reply::Http(deadline_error().into_http()),
        },
    };

    slow.end(match &reply {
        Reply::Http(response) => Some(response.headers()),
        Reply::Message(_) => None,
    });
    match (record, reply) {
        (None, reply) => reply,
        (Some(record), Reply::Http(response)) => Reply::Http(record.respond(response)),
        (Some(record), Reply::Message(message)) => {
            record.send_message(message.len());
            Reply::Message(message)
        }
    }
}

/// Returns the only message of a request, if it has arrived whole, is not compressed and is not too large. For other requests use
/// [`super::receive::message`], which has the error texts.
pub(super) fn plain_message(
    headers: &HeaderMap,
    body: &CallBody,
    bytes_max: usize,
) -> Option<Bytes> {
    let CallBody::Whole(bytes) = body else { return None };
    let (&[0, ref length @ ..], message) = bytes.split_first_chunk::<PREFIX_BYTES>()? else {
        return None;
    };
    let is_whole = u32::from_be_bytes(*length) as usize == message.len();
    (is_whole && message.len() <= bytes_max && !headers.contains_key(ENCODING))
        .then(|| bytes.slice(PREFIX_BYTES..))
}

/// Returns a reply as a response with headers and trailers, for callers in this process.
pub(crate) fn into_http(reply: Reply<Body>) -> http::Response<Body> {
    match reply {
        Reply::Http(response) => response,
        Reply::Message(message) => response::in_chunks(message.len(), std::iter::once(Ok(message))),
    }
}
