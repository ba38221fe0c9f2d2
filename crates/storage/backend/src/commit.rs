//! Commits one buffer to the database file, as a single bolt transaction.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::pending::{Maps, PendingWrites, Watermark};
use crate::schema::{Bucket, RowKey, meta};
use crate::shared::Shared;
use crate::writer::Consistent;
use crate::{DB_FILE, Error};

/// The `key` bucket only grows at its end, so pages are filled completely at a split: nothing is inserted into them
/// later. Upstream fills them to 0.9, which costs a seventh more bytes for the same rows. Readers accept any fill.
const APPEND_FILL_PERCENT: f32 = 1.0;

/// Statistics of one commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CommitStats {
    /// Operations taken from the buffer.
    pub ops: u64,
    /// Pages written, including overflow pages but not metas.
    pub pages_written: u64,
    /// Bytes written.
    pub bytes_written: u64,
    /// The consistent index that is now durable.
    pub consistent_index: u64,
    /// Duration of each step, as measured by [`CommitJob::try_run`].
    pub times: bolt::CommitTimes,
}

/// A buffer to be written to disk. Run it on a thread that may block on the disk. Readers see its rows before, during
/// and after the commit.
#[derive(Debug)]
#[must_use = "rows are durable only after the job has run, and no other job is given before"]
pub struct CommitJob {
    shared: Arc<Shared>,
    pending: Arc<PendingWrites>,
    watermark: Watermark,
    consistent: Consistent,
    has_ended: bool,
    /// The damage that has stopped the last attempt.
    damage: Option<Box<Error>>,
}

impl CommitJob {
    pub(crate) fn new(
        shared: Arc<Shared>,
        pending: Arc<PendingWrites>,
        watermark: Watermark,
        consistent: Consistent,
    ) -> Self {
        Self { shared, pending, watermark, consistent, has_ended: false, damage: None }
    }

    /// The consistent index that is durable once the job has run.
    #[must_use]
    pub fn consistent(&self) -> Consistent {
        self.consistent
    }

    /// Writes the buffer as one transaction, syncs the file, and switches views to the new tree.
    ///
    /// An error is fatal: the backend gives out no more jobs ([`crate::Reader::check_health`] fails), and the member must stop.
    pub fn run(mut self) -> Result<CommitStats, Error> {
        let db = self.shared.lock().db.clone();
        self.commit(&db, u64::MAX, &|| Duration::ZERO)
            .inspect_err(|error| self.shared.poison(error))
    }

    /// Like [`CommitJob::run`], but a lack of space is not fatal, and neither is a damaged page. In these cases, or if the file would grow by
    /// more than `growth_bytes_max`, nothing changes and the job comes back. Run it again, or pass it to [`crate::Writer::take_back`].
    ///
    /// The steps are measured with the clock `now`, which may start at any value.
    pub fn try_run(
        mut self,
        growth_bytes_max: u64,
        now: &dyn Fn() -> Duration,
    ) -> Result<Result<CommitStats, Self>, Error> {
        let db = self.shared.lock().db.clone();
        match self.commit(&db, growth_bytes_max, now) {
            Err(Error::Bolt(error)) if error.is_volume_full() && !db.is_poisoned() => Ok(Err(self)),
            Err(error) if error.is_damage() && !db.is_poisoned() => {
                self.damage = Some(Box::new(error));
                Ok(Err(self))
            }
            result => result.map(Ok).inspect_err(|error| self.shared.poison(error)),
        }
    }

    /// Takes the error of the damaged page, if the job has come back because of one.
    pub fn take_damage(&mut self) -> Option<Error> {
        self.damage.take().map(|error| *error)
    }

    /// Ends the job without running it, and returns its buffer.
    pub(crate) fn into_buffer(mut self) -> (Arc<PendingWrites>, Watermark) {
        self.has_ended = true;
        (Arc::clone(&self.pending), self.watermark)
    }

    fn commit(
        &mut self,
        db: &bolt::Db,
        growth_bytes_max: u64,
        now: &dyn Fn() -> Duration,
    ) -> Result<CommitStats, Error> {
        let stats = self.write(db, growth_bytes_max, now)?;
        self.has_ended = true;
        let tree = db.read();
        let has_deleted_rows = !self.pending.read().row_deletes.is_empty();
        let mut state = self.shared.lock();
        if has_deleted_rows {
            state.row_history = Arc::default();
        }
        let old = std::mem::replace(&mut state.tree, tree);
        let written = state.committing.take();
        state.is_busy = false;
        drop(state);
        // Freeing the buffer and the old tree's pages takes a while, so do it after releasing the lock.
        drop((old, written));
        Ok(stats)
    }

    fn write(
        &self,
        db: &bolt::Db,
        growth_bytes_max: u64,
        now: &dyn Fn() -> Duration,
    ) -> Result<CommitStats, Error> {
        // The writer no longer adds to this buffer, so holding its lock delays no write.
        let maps = self.pending.read_frozen();
        let mut tx = db.write()?;
        tx.limit_growth(growth_bytes_max);
        for bucket in Bucket::ALL {
            let meta_rows =
                if bucket == Bucket::Meta { self.meta_rows(&mut tx)? } else { Vec::new() };
            let ops = maps.range(bucket, &[], None, self.watermark.ops);
            let missing = || Error::BucketMissing { file: DB_FILE.to_owned(), bucket };
            match bucket {
                Bucket::Key => {
                    if self.watermark.rows > 0 || !maps.row_deletes.is_empty() {
                        let mut target =
                            tx.bucket(bucket.name().as_bytes())?.ok_or_else(missing)?;
                        target.set_fill_percent(APPEND_FILL_PERCENT);
                        target.apply_shared(
                            self.rows(&maps).map(|(key, value)| (key.encode(), value)),
                        )?;
                    }
                }
                Bucket::Meta => {
                    let mut ops: Vec<(Bytes, Option<Bytes>)> =
                        ops.map(|(key, value)| (key.clone(), value.cloned())).collect();
                    ops.extend(meta_rows);
                    ops.sort_by(|(a, _), (b, _)| a.cmp(b));
                    if !ops.is_empty() {
                        tx.bucket(bucket.name().as_bytes())?
                            .ok_or_else(missing)?
                            .apply_sorted(ops)?;
                    }
                }
                Bucket::Alarm
                | Bucket::Auth
                | Bucket::AuthRoles
                | Bucket::AuthUsers
                | Bucket::Cluster
                | Bucket::Lease
                | Bucket::Members
                | Bucket::MembersRemoved => {
                    let mut ops = ops.peekable();
                    if ops.peek().is_some() {
                        tx.bucket(bucket.name().as_bytes())?
                            .ok_or_else(missing)?
                            .apply_sorted(ops)?;
                    }
                }
            }
        }
        drop(maps);
        let stats = tx.commit_timed(now)?;
        Ok(CommitStats {
            ops: u64::from(self.watermark.rows) + u64::from(self.watermark.ops),
            pages_written: stats.pages_written,
            bytes_written: stats.bytes_written,
            consistent_index: self.consistent.index,
            times: stats.times,
        })
    }

    /// Returns the rows for consistent index and term, if their values differ from those in the tree.
    fn meta_rows(&self, tx: &mut bolt::WriteTx) -> Result<Vec<(Bytes, Option<Bytes>)>, Error> {
        let missing = || Error::BucketMissing { file: DB_FILE.to_owned(), bucket: Bucket::Meta };
        let meta = tx.bucket(Bucket::Meta.name().as_bytes())?.ok_or_else(missing)?;
        let mut rows = Vec::new();
        for (key, number) in
            [(meta::CONSISTENT_INDEX, self.consistent.index), (meta::TERM, self.consistent.term)]
        {
            // Upstream never writes a zero. Skipping unchanged rows saves a page write.
            let value = number.to_be_bytes();
            if number > 0 && meta.get(key)? != Some(value.as_slice()) {
                rows.push((Bytes::from_static(key), Some(Bytes::copy_from_slice(&value))));
            }
        }
        Ok(rows)
    }

    /// Returns the `key` bucket's operations in order: deletions of older rows, then the new rows. A row that was both
    /// put and deleted in this buffer is left out.
    fn rows<'a>(&'a self, maps: &'a Maps) -> impl Iterator<Item = (RowKey, Option<&'a Bytes>)> {
        let log = &self.pending.rows;
        let first = (self.watermark.rows > 0).then(|| log.get(0).key);
        let is_older = move |key: &RowKey| first.is_none_or(|first| *key < first);
        let deletions = maps
            .row_deletes
            .keys()
            .copied()
            .take_while(move |key| is_older(key))
            .map(|key| (key, None));
        let has_deletes = !maps.row_deletes.is_empty();
        let puts = (0..self.watermark.rows)
            .map(|index| log.get(index))
            .filter(move |row| !(has_deletes && maps.row_deletes.contains_key(&row.key)))
            .map(|row| (row.key, Some(&row.value)));
        deletions.chain(puts)
    }
}

impl Drop for CommitJob {
    fn drop(&mut self) {
        if !self.has_ended {
            self.shared.poison(&"a commit was dropped without being run");
        }
    }
}
