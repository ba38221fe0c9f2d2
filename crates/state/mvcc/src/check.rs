//! Checks of requests that need no state. The server makes them before it reads or proposes anything.
//!
//! Order and quirks are those of etcd (server/etcdserver/api/v3rpc/key.go, 3.5). In particular, the duplicate check is
//! asymmetric and has a gap that clients may rely on; see `duplicates`. Nesting is limited twice: by the number of
//! operations, of which each level uses at least one, and by [`TXN_LEVELS_MAX`].

mod changed_keys;

use proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    range_request::{SortOrder, SortTarget},
    request_op::Request,
};
use proto::nested::TXN_LEVELS_MAX;

use crate::{KeyRange, Rules};
use changed_keys::ChangedKeys;

/// Why a request is malformed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    /// The key is empty.
    #[error("key is not provided")]
    EmptyKey,
    /// `ignore_value` is set, but a value is given.
    #[error("value is provided")]
    ValueProvided,
    /// `ignore_lease` is set, but a lease is given.
    #[error("lease is provided")]
    LeaseProvided,
    /// The sort order or the sort target does not exist.
    #[error("invalid sort option")]
    InvalidSortOption,
    /// A list has too many operations, counting those of the lists around it.
    #[error("too many operations in txn request")]
    TooManyOps,
    /// Two operations change the same key.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// An operation has no known kind; etcd calls this "key not found".
    #[error("key not found")]
    NoOperation,
}

/// Checks a range request.
///
/// # Errors
/// An empty key, or an unknown sort target. 3.5 accepts an unknown sort *order* and does not sort; 3.6 refuses it. An
/// unknown target crashes 3.5, so it is refused as in 3.6.
pub fn range(request: &RangeRequest, rules: Rules) -> Result<(), CheckError> {
    if request.key.is_empty() {
        return Err(CheckError::EmptyKey);
    }
    if rules.refuses_unknown_order && SortOrder::try_from(request.sort_order).is_err() {
        return Err(CheckError::InvalidSortOption);
    }
    SortTarget::try_from(request.sort_target).map_err(|_| CheckError::InvalidSortOption)?;
    Ok(())
}

/// Checks a put request.
///
/// # Errors
/// An empty key, or a value or lease given together with the flag to ignore it.
pub fn put(request: &PutRequest) -> Result<(), CheckError> {
    if request.key.is_empty() {
        return Err(CheckError::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(CheckError::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(CheckError::LeaseProvided);
    }
    Ok(())
}

/// Checks a delete request.
///
/// # Errors
/// An empty key.
pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), CheckError> {
    if request.key.is_empty() { Err(CheckError::EmptyKey) } else { Ok(()) }
}

/// Checks a txn request; `max_ops` is the server's limit (`--max-txn-ops`).
///
/// # Errors
/// The first problem in etcd's order: number of operations, keys of compares, each operation of both branches, then
/// duplicate changes of a key.
pub fn txn(request: &TxnRequest, max_ops: usize, rules: Rules) -> Result<(), CheckError> {
    check_ops(request, max_ops, TXN_LEVELS_MAX, rules)?;
    duplicates(&request.success)?;
    duplicates(&request.failure)?;
    Ok(())
}

/// Checks the number of operations, and each operation, depth first.
///
/// A nested txn may use the operations that its parent has left. Siblings each have the same budget.
fn check_ops(
    request: &TxnRequest,
    budget: usize,
    nesting: usize,
    rules: Rules,
) -> Result<(), CheckError> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    let rest = budget.checked_sub(ops).ok_or(CheckError::TooManyOps)?;
    let nesting = nesting.checked_sub(1).ok_or(CheckError::TooManyOps)?;
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(CheckError::EmptyKey);
    }
    for op in request.success.iter().chain(&request.failure) {
        match op.request.as_ref().ok_or(CheckError::NoOperation)? {
            Request::RequestRange(request) => range(request, rules)?,
            Request::RequestPut(request) => put(request)?,
            Request::RequestDeleteRange(request) => delete_range(request)?,
            Request::RequestTxn(request) => check_ops(request, rest, nesting, rules)?,
        }
    }
    Ok(())
}

/// Collects the keys that a list changes, and refuses a key that is changed twice.
///
/// etcd's order has visible effects:
/// - the deletes of this level are collected first, and its puts are checked last. So a put and a delete of the same key are
///   refused in either order;
/// - nested transactions are checked in order. A nested put is compared with all changes before it, but a nested delete is not:
///   `[txn{put a}, txn{delete a}]` passes, `[txn{delete a}, txn{put a}]` does not;
/// - the two branches of a nested transaction may put the same key, since only one of them runs;
/// - a delete of all keys from k on is ignored: `delete [a, ∞)` with `put b` passes.
fn duplicates(ops: &[RequestOp]) -> Result<ChangedKeys<'_>, CheckError> {
    let mut changed = ChangedKeys::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(request)) = &op.request {
            changed.delete(KeyRange::new(&request.key, &request.range_end));
        }
    }
    for op in ops {
        if let Some(Request::RequestTxn(request)) = &op.request {
            let success = duplicates(&request.success)?;
            let failure = duplicates(&request.failure)?;
            if changed.conflicts_with_puts_of(&success) || changed.conflicts_with_puts_of(&failure)
            {
                return Err(CheckError::DuplicateKey);
            }
            changed.merge(success);
            changed.merge(failure);
        }
    }
    for op in ops {
        if let Some(Request::RequestPut(request)) = &op.request
            && !changed.put(&request.key)
        {
            return Err(CheckError::DuplicateKey);
        }
    }
    Ok(changed)
}

#[cfg(test)]
mod tests;
