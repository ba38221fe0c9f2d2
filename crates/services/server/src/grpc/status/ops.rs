//! Converts the errors of [`crate::ops`] to gRPC statuses.

use machine::Version;
use rpc::errors::Error;
use tonic::Status;

use super::{of, of_read};
use crate::ops::ForwardError;
use crate::ops::downgrade::DowngradeError;
use crate::ops::leases::LeaseError;
use crate::ops::maintenance::MaintenanceError;
use crate::ops::membership::MembershipError;

impl From<MaintenanceError> for Status {
    fn from(error: MaintenanceError) -> Self {
        match error {
            MaintenanceError::Refused(refusal) => of(&refusal),
            MaintenanceError::Store(error) => of_read(&error),
            MaintenanceError::Defragment(reason) => Self::unknown(reason),
            MaintenanceError::NotLeader => Error::NotLeader.into(),
            MaintenanceError::BadTransferee => Error::BadLeaderTransferee.into(),
            MaintenanceError::UnknownAlarmAction | MaintenanceError::UnknownAlarmType => {
                Self::invalid_argument(error.to_string())
            }
            MaintenanceError::Backend(_)
            | MaintenanceError::Task(_)
            | MaintenanceError::UnexpectedResponse => Self::internal(error.to_string()),
        }
    }
}

impl From<LeaseError> for Status {
    fn from(error: LeaseError) -> Self {
        match error {
            LeaseError::Refused(refusal) => of(&refusal),
            LeaseError::Forward(error) => of_forward(error).into(),
            LeaseError::ApplyTimeout(_) => Error::TimeoutWaitAppliedIndex.into(),
            LeaseError::Timeout => Error::Timeout.into(),
            LeaseError::LeaderChanged => Error::LeaderChanged.into(),
            LeaseError::LeadershipUnconfirmed => Error::NotPrimaryLessor.into(),
            LeaseError::UnexpectedResponse => Self::internal(error.to_string()),
        }
    }
}

impl From<MembershipError> for Status {
    fn from(error: MembershipError) -> Self {
        match error {
            MembershipError::Refused(refusal) => return of(&refusal),
            MembershipError::FromLeader(text) => return Self::unknown(text),
            MembershipError::Forward(error) => of_forward(error),
            MembershipError::ApplyTimeout(_) => Error::TimeoutWaitAppliedIndex,
            MembershipError::InvalidUrls => Error::MemberBadURLs,
            MembershipError::PeerUrlExists => Error::PeerURLExist,
            MembershipError::NotFound => Error::MemberNotFound,
            MembershipError::NotEnoughStarted => Error::MemberNotEnoughStarted,
            MembershipError::Unhealthy => Error::Unhealthy,
            MembershipError::NotLeader => Error::NotLeader,
            MembershipError::NotLearner => Error::MemberNotLearner,
            MembershipError::LearnerNotReady => Error::LearnerNotReady,
        }
        .into()
    }
}

/// Returns the status for a failed downgrade request. One of the codes depends on the version.
pub(crate) fn of_downgrade(error: DowngradeError, version: Version) -> Status {
    match error {
        DowngradeError::Refused(refusal) => return of(&refusal),
        DowngradeError::MalformedTarget => Error::WrongDowngradeVersionFormat,
        DowngradeError::InvalidTarget => Error::InvalidDowngradeTargetVersion,
        DowngradeError::NoClusterVersion => Error::ClusterVersionUnavailable,
        DowngradeError::InProgress => Error::DowngradeInProcess,
        DowngradeError::NotInProgress => Error::NoInflightDowngrade,
    }
    .status_with(version.has_precondition_codes())
}

fn of_forward(error: ForwardError) -> Error {
    match error {
        ForwardError::NoLeader => Error::NoLeader,
        ForwardError::Timeout => Error::Timeout,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::ApplyTimeout;

    /// The peer port sends these messages, and other members compare them with etcd's.
    #[test]
    fn errors_of_operations_have_etcds_messages() {
        for error in [
            MembershipError::Forward(ForwardError::NoLeader),
            MembershipError::Forward(ForwardError::Timeout),
            MembershipError::ApplyTimeout(ApplyTimeout),
            MembershipError::InvalidUrls,
            MembershipError::PeerUrlExists,
            MembershipError::NotFound,
            MembershipError::NotEnoughStarted,
            MembershipError::Unhealthy,
            MembershipError::NotLeader,
            MembershipError::NotLearner,
            MembershipError::LearnerNotReady,
        ] {
            assert_eq!(error.to_string(), Status::from(error.clone()).message());
        }
        for error in
            [LeaseError::Timeout, LeaseError::LeaderChanged, LeaseError::LeadershipUnconfirmed]
        {
            assert_eq!(error.to_string(), Status::from(error.clone()).message());
        }
        for error in [
            DowngradeError::MalformedTarget,
            DowngradeError::InvalidTarget,
            DowngradeError::NoClusterVersion,
            DowngradeError::InProgress,
            DowngradeError::NotInProgress,
        ] {
            let status = of_downgrade(error.clone(), Version::EMULATED[0]);
            assert_eq!(error.to_string(), status.message());
        }
    }
}
