//! Installing the database received with a raft snapshot.
//!
//! ```text
//!   Writer::open_received   opens INDEX.snap.db as a separate backend        on failure, nothing has changed
//!   Received::writer        the caller reads it, and repairs rows            readers see the old content
//!   Writer::adopt           renames INDEX.snap.db to db                      the last step that can fail
//!   Replacement::swap       switches readers and writer to the new content   swaps a few pointers
//!   drop of Replaced        frees the old file's map, buffers and lock
//! ```
//!
//! The rename goes by name, so no other file may take the name `INDEX.snap.db` meanwhile ([`crate::Download::keep`]).
//!
//! After a crash before the rename, both files exist, and the next start repeats these steps ([`Writer::complete_install`]).

use std::io;
use std::mem;
use std::sync::Arc;

use vfs::OpenMode;

use super::Writer;
use crate::error::io_error;
use crate::open::{open_db, snapshot_db_name};
use crate::shared::Shared;
use crate::{DB_FILE, Error, RowSink};

/// The database of a raft snapshot, opened while the old one still serves requests.
#[derive(Debug)]
pub struct Received {
    /// A separate backend. Only its content is taken over, so readers created from it are of no use afterwards: they see
    /// the replaced content.
    writer: Writer,
    name: String,
}

impl Received {
    /// Gives access to the received database, to read and change it before it is installed.
    pub fn writer(&mut self) -> &mut Writer {
        &mut self.writer
    }
}

/// A received database that has been renamed to `db`. The backend's handles still have the old content.
#[derive(Debug)]
#[must_use = "the old content has no file any more"]
pub struct Replacement<'w> {
    writer: &'w mut Writer,
    received: Writer,
}

/// The replaced content. Dropping it can take long: it unmaps the old file and frees the buffers.
#[derive(Debug)]
#[must_use = "drop it where no reader waits for it"]
pub struct Replaced {
    _writer: Writer,
}

/// A received database that is in use under the name `INDEX.snap.db`. If this is dropped, both files stay as they are.
#[derive(Debug)]
#[must_use = "finish it before the first commit"]
pub struct UnfinishedInstall {
    shared: Arc<Shared>,
    name: String,
    /// Keeps `db` locked, and with it the directory.
    _replaced: Replaced,
}

impl UnfinishedInstall {
    /// Renames the received file to `db`. Fails like [`Writer::adopt`].
    pub fn finish(self) -> Result<(), Error> {
        rename_to_db(&self.shared, &self.name, &self.shared)
    }
}

/// Renames the file of `received` to `db`. If the folder cannot be synced, `backend` gives out no more commits.
fn rename_to_db(received: &Shared, name: &str, backend: &Shared) -> Result<(), Error> {
    let dir = &backend.dir;
    dir.rename(name, DB_FILE).map_err(io_error("rename", dir.path(), name))?;
    received.lock().db.renamed(dir, DB_FILE);
    dir.sync()
        .map_err(io_error("sync directory of", dir.path(), DB_FILE))
        .inspect_err(|error| backend.poison(error))
}

impl Writer {
    /// Opens the database received with the raft snapshot at `snapshot_index` (`INDEX.snap.db`). `rows` gets all its rows.
    ///
    /// # Errors
    /// If the file is missing, damaged, or older than the snapshot. The current content stays in use.
    pub fn open_received(
        &self,
        snapshot_index: u64,
        rows: &mut dyn RowSink,
    ) -> Result<Received, Error> {
        let Shared { dir, options, .. } = &*self.shared;
        let name = snapshot_db_name(snapshot_index);
        match dir.open(&name, OpenMode::Read) {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(Error::SnapshotDbMissing {
                    file: dir.path().join(DB_FILE).display().to_string(),
                    consistent_index: self.consistent.index,
                    snapshot_index,
                    wanted: name,
                });
            }
            Err(error) => return Err(io_error("open", dir.path(), &name)(error)),
        }
        let writer = Self::new(dir, options, open_db(dir, &name, &options.bolt(), rows)?)?;
        writer.view().refuse_damage()?;
        let consistent_index = writer.consistent.index;
        if consistent_index < snapshot_index {
            let file = dir.path().join(&name).display().to_string();
            return Err(Error::SnapshotMismatch { file, consistent_index, snapshot_index });
        }
        let generation = self.shared.lock().generation + 1;
        writer.shared.lock().generation = generation;
        writer.shared.lock().is_unconfirmed = true;
        Ok(Received { writer, name })
    }

    /// See [`crate::Download::is_running`]. A directory that cannot be listed takes no download either.
    #[must_use]
    pub fn has_download(&self) -> bool {
        crate::Download::is_running(&*self.shared.dir).unwrap_or(false)
    }

    /// Removes the database of a raft snapshot that will not be installed. Errors are ignored: the cleanup after a later snapshot removes it.
    pub fn discard_received(&self, snapshot_index: u64) {
        let _ = self.shared.dir.remove(&snapshot_db_name(snapshot_index));
    }

    /// Completes an interrupted installation, for a member whose newest raft snapshot is at `snapshot_index` (0: none).
    ///
    /// If the database is behind the snapshot, the member stopped after receiving the snapshot and before installing its
    /// database: `INDEX.snap.db` is then installed now. If that file is missing, the member cannot start.
    pub fn complete_install(&mut self, snapshot_index: u64) -> Result<(), Error> {
        self.resume_install(snapshot_index, &mut ())?.map_or(Ok(()), UnfinishedInstall::finish)
    }

    /// The first half of [`Writer::complete_install`]: switches to the content of `INDEX.snap.db`, but renames no file. Returns
    /// `None` if the database is not behind the snapshot. Call it before the first job.
    pub fn resume_install(
        &mut self,
        snapshot_index: u64,
        rows: &mut dyn RowSink,
    ) -> Result<Option<UnfinishedInstall>, Error> {
        if self.consistent.index >= snapshot_index {
            return Ok(None);
        }
        let Received { writer: received, name } = self.open_received(snapshot_index, rows)?;
        let replaced = Replacement { writer: self, received }.swap();
        Ok(Some(UnfinishedInstall { shared: Arc::clone(&self.shared), name, _replaced: replaced }))
    }

    /// Renames the received file to `db`.
    ///
    /// # Errors
    /// [`Error::Busy`] while a job of either database runs. If the rename fails, nothing has changed. If the folder
    /// cannot be synced, it is unknown which file the next start finds, and the backend gives out no more commits.
    pub fn adopt(&mut self, received: Received) -> Result<Replacement<'_>, Error> {
        let Received { writer: received, name } = received;
        self.shared.check_health()?;
        if self.is_busy() || received.is_busy() {
            return Err(Error::Busy);
        }
        rename_to_db(&received.shared, &name, &self.shared)?;
        Ok(Replacement { writer: self, received })
    }
}

impl Replacement<'_> {
    /// Switches all handles of the backend to the new content. Locks it for a few pointer swaps. Existing views keep the
    /// old content.
    pub fn swap(self) -> Replaced {
        let Self { writer, mut received } = self;
        mem::swap(&mut *writer.shared.lock(), &mut *received.shared.lock());
        // Swap everything that belongs to the content, then swap back the state that readers share.
        mem::swap(writer, &mut received);
        mem::swap(&mut writer.shared, &mut received.shared);
        Replaced { _writer: received }
    }
}
