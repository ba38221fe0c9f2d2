//! The keys that a request reads or changes. The rate limits, the audit log and `etcdctl top` all get them from
//! [`Request::visit_keys`](super::messages::Request::visit_keys), which uses [`visit_txn`] for transactions.

use prost::Message as _;
use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::response_op::Response as TxnResult;
use proto::etcdserverpb::{TxnRequest, TxnResponse};

/// A key or range of a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyUse<'a> {
    pub(super) key: &'a [u8],
    /// Empty for a single key.
    pub(super) end: &'a [u8],
    /// `None` outside a transaction, where the method says what happens to the keys.
    pub(super) op: Option<Op<'a>>,
}

/// A comparison or an operation of a transaction.
#[derive(Debug, Clone, Copy)]
pub(super) enum Op<'a> {
    Compare,
    /// A range, a put or a deletion, with its result if that is known.
    Request(&'a TxnOp, Option<&'a TxnResult>),
}

impl KeyUse<'_> {
    pub(super) const fn is_compare(&self) -> bool {
        matches!(self.op, Some(Op::Compare))
    }

    /// Whether it is a put or a deletion of a transaction.
    pub(super) const fn is_write(&self) -> bool {
        matches!(self.op, Some(Op::Request(TxnOp::RequestPut(_) | TxnOp::RequestDeleteRange(_), _)))
    }

    /// Returns its share of the request and the response.
    pub(super) fn bytes(&self) -> usize {
        match self.op {
            Some(Op::Request(TxnOp::RequestPut(put), _)) => put.encoded_len(),
            Some(Op::Request(_, Some(TxnResult::ResponseRange(found)))) => {
                self.key.len() + self.end.len() + found.encoded_len()
            }
            Some(Op::Request(..) | Op::Compare) | None => self.key.len() + self.end.len(),
        }
    }
}

/// Visits the comparisons and operations of a transaction, nested ones included: those that were executed, or all if there is no response.
pub(super) fn visit_txn<'a>(
    request: &'a TxnRequest,
    response: Option<&'a TxnResponse>,
    visit: &mut dyn FnMut(KeyUse<'a>),
) {
    // Without recursion, because transactions can be nested deeply.
    let (mut next, mut pending) = (Some((request, response)), Vec::new());
    while let Some((txn, response)) = next {
        for compare in &txn.compare {
            visit(KeyUse { key: &compare.key, end: &compare.range_end, op: Some(Op::Compare) });
        }
        let (first, second): (&[_], &[_]) = match response {
            Some(response) if response.succeeded => (&txn.success, &[]),
            Some(_) => (&txn.failure, &[]),
            None => (&txn.success, &txn.failure),
        };
        for (at, operation) in first.iter().chain(second).enumerate() {
            let Some(operation) = &operation.request else { continue };
            let result =
                response.and_then(|response| response.responses.get(at)?.response.as_ref());
            let (key, end): (_, &[u8]) = match (operation, result) {
                (TxnOp::RequestPut(put), _) => (&put.key, b""),
                (TxnOp::RequestDeleteRange(delete), _) => (&delete.key, &delete.range_end),
                (TxnOp::RequestRange(range), _) => (&range.key, &range.range_end),
                (TxnOp::RequestTxn(nested), Some(TxnResult::ResponseTxn(response))) => {
                    pending.push((nested, Some(response)));
                    continue;
                }
                (TxnOp::RequestTxn(nested), _) => {
                    pending.push((nested, None));
                    continue;
                }
            };
            visit(KeyUse { key, end, op: Some(Op::Request(operation, result)) });
        }
        next = pending.pop();
    }
}
