//! The v2 store of a member that emulates etcd 3.5, and the v2 requests in the log.
//!
//! Members of 3.5 apply v2 requests of clients even if they do not serve them (`--enable-v2`), and count the changes of the
//! membership in the same store. So this member does both, or it would give keys another index than the Go members of its cluster. The
//! store is small without v2 keys: only changes of the membership reach it, and no request of the v3 API does. Members of 3.6 and later
//! have no v2 store, and stop at a v2 request of a client.
//!
//! Two v2 requests come from members themselves: [`publication`] and [`cluster_version`]. etcd 3.6 has its own request types for them.
//! 3.5 and 3.6 accept both forms, but a 3.4 member stops at the new form and a 3.7 member at the old one.
//!
//! etcd 3.5 writes v2 requests directly into the log. This member wraps them in an `InternalRaftRequest`, which 3.4 to 3.6 accept too.
//!
//! Upstream: `server/etcdserver/server.go` (`publish`, `updateClusterVersionV2`, 3.5.30; `applyEntryNormal`, 3.4 to 3.6),
//! `apply_v2.go` (3.5.36).

use std::sync::Arc;
use std::time::Duration;

use locks::{Mutex, MutexGuard};
use proto::etcdserverpb::Request;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use v2store::{Condition, Event, Expiry, Store};

use crate::Version;
use crate::membership::{Membership, PeerChange, document};

/// Result of a v2 request that a client made. `None` if it has no answer.
pub type V2Outcome = Result<Option<Arc<Event>>, v2store::Error>;

/// The v2 store, shared by the machine (which changes it) and the services that read and watch it.
///
/// The lock is held for one request of the log, including a recursive deletion or an expiry of many keys. Local reads and snapshots hold it
/// only to find their node. No other lock is taken while it is held.
#[derive(Clone, Debug)]
pub struct SharedV2(Arc<Mutex<V2>>);

/// The store and its clock.
#[derive(Debug)]
pub struct V2 {
    /// The store.
    pub store: Store,
    /// The time since 1970 at which the clock of [`Machine::apply`](crate::Machine::apply) was 0. The `ttl` in answers depends on it,
    /// but nothing that members must agree on.
    pub epoch: Duration,
}

impl SharedV2 {
    pub(crate) fn new(store: Store) -> Self {
        Self(Arc::new(Mutex::new(V2 { store, epoch: Duration::ZERO })))
    }

    /// Locks the store.
    pub fn lock(&self) -> MutexGuard<'_, V2> {
        self.0.lock()
    }

    /// Locks the store if it is free.
    #[must_use]
    pub fn try_lock(&self) -> Option<MutexGuard<'_, V2>> {
        self.0.try_lock()
    }

    /// Returns the store's document for a raft snapshot.
    pub(crate) fn to_json(&self) -> String {
        let snapshot = self.lock().store.snapshot();
        backend::schema::to_go_json(&snapshot)
    }

    /// See [`Store::replace`].
    pub(crate) fn replace(&self, new: Store) {
        let old = self.lock().store.replace(new);
        drop(old);
    }

    /// Executes a request of a client.
    pub(crate) fn apply(&self, request: &Request, now: Duration) -> V2Outcome {
        // Client threads do not block on this lock: see `server::state::v2`.
        let mut v2 = self.0.lock_for_long();
        let now = v2.epoch + now;
        execute(&mut v2.store, request, now)
    }

    /// Records that a member was added, changed or removed, which the membership already shows.
    pub(crate) fn change_member(&self, change: &PeerChange, membership: &Membership) {
        warn_of(document::change_member(&mut self.lock().store, change, membership));
    }

    /// Records that a member has published its attributes.
    pub(crate) fn publish_member(&self, membership: &Membership, id: u64) {
        warn_of(document::publish_member(&mut self.lock().store, membership, id));
    }

    /// Records a new cluster version.
    pub(crate) fn set_version(&self, version: Version) {
        warn_of(document::set_version(&mut self.lock().store, version));
    }
}

/// The membership is checked before it changes, so the store refuses such a change only if it was damaged before.
pub(crate) fn warn_of(changed: Result<(), v2store::Error>) {
    if let Err(error) = changed {
        tracing::error!(error = %error, "the v2 store differs from the membership");
    }
}

/// Executes a v2 request. `now` is the time since 1970.
///
/// # Errors
/// The store refuses the request, as the stores of all members do.
pub fn execute(store: &mut Store, request: &Request, now: Duration) -> V2Outcome {
    let Request { method, path, val, .. } = request;
    let expiry = Expiry {
        at: match request.expiration {
            0 => None,
            // A TTL that overflows gives a time before 1970. etcd's next step deletes the node.
            at => Some(Duration::from_nanos(u64::try_from(at).unwrap_or(1))),
        },
        is_refresh: request.refresh == Some(true),
    };
    let condition = Condition { value: &request.prev_value, index: request.prev_index };
    let has_condition = !condition.value.is_empty() || condition.index > 0;
    let value = (!request.dir).then_some(val.as_str());
    let event = match (method.as_str(), request.prev_exist) {
        ("PUT", Some(false)) => store.create(path, value, false, expiry, now)?,
        ("PUT", _) if has_condition => store.compare_and_swap(path, condition, val, expiry, now)?,
        ("PUT", Some(true)) => store.update(path, val, expiry, now)?,
        ("PUT", None) => store.set(path, value, expiry, now)?,
        ("POST", _) => store.create(path, value, true, expiry, now)?,
        ("DELETE", _) if has_condition => store.compare_and_delete(path, condition, now)?,
        ("DELETE", _) => store.delete(path, request.dir, request.recursive, now)?,
        ("QGET", _) => Arc::new(store.get(path, request.recursive, now)?),
        ("SYNC", _) => {
            store.expire(Duration::from_nanos(u64::try_from(request.time).unwrap_or(0)), now);
            return Ok(None);
        }
        _ => {
            let code = v2store::Code::RaftInternal;
            return Err(v2store::Error::new(code, "etcdserver: unknown method", 0));
        }
    };
    Ok(Some(event))
}

/// Creates the request that publishes a member's name and client URLs.
#[must_use]
pub fn publication(member_id: u64, name: String, client_urls: Vec<String>) -> Op {
    put(document::attributes_path(member_id), document::encode_attributes(name, client_urls))
}

/// Creates the request that sets the cluster version.
#[must_use]
pub fn cluster_version(version: Version) -> Op {
    put(document::CLUSTER_VERSION.to_owned(), version.to_string())
}

/// A v2 request that a member proposes for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberRequest {
    /// Publishes name and client URLs of this member.
    Publication(u64),
    /// Sets the cluster version.
    ClusterVersion,
}

impl MemberRequest {
    /// Recognises a v2 request. `None` for a request that a client of the v2 API made.
    pub(crate) fn of(request: &Request) -> Option<Self> {
        if request.method != "PUT" {
            None
        } else if document::is_cluster_version(&request.path) {
            Some(Self::ClusterVersion)
        } else {
            document::parse_attributes_path(&request.path).map(Self::Publication)
        }
    }
}

fn put(path: String, val: String) -> Op {
    Op::V2(Box::new(Request { method: "PUT".to_owned(), path, val, ..Request::default() }))
}
