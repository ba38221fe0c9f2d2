//! The interface through which stages get the time and request ids, and report what they do.

use std::sync::Arc;
use std::time::Duration;

use machine::Machine;
use raft::{Append, ConfChangeError, ConfState, LogIndex, NodeId, StepError};

use crate::apply::CaughtUp;
use crate::catch_up::{Follower, Reason};
use crate::defrag::Cancellation;
use crate::stall::Stage;

/// The environment of a stage: the clock, request ids, and an observer.
///
/// Stages only use time from [`Environment::now`]. The methods with a default implementation tell the observer what happens,
/// at the moment when it happens. The server writes log lines and metrics there and updates the state that services read.
/// The simulator checks invariants. A stage writes a log line itself if neither has anything to add.
pub trait Environment {
    /// Returns the time since a fixed moment, on the member's monotonic clock. All stages and the lessor use the same moment.
    fn now(&self) -> Duration;

    /// Reads this thread's clocks, for [`crate::pace`].
    fn times(&self) -> vfs::Times {
        vfs::Times { wall: self.now(), cpu: Duration::ZERO }
    }

    /// Returns the id for a request that the member itself proposes. No request has had it before.
    fn next_request_id(&mut self) -> u64;

    // Raft.

    /// The clock advanced by at least one heartbeat interval.
    fn ticked(&mut self) {}

    /// The leader's heartbeat is later than planned by more than an interval, so followers may doubt the leader.
    fn heartbeat_late(&mut self, _by: Duration) {}

    /// The leader transfers leadership to another member, because one of its stages is stalled.
    fn leadership_yielded(&mut self, _stalled: Stage, _to: NodeId) {}

    /// Raft uses this configuration from now on.
    fn configured(&mut self, _state: &ConfState) {}

    /// Raft refused a change that the state machine had accepted.
    fn conf_change_refused(&mut self, _error: &ConfChangeError) {}

    /// Raft refused a message of another member.
    fn message_refused(&mut self, _error: &StepError) {}

    // The log and the snapshot files.

    /// These writes to the log are durable.
    fn log_written(&mut self, _appends: &[Append], _write: &LogWrite) {}

    /// The next segment should be made ready ([`wal::Preallocator`]).
    fn segment_wanted(&mut self) {}

    /// Returns what this member knows about another, for the choice between entries and a snapshot.
    fn follower(&self, _id: NodeId) -> Follower {
        Follower::default()
    }

    /// A follower will get the database instead of the entries that it lacks.
    fn snapshot_chosen(&mut self, _lacked: &raft_driver::Lacked, _reason: Reason) {}

    /// Entries for a follower cannot be read from the WAL, so it will get the database.
    fn fetch_failed(&mut self, _fetch: &raft::Fetch, _error: &dyn std::error::Error) {}

    /// The file of a raft snapshot is durable.
    fn snapshot_file_saved(&mut self, _encoding: Duration, _writing: Duration) {}

    /// These segments were removed. Another thread than the log writer's should free their space.
    fn segments_purged(&mut self, _segments: Vec<wal::PurgedSegment>) {}

    // The state machine.

    /// These committed entries are about to be applied. The batch may end early; the rest then begins the next one.
    fn batch_begins(&mut self, _entries: &[raft_driver::Committed]) {}

    /// An entry is about to be applied.
    fn entry_begins(&mut self, _entry: &machine::Committed, _machine: &Machine) {}

    /// Returns true if the response to the entry that is being applied may take this many bytes. Return false if no client of this
    /// member waits for it: its ranges and previous pairs are then not read at all.
    fn may_respond(&self, _request_id: u64, _bytes: usize) -> bool {
        true
    }

    /// Returns the hash function for plain passwords in entries of etcd before 3.5. An environment without logins needs none.
    fn password_hasher(&self) -> Option<machine::PasswordHasher> {
        None
    }

    /// An entry was applied. Its rows are visible when this returns; those of the next entry are not.
    fn entry_applied(
        &mut self,
        _entry: &machine::Committed,
        _applied: &machine::Applied,
        _machine: &Machine,
        _took: Duration,
    ) {
    }

    /// All entries up to [`Machine::applied`] are applied, and not answered yet.
    fn batch_applied(&mut self, _machine: &Machine) {}

    /// This member has applied the entries that it had missed.
    fn caught_up(&mut self, _how: &CaughtUp) {}

    /// The quota applies from now on, or does not apply while this member catches up. It does not apply at the start.
    fn quota_enforced(&mut self, _is_enforced: bool) {}

    /// A request took the database over its quota.
    fn over_quota(&mut self) {}

    /// The apply stage has measured the volumes.
    fn space_measured(&mut self, _space: &crate::Space) {}

    /// The member's state of disk space has changed.
    fn space_changed(&mut self, _status: &crate::SpaceStatus, _space: &crate::Space) {}

    /// A raft snapshot of this size is due, but does not fit.
    fn snapshot_skipped(&mut self, _bytes: u64) {}

    /// A step of a compaction removed rows.
    fn compaction_stepped(&mut self, _rows: usize, _took: Duration) {}

    /// A compaction has removed all its rows.
    fn compaction_finished(&mut self, _done: &CompactionDone, _machine: &Machine) {}

    /// Reports the number of bytes that are applied but not committed to the database.
    fn uncommitted(&mut self, _bytes: u64) {}

    /// A raft snapshot is taken at `index`, the last one was at `last`.
    fn snapshot_begins(&mut self, _index: u64, _last: u64) {}

    /// The state that a leader sent is about to be read. The old state is served meanwhile.
    fn install_begins(&mut self, _index: LogIndex, _machine: &Machine) {}

    /// The received database is open and has been read. It does not have the name `db` yet.
    fn install_prepared(&mut self) {}

    /// The state that a leader sent is about to take the place of the old one, with these rights.
    fn permissions_received(&mut self, _rights: &auth::Snapshot) {}

    /// Puts the rights that came with a snapshot into force. No read begins meanwhile, so this must not wait for anything.
    fn publish_permissions(&mut self, _rights: &Arc<auth::Snapshot>) {}

    /// The state that a leader sent is in place.
    fn installed(&mut self, _machine: &Machine) {}

    /// The member leaves service because its database is damaged, or returns to it. It skips no entry before this call.
    fn quarantine_changed(&mut self, _is_quarantined: bool) {}

    // The database.

    /// A commit of the database is durable.
    fn committed(&mut self, _stats: &backend::CommitStats, _took: Duration) {}

    /// A defragmentation begins.
    fn defragmentation_begins(&mut self) {}

    /// The last step of a defragmentation has swapped the files. Commits have waited this long for it.
    fn defragmentation_swapped(&mut self, _took: Duration) {}

    /// A defragmentation that had begun was canceled, and its copy removed.
    fn defragmentation_canceled(&mut self, _cause: Cancellation) {}

    /// A defragmentation has finished or failed.
    fn defragmented(
        &mut self,
        _result: &Result<backend::DefragStats, backend::Error>,
        _took: Duration,
    ) {
    }

    /// A raft snapshot was saved. The log may forget entries up to `compact`, once no follower needs them.
    fn snapshot_saved(&mut self, _index: LogIndex, _compact: LogIndex) {}
}

/// Writes to the log that became durable together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogWrite {
    /// Size of the records.
    pub bytes: u64,
    /// Time to encode them.
    pub encoding: Duration,
    /// Time to write and sync them.
    pub writing: Duration,
    /// Whether the disk was involved: a mere commit index stays in memory until the next entry.
    pub is_synced: bool,
}

/// A compaction that has finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionDone {
    /// The revision up to which history is gone.
    pub revision: i64,
    /// Rows that were removed since the member started.
    pub rows: usize,
    /// Time since the first step.
    pub took: Duration,
}
