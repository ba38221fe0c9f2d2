//! The WAL reader: reads the entries that a follower lacks and that the raft log no longer has in memory.
//!
//! It runs beside the node loop, which never waits for the disk. It cannot fail: if entries cannot be read, the follower gets the database.

use std::collections::BTreeMap;

use raft::{Entry, Fetch, NodeId};
use wal::EntryReader;

use crate::Environment;

/// Reads entries from the WAL for followers.
#[derive(Debug)]
pub struct WalReader {
    unused: EntryReader,
    /// A reader for each follower, which remembers where that follower's entries continue.
    readers: BTreeMap<NodeId, EntryReader>,
}

impl WalReader {
    /// Makes the reader of an open WAL.
    #[must_use]
    pub fn new(wal: &wal::Wal) -> Self {
        Self { unused: wal.entry_reader(), readers: BTreeMap::new() }
    }

    /// Reads, and returns the input for raft.
    pub fn run(&mut self, fetch: Fetch, env: &mut impl Environment) -> raft_driver::Input {
        let entries = self.read(fetch).inspect_err(|error| env.fetch_failed(&fetch, &**error));
        raft_driver::Input::Fetched(fetch, entries.unwrap_or_default())
    }

    fn read(&mut self, fetch: Fetch) -> Result<Vec<Entry>, Box<dyn std::error::Error>> {
        let Fetch { to, first, last, max_bytes } = fetch;
        let reader = self.readers.entry(to).or_insert_with(|| self.unused.clone());
        let entries = reader.read((first.0, last.index.0), last.term.0, max_bytes)?;
        Ok(entries.into_iter().map(raft::codec::entry_from_proto).collect::<Result<_, _>>()?)
    }
}
