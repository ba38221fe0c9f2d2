//! Converts errors to gRPC statuses. This is the only place where internal errors become etcd's codes and texts.

mod ops;

pub(super) use ops::of_downgrade;

use machine::RequestError;
use mvcc::check::CheckError;
use rpc::errors::{Error, NOT_SENT};
use stages::standing::HandedBack;
use tonic::{Code, Status};

use crate::pipeline::reads::ReadError;
use crate::state::Refusal;
use crate::state::proposal_timeout::ProposalTimeout;

/// The status for a refusal.
pub(crate) fn of(refusal: &Refusal) -> Status {
    match refusal {
        Refusal::Request(error) => of_request(error),
        Refusal::Auth(error) => of_auth(*error),
        Refusal::Malformed(error) => of_check(error).into(),
        Refusal::TooManyRequests => Error::RequestTooManyRequests.into(),
        Refusal::TooLarge => Error::RequestTooLarge.into(),
        // In etcd the context of the proposal expires here, and the client gets Go's text for it.
        Refusal::NoLeaderInTime => Status::new(Code::DeadlineExceeded, "context deadline exceeded"),
        Refusal::Quarantined => Status::unavailable(crate::pipeline::health::QUARANTINED),
        Refusal::Dropped => Status::new(Code::Unknown, "raft proposal dropped"),
        Refusal::Timeout(ProposalTimeout::LeaderFailure) => Error::TimeoutDueToLeaderFail.into(),
        Refusal::Timeout(ProposalTimeout::ConnectionLoss) => {
            Error::TimeoutDueToConnectionLost.into()
        }
        Refusal::Timeout(ProposalTimeout::Unexplained) | Refusal::Read(ReadError::Timeout) => {
            Error::Timeout.into()
        }
        Refusal::TransferTimeout => Error::TimeoutLeaderTransfer.into(),
        Refusal::Stopped | Refusal::Read(ReadError::Stopped) => Error::Stopped.into(),
    }
}

/// The status that makes etcd's client send its request again, to the next member.
pub(super) fn of_handed_back(_: HandedBack) -> Status {
    Status::unavailable(NOT_SENT)
}

fn of_request(error: &RequestError) -> Status {
    match error {
        RequestError::Store(error) => of_store(error).into(),
        RequestError::NoSpace | RequestError::OverQuota => Error::NoSpace.into(),
        RequestError::ResponseTooLarge { .. } => {
            Status::resource_exhausted(format!("etcdserver: {error}"))
        }
        RequestError::Corrupt => Error::Corrupt.into(),
        RequestError::LeaseNotFound => Error::LeaseNotFound.into(),
        RequestError::LeaseExists => Error::LeaseExist.into(),
        RequestError::LeaseTtlTooLarge => Error::LeaseTTLTooLarge.into(),
        RequestError::MemberExists => Error::MemberExist.into(),
        RequestError::PeerUrlExists => Error::PeerURLExist.into(),
        RequestError::MemberNotFound | RequestError::MemberRemoved => Error::MemberNotFound.into(),
        RequestError::MemberNotLearner => Error::MemberNotLearner.into(),
        RequestError::TooManyLearners => Error::TooManyLearners.into(),
        RequestError::LastVoter => Error::MemberNotEnoughStarted.into(),
        RequestError::Auth(error) => of_auth(*error),
        RequestError::UnknownPublisher | RequestError::Unsupported => {
            Status::new(Code::Unknown, error.to_string())
        }
    }
}

/// The status for an error of authentication, permissions, users or roles.
pub(crate) fn of_auth(error: auth::Error) -> Status {
    match error {
        auth::Error::RootUserNotExist => Error::RootUserNotExist,
        auth::Error::RootRoleNotExist => Error::RootRoleNotExist,
        auth::Error::UserAlreadyExist => Error::UserAlreadyExist,
        auth::Error::UserEmpty => Error::UserEmpty,
        auth::Error::UserNotFound => Error::UserNotFound,
        auth::Error::RoleAlreadyExist => Error::RoleAlreadyExist,
        auth::Error::RoleNotFound => Error::RoleNotFound,
        auth::Error::RoleEmpty => Error::RoleEmpty,
        auth::Error::AuthFailed => Error::AuthFailed,
        auth::Error::PasswordGivenForNoPasswordUser => Error::PasswordGivenForNoPasswordUser,
        auth::Error::PermissionNotGiven => Error::PermissionNotGiven,
        auth::Error::PermissionDenied => Error::PermissionDenied,
        auth::Error::RoleNotGranted => Error::RoleNotGranted,
        auth::Error::PermissionNotGranted => Error::PermissionNotGranted,
        auth::Error::AuthNotEnabled => Error::AuthNotEnabled,
        auth::Error::InvalidAuthToken => Error::InvalidAuthToken,
        auth::Error::InvalidAuthMgmt => Error::InvalidAuthMgmt,
        auth::Error::AuthOldRevision => Error::AuthOldRevision,
    }
    .into()
}

/// Like [`of_auth`], for the maintenance calls in which 3.5 does not convert errors to etcd's statuses.
pub(crate) fn of_maintenance_auth(error: auth::Error, version: machine::Version) -> Status {
    const UNTRANSLATED: [(auth::Error, Error); 3] = [
        (auth::Error::UserEmpty, Error::MaintenanceUserEmpty),
        (auth::Error::InvalidAuthToken, Error::MaintenanceInvalidAuthToken),
        (auth::Error::PermissionDenied, Error::MaintenancePermissionDenied),
    ];
    if version.converts_maintenance_auth_errors() {
        return of_auth(error);
    }
    match UNTRANSLATED.into_iter().find(|(known, _)| *known == error) {
        Some((_, told)) => told.into(),
        None => Status::new(Code::Unknown, format!("auth: {error}")),
    }
}

/// The error for a request that the store refuses.
pub(crate) fn of_store(error: &mvcc::RequestError) -> Error {
    match error {
        mvcc::RequestError::Compacted { .. } => Error::Compacted,
        mvcc::RequestError::FutureRevision { .. } => Error::FutureRev,
        mvcc::RequestError::KeyNotFound => Error::KeyNotFound,
        mvcc::RequestError::LeaseNotFound { .. } => Error::LeaseNotFound,
        mvcc::RequestError::Malformed(error) => of_check(error),
    }
}

/// The error for a malformed request.
pub(crate) fn of_check(error: &CheckError) -> Error {
    match error {
        CheckError::EmptyKey => Error::EmptyKey,
        CheckError::ValueProvided => Error::ValueProvided,
        CheckError::LeaseProvided => Error::LeaseProvided,
        CheckError::TooManyOps => Error::TooManyOps,
        CheckError::DuplicateKey => Error::DuplicateKey,
        CheckError::NoOperation => Error::KeyNotFound,
        CheckError::InvalidSortOption => Error::InvalidSortOption,
    }
}

/// The status for a request that needs more memory than the limit allows. Clients do not retry it.
pub(crate) fn of_too_large(error: memory::TooLarge) -> Status {
    Status::resource_exhausted(format!("etcdserver: not enough memory for the request: {error}"))
}

/// The status for a failed read: the store refused the request, or could not read its data.
pub(crate) fn of_read(error: &mvcc::Error) -> Status {
    match error {
        mvcc::Error::Request(error) => of_store(error).into(),
        mvcc::Error::Storage(error) => {
            tracing::error!(error = %error, "cannot read the store");
            // Clients repeat an unavailable read on another member.
            Status::new(
                if error.is_damage() { Code::Unavailable } else { Code::Internal },
                error.to_string(),
            )
        }
    }
}

/// The status if the state machine returns a response of the wrong type, which is a bug.
pub(super) fn wrong_response() -> Status {
    Status::internal("the state machine returned a response of the wrong type")
}
