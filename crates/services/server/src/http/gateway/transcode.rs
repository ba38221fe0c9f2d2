//! Converts a large encoded message to JSON part by part, so that neither form is in memory whole.
//!
//! Fields that are small go through [`messages::write_json`], in runs of the same field. A large nested message is entered, and a
//! large `bytes` field is written as base64 while it arrives. The elements of a repeated field must follow each other, as they do in
//! everything that the services encode.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf as _, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use tonic::Status;

use super::messages;

/// Largest field that is converted in one step.
pub(super) const WHOLE_BYTES_MAX: usize = 32 * 1024;
/// A field's key and its length, or its number, take at most this many bytes.
const HEAD_BYTES_MAX: usize = 15;

/// The conversion of one message.
#[derive(Debug)]
pub(super) struct Transcoder {
    /// Bytes that have arrived and are not converted.
    input: BytesMut,
    /// The messages that have begun, the outermost first.
    levels: Vec<Level>,
    /// Bytes that are missing of a large `bytes` field.
    blob_bytes: usize,
}

/// A message whose JSON object is open.
#[derive(Debug)]
struct Level {
    descriptor: MessageDescriptor,
    /// Its bytes after the field in progress.
    left: usize,
    /// The field that was written last.
    last: Option<FieldDescriptor>,
}

/// The position of an encoded field.
#[derive(Debug, Clone, Copy)]
struct Extent {
    number: u32,
    /// Bytes before the content of a field that has a length.
    head_bytes: usize,
    total_bytes: usize,
}

impl Transcoder {
    /// Begins a message of `length` bytes.
    pub(super) fn new(descriptor: MessageDescriptor, length: usize, json: &mut Vec<u8>) -> Self {
        json.push(b'{');
        let level = Level { descriptor, left: length, last: None };
        Self { input: BytesMut::new(), levels: vec![level], blob_bytes: 0 }
    }

    /// Converts the next bytes of the message, and appends the JSON that they complete.
    pub(super) fn push(&mut self, part: &[u8], json: &mut Vec<u8>) -> Result<(), Status> {
        self.input.extend_from_slice(part);
        while self.write_blob(json) && self.write_fields(json)? {}
        Ok(())
    }

    /// Continues a large `bytes` field. Returns false if it needs more input.
    fn write_blob(&mut self, json: &mut Vec<u8>) -> bool {
        if self.blob_bytes == 0 {
            return true;
        }
        let is_last = self.input.len() >= self.blob_bytes;
        // Base64 needs no padding after a multiple of three bytes.
        let length = if is_last { self.blob_bytes } else { self.input.len() / 3 * 3 };
        json.extend_from_slice(STANDARD.encode(self.input.split_to(length)).as_bytes());
        self.blob_bytes -= length;
        if is_last {
            json.push(b'"');
        }
        is_last
    }

    /// Writes a run of fields, begins a large field, or ends a message. Returns false if it needs more input, or is done.
    fn write_fields(&mut self, json: &mut Vec<u8>) -> Result<bool, Status> {
        let Some(level) = self.levels.last_mut() else { return Ok(false) };
        if level.left == 0 {
            level.close_list(json);
            json.push(b'}');
            self.levels.pop();
            return Ok(true);
        }
        let arrived = &self.input[..self.input.len().min(level.left)];
        let Some(first) = extent(arrived) else {
            let may_follow = arrived.len() < level.left.min(HEAD_BYTES_MAX);
            return if may_follow { Ok(false) } else { Err(malformed()) };
        };
        let field = level.descriptor.get_field(first.number).ok_or_else(malformed)?;
        if first.total_bytes > level.left {
            return Err(malformed());
        }
        let kind = field.kind();
        if first.total_bytes > WHOLE_BYTES_MAX && matches!(kind, Kind::Message(_) | Kind::Bytes) {
            level.begin_value(field, json);
            level.left -= first.total_bytes;
            self.input.advance(first.head_bytes);
            let left = first.total_bytes - first.head_bytes;
            if let Kind::Message(descriptor) = kind {
                json.push(b'{');
                self.levels.push(Level { descriptor, left, last: None });
            } else {
                json.push(b'"');
                self.blob_bytes = left;
            }
            return Ok(true);
        }
        let mut length = first.total_bytes;
        if length > arrived.len() {
            return Ok(false);
        }
        while let Some(next) = extent(&arrived[length..])
            && next.number == first.number
            && next.total_bytes <= WHOLE_BYTES_MAX.min(arrived.len() - length)
        {
            length += next.total_bytes;
        }
        level.left -= length;
        // `{"name":value}` or `{"name":[values]}`, or `{}` for a zero value.
        let object = messages::to_json(&level.descriptor, self.input.split_to(length).freeze())?;
        let brackets = usize::from(field.is_list());
        let begin = field.name().len() + br#"{"":"#.len() + brackets;
        if let Some(values) = object.get(begin..object.len() - 1 - brackets) {
            level.begin_value(field, json);
            json.extend_from_slice(values);
        }
        Ok(true)
    }
}

impl Level {
    /// Writes what comes before a value of this field.
    fn begin_value(&mut self, field: FieldDescriptor, json: &mut Vec<u8>) {
        if field.is_list() && self.last.as_ref() == Some(&field) {
            return json.push(b',');
        }
        if self.last.is_some() {
            self.close_list(json);
            json.push(b',');
        }
        json.push(b'"');
        json.extend_from_slice(field.name().as_bytes());
        json.extend_from_slice(if field.is_list() { b"\":[" } else { b"\":" });
        self.last = Some(field);
    }

    fn close_list(&self, json: &mut Vec<u8>) {
        if self.last.as_ref().is_some_and(FieldDescriptor::is_list) {
            json.push(b']');
        }
    }
}

/// Reads the head of the first field; `None` if the head is incomplete or invalid.
fn extent(bytes: &[u8]) -> Option<Extent> {
    let mut rest = bytes;
    let (number, wire_type) = decode_key(&mut rest).ok()?;
    let content_bytes = match wire_type {
        WireType::Varint => decode_varint(&mut rest).ok().map(|_| 0)?,
        WireType::LengthDelimited => usize::try_from(decode_varint(&mut rest).ok()?).ok()?,
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    let head_bytes = bytes.len() - rest.len();
    Some(Extent { number, head_bytes, total_bytes: head_bytes.checked_add(content_bytes)? })
}

fn malformed() -> Status {
    Status::internal("grpc: failed to unmarshal the received message: invalid field")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;
    use prost_reflect::DescriptorPool;
    use proto::etcdserverpb::response_op::Response;
    use proto::etcdserverpb::{
        LeaseTimeToLiveResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
    };
    use proto::mvccpb::KeyValue;

    use super::*;

    /// The JSON is that of a conversion in one step, and the transcoder keeps at most one small field.
    fn check(name: &str, message: &impl Message) {
        let pool = DescriptorPool::decode(rpc::API_DESCRIPTORS).unwrap();
        let descriptor = pool.get_message_by_name(name).unwrap();
        let encoded = Bytes::from(message.encode_to_vec());
        let expected = messages::to_json(&descriptor, encoded.clone()).unwrap();
        for part_bytes in [7, 1000, 65_536, encoded.len()] {
            let mut json = Vec::new();
            let mut transcoder = Transcoder::new(descriptor.clone(), encoded.len(), &mut json);
            for part in encoded.chunks(part_bytes) {
                transcoder.push(part, &mut json).unwrap();
                assert!(transcoder.input.len() <= WHOLE_BYTES_MAX);
            }
            assert!(json == expected, "{name} in parts of {part_bytes}");
        }
    }

    #[test]
    fn json_in_parts_equals_json_in_one_step() {
        let blob = |length| (0..=250).cycle().take(length).collect::<Bytes>();
        let pair = |length| KeyValue {
            key: "k".into(),
            value: blob(length),
            lease: -1,
            ..KeyValue::default()
        };
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let mut kvs = [0, 40_000, 40_001, 5, 32_750, 40_002].map(pair).to_vec();
        kvs.extend((0..300).map(pair).chain([KeyValue::default()]));
        let range = RangeResponse { header, kvs, more: true, count: 9 };
        check("etcdserverpb.RangeResponse", &range);

        let op = |response| ResponseOp { response: Some(response) };
        let small = op(Response::ResponseRange(RangeResponse::default()));
        let responses = vec![small.clone(), op(Response::ResponseRange(range)), small];
        let inner = TxnResponse { header, succeeded: true, responses };
        let responses = vec![op(Response::ResponseTxn(inner))];
        check("etcdserverpb.TxnResponse", &TxnResponse { responses, ..TxnResponse::default() });

        let keys = [1, 50_000, 0, 2].map(blob).to_vec();
        let lease = LeaseTimeToLiveResponse { id: 1, keys, ..LeaseTimeToLiveResponse::default() };
        check("etcdserverpb.LeaseTimeToLiveResponse", &lease);
    }
}
