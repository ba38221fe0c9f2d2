//! Planted bugs that the simulator must find.
//!
//! Production code has no switch for them. They are in the simulated surroundings: a disk that returns something different from
//! what was written, a wrong clock, a thread whose work is lost, changed or done too early, or a client that expects too much.

use std::time::Duration;

/// Delay of the clock in [`PlantedBug::ApplyClockLate`].
pub(super) const CLOCK_LATE: Duration = Duration::from_secs(3);

/// A planted bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlantedBug {
    /// No bug.
    None,
    /// Raft is told that a write is durable before it is written.
    AckBeforeFsync,
    /// The database claims to contain one entry more than it does.
    IndexAheadOfData,
    /// Watchers are not told that a snapshot was installed, so they miss the events that it covers.
    WatchOverInstall,
    /// A watch that a client resumes starts one revision too late.
    WatchResumesLate,
    /// A member that has lost its leadership still expires leases and proposes revocations.
    DeposedLeaderRevokes,
    /// The clock of the apply stage is late, so leases seem to have begun earlier.
    ApplyClockLate,
    /// The database claims to contain one entry less than it does, so a restart applies an entry again.
    AppliedTwice,
    /// A compaction also removes the newest revision of a key.
    CompactionTakesLive,
    /// A member answers linearizable reads without asking raft.
    ReadWithoutRound,
    /// A leader sends an older database than the snapshot message says.
    SnapshotDataStale,
    /// A member keeps its old leases when it installs a snapshot.
    LeasesKeptAtInstall,
    /// The first member applies some puts differently.
    DivergentApply,
    /// A raft snapshot is saved before its state is committed to the database.
    SnapshotBeforeCommit,
    /// Received databases are removed as soon as the log has a later snapshot, whether they are installed or not.
    ReceivedGoesEarly,
    /// A leader acknowledges a write when it is proposed, with the revision that it will probably get.
    AckOnPropose,
    /// The node loop is not told that a stage is stalled.
    StallNotReported,
    /// A stage counts as stalled as long as work waits for it, even if it makes progress.
    QueueingCountsAsStall,
    /// A leader acknowledges keep-alives however long ago a quorum last confirmed it.
    AuthorityNeverEnds,
    /// A member that leads again proposes the revocations that it decided on in an earlier term.
    RevokeOutlivesTerm,
    /// A read waits for the end of the round before its own.
    ReadsNotPipelined,
    /// A member raises the NOSPACE alarm for its own volume, whatever room the others have.
    ShortageStopsCluster,
    /// The log writer is not told which WAL segments a follower needs.
    SegmentsNotHeld,
    /// A guest of the node loop wakes no worker for the work that it leaves.
    GuestWakesNobody,
    /// A worker that has borrowed a connection does not wake the task that was polled meanwhile.
    MissedPollIgnored,
    /// A stuck member proposes a write, and hands it back all the same.
    SentWriteHandedBack,
}

impl PlantedBug {
    /// All planted bugs.
    pub const ALL: &[Self] = &[
        Self::AckBeforeFsync,
        Self::IndexAheadOfData,
        Self::WatchOverInstall,
        Self::WatchResumesLate,
        Self::DeposedLeaderRevokes,
        Self::ApplyClockLate,
        Self::AppliedTwice,
        Self::CompactionTakesLive,
        Self::ReadWithoutRound,
        Self::SnapshotDataStale,
        Self::LeasesKeptAtInstall,
        Self::DivergentApply,
        Self::SnapshotBeforeCommit,
        Self::ReceivedGoesEarly,
        Self::AckOnPropose,
        Self::StallNotReported,
        Self::QueueingCountsAsStall,
        Self::AuthorityNeverEnds,
        Self::RevokeOutlivesTerm,
        Self::ReadsNotPipelined,
        Self::ShortageStopsCluster,
        Self::SegmentsNotHeld,
        Self::GuestWakesNobody,
        Self::MissedPollIgnored,
        Self::SentWriteHandedBack,
    ];
}
