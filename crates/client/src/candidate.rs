//! Creates a candidate's key, and deletes it if the wait ends without the lock.
//!
//! A task does both, because the caller can be cancelled at any moment, even while the key is being created. Calls with the same name
//! and lease share a key. It is deleted only if one of them created it, none has got the lock, and none still waits.
//!
//! Other clients and the server's lock service may use the same lease, unless it is a session's. The key of such a lease is deleted only
//! while an older key exists, because one of them may hold the lock with it otherwise.
//!
//! If the creation had to be repeated, its original can arrive after the key is deleted. A task then looks for such a key until the lease ends.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use locks::Mutex;
use proto::etcdserverpb::response_op::Response;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use crate::concurrency::{first_of, revision_of};
use crate::{Client, Code, CompareResult, Condition, Delete, Error, Get, Keys, Put, Result, Txn};

/// Time between two looks for a key that a late request may create.
const LATE_KEY_INTERVAL: Duration = Duration::from_secs(1);

/// The keys for which a client has candidates. A place is locked while its key is written.
#[derive(Default)]
pub(crate) struct Places(Mutex<HashMap<Bytes, Weak<tokio::sync::Mutex<Place>>>>);

impl Places {
    fn get(&self, key: &Bytes) -> Arc<tokio::sync::Mutex<Place>> {
        let mut places = self.0.lock();
        if places.len() == places.capacity() {
            places.retain(|_, place| place.strong_count() > 0);
        }
        let place = places.get(key).and_then(Weak::upgrade).unwrap_or_default();
        places.insert(key.clone(), Arc::downgrade(&place));
        place
    }
}

/// A lease, and the clients that can use it for a lock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lease {
    /// Only this client, whose session has granted it.
    OfSession(i64),
    /// Any client, because the caller has passed it in.
    Shared(i64),
}

#[derive(Default)]
struct Place {
    /// The prefix of all candidates' keys.
    prefix: Vec<u8>,
    /// Whether a candidate had a [`Lease::Shared`].
    is_shared: bool,
    /// Whether each candidate has got the lock. The channel closes when it stops waiting.
    candidates: Vec<watch::Receiver<bool>>,
    /// The create revision of the key, if these candidates have created it and none has got the lock.
    unclaimed: Option<i64>,
    /// The create revision that the last candidate got. A key with another one is from a late request.
    joined: Option<i64>,
    /// Whether a request that creates the key may still arrive.
    has_late_request: bool,
}

impl Place {
    /// Creates the key, unless it exists. Returns its create revision.
    async fn join(&mut self, client: &Client, key: &Bytes, put: Put) -> Result<i64> {
        self.clean_up(client, key).await?;
        // The transaction alone could not tell an earlier holder's key from that of its own first attempt.
        if let Some((_, found)) = first_of(client.persist(|| client.get(key.clone())).await?) {
            if self.has_late_request && self.joined != Some(found.create_revision) {
                // It has the value of an earlier call.
                self.delete(client, key, found.create_revision).await?;
            } else {
                return Ok(found.create_revision);
            }
        }
        let txn = Txn::new().when(Condition::absent(key)).and_then(put).or_else(Get::new(key));
        let attempts = AtomicUsize::new(0);
        let joined = client
            .persist(|| {
                attempts.fetch_add(1, Ordering::Relaxed);
                client.txn(txn.clone().into())
            })
            .await;
        self.has_late_request |= attempts.into_inner() > 1;
        let joined = joined?;
        let found = match joined.responses.into_iter().next().and_then(|op| op.response) {
            Some(Response::ResponseRange(range)) => first_of(range),
            _ => None,
        };
        Ok(*self
            .unclaimed
            .insert(found.map_or(revision_of(joined.header), |(_, kv)| kv.create_revision)))
    }

    async fn clean_up(&mut self, client: &Client, key: &Bytes) -> Result<()> {
        self.candidates.retain(|has_lock| {
            let is_waiting = has_lock.has_changed().is_ok();
            self.unclaimed.take_if(|_| *has_lock.borrow());
            is_waiting
        });
        if let Some(created) = self.unclaimed.filter(|_| self.candidates.is_empty()) {
            self.delete(client, key, created).await?;
            self.unclaimed = None;
        }
        Ok(())
    }

    /// Deletes the key with this create revision, unless another client may hold the lock with it.
    async fn delete(&self, client: &Client, key: &Bytes, created: i64) -> Result<()> {
        let mut txn = Txn::new()
            .when(Condition::create_revision(key, CompareResult::Equal, created))
            .and_then(Delete::new(key));
        if self.is_shared {
            let all = Keys::prefix(&self.prefix);
            let none_is_older =
                Condition::create_revision(all, CompareResult::Greater, created - 1);
            txn = Txn::new().when(none_is_older).or_else(txn);
        }
        let client = client.unobserved();
        client.persist(|| client.txn(txn.clone().into())).await.map(drop)
    }
}

async fn delete_late_keys(
    client: Client,
    place: Arc<tokio::sync::Mutex<Place>>,
    key: Bytes,
    lease: i64,
) -> Result<()> {
    while client.persist(|| client.lease_time_to_live(lease, false)).await?.ttl >= 0 {
        tokio::time::sleep(LATE_KEY_INTERVAL).await;
        let place = place.lock().await;
        let found = first_of(client.persist(|| client.get(key.clone())).await?)
            .map(|(_, kv)| kv.create_revision);
        if let Some(created) = found.filter(|_| found != place.joined) {
            place.delete(&client, &key, created).await?;
        }
    }
    Ok(())
}

/// A place in the queue of a lock or an election. Dropping it gives up the place in the background.
pub(crate) struct Candidate {
    /// The prefix of all candidates' keys.
    pub(crate) prefix: Vec<u8>,
    pub(crate) key: Bytes,
    pub(crate) create_revision: i64,
    has_lock: watch::Sender<bool>,
    task: JoinHandle<Result<()>>,
}

impl Candidate {
    pub(crate) async fn join(
        client: &Client,
        name: &[u8],
        lease: Lease,
        value: Bytes,
    ) -> Result<Self> {
        let is_shared = matches!(lease, Lease::Shared(_));
        let (Lease::OfSession(lease) | Lease::Shared(lease)) = lease;
        let prefix = [name, b"/"].concat();
        let own = format!("{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        let key = Bytes::from([&prefix, own.as_bytes()].concat());
        let place = client.places().get(&key);
        let mut locked = Arc::clone(&place).lock_owned().await;
        locked.prefix.clone_from(&prefix);
        locked.is_shared |= is_shared;
        let ((has_lock, mut outcome), (report, joined)) =
            (watch::channel(false), oneshot::channel());
        let (client, own_key) = (client.without_time_limit(), key.clone());
        let task = client.runtime().clone().spawn(async move {
            let had_late_request = locked.has_late_request;
            let result =
                locked.join(&client, &own_key, Put::new(&own_key, value).lease(lease)).await;
            locked.joined = result.as_ref().ok().copied().or(locked.joined);
            if locked.has_late_request && !had_late_request {
                tokio::spawn(delete_late_keys(
                    client.unobserved(),
                    Arc::clone(&place),
                    own_key.clone(),
                    lease,
                ));
            }
            locked.candidates.push(outcome.clone());
            drop(locked);
            // Both errors mean that the candidate has given up.
            let _ = report.send(result);
            let _ = outcome.changed().await;
            place.lock().await.clean_up(&client, &own_key).await
        });
        let create_revision = joined.await.map_err(|_| shut_down())??;
        Ok(Self { prefix, key, create_revision, has_lock, task })
    }

    /// Leaves the key to the holder.
    pub(crate) fn keep(self) {
        self.has_lock.send_replace(true);
    }

    /// Gives up the place, and waits until the key is deleted.
    pub(crate) async fn leave(self) -> Result<()> {
        drop(self.has_lock);
        self.task.await.map_err(|_| shut_down())?
    }
}

/// Returns the lease in the key of a candidate.
pub(crate) fn lease_of(key: &[u8]) -> Option<i64> {
    i64::from_str_radix(str::from_utf8(key.rsplit(|byte| *byte == b'/').next()?).ok()?, 16).ok()
}

fn shut_down() -> Error {
    Error::rpc(Code::Cancelled, "the runtime shuts down")
}
