//! Queue of the messages for a single connection.
//!
//! The node loop adds messages and never waits: a full queue refuses them. Streams remove them in batches. Appends have a
//! separate lane that is emptied last, so that heartbeats and votes need not wait for entries when they share a connection.
//! (Raft tolerates any order.) Appends are also limited in bytes, so a peer that does not read cannot fill the memory. Proposals are
//! not: raft never repeats one, and the member limits those that its clients have in progress.

use std::collections::VecDeque;
use std::task::{Poll, Waker};

use locks::Mutex;
use raft::{Body, Message};

use super::codec::estimated_bytes;

/// Forwarded proposals are accepted up to this length, even if the queue's capacity is smaller: the client of a refused
/// proposal waits for a heartbeat interval at least. Until the first stream to a new leader is open, all proposals go
/// by POST.
const PROPOSALS_MAX: usize = 4096;

/// A bounded queue with two lanes.
#[derive(Debug)]
pub(crate) struct Queue {
    capacity: usize,
    /// Limit on appends. A queue without appends accepts one of any size.
    bulk_bytes_max: usize,
    /// Locked to add a message or take a batch, never while encoding.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Small messages that should go first, such as heartbeats and votes.
    urgent: VecDeque<Message>,
    /// Appends and forwarded proposals.
    bulk: VecDeque<Message>,
    /// Estimated size of the appends in `bulk`.
    bulk_bytes: usize,
    is_closed: bool,
    /// Wakers of tasks that found the queue empty.
    waiting: Vec<Waker>,
}

impl State {
    fn pop(&mut self) -> Option<Message> {
        let message = self.urgent.pop_front().or_else(|| self.bulk.pop_front())?;
        if matches!(message.body, Body::Append { .. }) {
            self.bulk_bytes -= estimated_bytes(&message);
        }
        Some(message)
    }
}

impl Queue {
    /// Creates an empty queue for `capacity` messages, with at most `bulk_bytes_max` in appends.
    pub(crate) fn new(capacity: usize, bulk_bytes_max: usize) -> Self {
        Self { capacity, bulk_bytes_max, state: Mutex::default() }
    }

    /// Queues the message. Returns it if the queue is full or closed.
    pub(crate) fn push(&self, message: Message) -> Result<(), Message> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(message);
        }
        let is_proposal = matches!(message.body, Body::Propose { .. });
        let capacity = if is_proposal { self.capacity.max(PROPOSALS_MAX) } else { self.capacity };
        if state.urgent.len() + state.bulk.len() >= capacity {
            return Err(message);
        }
        if is_proposal {
            state.bulk.push_back(message);
        } else if matches!(message.body, Body::Append { .. }) {
            let bulk_bytes = state.bulk_bytes + estimated_bytes(&message);
            if bulk_bytes > self.bulk_bytes_max && state.bulk_bytes > 0 {
                return Err(message);
            }
            state.bulk_bytes = bulk_bytes;
            state.bulk.push_back(message);
        } else {
            state.urgent.push_back(message);
        }
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        wake_all(waiting);
        Ok(())
    }

    /// Moves messages to `batch` until they have about `bytes_max` bytes. Returns true if none are left.
    pub(crate) fn take_batch(&self, bytes_max: usize, batch: &mut Vec<Message>) -> bool {
        let mut state = self.state.lock();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(message) = state.pop()
        {
            bytes += estimated_bytes(&message);
            batch.push(message);
        }
        state.urgent.is_empty() && state.bulk.is_empty()
    }

    /// Waits for one message; `None` when the queue is closed.
    pub(crate) async fn take_one(&self) -> Option<Message> {
        std::future::poll_fn(|context| {
            let mut state = self.state.lock();
            let message = state.pop();
            if message.is_some() || state.is_closed {
                return Poll::Ready(message);
            }
            if !state.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                state.waiting.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Closes the queue: refuses new messages, and wakes waiting tasks. Returns the messages that were queued.
    pub(crate) fn close(&self) -> Vec<Message> {
        let mut state = self.state.lock();
        state.is_closed = true;
        let unsent = std::iter::from_fn(|| state.pop()).collect();
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        wake_all(waiting);
        unsent
    }
}

fn wake_all(waiting: Vec<Waker>) {
    for waker in waiting {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raft::{Entry, NodeId, Term};

    use super::*;

    fn message(body: Body) -> Message {
        Message { to: NodeId(2), from: NodeId(1), term: Term::ZERO, body }
    }

    #[tokio::test]
    async fn queue_limits_the_bytes_of_entries_but_not_of_heartbeats() {
        let queue = Queue::new(4096, 2_500);
        let append = |bytes: usize| {
            let entries = vec![Entry { data: vec![1; bytes].into(), ..Entry::default() }];
            message(Body::Append {
                prev: raft::EntryId::ZERO,
                entries,
                commit: raft::LogIndex::ZERO,
            })
        };
        let heartbeat = message(Body::HeartbeatResponse { context: Bytes::new() });
        assert_eq!(queue.push(append(10_000)), Ok(()), "an empty queue accepts any size");
        assert_eq!(queue.push(append(1)), Err(append(1)));
        assert_eq!(queue.push(heartbeat.clone()), Ok(()));
        assert_eq!(queue.take_one().await, Some(heartbeat));
        assert_eq!(queue.push(append(1)), Err(append(1)));
        assert_eq!(queue.take_one().await, Some(append(10_000)));
        let pushed = [1_000; 3].map(|bytes| queue.push(append(bytes)));
        assert_eq!(pushed, [Ok(()), Ok(()), Err(append(1_000))]);
    }

    #[test]
    fn proposal_is_queued_where_other_messages_are_refused() {
        let queue = Queue::new(2, 1);
        let heartbeat = || message(Body::HeartbeatResponse { context: Bytes::new() });
        let proposal = || message(Body::Propose { entries: vec![Entry::default()] });
        assert_eq!([queue.push(heartbeat()), queue.push(heartbeat())], [Ok(()), Ok(())]);
        assert_eq!(queue.push(heartbeat()), Err(heartbeat()));
        for _ in 2..PROPOSALS_MAX {
            assert_eq!(queue.push(proposal()), Ok(()));
        }
        assert_eq!(queue.push(proposal()), Err(proposal()));
    }
}
