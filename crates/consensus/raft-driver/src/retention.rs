//! Decides which entries stay in the raft log, for which followers, and which of them stay in memory.
//!
//! If a follower needs an entry that the leader has compacted, the leader sends it the whole database. That takes seconds or
//! minutes, while clients continue to write. The leader must therefore keep the entries after the state that it sends.
//! Otherwise the follower would need another database as soon as it has installed this one, and would never catch up.
//!
//! ```text
//!    compacted    │    kept for the follower       │   kept for every follower: the catch-up entries
//!  ───────────────┼────────────────────────────────┼─────────────────────────────────────────────────► log
//!          the state that was sent,         the index that a raft snapshot
//!          later the follower's own log     allows to compact up to
//! ```
//!
//! The leader keeps the entries that a follower lacks
//! - while it sends the database to the follower;
//! - for [`RESTART_TIMEOUTS`] after the follower has received it, so that the follower has time to restart, and after it was sent
//!   entries from the WAL, because a link that is saturated delays its responses;
//! - and as long as it hears from the follower, whatever made the follower fall behind.
//!
//! If several followers lack entries, the one that is furthest behind decides. A transfer that fails ends the first case: the
//! follower needs another database, and the entries after that one. Nothing is kept for a follower that was removed or whose next
//! entry is already compacted, and nothing for any follower when leadership ends.
//!
//! An absent follower holds nothing. But the entries that the WAL has anyway stay in the log, evicted, as far as sending them is cheaper
//! than sending the database ([`Retention::wal_serves_after`]). That costs no memory, and every member does it.
//!
//! Memory is only a cache. Entries beyond its limits are evicted, and read from the WAL for a follower that needs them. The WAL keeps
//! them as far as its disk allows ([`Retention::needed_after`]). A WAL that is purged early may keep almost none, so memory then holds
//! the last `Limits::spare_bytes_without_wal` instead. Every member does that, because any may lead when an absent follower returns.
//!
//! Invariants
//! - entries that are not applied are never compacted or evicted;
//! - applied entries take at most [`Limits::needed_bytes`] of memory, even if followers lack more.
//!
//! Upstream: `snapshot` in server/etcdserver/server.go (3.6), which compacts nothing while it sends a database, and for 30 s
//! after that. Differs: considers which entries each follower lacks, and limits the memory.

use std::collections::BTreeMap;

use raft::{Core, LogIndex, MemoryStorage, NodeId, Progress, ProgressState, Storage as _};

use crate::Limits;

/// Number of election timeouts for which entries are kept for a silent follower that has received the database. With the
/// default timeout of a second, this is etcd's delay of 30 s.
pub(crate) const RESTART_TIMEOUTS: u64 = 30;

/// Decides how far the log may be compacted. Time is counted in ticks.
#[derive(Debug)]
pub(crate) struct Retention {
    now: u64,
    election_ticks: u64,
    /// The last entry that is in a raft snapshot on disk and older than the catch-up entries.
    pub(crate) compactable: LogIndex,
    /// Tick until which entries are kept for each follower, even if it is silent.
    kept_until: BTreeMap<NodeId, u64>,
    /// Whether the WAL may lose an entry soon after it is applied.
    pub(crate) is_wal_purged_early: bool,
    /// The entries after this one stay in the log, because a follower should get them from the WAL.
    pub(crate) wal_serves_after: LogIndex,
}

/// Log entries to remove.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LogCompaction {
    /// The last entry to remove from the log.
    pub(crate) compact: LogIndex,
    /// The last entry to remove from memory. Not before `compact`.
    pub(crate) evict: LogIndex,
}

impl Retention {
    pub(crate) fn new(election_ticks: u32, compactable: LogIndex) -> Self {
        Self {
            now: 0,
            election_ticks: u64::from(election_ticks),
            compactable,
            kept_until: BTreeMap::new(),
            is_wal_purged_early: false,
            wal_serves_after: LogIndex(u64::MAX),
        }
    }

    /// Counts a tick. Call it before the core's tick, which clears `recent_active` of all followers once per election timeout,
    /// even if they are about to answer.
    pub(crate) fn tick(&mut self, core: &Core<MemoryStorage>) {
        self.now += 1;
        let now = self.now;
        self.kept_until.retain(|_, until| *until > now);
        for (id, progress) in core.progress() {
            if progress.recent_active {
                self.keep_for(id, self.election_ticks);
            }
        }
    }

    /// Records that a follower has received the database, or is sent entries from the WAL.
    pub(crate) fn catches_up(&mut self, follower: NodeId) {
        self.keep_for(follower, RESTART_TIMEOUTS * self.election_ticks);
    }

    /// Records that a raft snapshot allows compaction up to `last`.
    pub(crate) fn snapshot_taken(&mut self, last: LogIndex) {
        self.compactable = self.compactable.max(last);
    }

    fn keep_for(&mut self, follower: NodeId, ticks: u64) {
        let until = self.kept_until.entry(follower).or_default();
        *until = (*until).max(self.now + ticks);
    }

    /// Returns the entries to remove now, if there are any.
    pub(crate) fn due_compaction(
        &self,
        core: &Core<MemoryStorage>,
        limits: &Limits,
    ) -> Option<LogCompaction> {
        let spare_bytes = if self.is_wal_purged_early {
            limits.spare_bytes_without_wal()
        } else {
            limits.spare_bytes
        };
        let storage = core.storage();
        let size_bytes = storage.size_bytes();
        // The first entry goes in any case, so that a new member gets a snapshot.
        let unserved = self.compactable.min(self.wal_serves_after.max(LogIndex(1)));
        if unserved < storage.first_index()
            && self.compactable < storage.first_in_memory()
            && size_bytes <= spare_bytes
        {
            return None;
        }
        let applied = core.applied_index();
        let not_lacked = |first| self.lacked_after(core, first).fold(applied, LogIndex::min);
        let mut evict = self.compactable.min(not_lacked(storage.first_index()));
        let compact = evict.min(unserved);
        // Remove a quarter at once, so that the log is not searched again with every new entry.
        if size_bytes > spare_bytes {
            let not_lacked = not_lacked(storage.first_in_memory());
            evict = evict.max(storage.excess(spare_bytes / 4 * 3, not_lacked));
        }
        if size_bytes > limits.needed_bytes && storage.excess(limits.needed_bytes, applied) > evict
        {
            evict = storage.excess(limits.needed_bytes / 4 * 3, applied);
        }
        (compact >= storage.first_index() || evict >= storage.first_in_memory())
            .then_some(LogCompaction { compact, evict })
    }

    /// Returns the entry after which the follower that is furthest behind needs the log, if entries are kept for any.
    pub(crate) fn needed_after(&self, core: &Core<MemoryStorage>) -> Option<LogIndex> {
        self.lacked_after(core, core.storage().first_index()).min()
    }

    /// Returns the last entry of each follower that entries are kept for, and that needs none before `first`.
    fn lacked_after(
        &self,
        core: &Core<MemoryStorage>,
        first: LogIndex,
    ) -> impl Iterator<Item = LogIndex> {
        core.progress()
            .filter(move |&(id, progress)| id != core.id() && self.keeps_entries_for(id, progress))
            .map(|(_, progress)| progress.replicates_after())
            .filter(move |held| held.next() >= first)
    }

    /// Whether entries are kept for a follower: it has responded within an election timeout, or is getting the database.
    pub(crate) fn keeps_entries_for(&self, id: NodeId, progress: &Progress) -> bool {
        progress.state == ProgressState::Snapshot
            || progress.recent_active
            || self.kept_until.get(&id).is_some_and(|&until| until > self.now)
    }
}

#[cfg(test)]
mod tests;
