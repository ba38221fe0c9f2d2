//! Thread of the watch stage, and the watch streams that take their messages from it.
//!
//! [`WatchStage`] is a plain value behind a lock. Its thread passes events to it, lets it catch up lagging watchers and send
//! progress, and wakes the streams that have messages. The streams' tasks then take their messages.
//!
//! The apply stage sends events through a mailbox, and sends none while there are no streams. If the watch thread is idle and there are only
//! a few events and watchers, apply saves the wake-up: it runs the turn itself, and may poll the streams
//! ([`inbound::connection::respond_directly`]). That is the only case in which apply can block on the watch stage's lock.
//!
//! Memory. If the mailbox is full (`Limits::watch_mailbox_bytes`), the apply stage skips events, and watchers read them from
//! history. The `watch` pool is divided as follows. No stream ever waits for it.
//!
//! | Share | Use | When it is used up |
//! | --- | --- | --- |
//! | 1/2 | events of unsent messages | the hub evicts the oldest, see [`mvcc::watch`] |
//! | 3/8 | chunks that wait in connections | streams send small chunks |
//! | 1/8 | small chunks, one for each stream | the pool counts as exhausted, so connections drop stalled streams |
//!
//! Lock order: the stage is locked for one batch, one round of catching up, or one poll. Wakers are called
//! after the lock is released. A `Mutex` is not fair, so waiting threads pass a turnstile: see [`Watching::lock_fairly`].

use std::collections::{HashMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Instant;

use locks::atomic::Listeners;
use memory::Reservation;
use mvcc::watch::{Hub, Limits, Message, StreamId, WatchSpec};
use mvcc::{EventBatch, StorageError};
use proto::etcdserverpb::WatchCreateRequest;
use stages::watch::{WatchStage, Work};

use crate::observe::traffic::StreamClient;
use crate::pipeline::mailbox::{Receiver, Sender, Wait};
use crate::state::Server;

/// Rows of history that are read before new events get their turn: about two milliseconds of work.
const CATCH_UP_ROWS: usize = 4096;

/// Maximum number of messages that a stream takes at once.
const POLL_MESSAGES: usize = 64;

/// Maximum number of changes that the apply stage passes on itself.
const DIRECT_BATCHES_MAX: usize = 4;

/// Maximum number of events that the last turn queued for watchers, so that the apply stage runs the next turn. If there are
/// more after all, they delay other requests once: 10,000 events by about a millisecond.
const DIRECT_EVENTS_MAX: u64 = 16;

/// Size of the chunks in which a stream passes its responses to its connection. The same as in tonic.
pub(crate) const CHUNK_BYTES: usize = 32 * 1024;

/// Size of chunks while their share of the pool is used up. With a limit of 512 MiB, the rest of the pool holds 1,024 of them.
pub(crate) const SMALL_CHUNK_BYTES: usize = 4 * 1024;

/// The pool follows the hub's memory in steps of this size, so that small events do not take the pool's lock.
const RESERVATION_STEP_BYTES: usize = 64 * 1024;

/// The watch stage, shared by its thread, the apply stage and the streams.
#[derive(Debug)]
pub(crate) struct Watching {
    server: Arc<Server>,
    /// Start of the stage's time.
    epoch: Instant,
    inbox: Sender<Work>,
    /// The open streams. While there is none, the apply stage sends no events.
    streams: Listeners,
    /// Memory of the events in the mailbox and in the running turn. This and the next two guard no other data, so they are relaxed.
    mailbox_bytes: AtomicUsize,
    /// The last revision whose events were skipped since the stage's thread looked; 0 if there is none.
    skipped: AtomicI64,
    /// The size of [`State::events`], for streams that do not hold the lock.
    events_bytes: AtomicUsize,
    /// Held by the thread that is next to lock `state`.
    turnstile: Mutex<()>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    stage: WatchStage,
    /// Number of events that the last turn queued for watchers.
    last_events: u64,
    /// Stands for the hub's memory in the pool.
    events: Option<Reservation>,
    /// Why another thread could not read history. The stage's thread ends with it.
    failure: Option<StorageError>,
    /// Wakers of the streams that wait for a message.
    wakers: HashMap<StreamId, Waker>,
    clients: HashMap<StreamId, StreamClient>,
}

impl Watching {
    pub(crate) fn new(server: &Arc<Server>, epoch: Instant, inbox: Sender<Work>) -> Self {
        let revision = server.storage.store.current_revision();
        let mut stage = WatchStage::new(revision, Limits::default(), CATCH_UP_ROWS);
        stage.hub.set_memory_limit(server.memory.watch.capacity() / 2);
        let state = State {
            stage,
            last_events: 0,
            events: None,
            failure: None,
            wakers: HashMap::new(),
            clients: HashMap::new(),
        };
        Self {
            server: Arc::clone(server),
            epoch,
            inbox,
            streams: Listeners::default(),
            mailbox_bytes: AtomicUsize::new(0),
            skipped: AtomicI64::new(0),
            events_bytes: AtomicUsize::new(0),
            turnstile: Mutex::new(()),
            state: Mutex::new(state),
        }
    }

    /// Passes on events whose rows are already visible. Only the apply stage calls this, in order of revision.
    pub(crate) fn publish(&self, events: Vec<Arc<EventBatch>>) {
        // A stream that opens meanwhile sees the new revision, and only needs what follows.
        if self.streams.is_empty() {
            return;
        }
        if events.len() <= DIRECT_BATCHES_MAX
            && self.inbox.is_receiver_idle()
            && let Ok(state) = self.state.try_lock()
            && state.last_events <= DIRECT_EVENTS_MAX
            && !state.stage.hub.needs_catch_up()
        {
            let result = self.turn(state, events.into_iter().map(Work::Events));
            let mut state = self.lock();
            state.failure = state.failure.take().or(result.err());
            if state.failure.is_some() || state.stage.hub.needs_catch_up() {
                self.inbox.send_all([Work::Look]);
            }
            return;
        }
        self.queue_or_skip(events);
    }

    /// Queues the batches that fit into the mailbox, and skips the rest. An empty mailbox takes a batch of any size.
    fn queue_or_skip(&self, mut batches: Vec<Arc<EventBatch>>) {
        let bytes_max = self.server.memory.limits.watch_mailbox_bytes;
        let queued = self.mailbox_bytes.load(Ordering::Relaxed);
        let mut added = 0;
        let is_too_much = |batch: &Arc<EventBatch>| {
            let bytes = batch.memory_bytes();
            let fits = queued + added == 0 || queued + added + bytes <= bytes_max;
            added += if fits { bytes } else { 0 };
            !fits
        };
        let last = batches.last().map_or(0, |batch| batch.revision);
        let skip_from = batches.iter().position(is_too_much);
        batches.truncate(skip_from.unwrap_or(usize::MAX));
        self.mailbox_bytes.fetch_add(added, Ordering::Relaxed);
        self.inbox.send_all(batches.into_iter().map(Work::Events));
        if skip_from.is_some() && self.skipped.swap(last, Ordering::Relaxed) == 0 {
            self.inbox.send_all([Work::Look]);
        }
    }

    /// Updates the reservation that stands for the hub's memory.
    fn reserve_events(&self, state: &mut State) {
        let bytes =
            state.stage.hub.memory_bytes() / RESERVATION_STEP_BYTES * RESERVATION_STEP_BYTES;
        if bytes != state.events.as_ref().map_or(0, Reservation::bytes) {
            // Release the old one first, so that the pool never counts both.
            state.events = None;
            state.events = Some(self.server.memory.watch.force(bytes));
            self.events_bytes.store(bytes, Ordering::Relaxed);
        }
    }

    /// Reports that the content of the store was replaced, so all watchers have to catch up.
    pub(crate) fn reloaded(&self, revision: i64) {
        self.inbox.send_all([Work::Reloaded(revision)]);
    }

    /// Ends the stage.
    pub(crate) fn stop(&self) {
        self.inbox.send_all([Work::Stop]);
    }

    /// Locks the stage. Ignores poisoning: [`Self::run`] checks for it, and stops the member.
    fn lock(&self) -> MutexGuard<'_, State> {
        if let Ok(state) = self.state.try_lock() {
            return state;
        }
        self.lock_fairly()
    }

    /// Like [`Self::lock`], but does not overtake a thread that already waits. The stage's thread must use this between rounds
    /// of catching up. Otherwise it relocks before a woken stream can run, and starves all requests on that stream's worker thread.
    fn lock_fairly(&self) -> MutexGuard<'_, State> {
        let _next = self.turnstile.lock().unwrap_or_else(PoisonError::into_inner);
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns statistics of the hub, and the number of messages that wait for their streams.
    pub(crate) fn stats(&self) -> (mvcc::watch::Stats, usize) {
        let state = self.lock();
        (state.stage.hub.stats(), state.stage.hub.pending_messages())
    }

    /// Returns the open streams.
    pub(crate) fn clients(&self) -> HashMap<StreamId, StreamClient> {
        self.lock().clients.clone()
    }

    /// Visits the first key of each watcher of a stream, and returns their number.
    pub(crate) fn visit_keys(&self, stream: StreamId, mut visit: impl FnMut(&[u8])) -> u64 {
        self.lock().stage.hub.ranges(stream).fold(0, |count, (key, _)| {
            visit(key);
            count + 1
        })
    }

    /// Runs the stage until it is told to stop.
    pub(crate) fn run(&self, inbox: &Receiver<Work>) -> Result<(), StorageError> {
        let mut batch = VecDeque::new();
        loop {
            let deadline = self.lock().stage.deadline(self.epoch.elapsed());
            let deadline = deadline.map(|due| self.epoch + due);
            if inbox.take(&mut batch, deadline) == Wait::Closed {
                return Ok(());
            }
            let mut state = self.lock_fairly();
            assert!(!self.state.is_poisoned(), "another thread panicked in the watch stage");
            if let Some(failure) = state.failure.take() {
                return Err(failure);
            }
            let bytes = batch.iter().map(|work| match work {
                Work::Events(events) => events.memory_bytes(),
                Work::Reloaded(_)
                | Work::Skipped(_)
                | Work::PermissionsChanged
                | Work::Look
                | Work::Stop => 0,
            });
            let bytes = bytes.sum();
            let skipped = Work::Skipped(self.skipped.swap(0, Ordering::Relaxed));
            if self.turn(state, batch.drain(..).chain([skipped]))?.is_break() {
                return Ok(());
            }
            self.mailbox_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Runs a turn of the stage, and wakes the streams that have messages.
    fn turn(
        &self,
        mut state: MutexGuard<'_, State>,
        gathered: impl Iterator<Item = Work>,
    ) -> Result<ControlFlow<()>, StorageError> {
        let before = state.stage.hub.stats().events;
        let flow = state.stage.turn(gathered, &self.server.storage.store, self.epoch.elapsed())?;
        state.last_events = state.stage.hub.stats().events - before;
        self.reserve_events(&mut state);
        let woken = state.take_woken();
        drop(state);
        for waker in woken {
            waker.wake();
        }
        Ok(flow)
    }

    /// Opens a watch stream.
    pub(crate) fn open(self: &Arc<Self>, client: StreamClient) -> OpenStream {
        let interval = self.server.config.watch_progress_interval;
        // Up to a tenth more, different for each stream, so that they do not all send progress at the same time.
        let jitter = interval.mul_f64(0.1 * spread(self.server.pipeline.ids.next()));
        let mut state = self.lock();
        self.streams.add();
        let revision = self.server.storage.store.current_revision();
        let id = state.stage.open_stream(revision, self.epoch.elapsed(), interval + jitter);
        state.clients.insert(id, client);
        drop(state);
        self.inbox.send_all([Work::Look]);
        OpenStream { watching: Arc::clone(self), id }
    }
}

/// Maps an id to a number in 0..1 (Fibonacci hashing).
fn spread(id: u64) -> f64 {
    (id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as f64 / f64::from(1 << 24)
}

impl State {
    /// Takes the wakers of the streams that have messages.
    fn take_woken(&mut self) -> Vec<Waker> {
        let mut ready = Vec::new();
        self.stage.hub.take_ready(&mut ready);
        ready.append(&mut self.stage.closed);
        ready.iter().filter_map(|id| self.wakers.remove(id)).collect()
    }
}

/// The watch stream of a client. Closed when dropped.
#[derive(Debug)]
pub(crate) struct OpenStream {
    watching: Arc<Watching>,
    id: StreamId,
}

impl OpenStream {
    /// Carries out a request of the client on the hub, and wakes the streams that have messages.
    fn with_hub(&self, act: impl FnOnce(&mut Hub, StreamId, i64)) {
        let revision = self.watching.server.storage.store.current_revision();
        let mut state = self.watching.lock();
        act(&mut state.stage.hub, self.id, revision);
        let needs_catch_up = state.stage.hub.needs_catch_up();
        let woken = state.take_woken();
        drop(state);
        for waker in woken {
            waker.wake();
        }
        if needs_catch_up {
            self.watching.inbox.send_all([Work::Look]);
        }
    }

    /// Creates a watcher, for which the permissions of this revision were checked ([`Access::revision_in_force`]). Returns
    /// false if they have changed since: then check again.
    ///
    /// [`Access::revision_in_force`]: crate::access::Access::revision_in_force
    pub(crate) fn create(&self, request: &WatchCreateRequest, checked_revision: u64) -> bool {
        let access = &self.watching.server.access;
        let mut is_checked = false;
        self.with_hub(|hub, id, revision| {
            // The lock is held: a stream that checks its watchers after a later change will find this one.
            is_checked = access.revision_in_force() == checked_revision;
            if !is_checked {
                return;
            }
            match WatchSpec::new(request) {
                Ok(spec) => hub.create(id, &spec, revision),
                Err(refusal) => hub.refuse(id, refusal, revision),
            }
        });
        is_checked
    }

    /// Counts the watchers whose range passes this check, and those whose range does not.
    pub(crate) fn check_ranges(&self, may_read: impl Fn(&[u8], &[u8]) -> bool) -> (usize, usize) {
        let state = self.watching.lock();
        let ranges = state.stage.hub.ranges(self.id);
        ranges.fold((0, 0), |(passed, refused), (key, range_end)| {
            if may_read(key, range_end) { (passed + 1, refused) } else { (passed, refused + 1) }
        })
    }

    /// Refuses to create a watcher. The client gets the reason.
    pub(crate) fn refuse(&self, reason: String) {
        self.with_hub(|hub, id, revision| hub.refuse(id, reason, revision));
    }

    pub(crate) fn cancel(&self, watch_id: i64) {
        self.with_hub(|hub, id, revision| hub.cancel(id, watch_id, revision));
    }

    pub(crate) fn request_progress(&self) {
        self.with_hub(Hub::request_progress);
    }

    /// Whether to read the client's next request. False while the queue is full, because answers to requests are always queued.
    pub(crate) fn has_room(&self) -> bool {
        self.watching.lock().stage.hub.has_room(self.id)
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
        self.watching.lock().failure.get_or_insert(error);
        self.watching.inbox.send_all([Work::Look]);
    }

    /// Takes the queued messages, up to [`POLL_MESSAGES`]. If there are none, the waker is called when one arrives. Returns false if
    /// the stage has closed the stream.
    pub(crate) fn poll(&self, into: &mut VecDeque<Message>, waker: &Waker) -> bool {
        let mut state = self.watching.lock();
        if !state.stage.hub.is_open(self.id) {
            return false;
        }
        let needed_catch_up = state.stage.hub.needs_catch_up();
        while into.len() < POLL_MESSAGES {
            let Some(message) = state.stage.hub.poll(self.id) else { break };
            into.push_back(message);
        }
        if into.is_empty() {
            state.wakers.insert(self.id, waker.clone());
        }
        self.watching.reserve_events(&mut state);
        let wakes_catch_up = !needed_catch_up && state.stage.hub.needs_catch_up();
        drop(state);
        if wakes_catch_up {
            // There is room again for events that did not fit into the queue.
            self.watching.inbox.send_all([Work::Look]);
        }
        true
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let mut state = self.watching.lock();
        state.stage.close_stream(self.id);
        state.wakers.remove(&self.id);
        state.clients.remove(&self.id);
        self.watching.reserve_events(&mut state);
        self.watching.streams.remove();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;
    use std::time::Duration;

    use mvcc::watch::Body;
    use proto::etcdserverpb::PutRequest;
    use rpc::etcdserverpb::kv_client::KvClient;

    use super::*;
    use crate::member::unconnected;

    #[tokio::test(flavor = "multi_thread")]
    async fn watch_mailbox_is_bounded_and_skipped_events_come_from_history() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = unconnected::config(dir.path());
        config.memory_limit = memory::LIMIT_MIN_BYTES;
        let (member, routes, watching) = unconnected::start_with_watch_stage(config).await;
        let mut kv = KvClient::new(routes);
        let put =
            PutRequest { key: "k".into(), value: vec![7; 500_000].into(), ..Default::default() };
        let stream = watching.open(StreamClient::default());
        assert!(stream.create(&WatchCreateRequest { key: "k".into(), ..Default::default() }, 0));

        // The stage cannot run while it is locked. Writes must not notice that.
        tokio::task::block_in_place(|| {
            let _stalled = watching.lock();
            for _ in 0..10 {
                tokio::runtime::Handle::current().block_on(kv.put(put.clone())).unwrap();
            }
            let bytes_max = watching.server.memory.limits.watch_mailbox_bytes;
            assert!((1..=bytes_max).contains(&watching.mailbox_bytes.load(Ordering::Relaxed)));
        });

        let mut events = 0;
        while events < 10 {
            let mut messages = VecDeque::new();
            let polled = std::future::poll_fn(|context| {
                stream.poll(&mut messages, context.waker());
                if messages.is_empty() { Poll::Pending } else { Poll::Ready(()) }
            });
            tokio::time::timeout(Duration::from_secs(60), polled).await.expect("all events arrive");
            for message in messages {
                if let Body::Events(found) = message.body {
                    events += found.len();
                }
            }
        }
        assert_eq!(events, 10);
        member.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn waiting_stream_gets_the_lock_before_the_next_round() {
        let dir = tempfile::tempdir().unwrap();
        let config = unconnected::config(dir.path());
        let (member, _routes, watching) = unconnected::start_with_watch_stage(config).await;
        // Not the member's own stage, whose thread could be the one that waits.
        let watching =
            Arc::new(Watching::new(&watching.server, watching.epoch, watching.inbox.clone()));

        std::thread::scope(|scope| {
            let round = watching.lock_fairly();
            let opening = scope.spawn(|| watching.open(StreamClient::default()));
            let deadline = Instant::now() + Duration::from_secs(60);
            while watching.turnstile.try_lock().is_ok() {
                assert!(Instant::now() < deadline, "the stream waits for the lock");
                std::thread::yield_now();
            }
            drop(round);
            let streams = watching.lock_fairly().stage.streams();
            assert_eq!(streams, 1);
            opening.join().unwrap();
        });
        member.stop().await;
    }

    #[test]
    fn progress_jitter_of_consecutive_streams_covers_its_range() {
        let shares: Vec<f64> = (1000..1100).map(spread).collect();
        assert!(shares.iter().all(|share| (0.0..1.0).contains(share)));
        for tenth in (0..10).map(|tenth| f64::from(tenth) / 10.0) {
            assert!(shares.iter().any(|share| (tenth..tenth + 0.1).contains(share)), "{tenth}");
        }
    }
}
