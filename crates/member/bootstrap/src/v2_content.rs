//! Searches a member's directories for content of the v2 API, with which etcd from 3.6 on does not start.
//!
//! Upstream: `etcdutl/etcdutl/check_command.go` (3.5.36).

use machine::membership::document;
use machine::{Committed, EntrySubject, entry_subject};

use crate::{Dirs, Error};

/// Content of the v2 API in a member's directories. Members of this program do not start with it either.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct V2Content {
    /// Whether the newest raft snapshot has some.
    pub in_snapshot: bool,
    /// Whether the log after it has some.
    pub in_log: bool,
}

/// Searches for content of the v2 API.
///
/// # Errors
/// A file that cannot be read.
pub fn find_v2_content(dirs: &Dirs) -> Result<V2Content, Error> {
    let (snapshot, log) = dirs.read_log()?;
    let document = snapshot.and_then(|snapshot| snapshot.data).unwrap_or_default();
    let in_snapshot = !document.is_empty() && document::has_v2_content(&document)?;
    let mut found = V2Content { in_snapshot, in_log: false };
    for entry in log.entries {
        let subject = Committed::from_entry(entry).and_then(entry_subject);
        let subject = subject
            .map_err(|error| Error::Entry { path: dirs.wal_path(), why: error.to_string() })?;
        found.in_log |= subject == EntrySubject::V2;
    }
    Ok(found)
}
