//! Audit fields of gRPC calls: their verdict, and the operations of a transaction.

use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::response_op::Response as TxnResult;
use proto::etcdserverpb::{TxnRequest, TxnResponse};
use rpc::errors::Error;
use tonic::{Code, Status};

use crate::observe::audit::{Fields, Verdict};

/// Most operations of a transaction that are listed. By default a branch has at most 128.
const OPERATIONS_MAX: usize = 256;
/// The list ends when it has this size. Large records would push others out of the buffer and the rotated files, and anybody can cause a denial.
const LIST_BYTES_MAX: usize = 64 << 10;
const DENIED_LIST_BYTES_MAX: usize = 512;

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

/// Lists the operations of a transaction, nested ones included: those that were executed, or all if there is no response. Ranges are listed only
/// in a transaction that cannot write.
pub(super) fn describe_txn(
    request: &TxnRequest,
    response: Option<&TxnResponse>,
    is_read_only: bool,
    verdict: Verdict,
    fields: &mut Fields,
) {
    let (mut listed, mut omitted) = (Vec::new(), 0);
    let mut room = if verdict == Verdict::Denied { DENIED_LIST_BYTES_MAX } else { LIST_BYTES_MAX };
    // Without recursion, because transactions can be nested deeply.
    let mut pending = vec![(request, response)];
    while let Some((txn, response)) = pending.pop() {
        let (first, second): (&[_], &[_]) = match response {
            Some(response) if response.succeeded => (&txn.success, &[]),
            Some(_) => (&txn.failure, &[]),
            None => (&txn.success, &txn.failure),
        };
        for (at, operation) in first.iter().chain(second).enumerate() {
            let result =
                response.and_then(|response| response.responses.get(at)?.response.as_ref());
            let (name, key, end, lease): (_, _, &[u8], _) = match &operation.request {
                Some(TxnOp::RequestPut(put)) => ("put", &put.key, b"", put.lease),
                Some(TxnOp::RequestDeleteRange(delete)) => {
                    ("delete", &delete.key, &delete.range_end, 0)
                }
                Some(TxnOp::RequestRange(range)) if is_read_only => {
                    ("range", &range.key, &range.range_end, 0)
                }
                Some(TxnOp::RequestTxn(nested)) => {
                    pending.push((
                        nested,
                        if let Some(TxnResult::ResponseTxn(response)) = result {
                            Some(response)
                        } else {
                            None
                        },
                    ));
                    continue;
                }
                Some(TxnOp::RequestRange(_)) | None => continue,
            };
            if listed.len() == OPERATIONS_MAX || room == 0 {
                omitted += 1;
                continue;
            }
            let mut entry = Fields::default();
            entry.text("op", name);
            entry.key_range(key, end);
            lease_id(lease, &mut entry);
            if let Some(TxnResult::ResponseDeleteRange(response)) = result {
                entry.plain("deleted", response.deleted);
            }
            room = room.saturating_sub(entry.len_bytes());
            listed.push(entry);
        }
    }
    if let Some(response) = response {
        fields.plain("succeeded", response.succeeded);
    }
    fields.list("ops", &listed);
    if omitted > 0 {
        fields.plain("ops_omitted", omitted);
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
