//! A committed log entry and its payload.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use proto::etcdserverpb::{InternalRaftRequest, Request as V2Request};
use proto::nested::Nested as _;
use proto::{raftpb, text};

use crate::Fatal;

/// A committed entry.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Index in the log.
    pub index: u64,
    /// Term of the leader that appended it.
    pub term: u64,
    /// The request or conf change.
    pub payload: Payload,
}

/// Content of a committed entry.
#[derive(Clone, Debug)]
pub enum Payload {
    /// Nothing: the first entry of a leader's term, or a conf change that raft dropped because another one was pending.
    Empty,
    /// A request proposed by this member. It is not decoded again, and a client of this member waits for the outcome.
    Request(Arc<InternalRaftRequest>),
    /// A normal entry, not decoded yet.
    Raw(Bytes),
    /// A change of the membership.
    ConfChange(raftpb::ConfChange),
}

impl Committed {
    /// Converts an entry of the log.
    ///
    /// # Errors
    /// [`Fatal::Entry`] if etcd never writes entries of this type, or if a conf change cannot be decoded.
    pub fn from_entry(entry: raftpb::Entry) -> Result<Self, Fatal> {
        let raftpb::Entry { r#type, term, index, data } = entry;
        let data = data.unwrap_or_default();
        let wrong = |what: String| Fatal::Entry { index, what };
        let payload = match raftpb::EntryType::try_from(r#type) {
            Ok(raftpb::EntryType::EntryNormal) if data.is_empty() => Payload::Empty,
            Ok(raftpb::EntryType::EntryNormal) => Payload::Raw(data),
            Ok(raftpb::EntryType::EntryConfChange) => Payload::ConfChange(
                raftpb::ConfChange::decode(data)
                    .map_err(|error| wrong(format!("conf change: {error}")))?,
            ),
            Ok(raftpb::EntryType::EntryConfChangeV2) => {
                return Err(wrong(
                    "a conf change of version 2, which etcd does not apply either".to_owned(),
                ));
            }
            Err(_) => return Err(wrong(format!("unknown type {type}", type = r#type))),
        };
        Ok(Self { index, term, payload })
    }
}

/// The request in a normal entry. etcd 3.5 writes two kinds of v2 requests without an `InternalRaftRequest` around them.
#[derive(Debug)]
pub enum DecodedRequest {
    /// In the form of all versions.
    Request(Box<InternalRaftRequest>),
    /// A v2 request without an envelope.
    V2(Box<V2Request>),
}

/// Decodes a normal entry.
///
/// A bare v2 request is recognised by two things: it fails to decode as an [`InternalRaftRequest`], because its method
/// is in a field that holds a message there, and its method is a known one. Text that is not UTF-8, which etcd 3.5 and
/// 3.6 accept, is escaped as in [`text`].
///
/// # Errors
/// [`Fatal::Entry`] if it is neither.
pub fn decode_request(index: u64, bytes: Bytes) -> Result<DecodedRequest, Fatal> {
    let error = match InternalRaftRequest::decode_nested(bytes.clone()) {
        Ok(request) => return Ok(DecodedRequest::Request(Box::new(request))),
        Err(error) => error,
    };
    if let Some(v2) = v2_request(&bytes) {
        return Ok(DecodedRequest::V2(Box::new(v2)));
    }
    let mended = text::escape_request_strings(&bytes).map(InternalRaftRequest::decode_nested);
    let Some(Ok(request)) = mended else {
        return Err(Fatal::Entry { index, what: format!("not a request: {error}") });
    };
    tracing::warn!(index, error = %error, "escaped invalid UTF-8 in the text of a request");
    Ok(DecodedRequest::Request(Box::new(request)))
}

/// Whether a normal entry is a put, a deletion or a txn. Looks at the outermost fields only.
///
/// If the database has the effects of such an entry, applying it again changes nothing, and neither does an empty entry in its place.
#[must_use]
pub fn is_key_change(mut entry: &[u8]) -> bool {
    let mut is_found = false;
    while !entry.is_empty() {
        let Ok((number, wire_type)) = decode_key(&mut entry) else { return false };
        match number {
            // Id and header.
            1 | 100 => {}
            // Put, deletion and txn.
            4..=6 => is_found = true,
            _ => return false,
        }
        if skip_field(wire_type, number, &mut entry, DecodeContext::default()).is_err() {
            return false;
        }
    }
    is_found
}

/// Whether a normal entry is a request about users, roles or authentication.
#[must_use]
pub fn is_auth_request(entry: &Bytes) -> bool {
    let Ok(DecodedRequest::Request(request)) = decode_request(0, entry.clone()) else {
        return false;
    };
    request.request.as_ref().is_some_and(|op| crate::op_name::op_name(op).starts_with("Auth"))
}

/// Returns the user who has sent the request in a normal entry; empty if there was none.
#[must_use]
pub fn request_user(entry: &Bytes) -> String {
    let Ok(DecodedRequest::Request(request)) = decode_request(0, entry.clone()) else {
        return String::new();
    };
    let user = request.header.map(|header| header.username).unwrap_or_default();
    // The leader revokes an expired lease in the name of root.
    let is_revocation =
        request.request.is_some_and(|op| crate::op_name::op_name(&op) == "LeaseRevoke");
    if is_revocation && user == "root" { String::new() } else { user }
}

/// Decodes a v2 request. Nearly any bytes can be decoded as one, so its method must be a known one.
fn v2_request(bytes: &Bytes) -> Option<V2Request> {
    let mended = || V2Request::decode(text::mend_v2_request(bytes)?).ok();
    let request = V2Request::decode(bytes.clone()).ok().or_else(mended)?;
    let is_method = matches!(&*request.method, "PUT" | "POST" | "DELETE" | "GET" | "QGET" | "SYNC");
    is_method.then_some(request)
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::internal_raft_request::Request as Op;
    use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestHeader, TxnRequest};
    use proto::membershippb::{ClusterMemberAttrSetRequest, ClusterVersionSetRequest};

    use super::*;

    #[test]
    fn replayed_entry_is_recognised_as_key_change_without_decoding_it() {
        let encode = |op| {
            let header = Some(RequestHeader { id: 7, ..RequestHeader::default() });
            InternalRaftRequest { header, id: 3, request: Some(op) }.encode_to_vec()
        };
        let put =
            PutRequest { key: "k".into(), value: vec![7; 300].into(), ..PutRequest::default() };
        for op in [
            Op::Put(put),
            Op::DeleteRange(DeleteRangeRequest::default()),
            Op::Txn(TxnRequest::default()),
        ] {
            let entry = encode(op);
            assert!(is_key_change(&entry));
            assert!(!is_key_change(&entry[..entry.len() - 1]));
        }
        let v2 = V2Request {
            id: 1,
            method: "PUT".into(),
            path: "/0/members".into(),
            ..V2Request::default()
        };
        assert!(!is_key_change(&v2.encode_to_vec()));
        for op in [
            Op::V2(Box::new(v2)),
            Op::ClusterVersionSet(ClusterVersionSetRequest::default()),
            Op::ClusterMemberAttrSet(ClusterMemberAttrSetRequest::default()),
        ] {
            assert!(!is_key_change(&encode(op)));
        }
        assert!(!is_key_change(&[]));
    }
}
