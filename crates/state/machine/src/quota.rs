//! The backend quota: the estimated size of requests, and whether there is room for them.
//!
//! All members use etcd's estimates. Whether *this* member's backend exceeds its quota is local: the member still
//! executes the request, returns an error to the client, and proposes an alarm. Once that alarm is committed, all
//! members refuse requests that need space.
//!
//! The size compared with the quota is that of the file after the next commit
//! ([`backend::Reader::size_when_committed`]): during a commit or a defragmentation, new writes are in memory only.
//!
//! Upstream: `server/storage/quota.go`, `server/etcdserver/apply.go` (3.5.36). Differs: etcd compares the current file size.

use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op};

/// Estimated size of a lease, as in etcd.
pub const LEASE_COST_BYTES: u64 = 64;

/// Estimated size of a key-value pair in addition to its key and value, as in etcd.
const PAIR_OVERHEAD_BYTES: u64 = 256;

/// etcd's default quota: 2 GiB.
pub const DEFAULT_QUOTA_BYTES: u64 = 2 * 1024 * 1024 * 1024;

/// Size limit of this member's backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// `None` for no limit.
    limit_bytes: Option<u64>,
}

impl Quota {
    /// Converts `--quota-backend-bytes`: 0 means the default, a negative number no limit.
    #[must_use]
    pub fn from_flag(bytes: i64) -> Self {
        let limit_bytes = match u64::try_from(bytes) {
            Ok(0) => Some(DEFAULT_QUOTA_BYTES),
            Ok(limit) => Some(limit),
            Err(_) => None,
        };
        Self { limit_bytes }
    }

    /// Returns the limit, if there is one.
    #[must_use]
    pub fn limit_bytes(self) -> Option<u64> {
        self.limit_bytes
    }

    /// Whether a backend of this size has room for a request of this cost. Requests that cost nothing always fit.
    #[must_use]
    pub fn has_room(self, backend_bytes: u64, cost_bytes: u64) -> bool {
        cost_bytes == 0
            || self.limit_bytes.is_none_or(|limit| backend_bytes.saturating_add(cost_bytes) < limit)
    }
}

/// Returns the estimated size of a put.
#[must_use]
pub fn put_cost(request: &PutRequest) -> u64 {
    PAIR_OVERHEAD_BYTES + request.key.len() as u64 + request.value.len() as u64
}

/// Returns the estimated size of a transaction: that of its larger branch.
#[must_use]
pub fn txn_cost(request: &TxnRequest) -> u64 {
    branch_cost(&request.success).max(branch_cost(&request.failure))
}

/// Returns the estimated size of a request for keys or leases, and `None` for other requests.
#[must_use]
pub fn request_cost(op: &Op) -> Option<u64> {
    if let Op::Put(request) = op {
        Some(put_cost(request))
    } else if let Op::Txn(request) = op {
        Some(txn_cost(request))
    } else if matches!(op, Op::LeaseGrant(_)) {
        Some(LEASE_COST_BYTES)
    } else {
        matches!(op, Op::DeleteRange(_) | Op::Compaction(_) | Op::LeaseRevoke(_)).then_some(0)
    }
}

fn branch_cost(ops: &[RequestOp]) -> u64 {
    ops.iter()
        .map(|op| match &op.request {
            Some(request_op::Request::RequestPut(put)) => put_cost(put),
            Some(request_op::Request::RequestTxn(txn)) => txn_cost(txn),
            Some(
                request_op::Request::RequestRange(_) | request_op::Request::RequestDeleteRange(_),
            )
            | None => 0,
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn put(value_len: usize) -> RequestOp {
        let put = PutRequest {
            key: Bytes::from_static(b"k"),
            value: vec![0; value_len].into(),
            ..Default::default()
        };
        RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    }

    #[test]
    fn txn_cost_is_that_of_the_larger_branch() {
        let txn = TxnRequest {
            success: vec![put(1), put(2)],
            failure: vec![put(300)],
            ..Default::default()
        };
        assert_eq!(txn_cost(&txn), 557);
        let nested = TxnRequest {
            success: vec![RequestOp { request: Some(request_op::Request::RequestTxn(txn)) }],
            ..Default::default()
        };
        assert_eq!(txn_cost(&nested), 557);
    }

    #[test]
    fn quota_includes_the_cost_of_the_request() {
        let quota = Quota::from_flag(1000);
        assert!(quota.has_room(900, 99));
        assert!(!quota.has_room(900, 100));
        assert!(quota.has_room(5000, 0));
        assert!(Quota::from_flag(-1).has_room(u64::MAX, 1));
        assert!(Quota::from_flag(0).has_room(0, DEFAULT_QUOTA_BYTES - 1));
        assert!(!Quota::from_flag(0).has_room(0, DEFAULT_QUOTA_BYTES));
    }
}
