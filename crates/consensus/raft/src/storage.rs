//! The stable log as the core sees it.
//!
//! The core only reads. Its driver writes, after the disk did, and before it confirms the write to the core. Production keeps the
//! recent entries in memory ([`MemoryStorage`]), and only the terms of older ones. The driver reads those from the disk when a
//! follower needs them.
//!
//! ```text
//!    compacted   │   evicted: only the terms   │   in memory
//!  ──────────────┼─────────────────────────────┼──────────────────► log
//!          first_index                  first_in_memory
//! ```

use std::collections::VecDeque;

use crate::{
    error::StorageError,
    types::{
        ConfState, Entry, EntryId, HardState, LogIndex, Snapshot, Term, fitting_prefix,
        payload_size,
    },
};

/// Read access to the stored log.
///
/// Positions form one run: the entries `first_index()..=last_index()`, and before them the place `first_index() - 1`,
/// of which only the term is known. An empty log has `last_index() == first_index() - 1`.
pub trait Storage {
    /// Returns the hard state and configuration that were stored when this member stopped. Read once, at start.
    fn initial_state(&self) -> (HardState, ConfState);

    /// Appends the entries from `low` up to but not including `high` to `into`: at least the first, and more while they
    /// stay within `max_bytes`.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] if `low` is compacted, [`StorageError::Evicted`] if it is applied and not in memory,
    /// [`StorageError::Unavailable`] if the range ends beyond the last entry.
    fn entries(
        &self,
        low: LogIndex,
        high: LogIndex,
        max_bytes: u64,
        into: &mut Vec<Entry>,
    ) -> Result<(), StorageError>;

    /// Returns the term of an entry, or of the place before the first.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] before that place, [`StorageError::Unavailable`] beyond the last entry.
    fn term(&self, index: LogIndex) -> Result<Term, StorageError>;

    /// Returns the first index that is not compacted.
    fn first_index(&self) -> LogIndex;

    /// Returns the first entry that is in memory, or would be.
    fn first_in_memory(&self) -> LogIndex {
        self.first_index()
    }

    /// Returns the index of the last entry.
    fn last_index(&self) -> LogIndex;

    /// Returns a snapshot for a follower that is too far behind. Its data may be a placeholder that the driver replaces
    /// when it sends, as etcd does.
    ///
    /// # Errors
    /// [`StorageError::SnapshotTemporarilyUnavailable`] if it is still being made; the core asks again.
    fn snapshot(&self) -> Result<Snapshot, StorageError>;
}

/// A log in memory. The driver appends entries that it has made durable elsewhere.
#[derive(Debug)]
pub struct MemoryStorage {
    hard_state: HardState,
    snapshot: Snapshot,
    /// The last compacted entry.
    compacted: EntryId,
    /// The last entry of each term among the evicted entries, which follow `compacted`.
    evicted: VecDeque<EntryId>,
    /// The place before the first of `entries`: the last evicted entry, or else `compacted`.
    before: EntryId,
    /// Consecutive entries after `before`.
    entries: VecDeque<Entry>,
    /// Memory that the entries take, see [`entry_bytes`].
    size_bytes: u64,
}

impl Default for MemoryStorage {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryStorage {
    /// Returns an empty log that starts at index 1.
    pub fn new() -> Self {
        Self {
            hard_state: HardState::default(),
            snapshot: Snapshot::default(),
            compacted: EntryId::ZERO,
            evicted: VecDeque::new(),
            before: EntryId::ZERO,
            entries: VecDeque::new(),
            size_bytes: 0,
        }
    }

    /// Returns the last entry that the snapshot covers.
    pub fn snapshot_index(&self) -> LogIndex {
        self.snapshot.metadata.index
    }

    /// Returns the approximate memory that the entries take, in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the last entry to evict so that the remaining ones take at most `bytes`, but never an entry after
    /// `up_to`. Takes time only for the entries to evict.
    pub fn excess(&self, bytes: u64, up_to: LogIndex) -> LogIndex {
        let mut kept = self.size_bytes;
        let too_many = self.entries.iter().take_while(|entry| {
            let is_excess = kept > bytes && entry.index <= up_to;
            kept -= entry_bytes(entry).min(kept);
            is_excess
        });
        self.before.index.plus(too_many.count())
    }

    /// Replaces the hard state that [`Storage::initial_state`] reports.
    pub fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Returns the hard state.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Replaces log and snapshot by a snapshot that came from the leader or from disk.
    ///
    /// # Errors
    /// [`StorageError::SnapshotOutOfDate`] if the present snapshot is as new.
    pub fn apply_snapshot(&mut self, snapshot: Snapshot) -> Result<(), StorageError> {
        // A group may be started from a configuration alone, which is a snapshot at index 0.
        let index = self.snapshot.metadata.index;
        if index != LogIndex::ZERO && index >= snapshot.metadata.index {
            return Err(StorageError::SnapshotOutOfDate);
        }
        (self.compacted, self.before) = (snapshot.metadata.id(), snapshot.metadata.id());
        self.evicted.clear();
        self.entries.clear();
        self.size_bytes = 0;
        self.snapshot = snapshot;
        Ok(())
    }

    /// Records a snapshot of the state machine at `index`, which [`Storage::snapshot`] returns from now on. Entries
    /// stay until [`MemoryStorage::compact`]. Without `conf_state` the previous snapshot's is kept.
    ///
    /// # Errors
    /// [`StorageError::SnapshotOutOfDate`] if it is not newer than the last one, [`StorageError::Unavailable`] beyond the log.
    pub fn create_snapshot(
        &mut self,
        index: LogIndex,
        conf_state: Option<ConfState>,
        data: bytes::Bytes,
    ) -> Result<&Snapshot, StorageError> {
        if index <= self.snapshot.metadata.index {
            return Err(StorageError::SnapshotOutOfDate);
        }
        let term = self.term(index)?;
        self.snapshot.metadata.index = index;
        self.snapshot.metadata.term = term;
        if let Some(conf_state) = conf_state {
            self.snapshot.metadata.conf_state = conf_state;
        }
        self.snapshot.data = data;
        Ok(&self.snapshot)
    }

    /// Extends the log backwards by evicted entries, after a snapshot was applied at start. `ids` has the place before the first of them,
    /// and then at least the last entry of each term, in order. It must end with the snapshot's last entry.
    pub fn restore_evicted(&mut self, ids: impl IntoIterator<Item = EntryId>) {
        let mut ids = ids.into_iter();
        let Some(compacted) = ids.next() else { return };
        self.compacted = compacted;
        ids.for_each(|id| note_evicted(&mut self.evicted, id));
        let last = self.evicted.back().unwrap_or(&self.compacted);
        assert_eq!(*last, self.before, "evicted entries must continue to those in memory");
    }

    /// Removes all entries up to and including `index` from the log.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] if they are removed already, [`StorageError::Unavailable`] beyond the log.
    pub fn compact(&mut self, index: LogIndex) -> Result<(), StorageError> {
        if index <= self.compacted.index {
            return Err(StorageError::Compacted);
        }
        self.evict(index)?;
        self.compacted = EntryId { term: self.term(index)?, index };
        self.evicted.retain(|last| last.index > index);
        Ok(())
    }

    /// Removes all entries up to and including `index` from memory, but not from the log. They must be applied.
    ///
    /// # Errors
    /// [`StorageError::Unavailable`] beyond the log.
    pub fn evict(&mut self, index: LogIndex) -> Result<(), StorageError> {
        if index <= self.before.index {
            return Ok(());
        }
        let term = self.term(index)?;
        for entry in self.entries.drain(..index.since(self.before.index)) {
            self.size_bytes -= entry_bytes(&entry);
            note_evicted(&mut self.evicted, entry.id());
        }
        // Compactions are rare and remove many entries, so release the memory that a burst has left.
        if self.entries.capacity() > 4 * self.entries.len().max(1024) {
            self.entries.shrink_to(2 * self.entries.len());
        }
        self.before = EntryId { term, index };
        Ok(())
    }

    /// Returns the last evicted entry with the same term as the one at `index`, if that is evicted.
    fn last_evicted_of_term(&self, index: LogIndex) -> Option<EntryId> {
        let place = self.evicted.partition_point(|last| last.index < index);
        self.evicted.get(place).copied().filter(|_| index > self.compacted.index)
    }

    /// Appends entries, replacing those that they overlap. Entries that are compacted or evicted already are skipped.
    ///
    /// # Panics
    /// Panics if there is a gap between the log and the entries: the driver lost a write.
    pub fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        for entry in entries {
            if entry.index <= self.before.index {
                continue;
            }
            let place = entry.index.since(self.before.index) - 1;
            assert!(
                place <= self.entries.len(),
                "missing log entry [last: {}, append at: {}]",
                self.last_index(),
                entry.index
            );
            self.size_bytes -= self.entries.range(place..).map(entry_bytes).sum::<u64>();
            self.entries.truncate(place);
            self.size_bytes += entry_bytes(&entry);
            self.entries.push_back(entry);
        }
    }
}

fn note_evicted(evicted: &mut VecDeque<EntryId>, id: EntryId) {
    evicted.pop_back_if(|last| last.term == id.term);
    evicted.push_back(id);
}

/// Memory that an entry takes besides its data, in bytes: the entry itself (56), the header that all copies of its
/// [`bytes::Bytes`] share (24), and the allocator's rounding.
const ENTRY_BYTES: u64 = 100;

/// Returns the approximate memory that an entry takes, in bytes. Small entries count too: there may be millions of them.
fn entry_bytes(entry: &Entry) -> u64 {
    ENTRY_BYTES + payload_size(std::slice::from_ref(entry))
}

impl Storage for MemoryStorage {
    fn initial_state(&self) -> (HardState, ConfState) {
        (self.hard_state, self.snapshot.metadata.conf_state.clone())
    }

    fn entries(
        &self,
        low: LogIndex,
        high: LogIndex,
        max_bytes: u64,
        into: &mut Vec<Entry>,
    ) -> Result<(), StorageError> {
        if low <= self.before.index {
            let evicted = self.last_evicted_of_term(low);
            return Err(
                evicted.map_or(StorageError::Compacted, |last| StorageError::Evicted { last })
            );
        }
        if high > self.last_index().next() {
            return Err(StorageError::Unavailable);
        }
        let from = low.since(self.before.index) - 1;
        let range = from..from + high.since(low);
        let count = fitting_prefix(self.entries.range(range.clone()), max_bytes);
        into.extend(self.entries.range(from..from + count).cloned());
        Ok(())
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        if index == self.compacted.index {
            return Ok(self.compacted.term);
        }
        if index <= self.before.index {
            let last = self.last_evicted_of_term(index);
            return last.map(|last| last.term).ok_or(StorageError::Compacted);
        }
        let place = index.since(self.before.index) - 1;
        self.entries.get(place).map(|entry| entry.term).ok_or(StorageError::Unavailable)
    }

    fn first_index(&self) -> LogIndex {
        self.compacted.index.next()
    }

    fn first_in_memory(&self) -> LogIndex {
        self.before.index.next()
    }

    fn last_index(&self) -> LogIndex {
        self.before.index.plus(self.entries.len())
    }

    fn snapshot(&self) -> Result<Snapshot, StorageError> {
        Ok(self.snapshot.clone())
    }
}

#[cfg(test)]
mod tests;
