//! Opening the database: removes leftovers, creates missing buckets, and installs the database received with a raft snapshot.

use std::io;
use std::sync::Arc;

use vfs::{Dir, OpenMode};

use crate::error::io_error;
use crate::row_pass::{FileScan, RowPass, RowSink, SeenRows};
use crate::schema::{Bucket, RowKey, meta};
use crate::{Error, Reader, View, Writer};

/// Name of the database in the snapshot directory.
pub const DB_FILE: &str = "db";

/// File name prefix of an unfinished defragmentation's copy.
pub(crate) const TMP_PREFIX: &str = "db.tmp.";

/// Options for opening the backend.
#[derive(Debug, Clone)]
pub struct Options {
    /// Page size of a new file. An existing file keeps its own.
    pub page_size: u32,
    /// Address space to reserve for the memory map, so that the file can grow without being mapped again.
    pub initial_map_bytes: u64,
    /// Whether commits are synced. Turn it off only for files that may be lost.
    pub sync: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            page_size: 4096,
            // etcd's default. Larger than any recommended quota, so the file is not mapped a second time.
            initial_map_bytes: 10 << 30,
            sync: true,
        }
    }
}

impl Options {
    /// Options for a member with this quota (0: the default, negative: none). Sizes the memory map as etcd does.
    #[must_use]
    pub fn with_quota(quota_bytes: i64) -> Self {
        match u64::try_from(quota_bytes) {
            Ok(quota) if quota > 0 => {
                Self { initial_map_bytes: quota.saturating_add(quota / 10), ..Self::default() }
            }
            Ok(_) | Err(_) => Self::default(),
        }
    }

    pub(crate) fn bolt(&self) -> bolt::Options {
        bolt::Options {
            page_size: self.page_size,
            initial_map_bytes: self.initial_map_bytes,
            sync: self.sync,
            ..bolt::Options::default()
        }
    }
}

/// Opens `db` in the snapshot directory. Creates it (with all ten buckets) if it is missing, and removes leftovers of an
/// interrupted defragmentation.
///
/// A caller for whom a missing database is an error checks [`exists`] first. A damaged database is refused.
pub fn open(snap_dir: &Arc<dyn Dir>, options: &Options) -> Result<(Writer, Reader), Error> {
    let opened = open_keeping_leftovers(snap_dir, options, &mut ())?;
    opened.1.view().refuse_damage()?;
    remove_leftovers(snap_dir)?;
    Ok(opened)
}

/// Like [`open`], and takes the content for valid whatever its checksums say. Malformed pages are still refused.
pub fn open_accepting_damage(
    snap_dir: &Arc<dyn Dir>,
    options: &Options,
) -> Result<(Writer, Reader), Error> {
    let accepting = bolt::Options { accepts_damage: true, ..options.bolt() };
    let writer = Writer::new(snap_dir, options, open_db(snap_dir, DB_FILE, &accepting, &mut ())?)?;
    let reader = writer.reader();
    Ok((writer, reader))
}

/// Like [`open`], for a caller that may still refuse to start. It calls [`remove_leftovers`] later. `rows` gets all rows.
///
/// A database whose only damage is in the `key` bucket is opened, so the caller must look at [`Reader::damage`].
pub fn open_keeping_leftovers(
    snap_dir: &Arc<dyn Dir>,
    options: &Options,
    rows: &mut dyn RowSink,
) -> Result<(Writer, Reader), Error> {
    let writer =
        Writer::new(snap_dir, options, open_db(snap_dir, DB_FILE, &options.bolt(), rows)?)?;
    let reader = writer.reader();
    Ok((writer, reader))
}

/// Opens a database file of any name for reading only, for tools. The shared lock is released with the view. The file
/// must exist; nothing is repaired or added.
pub fn open_view(dir: &Arc<dyn Dir>, name: &str) -> Result<View, Error> {
    let options = bolt::Options { read_only: true, ..bolt::Options::default() };
    let db = bolt::Db::open(dir, name, &options)?;
    Ok(View::new(db.read(), None, Arc::default()))
}

/// Opens a copy of a database under any name, and checks it in one pass: the pages, their digest, and each row of the `key` bucket with
/// `check_row`. Also returns the result of the pass, for [`RowSink::take_scan`].
///
/// # Errors
/// The first problem found, or [`Error::SnapshotMismatch`] if the database is older than `snapshot_index`.
pub fn check_received<E: From<Error>>(
    dir: &Arc<dyn Dir>,
    name: &str,
    snapshot_index: u64,
    mut check_row: impl FnMut(&View, RowKey, &[u8]) -> Result<(), E>,
) -> Result<(View, Option<FileScan>), E> {
    let view = open_view(dir, name)?;
    let mut rows = Ok(());
    let mut passed = RowPass::new(&view).finish(&view, &mut |key, value| {
        if rows.is_ok() {
            rows = check_row(&view, key, value);
        }
    });
    if let Some(problem) = passed.problem.take() {
        return Err(problem.into());
    }
    rows?;
    let consistent_index = meta::consistent_index(&view)?;
    if consistent_index < snapshot_index {
        let file = dir.path().join(name).display().to_string();
        return Err(Error::SnapshotMismatch { file, consistent_index, snapshot_index }.into());
    }
    let scan = passed.into_scan(&view);
    Ok((view, scan))
}

/// Whether the snapshot directory contains a database.
pub fn exists(snap_dir: &Arc<dyn Dir>) -> Result<bool, Error> {
    match snap_dir.open(DB_FILE, OpenMode::Read) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(io_error("open", snap_dir.path(), DB_FILE)(error)),
    }
}

/// File name of the database that belongs to the raft snapshot at `index`.
#[must_use]
pub fn snapshot_db_name(index: u64) -> String {
    format!("{index:016x}.snap.db")
}

/// Opens the database of this name, and creates missing buckets. One pass finds the free pages, verifies the digest and feeds `rows`.
pub(crate) fn open_db(
    snap_dir: &Arc<dyn Dir>,
    name: &str,
    options: &bolt::Options,
    rows: &mut dyn RowSink,
) -> Result<bolt::Db, Error> {
    let scanned = rows.take_scan().map(|scan| scan.0);
    let mut seen = SeenRows::default();
    let mut visit =
        |key: &[u8], value: &[u8]| seen.pass(key, value, &mut |key, value| rows.add(key, value));
    let bucket = Bucket::Key.name().as_bytes();
    let (db, is_complete) =
        bolt::Db::open_visiting(snap_dir, name, options, scanned, bucket, &mut visit)?;
    if !is_complete || seen.has_malformed_key() {
        rows.discard();
    }
    let (present, view) = (db.read(), View::new(db.read(), None, Arc::default()));
    present.release_memory();
    // These pages decide who has access, and which entries were applied.
    if db.opened().mismatch == Some(bolt::Mismatch::Others) {
        view.refuse_damage()?;
    }
    let names = present.buckets()?;
    let is_missing = |bucket: &Bucket| !names.contains(&bucket.name().as_bytes());
    let missing: Vec<Bucket> = Bucket::ALL.into_iter().filter(is_missing).collect();
    // A member that has applied entries has all buckets. etcd 3.5's backup of the v2 store has an index too, but only the membership.
    let has_v3_store = !is_missing(&Bucket::Lease) && !is_missing(&Bucket::Meta);
    if is_missing(&Bucket::Key) && has_v3_store && meta::consistent_index(&view)? > 0 {
        return Err(Error::BucketMissing { file: present.path(), bucket: Bucket::Key });
    }
    if !missing.is_empty() {
        let mut tx = db.write()?;
        for bucket in missing {
            tx.create_bucket_if_missing(bucket.name().as_bytes())?;
        }
        tx.commit()?;
    }
    // Make the file's name durable. An existing file needs this too: the process that created or renamed it may have
    // been killed before this step.
    snap_dir.sync().map_err(io_error("sync directory of", snap_dir.path(), name))?;
    Ok(db)
}

/// Removes the files of an interrupted defragmentation. The database must be open: until it is locked, another process may be
/// defragmenting it.
pub fn remove_leftovers(snap_dir: &Arc<dyn Dir>) -> Result<(), Error> {
    let entries =
        snap_dir.list().map_err(io_error("list directory of", snap_dir.path(), DB_FILE))?;
    for entry in entries {
        if entry.name.starts_with(TMP_PREFIX) && !entry.is_dir {
            tracing::info!(
                file = entry.name,
                "removing leftover file of an interrupted defragmentation"
            );
            snap_dir.remove(&entry.name).map_err(io_error(
                "remove",
                snap_dir.path(),
                &entry.name,
            ))?;
        }
    }
    Ok(())
}
