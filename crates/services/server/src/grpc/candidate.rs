//! The queue of a lock or an election. Each candidate has a key under a common prefix, named after its lease. The candidate with the
//! oldest key holds the lock, or is the leader.
//!
//! A key belongs to a lease, not to a call. A client that times out repeats its call with the same lease, at any member, and both calls
//! share the key. A member knows nothing of the calls at other members, and those only read the key. So the rule for a call that ends
//! without its turn is:
//!
//! **Its key is deleted only while an older key exists**, which the same transaction checks. No call can have returned the key then.
//!
//! Example: `a` holds the lock, and the call of `b` is cancelled. If the deletion is applied before `a` unlocks, `b` leaves the queue.
//! Otherwise `b` holds the lock, as if only the response had been lost, until it unlocks or its lease ends.
//!
//! A call that waits at a member that stops fails, and leaves the queue by the same rule.
//!
//! Only a call that has granted its own lease shares its key with no other, and always deletes it.
//!
//! Upstream: `client/v3/concurrency` (3.5). Differs: etcd deletes the key of a cancelled call in any case, which can give a lock two
//! holders, and does not repeat a deletion that times out.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use proto::etcdserverpb::compare::CompareResult;
use proto::etcdserverpb::range_request::SortOrder;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    Compare, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, WatchCreateRequest,
};
use proto::mvccpb::event::EventType;
use rpc::errors::Error;
use tonic::Status;

use super::local_client::{
    Caller, as_client_error, created_at, delete_op, end_of, found_by, key_of, oldest_below,
    prefix_of, put_op, range_op, revision_of,
};
use super::watch::LOGIN_ENDED;

/// A call that has got the lock, or the leadership.
#[derive(Debug)]
pub(super) struct Turn {
    pub(super) key: Bytes,
    pub(super) create_revision: i64,
    pub(super) lease: i64,
    /// Header of the transaction that created or found the key.
    pub(super) joined: Option<ResponseHeader>,
    /// Header of the request that showed that the key is the oldest.
    pub(super) won: Option<ResponseHeader>,
}

/// Queues a lease under a name, and waits until its key is the oldest. With lease 0, a new one is granted. A campaign has a `value`, which
/// replaces that of an existing key. Returns `None` as soon as the key is gone, for example because its lease has ended.
pub(super) async fn take_turn(
    caller: Caller,
    name: &[u8],
    lease: i64,
    value: Option<Bytes>,
) -> Result<Option<Turn>, Status> {
    let (has_own_lease, prefix) = (lease == 0, prefix_of(name));
    let lease = caller.lease(lease).await?;
    let place = Place { caller, key: key_of(&prefix, lease), prefix, lease, has_own_lease };
    let server = place.caller.server();
    let _in_queue = server.lock_calls.subscribe();
    let mut candidate = place.join(value.clone()).await?;
    loop {
        let turn = tokio::select! {
            biased;
            turn = candidate.wait(value.as_ref()) => turn?,
            () = server.health.stopping.wait_for(true) => {
                // This is the last chance to propose. The response waits, so that a repeated call elsewhere comes after the deletion.
                candidate.leaves = false;
                place.delete(candidate.create_revision).await;
                return Err(Error::Stopped.into());
            }
        };
        if turn.is_some() {
            return Ok(turn);
        }
        if candidate.has_created_key || !place.caller.may_repeat() {
            return Ok(None);
        }
        // The key was that of an earlier call, whose deletion has arrived only now. If the client has left, it may be its own unlock.
        candidate = match place.join(value.clone()).await {
            Err(error) if error.message() == Error::LeaseNotFound.message() => return Ok(None),
            joined => joined?,
        };
    }
}

/// The key of a lease in a queue.
#[derive(Debug, Clone)]
struct Place {
    caller: Caller,
    prefix: Bytes,
    key: Bytes,
    lease: i64,
    /// Whether the call has granted the lease, so that no other call knows it.
    has_own_lease: bool,
}

impl Place {
    /// Creates the key, or reads it if it exists.
    ///
    /// If the client leaves, no further attempt begins. A task waits for the outcome of one that has begun, and drops its candidate.
    async fn join(&self, value: Option<Bytes>) -> Result<Candidate, Status> {
        let (place, interest) = (self.clone(), Arc::new(()));
        let caller = self.caller.while_wanted(Arc::downgrade(&interest));
        let oldest = range_op(oldest_below(&self.prefix));
        let create = put_op(self.key.clone(), value.unwrap_or_default(), self.lease);
        let request = TxnRequest {
            compare: vec![created_at(self.key.clone(), 0)],
            success: vec![create, oldest.clone()],
            failure: vec![range_op(self.own_key()), oldest],
        };
        let joining = tokio::spawn(async move {
            let joined = caller.txn(request).await?;
            let found = found_by(&joined, 0).first();
            let create_revision =
                found.map_or(revision_of(joined.header.as_ref()), |kv| kv.create_revision);
            let oldest = found_by(&joined, 1).first();
            Ok(Candidate {
                place,
                create_revision,
                header: joined.header,
                has_created_key: joined.succeeded,
                found_value: found.map(|kv| kv.value.clone()),
                was_oldest: oldest.is_none_or(|kv| kv.create_revision == create_revision),
                leaves: joined.succeeded,
            })
        });
        joining.await.unwrap_or_else(|error| Err(Status::internal(error.to_string())))
    }

    fn own_key(&self) -> RangeRequest {
        RangeRequest { key: self.key.clone(), ..RangeRequest::default() }
    }

    /// Takes the key with this create revision out of the queue.
    async fn delete(&self, create_revision: i64) {
        let (caller, request) = (&self.caller.for_cleanup(), self.leave(create_revision));
        if let Err(error) = through_outages(caller, || caller.txn(request.clone())).await {
            tracing::warn!(
                error = error.message(),
                "failed to delete the key of a cancelled lock or campaign"
            );
        }
    }

    /// Returns the transaction that takes the key with this create revision out of the queue, by the [module's rule](self).
    fn leave(&self, create_revision: i64) -> TxnRequest {
        let delete = TxnRequest {
            compare: vec![created_at(self.key.clone(), create_revision)],
            success: vec![delete_op(self.key.clone())],
            failure: Vec::new(),
        };
        if self.has_own_lease {
            return delete;
        }
        // A comparison of a range must hold for all its keys.
        let none_is_older = Compare {
            result: CompareResult::Greater.into(),
            range_end: end_of(&self.prefix),
            ..created_at(self.prefix.clone(), create_revision - 1)
        };
        TxnRequest {
            compare: vec![none_is_older],
            success: Vec::new(),
            failure: vec![RequestOp { request: Some(Op::RequestTxn(delete)) }],
        }
    }
}

/// A call whose key is in the queue.
#[derive(Debug)]
struct Candidate {
    place: Place,
    create_revision: i64,
    /// Header of the transaction that created or found the key.
    header: Option<ResponseHeader>,
    has_created_key: bool,
    /// The value of a key that existed already.
    found_value: Option<Bytes>,
    /// Whether that transaction found no older key.
    was_oldest: bool,
    /// Whether dropping this value leaves the queue. A call that finds a key only after its client has gone does not: that key is
    /// probably a later call's.
    leaves: bool,
}

impl Candidate {
    /// Sets the value, and waits until the key is the oldest. Returns `None` as soon as the key is gone.
    async fn wait(&mut self, value: Option<&Bytes>) -> Result<Option<Turn>, Status> {
        self.leaves = true;
        if let Some((found, value)) = self.found_value.as_ref().zip(value)
            && found != value
        {
            self.set_value(value.clone()).await?;
        } else if self.was_oldest {
            return Ok(Some(self.take_turn(self.header)));
        }
        let Place { caller, prefix, key, .. } = &self.place;
        // The newest of the older keys is the last to be deleted if the candidates finish in order.
        let newest_older = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: self.create_revision - 1,
            ..oldest_below(prefix)
        };
        loop {
            let older = read(caller, &newest_older).await?;
            // Read second: a key that exists now has existed all the time.
            let own = read(caller, &self.place.own_key()).await?;
            if own.kvs.first().is_none_or(|kv| kv.create_revision != self.create_revision) {
                self.leaves = false;
                return Ok(None);
            }
            let Some(kv) = older.kvs.first() else { return Ok(Some(self.take_turn(own.header))) };
            tokio::select! {
                deleted = wait_until_deleted(caller, kv.key.clone(), older.header) => deleted?,
                deleted = wait_until_deleted(caller, key.clone(), own.header) => deleted?,
            }
        }
    }

    /// Replaces the value of the key, unless the key is gone.
    async fn set_value(&self, value: Bytes) -> Result<(), Status> {
        let Place { caller, key, lease, .. } = &self.place;
        let request = TxnRequest {
            compare: vec![created_at(key.clone(), self.create_revision)],
            success: vec![put_op(key.clone(), value, *lease)],
            failure: Vec::new(),
        };
        caller.txn(request).await.map(drop)
    }

    fn take_turn(&mut self, won: Option<ResponseHeader>) -> Turn {
        self.leaves = false;
        let Place { key, lease, .. } = self.place.clone();
        Turn { key, create_revision: self.create_revision, lease, joined: self.header, won }
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        // Without a runtime the member has stopped. The key is then deleted when its lease ends.
        if !self.leaves || tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        let (place, create_revision) = (self.place.clone(), self.create_revision);
        let mut leaving = Box::pin(async move {
            let _in_queue = place.caller.server().lock_calls.subscribe();
            place.delete(create_revision).await;
        });
        // The first poll makes the proposal. An unlock that follows the cancellation at once must not overtake it.
        if leaving.as_mut().now_or_never().is_none() {
            self.place.caller.server().client_tasks.spawn(leaving);
        }
    }
}

async fn read(caller: &Caller, request: &RangeRequest) -> Result<RangeResponse, Status> {
    through_outages(caller, || caller.range(request.clone())).await
}

/// Repeats a request while the cluster has no quorum or is overloaded. The key outlasts that, and so must its call: a client that got an
/// error would not know of the lock that it gets later.
async fn through_outages<T, F: Future<Output = Result<T, Status>>>(
    caller: &Caller,
    request: impl Fn() -> F,
) -> Result<T, Status> {
    const PASSING: [Error; 5] = [
        // A proposal has found no leader.
        Error::ContextDeadlineExceeded,
        Error::Timeout,
        Error::TimeoutDueToLeaderFail,
        Error::TimeoutDueToConnectionLost,
        Error::RequestTooManyRequests,
    ];
    let is_passing =
        |error: &Status| PASSING.iter().any(|passing| passing.message() == error.message());
    loop {
        match request().await {
            Err(error) if is_passing(&error) => {}
            result => return result,
        }
        tokio::time::sleep(caller.server().config.heartbeat).await;
    }
}

/// Waits until a key that existed at the revision of `seen` is deleted. Also returns if the history since then is compacted, or the
/// caller's login has ended; the caller must then read again.
async fn wait_until_deleted(
    caller: &Caller,
    key: Bytes,
    seen: Option<ResponseHeader>,
) -> Result<(), Status> {
    let start_revision = revision_of(seen.as_ref());
    let request = WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() };
    let mut answers = caller.watch(request).await?;
    loop {
        let answer = match answers.message().await {
            Ok(Some(answer)) => answer,
            Ok(None) => return Err(Status::unknown("lost watcher waiting for delete")),
            // The next read fails with the error that a new call would get.
            Err(status) if status.message() == LOGIN_ENDED => return Ok(()),
            Err(status) => return Err(as_client_error(status)),
        };
        let is_deleted = |event: &proto::mvccpb::Event| event.r#type() == EventType::Delete;
        if answer.compact_revision != 0 || answer.events.iter().any(is_deleted) {
            return Ok(());
        }
        if answer.canceled {
            return Err(Status::unknown(answer.cancel_reason));
        }
    }
}
