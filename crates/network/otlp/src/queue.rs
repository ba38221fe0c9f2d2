//! A bounded queue of ended spans that wait to be sent. Adding a span never blocks.

use std::collections::VecDeque;

use locks::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::span::Record;

/// Maximum number of spans in a message to the collector. Same as OpenTelemetry's default.
pub(crate) const BATCH_SPANS: usize = 512;
/// Capacity of the queue in spans. Same as OpenTelemetry's default.
const SPANS_MAX: usize = 2048;
/// Capacity of the queue in bytes.
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// Queue of ended spans.
#[derive(Default)]
pub(crate) struct Queue {
    /// Guards the spans; held only to add or remove some.
    state: Mutex<State>,
    /// Notified when a batch is full, or the queue is closed.
    is_due: Notify,
}

#[derive(Debug, Default)]
struct State {
    records: VecDeque<Record>,
    len_bytes: usize,
    /// Number of dropped spans since the last [`Queue::take_dropped`].
    dropped: u64,
    is_closed: bool,
}

impl std::fmt::Debug for Queue {
    /// Omits the spans, since they can contain keys.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue").finish_non_exhaustive()
    }
}

impl Queue {
    /// Adds a span, or drops it if the queue is full or closed.
    pub(crate) fn push(&self, record: Record) {
        let len_bytes = record.len_bytes();
        let mut state = self.lock();
        let is_full = state.records.len() >= SPANS_MAX || state.len_bytes + len_bytes > BYTES_MAX;
        if is_full || state.is_closed {
            state.dropped += 1;
            return;
        }
        state.len_bytes += len_bytes;
        state.records.push_back(record);
        let is_due = state.records.len() == BATCH_SPANS;
        drop(state);
        if is_due {
            self.is_due.notify_one();
        }
    }

    /// Removes and returns the oldest spans, at most a batch.
    pub(crate) fn take(&self) -> Vec<Record> {
        let mut state = self.lock();
        let count = state.records.len().min(BATCH_SPANS);
        let taken: Vec<Record> = state.records.drain(..count).collect();
        state.len_bytes -= taken.iter().map(Record::len_bytes).sum::<usize>();
        taken
    }

    /// Returns the number of spans in the queue.
    pub(crate) fn len(&self) -> usize {
        self.lock().records.len()
    }

    /// Returns the number of spans dropped since the last call.
    pub(crate) fn take_dropped(&self) -> u64 {
        std::mem::take(&mut self.lock().dropped)
    }

    /// Closes the queue: from now on all new spans are dropped.
    pub(crate) fn close(&self) {
        self.lock().is_closed = true;
        self.is_due.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Waits until a batch may be full, or the queue is closed. For smaller batches the caller needs a timeout.
    pub(crate) async fn due(&self) {
        self.is_due.notified().await;
    }

    /// No code panics while it holds the lock, so poisoning can be ignored.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::{Context, SpanId, TraceId};
    use crate::span::{Kind, Scope, TEXT_BYTES_MAX, Value};

    fn record(texts: usize) -> Record {
        let text = || ("key", Value::of_bytes(&[b'k'; 2 * TEXT_BYTES_MAX]));
        Record {
            scope: Scope { name: "test", version: "" },
            name: "call".into(),
            kind: Kind::Server,
            context: Context::root(TraceId([1; 16]), SpanId([1; 8])),
            parent: None,
            is_parent_remote: false,
            start_unix_ns: 0,
            end_unix_ns: 0,
            attributes: (0..texts).map(|_| text()).collect(),
            events: Vec::new(),
            error: None,
        }
    }

    #[test]
    fn queue_drops_and_counts_spans_that_do_not_fit() {
        let queue = Queue::default();
        for _ in 0..SPANS_MAX + 10 {
            queue.push(record(0));
        }
        assert_eq!((queue.len(), queue.take_dropped(), queue.take_dropped()), (SPANS_MAX, 10, 0));
        assert_eq!(queue.take().len(), BATCH_SPANS);
        queue.push(record(0));
        assert_eq!((queue.len(), queue.take_dropped()), (SPANS_MAX - BATCH_SPANS + 1, 0));
    }

    #[test]
    fn queue_is_also_limited_by_bytes() {
        let queue = Queue::default();
        for _ in 0..SPANS_MAX {
            queue.push(record(16));
        }
        let held = queue.len();
        assert!(held * 16 * TEXT_BYTES_MAX <= BYTES_MAX && held > SPANS_MAX / 8, "{held}");
        assert_eq!(queue.take_dropped(), (SPANS_MAX - held) as u64);
        while !queue.take().is_empty() {}
        assert_eq!(queue.lock().len_bytes, 0);
    }

    #[test]
    fn queue_drops_new_spans_after_it_is_closed() {
        let queue = Queue::default();
        queue.push(record(0));
        queue.close();
        queue.push(record(0));
        assert_eq!((queue.take().len(), queue.take_dropped()), (1, 1));
    }
}
