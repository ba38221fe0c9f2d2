//! Background scrubbing (`--scrub-interval`): finds damaged data before a client or a restart does.
//!
//! | Check | Finds |
//! | --- | --- |
//! | [`files`] | database pages and WAL records that are malformed or unreadable on disk |
//! | [`check_digest`] | keys and values that are not the ones that this member wrote |
//! | [`hashes`] | members whose keys and values differ |
//!
//! [`automation::scrub`] decides on a [`quarantine`] and a [`repair`]. Scrubbing proposes nothing, and never raises the CORRUPT alarm,
//! which would stop writes on all members.

mod files;
pub(crate) mod fingerprint;
mod hashes;
pub(crate) mod quarantine;
pub(crate) mod repair;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use automation::scrub::{Action, SOON, Scrubber, Settings, Verdict, names};
use http::HeaderName;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::state::Server;

/// A member that gets this header with a request for its hash also checks its digest.
pub(crate) const CHECK_DIGEST: HeaderName = HeaderName::from_static("x-retcd-check-digest");

/// Scrubs until the member stops. `wal` is `None` if scrubbing is off.
pub(crate) async fn run(server: Arc<Server>, wal: Option<wal::Scrubber>) {
    let (Some(interval), Some(wal)) = (server.config.scrub_interval, wal) else { return };
    tracing::info!(interval = gotext::format_duration(interval), "enabled scrubbing");
    // Members that start together should not all read their disks at once.
    let delay = interval.min(SOON).mul_f64(rand::random_range(0.5..1.0));
    let files = async {
        sleep(delay).await;
        files::watch(&server, &wal, interval).await
    };
    // Side by side, because reading the files can take hours.
    tokio::select! {
        never = compare(&server, interval, delay) => match never {},
        never = files => match never {},
    }
}

async fn compare(server: &Arc<Server>, interval: Duration, delay: Duration) -> Infallible {
    let (election, repairs) = (server.config.election, server.config.auto_repair);
    let mut scrubber = Scrubber::new(
        Settings { interval, election, repairs },
        server.quarantine.is_active(),
        delay,
    );
    if server.jobs.borrow().is_suspect {
        scrubber.resume_suspicion();
    }
    let (backend, pages) = (&server.storage.backend, &server.metrics.scrubbing.database.is_damaged);
    let (epoch, mut generation, mut request) = (Instant::now(), 0, repair::Request::default());
    loop {
        sleep(interval.min(election / 2)).await;
        let own = backend.integrity();
        if std::mem::replace(&mut generation, own.generation) != own.generation {
            pages.set(0);
        } else if pages.get() > 0 {
            scrubber.found_damaged_pages(own);
        }
        request.update(server, scrubber.wants_repair(own)).await;
        if !scrubber.is_due(own, epoch.elapsed()) {
            continue;
        }
        if scrubber.checks_own_digest(own) {
            check_digest(server).await;
        }
        let own = backend.integrity();
        if hashes::is_only_voter(server) {
            server.metrics.scrubbing.hash.is_damaged.set(0);
            scrubber.skip_round(own, epoch.elapsed());
        } else {
            let round =
                hashes::round(server, own.generation, scrubber.checks_other_digests()).await;
            for action in scrubber.conclude(own, round, epoch.elapsed()) {
                carry_out(server, action).await;
            }
        }
        quarantine::set_suspect(server, scrubber.is_suspect()).await;
    }
}

/// Checks the rows against their digest. The result is in [`backend::Reader::integrity`].
pub(crate) async fn check_digest(server: &Server) {
    let check = server.storage.backend.digest_check();
    let pacer = Arc::clone(&server.pipeline.pacer);
    let checking = spawn_blocking(move || check.run(&mut pacer.between_steps()));
    // The task fails only when the runtime shuts down.
    let Ok(result) = checking.await else { return };
    server.metrics.scrubbing.digest.complete(result.is_err());
    match result {
        Ok(()) => tracing::info!(check = "digest", "scrubbing found no damage"),
        Err(error) => {
            tracing::error!(%error, "scrubbing found damaged keys or values; this member sends no snapshots and takes no backups")
        }
    }
}

async fn carry_out(server: &Arc<Server>, action: Action) {
    match action {
        Action::Report(verdict, revision) => {
            server.metrics.scrubbing.hash.complete(verdict != Verdict::Equal);
            report(&verdict, revision);
        }
        Action::Inconclusive(reason) => {
            tracing::info!(reason, "scrubbing could not compare hashes; it is repeated later");
        }
        Action::ConfirmRows(seen) => {
            let backend = server.storage.backend.clone();
            // The task fails only when the runtime shuts down.
            let _ = spawn_blocking(move || backend.confirm_rows(seen)).await;
        }
        Action::Quarantine(evidence) => quarantine::impose(server, &evidence).await,
        Action::Repaired => {
            quarantine::lift(server).await;
            repair::log_success(&server.config);
        }
        Action::RepairFailed => tracing::error!(
            advice = quarantine::replacement_advice(server),
            "auto-repair: the new database is wrong too; giving up"
        ),
    }
}

fn report(verdict: &Verdict, revision: i64) {
    let (ids, message, advice) = match verdict {
        Verdict::Unknown | Verdict::Equal => {
            return tracing::info!(check = "hash", revision, "scrubbing found no damage");
        }
        // The quarantine has its own message.
        Verdict::Outvoted(_) => return,
        Verdict::OthersDiffer(ids) => (
            ids,
            "scrubbing found members whose data differs from that of the majority",
            "Run `etcdctl doctor` to see which member is damaged. They keep serving unless they run retcd with --scrub-interval",
        ),
        Verdict::NoMajority(ids) => (
            ids,
            "scrubbing found members whose data differs from this member's, and no majority",
            "All members keep serving. Start any that are down, and run `etcdctl doctor`",
        ),
        Verdict::Disputed(ids) => (
            ids,
            "scrubbing found a majority whose data differs from this member's, and cannot tell which is right",
            "This member keeps serving, because the others may be copies of one damaged member. Run `etcdctl doctor`",
        ),
    };
    tracing::error!(revision, members = names(ids), advice, "{message}");
}
