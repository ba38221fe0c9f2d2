//! A codec for messages behind an `Arc`: a message that is kept for a retry is encoded without a copy.

use std::sync::Arc;

use prost::Message as _;
use tonic::Status;
use tonic::codec::{Codec, EncodeBuf, Encoder};
use tonic_prost::{ProstCodec, ProstDecoder};

use crate::wire::{ExportTraceServiceRequest, ExportTraceServiceResponse};

/// Path of the export call.
pub(crate) const EXPORT_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// Encodes messages behind an `Arc`.
#[derive(Debug, Default)]
pub(crate) struct SharedCodec;

impl Codec for SharedCodec {
    type Encode = Arc<ExportTraceServiceRequest>;
    type Decode = ExportTraceServiceResponse;
    type Encoder = SharedEncoder;
    type Decoder = ProstDecoder<ExportTraceServiceResponse>;

    fn encoder(&mut self) -> SharedEncoder {
        SharedEncoder
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<ExportTraceServiceRequest, ExportTraceServiceResponse>::default().decoder()
    }
}

/// See [`SharedCodec`].
#[derive(Debug)]
pub(crate) struct SharedEncoder;

impl Encoder for SharedEncoder {
    type Item = Arc<ExportTraceServiceRequest>;
    type Error = Status;

    fn encode(&mut self, message: Self::Item, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        // Encoding fails only above 4 GiB, and a batch is far smaller.
        message.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}
