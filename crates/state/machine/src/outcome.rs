//! The result of an entry: answer, events, and effects for the shell to carry out.

use std::sync::Arc;

use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, DeleteRangeResponse, LeaseGrantResponse, Member, PutResponse,
    TxnResponse,
};
use proto::raftpb;

use crate::v2::V2Outcome;
use crate::{PeerChange, Version};

/// The result of applying one entry.
#[derive(Debug, Default)]
pub struct Applied {
    /// Id under which the proposer waits for the outcome; 0 if there is none.
    pub request_id: u64,
    /// etcd's name for the request, such as `Put` or `LeaseGrant`. `None` for an entry without a request, and for v2 requests.
    pub op: Option<&'static str>,
    /// The answer. All members have the same one, except for [`RequestError::OverQuota`]. `None` if there is nothing to
    /// answer: for an empty entry, or one whose effects were in the database already.
    pub outcome: Option<Outcome>,
    /// Whether the response lacks ranges or previous pairs, because the meter refused them. It must not reach a client then.
    pub is_response_cut: bool,
    /// Events for watchers: one batch, with the changes of one revision.
    pub events: Option<Arc<mvcc::EventBatch>>,
    /// Effects to carry out, in this order.
    pub effects: Vec<Effect>,
}

/// The answer to a request.
pub type Outcome = Result<Answer, RequestError>;

/// A successful answer, with the revision of the store.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    /// Revision for the response header; 0 if that has none.
    pub revision: i64,
    /// The response. Its headers are not filled in, except those inside a transaction.
    pub response: Response,
}

/// The response to a request, by kind.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// A response with only a header: for compactions, checkpoints, and requests that members propose
    /// themselves.
    Done,
    /// To a put.
    Put(PutResponse),
    /// To a delete.
    DeleteRange(DeleteRangeResponse),
    /// To a transaction.
    Txn(TxnResponse),
    /// To a grant.
    LeaseGrant(LeaseGrantResponse),
    /// To a revocation: the keys that were deleted with the lease.
    LeaseRevoke(Vec<lease::Key>),
    /// To an alarm request: the alarms listed, raised or cleared.
    Alarms(Vec<AlarmMember>),
    /// To a membership change: the members after it.
    Members(Vec<Member>),
    /// To a request about users, roles or authentication itself.
    Auth(auth::Answer),
    /// To a client of the v2 API.
    V2(V2Outcome),
}

/// Work for the shell that follows from an entry.
#[derive(Debug)]
pub enum Effect {
    /// Pass this conf change to raft before applying the next entry. Its node is 0 if the change was refused: raft must
    /// be told in that case too.
    ConfChange(raftpb::ConfChange),
    /// Connect or disconnect a peer. Never about this member itself.
    Peer(PeerChange),
    /// After a restart, the log contained a promotion that had been applied before.
    RepeatedPromotion {
        /// The member.
        id: u64,
        /// Whether its row lacked the promotion (a bug of etcd before 3.5.22) and was corrected.
        is_row_corrected: bool,
    },
    /// This member was removed from the cluster. Stop it after giving the entry time to reach the others (etcd waits a second).
    SelfRemoved,
    /// An empty entry was applied. The first one in a leader's term shows that the leader has applied all entries of
    /// earlier terms. If this member leads, its lessor may count the time of leases from now on.
    EmptyEntry,
    /// Run this compaction in steps, between other work. Commit the backend at once, so that the compaction resumes
    /// after a crash.
    Compact(mvcc::Compaction),
    /// Propose this alarm: this member's backend exceeds its quota. Answer the entry's request only when the alarm is active.
    RaiseAlarm(AlarmRequest),
    /// The cluster version changed.
    ClusterVersion {
        /// The previous version.
        old: Option<Version>,
        /// The new version.
        new: Version,
    },
    /// Users, roles or tokens changed. Readers must see this before they see rows of a later entry.
    Auth(auth::Effect),
    /// A request of a client of the v2 API was applied: there may be events for its watchers, and nodes that expire.
    V2Changed,
    /// Write a snapshot to disk at once: the cluster version was lowered, and an older etcd must not read the log up to here.
    Snapshot,
}

/// Reasons for refusing a request. Nothing was written, except for [`RequestError::OverQuota`] and
/// [`RequestError::ResponseTooLarge`].
///
/// Codes and texts for clients are in `rpc::errors`, under the same name or the one in parentheses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The store refused it.
    #[error(transparent)]
    Store(#[from] mvcc::RequestError),
    /// A NOSPACE alarm is active (`NoSpace`).
    #[error("no space")]
    NoSpace,
    /// The request **was executed**, but this member's backend exceeds its quota (`NoSpace`). Other members may answer otherwise.
    #[error("executed, but this member's backend is over its quota")]
    OverQuota,
    /// The request **was executed**, but its response does not fit this member's memory limit.
    #[error(
        "the request was applied (revision {revision}), but its response does not fit into --memory-limit"
    )]
    ResponseTooLarge {
        /// The revision of the store after the request.
        revision: i64,
    },
    /// A CORRUPT alarm is active (`Corrupt`).
    #[error("corrupt cluster")]
    Corrupt,
    /// No such lease (`LeaseNotFound`).
    #[error("lease not found")]
    LeaseNotFound,
    /// The lease exists already (`LeaseExist`).
    #[error("lease exists")]
    LeaseExists,
    /// The requested TTL is too large (`LeaseTTLTooLarge`).
    #[error("time to live is too large")]
    LeaseTtlTooLarge,
    /// The cluster has a member with this id (`MemberExist`).
    #[error("member exists")]
    MemberExists,
    /// Another member uses the peer URL (`PeerURLExist`).
    #[error("peer URL is in use")]
    PeerUrlExists,
    /// No such member (`MemberNotFound`).
    #[error("member not found")]
    MemberNotFound,
    /// The member was removed, and its id must not be used again (`MemberNotFound` to clients).
    #[error("member was removed")]
    MemberRemoved,
    /// Only a learner can be promoted (`MemberNotLearner`).
    #[error("member is not a learner")]
    MemberNotLearner,
    /// The cluster has the maximum number of learners (`TooManyLearners`).
    #[error("too many learners")]
    TooManyLearners,
    /// The change would leave the cluster without a voter (`MemberNotEnoughStarted`).
    #[error("the last voter cannot be removed")]
    LastVoter,
    /// A member that no longer belongs to the cluster published its attributes. No client waits for this error.
    #[error("the publishing member is unknown")]
    UnknownPublisher,
    /// The caller lacks a permission, or a request about users and roles is invalid.
    #[error(transparent)]
    Auth(#[from] auth::Error),
    /// This version does not support the request in the entry.
    #[error("not supported")]
    Unsupported,
}
