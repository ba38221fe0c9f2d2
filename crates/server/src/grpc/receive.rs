//! Receives and decodes the request of a unary KV call, and counts a large one against the memory budget while it is executed.

use std::future::{Future, Ready, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures_util::future::Either;
use http_body_util::BodyExt as _;
use memory::{Pool, Reservation};
use prost::Message;
use proto::etcdserverpb::{RequestOp, ResponseOp, TxnRequest};
use proto::nested::{Nested as _, NestedError, TxnShape};
use rpc::errors::Error;
use rpc::raw::{RawCodec, RawEncoder, Reply};
use tonic::body::Body;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic::metadata::MetadataMap;
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};

use super::call::{self, CallBody};
use super::{grpc_go_errors, limits, status};
use crate::state::Server;

/// Smaller requests are not counted.
const LARGE_BYTES: usize = 32 * 1024;

/// A transaction with more compares and operations than this takes over half a megabyte when it is decoded.
const MANY_ELEMENTS: usize = 2048;

/// Memory for a compare or an operation: its place in a list that may be half empty, and its response.
const ELEMENT_BYTES: usize = 2 * size_of::<RequestOp>() + size_of::<ResponseOp>();

/// The most that gzip can compress.
const GZIP_RATIO_MAX: usize = 1032;

/// Longest wait for memory. Longer than it takes to drop stalled clients.
const WAIT_LIMIT: Duration = Duration::from_secs(6);

/// The response to a request whose message cannot be received.
type Refusal = Box<http::Response<Body>>;

/// Returns the only message of a request, decompressed but not decoded, with the request's metadata and extensions.
pub(super) fn message(
    request: http::Request<CallBody>,
    server: &Server,
    bytes_max: usize,
) -> impl Future<Output = Result<Request<Bytes>, Refusal>> + Send + use<> {
    match call::plain_message(request.headers(), request.body(), bytes_max) {
        Some(message) => {
            let (head, _) = request.into_parts();
            let metadata = MetadataMap::from_headers(head.headers);
            Either::Left(ready(Ok(Request::from_parts(metadata, head.extensions, message))))
        }
        // Boxed, so that ordinary calls do not pay for the size of this future.
        None => Either::Right(Box::pin(through_tonic(
            request,
            server.memory.requests.clone(),
            bytes_max,
        ))),
    }
}

/// Receives a message that is compressed, large, or still arriving.
async fn through_tonic(
    mut request: http::Request<CallBody>,
    pool: Pool,
    bytes_max: usize,
) -> Result<Request<Bytes>, Refusal> {
    let mut _reservation = None;
    if request.headers().contains_key(call::ENCODING) {
        let reserved = reserve_for_gzip(request.body_mut(), &pool, bytes_max).await;
        _reservation = reserved.map_err(|status| Box::new(status.into_http()))?;
    }
    let mut received = None;
    let mut grpc =
        Grpc::new(Undecoded).max_decoding_message_size(bytes_max).accept_compressed(super::GZIP);
    let refusal = grpc.unary(Capture(&mut received), request.map(Body::from)).await;
    received.ok_or_else(|| Box::new(grpc_go_errors::with_grpc_go_error(None, refusal)))
}

/// Receives a compressed body, and reserves the memory that decompressing it can take.
async fn reserve_for_gzip(
    body: &mut CallBody,
    pool: &Pool,
    bytes_max: usize,
) -> Result<Option<Reservation>, Status> {
    let mut arriving = Body::from(std::mem::replace(body, CallBody::Whole(Bytes::new())));
    let mut compressed = Vec::new();
    // tonic refuses a longer message by its prefix.
    while compressed.len() <= bytes_max + LARGE_BYTES
        && let Some(frame) = arriving.frame().await
    {
        compressed.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    let bytes = compressed.len().saturating_mul(GZIP_RATIO_MAX).min(bytes_max);
    *body = CallBody::Whole(compressed.into());
    if bytes <= 4 * LARGE_BYTES {
        return Ok(None);
    }
    reserve(pool, bytes).await.map(Some)
}

/// Counts a large message against the budget until the result is dropped. New requests wait while the pool is full.
pub(super) fn count(server: &Server, message: &Bytes) -> Option<Reservation> {
    (message.len() >= LARGE_BYTES).then(|| server.memory.requests.force(message.len()))
}

/// Decodes a message.
pub(super) fn decode<M: Message + Default>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, message) = request.into_parts();
    let message = M::decode(message).map_err(|error| malformed(&error))?;
    Ok(Request::from_parts(metadata, extensions, message))
}

/// Decodes a transaction. One with very many operations is refused, or waits for memory, before it is decoded.
pub(super) async fn decode_txn(
    server: &Server,
    request: Request<Bytes>,
) -> Result<(Request<TxnRequest>, Option<Reservation>), Status> {
    let (metadata, extensions, message) = request.into_parts();
    // An element takes at least two bytes.
    let shape = (message.len() > 2 * MANY_ELEMENTS).then(|| TxnShape::of(&message));
    let reservation = match shape.filter(|shape| shape.elements > MANY_ELEMENTS) {
        None => count(server, &message),
        Some(shape) => {
            limits::admit(server, &metadata)?;
            if shape.longest_list > server.config.max_txn_ops as usize {
                return Err(Error::TooManyOps.into());
            }
            Some(
                Box::pin(reserve(
                    &server.memory.requests,
                    message.len() + shape.elements * ELEMENT_BYTES,
                ))
                .await?,
            )
        }
    };
    match TxnRequest::decode_nested(message) {
        Ok(txn) => Ok((Request::from_parts(metadata, extensions, txn), reservation)),
        // Each level counts as an operation.
        Err(NestedError::TooDeep) => Err(Error::TooManyOps.into()),
        Err(NestedError::Malformed(error)) => Err(malformed(&error)),
    }
}

/// Reserves memory for a request, or fails with an error that names the limit.
pub(crate) async fn reserve(pool: &Pool, bytes: usize) -> Result<Reservation, Status> {
    match tokio::time::timeout(WAIT_LIMIT, pool.reserve(bytes)).await {
        Ok(reserved) => reserved.map_err(status::of_too_large),
        Err(_) => Err(Status::unavailable(
            "etcdserver: other requests use all the memory that --memory-limit allows; try again",
        )),
    }
}

fn malformed(error: &prost::DecodeError) -> Status {
    grpc_go_errors::translate(Status::internal(error.to_string()))
}

/// A codec that leaves requests encoded. It never encodes a response.
struct Undecoded;

impl Codec for Undecoded {
    type Encode = Reply<()>;
    type Decode = Bytes;
    type Encoder = RawEncoder<Reply<()>>;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        RawCodec::<Reply<()>, ()>::default().encoder()
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Decoder for Undecoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    /// The message keeps its buffer alive, and tonic's default of 8 KiB is far more than most need.
    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(512, 0)
    }
}

/// A service that only stores its request. tonic has no other way to receive a message without sending the response too.
struct Capture<'a>(&'a mut Option<Request<Bytes>>);

impl UnaryService<Bytes> for Capture<'_> {
    type Response = Reply<()>;
    type Future = Ready<Result<Response<Reply<()>>, Status>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        *self.0 = Some(request);
        ready(Ok(Response::new(Reply::Message(()))))
    }
}
