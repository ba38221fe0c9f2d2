//! Defragmentation: copies the tree to a new file, which then replaces the old one.
//!
//! ```text
//! open db.tmp.<tx> -> copy -> sync -> rename over db -> sync folder -> views see the new file
//!                 ^ a crash here leaves db.tmp.*, which the next open removes
//! ```
//!
//! Existing views keep the old file, which no longer has a name, until they are dropped. Writes gather in the buffer.
//! Upstream: `server/mvcc/backend/backend.go` `defrag` (3.5), which blocks all reads and writes meanwhile, and does not
//! sync the folder.

use std::io::ErrorKind;
use std::sync::Arc;

use crate::error::io_error;
use crate::shared::Shared;
use crate::{DB_FILE, Error, Size, TMP_PREFIX};

/// File sizes before and after a defragmentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DefragStats {
    /// Size of the old file.
    pub before: Size,
    /// Size of the new file.
    pub after: Size,
}

/// A defragmentation to be run on the thread that runs commits.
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
        let size = |tree: &bolt::ReadTx| {
            let stats = tree.stats();
            Size { total_bytes: stats.size_bytes, in_use_bytes: stats.size_in_use_bytes() }
        };
        let before = size(&tree);
        // The name is unique in this folder: only one defragmentation runs at a time, and opening the backend removes leftovers.
        let tmp = format!("{TMP_PREFIX}{}", tree.tx_id());
        let copied = self.copy(&tree, &tmp).and_then(|copied| self.rename(&tmp).map(|()| copied));
        let copied = copied.inspect_err(|_| {
            // If this fails too, the next open removes the copy.
            let _ = self.shared.dir.remove(&tmp);
        })?;
        copied.renamed(&self.shared.dir, DB_FILE);
        let dir = &self.shared.dir;
        dir.sync()
            .map_err(io_error("sync directory of", dir.path(), DB_FILE))
            .inspect_err(|error| self.shared.poison(error))?;
        let fresh = copied.read();
        let after = size(&fresh);
        let mut state = self.shared.lock();
        let old =
            (std::mem::replace(&mut state.tree, fresh), std::mem::replace(&mut state.db, copied));
        drop(state);
        drop(old);
        Ok(DefragStats { before, after })
    }

    fn copy(&self, tree: &bolt::ReadTx, tmp: &str) -> Result<bolt::Db, Error> {
        let options = bolt::Options { page_size: tree.page_size(), ..self.shared.options.bolt() };
        let copied = bolt::Db::open(&self.shared.dir, tmp, &options)?;
        tree.copy_compact(&copied)?;
        Ok(copied)
    }

    /// Renames the copy to `db`.
    ///
    /// A rename that fails for lack of space or permission has changed nothing. After any other error it is unknown
    /// which of the two files is `db`.
    fn rename(&self, tmp: &str) -> Result<(), Error> {
        let dir = &self.shared.dir;
        dir.rename(tmp, DB_FILE).map_err(|error| {
            let has_changed_nothing = matches!(
                error.kind(),
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::PermissionDenied
            );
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
