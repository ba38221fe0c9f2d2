//! The Lock service. The client with the oldest key under the lock's name holds the lock, until it unlocks or its lease ends.
//!
//! Unlock deletes the key. As in etcd, it does not check that the caller holds the lock.
//!
//! Upstream: `server/etcdserver/api/v3lock`, `client/v3/concurrency/mutex.go` (3.5).

use std::sync::Arc;

use proto::etcdserverpb::{RangeRequest, TxnRequest};
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use rpc::v3lockpb::lock_server::Lock;
use tonic::{Request, Response, Status};

use super::limits;
use super::local_client::{self, LocalClient};
use crate::state::Server;

/// Implements the generated `Lock` trait.
#[derive(Debug)]
pub(crate) struct Service {
    server: Arc<Server>,
    own: LocalClient,
}

impl Service {
    pub(super) fn new(server: &Arc<Server>, own: &LocalClient) -> Self {
        Self { server: Arc::clone(server), own: own.clone() }
    }
}

#[tonic::async_trait]
impl Lock for Service {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let (caller, LockRequest { name, lease }) = self.own.caller(request);
        let caller = caller.authenticated(&self.server).await?;
        let lease = caller.lease(lease).await?;
        let prefix = local_client::prefix_of(&name);
        let key = local_client::key_of(&prefix, lease);
        let own_key = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let owner = local_client::range_op(local_client::oldest_below(&prefix));
        let request = TxnRequest {
            compare: vec![local_client::created_at(key.clone(), 0)],
            success: vec![
                local_client::put_op(key.clone(), bytes::Bytes::new(), lease),
                owner.clone(),
            ],
            failure: vec![local_client::range_op(own_key.clone()), owner],
        };
        let (joined, mut candidate) = caller.join(prefix, key.clone(), request).await?;
        let oldest = local_client::found_by(&joined, 1).first();
        if oldest.is_none_or(|owner| owner.create_revision == candidate.revision) {
            candidate.keep_key();
            return Ok(Response::new(LockResponse { header: joined.header, key }));
        }
        if let Err(error) = candidate.wait().await {
            candidate.delete_key();
            return Err(error);
        }
        // The lease may have ended while the candidate waited, so read the key again. Until then, `candidate` still deletes
        // the key if the client leaves: without a response, the client would hold a lock that it does not know of.
        let found = match caller.range(own_key).await {
            Ok(found) => found,
            Err(error) => {
                candidate.delete_key();
                return Err(error);
            }
        };
        candidate.keep_key();
        if found.kvs.is_empty() {
            return Err(Status::unknown("mutex: session is expired"));
        }
        Ok(Response::new(LockResponse { header: found.header, key }))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let (caller, UnlockRequest { key }) = self.own.caller(request);
        let deleted = caller.delete(key).await?;
        Ok(Response::new(UnlockResponse { header: deleted.header }))
    }
}
