//! Multi-version store: the value of each key at each revision, stored in the rows of the `key` bucket.
//!
//! ```text
//!   one writer (the apply stage)                  many readers (worker threads)
//!   Store ── begin ──► WriteTxn                   Reader::range, txn, hash_kv
//!     │                  │ rows ──► backend::Writer        │ index (read lock, short) + backend view
//!     │                  │ index (write lock, short)       ▼
//!     │                  ▼ finish                      encoded rows
//!     │               Changes ──► Arc<EventBatch> ──► watch::Hub ──► messages for each stream
//!     └─ compact ──► Compaction: steps that find rows, and deletions for the writer
//! ```
//!
//! - [`Store`] is owned by the state machine and is the only writer. [`Store::put`], [`Store::delete_range`] and
//!   [`Store::txn`] execute etcd's requests. [`Store::begin`] makes single changes, for example to revoke a lease.
//! - [`Reader`] answers range and read-only txn requests from any thread, without waiting for commits or compactions.
//!   A [`Meter`] limits the memory of a response, and [`RangeChunks`] sends a range of any size in bounded memory.
//! - [`check`] refuses malformed requests before they are proposed.
//! - [`Compaction`] removes obsolete rows in batches. A crash in between repeats work.
//! - [`watch::Hub`] delivers events to watchers, both new ones and those from history.
//!
//! Invariants
//! - readers only see a revision when all of its rows and index entries are in place;
//! - rows never change: the writer adds them, and compactions remove them;
//! - ranges and hashes are complete: the index keeps every revision that a reader still uses.
//!
//! Not in this crate: permissions (`auth`), leases (`lease`), quota and alarms (`machine`), waiting, threads and clocks.

mod allowance;
pub mod check;
mod compaction;
mod error;
mod hash;
mod index;
mod key_range;
mod packed;
mod range;
mod reader;
mod restore;
mod row;
mod rules;
mod scan;
mod shared;
mod store;
mod txn;
pub mod watch;
mod write;

pub use allowance::Meter;
pub use compaction::{Compaction, CompactionStep};
pub use error::{Error, RequestError, StorageError};
pub use hash::{HashKv, RevisionHash, hash_database};
pub use key_range::KeyRange;
pub use range::{EncodedRange, KeyValues, ListedRange, RangeChunks, Retention, SelectedRange};
pub use reader::Reader;
pub use restore::{
    Loaded, Loader, REVISION_MAX, Replaced, Restored, RowCheck, check_row, stored_revision,
};
pub use rules::Rules;
pub use scan::{RowScan, ScannedRow};
pub use store::Store;
pub use watch::{Event, EventBatch, EventKind};
pub use write::{Changes, LeaseChange, WriteTxn};

/// Number of cases for a property test: `RETCD_PROPTEST_CASES` if it is set, otherwise `default`.
#[cfg(test)]
fn cases(default: u32) -> u32 {
    std::env::var("RETCD_PROPTEST_CASES")
        .ok()
        .and_then(|cases| cases.parse().ok())
        .unwrap_or(default)
}

/// Revision of an empty store; the first write makes revision 2.
pub const FIRST_REVISION: i64 = 1;
