//! Splits an encoded message into its fields.

use bytes::Bytes;
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// A field of an encoded message.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) number: u32,
    /// The encoded key and value of the field.
    pub(crate) whole: Bytes,
    /// The content of a string, bytes or message field; `None` for a field of another type.
    pub(crate) content: Option<Bytes>,
}

/// Removes the next field from the start of `rest` and returns it. Returns `None` at the end of the message.
///
/// # Errors
/// Fails if the bytes are not a valid field. Groups, which etcd does not use, are skipped, but only up to a depth
/// that is safe for the stack.
pub(crate) fn take(rest: &mut Bytes) -> Result<Option<Field>, DecodeError> {
    if rest.is_empty() {
        return Ok(None);
    }
    let mut whole = rest.clone();
    let (number, wire_type) = decode_key(rest)?;
    let mut content = rest.clone();
    skip_field(wire_type, number, rest, DecodeContext::default())?;
    whole.truncate(whole.len() - rest.len());
    let content = if wire_type == WireType::LengthDelimited {
        decode_varint(&mut content)?;
        content.truncate(content.len() - rest.len());
        Some(content)
    } else {
        None
    };
    Ok(Some(Field { number, whole, content }))
}
