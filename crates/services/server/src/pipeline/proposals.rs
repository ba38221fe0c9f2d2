//! Requests on their way through the log: their ids, the tasks that wait for their outcomes, and back-pressure for writes.
//!
//! A request is registered before it is proposed. When its entry is applied, [`Waiters::finish`] delivers the outcome. If
//! the client goes away or the time runs out, the waiter is removed, but the request may still take effect.
//!
//! Applied writes stay in memory until the database is committed, and writes go on during a commit.
//! [`Backlog`] limits the memory that this takes.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use locks::{Mutex, MutexGuard};
use stages::LARGE_BYTES;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, oneshot};

/// Result of a proposal.
#[derive(Debug, Clone)]
pub(crate) enum Outcome {
    /// It was applied, with this result.
    Applied(machine::Outcome),
    /// It never got into the log, or can never be committed.
    Dropped,
}

/// Generates request ids that this member does not repeat after a restart.
///
/// The layout is etcd's (pkg/idutil): two bytes of the member's id, forty bits of the start time in milliseconds, and a
/// counter of eight bits that may overflow into the time. Members whose ids end in the same two bytes and that start at the
/// same time generate the same ids. So an id is only used to find the waiter. Whether the entry is really its proposal is
/// decided by the bytes ([`Waiters::finish`]).
#[derive(Debug)]
pub(crate) struct RequestIds {
    next: AtomicU64,
}

/// Number of bits below the member's part.
const LOW_BITS: u32 = 48;

impl RequestIds {
    pub(crate) fn new(member_id: u64, unix_ms: u64) -> Self {
        let low = (unix_ms & 0xff_ffff_ffff) << 8;
        Self { next: AtomicU64::new(member_id << LOW_BITS | low) }
    }

    pub(crate) fn next(&self) -> u64 {
        // Relaxed: the ids only have to be unique.
        self.next.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// Number of shards. There are several so that the threads rarely wait for each other's lock.
const SHARDS: usize = 16;

/// The tasks that wait for the outcome of a request, by request id.
#[derive(Debug)]
pub(crate) struct Waiters<T> {
    /// Each lock is held for a few map operations. No thread holds two of them.
    shards: [Mutex<HashMap<u64, Waiter<T>>>; SHARDS],
    /// Number of [`Waiting`] guards. It guards no other data, so it is relaxed.
    guards: AtomicUsize,
}

#[derive(Debug)]
struct Waiter<T> {
    /// The proposed bytes. Empty for a conf change, which raft encodes itself.
    data: Bytes,
    sender: oneshot::Sender<T>,
}

impl<T> Default for Waiters<T> {
    fn default() -> Self {
        Self {
            shards: std::array::from_fn(|_| Mutex::new(HashMap::new())),
            guards: AtomicUsize::new(0),
        }
    }
}

impl<T> Waiters<T> {
    fn shard(&self, request_id: u64) -> MutexGuard<'_, HashMap<u64, Waiter<T>>> {
        let index = usize::try_from(request_id % SHARDS as u64).unwrap_or(0);
        self.shards[index].lock()
    }

    /// Registers a waiter. It is removed when the returned guard is dropped.
    pub(crate) fn register(&self, request_id: u64, data: Bytes) -> Waiting<'_, T> {
        let (sender, receiver) = oneshot::channel();
        self.shard(request_id).insert(request_id, Waiter { data, sender });
        let is_alone = self.guards.fetch_add(1, Ordering::Relaxed) == 0;
        Waiting { waiters: self, request_id, receiver, is_alone }
    }

    /// Delivers the outcome of a committed entry, if a task of this member waits for it. `data` is the content of the entry:
    /// another member may have proposed a different request with the same id.
    pub(crate) fn finish(&self, request_id: u64, data: &Bytes, outcome: T) {
        let mut shard = self.shard(request_id);
        let Some(waiter) = shard.get(&request_id) else { return };
        // On the leader, the entry still shares the buffer of its proposal, so comparing the addresses is enough.
        let is_same = waiter.data.is_empty()
            || (waiter.data.as_ptr(), waiter.data.len()) == (data.as_ptr(), data.len())
            || waiter.data == data;
        if is_same && let Some(waiter) = shard.remove(&request_id) {
            drop(shard);
            // Fails if the waiter has just gone.
            let _ = waiter.sender.send(outcome);
        }
    }

    /// Delivers the outcome of a proposal that did not get into the log.
    pub(crate) fn finish_dropped(&self, request_id: u64, outcome: T) {
        let waiter = self.shard(request_id).remove(&request_id);
        if let Some(waiter) = waiter {
            let _ = waiter.sender.send(outcome);
        }
    }

    /// Returns true if a task of this member waits for a request with this id.
    pub(crate) fn contains(&self, request_id: u64) -> bool {
        self.shard(request_id).contains_key(&request_id)
    }

    /// Returns the number of waiters.
    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().len()).sum()
    }

    /// Removes all waiters. Their waits end as if the member had stopped.
    pub(crate) fn clear(&self) {
        for shard in &self.shards {
            shard.lock().clear();
        }
    }
}

/// A registered waiter.
#[derive(Debug)]
pub(crate) struct Waiting<'a, T> {
    waiters: &'a Waiters<T>,
    request_id: u64,
    receiver: oneshot::Receiver<T>,
    /// No other task of this member was waiting when this one began.
    pub(crate) is_alone: bool,
}

impl<T> Waiting<'_, T> {
    /// Waits for the outcome. Returns `None` if the member stops first.
    pub(crate) async fn outcome(&mut self) -> Option<T> {
        (&mut self.receiver).await.ok()
    }
}

impl<T> Drop for Waiting<'_, T> {
    fn drop(&mut self) {
        // After an outcome, the waiter is no longer in the map.
        self.waiters.shard(self.request_id).remove(&self.request_id);
        self.waiters.guards.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Holds writes back while too many bytes wait for a commit of the database.
///
/// Writes wait instead of being refused, because etcd's clients do not repeat refused writes. etcd's own server makes them
/// wait too, while it commits or defragments.
#[derive(Debug)]
pub(crate) struct Backlog {
    /// Bytes that are applied but not committed, as of the last batch.
    uncommitted: AtomicU64,
    uncommitted_max: u64,
    /// Wakes the writes that wait for a commit.
    has_room: Notify,
    /// Limits the size of all large requests in progress. Has one permit for each byte.
    large: Semaphore,
    large_max: usize,
    /// Permits that a byte takes: more than one if disk space is short. Relaxed, because it is only an estimate.
    large_weight: AtomicUsize,
}

impl Backlog {
    pub(crate) fn new(limits: &memory::Limits) -> Self {
        Self {
            uncommitted: AtomicU64::new(0),
            uncommitted_max: limits.uncommitted_bytes,
            has_room: Notify::new(),
            large: Semaphore::new(limits.proposed_bytes),
            large_max: limits.proposed_bytes,
            large_weight: AtomicUsize::new(1),
        }
    }

    /// Limits the large requests in progress to about this size, if that is below the limit for their memory.
    pub(crate) fn limit_large(&self, bytes: u64) {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX).max(1);
        self.large_weight.store(self.large_max.div_ceil(bytes), Ordering::Relaxed);
    }

    /// Sets the number of bytes that are applied but not committed. Only the apply stage calls this, once for each batch.
    pub(crate) fn set_uncommitted(&self, bytes: u64) {
        let was_full = self.is_full();
        // `Notify` orders this: either a waiter sees the new number, or it is notified.
        self.uncommitted.store(bytes, Ordering::Relaxed);
        if was_full && !self.is_full() {
            self.has_room.notify_waiters();
        }
    }

    /// Whether writes are held back.
    pub(crate) fn is_full(&self) -> bool {
        self.uncommitted.load(Ordering::Relaxed) > self.uncommitted_max
    }

    /// Whether a write of this size can be proposed without [`Backlog::admit`].
    pub(crate) fn admits_at_once(&self, bytes: usize) -> bool {
        bytes < LARGE_BYTES && !self.is_full()
    }

    /// Waits until a write of this size may be proposed. The caller keeps the permit until it knows the outcome.
    pub(crate) async fn admit(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        let permit = if bytes < LARGE_BYTES {
            None
        } else {
            let bytes = bytes.saturating_mul(self.large_weight.load(Ordering::Relaxed));
            // A request above the limit takes all permits, so it goes alone.
            let bytes = u32::try_from(bytes.min(self.large_max)).unwrap_or(u32::MAX);
            // Fails only if the semaphore is closed, which never happens.
            self.large.acquire_many(bytes).await.ok()
        };
        loop {
            let mut room = pin!(self.has_room.notified());
            // Subscribe before the check, so that no commit after it is missed.
            room.as_mut().enable();
            if !self.is_full() {
                return permit;
            }
            room.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_start_with_the_member_and_never_repeat() {
        let ids = RequestIds::new(0x508e_d529_2be9_39a9, 1_700_000_000_000);
        let (first, second) = (ids.next(), ids.next());
        assert_eq!(first >> 48, 0x39a9);
        assert_eq!(second, first + 1);
        let later = RequestIds::new(0x508e_d529_2be9_39a9, 1_700_000_000_100);
        assert!(later.next() > second);
    }

    #[tokio::test]
    async fn proposal_outcome_reaches_its_waiter() {
        let waiters = Waiters::default();
        let data = Bytes::from_static(b"proposal");
        let mut waiting = waiters.register(7, data.clone());
        waiters.finish(7, &data, "done");
        waiters.finish(8, &data, "nobody asked");
        assert_eq!(waiting.outcome().await, Some("done"));
        let mut waiting = waiters.register(9, data);
        waiters.finish_dropped(9, "dropped");
        assert_eq!(waiting.outcome().await, Some("dropped"));
    }

    /// Members whose ids end in the same two bytes can generate the same request ids.
    #[tokio::test]
    async fn proposal_of_another_member_with_the_same_id_wakes_no_waiter() {
        let waiters = Waiters::default();
        let mut waiting = waiters.register(7, Bytes::from_static(b"ours"));
        waiters.finish(7, &Bytes::from_static(b"theirs"), "theirs");
        waiters.finish(7, &Bytes::from_static(b"ours"), "ours");
        assert_eq!(waiting.outcome().await, Some("ours"));
    }

    #[tokio::test]
    async fn proposal_waiters_are_removed_when_they_give_up() {
        let waiters: Waiters<()> = Waiters::default();
        drop(waiters.register(7, Bytes::new()));
        assert!(waiters.shard(7).is_empty());
        let mut waiting = waiters.register(8, Bytes::new());
        waiters.clear();
        assert_eq!(waiting.outcome().await, None);
    }

    #[tokio::test]
    async fn backlog_holds_writes_back_until_there_is_room() {
        let limits = memory::Limits::new(0);
        let backlog = Backlog::new(&limits);
        backlog.set_uncommitted(limits.uncommitted_bytes);
        assert!(backlog.admits_at_once(1));
        backlog.set_uncommitted(limits.uncommitted_bytes + 1);
        assert!(!backlog.admits_at_once(1));
        let commit = async { backlog.set_uncommitted(0) };
        tokio::join!(biased; backlog.admit(1), backlog.admit(LARGE_BYTES), commit);
        assert!(backlog.admits_at_once(1));
    }

    #[tokio::test]
    async fn backlog_admits_fewer_large_requests_when_disk_space_is_short() {
        let backlog = Backlog::new(&memory::Limits::new(0));
        backlog.limit_large(3 * LARGE_BYTES as u64 / 2);
        let first = backlog.admit(LARGE_BYTES).await;
        let mut second = pin!(backlog.admit(LARGE_BYTES));
        tokio::select! {
            biased;
            _ = &mut second => panic!("both are in progress"),
            () = std::future::ready(()) => drop(first),
        }
        assert!(second.await.is_some());
    }

    #[tokio::test]
    async fn backlog_limits_large_requests_in_progress() {
        let limits = memory::Limits::new(0);
        let backlog = Backlog::new(&limits);
        // This takes all permits.
        let first = backlog.admit(2 * limits.proposed_bytes).await;
        let mut second = pin!(backlog.admit(LARGE_BYTES));
        tokio::select! {
            biased;
            _ = &mut second => panic!("both are under way"),
            () = std::future::ready(()) => {}
        }
        assert!(backlog.admit(1).await.is_none(), "a small one needs no permit");
        drop(first);
        assert!(second.await.is_some());
    }
}
