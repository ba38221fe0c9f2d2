//! An immutable view of the content: a committed tree and up to two buffers on top of it.

use std::fmt;
use std::ops::{Bound, Deref, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::pending::{PendingWrites, Watermark};
use crate::scan::{Rows, Scan};
use crate::schema::{Bucket, Revision, RowKey};
use crate::{Error, HashRule, Size, Snapshot, Summary, hash, summary};

/// An immutable view. Cheap to take ([`Reader::view`](crate::Reader::view)), and can be shared between threads.
///
/// Reads never wait for a commit. They take no lock for rows of the `key` bucket, unless a compaction has deletions in
/// the buffer. For other buckets they take a short one to look into a small map.
///
/// A view pins its tree's pages and its buffers. Keep it for one request, not for a watch.
#[derive(Debug, Clone)]
pub struct View {
    tree: bolt::ReadTx,
    committing: Option<Layer>,
    current: Layer,
    is_cached_only: bool,
}

/// Location of a row, for error messages: the database file, and the page unless the pages above it are damaged.
///
/// For a row that is not committed yet, this is the page where it will be stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    file: String,
    page: Option<u64>,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        match self.page {
            Some(page) => write!(f, ": page {page}"),
            None => Ok(()),
        }
    }
}

/// A buffer, with the part of it that this view sees.
#[derive(Debug, Clone)]
pub(crate) struct Layer {
    pub(crate) pending: Arc<PendingWrites>,
    pub(crate) watermark: Watermark,
}

impl Layer {
    fn of(pending: Arc<PendingWrites>) -> Self {
        let watermark = pending.published();
        Self { pending, watermark }
    }

    fn is_row_deleted(&self, key: RowKey) -> bool {
        self.pending.is_row_deleted(key, self.watermark.ops)
    }

    fn row(&self, key: RowKey) -> Option<&Bytes> {
        self.pending.rows.find(self.watermark.rows, key)
    }

    fn get(&self, bucket: Bucket, key: &[u8]) -> Option<Option<Bytes>> {
        if self.watermark.ops == 0 {
            return None;
        }
        self.pending.read().get(bucket, key, self.watermark.ops).map(|value| value.cloned())
    }
}

/// Bytes of a row, borrowed from the view. Dereferences to `[u8]`.
#[derive(Debug, Clone)]
pub struct Value<'v>(ValueSource<'v>);

#[derive(Debug, Clone)]
enum ValueSource<'v> {
    /// In the memory-mapped file.
    Tree(&'v [u8]),
    /// In the row log of a buffer.
    Row(&'v Bytes),
    /// Copied from a buffer's map.
    Entry(Bytes),
}

impl<'v> Value<'v> {
    pub(crate) const fn of_tree(bytes: &'v [u8]) -> Self {
        Self(ValueSource::Tree(bytes))
    }

    pub(crate) const fn of_row(bytes: &'v Bytes) -> Self {
        Self(ValueSource::Row(bytes))
    }

    pub(crate) const fn of_entry(bytes: Bytes) -> Self {
        Self(ValueSource::Entry(bytes))
    }

    /// Returns bytes that outlive the view: shared with the buffer if they are in one, otherwise copied from the file.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        match &self.0 {
            ValueSource::Tree(bytes) => Bytes::copy_from_slice(bytes),
            ValueSource::Row(bytes) => Bytes::clone(bytes),
            ValueSource::Entry(bytes) => bytes.clone(),
        }
    }
}

impl Deref for Value<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            ValueSource::Tree(bytes) => bytes,
            ValueSource::Row(bytes) => bytes,
            ValueSource::Entry(bytes) => bytes,
        }
    }
}

impl AsRef<[u8]> for Value<'_> {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

/// Reads single rows of the `key` bucket. Keeps its position, which makes reads in ascending order faster.
#[derive(Debug)]
pub struct RowReader<'v> {
    view: &'v View,
    cursor: bolt::Cursor<'v>,
    /// The row of the tree that the cursor is on.
    at: Option<Revision>,
}

impl<'v> RowReader<'v> {
    /// Reads a row, like [`View::row`].
    pub fn row(&mut self, key: RowKey) -> Result<Option<Value<'v>>, Error> {
        match self.view.pending_row(key) {
            Some(found) => Ok(found),
            None => self.committed_row(key),
        }
    }

    fn committed_row(&mut self, key: RowKey) -> Result<Option<Value<'v>>, Error> {
        let encoded = key.encode();
        // Keys written one after the other are often read in that order, so try the next row before seeking.
        let is_next_likely =
            self.at.is_some_and(|at| at < key.revision && key.revision.main - at.main <= 1);
        if is_next_likely {
            let found = self.cursor.next()?;
            if let Some((at, value)) = found
                && at == encoded.as_ref()
            {
                self.at = Some(key.revision);
                return Ok(Some(Value::of_tree(value)));
            }
        }
        let found = self.cursor.seek(encoded.as_ref())?;
        match found {
            Some((at, value)) if at == encoded.as_ref() => {
                self.at = Some(key.revision);
                Ok(Some(Value::of_tree(value)))
            }
            Some(_) | None => {
                self.at = None;
                Ok(None)
            }
        }
    }
}

/// Size of a row in its leaf without its value: its key and its element.
const ROW_OVERHEAD_BYTES: u64 = 33;

/// Adds up the size of the rows that stay in the leaves from which others are deleted. A commit writes those again.
#[derive(Debug)]
pub struct DeletionCost<'v> {
    rows: RowReader<'v>,
    leaf: Option<u64>,
    kept_bytes: u64,
}

impl DeletionCost<'_> {
    /// Counts the deletion of a row; rows must come in ascending order. Returns false, and does not count it, if it is in another leaf and
    /// the cost exceeds `kept_bytes_max` already.
    pub fn add(&mut self, key: RowKey, kept_bytes_max: u64) -> Result<bool, Error> {
        if self.rows.view.pending_row(key).is_some() {
            return Ok(true);
        }
        let Some(value) = self.rows.committed_row(key)? else { return Ok(true) };
        if self.leaf != self.rows.cursor.leaf() {
            if self.kept_bytes > kept_bytes_max {
                return Ok(false);
            }
            self.leaf = self.rows.cursor.leaf();
            self.kept_bytes += self.rows.cursor.leaf_bytes()?;
        }
        self.kept_bytes = self.kept_bytes.saturating_sub(value.len() as u64 + ROW_OVERHEAD_BYTES);
        Ok(true)
    }

    /// Returns the cost so far.
    #[must_use]
    pub fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }
}

impl View {
    pub(crate) fn new(
        tree: bolt::ReadTx,
        committing: Option<Arc<PendingWrites>>,
        current: Arc<PendingWrites>,
    ) -> Self {
        Self {
            tree,
            committing: committing.map(Layer::of),
            current: Layer::of(current),
            is_cached_only: false,
        }
    }

    /// Makes reads [fail](Error::is_uncached) if they would wait for the disk. See [`bolt::Bucket::cached_only`].
    pub fn set_cached_only(&mut self) {
        self.is_cached_only = true;
    }

    /// Returns this view for applying an entry, or for a compaction. See [`bolt::Purpose::Write`].
    #[must_use]
    pub fn for_write(self) -> Self {
        Self { tree: self.tree.with_purpose(bolt::Purpose::Write), ..self }
    }

    /// Also shows unpublished writes up to `watermark`. For [`Writer::view`](crate::Writer::view).
    pub(crate) fn include_unpublished(&mut self, watermark: Watermark) {
        self.current.watermark = watermark;
    }

    /// Reads a row of the `key` bucket. To read many rows, use [`View::row_reader`].
    pub fn row(&self, key: RowKey) -> Result<Option<Value<'_>>, Error> {
        match self.pending_row(key) {
            Some(found) => Ok(found),
            None => {
                Ok(self.tree_bucket(Bucket::Key)?.get(key.encode().as_ref())?.map(Value::of_tree))
            }
        }
    }

    /// Returns a reader for many rows. Any order works; ascending order of revision is fastest.
    pub fn row_reader(&self) -> Result<RowReader<'_>, Error> {
        Ok(RowReader { view: self, cursor: self.tree_bucket(Bucket::Key)?.cursor(), at: None })
    }

    /// Begins to count what the deletion of rows will cost.
    pub fn deletion_cost(&self) -> Result<DeletionCost<'_>, Error> {
        Ok(DeletionCost { rows: self.row_reader()?, leaf: None, kept_bytes: 0 })
    }

    /// Prefetches rows that are about to be read, if the page cache has recently lacked pages of the file.
    pub fn prefetch_rows(&self, keys: &[RowKey]) -> Result<(), Error> {
        self.tree_bucket(Bucket::Key)?.prefetch(keys.iter().map(|key| key.encode()));
        Ok(())
    }

    /// Looks up a row in the buffers: `None` if they do not have it, `Some(None)` if they delete it.
    fn pending_row(&self, key: RowKey) -> Option<Option<Value<'_>>> {
        for layer in self.layers() {
            if layer.is_row_deleted(key) {
                return Some(None);
            }
            if let Some(value) = layer.row(key) {
                return Some(Some(Value::of_row(value)));
            }
        }
        None
    }

    /// Rows of the `key` bucket in order of revision.
    ///
    /// Copies nothing but the list of rows deleted by a compaction that is not committed yet. To continue after a row in
    /// a later view, start at `(Bound::Excluded(revision), ..)`.
    pub fn rows(&self, range: impl RangeBounds<Revision>) -> Result<Rows<'_>, Error> {
        let start = match range.start_bound() {
            Bound::Unbounded => RowKey::put(Revision::default()),
            Bound::Included(&revision) => RowKey::put(revision),
            Bound::Excluded(&revision) => RowKey::tombstone(revision).successor(),
        };
        let end = match range.end_bound() {
            Bound::Unbounded => None,
            Bound::Included(&revision) => Some(RowKey::tombstone(revision).successor()),
            Bound::Excluded(&revision) => Some(RowKey::put(revision)),
        };
        Rows::new(self, start, end)
    }

    /// Reads a row of any bucket. For the `key` bucket, prefer [`View::row`].
    pub fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Value<'_>>, Error> {
        if bucket == Bucket::Key {
            return match RowKey::decode(key) {
                Ok(key) => self.row(key),
                Err(_) => Ok(None),
            };
        }
        for layer in self.layers() {
            if let Some(found) = layer.get(bucket, key) {
                return Ok(found.map(Value::of_entry));
            }
        }
        Ok(self.tree_bucket(bucket)?.get(key)?.map(Value::of_tree))
    }

    /// Returns the rows of any bucket with keys in `[start, end)`, in order. First copies the buffered changes in that
    /// range, so it is meant for buckets with few writes. For the `key` bucket it is [`View::rows`] with encoded keys.
    pub fn scan<'v>(
        &'v self,
        bucket: Bucket,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Result<Scan<'v>, Error> {
        Scan::new(self, bucket, start, end)
    }

    /// Hash over all buckets (`Maintenance.Hash`). Commit first, as etcd does, so that members compare their durable content.
    pub fn hash(&self, rule: HashRule) -> Result<u32, Error> {
        hash::hash_and_count(self, rule, None).map(|(hash, _)| hash)
    }

    /// Hashes and counts all rows. Reads the whole file, unless all rows of the `key` bucket are `known`, in order.
    pub fn summary(&self, known: Option<&[crate::RowHash]>) -> Result<Summary, Error> {
        summary::summary(self, known)
    }

    /// Takes the file's pages out of the process's resident memory. Call it after a pass over all rows.
    pub fn release_memory(&self) {
        self.tree.release_memory();
    }

    /// Size of the committed tree.
    #[must_use]
    pub fn size(&self) -> Size {
        let stats = self.tree.stats();
        Size { total_bytes: stats.size_bytes, in_use_bytes: stats.size_in_use_bytes() }
    }

    /// Returns a view of the committed tree alone: the content of [`View::snapshot`].
    #[must_use]
    pub fn committed(&self) -> Self {
        Self::new(self.tree.clone(), None, Arc::default())
    }

    /// Returns the size of the write buffers that this view keeps in memory.
    #[must_use]
    pub fn buffered_bytes(&self) -> u64 {
        self.layers().map(|layer| layer.pending.bytes()).sum()
    }

    /// Streams the committed tree as a database file. Buffered writes are not included: commit first.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(&self.tree)
    }

    /// Like [`View::snapshot`], and checks the pages meanwhile.
    #[must_use]
    pub fn checked_snapshot(&self) -> Snapshot {
        self.snapshot().with_check(self.committed())
    }

    /// Returns the problems that `bbolt check` would report for the committed tree; empty if it is sound. Reads the whole file.
    #[must_use]
    pub fn check(&self) -> Vec<bolt::Problem> {
        self.tree.check()
    }

    /// Returns whether pages of the file were missing from the page cache recently.
    #[must_use]
    pub fn is_cold(&self) -> bool {
        self.tree.is_cold()
    }

    pub(crate) fn tree(&self) -> &bolt::ReadTx {
        &self.tree
    }

    /// The buffers, newest first.
    pub(crate) fn layers(&self) -> impl DoubleEndedIterator<Item = &Layer> {
        std::iter::once(&self.current).chain(&self.committing)
    }

    pub(crate) fn tree_bucket(&self, bucket: Bucket) -> Result<bolt::Bucket<'_>, Error> {
        self.tree
            .bucket(bucket.name().as_bytes())?
            .map(|found| if self.is_cached_only { found.cached_only() } else { found })
            .ok_or_else(|| Error::BucketMissing { file: self.tree.path(), bucket })
    }

    /// The last row of the committed tree, even if a buffer deletes it.
    pub fn last_tree_row(&self) -> Result<Option<RowKey>, Error> {
        let mut cursor = self.tree_bucket(Bucket::Key)?.cursor();
        match cursor.last()? {
            None => Ok(None),
            Some((key, _)) => self.decode_row_key(key).map(Some),
        }
    }

    pub(crate) fn decode_row_key(&self, key: &[u8]) -> Result<RowKey, Error> {
        RowKey::decode(key)
            .map_err(|malformed| self.corrupt(Bucket::Key, key, malformed.to_string()))
    }

    /// Returns the location of a row, or where it would be stored.
    #[must_use]
    pub fn place_of(&self, bucket: Bucket, key: &[u8]) -> Place {
        let page = self.tree_bucket(bucket).ok().and_then(|bucket| bucket.page_of(key));
        Place { file: self.tree.path(), page }
    }

    /// Creates the error for a row that etcd could not have written.
    #[must_use]
    pub fn corrupt(&self, bucket: Bucket, key: &[u8], what: String) -> Error {
        Error::CorruptRow {
            place: self.place_of(bucket, key),
            bucket,
            key: key.escape_ascii().to_string(),
            what,
        }
    }

    pub(crate) fn get_u64(&self, bucket: Bucket, key: &[u8]) -> Result<Option<u64>, Error> {
        let Some(value) = self.get(bucket, key)? else { return Ok(None) };
        let Ok(bytes) = <[u8; 8]>::try_from(&*value) else {
            return Err(self.corrupt(bucket, key, format!("{} bytes instead of 8", value.len())));
        };
        Ok(Some(u64::from_be_bytes(bytes)))
    }

    pub(crate) fn get_text(&self, bucket: Bucket, key: &[u8]) -> Result<Option<String>, Error> {
        let Some(value) = self.get(bucket, key)? else { return Ok(None) };
        match std::str::from_utf8(&value) {
            Ok(text) => Ok(Some(text.to_owned())),
            Err(_) => Err(self.corrupt(bucket, key, "not UTF-8".to_owned())),
        }
    }

    pub(crate) fn get_json<T: DeserializeOwned>(
        &self,
        bucket: Bucket,
        key: &[u8],
    ) -> Result<Option<T>, Error> {
        let Some(value) = self.get(bucket, key)? else { return Ok(None) };
        self.parse_json(bucket, key, &value).map(Some)
    }

    pub(crate) fn parse_json<T: DeserializeOwned>(
        &self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
    ) -> Result<T, Error> {
        serde_json::from_slice(value)
            .map_err(|error| self.corrupt(bucket, key, format!("JSON: {error}")))
    }
}
