//! bbolt's file format and an engine for it: pages, buckets, cursors, transactions, integrity check.
//!
//! A file holds nested buckets of keys in byte order. There is one writer at a time and any number of readers, and neither waits
//! for the other: a commit writes changed pages to new places (copy on write), syncs, and then writes one of the two meta pages,
//! which makes the new state the current one. Files are compatible with those of Go's bbolt 1.3 to 1.5 in both directions.
//!
//! ```text
//! page 0   meta of an even transaction ─┐ the valid one with the higher number counts
//! page 1   meta of an odd transaction  ─┤
//!                                       └─► root page ─► leaf: bucket "key" ─► branch ─► leaf: keys and values
//! page 2.. pages of trees, free pages                     bucket "meta" (inline: the leaf stands in the value)
//! ```
//!
//! Where to read on: [`Db`] opens the file and publishes new states, `snapshot` and `bucket` read them, `write`
//! changes them, `free` decides when a page may be used again, `checksum` detects damage, and a [`Scanner`] reads and verifies a whole state.
//! [`raw`] reads damaged files.
//!
//! Invariants
//! - the last committed state is complete on disk at every moment, whatever is being written;
//! - a page that a reader can still reach is not overwritten;
//! - no input makes this crate panic, recurse or allocate without a bound: every number from the file is checked, and damage is
//!   an [`Error::Corrupt`] that names file, page and offset;
//! - damage is recorded when it is found ([`ReadTx::damage`]), and no commit makes a damaged file valid again;
//! - after a failed write or sync the database accepts no further writes, unless the volume had no space for new pages.
//!
//! Deliberately absent: clocks, threads, and batching of transactions.

mod bucket;
mod checksum;
mod copy;
mod db;
mod error;
mod free;
mod freelist;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod meta;
mod page;
pub mod raw;
mod retired;
mod scan;
mod scrub;
mod snapshot;
mod usage;
mod write;

pub use bucket::{Bucket, Cursor, Entry};
pub use checksum::Mismatch;
pub use copy::CopyStream;
pub use db::{Db, OpenReport, Options, Stats};
pub use error::Error;
pub use retired::RetiredFile;
pub use scan::{Findings, PROBLEMS_MAX, Problem, Scanned, Scanner, Visit};
pub use scrub::Scrub;
pub use snapshot::{Purpose, ReadTx};
pub use usage::{BucketUsage, PageInfo};
pub use write::{BucketMut, WriteTx};

/// Longest key, as in bbolt.
pub const KEY_BYTES_MAX: usize = 32_768;
/// Longest value, as in bbolt.
pub const VALUE_BYTES_MAX: usize = (1 << 31) - 2;

/// Statistics of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CommitStats {
    /// Number of the transaction. If there was nothing to write, the number of the previous one.
    pub tx_id: u64,
    /// Pages written for trees and the stored free list, overflow pages included.
    pub pages_written: u64,
    /// Bytes written to the file, the meta page included.
    pub bytes_written: u64,
    /// Number of write calls.
    pub writes: u64,
    /// Nodes that were split into several pages.
    pub nodes_split: u64,
    /// Nodes that were merged into a neighbour or removed.
    pub nodes_merged: u64,
    /// Duration of each step; zero unless [`WriteTx::commit_timed`] was used.
    pub times: CommitTimes,
}

/// Durations of the steps of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CommitTimes {
    /// Merging small nodes with their neighbours.
    pub rebalance: std::time::Duration,
    /// Splitting large nodes and allocating pages.
    pub spill: std::time::Duration,
    /// Writing and syncing the pages.
    pub write: std::time::Duration,
}
