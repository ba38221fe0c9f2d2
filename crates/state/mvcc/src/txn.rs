//! Executes requests in etcd's order: the compares of the whole tree, checks of the selected branches, then their operations.
//!
//! - Every compare, including nested ones, sees the state before the transaction.
//! - Everything that can fail is checked before anything is written. 3.5 checks all puts first, then all ranges. 3.6 follows the
//!   order of the operations. This only affects which error is returned. Every member makes these checks, even if it has no
//!   client to answer: etcd up to 3.6 did not, and its members could diverge.
//! - Then the operations run in order. They only fail if this member's disk is damaged, which is fatal.
//! - Ranges and previous pairs are only read as far as the [`Allowance`] of the response goes. Compares and writes never depend on it.
//!
//! The decoder and [`proto::nested::TXN_LEVELS_MAX`] limit the nesting.

use std::cell::Cell;

use proto::{
    etcdserverpb::{
        Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
        RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
        response_op::Response,
    },
    mvccpb::KeyValue,
};

use crate::{
    Error, KeyRange, RequestError, StorageError, WriteTxn,
    allowance::Allowance,
    check::CheckError,
    index::Found,
    range::{RangePlan, message, parse},
    row::RowView,
    shared::{Source, Wanted},
};

/// Executes a put.
pub(crate) fn put(
    txn: &mut WriteTxn<'_>,
    request: &PutRequest,
    allowance: &Allowance<'_>,
) -> Result<PutResponse, Error> {
    let returns_previous = request.prev_kv && allowance.may_continue();
    let previous = if request.ignore_value || request.ignore_lease || returns_previous {
        get(&txn.source(), &request.key)?
    } else {
        None
    };
    let (mut value, mut lease) = (request.value.clone(), request.lease);
    if request.ignore_value || request.ignore_lease {
        let previous = previous.as_ref().ok_or(RequestError::KeyNotFound)?;
        if request.ignore_value {
            value = previous.value.clone();
        }
        if request.ignore_lease {
            lease = previous.lease;
        }
    }
    txn.put(&request.key, &value, lease);
    Ok(PutResponse {
        header: header(txn.revision()),
        prev_kv: previous.filter(|pair| {
            returns_previous && allowance.hold(response_cost(pair.key.len() + pair.value.len(), 1))
        }),
    })
}

/// Executes a delete.
pub(crate) fn delete_range(
    txn: &mut WriteTxn<'_>,
    request: &DeleteRangeRequest,
    allowance: &Allowance<'_>,
) -> Result<DeleteRangeResponse, Error> {
    let range = KeyRange::new(&request.key, &request.range_end);
    let mut prev_kvs = Vec::new();
    if request.prev_kv && allowance.may_continue() {
        let source = txn.source().within(allowance);
        source.scan(range, source.at, &mut |_, _| Wanted::Yes, &mut |run| {
            for found in run {
                let row = source.row(found.modified)?;
                if !allowance.hold(response_cost(row.len(), 1)) {
                    break;
                }
                prev_kvs.push(message(&row, *found, &source.view)?);
            }
            Ok(())
        })?;
    }
    let deleted = txn.delete_range(range);
    Ok(DeleteRangeResponse { header: header(txn.revision()), deleted, prev_kvs })
}

/// Executes a txn that may write.
pub(crate) fn write(
    txn: &mut WriteTxn<'_>,
    request: &TxnRequest,
    lease_exists: &dyn Fn(i64) -> bool,
    allowance: &Allowance<'_>,
) -> Result<TxnResponse, Error> {
    let selected = select_and_check(&txn.source(), request, lease_exists)?;
    let mut response = run(&selected, &mut |op| match op {
        Request::RequestRange(request) if allowance.may_continue() => {
            Ok(Response::ResponseRange(range(&txn.source().within(allowance), request)?))
        }
        Request::RequestRange(_) => Ok(Response::ResponseRange(RangeResponse::default())),
        Request::RequestPut(request) => Ok(Response::ResponsePut(put(txn, request, allowance)?)),
        Request::RequestDeleteRange(request) => {
            Ok(Response::ResponseDeleteRange(delete_range(txn, request, allowance)?))
        }
        Request::RequestTxn(_) => Err(malformed()),
    })?;
    response.header = header(txn.revision());
    Ok(response)
}

/// Fails if [`write()`] would refuse the txn in this state.
pub(crate) fn check_write(
    source: &Source<'_>,
    request: &TxnRequest,
    lease_exists: &dyn Fn(i64) -> bool,
) -> Result<(), Error> {
    select_and_check(source, request, lease_exists).map(drop)
}

/// Evaluates the compares of a txn that may write, and checks the operations that they select.
fn select_and_check<'r>(
    source: &Source<'_>,
    request: &'r TxnRequest,
    lease_exists: &dyn Fn(i64) -> bool,
) -> Result<SelectedBranches<'r>, Error> {
    let selected = SelectedBranches::choose(source, request)?;
    let mut deleted = Vec::new();
    if source.rules().checks_in_order {
        selected.check(&mut |op| {
            check_put(source, op, lease_exists, &mut deleted)?;
            check_range(source, op)
        })?;
    } else {
        selected.check(&mut |op| check_put(source, op, lease_exists, &mut deleted))?;
        selected.check(&mut |op| check_range(source, op))?;
    }
    Ok(selected)
}

/// Executes a read-only txn.
pub(crate) fn read(source: &Source<'_>, request: &TxnRequest) -> Result<TxnResponse, Error> {
    let selected = SelectedBranches::choose(source, request)?;
    selected.check(&mut |op| check_range(source, op))?;
    let mut response = run(&selected, &mut |op| match op {
        Request::RequestRange(request) => Ok(Response::ResponseRange(range(source, request)?)),
        Request::RequestPut(_) | Request::RequestDeleteRange(_) | Request::RequestTxn(_) => {
            Err(malformed())
        }
    })?;
    response.header = header(source.current);
    Ok(response)
}

/// The selected branches of a tree of txns, as decided by their compares.
struct SelectedBranches<'r> {
    succeeded: bool,
    ops: &'r [RequestOp],
    /// The nested txns among `ops`, in order.
    nested: Vec<SelectedBranches<'r>>,
}

impl<'r> SelectedBranches<'r> {
    /// Evaluates the compares of a txn, and those of the txns nested in its selected branch.
    fn choose(source: &Source<'_>, request: &'r TxnRequest) -> Result<Self, Error> {
        let mut succeeded = true;
        for compare in &request.compare {
            if !holds(source, compare)? {
                succeeded = false;
                break;
            }
        }
        let ops = if succeeded { &request.success } else { &request.failure };
        let mut nested = Vec::new();
        for op in ops {
            if let Some(Request::RequestTxn(request)) = &op.request {
                nested.push(SelectedBranches::choose(source, request)?);
            }
        }
        Ok(SelectedBranches { succeeded, ops, nested })
    }

    /// Calls `check` for every operation that will run, in order.
    fn check(&self, check: &mut dyn FnMut(&'r Request) -> Result<(), Error>) -> Result<(), Error> {
        let mut nested = self.nested.iter();
        for op in self.ops {
            match op.request.as_ref().ok_or_else(malformed)? {
                Request::RequestTxn(_) => nested.next().ok_or_else(malformed)?.check(check)?,
                op @ (Request::RequestRange(_)
                | Request::RequestPut(_)
                | Request::RequestDeleteRange(_)) => check(op)?,
            }
        }
        Ok(())
    }
}

/// Runs the operations of the selected branches. The headers of nested responses stay empty, as in etcd.
fn run(
    selected: &SelectedBranches<'_>,
    execute: &mut dyn FnMut(&Request) -> Result<Response, Error>,
) -> Result<TxnResponse, Error> {
    let mut nested = selected.nested.iter();
    let mut responses = Vec::with_capacity(selected.ops.len());
    for op in selected.ops {
        let response = match op.request.as_ref().ok_or_else(malformed)? {
            Request::RequestTxn(_) => {
                Response::ResponseTxn(run(nested.next().ok_or_else(malformed)?, execute)?)
            }
            op @ (Request::RequestRange(_)
            | Request::RequestPut(_)
            | Request::RequestDeleteRange(_)) => execute(op)?,
        };
        responses.push(ResponseOp { response: Some(response) });
    }
    Ok(TxnResponse {
        header: Some(ResponseHeader::default()),
        succeeded: selected.succeeded,
        responses,
    })
}

/// Executes a range inside a txn. Its revision has been checked.
fn range(source: &Source<'_>, request: &RangeRequest) -> Result<RangeResponse, Error> {
    if !source.fits(0) {
        return Ok(RangeResponse::default());
    }
    let plan = RangePlan::new(request, source.rules()).map_err(RequestError::Malformed)?;
    let at = if request.revision <= 0 { source.at } else { request.revision };
    let answer = plan.answer(source, KeyRange::new(&request.key, &request.range_end), at)?;
    if !source.hold(response_cost(answer.kvs.encoded().len(), answer.kvs.len())) {
        return Ok(RangeResponse::default());
    }
    Ok(answer.into_response()?)
}

/// Returns the memory that pairs take in a response: as messages, and once more when the response is encoded.
fn response_cost(bytes: usize, pairs: usize) -> usize {
    2 * bytes + pairs * size_of::<KeyValue>()
}

/// Checks that the key and the lease required by a put exist, in the state before the txn. `deleted` collects the
/// deletes before the put.
///
/// The gap in the duplicate check allows a put with `ignore_value` after a delete of its key. That crashes etcd. Here
/// the txn is refused before anything is written.
fn check_put<'r>(
    source: &Source<'_>,
    op: &'r Request,
    lease_exists: &dyn Fn(i64) -> bool,
    deleted: &mut Vec<KeyRange<'r>>,
) -> Result<(), Error> {
    match op {
        Request::RequestPut(request) => {
            let lacks_lease = request.lease != 0 && !lease_exists(request.lease);
            let no_lease = || RequestError::LeaseNotFound { lease: request.lease };
            if lacks_lease && source.rules().checks_leases_first {
                return Err(no_lease().into());
            }
            if request.ignore_value || request.ignore_lease {
                let is_deleted = deleted.iter().any(|range| range.contains(&request.key));
                if is_deleted || source.find(&request.key, source.at)?.is_none() {
                    return Err(RequestError::KeyNotFound.into());
                }
            }
            if lacks_lease {
                return Err(no_lease().into());
            }
        }
        Request::RequestDeleteRange(request) => {
            deleted.push(KeyRange::new(&request.key, &request.range_end))
        }
        Request::RequestRange(_) | Request::RequestTxn(_) => {}
    }
    Ok(())
}

/// Checks the revision of a range. Unlike outside a txn, a negative one does not mean the newest (a quirk of etcd): -5
/// counts as compacted, and so does -1 after the first compaction.
fn check_range(source: &Source<'_>, op: &Request) -> Result<(), Error> {
    let Request::RequestRange(request) = op else { return Ok(()) };
    RangePlan::new(request, source.rules()).map_err(RequestError::Malformed)?;
    let requested = request.revision;
    if requested > source.current {
        Err(RequestError::FutureRevision { requested, current: source.current }.into())
    } else if requested != 0 && requested < source.compacted {
        Err(RequestError::Compacted { requested, compacted: source.compacted }.into())
    } else {
        Ok(())
    }
}

/// Evaluates one compare: it must hold for every key of its range.
fn holds(source: &Source<'_>, compare: &Compare) -> Result<bool, Error> {
    let range = KeyRange::new(&compare.key, &compare.range_end);
    let target = CompareTarget::try_from(compare.target);
    let holds = Cell::new(true);
    let mut seen = false;
    let target = target.ok();
    match range {
        KeyRange::Single(key) => {
            if let Some(found) = source.find(key, source.at)? {
                seen = true;
                holds.set(pair(source, target, found, compare)?);
            }
        }
        KeyRange::Until(..) | KeyRange::From(_) => {
            // Comparing may require rows, so the pairs are compared in runs, without holding the index lock.
            let mut want = |_: &[u8], _| if holds.get() { Wanted::Yes } else { Wanted::NoMore };
            source.scan(range, source.at, &mut want, &mut |run| {
                seen = true;
                for found in run {
                    if !pair(source, target, *found, compare)? {
                        holds.set(false);
                        break;
                    }
                }
                Ok(())
            })?;
        }
    }
    if seen {
        return Ok(holds.get());
    }
    // A missing key counts as a pair of zeros. But a missing value is not an empty value.
    if target == Some(CompareTarget::Value) {
        return Ok(false);
    }
    Ok(compare_pair(compare, target, &RowView::default()))
}

/// Evaluates a compare for one pair. Reads its row only if the index lacks the compared field.
fn pair(
    source: &Source<'_>,
    target: Option<CompareTarget>,
    found: Found,
    compare: &Compare,
) -> Result<bool, StorageError> {
    match target {
        Some(CompareTarget::Value | CompareTarget::Lease) => {
            let row = source.row(found.modified)?;
            Ok(compare_pair(compare, target, &parse(&row, found.modified, &source.view)?))
        }
        Some(CompareTarget::Version | CompareTarget::Create | CompareTarget::Mod) | None => {
            let known = RowView {
                create_revision: found.created,
                mod_revision: found.modified.main,
                version: found.version,
                ..RowView::default()
            };
            Ok(compare_pair(compare, target, &known))
        }
    }
}

/// Compares one pair. A missing operand, or one of another kind than the target, counts as zero. An unknown target
/// counts as equal, and an unknown result as true.
fn compare_pair(compare: &Compare, target: Option<CompareTarget>, pair: &RowView<'_>) -> bool {
    let operand = compare.target_union.as_ref();
    let order = match target {
        Some(CompareTarget::Value) => {
            let value = match operand {
                Some(TargetUnion::Value(value)) => value.as_ref(),
                _ => &[],
            };
            pair.value.cmp(value)
        }
        Some(CompareTarget::Version) => pair.version.cmp(&match operand {
            Some(TargetUnion::Version(version)) => *version,
            _ => 0,
        }),
        Some(CompareTarget::Create) => pair.create_revision.cmp(&match operand {
            Some(TargetUnion::CreateRevision(revision)) => *revision,
            _ => 0,
        }),
        Some(CompareTarget::Mod) => pair.mod_revision.cmp(&match operand {
            Some(TargetUnion::ModRevision(revision)) => *revision,
            _ => 0,
        }),
        Some(CompareTarget::Lease) => pair.lease.cmp(&match operand {
            Some(TargetUnion::Lease(lease)) => *lease,
            _ => 0,
        }),
        None => std::cmp::Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}

/// Reads one pair.
fn get(source: &Source<'_>, key: &[u8]) -> Result<Option<KeyValue>, StorageError> {
    let Some(found) = source.find(key, source.at)? else { return Ok(None) };
    message(&source.row(found.modified)?, found, &source.view).map(Some)
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

/// The operation has no kind, or writes in a read-only txn. `check` and the server's routing refuse both earlier.
fn malformed() -> Error {
    RequestError::Malformed(CheckError::NoOperation).into()
}
