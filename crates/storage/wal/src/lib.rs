//! The write-ahead log and the raft snapshot files, in etcd's byte formats.
//!
//! ```text
//! member/wal/SEQ-INDEX.wal     segments of records; only the last one grows
//! member/wal/0.tmp, 1.tmp      the next segment, reserved ahead of time
//! member/wal/INDEX.lost        the log lacks acknowledged entries (module `lost`)
//! member/snap/TERM-INDEX.snap  raft snapshots (module `snap`)
//! ```
//!
//! Starting a member: [`valid_snapshots`] returns the snapshots that the log has a record of, [`snap::load_newest`]
//! loads the newest of them, and [`Wal::open`] reads all records after it ([`Wal::open_after`]: without keeping entries in memory
//! that the caller has applied). [`snap::find_newest`] and [`Wal::read_locked`] do the same without changing a file, for a caller
//! that may still refuse to start. Running: [`Wal::append`] for each batch,
//! [`Preallocator::run`] on another thread whenever a segment was cut, and after a snapshot [`Wal::save_snapshot`],
//! [`Wal::release_to`] and, now and then, [`purge`]. [`EntryReader`] reads old entries for followers.
//!
//! Invariants
//! - when [`Wal::append`] or [`Wal::save_snapshot`] returns, its records are durable. The exception is a hard state
//!   in which only `commit` changed: it may be lost, since the leader sends the commit index again;
//! - after the last record of the last segment there are only zeros or the end of the file;
//! - every segment but the last ends exactly after its last record, and was durable before the next one appeared;
//! - all records before a sync marker were durable before it was written (module `marker`);
//! - [`Wal::open`] returns only records that the disk has, even if an earlier process has left others in the page cache;
//! - after a failed write or sync the log refuses everything ([`Error::Failed`]), because the content of the disk is unknown.
//!
//! This crate uses no threads, clock or random numbers, and accesses files only through `vfs`. It makes no raft
//! decisions and does not interpret entries.
//!
//! Upstream: server/storage/wal and server/etcdserver/api/snap (3.5.30).

mod cursor;
mod entry_reader;
mod error;
mod frame;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod log;
pub mod lost;
mod marker;
mod needed;
mod prealloc;
mod purging;
mod records;
mod recover;
mod rewinds;
mod scrub;
mod segment;
pub mod snap;
mod zero_fill;

pub use entry_reader::{EntryReader, Terms};
pub use error::Error;
pub use log::{
    Appended, AppliedEntries, Batch, Options, Recovered, Repair, Unrepaired, Wal, exists,
    read_only, scan_snapshots, valid_snapshots,
};
pub use needed::NeededSegments;
pub use prealloc::Preallocator;
pub use purging::{PurgedSegment, purge};
pub use records::{RecordContent, Records, Summary, metadata};
pub use recover::Scan;
pub use scrub::{Replacement, Scrub, Scrubber};

/// Length at which a segment is cut: etcd's `SegmentSizeBytes`, 64 * 1000 * 1000 and not MiB.
pub const SEGMENT_BYTES: u64 = 64_000_000;
