//! Searches a member's directories for content of the v2 API, with which etcd from 3.6 on does not start.
//!
//! Upstream: `etcdutl/etcdutl/check_command.go` (3.5.36).

use machine::membership::document;
use machine::{Committed, EntrySubject, entry_subject};
use proto::{raftpb, walpb};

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
    let valid = wal::valid_snapshots(&dirs.wal_parent, &dirs.wal_name)?;
    let mut start = walpb::Snapshot::default();
    let mut found = V2Content { in_snapshot: false, in_log: false };
    if let Some(loaded) = wal::snap::find_newest(&dirs.snap, &valid)?.loaded {
        let raftpb::SnapshotMetadata { index, term, conf_state } = loaded.snapshot.metadata;
        start = walpb::Snapshot { index, term, conf_state: Some(conf_state) };
        let document = loaded.snapshot.data.unwrap_or_default();
        found.in_snapshot = !document.is_empty() && document::has_v2_content(&document)?;
    }
    for entry in wal::read_only(&dirs.wal_parent, &dirs.wal_name, &start)?.entries {
        let subject = Committed::from_entry(entry).and_then(entry_subject);
        let subject = subject.map_err(|error| Error::Entry {
            path: dirs.wal_parent.path().join(&dirs.wal_name),
            why: error.to_string(),
        })?;
        found.in_log |= subject == EntrySubject::V2;
    }
    Ok(found)
}
