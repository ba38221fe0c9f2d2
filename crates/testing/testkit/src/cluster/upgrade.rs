//! A rolling upgrade from an earlier release and a rollback, under load, with TLS, authentication, backups and scrubbing.
//!
//! ```text
//!  old old old ─► new old old ─► new new old ─► new new new ─► old new new ─► old old new ─► old old old
//! ```
//!
//! In each of these stages, a member of each side leads for a while, tokens work on all members, all members scrub without a
//! finding, and a new backup chain gets a log. At the end, the other side restores each of these chains.
//!
//! The member that archives the log also takes the backups, until it stops. It is replaced second, so that each side writes
//! backups in a mixed cluster, and another member takes over in a mixed cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use proto::authpb::Permission;
use proto::etcdserverpb as pb;
use serde::Deserialize;
use tonic::Code;

use super::check::Summary;
use super::members::HEALTHY_TIMEOUT;
use super::{Cluster, Kind, Setup, Trial};
use crate::api::{Api, AuthRequest, Refusal, Request};
use crate::member::{Member, Options};
use crate::process;
use crate::programs::Programs;

const MEMBERS: usize = 3;

const FLAGS: [&str; 7] = [
    "--scrub-interval=1s",
    "--backup-log",
    "--backup-log-interval=500ms",
    "--backup-interval=4s",
    // The chains of all stages must last until the end.
    "--backup-retention=1000",
    "--snapshot-count=500",
    // The release may be built without optimisation.
    "--bcrypt-cost=4",
];

const PASSWORD: &str = "upgrade";

/// The values of the label `check` of the scrubbing metrics.
const SCRUB_CHECKS: [&str; 4] = ["database", "wal", "digest", "hash"];

/// Metrics whose series must never be above zero.
const FINDINGS: [&str; 3] =
    ["retcd_scrub_damage_found", "retcd_scrub_quarantined", "retcd_backup_damaged_chains"];

/// Pause between two checks of a condition, each of which starts a process or makes a TLS connection.
const POLL: Duration = Duration::from_millis(250);

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Config {
    /// The binaries of the release.
    pub old: Programs,
    /// The binaries under test.
    pub new: Programs,
    /// The etcd version that all members emulate.
    pub version: String,
    /// Operations of the clients under each leader.
    pub operations: usize,
}

/// Results of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Backup chains that the other side has restored.
    pub restored: usize,
    /// Counts of what was checked.
    pub checked: Summary,
}

/// The binaries of one release.
#[derive(Debug)]
struct Side {
    kind: Kind,
    etcdutl: PathBuf,
}

impl Side {
    fn new(label: &str, programs: &Programs, version: &str) -> Result<Self> {
        let (etcd, emulated) = (programs.etcd.clone(), Some(version.to_owned()));
        let etcdutl = programs.etcdutl.clone().with_context(|| format!("no {label} etcdutl"))?;
        Ok(Self { kind: Kind { label: label.to_owned(), etcd, emulated }, etcdutl })
    }

    /// Starts the command `etcdutl snapshot ACTION STORE`.
    fn snapshot(&self, action: &str, store: &Path) -> Command {
        let mut command = Command::new(&self.etcdutl);
        command.args(["snapshot", action]).arg(store);
        command
    }

    async fn chains(&self, store: &Path) -> Result<Vec<Chain>> {
        #[derive(Deserialize)]
        struct Listing {
            chains: Vec<Chain>,
        }
        let json = process::output(self.snapshot("list", store).args(["-w", "json"])).await?;
        Ok(serde_json::from_str::<Listing>(&json).context("parse the list of backups")?.chains)
    }
}

/// A row of `etcdutl snapshot list`.
#[derive(Debug, Deserialize)]
struct Chain {
    #[serde(rename = "chain")]
    id: String,
    member: String,
    from: Point,
    to: Point,
}

#[derive(Debug, Deserialize)]
struct Point {
    revision: i64,
}

/// The chain that a stage has written.
#[derive(Debug)]
struct Backup {
    chain: Chain,
    node: usize,
    writer: Kind,
    is_mixed: bool,
}

/// Replaces each member's binary, and then back. The first violation is the error.
pub async fn run(setup: &Setup, config: &Config) -> Result<Report> {
    let old = Side::new("old", &config.old, &config.version)?;
    let new = Side::new("new", &config.new, &config.version)?;
    let store = std::path::absolute(setup.folder.join("backups"))?;
    std::fs::create_dir_all(&store).context("create the backup store")?;
    let mut members = setup.members(vec![old.kind.clone(); MEMBERS]);
    let flags = FLAGS.map(str::to_owned).into_iter();
    let url = format!("--backup-url={}", store.display());
    members.flags = flags.chain([url]).chain(setup.flags.iter().cloned()).collect();
    let cluster = Cluster::start_with_tls(members, &old.etcdutl).await?;
    enable_auth(cluster.nodes()[0].api()).await.context("enable authentication")?;
    let mut trial = setup.trial_on(cluster);

    trial.begin();
    let mut backups = vec![run_stage(&mut trial, &new, &store, config.operations).await?];
    for side in [&new, &old] {
        for step in 0..MEMBERS {
            let archiver = backups.last().map(|backup| backup.node);
            let index = (0..MEMBERS)
                .filter(|index| trial.cluster.nodes()[*index].kind != side.kind)
                .max_by_key(|index| (Some(*index) == archiver) == (step == 1))
                .context("no member is left to replace")?;
            let what = || format!("m{index} becomes {}", side.kind.label);
            trial.cluster.replace_program(index, &side.kind).await.with_context(what)?;
            let stage = run_stage(&mut trial, &new, &store, config.operations).await;
            backups.push(stage.with_context(what)?);
        }
    }
    trial.finish().await?;

    for (writer, reader) in [(&old, &new), (&new, &old)] {
        let written = || backups.iter().filter(|backup| backup.writer == writer.kind);
        let label = &writer.kind.label;
        ensure!(written().any(|backup| backup.is_mixed), "no {label} backup in a mixed cluster");
        for Backup { chain, .. } in written() {
            let restored = check_restore(&trial.cluster, reader, &store, chain).await;
            restored.with_context(|| format!("restore the {label} chain {}", chain.id))?;
        }
    }
    let checked = trial.summary();
    trial.cluster.stop().await?;
    for side in [&old, &new] {
        process::output(side.snapshot("list", &store).arg("--verify")).await?;
    }
    Ok(Report { restored: backups.len(), checked })
}

/// Runs the checks of one stage, while the clients work. `lister` reads the store.
async fn run_stage(
    trial: &mut Trial,
    lister: &Side,
    store: &Path,
    operations: usize,
) -> Result<Backup> {
    trial.cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    let earlier: BTreeSet<String> =
        lister.chains(store).await?.into_iter().map(|chain| chain.id).collect();
    let mut before = Vec::new();
    for index in 0..MEMBERS {
        before.push(Metrics::read(&trial.cluster, index).await?);
    }

    let labels: Vec<String> =
        trial.cluster.nodes().iter().map(|node| node.kind.label.clone()).collect();
    let leaders: BTreeMap<&String, usize> = labels.iter().zip(0..).collect();
    for (label, &index) in &leaders {
        trial.cluster.move_leader(index).await.with_context(|| format!("{label} leads"))?;
        trial.wait_operations(operations).await?;
        trial.wait_puts(1).await?;
        trial.cluster.equal_hashes().await.with_context(|| format!("{label} leads"))?;
    }
    let cluster = &trial.cluster;
    check_tokens(cluster).await?;

    let chain = wait_for("a new backup with a log", async || {
        let is_wanted =
            |chain: &Chain| !earlier.contains(&chain.id) && chain.to.revision > chain.from.revision;
        Ok(lister.chains(store).await?.into_iter().find(is_wanted))
    })
    .await?;
    for (index, before) in before.iter().enumerate() {
        check_background_work(cluster, index, before).await.with_context(|| format!("m{index}"))?;
    }

    let node = cluster.nodes().iter().position(|node| node.name == chain.member);
    let node = node.with_context(|| format!("an unknown member wrote {chain:?}"))?;
    let writer = cluster.nodes()[node].kind.clone();
    eprintln!(
        "{}: all have scrubbed; m{node} ({}) has backed up revisions {} to {}",
        labels.join(" "),
        writer.label,
        chain.from.revision,
        chain.to.revision
    );
    Ok(Backup { chain, node, writer, is_mixed: leaders.len() > 1 })
}

/// Waits until a member has run each check of scrubbing in this stage, and reports no problem with the backups.
async fn check_background_work(cluster: &Cluster, index: usize, before: &Metrics) -> Result<()> {
    for check in SCRUB_CHECKS {
        let series = format!("retcd_scrub_checks_total{{check=\"{check}\"}}");
        // The first result may be that of a check which began in the previous stage.
        let wanted = before.max(&series)? + 2.0;
        wait_for(&series, async || {
            let metrics = Metrics::read(cluster, index).await?;
            for name in FINDINGS {
                ensure!(metrics.max(name)? == 0.0, "{name} is above zero");
            }
            Ok((metrics.max(&series)? >= wanted).then_some(()))
        })
        .await?;
    }
    // A backup may have failed while a member restarted.
    wait_for("retcd_backup_problem to clear", async || {
        let metrics = Metrics::read(cluster, index).await?;
        Ok((metrics.max("retcd_backup_problem")? == 0.0).then_some(()))
    })
    .await?;
    // The metrics show only the last result of each check.
    let log = std::fs::read_to_string(cluster.nodes()[index].log_path())?;
    let mut warnings = log.lines().filter(|line| !line.contains(r#""level":"info""#));
    let finding = warnings.find(|line| line.contains("scrubbing found"));
    ensure!(finding.is_none(), "{}", finding.unwrap_or_default());
    Ok(())
}

/// Adds `root`, whose certificate the clients have, and `reader`, who may read only the key `readable`.
async fn enable_auth(api: &Api) -> Result<()> {
    let mut requests = Vec::new();
    for name in ["root", "reader"].map(str::to_owned) {
        let password = PASSWORD.to_owned();
        let user = pb::AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
        let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() };
        requests.push(AuthRequest::RoleAdd(pb::AuthRoleAddRequest { name }));
        requests.extend([AuthRequest::UserAdd(user), AuthRequest::UserGrantRole(grant)]);
    }
    let perm = Some(Permission { key: "readable".into(), ..Default::default() });
    let grant = pb::AuthRoleGrantPermissionRequest { name: "reader".to_owned(), perm };
    requests.push(AuthRequest::RoleGrantPermission(grant));
    requests.push(AuthRequest::AuthEnable(pb::AuthEnableRequest {}));
    for request in requests {
        api.call(Request::Auth(request)).await.map_err(failed)?;
    }
    Ok(())
}

/// Checks that a token of each member gives exactly the user's permissions on each member.
async fn check_tokens(cluster: &Cluster) -> Result<()> {
    let get = |key: &'static str| pb::RangeRequest { key: key.into(), ..Default::default() };
    for issuer in cluster.nodes() {
        let token = issuer.api().authenticate("reader", PASSWORD).await.map_err(failed)?;
        for node in cluster.nodes() {
            let reader = node.api().with_token(Some(&token));
            let allowed = reader.range(get("readable")).await.map(drop);
            let denied = reader.range(get("other")).await.err().map(|refusal| refusal.code);
            ensure!(
                allowed.is_ok() && denied == Some(Code::PermissionDenied),
                "a token of {} at {}: {allowed:?} and {denied:?}",
                issuer.name,
                node.name
            );
        }
    }
    Ok(())
}

/// Restores a chain with the binaries of one side, and compares the result with the cluster's history.
async fn check_restore(cluster: &Cluster, side: &Side, store: &Path, chain: &Chain) -> Result<()> {
    let (data, revision) = (cluster.folder().join(&chain.id), chain.to.revision);
    let mut restore = side.snapshot("restore", store);
    restore.args(["--chain", &chain.id, "--to-revision", &revision.to_string()]);
    process::output(restore.args(["--bump-revision", "0", "--data-dir"]).arg(&data)).await?;
    let member = Member::start(&Options::new(&side.kind.etcd, &data))?;
    let api = Api::connect(&member.url()).await?;
    let token = api.authenticate("root", PASSWORD).await.map_err(failed)?;

    let read = async |api: &Api, at: i64| {
        let (key, range_end) = ("\0".into(), "\0".into());
        let all = pb::RangeRequest { key, range_end, revision: at, ..Default::default() };
        Ok::<_, Refusal>((api.range(all).await?.kvs, api.hash_kv(at).await?.hash))
    };
    let found = read(&api.with_token(Some(&token)), 0).await.map_err(failed)?;
    let expected = read(cluster.nodes()[0].api(), revision).await.map_err(failed)?;
    ensure!(found == expected, "revision {revision} has {found:?} instead of {expected:?}");
    Ok(())
}

/// A member's page of metrics.
#[derive(Debug)]
struct Metrics(String);

impl Metrics {
    async fn read(cluster: &Cluster, index: usize) -> Result<Self> {
        Ok(Self(cluster.tls_channel(index)?.get("/metrics").await?))
    }

    /// Returns the highest value of the series that start like this. Fails if there is none.
    fn max(&self, series: &str) -> Result<f64> {
        let lines = self.0.lines().filter(|line| line.starts_with(series));
        let values = lines.filter_map(|line| line.rsplit_once(' ')?.1.parse().ok());
        values.reduce(f64::max).with_context(|| format!("no metric {series}"))
    }
}

async fn wait_for<T>(what: &str, check: impl AsyncFn() -> Result<Option<T>>) -> Result<T> {
    let deadline = Instant::now() + testenv::TIMEOUT;
    loop {
        if let Some(value) = check().await? {
            return Ok(value);
        }
        ensure!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(POLL).await;
    }
}

fn failed(refusal: Refusal) -> anyhow::Error {
    anyhow!("{refusal:?}")
}
