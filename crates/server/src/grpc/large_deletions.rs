//! Refuses the deletion of a range if this member's volume has no space for its tombstones.
//!
//! A deletion takes space before a compaction frees any. If it does not fit, no later commit does, so the member would wait until the
//! volume is enlarged. The size is estimated from the first keys of the range.
//!
//! Upstream: none. etcd exits when the commit fails.

use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::response_op::Response as TxnOpResponse;
use proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest};
use tonic::Status;

use super::call::Call;
use super::kv::read_store;

/// Number of keys from which the average length is taken.
const SAMPLE_KEYS: i64 = 256;

/// Size of a tombstone without its key.
const TOMBSTONE_BYTES: u64 = 40;

/// Fails if the tombstones of this request would not fit.
pub(super) async fn check(call: &Call, request: &DeleteRangeRequest) -> Result<(), Status> {
    let server = call.server();
    let space = server.storage.volumes.space();
    if space.fits_tombstones(space.db_bytes) {
        return Ok(());
    }
    let range = RangeRequest {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        limit: SAMPLE_KEYS,
        keys_only: true,
        ..RangeRequest::default()
    };
    let success = vec![RequestOp { request: Some(TxnOp::RequestRange(range)) }];
    let txn = TxnRequest { success, ..TxnRequest::default() };
    let sampling = server.access.read(
        call.credentials(),
        |rights, caller| rights.check_write(caller, &request.key, &request.range_end),
        read_store(call, &txn, mvcc::Reader::txn_if_quick, mvcc::Reader::txn_metered),
    );
    // The proposal reports a missing permission, in the order of etcd's checks.
    let Ok(sampled) = sampling.await else { return Ok(()) };
    let (mut response, _reservation) = sampled?;
    let Some(TxnOpResponse::ResponseRange(sample)) =
        response.responses.pop().and_then(|op| op.response)
    else {
        return Ok(());
    };
    let key_bytes: usize = sample.kvs.iter().map(|pair| pair.key.len()).sum();
    let average_bytes = key_bytes.checked_div(sample.kvs.len()).unwrap_or(0) as u64;
    let count = sample.count.unsigned_abs();
    if space.fits_tombstones(count * (average_bytes + TOMBSTONE_BYTES)) {
        return Ok(());
    }
    Err(Status::resource_exhausted(format!(
        "not enough disk space to delete {count} keys at once; delete them in parts, and compact after each"
    )))
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::PutRequest;
    use rpc::etcdserverpb::kv_client::KvClient;

    use super::*;
    use crate::member::faulty::FaultyDisk;
    use crate::member::unconnected;

    #[tokio::test(flavor = "multi_thread")]
    async fn deletion_whose_tombstones_do_not_fit_is_refused_and_a_part_of_it_is_not() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::new());
        let (member, routes) =
            unconnected::start_on_disk(unconnected::config(dir.path()), &disk).await;
        let mut kv = KvClient::new(routes);
        for number in 0..500 {
            let key = format!("{number:03}{}", "x".repeat(20_000)).into();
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
        assert_eq!(kv.delete_range(up_to("1")).await.unwrap().into_inner().deleted, 100);
        member.stop().await;
    }
}
