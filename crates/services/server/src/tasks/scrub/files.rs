//! Reads the database and the WAL from disk in paced steps. `bolt::Scrub` and [`wal::Scrub`] make the checks.

use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::wal_healing;
use crate::observe::metrics::scrub::Check;
use crate::pipeline::health::Flag;
use crate::state::Server;

/// Bytes of one step. The database cannot reuse freed pages during a step.
const STEP_BYTES: u64 = 256 << 10;

/// Why a pass ended early.
#[derive(Debug)]
enum Failure {
    Damage(String),
    /// The files may be intact: for example, the process has run out of file descriptors.
    Other(String),
}

/// Checks both files once per interval.
pub(super) async fn watch(server: &Server, wal: &wal::Scrubber, interval: Duration) -> ! {
    let (metrics, health) = (&server.metrics.scrubbing, &server.health);
    let begin_database = || {
        let (backend, mut scrub) = (server.storage.backend.clone(), backend::Scrub::default());
        move || {
            // A finding lasts until the database is replaced, even if its page has been freed.
            if let Some(damage) =
                backend.damage().filter(|damage| damage.cause == backend::Cause::Checksum)
            {
                return Err(Failure::Damage(damage.evidence));
            }
            backend.scrub(&mut scrub, STEP_BYTES).map_err(|error| {
                (if error.is_damage() { Failure::Damage } else { Failure::Other })(
                    error.to_string(),
                )
            })
        }
    };
    let begin_wal = || {
        let (mut scrub, snap_dir) = (wal.begin(), server.storage.backend.dir());
        move || {
            let read = match scrub.step(STEP_BYTES) {
                Ok(None) => wal::snap::check_newest(&snap_dir).map(|()| None),
                read => read,
            };
            read.map_err(|error| {
                let is_damage = matches!(error, wal::Error::Corrupt { .. });
                (if is_damage { Failure::Damage } else { Failure::Other })(error.to_string())
            })
        }
    };
    let check_wal = || check(server, "wal", &metrics.wal, &health.damaged_wal, begin_wal);
    loop {
        let started = Instant::now();
        let database =
            check(server, "database", &metrics.database, &health.damaged_database, begin_database)
                .await;
        if let Err(Failure::Damage(error)) = &database {
            tracing::error!(error, "scrubbing found damage in the database");
        }
        if let Err(Failure::Damage(error)) = check_wal().await {
            tracing::error!(error, "scrubbing found damage in the WAL");
            if matches!(database, Err(Failure::Damage(_))) {
                // Healing needs the repaired database.
                sleep(server.config.election).await;
                while server.storage.backend.damage().is_some() && started.elapsed() < interval {
                    sleep(server.config.election).await;
                }
                continue;
            }
            if database.is_ok()
                && wal_healing::run(server, wal).await
                && let Err(Failure::Damage(error)) = check_wal().await
            {
                tracing::error!(error, advice = ADVICE, "the healed WAL is damaged too");
            }
        }
        // A pass that takes longer than the interval is followed by a pause too.
        sleep(interval.saturating_sub(started.elapsed()).max(interval / 2)).await;
    }
}

const ADVICE: &str = "This member keeps serving, but may fail at its next start. Check its disk, and replace the member. If it is \
                      the only member, do not restart it: run `etcdctl snapshot save` now, and restore that file on another disk";

/// Runs a pass and records its result. Damage counts only if a second pass finds damage too.
async fn check<S>(
    server: &Server,
    name: &str,
    metrics: &Check,
    damaged: &Flag,
    begin: impl Fn() -> S,
) -> Result<u64, Failure>
where
    S: FnMut() -> Result<Option<u64>, Failure> + Send + 'static,
{
    let mut result = pass(server, begin()).await;
    if let Err(Failure::Damage(error)) = &result {
        tracing::info!(check = name, error, "scrubbing reads a file again after an error");
        sleep(server.config.election).await;
        result = pass(server, begin()).await;
    }
    match &result {
        Ok(bytes) => tracing::info!(check = name, bytes, "scrubbing found no damage"),
        Err(Failure::Damage(_)) => {}
        Err(Failure::Other(error)) => {
            tracing::warn!(check = name, error, "scrubbing failed; it is repeated later");
            return result;
        }
    }
    damaged.set(result.is_err());
    metrics.complete();
    result
}

/// Runs steps on a blocking thread until one returns `None`. Returns the number of bytes read.
async fn pass<S>(server: &Server, mut step: S) -> Result<u64, Failure>
where
    S: FnMut() -> Result<Option<u64>, Failure> + Send + 'static,
{
    let mut total = 0;
    loop {
        let stepped = spawn_blocking(move || (vfs::Times::of(&mut step), step)).await;
        let ((read, took), returned) =
            stepped.map_err(|error| Failure::Other(error.to_string()))?;
        step = returned;
        let Some(bytes) = read? else { return Ok(total) };
        total += bytes;
        server.metrics.scrubbing.read_bytes.add(bytes);
        sleep(server.pipeline.pacer.pause_after(took)).await;
    }
}
