//! The protobuf codec of watch streams. The generated stub would give each stream two buffers of 8 KiB, and a proxy has thousands of
//! streams that are mostly idle. These buffers start small, and grow with the messages.

use proto::etcdserverpb::{WatchRequest, WatchResponse};
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

const BUFFER_BYTES: usize = 128;
/// Requests are joined into frames of up to this size. It is tonic's default.
const YIELD_BYTES: usize = 32 << 10;

pub(super) struct WatchCodec;

impl Codec for WatchCodec {
    type Encode = WatchRequest;
    type Decode = WatchResponse;
    type Encoder = ProstEncoder<WatchRequest>;
    type Decoder = ProstDecoder<WatchResponse>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }
}
