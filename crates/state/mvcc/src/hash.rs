//! The hash over the history (`Maintenance.HashKV`). It equals etcd's at every revision.
//!
//! CRC-32C over the name of the bucket, then over key and value of each row up to the requested revision, in order, except
//! - rows at or below the compact revision that a compaction at the requested revision would remove, whether it has run or not
//!   (if it would remove *every* such row, none is left out), and
//! - tombstones exactly at the compact revision, which old versions did not keep.
//!
//! A compaction can also store the hash over the rows up to its revision, together with the previous compact revision.
//! [`HashCache`] keeps the last few. Members compare hashes of the same revision *and* compact revision, so this cache
//! is part of the behaviour. That hash reads the whole database, so a large one gets it only if a check of compaction hashes is on. A
//! member without it responds as after a restart, and the check skips that member.
//!
//! Upstream: server/storage/mvcc/hash.go (3.5.30: server/mvcc/hash.go).

use backend::schema::{Bucket, Revision, RowKey};
use backend::{RowHash, RowPass, RowSink as _, View};

use crate::{
    Error, Loaded, StorageError,
    index::{KeptRow, KeyIndex},
    row::key_of,
    shared::{NEVER_COMPACTED, Shared, resolve},
};

/// Number of hashes of finished compactions to keep, as in etcd.
const CACHED_HASHES_MAX: usize = 10;

/// Up to this size of the database, each compaction computes its hash, as in etcd.
const ALWAYS_HASHED_BYTES: u64 = 16 << 20;

/// A hash, and the two revisions that it depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionHash {
    /// CRC-32C.
    pub hash: u32,
    /// The last revision included.
    pub revision: i64,
    /// The compact revision when it was computed; -1 if there was none.
    pub compact_revision: i64,
    /// False if no key exists at the revision, after a compaction. The hash then covers the rows that the compaction has not removed
    /// yet, so healthy members can differ.
    pub is_comparable: bool,
}

/// Answer to a HashKV request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashKv {
    /// The hash.
    pub hashed: RevisionHash,
    /// The store's revision, for the response header.
    pub current_revision: i64,
}

/// Hashes of the newest compactions, by revision.
#[derive(Debug, Default)]
pub(crate) struct HashCache {
    hashes: Vec<RevisionHash>,
    /// How many more compactions of a large database compute their hash.
    wanted: usize,
}

impl HashCache {
    pub(crate) fn store(&mut self, hashed: RevisionHash) {
        self.hashes.push(hashed);
        self.hashes.sort_by_key(|hashed| hashed.revision);
        let surplus = self.hashes.len().saturating_sub(CACHED_HASHES_MAX);
        self.hashes.drain(..surplus);
        self.wanted = self.wanted.saturating_sub(1);
    }

    pub(crate) fn clear(&mut self) {
        self.hashes.clear();
    }

    /// Makes at least this many more compactions compute their hash.
    pub(crate) fn want(&mut self, compactions: usize) {
        self.wanted = self.wanted.max(compactions);
    }

    /// Whether a compaction of a database of this size computes its hash.
    pub(crate) fn is_wanted(&self, db_bytes: u64) -> bool {
        self.wanted > 0 || db_bytes <= ALWAYS_HASHED_BYTES
    }

    /// Returns the hashes, newest first.
    pub(crate) fn newest_first(&self) -> Vec<RevisionHash> {
        self.hashes.iter().rev().copied().collect()
    }

    fn find(&self, revision: i64) -> Option<RevisionHash> {
        self.hashes.iter().copied().find(|hashed| hashed.revision == revision)
    }
}

/// A hash that is being computed.
#[derive(Debug, Clone)]
pub(crate) struct KvHasher {
    hash: u32,
    revision: i64,
    compact_revision: i64,
    /// Whether any row would be kept. If not, etcd has no set of rows to keep, and leaves none out.
    keeps_any: bool,
    has_keys: bool,
}

impl KvHasher {
    /// `has_keys` says whether a key exists at the revision. It matters only after a compaction.
    pub(crate) fn new(revision: i64, compact_revision: i64, has_keys: bool) -> Self {
        let hash = crc32c::crc32c(Bucket::Key.name().as_bytes());
        KvHasher { hash, revision, compact_revision, keeps_any: has_keys, has_keys }
    }

    /// Starts the hash of a compaction. Unlike HashKV, that keeps tombstones at its own revision.
    pub(crate) fn of_compaction(shared: &Shared, revision: i64, previous: i64) -> Self {
        let keeps_any = shared.keeps_any(revision, true);
        Self { keeps_any, ..Self::new(revision, previous, shared.keeps_any(revision, false)) }
    }

    /// Adds a row if it counts. `kept` returns the row of a key that would be kept at the revision of the hash.
    pub(crate) fn add(
        &mut self,
        key: RowKey,
        value: &[u8],
        kept: impl FnOnce(&[u8]) -> Option<KeptRow>,
    ) -> Result<(), StorageError> {
        let is_kept = || {
            let user_key =
                key_of(value).map_err(|malformed| StorageError::row(key.revision, malformed.0))?;
            Ok(kept(user_key).is_some_and(|kept| kept.revision == key.revision))
        };
        if self.counts(key, is_kept)? {
            self.hash = crc32c::crc32c_append(self.hash, key.encode().as_ref());
            self.hash = crc32c::crc32c_append(self.hash, value);
        }
        Ok(())
    }

    fn counts(
        &self,
        key: RowKey,
        is_kept: impl FnOnce() -> Result<bool, StorageError>,
    ) -> Result<bool, StorageError> {
        let main = key.revision.main;
        Ok(main <= self.revision
            && (main > self.compact_revision || !self.keeps_any || is_kept()?)
            && !(key.is_tombstone && main == self.compact_revision))
    }

    pub(crate) fn finish(&self) -> RevisionHash {
        RevisionHash {
            hash: self.hash,
            revision: self.revision,
            compact_revision: self.compact_revision,
            is_comparable: self.has_keys || self.compact_revision == NEVER_COMPACTED,
        }
    }
}

/// Returns the row of a key that HashKV counts: the one that a compaction keeps, except a tombstone at the revision itself.
fn kept_by_hash(index: &KeyIndex, key: &[u8], revision: i64) -> Option<KeptRow> {
    index.kept_at(key, revision).filter(|kept| !kept.is_tombstone)
}

/// See [`crate::Reader::hash_kv`].
pub(crate) fn hash_kv(shared: &Shared, revision: i64) -> Result<HashKv, Error> {
    // As in a range, these mean the newest revision. etcd hashes no row for a negative one, and has a cached hash for 0 after a
    // compaction there.
    let revision = revision.max(0);
    let cached = shared.hashes().find(revision).filter(|_| revision > 0);
    if let Some(hashed) = cached {
        return Ok(HashKv { hashed, current_revision: shared.current() });
    }
    let source = shared.source(revision)?;
    let has_compacted = source.compacted > NEVER_COMPACTED;
    let keeps_any = has_compacted && shared.keeps_any(source.at, false);
    // Fails if the content was replaced meanwhile.
    drop(source.content()?);
    let hasher = KvHasher::new(source.at, source.compacted, keeps_any);
    let hashed = hash_rows(&source.view, hasher, |key| {
        Ok(kept_by_hash(&source.content()?.index, key, source.at))
    })?;
    Ok(HashKv { hashed, current_revision: source.current })
}

/// Computes the hash of a database that no store has open, up to `revision` (0 for the newest). Reads all rows.
///
/// # Errors
/// If the revision is compacted or in the future, or a row cannot be read.
pub fn hash_database(view: &View, revision: i64) -> Result<HashKv, Error> {
    // The pass also verifies the checksums, and records any damage in the view.
    let (mut loader, mut rows) = (crate::Loader::default(), Vec::new());
    let passed = RowPass::new(view).finish(view, &mut |key, value| {
        loader.add(key, value);
        rows.push(RowHash::new(key, value));
    });
    let scan = passed.into_scan(view);
    if scan.is_none() {
        let hash = |row: Result<(_, backend::Value<'_>), _>| {
            row.map(|(key, value)| RowHash::new(key, &value))
        };
        rows = view.rows(..)?.map(hash).collect::<Result<_, backend::Error>>()?;
    }
    rows.sort_unstable();
    let Loaded { index, current, compacted, .. } = loader.with_scan(scan).finish(view)?;
    let at = resolve(revision, current, compacted)?;
    let kept = index.live_revisions(at);
    let mut hasher = KvHasher::new(at, compacted, !kept.is_empty());
    for row in rows {
        if hasher.counts(row.key, || Ok(kept.binary_search(&row.key.revision).is_ok()))? {
            hasher.hash = row.append_to(hasher.hash);
        }
    }
    Ok(HashKv { hashed: hasher.finish(), current_revision: current })
}

/// Adds all rows up to the revision of the hash. `kept` returns the row of a key that would be kept there.
fn hash_rows(
    view: &View,
    mut hasher: KvHasher,
    kept: impl Fn(&[u8]) -> Result<Option<KeptRow>, StorageError>,
) -> Result<RevisionHash, Error> {
    for row in view.rows(..Revision::first_of(hasher.revision.saturating_add(1)))? {
        let (key, value) = row?;
        let mut failed = None;
        let added = hasher.add(key, &value, |user_key| {
            kept(user_key).unwrap_or_else(|error| {
                failed = Some(error);
                None
            })
        });
        added.map_err(|error| error.within(view))?;
        if let Some(error) = failed {
            return Err(error.into());
        }
    }
    Ok(hasher.finish())
}
