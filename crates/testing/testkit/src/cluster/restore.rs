//! Disaster and recovery: a backup is saved while clients write, all data directories are lost, and the cluster is restored.
//!
//! The cluster is restored twice from the same backup: with all members at once, and as one member that others join. Each time,
//! all members must have exactly what the lost cluster had at the backup's revision.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb as pb;
use tokio::task::JoinSet;

use super::kind::Kind;
use super::members::{Cluster, HEALTHY_TIMEOUT};
use super::setup::Setup;
use crate::api::{Api, AuthRequest, AuthResponse, Request, Response};
use crate::process;
use crate::programs::Programs;
use crate::random::Random;

const MEMBERS: usize = 3;
/// Clients that write while the backup is saved.
const CLIENTS: u64 = 8;
/// Number of different keys that the clients write.
const KEYS: u64 = 5000;
/// Revisions that the clients write before the backup, and after it.
const REVISIONS: i64 = 300;
/// Seconds that leases live: longer than the run.
const LEASE_TTL: i64 = 3600;
/// Number of leases, each with a key.
const LEASES: i64 = 20;

/// Programs that work together: a server, and the tools that are installed with it.
#[derive(Clone, Debug)]
pub struct Tools {
    /// The server.
    pub kind: Kind,
    etcdctl: PathBuf,
    etcdutl: PathBuf,
}

impl Tools {
    /// Finds the tools beside a server.
    pub fn beside(kind: Kind) -> Result<Self> {
        let folder = kind.etcd.parent().context("the program has no folder")?;
        let found = Programs::in_folder(&kind.label, folder)?;
        let etcdutl = found.etcdutl.with_context(|| format!("no etcdutl beside {}", kind.label))?;
        Ok(Self { kind, etcdctl: found.etcdctl, etcdutl })
    }
}

/// Results of a run.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    /// Revision of the backup.
    pub revision: i64,
    /// Writes that were acknowledged while the clients ran.
    pub writes: u64,
    /// Keys in the backup.
    pub keys: usize,
}

/// Everything that a user has stored, as of one revision.
#[derive(Debug, PartialEq)]
struct Stored {
    keys: Vec<proto::mvccpb::KeyValue>,
    /// Each lease with its TTL and its keys.
    leases: Vec<(i64, i64, Vec<Bytes>)>,
    /// Each user with the user's roles.
    users: Vec<(String, Vec<String>)>,
    permissions: Vec<Permission>,
}

/// Runs `saver`'s members, saves a backup with its tools, and restores it with `restorer`'s tools for its members.
pub async fn run(setup: &Setup, saver: &Tools, restorer: &Tools) -> Result<Report> {
    let backup = setup.folder.join("backup.db");
    let mut cluster = Cluster::start(setup.members(vec![saver.kind.clone(); MEMBERS])).await?;
    prepare(cluster.nodes()[0].api()).await?;

    let load = Load::start(&cluster, setup.seed);
    cluster.wait_revision(1, cluster.revision().await? + REVISIONS).await?;
    let endpoint = format!("--endpoints={}", cluster.nodes()[1].client_url);
    let mut save = Command::new(&saver.etcdctl);
    process::output(save.arg(endpoint).args(["snapshot", "save"]).arg(&backup)).await?;
    cluster.wait_revision(1, cluster.revision().await? + REVISIONS).await?;
    let writes = load.stop().await?;

    let mut status = Command::new(&restorer.etcdutl);
    status.args(["snapshot", "status", "--write-out=json"]).arg(&backup);
    let status = process::output(&mut status).await?;
    let status: serde_json::Value = serde_json::from_str(&status).context("snapshot status")?;
    let revision = status["revision"].as_i64().context("snapshot status has no revision")?;
    let latest = cluster.revision().await?;
    ensure!(revision < latest, "no write came after the backup at {revision}");
    let expected = stored(cluster.nodes()[0].api(), revision).await?;
    ensure!(expected.leases.len() == usize::try_from(LEASES)?, "leases: {:?}", expected.leases);

    cluster.restore(&restorer.kind, &restorer.etcdutl, &backup, &[0, 1, 2]).await?;
    check(&cluster, revision, &expected).await.context("all members restored")?;

    cluster.restore(&restorer.kind, &restorer.etcdutl, &backup, &[0]).await?;
    for _ in 1..MEMBERS {
        let joined = cluster.add_member(&restorer.kind, false).await?;
        cluster.wait_revision(joined, revision).await?;
    }
    cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    check(&cluster, revision, &expected).await.context("one member restored, others joined")?;
    cluster.stop().await?;
    Ok(Report { revision, writes, keys: expected.keys.len() })
}

/// Adds leases with keys, a user and a role.
async fn prepare(api: &Api) -> Result<()> {
    let name = || "alice".to_owned();
    let role = || "reader".to_owned();
    let permission = Permission {
        perm_type: Type::Read.into(),
        key: Bytes::from_static(b"load/"),
        range_end: Bytes::from_static(b"load0"),
    };
    let mut requests = vec![
        Request::Auth(AuthRequest::UserAdd(pb::AuthUserAddRequest {
            name: name(),
            password: "secret".to_owned(),
            ..Default::default()
        })),
        Request::Auth(AuthRequest::RoleAdd(pb::AuthRoleAddRequest { name: role() })),
        Request::Auth(AuthRequest::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
            name: role(),
            perm: Some(permission),
        })),
        Request::Auth(AuthRequest::UserGrantRole(pb::AuthUserGrantRoleRequest {
            user: name(),
            role: role(),
        })),
    ];
    for id in 1..=LEASES {
        requests.push(Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: LEASE_TTL }));
        requests.push(Request::Put(pb::PutRequest {
            key: Bytes::from(format!("lease/{id}")),
            lease: id,
            ..Default::default()
        }));
    }
    for request in requests {
        call(api, request).await?;
    }
    Ok(())
}

async fn call(api: &Api, request: Request) -> Result<Response> {
    let what = format!("{request:?}");
    api.call(request).await.map_err(|refusal| anyhow!("{what}: {refusal:?}"))
}

/// Clients that write until they are stopped.
struct Load {
    is_over: Arc<AtomicBool>,
    clients: JoinSet<Result<u64>>,
}

impl Load {
    fn start(cluster: &Cluster, seed: u64) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let mut clients = JoinSet::new();
        for (number, node) in (0..CLIENTS).zip(cluster.nodes().iter().cycle()) {
            let (api, is_over) = (node.api().clone(), Arc::clone(&is_over));
            let mut random = Random::new(seed ^ number);
            clients.spawn(async move {
                let mut writes = 0;
                while !is_over.load(Ordering::Relaxed) {
                    let key = Bytes::from(format!("load/{}", random.below(KEYS)));
                    let request = match random.below(10) {
                        0 => Request::DeleteRange(pb::DeleteRangeRequest {
                            key,
                            ..Default::default()
                        }),
                        _ => Request::Put(pb::PutRequest {
                            key,
                            value: Bytes::from(random.below(u64::MAX).to_string()),
                            ..Default::default()
                        }),
                    };
                    call(&api, request).await?;
                    writes += 1;
                }
                Ok(writes)
            });
        }
        Self { is_over, clients }
    }

    /// Returns the number of writes.
    async fn stop(mut self) -> Result<u64> {
        self.is_over.store(true, Ordering::Relaxed);
        let mut writes = 0;
        while let Some(client) = self.clients.join_next().await {
            writes += client.context("a client panicked")??;
        }
        Ok(writes)
    }
}

/// Checks that all members have this content, and equal hashes.
async fn check(cluster: &Cluster, revision: i64, expected: &Stored) -> Result<()> {
    cluster.equal_hashes().await?;
    for index in cluster.serving() {
        let node = &cluster.nodes()[index];
        let found = stored(node.api(), revision).await.with_context(|| node.name.clone())?;
        ensure!(found.keys == expected.keys, "{}: other keys at revision {revision}", node.name);
        ensure!(
            found == *expected,
            "{}: leases, users or roles differ: {:?}, not {:?}",
            node.name,
            (&found.leases, &found.users, &found.permissions),
            (&expected.leases, &expected.users, &expected.permissions)
        );
    }
    Ok(())
}

/// Reads everything from a member, keys as of this revision.
async fn stored(api: &Api, revision: i64) -> Result<Stored> {
    let all = pb::RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        revision,
        ..Default::default()
    };
    let answer = api.range(all).await.map_err(|refusal| anyhow!("range: {refusal:?}"))?;
    let mut leases = Vec::new();
    for id in 1..=LEASES {
        let question = pb::LeaseTimeToLiveRequest { id, keys: true };
        let Response::LeaseTimeToLive(lease) =
            call(api, Request::LeaseTimeToLive(question)).await?
        else {
            anyhow::bail!("another response to LeaseTimeToLive")
        };
        leases.push((lease.id, lease.granted_ttl, lease.keys));
    }
    let question = Request::Auth(AuthRequest::UserList(pb::AuthUserListRequest {}));
    let Response::Auth(AuthResponse::UserList(list)) = call(api, question).await? else {
        anyhow::bail!("another response to UserList")
    };
    let mut users = Vec::new();
    for name in list.users {
        let question = AuthRequest::UserGet(pb::AuthUserGetRequest { name: name.clone() });
        let Response::Auth(AuthResponse::UserGet(user)) =
            call(api, Request::Auth(question)).await?
        else {
            anyhow::bail!("another response to UserGet")
        };
        users.push((name, user.roles));
    }
    let question = AuthRequest::RoleGet(pb::AuthRoleGetRequest { role: "reader".to_owned() });
    let Response::Auth(AuthResponse::RoleGet(role)) = call(api, Request::Auth(question)).await?
    else {
        anyhow::bail!("another response to RoleGet")
    };
    Ok(Stored { keys: answer.kvs, leases, users, permissions: role.perm })
}
