//! Removes the rows and index entries that a compaction makes obsolete, in steps.
//!
//! ```text
//!   Store::compact(R)       scheduledCompactRev = R; readers and watchers see R at once
//!   step ... step           1. wait until no reader is below R          (readers take milliseconds)
//!                           2. remove old revisions from the index, a few leaves at a time, under short locks
//!                           3. delete the rows up to R that the index no longer contains
//!   last step               finishedCompactRev = R; the hash over the rows is cached
//! ```
//!
//! [`Compaction::step`] runs on any thread. It only reads rows, and changes the index. The owner of the backend's writer
//! applies the deletions that it returns, which costs little. The caller chooses the size of each step and the pauses between
//! them. After a crash, work is repeated with the same result, because the remaining rows alone determine which of them stay.
//!
//! Upstream: server/mvcc/kvstore_compaction.go (3.5.30), with its batches of 1000 rows and pauses of 10 ms.

use std::{
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use backend::schema::{Revision, RowKey, meta};

use crate::{StorageError, hash::KvHasher, packed::LEAF_KEYS, row::key_of, shared::Shared};

/// Number of index keys that are processed in the time of one row lookup.
const KEYS_PER_ROW_LOOKUP: usize = 16;

/// Index leaves processed under one lock: about 20 microseconds, unless much history is removed.
const LEAVES_PER_LOCK: usize = 8;

/// Size of a row in its page without its value: its key and its element.
const ROW_OVERHEAD_BYTES: u64 = 33;

/// A compaction in progress.
#[derive(Debug)]
pub struct Compaction {
    shared: Arc<Shared>,
    revision: i64,
    /// The previous compact revision. `None` if that compaction had not finished: then no hash is computed.
    previous: Option<i64>,
    incarnation: u64,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    /// Nothing has been removed yet, because readers may be below the revision.
    Waiting,
    /// Removes old revisions from the index, from this key on.
    Index {
        cursor: Box<[u8]>,
    },
    /// Finds obsolete rows after this one.
    Rows {
        after: Bound<Revision>,
        hasher: Option<KvHasher>,
    },
    Done,
}

/// Result of a step, to be applied to the backend.
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub enum CompactionStep {
    /// Nothing to apply; call `step` again.
    Again {
        /// A reader below the revision has to finish first, so pause before the next step.
        is_waiting: bool,
    },
    /// Delete these rows (possibly none), and call `step` again.
    Delete {
        /// Keys of the rows.
        rows: Vec<RowKey>,
        /// The step reached its limit of rows: pause before the next one, as etcd does.
        is_full: bool,
        /// Size of the rows that stay between them. The commit of the deletions may have to write those again.
        kept_bytes: u64,
    },
    /// The compaction at this revision is complete. Drop it once this is applied.
    Finished {
        /// The compact revision.
        revision: i64,
    },
    /// The store's content was replaced. There is nothing to apply; drop the compaction.
    Abandoned,
}

impl CompactionStep {
    /// Whether to pause before the next step: because a reader has to finish first, or because this step was a large one.
    #[must_use]
    pub fn wants_pause(&self) -> bool {
        match self {
            CompactionStep::Again { is_waiting } => *is_waiting,
            CompactionStep::Delete { is_full, .. } => *is_full,
            CompactionStep::Finished { .. } | CompactionStep::Abandoned => false,
        }
    }

    /// Applies the step to the backend. Returns `Continue` if more steps are needed. For the owner of the writer.
    pub fn apply(self, writer: &mut backend::Writer) -> ControlFlow<()> {
        match self {
            CompactionStep::Again { .. } => ControlFlow::Continue(()),
            CompactionStep::Delete { rows, .. } => {
                for row in rows {
                    writer.delete_row(row);
                }
                writer.publish();
                ControlFlow::Continue(())
            }
            CompactionStep::Finished { revision } => {
                meta::put_finished_compaction(writer, revision);
                writer.publish();
                ControlFlow::Break(())
            }
            CompactionStep::Abandoned => ControlFlow::Break(()),
        }
    }
}

impl Compaction {
    pub(crate) fn new(shared: Arc<Shared>, revision: i64, previous: Option<i64>) -> Self {
        let incarnation = shared.content().incarnation;
        Compaction { shared, revision, previous, incarnation, phase: Phase::Waiting }
    }

    /// The compact revision.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Does the next part of the work, at about the cost of looking up `limit` rows.
    ///
    /// # Errors
    /// If a row cannot be read. Fatal.
    pub fn step(&mut self, limit: usize) -> Result<CompactionStep, StorageError> {
        self.step_within(limit, u64::MAX)
    }

    /// Like [`Compaction::step`], but also ends when the rows that stay have this size.
    ///
    /// # Errors
    /// If a row cannot be read. The error is fatal.
    pub fn step_within(
        &mut self,
        limit: usize,
        kept_bytes_max: u64,
    ) -> Result<CompactionStep, StorageError> {
        if self.shared.content().incarnation != self.incarnation {
            self.phase = Phase::Done;
            return Ok(CompactionStep::Abandoned);
        }
        match &mut self.phase {
            Phase::Waiting => {
                let mut content = self.shared.content_mut();
                // No reader can register while this write lock is held. Later readers see that the index is incomplete.
                let is_waiting = self.shared.lowest_pin().is_some_and(|pin| pin < self.revision);
                if !is_waiting {
                    content.index.begin_compaction(self.revision);
                    self.phase = Phase::Index { cursor: Box::default() };
                }
                Ok(CompactionStep::Again { is_waiting })
            }
            Phase::Index { cursor } => {
                let mut leaves =
                    limit.div_ceil(LEAF_KEYS).saturating_mul(KEYS_PER_ROW_LOOKUP).max(1);
                let mut has_more = true;
                while has_more && leaves > 0 {
                    // Lock the index for a few leaves at a time, because a put may have to wait.
                    let now = leaves.min(LEAVES_PER_LOCK);
                    leaves -= now;
                    let index = &mut self.shared.content_mut().index;
                    has_more = index.compact_leaves(cursor, now, self.revision);
                }
                if !has_more {
                    let hasher = self.previous.map(|previous| {
                        let index = &self.shared.content().index;
                        KvHasher::of_compaction(index, self.revision, previous)
                    });
                    self.phase = Phase::Rows { after: Bound::Unbounded, hasher };
                }
                Ok(CompactionStep::Again { is_waiting: false })
            }
            Phase::Rows { .. } => self.step_rows(limit.max(1), kept_bytes_max),
            Phase::Done => Ok(CompactionStep::Abandoned),
        }
    }

    fn step_rows(
        &mut self,
        limit: usize,
        kept_bytes_max: u64,
    ) -> Result<CompactionStep, StorageError> {
        let Phase::Rows { after, hasher } = &mut self.phase else {
            return Ok(CompactionStep::Abandoned);
        };
        let view = self.shared.backend.view().for_rewrite();
        let end = Bound::Excluded(Revision::first_of(self.revision.saturating_add(1)));
        let mut delete = Vec::new();
        let (mut seen, mut kept_bytes, mut is_full) = (0, 0, false);
        for row in view.rows((*after, end))? {
            let (key, value) = row?;
            seen += 1;
            // The index is locked only for each lookup: reading the row may wait for the disk, and a put would wait too.
            let content = || self.shared.content();
            if let Some(hasher) = hasher {
                hasher
                    .add(key, &value, |user_key| content().index.kept_at(user_key, self.revision))
                    .map_err(|error| error.within(&view))?;
            }
            let user_key = key_of(&value)
                .map_err(|malformed| StorageError::row(key.revision, malformed.0).within(&view))?;
            if content().index.keeps(user_key, key.revision, self.revision) {
                kept_bytes += value.len() as u64 + ROW_OVERHEAD_BYTES;
            } else {
                delete.push(key);
            }
            *after = Bound::Excluded(key.revision);
            is_full = seen == limit || kept_bytes > kept_bytes_max;
            if is_full {
                break;
            }
        }
        if is_full || !delete.is_empty() {
            // If this step was not full, the next one finds no row and finishes.
            return Ok(CompactionStep::Delete { rows: delete, is_full, kept_bytes });
        }
        if let Some(hasher) = hasher {
            self.shared.hashes().store(hasher.finish());
        }
        self.phase = Phase::Done;
        Ok(CompactionStep::Finished { revision: self.revision })
    }

    /// Runs all steps at once, for tests and for tools that are the only users of the backend.
    ///
    /// # Errors
    /// Those of [`Compaction::step`].
    pub fn run(mut self, writer: &mut backend::Writer, limit: usize) -> Result<(), StorageError> {
        while self.step(limit)?.apply(writer).is_continue() {}
        Ok(())
    }
}
