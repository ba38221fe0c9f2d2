//! The queue of a stream: the hub adds messages, and the stream's task takes them on another thread.
//!
//! ```text
//!   hub ── push ──► queue ── take ──► stream
//!    ▲                                  │
//!    └─────────── Hub::resume ──────────┘     when a queue that the hub found full is half empty
//! ```
//!
//! The queue is all that the two share, so a stream never waits for the hub's work. Its lock is held to add one message, or to take a few.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::Waker,
};

use locks::Mutex;

use super::Message;

/// The limits of a queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct Capacity {
    pub(super) messages: usize,
    pub(super) bytes: usize,
    /// A full queue resumes at this many messages and half of its bytes. Resuming lagging watchers after every message would read
    /// history for a single message each time.
    pub(super) resume_messages: usize,
}

/// See the documentation of the private module `watch::queue`.
#[derive(Debug)]
pub struct Queue {
    state: Mutex<State>,
    /// Number of messages in all queues that share it. Relaxed: it guards no other data.
    pending: Arc<AtomicUsize>,
}

#[derive(Debug)]
struct State {
    /// Messages, each with its share of `bytes`.
    messages: VecDeque<(Message, usize)>,
    bytes: usize,
    /// As the hub gave it last.
    capacity: Capacity,
    /// Whether the hub has found the queue full, and was not resumed since.
    is_hub_waiting: bool,
    /// The stream's task, while it waits for a message.
    waker: Option<Waker>,
    is_closed: bool,
}

/// Result of [`Queue::take`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Taken {
    /// The stream goes on.
    Open,
    /// The same, but the caller must see that [`Hub::resume`](super::Hub::resume) is called.
    NeedsResume,
    /// The hub has closed the stream.
    Closed,
}

impl Queue {
    /// Creates an empty queue, which counts its messages in `pending`.
    #[must_use]
    pub fn new(pending: Arc<AtomicUsize>) -> Self {
        let state = State {
            messages: VecDeque::new(),
            bytes: 0,
            capacity: Capacity { messages: usize::MAX, bytes: usize::MAX, resume_messages: 0 },
            is_hub_waiting: false,
            waker: None,
            is_closed: false,
        };
        Self { state: Mutex::new(state), pending }
    }

    /// Whether the queue is below its limits. Answers to the client's own requests are queued in any case, so stop reading requests from a
    /// stream without room.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.state.lock().has_room()
    }

    /// Takes up to `count` messages. If there is none, the hub [returns](super::Hub::take_wakers) `waker` when that changes.
    pub fn take(&self, count: usize, into: &mut VecDeque<Message>, waker: Option<&Waker>) -> Taken {
        let mut state = self.state.lock();
        let state = &mut *state;
        if state.is_closed {
            return Taken::Closed;
        }
        if state.messages.is_empty() {
            state.waker = waker.cloned();
            return Taken::Open;
        }
        let count = count.min(state.messages.len());
        for (message, cost) in state.messages.drain(..count) {
            state.bytes -= cost;
            into.push_back(message);
        }
        self.pending.fetch_sub(count, Ordering::Relaxed);
        let is_half_empty = state.messages.len() <= state.capacity.resume_messages
            && state.bytes <= state.capacity.bytes / 2;
        if is_half_empty && std::mem::take(&mut state.is_hub_waiting) {
            return Taken::NeedsResume;
        }
        Taken::Open
    }

    /// Like [`Queue::has_room`], for the hub. After a false result, the hub will be resumed.
    pub(super) fn check_room(&self, capacity: Capacity) -> bool {
        self.state.lock().check_room(capacity)
    }

    /// Adds a message, even if the queue is full. Moves the waker of a waiting stream to `wakers`.
    pub(super) fn push(&self, message: Message, capacity: Capacity, wakers: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        state.capacity = capacity;
        self.add(&mut state, message, wakers);
    }

    /// Calls [`Queue::push`] if [`Queue::check_room`] allows it. Returns whether it did.
    pub(super) fn try_push(
        &self,
        message: Message,
        capacity: Capacity,
        wakers: &mut Vec<Waker>,
    ) -> bool {
        let mut state = self.state.lock();
        let has_room = state.check_room(capacity);
        if has_room {
            self.add(&mut state, message, wakers);
        }
        has_room
    }

    fn add(&self, state: &mut State, message: Message, wakers: &mut Vec<Waker>) {
        // Consecutive messages with the same events share them, so their size is counted once.
        let is_shared =
            state.messages.back().is_some_and(|(last, _)| last.shares_events_with(&message));
        let cost = message.cost_bytes(is_shared);
        state.bytes += cost;
        state.messages.push_back((message, cost));
        self.pending.fetch_add(1, Ordering::Relaxed);
        wakers.extend(state.waker.take());
    }

    /// Takes the waker of a waiting stream.
    pub(super) fn take_waker(&self) -> Option<Waker> {
        self.state.lock().waker.take()
    }

    /// Returns the queued messages, and leaves them in the queue.
    pub(super) fn peek(&self) -> Vec<Message> {
        self.state.lock().messages.iter().map(|(message, _)| message.clone()).collect()
    }

    /// Drops the messages, and ends the stream. Returns its waker if it waits.
    pub(super) fn close(&self) -> Option<Waker> {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.bytes = 0;
        let messages = std::mem::take(&mut state.messages);
        let waker = state.waker.take();
        // Freeing the events takes a while, so do it after releasing the lock.
        drop(state);
        self.pending.fetch_sub(messages.len(), Ordering::Relaxed);
        waker
    }
}

impl State {
    fn has_room(&self) -> bool {
        self.messages.len() < self.capacity.messages && self.bytes < self.capacity.bytes
    }

    fn check_room(&mut self, capacity: Capacity) -> bool {
        self.capacity = capacity;
        let has_room = self.has_room();
        self.is_hub_waiting |= !has_room;
        has_room
    }
}
