//! Defragmentation: copies the tree to a new file, which then replaces the old one.
//!
//! [`DefragJob::run`] does it all at once, for a member that does not serve. A serving member calls [`DefragJob::step`] between its
//! commits:
//!
//! ```text
//! step       copy the next rows of the `key` bucket to db.tmp.<tx> -> sync
//! commit     appends rows to the old file; a later step copies them
//! ...
//! last step  copy the last rows and all other buckets -> sync -> rename over db -> sync folder -> views see the new file
//! ```
//!
//! Only the `key` bucket is large, and it only grows at its end, unless a compaction deletes rows. So the caller suspends
//! compactions. If a commit deletes rows anyway, or another database is installed, the next step fails.
//!
//! No step keeps a transaction open, so the old file does not grow because of the copy. A crash before the rename leaves
//! `db.tmp.*`, which the next open removes. Existing views keep the old file, which no longer has a name, until they are dropped.
//!
//! Upstream: `server/mvcc/backend/backend.go` `defrag` (3.5), which blocks all reads and writes meanwhile.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use bolt::RetiredFile;

use crate::error::io_error;
use crate::schema::Bucket;
use crate::shared::{Shared, live_bytes};
use crate::{DB_FILE, Error, Size, TMP_PREFIX};

/// File sizes before and after a defragmentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DefragStats {
    /// Size of the old file.
    pub before: Size,
    /// Size of the new file.
    pub after: Size,
}

/// The state of a defragmentation between its steps. Call [`Rewrite::end`] after the last step, after an error, or to cancel.
#[derive(Debug, Default)]
pub struct Rewrite {
    copy: Option<NewFile>,
    replaced: Option<RetiredFile>,
}

/// The copy, before it has replaced the database.
#[derive(Debug)]
struct NewFile {
    db: bolt::Db,
    dir: Arc<dyn vfs::Dir>,
    name: String,
    /// Size of the old file at the first step.
    before: Size,
    /// The backend's `row_history` at the first step.
    row_history: Arc<()>,
}

impl Rewrite {
    /// Removes an unfinished copy. Returns the file that is no longer needed: that copy, or the replaced database.
    #[must_use]
    pub fn end(self) -> Option<RetiredFile> {
        let Some(copy) = self.copy else { return self.replaced };
        // If this fails, the next open removes the copy.
        let _ = copy.dir.remove(&copy.name);
        Some(copy.db.retire())
    }
}

/// The turn of a defragmentation on the thread that runs commits.
#[derive(Debug)]
#[must_use = "no commit is given until the job has run or was dropped"]
pub struct DefragJob {
    shared: Arc<Shared>,
}

impl DefragJob {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Copies the tree and swaps the files.
    ///
    /// An error before the swap (a full disk, for example) changes nothing, and the backend stays usable. After an error
    /// during the swap, a restart may find either file: the backend commits nothing more,
    /// [`crate::Reader::check_health`] fails, and the member must stop. So call `check_health` after every error.
    pub fn run(self) -> Result<DefragStats, Error> {
        let tree = self.shared.lock().tree.clone();
        let copy = self.create(&tree)?;
        let result = tree.copy_compact(&copy.db).map_err(Error::from);
        let result = result.and_then(|()| self.swap(&copy));
        if result.is_err() {
            drop(Rewrite { copy: Some(copy), replaced: None }.end());
        }
        result.map(|(stats, _)| stats)
    }

    /// Writes a synced copy, and returns its name and size. It is for a network share that cannot rename open files: the caller
    /// closes the backend, and then renames the copy to `db`. Otherwise the next open removes it.
    pub fn copy(self) -> Result<(String, Size), Error> {
        let tree = self.shared.lock().tree.clone();
        let copy = self.create(&tree)?;
        tree.copy_compact(&copy.db)?;
        self.shared.view().refuse_damage()?;
        Ok((copy.name, size(&copy.db.read())))
    }

    /// Copies about `bytes` of rows. The step that reaches the last committed row swaps the files, and returns the sizes.
    ///
    /// Fails like [`DefragJob::run`].
    pub fn step(self, rewrite: &mut Rewrite, bytes: u64) -> Result<Option<DefragStats>, Error> {
        let tree = self.shared.lock().tree.clone();
        let copy = match &mut rewrite.copy {
            Some(copy) => copy,
            none => none.insert(self.create(&tree)?),
        };
        if !Arc::ptr_eq(&copy.row_history, &self.shared.lock().row_history) {
            return Err(self.refusal(io::Error::other("rows were deleted during the copy")));
        }
        if !tree.copy_appended(Bucket::Key.name().as_bytes(), &copy.db, bytes)? {
            return Ok(None);
        }
        tree.copy_missing_buckets(&copy.db)?;
        let (stats, replaced) = self.swap(copy)?;
        *rewrite = Rewrite { copy: None, replaced: Some(replaced) };
        Ok(Some(stats))
    }

    /// Returns the size of the pages that are still to be copied. The copy is smaller if they are partly empty.
    #[must_use]
    pub fn rest_bytes(&self, rewrite: &Rewrite) -> u64 {
        let copied_bytes = rewrite.copy.as_ref().map_or(0, |copy| copy.db.stats().size_bytes);
        live_bytes(&self.shared.lock().tree).saturating_sub(copied_bytes)
    }

    /// Returns the error of a defragmentation that ends for this cause, and has changed nothing.
    #[must_use]
    pub fn refusal(&self, cause: io::Error) -> Error {
        io_error("defragment", self.shared.dir.path(), DB_FILE)(cause)
    }

    fn create(&self, tree: &bolt::ReadTx) -> Result<NewFile, Error> {
        self.shared.view().refuse_damage()?;
        let dir = Arc::clone(&self.shared.dir);
        let name = format!("{TMP_PREFIX}{}", tree.tx_id());
        // An earlier attempt may have failed to remove its copy.
        match dir.remove(&name) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(io_error("remove", dir.path(), &name)(error));
            }
            Ok(()) | Err(_) => {}
        }
        let options = bolt::Options { page_size: tree.page_size(), ..self.shared.options.bolt() };
        let db = bolt::Db::open(&dir, &name, &options).inspect_err(|_| {
            // If this fails too, the next open removes the file.
            let _ = dir.remove(&name);
        })?;
        let row_history = Arc::clone(&self.shared.lock().row_history);
        Ok(NewFile { db, dir, name, before: size(tree), row_history })
    }

    /// Replaces the database with the complete and synced copy.
    fn swap(&self, copy: &NewFile) -> Result<(DefragStats, RetiredFile), Error> {
        // The copy has valid checksums, whatever it has read.
        self.shared.view().refuse_damage()?;
        self.rename(&copy.name)?;
        let dir = &self.shared.dir;
        copy.db.renamed(dir, DB_FILE);
        dir.sync()
            .map_err(io_error("sync directory of", dir.path(), DB_FILE))
            .inspect_err(|error| self.shared.poison(error))?;
        let fresh = copy.db.read();
        let stats = DefragStats { before: copy.before, after: size(&fresh) };
        let mut state = self.shared.lock();
        fresh.set_last_copy(state.tree.is_last_copy());
        let old_tree = std::mem::replace(&mut state.tree, fresh);
        let old_db = std::mem::replace(&mut state.db, copy.db.clone());
        drop(state);
        drop(old_tree);
        Ok((stats, old_db.retire()))
    }

    /// Renames the copy to `db`.
    ///
    /// A rename that fails for lack of space or permission has changed nothing. After any other error it is unknown
    /// which of the two files is `db`.
    fn rename(&self, tmp: &str) -> Result<(), Error> {
        let dir = &self.shared.dir;
        dir.rename(tmp, DB_FILE).map_err(|error| {
            let has_changed_nothing =
                vfs::is_volume_full(&error) || error.kind() == ErrorKind::PermissionDenied;
            let error = io_error("rename", dir.path(), tmp)(error);
            if !has_changed_nothing {
                self.shared.poison(&error);
            }
            error
        })
    }
}

impl Drop for DefragJob {
    fn drop(&mut self) {
        self.shared.lock().is_busy = false;
    }
}

fn size(tree: &bolt::ReadTx) -> Size {
    let stats = tree.stats();
    Size { total_bytes: stats.size_bytes, in_use_bytes: stats.size_in_use_bytes() }
}
