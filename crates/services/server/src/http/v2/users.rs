//! `/v2/auth`: users, roles, and whether authentication is enabled.

use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::auth::{self, Permissions, Requester, Role, User, check_root, check_root_to_write};
use super::form::has_utf8_path;
use super::{Api, Failure, json_line, not_found, refuse_method};

/// A user with the content of the roles.
#[derive(Debug, Serialize)]
struct UserWithRoles {
    user: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<Role>,
}

/// Answers a request. `rest` is the path after `/v2/auth`.
pub(super) async fn answer(api: Api<'_>, rest: &str, request: Request) -> Response {
    let requester = Requester::of(&request);
    let parts: Vec<&str> = rest.trim_end_matches('/').split('/').skip(1).collect();
    let allowed = match parts[..] {
        ["enable"] if !rest.ends_with('/') => "GET,PUT,DELETE",
        ["users" | "roles"] => "GET",
        ["users" | "roles", _] => "GET,PUT,DELETE",
        ["users" | "roles", ..] => {
            let why = "Invalid path".to_owned();
            return Failure::Message(StatusCode::BAD_REQUEST, why).into_response();
        }
        _ => return not_found(),
    };
    if let Some(refused) = refuse_method(request.method(), allowed) {
        return refused;
    }
    if !has_utf8_path(&request) {
        return wrong("The name is not valid UTF-8").into_response();
    }
    let admitted = match parts[..] {
        ["enable"] => check_root_to_write(api, &requester).await,
        _ => check_root(api, &requester).await,
    };
    if let Err(failure) = admitted {
        return failure.into_response();
    }
    let answered = match parts[..] {
        ["enable"] => enable(api, request.method()).await,
        ["users"] => users(api).await,
        ["roles"] => roles(api).await,
        ["users", name] => user(api, name, request).await,
        [_, name] => role(api, name, request).await,
        _ => Ok(not_found()),
    };
    api.with_cluster_id(answered.unwrap_or_else(Failure::into_response))
}

/// A response without a body.
fn done() -> Response {
    (StatusCode::OK, [(header::CONTENT_TYPE, "application/json")]).into_response()
}

async fn read_json<T: DeserializeOwned>(api: Api<'_>, request: Request) -> Result<T, Failure> {
    let invalid = || wrong("Invalid JSON in request body.");
    let body = api.read_body(request).await.map_err(|error| error.into_failure(|_| invalid()))?;
    // Like Go, read the first value and ignore the rest.
    let first = serde_json::Deserializer::from_slice(&body).into_iter().next();
    first.and_then(Result::ok).ok_or_else(invalid)
}

fn wrong(why: &str) -> Failure {
    Failure::Message(StatusCode::BAD_REQUEST, why.to_owned())
}

async fn enable(api: Api<'_>, method: &Method) -> Result<Response, Failure> {
    #[derive(Serialize)]
    struct Enabled {
        enabled: bool,
    }
    match *method {
        Method::PUT => auth::enable(api).await.map(|()| done()),
        Method::DELETE => auth::disable(api).await.map(|()| done()),
        _ => Ok(json_line(StatusCode::OK, &Enabled { enabled: auth::is_enabled(api).await? })),
    }
}

async fn users(api: Api<'_>) -> Result<Response, Failure> {
    #[derive(Serialize)]
    struct Users {
        /// `null` without users.
        users: Option<Vec<UserWithRoles>>,
    }
    let mut users = None;
    for name in auth::users(api)? {
        let User { user, roles, .. } = auth::user(api, &name, false).await?;
        let mut found = Vec::new();
        for name in roles.iter().flatten() {
            // A role may have been deleted.
            found.extend(auth::role(api, name, false).await);
        }
        users.get_or_insert_with(Vec::new).push(UserWithRoles { user, roles: found });
    }
    Ok(json_line(StatusCode::OK, &Users { users }))
}

async fn roles(api: Api<'_>) -> Result<Response, Failure> {
    #[derive(Serialize)]
    struct Roles {
        roles: Vec<Role>,
    }
    let mut roles = Vec::new();
    for name in auth::roles(api)? {
        roles.push(auth::role(api, &name, false).await?);
    }
    Ok(json_line(StatusCode::OK, &Roles { roles }))
}

async fn user(api: Api<'_>, name: &str, request: Request) -> Result<Response, Failure> {
    match *request.method() {
        Method::PUT => put_user(api, name, read_json(api, request).await?).await,
        Method::DELETE => auth::delete_user(api, name).await.map(|()| done()),
        _ => {
            let User { user, roles: names, .. } = auth::user(api, name, false).await?;
            let mut roles = Vec::new();
            for name in names.iter().flatten() {
                roles.push(auth::role(api, name, false).await?);
            }
            Ok(json_line(StatusCode::OK, &UserWithRoles { user, roles }))
        }
    }
}

async fn put_user(api: Api<'_>, name: &str, given: User) -> Result<Response, Failure> {
    if given.user != name {
        return Err(wrong("User JSON name does not match the name in the URL"));
    }
    let has_some = |names: &Option<Vec<String>>| names.as_ref().is_some_and(|n| !n.is_empty());
    let has_roles = has_some(&given.roles);
    let is_change = has_some(&given.grant) || has_some(&given.revoke);
    let (status, user) = if is_change && has_roles {
        return Err(wrong("User JSON contains both roles and grant/revoke"));
    } else if is_change {
        (StatusCode::OK, auth::update_user(api, given).await?)
    } else if has_roles {
        (StatusCode::OK, auth::create_user(api, given).await?)
    } else if auth::user(api, name, true).await.is_ok() {
        (StatusCode::OK, auth::update_user(api, given).await?)
    } else {
        (StatusCode::CREATED, auth::create_user(api, given).await?)
    };
    Ok(json_line(status, &User { password: String::new(), ..user }))
}

async fn role(api: Api<'_>, name: &str, request: Request) -> Result<Response, Failure> {
    match *request.method() {
        Method::PUT => put_role(api, name, read_json(api, request).await?).await,
        Method::DELETE => auth::delete_role(api, name).await.map(|()| done()),
        _ => Ok(json_line(StatusCode::OK, &auth::role(api, name, false).await?)),
    }
}

async fn put_role(api: Api<'_>, name: &str, given: Role) -> Result<Response, Failure> {
    if given.role != name {
        return Err(wrong("Role JSON name does not match the name in the URL"));
    }
    let has_some = |rights: &Option<Permissions>| rights.as_ref().is_some_and(|r| !r.is_empty());
    if !has_some(&given.grant) && !has_some(&given.revoke) {
        auth::create_role(api, &given).await?;
        return Ok(json_line(StatusCode::CREATED, &given));
    }
    if !given.permissions.is_empty() {
        return Err(wrong("Role JSON contains both permissions and grant/revoke"));
    }
    Ok(json_line(StatusCode::OK, &auth::update_role(api, given).await?))
}
