//! Locks and elections.
//!
//! A candidate is a key below the name of the lock or election, attached to the candidate's lease. The candidate with the
//! oldest key holds the lock, or is the leader. It leaves when its key is deleted or its lease ends.
//!
//! As in etcd's client, the candidate waits here and not in the server's Lock and Election services. So it keeps its place when
//! a member restarts: its key stays, and its reads and watches continue on another endpoint. A watch is silent on a frozen member, and
//! after a restore to an earlier revision. So a candidate also reads the keys that it watches every few seconds.
//!
//! Upstream: client/v3/concurrency (3.5).

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseHeader, TxnRequest, WatchCreateRequest, WatchResponse,
    response_op,
};
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use rpc::errors::Error as Etcd;
use rpc::etcdserverpb::kv_client::KvClient;
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::kv::prefix_end;
use crate::requests::{Condition, Get, Put, Txn};
use crate::retry::Policy;
use crate::watch::Watch;

/// Pause before reading again after a member has lost its leader.
const LEADERLESS_PAUSE: Duration = Duration::from_millis(100);

/// Interval between reads of a key that is being watched.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Time after which a read without a response is repeated, so that it can reach another member.
const REPEAT_AFTER: Duration = Duration::from_secs(5);

/// A candidate that holds the lock, or is the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The candidate's key.
    pub key: Bytes,
    /// Revision of the store at which it was the oldest. It is higher than that of all earlier holders.
    pub revision: i64,
}

impl Client {
    /// Waits until the lease holds the lock, or leads the election, of this name. `value` is what a leader proclaims. Returns
    /// `None` as soon as the candidate's key is gone, for example because the lease has ended.
    ///
    /// The caller has to renew the lease meanwhile. To give up, or to release the lock, revoke it: the key may exist even if
    /// this call fails, or its future is dropped.
    pub async fn acquire(&self, name: &[u8], lease: i64, value: Bytes) -> Result<Option<Held>> {
        let prefix = [name, b"/"].concat();
        let sign = if lease < 0 { "-" } else { "" };
        let own = format!("{sign}{:x}", lease.unsigned_abs());
        let key = Bytes::from([prefix.as_slice(), own.as_bytes()].concat());
        let created = self.join(key.clone(), lease, value).await?;
        let older = RangeRequest {
            limit: 1,
            // If the candidates leave in order, the newest of the older keys is the last to go.
            sort_order: SortOrder::Descend.into(),
            max_create_revision: created - 1,
            ..keys_below(&prefix)
        };
        loop {
            let other = first_of(self.repeated_range(&older).await?);
            // Read second: a key that exists now has existed all the time.
            let Some(revision) = self.still_exists(&key, created).await? else { return Ok(None) };
            let Some((header, other)) = other else { return Ok(Some(Held { key, revision })) };
            tokio::select! {
                deleted = self.wait_until_deleted(other.key, revision_of(header)) => deleted?,
                deleted = self.wait_until_deleted(key.clone(), revision) => deleted?,
            }
        }
    }

    /// Waits until the key of a holder is deleted, by a client or with its lease. Without a connection to the cluster this cannot
    /// notice anything, so the holder must also stop when its lease was not renewed in time.
    pub async fn wait_until_lost(&self, held: &Held) -> Result<()> {
        while let Some(revision) = self.still_exists(&held.key, held.revision).await? {
            self.wait_until_deleted(held.key.clone(), revision).await?;
        }
        Ok(())
    }

    /// Returns the store's revision if a key that existed at revision `since` has not been deleted.
    async fn still_exists(&self, key: &Bytes, since: i64) -> Result<Option<i64>> {
        let found = first_of(self.repeated_range(&Get::new(key).into()).await?);
        Ok(found
            .filter(|(_, kv)| kv.create_revision <= since)
            .map(|(header, _)| revision_of(header)))
    }

    /// Returns the first response to a read or to its repetitions. The original is never given up, because the link may only be slow.
    async fn repeated_range(&self, request: &RangeRequest) -> Result<RangeResponse> {
        let repeated = async {
            sleep(REPEAT_AFTER).await;
            loop {
                if let Ok(result) = timeout(REPEAT_AFTER, self.range(request.clone())).await {
                    return result;
                }
            }
        };
        tokio::select! {
            result = self.range(request.clone()) => result,
            result = repeated => result,
        }
    }

    /// Creates a candidate's key, unless it exists. Returns the key's create revision.
    async fn join(&self, key: Bytes, lease: i64, value: Bytes) -> Result<i64> {
        let put = Put::new(&key, value).lease(lease);
        let txn = Txn::new().when(Condition::absent(&key)).and_then(put).or_else(Get::new(&key));
        let request = TxnRequest::from(txn);
        // A repetition finds the key that the first attempt has created.
        let joined = self.call(Policy::Repeatable, request, |transport, request| async move {
            KvClient::new(transport).txn(request).await
        });
        let joined = joined.await?;
        let revision = revision_of(joined.header);
        let found = match joined.responses.into_iter().next().and_then(|op| op.response) {
            Some(response_op::Response::ResponseRange(range)) => first_of(range),
            _ => None,
        };
        Ok(found.map_or(revision, |(_, kv)| kv.create_revision))
    }

    /// Waits until a key that existed at `revision` is deleted. May return earlier, so the caller must read again.
    async fn wait_until_deleted(&self, key: Bytes, revision: i64) -> Result<()> {
        let mut watch = self.watch_range(key.clone(), Bytes::new(), revision).await?;
        let watched = async {
            while let Some(response) = next_response(&mut watch).await? {
                if response.events.iter().any(|event| event.r#type() == EventType::Delete) {
                    break;
                }
            }
            Ok(())
        };
        let polled = async {
            let client = self.unobserved();
            loop {
                sleep(POLL_INTERVAL).await;
                // After an error, the watch and the next read can still find the deletion.
                if let Ok(None) = client.still_exists(&key, revision).await {
                    return;
                }
            }
        };
        tokio::select! {
            result = watched => result,
            () = polled => Ok(()),
        }
    }

    /// Starts a watch that ends if its member has no leader.
    async fn watch_range(
        &self,
        key: Bytes,
        range_end: Bytes,
        start_revision: i64,
    ) -> Result<Watch> {
        let request =
            WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        self.clone().require_leader().watch(request).await
    }

    /// Returns a handle that follows the leaders of an election.
    pub fn leaders(&self, name: &[u8]) -> Leaders {
        let prefix = [name, b"/"].concat();
        let client = self.clone();
        Leaders { client, prefix, leader: None, last: None, found: VecDeque::new() }
    }
}

/// Follows the leaders of an election, and the values that they proclaim.
#[derive(Debug)]
pub struct Leaders {
    client: Client,
    /// Prefix of the candidates' keys.
    prefix: Vec<u8>,
    /// Watch of the leader's key; `None` until there is a leader.
    leader: Option<Watch>,
    /// Key and mod revision of the last value that was found, so that reading it again does not repeat it.
    last: Option<(Bytes, i64)>,
    /// Values that the caller has not got yet.
    found: VecDeque<RangeResponse>,
}

impl Leaders {
    /// Returns the leader's key with its value, then every value that it proclaims, then the next leader's.
    pub async fn next(&mut self) -> Result<RangeResponse> {
        loop {
            if let Some(found) = self.found.pop_front() {
                return Ok(found);
            }
            let Some(watch) = &mut self.leader else {
                self.find_leader().await?;
                continue;
            };
            let Some(response) = next_response(watch).await? else {
                self.leader = None;
                continue;
            };
            for event in response.events {
                if event.r#type() == EventType::Delete {
                    self.leader = None;
                    break;
                }
                let kvs = event.kv.into_iter().collect();
                self.add(RangeResponse {
                    header: response.header,
                    kvs,
                    ..RangeResponse::default()
                });
            }
        }
    }

    /// Reads the oldest candidate's key and starts to watch it. Without a candidate, waits for the first one.
    async fn find_leader(&mut self) -> Result<()> {
        let oldest = RangeRequest { limit: 1, ..keys_below(&self.prefix) };
        let found = self.client.range(oldest).await?;
        let next = revision_of(found.header) + 1;
        if let Some(kv) = found.kvs.first() {
            self.leader = Some(self.client.watch_range(kv.key.clone(), Bytes::new(), next).await?);
            self.add(found);
            return Ok(());
        }
        let (key, end) = (self.prefix.clone().into(), prefix_end(&self.prefix));
        let mut watch = self.client.watch_range(key, end, next).await?;
        while next_response(&mut watch).await?.is_some_and(|response| response.events.is_empty()) {}
        Ok(())
    }

    fn add(&mut self, found: RangeResponse) {
        let value = found.kvs.first().map(|kv| (kv.key.clone(), kv.mod_revision));
        if value != self.last {
            self.last = value;
            self.found.push_back(found);
        }
    }
}

/// Returns a request for the keys of all candidates, the oldest first.
fn keys_below(prefix: &[u8]) -> RangeRequest {
    RangeRequest {
        key: Bytes::copy_from_slice(prefix),
        range_end: prefix_end(prefix),
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// Returns the next response of a watch. Returns `None` if events may be missing, so that the caller must read again: the history
/// is compacted, or the member has lost its leader.
async fn next_response(watch: &mut Watch) -> Result<Option<WatchResponse>> {
    match watch.next().await {
        Some(Ok(response)) if response.compact_revision != 0 => Ok(None),
        Some(Ok(response)) if response.canceled => {
            Err(Error::rpc(Code::Unknown, response.cancel_reason))
        }
        Some(Ok(response)) => Ok(Some(response)),
        Some(Err(error)) if error.etcd() == Some(Etcd::NoLeader) => {
            sleep(LEADERLESS_PAUSE).await;
            Ok(None)
        }
        Some(Err(error)) => Err(error),
        None => Err(Error::rpc(Code::Unavailable, "the watch has ended")),
    }
}

fn first_of(found: RangeResponse) -> Option<(Option<ResponseHeader>, KeyValue)> {
    found.kvs.into_iter().next().map(|kv| (found.header, kv))
}

fn revision_of(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
