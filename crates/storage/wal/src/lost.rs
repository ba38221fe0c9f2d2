//! Records that a log lacks entries which its member has acknowledged. Only the leader can tell, and a later leader cannot.
//!
//! The record is an empty file, `INDEX.lost`, so it is atomic and needs no space. It is in the log's directory, so it moves with the log.
//! etcd ignores it.

use std::sync::Arc;

use vfs::{Dir, OpenMode};

use crate::Error;
use crate::log::open_dir;

/// Advice for lost entries. A restore with the old token gives a member its old ID, so the old leader finds entries missing.
pub const RESTORE_ADVICE: &str = "If you have just restored it, it was started too early: stop the members that are not restored \
    yet, move this member's data aside, and restore it again";

const SUFFIX: &str = ".lost";

/// Durably records that the log in `dir` should reach `index`.
pub fn record(dir: &Arc<dyn Dir>, index: u64) -> Result<(), Error> {
    let file = dir.open(&format!("{index:016x}{SUFFIX}"), OpenMode::Create);
    let recorded = file.and_then(|file| file.sync_all()).and_then(|()| dir.sync());
    recorded.map_err(Error::io(dir.path().display(), "record the lost entries"))
}

/// Returns the recorded index, or 0.
pub fn index(parent: &Arc<dyn Dir>, name: &str) -> Result<u64, Error> {
    Ok(list(&open_dir(parent, name)?)?.map(|(_, index)| index).max().unwrap_or(0))
}

/// Durably removes the record, if there is one.
pub fn clear(parent: &Arc<dyn Dir>, name: &str) -> Result<(), Error> {
    let dir = open_dir(parent, name)?;
    let removed = list(&dir)?.try_for_each(|(name, _)| dir.remove(&name).and_then(|()| dir.sync()));
    removed.map_err(Error::io(dir.path().display(), "remove the record of lost entries"))
}

fn list(dir: &Arc<dyn Dir>) -> Result<impl Iterator<Item = (String, u64)> + use<>, Error> {
    let entries = dir.list().map_err(Error::io(dir.path().display(), "list"))?;
    Ok(entries.into_iter().filter_map(|entry| {
        let index = u64::from_str_radix(entry.name.strip_suffix(SUFFIX)?, 16).ok()?;
        Some((entry.name, index))
    }))
}
