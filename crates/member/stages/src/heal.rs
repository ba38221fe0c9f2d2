//! Heals the damaged WAL of a running member, which still has its term, its vote and its unapplied entries in memory.
//!
//! ```text
//! cut a segment, with term and vote ─► apply an entry of it ─► raft snapshot ─► remove all older segments
//! ```
//!
//! The database then replaces the older entries, so the caller verifies it first. The segments are removed because etcd reads them all.
//! After a crash before the snapshot, the start finds the damage.

use proto::etcdserverpb::AlarmRequest;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::internal_raft_request::Request;
use raft::LogIndex;
use wal::{Replacement, Scrubber};

/// An action of the caller. It may fail or be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Propose [`filler`], because an idle cluster has no new entries.
    Propose,
    /// Send [`crate::apply::Request::SnapshotAbove`].
    SnapshotAbove(LogIndex),
}

/// Returns the next step after [`Scrubber::request_replacement`], or `None` when the WAL is healed.
#[must_use]
pub fn next_step(wal: &Scrubber, applied: LogIndex) -> Option<Step> {
    Some(match wal.replacement()? {
        Replacement::Cut { index, .. } if applied.0 > index => Step::SnapshotAbove(LogIndex(index)),
        Replacement::Requested | Replacement::Cut { .. } => Step::Propose,
    })
}

/// Returns a request that goes through the raft log and changes nothing, in every etcd version.
#[must_use]
pub fn filler() -> Request {
    Request::Alarm(AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() })
}
