//! Messages between members.
//!
//! Each kind has its own fields and no others. The work that etcd-io/raft sends to its local storage threads as
//! messages is not here: it is in [`Append`](crate::Append) and [`Apply`](crate::Apply), which no peer can send.

use std::fmt;

use bytes::Bytes;

use crate::types::{Entry, EntryId, LogIndex, NodeId, Snapshot, Term};

/// A message to or from another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The receiver.
    pub to: NodeId,
    /// The sender. A forwarded proposal or read request keeps the id of the member where it was made; in a
    /// forwarded [`Body::TransferLeader`] this is the member that is to become the leader.
    pub from: NodeId,
    /// The sender's term, or the term that a pre-vote is about. Zero on [`Body::ReadIndex`], and on a [`Body::Propose`]
    /// that is not [fenced](Message::is_fenced).
    pub term: Term,
    /// The kind of the message with its fields.
    pub body: Body,
}

impl Message {
    /// Returns whether this is a proposal that may only be appended in the message's term. See [`crate::Core::propose_fenced`].
    pub fn is_fenced(&self) -> bool {
        matches!(self.body, Body::Propose { .. }) && self.term != Term::ZERO
    }
}

/// The kinds of messages with their fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// A follower forwards proposals to the leader. Terms and indexes of the entries are zero, except for the sequence
    /// number of a fenced proposal.
    Propose {
        /// The entries to append; never empty.
        entries: Vec<Entry>,
    },
    /// The leader sends entries, or none to probe or to announce the commit index.
    Append {
        /// The entry right before `entries`, which the follower must hold.
        prev: EntryId,
        /// Consecutive entries after `prev`.
        entries: Vec<Entry>,
        /// The leader's commit index; may lie beyond the last of `entries`.
        commit: LogIndex,
    },
    /// The response to [`Body::Append`] and [`Body::Snapshot`]. Sent only once the acknowledged log is durable.
    AppendResponse {
        /// Accepted: the follower's log equals the leader's up to here. Rejected: the `prev` index that did not fit.
        index: LogIndex,
        /// Set if the append did not fit.
        rejection: Option<Rejection>,
    },
    /// A candidate asks for a vote in its term.
    Vote(VoteRequest),
    /// The response to [`Body::Vote`].
    VoteResponse {
        /// Whether the vote was refused.
        reject: bool,
    },
    /// The leader sends a snapshot in place of entries that it has compacted.
    Snapshot(Box<Snapshot>),
    /// The leader is alive, and asks to be confirmed if reads wait.
    Heartbeat {
        /// The commit index, but never beyond the last entry that the follower is known to hold.
        commit: LogIndex,
        /// Echoed by the follower; the leader uses it to confirm reads. Leaders before 3.7 send arbitrary bytes.
        context: Bytes,
        /// Whether the leader takes [fenced](Message::is_fenced) proposals.
        fences: bool,
        /// The leader's own commit index, from which a follower learns that its appends do not arrive. Raft never acts on it.
        /// etcd sends zero, and ignores the field.
        leader_commit: LogIndex,
    },
    /// The response to [`Body::Heartbeat`].
    HeartbeatResponse {
        /// The heartbeat's context.
        context: Bytes,
    },
    /// A follower forwards a request to transfer leadership to [`Message::from`].
    TransferLeader,
    /// The leader tells the transferee to campaign at once.
    TimeoutNow,
    /// A follower asks the leader for an index that makes a read linearizable.
    ReadIndex {
        /// Identifies the request; returned in the response.
        context: Bytes,
    },
    /// The response to [`Body::ReadIndex`].
    ReadIndexResponse {
        /// The index to wait for.
        index: LogIndex,
        /// The request's context.
        context: Bytes,
    },
    /// A member asks whether it would get the vote in the message's term, which is one above its own.
    PreVote(VoteRequest),
    /// The response to [`Body::PreVote`].
    PreVoteResponse {
        /// Whether the vote would be refused.
        reject: bool,
    },
}

/// A follower's hint at where its log may match the leader's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rejection {
    /// The follower's guess of the last index at which the logs agree.
    pub hint: LogIndex,
    /// The follower's term there; zero if it does not know.
    pub hint_term: Term,
}

/// A candidate's request for a vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VoteRequest {
    /// The last entry of the candidate's log.
    pub last: EntryId,
    /// The leader itself asked for this election, or a quorum has found it gone, so a voter need not protect the leader's lease.
    pub transfer: bool,
}

/// The kinds of [`Body`] without their fields, and those that never leave a member. Prints etcd-io/raft's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    /// [`Body::Propose`].
    Propose,
    /// [`Body::Append`].
    Append,
    /// [`Body::AppendResponse`].
    AppendResponse,
    /// [`Body::Vote`].
    Vote,
    /// [`Body::VoteResponse`].
    VoteResponse,
    /// [`Body::Snapshot`].
    Snapshot,
    /// [`Body::Heartbeat`].
    Heartbeat,
    /// [`Body::HeartbeatResponse`].
    HeartbeatResponse,
    /// [`Body::TransferLeader`].
    TransferLeader,
    /// [`Body::TimeoutNow`].
    TimeoutNow,
    /// [`Body::ReadIndex`].
    ReadIndex,
    /// [`Body::ReadIndexResponse`].
    ReadIndexResponse,
    /// [`Body::PreVote`].
    PreVote,
    /// [`Body::PreVoteResponse`].
    PreVoteResponse,
}

impl MessageKind {
    /// Returns whether this is a response. Responses are only accepted from members of the configuration.
    pub fn is_response(self) -> bool {
        match self {
            Self::AppendResponse
            | Self::VoteResponse
            | Self::HeartbeatResponse
            | Self::ReadIndexResponse
            | Self::PreVoteResponse => true,
            Self::Propose
            | Self::Append
            | Self::Vote
            | Self::Snapshot
            | Self::Heartbeat
            | Self::TransferLeader
            | Self::TimeoutNow
            | Self::ReadIndex
            | Self::PreVote => false,
        }
    }
}

impl fmt::Display for MessageKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Propose => "MsgProp",
            Self::Append => "MsgApp",
            Self::AppendResponse => "MsgAppResp",
            Self::Vote => "MsgVote",
            Self::VoteResponse => "MsgVoteResp",
            Self::Snapshot => "MsgSnap",
            Self::Heartbeat => "MsgHeartbeat",
            Self::HeartbeatResponse => "MsgHeartbeatResp",
            Self::TransferLeader => "MsgTransferLeader",
            Self::TimeoutNow => "MsgTimeoutNow",
            Self::ReadIndex => "MsgReadIndex",
            Self::ReadIndexResponse => "MsgReadIndexResp",
            Self::PreVote => "MsgPreVote",
            Self::PreVoteResponse => "MsgPreVoteResp",
        })
    }
}

impl Body {
    /// Returns the kind alone.
    pub fn kind(&self) -> MessageKind {
        match self {
            Self::Propose { .. } => MessageKind::Propose,
            Self::Append { .. } => MessageKind::Append,
            Self::AppendResponse { .. } => MessageKind::AppendResponse,
            Self::Vote(_) => MessageKind::Vote,
            Self::VoteResponse { .. } => MessageKind::VoteResponse,
            Self::Snapshot(_) => MessageKind::Snapshot,
            Self::Heartbeat { .. } => MessageKind::Heartbeat,
            Self::HeartbeatResponse { .. } => MessageKind::HeartbeatResponse,
            Self::TransferLeader => MessageKind::TransferLeader,
            Self::TimeoutNow => MessageKind::TimeoutNow,
            Self::ReadIndex { .. } => MessageKind::ReadIndex,
            Self::ReadIndexResponse { .. } => MessageKind::ReadIndexResponse,
            Self::PreVote(_) => MessageKind::PreVote,
            Self::PreVoteResponse { .. } => MessageKind::PreVoteResponse,
        }
    }
}
