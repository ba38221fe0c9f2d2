//! The thread of the watch stage.
//!
//! ```text
//!   apply stage ── events ──┐
//!                           ├──► mailbox ──► watch thread (hub) ──► a queue for each stream ──► its task
//!   streams ──── requests ──┘
//! ```
//!
//! A turn of the [`WatchStage`] reads from disk, and takes as long as its events and watchers need. So client threads never touch the stage.
//! A stream sends its client's requests through the mailbox, and takes its messages from its own queue. A slow turn delays watches, and
//! no other request. If history cannot be read, the thread ends with that error, and the member stops.
//!
//! The apply stage sends no events while there are no streams. If the watch thread is idle and there are only
//! a few events and watchers, apply saves the wake-up: it runs the turn itself, and may poll the streams
//! ([`inbound::connection::respond_directly`]). The stage has a lock for that, which apply never waits for.
//!
//! Memory. If the mailbox is full (`Limits::watch_mailbox_bytes`), the apply stage skips events, and watchers read them from
//! history. The `watch` pool is divided as follows. No stream ever waits for it.
//!
//! | Share | Use | When it is used up |
//! | --- | --- | --- |
//! | 1/2 | events of unsent messages | the hub evicts the oldest, see [`mvcc::watch`] |
//! | 3/8 | chunks that wait in connections | streams send small chunks |
//! | 1/8 | small chunks, one for each stream | the pool counts as exhausted, so connections drop stalled streams |

mod stream;

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{self, Arc};
use std::task::Waker;
use std::time::{Duration, Instant};

use locks::Mutex;
use locks::atomic::Listeners;
use memory::Reservation;
use mvcc::watch::{Limits, Queue, Stats, StreamId, WatchSpec};
use mvcc::{EventBatch, StorageError};
use stages::watch::{WatchStage, Work};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

use crate::observe::traffic::StreamClient;
use crate::pipeline::mailbox::{Receiver, Sender, Wait};
use crate::state::Server;
pub(crate) use stream::{CHUNK_BYTES, OpenStream, RangeCounts, SMALL_CHUNK_BYTES};

/// Rows of history that are read before new events get their turn: about two milliseconds of work.
const CATCH_UP_ROWS: usize = 4096;

/// Maximum number of clients' requests in the mailbox. Streams stop reading further ones.
const REQUESTS_MAX: usize = 256;

/// Maximum number of changes that the apply stage passes on itself.
const DIRECT_BATCHES_MAX: usize = 4;

/// Maximum number of events in these changes, and of those that the last turn queued for watchers. If there are more watchers after
/// all, they delay other requests once: 10,000 by about a millisecond.
const DIRECT_EVENTS_MAX: usize = 16;

/// The pool follows the hub's memory in steps of this size, so that small events do not take the pool's lock.
const RESERVATION_STEP_BYTES: usize = 64 * 1024;

/// An item in the mailbox of the watch thread.
#[derive(Debug)]
pub(crate) enum Mail {
    Work(Work),
    /// The permit is one of [`REQUESTS_MAX`]. Requests without one are limited by the number of streams.
    Request {
        stream: StreamKey,
        request: Request,
        permit: Option<OwnedSemaphorePermit>,
    },
    Query(Query),
    /// Another thread could not read history.
    Failure(StorageError),
}

/// Names a stream in the mailbox. Unlike a [`StreamId`], the stream knows it before the hub has opened it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct StreamKey(u64);

/// A change of one stream. [`Request::Open`] is the first, and [`Request::Close`] the last.
#[derive(Debug)]
pub(crate) enum Request {
    Open {
        queue: Arc<Queue>,
        client: StreamClient,
        progress_every: Duration,
    },
    Create(WatchSpec),
    Refuse(String),
    Cancel(i64),
    Progress,
    /// See [`mvcc::watch::Taken::NeedsResume`].
    Resume,
    Close,
}

/// Reads the state on the watch thread.
pub(crate) struct Query(Box<dyn FnOnce(&State) + Send>);

impl fmt::Debug for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Query")
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Watching {
    server: Arc<Server>,
    /// Start of the stage's time.
    epoch: Instant,
    inbox: Sender<Mail>,
    /// See [`REQUESTS_MAX`].
    requests: Arc<Semaphore>,
    /// The open streams. While there is none, the apply stage sends no events.
    streams: Listeners,
    /// Memory of the events in the mailbox and in the running turn. This and the next four guard no other data, so they are relaxed.
    mailbox_bytes: AtomicUsize,
    /// The last revision whose events were skipped since the stage's thread looked; 0 if there is none.
    skipped: AtomicI64,
    /// Number of messages in the queues of all streams.
    pending_messages: Arc<AtomicUsize>,
    /// Memory of the events in all messages.
    hub_bytes: Arc<AtomicUsize>,
    /// The size of `events`.
    events_bytes: AtomicUsize,
    /// Stands for the hub's memory in the pool. Locked to replace it.
    events: Mutex<Option<Reservation>>,
    /// The hub's counters after its last turn. Locked to copy them.
    stats: Mutex<Stats>,
    /// See [`Watching::prepare_closing`].
    closing: watch::Sender<bool>,
    /// Locked for a turn, by the watch thread or the apply stage. It is poisoned if one of them has panicked.
    state: sync::Mutex<State>,
}

#[derive(Debug)]
struct State {
    stage: WatchStage,
    /// Number of events that the last turn queued for watchers.
    last_events: u64,
    streams: HashMap<StreamKey, (StreamId, StreamClient)>,
}

impl State {
    /// Returns the range of each watcher of a stream.
    fn ranges(&self, stream: StreamKey) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.streams.get(&stream).into_iter().flat_map(|(id, _)| self.stage.hub.ranges(*id))
    }
}

impl Watching {
    pub(crate) fn new(server: &Arc<Server>, epoch: Instant, inbox: Sender<Mail>) -> Self {
        let revision = server.storage.store.current_revision();
        let mut stage = WatchStage::new(revision, Limits::default(), CATCH_UP_ROWS);
        stage.hub.set_memory_limit(server.memory.watch.capacity() / 2);
        Self {
            server: Arc::clone(server),
            epoch,
            inbox,
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
            streams: Listeners::default(),
            mailbox_bytes: AtomicUsize::new(0),
            skipped: AtomicI64::new(0),
            pending_messages: Arc::default(),
            hub_bytes: stage.hub.memory_counter(),
            events_bytes: AtomicUsize::new(0),
            events: Mutex::default(),
            stats: Mutex::default(),
            closing: watch::Sender::default(),
            state: sync::Mutex::new(State { stage, last_events: 0, streams: HashMap::new() }),
        }
    }

    /// Passes on events whose rows are already visible. Only the apply stage calls this, in order of revision.
    pub(crate) fn publish(&self, events: Vec<Arc<EventBatch>>) {
        // A stream that opens meanwhile sees the new revision, and only needs what follows.
        if self.streams.is_empty() {
            return;
        }
        if is_few(&events)
            && self.inbox.is_receiver_idle()
            && let Ok(mut state) = self.state.try_lock()
            && state.last_events <= DIRECT_EVENTS_MAX as u64
            && !state.stage.hub.needs_catch_up()
        {
            let result = self.turn(&mut state, events.into_iter().map(Work::Events));
            let needs_catch_up = state.stage.hub.needs_catch_up();
            self.release(state);
            match result {
                Err(error) => self.inbox.send_all([Mail::Failure(error)]),
                Ok(_) if needs_catch_up => self.send(Work::Look),
                Ok(_) => {}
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
        self.inbox.send_all(batches.into_iter().map(Work::Events).map(Mail::Work));
        if skip_from.is_some() && self.skipped.swap(last, Ordering::Relaxed) == 0 {
            self.send(Work::Look);
        }
    }

    /// Reports that the content of the store was replaced, so all watchers have to catch up.
    pub(crate) fn reloaded(&self, revision: i64) {
        self.send(Work::Reloaded(revision));
    }

    /// Ends the stage.
    pub(crate) fn stop(&self) {
        self.send(Work::Stop);
    }

    fn send(&self, work: Work) {
        self.inbox.send_all([Mail::Work(work)]);
    }

    /// Lets the streams tell their clients where to resume, before the member closes its connections. Waits for at most an election timeout,
    /// because a client may not read.
    pub(crate) async fn prepare_closing(&self) {
        self.closing.send_replace(true);
        let _ = tokio::time::timeout(self.server.config.election, self.closing.closed()).await;
        self.closing.send_replace(false);
    }

    /// Returns a receiver that turns true in [`Watching::prepare_closing`]. A stream drops it when its connection may close.
    pub(crate) fn closing(&self) -> watch::Receiver<bool> {
        self.closing.subscribe()
    }

    /// Returns statistics of the hub, and the number of messages that wait for their streams.
    pub(crate) fn stats(&self) -> (Stats, usize) {
        (*self.stats.lock(), self.pending_messages.load(Ordering::Relaxed))
    }

    /// Returns the open streams, or none if the stage has ended. Blocks.
    pub(crate) fn clients(&self) -> Vec<(StreamKey, StreamClient)> {
        let clients = self.query(|state| {
            state.streams.iter().map(|(key, (_, client))| (*key, client.clone())).collect()
        });
        clients.blocking_recv().unwrap_or_default()
    }

    /// Returns the first key of each watcher of a stream, or none if the stream has ended. Blocks.
    pub(crate) fn keys(&self, stream: StreamKey) -> Vec<Vec<u8>> {
        let keys =
            self.query(move |state| state.ranges(stream).map(|(key, _)| key.to_vec()).collect());
        keys.blocking_recv().unwrap_or_default()
    }

    /// Runs `read` on the watch thread, after all earlier requests. The receiver fails if the stage has ended.
    fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(&State) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        // Sending fails only if the caller no longer waits.
        let query = Query(Box::new(move |state| drop(sender.send(read(state)))));
        self.inbox.send_all([Mail::Query(query)]);
        receiver
    }

    /// Runs the stage until it is told to stop.
    pub(crate) fn run(&self, inbox: &Receiver<Mail>) -> Result<(), StorageError> {
        let (mut batch, mut work, mut requests) = (VecDeque::new(), Vec::new(), Vec::new());
        let mut deadline = None;
        while inbox.take(&mut batch, deadline) != Wait::Closed {
            let (mut bytes, mut queries) = (0, Vec::new());
            for mail in batch.drain(..) {
                match mail {
                    Mail::Work(next) => {
                        if let Work::Events(events) = &next {
                            bytes += events.memory_bytes();
                        }
                        work.push(next);
                    }
                    Mail::Request { stream, request, permit } => {
                        requests.push((stream, request, permit))
                    }
                    Mail::Query(query) => queries.push(query),
                    Mail::Failure(error) => return Err(error),
                }
            }
            let mut state = self.state.lock().expect("the apply stage has not panicked in a turn");
            work.push(Work::Skipped(self.skipped.swap(0, Ordering::Relaxed)));
            // Events first, so that a watcher gets those that happened before its cancellation.
            if self.turn(&mut state, work.drain(..))?.is_break() {
                break;
            }
            for (stream, request, _permit) in requests.drain(..) {
                self.carry_out(&mut state, stream, request);
            }
            for Query(read) in queries {
                read(&state);
            }
            deadline = state.stage.deadline(self.epoch.elapsed()).map(|due| self.epoch + due);
            self.release(state);
            self.mailbox_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    fn turn(
        &self,
        state: &mut State,
        work: impl Iterator<Item = Work>,
    ) -> Result<ControlFlow<()>, StorageError> {
        let before = state.stage.hub.stats().events;
        let flow = state.stage.turn(work, &self.server.storage.store, self.epoch.elapsed())?;
        state.last_events = state.stage.hub.stats().events - before;
        Ok(flow)
    }

    fn carry_out(&self, state: &mut State, stream: StreamKey, request: Request) {
        let State { stage, streams, .. } = state;
        let revision = || self.server.storage.store.current_revision();
        let id = || streams.get(&stream).expect("a stream is opened before its other requests").0;
        match request {
            Request::Open { queue, client, progress_every } => {
                self.streams.add();
                let id = stage.open_stream(queue, revision(), self.epoch.elapsed(), progress_every);
                streams.insert(stream, (id, client));
            }
            Request::Create(spec) => stage.hub.create(id(), &spec, revision()),
            Request::Refuse(reason) => stage.hub.refuse(id(), reason, revision()),
            Request::Cancel(watch_id) => stage.hub.cancel(id(), watch_id, revision()),
            Request::Progress => stage.hub.request_progress(id(), revision()),
            Request::Resume => stage.hub.resume(id()),
            Request::Close => {
                stage.close_stream(id());
                streams.remove(&stream);
                self.streams.remove();
            }
        }
    }

    /// Publishes the hub's counters, unlocks the stage, and wakes the streams that have messages.
    fn release(&self, mut state: sync::MutexGuard<'_, State>) {
        *self.stats.lock() = state.stage.hub.stats();
        let wakers = state.stage.hub.take_wakers();
        drop(state);
        self.reserve_events();
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Updates the reservation that stands for the hub's memory.
    fn reserve_events(&self) {
        let needed_bytes = || {
            self.hub_bytes.load(Ordering::Relaxed) / RESERVATION_STEP_BYTES * RESERVATION_STEP_BYTES
        };
        if needed_bytes() == self.events_bytes.load(Ordering::Relaxed) {
            return;
        }
        let mut events = self.events.lock();
        let bytes = needed_bytes();
        // Release the old one first, so that the pool never counts both.
        *events = None;
        *events = Some(self.server.memory.watch.force(bytes));
        self.events_bytes.store(bytes, Ordering::Relaxed);
    }
}

/// Whether the apply stage may pass on these changes itself. Writes and linearizable reads wait meanwhile.
fn is_few(batches: &[Arc<EventBatch>]) -> bool {
    batches.len() <= DIRECT_BATCHES_MAX
        && batches.iter().map(|batch| batch.events.len()).sum::<usize>() <= DIRECT_EVENTS_MAX
}

#[cfg(test)]
mod tests;
