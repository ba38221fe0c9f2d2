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

use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseHeader, WatchCreateRequest, WatchResponse,
};
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use rpc::errors::Error as Etcd;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Code;

use crate::candidate::{self, Candidate, Lease};
use crate::lease::ASSUMED_TTL;
use crate::{Client, Error, Get, Result, Watch, prefix_end};

/// Pause before a request is repeated during an outage.
pub(crate) const OUTAGE_PAUSE: Duration = Duration::from_millis(100);
const OUTAGE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Interval between reads of a key that is being watched.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Time after which a request without a response is repeated, so that it can reach another member.
const REPEAT_AFTER: Duration = Duration::from_secs(5);

/// A candidate that holds the lock, or is the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The candidate's key.
    pub key: Bytes,
    /// Revision of the store at which it was the oldest. It is higher than that of all earlier holders.
    pub revision: i64,
}

/// The reaction of a candidate to an older one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contention {
    Wait,
    GiveUp,
}

impl Client {
    /// Waits until the lease holds the lock, or leads the election, of this name. `value` is what a leader proclaims. Returns
    /// `None` as soon as the candidate's key is gone, for example because the lease has ended.
    ///
    /// The caller has to renew the lease meanwhile, and revokes it to release the lock; [`Lock`](crate::Lock) does both. The wait outlasts
    /// outages and the client's timeout, but not its deadline. If it fails or is cancelled, it leaves the queue in the background.
    /// A key that is the oldest by then stays, because another client may hold the lock with this lease: repeat the call, or revoke the lease.
    pub async fn acquire(&self, name: &[u8], lease: i64, value: Bytes) -> Result<Option<Held>> {
        let waiting = async {
            let candidate = Candidate::join(self, name, Lease::Shared(lease), value).await?;
            Ok(self.take_turn(&candidate, Contention::Wait).await?.inspect(|_| candidate.keep()))
        };
        self.clone().with_timeout(None).in_time(waiting).await
    }

    /// Returns `None` if the candidate's key is gone, or if it gives up.
    pub(crate) async fn take_turn(
        &self,
        candidate: &Candidate,
        contention: Contention,
    ) -> Result<Option<Held>> {
        let (key, created) = (candidate.key.clone(), candidate.create_revision);
        let older = RangeRequest {
            limit: 1,
            // If the candidates leave in order, the newest of the older keys is the last to go.
            sort_order: SortOrder::Descend.into(),
            max_create_revision: created - 1,
            ..keys_below(&candidate.prefix)
        };
        loop {
            let other = first_of(self.repeated_range(&older).await?);
            // Read second: a key that exists now has existed all the time.
            let Some(revision) = self.still_exists(&key, created).await? else { return Ok(None) };
            let Some((header, other)) = other else { return Ok(Some(Held { key, revision })) };
            if contention == Contention::GiveUp {
                return Ok(None);
            }
            tokio::select! {
                deleted = self.wait_until_deleted(other.key, revision_of(header)) => deleted?,
                deleted = self.wait_until_deleted(key.clone(), revision) => deleted?,
            }
        }
    }

    /// Waits until the key of a holder is deleted, by a client or with its lease. Also returns when no member has responded for so long
    /// that the lease may have expired; before the first response, that is 5 s.
    pub async fn wait_until_lost(&self, held: &Held) -> Result<()> {
        tokio::select! {
            deleted = self.wait_until_key_is_gone(held) => deleted,
            () = self.wait_until_lease_may_end(held) => Ok(()),
        }
    }

    /// The caller renews the lease, so only the cluster knows for how long it lasts.
    async fn wait_until_lease_may_end(&self, held: &Held) {
        let Some(lease) = candidate::lease_of(&held.key).filter(|lease| *lease != 0) else {
            return std::future::pending().await;
        };
        let client = self.without_time_limit().unobserved();
        let mut end = Instant::now() + ASSUMED_TTL;
        // Requests overlap, so that a frozen member does not use up the time.
        let (mut requests, mut next) = (tokio::task::JoinSet::new(), Instant::now());
        let mut known_end = None;
        while Instant::now() < end {
            let now = Instant::now();
            if next <= now {
                let client = client.clone().with_deadline(Some(end));
                requests.spawn(async move {
                    client
                        .lease_time_to_live(lease, false)
                        .await
                        .map(|response| (now, response.ttl))
                });
                next = now + OUTAGE_PAUSE.max((end - now) / 4);
            }
            match timeout_at(next.min(end), requests.join_next()).await {
                Ok(Some(Ok(Ok((asked, ttl))))) => {
                    // The server rounds down, so 0 is a fraction of a second. A lease that is gone has -1.
                    let Ok(seconds) = u32::try_from(ttl.min(u32::MAX.into())) else { return };
                    known_end = known_end.max(Some(
                        asked + Duration::from_secs(seconds.into()).max(5 * OUTAGE_PAUSE),
                    ));
                    end = known_end.unwrap_or(end);
                    next = next.min(asked + (end - asked) / 4);
                }
                Ok(None) => tokio::time::sleep_until(next.min(end)).await,
                Ok(Some(_)) | Err(_) => {}
            }
        }
    }

    pub(crate) async fn wait_until_key_is_gone(&self, held: &Held) -> Result<()> {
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

    pub(crate) async fn repeated_range(&self, request: &RangeRequest) -> Result<RangeResponse> {
        let client = self.without_time_limit();
        client.persist(|| client.range(request.clone())).await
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
    pub(crate) async fn watch_range(
        &self,
        key: Bytes,
        range_end: Bytes,
        start_revision: i64,
    ) -> Result<Watch> {
        let request =
            WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        self.clone().require_leader().watch(request).await
    }

    /// Repeats a request through any outage. It must be harmless to repeat. A request without a response is never given up, because the link
    /// may only be slow.
    pub(crate) async fn persist<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let mut pause = OUTAGE_PAUSE;
        loop {
            let repeated = async {
                sleep(REPEAT_AFTER).await;
                loop {
                    if let Ok(result) = timeout(REPEAT_AFTER, request()).await {
                        return result;
                    }
                }
            };
            let result = tokio::select! {
                result = request() => result,
                result = repeated => result,
            };
            if !result.as_ref().is_err_and(|error| {
                error.is_resumable()
                    || (error.etcd() == Some(Etcd::NotSupportedForLearner)
                        && self.has_other_endpoints())
            }) {
                return result;
            }
            sleep(pause).await;
            pause = OUTAGE_PAUSE_MAX.min(pause * 2);
        }
    }
}

/// Returns a request for the keys of all candidates, the oldest first.
pub(crate) fn keys_below(prefix: &[u8]) -> RangeRequest {
    RangeRequest {
        key: Bytes::copy_from_slice(prefix),
        range_end: prefix_end(prefix),
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// Returns the next response of a watch. Returns `None` if events may be missing, so that the caller must read again: the history
/// is compacted or restored, or the member has lost its leader.
async fn next_response(watch: &mut Watch) -> Result<Option<WatchResponse>> {
    match watch.next().await {
        Some(Ok(response)) => Ok(Some(response)),
        Some(Err(error))
            if matches!(error.etcd(), Some(Etcd::Compacted | Etcd::FutureRev))
                || error.is_resumable() =>
        {
            sleep(OUTAGE_PAUSE).await;
            Ok(None)
        }
        Some(Err(error)) => Err(error),
        None => Err(Error::rpc(Code::Unavailable, "the watch has ended")),
    }
}

pub(crate) fn first_of(found: RangeResponse) -> Option<(Option<ResponseHeader>, KeyValue)> {
    found.kvs.into_iter().next().map(|kv| (found.header, kv))
}

pub(crate) fn revision_of(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
