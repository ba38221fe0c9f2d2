//! The buffer of writes that no commit has taken yet. The writer fills it, and views read it.
//!
//! Rows of the `key` bucket go to the [`RowLog`], without a lock. Other writes, and deletions of rows (compaction), are
//! rare. They go to sorted maps behind a lock that is held for one operation.
//!
//! A view's content never changes: the view remembers how many rows and how many other operations were published when it
//! was taken ([`Watermark`]), and each map entry carries the number of its operation. Overwritten entries stay until the
//! buffer is freed after its commit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use locks::atomic::Published;
use locks::{RwLock, RwLockReadGuard};

use crate::row_log::RowLog;
use crate::schema::{Bucket, RowKey};

/// The visible part of a buffer: the first `rows` rows and the first `ops` other operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Watermark {
    /// Number of rows of the `key` bucket.
    pub(crate) rows: u32,
    /// Number of other operations.
    pub(crate) ops: u32,
}

/// Buffered writes of one commit.
#[derive(Debug, Default)]
pub(crate) struct PendingWrites {
    pub(crate) rows: RowLog,
    /// Guards the maps, for one operation at a time. Taken after the lock of [`crate::shared::Shared`], never before it.
    maps: RwLock<Maps>,
    /// Number of entries in `row_deletes`, so that readers skip the lock when it is 0.
    row_deletes: AtomicUsize,
    /// The published [`Watermark`]: rows in the upper half, other operations in the lower.
    published: Published,
    /// See [`PendingWrites::bytes`].
    bytes: AtomicU64,
}

/// The sorted maps of a buffer.
#[derive(Debug, Default)]
pub(crate) struct Maps {
    buckets: [BTreeMap<Bytes, KeyVersions>; Bucket::COUNT],
    /// Deleted rows of the `key` bucket, each with the number of its operation.
    pub(crate) row_deletes: BTreeMap<RowKey, u32>,
}

/// All versions of one key. The last one is stored separately, since most keys have only one.
#[derive(Debug)]
struct KeyVersions {
    last: Version,
    older: Vec<Version>,
}

#[derive(Debug)]
struct Version {
    op: u32,
    /// `None` for a deletion.
    value: Option<Bytes>,
}

impl KeyVersions {
    /// The newest version that a view of `ops` operations sees.
    fn visible_at(&self, ops: u32) -> Option<&Version> {
        if self.last.op <= ops {
            return Some(&self.last);
        }
        let visible = self.older.partition_point(|version| version.op <= ops);
        visible.checked_sub(1).and_then(|index| self.older.get(index))
    }
}

impl Maps {
    /// Looks up a key: `None` if this buffer has no change of it, `Some(None)` if it deletes the key.
    pub(crate) fn get(&self, bucket: Bucket, key: &[u8], ops: u32) -> Option<Option<&Bytes>> {
        Some(self.map_of(bucket).get(key)?.visible_at(ops)?.value.as_ref())
    }

    /// The changes of all keys in `[start, end)`, in order, as [`Maps::get`] gives them.
    pub(crate) fn range<'m>(
        &'m self,
        bucket: Bucket,
        start: &'m [u8],
        end: Option<&'m [u8]>,
        ops: u32,
    ) -> impl Iterator<Item = (&'m Bytes, Option<&'m Bytes>)> {
        self.map_of(bucket)
            .range::<[u8], _>((std::ops::Bound::Included(start), std::ops::Bound::Unbounded))
            .take_while(move |(key, _)| end.is_none_or(|end| key.as_ref() < end))
            .filter_map(move |(key, versions)| {
                versions.visible_at(ops).map(|version| (key, version.value.as_ref()))
            })
    }

    fn map_of(&self, bucket: Bucket) -> &BTreeMap<Bytes, KeyVersions> {
        self.buckets.get(bucket.index()).expect("there is a map for each bucket")
    }
}

impl PendingWrites {
    /// Records that `key` now has `value`, as operation number `op` (from 1 on). Only the writer calls this.
    pub(crate) fn set(&self, bucket: Bucket, key: Bytes, value: Option<Bytes>, op: u32) {
        let mut maps = self.maps.write();
        let map = maps.buckets.get_mut(bucket.index()).expect("there is a map for each bucket");
        let version = Version { op, value };
        match map.get_mut(&key) {
            Some(versions) => versions.older.push(std::mem::replace(&mut versions.last, version)),
            None => {
                map.insert(key, KeyVersions { last: version, older: Vec::new() });
            }
        }
    }

    /// Records the deletion of a row. Only the writer calls this.
    pub(crate) fn delete_row(&self, key: RowKey, op: u32) {
        let mut maps = self.maps.write();
        // Keep the first deletion: a later operation number would make the row visible again to views taken between the two.
        maps.row_deletes.entry(key).or_insert(op);
        // Relaxed: a view that may see the deletion has loaded a watermark that was published after this store.
        self.row_deletes.store(maps.row_deletes.len(), Ordering::Relaxed);
    }

    /// Whether the row is deleted in a view of `ops` operations.
    pub(crate) fn is_row_deleted(&self, key: RowKey, ops: u32) -> bool {
        self.has_row_deletes() && self.read().row_deletes.get(&key).is_some_and(|&op| op <= ops)
    }

    pub(crate) fn has_row_deletes(&self) -> bool {
        self.row_deletes.load(Ordering::Relaxed) > 0
    }

    /// Makes everything up to `watermark` visible to new views. Only the writer calls this.
    pub(crate) fn publish(&self, watermark: Watermark) {
        self.published.set(u64::from(watermark.rows) << 32 | u64::from(watermark.ops));
    }

    /// Adds to the size of the buffer. Only the writer calls this.
    pub(crate) fn add_bytes(&self, bytes: usize) {
        // There is one writer, so no addition is lost between load and store. Relaxed: no other memory depends on this number.
        let bytes = self.bytes.load(Ordering::Relaxed) + bytes as u64;
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Approximate size of the buffered writes, both in memory and as they will add to the file. Deletions do not count.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The watermark that the writer published last.
    pub(crate) fn published(&self) -> Watermark {
        let packed = self.published.get();
        #[expect(clippy::cast_possible_truncation, reason = "the two halves of the word")]
        let watermark = Watermark { rows: (packed >> 32) as u32, ops: packed as u32 };
        watermark
    }

    /// Locks the maps for reading.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Maps> {
        self.maps.read()
    }

    /// Like [`PendingWrites::read`], for any time. The writer must have left this buffer.
    pub(crate) fn read_frozen(&self) -> RwLockReadGuard<'_, Maps> {
        self.maps.read_for_long()
    }
}
