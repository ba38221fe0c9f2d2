//! A watch stream as its tasks see it. No method waits for a turn of the watch stage while it blocks a thread.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use locks::Mutex;
use mvcc::StorageError;
use mvcc::watch::{Client, Message, Queue, ResumePoints, Taken, WatchSpec};
use proto::etcdserverpb::WatchCreateRequest;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::{Mail, Request, StreamKey, Watching};
use crate::observe::traffic::StreamClient;

/// Maximum number of messages that a stream takes at once.
const POLL_MESSAGES: usize = 64;

/// Size of the chunks in which a stream passes its responses to its connection. The same as in tonic.
pub(crate) const CHUNK_BYTES: usize = 32 * 1024;

/// Size of chunks while their share of the pool is used up. With a limit of 512 MiB, the rest of the pool holds 1,024 of them.
pub(crate) const SMALL_CHUNK_BYTES: usize = 4 * 1024;

/// The watch stream of a client. Closed when dropped.
#[derive(Debug)]
pub(crate) struct OpenStream {
    watching: Arc<Watching>,
    key: StreamKey,
    queue: Arc<Queue>,
    /// Whether [`Request::Open`] was sent. It stays locked while a watcher or a check of the ranges is put into the mailbox, so a check
    /// after a change of permissions covers each watcher that was allowed before it.
    is_started: Mutex<bool>,
}

/// Result of [`OpenStream::check_ranges`].
#[derive(Debug, Default)]
pub(crate) struct RangeCounts {
    pub(crate) passed: usize,
    pub(crate) refused: usize,
}

impl OpenStream {
    /// Creates a stream. Call [`OpenStream::start`] before the client's first request.
    pub(crate) fn new(watching: &Arc<Watching>) -> Self {
        Self {
            watching: Arc::clone(watching),
            key: StreamKey(watching.server.pipeline.ids.next()),
            queue: Arc::new(Queue::new(Arc::clone(&watching.pending_messages))),
            is_started: Mutex::new(false),
        }
    }

    /// Opens the stream in the hub.
    pub(crate) async fn start(&self, client: StreamClient) {
        let interval = self.watching.server.config.watch_progress_interval;
        // Up to a tenth more, different for each stream, so that they do not all send progress at the same time.
        let progress_every = interval + interval.mul_f64(0.1 * spread(self.key.0));
        self.request(Request::Open { queue: Arc::clone(&self.queue), client, progress_every })
            .await;
        *self.is_started.lock() = true;
    }

    /// Creates a watcher, for which the permissions of this revision were checked ([`Access::revision_in_force`]). Returns
    /// false if they have changed since: then check again.
    ///
    /// [`Access::revision_in_force`]: crate::access::Access::revision_in_force
    pub(crate) async fn create(&self, request: &WatchCreateRequest, checked_revision: u64) -> bool {
        let request = match WatchSpec::new(request) {
            Ok(spec) => Request::Create(spec),
            Err(refusal) => Request::Refuse(refusal.to_string()),
        };
        let permit = self.permit().await;
        let _in_order = self.is_started.lock();
        let is_checked = self.watching.server.access.revision_in_force() == checked_revision;
        if is_checked {
            self.send(request, permit);
        }
        is_checked
    }

    /// Counts the watchers whose range passes this check, and those whose range does not. The receiver fails if the stage has ended.
    pub(crate) fn check_ranges(
        &self,
        may_read: impl Fn(&[u8], &[u8]) -> bool + Send + 'static,
    ) -> oneshot::Receiver<RangeCounts> {
        let stream = self.key;
        let _in_order = self.is_started.lock();
        self.watching.query(move |state| {
            let mut counts = RangeCounts::default();
            for (key, range_end) in state.ranges(stream) {
                if may_read(key, range_end) {
                    counts.passed += 1;
                } else {
                    counts.refused += 1;
                }
            }
            counts
        })
    }

    /// Refuses to create a watcher. The client gets the reason.
    pub(crate) async fn refuse(&self, reason: String) {
        self.request(Request::Refuse(reason)).await;
    }

    pub(crate) async fn cancel(&self, watch_id: i64) {
        self.request(Request::Cancel(watch_id)).await;
    }

    pub(crate) async fn request_progress(&self) {
        self.request(Request::Progress).await;
    }

    /// See [`mvcc::watch::Hub::resume_points`]. Returns `None` if the stream has not started, or if the hub does not respond within an election
    /// timeout: it may be waiting for a stalled disk.
    pub(crate) async fn resume_points(
        &self,
        taken: Vec<Message>,
        client: Client,
    ) -> Option<ResumePoints> {
        let (stream, server) = (self.key, &self.watching.server);
        let compacted = server.storage.store.compact_revision();
        let points = self.watching.query(move |state| {
            let (id, _) = state.streams.get(&stream)?;
            Some(state.stage.hub.resume_points(*id, &taken, client, compacted))
        });
        tokio::time::timeout(server.config.election, points).await.ok()?.ok()?
    }

    async fn request(&self, request: Request) {
        let permit = self.permit().await;
        self.send(request, permit);
    }

    /// Waits for room in the mailbox. The semaphore is never closed.
    async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.watching.requests).acquire_owned().await.ok()
    }

    fn send(&self, request: Request, permit: Option<OwnedSemaphorePermit>) {
        self.watching.inbox.send_all([Mail::Request { stream: self.key, request, permit }]);
    }

    /// Whether to read the client's next request. False while the queue is full, because answers to requests are always queued.
    pub(crate) fn has_room(&self) -> bool {
        self.queue.has_room()
    }

    /// Returns the size of the stream's next chunk.
    pub(crate) fn chunk_bytes(&self) -> usize {
        let pool = &self.watching.server.memory.watch;
        let chunks = pool.used().saturating_sub(self.watching.events_bytes.load(Ordering::Relaxed));
        if chunks + CHUNK_BYTES <= pool.capacity() / 8 * 3 {
            CHUNK_BYTES
        } else {
            SMALL_CHUNK_BYTES
        }
    }

    /// Ends the stage, and so the member, because history cannot be read.
    pub(crate) fn fail_stage(&self, error: StorageError) {
        self.watching.inbox.send_all([Mail::Failure(error)]);
    }

    /// Takes the queued messages, up to [`POLL_MESSAGES`]. If there are none, the waker is called when one arrives.
    pub(crate) fn poll(&self, into: &mut VecDeque<Message>, waker: &Waker) -> Taken {
        let taken = self.queue.take(POLL_MESSAGES, into, Some(waker));
        if taken == Taken::NeedsResume {
            self.send(Request::Resume, None);
        }
        // The stream has dropped its earlier messages.
        self.watching.reserve_events();
        taken
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        if *self.is_started.get_mut() {
            self.send(Request::Close, None);
        }
    }
}

/// Maps an id to a number in 0..1 (Fibonacci hashing).
fn spread(id: u64) -> f64 {
    (id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as f64 / f64::from(1 << 24)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_jitter_of_consecutive_streams_covers_its_range() {
        let shares: Vec<f64> = (1000..1100).map(spread).collect();
        assert!(shares.iter().all(|share| (0.0..1.0).contains(share)));
        for tenth in (0..10).map(|tenth| f64::from(tenth) / 10.0) {
            assert!(shares.iter().any(|share| (tenth..tenth + 0.1).contains(share)), "{tenth}");
        }
    }
}
