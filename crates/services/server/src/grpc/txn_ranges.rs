//! Refuses a write txn before it is proposed, if one of its ranges will fail.
//!
//! A member of etcd 3.5 or 3.6 removes the top-level ranges of a txn before it applies it, unless its own client waits for the
//! response. So it does not notice a compacted or future revision or a missing read permission, and executes writes that this
//! member refuses. It does the same when it replays our WAL. A txn that never enters the log cannot make members diverge.
//!
//! The refusal is a linearizable read, and returns the error that apply would return. Other txns are proposed as usual, and pay
//! for a read index only if a range names a revision. The check misses a compaction that commits between it and the txn, and a change
//! of permissions or alarms that this member has not applied yet.
//!
//! Upstream: `removeNeedlessRangeReqs` in `server/etcdserver` (3.5.37, 3.6.18); fixed in 3.7.0 (etcd PR 21432).

use std::sync::Arc;

use lease::LeaseId;
use machine::{Version, quota};
use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::{RangeRequest, TxnRequest};
use tonic::Status;

use super::large_reads::LargeReads;
use super::status;
use crate::access::{Credentials, Identity};
use crate::state::Server;

/// Returns the error with which apply would refuse `txn`, if etcd members might execute it nevertheless. Otherwise returns the
/// caller's identity, if it was established and is still current.
pub(super) async fn check(
    server: &Arc<Server>,
    large_reads: &LargeReads,
    credentials: &Credentials,
    txn: &TxnRequest,
) -> Result<Option<Identity>, Status> {
    let names_revision = ranges(txn).any(|range| range.revision != 0);
    let needs_permission = server.access.is_enabled() && ranges(txn).next().is_some();
    if !(names_revision || needs_permission) || !may_be_stripped(server, txn) {
        return Ok(None);
    }
    let identity = server.access.identify(credentials).await.map_err(status::of_auth)?;
    let caller = Identity::caller(identity.as_ref());
    if !names_revision && server.access.rights().check_txn(caller, txn, &|_, _| None).is_ok() {
        return Ok(identity);
    }
    // Boxed, so that other txns do not pay for the size of this future.
    Box::pin(check_at_read_index(server, large_reads, credentials, txn, names_revision)).await?;
    Ok(None)
}

fn ranges(txn: &TxnRequest) -> impl Iterator<Item = &RangeRequest> {
    txn.success.iter().chain(&txn.failure).filter_map(|op| match &op.request {
        Some(TxnOp::RequestRange(range)) => Some(range),
        Some(TxnOp::RequestPut(_) | TxnOp::RequestDeleteRange(_) | TxnOp::RequestTxn(_)) | None => {
            None
        }
    })
}

/// Whether a member of this cluster may execute `txn` without its ranges. All members refuse a txn that an alarm forbids.
fn may_be_stripped(server: &Server, txn: &TxnRequest) -> bool {
    let cluster = server.cluster.get();
    cluster.membership.version().is_none_or(Version::strips_txn_ranges)
        && cluster.alarms.restriction().check(quota::txn_cost(txn)).is_ok()
}

async fn check_at_read_index(
    server: &Arc<Server>,
    large_reads: &LargeReads,
    credentials: &Credentials,
    txn: &TxnRequest,
    names_revision: bool,
) -> Result<(), Status> {
    server.raft.linearizable().await.map_err(|refusal| status::of(&refusal))?;
    if server.access.is_enabled() {
        let identity = server.access.identify(credentials).await.map_err(status::of_auth)?;
        let leased = |id, from: &[u8]| server.leases.first_key_from(id, from);
        let rights = server.access.rights();
        rights
            .check_txn(Identity::caller(identity.as_ref()), txn, &leased)
            .map_err(status::of_auth)?;
    }
    if !names_revision {
        return Ok(());
    }
    let (server, txn) = (Arc::clone(server), txn.clone());
    let checking = large_reads.run(move |meter| {
        // The lessor may be ahead of the store's view, so a missing lease is no reason to refuse the txn here. It only decides
        // which error comes first.
        let store = &server.storage.store;
        match store.check_write_txn(&txn, &|_| true, meter) {
            Err(mvcc::Error::Request(_)) => store.check_write_txn(
                &txn,
                &|id| server.leases.lessor().contains(LeaseId(id)),
                meter,
            ),
            checked @ (Ok(_) | Err(mvcc::Error::Storage(_))) => checked,
        }
    });
    checking.await.map(drop)
}
