//! The facts that [`Backups`] gets, and the work that it asks for.

use std::time::Duration;

use backup_format::{
    Base, Catalog, ChainId, HistoryIds, Lineage, Manifest, Name, Point, Policy, Retention, StoreId,
    Time, Written,
};
use bytes::Bytes;

#[cfg(doc)]
use super::{Backups, Status, turn};
use super::{Capture, ContinueError};

/// The clocks of the caller.
pub trait Clock {
    /// Returns the time since a fixed moment, on the monotonic clock.
    fn now(&self) -> Duration;
    /// Returns the time of day, which may jump.
    fn time(&self) -> Time;
}

/// The member's place in its cluster at the time of a poll.
#[derive(Debug, Clone, Copy, Default)]
pub struct Standing {
    /// Whether the member knows a leader, and its disk is not stalled.
    pub is_current: bool,
    /// Whether the member has a damaged database, is quarantined, or has a `CORRUPT` alarm. It then leaves the store to its peers.
    pub is_quarantined: bool,
    /// Whether another voter has different data, so that this member's backups may be wrong.
    pub has_mismatch: bool,
    /// Number of members that go first; see [`turn`].
    pub turn: u32,
}

/// The status of another member that responded.
#[derive(Debug, Clone)]
pub struct Peer {
    /// Its id.
    pub id: u64,
    /// See [`Status::is_backing_up`].
    pub is_backing_up: bool,
    /// See [`Status::is_archiving`].
    pub is_archiving: bool,
    /// See [`Status::log_backup`].
    pub log_backup: Option<(u64, ChainId)>,
    /// See [`Standing::has_mismatch`].
    pub has_mismatch: bool,
    /// See [`Backups::marker`].
    pub store: Option<StoreId>,
    /// See [`Backups::history_ids`].
    pub history_ids: HistoryIds,
    /// The lineage in its [`Backups::state`].
    pub lineage: Lineage,
    /// Its account of its own chains. `None` if it takes no backups, or runs an earlier release.
    pub written: Option<Written>,
    /// `None` if it takes no backups.
    pub policy: Option<Policy>,
}

/// The result of [`Action::Survey`].
#[derive(Debug)]
pub struct Survey {
    /// The content of the store, with [`backup_format::Scope::Survey`].
    pub catalog: Catalog,
    /// The member's state after the listing and a read index.
    pub current: Point,
    /// Whether the member has keys, users or roles of the v2 API.
    pub has_v2_data: bool,
    /// The other members.
    pub peers: Vec<Peer>,
    /// Whether a voter has not responded.
    pub has_silent_voter: bool,
    /// A random number.
    pub random: u32,
}

/// Work for the caller.
#[derive(Debug)]
pub enum Action {
    /// Ask the other members for their status.
    AskPeers,
    /// List the store, confirm a read index, and ask the other members, in this order.
    Survey,
    /// Confirm a read index, commit the database, and call [`Capture::new`] and [`Capture::with_v2`]. With log archiving, also call [`Capture::with_log`].
    Capture(Option<Base>),
    /// Save [`Backups::state`], call [`Capture::open`], upload the content, read it back, and write its manifest. A folder must
    /// still have this marker. Without one, write the marker of the new chain.
    Publish(Box<Capture>, Option<StoreId>),
    /// Delete the chains that a newer one supersedes.
    Prune {
        /// The chains to keep.
        retention: Retention,
        /// The newer chain.
        newest: ChainId,
        /// Whether its backup was just read back. Otherwise do that first.
        is_verified: bool,
    },
    /// Upload a segment or a mark. A folder must still have this marker.
    Upload(Name, Bytes, Option<StoreId>),
    /// Confirm a read index.
    Confirm,
}

/// The end of an [`Action`]. Errors are messages for the log.
#[derive(Debug)]
pub enum Event {
    /// The end of [`Action::AskPeers`].
    PeersAsked(Vec<Peer>),
    /// The end of [`Action::Survey`].
    Surveyed(Result<Survey, String>),
    /// The end of [`Action::Capture`].
    Captured(Result<Box<Capture>, String>),
    /// The end of [`Action::Capture`], if [`Capture::with_log`] fails.
    CannotContinue(ContinueError),
    /// The end of [`Action::Publish`].
    Published(Result<Box<Manifest>, String>),
    /// The end of [`Action::Prune`], with the number of deleted objects.
    Pruned(Result<usize, String>),
    /// The end of [`Action::Upload`].
    Uploaded(Result<(), String>),
    /// The end of [`Action::Confirm`], with the applied index after it; `None` if no quorum responded.
    Confirmed(Option<u64>),
}
