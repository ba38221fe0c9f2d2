//! Authentication in a cluster of different programs: tokens and permissions that one member grants or revokes must
//! hold at all members.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb as pb;
use tonic::Code;

use super::kind::Kind;
use super::members::Cluster;
use super::setup::Setup;
use crate::api::{Api, AuthRequest, Refusal, Request};

/// Results of a run.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    /// Allowed calls, with the tokens of all members at all members.
    pub allowed: usize,
    /// Calls that were refused with the right text.
    pub refused: usize,
}

/// Expected refusals.
const DENIED: (Code, &str) = (Code::PermissionDenied, "etcdserver: permission denied");
const NO_TOKEN: (Code, &str) = (Code::InvalidArgument, "etcdserver: user name is empty");
const BAD_TOKEN: (Code, &str) = (Code::Unauthenticated, "etcdserver: invalid auth token");

/// Longest time for real etcd to learn of a token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Requests a token at each member, and checks that all members accept it.
///
/// Members of this project must accept a token of another member at once: it contains the index of its log entry, and a
/// member waits until it has applied that entry. Real etcd waits for the entry before, and may not know a token yet
/// that another member has just made.
///
/// # Errors
/// A member answers in an unexpected way, or the members' hashes differ at the end.
pub async fn run(setup: &Setup, kinds: Vec<Kind>) -> Result<Report> {
    let are_ours: Vec<bool> = kinds.iter().map(Kind::is_ours).collect();
    let cluster = Cluster::start(setup.members(kinds)).await?;
    let mut report = Report { allowed: 0, refused: 0 };
    prepare(member(&cluster, 0)).await?;
    let root = login(member(&cluster, 0), "root", "pw-root").await?;

    let mut tokens = Vec::new();
    for (from, node) in cluster.nodes().iter().enumerate() {
        let token = login(node.api(), "alice", "pw-alice").await?;
        for (at, other) in cluster.nodes().iter().enumerate() {
            let alice = other.api().with_token(Some(&token));
            let context = || format!("a token of {} at {}", node.name, other.name);
            let timeout = if are_ours[at] { Duration::ZERO } else { TOKEN_TIMEOUT };
            let key = format!("k/{from}/{at}");
            put_once_known(&alice, &key, timeout)
                .await
                .map_err(refusal_error)
                .with_context(context)?;
            report.allowed += 1;
            refuses(&alice, "x", DENIED).await.with_context(context)?;
            refuses(other.api(), "k", NO_TOKEN).await.with_context(context)?;
            report.refused += 2;
        }
        tokens.push(token);
    }

    // A permission granted at one member holds at the others, after a linearizable read there.
    let grant = pb::AuthRoleGrantPermissionRequest {
        name: "writer".into(),
        perm: Some(permission("x", "")),
    };
    let second = member(&cluster, 1).with_token(Some(&root));
    call(&second, AuthRequest::RoleGrantPermission(grant)).await?;
    for (token, node) in tokens.iter().zip(cluster.nodes().iter().rev()) {
        barrier(&node.api().with_token(Some(&root))).await?;
        let alice = node.api().with_token(Some(token));
        put(&alice, "x")
            .await
            .map_err(refusal_error)
            .with_context(|| format!("at {}", node.name))?;
        report.allowed += 1;
    }

    // A new password invalidates all tokens, whichever member made them.
    let password = pb::AuthUserChangePasswordRequest {
        name: "alice".into(),
        password: "pw-new".into(),
        ..Default::default()
    };
    let last = member(&cluster, cluster.nodes().len() - 1).with_token(Some(&root));
    call(&last, AuthRequest::UserChangePassword(password)).await?;
    for node in cluster.nodes() {
        barrier(&node.api().with_token(Some(&root))).await?;
        for token in &tokens {
            let alice = node.api().with_token(Some(token));
            refuses(&alice, "k", BAD_TOKEN).await.with_context(|| format!("at {}", node.name))?;
            report.refused += 1;
        }
        let token = login(node.api(), "alice", "pw-new").await?;
        put(&node.api().with_token(Some(&token)), "k").await.map_err(refusal_error)?;
        report.allowed += 1;
    }

    call(&second, AuthRequest::AuthDisable(pb::AuthDisableRequest {})).await?;
    for node in cluster.nodes() {
        barrier(node.api()).await.with_context(|| format!("{} without rights", node.name))?;
    }
    cluster.equal_hashes().await?;
    cluster.stop().await?;
    Ok(report)
}

fn member(cluster: &Cluster, index: usize) -> &Api {
    cluster.nodes()[index].api()
}

fn refusal_error(refusal: Refusal) -> anyhow::Error {
    anyhow!("{refusal:?}")
}

async fn call(api: &Api, request: AuthRequest) -> Result<()> {
    let name = request.name();
    api.call(Request::Auth(request)).await.map(drop).map_err(refusal_error).context(name)
}

/// Creates the user root and a user who may write keys that begin with `k`, and enables authentication.
async fn prepare(api: &Api) -> Result<()> {
    for role in ["root", "writer"] {
        let role = pb::AuthRoleAddRequest { name: role.into() };
        call(api, AuthRequest::RoleAdd(role)).await?;
    }
    let grant = pb::AuthRoleGrantPermissionRequest {
        name: "writer".into(),
        perm: Some(permission("k", "l")),
    };
    call(api, AuthRequest::RoleGrantPermission(grant)).await?;
    for (user, role) in [("root", "root"), ("alice", "writer")] {
        let add = pb::AuthUserAddRequest {
            name: user.into(),
            password: format!("pw-{user}"),
            ..Default::default()
        };
        call(api, AuthRequest::UserAdd(add)).await?;
        let grant = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        call(api, AuthRequest::UserGrantRole(grant)).await?;
    }
    call(api, AuthRequest::AuthEnable(pb::AuthEnableRequest {})).await
}

fn permission(key: &'static str, range_end: &'static str) -> Permission {
    Permission {
        perm_type: Type::Readwrite.into(),
        key: Bytes::from_static(key.as_bytes()),
        range_end: Bytes::from_static(range_end.as_bytes()),
    }
}

async fn login(api: &Api, user: &str, password: &str) -> Result<String> {
    api.authenticate(user, password)
        .await
        .map_err(refusal_error)
        .with_context(|| format!("login {user}"))
}

/// Puts a key. Repeats that for up to `timeout` while the member does not know the token.
async fn put_once_known(api: &Api, key: &str, timeout: Duration) -> Result<(), Refusal> {
    let end = Instant::now() + timeout;
    loop {
        match put(api, key).await {
            Err(refusal) if refusal.code == BAD_TOKEN.0 && Instant::now() < end => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            answer => return answer,
        }
    }
}

async fn put(api: &Api, key: &str) -> Result<(), Refusal> {
    let put = pb::PutRequest { key: Bytes::from(key.to_owned()), ..pb::PutRequest::default() };
    api.put(put).await.map(drop)
}

/// Makes a linearizable read, so that the member has applied everything that was acknowledged elsewhere.
async fn barrier(api: &Api) -> Result<()> {
    let read = pb::RangeRequest { key: Bytes::from_static(b"k"), ..pb::RangeRequest::default() };
    api.range(read).await.map(drop).map_err(refusal_error)
}

async fn refuses(api: &Api, key: &str, (code, text): (Code, &str)) -> Result<()> {
    let refused = put(api, key).await;
    ensure!(
        refused.as_ref().is_err_and(|refusal| refusal.code == code && refusal.message == text),
        "a put of {key:?} gives {refused:?}"
    );
    Ok(())
}
