//! Decides which log entries stay in memory, and for which followers.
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
//! - for [`RESTART_TIMEOUTS`] after the follower has received it, so that the follower has time to restart;
//! - and as long as it hears from the follower, whatever made the follower fall behind.
//!
//! If several followers lack entries, the one that is furthest behind decides. A transfer that fails ends the first case: the
//! follower needs another database, and the entries after that one. Nothing is kept for a follower that was removed or whose next
//! entry is already compacted, and nothing for any follower when leadership ends.
//!
//! Invariants
//! - entries that are not applied are never compacted;
//! - applied entries take at most [`Limits::needed_bytes`], even if followers lack more. While a follower gets the database or
//!   restarts with it, they may take [`Limits::snapshot_bytes`].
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
    compactable: LogIndex,
    /// Tick until which entries are kept for each follower, even if it is silent.
    kept_until: BTreeMap<NodeId, u64>,
    /// Tick until which a follower may still be restarting with a database.
    restarting_until: u64,
}

/// Log entries to remove from memory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LogCompaction {
    /// The last of them.
    pub(crate) last: LogIndex,
    /// Followers that lack some of them and will need the database, because `limit_bytes` was exceeded.
    pub(crate) abandoned: Vec<NodeId>,
    pub(crate) limit_bytes: u64,
}

impl Retention {
    pub(crate) fn new(election_ticks: u32) -> Self {
        Self {
            now: 0,
            election_ticks: u64::from(election_ticks),
            compactable: LogIndex::ZERO,
            kept_until: BTreeMap::new(),
            restarting_until: 0,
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

    /// Records that a follower has received the database.
    pub(crate) fn database_taken(&mut self, by: NodeId) {
        self.keep_for(by, RESTART_TIMEOUTS * self.election_ticks);
        self.restarting_until = self.now + RESTART_TIMEOUTS * self.election_ticks;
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
        let spare_bytes = limits.spare_bytes;
        let storage = core.storage();
        let size_bytes = storage.size_bytes();
        if self.compactable < storage.first_index() && size_bytes <= spare_bytes {
            return None;
        }
        let applied = core.applied_index();
        let lacking: Vec<(NodeId, LogIndex)> = core
            .progress()
            .filter(|&(id, progress)| id != core.id() && self.keeps_entries_for(id, progress))
            .map(|(id, progress)| (id, progress.replicates_after()))
            .filter(|&(_, held)| held.next() >= storage.first_index())
            .collect();
        let not_lacked = lacking.iter().map(|&(_, held)| held).fold(applied, LogIndex::min);
        let mut last = self.compactable.min(not_lacked);
        // Remove a quarter at once, so that the log is not searched again with every new entry.
        if size_bytes > spare_bytes {
            last = last.max(storage.excess(limits.restart_bytes(), not_lacked));
        }
        let is_restoring = self.restarting_until > self.now
            || core.progress().any(|(_, progress)| progress.state == ProgressState::Snapshot);
        let needed_bytes = if is_restoring { limits.snapshot_bytes() } else { limits.needed_bytes };
        if size_bytes > needed_bytes && storage.excess(needed_bytes, applied) > last {
            last = storage.excess(needed_bytes / 4 * 3, applied);
        }
        if last < storage.first_index() {
            return None;
        }
        let abandoned = lacking.iter().filter(|&&(_, held)| held < last).map(|&(id, _)| id);
        Some(LogCompaction { last, abandoned: abandoned.collect(), limit_bytes: needed_bytes })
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
