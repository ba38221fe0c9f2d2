//! For tests and fuzz targets: a member without sockets, whose routes are called directly.
#![allow(
    clippy::unwrap_used,
    reason = "no part of the product: what fails is a failure of the test"
)]
#![cfg_attr(not(test), allow(dead_code, reason = "the fuzz target needs not all of it"))]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

#[cfg(test)]
use ::bootstrap::Dirs;
use peer::Dialler;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest,
};
use rpc::etcdserverpb::auth_client::AuthClient;
use tonic::Request;

use super::Member;
use super::bootstrap;
#[cfg(test)]
use super::faulty::FaultyDisk;
use super::publish;
use crate::access::Tokens;
use crate::config::{Config, Url};
use crate::driver::Failure;
use crate::driver::watching::Watching;
use crate::http::ClientRoutes;
use crate::http::call_router::CallRouter;
use crate::state::Server;

impl Member {
    /// Stops a member. Ignores failures of its stages.
    pub(crate) async fn stop(self) {
        let _ = self.shutdown().await;
    }
}

/// Returns the configuration of a new cluster with one member, with etcd's defaults.
pub(crate) fn config(data_dir: &Path) -> Config {
    Config {
        memory_limit: 4 * 1024 * 1024 * 1024,
        keepalive_interval: Duration::ZERO,
        // The minimum, which makes tests fast.
        bcrypt_cost: 4,
        ..Config::new(data_dir)
    }
}

/// Like [`start`], and also returns the member's watch stage.
pub(crate) async fn start_with_watch_stage(config: Config) -> (Member, CallRouter, Arc<Watching>) {
    let (member, watching) = start_stages(config);
    let (member, call_router) = serve(member, &watching).await;
    (member, call_router, watching)
}

fn start_stages(config: Config) -> (Member, Arc<Watching>) {
    let parts = bootstrap::open(&config, None, 1, false, || false).unwrap();
    start_parts(config, parts)
}

fn start_parts(config: Config, parts: ::bootstrap::Member) -> (Member, Arc<Watching>) {
    let dialler = Dialler::new(config.peer_dial_limit(), None);
    let tokens = Tokens::of_config(&config).unwrap();
    let memory = memory::Budget::new(config.memory_limit);
    let resources = super::stages::Resources { memory, dialler: &dialler, tokens };
    Member::start_stages(config, resources, parts, None, 1).unwrap()
}

/// Starts one of two members while the other one never runs, so there is no leader. Returns its client services too, which a
/// real member would not serve yet.
pub(crate) fn start_without_leader(mut config: Config) -> (Member, CallRouter) {
    if config.initial_cluster.len() == 1 {
        // Nothing listens there, and no other program ever will.
        let socket = format!("unix://{}", config.data_dir.join("other-member").display());
        let other = vec![Url::parse(&socket).unwrap()];
        config.initial_cluster.push(("other".to_owned(), other));
    }
    let (member, watching) = start_stages(config);
    let call_router = ClientRoutes::new(&member.server, &watching).all();
    (member, call_router)
}

/// Starts a member. Returns it with its client services.
pub(crate) async fn start(config: Config) -> (Member, CallRouter) {
    let (member, watching) = start_stages(config);
    serve(member, &watching).await
}

/// Like [`start`], but with a changed directory for the database.
#[cfg(test)]
pub(crate) async fn start_on(
    config: Config,
    snap_dir: impl FnOnce(Arc<dyn vfs::Dir>) -> Arc<dyn vfs::Dir>,
) -> (Member, CallRouter) {
    let replace = |dirs: Dirs| Dirs { snap: snap_dir(dirs.snap), ..dirs };
    let parts = bootstrap::open_on(&config, replace);
    let (member, watching) = start_parts(config, parts);
    serve(member, &watching).await
}

/// Like [`start`], but with all files on this disk.
#[cfg(test)]
pub(crate) async fn start_on_disk(config: Config, disk: &Arc<FaultyDisk>) -> (Member, CallRouter) {
    let replace = |dirs: Dirs| Dirs {
        snap: disk.dir(dirs.snap),
        wal_parent: disk.dir(dirs.wal_parent),
        ..dirs
    };
    let parts = bootstrap::open_on(&config, replace);
    let (member, watching) = start_parts(config, parts);
    serve(member, &watching).await
}

async fn serve(member: Member, watching: &Arc<Watching>) -> (Member, CallRouter) {
    publish::publish(&member.server).await;
    crate::tasks::cluster_version::settled(&member.server).await;
    let call_router = ClientRoutes::new(&member.server, watching).all();
    (member, call_router)
}

/// Creates the users `root` and `u1`, gives `u1` a role with these permissions (type, key, range end), and enables
/// authentication. Returns the tokens of both users.
pub(crate) async fn guard(routes: &CallRouter, permissions: &[(Type, &str, &str)]) -> [String; 2] {
    let mut auth = AuthClient::new(routes.clone());
    for (name, role) in [("root", "root"), ("u1", "r1")] {
        let (name, role) = (name.to_owned(), role.to_owned());
        let user = AuthUserAddRequest {
            name: name.clone(),
            password: name.clone(),
            ..AuthUserAddRequest::default()
        };
        auth.user_add(user).await.unwrap();
        auth.role_add(AuthRoleAddRequest { name: role.clone() }).await.unwrap();
        auth.user_grant_role(AuthUserGrantRoleRequest { user: name, role }).await.unwrap();
    }
    for (perm_type, key, range_end) in permissions {
        let (key, range_end) =
            (key.as_bytes().to_vec().into(), range_end.as_bytes().to_vec().into());
        let perm = Some(Permission { perm_type: (*perm_type).into(), key, range_end });
        let grant = AuthRoleGrantPermissionRequest { name: "r1".to_owned(), perm };
        auth.role_grant_permission(grant).await.unwrap();
    }
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    let mut tokens = [String::new(), String::new()];
    for (token, name) in tokens.iter_mut().zip(["root", "u1"]) {
        let login = AuthenticateRequest { name: name.to_owned(), password: name.to_owned() };
        *token = auth.authenticate(login).await.unwrap().into_inner().token;
    }
    tokens
}

/// Returns a request with this token.
pub(crate) fn by<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

/// Returns the services for other members.
pub(crate) fn peer_routes(member: &Member) -> axum::Router {
    let routes = crate::http::peer_port::routes(&member.server);
    match member.server.peers.transport() {
        Some(transport) => routes.merge(transport.routes()),
        None => routes,
    }
}

/// Returns the member's state.
pub(crate) const fn server(member: &Member) -> &Arc<Server> {
    &member.server
}

/// Returns the failure of a stage, if one has failed.
pub(crate) fn failure(member: &mut Member) -> Option<Failure> {
    member.failures.try_recv().ok()
}

/// Waits for the first stage to fail.
#[cfg(test)]
pub(crate) async fn failed(member: &mut Member) -> Failure {
    member.failures.recv().await.unwrap()
}

/// Stops a member as a signal does.
#[cfg(test)]
pub(crate) async fn shut_down(member: Member) -> Result<(), Failure> {
    member.shutdown().await
}
