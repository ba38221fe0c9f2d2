//! Tells the entries that count from those that a later record has replaced.
//!
//! The log only grows. To replace entries, a member appends an entry with an index that the log has had before. That record replaces
//! all earlier ones with the same or a higher index. Only the order of the records shows this. The terms do not:
//! `--force-new-cluster` discards entries, and then writes others with the same indexes and the same term. etcd does that too.
//!
//! ```text
//! records:   10 put   11 put   12 put   11 remove member   12 remove member   13 put
//!                     └─ replaced ─┘    ▲ the log goes back to index 11
//! ```

use std::collections::VecDeque;

/// The records at which the log goes back to an earlier index. `P` is the place of a record, and ascends along the log.
#[derive(Debug, Clone)]
pub(crate) struct Rewinds<P> {
    /// Places and indexes. Both ascend: a record with a lower index replaces all that an earlier one with a higher index does.
    records: VecDeque<(P, u64)>,
    /// The index of the last entry that was noted.
    last_index: Option<u64>,
}

impl<P> Default for Rewinds<P> {
    fn default() -> Self {
        Self { records: VecDeque::new(), last_index: None }
    }
}

impl<P: Ord> Rewinds<P> {
    /// Notes the next entry of the log.
    pub(crate) fn note(&mut self, place: P, index: u64) {
        if self.last_index.replace(index).is_some_and(|last| index <= last) {
            while self.records.pop_back_if(|(_, earlier)| *earlier >= index).is_some() {}
            self.records.push_back((place, index));
        }
    }

    /// Returns whether one of the noted entries replaces the entry at this place. Ask in the order of the log.
    pub(crate) fn replaces(&mut self, place: &P, index: u64) -> bool {
        while self.records.pop_front_if(|(rewind, _)| *rewind <= *place).is_some() {}
        self.records.front().is_some_and(|(_, from)| *from <= index)
    }
}
