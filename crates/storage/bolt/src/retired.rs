//! Frees the space of a file that is no longer needed, a piece at a time.
//!
//! Closing a deleted file frees all its blocks and cached pages at once. For gigabytes, that can delay the syncs of other files
//! on the same file system. It would also happen on the thread of whichever reader ends last.

use std::sync::Arc;

use crate::snapshot::{NamedFile, View};
use crate::{Db, Error};

/// The file of a database that was replaced or deleted. Dropping it closes the file.
#[derive(Debug)]
pub struct RetiredFile {
    file: Arc<NamedFile>,
    /// Truncation unmaps the pages too, so the map is cheap to drop at the end.
    _view: Arc<View>,
}

impl Db {
    /// Gives up this handle, and keeps the file open. Call it only when a crash cannot make the file the current database again.
    #[must_use]
    pub fn retire(self) -> RetiredFile {
        let snapshot = self.read().snapshot;
        RetiredFile { file: Arc::clone(&snapshot.file), _view: Arc::clone(&snapshot.view) }
    }
}

impl RetiredFile {
    /// Returns true while a transaction or another handle of the database exists. Once false, it stays false.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.file) > 1
    }

    /// Calls [`vfs::File::shrink_deleted`], unless the file is in use. Returns true if nothing is left to do.
    pub fn shrink(&mut self, bytes: u64) -> Result<bool, Error> {
        let Some(file) = Arc::get_mut(&mut self.file) else { return Ok(false) };
        file.io("truncate", file.file.shrink_deleted(bytes))
    }
}
