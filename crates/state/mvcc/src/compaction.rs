//! Removes the rows and index entries that a compaction makes obsolete, in steps.
//!
//! ```text
//!   Store::compact(R)       scheduledCompactRev = R; readers and watchers see R at once
//!   step ... step           1. wait until no reader is below R          (readers take milliseconds)
//!                           2. move old revisions from the index to the obsolete rows, a few leaves at a time, under short locks
//!                           3. hash all rows up to R, if that hash is wanted (see `hash`)
//!                           4. delete the obsolete rows, oldest first
//!   last step               finishedCompactRev = R; the hash is cached
//! ```
//!
//! [`Compaction::step`] runs on any thread. It only reads rows, and changes the index. The owner of the backend's writer
//! applies the deletions that it returns, which costs little. The caller chooses the size of each step and the pauses between
//! them. After a crash, work is repeated with the same result, because the remaining rows alone determine which of them stay. That needs
//! the order: a put that outlived its tombstone would bring its key back.
//!
//! Upstream: server/mvcc/kvstore_compaction.go (3.5.30), with its batches of 1000 rows and pauses of 10 ms. Differs: etcd reads all rows,
//! and counts those that stay towards a batch too.

use std::{cmp::Reverse, collections::BinaryHeap, ops::Bound, ops::ControlFlow, sync::Arc};

use backend::schema::{Revision, RowKey, meta};

use crate::{StorageError, hash::KvHasher, packed::LEAF_KEYS, shared::Shared};

/// Number of index keys that are processed in the time of one row lookup.
const KEYS_PER_ROW_LOOKUP: usize = 16;

/// Index leaves processed under one lock: about 20 microseconds, unless much history is removed.
const LEAVES_PER_LOCK: usize = 8;

/// Rows that are prefetched together.
const PREFETCHED_ROWS: usize = 256;

/// The rows that are no longer in the index, but still in the database. The store owns them, so that the next compaction deletes them if
/// one is dropped.
#[derive(Debug, Default)]
pub(crate) struct ObsoleteRows(BinaryHeap<Reverse<RowKey>>);

impl ObsoleteRows {
    fn add(&mut self, rows: &[RowKey]) {
        self.0.extend(rows.iter().copied().map(Reverse));
    }

    /// Takes the oldest rows, in order.
    fn take(&mut self, count: usize) -> Vec<RowKey> {
        let rows: Vec<_> =
            std::iter::from_fn(|| self.0.pop()).take(count).map(|row| row.0).collect();
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
        rows
    }
}

/// A compaction in progress.
#[derive(Debug)]
pub struct Compaction {
    shared: Arc<Shared>,
    revision: i64,
    /// The previous compact revision. `None` if no hash is computed, as when that compaction had not finished.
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
    /// Hashes the rows after this one.
    Hash {
        after: Bound<Revision>,
        hasher: KvHasher,
    },
    /// Deletes the obsolete rows.
    Rows {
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
    /// Rows were read for the hash. There is nothing to apply; call `step` again.
    Hashed,
    /// Delete these rows, and call `step` again.
    Delete {
        /// Keys of the rows.
        rows: Vec<RowKey>,
        /// The step reached one of its limits: pause before the next one, as etcd does.
        is_full: bool,
        /// Size of the rows that stay in their leaves. The commit of the deletions writes those again.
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
            CompactionStep::Hashed
            | CompactionStep::Finished { .. }
            | CompactionStep::Abandoned => false,
        }
    }

    /// Applies the step to the backend. Returns `Continue` if more steps are needed. For the owner of the writer.
    pub fn apply(self, writer: &mut backend::Writer) -> ControlFlow<()> {
        match self {
            CompactionStep::Again { .. } | CompactionStep::Hashed => ControlFlow::Continue(()),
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

    /// Gives up the hash for `CompactHashCheck`, unless it is complete. The leader then skips this member, as after a restart.
    pub fn skip_hash(&mut self) {
        self.previous = None;
        if matches!(self.phase, Phase::Hash { .. }) {
            self.phase = Phase::Rows { hasher: None };
        }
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
        let (shared, revision, limit) = (&*self.shared, self.revision, limit.max(1));
        match &mut self.phase {
            Phase::Waiting => {
                let mut content = shared.content_mut();
                // No reader can register while this write lock is held. Later readers see that the index is incomplete.
                let is_waiting = shared.lowest_pin().is_some_and(|pin| pin < revision);
                if !is_waiting {
                    shared.obsolete.lock().add(&content.index.begin_compaction(revision));
                    self.phase = Phase::Index { cursor: Box::default() };
                }
                Ok(CompactionStep::Again { is_waiting })
            }
            Phase::Index { cursor } => {
                if !compact_index(shared, cursor, revision, limit) {
                    self.phase = self.phase_after_index();
                }
                Ok(CompactionStep::Again { is_waiting: false })
            }
            Phase::Hash { after, hasher } => {
                if !hash_rows(shared, after, hasher, revision, limit)? {
                    self.phase = Phase::Rows { hasher: Some(hasher.clone()) };
                }
                Ok(CompactionStep::Hashed)
            }
            Phase::Rows { hasher } => {
                if let Some(step) = next_deletions(shared, limit, kept_bytes_max)? {
                    return Ok(step);
                }
                if let Some(hasher) = hasher {
                    shared.hashes().store(hasher.finish());
                }
                self.phase = Phase::Done;
                Ok(CompactionStep::Finished { revision })
            }
            Phase::Done => Ok(CompactionStep::Abandoned),
        }
    }

    fn phase_after_index(&self) -> Phase {
        let db_bytes = self.shared.backend.view().size().in_use_bytes;
        let is_wanted = self.shared.hashes().is_wanted(db_bytes);
        let Some(previous) = self.previous.filter(|_| is_wanted) else {
            return Phase::Rows { hasher: None };
        };
        let hasher = KvHasher::of_compaction(&self.shared, self.revision, previous);
        Phase::Hash { after: Bound::Unbounded, hasher }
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

/// Compacts the next leaves of the index. Returns whether there are more.
fn compact_index(shared: &Shared, cursor: &mut Box<[u8]>, revision: i64, limit: usize) -> bool {
    let mut leaves = limit.div_ceil(LEAF_KEYS).saturating_mul(KEYS_PER_ROW_LOOKUP);
    let (mut obsolete, mut has_more) = (Vec::new(), true);
    while has_more && leaves > 0 {
        // Lock the index for a few leaves at a time, because a put may have to wait.
        let now = leaves.min(LEAVES_PER_LOCK);
        leaves -= now;
        has_more = shared.content_mut().index.compact_leaves(cursor, now, revision, &mut obsolete);
    }
    shared.obsolete.lock().add(&obsolete);
    has_more
}

/// Hashes the next rows up to `revision`. Returns whether there may be more.
fn hash_rows(
    shared: &Shared,
    after: &mut Bound<Revision>,
    hasher: &mut KvHasher,
    revision: i64,
    limit: usize,
) -> Result<bool, StorageError> {
    let view = shared.backend.view().for_write();
    let end = Bound::Excluded(Revision::first_of(revision.saturating_add(1)));
    let mut count = 0;
    for row in view.rows((*after, end))?.take(limit) {
        let (key, value) = row?;
        // The index is locked only for each lookup: reading the row may wait for the disk, and a put would wait too.
        hasher
            .add(key, &value, |user_key| shared.content().index.kept_at(user_key, revision))
            .map_err(|error| error.within(&view))?;
        (*after, count) = (Bound::Excluded(key.revision), count + 1);
    }
    Ok(count == limit)
}

/// Takes the next obsolete rows, if there are any. It reads their leaves, so that the commit finds them cached and intact.
fn next_deletions(
    shared: &Shared,
    limit: usize,
    kept_bytes_max: u64,
) -> Result<Option<CompactionStep>, StorageError> {
    let view = shared.backend.view().for_write();
    let (mut cost, mut rows) = (view.deletion_cost()?, Vec::new());
    let mut count_fitting = |next: &[RowKey]| -> Result<usize, backend::Error> {
        view.prefetch_rows(next)?;
        for (count, row) in next.iter().enumerate() {
            if !cost.add(*row, kept_bytes_max)? {
                return Ok(count);
            }
        }
        Ok(next.len())
    };
    let is_full = loop {
        let next = shared.obsolete.lock().take(PREFETCHED_ROWS.min(limit - rows.len()));
        if next.is_empty() {
            break rows.len() == limit;
        }
        let count = count_fitting(&next)
            .inspect_err(|_| shared.obsolete.lock().add(&[&rows[..], &next].concat()))?;
        rows.extend(&next[..count]);
        if count < next.len() {
            shared.obsolete.lock().add(&next[count..]);
            break true;
        }
    };
    let kept_bytes = cost.kept_bytes();
    Ok((!rows.is_empty()).then_some(CompactionStep::Delete { rows, is_full, kept_bytes }))
}
