//! The WAL reader: reads the entries that a follower lacks and that the raft log no longer has in memory.
//!
//! It runs beside the node loop, which never waits for the disk. It cannot fail: if [`crate::catch_up`] decides against the entries, or if
//! they cannot be read, the follower gets the database.

use std::collections::BTreeMap;

use raft::{Entry, Fetch, NodeId};
use raft_driver::Lacked;
use wal::EntryReader;

use crate::Environment;
use crate::catch_up::{Leader, snapshot_reason};

/// Reads entries from the WAL for followers.
#[derive(Debug)]
pub struct WalReader {
    unused: EntryReader,
    /// A reader for each follower, which remembers where that follower's entries continue.
    readers: BTreeMap<NodeId, EntryReader>,
    backend: backend::Reader,
    segment_bytes: u64,
    is_limited_by_flag: bool,
}

impl WalReader {
    /// Makes the reader of an open WAL. `is_limited_by_flag`: the operator has set `--snapshot-catchup-entries`.
    #[must_use]
    pub fn new(wal: &wal::Wal, backend: backend::Reader, is_limited_by_flag: bool) -> Self {
        Self {
            unused: wal.entry_reader(),
            readers: BTreeMap::new(),
            backend,
            segment_bytes: wal.preallocator().segment_bytes(),
            is_limited_by_flag,
        }
    }

    /// Decides, reads, and returns the input for raft.
    pub fn run(&mut self, lacked: Lacked, env: &mut impl Environment) -> raft_driver::Input {
        let entries = self.read(lacked, env).unwrap_or_else(|error| {
            env.fetch_failed(&lacked.fetch, &*error);
            Vec::new()
        });
        raft_driver::Input::Fetched(lacked.fetch, entries)
    }

    fn read(
        &mut self,
        lacked: Lacked,
        env: &mut impl Environment,
    ) -> Result<Vec<Entry>, Box<dyn std::error::Error>> {
        let Fetch { to, first, last, max_bytes } = lacked.fetch;
        let leader = Leader {
            is_limited_by_flag: self.is_limited_by_flag,
            segments: self.unused.segments_from(first.0)?,
            segment_bytes: self.segment_bytes,
            db_bytes: self.backend.size().total_bytes,
        };
        if let Some(reason) = snapshot_reason(lacked, env.follower(to), leader) {
            env.snapshot_chosen(&lacked, reason);
            return Ok(Vec::new());
        }
        let reader = self.readers.entry(to).or_insert_with(|| self.unused.clone());
        let entries = reader.read((first.0, last.index.0), last.term.0, max_bytes)?;
        Ok(entries.into_iter().map(raft::codec::entry_from_proto).collect::<Result<_, _>>()?)
    }
}
