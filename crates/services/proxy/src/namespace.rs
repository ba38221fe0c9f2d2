//! The namespace: a prefix that the proxy adds to the keys in requests, and removes from the keys in responses.
//!
//! The end of a range gets the prefix too, and an open end becomes the end of the namespace. So clients can neither
//! access nor see keys outside.
//!
//! Upstream: `client/v3/namespace` (3.6.16). Differs: locks and elections are in the namespace (`concurrency`), and revocations
//! of leases with keys outside are refused.

use bytes::Bytes;
use client::prefix_end;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response as Answer;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use proto::mvccpb::{Event, KeyValue};

/// `range_end` of a range without an end.
const NO_END: &[u8] = b"\0";

/// A key prefix. If it is empty, keys stay as they are.
#[derive(Debug, Clone, Default)]
pub(crate) struct Namespace {
    prefix: Bytes,
}

impl Namespace {
    pub(crate) fn new(prefix: impl Into<Bytes>) -> Self {
        Self { prefix: prefix.into() }
    }

    pub(crate) fn is_none(&self) -> bool {
        self.prefix.is_empty()
    }

    /// Whether a key of the cluster lies in the namespace.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix)
    }

    /// Returns the key with the prefix.
    pub(crate) fn key(&self, key: &Bytes) -> Bytes {
        if self.is_none() {
            return key.clone();
        }
        let mut whole = Vec::with_capacity(self.prefix.len().saturating_add(key.len()));
        whole.extend_from_slice(&self.prefix);
        whole.extend_from_slice(key);
        whole.into()
    }

    /// Returns the end of a range with the prefix. An empty end (a single key) stays empty.
    pub(crate) fn end(&self, end: &Bytes) -> Bytes {
        if end.is_empty() || self.is_none() {
            end.clone()
        } else if end == NO_END {
            prefix_end(&self.prefix)
        } else {
            self.key(end)
        }
    }

    pub(crate) fn range(&self, mut request: RangeRequest) -> RangeRequest {
        request.key = self.key(&request.key);
        request.range_end = self.end(&request.range_end);
        request
    }

    pub(crate) fn put(&self, mut request: PutRequest) -> PutRequest {
        request.key = self.key(&request.key);
        request
    }

    pub(crate) fn delete(&self, mut request: DeleteRangeRequest) -> DeleteRangeRequest {
        request.key = self.key(&request.key);
        request.range_end = self.end(&request.range_end);
        request
    }

    pub(crate) fn txn(&self, mut request: TxnRequest) -> TxnRequest {
        for Compare { key, range_end, .. } in &mut request.compare {
            *key = self.key(key);
            *range_end = self.end(range_end);
        }
        for op in request.success.iter_mut().chain(&mut request.failure) {
            self.op(op);
        }
        request
    }

    /// Recurses into nested transactions; the decoder of messages limits their depth.
    fn op(&self, RequestOp { request }: &mut RequestOp) {
        *request = request.take().map(|op| match op {
            Op::RequestRange(range) => Op::RequestRange(self.range(range)),
            Op::RequestPut(put) => Op::RequestPut(self.put(put)),
            Op::RequestDeleteRange(delete) => Op::RequestDeleteRange(self.delete(delete)),
            Op::RequestTxn(txn) => Op::RequestTxn(self.txn(txn)),
        });
    }

    /// Removes the prefix from a key. A key outside of the namespace stays as it is.
    pub(crate) fn strip(&self, key: &mut Bytes) {
        if !self.is_none() && key.starts_with(&self.prefix) {
            *key = key.slice(self.prefix.len()..);
        }
    }

    /// Returns the keys that lie in the namespace, without the prefix.
    pub(crate) fn strip_all(&self, keys: Vec<Bytes>) -> Vec<Bytes> {
        let inside = keys.into_iter().filter(|key| self.contains(key));
        inside.map(|key| key.slice(self.prefix.len()..)).collect()
    }

    fn strip_pairs<'a>(&self, pairs: impl IntoIterator<Item = &'a mut KeyValue>) {
        for pair in pairs {
            self.strip(&mut pair.key);
        }
    }

    pub(crate) fn strip_range(&self, response: &mut RangeResponse) {
        self.strip_pairs(&mut response.kvs);
    }

    pub(crate) fn strip_put(&self, response: &mut PutResponse) {
        self.strip_pairs(&mut response.prev_kv);
    }

    pub(crate) fn strip_delete(&self, response: &mut DeleteRangeResponse) {
        self.strip_pairs(&mut response.prev_kvs);
    }

    pub(crate) fn strip_txn(&self, response: &mut TxnResponse) {
        for ResponseOp { response } in &mut response.responses {
            match response {
                Some(Answer::ResponseRange(range)) => self.strip_range(range),
                Some(Answer::ResponsePut(put)) => self.strip_put(put),
                Some(Answer::ResponseDeleteRange(delete)) => self.strip_delete(delete),
                Some(Answer::ResponseTxn(txn)) => self.strip_txn(txn),
                None => {}
            }
        }
    }

    pub(crate) fn strip_events(&self, events: &mut [Event]) {
        for event in events {
            self.strip_pairs(&mut event.kv);
            self.strip_pairs(&mut event.prev_kv);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn namespace_limits_all_ranges() {
        let namespace = Namespace::new("ns/");
        for (key, end, whole_key, whole_end) in [
            ("a", "", "ns/a", ""),
            ("a", "b", "ns/a", "ns/b"),
            ("a", "\0", "ns/a", "ns0"),
            ("", "\0", "ns/", "ns0"),
        ] {
            let request =
                RangeRequest { key: bytes(key), range_end: bytes(end), ..RangeRequest::default() };
            let whole = namespace.range(request);
            assert_eq!((whole.key, whole.range_end), (bytes(whole_key), bytes(whole_end)));
        }
        let last = Namespace::new(vec![0xff, 0xff]);
        assert_eq!(last.end(&bytes("\0")), bytes("\0"));
    }

    #[test]
    fn namespace_is_added_to_nested_txns() {
        let namespace = Namespace::new("ns/");
        let put = |key| {
            let put = PutRequest { key: bytes(key), ..PutRequest::default() };
            RequestOp { request: Some(Op::RequestPut(put)) }
        };
        let txn = |key| TxnRequest {
            compare: vec![Compare { key: bytes(key), ..Compare::default() }],
            success: vec![put(key)],
            failure: Vec::new(),
        };
        let nested = RequestOp { request: Some(Op::RequestTxn(txn("b"))) };
        let whole = namespace.txn(TxnRequest { failure: vec![nested], ..txn("a") });
        let expected = RequestOp { request: Some(Op::RequestTxn(txn("ns/b"))) };
        assert_eq!(whole, TxnRequest { failure: vec![expected], ..txn("ns/a") });
    }

    #[test]
    fn namespace_omits_keys_outside_of_it() {
        let namespace = Namespace::new("ns/");
        assert_eq!(namespace.strip_all(vec![bytes("ns/a"), bytes("b")]), [bytes("a")]);
        let none = Namespace::default();
        assert_eq!(none.strip_all(vec![bytes("b")]), [bytes("b")]);
    }
}
