//! The bounded queue of applied entries between the apply stage and the archiver.
//!
//! The apply stage never waits for room: a full queue drops further entries, and the archiver ends its chain. While the member does
//! not archive, the queue is closed, and costs the apply stage one atomic load for each batch.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use locks::{Mutex, MutexGuard};
use machine::Machine;
use raft::Entry;

/// An applied entry, and the revision after it.
#[derive(Debug, Clone)]
pub(super) struct AppliedEntry {
    pub(super) entry: Entry,
    pub(super) revision: i64,
}

impl AppliedEntry {
    pub(super) fn len_bytes(&self) -> usize {
        size_of::<Self>() + self.entry.data.len()
    }
}

/// The content of the queue.
#[derive(Debug, Default)]
pub(super) struct Taken {
    pub(super) entries: Vec<AppliedEntry>,
    len_bytes: usize,
    /// The reason why entries after `entries` are missing.
    pub(super) interruption: Option<&'static str>,
}

/// The bounded queue of applied entries that wait to be archived.
#[derive(Debug)]
pub struct Feed {
    bytes_max: usize,
    /// Relaxed ordering is enough: the commit request that follows the opening reaches the apply stage through a lock.
    is_open: AtomicBool,
    /// Held only to move entries in or out.
    queue: Mutex<Taken>,
}

impl Feed {
    /// Returns a closed queue. A single batch may exceed `bytes_max`.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, is_open: AtomicBool::new(false), queue: Mutex::default() }
    }

    /// Closes and empties the queue, after its archiver has ended.
    pub fn close(&self) {
        self.set_open(false);
        drop(self.take());
    }

    pub(super) fn set_open(&self, is_open: bool) {
        self.is_open.store(is_open, Ordering::Relaxed);
    }

    pub(super) fn take(&self) -> Taken {
        std::mem::take(&mut self.lock())
    }

    fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    fn push(&self, batch: &mut Vec<AppliedEntry>) {
        let len_bytes: usize = batch.iter().map(AppliedEntry::len_bytes).sum();
        let mut queue = self.lock();
        if queue.len_bytes > self.bytes_max {
            queue.interruption.get_or_insert("entries are applied faster than they are archived");
        }
        if queue.interruption.is_none() {
            queue.len_bytes += len_bytes;
            queue.entries.append(batch);
        }
        drop(queue);
        batch.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Taken> {
        self.queue.lock()
    }
}

/// The apply stage's end of a [`Feed`]. A `stages::Environment` calls its methods from those with the same names.
#[derive(Debug, Clone)]
pub struct Tap {
    feed: Arc<Feed>,
    /// The current batch; empty if the feed was closed when it began.
    batch: Vec<AppliedEntry>,
    /// Number of its entries that are applied.
    applied: usize,
}

impl Tap {
    /// Returns a tap that writes to `feed`.
    #[must_use]
    pub fn new(feed: Arc<Feed>) -> Self {
        Self { feed, batch: Vec::new(), applied: 0 }
    }

    /// Notes the entries that are about to be applied. Their data is shared, not copied.
    pub fn batch_begins(&mut self, entries: &[raft_driver::Committed]) {
        if self.feed.is_open() {
            let entries = entries.iter().map(|committed| committed.entry.clone());
            self.batch.extend(entries.map(|entry| AppliedEntry { entry, revision: 0 }));
            self.applied = 0;
        }
    }

    /// Notes the revision after the next entry of the batch.
    pub fn entry_applied(&mut self, machine: &Machine) {
        if let Some(applied) = self.batch.get_mut(self.applied) {
            applied.revision = machine.revision();
            self.applied += 1;
        }
    }

    /// Queues the applied part of the batch, unless the machine has skipped entries of it.
    pub fn batch_applied(&mut self, machine: &Machine) {
        self.batch.truncate(self.applied);
        if machine.is_suspended() && self.feed.is_open() {
            self.batch.clear();
            self.feed.lock().interruption.get_or_insert("the database is damaged");
        } else if !self.batch.is_empty() {
            self.feed.push(&mut self.batch);
        }
    }

    /// Notes that a snapshot from the leader has replaced entries that this member never applied.
    pub fn installed(&self) {
        if self.feed.is_open() {
            self.feed.lock().interruption.get_or_insert("the leader sent a snapshot");
        }
    }
}
