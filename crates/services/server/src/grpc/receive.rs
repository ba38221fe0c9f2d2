//! Receives the request messages of a call. A plain message that has arrived whole is taken as it is; tonic receives all others.

use std::future::{Ready, ready};

use bytes::{Buf as _, Bytes};
use http::HeaderMap;
use inbound::connection::MEMORY_WAIT_LIMIT;
use memory::{Pool, Reservation};
use prost::Message;
use rpc::raw::{RawCodec, RawEncoder, Reply};
use tonic::body::Body;
use tonic::codec::{BufferSettings, Codec, CompressionEncoding, DecodeBuf, Decoder};
use tonic::server::{ClientStreamingService, Grpc, UnaryService};
use tonic::{Request, Response, Status, Streaming};

use super::call::CallBody;
use super::{grpc_go_errors, status};
use crate::state::Server;

/// Header with the compression of a request's messages.
const ENCODING: &str = "grpc-encoding";

/// Length of a message's prefix: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// Smaller requests are not counted against the memory budget.
pub(super) const LARGE_BYTES: usize = 32 * 1024;

/// Returns the only message of a request, decompressed but not decoded.
pub(super) async fn message(
    server: &Server,
    headers: &HeaderMap,
    body: CallBody,
) -> Result<Bytes, Status> {
    match plain_message(headers, &body, server.message_bytes_max()) {
        Some(message) => Ok(message),
        // Boxed, so that ordinary calls do not pay for the size of this future.
        None => Box::pin(through_tonic(server, headers, body)).await,
    }
}

/// Returns the only message of a request, if it has arrived whole, is not compressed and is not too large.
fn plain_message(headers: &HeaderMap, body: &CallBody, bytes_max: usize) -> Option<Bytes> {
    let CallBody::Whole(bytes) = body else { return None };
    let (&[0, ref length @ ..], message) = bytes.split_first_chunk::<PREFIX_BYTES>()? else {
        return None;
    };
    let is_whole = u32::from_be_bytes(*length) as usize == message.len();
    (is_whole && message.len() <= bytes_max && inbound::find_header(headers, ENCODING).is_none())
        .then(|| bytes.slice(PREFIX_BYTES..))
}

/// Receives a message that is compressed, large, or still arriving.
async fn through_tonic(
    server: &Server,
    headers: &HeaderMap,
    mut body: CallBody,
) -> Result<Bytes, Status> {
    let mut _reservation = None;
    if headers.contains_key(ENCODING) {
        let (compressed, bytes) =
            inbound::gzip::receive(Body::from(body), server.message_bytes_max()).await?;
        body = CallBody::Whole(compressed);
        if let Some(bytes) = bytes {
            _reservation = Some(reserve(&server.memory.requests, bytes).await?);
        }
    }
    let mut received = None;
    let mut grpc = receiver(server, Undecoded);
    let response = grpc.unary(Capture(&mut received), tonic_request(headers, body)).await;
    received.ok_or_else(|| error_of(&response))
}

/// Returns the stream of a call's decoded requests.
pub(super) async fn stream<R: Message + Default + 'static>(
    server: &Server,
    headers: &HeaderMap,
    body: CallBody,
) -> Result<Streaming<R>, Status> {
    let mut received = None;
    let mut grpc = receiver(server, RawCodec::<Reply<()>, R>::default());
    let request = tonic_request(headers, body);
    let response = grpc.client_streaming(Capture(&mut received), request).await;
    received.ok_or_else(|| error_of(&response))
}

/// Requests may use gzip, as in etcd, where it is registered with grpc-go.
fn receiver<C: Codec>(server: &Server, codec: C) -> Grpc<C> {
    Grpc::new(codec)
        .max_decoding_message_size(server.message_bytes_max())
        .accept_compressed(CompressionEncoding::Gzip)
}

fn tonic_request(headers: &HeaderMap, body: CallBody) -> http::Request<Body> {
    let mut request = http::Request::new(Body::from(body));
    if let Some(encoding) = headers.get(ENCODING) {
        request.headers_mut().insert(ENCODING, encoding.clone());
    }
    request
}

/// Returns the error with which tonic refused a request.
fn error_of(response: &http::Response<Body>) -> Status {
    let status = Status::from_header_map(response.headers());
    status.map_or_else(|| Status::internal("cannot receive the request"), grpc_go_errors::translate)
}

/// Reserves memory for a request, or fails with an error that names the limit.
pub(crate) async fn reserve(pool: &Pool, bytes: usize) -> Result<Reservation, Status> {
    match tokio::time::timeout(MEMORY_WAIT_LIMIT, pool.reserve(bytes)).await {
        Ok(reserved) => reserved.map_err(status::of_too_large),
        Err(_) => Err(Status::unavailable(
            "etcdserver: other requests use all the memory that --memory-limit allows; try again",
        )),
    }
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

/// A service that only stores its request. tonic has no other way to receive a request without sending the response too.
struct Capture<'a, T>(&'a mut Option<T>);

type Captured = Ready<Result<Response<Reply<()>>, Status>>;

impl<T> Capture<'_, T> {
    fn store(&mut self, request: Request<T>) -> Captured {
        *self.0 = Some(request.into_inner());
        ready(Ok(Response::new(Reply::Message(()))))
    }
}

impl UnaryService<Bytes> for Capture<'_, Bytes> {
    type Response = Reply<()>;
    type Future = Captured;

    fn call(&mut self, request: Request<Bytes>) -> Captured {
        self.store(request)
    }
}

impl<R> ClientStreamingService<R> for Capture<'_, Streaming<R>> {
    type Response = Reply<()>;
    type Future = Captured;

    fn call(&mut self, request: Request<Streaming<R>>) -> Captured {
        self.store(request)
    }
}
