//! The Lock service. The client with the oldest key under the lock's name holds the lock, until it unlocks or its lease ends.
//!
//! Unlock deletes the key. As in etcd, it does not check that the caller holds the lock.
//!
//! Upstream: `server/etcdserver/api/v3lock`, `client/v3/concurrency/mutex.go` (3.5).

use bytes::Bytes;
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::Status;

use super::call::Call;
use super::local_client::{self, Caller};

pub(super) async fn lock(call: &Call, request: LockRequest) -> Result<LockResponse, Status> {
    let LockRequest { name, lease } = request;
    let caller = Caller::new(call).authenticated().await?;
    let lease = caller.lease(lease).await?;
    let owner = local_client::range_op(local_client::oldest_below(&local_client::prefix_of(&name)));
    let (joined, mut candidate) = caller.join(&name, lease, Bytes::new(), Some(owner)).await?;
    let key = candidate.key.clone();
    let oldest = local_client::found_by(&joined, 1).first();
    if oldest.is_none_or(|owner| owner.create_revision == candidate.revision) {
        candidate.keep_key();
        return Ok(LockResponse { header: joined.header, key });
    }
    // After an error, dropping `candidate` deletes the key.
    let turn = candidate.wait().await?;
    candidate.keep_key();
    let header = turn.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
    Ok(LockResponse { header: Some(header), key })
}

pub(super) async fn unlock(call: &Call, request: UnlockRequest) -> Result<UnlockResponse, Status> {
    let UnlockRequest { key } = request;
    let caller = Caller::new(call);
    let deleted = caller.delete(key).await?;
    Ok(UnlockResponse { header: deleted.header })
}
