//! Refuses the deletion of a range, also in a transaction, if this member's volume has no space for its tombstones.
//!
//! A deletion takes space before a compaction frees any. If it does not fit, no later commit does, so the member would wait for more
//! space, or for a compaction that drops the tombstones.
//!
//! Upstream: none. etcd exits when the commit fails.

use mvcc::KeyRange;
use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::{DeleteRangeRequest, TxnRequest};
use tokio::task::spawn_blocking;
use tonic::Status;

use super::call::Call;
use super::status;

/// Size of a tombstone without its key.
const TOMBSTONE_BYTES: u64 = 40;

/// Returns the deletions of ranges in both branches of a transaction, at any depth.
pub(super) fn ranges(request: &TxnRequest) -> Vec<&DeleteRangeRequest> {
    let mut found = Vec::new();
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(TxnOp::RequestDeleteRange(delete)) if !delete.range_end.is_empty() => {
                found.push(delete)
            }
            Some(TxnOp::RequestTxn(nested)) => found.extend(ranges(nested)),
            Some(TxnOp::RequestDeleteRange(_) | TxnOp::RequestPut(_) | TxnOp::RequestRange(_))
            | None => {}
        }
    }
    found
}

/// Fails if the tombstones of this request would not fit.
pub(super) async fn check(call: &Call, request: &DeleteRangeRequest) -> Result<(), Status> {
    let server = call.server();
    let space = server.storage.volumes.space();
    if space.fits_tombstones(space.db_bytes) {
        return Ok(());
    }
    let (store, key, end) =
        (server.storage.store.clone(), request.key.clone(), request.range_end.clone());
    let measuring = server.access.read(
        call.credentials(),
        |rights, caller| rights.check_write(caller, &request.key, &request.range_end),
        // In a block, so that the scan starts after the permission check.
        async { spawn_blocking(move || store.key_lengths(KeyRange::new(&key, &end))).await },
    );
    // The proposal reports a missing permission, in the order of etcd's checks.
    let Ok(measured) = measuring.await else { return Ok(()) };
    let measured = measured.map_err(|error| Status::internal(error.to_string()))?;
    let (count, key_bytes) = measured.map_err(|error| status::of_read(&error))?;
    if space.fits_tombstones(key_bytes + count * TOMBSTONE_BYTES) {
        return Ok(());
    }
    Err(Status::resource_exhausted(format!(
        "not enough disk space to delete {count} keys at once; delete them in parts, and compact after each"
    )))
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{PutRequest, RequestOp};
    use rpc::etcdserverpb::kv_client::KvClient;

    use super::*;
    use crate::member::faulty::FaultyDisk;
    use crate::member::unconnected;

    #[tokio::test(flavor = "multi_thread")]
    async fn deletion_whose_tombstones_do_not_fit_is_refused_and_a_part_of_it_is_not() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::new());
        // Too little for the next WAL segment.
        disk.set_free_bytes(Some(60_000_000));
        let (member, routes) =
            unconnected::start_on_disk(unconnected::config(dir.path()), &disk).await;
        let mut kv = KvClient::new(routes);
        for number in 0..500 {
            let padding = "x".repeat(if number < 300 { 0 } else { 50_000 });
            let key = format!("{number:03}{padding}").into();
            kv.put(PutRequest { key, ..PutRequest::default() }).await.unwrap();
        }
        unconnected::server(&member).raft.commit().await.unwrap();
        disk.set_free_bytes(Some(12_000_000));
        let up_to = |end: &'static str| DeleteRangeRequest {
            key: "0".into(),
            range_end: end.into(),
            prev_kv: false,
        };
        let refusal = kv.delete_range(up_to("9")).await.unwrap_err();
        assert!(refusal.message().contains("to delete 500 keys at once"), "{refusal}");
        let success = vec![RequestOp { request: Some(TxnOp::RequestDeleteRange(up_to("9"))) }];
        let refusal = kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap_err();
        assert!(refusal.message().contains("to delete 500 keys at once"), "{refusal}");
        assert_eq!(kv.delete_range(up_to("1")).await.unwrap().into_inner().deleted, 100);
        member.stop().await;
    }
}
