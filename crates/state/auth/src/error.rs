//! Errors of authentication and authorization.

/// Why a request is rejected. `rpc::errors` has the codes and texts for clients, under the same names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Authentication cannot be enabled without the user root.
    #[error("root user does not exist")]
    RootUserNotExist,
    /// Authentication cannot be enabled while root lacks the role root.
    #[error("root user does not have root role")]
    RootRoleNotExist,
    /// The user already exists.
    #[error("user already exists")]
    UserAlreadyExist,
    /// The user name is empty, or the request has no user.
    #[error("user name is empty")]
    UserEmpty,
    /// The user does not exist.
    #[error("user not found")]
    UserNotFound,
    /// The role already exists.
    #[error("role already exists")]
    RoleAlreadyExist,
    /// The role does not exist.
    #[error("role not found")]
    RoleNotFound,
    /// The role name is empty.
    #[error("role name is empty")]
    RoleEmpty,
    /// The user does not exist, or the password is wrong.
    #[error("authentication failed, invalid user ID or password")]
    AuthFailed,
    /// A password was given for a user who has none. As in etcd, also the error for a hash that is not base64.
    #[error("authentication failed, password was given for no password user")]
    PasswordGivenForNoPasswordUser,
    /// The request to grant a permission contains none.
    #[error("permission not given")]
    PermissionNotGiven,
    /// The user does not have the permission.
    #[error("permission denied")]
    PermissionDenied,
    /// The user does not have the role.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// The role does not have the permission.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// Authentication is disabled.
    #[error("authentication is not enabled")]
    AuthNotEnabled,
    /// The token is unknown, expired or malformed.
    #[error("invalid auth token")]
    InvalidAuthToken,
    /// The change would take away root's permissions, or the permission has an invalid key range. Also the error for a
    /// name in the log that is too long for the database.
    #[error("invalid auth management")]
    InvalidAuthMgmt,
    /// The caller was authenticated before the last change of users or roles.
    #[error("revision in header is old")]
    AuthOldRevision,
}
