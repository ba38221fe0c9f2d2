//! Keeps txns out of the log that a member of etcd would apply differently, or would not survive. [`super::txn_ranges`] has one more kind.
//!
//! - etcd's permission check of a reversed range depends on the shape of its interval tree. Such a range has no keys, so it is proposed
//!   as the empty range at its start, on which all members agree.
//! - The check for duplicate keys misses a delete without an end. A later put of one of its keys crashes etcd after a compaction at its
//!   revision, so it is refused while a member may run etcd. With `ignore_value` or `ignore_lease` it cannot succeed, and crashes any etcd
//!   that ever applies it, so it is always refused.
//!
//! Upstream: `Contains` in `pkg/adt/interval_tree.go`, `checkIntervals` in `server/etcdserver/api/v3rpc/key.go` (3.7.5); etcd issue 22376
//! and PR 22395.

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use rpc::errors::Error;
use tonic::Status;

use crate::ops::peer_status;
use crate::state::Server;

/// Rewrites a write txn, or refuses it.
pub(super) async fn prepare(server: &Server, txn: &mut TxnRequest) -> Result<(), Status> {
    close_reversed_ranges(txn);
    if !deletes_then_puts(txn, |_| true) {
        return Ok(());
    }
    if deletes_then_puts(txn, |put| put.ignore_value || put.ignore_lease) {
        return Err(Error::KeyNotFound.into());
    }
    // Boxed, so that other txns do not pay for the size of this future.
    match Box::pin(peer_status::may_run_etcd(server)).await {
        true => Err(Error::DuplicateKey.into()),
        false => Ok(()),
    }
}

fn close_reversed_ranges(txn: &mut TxnRequest) {
    fn close(key: &Bytes, range_end: &mut Bytes) {
        if !matches!(**range_end, [] | [0]) && *range_end < *key {
            range_end.clone_from(key);
        }
    }
    for compare in &mut txn.compare {
        close(&compare.key, &mut compare.range_end);
    }
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(TxnOp::RequestRange(range)) => close(&range.key, &mut range.range_end),
            Some(TxnOp::RequestDeleteRange(delete)) => close(&delete.key, &mut delete.range_end),
            Some(TxnOp::RequestTxn(nested)) => close_reversed_ranges(nested),
            Some(TxnOp::RequestPut(_)) | None => {}
        }
    }
}

/// Selects puts.
type Filter = fn(&PutRequest) -> bool;

/// Whether some outcome of the comparisons has such a put of a key after a delete without an end has covered it.
fn deletes_then_puts(txn: &TxnRequest, filter: Filter) -> bool {
    deleted_after_txn(txn, None, filter).is_err()
}

/// A put of a deleted key.
struct Conflict;

/// Takes and returns the key from which all keys may have been deleted.
fn deleted_after_txn<'a>(
    txn: &'a TxnRequest,
    from: Option<&'a Bytes>,
    filter: Filter,
) -> Result<Option<&'a Bytes>, Conflict> {
    let branches =
        [deleted_after(&txn.success, from, filter)?, deleted_after(&txn.failure, from, filter)?];
    Ok(branches.into_iter().flatten().min())
}

fn deleted_after<'a>(
    ops: &'a [RequestOp],
    from: Option<&'a Bytes>,
    filter: Filter,
) -> Result<Option<&'a Bytes>, Conflict> {
    ops.iter().try_fold(from, |from, op| match &op.request {
        Some(TxnOp::RequestPut(put))
            if filter(put) && from.is_some_and(|from| *from <= put.key) =>
        {
            Err(Conflict)
        }
        Some(TxnOp::RequestDeleteRange(delete)) if *delete.range_end == [0] => {
            Ok(from.into_iter().chain([&delete.key]).min())
        }
        Some(TxnOp::RequestTxn(nested)) => deleted_after_txn(nested, from, filter),
        Some(TxnOp::RequestPut(_) | TxnOp::RequestDeleteRange(_) | TxnOp::RequestRange(_))
        | None => Ok(from),
    })
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{Compare, DeleteRangeRequest, RangeRequest};

    use super::*;

    fn put(key: &'static str) -> TxnOp {
        TxnOp::RequestPut(PutRequest { key: key.into(), ..Default::default() })
    }

    fn delete(key: &'static str, end: &'static str) -> TxnOp {
        let (key, range_end) = (key.into(), end.into());
        TxnOp::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
    }

    fn txn(success: &[TxnOp], failure: &[TxnOp]) -> TxnRequest {
        let list =
            |ops: &[TxnOp]| ops.iter().map(|op| RequestOp { request: Some(op.clone()) }).collect();
        TxnRequest { compare: Vec::new(), success: list(success), failure: list(failure) }
    }

    #[test]
    fn only_a_put_after_an_open_delete_of_its_key_conflicts() {
        let from = |key| delete(key, "\0");
        let nested =
            |success: &[TxnOp], failure: &[TxnOp]| TxnOp::RequestTxn(txn(success, failure));
        for (ops, expected) in [
            (vec![from("b"), put("b")], true),
            (vec![from("b"), put("a")], false),
            (vec![put("c"), from("b")], false),
            (vec![delete("a", "b"), put("c")], false),
            (vec![from("b"), from("d"), put("c")], true),
            (vec![from("b"), nested(&[], &[put("c")])], true),
            (vec![nested(&[from("d")], &[from("b")]), put("c")], true),
            (vec![nested(&[from("b")], &[put("c")])], false),
        ] {
            assert_eq!(deletes_then_puts(&txn(&ops, &[]), |_| true), expected, "{ops:?}");
            assert_eq!(deletes_then_puts(&txn(&[], &ops), |_| true), expected, "{ops:?}");
        }
    }

    #[test]
    fn reversed_ranges_become_empty_everywhere_and_others_stay() {
        let with_end = |end: &'static str| {
            let (key, range_end) = (Bytes::from("m"), Bytes::from(end));
            let range = RangeRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                ..Default::default()
            };
            let compare = vec![Compare { key, range_end, ..Default::default() }];
            let nested = TxnRequest { compare, ..txn(&[TxnOp::RequestRange(range)], &[]) };
            txn(&[delete("m", end)], &[TxnOp::RequestTxn(nested)])
        };
        for (end, expected) in [("a", "m"), ("\0\0", "m"), ("", ""), ("\0", "\0"), ("z", "z")] {
            let mut request = with_end(end);
            close_reversed_ranges(&mut request);
            assert_eq!(request, with_end(expected));
        }
    }
}
