//! Runs many mixed operations on a cluster whose leader and followers may be different programs. At the end the hashes
//! of all members must be equal.
//!
//! The operations are those of the [`differential`](crate::differential) run: all kinds, including invalid ones, one
//! write at a time. Each is sent to a random member, so that followers forward and serve requests too.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use tokio::task::JoinSet;

use super::kind::Kind;
use super::members::{Cluster, HashAt};
use super::setup::Setup;
use crate::api::{Refusal, Request, Response};
use crate::differential::{Generator, Known, TxnRanges};
use crate::random::Random;

/// Number of operations between two checks of leader and hashes.
const LOOK_EVERY: u64 = 5_000;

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
    let mut cluster = Cluster::start(setup.members(kinds)).await?;
    cluster.move_leader(0).await?;
    let mut generator = Generator::new(setup.seed, VALUE_BYTES_MAX, TxnRanges::Readable);
    let mut random = Random::new(setup.seed ^ 1);
    let mut known = Known::default();
    let (mut operations, mut refusals, mut hashes, mut leader_changes) = (0, 0, 0, 0);
    let mut kinds: BTreeMap<String, u64> = BTreeMap::new();
    let mut next_look = LOOK_EVERY;
    while operations < config.operations {
        let mut answers = JoinSet::new();
        // etcd diverges if it proposes a txn whose range fails (see `TxnRanges`). Our members must keep such txns out of the log.
        let writer = random.index(cluster.nodes().len());
        let is_ours = cluster.nodes()[writer].kind.is_ours();
        generator.txn_ranges = if is_ours { TxnRanges::Any } else { TxnRanges::Readable };
        for request in generator.next(&known) {
            let is_txn = matches!(request, Request::Txn(_));
            let index = if is_txn { writer } else { random.index(cluster.nodes().len()) };
            let api = cluster.nodes()[index].api().clone();
            answers.spawn(async move {
                let answer = tokio::time::timeout(REQUEST_TIMEOUT, api.call(request.clone())).await;
                (index, request, answer)
            });
        }
        while let Some(answer) = answers.join_next().await {
            let (index, request, answer) = answer.context("a request panicked")?;
            let number = operations;
            let at = || format!("operation {number}, {} on m{index}", name(&request));
            let answer = answer.with_context(at)?;
            operations += 1;
            match answer {
                Ok(response) => learn(&mut known, &request, response),
                Err(refusal) if is_failure(&refusal) => bail!("{}: {refusal:?}", at()),
                Err(refusal) => {
                    refusals += 1;
                    *kinds.entry(refusal.message).or_default() += 1;
                }
            }
        }
        if operations >= next_look {
            next_look += LOOK_EVERY;
            let at = || format!("after {operations} operations");
            cluster.equal_hashes().await.with_context(at)?;
            hashes += 1;
            if cluster.leader().await != Some(0) {
                leader_changes += 1;
                cluster.move_leader(0).await.with_context(at)?;
            }
        }
    }
    ensure!(kinds.len() > 3 || operations < 1_000, "hardly any mistakes were made: {kinds:?}");
    let last = cluster.equal_hashes().await.context("at the end")?;
    hashes += 1;
    check_version_warnings(&cluster).await?;
    cluster.stop().await?;
    Ok(Report { operations, refusals, hashes, leader_changes, last })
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
