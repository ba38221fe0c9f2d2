//! Strings that are not UTF-8.
//!
//! Protobuf requires UTF-8, but etcd 3.5 and 3.6 do not check it: a role name from one of their clients may be any
//! bytes, in their log and in their database. Our members read such a name as text that stays unique: each byte
//! that is not UTF-8 becomes U+FFFD and two hexadecimal digits ([`escape_non_utf8`]). All members read it alike, so they
//! make the same decisions about permissions. They do not accept such text from clients.

use std::borrow::Cow;
use std::fmt::Write as _;

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::DecodeError;
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::fields;

/// Precedes the hexadecimal digits of a byte.
const MARK: char = char::REPLACEMENT_CHARACTER;

/// The kind of a field: a string, or a message with the given fields that are or contain strings.
enum FieldKind {
    Text,
    Message(&'static [(u32, FieldKind)]),
}

use FieldKind::{Message, Text};

const FIELD_1: &[(u32, FieldKind)] = &[(1, Text)];
const FIELDS_1_AND_2: &[(u32, FieldKind)] = &[(1, Text), (2, Text)];
const V2: &[(u32, FieldKind)] = &[(2, Text), (3, Text), (4, Text), (6, Text)];

/// String fields in `InternalRaftRequest`.
const REQUEST: &[(u32, FieldKind)] = &[
    (2, Message(V2)),
    (100, Message(&[(2, Text)])),
    // Users.
    (1012, Message(&[(1, Text), (2, Text), (3, Text)])),
    (1100, Message(&[(1, Text), (2, Text), (4, Text)])),
    (1101, Message(FIELD_1)),
    (1102, Message(FIELD_1)),
    (1103, Message(&[(1, Text), (2, Text), (3, Text)])),
    (1104, Message(FIELDS_1_AND_2)),
    (1105, Message(FIELDS_1_AND_2)),
    // Roles, whose permissions are bytes.
    (1200, Message(FIELD_1)),
    (1201, Message(FIELD_1)),
    (1202, Message(FIELD_1)),
    (1203, Message(FIELD_1)),
    (1204, Message(FIELD_1)),
    // The cluster.
    (1300, Message(FIELD_1)),
    (1301, Message(&[(2, Message(FIELDS_1_AND_2))])),
    (1302, Message(&[(2, Text)])),
    (9900, Message(FIELD_1)),
];

/// String fields in `authpb.User`: only the roles, since its name has type bytes.
const USER: &[(u32, FieldKind)] = &[(3, Text)];

/// Returns an encoded `InternalRaftRequest` with all its strings [`escape_non_utf8`]. Returns `None` if all of them are
/// UTF-8, or if the bytes are not such a message.
pub fn escape_request_strings(bytes: &Bytes) -> Option<Bytes> {
    mend(bytes, REQUEST).ok()?
}

/// Does the same for an encoded `etcdserverpb.Request` (of the v2 API).
pub fn mend_v2_request(bytes: &Bytes) -> Option<Bytes> {
    mend(bytes, V2).ok()?
}

/// Does the same for an encoded `authpb.User`.
pub fn mend_user(bytes: &Bytes) -> Option<Bytes> {
    mend(bytes, USER).ok()?
}

fn mend(
    bytes: &Bytes,
    string_fields: &'static [(u32, FieldKind)],
) -> Result<Option<Bytes>, DecodeError> {
    let mut rest = bytes.clone();
    let mut mended = BytesMut::new();
    let mut is_row_corrected = false;
    while let Some(field) = fields::take(&mut rest)? {
        let known = string_fields.iter().find(|(number, _)| *number == field.number);
        let changed = match (&field.content, known) {
            (Some(content), Some((_, Text))) => match escape_non_utf8(content) {
                Cow::Borrowed(_) => None,
                Cow::Owned(text) => Some(Bytes::from(text)),
            },
            (Some(content), Some((_, Message(string_fields)))) => mend(content, string_fields)?,
            (None, _) | (_, None) => None,
        };
        match changed {
            None => mended.put_slice(&field.whole),
            Some(content) => {
                encode_key(field.number, WireType::LengthDelimited, &mut mended);
                encode_varint(content.len() as u64, &mut mended);
                mended.put_slice(&content);
                is_row_corrected = true;
            }
        }
    }
    Ok(is_row_corrected.then(|| mended.freeze()))
}

/// Returns the bytes as text. If they are not UTF-8, each invalid byte is replaced by U+FFFD and its hexadecimal digits.
pub fn escape_non_utf8(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes) {
        return Cow::Borrowed(text);
    }
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        for byte in chunk.invalid() {
            let _ = write!(text, "{MARK}{byte:02x}");
        }
    }
    Cow::Owned(text)
}

/// Reverses [`escape_non_utf8`]: returns the original bytes, or `None` if the text contains no replaced bytes.
pub fn unescape_non_utf8(text: &[u8]) -> Option<Bytes> {
    let text = std::str::from_utf8(text).ok()?;
    let mut parts = text.split(MARK);
    let mut bytes = BytesMut::from(parts.next()?);
    let mut is_other = false;
    for part in parts {
        let digits = part.get(..2).filter(|digits| !digits.starts_with('+'));
        match digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => {
                is_other = true;
                bytes.put_u8(byte);
                bytes.put_slice(part.as_bytes().get(2..).unwrap_or_default());
            }
            None => {
                bytes.put_slice(MARK.encode_utf8(&mut [0; 4]).as_bytes());
                bytes.put_slice(part.as_bytes());
            }
        }
    }
    // Ignore text that only looks like the result of `escape_non_utf8`, for example with a mark before the digits of an
    // ASCII letter: it is a name of its own.
    is_other
        .then(|| bytes.freeze())
        .filter(|bytes| escape_non_utf8(bytes).as_bytes() == text.as_bytes())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::authpb::User;
    use crate::etcdserverpb::internal_raft_request::Request as Op;
    use crate::etcdserverpb::{
        AuthRoleGrantPermissionRequest, AuthUserGrantRoleRequest, InternalRaftRequest,
        RequestHeader,
    };
    use crate::membershippb::{Attributes, ClusterMemberAttrSetRequest};

    const NAME: &str = "n\u{fffd}ffm";

    #[test]
    fn spelled_text_is_unique_and_reversible() {
        assert_eq!(escape_non_utf8(b"n\xffm"), NAME);
        assert_ne!(escape_non_utf8(b"\xff"), escape_non_utf8(b"\xfe"));
        for bytes in [&b"\xff\xfe"[..], b"a\xc3", b"\xe2\x82x", b"\xffab"] {
            assert_eq!(
                unescape_non_utf8(escape_non_utf8(bytes).as_bytes()).as_deref(),
                Some(bytes)
            );
        }
        let looks_like_it = ["\u{fffd}72oot", "\u{fffd}FF", "\u{fffd}c3\u{fffd}a4"];
        for text in
            ["", "plain", "\u{fffd}", "\u{fffd}q0", "\u{fffd}+1"].into_iter().chain(looks_like_it)
        {
            assert_eq!(unescape_non_utf8(text.as_bytes()), None, "{text}");
        }
    }

    /// Encodes a message with each "PLACEHOLD" replaced by a string that is not UTF-8, as etcd could write it.
    fn raw(message: &impl prost::Message) -> Bytes {
        // Both have the same length, so that the encoded lengths stay valid.
        let bytes = message.encode_to_vec();
        let text = b"PLACEHOLD";
        let mut raw = Vec::new();
        let mut rest = &bytes[..];
        while let Some(at) = rest.windows(text.len()).position(|window| window == text) {
            raw.extend_from_slice(&rest[..at]);
            raw.extend_from_slice(b"n\xffmnnnnnn");
            rest = &rest[at + text.len()..];
        }
        raw.extend_from_slice(rest);
        raw.into()
    }

    #[test]
    fn internal_raft_request_strings_are_mended() {
        let text = || "PLACEHOLD".to_owned();
        let header = RequestHeader { id: 7, username: text(), auth_revision: 3 };
        for op in [
            Op::AuthRoleGrantPermission(AuthRoleGrantPermissionRequest {
                name: text(),
                perm: None,
            }),
            Op::AuthUserGrantRole(AuthUserGrantRoleRequest { user: text(), role: text() }),
            Op::ClusterMemberAttrSet(ClusterMemberAttrSetRequest {
                member_id: 1,
                member_attributes: Some(Attributes { name: text(), client_urls: vec![text()] }),
            }),
        ] {
            let request = InternalRaftRequest {
                header: Some(header.clone()),
                request: Some(op),
                ..InternalRaftRequest::default()
            };
            let bytes = raw(&request);
            assert!(InternalRaftRequest::decode(bytes.clone()).is_err());
            let mended = escape_request_strings(&bytes).unwrap();
            let decoded = InternalRaftRequest::decode(mended).unwrap();
            let shown = format!("{decoded:?}");
            let expected = format!("{request:?}").replace("PLACEHOLD", "n\u{fffd}ffmnnnnnn");
            assert_eq!(shown, expected);
            assert_eq!(escape_request_strings(&Bytes::from(request.encode_to_vec())), None);
        }
    }

    #[test]
    fn user_roles_are_mended() {
        let user = User { roles: vec!["PLACEHOLD".to_owned()], ..User::default() };
        let mended = mend_user(&raw(&user)).unwrap();
        assert_eq!(User::decode(mended).unwrap().roles, ["n\u{fffd}ffmnnnnnn"]);
    }
}
