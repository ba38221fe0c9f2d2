//! Users and roles of the v2 API, and what they allow.
//!
//! They are JSON values below `/2` ([`records`]), and have nothing to do with the users of the v3 API. Without a password, the role
//! `guest` applies. Everything is allowed until authentication is enabled.
//!
//! Upstream: `server/etcdserver/api/v2auth`, `v2http/client_auth.go` (3.5.36).

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use auth::Login;
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use backend::schema::to_go_json;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::keys::{header_text, is_read};
use super::{Api, Code, Failure, records};
use crate::access::{ConnectionInfo, basic_auth};
use crate::state::Server;
use crate::state::v2::record::Directory::{self, Roles, Users};
use crate::state::v2::record::Record;

/// The role that may do everything.
pub(super) const ROOT: &str = "root";
/// The role of clients without a password.
const GUEST: &str = "guest";

/// A user. Serializes to etcd's form in the store and in responses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct User {
    pub(super) user: String,
    /// The bcrypt hash in the store, the password in requests.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) password: String,
    pub(super) roles: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_empty")]
    pub(super) grant: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_empty")]
    pub(super) revoke: Option<Vec<String>>,
}

fn is_empty(names: &Option<Vec<String>>) -> bool {
    names.as_ref().is_none_or(Vec::is_empty)
}

/// A role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Role {
    pub(super) role: String,
    pub(super) permissions: Permissions,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) grant: Option<Permissions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) revoke: Option<Permissions>,
}

/// The rights of a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Permissions {
    kv: KeyPermissions,
}

/// Patterns of keys: a whole key, or its beginning and `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct KeyPermissions {
    read: Option<Vec<String>>,
    write: Option<Vec<String>>,
}

impl Permissions {
    pub(super) fn is_empty(&self) -> bool {
        is_empty(&self.kv.read) && is_empty(&self.kv.write)
    }

    fn all() -> Self {
        let all = Some(vec!["/*".to_owned()]);
        Self { kv: KeyPermissions { read: all.clone(), write: all } }
    }

    fn granted(&self, new: &Self) -> Result<Self, Failure> {
        let add = |old: &Option<Vec<String>>, new: &Option<Vec<String>>, kind: &str| {
            let mut patterns: BTreeSet<String> = old.iter().flatten().cloned().collect();
            for pattern in new.iter().flatten() {
                if !patterns.insert(pattern.clone()) {
                    let why = format!("Granting duplicate {kind} permission {pattern}");
                    return Err(refused(StatusCode::CONFLICT, &why));
                }
            }
            Ok(Some(patterns.into_iter().collect()))
        };
        let read = add(&self.kv.read, &new.kv.read, "read")?;
        Ok(Self {
            kv: KeyPermissions { read, write: add(&self.kv.write, &new.kv.write, "write")? },
        })
    }

    fn revoked(&self, gone: &Self) -> Self {
        let remove = |old: &Option<Vec<String>>, gone: &Option<Vec<String>>| {
            let mut patterns: BTreeSet<String> = old.iter().flatten().cloned().collect();
            patterns.retain(|pattern| !gone.iter().flatten().any(|gone| gone == pattern));
            Some(patterns.into_iter().collect())
        };
        let read = remove(&self.kv.read, &gone.kv.read);
        Self { kv: KeyPermissions { read, write: remove(&self.kv.write, &gone.kv.write) } }
    }
}

impl Role {
    pub(super) fn root() -> Self {
        Self { role: ROOT.to_owned(), permissions: Permissions::all(), ..Self::default() }
    }

    /// Whether the role allows to read or write this key, and with `is_recursive` all keys below it.
    fn allows(&self, key: &str, is_read: bool, is_recursive: bool) -> bool {
        let KeyPermissions { read, write } = &self.permissions.kv;
        let patterns = if is_read { read } else { write };
        self.role == ROOT
            || patterns.iter().flatten().any(|pattern| match pattern.strip_suffix('*') {
                Some(start) => key.starts_with(start),
                None => !is_recursive && key == pattern,
            })
    }
}

/// The method and the credentials of a request.
#[derive(Debug)]
pub(super) struct Requester {
    method: Method,
    /// The header of a request with a password.
    authorization: String,
    /// The common name of the client's certificate.
    common_name: Option<Arc<str>>,
    /// The hash that the password has matched. A watch is checked before each event, and bcrypt is slow.
    matched_hash: OnceLock<String>,
}

impl Requester {
    pub(super) fn of(request: &Request) -> Self {
        let info = request.extensions().get::<ConnectionInfo>();
        Self {
            method: request.method().clone(),
            authorization: header_text(request.headers(), header::AUTHORIZATION).to_owned(),
            common_name: info.and_then(|info| info.common_name.clone()),
            matched_hash: OnceLock::new(),
        }
    }

    /// Returns the user if there is a password or a certificate, and it is right.
    async fn user(&self, api: Api<'_>) -> Option<User> {
        self.verify(api.server).await.inspect(|found| {
            api.audited.user.get_or_init(|| found.user.clone());
        })
    }

    /// Returns the name under which `--rate-limits` count the request, once it is authorised.
    pub(super) fn name<'a>(&'a self, api: Api<'a>) -> Option<&'a str> {
        api.audited.user.get().map(String::as_str).or(self.common_name.as_deref())
    }

    async fn verify(&self, server: &Server) -> Option<User> {
        let user_named = |name: &str| peek::<User>(server, Users, name).map(with_root_role);
        if self.authorization.is_empty() {
            let name = self.common_name.as_deref()?;
            return if server.config.client_tls.client_cert_auth { user_named(name) } else { None };
        }
        let Some((name, password)) = basic_auth(&self.authorization) else {
            tracing::warn!("malformed basic auth encoding");
            return None;
        };
        let user = user_named(&name)?;
        if let Some(matched) = self.matched_hash.get() {
            return (*matched == user.password).then_some(user);
        }
        let login = Login { hash: user.password.clone().into(), revision: 0 };
        if server.access.passwords.verify(&name, password, &login).await {
            self.matched_hash.get_or_init(|| user.password.clone());
            return Some(user);
        }
        tracing::warn!(user_name = name, "incorrect password");
        None
    }

    /// Whether the request may read or write a key while authentication is enabled. `user` is the result of [`Self::verify`].
    fn allows(&self, server: &Server, user: Option<User>, key: &str, is_recursive: bool) -> bool {
        let role_allows = |name: &str, is_recursive: bool| {
            name == ROOT
                || peek::<Role>(server, Roles, name)
                    .is_some_and(|role| role.allows(key, is_read(&self.method), is_recursive))
        };
        let Some(user) = user else {
            // etcd does not ask whether the request is recursive here.
            return self.authorization.is_empty() && role_allows(GUEST, false);
        };
        if user.roles.iter().flatten().any(|name| role_allows(name, is_recursive)) {
            return true;
        }
        tracing::warn!(user_name = user.user, key, "invalid access for user on key");
        false
    }
}

/// Reads a user or a role from this member's state. One that cannot be read permits nothing, like one that does not exist.
fn peek<T: DeserializeOwned>(server: &Server, directory: Directory, name: &str) -> Option<T> {
    let value = records::peek(server, &Record::named(directory, name)?).ok()??;
    serde_json::from_str(&value).ok()
}

/// Whether a client may read or write a key.
pub(super) async fn has_key_access(
    api: Api<'_>,
    requester: &Requester,
    key: &str,
    is_recursive: bool,
) -> Result<bool, Failure> {
    if !is_enabled(api).await? {
        return Ok(true);
    }
    let user = requester.user(api).await;
    Ok(requester.allows(api.server, user, key, is_recursive))
}

/// The client of an open watch, and its key.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) server: Arc<Server>,
    pub(super) requester: Requester,
    pub(super) key: String,
    pub(super) is_recursive: bool,
}

impl Watcher {
    /// Whether the client could begin the same watch now.
    pub(super) async fn is_allowed(&self) -> bool {
        let is_enabled = match records::peek(&self.server, &Record::enabled()) {
            Ok(switch) => switch.is_some_and(|value| value == "true"),
            Err(failure) => {
                tracing::warn!(error = ?failure, "ending a v2 watch whose permission cannot be read");
                return false;
            }
        };
        if !is_enabled {
            return true;
        }
        let user = self.requester.verify(&self.server).await;
        self.requester.allows(&self.server, user, &self.key, self.is_recursive)
    }
}

/// Waits until this member has all committed changes of users and roles. No member checks a v2 request when it applies the entry, so a
/// request that goes through the log needs this before its check.
async fn catch_up(api: Api<'_>) -> Result<(), Failure> {
    // With the keys in the v3 store, `is_enabled` waits.
    if api.over_v3.is_some() {
        return Ok(());
    }
    let caught_up = api.server.raft.catch_up_under_one_leader().await;
    caught_up.map_err(|refusal| Failure::Raft(crate::grpc::text_of(&refusal)))
}

/// The same for a request for a key. It does not wait unless this member knows the user root, without whom authentication cannot be on.
///
/// So a member that has missed both the creation of root and `auth enable` still admits a write. The entry names no user, so neither the
/// leader nor apply can refuse it.
pub(super) async fn catch_up_for_key(api: Api<'_>) -> Result<(), Failure> {
    if peek::<User>(api.server, Users, ROOT).is_some() { catch_up(api).await } else { Ok(()) }
}

/// Refuses a client that may not change members, users and roles.
pub(super) async fn check_root(api: Api<'_>, requester: &Requester) -> Result<(), Failure> {
    if !is_read(&requester.method) {
        catch_up(api).await?;
    }
    if !is_enabled(api).await? {
        return Ok(());
    }
    let user = requester.user(api).await;
    let roles = user.and_then(|user| user.roles).unwrap_or_default();
    if roles.iter().any(|role| role == ROOT) {
        return Ok(());
    }
    Err(Failure::Message(StatusCode::UNAUTHORIZED, "Insufficient credentials".to_owned()))
}

/// The same for requests that may only read.
pub(super) async fn check_root_to_write(
    api: Api<'_>,
    requester: &Requester,
) -> Result<(), Failure> {
    if is_read(&requester.method) { Ok(()) } else { check_root(api, requester).await }
}

pub(super) fn refused(status: StatusCode, why: &str) -> Failure {
    Failure::Message(status, format!("auth: {why}"))
}

/// Whether authentication is enabled. Every check of a client begins with this.
pub(super) async fn is_enabled(api: Api<'_>) -> Result<bool, Failure> {
    Ok(records::read_current(api, &Record::enabled()).await?.is_some_and(|value| value == "true"))
}

fn is_missing(failure: &Failure) -> bool {
    matches!(failure, Failure::Store(error) if error.code == Code::KeyNotFound)
}

fn exists(failure: &Failure) -> bool {
    matches!(failure, Failure::Store(error) if error.code == Code::KeyExists)
}

/// Reads a user or a role; `None` if it does not exist or its name is invalid.
async fn read<T: DeserializeOwned>(
    api: Api<'_>,
    directory: Directory,
    name: &str,
    is_quorum: bool,
) -> Result<Option<T>, Failure> {
    let Some(record) = Record::named(directory, name) else { return Ok(None) };
    let value = records::read(api, &record, is_quorum).await?;
    let decoded = value.map(|value| serde_json::from_str(&value)).transpose();
    decoded.map_err(|error| Failure::Raft(error.to_string()))
}

/// Returns the record for a name, or refuses the name.
fn record(directory: Directory, name: &str) -> Result<Record, Failure> {
    Record::named(directory, name)
        .ok_or_else(|| refused(StatusCode::BAD_REQUEST, &format!("Invalid name {name:?}.")))
}

/// Writes a record, which must exist or must not.
async fn write(
    api: Api<'_>,
    record: Record,
    value: &impl Serialize,
    is_present: bool,
) -> Result<(), Failure> {
    records::write(api, &record, Some(to_go_json(value)), is_present).await
}

/// Returns the names of all users.
pub(super) fn users(api: Api<'_>) -> Result<Vec<String>, Failure> {
    records::names(api, Users)
}

/// Returns the names of all roles.
pub(super) fn roles(api: Api<'_>) -> Result<Vec<String>, Failure> {
    let mut roles = records::names(api, Roles)?;
    roles.push(ROOT.to_owned());
    roles.sort_unstable();
    Ok(roles)
}

/// Returns a user with the hash of the password. The user `root` always has the role `root`.
pub(super) async fn user(api: Api<'_>, name: &str, is_quorum: bool) -> Result<User, Failure> {
    let user = read(api, Users, name, is_quorum).await?.map(with_root_role);
    user.ok_or_else(|| refused(StatusCode::NOT_FOUND, &format!("User {name} does not exist.")))
}

fn with_root_role(mut user: User) -> User {
    let roles = user.roles.iter().flatten();
    if user.user == ROOT && !roles.into_iter().any(|role| role == ROOT) {
        user.roles.get_or_insert_default().push(ROOT.to_owned());
    }
    user
}

/// Returns a role.
pub(super) async fn role(api: Api<'_>, name: &str, is_quorum: bool) -> Result<Role, Failure> {
    if name == ROOT {
        return Ok(Role::root());
    }
    let role = read(api, Roles, name, is_quorum).await?;
    role.ok_or_else(|| refused(StatusCode::NOT_FOUND, &format!("Role {name} does not exist.")))
}

async fn hashed(api: Api<'_>, password: &str) -> Result<String, Failure> {
    let hash = api.server.access.passwords.hash(password.to_owned()).await;
    let hash = hash.map_err(|error| Failure::Raft(error.to_string()))?;
    let bytes = BASE64_STANDARD.decode(hash).map_err(|error| Failure::Raft(error.to_string()))?;
    String::from_utf8(bytes).map_err(|error| Failure::Raft(error.to_string()))
}

/// Creates a user.
pub(super) async fn create_user(api: Api<'_>, user: User) -> Result<User, Failure> {
    let mut user = with_root_role(user);
    let name = user.user.clone();
    if user.password.is_empty() {
        let why = format!("Cannot create user {name} with an empty password");
        return Err(refused(StatusCode::BAD_REQUEST, &why));
    }
    for role in user.roles.iter().flatten() {
        record(Roles, role)?;
    }
    user.password = hashed(api, &user.password).await?;
    write(api, record(Users, &name)?, &user, false).await.map_err(|failure| {
        if exists(&failure) {
            refused(StatusCode::CONFLICT, &format!("User {name} already exists."))
        } else {
            failure
        }
    })?;
    tracing::info!(user_name = name, "created a user");
    Ok(user)
}

/// Changes the password and the roles of a user.
pub(super) async fn update_user(api: Api<'_>, change: User) -> Result<User, Failure> {
    let name = change.user.clone();
    let old = user(api, &name, true).await?;
    let mut new = User { user: name.clone(), password: old.password.clone(), ..User::default() };
    if !change.password.is_empty() {
        new.password = hashed(api, &change.password).await?;
    }
    let mut roles: BTreeSet<String> = old.roles.iter().flatten().cloned().collect();
    for role in change.grant.into_iter().flatten() {
        record(Roles, &role)?;
        if !roles.insert(role.clone()) {
            let why = format!("Granting duplicate role {role} for user {name}");
            return Err(refused(StatusCode::CONFLICT, &why));
        }
    }
    for role in change.revoke.into_iter().flatten() {
        if !roles.remove(&role) {
            let why = format!("Revoking ungranted role {role} for user {name}");
            return Err(refused(StatusCode::CONFLICT, &why));
        }
    }
    new.roles = Some(roles.into_iter().collect());
    if new == old {
        let why = "User not updated. Use grant/revoke/password to update the user.";
        return Err(refused(StatusCode::BAD_REQUEST, why));
    }
    write(api, record(Users, &name)?, &new, true).await?;
    tracing::info!(user_name = name, "updated a user");
    Ok(new)
}

/// Deletes a user.
pub(super) async fn delete_user(api: Api<'_>, name: &str) -> Result<(), Failure> {
    if name == ROOT && is_enabled(api).await? {
        let why = "Cannot delete root user while auth is enabled.";
        return Err(refused(StatusCode::FORBIDDEN, why));
    }
    records::write(api, &record(Users, name)?, None, true).await.map_err(|failure| {
        if is_missing(&failure) {
            refused(StatusCode::NOT_FOUND, &format!("User {name} does not exist"))
        } else {
            failure
        }
    })?;
    tracing::info!(user_name = name, "deleted a user");
    Ok(())
}

fn check_not_root(name: &str) -> Result<(), Failure> {
    if name == ROOT {
        let why = format!("Cannot modify role {name}: is root role.");
        return Err(refused(StatusCode::FORBIDDEN, &why));
    }
    Ok(())
}

/// Creates a role.
pub(super) async fn create_role(api: Api<'_>, role: &Role) -> Result<(), Failure> {
    let name = &role.role;
    check_not_root(name)?;
    write(api, record(Roles, name)?, role, false).await.map_err(|failure| {
        if exists(&failure) {
            refused(StatusCode::CONFLICT, &format!("Role {name} already exists."))
        } else {
            failure
        }
    })?;
    tracing::info!(role_name = name, "created a new role");
    Ok(())
}

/// Grants permissions to a role and revokes others.
pub(super) async fn update_role(api: Api<'_>, change: Role) -> Result<Role, Failure> {
    let name = &change.role;
    check_not_root(name)?;
    let old = role(api, name, true).await?;
    let mut permissions = old.permissions.clone();
    if let Some(grant) = &change.grant {
        permissions = permissions.granted(grant)?;
    }
    if let Some(revoke) = &change.revoke {
        permissions = permissions.revoked(revoke);
    }
    let new = Role { role: name.clone(), permissions, ..Role::default() };
    if new == old {
        let why = "Role not updated. Use grant/revoke to update the role.";
        return Err(refused(StatusCode::BAD_REQUEST, why));
    }
    write(api, record(Roles, name)?, &new, true).await?;
    tracing::info!(role_name = name, "updated a new role");
    Ok(new)
}

/// Deletes a role.
pub(super) async fn delete_role(api: Api<'_>, name: &str) -> Result<(), Failure> {
    check_not_root(name)?;
    records::write(api, &record(Roles, name)?, None, true).await.map_err(|failure| {
        if is_missing(&failure) {
            refused(StatusCode::NOT_FOUND, &format!("Role {name} doesn't exist."))
        } else {
            failure
        }
    })
}

/// Enables authentication. There must be a user `root`. The role `guest` is created if it is missing.
pub(super) async fn enable(api: Api<'_>) -> Result<(), Failure> {
    if is_enabled(api).await? {
        return Err(refused(StatusCode::CONFLICT, "already enabled"));
    }
    if user(api, ROOT, true).await.is_err() {
        return Err(refused(StatusCode::CONFLICT, "No root user available, please create one"));
    }
    if role(api, GUEST, true).await.is_err() {
        let guest = Role { role: GUEST.to_owned(), ..Role::root() };
        create_role(api, &guest).await?;
    }
    write(api, Record::enabled(), &true, true).await?;
    tracing::info!("enabled auth");
    Ok(())
}

/// Disables authentication.
pub(super) async fn disable(api: Api<'_>) -> Result<(), Failure> {
    if !is_enabled(api).await? {
        return Err(refused(StatusCode::CONFLICT, "already disabled"));
    }
    write(api, Record::enabled(), &false, true).await?;
    tracing::info!("disabled auth");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_basic_auth_is_read_as_in_go() {
        let pair = |name: &str, password: &str| Some((name.to_owned(), password.to_owned()));
        assert_eq!(basic_auth("Basic cm9vdDphOmI="), pair("root", "a:b"));
        assert_eq!(basic_auth("basic Og=="), pair("", ""));
        for wrong in ["", "Basic", "Basic cm9vdA==", "Bearer cm9vdDphOmI=", "Basic ?"] {
            assert_eq!(basic_auth(wrong), None, "{wrong}");
        }
    }
}
