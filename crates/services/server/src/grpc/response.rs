//! Turns the result of a call into a reply, so that a large one neither blocks a worker thread nor escapes the memory budget.
//!
//! A small response is encoded at once. A large range is read in chunks as the client takes them. Any other large response is encoded
//! on a blocking thread, and keeps its reservation until it is sent.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use hyper::body::Frame;
use inbound::connection::Reply;
use memory::{Budget, Reservation};
use prost::Message;
use rpc::raw::{self, EncodeReply, RawCodec};
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::{Codec as _, EncodeBody, SingleMessageCompressionOverride};

use super::quick_reads::QuickReads;
use super::status;

/// Encoding this much takes about 0.1 ms.
const SMALL_BYTES: usize = 256 * 1024;

/// A response that a compaction overtakes keeps its rows for one to two of these intervals after its client has stopped reading. The
/// database cannot reuse pages meanwhile.
const RETENTION_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the reply with a message. `reservation` covers the message and its encoding, if the caller has reserved that.
pub(super) async fn of_message(
    budget: &Budget,
    message: impl Message + 'static,
    reservation: Option<Reservation>,
) -> Result<Reply<Body>, Status> {
    let bytes = message.encoded_len();
    let encode = move || {
        let mut encoded = Vec::with_capacity(bytes);
        message.encode_raw(&mut encoded);
        Bytes::from(encoded)
    };
    if bytes <= SMALL_BYTES {
        return Ok(Reply::Message(encode()));
    }
    check_length(bytes)?;
    let mut reservation = reservation.unwrap_or_else(|| budget.responses.force_one(2 * bytes));
    let encoding = tokio::task::spawn_blocking(move || {
        let encoded = encode();
        reservation.shrink_to(bytes);
        reservation.attach(encoded)
    });
    encoding.await.map(Reply::Message).map_err(|error| Status::internal(error.to_string()))
}

/// Returns the reply with a range. `reads` runs the reads of its chunks.
pub(super) fn of_range(
    chunks: mvcc::RangeChunks,
    reservation: Option<Reservation>,
    reads: Option<QuickReads>,
) -> Result<Reply<Body>, Status> {
    let bytes = chunks.remaining();
    check_length(bytes)?;
    let chunks = match (chunks.into_whole(), reservation) {
        (Ok(whole), None) => return Ok(Reply::Message(whole)),
        (Ok(whole), Some(reservation)) => return Ok(Reply::Message(reservation.attach(whole))),
        (Err(chunks), reservation) => RangeInProgress::new(chunks, reservation),
    };
    Ok(Reply::Http(match reads {
        Some(reads) => in_chunks(bytes, Box::pin(reads.stream(chunks))),
        None => in_chunks(bytes, tokio_stream::iter(chunks)),
    }))
}

/// Returns the body for a stream of responses.
pub(super) fn of_stream<T: Message + 'static>(
    responses: impl Stream<Item = Result<T, Status>> + Send + 'static,
) -> Body {
    of_raw_stream(responses.map(|response| response.map(raw::Reply::Message)))
}

/// Returns the body for a stream of responses that encode themselves. Responses are not compressed: clients accept them
/// uncompressed, and compression costs CPU time.
pub(super) fn of_raw_stream<R: EncodeReply>(
    responses: impl Stream<Item = Result<R, Status>> + Send + 'static,
) -> Body {
    let encoder = RawCodec::<R, ()>::default().encoder();
    let compression = SingleMessageCompressionOverride::default();
    Body::new(EncodeBody::new_server(encoder, responses, None, compression, None))
}

/// Returns the reply with a body of gRPC messages and trailers.
pub(super) fn of_body(body: Body) -> Reply<Body> {
    Reply::Http(with_headers(body))
}

fn with_headers(body: Body) -> http::Response<Body> {
    let mut response = http::Response::new(body);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Refuses a message whose length gRPC cannot express, with grpc-go's text.
fn check_length(bytes: usize) -> Result<(), Status> {
    u32::try_from(bytes)
        .map(drop)
        .map_err(|_| Status::resource_exhausted(format!("grpc: message too large ({bytes} bytes)")))
}

/// The chunks of a range, with what they need until the response ends.
struct RangeInProgress {
    chunks: mvcc::RangeChunks,
    _reservation: Option<Reservation>,
    _aging: Option<Aging>,
}

impl RangeInProgress {
    fn new(chunks: mvcc::RangeChunks, reservation: Option<Reservation>) -> Self {
        Self { _aging: chunks.retention().map(Aging::start), chunks, _reservation: reservation }
    }
}

/// Ends the retention of a response whose client does not read. A task of its own, because the body of a stalled client is not polled.
#[derive(Debug)]
pub(super) struct Aging(tokio::task::AbortHandle);

impl Aging {
    pub(super) fn start(retention: mvcc::Retention) -> Self {
        let aging = tokio::spawn(async move {
            while retention.age() {
                tokio::time::sleep(RETENTION_INTERVAL).await;
            }
        });
        Self(aging.abort_handle())
    }
}

impl Iterator for RangeInProgress {
    type Item = Result<Bytes, Status>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.chunks.next()?.map_err(|error| match error {
            mvcc::Error::Request(_) => {
                let text = "the client read its range response too slowly, and a compaction removed the rest";
                tracing::warn!(%error, "{text}");
                Status::unavailable(format!("etcdserver: {text}"))
            }
            mvcc::Error::Storage(_) => status::of_read(&error),
        }))
    }
}

impl Drop for Aging {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Returns the response of a successful unary call whose message has this length and consists of these chunks.
pub(super) fn in_chunks(
    bytes: usize,
    chunks: impl Stream<Item = Result<Bytes, Status>> + Send + Unpin + 'static,
) -> http::Response<Body> {
    let [a, b, c, d] = u32::try_from(bytes).unwrap_or(u32::MAX).to_be_bytes();
    // The first byte says that the message is not compressed.
    let prefix = Bytes::copy_from_slice(&[0, a, b, c, d]);
    with_headers(Body::new(MessageBody { prefix, chunks: Some(chunks) }))
}

/// A body with one gRPC message and the trailers. An error resets the stream, since trailers cannot follow a part of a message.
struct MessageBody<I> {
    prefix: Bytes,
    /// `None` after the end.
    chunks: Option<I>,
}

impl<I: Stream<Item = Result<Bytes, Status>> + Unpin> hyper::body::Body for MessageBody<I> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if !self.prefix.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.prefix)))));
        }
        let Some(chunks) = &mut self.chunks else { return Poll::Ready(None) };
        let last = match ready!(Pin::new(chunks).poll_next(context)) {
            Some(Ok(chunk)) => return Poll::Ready(Some(Ok(Frame::data(chunk)))),
            Some(Err(status)) => Err(status),
            None => {
                let ok = (Status::GRPC_STATUS, HeaderValue::from_static("0"));
                Ok(Frame::trailers(HeaderMap::from_iter([ok])))
            }
        };
        self.chunks = None;
        Poll::Ready(Some(last))
    }
}
