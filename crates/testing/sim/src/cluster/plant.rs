//! Planted bugs that the simulator must find. All of them are in the simulated driver, disk or state machine: the code around the
//! raft core is as easy to get wrong as the core itself, and this way production code needs no switch for them.

/// A planted bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlantedBug {
    /// No bug.
    None,
    /// A write is reported to raft as durable, and its responses are sent, before it is durable.
    AckBeforeFsync,
    /// Responses are sent at once, although raft is only told of the write when it is durable.
    ResponsesBeforeDurable,
    /// A candidate asks for votes before its own vote is durable, as etcd-io/raft's asynchronous mode allows.
    VoteAskedEarly,
    /// The vote is not written.
    VoteNotPersisted,
    /// A new term is not written (nor the vote in it).
    TermNotPersisted,
    /// A restart loses the last entries of the log.
    TruncatedOnRestart,
    /// A node restarts with an empty disk and its old id.
    Amnesia,
    /// When entries are overwritten, the old entries after them stay on disk.
    OverwriteKeepsTail,
    /// A received snapshot is written without dropping the log that it replaces.
    SnapshotKeepsLog,
    /// A snapshot contains an earlier state than its index says.
    SnapshotDataStale,
    /// The state machine applies entries when they are written, committed or not.
    ApplyBeforeCommit,
    /// After a restart, the state machine applies entries again that it has already applied.
    AppliedTwice,
    /// After a restart, conf changes that the state machine has already applied are not passed to raft again.
    ConfChangeNotReplayed,
    /// A conf change is passed to raft twice.
    ConfChangeTwice,
    /// The first node treats new learners as voters.
    LearnerCounted,
    /// A leader acknowledges a proposal as soon as it appends it to its log.
    AckOnAppend,
    /// A leader answers reads without confirming its leadership with a quorum.
    ReadWithoutRound,
    /// Ids of reads are reused.
    ReadContextReused,
    /// A read does not wait until its index is applied.
    ReadBeforeApply,
    /// A fenced proposal of an earlier term is appended or passed on.
    FenceIgnored,
}

impl PlantedBug {
    /// All planted bugs.
    pub const ALL: &[Self] = &[
        Self::AckBeforeFsync,
        Self::ResponsesBeforeDurable,
        Self::VoteAskedEarly,
        Self::VoteNotPersisted,
        Self::TermNotPersisted,
        Self::TruncatedOnRestart,
        Self::Amnesia,
        Self::OverwriteKeepsTail,
        Self::SnapshotKeepsLog,
        Self::SnapshotDataStale,
        Self::ApplyBeforeCommit,
        Self::AppliedTwice,
        Self::ConfChangeNotReplayed,
        Self::ConfChangeTwice,
        Self::LearnerCounted,
        Self::AckOnAppend,
        Self::ReadWithoutRound,
        Self::ReadContextReused,
        Self::ReadBeforeApply,
        Self::FenceIgnored,
    ];
}
