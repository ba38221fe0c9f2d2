//! Decides whether a follower catches up from the leader's WAL, or gets a snapshot.
//!
//! The [WAL reader](crate::WalReader) asks `snapshot_reason` whenever a follower lacks entries that are not in memory. The leader does
//! not guess at the follower's quota or memory: a retcd follower protects itself while it replays (`apply::catch_up`).

use raft::LogIndex;
use raft_driver::Lacked;

/// Bytes of a database that a follower receives and loads in the time in which it applies a small entry. An estimate, not a measurement.
const DB_BYTES_PER_ENTRY: u64 = 1024;

/// The leader's knowledge of a follower.
#[derive(Debug, Clone, Copy, Default)]
pub struct Follower {
    /// Whether it has said that it limits its memory, and raises no alarm, while it replays. The original etcd does neither.
    pub replays_safely: bool,
    /// Whether it has ever started in this cluster.
    pub has_started: bool,
}

/// The leader's settings and files.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Leader {
    /// Whether the operator has set `--snapshot-catchup-entries`.
    pub(crate) is_limited_by_flag: bool,
    /// The number of WAL segments from the first lacked entry on; `None` if that entry was purged.
    pub(crate) segments: Option<u64>,
    pub(crate) segment_bytes: u64,
    pub(crate) db_bytes: u64,
}

/// Why a follower gets a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// The original etcd holds a whole replay in memory, so it gets what an etcd leader would send.
    #[error("the follower lacks more than the catch-up entries, and may run the original etcd")]
    MayRunEtcd,
    /// A replay would repeat the cluster's whole history.
    #[error("the follower's log is empty")]
    EmptyLog,
    /// The operator has chosen the limit.
    #[error("the follower lacks more than --snapshot-catchup-entries")]
    LimitedByFlag,
    /// A restored cluster repeats the IDs, indexes and terms of its predecessor. So the log of a member that was left out may seem to match.
    #[error("the follower has never started in this cluster")]
    NeverStarted,
    /// See `--max-wals`.
    #[error("the WAL no longer has the entries")]
    Purged,
    /// In bytes, or in the time to apply them.
    #[error("the entries cost more than the database")]
    DatabaseIsCheaper,
}

/// Returns why a follower gets a snapshot, or `None` if it gets the entries.
pub(crate) fn snapshot_reason(
    lacked: Lacked,
    follower: Follower,
    leader: Leader,
) -> Option<Reason> {
    // A snapshot needs a connection from the leader, and entries do not. So a new member that the leader cannot dial yet, such as a pod whose
    // name does not resolve until it is ready, still joins wherever it would with etcd.
    if follower.replays_safely && lacked.fetch.first == LogIndex(1) && !lacked.has_snapshot_failed {
        return Some(Reason::EmptyLog);
    }
    if lacked.is_kept {
        return None;
    }
    if !follower.replays_safely {
        return Some(Reason::MayRunEtcd);
    }
    if leader.is_limited_by_flag {
        return Some(Reason::LimitedByFlag);
    }
    if !follower.has_started {
        return Some(Reason::NeverStarted);
    }
    let Some(segments) = leader.segments else { return Some(Reason::Purged) };
    // The newest segment may be nearly empty, so one segment is never too large.
    let is_larger = segments > (leader.db_bytes / leader.segment_bytes).max(1);
    let is_slower = lacked.count > leader.db_bytes / DB_BYTES_PER_ENTRY;
    (is_larger || is_slower).then_some(Reason::DatabaseIsCheaper)
}

#[cfg(test)]
mod tests {
    use raft::{EntryId, Fetch, NodeId, Term};

    use super::*;

    const MIB: u64 = 1 << 20;
    const RETCD: Follower = Follower { replays_safely: true, has_started: true };
    const ETCD: Follower = Follower { replays_safely: false, has_started: true };
    const LEADER: Leader = Leader {
        is_limited_by_flag: false,
        segments: Some(3),
        segment_bytes: 64 * MIB,
        db_bytes: 192 * MIB,
    };

    fn lacked(first: u64, count: u64, is_kept: bool) -> Lacked {
        let last = EntryId { term: Term(2), index: LogIndex(first) };
        let fetch = Fetch { to: NodeId(2), first: LogIndex(first), last, max_bytes: MIB };
        Lacked { fetch, count, is_kept, has_snapshot_failed: false }
    }

    #[test]
    fn follower_that_may_run_etcd_gets_only_the_entries_that_are_kept_for_it() {
        for first in [1, 2] {
            assert_eq!(snapshot_reason(lacked(first, 10, true), ETCD, LEADER), None);
            let reason = snapshot_reason(lacked(first, 10, false), ETCD, LEADER);
            assert_eq!(reason, Some(Reason::MayRunEtcd));
        }
    }

    #[test]
    fn empty_log_gets_a_snapshot_although_all_entries_are_kept_unless_that_fails() {
        let failed = Lacked { has_snapshot_failed: true, ..lacked(1, 10, true) };
        assert_eq!(snapshot_reason(failed, RETCD, LEADER), None);
        assert_eq!(snapshot_reason(lacked(1, 10, true), RETCD, LEADER), Some(Reason::EmptyLog));
    }

    #[test]
    fn older_entries_need_a_started_follower_the_default_flag_and_their_segments() {
        let unstarted = Follower { has_started: false, ..RETCD };
        for (follower, leader, reason) in [
            (RETCD, LEADER, None),
            (unstarted, LEADER, Some(Reason::NeverStarted)),
            (RETCD, Leader { is_limited_by_flag: true, ..LEADER }, Some(Reason::LimitedByFlag)),
            (RETCD, Leader { segments: None, ..LEADER }, Some(Reason::Purged)),
        ] {
            assert_eq!(snapshot_reason(lacked(2, 10, false), follower, leader), reason);
            assert_eq!(snapshot_reason(lacked(2, 10, true), follower, leader), None);
        }
    }

    #[test]
    fn older_entries_are_sent_unless_the_database_is_cheaper() {
        for (count, segments, db_bytes, is_sent) in [
            (196_608, 3, 192 * MIB, true),
            (196_609, 3, 192 * MIB, false),
            (10, 3, 192 * MIB - 1, false),
            (1024, 1, MIB, true),
            (10, 2, MIB, false),
        ] {
            let leader = Leader { segments: Some(segments), db_bytes, ..LEADER };
            let reason = snapshot_reason(lacked(2, count, false), RETCD, leader);
            let expected = (!is_sent).then_some(Reason::DatabaseIsCheaper);
            assert_eq!(reason, expected, "{count} entries, {segments} segments, {db_bytes} bytes");
        }
    }
}
