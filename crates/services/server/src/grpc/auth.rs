//! The Auth service: users, roles and authentication. Every request goes through the raft log, reads included, as in etcd.
//!
//! Passwords do not leave this module. A proposal contains the hash of a new password, and nothing of the password in a
//! login: that is compared with the hash that this member knows. If users or roles have changed by the time the login is
//! applied, the comparison is repeated.

use auth::Answer;
use auth::regrant::{Revocation, is_settled, revocation_before};
use backend::schema::auth::NAME_BYTES_MAX;
use futures_util::future::join;
use machine::Response as Applied;
use proto::authpb::{Permission, permission};
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse,
    InternalAuthenticateRequest, ResponseHeader,
};
use rpc::errors::Error;
use tonic::{Code, Status};

use super::call::Call;
use super::status;
use crate::access::{PasswordError, Passwords, TokenError};
use crate::ops::peer_status;
use crate::state::{Proposal, Server};

/// Attempts at a grant that collides with other changes of its range.
const GRANT_ATTEMPTS_MAX: usize = 10;

/// Proposes a client's request, and returns the header of the response and the state machine's answer.
async fn propose(call: &Call, op: Op) -> Result<(Option<ResponseHeader>, Answer), Status> {
    let proposed = call.server().raft.propose(Proposal::of_client(call.credentials(), op)).await;
    let answer = proposed.map_err(|refusal| status::of(&refusal))?;
    let Applied::Auth(found) = answer.response else { return Err(status::wrong_response()) };
    Ok((Some(call.server().header(answer.revision)), found))
}

/// Hashes a user's password. While authentication is on, the caller must have an identity: hashing is slow, and not for
/// anonymous callers.
async fn hash(call: &Call, user: &str, password: String) -> Result<String, Status> {
    let access = &call.server().access;
    Passwords::check(&password).map_err(|error| of_password(&error))?;
    access.require_identity(call.credentials()).await.map_err(status::of_auth)?;
    // Otherwise the duration would tell any user whether a guess is right.
    let may_compare = access.require_admin(call.credentials()).await.is_ok();
    let hash = match access.rights().login(user) {
        Ok(login) if may_compare => access.passwords.hash_again(user, password, &login).await,
        Ok(_) | Err(_) => access.passwords.hash(password).await,
    };
    hash.map_err(|error| of_password(&error))
}

/// Checks the password, proposes the login, and returns the user's token.
async fn log_in(
    server: &Server,
    request: &AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    loop {
        let login = server.access.rights().login(&request.name);
        let login = login.map_err(|refused| refuse_login(&request.name, refused))?;
        if !server.access.passwords.verify(&request.name, request.password.clone(), &login).await {
            tracing::info!(user_name = request.name, "invalid password");
            return Err(refuse_login(&request.name, auth::Error::AuthFailed));
        }
        let prefix = server.access.token_prefix();
        let op = Op::Authenticate(InternalAuthenticateRequest {
            name: request.name.clone(),
            password: String::new(),
            simple_token: prefix.clone(),
        });
        let answer =
            server.raft.propose(op.into()).await.map_err(|refusal| status::of(&refusal))?;
        let Applied::Auth(Answer::Authenticated { revision, index }) = answer.response else {
            return Err(status::wrong_response());
        };
        if revision != login.revision {
            tracing::info!("revision when password checked became stale; retrying");
            continue;
        }
        let token = server.access.token(&request.name, &prefix, index, revision);
        let token = token.map_err(|error| match error {
            TokenError::VerifyOnly => Error::VerifyOnlyKey.into(),
            TokenError::None => Status::from(Error::AuthFailed),
            TokenError::Failed => Status::new(Code::Unknown, error.to_string()),
        })?;
        tracing::debug!(
            user_name = request.name,
            token_fingerprint = crate::access::fingerprint(&token),
            "authenticated a user"
        );
        let header = Some(server.header(answer.revision));
        return Ok(AuthenticateResponse { header, token });
    }
}

/// Refuses a new name that is too long for a key of the database. Go members would stop when they apply the request.
pub(super) fn check_name(kind: &str, name: &str) -> Result<(), Status> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Status::invalid_argument(format!(
            "etcdserver: {kind} name is too long ({} bytes, the limit is {NAME_BYTES_MAX})",
            name.len()
        )));
    }
    Ok(())
}

fn refuse_login(user: &str, refused: auth::Error) -> Status {
    if refused != auth::Error::AuthNotEnabled {
        tracing::warn!(user, error = %refused, "invalid authentication was requested");
    }
    status::of_auth(refused)
}

fn of_password(error: &PasswordError) -> Status {
    Status::new(Code::Unknown, error.to_string())
}

pub(super) async fn authenticate(
    call: &Call,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    let login = async {
        call.server().raft.linearizable().await.map_err(|refusal| status::of(&refusal))?;
        log_in(call.server(), &request).await
    };
    super::hand_back::login(call, login).await
}

pub(super) async fn user_add(
    call: &Call,
    mut user: AuthUserAddRequest,
) -> Result<AuthUserAddResponse, Status> {
    let password = std::mem::take(&mut user.password);
    user.hashed_password = match user.options {
        Some(options) if options.no_password => String::new(),
        _ => hash(call, &user.name, password).await?,
    };
    let (header, _) = propose(call, Op::AuthUserAdd(user)).await?;
    Ok(AuthUserAddResponse { header })
}

pub(super) async fn user_change_password(
    call: &Call,
    mut user: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordResponse, Status> {
    let password = std::mem::take(&mut user.password);
    user.hashed_password = match password.is_empty() {
        true => Passwords::canonical(user.hashed_password),
        false => hash(call, &user.name, password).await?,
    };
    let (header, _) = propose(call, Op::AuthUserChangePassword(user)).await?;
    Ok(AuthUserChangePasswordResponse { header })
}

pub(super) async fn auth_enable(
    call: &Call,
    request: AuthEnableRequest,
) -> Result<AuthEnableResponse, Status> {
    let (header, _) = propose(call, Op::AuthEnable(request)).await?;
    Ok(AuthEnableResponse { header })
}

pub(super) async fn auth_disable(
    call: &Call,
    request: AuthDisableRequest,
) -> Result<AuthDisableResponse, Status> {
    let (header, _) = propose(call, Op::AuthDisable(request)).await?;
    Ok(AuthDisableResponse { header })
}

pub(super) async fn user_delete(
    call: &Call,
    request: AuthUserDeleteRequest,
) -> Result<AuthUserDeleteResponse, Status> {
    let (header, _) = propose(call, Op::AuthUserDelete(request)).await?;
    Ok(AuthUserDeleteResponse { header })
}

pub(super) async fn user_grant_role(
    call: &Call,
    request: AuthUserGrantRoleRequest,
) -> Result<AuthUserGrantRoleResponse, Status> {
    let (header, _) = propose(call, Op::AuthUserGrantRole(request)).await?;
    Ok(AuthUserGrantRoleResponse { header })
}

pub(super) async fn user_revoke_role(
    call: &Call,
    request: AuthUserRevokeRoleRequest,
) -> Result<AuthUserRevokeRoleResponse, Status> {
    let (header, _) = propose(call, Op::AuthUserRevokeRole(request)).await?;
    Ok(AuthUserRevokeRoleResponse { header })
}

pub(super) async fn role_add(
    call: &Call,
    request: AuthRoleAddRequest,
) -> Result<AuthRoleAddResponse, Status> {
    let (header, _) = propose(call, Op::AuthRoleAdd(request)).await?;
    Ok(AuthRoleAddResponse { header })
}

pub(super) async fn role_delete(
    call: &Call,
    request: AuthRoleDeleteRequest,
) -> Result<AuthRoleDeleteResponse, Status> {
    let (header, _) = propose(call, Op::AuthRoleDelete(request)).await?;
    Ok(AuthRoleDeleteResponse { header })
}

/// Returns whether the grant alone might not have its effect: see [`auth::regrant`].
async fn needs_revocation(server: &Server, role: &str, grant: &Permission) -> Result<bool, Status> {
    server.raft.linearizable().await.map_err(|refusal| status::of(&refusal))?;
    Ok(match revocation_before(server.access.rights().permissions_of(role), grant) {
        Revocation::Needless => false,
        Revocation::BesideEtcd => peer_status::may_run_etcd(server).await,
        Revocation::Needed => true,
    })
}

/// Proposes the revocation of a range and its grant at once. So they are normally committed together, also if the client leaves.
///
/// Returns the header of the response. After a change of the leader, the two may have been applied in the wrong order.
async fn revoke_and_grant(
    call: &Call,
    role: &str,
    grant: &Permission,
) -> Result<Option<ResponseHeader>, Status> {
    let server = call.server();
    let identity = server.access.identify(call.credentials()).await.map_err(status::of_auth)?;
    let send = async |op| {
        let proposal = Proposal::of_client(call.credentials(), op).identified_as(identity.clone());
        server.raft.propose(proposal).await.map_err(|refusal| status::of(&refusal))
    };
    let Permission { key, range_end, .. } = grant.clone();
    let revocation = AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
    let request =
        AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(grant.clone()) };
    let (revoked, granted) = join(
        send(Op::AuthRoleRevokePermission(revocation)),
        send(Op::AuthRoleGrantPermission(request)),
    )
    .await;
    // Another call may have revoked it meanwhile.
    if let Err(status) = revoked
        && status.message() != Error::PermissionNotGranted.message()
    {
        return Err(status);
    }
    Ok(Some(server.header(granted?.revision)))
}

/// Gives a range exactly this permission, or that of a grant that runs at the same time: see [`auth::regrant`].
pub(super) async fn role_grant_permission(
    call: &Call,
    request: AuthRoleGrantPermissionRequest,
) -> Result<AuthRoleGrantPermissionResponse, Status> {
    let Some(grant) = &request.perm else {
        // Apply refuses it, after its check of the caller.
        let (header, _) = propose(call, Op::AuthRoleGrantPermission(request)).await?;
        return Ok(AuthRoleGrantPermissionResponse { header });
    };
    // etcd stores an unknown type, and it grants nothing.
    let kind = permission::Type::try_from(grant.perm_type).map_err(|_| Error::InvalidAuthMgmt)?;
    let (server, role) = (call.server(), request.name.as_str());
    let is_done = || is_settled(server.access.rights().permissions_of(role), grant);
    for _ in 0..GRANT_ATTEMPTS_MAX {
        let header = if needs_revocation(server, role, grant).await? {
            revoke_and_grant(call, role, grant).await?
        } else {
            propose(call, Op::AuthRoleGrantPermission(request.clone())).await?.0
        };
        // If both calls started over at once, they would collide again. So a grant of read goes first.
        if kind != permission::Type::Read && !is_done() {
            tokio::time::sleep(server.config.heartbeat).await;
        }
        if is_done() {
            return Ok(AuthRoleGrantPermissionResponse { header });
        }
    }
    Err(Status::aborted("etcdserver: other requests keep changing this permission; grant it again"))
}

pub(super) async fn role_revoke_permission(
    call: &Call,
    request: AuthRoleRevokePermissionRequest,
) -> Result<AuthRoleRevokePermissionResponse, Status> {
    let (header, _) = propose(call, Op::AuthRoleRevokePermission(request)).await?;
    Ok(AuthRoleRevokePermissionResponse { header })
}

pub(super) async fn auth_status(
    call: &Call,
    request: AuthStatusRequest,
) -> Result<AuthStatusResponse, Status> {
    let (header, answer) = propose(call, Op::AuthStatus(request)).await?;
    let Answer::Status { is_enabled: enabled, revision: auth_revision } = answer else {
        return Err(status::wrong_response());
    };
    Ok(AuthStatusResponse { header, enabled, auth_revision })
}

pub(super) async fn user_get(
    call: &Call,
    request: AuthUserGetRequest,
) -> Result<AuthUserGetResponse, Status> {
    let (header, answer) = propose(call, Op::AuthUserGet(request)).await?;
    let Answer::Roles(roles) = answer else { return Err(status::wrong_response()) };
    Ok(AuthUserGetResponse { header, roles })
}

pub(super) async fn user_list(
    call: &Call,
    request: AuthUserListRequest,
) -> Result<AuthUserListResponse, Status> {
    let (header, answer) = propose(call, Op::AuthUserList(request)).await?;
    let Answer::Users(users) = answer else { return Err(status::wrong_response()) };
    Ok(AuthUserListResponse { header, users })
}

pub(super) async fn role_get(
    call: &Call,
    request: AuthRoleGetRequest,
) -> Result<AuthRoleGetResponse, Status> {
    let (header, answer) = propose(call, Op::AuthRoleGet(request)).await?;
    let Answer::Permissions(perm) = answer else { return Err(status::wrong_response()) };
    Ok(AuthRoleGetResponse { header, perm })
}

pub(super) async fn role_list(
    call: &Call,
    request: AuthRoleListRequest,
) -> Result<AuthRoleListResponse, Status> {
    let (header, answer) = propose(call, Op::AuthRoleList(request)).await?;
    let Answer::Roles(roles) = answer else { return Err(status::wrong_response()) };
    Ok(AuthRoleListResponse { header, roles })
}

#[cfg(test)]
mod tests;
