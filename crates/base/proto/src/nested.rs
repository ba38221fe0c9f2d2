//! Decoding of nested transactions, up to the same depth as in etcd.
//!
//! prost refuses messages that are nested more than 100 deep. This allows 49 nested transactions in a request, but one less in
//! the raft log, where another message surrounds them; so a member could accept a request that it cannot decode from its log.
//! The limit cannot be changed, and without it any message could exhaust the stack (groups in unknown fields can be nested too).
//! So the limit stays, and this module decodes messages that exceed it itself, along the one path that may be deeply nested.
//!
//! Every message that can be decoded as a request can also be decoded as a log entry, since both count the same
//! levels. Code that visits a transaction may use recursion: [`TXN_LEVELS_MAX`] levels fit the stack of every thread.

use std::fmt;

use bytes::Bytes;
use prost::Message;

use crate::etcdserverpb::internal_raft_request::Request as Op;
use crate::etcdserverpb::request_op::Request as TxnOp;
use crate::etcdserverpb::response_op::Response as TxnAnswer;
use crate::etcdserverpb::{InternalRaftRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse};
use crate::fields;

/// Most levels of nested transactions, including the outermost one.
///
/// etcd limits them by the number of operations, of which each level but the last needs one: 128 by default. With a
/// higher `--max-txn-ops` etcd accepts more levels.
pub const TXN_LEVELS_MAX: usize = 129;

/// Errors of [`Nested::decode_nested`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NestedError {
    /// Transactions are nested more than [`TXN_LEVELS_MAX`] deep.
    TooDeep,
    /// The bytes are not a valid message of this type.
    Malformed(prost::DecodeError),
}

impl fmt::Display for NestedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooDeep => {
                write!(f, "more than {TXN_LEVELS_MAX} transactions are nested in one another")
            }
            Self::Malformed(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for NestedError {}

impl From<prost::DecodeError> for NestedError {
    fn from(error: prost::DecodeError) -> Self {
        Self::Malformed(error)
    }
}

/// A message that can contain nested transactions.
pub trait Nested: Message + Default + Sized {
    /// Most levels of transactions within this message, not counting the message itself.
    #[doc(hidden)]
    const LEVELS: usize = TXN_LEVELS_MAX - 1;

    /// Merges a field that can contain further transactions, nested at most `levels` deep. Returns false if this is
    /// another field.
    #[doc(hidden)]
    fn merge_nested(
        &mut self,
        number: u32,
        content: &Bytes,
        levels: usize,
    ) -> Result<bool, NestedError>;

    /// Decodes the message. Use it instead of [`Message::decode`].
    ///
    /// # Errors
    /// Returns [`NestedError`]; no input exhausts the stack.
    fn decode_nested(bytes: Bytes) -> Result<Self, NestedError> {
        let error = match Self::decode(bytes.clone()) {
            Ok(message) => return Ok(message),
            Err(error) => error,
        };
        let mut message = Self::default();
        match merge(&mut message, bytes, Self::LEVELS) {
            Ok(()) => Ok(message),
            Err(NestedError::TooDeep) => Err(NestedError::TooDeep),
            // The first error names the place in the message.
            Err(NestedError::Malformed(_)) => Err(error.into()),
        }
    }
}

/// The number of compares and operations in an encoded [`TxnRequest`]. Two bytes of it can take over a hundred when decoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TxnShape {
    /// Compares and operations at all levels.
    pub elements: usize,
    /// Length of the longest list of compares or operations.
    pub longest_list: usize,
}

impl TxnShape {
    /// Counts without decoding. Counting stops where the decoder would fail.
    #[must_use]
    pub fn of(request: &Bytes) -> Self {
        let mut shape = Self::default();
        shape.add(request.clone(), TXN_LEVELS_MAX);
        shape
    }

    fn add(&mut self, mut txn: Bytes, levels: usize) {
        /// `RequestOp.request_txn`.
        const NESTED: u32 = 4;
        // The lists `compare`, `success` and `failure` are the fields 1 to 3.
        let mut lengths = [0; 4];
        while let Ok(Some(field)) = fields::take(&mut txn) {
            let (list @ 1..=3, Some(mut element)) = (field.number as usize, field.content) else {
                continue;
            };
            lengths[list] += 1;
            self.elements += 1;
            self.longest_list = self.longest_list.max(lengths[list]);
            while list > 1
                && levels > 1
                && let Ok(Some(field)) = fields::take(&mut element)
            {
                if let (NESTED, Some(nested)) = (field.number, field.content) {
                    self.add(nested, levels - 1);
                }
            }
        }
    }
}

fn merge<M: Nested>(message: &mut M, mut bytes: Bytes, levels: usize) -> Result<(), NestedError> {
    while let Some(field) = fields::take(&mut bytes)? {
        let is_nested = match &field.content {
            Some(content) => message.merge_nested(field.number, content, levels)?,
            None => false,
        };
        if !is_nested {
            message.merge(field.whole)?;
        }
    }
    Ok(())
}

/// Decodes a transaction one level deeper. If the field occurred before, its new content is merged into `before`,
/// as protobuf specifies.
fn merge_level<M: Nested>(
    before: Option<M>,
    content: &Bytes,
    levels: usize,
) -> Result<M, NestedError> {
    let rest = levels.checked_sub(1).ok_or(NestedError::TooDeep)?;
    let mut message = before.unwrap_or_default();
    merge(&mut message, content.clone(), rest)?;
    Ok(message)
}

impl Nested for InternalRaftRequest {
    const LEVELS: usize = TXN_LEVELS_MAX;

    fn merge_nested(
        &mut self,
        number: u32,
        content: &Bytes,
        levels: usize,
    ) -> Result<bool, NestedError> {
        if number != 6 {
            return Ok(false);
        }
        let before = match self.request.take() {
            Some(Op::Txn(txn)) => Some(txn),
            Some(_) | None => None,
        };
        self.request = Some(Op::Txn(merge_level(before, content, levels)?));
        Ok(true)
    }
}

impl Nested for TxnRequest {
    fn merge_nested(
        &mut self,
        number: u32,
        content: &Bytes,
        levels: usize,
    ) -> Result<bool, NestedError> {
        let operations = match number {
            2 => &mut self.success,
            3 => &mut self.failure,
            _ => return Ok(false),
        };
        let mut operation = RequestOp::default();
        merge(&mut operation, content.clone(), levels)?;
        operations.push(operation);
        Ok(true)
    }
}

impl Nested for RequestOp {
    fn merge_nested(
        &mut self,
        number: u32,
        content: &Bytes,
        levels: usize,
    ) -> Result<bool, NestedError> {
        if number != 4 {
            return Ok(false);
        }
        let before = match self.request.take() {
            Some(TxnOp::RequestTxn(txn)) => Some(txn),
            Some(_) | None => None,
        };
        self.request = Some(TxnOp::RequestTxn(merge_level(before, content, levels)?));
        Ok(true)
    }
}

impl Nested for TxnResponse {
    fn merge_nested(
        &mut self,
        number: u32,
        content: &Bytes,
        levels: usize,
    ) -> Result<bool, NestedError> {
        if number != 3 {
            return Ok(false);
        }
        let mut answer = ResponseOp::default();
        merge(&mut answer, content.clone(), levels)?;
        self.responses.push(answer);
        Ok(true)
    }
}

impl Nested for ResponseOp {
    fn merge_nested(
        &mut self,
        number: u32,
        content: &Bytes,
        levels: usize,
    ) -> Result<bool, NestedError> {
        if number != 4 {
            return Ok(false);
        }
        let before = match self.response.take() {
            Some(TxnAnswer::ResponseTxn(txn)) => Some(txn),
            Some(_) | None => None,
        };
        self.response = Some(TxnAnswer::ResponseTxn(merge_level(before, content, levels)?));
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcdserverpb::{PutRequest, RequestHeader};

    /// Returns transactions nested `levels` deep, with a put in the innermost one.
    fn nest(levels: usize) -> TxnRequest {
        let put = PutRequest { key: Bytes::from_static(b"k"), ..Default::default() };
        let mut op = TxnOp::RequestPut(put);
        for level in 1..levels {
            let inner = vec![RequestOp { request: Some(op) }];
            // Nest them in both branches.
            op = TxnOp::RequestTxn(match level % 2 {
                0 => TxnRequest { success: inner, ..Default::default() },
                _ => TxnRequest { failure: inner, ..Default::default() },
            });
        }
        TxnRequest { success: vec![RequestOp { request: Some(op) }], ..Default::default() }
    }

    fn nest_answers(levels: usize) -> TxnResponse {
        let mut answer = TxnResponse::default();
        for _ in 1..levels {
            let op = ResponseOp { response: Some(TxnAnswer::ResponseTxn(answer)) };
            answer = TxnResponse { responses: vec![op], succeeded: true, ..Default::default() };
        }
        answer
    }

    fn entry(txn: TxnRequest) -> InternalRaftRequest {
        InternalRaftRequest {
            header: Some(RequestHeader { id: 7, ..Default::default() }),
            request: Some(Op::Txn(txn)),
            ..Default::default()
        }
    }

    #[track_caller]
    fn check_round_trip<M: Nested + PartialEq>(message: &M) {
        let bytes = Bytes::from(message.encode_to_vec());
        assert!(M::decode_nested(bytes).is_ok_and(|decoded| decoded == *message));
    }

    #[test]
    fn nested_txn_decodes_as_request_and_as_log_entry() {
        for levels in [1, 2, 48, 49, 50, 51, 52, 100, TXN_LEVELS_MAX] {
            check_round_trip(&nest(levels));
            check_round_trip(&nest_answers(levels));
            check_round_trip(&entry(nest(levels)));
        }
        let deeper = nest(TXN_LEVELS_MAX + 1);
        let bytes = Bytes::from(deeper.encode_to_vec());
        assert_eq!(TxnRequest::decode_nested(bytes), Err(NestedError::TooDeep));
        let bytes = Bytes::from(entry(deeper).encode_to_vec());
        assert_eq!(InternalRaftRequest::decode_nested(bytes), Err(NestedError::TooDeep));
        let bytes = Bytes::from(nest_answers(TXN_LEVELS_MAX + 1).encode_to_vec());
        assert_eq!(TxnResponse::decode_nested(bytes), Err(NestedError::TooDeep));
    }

    /// Returns deeply nested fields as a hostile client could send them, without building a message of that depth.
    fn hostile(levels: usize, fields: &[u8]) -> Bytes {
        let mut reversed: Vec<u8> = Vec::new();
        for _ in 0..levels {
            for field in fields.iter().rev() {
                let mut length = Vec::new();
                prost::encoding::encode_varint(reversed.len() as u64, &mut length);
                reversed.extend(length.iter().rev());
                reversed.push(field << 3 | 2);
            }
        }
        reversed.reverse();
        reversed.into()
    }

    #[test]
    fn nested_txn_of_any_depth_does_not_exhaust_the_stack() {
        const LEVELS: usize = 100_000;
        let txn = hostile(LEVELS, &[2, 4]);
        assert_eq!(TxnRequest::decode_nested(txn.clone()), Err(NestedError::TooDeep));
        let mut entry = vec![6 << 3 | 2];
        prost::encoding::encode_varint(txn.len() as u64, &mut entry);
        entry.extend_from_slice(&txn);
        assert_eq!(InternalRaftRequest::decode_nested(entry.into()), Err(NestedError::TooDeep));
        assert_eq!(TxnResponse::decode_nested(hostile(LEVELS, &[3, 4])), Err(NestedError::TooDeep));
        // Nested groups, with a field number that no message has.
        let groups = Bytes::from(vec![15 << 3 | 3; LEVELS]);
        assert!(matches!(TxnRequest::decode_nested(groups), Err(NestedError::Malformed(_))));
    }

    #[test]
    fn nested_txn_fields_that_repeat_are_merged() {
        // A deep transaction is encoded twice: the operations of both are in the result.
        let deep = nest(60).encode_to_vec();
        let op = nest(60).success[0].encode_to_vec();
        let mut twice = deep.clone();
        twice.extend_from_slice(&deep);
        let decoded = TxnRequest::decode_nested(twice.into()).unwrap();
        assert_eq!(decoded.success, [nest(60).success, nest(60).success].concat());
        // A message field that comes twice is one message: two operations in the nested transaction.
        let decoded: RequestOp =
            RequestOp::decode_nested([op.clone(), op].concat().into()).unwrap();
        let Some(TxnOp::RequestTxn(txn)) = decoded.request else { panic!("no txn") };
        assert_eq!(txn.success.len() + txn.failure.len(), 2);
    }

    #[test]
    fn nested_txn_with_malformed_bytes_is_refused() {
        let mut bytes = nest(60).encode_to_vec();
        bytes.pop();
        let bytes = Bytes::from(bytes);
        assert!(matches!(TxnRequest::decode_nested(bytes), Err(NestedError::Malformed(_))));
    }
}
