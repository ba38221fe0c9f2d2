//! Page checksums. bbolt's pages have no room for one, so they are kept in memory, and only their sum is stored.
//!
//! ```text
//! scan at open, commit ──► Checksums: one for each node ──► verified by reads, commits, copies and the scrub
//!                                  │ sum over the nodes in use
//!                                  ▼
//!                          Digest, in the meta page ──────► verified by every scan
//! ```
//!
//! A wrong checksum names its page. A wrong digest does not, because the checksums were computed from the damaged file. A commit changes
//! the stored digest only by the nodes that it frees and writes, so a difference stays until the file is replaced.
//!
//! bbolt erases the digest when it commits. A file without one is never considered damaged: its content is adopted as it is.
//! Free pages, the padding of a node and the stored free list are not covered.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use twox_hash::XxHash3_64;

use crate::page::{Page, PageId, index};

/// The top-level bucket with a sum of its own. It has nearly all pages, and none of etcd's users, roles or members.
pub(crate) const KEY_BUCKET: &[u8] = b"key";

/// Checksums that are allocated together.
const CHUNK_PAGES: usize = 1024;

/// The checksum of a node. Its lowest bit says that the node is in [`KEY_BUCKET`], and the next one is set, so that it is never zero.
///
/// Files store sums of it, so its definition must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Checksum(u64);

impl Checksum {
    pub(crate) fn of(page: &Page<'_>, is_in_key_bucket: bool) -> Self {
        let used = page.used_bytes().ok().and_then(|len| page.bytes.get(..len));
        let hash = XxHash3_64::oneshot(used.unwrap_or(page.bytes));
        Self(hash << 2 | 2 | u64::from(is_in_key_bucket))
    }

    /// Computes the checksum of the same node again.
    pub(crate) fn again(self, page: &Page<'_>) -> Self {
        Self::of(page, self.is_in_key_bucket())
    }

    fn is_in_key_bucket(self) -> bool {
        self.0 & 1 == 1
    }
}

/// The wrapping sums of the checksums of all nodes in a state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Digest {
    pub(crate) keys: u64,
    pub(crate) others: u64,
}

/// The part of a file that does not match its digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mismatch {
    /// Only pages of the bucket `key`.
    Keys,
    /// Pages of other buckets, or the list of buckets.
    Others,
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Keys => "the pages with keys and values do not match their checksum",
            Self::Others => {
                "the pages with users, roles, leases and members do not match their checksum"
            }
        })
    }
}

impl Digest {
    pub(crate) fn add(&mut self, checksum: Checksum) {
        let sum = self.sum_of(checksum);
        *sum = sum.wrapping_add(checksum.0);
    }

    pub(crate) fn remove(&mut self, checksum: Checksum) {
        let sum = self.sum_of(checksum);
        *sum = sum.wrapping_sub(checksum.0);
    }

    fn sum_of(&mut self, checksum: Checksum) -> &mut u64 {
        if checksum.is_in_key_bucket() { &mut self.keys } else { &mut self.others }
    }

    pub(crate) fn mismatch(self, found: Self) -> Option<Mismatch> {
        if self.others != found.others {
            return Some(Mismatch::Others);
        }
        (self.keys != found.keys).then_some(Mismatch::Keys)
    }
}

/// The checksum of each node, by its first page. It takes 8 bytes for each page of the file.
///
/// An entry stays until its page is written again, so it is valid for every state that has the node. Accesses are relaxed: a commit sets
/// entries before it publishes its state under a lock.
#[derive(Clone)]
pub(crate) struct Checksums {
    chunks: Vec<OnceLock<Arc<[AtomicU64]>>>,
}

impl Checksums {
    pub(crate) fn new(pages: usize) -> Self {
        Self { chunks: vec![OnceLock::new(); pages.div_ceil(CHUNK_PAGES)] }
    }

    /// Returns a table for at least this many pages, which shares the entries of this one.
    pub(crate) fn extended(&self, pages: usize) -> Self {
        let mut chunks = self.chunks.clone();
        chunks.resize(chunks.len().max(pages.div_ceil(CHUNK_PAGES)), OnceLock::new());
        Self { chunks }
    }

    /// Returns `None` for a page that is not the first of a node, or that no scan has visited.
    pub(crate) fn get(&self, id: PageId) -> Option<Checksum> {
        let chunk = self.chunks.get(index(id.0) / CHUNK_PAGES)?.get()?;
        let value = chunk[index(id.0) % CHUNK_PAGES].load(Ordering::Relaxed);
        (value != 0).then_some(Checksum(value))
    }

    pub(crate) fn set(&self, id: PageId, checksum: Option<Checksum>) {
        let Some(chunk) = self.chunks.get(index(id.0) / CHUNK_PAGES) else { return };
        let chunk = chunk.get_or_init(|| (0..CHUNK_PAGES).map(|_| AtomicU64::new(0)).collect());
        chunk[index(id.0) % CHUNK_PAGES].store(checksum.map_or(0, |sum| sum.0), Ordering::Relaxed);
    }
}

impl fmt::Debug for Checksums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checksums").field("chunks", &self.chunks.len()).finish()
    }
}
