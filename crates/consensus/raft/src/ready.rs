//! The work that the core hands to its driver: messages, writes, and entries to apply.

use crate::message::Message;
use crate::types::{
    Entry, EntryId, HardState, LogIndex, NodeId, ReadState, Snapshot, SoftState, Term,
};

/// Work for the driver, taken with [`Core::ready`](crate::Core::ready).
///
/// The parts are independent of each other, except for the order given here:
///
/// - `messages` may be sent at once. In synchronous mode they must wait until `append` is durable.
/// - `append` goes to the log writer. Appends are written in the order in which they were handed out.
/// - `apply` goes to the state machine, in order too. It need not wait for `append`.
#[derive(Debug, Default)]
#[must_use = "a Ready that is dropped loses messages and writes"]
pub struct Ready {
    /// Leader and role, if either changed.
    pub soft_state: Option<SoftState>,
    /// Read indexes for requests made at this member.
    pub read_states: Vec<ReadState>,
    /// Messages to other members.
    pub messages: Vec<Message>,
    /// The write for the log writer.
    pub append: Option<Append>,
    /// Committed entries for the state machine.
    pub apply: Option<Apply>,
    /// Entries to read from the disk.
    pub fetches: Vec<Fetch>,
}

impl Ready {
    /// Returns whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.soft_state.is_none()
            && self.read_states.is_empty()
            && self.messages.is_empty()
            && self.append.is_none()
            && self.apply.is_none()
            && self.fetches.is_empty()
    }
}

/// A request to read [evicted](crate::MemoryStorage::evict) entries that a follower lacks.
///
/// The entries are committed, and all have one term. Return it with [`Core::fetched`](crate::Core::fetched), also after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The follower.
    pub to: NodeId,
    /// The first entry to read.
    pub first: LogIndex,
    /// The last entry that may be read.
    pub last: EntryId,
    /// The size after which no further entry should be read.
    pub max_bytes: u64,
}

/// A write to the log.
///
/// When it is done, send `responses` and return `done` with
/// [`Core::persisted`](crate::Core::persisted); in synchronous mode call [`Core::advance`](crate::Core::advance) instead.
///
/// An append with nothing but a new commit index (`must_sync` not set, no responses, an empty token) need not be
/// written by itself: its hard state may wait for the next append, and is dropped if that one has its own.
#[derive(Debug, Default)]
pub struct Append {
    /// Term, vote and commit, if any changed.
    pub hard_state: Option<HardState>,
    /// Replaces the whole log. `entries` in the same append come after it.
    pub snapshot: Option<Snapshot>,
    /// Consecutive entries. They replace what the log holds from the first one's index on.
    pub entries: Vec<Entry>,
    /// Whether the write must be durable before `responses` and `done` are delivered. A commit index alone need not be.
    /// Without sync, delivery must still wait for the appends handed out before this one.
    pub must_sync: bool,
    /// Votes and acknowledgements for other members, which must not leave before the write is durable.
    pub responses: Vec<Message>,
    /// Token to return when the write is durable.
    pub done: Appended,
}

/// Proof that an [`Append`], and every one before it, is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Appended {
    /// Messages from this member to itself: its own vote, and its own acknowledgement of entries that it appended as leader.
    pub acks: Vec<SelfAck>,
    /// The part of the log that is now stable, if the core has to know.
    pub stable: Option<Stable>,
    /// The term of the vote that the write holds, if that vote is new.
    pub vote: Option<Term>,
}

impl Appended {
    /// Returns whether the token tells the core nothing.
    pub fn is_empty(&self) -> bool {
        self.acks.is_empty() && self.stable.is_none() && self.vote.is_none()
    }
}

/// A message from this member to itself, which counts only once the write before it is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelfAck {
    /// How many of [`Append::responses`] were queued before it. Only traces need this.
    pub position: usize,
    /// The message.
    pub message: Message,
}

/// The part of the log that a completed write covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stable {
    /// The term in which the write was handed out. In a later term the entries may have been replaced already by others
    /// that still wait to be written, so the core then ignores `last`.
    pub term: Term,
    /// The last entry of the log when the write was handed out.
    pub last: Option<EntryId>,
    /// The snapshot that was written.
    pub snapshot: Option<LogIndex>,
}

/// Committed entries for the state machine. Never empty.
#[derive(Debug)]
pub struct Apply {
    /// Consecutive committed entries.
    pub entries: Vec<Entry>,
    /// Token to return with [`Core::applied`](crate::Core::applied) when the entries are applied.
    pub done: Applied,
}

/// Proof that the entries of an [`Apply`] are applied. Applying need not be durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The last entry that was applied.
    pub index: LogIndex,
    /// Encoded size of the entries, which frees that much of `max_applying_bytes`.
    pub encoded_bytes: u64,
    /// Payload size of the entries, which frees that much of `max_uncommitted_bytes`.
    pub payload_bytes: u64,
}
