//! The errors that etcd returns to clients, each with its gRPC code and exact text.
//!
//! Clients identify errors by the text, and decide on retries by the code, so both are part of the API. Variants
//! have the names of etcd's constants without `ErrGRPC` (api/v3rpc/rpctypes/error.go); the ones after
//! [`Error::DeadlineExceeded`] have no constant there.
//!
//! The codes are those that clients receive. For two errors they are not the declared ones, because the errors pass
//! through a type without a gRPC status: [`Error::MemberNotEnoughStarted`] and [`Error::RequestTooManyRequests`]
//! arrive as `Unknown`. Where versions differ, [`Error::status_with`] takes the behaviour of the emulated one.

use std::fmt;

use tonic::{Code, Status};

/// gRPC's text for a request that was never sent. With `Unavailable`, it makes etcd's client send the request again, even a write.
/// A stuck member hands a call back with it.
pub const NOT_SENT: &str = "there is no connection available";

/// Minor version whose codes [`From<Error> for Status`](Status) uses: the one that a new cluster emulates.
pub const DEFAULT_MINOR: u32 = 5;

/// Begins the message of a request that `--rate-limits` refuses; the rule follows. Like etcd's texts, it is part of the API:
/// the code does not distinguish this error from others, and clients and proxies of all releases identify it by this text.
pub const RATE_LIMIT_EXCEEDED: &str = "etcdserver: rate limit exceeded";

/// Part of a quarantined member's error in every release. A status has its errors only as text, so etcdctl depends on these words.
pub const MEMBER_QUARANTINED: &str = "member is quarantined";

macro_rules! catalogue {
    ($($(#[$doc:meta])+ $name:ident: $code:ident $(, before 3.6 $old:ident)?, $text:literal;)+) => {
        /// An error that etcd returns to clients.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Error {
            $($(#[$doc])+ $name,)+
        }

        impl Error {
            /// Every error, in the order of etcd's documentation.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// Returns the text, which is the same in every version.
            pub const fn message(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }

            /// Returns the variant's name, which is etcd's constant without `ErrGRPC`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)+
                }
            }

            /// Returns the code, from 3.6 on if `has_precondition_codes`.
            const fn code_with(self, has_precondition_codes: bool) -> Code {
                match self {
                    $(Self::$name => {
                        $(if !has_precondition_codes {
                            return Code::$old;
                        })?
                        Code::$code
                    })+
                }
            }
        }
    };
}

catalogue! {
    /// A key is empty.
    EmptyKey: InvalidArgument, "etcdserver: key is not provided";
    /// `ignore_value` or `ignore_lease` is set for a key that does not exist, or an operation is empty.
    KeyNotFound: InvalidArgument, "etcdserver: key not found";
    /// `ignore_value` is set together with a value.
    ValueProvided: InvalidArgument, "etcdserver: value is provided";
    /// `ignore_lease` is set together with a lease.
    LeaseProvided: InvalidArgument, "etcdserver: lease is provided";
    /// A transaction has more operations than allowed.
    TooManyOps: InvalidArgument, "etcdserver: too many operations in txn request";
    /// A transaction writes a key twice.
    DuplicateKey: InvalidArgument, "etcdserver: duplicate key given in txn request";
    /// `client-api-version` is not valid UTF-8 (3.6).
    InvalidClientAPIVersion: InvalidArgument, "etcdserver: invalid client api version";
    /// The sort order or target is unknown (3.6).
    InvalidSortOption: InvalidArgument, "etcdserver: invalid sort option";
    /// The revision is below the compact revision.
    Compacted: OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    /// The revision does not exist yet.
    FutureRev: OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    /// The backend is over its quota.
    NoSpace: ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    /// The lease does not exist.
    LeaseNotFound: NotFound, "etcdserver: requested lease not found";
    /// The requested lease id is in use.
    LeaseExist: FailedPrecondition, "etcdserver: lease already exists";
    /// The requested TTL is above 9 000 000 000 s.
    LeaseTTLTooLarge: OutOfRange, "etcdserver: too large lease TTL";
    /// The client cancelled its watch stream.
    WatchCanceled: Cancelled, "etcdserver: watch canceled";
    /// The member to add already exists.
    MemberExist: FailedPrecondition, "etcdserver: member ID already exist";
    /// Another member uses the peer URL.
    PeerURLExist: FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// The change would leave too few started voters.
    MemberNotEnoughStarted: Unknown, "etcdserver: re-configuration failed due to not enough started members";
    /// A peer URL cannot be parsed.
    MemberBadURLs: InvalidArgument, "etcdserver: given member URLs are invalid";
    /// The member does not exist, or it was removed.
    MemberNotFound: NotFound, "etcdserver: member not found";
    /// Only a learner can be promoted.
    MemberNotLearner: FailedPrecondition, "etcdserver: can only promote a learner member";
    /// The learner lags too far behind.
    LearnerNotReady: FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    /// No more learners are allowed.
    TooManyLearners: FailedPrecondition, "etcdserver: too many learner members in cluster";
    /// A peer belongs to another cluster.
    ClusterIDMismatch: FailedPrecondition, "etcdserver: cluster ID mismatch";
    /// The log entry would be above `--max-request-bytes`.
    RequestTooLarge: InvalidArgument, "etcdserver: request is too large";
    /// Too many entries are committed but not applied.
    RequestTooManyRequests: Unknown, "etcdserver: too many requests";
    /// Auth cannot be enabled without the user root.
    RootUserNotExist: FailedPrecondition, "etcdserver: root user does not exist";
    /// Auth cannot be enabled while root lacks the role root.
    RootRoleNotExist: FailedPrecondition, "etcdserver: root user does not have root role";
    /// The user already exists.
    UserAlreadyExist: FailedPrecondition, "etcdserver: user name already exists";
    /// A user name is empty, or a request has no user.
    UserEmpty: InvalidArgument, "etcdserver: user name is empty";
    /// The user does not exist.
    UserNotFound: FailedPrecondition, "etcdserver: user name not found";
    /// The role already exists.
    RoleAlreadyExist: FailedPrecondition, "etcdserver: role name already exists";
    /// The role does not exist.
    RoleNotFound: FailedPrecondition, "etcdserver: role name not found";
    /// A role name is empty.
    RoleEmpty: InvalidArgument, "etcdserver: role name is empty";
    /// The user name or the password is wrong.
    AuthFailed: InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    /// The request to grant a permission contains none.
    PermissionNotGiven: InvalidArgument, "etcdserver: permission not given";
    /// The user does not have the permission.
    PermissionDenied: PermissionDenied, "etcdserver: permission denied";
    /// The user does not have the role to revoke.
    RoleNotGranted: FailedPrecondition, "etcdserver: role is not granted to the user";
    /// The role does not have the permission to revoke.
    PermissionNotGranted: FailedPrecondition, "etcdserver: permission is not granted to the role";
    /// Authentication is disabled.
    AuthNotEnabled: FailedPrecondition, "etcdserver: authentication is not enabled";
    /// The token is unknown or has expired.
    InvalidAuthToken: Unauthenticated, "etcdserver: invalid auth token";
    /// The change would take away root's permissions, or a permission has an invalid range.
    InvalidAuthMgmt: InvalidArgument, "etcdserver: invalid auth management";
    /// The token is older than the last change of users or roles: the client has to authenticate again.
    AuthOldRevision: InvalidArgument, "etcdserver: revision of auth store is old";
    /// There is no leader.
    NoLeader: Unavailable, "etcdserver: no leader";
    /// This member is not the leader.
    NotLeader: FailedPrecondition, "etcdserver: not leader";
    /// The leader changed while the request waited.
    LeaderChanged: Unavailable, "etcdserver: leader changed";
    /// The cluster version is too old or unknown.
    NotCapable: FailedPrecondition, before 3.6 Unavailable, "etcdserver: not capable";
    /// The server is stopping.
    Stopped: Unavailable, "etcdserver: server stopped";
    /// The request took longer than the server waits.
    Timeout: Unavailable, "etcdserver: request timed out";
    /// Like [`Self::Timeout`], soon after an election.
    TimeoutDueToLeaderFail: Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    /// Like [`Self::Timeout`], while peers were not connected.
    TimeoutDueToConnectionLost: Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    /// The member has not applied the required entries in time.
    TimeoutWaitAppliedIndex: Unavailable, "etcdserver: request timed out, waiting for the applied index took too long";
    /// Too few voters are connected for a membership change.
    Unhealthy: Unavailable, "etcdserver: unhealthy cluster";
    /// There is a CORRUPT alarm.
    Corrupt: DataLoss, "etcdserver: corrupt cluster";
    /// Learners do not serve this method.
    NotSupportedForLearner: FailedPrecondition, before 3.6 Unavailable, "etcdserver: rpc not supported for learner";
    /// The leadership cannot be transferred to that member.
    BadLeaderTransferee: FailedPrecondition, "etcdserver: bad leader transferee";
    /// The downgrade target is not a version.
    WrongDowngradeVersionFormat: InvalidArgument, "etcdserver: wrong downgrade target version format";
    /// The downgrade target is not one minor version below.
    InvalidDowngradeTargetVersion: InvalidArgument, "etcdserver: invalid downgrade target version";
    /// The cluster version is not known yet.
    ClusterVersionUnavailable: FailedPrecondition, before 3.6 Unavailable, "etcdserver: cluster version not found during downgrade";
    /// Another downgrade is in progress.
    DowngradeInProcess: FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    /// There is no downgrade to cancel.
    NoInflightDowngrade: FailedPrecondition, "etcdserver: no inflight downgrade job";
    /// The server canceled the request (3.7; before that [`Self::RequestCancelled`]).
    Canceled: Cancelled, "etcdserver: request canceled";
    /// etcd defines this error, but normally does not send it; see [`Self::ContextDeadlineExceeded`].
    DeadlineExceeded: DeadlineExceeded, "etcdserver: context deadline exceeded";

    /// The server canceled the request (3.5 and 3.6).
    RequestCancelled: Unknown, "etcdserver: request cancelled";
    /// The client canceled the request.
    ContextCanceled: Cancelled, "context canceled";
    /// The client's deadline has passed, or there was no leader for a proposal within the server's timeout.
    ContextDeadlineExceeded: DeadlineExceeded, "context deadline exceeded";
    /// The leadership was not transferred in time.
    TimeoutLeaderTransfer: Unknown, "etcdserver: request timed out, leader transfer took too long";
    /// The downgrade action is unknown.
    UnknownMethod: Unknown, "etcdserver: unknown method";
    /// A password was given for a user without one, who authenticates with a certificate.
    PasswordGivenForNoPasswordUser: Unknown, "auth: authentication failed, password was given for no password user";
    /// This member can verify tokens, but has no key to sign them.
    VerifyOnlyKey: Unknown, "auth: token signing attempted with verify-only key";
    /// The password is longer than bcrypt allows.
    PasswordTooLong: Unknown, "bcrypt: password length exceeds 72 bytes";
    /// A member that is not, or no longer, the confirmed leader cannot renew leases.
    NotPrimaryLessor: Unknown, "not a primary lessor";
    /// [`Self::UserEmpty`] from Hash, HashKV, Defragment and Snapshot of 3.5.
    MaintenanceUserEmpty: Unknown, "auth: user name is empty";
    /// [`Self::InvalidAuthToken`] from Hash, HashKV, Defragment and Snapshot of 3.5.
    MaintenanceInvalidAuthToken: Unknown, "auth: invalid auth token";
    /// [`Self::PermissionDenied`] from Hash, HashKV, Defragment and Snapshot of 3.5.
    MaintenancePermissionDenied: Unknown, "auth: permission denied";
    /// A Proclaim or Resign request has no leader key.
    ElectionLeaderMissing: Unknown, "\"leader\" field must be provided";
    /// The election has no leader.
    ElectionNoLeader: Unknown, "election: no leader";
    /// The leader key is not that of the current leader.
    ElectionNotLeader: Unknown, "election: not leader";
    /// The lease expired while the client waited for the lock.
    MutexSessionExpired: Unknown, "mutex: session is expired";
    /// RangeStream returns keys only in key order.
    RangeStreamSort: Unimplemented, "RangeStream does not support custom sort orders";
    /// RangeStream does not support limits on revisions.
    RangeStreamFilters: Unimplemented, "RangeStream does not support revision filters";
    /// A health check names an unknown service.
    UnknownService: NotFound, "unknown service";
}

impl Error {
    /// Finds an error by its exact text.
    pub fn from_message(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|error| error.message() == text)
    }

    /// Returns the status of the emulated version. The argument is its behaviour of that name: since 3.6, some errors have the code
    /// `FailedPrecondition` instead of `Unavailable`.
    pub fn status_with(self, has_precondition_codes: bool) -> Status {
        Status::new(self.code_with(has_precondition_codes), self.message())
    }

    /// Returns the code that etcd 3.`minor` sends, for clients and tests, which do not have the member's table of behaviours.
    pub const fn code(self, minor: u32) -> Code {
        self.code_with(minor >= 6)
    }

    /// Returns the status that etcd 3.`minor` answers with.
    pub fn status(self, minor: u32) -> Status {
        Status::new(self.code(minor), self.message())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for Error {}

/// Uses the codes of [`DEFAULT_MINOR`]. A server that may emulate another version uses [`Error::status_with`].
impl From<Error> for Status {
    fn from(error: Error) -> Self {
        error.status(DEFAULT_MINOR)
    }
}

#[cfg(test)]
mod tests;
