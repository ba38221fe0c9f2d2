//! Removal of the segments that a snapshot covers.
//!
//! Removing a segment's name takes microseconds. Freeing its blocks and cached pages takes tens of milliseconds, and happens when the
//! file is closed. So [`purge`] returns the segments open, and another thread frees their space while the log is written.

use std::sync::Arc;

use vfs::{Dir, File, Lock, OpenMode};

use crate::log::open_dir;
use crate::{Error, segment};

/// A segment that is removed from the directory, and still takes space. Dropping it frees all of it at once.
#[derive(Debug)]
pub struct PurgedSegment {
    /// Its former file name.
    pub name: String,
    file: Arc<dyn File>,
}

impl PurgedSegment {
    /// Calls [`File::shrink_deleted`]. Returns true if nothing is left to do.
    pub fn shrink(&self, bytes: u64) -> Result<bool, Error> {
        self.file.shrink_deleted(bytes).map_err(Error::io(&self.name, "truncate purged segment"))
    }
}

/// Removes the oldest segments that are not locked, while there are more than `keep` (0 keeps all). The removal is durable on return.
pub fn purge(parent: &Arc<dyn Dir>, name: &str, keep: usize) -> Result<Vec<PurgedSegment>, Error> {
    purge_dir(&open_dir(parent, name)?, keep)
}

pub(crate) fn purge_dir(dir: &Arc<dyn Dir>, keep: usize) -> Result<Vec<PurgedSegment>, Error> {
    let names = segment::list(dir)?;
    let mut removed = Vec::new();
    if keep == 0 {
        return Ok(removed);
    }
    for name in names.iter().take(names.len().saturating_sub(keep)).map(ToString::to_string) {
        let path = dir.path().join(&name).display().to_string();
        let file =
            dir.open(&name, OpenMode::ReadWrite).map_err(Error::io(&path, "open segment"))?;
        if !file.try_lock(Lock::Record).map_err(Error::io(&path, "lock segment"))? {
            break; // Still needed, and so are all later ones.
        }
        dir.remove(&name).map_err(Error::io(&path, "remove segment"))?;
        // Sync after each one: after a crash, an earlier segment must not come back while a later one is missing.
        dir.sync().map_err(Error::io(dir.path().display(), "sync directory"))?;
        removed.push(PurgedSegment { name, file });
    }
    Ok(removed)
}
