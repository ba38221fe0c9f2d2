//! The history of a checked workload: requests and responses of all clients, with times of one clock.
//!
//! All clients run in one process, so their times can be compared: an operation that returned before another was
//! invoked happened before it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::mvccpb::{Event, KeyValue};

/// The clock of a run.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    /// Starts at zero.
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// The time since the start.
    pub fn now(&self) -> Duration {
        self.0.elapsed()
    }

    /// The time of an instant since the start.
    pub fn at(&self, instant: Instant) -> Duration {
        instant.saturating_duration_since(self.0)
    }
}

/// A request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Writes one key.
    Put {
        /// The key.
        key: Bytes,
        /// A value that occurs once in the whole run.
        value: Bytes,
        /// The lease, or 0.
        lease: i64,
    },
    /// Writes two keys in one transaction.
    PutPair([(Bytes, Bytes); 2]),
    /// Writes a key if it was last written at this revision (0: if it is absent), else reads it.
    CompareAndPut {
        /// The key.
        key: Bytes,
        /// The revision to find.
        expected: i64,
        /// A value that occurs once in the whole run.
        value: Bytes,
    },
    /// Deletes one key.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Reads a key (empty `range_end`) or a range.
    Read {
        /// The first key.
        key: Bytes,
        /// The end of the range, exclusive.
        range_end: Bytes,
        /// Whether the member may answer from its local state.
        is_serializable: bool,
    },
}

impl Action {
    /// Whether the action may change the store.
    pub fn is_write(&self) -> bool {
        !matches!(self, Self::Read { .. })
    }
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No response, or an unclear one. The operation may have taken effect once, may do so later, or never.
    Unknown,
    /// Refused: it has no effect.
    Refused(String),
    /// Answered.
    Done {
        /// The revision in the header.
        revision: i64,
        /// The raft term in the header, which is the one of the answering member.
        term: u64,
        /// Whether something was written (or deleted).
        is_written: bool,
        /// The keys in the response: as they were before the write, or as they were read.
        found: Vec<KeyValue>,
    },
}

/// An operation of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client.
    pub client: usize,
    /// The member that got the request.
    pub member: usize,
    /// When the request was sent.
    pub invoked: Duration,
    /// When the response arrived, or the client gave up.
    pub returned: Duration,
    /// The request.
    pub action: Action,
    /// How it ended.
    pub outcome: Outcome,
}

/// A response of a watch.
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    /// When it arrived.
    pub received: Duration,
    /// The revision in its header.
    pub revision: i64,
    /// The raft term in its header.
    pub term: u64,
    /// The events. Without events, the response only reports progress.
    pub events: Vec<Event>,
}

/// A watch on a member, from its creation to its end.
#[derive(Clone, Debug, PartialEq)]
pub struct Watch {
    /// The member that serves the watch.
    pub member: usize,
    /// The first key.
    pub key: Bytes,
    /// The end of the range, exclusive; empty for one key.
    pub range_end: Bytes,
    /// The start revision.
    pub start: i64,
    /// The responses, in order.
    pub batches: Vec<Batch>,
}

/// A grant or keep-alive that was acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// When the request was sent.
    pub invoked: Duration,
    /// When the response arrived.
    pub returned: Duration,
    /// The raft term in the answer's header.
    pub term: u64,
}

/// The history of a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// The time to live that the server granted.
    pub ttl: Duration,
    /// The grant, and every keep-alive that was acknowledged with a time to live. Each restarts the time.
    pub renewals: Vec<Renewal>,
    /// When the first revocation was sent, whether or not it succeeded.
    pub revoked: Option<Duration>,
    /// When a keep-alive was first answered with "no such lease".
    pub reported_gone: Option<Duration>,
}

/// Everything that the clients of a run did.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    /// Operations, in the order of their ends.
    pub operations: Vec<Operation>,
    /// Watches.
    pub watches: Vec<Watch>,
    /// Leases by id.
    pub leases: BTreeMap<i64, Lease>,
    /// When the processes of members were started. A restarted member's serializable reads may be older than before.
    pub starts: Vec<(usize, Duration)>,
}
