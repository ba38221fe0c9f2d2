//! Byte limits of the raft log in memory.
//!
//! ```text
//!    applied: retention    │ committed, not applied │ not committed │ not written
//!  ────────────────────────┼────────────────────────┼───────────────┼─────────────► log
//!    spare_bytes, or for   │   on a leader: proposed_bytes; then proposals wait
//!    followers needed_bytes│   on a follower: needed_bytes; then appends are ignored
//! ```
//!
//! Each limit may be exceeded by one message, so that an entry of any size gets through.

use raft::Append;

const MIB: u64 = 1024 * 1024;

/// Approximate memory of a write without its entries: the [`Append`], its response and its place in the queues.
const WRITE_BYTES: u64 = 512;

/// Approximate memory of an entry without its data.
const ENTRY_BYTES: u64 = size_of::<raft::Entry>() as u64;

/// Byte limits of a replica. The server derives them from its memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Entries that a leader has appended and not applied yet.
    pub proposed_bytes: u64,
    /// Committed entries that the state machine has been given and has not applied yet.
    pub applying_bytes: u64,
    /// Applied entries that no follower lacks. etcd compacts only after a raft snapshot, so large values fill its memory.
    pub spare_bytes: u64,
    /// All entries, including those that followers lack; older ones are read from the WAL. Must be larger than `spare_bytes`.
    pub needed_bytes: u64,
}

impl Limits {
    /// The limits of a member with plenty of memory.
    pub const DEFAULT: Self = Self {
        proposed_bytes: 64 * MIB,
        applying_bytes: 24 * MIB,
        spare_bytes: 4 * MIB,
        needed_bytes: 256 * MIB,
    };

    /// Size of the entries at the end of the log with which a member should start: as much as a compaction leaves for followers that
    /// are a little behind. A restarted member does not know how far they are.
    #[must_use]
    pub const fn restart_bytes(&self) -> u64 {
        self.spare_bytes / 4 * 3
    }

    /// Proposals that may wait at a leader. Other members may have higher limits, and members of etcd have none.
    #[must_use]
    pub fn waiting_bytes(&self, members: u64) -> u64 {
        // One more share is for small proposals, which the members do not count.
        let shares = self.proposed_bytes.saturating_mul(members + 1);
        shares.max(self.proposed_bytes.saturating_mul(16).min(Self::DEFAULT.proposed_bytes))
    }

    /// Replaces `spare_bytes` while the WAL is purged early.
    pub(crate) fn spare_bytes_without_wal(&self) -> u64 {
        self.spare_bytes.max(self.needed_bytes / 4)
    }

    /// Unacknowledged entries for one follower. Less than a follower accepts, so that one with a slow WAL ignores none, and
    /// less than the transport queues for it.
    pub(crate) fn inflight_bytes(&self) -> u64 {
        self.needed_bytes / 4
    }
}

/// [`Limits::restart_bytes`] of the default limits.
pub const RESTART_BYTES: u64 = Limits::DEFAULT.restart_bytes();

/// Returns the approximate memory that a write takes until it is durable.
pub(crate) fn write_bytes(append: &Append) -> u64 {
    let entries = append.entries.iter().map(|entry| ENTRY_BYTES + entry.data.len() as u64);
    WRITE_BYTES + entries.sum::<u64>()
}
