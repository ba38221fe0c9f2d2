//! Audit fields of gRPC calls: their verdict, and the operations of a transaction.

use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::response_op::Response as TxnResult;
use proto::etcdserverpb::{TxnRequest, TxnResponse};
use rpc::errors::Error;
use tonic::{Code, Status};

use super::keys::{self, Op};
use crate::observe::audit::{Fields, List, Verdict};

/// Returns the verdict on a call that has failed, or was cancelled (`None`). `may_have_effect`: it is an admitted write.
pub(super) fn verdict(error: Option<&Status>, may_have_effect: bool) -> Verdict {
    let code = error.map_or(Code::Cancelled, Status::code);
    let message = error.map_or("", Status::message);
    let is = |known: Error| known.message() == message;
    if matches!(code, Code::PermissionDenied | Code::Unauthenticated)
        || [Error::UserEmpty, Error::AuthFailed, Error::AuthOldRevision].into_iter().any(is)
        // etcd does not translate these errors in some methods.
        || (code == Code::Unknown && message.starts_with("auth: "))
    {
        return Verdict::Denied;
    }
    // The request that exceeds the quota is executed, and gets the same error as those that the alarm refuses.
    let is_open = matches!(
        code,
        Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Unavailable
            | Code::Unknown
            | Code::Internal
            | Code::ResourceExhausted
    );
    if may_have_effect && is_open { Verdict::Unknown } else { Verdict::Failed }
}

/// Lists the operations of a transaction that [`keys::visit_txn`] finds. Without `includes_reads`, it leaves out ranges and comparisons.
pub(super) fn describe_txn(
    request: &TxnRequest,
    response: Option<&TxnResponse>,
    includes_reads: bool,
    verdict: Verdict,
    fields: &mut Fields,
) {
    let (mut operations, mut compares) =
        (List::new("ops", verdict), List::new("compares", verdict));
    keys::visit_txn(request, response, &mut |used| {
        if !used.is_write() && !includes_reads {
            return;
        }
        let Some(Op::Request(operation, result)) = used.op else {
            return compares.push(|entry| entry.key_range(used.key, used.end));
        };
        operations.push(|entry| {
            let (name, lease) = match operation {
                TxnOp::RequestPut(put) => ("put", put.lease),
                TxnOp::RequestDeleteRange(_) => ("delete", 0),
                TxnOp::RequestRange(_) | TxnOp::RequestTxn(_) => ("range", 0),
            };
            entry.text("op", name);
            entry.key_range(used.key, used.end);
            lease_id(lease, entry);
            if let Some(TxnResult::ResponseDeleteRange(response)) = result {
                entry.plain("deleted", response.deleted);
            }
        });
    });
    if let Some(response) = response {
        fields.plain("succeeded", response.succeeded);
    }
    fields.list(&operations);
    if !compares.is_empty() {
        fields.list(&compares);
    }
}

/// Adds the ID of a lease, unless it is 0.
pub(super) fn lease_id(id: i64, fields: &mut Fields) {
    if id != 0 {
        fields.id("lease_id", id);
    }
}

/// Adds peer URLs without their passwords.
pub(super) fn peer_urls(urls: &[String], fields: &mut Fields) {
    let shown = |url: &String| {
        address::Url::parse(url).map_or("(invalid)".to_owned(), |url| url.without_password())
    };
    fields.text("peer_urls", urls.iter().map(shown).collect::<Vec<_>>().join(","));
}
