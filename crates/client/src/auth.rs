//! Authentication calls, one for each method of the service.

use proto::etcdserverpb as pb;
use rpc::etcdserverpb::auth_client::AuthClient;

use crate::client::{Client, call};
use crate::error::Result;

/// Defines calls that only send a request.
macro_rules! calls {
    ($($(#[$doc:meta])* $name:ident($policy:ident, $request:ident) -> $response:ident;)*) => {
        impl Client {
            $($(#[$doc])*
            pub async fn $name(&self, request: pb::$request) -> Result<pb::$response> {
                call!(self, $policy, AuthClient::$name, request).await
            })*
        }
    };
}

calls! {
    /// Turns authentication on.
    auth_enable(NonRepeatable, AuthEnableRequest) -> AuthEnableResponse;
    /// Turns authentication off.
    auth_disable(NonRepeatable, AuthDisableRequest) -> AuthDisableResponse;
    /// Returns whether authentication is on.
    auth_status(Repeatable, AuthStatusRequest) -> AuthStatusResponse;
    /// Exchanges a password for a token. Clients with a user do so by themselves.
    authenticate(Repeatable, AuthenticateRequest) -> AuthenticateResponse;
    /// Adds a user.
    user_add(NonRepeatable, AuthUserAddRequest) -> AuthUserAddResponse;
    /// Returns the roles of a user.
    user_get(Repeatable, AuthUserGetRequest) -> AuthUserGetResponse;
    /// Lists the users.
    user_list(Repeatable, AuthUserListRequest) -> AuthUserListResponse;
    /// Deletes a user.
    user_delete(NonRepeatable, AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    /// Changes a user's password.
    user_change_password(NonRepeatable, AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse;
    /// Grants a role to a user.
    user_grant_role(NonRepeatable, AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    /// Revokes a role from a user.
    user_revoke_role(NonRepeatable, AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    /// Adds a role.
    role_add(NonRepeatable, AuthRoleAddRequest) -> AuthRoleAddResponse;
    /// Returns the permissions of a role.
    role_get(Repeatable, AuthRoleGetRequest) -> AuthRoleGetResponse;
    /// Lists the roles.
    role_list(Repeatable, AuthRoleListRequest) -> AuthRoleListResponse;
    /// Deletes a role.
    role_delete(NonRepeatable, AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    /// Grants a role a permission for a key range.
    role_grant_permission(NonRepeatable, AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse;
    /// Revokes a role's permission for a key range.
    role_revoke_permission(NonRepeatable, AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
}
