//! A soak test of the automatic features: three members under a checked workload, and one fault or mistake after the other.
//!
//! The run restarts processes that exit, as a service manager does, and repairs nothing. After each fault the cluster must have its
//! three voters again, and all checks of [`Trial::finish`] must pass.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use testenv::Process;
use tokio::time::sleep;

use super::check::Summary;
use super::members::HEALTHY_TIMEOUT;
use super::proxy::Link;
use super::{Cluster, Environment, Kind, Setup, SyncDelays, Trial};
use crate::member::Identity;

const MEMBERS: usize = 3;
const OURS: &str = "ours-3.5";

/// As variables, because etcd ignores those that it does not know.
const FEATURES: &[(&str, &str)] = &[
    ("ETCD_HEARTBEAT_INTERVAL", "50"),
    ("ETCD_ELECTION_TIMEOUT", "500"),
    ("ETCD_SNAPSHOT_COUNT", "1000"),
    ("ETCD_SCRUB_INTERVAL", "1s"),
    ("ETCD_AUTO_REPAIR", "true"),
    ("ETCD_AUTO_DEFRAG", "true"),
    ("ETCD_AUTO_DEFRAG_MIN_BYTES", "65536"),
    ("ETCD_AUTO_DISALARM", "true"),
    ("ETCD_AUTO_PROMOTE_LEARNERS", "true"),
    ("ETCD_AUTO_JOIN_AFTER_REMOVAL", "true"),
    ("ETCD_AUTO_JOIN_REPLACE_INTERVAL", "10s"),
];

/// Longer than a learner's probation of ten election timeouts.
const STALL: Duration = Duration::from_secs(8);

/// The key whose value gets damaged.
const VICTIM: &str = "victim";
const VALUE: &str = "the value that gets damaged";

const DAMAGED: &str = "the database is damaged";
const REPAIRED: &str =
    "auto-repair: replaced the database; check the disk, and delete any damaged file";

/// Size of the two meta pages of a database.
const META_PAGES_BYTES: usize = 2 * 4096;

/// Revisions that stay readable when a cycle compacts. Watches start at most 100 back.
const HISTORY: i64 = 150;

/// A fault or a mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A byte of a value changes in the database of a running member.
    FlippedByte,
    /// The pages of a database are zeroed while its member is down.
    ZeroedPages,
    /// A disk loses the last seconds of writes to the database.
    LostWrites,
    /// A member loses its data directory.
    LostVolume,
    /// A member starts without its data directory, which comes back later.
    UnmountedVolume,
    /// A second process starts with a member's name and peer URL.
    Clone,
    /// A member of another cluster has one of this cluster's URLs in its list.
    Stranger,
    /// The disk of a new learner hangs.
    StalledLearner,
    /// Data from one member to another is lost.
    OneWayLink,
    /// etcd runs on a member's data directory for a while.
    GoMember,
    /// SIGKILL, and a restart.
    Kill,
}

const FAULTS: [Fault; 11] = [
    Fault::ZeroedPages,
    Fault::LostWrites,
    Fault::FlippedByte,
    Fault::LostVolume,
    Fault::UnmountedVolume,
    Fault::Clone,
    Fault::Stranger,
    Fault::StalledLearner,
    Fault::OneWayLink,
    Fault::GoMember,
    Fault::Kill,
];

/// Results of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// How often each fault happened.
    pub faults: BTreeMap<Fault, u64>,
    /// Counts of what was checked.
    pub checked: Summary,
}

/// Injects faults until the time is up. The first violation is the error.
pub async fn run(setup: &Setup, duration: Duration) -> Result<Report> {
    let mut config = setup.members(vec![Kind::parse(OURS)?; MEMBERS]);
    config.is_proxied = true;
    let environment =
        Environment { has_sync_delays: true, variables: FEATURES, ..Environment::default() };
    let mut trial = setup.trial_on(Cluster::start_in(config, environment).await?);
    for node in 0..MEMBERS {
        trial.cluster.set_variable(node, "ETCD_AUTO_JOIN", "true");
    }
    trial.begin();
    let mut attempt = 0;
    while let Err(error) = trial.put(VICTIM.into(), format!("{VALUE} {attempt}").into()).await {
        attempt += 1;
        ensure!(attempt < 10, error);
    }
    trial.wait_puts(200).await?;
    trial.finish().await?;

    let (begun, mut report, mut waiting) = (Instant::now(), Report::default(), Vec::new());
    while begun.elapsed() < duration {
        if waiting.is_empty() {
            waiting.extend(FAULTS);
        }
        let fault = waiting.swap_remove(trial.random.index(waiting.len()));
        let node = trial.random.index(MEMBERS);
        let label = format!("{} s: {fault:?} at m{node}", begun.elapsed().as_secs());
        eprintln!("{label}");
        cycle(&mut trial, fault, node).await.context(label)?;
        *report.faults.entry(fault).or_default() += 1;
    }
    report.checked = trial.summary();
    trial.cluster.stop().await?;
    Ok(report)
}

async fn cycle(trial: &mut Trial, fault: Fault, node: usize) -> Result<()> {
    let before = interventions(&trial.cluster)?;
    trial.begin();
    let hold = Duration::from_millis(trial.random.below(4000));
    inject(&mut trial.cluster, fault, node, hold).await?;
    recover(&mut trial.cluster).await?;
    trial.wait_puts(50).await?;
    trial.finish().await?;
    let is_replaced = matches!(fault, Fault::LostVolume | Fault::UnmountedVolume);
    let is_repaired = matches!(fault, Fault::FlippedByte | Fault::ZeroedPages | Fault::LostWrites);
    for (other, (old, new)) in before.iter().zip(interventions(&trial.cluster)?).enumerate() {
        ensure!(
            *old == new || (other == node && (is_replaced || (is_repaired && old.0 == new.0))),
            "the healthy member m{other} was replaced, quarantined or repaired: {old:?} became {new:?}"
        );
    }
    let members = trial.cluster.nodes()[0].api().member_list(false).await;
    ensure!(members.as_ref().is_ok_and(|members| members.len() == MEMBERS), "members: {members:?}");
    trial.compact(HISTORY).await
}

/// Returns each member's ID, and its numbers of findings and repairs.
fn interventions(cluster: &Cluster) -> Result<Vec<(u64, usize, usize)>> {
    let of = |node: usize| {
        Ok((
            cluster.nodes()[node].id,
            cluster.logged(node, DAMAGED)?,
            cluster.logged(node, REPAIRED)?,
        ))
    };
    (0..MEMBERS).map(of).collect()
}

async fn inject(cluster: &mut Cluster, fault: Fault, node: usize, hold: Duration) -> Result<()> {
    let database = cluster.nodes()[node].data_dir().join("member/snap/db");
    match fault {
        Fault::ZeroedPages => {
            cluster.kill_node(node)?;
            let mut content = fs::read(&database)?;
            content.get_mut(META_PAGES_BYTES..).context("the database has no pages")?.fill(0);
            fs::write(&database, content)?;
            cluster.start_node(node)?;
        }
        Fault::LostWrites => {
            cluster.kill_node(node)?;
            let older = fs::read(&database)?;
            cluster.start_node(node)?;
            sleep(hold).await;
            cluster.kill_node(node)?;
            fs::write(&database, older)?;
            cluster.start_node(node)?;
        }
        Fault::FlippedByte => flip_byte(cluster, node).await?,
        Fault::LostVolume => {
            cluster.discard(node)?;
            cluster.start_node(node)?;
        }
        Fault::UnmountedVolume => {
            let data = cluster.nodes()[node].data_dir().to_owned();
            cluster.kill_node(node)?;
            fs::rename(&data, data.with_extension("unmounted"))?;
            cluster.start_node(node)?;
            sleep(hold).await;
            cluster.discard(node)?;
            fs::rename(data.with_extension("unmounted"), &data)?;
            // A removal that the process has sent may still be on its way.
            cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
            cluster.start_node(node)?;
        }
        Fault::Clone | Fault::Stranger => run_outsider(cluster, fault, node, hold).await?,
        Fault::StalledLearner => stall_learner(cluster).await?,
        Fault::OneWayLink => {
            let proxy = cluster.proxy().context("no proxy")?;
            proxy.set(node, (node + 1) % MEMBERS, Link::Drop);
            sleep(hold).await;
            proxy.heal();
        }
        Fault::GoMember => {
            cluster.replace_program(node, &Kind::parse("etcd-3.5")?).await?;
            cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
            sleep(hold).await;
            cluster.replace_program(node, &Kind::parse(OURS)?).await?;
        }
        Fault::Kill => {
            cluster.kill_node(node)?;
            sleep(hold).await;
            cluster.start_node(node)?;
        }
    }
    Ok(())
}

/// Waits until the cluster is healthy. A member that learns of its removal exits, and joins again at its next start.
async fn recover(cluster: &mut Cluster) -> Result<()> {
    let deadline = Instant::now() + 2 * HEALTHY_TIMEOUT;
    while let Err(error) = cluster.wait_healthy(Duration::from_millis(200)).await {
        ensure!(Instant::now() < deadline, error);
        for node in 0..MEMBERS {
            if cluster.wait_ended(node, Duration::ZERO).await?.is_some() {
                let record =
                    fs::read_to_string(cluster.nodes()[node].data_dir().join("member/auto-join"));
                ensure!(
                    record.is_ok_and(|text| text.contains("removed")),
                    "m{node} has exited: {error:#}"
                );
                cluster.start_node(node)?;
            }
        }
    }
    Ok(())
}

/// Damages [`VALUE`], and waits for the repair.
async fn flip_byte(cluster: &mut Cluster, node: usize) -> Result<()> {
    let path = cluster.nodes()[node].data_dir().join("member/snap/db");
    let (findings, repairs) = (cluster.logged(node, DAMAGED)?, cluster.logged(node, REPAIRED)?);
    let deadline = Instant::now() + 2 * HEALTHY_TIMEOUT;
    while cluster.logged(node, REPAIRED)? == repairs {
        ensure!(Instant::now() < deadline, "no repair:\n{}", cluster.nodes()[node].log_tail());
        // Repeated, because a commit or a defragmentation may have copied the row already.
        if cluster.logged(node, DAMAGED)? == findings {
            // Otherwise a free page with an old copy could get other content between the read and the write.
            cluster.pause_node(node)?;
            sleep(Duration::from_millis(50)).await;
            let (content, file) = (fs::read(&path)?, fs::File::options().write(true).open(&path)?);
            let copies =
                content.windows(VALUE.len()).enumerate().filter(|(_, at)| *at == VALUE.as_bytes());
            for (offset, _) in copies {
                file.write_all_at(b"T", offset as u64)?;
            }
            cluster.resume_node(node)?;
        }
        sleep(Duration::from_secs(2)).await;
    }
    Ok(())
}

/// Runs a process with `--auto-join` that must not get into the cluster.
async fn run_outsider(
    cluster: &mut Cluster,
    fault: Fault,
    node: usize,
    hold: Duration,
) -> Result<()> {
    let (client, peer) = (cluster.unused_url()?, cluster.unused_url()?);
    let (member, other) = (&cluster.nodes()[node], &cluster.nodes()[(node + 1) % MEMBERS]);
    let (name, url, other_name) = match fault == Fault::Clone {
        true => (&*member.name, member.peer_url(), &*other.name),
        false => ("staging-0", &*peer, "staging-1"),
    };
    let data = cluster.folder().join("outsider");
    let identity = Identity {
        name,
        data_dir: &data,
        listen_client_urls: &client,
        client_urls: &client,
        listen_peer_urls: &peer,
        peer_urls: url,
        initial_cluster: &format!("{name}={url},{other_name}={}", other.peer_url()),
    };
    let mut command = Command::new(&member.kind.etcd);
    command.arg("--auto-join").args(identity.flags());
    let process = Process::spawn(command, name.to_owned(), &data.with_extension("log"))?;
    sleep(hold + Duration::from_secs(1)).await;
    let waits = process.try_wait()?.is_none() && !data.join("member/wal").exists();
    ensure!(waits, "the outsider does not wait:\n{}", process.log_tail());
    process.kill()?;
    Ok(())
}

async fn stall_learner(cluster: &mut Cluster) -> Result<()> {
    let learner = cluster.add_member(&Kind::parse(OURS)?, true).await?;
    cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    cluster.delay_syncs(learner, SyncDelays { wal: 2 * STALL, database: 2 * STALL })?;
    let is_learner = async || {
        let members = cluster.nodes()[0].api().member_list(false).await;
        members
            .map(|members| members.iter().any(|member| member.is_learner))
            .map_err(|refusal| anyhow!("{refusal:?}"))
    };
    // On a slow machine, the learner may have passed its probation before the stall.
    sleep(STALL / 4).await;
    let was_learner = is_learner().await?;
    sleep(STALL * 3 / 4).await;
    ensure!(is_learner().await? == was_learner, "a stalled learner was promoted");
    cluster.remove_member(learner).await?;
    cluster.discard(learner)
}
