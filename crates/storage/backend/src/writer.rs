//! The write handle of the backend, owned by the apply stage.

mod install;

use std::sync::Arc;

use bytes::Bytes;

use crate::commit::CommitJob;
use crate::defrag::DefragJob;
use crate::pending::{PendingWrites, Watermark};
use crate::row_log::Row;
use crate::schema::{Bucket, RowKey, meta};
use crate::shared::{Reader, Shared};
use crate::{Error, Options, View};

pub use install::{Received, Replaced, Replacement, UnfinishedInstall};

/// Memory used for a buffered row in addition to its value: one slot of the row log.
const ROW_OVERHEAD_BYTES: usize = 64;

/// Approximate memory used for a map entry in addition to its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 96;

/// The last applied entry of the raft log, as stored with the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Consistent {
    /// Raft index of the last entry that was applied.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
}

/// Handle for writing. There is one for each backend; the apply stage owns it.
///
/// A write goes to a buffer in memory and never waits for a disk. It is visible to [`Writer::view`] at once, to
/// [`Reader`]s after [`Writer::publish`], and durable after a [`CommitJob`] taken after it has run.
///
/// ```text
/// for each committed entry:
///     put.., delete.., delete_row..      the entry's effects
///     set_consistent_index(index, term)
///     publish()                          readers see the entry whole or not at all
/// now and then:
///     take_commit() -> CommitJob         to the committer's thread: job.run()
/// ```
#[derive(Debug)]
pub struct Writer {
    shared: Arc<Shared>,
    current: Arc<PendingWrites>,
    /// Number of rows and operations in `current`, published or not.
    watermark: Watermark,
    /// The last row ever put. The next one must be greater.
    last_row: Option<RowKey>,
    consistent: Consistent,
    /// See [`Writer::scattered_deletions`].
    scattered_deletions: u64,
}

impl Writer {
    pub(crate) fn new(
        dir: &Arc<dyn vfs::Dir>,
        options: &Options,
        db: bolt::Db,
    ) -> Result<Self, Error> {
        let shared = Arc::new(Shared::new(Arc::clone(dir), options.clone(), db));
        let current = Arc::clone(&shared.lock().current);
        let mut writer = Self {
            shared,
            current,
            watermark: Watermark::default(),
            last_row: None,
            consistent: Consistent::default(),
            scattered_deletions: 0,
        };
        writer.reload()?;
        Ok(writer)
    }

    /// Reads the state from the tree. The buffer must be empty.
    fn reload(&mut self) -> Result<(), Error> {
        let view = self.shared.view();
        self.last_row = view.last_tree_row()?;
        self.consistent =
            Consistent { index: meta::consistent_index(&view)?, term: meta::term(&view)? };
        self.current = Arc::clone(&self.shared.lock().current);
        self.watermark = Watermark::default();
        self.scattered_deletions = 0;
        Ok(())
    }

    /// Returns a handle for reading.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader { shared: Arc::clone(&self.shared) }
    }

    /// Returns a view that includes unpublished writes.
    #[must_use]
    pub fn view(&self) -> View {
        let mut view = self.shared.view().for_write();
        view.include_unpublished(self.watermark);
        view
    }

    /// Index and term from the last [`Writer::set_consistent_index`], or from the database if it was not called since opening.
    #[must_use]
    pub fn consistent(&self) -> Consistent {
        self.consistent
    }

    /// Adds a row to the `key` bucket. The value is an encoded `mvccpb.KeyValue`, stored unchanged.
    ///
    /// # Panics
    /// If the row does not come after every row put before: the order of the buffer, and merging in views, depend on
    /// growing revisions. If a number in the key is negative: its bytes would sort in the wrong place.
    pub fn put_row(&mut self, key: RowKey, value: Bytes) {
        assert_not_negative(key);
        if let Some(last) = self.last_row {
            assert!(key > last, "row {} is put after {}", key.revision, last.revision);
        }
        self.last_row = Some(key);
        self.push_row(key, value);
    }

    fn push_row(&mut self, key: RowKey, value: Bytes) {
        self.current.add_bytes(value.len() + ROW_OVERHEAD_BYTES);
        self.current.rows.push(self.watermark.rows, Row { key, value });
        self.watermark.rows = next_count(self.watermark.rows);
    }

    /// Removes a row from the `key` bucket (compaction). Does nothing if the row does not exist. The row must not be put again.
    ///
    /// # Panics
    /// If a number in the key is negative.
    pub fn delete_row(&mut self, key: RowKey) {
        assert_not_negative(key);
        self.watermark.ops = next_count(self.watermark.ops);
        self.current.delete_row(key, self.watermark.ops);
    }

    /// Adds or replaces a row of any other bucket. Callers outside this crate go through [`crate::schema`].
    ///
    /// # Panics
    /// For [`Bucket::Key`], see [`Writer::put_row`].
    pub fn put(&mut self, bucket: Bucket, key: Bytes, value: Bytes) {
        self.set(bucket, key, Some(value));
    }

    /// Removes a row of any other bucket. Does nothing if the row does not exist.
    ///
    /// # Panics
    /// For [`Bucket::Key`], see [`Writer::delete_row`].
    pub fn delete(&mut self, bucket: Bucket, key: Bytes) {
        self.set(bucket, key, None);
    }

    fn set(&mut self, bucket: Bucket, key: Bytes, value: Option<Bytes>) {
        assert!(bucket != Bucket::Key, "rows of the key bucket have their own way in");
        self.watermark.ops = next_count(self.watermark.ops);
        match &value {
            Some(value) => self.current.add_bytes(key.len() + value.len() + ENTRY_OVERHEAD_BYTES),
            None => self.scattered_deletions += 1,
        }
        self.current.set(bucket, key, value, self.watermark.ops);
    }

    /// Sets the last applied log entry, which the next commit stores with the rows. This change alone does not require a commit.
    ///
    /// # Panics
    /// If the index decreases: entries would be applied twice after a restart.
    pub fn set_consistent_index(&mut self, index: u64, term: u64) {
        assert!(
            index >= self.consistent.index,
            "consistent index goes from {} to {index}",
            self.consistent.index
        );
        self.consistent = Consistent { index, term };
    }

    /// Sets the last applied entry to one of another log. Unlike with [`Writer::set_consistent_index`], the index may decrease:
    /// a restored database begins a new log.
    pub fn restart_log(&mut self, last_applied: Consistent) {
        self.consistent = last_applied;
    }

    /// The last row ever put to the `key` bucket.
    #[must_use]
    pub fn last_row(&self) -> Option<RowKey> {
        self.last_row
    }

    /// Makes everything written so far visible to readers, all at once. Call it between entries.
    pub fn publish(&mut self) {
        self.current.publish(self.watermark);
    }

    /// Number of operations not yet taken by a commit. etcd commits at 10 000, and every 100 ms if there are any.
    #[must_use]
    pub fn pending_ops(&self) -> u64 {
        u64::from(self.watermark.rows) + u64::from(self.watermark.ops)
    }

    /// Approximate size of these operations. Deletions do not count: limit those with [`Writer::pending_ops`].
    #[must_use]
    pub fn pending_bytes(&self) -> u64 {
        self.current.bytes()
    }

    /// Number of these operations that delete outside the `key` bucket, such as a lease. Each may rewrite a page of its own.
    #[must_use]
    pub fn scattered_deletions(&self) -> u64 {
        self.scattered_deletions
    }

    /// The oldest row of the `key` bucket that no commit has taken.
    #[must_use]
    pub fn first_pending_row(&self) -> Option<RowKey> {
        (self.watermark.rows > 0).then(|| self.current.rows.get(0).key)
    }

    /// Like [`Writer::pending_bytes`], plus the bytes that a running commit is writing.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> u64 {
        self.shared.state.read().uncommitted_bytes()
    }

    /// Whether a commit or a defragmentation has been taken and not finished.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.shared.state.read().is_busy
    }

    /// Takes everything written so far, and the current consistent index, as a job to be run with [`CommitJob::run`] on
    /// any thread. Also publishes. Call it between entries.
    ///
    /// Returns `None` while another job is unfinished, and for ever once the backend has failed ([`Reader::check_health`]).
    /// A commit without operations is allowed (a forced commit): it writes the consistent index, if that has changed.
    pub fn take_commit(&mut self) -> Option<CommitJob> {
        self.publish();
        let mut state = self.shared.lock();
        if state.is_busy || state.poison.is_some() {
            return None;
        }
        state.is_busy = true;
        let fresh = Arc::new(PendingWrites::default());
        let taken = std::mem::replace(&mut state.current, Arc::clone(&fresh));
        state.committing = Some(Arc::clone(&taken));
        drop(state);
        self.current = fresh;
        self.scattered_deletions = 0;
        let watermark = std::mem::take(&mut self.watermark);
        Some(CommitJob::new(Arc::clone(&self.shared), taken, watermark, self.consistent))
    }

    /// Takes back a commit that has found no space. Its writes and the later ones become one buffer, so that the next commit leaves out
    /// the rows that a compaction deletes meanwhile. Also publishes. Call it between entries.
    pub fn take_back(&mut self, job: CommitJob) {
        let later = (std::mem::take(&mut self.current), std::mem::take(&mut self.watermark));
        self.scattered_deletions = 0;
        for (buffer, watermark) in [job.into_buffer(), later] {
            for row in (0..watermark.rows).map(|index| buffer.rows.get(index)) {
                self.push_row(row.key, row.value.clone());
            }
            let maps = buffer.read_frozen();
            for bucket in Bucket::ALL {
                for (key, value) in maps.range(bucket, &[], None, watermark.ops) {
                    self.set(bucket, key.clone(), value.cloned());
                }
            }
            maps.row_deletes.keys().for_each(|key| self.delete_row(*key));
        }
        self.publish();
        let mut state = self.shared.lock();
        let replaced = (
            state.committing.take(),
            std::mem::replace(&mut state.current, Arc::clone(&self.current)),
        );
        state.is_busy = false;
        drop(state);
        // Freeing the buffers takes a while, so do it after releasing the lock.
        drop(replaced);
    }

    /// Takes a defragmentation or one step of it, to be run on the thread that runs commits. Returns `None` when
    /// [`Writer::take_commit`] would.
    ///
    /// No commit is possible until the job has ended, so new writes stay in memory. Commit before the first step.
    pub fn take_defrag(&mut self) -> Option<DefragJob> {
        let mut state = self.shared.lock();
        if state.is_busy || state.poison.is_some() {
            return None;
        }
        state.is_busy = true;
        drop(state);
        Some(DefragJob::new(Arc::clone(&self.shared)))
    }
}

fn assert_not_negative(key: RowKey) {
    assert!(
        key.revision.main >= 0 && key.revision.sub >= 0,
        "revision {} is negative",
        key.revision
    );
}

fn next_count(count: u32) -> u32 {
    count.checked_add(1).expect("fewer than 2^32 operations are made between two commits")
}
