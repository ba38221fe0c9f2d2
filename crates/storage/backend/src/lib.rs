//! The backend: etcd's rows in a bbolt file. Writes gather in memory, and reads never wait.
//!
//! This crate owns the buffers between the apply stage and the file, the merged views over both, the schema (every
//! bucket and key layout), and `consistent_index`, which is committed in the same transaction as the rows of the entries
//! up to it. It does not interpret revisions, and has no clock and no thread: the caller decides *when* to commit, and
//! *where*, since a commit is a job to be run on any thread that may block on the disk.
//!
//! ```text
//!   apply stage                         committer                       any thread
//!   Writer::put_row, put, delete        CommitJob::run                  Reader::view -> View
//!        |                                   |                              |
//!        v            take_commit()          v            one transaction   v
//!   [ current buffer ] ---- swap ----> [ committing ] ---------------> [ tree at tx n ]
//!        ^                                   ^                              ^
//!        +--------- a view combines these three, as of one moment ----------+
//! ```
//!
//! ```no_run
//! # fn main() -> Result<(), backend::Error> {
//! # let snap_dir: std::sync::Arc<dyn vfs::Dir> = unimplemented!();
//! use backend::schema::{Revision, RowKey};
//! let (mut writer, reader) = backend::open(&snap_dir, &backend::Options::default())?;
//!
//! writer.put_row(RowKey::put(Revision::first_of(2)), bytes::Bytes::from_static(b"an encoded KeyValue"));
//! writer.set_consistent_index(7, 1);
//! writer.publish();
//!
//! let view = reader.view();
//! for row in view.rows(Revision::first_of(2)..)? {
//!     let (key, value) = row?;
//!     println!("{} {}", key.revision, value.len());
//! }
//!
//! if let Some(job) = writer.take_commit() {
//!     job.run()?; // elsewhere
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Invariants
//! - rows of the `key` bucket are put in strictly increasing order of revision, and a deleted row is never put again;
//! - one job (a commit, or a step of a defragmentation) runs at a time, and none after a failed commit ([`Reader::check_health`]);
//! - a view's answers never change, whatever is written, committed, compacted, defragmented or installed meanwhile.
//!
//! Upstream: `server/mvcc/backend` (3.5), `server/storage/backend` (3.6). Differs: readers and writers never wait for a
//! commit or a defragmentation, and a commit without changes writes nothing.

mod commit;
mod damage;
mod defrag;
mod download;
mod error;
mod hash;
mod open;
mod own_files;
mod pending;
mod row_hashes;
mod row_log;
mod row_pass;
mod scan;
pub mod schema;
mod shared;
mod snapshot;
mod summary;
mod view;
mod writer;

pub use bolt::{Problem, RetiredFile, Scrub};
pub use commit::{CommitJob, CommitStats};
pub use damage::{Cause, Damage, accept_advice, open_placeholder};
pub use defrag::{DefragJob, DefragStats, Rewrite};
pub use download::{Download, Downloaded};
pub use error::Error;
pub use hash::HashRule;
pub use open::{
    DB_FILE, Options, check_received, exists, open, open_accepting_damage, open_keeping_leftovers,
    open_view, remove_leftovers, snapshot_db_name,
};
pub use own_files::OwnFile;
pub use row_hashes::RowHash;
pub use row_pass::{FileScan, Passed, RowPass, RowSink};
pub use scan::{Rows, Scan};
pub use shared::{Reader, Size};
pub use snapshot::Snapshot;
pub use summary::Summary;
pub use view::{DeletionCost, Place, RowReader, Value, View};
pub use writer::{Consistent, Received, Replaced, Replacement, UnfinishedInstall, Writer};

pub(crate) use open::TMP_PREFIX;
