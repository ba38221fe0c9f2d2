//! Write transactions.
//!
//! A [`Draft`] collects the changes: it holds the nodes that they affect, each read once from the base state. A
//! commit has four steps, in the same order as in bbolt:
//!
//! ```text
//! prepare    reads the path to the header of every changed bucket              may fail without consequences
//! rebalance  merges nodes that deletes left small with a neighbour             may fail without consequences
//! spill      splits nodes, allocates pages (children first), frees old pages   in memory; a failure from here on
//! write      grows the file; writes pages in order; sync; meta; sync           poisons the database
//! ```
//!
//! Pages of the base state are never overwritten. No page is allocated before the commit, so dropping a transaction
//! has no effect. For the same reason, a commit whose pages find no space can be undone: it gives back the space that it took, and the
//! database stays writable.

mod draft;
mod rebalance;
mod spill;

use draft::{BucketIndex, Draft, ROOT};

use crate::db::Writer;
use crate::page::TxId;
use std::time::Duration;

use crate::{CommitStats, Db, Error, ReadTx};

/// A write transaction. There is one at a time. Dropping it rolls it back.
#[derive(Debug)]
pub struct WriteTx {
    db: Db,
    /// Returned to the database when the transaction ends.
    writer: Option<Box<Writer>>,
    tx: TxId,
    draft: Draft,
    growth_bytes_max: u64,
}

impl WriteTx {
    pub(crate) fn new(db: Db, writer: Box<Writer>, tx: TxId) -> Self {
        let draft =
            Draft::new(db.read().with_purpose(crate::Purpose::Write), db.options().fill_percent);
        Self { db, writer: Some(writer), tx, draft, growth_bytes_max: u64::MAX }
    }

    /// Makes the commit fail as on a full volume, before it writes anything, if the database would grow by more than this.
    pub fn limit_growth(&mut self, bytes: u64) {
        self.growth_bytes_max = bytes;
    }

    /// Number of this transaction.
    #[must_use]
    pub fn tx_id(&self) -> u64 {
        self.tx.0
    }

    /// The committed state that this transaction started from, for reading without its own changes.
    #[must_use]
    pub fn base(&self) -> &ReadTx {
        self.draft.base()
    }

    /// Creates a top-level bucket.
    pub fn create_bucket(&mut self, name: &[u8]) -> Result<BucketMut<'_>, Error> {
        self.root().into_new_bucket(name)
    }

    /// Opens a top-level bucket, and creates it if it is missing.
    pub fn create_bucket_if_missing(&mut self, name: &[u8]) -> Result<BucketMut<'_>, Error> {
        let bucket = self.draft.open_or_create_bucket(ROOT, name)?;
        Ok(BucketMut { draft: &mut self.draft, bucket })
    }

    /// Opens a top-level bucket. Returns `None` if there is none with this name.
    pub fn bucket(&mut self, name: &[u8]) -> Result<Option<BucketMut<'_>>, Error> {
        self.root().into_bucket(name)
    }

    /// Deletes a top-level bucket with its content.
    pub fn delete_bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.root().delete_bucket(name)
    }

    /// Makes the next commit write a new state even if there are no changes. With [`crate::Options::sync_freelist`], that stores the
    /// free list.
    pub fn rewrite(&mut self) {
        self.draft.mark_changed();
    }

    /// The bucket that holds the top-level buckets.
    pub(crate) fn root(&mut self) -> BucketMut<'_> {
        BucketMut { draft: &mut self.draft, bucket: ROOT }
    }

    /// Writes all changes and makes them durable; readers that begin afterwards see them. Writes nothing if there are no changes.
    ///
    /// After [`Error::Corrupt`] from a page that had to be read, or if new pages find no space, the database stays usable. Any other
    /// I/O error poisons it: only opening it again shows whether the commit succeeded.
    pub fn commit(self) -> Result<CommitStats, Error> {
        self.commit_timed(&|| Duration::ZERO)
    }

    /// Like [`WriteTx::commit`], but also measures its steps with the clock `now`, which may start anywhere.
    pub fn commit_timed(mut self, now: &dyn Fn() -> Duration) -> Result<CommitStats, Error> {
        let begin = now();
        let mut stats = CommitStats { tx_id: self.base().tx_id(), ..CommitStats::default() };
        if !self.draft.prepare()? {
            return Ok(stats);
        }
        stats.nodes_merged = self.draft.rebalance()?;
        stats.times.rebalance = now().saturating_sub(begin);
        stats.tx_id = self.tx.0;
        let Self { db, writer, draft, tx, growth_bytes_max } = &mut self;
        let Some(writer) = writer.as_deref_mut() else { return Ok(stats) };
        let (spill_begin, high_water) = (now(), writer.allocator.high_water());
        // From here on the record of free pages changes. It matches the file again only when the commit is complete or undone.
        let is_in_use = |page| db.in_use().contains(page);
        let spilled =
            draft.spill(&mut writer.allocator, is_in_use, *tx, db.options().sync_freelist);
        let spilled = spilled.inspect_err(|_| db.poison())?;
        stats.nodes_split = spilled.nodes_split;
        let spilled_at = now();
        stats.times.spill = spilled_at.saturating_sub(spill_begin);
        let written = db
            .grow(writer, spilled.meta.high_water, *growth_bytes_max)
            .and_then(|view| Ok((draft.write(&spilled, db, &view, &mut stats)?, view)));
        let (written, view) = match written {
            Err(error) if error.is_volume_full() && !db.is_poisoned() => {
                writer.allocator.roll_back(spilled.runs(), high_water);
                db.give_back(writer).inspect_err(|_| db.poison())?;
                return Err(error);
            }
            written => written.inspect_err(|_| db.poison())?,
        };
        let state = spilled.into_state(written);
        db.publish(writer, view, &state, &mut stats).inspect_err(|_| db.poison())?;
        stats.times.write = now().saturating_sub(spilled_at);
        Ok(stats)
    }
}

impl Drop for WriteTx {
    fn drop(&mut self) {
        if let Some(writer) = self.writer.take() {
            // Release the base state first, so that the next writer does not count it as a reader.
            self.draft = Draft::new(self.db.read(), 0.0);
            self.db.return_writer(writer);
        }
    }
}

/// A bucket in a write transaction.
#[derive(Debug)]
pub struct BucketMut<'tx> {
    draft: &'tx mut Draft,
    bucket: BucketIndex,
}

impl<'tx> BucketMut<'tx> {
    /// Returns the value of `key`, including this transaction's changes. Returns `None` also if the key names a nested bucket.
    pub fn get(&self, key: &[u8]) -> Result<Option<&[u8]>, Error> {
        self.draft.get(self.bucket, key)
    }

    /// Sets a value. Returns [`Error::IncompatibleValue`] if the key names a nested bucket.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.draft.put(self.bucket, key, value)
    }

    /// Deletes a value, if it exists. Returns [`Error::IncompatibleValue`] if the key names a nested bucket.
    pub fn delete(&mut self, key: &[u8]) -> Result<(), Error> {
        self.draft.delete(self.bucket, key)
    }

    /// Applies a batch of changes in strictly ascending key order; `None` deletes a key. Each page is opened only once.
    ///
    /// After an error the changes before it remain in the transaction, so the caller must drop the transaction.
    pub fn apply_sorted<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        ops: impl IntoIterator<Item = (K, Option<V>)>,
    ) -> Result<(), Error> {
        self.draft.apply_sorted(self.bucket, ops.into_iter(), |_| None)
    }

    /// Like [`Self::apply_sorted`], but keeps references to large values instead of copies.
    pub fn apply_shared<'v, K: AsRef<[u8]>>(
        &mut self,
        ops: impl Iterator<Item = (K, Option<&'v bytes::Bytes>)>,
    ) -> Result<(), Error> {
        self.draft.apply_sorted(self.bucket, ops, |&value| Some(value.clone()))
    }

    /// Sets how full the pages of this bucket are after a split, in this transaction. etcd uses 0.9 for buckets
    /// that are appended to.
    pub fn set_fill_percent(&mut self, fill_percent: f32) {
        self.draft.set_fill_percent(self.bucket, fill_percent);
    }

    /// Returns the bucket's sequence number.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.draft.sequence(self.bucket)
    }

    /// Sets the bucket's sequence number.
    pub fn set_sequence(&mut self, sequence: u64) -> Result<(), Error> {
        self.draft.set_sequence(self.bucket, sequence)
    }

    /// Creates a nested bucket.
    pub fn create_bucket(&mut self, name: &[u8]) -> Result<BucketMut<'_>, Error> {
        self.reborrow().into_new_bucket(name)
    }

    /// Opens a nested bucket, and creates it if it is missing.
    pub fn create_bucket_if_missing(&mut self, name: &[u8]) -> Result<BucketMut<'_>, Error> {
        let bucket = self.draft.open_or_create_bucket(self.bucket, name)?;
        Ok(BucketMut { draft: self.draft, bucket })
    }

    /// Opens a nested bucket. Returns `None` if there is none with this name.
    pub fn bucket(&mut self, name: &[u8]) -> Result<Option<BucketMut<'_>>, Error> {
        self.reborrow().into_bucket(name)
    }

    /// Deletes a nested bucket with its content.
    pub fn delete_bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.draft.delete_bucket(self.bucket, name)
    }

    /// Like [`Self::bucket`], but consumes `self`, to walk down a path.
    pub fn into_bucket(self, name: &[u8]) -> Result<Option<BucketMut<'tx>>, Error> {
        let bucket = self.draft.open_bucket(self.bucket, name)?;
        Ok(bucket.map(|bucket| BucketMut { draft: self.draft, bucket }))
    }

    fn into_new_bucket(self, name: &[u8]) -> Result<BucketMut<'tx>, Error> {
        let bucket = self.draft.create_bucket(self.bucket, name)?;
        Ok(BucketMut { draft: self.draft, bucket })
    }

    fn reborrow(&mut self) -> BucketMut<'_> {
        BucketMut { draft: self.draft, bucket: self.bucket }
    }
}
