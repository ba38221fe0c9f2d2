//! Follows up a finding about the database: reports it, asks the other members for their state, and requests a repair.
//!
//! The request is a field of the member's status. The leader sends its database to the member's peer URL, so no request can fetch it. The
//! apply stage quarantines the member and installs the database.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use automation::{PeerStatus, repair};
use backend::{Cause, Damage, OwnFile};
use stages::apply::Request;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use vfs::real::RealDir;

use crate::config::Config;
use crate::ops::peer_status;
use crate::state::Server;

/// Interval between two looks at the backend's finding.
const INTERVAL: Duration = Duration::from_millis(200);

/// Time for which reads trust a page that was verified.
const VERIFIED_TIME: Duration = Duration::from_secs(1);

/// Interval between two log lines about damage that lasts.
const REMINDER: Duration = Duration::from_secs(60);

const NO_RESPONSE: &str = "no database has arrived yet. The leader must be a healthy member that runs retcd: start the members that are down, \
                           read the leader's log, or use `etcdctl move-leader`";

const ONLY_VOTER: &str = "this is the only voting member, so no leader can repair it";

/// Runs as long as the member.
pub(crate) async fn run(server: Arc<Server>) {
    let forget = async {
        loop {
            sleep(VERIFIED_TIME).await;
            server.storage.backend.forget_verified();
        }
    };
    tokio::join!(forget, watch(&server));
}

async fn watch(server: &Server) {
    let (backend, metrics) = (&server.storage.backend, &server.metrics.scrubbing);
    let (mut repairs, mut next_repair) = (0, Instant::now());
    loop {
        let generation = backend.generation();
        server.health.damaged_database.set(server.storage.has_wrong_checksum());
        let Some(damage) = backend.damage() else {
            super::aligned::sleep(INTERVAL).await;
            continue;
        };
        server.pipeline.node.send_all([Request::CheckDamage.into()]);
        tracing::error!(evidence = damage.evidence, "the database is damaged");
        // Not after the next round: a silent member delays that, and the leader would send the database again.
        let replaced = async {
            while backend.generation() == generation {
                sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = replaced => {}
            () = follow_up(server, &damage, next_repair) => {}
        }
        server.jobs.send_modify(|jobs| jobs.wants_repair = false);
        if damage.cause == Cause::Majority {
            server.health.mismatch.set(false);
        }
        metrics.repairs.count();
        repairs += 1;
        next_repair = Instant::now() + repair::backoff(repairs, server.config.election);
        tracing::warn!(
            damaged_file = %server.config.member_dir().join(OwnFile::DamagedDatabase.name()).display(),
            "auto-repair: replaced the database; check the disk, and delete any damaged file"
        );
    }
}

/// Runs until it is dropped. It asks for no database before `next_repair`.
async fn follow_up(server: &Server, damage: &Damage, next_repair: Instant) {
    let config = &server.config;
    let auto_repair =
        config.auto_repair.then_some(true).or((!config.repairs_on_checksum).then_some(false));
    // Even without a request: the leader also sends a database to a member that lags behind.
    let own_config = Arc::clone(config);
    if let Ok(Err(error)) = spawn_blocking(move || keep_damaged_file(&own_config)).await {
        tracing::warn!(%error, "failed to keep the damaged database as member/db.damaged");
    }
    let mut logged: Option<(Instant, bool)> = None;
    loop {
        let has_leader = server.raft.status.leader() != raft::NodeId::NONE;
        let statuses = peer_status::fetch(server).await;
        sleep(INTERVAL).await;
        let (is_quarantined, has_asked) =
            (server.health.quarantined.is_set(), server.jobs.borrow().wants_repair);
        let objection = repair::objection(damage.cause, auto_repair, Instant::now() < next_repair);
        // A transfer that has begun takes space itself.
        let obstacle = objection
            .map(str::to_owned)
            .or_else(|| lack_of_space(server, &statuses).filter(|_| !has_asked));
        // Before it has a leader, the member may not know all voters.
        let asks = is_quarantined
            && obstacle.is_none()
            && (has_asked || (has_leader && statuses.iter().any(|(_, status)| is_source(status))));
        if asks != has_asked {
            server.jobs.send_modify(|jobs| jobs.wants_repair = asks);
        }
        let has_obstacle = obstacle.is_some();
        let is_due =
            logged.is_none_or(|(at, last)| at.elapsed() >= REMINDER || last != has_obstacle);
        // The quarantine begins just after the finding, and ends just after the repair.
        if is_due && is_quarantined && server.storage.backend.damage().is_some() {
            logged = Some((Instant::now(), has_obstacle));
            report(server, damage.cause, obstacle.as_deref().unwrap_or(NO_RESPONSE));
        }
        if asks && !has_asked {
            tracing::warn!("auto-repair: asking the leader for a copy of the database");
        }
    }
}

fn is_source(status: &PeerStatus) -> bool {
    status.known().is_some_and(|status| !status.has_wrong_data())
}

/// Says how much space the largest database of another member needs, if the volume has less.
fn lack_of_space(server: &Server, statuses: &[(u64, PeerStatus)]) -> Option<String> {
    let copy_bytes =
        statuses.iter().filter_map(|(_, status)| Some(status.known()?.db_bytes)).max()?;
    server.storage.volumes.space().check_copy(copy_bytes).err().map(|error| error.to_string())
}

/// Gives the database a second name, so that it outlives the repair.
fn keep_damaged_file(config: &Config) -> io::Result<()> {
    if config.db_path().try_exists()? {
        OwnFile::DamagedDatabase.remove(&*RealDir::open(config.member_dir())?)?;
        std::fs::hard_link(
            config.db_path(),
            config.member_dir().join(OwnFile::DamagedDatabase.name()),
        )?;
    }
    Ok(())
}

/// Logs why the member is still quarantined, and the ways on.
fn report(server: &Server, cause: Cause, obstacle: &str) {
    let without_copy = format!(
        "keep all data directories, which may have writes that the backups lack. Stop the members, and run `etcdutl recover --dry-run` on \
         their directories, including those of learners. Only if that fails or has less, restore a backup with `etcdutl snapshot restore`. {}",
        backend::accept_advice(&server.config.member_dir().join("snap"))
    );
    let (reason, advice) = if server.storage.backend.is_last_copy() {
        (ONLY_VOTER, format!("Check the disk, and {without_copy}"))
    } else {
        let replace = replacement_steps(&server.config, server.local.member_id);
        (obstacle, format!("{replace} If all voting members are damaged, {without_copy}"))
    };
    match cause {
        Cause::Checksum => {
            tracing::error!(reason, advice, "member is quarantined because its database is damaged")
        }
        Cause::Majority => tracing::error!(
            reason,
            advice,
            "member is quarantined because its data differs from that of the majority"
        ),
    }
}

pub(crate) fn replacement_steps(config: &Config, member_id: ids::MemberId) -> String {
    let urls: Vec<_> = config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
    let wal_dir = config
        .has_dedicated_wal_dir()
        .then(|| format!(" and the files in {}", config.wal_path().display()));
    let start = match config.auto_join {
        Some(_) => "and start it; --auto-join does the rest".to_owned(),
        None => format!(
            "run `etcdctl member add {} --learner --peer-urls={}`, and start it with the settings that this prints. If it is to vote, \
             then run `etcdctl member promote` with its new ID",
            gotext::shell_quote(&config.name),
            gotext::shell_quote(&urls.join(",")),
        ),
    };
    format!(
        "To replace it while the other members are healthy, with ETCDCTL_ENDPOINTS set to one of them: \
         check its disk, run `etcdctl member remove {member_id}`, stop it, move {}{} \
         away, {start}.",
        config.member_dir().display(),
        wal_dir.unwrap_or_default(),
    )
}
