//! A member raises no NOSPACE alarm while it catches up.
//!
//! The alarm stops the writes of the whole cluster. The other members have applied the missed entries without one, or their operator has
//! cleared it since. This member's file may still be too large: it has missed their defragmentation, or it compacts later than they did.
//!
//! ```text
//!  Starting ──► Replaying ───────────────► Shrinking ─────────────────► Current
//!               the entries that were      if the file is at its quota:  the quota applies
//!               committed before it        compact and defragment           │
//!               connected  ◄─────────────────────────────────────────────────┘ it has missed entries again
//! ```
//!
//! A file that is still too large after that raises the alarm at the next write, as in etcd. A leader never waits for a defragmentation,
//! so the quota of at least one member applies to each new write.

use std::time::Duration;

use raft::LogIndex;

use super::ApplyStage;
use crate::Environment;

/// A file is at its quota if it has no room for a request of etcd's default maximum size, or for a tenth of a small quota.
const REQUEST_BYTES: u64 = 1536 << 10;

/// See the [module's documentation](self).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CatchUp {
    Starting,
    Replaying(Replay),
    Shrinking,
    Current,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Replay {
    /// The last entry that the member had when it connected.
    after: LogIndex,
    /// The last entry that was committed before then.
    until: LogIndex,
    from: CaughtUpFrom,
    began: Duration,
}

/// How a member has caught up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CaughtUp {
    /// The kind of data that the leader has sent.
    pub from: CaughtUpFrom,
    /// The number of committed entries that its log lacked.
    pub missed_entries: u64,
    /// The time since the leader's first append.
    pub took: Duration,
}

/// The kind of data that a leader has sent to a member that was behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaughtUpFrom {
    /// Only entries.
    Log,
    /// Its database, and the entries after that.
    Snapshot,
}

impl CaughtUpFrom {
    /// All values, in the order of their numbers.
    pub const ALL: [Self; 2] = [Self::Log, Self::Snapshot];

    /// Returns the name in logs and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Snapshot => "snapshot",
        }
    }
}

impl<W> ApplyStage<W> {
    /// Begins or extends a replay up to `commit`. `last` is the last entry in this member's log.
    pub(super) fn connected(
        &mut self,
        last: LogIndex,
        commit: LogIndex,
        env: &mut impl Environment,
    ) {
        if commit > last || self.catch_up == CatchUp::Starting {
            self.replay_until(last, commit, env);
            self.end_replay_if_done(env);
        }
    }

    /// Records that the leader's snapshot with this index is about to be installed.
    pub(super) fn catches_up_from_snapshot(&mut self, index: LogIndex, env: &mut impl Environment) {
        self.replay_until(LogIndex(self.machine.applied()), index, env);
        if let CatchUp::Replaying(replay) = &mut self.catch_up {
            replay.from = CaughtUpFrom::Snapshot;
        }
    }

    fn replay_until(&mut self, after: LogIndex, until: LogIndex, env: &mut impl Environment) {
        if let CatchUp::Replaying(replay) = &mut self.catch_up {
            replay.until = replay.until.max(until);
        } else {
            let replay = Replay { after, until, from: CaughtUpFrom::Log, began: env.now() };
            self.set_catch_up(CatchUp::Replaying(replay), env);
        }
    }

    /// Call it after each entry, and after the installation of a snapshot.
    pub(super) fn end_replay_if_done(&mut self, env: &mut impl Environment) {
        let CatchUp::Replaying(Replay { after, until, from, began }) = self.catch_up else {
            return;
        };
        if self.machine.applied() < until.0 {
            return;
        }
        if until > after {
            let took = env.now().saturating_sub(began);
            env.caught_up(&CaughtUp { from, missed_entries: until.0 - after.0, took });
        }
        if self.should_shrink() {
            tracing::info!(
                "the database is at its quota after catching up; defragmenting it before the quota applies"
            );
            self.defrag.request(None);
            self.set_catch_up(CatchUp::Shrinking, env);
        } else {
            self.set_catch_up(CatchUp::Current, env);
        }
    }

    pub(super) fn end_shrinking_if_done(&mut self, env: &mut impl Environment) {
        let is_done = self.leader_term.is_some() || !self.defrag.is_requested_or_running();
        if self.catch_up == CatchUp::Shrinking && is_done {
            self.set_catch_up(CatchUp::Current, env);
        }
    }

    fn should_shrink(&self) -> bool {
        let Some(quota_bytes) = self.machine.quota().limit_bytes() else { return false };
        let file_bytes = self.backend.size_when_committed();
        let is_at_quota = file_bytes + REQUEST_BYTES.min(quota_bytes / 10) >= quota_bytes;
        if !is_at_quota || self.machine.is_suspended() || self.leader_term.is_some() {
            return false;
        }
        // The gain is not known beforehand: pages that a compaction has left half empty count as in use.
        self.compactions.has_pages_to_free()
            || self.disk_space.volumes.space().check_copy(self.backend.size().in_use_bytes).is_ok()
    }

    fn set_catch_up(&mut self, state: CatchUp, env: &mut impl Environment) {
        self.catch_up = state;
        self.machine.enforce_quota(state == CatchUp::Current);
        env.quota_enforced(state == CatchUp::Current);
    }
}
