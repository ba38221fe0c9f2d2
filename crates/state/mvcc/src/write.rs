//! A write transaction: changes that share one revision.

use std::{ops::ControlFlow, sync::Arc};

use backend::schema::{Revision, RowKey};
use bytes::Bytes;

use crate::{
    EventBatch, KeyRange,
    row::NewRow,
    shared::{Shared, Source},
    watch::Event,
};

/// A transaction in progress. Readers do not see its changes before [`WriteTxn::finish`].
///
/// Only drop it without `finish` if it has changed nothing, because changes cannot be undone.
#[derive(Debug)]
pub struct WriteTxn<'a> {
    shared: &'a Shared,
    writer: &'a mut backend::Writer,
    /// Revision before the transaction.
    begin: i64,
    events: Vec<Event>,
}

/// Result of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changes {
    /// The store's revision after the transaction. It is only new if something was changed.
    pub revision: i64,
    /// Events for watchers; `None` if nothing was changed.
    pub batch: Option<Arc<EventBatch>>,
}

/// A changed key and its new lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseChange {
    /// The key.
    pub key: Bytes,
    /// The new lease; 0 if the key is no longer attached to any.
    pub lease: i64,
}

impl Changes {
    /// Returns the changes for the lessor, in order: every changed key with its new lease.
    pub fn lease_changes(&self) -> impl Iterator<Item = LeaseChange> + '_ {
        let events = self.batch.iter().flat_map(|batch| &batch.events);
        events.map(|event| LeaseChange { key: event.key.clone(), lease: event.lease })
    }
}

impl<'a> WriteTxn<'a> {
    pub(crate) fn new(shared: &'a Shared, writer: &'a mut backend::Writer) -> Self {
        WriteTxn { begin: shared.current(), shared, writer, events: Vec::new() }
    }

    /// The revision at which the transaction itself reads: the new one, as soon as it has changed something.
    #[must_use]
    pub fn revision(&self) -> i64 {
        if self.events.is_empty() { self.begin } else { self.begin + 1 }
    }

    /// Writes a pair. An existing key keeps its create revision, and its version increases by one.
    pub fn put(&mut self, key: &[u8], value: &[u8], lease: i64) {
        let revision = self.next_revision();
        let made = self.shared.content_mut().index.put(key, revision);
        let (event, row) = Event::put(&NewRow {
            key,
            value,
            create_revision: made.created,
            mod_revision: revision.main,
            version: made.version,
            lease,
        });
        self.writer.put_row(RowKey::put(revision), row);
        self.events.push(event);
    }

    /// Deletes the keys of a range, in order, and returns their number.
    pub fn delete_range(&mut self, range: KeyRange<'_>) -> i64 {
        if let KeyRange::Single(key) = range {
            return i64::from(self.delete(key));
        }
        let at = self.revision();
        let mut deleted = 0;
        let mut keys: Vec<Box<[u8]>> = Vec::new();
        let mut next = Some(range.start().to_vec());
        while let Some(start) = next {
            next = self.shared.content().index.visit(range.rest_from(&start), at, &mut |key, _| {
                keys.push(key.into());
                ControlFlow::Continue(())
            });
            for key in keys.drain(..) {
                deleted += i64::from(self.delete(&key));
            }
        }
        deleted
    }

    fn delete(&mut self, key: &[u8]) -> bool {
        let revision = self.next_revision();
        let existed = self.shared.content_mut().index.tombstone(key, revision);
        if existed {
            let (event, row) = Event::delete(key, revision.main);
            self.writer.put_row(RowKey::tombstone(revision), row);
            self.events.push(event);
        }
        existed
    }

    fn next_revision(&self) -> Revision {
        let sub = i64::try_from(self.events.len()).expect("fewer than 2^63 changes fit in memory");
        Revision::new(self.begin + 1, sub)
    }

    /// Opens a source for the transaction's own reads.
    pub(crate) fn source(&self) -> Source<'_> {
        self.shared.writer_source(self.writer.view(), self.revision())
    }

    /// Ends the transaction: publishes the rows in the backend's writer, then lets readers see the new revision.
    pub fn finish(self) -> Changes {
        if self.events.is_empty() {
            return Changes { revision: self.begin, batch: None };
        }
        let revision = self.begin + 1;
        // Publish the rows first: a reader that sees the revision must find them.
        self.writer.publish();
        self.shared.set_current(revision);
        Changes { revision, batch: Some(Arc::new(EventBatch { revision, events: self.events })) }
    }
}
