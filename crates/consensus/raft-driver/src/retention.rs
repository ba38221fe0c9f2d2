//! Decides which entries a leader keeps for which followers, and which entries stay in memory.
//!
//! If a follower does not get the entries that it lacks, the leader sends it the whole database. That takes seconds or
//! minutes, while clients continue to write. The leader must therefore keep the entries after the state that it sends.
//! Otherwise the follower would need another database as soon as it has installed this one, and would never catch up.
//!
//! ```text
//!   perhaps in the WAL │    kept for the follower       │   kept for every follower: the catch-up entries
//!  ────────────────────┼────────────────────────────────┼─────────────────────────────────────────────────► log
//!               the state that was sent,         the index that a raft snapshot
//!               later the follower's own log     allows to compact up to
//! ```
//!
//! The leader keeps the entries that a follower lacks
//! - while it sends the database to the follower;
//! - for [`RESTART_TIMEOUTS`] after the follower has received it, so that the follower has time to restart, and after it was sent
//!   entries from the WAL, because a link that is saturated delays its responses;
//! - and as long as it hears from the follower, whatever made the follower fall behind.
//!
//! A transfer that fails ends the first case: the follower needs another database, and the entries after that one. Nothing is kept for a
//! follower that was removed or is absent, and nothing for any follower when leadership ends.
//!
//! Older entries stay in the log too, but only their terms. When a follower asks for them, the caller decides between the WAL and a
//! snapshot ([`crate::Effect::Fetch`]).
//!
//! Memory is only a cache. Entries beyond its limits are evicted, and read from the WAL for a follower that needs them. The WAL keeps
//! them as far as its disk allows ([`Retention::needed_after`]). A WAL that is purged early may keep almost none, so memory then holds
//! the last `Limits::spare_bytes_without_wal` instead. Every member does that, because any may lead when an absent follower returns.
//!
//! Invariants
//! - entries that are not applied are never evicted;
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

/// See the [module's documentation](self). Time is counted in ticks.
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
    /// For each follower that is kept more than the catch-up entries: the entry after which it is kept all.
    held_after: BTreeMap<NodeId, LogIndex>,
}

impl Retention {
    pub(crate) fn new(election_ticks: u32, compactable: LogIndex) -> Self {
        Self {
            now: 0,
            election_ticks: u64::from(election_ticks),
            compactable,
            kept_until: BTreeMap::new(),
            is_wal_purged_early: false,
            held_after: BTreeMap::new(),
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
        if !self.held_after.is_empty() {
            self.held_after = self.kept_followers(core).collect();
        }
    }

    /// Records that a follower has received the database, or is sent entries from the WAL.
    pub(crate) fn catches_up(&mut self, follower: NodeId) {
        self.keep_for(follower, RESTART_TIMEOUTS * self.election_ticks);
    }

    /// Records that a raft snapshot allows compaction up to `last`.
    pub(crate) fn snapshot_taken(&mut self, last: LogIndex, core: &Core<MemoryStorage>) {
        self.held_after = self.kept_followers(core).collect();
        self.compactable = self.compactable.max(last);
    }

    /// Keeps the entries after this one for a follower that has begun to get them.
    pub(crate) fn hold(&mut self, follower: NodeId, after: LogIndex) {
        self.held_after.insert(follower, after.min(self.kept_after(follower)));
    }

    /// Returns the entry after which all are kept for a follower.
    pub(crate) fn kept_after(&self, follower: NodeId) -> LogIndex {
        self.held_after
            .get(&follower)
            .map_or(self.compactable, |after| self.compactable.min(*after))
    }

    fn keep_for(&mut self, follower: NodeId, ticks: u64) {
        let until = self.kept_until.entry(follower).or_default();
        *until = (*until).max(self.now + ticks);
    }

    /// Returns the last entry to remove from memory now, if there is one.
    pub(crate) fn due_eviction(
        &self,
        core: &Core<MemoryStorage>,
        limits: &Limits,
    ) -> Option<LogIndex> {
        let spare_bytes = if self.is_wal_purged_early {
            limits.spare_bytes_without_wal()
        } else {
            limits.spare_bytes
        };
        let storage = core.storage();
        let size_bytes = storage.size_bytes();
        let (applied, first) = (core.applied_index(), storage.first_in_memory());
        // The first entry goes in any case, so that the caller decides what a member with an empty log gets.
        let least = applied.min(LogIndex(1));
        if self.compactable.max(least) < first && size_bytes <= spare_bytes {
            return None;
        }
        let lacked_after = || self.kept_followers(core).map(|(_, after)| after);
        let mut evict =
            lacked_after().fold(self.compactable.min(applied), LogIndex::min).max(least);
        // Remove a quarter at once, so that the log is not searched again with every new entry.
        if size_bytes > spare_bytes {
            let in_memory = lacked_after().filter(|after| after.next() >= first);
            let not_lacked = in_memory.fold(applied, LogIndex::min);
            evict = evict.max(storage.excess(spare_bytes / 4 * 3, not_lacked));
        }
        if size_bytes > limits.needed_bytes && storage.excess(limits.needed_bytes, applied) > evict
        {
            evict = storage.excess(limits.needed_bytes / 4 * 3, applied);
        }
        (evict >= first).then_some(evict)
    }

    /// Returns the entry after which the follower that is furthest behind needs the log, if entries are kept for any.
    pub(crate) fn needed_after(&self, core: &Core<MemoryStorage>) -> Option<LogIndex> {
        self.kept_followers(core).map(|(_, after)| after).min()
    }

    /// Returns the followers for which all entries that they lack are kept, each with its last entry.
    fn kept_followers(
        &self,
        core: &Core<MemoryStorage>,
    ) -> impl Iterator<Item = (NodeId, LogIndex)> {
        core.progress()
            .filter(move |&(id, progress)| id != core.id() && self.keeps_entries_for(id, progress))
            .map(|(id, progress)| (id, progress.replicates_after()))
            .filter(|&(id, after)| after >= self.kept_after(id))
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
