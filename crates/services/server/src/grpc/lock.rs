//! The Lock service. The client with the oldest key under the lock's name holds the lock, until it unlocks or its lease ends.
//!
//! Unlock deletes the key. As in etcd, it does not check that the caller holds the lock.
//!
//! Upstream: `server/etcdserver/api/v3lock`, `client/v3/concurrency/mutex.go` (3.5).

use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::Status;

use super::call::Call;
use super::candidate;
use super::local_client::Caller;

pub(super) async fn lock(call: &Call, request: LockRequest) -> Result<LockResponse, Status> {
    let LockRequest { name, lease } = request;
    let caller = Caller::new(call).authenticated().await?;
    let turn = candidate::take_turn(caller, &name, lease, None).await?;
    let turn = turn.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
    Ok(LockResponse { header: turn.won, key: turn.key })
}

pub(super) async fn unlock(call: &Call, request: UnlockRequest) -> Result<UnlockResponse, Status> {
    let UnlockRequest { key } = request;
    let caller = Caller::new(call);
    let deleted = caller.delete(key).await?;
    Ok(UnlockResponse { header: deleted.header })
}
