//! The hub: streams with their watchers and queues, live events, progress, and cancellation.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, atomic::AtomicUsize},
    task::Waker,
    time::Duration,
};

use backend::schema::Revision;

use super::{
    Body, EventBatch, EventKind, Events, History, Message, NO_WATCH_ID, Refusal, WatchSpec,
    event_memory::EventMemory,
    groups::{GroupId, Groups},
    lagging::Lagging,
    previous::PrevKvEvents,
    queue::{Capacity, Queue, Taken},
};
use crate::StorageError;

/// Replaces [`Limits::queue_messages`] while even the evicted messages exceed the memory limit.
const SHORT_QUEUE_MESSAGES: usize = 4;

/// Limits of the hub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of queued messages for a stream: 128, as in etcd. A stream with many watchers may have more.
    pub queue_messages: usize,
    /// Maximum size of the events queued for a stream. The last message may exceed it.
    pub queue_bytes: usize,
    /// Maximum number of distinct revisions in a message from history: 1000, as in etcd.
    pub message_revisions: usize,
    /// A window of history ends with the revision at which its events reach this size. A response with several revisions stays below
    /// twice this size, also with previous pairs. By default that is 4 MiB, the limit of most gRPC clients.
    pub message_bytes: usize,
    /// Maximum number of watchers that one call of [`Hub::catch_up`] moves forward; 512 in etcd.
    pub watchers_per_round: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            queue_messages: 128,
            // 8 MiB: five puts of the largest default size (1.5 MiB) fit.
            queue_bytes: 8 << 20,
            message_revisions: 1000,
            message_bytes: 2 << 20,
            watchers_per_round: 4096,
        }
    }
}

/// Identifies a stream of a hub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    slot: u32,
    /// Distinguishes the stream from closed ones that had the same slot.
    serial: u32,
}

/// Counters for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Number of open streams.
    pub streams: usize,
    /// Number of watchers.
    pub watchers: usize,
    /// Number of watchers that still miss events.
    pub lagging: usize,
    /// Number of events queued so far, counted once for each watcher.
    pub events: u64,
}

/// See [`crate::watch`].
#[derive(Debug)]
pub struct Hub {
    /// The limits in force.
    pub(super) limits: Limits,
    /// [`Limits::queue_messages`] as configured.
    long_queue_messages: usize,
    pub(super) memory: EventMemory,
    /// The last revision published to the hub.
    pub(super) current: i64,
    streams: Vec<Slot>,
    free_streams: Vec<u32>,
    pub(super) watchers: Vec<Option<Watcher>>,
    free_watchers: Vec<u32>,
    pub(super) groups: Groups,
    /// Lagging watchers whose stream has room.
    pub(super) lagging: Lagging,
    /// When streams report progress to idle watchers: due time and slot.
    ticks: BTreeSet<(Duration, u32)>,
    /// Progress requests that wait until the revision is published that the store had when they came.
    progress_at: BTreeSet<(i64, StreamId)>,
    /// Watchers whose answer to a progress request waits for their start revision: that revision, and their slot.
    progress_at_start: BTreeSet<(i64, u32)>,
    /// See [`Hub::take_wakers`].
    wakers: Vec<Waker>,
    stats: Stats,
}

#[derive(Debug)]
struct Slot {
    serial: u32,
    stream: Option<Stream>,
}

#[derive(Debug)]
pub(super) struct Stream {
    /// Slot of each watcher, by id. `None` for a watcher that compaction ended: its id stays in use until the client
    /// cancels it, as in etcd.
    pub(super) watchers: BTreeMap<i64, Option<u32>>,
    /// The key and the range end of each watcher that compaction ended. Its last events may still be on their way to the client.
    compacted: BTreeMap<i64, (Vec<u8>, Vec<u8>)>,
    next_id: i64,
    pub(super) queue: Arc<Queue>,
    /// All lagging watchers, even if they wait for room in the queue.
    lagging: BTreeSet<u32>,
    /// Whether the lagging watchers wait for room in the queue.
    is_parked: bool,
    progress_every: Duration,
    next_tick: Duration,
    /// Whether the client has ever sent a progress request.
    pub(super) has_requested_progress: bool,
    /// Whether a progress request waits for the lagging watchers, or for room in the queue.
    owes_progress: bool,
    /// Ids of the watchers that have left [`Hub::progress_at_start`], and whose answer waits for the same.
    owed_watchers: BTreeSet<i64>,
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) stream: u32,
    pub(super) id: i64,
    pub(super) group: GroupId,
    /// Position in the group's list, while synced.
    place: u32,
    pub(super) is_synced: bool,
    /// The next revision that the watcher needs.
    pub(super) next: i64,
    /// The lowest revision that its progress may have: the requested start revision, or else that of its creation.
    start: i64,
    /// The revision at which the client would resume after the queued events: `start`, or the one after the last event.
    pub(super) resumes_at: i64,
    pub(super) options: EventOptions,
    pub(super) wants_progress: bool,
    /// Whether to send progress at the next tick, because no event was sent since the last one.
    is_progress_due: bool,
    may_fragment: bool,
}

/// Options that select and encode events. Watchers of a group with equal options get the same bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EventOptions {
    pub(super) wants_previous: bool,
    drops_puts: bool,
    drops_deletes: bool,
}

impl EventOptions {
    pub(super) fn wants(self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put { .. } => !self.drops_puts,
            EventKind::Delete => !self.drops_deletes,
        }
    }
}

impl Hub {
    /// Creates a hub without streams, at the store's current revision.
    #[must_use]
    pub fn new(current_revision: i64, limits: Limits) -> Self {
        Hub {
            limits,
            long_queue_messages: limits.queue_messages,
            memory: EventMemory::unlimited(),
            current: current_revision,
            streams: Vec::new(),
            free_streams: Vec::new(),
            watchers: Vec::new(),
            free_watchers: Vec::new(),
            groups: Groups::default(),
            lagging: Lagging::default(),
            ticks: BTreeSet::new(),
            progress_at: BTreeSet::new(),
            progress_at_start: BTreeSet::new(),
            wakers: Vec::new(),
            stats: Stats::default(),
        }
    }

    /// Limits the memory of the events in all messages, including messages that have been polled and not yet dropped. A hub with a
    /// limit evicts messages, so send them with [`super::Response::write_range`].
    pub fn set_memory_limit(&mut self, bytes: usize) {
        self.memory.limit_bytes = bytes;
    }

    /// Returns the memory of the events in all messages.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.memory.used_bytes()
    }

    /// Returns the counter behind [`Hub::memory_bytes`], for other threads.
    #[must_use]
    pub fn memory_counter(&self) -> Arc<AtomicUsize> {
        self.memory.counter()
    }

    /// Shortens all queues while the memory limit is exceeded.
    pub(super) fn adjust_queue_limit(&mut self) {
        let most = if self.memory.is_exceeded() { SHORT_QUEUE_MESSAGES } else { usize::MAX };
        self.limits.queue_messages = self.long_queue_messages.min(most);
    }

    /// The last revision published to the hub.
    #[must_use]
    pub fn current_revision(&self) -> i64 {
        self.current
    }

    /// Returns counters for metrics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Opens a stream. From `now` on, watchers that want progress get it every `progress_every`. The caller adds jitter,
    /// so that streams do not report at the same time (etcd: 10 minutes, plus up to a tenth).
    pub fn open_stream(&mut self, now: Duration, progress_every: Duration) -> StreamId {
        self.open_stream_with(Arc::new(Queue::new(Arc::default())), now, progress_every)
    }

    /// Like [`Hub::open_stream`], for a stream that takes its messages from a new `queue`.
    pub fn open_stream_with(
        &mut self,
        queue: Arc<Queue>,
        now: Duration,
        progress_every: Duration,
    ) -> StreamId {
        let next_tick = now.saturating_add(progress_every);
        let stream = Stream {
            watchers: BTreeMap::new(),
            compacted: BTreeMap::new(),
            next_id: 0,
            queue,
            lagging: BTreeSet::new(),
            is_parked: false,
            progress_every,
            next_tick,
            has_requested_progress: false,
            owes_progress: false,
            owed_watchers: BTreeSet::new(),
        };
        let slot = match self.free_streams.pop() {
            Some(slot) => slot,
            None => {
                self.streams.push(Slot { serial: 0, stream: None });
                u32::try_from(self.streams.len() - 1)
                    .expect("fewer than 2^32 streams fit in memory")
            }
        };
        let entry = &mut self.streams[slot as usize];
        entry.serial = entry.serial.wrapping_add(1);
        entry.stream = Some(stream);
        self.ticks.insert((next_tick, slot));
        self.stats.streams += 1;
        StreamId { slot, serial: entry.serial }
    }

    /// Closes a stream, and drops its watchers and queued messages.
    pub fn close_stream(&mut self, id: StreamId) {
        let Some(stream) = self.stream_mut(id) else { return };
        let watchers: Vec<u32> = stream.watchers.values().filter_map(|slot| *slot).collect();
        let next_tick = stream.next_tick;
        let waker = stream.queue.close();
        self.wakers.extend(waker);
        for watcher in watchers {
            self.remove_watcher(watcher);
        }
        self.ticks.remove(&(next_tick, id.slot));
        self.streams[id.slot as usize].stream = None;
        self.free_streams.push(id.slot);
        self.stats.streams -= 1;
    }

    /// Closes all streams, or those with a lagging watcher, after history could not be read.
    pub fn close_streams(&mut self, only_lagging: bool) {
        let is_affected = |stream: &Stream| !only_lagging || !stream.lagging.is_empty();
        let slots = (0..)
            .zip(&self.streams)
            .filter(|(_, entry)| entry.stream.as_ref().is_some_and(is_affected));
        let ids: Vec<StreamId> =
            slots.map(|(slot, entry)| StreamId { slot, serial: entry.serial }).collect();
        ids.into_iter().for_each(|id| self.close_stream(id));
    }

    /// Whether the stream is open.
    #[must_use]
    pub fn is_open(&self, id: StreamId) -> bool {
        self.stream(id).is_some()
    }

    /// See [`Queue::has_room`].
    #[must_use]
    pub fn has_room(&self, id: StreamId) -> bool {
        self.stream(id).is_some_and(|stream| stream.queue.has_room())
    }

    /// Creates a watcher, or queues a refusal. `store_revision` is the store's current revision, which may be ahead of the hub.
    pub fn create(&mut self, stream_id: StreamId, spec: &WatchSpec, store_revision: i64) {
        let Some(stream) = self.stream_mut(stream_id) else { return };
        if spec.range().is_empty() {
            return self.refuse(stream_id, Refusal::EmptyRange, store_revision);
        }
        let id = if spec.watch_id == 0 {
            while stream.watchers.contains_key(&stream.next_id) {
                stream.next_id += 1;
            }
            stream.next_id += 1;
            stream.next_id - 1
        } else if stream.watchers.contains_key(&spec.watch_id) {
            return self.refuse(stream_id, Refusal::DuplicateId, store_revision);
        } else {
            spec.watch_id
        };
        let next = if spec.start_revision == 0 { store_revision + 1 } else { spec.start_revision };
        let start = if spec.start_revision == 0 { store_revision } else { spec.start_revision };
        let watcher = Watcher {
            stream: stream_id.slot,
            id,
            group: self.groups.group(&spec.key, &spec.range_end),
            place: 0,
            is_synced: false,
            next,
            start,
            resumes_at: start,
            options: EventOptions {
                wants_previous: spec.wants_previous,
                drops_puts: spec.drops_puts,
                drops_deletes: spec.drops_deletes,
            },
            wants_progress: spec.wants_progress,
            is_progress_due: true,
            may_fragment: spec.may_fragment,
        };
        let slot = match self.free_watchers.pop() {
            Some(slot) => {
                self.watchers[slot as usize] = Some(watcher);
                slot
            }
            None => {
                self.watchers.push(Some(watcher));
                u32::try_from(self.watchers.len() - 1)
                    .expect("fewer than 2^32 watchers fit in memory")
            }
        };
        self.stats.watchers += 1;
        if let Some(stream) = self.stream_mut(stream_id) {
            stream.watchers.insert(id, Some(slot));
        }
        self.enqueue(stream_id.slot, Message::new(id, store_revision, Body::Created));
        if next > self.current {
            self.make_synced(slot);
        } else {
            self.make_lagging(slot);
        }
    }

    /// Queues the answer to a refused create request, with both `created` and `canceled` set.
    pub fn refuse(
        &mut self,
        stream: StreamId,
        reason: impl Into<Cow<'static, str>>,
        store_revision: i64,
    ) {
        if self.stream(stream).is_some() {
            let body = Body::Refused { reason: reason.into() };
            let message = Message::new(NO_WATCH_ID, store_revision, body);
            self.enqueue(stream.slot, message);
        }
    }

    /// Cancels a watcher. Unknown ids are ignored, as in etcd. Events that are already queued are sent first.
    pub fn cancel(&mut self, stream_id: StreamId, watch_id: i64, store_revision: i64) {
        let Some(stream) = self.stream_mut(stream_id) else { return };
        let Some(watcher) = stream.watchers.remove(&watch_id) else { return };
        stream.compacted.remove(&watch_id);
        if let Some(slot) = watcher {
            self.remove_watcher(slot);
        }
        let message = Message::new(watch_id, store_revision, Body::Canceled);
        self.enqueue(stream_id.slot, message);
        self.send_owed_progress(stream_id.slot);
    }

    /// Answers a progress request as soon as all watchers of the stream are synced. The client may have seen `store_revision` already, so
    /// the answer also waits until that revision is published.
    pub fn request_progress(&mut self, stream_id: StreamId, store_revision: i64) {
        if store_revision > self.current {
            self.progress_at.insert((store_revision, stream_id));
        } else if let Some(stream) = self.stream_mut(stream_id) {
            stream.has_requested_progress = true;
            stream.owes_progress = true;
            self.send_owed_progress(stream_id.slot);
        }
    }

    /// Sends the answers that a stream is owed, once its watchers are synced and its queue has room. Each watcher gets one answer.
    ///
    /// That is usually one message for the whole stream. But a client resumes a watch after its last progress, so a watcher with a future
    /// start revision gets none until the store has reached that. If the stream has such a watcher, each watcher gets its own message.
    fn send_owed_progress(&mut self, slot: u32) {
        let current = self.current;
        let Some(stream) = self.streams[slot as usize].stream.as_mut() else { return };
        let is_owed = stream.owes_progress || !stream.owed_watchers.is_empty();
        if !is_owed || !stream.lagging.is_empty() || !stream.check_room(&self.limits) {
            return;
        }
        let mut ids = Vec::from_iter(std::mem::take(&mut stream.owed_watchers));
        if std::mem::take(&mut stream.owes_progress) {
            // The answer to this request includes them.
            ids.clear();
            let mut has_future_watcher = false;
            for &watcher_slot in stream.watchers.values().flatten() {
                let Some(watcher) = &self.watchers[watcher_slot as usize] else { continue };
                if watcher.start <= current {
                    ids.push(watcher.id);
                } else {
                    has_future_watcher = true;
                    self.progress_at_start.insert((watcher.start, watcher_slot));
                }
            }
            if !has_future_watcher && !ids.is_empty() {
                ids = vec![NO_WATCH_ID];
            }
        }
        for watch_id in ids {
            let body = Body::Progress;
            self.enqueue(slot, Message::new(watch_id, current, body));
        }
    }

    /// The time at which [`Hub::tick`] next has something to do.
    #[must_use]
    pub fn next_tick(&self) -> Option<Duration> {
        self.ticks.first().map(|(due, _)| *due)
    }

    /// Sends progress to the watchers that requested it and got no event since the last tick of their stream.
    pub fn tick(&mut self, now: Duration) {
        while let Some(&(due, slot)) = self.ticks.first()
            && due <= now
        {
            self.ticks.pop_first();
            let Some(stream) = self.streams[slot as usize].stream.as_mut() else { continue };
            // At least a millisecond, so that a period of zero does not cause an endless loop.
            let every = stream.progress_every.max(Duration::from_millis(1));
            stream.next_tick = now.saturating_add(every);
            let (next_tick, watchers): (_, Vec<u32>) =
                (stream.next_tick, stream.watchers.values().filter_map(|slot| *slot).collect());
            self.ticks.insert((next_tick, slot));
            for watcher in watchers {
                self.tick_watcher(watcher);
            }
        }
    }

    fn tick_watcher(&mut self, slot: u32) {
        let current = self.current;
        let Some(watcher) = self.watchers[slot as usize].as_mut() else { return };
        if !watcher.wants_progress {
            return;
        }
        let is_due = std::mem::replace(&mut watcher.is_progress_due, true);
        let message = Message::new(watcher.id, current, Body::Progress);
        let (stream, is_synced, start) = (watcher.stream, watcher.is_synced, watcher.start);
        if is_due && is_synced && start <= current && self.stream_has_room(stream) {
            self.enqueue(stream, message);
        }
    }

    /// Delivers the events of the next revision to the synced watchers. Reads the previous pair of an event from
    /// `history` once, if any watcher wants it.
    ///
    /// A batch that the hub already has (after [`Hub::resync`]) is ignored. If batches are missing before this one, all
    /// watchers catch up from history.
    ///
    /// # Errors
    /// If `history` cannot be read. Some watchers got the events and others did not, so all streams must be
    /// [closed](Hub::close_streams).
    pub fn publish(
        &mut self,
        batch: &EventBatch,
        history: &dyn History,
    ) -> Result<(), StorageError> {
        if batch.revision <= self.current {
            return Ok(());
        }
        if batch.revision > self.current + 1 {
            self.resync(batch.revision - 1);
        }
        self.current = batch.revision;
        self.adjust_queue_limit();
        let mut touched = Vec::new();
        self.groups.begin_search();
        for (number, event) in (0u32..).zip(&batch.events) {
            self.groups.record_match(
                &event.key,
                number,
                |_, group| !group.synced.is_empty(),
                &mut touched,
            );
        }
        let bytes_max = self.memory.limit_bytes;
        let mut previous = PrevKvEvents::new(bytes_max);
        // Watchers that fall behind leave the group's list after this loop, when no more errors can occur. So the lists
        // stay consistent after an error, and streams can still be closed.
        let mut fallen = Vec::new();
        for group_id in touched {
            let matched = self.groups.matched(group_id);
            let mut shared: Vec<(EventOptions, Arc<Events>)> = Vec::new();
            let group = self.groups.get(group_id);
            for &slot in &group.synced {
                let Some(watcher) = self.watchers[slot as usize].as_mut() else { continue };
                if watcher.next > batch.revision {
                    continue;
                }
                let options = watcher.options;
                let known = shared.iter().find(|(known, _)| *known == options);
                let events = match known {
                    Some((_, events)) => Arc::clone(events),
                    None => {
                        let mut events = Events::new(Arc::clone(&group.watched), options);
                        for &number in matched {
                            let event = &batch.events[number as usize];
                            if options.wants(event.kind) {
                                let encoded = previous.encode(
                                    number,
                                    event,
                                    batch.revision,
                                    options,
                                    history,
                                )?;
                                let row = Revision::new(batch.revision, number.into());
                                events.push(row, encoded, bytes_max);
                            }
                        }
                        let events = self.memory.admit(events);
                        shared.push((options, Arc::clone(&events)));
                        events
                    }
                };
                watcher.next = batch.revision;
                let event_count = events.len() as u64;
                if events.is_empty() {
                    watcher.next = batch.revision + 1;
                } else if !Self::deliver(
                    &self.streams,
                    &mut self.wakers,
                    &self.limits,
                    watcher,
                    batch.revision,
                    events,
                ) {
                    fallen.push(slot);
                } else {
                    watcher.next = batch.revision + 1;
                    watcher.resumes_at = batch.revision + 1;
                    self.stats.events += event_count;
                }
            }
        }
        for slot in fallen {
            self.leave_synced(slot);
            self.make_lagging(slot);
        }
        self.answer_progress();
        Ok(())
    }

    /// Answers the progress requests that waited for a revision which is now published.
    fn answer_progress(&mut self) {
        let mut streams = Vec::new();
        while let Some(&(start, slot)) = self.progress_at_start.first()
            && start <= self.current
        {
            self.progress_at_start.pop_first();
            let Some(watcher) = &self.watchers[slot as usize] else { continue };
            if let Some(stream) = &mut self.streams[watcher.stream as usize].stream {
                stream.owed_watchers.insert(watcher.id);
                streams.push(watcher.stream);
            }
        }
        while let Some(&(revision, stream_id)) = self.progress_at.first()
            && revision <= self.current
        {
            self.progress_at.pop_first();
            self.request_progress(stream_id, revision);
        }
        for stream in streams {
            self.send_owed_progress(stream);
        }
    }

    /// Makes watchers catch up from history, after a snapshot has replaced the store's content and set it to this revision.
    pub fn resync(&mut self, current_revision: i64) {
        let delivered = std::mem::replace(&mut self.current, current_revision);
        for slot in 0..self.watchers.len() {
            let slot = u32::try_from(slot).expect("fewer than 2^32 watchers fit in memory");
            let Some(watcher) = self.watchers[slot as usize].as_mut() else { continue };
            if !watcher.is_synced {
                continue;
            }
            // The cursor of a synced watcher is at its last event, but the watcher has everything that was published since.
            watcher.next = watcher.next.max(delivered.saturating_add(1));
            if watcher.next <= current_revision {
                self.leave_synced(slot);
                self.make_lagging(slot);
            }
        }
        self.answer_progress();
    }

    /// Returns the wakers of the streams that [waited](Queue::take), and have a message now or were closed.
    pub fn take_wakers(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.wakers)
    }

    /// Wakes every stream that waits, because something else than its queue has changed.
    pub fn wake_streams(&mut self) {
        let streams = self.streams.iter().filter_map(|entry| entry.stream.as_ref());
        self.wakers.extend(streams.filter_map(|stream| stream.queue.take_waker()));
    }

    /// Returns the range of each watcher that a stream has not cancelled: a key, and a range end as in requests.
    pub fn ranges(&self, id: StreamId) -> impl Iterator<Item = (&[u8], &[u8])> {
        let slots =
            self.stream(id).into_iter().flat_map(|stream| stream.watchers.values().flatten());
        let watchers = slots.filter_map(|slot| self.watcher(*slot));
        let compacted = self.stream(id).into_iter().flat_map(|stream| stream.compacted.values());
        let running = watchers.map(|watcher| self.groups.get(watcher.group).range());
        running.chain(compacted.map(|(key, end)| (key.as_slice(), end.as_slice())))
    }

    /// Calls [`Queue::take`] for one message, and [`Hub::resume`] if needed. For a caller on the hub's thread.
    pub fn poll(&mut self, id: StreamId) -> Option<Message> {
        let mut messages = VecDeque::new();
        if self.stream(id)?.queue.take(1, &mut messages, None) == Taken::NeedsResume {
            self.resume(id);
        }
        messages.pop_front()
    }

    /// Goes on with the work that waited for room in a stream's queue: see [`Taken::NeedsResume`].
    pub fn resume(&mut self, id: StreamId) {
        let Some(stream) = self.stream_mut(id) else { return };
        if std::mem::take(&mut stream.is_parked) {
            let watchers: Vec<u32> = stream.lagging.iter().copied().collect();
            for slot in watchers {
                if let Some(watcher) = self.watcher(slot) {
                    let next = watcher.next;
                    self.lagging.insert((next, slot));
                }
            }
        }
        self.send_owed_progress(id.slot);
    }

    /// Whether [`Hub::catch_up`] has something to do.
    #[must_use]
    pub fn needs_catch_up(&self) -> bool {
        !self.lagging.is_empty()
    }

    pub(super) fn stream(&self, id: StreamId) -> Option<&Stream> {
        let slot = self.streams.get(id.slot as usize)?;
        if slot.serial == id.serial { slot.stream.as_ref() } else { None }
    }

    fn stream_mut(&mut self, id: StreamId) -> Option<&mut Stream> {
        let slot = self.streams.get_mut(id.slot as usize)?;
        if slot.serial == id.serial { slot.stream.as_mut() } else { None }
    }

    pub(super) fn watcher(&self, slot: u32) -> Option<&Watcher> {
        self.watchers.get(slot as usize)?.as_ref()
    }

    fn stream_has_room(&self, slot: u32) -> bool {
        let stream = self.streams.get(slot as usize).and_then(|slot| slot.stream.as_ref());
        stream.is_some_and(|stream| stream.check_room(&self.limits))
    }

    /// Queues a message, even if the queue is full.
    fn enqueue(&mut self, stream: u32, message: Message) {
        if let Some(stream) = &self.streams[stream as usize].stream {
            stream.queue.push(message, stream.capacity(&self.limits), &mut self.wakers);
        }
    }

    /// Queues events for a watcher, if its stream has room. Returns whether it had.
    fn deliver(
        streams: &[Slot],
        wakers: &mut Vec<Waker>,
        limits: &Limits,
        watcher: &mut Watcher,
        revision: i64,
        events: Arc<Events>,
    ) -> bool {
        let Some(stream) = &streams[watcher.stream as usize].stream else { return false };
        let message = Message {
            watch_id: watcher.id,
            revision,
            may_fragment: watcher.may_fragment,
            body: Body::Events(events),
            resumed_at: watcher.resumes_at,
        };
        let is_queued = stream.queue.try_push(message, stream.capacity(limits), wakers);
        watcher.is_progress_due &= !is_queued;
        is_queued
    }

    /// Queues events from history for a lagging watcher, if its stream has room. Returns whether it had. `last` is the revision of the last event.
    pub(super) fn deliver_from_history(
        &mut self,
        slot: u32,
        events: Arc<Events>,
        last: i64,
    ) -> bool {
        let Some(watcher) = self.watchers[slot as usize].as_mut() else { return false };
        let count = events.len() as u64;
        let is_queued = Self::deliver(
            &self.streams,
            &mut self.wakers,
            &self.limits,
            watcher,
            self.current,
            events,
        );
        if is_queued {
            watcher.resumes_at = last + 1;
            self.stats.events += count;
        }
        is_queued
    }

    /// Adds a watcher that is in no list to the synced watchers of its group.
    fn make_synced(&mut self, slot: u32) {
        let Some(watcher) = self.watchers[slot as usize].as_mut() else { return };
        let group = self.groups.get_mut(watcher.group);
        watcher.is_synced = true;
        watcher.place =
            u32::try_from(group.synced.len()).expect("fewer than 2^32 watchers fit in memory");
        group.synced.push(slot);
    }

    /// Removes a watcher from the synced watchers of its group.
    fn leave_synced(&mut self, slot: u32) {
        let Some(watcher) = self.watchers[slot as usize].as_mut() else { return };
        watcher.is_synced = false;
        let place = watcher.place;
        let group = self.groups.get_mut(watcher.group);
        group.synced.swap_remove(place as usize);
        if let Some(&moved) = group.synced.get(place as usize)
            && let Some(moved) = self.watchers[moved as usize].as_mut()
        {
            moved.place = place;
        }
    }

    /// Adds a watcher that is in no list to the lagging watchers.
    fn make_lagging(&mut self, slot: u32) {
        let Some(watcher) = self.watchers[slot as usize].as_ref() else { return };
        let (stream_slot, next, group) = (watcher.stream, watcher.next, watcher.group);
        self.groups.get_mut(group).lagging += 1;
        self.stats.lagging += 1;
        let limits = self.limits;
        if let Some(stream) = self.streams[stream_slot as usize].stream.as_mut() {
            stream.lagging.insert(slot);
            if !stream.is_parked && !stream.check_room(&limits) {
                Self::park(&mut self.lagging, &self.watchers, stream);
            } else if !stream.is_parked {
                self.lagging.insert((next, slot));
            }
        }
    }

    /// Parks the lagging watchers of a full stream until it has room.
    fn park(lagging: &mut Lagging, watchers: &[Option<Watcher>], stream: &mut Stream) {
        stream.is_parked = true;
        for &slot in &stream.lagging {
            if let Some(watcher) = &watchers[slot as usize] {
                lagging.remove((watcher.next, slot));
            }
        }
    }

    /// Turns a lagging watcher into a synced one, after everything below `next` has been queued.
    pub(super) fn finish_lagging(&mut self, slot: u32, next: i64) {
        self.leave_lagging(slot);
        if let Some(watcher) = self.watchers[slot as usize].as_mut() {
            watcher.next = next;
        }
        self.make_synced(slot);
        if let Some(watcher) = self.watcher(slot) {
            self.send_owed_progress(watcher.stream);
        }
    }

    /// Removes a watcher from the lagging watchers.
    fn leave_lagging(&mut self, slot: u32) {
        let Some(watcher) = self.watchers[slot as usize].as_ref() else { return };
        let (stream, next, group) = (watcher.stream, watcher.next, watcher.group);
        self.lagging.remove((next, slot));
        self.groups.get_mut(group).lagging -= 1;
        self.stats.lagging -= 1;
        if let Some(stream) = self.streams[stream as usize].stream.as_mut() {
            stream.lagging.remove(&slot);
        }
    }

    /// Moves the cursor of a lagging watcher. If its stream is full, parks the stream's watchers.
    pub(super) fn move_lagging(&mut self, slot: u32, next: i64) {
        let limits = self.limits;
        let Some(watcher) = self.watchers[slot as usize].as_mut() else { return };
        let was_waiting = self.lagging.remove((watcher.next, slot));
        watcher.next = next;
        let Some(stream) = self.streams[watcher.stream as usize].stream.as_mut() else { return };
        if stream.is_parked {
            return;
        }
        if was_waiting {
            self.lagging.insert((next, slot));
        }
        if !stream.check_room(&limits) {
            Self::park(&mut self.lagging, &self.watchers, stream);
        }
    }

    /// Ends a lagging watcher because of a compaction. Its id stays in use until the client cancels it.
    pub(super) fn end_compacted_watcher(&mut self, slot: u32, compact_revision: i64) {
        let Some(watcher) = self.watcher(slot) else { return };
        let (stream, id) = (watcher.stream, watcher.id);
        let (key, end) = self.groups.get(watcher.group).range();
        let range = (key.to_vec(), end.to_vec());
        let body = Body::Compacted { compact_revision };
        self.remove_watcher(slot);
        if let Some(stream) = self.streams[stream as usize].stream.as_mut() {
            stream.watchers.insert(id, None);
            stream.compacted.insert(id, range);
        }
        self.enqueue(stream, Message::new(id, 0, body));
        self.send_owed_progress(stream);
    }

    /// Removes a watcher from all lists except its stream's.
    fn remove_watcher(&mut self, slot: u32) {
        let Some(watcher) = self.watchers[slot as usize].as_ref() else { return };
        let group = watcher.group;
        self.progress_at_start.remove(&(watcher.start, slot));
        if let Some(stream) = &mut self.streams[watcher.stream as usize].stream {
            stream.owed_watchers.remove(&watcher.id);
        }
        if watcher.is_synced {
            self.leave_synced(slot);
        } else {
            self.leave_lagging(slot);
        }
        self.watchers[slot as usize] = None;
        self.free_watchers.push(slot);
        self.groups.release(group);
        self.stats.watchers -= 1;
    }
}

impl Stream {
    /// Returns the limits of the queue. At least four messages per watcher are allowed, because one revision may
    /// concern all watchers of a stream.
    fn capacity(&self, limits: &Limits) -> Capacity {
        Capacity {
            messages: limits.queue_messages.max(self.watchers.len().saturating_mul(4)),
            bytes: limits.queue_bytes,
            resume_messages: limits.queue_messages / 2,
        }
    }

    /// See [`Queue::check_room`].
    fn check_room(&self, limits: &Limits) -> bool {
        self.queue.check_room(self.capacity(limits))
    }
}
