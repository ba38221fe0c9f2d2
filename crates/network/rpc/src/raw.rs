//! Sends responses that are already encoded.
//!
//! A row of the `key` bucket is an encoded `mvccpb.KeyValue`, which is also the content of a `RangeResponse`. An event for a
//! thousand watchers consists of the same bytes a thousand times. The generated services would decode the rows, and encode
//! the event for each watcher. With [`RawCodec`] a handler can return any type that encodes itself, see [`EncodeReply`].
//!
//! The generated servers only accept the message types, so a hot method is served beside them, by path:
//!
//! ```
//! use std::future::{Ready, ready};
//! use std::task::{Context, Poll};
//!
//! use bytes::Bytes;
//! use proto::etcdserverpb::RangeRequest;
//! use rpc::raw::{RawCodec, Reply};
//! use tonic::server::{Grpc, UnaryService};
//! use tonic::{Request, Response, Status};
//!
//! type RangeReply = Reply<proto::etcdserverpb::RangeResponse>;
//!
//! struct Range;
//!
//! impl UnaryService<RangeRequest> for Range {
//!     type Response = RangeReply;
//!     type Future = Ready<Result<Response<RangeReply>, Status>>;
//!
//!     fn call(&mut self, _request: Request<RangeRequest>) -> Self::Future {
//!         // Field 2 (kvs) of the response, straight from the store.
//!         let row = Bytes::from_static(b"\x12\x03\x0a\x01k");
//!         ready(Ok(Response::new(Reply::Encoded(vec![row]))))
//!     }
//! }
//!
//! async fn serve(request: http::Request<tonic::body::Body>) -> http::Response<tonic::body::Body> {
//!     match request.uri().path() {
//!         rpc::raw::RANGE_PATH => {
//!             let codec = RawCodec::<RangeReply, RangeRequest>::default();
//!             // Same options as generated code: .max_decoding_message_size(..) and so on.
//!             Grpc::new(codec).unary(Range, request).await
//!         }
//!         // The generated `KvServer` and the others.
//!         _ => Status::unimplemented("").into_http(),
//!     }
//! }
//! # let request = http::Request::post("/etcdserverpb.KV/Range").body(tonic::body::Body::empty());
//! # let _ = serve(request.unwrap());
//! ```

use std::marker::PhantomData;

use bytes::{BufMut, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// Path of KV.Range.
pub const RANGE_PATH: &str = "/etcdserverpb.KV/Range";
/// Path of KV.Put.
pub const PUT_PATH: &str = "/etcdserverpb.KV/Put";
/// Path of KV.DeleteRange.
pub const DELETE_RANGE_PATH: &str = "/etcdserverpb.KV/DeleteRange";
/// Path of KV.Txn.
pub const TXN_PATH: &str = "/etcdserverpb.KV/Txn";
/// Path of Watch.Watch.
pub const WATCH_PATH: &str = "/etcdserverpb.Watch/Watch";

/// Initial size of a call's buffer.
///
/// tonic's default is 8 KiB for each call in each direction. Most requests and responses of etcd are below 512
/// bytes. For larger ones [`EncodeReply::size_hint`] allocates the buffer in one step.
const BUFFER_BYTES: usize = 512;

/// Messages that are ready at the same time are sent together, up to about this many bytes. Same as tonic's default.
const YIELD_BYTES: usize = 32 * 1024;

/// A response that can encode itself.
pub trait EncodeReply: Send + 'static {
    /// Returns the approximate number of bytes that [`Self::encode`] will write, so that the buffer is allocated in one step.
    fn size_hint(&self) -> usize {
        0
    }

    /// Writes the encoded protobuf message, without the header of the gRPC frame.
    fn encode(&self, buffer: &mut EncodeBuf<'_>);
}

/// A message, or the parts of an encoded one, in order.
#[derive(Clone, Debug)]
pub enum Reply<T> {
    /// A message that will be encoded.
    Message(T),
    /// An encoded message. The parts are shared, and copied only into the buffer of the connection.
    Encoded(Vec<Bytes>),
}

impl<T: Message + Send + 'static> EncodeReply for Reply<T> {
    fn size_hint(&self) -> usize {
        match self {
            Self::Message(message) => message.encoded_len(),
            Self::Encoded(parts) => parts.iter().map(Bytes::len).sum(),
        }
    }

    fn encode(&self, buffer: &mut EncodeBuf<'_>) {
        match self {
            Self::Message(message) => message.encode_raw(buffer),
            Self::Encoded(parts) => {
                for part in parts {
                    buffer.put_slice(part);
                }
            }
        }
    }
}

/// A tonic codec for servers that encodes `R` and decodes the prost message `Q`. Clients see ordinary messages.
#[derive(Debug)]
pub struct RawCodec<R, Q> {
    marker: PhantomData<fn(R) -> Q>,
}

impl<R, Q> Default for RawCodec<R, Q> {
    fn default() -> Self {
        Self { marker: PhantomData }
    }
}

impl<R, Q> Clone for RawCodec<R, Q> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl<R: EncodeReply, Q: Message + Default + Send + 'static> Codec for RawCodec<R, Q> {
    type Encode = R;
    type Decode = Q;
    type Encoder = RawEncoder<R>;
    type Decoder = RawDecoder<Q>;

    fn encoder(&mut self) -> Self::Encoder {
        RawEncoder { marker: PhantomData }
    }

    fn decoder(&mut self) -> Self::Decoder {
        RawDecoder { marker: PhantomData }
    }
}

/// Encoder of [`RawCodec`].
#[derive(Debug)]
pub struct RawEncoder<R> {
    marker: PhantomData<fn(R)>,
}

impl<R: EncodeReply> Encoder for RawEncoder<R> {
    type Item = R;
    type Error = Status;

    fn encode(&mut self, item: R, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(item.size_hint());
        item.encode(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}

/// Decoder of [`RawCodec`].
#[derive(Debug)]
pub struct RawDecoder<Q> {
    marker: PhantomData<fn() -> Q>,
}

impl<Q: Message + Default> Decoder for RawDecoder<Q> {
    type Item = Q;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Q>, Status> {
        // The code and the start of the text are the same as in grpc-go.
        let decoded = Q::decode(buffer).map_err(|error| {
            Status::internal(format!("grpc: error unmarshalling request: {error}"))
        })?;
        Ok(Some(decoded))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}

#[cfg(test)]
mod tests;
