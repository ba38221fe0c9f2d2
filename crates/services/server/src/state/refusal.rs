//! The errors of a request, before a service turns them into its own response.

use machine::RequestError;

use super::proposal_timeout::ProposalTimeout;
use crate::pipeline::reads::ReadError;

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    /// The state machine refused it, on all members alike.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// It is malformed. This is noticed before it is proposed.
    #[error(transparent)]
    Malformed(#[from] mvcc::check::CheckError),
    /// Too many requests wait to be proposed or applied, or too many bytes wait for a commit.
    #[error("too many requests")]
    TooManyRequests,
    /// Larger than the limit on requests.
    #[error("request is too large")]
    TooLarge,
    /// No leader took the proposal in time.
    #[error("no leader took the proposal in time")]
    NoLeaderInTime,
    /// Raft dropped the proposal, for example during a leadership transfer.
    #[error("raft proposal dropped")]
    Dropped,
    /// It was proposed, but its outcome was not known in time.
    #[error(transparent)]
    Timeout(#[from] ProposalTimeout),
    /// A linearizable read could not be confirmed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The caller is not authenticated, or lacks a permission.
    #[error(transparent)]
    Auth(#[from] auth::Error),
    /// The leadership transfer did not complete in time.
    #[error("leader transfer timed out")]
    TransferTimeout,
    /// The member is quarantined.
    #[error("{}", crate::pipeline::health::QUARANTINED)]
    Quarantined,
    /// The member stops.
    #[error("stopped")]
    Stopped,
}
