//! Reads and writes users, roles and the authentication switch: in the v2 store, or with `--experimental-enable-v2v3` in both stores
//! ([`UsersOverV3`]).

use std::sync::atomic::Ordering;

use v2store::AUTH;

use super::{Api, Code, Error, Failure, V2Request};
use crate::state::Server;
use crate::state::v2::record::{Directory, Record};
use crate::state::v2::users::UsersOverV3;

/// Reads a record from this member's state, or with `is_quorum` from the cluster's.
pub(super) async fn read(
    api: Api<'_>,
    record: &Record,
    is_quorum: bool,
) -> Result<Option<String>, Failure> {
    if let Some(users) = UsersOverV3::new(&api.server.raft, &api.server.storage) {
        if is_quorum {
            users.catch_up().await?;
        }
        return Ok(users.get(record)?);
    }
    let method = if is_quorum { "QGET" } else { "GET" }.to_owned();
    match api.execute(V2Request { method, path: record.path(), ..V2Request::default() }).await {
        Ok(event) => Ok(event.node.as_ref().and_then(|node| node.value.clone())),
        Err(Failure::Store(error)) if error.code == Code::KeyNotFound => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Reads a record from this member's state, for a permission check.
pub(super) fn peek(server: &Server, record: &Record) -> Result<Option<String>, Failure> {
    if let Some(users) = UsersOverV3::new(&server.raft, &server.storage) {
        return Ok(users.get(record)?);
    }
    Ok(server.storage.v2.as_deref().and_then(|v2| v2.peek(&record.path())))
}

/// Reads a record that is as recent as a read of a key would be: keys in the v3 store are always read with a quorum.
pub(super) async fn read_current(api: Api<'_>, record: &Record) -> Result<Option<String>, Failure> {
    read(api, record, api.over_v3.is_some()).await
}

/// Returns the sorted names in a directory.
pub(super) fn names(api: Api<'_>, directory: Directory) -> Result<Vec<String>, Failure> {
    if let Some(users) = UsersOverV3::new(&api.server.raft, &api.server.storage) {
        return Ok(users.names(directory)?);
    }
    let event = match api.v2.get(&directory.path(), false) {
        Err(error) if error.code == Code::KeyNotFound => return Ok(Vec::new()),
        found => found?,
    };
    let nodes = event.node.iter().flat_map(|node| &node.nodes);
    Ok(nodes.filter_map(|node| Some(node.key.rsplit_once('/')?.1.to_owned())).collect())
}

/// Writes a record, or deletes it if `value` is `None`. It must exist, or must not.
pub(super) async fn write(
    api: Api<'_>,
    record: &Record,
    value: Option<String>,
    is_present: bool,
) -> Result<(), Failure> {
    ensure_directories(api).await?;
    if let Some(users) = UsersOverV3::new(&api.server.raft, &api.server.storage) {
        if users.write(record, value.as_deref(), is_present).await? {
            return Ok(());
        }
        let code = if is_present { Code::KeyNotFound } else { Code::KeyExists };
        return Err(Error::new(code, record.path(), 0).into());
    }
    let request = V2Request {
        method: if value.is_some() { "PUT" } else { "DELETE" }.to_owned(),
        path: record.path(),
        val: value.unwrap_or_default(),
        prev_exist: Some(is_present),
        ..V2Request::default()
    };
    api.execute(request).await.map(drop)
}

/// Creates the directories and the switch in the v2 store, unless they exist.
async fn ensure_directories(api: Api<'_>) -> Result<(), Failure> {
    let is_known = &api.v2.has_auth_directories;
    if is_known.load(Ordering::Relaxed) {
        return Ok(());
    }
    let directories = [AUTH.to_owned(), Directory::Users.path(), Directory::Roles.path()];
    let switch = (Record::enabled().path(), Some("false".to_owned()));
    for (path, value) in directories.map(|path| (path, None)).into_iter().chain([switch]) {
        let request = V2Request {
            method: "PUT".to_owned(),
            path,
            dir: value.is_none(),
            val: value.unwrap_or_default(),
            prev_exist: Some(false),
            ..V2Request::default()
        };
        match api.execute(request).await {
            Ok(_) => {}
            Err(Failure::Store(error)) if error.code == Code::KeyExists => {}
            Err(failure) => return Err(failure),
        }
    }
    is_known.store(true, Ordering::Relaxed);
    Ok(())
}
