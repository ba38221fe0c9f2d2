//! The file of a database that arrives from another member with a raft snapshot.
//!
//! ```text
//!   Download::create ── write … ── sync ── check ── keep ──► INDEX.snap.db ──► raft gets the snapshot ──► Writer::adopt
//!                                 tmp-INDEX-NUMBER.snap.db
//! ```
//!
//! The file gets its final name only when it is durable and checked. After an error the caller discards it; a file left by a
//! crash is removed at the next start, because its name begins with `tmp`.
//!
//! A snapshot may arrive several times: a leader repeats it if the response was lost, and its successor may send the same
//! index. The first complete copy stays, and later ones are discarded. The apply stage may have opened the first copy already,
//! and will rename it to `db` by its name. If another file had taken that name, the member would commit to a deleted file.
//! Any copy will do, since each contains at least the entries up to the index.

use std::io;
use std::sync::Arc;

use vfs::{Dir, File, OpenMode};

use crate::schema::RowKey;
use crate::{Error, FileScan, View, check_received, snapshot_db_name};

/// The file is synced each time it has grown by this much. A single sync of gigabytes would keep the disk busy for seconds, and
/// every WAL sync on the same disk would wait for it.
const SYNC_INTERVAL_BYTES: u64 = 8 << 20;

/// A database that is being received. Ends with [`Download::keep`] or [`Download::discard`].
#[derive(Debug)]
#[must_use = "keep or discard the file"]
pub struct Download {
    dir: Arc<dyn Dir>,
    /// Temporary name of the file.
    name: String,
    file: Arc<dyn File>,
    /// Index of the raft snapshot.
    index: u64,
    len_bytes: u64,
}

/// A received database that is durable under its final name.
#[derive(Debug)]
pub struct Downloaded {
    dir: Arc<dyn Dir>,
    /// The final name, unless an earlier copy has it.
    created: Option<String>,
}

impl Download {
    /// Creates the temporary file for the snapshot at `index`. `number` must differ between concurrent downloads.
    pub fn create(dir: &Arc<dyn Dir>, index: u64, number: u64) -> io::Result<Self> {
        let name = format!("tmp-{index:016x}-{number}.snap.db");
        let file = dir.open(&name, OpenMode::Truncate)?;
        Ok(Self { dir: Arc::clone(dir), name, file, index, len_bytes: 0 })
    }

    /// Returns whether a database is being received into this directory.
    pub fn is_running(dir: &dyn Dir) -> io::Result<bool> {
        Ok(dir
            .list()?
            .iter()
            .any(|entry| entry.name.starts_with("tmp-") && entry.name.ends_with(".snap.db")))
    }

    /// Returns the number of bytes written so far.
    #[must_use]
    pub fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    /// Appends bytes to the file.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(bytes, self.len_bytes)?;
        let intervals = self.len_bytes / SYNC_INTERVAL_BYTES;
        self.len_bytes += bytes.len() as u64;
        if self.len_bytes / SYNC_INTERVAL_BYTES > intervals {
            self.file.sync_data()?;
        }
        Ok(())
    }

    /// Makes the content durable. Call it after the last write.
    pub fn sync(&self) -> io::Result<()> {
        if self.len_bytes == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the snapshot came without a database",
            ));
        }
        self.file.sync_all()
    }

    /// Checks the file with [`check_received`]. Returns a view, with which the caller checks the small buckets.
    pub fn check<E: From<Error>>(
        &self,
        check_row: impl FnMut(&View, RowKey, &[u8]) -> Result<(), E>,
    ) -> Result<(View, Option<FileScan>), E> {
        check_received(&self.dir, &self.name, self.index, check_row)
    }

    /// Gives the file its final name, or discards it if an earlier copy has that name. The name is durable on return.
    ///
    /// Calls for one directory must not overlap with each other or with [`Downloaded::withdraw`]. An installation may run at
    /// the same time. If it takes the earlier copy away, raft has that snapshot already and ignores the repeated one.
    pub fn keep(self) -> io::Result<Downloaded> {
        let name = snapshot_db_name(self.index);
        let dir = Arc::clone(&self.dir);
        let is_created = match dir.open(&name, OpenMode::Read) {
            Ok(_) => Ok(false),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                dir.rename(&self.name, &name).map(|()| true)
            }
            Err(error) => Err(error),
        };
        if !matches!(is_created, Ok(true)) {
            self.discard();
        }
        let downloaded = Downloaded { dir, created: is_created?.then_some(name) };
        // An earlier copy needs this too: its process may have been killed before the sync.
        if let Err(error) = downloaded.dir.sync() {
            downloaded.withdraw();
            return Err(error);
        }
        Ok(downloaded)
    }

    /// Removes the temporary file. Errors are ignored: the next start removes it.
    pub fn discard(self) {
        let _ = self.dir.remove(&self.name);
    }
}

impl Downloaded {
    /// Returns false if the file was discarded, because an earlier copy has its name.
    #[must_use]
    pub fn is_first_copy(&self) -> bool {
        self.created.is_some()
    }

    /// Removes the file, because raft did not get the snapshot. An earlier copy stays. Errors are ignored: the cleanup after a
    /// later snapshot removes the file.
    pub fn withdraw(self) {
        if let Some(name) = &self.created {
            let _ = self.dir.remove(name);
        }
    }
}
