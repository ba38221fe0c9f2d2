//! Reads and writes the v2 store that [follows a saved database](V2Appendix).
//!
//! ```text
//! full backup ─► take ─► replay of the log ─► append ─► exported file, or take ─► the new member's raft snapshot
//! ```
//!
//! A restore takes the store out before it writes to the database, whose new pages would overwrite it. The `etcdutl` of etcd leaves
//! the store in a member's file. That store is outdated, and is recognised by its index.

use std::sync::Arc;

use backend::DB_FILE;
use backend::schema::{meta, to_go_json};
use backup_format::V2Appendix;
use machine::OpenError;
use machine::membership::document;
use v2store::Store;
use vfs::{Dir, OpenMode};

use crate::RestoreError;
use crate::saved::check_is_etcd;
use crate::target::io_error;

/// Removes the v2 store from the end of the saved database in `dir`, and returns it. The database must not be open.
///
/// # Errors
/// The file is not a database of etcd, cannot be read or written, or has a damaged v2 store.
pub fn take_v2_store(dir: &Arc<dyn Dir>) -> Result<Option<Store>, RestoreError> {
    check_is_etcd(dir, DB_FILE)?;
    let failed = |step| io_error(step, dir, DB_FILE);
    let file = dir.open(DB_FILE, OpenMode::ReadWrite).map_err(failed("open"))?;
    let view = backend::open_view(dir, DB_FILE)?;
    let end = view.snapshot().len_bytes();
    let mut header = [0; V2Appendix::HEADER_BYTES];
    let count = file.read_at(&mut header, end).map_err(failed("read"))?;
    let Some(appendix) = V2Appendix::decode(&header[..count]) else { return Ok(None) };
    let is_outdated = appendix.index != meta::consistent_index(&view)?;
    drop(view);
    if is_outdated {
        // Remove it too, because a replay can bring the database to its index.
        file.set_len(end).map_err(failed("truncate"))?;
        return Ok(None);
    }

    let start = end + V2Appendix::HEADER_BYTES as u64;
    let rest_bytes = file.len_bytes().map_err(failed("read"))?.saturating_sub(start);
    let len = match usize::try_from(appendix.len_bytes) {
        Ok(len) if appendix.len_bytes <= rest_bytes => len,
        Ok(_) | Err(_) => {
            let why = "the v2 store after the database is truncated".to_owned();
            return Err(OpenError::Document(why).into());
        }
    };
    let mut json = vec![0; len];
    file.read_at(&mut json, start).map_err(failed("read"))?;
    let store = document::load(&json)?;
    file.set_len(end).map_err(failed("truncate"))?;
    Ok(Some(store))
}

/// Appends a v2 store to the saved database in `dir`, if the store has keys, users or roles. The database must not be open, and has
/// no hash. The file is not synced.
///
/// # Errors
/// The file cannot be read or written.
pub fn append_v2_store(dir: &Arc<dyn Dir>, store: &Store) -> Result<(), RestoreError> {
    if !store.has_client_data() {
        return Ok(());
    }
    let view = backend::open_view(dir, DB_FILE)?;
    let end = view.snapshot().len_bytes();
    let index = meta::consistent_index(&view)?;
    drop(view);
    let bytes = V2Appendix::encode(index, to_go_json(store).as_bytes());
    let file = dir.open(DB_FILE, OpenMode::ReadWrite).map_err(io_error("open", dir, DB_FILE))?;
    file.write_at(&bytes, end).map_err(io_error("write", dir, DB_FILE))
}
