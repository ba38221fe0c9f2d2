//! Robustness test: attacks over raw sockets on a member that the test has started, beside a well-behaved client.
//!
//! ```text
//!  run ──► victim      one member: plain, TLS, peer and peer TLS port
//!    └─ for each attack of the table
//!         gauge        memory, descriptors, CPU time and log size before the attack
//!         client       puts and gets, on a connection from before the attack and on new ones
//!         traffic      held connections and floods, until they end or the member accepts no more data
//!         gauge        highest memory during the attack
//!         …            all connections are closed, and the member must free its descriptors
//! ```
//!
//! During each attack the member must keep running and answer every request of the client within [`ANSWER_LIMIT`], also
//! on new connections. Its memory may grow by no more than the attack's limit. Afterwards its descriptors must be free
//! again. The log may grow by no more than [`LOG_LIMIT_BYTES`] and must not have a line of level `error`.
//!
//! The memory limits are in `table`: a fixed part, and a part for each connection. They are promises of this project,
//! so a member of real etcd (`testkit attack --subject real`) is measured but not held to them.

mod client;
mod connections;
mod frames;
mod gauge;
mod http1;
mod http2;
mod streams;
mod table;
mod traffic;
pub(crate) mod victim;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use client::Client;
use gauge::Gauge;
use victim::{Extras, Victim};

use crate::programs::Programs;

pub use table::{Attack, attacks};

/// Time after which a request of the well-behaved client counts as unanswered. A flood may use all cores of a busy machine, so
/// latency is only reported, in [`Outcome::slowest`].
pub const ANSWER_LIMIT: Duration = Duration::from_secs(60);

/// Most bytes that an attack may add to the log. Of each message, the member logs some hundred lines a second and then
/// one in a hundred.
pub const LOG_LIMIT_BYTES: u64 = 1024 * 1024;

/// Rounds that the client must complete once all connections of an attack are open.
const ROUNDS_AT_HEIGHT: u64 = 5;

/// A flood that has not ended after this time is stopped.
const HEIGHT_LIMIT: Duration = Duration::from_secs(30);

/// Longest wait for the member to free the descriptors of an attack.
const RELEASE_LIMIT: Duration = Duration::from_secs(40);

/// Descriptors that may remain: of connections that the client has just closed, and of files of the write-ahead log.
const DESCRIPTORS_SLACK: u64 = 12;

/// How much more memory the member may use after all attacks than before the first.
const LEFT_LIMIT_MIB: u64 = 256;

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Config {
    /// The programs: the server, and the client for the TLS port.
    pub programs: Programs,
    /// Connections of the largest attacks; the others use a fraction of this number.
    pub connections: usize,
    /// Only attacks whose name contains this.
    pub filter: String,
    /// Whether to wait for the member's own timeouts (10 s for a handshake).
    pub awaits_deadlines: bool,
    /// Whether the limits are enforced; if not, the run only measures.
    pub is_bound: bool,
}

/// Measurements of an attack.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The attack's name.
    pub name: &'static str,
    /// Growth of memory (RSS) to its peak, in KiB.
    pub grown_kib: u64,
    /// Allowed growth of memory, in KiB.
    pub limit_kib: u64,
    /// Growth of memory that was left after all connections were closed, in KiB.
    pub left_kib: u64,
    /// Rounds (put, get, get on a new connection) of the client.
    pub rounds: u64,
    /// The client's longest wait for a response.
    pub slowest: Duration,
    /// CPU time that the member used.
    pub cpu: Duration,
    /// Growth of the log.
    pub log_bytes: u64,
    /// Time from the first connection until the member has freed its descriptors.
    pub elapsed: Duration,
}

/// Runs the attacks one after the other on one member, and reports each.
///
/// # Errors
/// The first attack that the member does not withstand.
pub async fn run(config: &Config, mut report: impl FnMut(&Outcome)) -> Result<()> {
    raise_descriptor_limit()?;
    let folder =
        tempfile::Builder::new().prefix("retcd-attack-").tempdir().context("make a folder")?;
    let victim = Victim::start(&config.programs, folder.path(), &Extras::default())?;
    let client = Client::connect(&victim).await?;
    client.fill().await.context("write the keys that are asked for")?;
    let first = victim.gauge()?;
    for attack in attacks().iter().filter(|attack| attack.name.contains(&config.filter)) {
        let outcome = run_attack(attack, config, &victim, &client).await.with_context(|| {
            format!("{}; the member's log ends:\n{}", attack.name, victim.log_tail())
        })?;
        report(&outcome);
    }
    let last = victim.gauge()?;
    let left_mib = last.rss_kib.saturating_sub(first.rss_kib) / 1024;
    ensure!(
        !config.is_bound || left_mib <= LEFT_LIMIT_MIB,
        "{left_mib} MiB are left of all attacks; {LEFT_LIMIT_MIB} may be"
    );
    Ok(())
}

async fn run_attack(
    attack: &Attack,
    config: &Config,
    victim: &Victim,
    client: &Client,
) -> Result<Outcome> {
    let begun = Instant::now();
    let before = victim.gauge()?;
    let client_task = client.start_rounds(attack.allows_new_connections());
    let mut highest = before;
    let traffic = {
        let mut launched = std::pin::pin!(attack.launch(victim, client, config.connections));
        loop {
            tokio::select! {
                traffic = &mut launched => break traffic.context("begin")?,
                () = tokio::time::sleep(gauge::PERIOD) => highest.rise(victim.gauge()?),
            }
            client_task.check()?;
        }
    };
    let height = Instant::now();
    let rounds = client_task.rounds();
    while !(traffic.has_settled() && client_task.rounds() >= rounds + ROUNDS_AT_HEIGHT) {
        tokio::time::sleep(gauge::PERIOD).await;
        highest.rise(victim.gauge()?);
        client_task.check()?;
        ensure!(
            client_task.rounds() >= rounds + ROUNDS_AT_HEIGHT
                || height.elapsed() < ANSWER_LIMIT * 2,
            "the client came to {} rounds only",
            client_task.rounds() - rounds
        );
        if height.elapsed() > HEIGHT_LIMIT && client_task.rounds() >= rounds + ROUNDS_AT_HEIGHT {
            break;
        }
    }
    attack.check_during_attack(victim, config).await.context("at the height")?;
    if config.awaits_deadlines && config.is_bound {
        traffic.wait_closed_by_member(attack.must_be_closed_by_member()).await?;
    }
    let (rounds, slowest) = client_task.stop().await?;
    drop(traffic);
    attack.restore_member(victim)?;
    let after = wait_descriptors_freed(victim, before).await?;
    let outcome = Outcome {
        name: attack.name,
        grown_kib: highest.rss_kib.saturating_sub(before.rss_kib),
        limit_kib: attack.limit_kib(config.connections),
        left_kib: after.rss_kib.saturating_sub(before.rss_kib),
        rounds,
        slowest,
        cpu: after.cpu.saturating_sub(before.cpu),
        log_bytes: after.log_bytes.saturating_sub(before.log_bytes),
        elapsed: begun.elapsed(),
    };
    if config.is_bound {
        ensure!(outcome.grown_kib <= outcome.limit_kib, "memory grew too much: {outcome:?}");
        ensure!(outcome.log_bytes <= LOG_LIMIT_BYTES, "the log grew too much: {outcome:?}");
        victim.check_no_errors()?;
    }
    Ok(outcome)
}

/// Waits until the member has about as many open descriptors as before.
async fn wait_descriptors_freed(victim: &Victim, before: Gauge) -> Result<Gauge> {
    let begun = Instant::now();
    loop {
        let now = victim.gauge()?;
        if now.descriptors <= before.descriptors + DESCRIPTORS_SLACK {
            return Ok(now);
        }
        ensure!(
            begun.elapsed() < RELEASE_LIMIT,
            "{} descriptors before, {} {RELEASE_LIMIT:?} after",
            before.descriptors,
            now.descriptors
        );
        tokio::time::sleep(gauge::PERIOD).await;
    }
}

/// Raises the limit of this process. It holds the other end of each connection, so it needs as many descriptors as the member.
fn raise_descriptor_limit() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
        .context("raise the limit of open files")
}
