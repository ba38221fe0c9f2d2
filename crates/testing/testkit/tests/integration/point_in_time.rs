//! Point-in-time restore from the backups that real members write.
//!
//! `RETCD_ROUNDS` and `RETCD_RESTORES` make the run longer.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use prost::Message as _;
use proto::etcdserverpb as pb;
use serde_json::Value;
use testenv::{CommandExt as _, TIMEOUT};
use testkit::api::{Api, AuthRequest, AuthResponse, Request, Response};
use testkit::cluster::{Cluster, Config, Kind};
use testkit::member::{Member, Options};
use testkit::programs;
use testkit::random::Random;
use testkit::s3::S3Server;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::common;

/// `--backup-log-interval`.
const UPLOAD_INTERVAL: Duration = Duration::from_millis(300);
/// Number of consecutive segments whose distances show the interval.
const SEGMENTS: usize = 5;
/// The leases of the load have ids from this one. They expire or are revoked; those below it stay.
const SHORT_LEASES: i64 = 1_000_000;
/// Restored members that are checked at once. They mostly wait for their election.
const CHECKERS: usize = 4;

/// The place of the backups, as `etcdutl` sees it.
struct Backups {
    etcdutl: PathBuf,
    url: String,
    environment: Vec<(&'static str, String)>,
}

impl Backups {
    fn new(url: String, environment: Vec<(&'static str, String)>) -> Result<Self> {
        Ok(Self { etcdutl: programs::ours()?.etcdutl.context("no etcdutl")?, url, environment })
    }

    fn server_flags(&self) -> Vec<String> {
        vec![
            format!("--backup-url={}", self.url),
            "--backup-log".to_owned(),
            format!("--backup-log-interval={UPLOAD_INTERVAL:?}"),
            "--backup-retention=1000".to_owned(),
        ]
    }

    /// Runs `etcdutl snapshot COMMAND URL FLAGS`, and returns its JSON.
    fn run(&self, command: &str, flags: &[&str]) -> Result<Value> {
        let output = Command::new(&self.etcdutl)
            .args(["snapshot", command, &self.url, "--write-out=json"])
            .args(flags)
            .envs(self.environment.iter().cloned())
            .timed_output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "snapshot {command} {flags:?}: {errors}");
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Returns the revisions of each chain, and the member that wrote it.
    fn chains(&self) -> Result<Vec<(RangeInclusive<i64>, String)>> {
        let chain = |chain: &Value| {
            let revision = |end: &str| chain[end]["revision"].as_i64().unwrap();
            (revision("from")..=revision("to"), chain["member"].as_str().unwrap().to_owned())
        };
        Ok(self.run("list", &[])?["chains"].as_array().unwrap().iter().map(chain).collect())
    }

    /// Waits until a chain has reached a revision, and returns its member.
    async fn wait_for(&self, revision: i64) -> Result<String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // The folder is missing until the first backup.
            let mut chains = self.chains();
            if let Ok(chains) = &mut chains
                && let Some((_, member)) = chains.iter().rfind(|(span, _)| *span.end() >= revision)
            {
                return Ok(member.clone());
            }
            ensure!(Instant::now() < deadline, "revision {revision} is not archived: {chains:?}");
            sleep(UPLOAD_INTERVAL).await;
        }
    }

    /// Restores a single member without a revision bump, and starts `etcd` on it. Returns the restored revision too.
    fn restore(&self, etcd: &Path, data_dir: &Path, target: &[&str]) -> Result<(Member, i64)> {
        let data_flag = format!("--data-dir={}", data_dir.display());
        let report = self.run("restore", &[&[&data_flag, "--bump-revision=0"], target].concat())?;
        let flags = ["--heartbeat-interval=5", "--election-timeout=50", "--unsafe-no-fsync"];
        let member = Member::start(&Options::new(etcd, data_dir).with(&flags))?;
        Ok((member, report["point"]["revision"].as_i64().unwrap()))
    }
}

/// The states that the live cluster had.
#[derive(Default)]
struct History {
    /// A hash of all keys at each revision.
    keys: BTreeMap<i64, u64>,
    /// Each round adds a user and a lease, named after the round. These are the revisions at which that happened.
    added: Vec<(i64, RangeInclusive<i64>)>,
}

impl History {
    /// Reads the revisions that are not recorded yet, and returns the last one.
    async fn record(&mut self, cluster: &Cluster) -> Result<i64> {
        let last = cluster.revision().await?;
        let api = cluster.nodes()[0].api();
        for revision in self.keys.last_key_value().map_or(1, |(last, _)| last + 1)..=last {
            self.keys.insert(revision, hash_keys(api, revision).await?);
        }
        Ok(last)
    }

    async fn add_user_and_lease(&mut self, cluster: &Cluster, round: i64) -> Result<()> {
        let (api, before) = (cluster.nodes()[0].api(), cluster.revision().await?);
        let user = pb::AuthUserAddRequest {
            name: round.to_string(),
            password: "secret".to_owned(),
            ..Default::default()
        };
        call(api, Request::Auth(AuthRequest::UserAdd(user))).await?;
        call(api, Request::LeaseGrant(pb::LeaseGrantRequest { id: round, ttl: 3600 })).await?;
        self.added.push((round, before..=cluster.revision().await?));
        Ok(())
    }

    /// Compares a restored member with the live cluster at a revision.
    async fn check(&self, api: &Api, revision: i64) -> Result<()> {
        ensure!(Some(&hash_keys(api, revision).await?) == self.keys.get(&revision), "other keys");
        let Response::Auth(AuthResponse::UserList(list)) =
            call(api, Request::Auth(AuthRequest::UserList(pb::AuthUserListRequest {}))).await?
        else {
            bail!("another response to UserList")
        };
        let leases = leases(api).await?;
        for (round, when) in self.added.iter().filter(|(_, when)| !when.contains(&revision)) {
            let expected = *when.end() < revision;
            let found = (list.users.contains(&round.to_string()), leases.contains(round));
            ensure!(found == (expected, expected), "user and lease of round {round}: {found:?}");
        }
        Ok(())
    }
}

async fn call(api: &Api, request: Request) -> Result<Response> {
    let what = format!("{request:?}");
    api.call(request).await.map_err(|refusal| anyhow!("{what}: {refusal:?}"))
}

/// Hashes all keys with their values, revisions, versions and leases.
async fn hash_keys(api: &Api, revision: i64) -> Result<u64> {
    let all = pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        ..Default::default()
    };
    let range = api.range(all).await.map_err(|refusal| anyhow!("at {revision}: {refusal:?}"))?;
    let mut hasher = DefaultHasher::new();
    range.kvs.iter().for_each(|pair| pair.encode_to_vec().hash(&mut hasher));
    Ok(hasher.finish())
}

async fn leases(api: &Api) -> Result<Vec<i64>> {
    let Response::LeaseLeases(list) = call(api, Request::LeaseLeases(Default::default())).await?
    else {
        bail!("another response to LeaseLeases")
    };
    Ok(list.leases.iter().map(|lease| lease.id).collect())
}

/// Writes until `is_over`. Failures are expected while members are down.
async fn write(api: Api, mut random: Random, is_over: Arc<AtomicBool>) {
    let mut lease = 0;
    while !is_over.load(Ordering::Relaxed) {
        let key = format!("key/{}", random.below(40)).into();
        let put =
            pb::PutRequest { key, value: random.number().to_string().into(), ..Default::default() };
        let request = match random.below(40) {
            0 => Request::LeaseRevoke(pb::LeaseRevokeRequest { id: lease }),
            1..=3 => {
                lease = random.between(SHORT_LEASES, i64::from(i32::MAX));
                Request::LeaseGrant(pb::LeaseGrantRequest { id: lease, ttl: 2 })
            }
            4..=11 => {
                Request::Put(pb::PutRequest { key: format!("leased/{lease}").into(), lease, ..put })
            }
            12..=15 => {
                Request::DeleteRange(pb::DeleteRangeRequest { key: put.key, ..Default::default() })
            }
            16..=21 => {
                let is_missing = pb::Compare { key: put.key.clone(), ..Default::default() };
                let op =
                    |put| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
                let other = pb::PutRequest { key: "txn".into(), ..put.clone() };
                Request::Txn(pb::TxnRequest {
                    compare: vec![is_missing],
                    success: vec![op(put), op(other.clone())],
                    failure: vec![op(other)],
                })
            }
            _ => Request::Put(put),
        };
        let _ = timeout(Duration::from_secs(1), api.call(request)).await;
        sleep(Duration::from_millis(10)).await;
    }
}

/// Runs the load, with a fault and a compaction in each round.
async fn run_rounds(cluster: &mut Cluster, backups: &Backups, history: &mut History) -> Result<()> {
    for round in 1..=common::number("RETCD_ROUNDS", 3).cast_signed() {
        backups.wait_for(cluster.revision().await?).await?;
        history.add_user_and_lease(cluster, round).await?;
        let revision = history.record(cluster).await?;
        let compaction = pb::CompactionRequest { revision, physical: false };
        call(cluster.nodes()[0].api(), Request::Compact(compaction)).await?;
        let writer = backups.wait_for(revision + 100).await?;

        let leader = cluster.wait_healthy(TIMEOUT).await?.leader;
        let writer = cluster.nodes().iter().position(|node| node.name == writer).unwrap();
        let victim = [Some(leader), None, Some(writer)][usize::try_from(round)? % 3];
        match victim {
            None => cluster.move_leader((leader + 1) % 3).await?,
            Some(victim) => {
                cluster.kill_node(victim)?;
                cluster.start_node(victim)?;
                cluster.wait_healthy(TIMEOUT).await?;
            }
        }
    }
    Ok(())
}

/// Checks under load that a write is archived, and that segments are one interval apart.
///
/// A busy machine delays uploads, so the lag is only printed, and the distances are awaited.
async fn check_steady_lag(cluster: &Cluster, backups: &Backups, folder: &Path) -> Result<()> {
    backups.wait_for(cluster.revision().await?).await?;
    let (written, begun) = (cluster.revision().await?, Instant::now());
    backups.wait_for(written).await?;
    eprintln!("a write was archived after {:?}", begun.elapsed());
    loop {
        let median = recent_distance(folder)?;
        if median.is_some_and(|median| median <= UPLOAD_INTERVAL * 3 / 2) {
            return Ok(());
        }
        ensure!(begun.elapsed() < TIMEOUT, "segments are {median:?} apart");
        sleep(UPLOAD_INTERVAL).await;
    }
}

/// Returns the median distance of the newest [`SEGMENTS`] segments from their predecessors, if there are that many.
fn recent_distance(folder: &Path) -> Result<Option<Duration>> {
    // The name of a segment ends with its time in milliseconds.
    let mut distances = Vec::new();
    for chain in std::fs::read_dir(folder)? {
        let Ok(segments) = std::fs::read_dir(chain?.path()) else { continue };
        let time =
            |name: String| name.strip_suffix(".seg")?.rsplit('-').next()?.parse::<u64>().ok();
        let names = segments.map(|segment| segment.unwrap().file_name().into_string().unwrap());
        let times: BTreeSet<u64> = names.filter_map(time).collect();
        distances.extend(
            times.iter().zip(times.iter().skip(1)).map(|(first, next)| (*next, next - first)),
        );
    }
    distances.sort_unstable();
    let Some(recent) = distances.last_chunk_mut::<SEGMENTS>() else { return Ok(None) };
    recent.sort_unstable_by_key(|(_, distance)| *distance);
    Ok(Some(Duration::from_millis(recent[SEGMENTS / 2].1)))
}

/// Restores each revision, starts a member on it, and compares that with the history. Every tenth member is real etcd.
fn check_restores(
    backups: &Backups,
    history: &History,
    folder: &Path,
    revisions: &[i64],
) -> Result<()> {
    let (ours, real) = (programs::ours()?.etcd, programs::real().context("no real etcd")?.etcd);
    let check = |number: usize, revision: i64| {
        let etcd = if number.is_multiple_of(10) { &real } else { &ours };
        let data_dir = folder.join(format!("restored-{revision}"));
        let (member, restored) =
            backups.restore(etcd, &data_dir, &[&format!("--to-revision={revision}")])?;
        ensure!(restored == revision, "restored revision {restored}");
        common::runtime().block_on(async {
            history.check(&Api::connect(&member.url()).await?, revision).await
        })?;
        member.kill()?;
        Ok(std::fs::remove_dir_all(data_dir)?)
    };
    std::thread::scope(|scope| {
        let share = |first| {
            let mut own = revisions.iter().enumerate().skip(first).step_by(CHECKERS);
            own.try_for_each(|(number, &revision)| {
                check(number, revision).with_context(|| format!("restore to revision {revision}"))
            })
        };
        let threads: Vec<_> =
            (0..CHECKERS).map(|first| scope.spawn(move || share(first))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().unwrap())
    })
}

async fn lose_and_restore(folder: &Path) -> Result<()> {
    let mut random = Random::new(common::seed());
    let store = folder.join("backups");
    let backups = Backups::new(format!("file://{}", store.display()), Vec::new())?;
    let mut flags = backups.server_flags();
    // The test waits for some elections, but an unplanned one would fail a request.
    flags.extend(["--bcrypt-cost=4", "--election-timeout=3000"].map(str::to_owned));
    let kinds = vec![Kind::parse("ours")?; 3];
    let config =
        Config { kinds, flags, folder: folder.to_owned(), is_proxied: false, has_disks: false };
    let mut cluster = Cluster::start(config).await?;

    let (is_over, mut clients) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    for node in cluster.nodes() {
        clients.spawn(write(
            node.api().clone(),
            Random::new(random.number()),
            Arc::clone(&is_over),
        ));
    }
    let mut history = History::default();
    run_rounds(&mut cluster, &backups, &mut history).await?;
    check_steady_lag(&cluster, &backups, &store).await?;
    is_over.store(true, Ordering::Relaxed);
    clients.join_all().await;
    let api = cluster.nodes()[0].api();
    for id in leases(api).await?.into_iter().filter(|id| *id >= SHORT_LEASES) {
        // An expiry would add a revision after the last recorded one. The lease may be gone already.
        let _ = api.call(Request::LeaseRevoke(pb::LeaseRevokeRequest { id })).await;
    }
    let last = history.record(&cluster).await?;
    backups.wait_for(last).await?;
    for index in cluster.members() {
        cluster.discard(index)?;
    }

    let listed = backups.run("list", &["--verify"])?;
    let chains = backups.chains()?;
    ensure!(listed["gaps"][0].is_null(), "the log has a gap: {listed}");
    let is_continued = |chain: &Value| !chain["continuations"][0].is_null();
    ensure!(
        listed["chains"].as_array().unwrap().iter().any(is_continued),
        "the member that wrote the log was not killed: {listed}"
    );
    let restorable: BTreeSet<i64> = chains.into_iter().flat_map(|(span, _)| span).collect();
    let mut revisions: Vec<i64> = restorable.into_iter().collect();
    let count = usize::try_from(testenv::count("RETCD_RESTORES", 20, 100))?;
    ensure!(revisions.len() >= count, "only {} revisions can be restored", revisions.len());
    let chosen: Vec<i64> =
        (0..count).map(|_| revisions.swap_remove(random.index(revisions.len()))).collect();
    check_restores(&backups, &history, folder, &chosen)?;

    // Three members of real etcd start on the latest state, with the default revision bump.
    cluster.set_flags(Vec::new());
    cluster
        .restore(&Kind::parse("real")?, &backups.etcdutl, Path::new(&backups.url), &[0, 1, 2])
        .await?;
    ensure!(cluster.revision().await? == last + 1_000_000_000, "not the latest state");
    for node in cluster.nodes() {
        ensure!(
            hash_keys(node.api(), 0).await? == history.keys[&last],
            "{} has other keys",
            node.name
        );
    }
    cluster.stop().await
}

#[test]
fn restores_to_random_revisions_equal_the_lost_cluster() {
    if programs::real_or_skip().is_none() {
        return;
    }
    let folder = tempfile::Builder::new().prefix("retcd-restore-").tempdir().unwrap();
    if let Err(error) = common::runtime().block_on(lose_and_restore(folder.path())) {
        panic!("{error:#}\nkept logs and backups in {}", folder.keep().display());
    }
}

#[test]
fn member_is_restored_from_s3() {
    let Some(s3) = S3Server::start() else { return };
    let folder = tempfile::tempdir().unwrap();
    let backups = Backups::new(s3.url("restore"), s3.read_only_env()).unwrap();
    let etcd = programs::ours().unwrap().etcd;
    let options = Options {
        flags: backups.server_flags(),
        environment: s3.env().into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        ..Options::new(&etcd, &folder.path().join("lost"))
    };
    let member = Member::start(&options).unwrap();
    common::runtime().block_on(async {
        let api = Api::connect(&member.url()).await.unwrap();
        backups.wait_for(1).await.unwrap();
        for number in 0..20 {
            let put = pb::PutRequest { key: format!("key/{number}").into(), ..Default::default() };
            api.put(put).await.unwrap();
        }
        let expected = hash_keys(&api, 15).await.unwrap();
        backups.wait_for(21).await.unwrap();
        member.kill().unwrap();

        let data_dir = folder.path().join("restored");
        let (restored, _) = backups.restore(&etcd, &data_dir, &["--to-revision=15"]).unwrap();
        let api = Api::connect(&restored.url()).await.unwrap();
        assert_eq!(hash_keys(&api, 0).await.unwrap(), expected);
    });
}
