//! Runs many mixed operations on a cluster whose leader and followers may be different programs. At the end the hashes
//! of all members must be equal.
//!
//! The operations are those of the [`differential`](crate::differential) run: all kinds, including invalid ones, one
//! write at a time. Each is sent to a random member, so that followers forward and serve requests too.
//! A member of ours also gets the requests that would harm etcd. With users, all changes of permissions go to such a member, and the
//! users and roles of all members must be equal too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use proto::authpb::permission::Type;
use proto::etcdserverpb as pb;
use tokio::task::JoinSet;

use super::kind::Kind;
use super::members::{Cluster, HashAt};
use super::setup::Setup;
use crate::api::{Api, AuthRequest, AuthResponse, Refusal, Request, Response};
use crate::differential::users::{Caller, Step, Users, token};
use crate::differential::{Generator, Known, Rules, TxnRanges};
use crate::random::Random;

/// Number of operations between two checks of leader and hashes.
const LOOK_EVERY: u64 = 5_000;

/// The same with users, who are then replaced.
const LOOK_EVERY_WITH_USERS: u64 = 400;

/// Longest time for a request. There are no faults in this run.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Longest ordinary value, in bytes; a few values are larger on purpose.
const VALUE_BYTES_MAX: usize = 48;

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Config {
    /// The program of the leader.
    pub leader: Kind,
    /// The program of the two followers.
    pub follower: Kind,
    /// Number of operations.
    pub operations: u64,
    /// Whether several users send the operations, while their permissions change.
    pub has_users: bool,
}

/// Results of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Requests that were answered, including refusals.
    pub operations: u64,
    /// Refused requests.
    pub refusals: u64,
    /// Checks in which the hashes of all members were equal.
    pub hashes: u64,
    /// How often leadership had to be moved back.
    pub leader_changes: u64,
    /// The hash at the end.
    pub last: HashAt,
}

/// Runs the operations on a new cluster.
pub async fn run(setup: &Setup, config: &Config) -> Result<Report> {
    let follower = &config.follower;
    let kinds = vec![config.leader.clone(), follower.clone(), follower.clone()];
    let mut members = setup.members(kinds);
    if config.has_users {
        // The lowest cost of a password hash. For the second flag, see `Kind::may_see_old_users`.
        members.flags.extend(["--bcrypt-cost=4", "--backend-batch-limit=1"].map(str::to_owned));
    }
    let mut cluster = Cluster::start(members).await?;
    cluster.move_leader(0).await?;
    let mut client = Client {
        generator: Generator::new(setup.seed, VALUE_BYTES_MAX, TxnRanges::Readable),
        users: config.has_users.then(|| Users::new(setup.seed, Rules::Present)),
        tokens: BTreeMap::new(),
        random: Random::new(setup.seed ^ 1),
        known: Known::default(),
        operations: 0,
        refusals: BTreeMap::new(),
    };
    client.users.iter_mut().for_each(|users| users.spares_etcd_grants = false);
    let look_every = if config.has_users { LOOK_EVERY_WITH_USERS } else { LOOK_EVERY };
    let (mut hashes, mut leader_changes) = (0, 0);
    let last = loop {
        let next_look = config.operations.min(client.operations + look_every);
        while client.operations < next_look {
            client.send_next(&cluster).await?;
        }
        let at = || format!("after {} operations", client.operations);
        let found = client.compare(&cluster).await.with_context(at)?;
        hashes += 1;
        if client.operations >= config.operations {
            break found;
        }
        if cluster.leader().await != Some(0) {
            leader_changes += 1;
            cluster.move_leader(0).await.with_context(at)?;
        }
        client.users.iter_mut().for_each(Users::start_over);
    };
    let Client { operations, refusals, .. } = client;
    ensure!(
        refusals.len() > 3 || operations < 1_000,
        "hardly any mistakes were made: {refusals:?}"
    );
    check_version_warnings(&cluster).await?;
    cluster.stop().await?;
    Ok(Report { operations, refusals: refusals.values().sum(), hashes, leader_changes, last })
}

/// Generates the requests, and sends them.
struct Client {
    generator: Generator,
    users: Option<Users>,
    /// The last token of each user.
    tokens: BTreeMap<String, String>,
    random: Random,
    known: Known,
    operations: u64,
    /// How often each error has occurred.
    refusals: BTreeMap<String, u64>,
}

impl Client {
    /// Sends one write, or several reads.
    async fn send_next(&mut self, cluster: &Cluster) -> Result<()> {
        let nodes = cluster.nodes();
        let writer = self.random.index(nodes.len());
        let is_ours = nodes[writer].kind.is_ours();
        // etcd diverges if it proposes a txn whose range fails (see `TxnRanges`). Our members must keep such txns out of the log.
        self.generator.txn_ranges = if is_ours { TxnRanges::Any } else { TxnRanges::Readable };
        self.generator.spares_etcd = !is_ours;
        let steps = if let Some(users) = &mut self.users {
            users.next(&mut self.generator, &self.known)
        } else {
            let requests = self.generator.next(&self.known).into_iter();
            requests.map(|request| Step { caller: Caller::NoToken, request }).collect()
        };
        let mut answers = JoinSet::new();
        for Step { caller, request } in steps {
            let index = if let Request::Auth(AuthRequest::RoleGrantPermission(_)) = request {
                nodes.iter().position(|node| node.kind.is_ours()).unwrap_or(writer)
            } else if let Request::Txn(_) = request {
                writer
            } else {
                self.random.index(nodes.len())
            };
            let api = caller.api(nodes[index].api(), &self.tokens);
            answers.spawn(async move {
                let answer = tokio::time::timeout(REQUEST_TIMEOUT, api.call(request.clone())).await;
                (index, request, answer)
            });
        }
        while let Some(answer) = answers.join_next().await {
            let (index, request, answer) = answer.context("a request panicked")?;
            let at = format!("operation {}, {} on m{index}", self.operations, name(&request));
            self.operations += 1;
            match answer.context(at.clone())? {
                Ok(response) => {
                    self.tokens.extend(token(&request, &response));
                    self.users.iter_mut().for_each(|users| users.learn(&request, &response));
                    learn(&mut self.known, &request, response);
                }
                Err(refusal) if is_failure(&refusal) => bail!("{at}: {refusal:?}"),
                Err(refusal) => *self.refusals.entry(refusal.message).or_default() += 1,
            }
        }
        Ok(())
    }

    /// Checks that the members have equal users, roles and hashes. That turns authentication off.
    async fn compare(&self, cluster: &Cluster) -> Result<HashAt> {
        let first = cluster.nodes()[0].api();
        if let Some(users) = &self.users {
            let root = users.as_root(first).await?;
            let disabled =
                root.call(Request::Auth(AuthRequest::AuthDisable(Default::default()))).await;
            disabled.map_err(|refusal| anyhow!("disable authentication: {refusal:?}"))?;
        }
        let expected = Access::read(first).await?;
        for node in cluster.nodes() {
            let found = Access::read(node.api()).await?;
            ensure!(
                found == expected,
                "the users or roles differ:\nm0: {expected:?}\n{}: {found:?}",
                node.name
            );
            // It is refused when the earlier compactions have ended. Until then, etcd's hash of a store without keys changes.
            let barrier = pb::CompactionRequest { revision: -1, physical: true };
            ensure!(node.api().call(Request::Compact(barrier)).await.is_err(), "compacted at -1");
        }
        cluster.equal_hashes().await
    }
}

/// The users and roles of a member.
#[derive(Debug, Default, PartialEq)]
struct Access {
    revision: u64,
    roles_of_users: BTreeMap<String, Vec<String>>,
    /// The role, key and range end of all that may be read, and written. The order of entries, and their repetitions, have no effect.
    reads: BTreeSet<(String, Bytes, Bytes)>,
    writes: BTreeSet<(String, Bytes, Bytes)>,
    roles: Vec<String>,
}

impl Access {
    async fn read(api: &Api) -> Result<Self> {
        macro_rules! ask {
            ($name:ident, $request:expr) => {
                match api.call(Request::Auth(AuthRequest::$name($request))).await {
                    Ok(Response::Auth(AuthResponse::$name(response))) => response,
                    other => bail!("{}: {other:?}", stringify!($name)),
                }
            };
        }
        let mut access = Self {
            revision: ask!(AuthStatus, Default::default()).auth_revision,
            roles: ask!(RoleList, Default::default()).roles,
            ..Self::default()
        };
        for name in ask!(UserList, Default::default()).users {
            let roles = ask!(UserGet, pb::AuthUserGetRequest { name: name.clone() }).roles;
            access.roles_of_users.insert(name, roles);
        }
        for role in &access.roles {
            for perm in ask!(RoleGet, pb::AuthRoleGetRequest { role: role.clone() }).perm {
                let range = (role.clone(), perm.key.clone(), perm.range_end.clone());
                access.reads.extend((perm.perm_type() != Type::Write).then(|| range.clone()));
                access.writes.extend((perm.perm_type() != Type::Read).then_some(range));
            }
        }
        Ok(access)
    }
}

/// Checks that our members warn if, and only if, a member is older than the lowest safe release. Only Debian's etcd 3.5 may be.
async fn check_version_warnings(cluster: &Cluster) -> Result<()> {
    let mut has_old = false;
    for node in cluster.nodes() {
        let status = node.api().status().await.map_err(|refusal| anyhow!("status: {refusal:?}"))?;
        let patch = status.version.strip_prefix("3.5.").and_then(|patch| patch.parse::<u32>().ok());
        has_old |= patch.is_some_and(|patch| patch < 36);
    }
    for node in cluster.nodes().iter().filter(|node| node.kind.is_ours()) {
        let log = std::fs::read_to_string(node.log_path()).context("read a member's log")?;
        let has_warned = log.contains("lowest-safe-version");
        ensure!(has_warned == has_old, "{} warned about an old release: {has_warned}", node.name);
    }
    Ok(())
}

/// Updates the known state from a response.
fn learn(known: &mut Known, request: &Request, mut response: Response) {
    if let (Request::Compact(request), Response::Compact(_)) = (request, &response) {
        known.compact(request);
    }
    if let Some(header) = response.header_mut() {
        known.revision = known.revision.max(header.revision);
    }
}

/// Returns true if a refusal is a failure of the cluster, not the answer to an invalid request.
fn is_failure(refusal: &Refusal) -> bool {
    matches!(refusal.code, tonic::Code::Unavailable | tonic::Code::DeadlineExceeded)
        || refusal.message.contains("transport error")
}

fn name(request: &Request) -> String {
    format!("{request:?}").chars().take_while(|c| *c != '(').collect()
}
