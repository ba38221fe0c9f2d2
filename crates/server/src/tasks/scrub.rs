//! Background scrubbing (`--scrub-interval`): finds damaged data before a client or a restart does.
//!
//! | Check | Finds |
//! | --- | --- |
//! | [`files`] | database pages and WAL records that are damaged or unreadable on disk |
//! | [`hashes`] | members whose keys and values differ |
//!
//! The backend records a finding about the database, and [`super::repair`] follows it up. Scrubbing never raises the CORRUPT alarm, which
//! would stop writes on all members.

mod files;
pub(super) mod hashes;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use automation::scrub::{Comparison, SOON, Verdict, names};
use backend::{Cause, Damage};
use tokio::time::sleep;

use crate::state::Server;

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

async fn compare(server: &Arc<Server>, interval: Duration, mut pause: Duration) -> Infallible {
    loop {
        sleep(pause).await;
        pause = interval.min(SOON);
        if hashes::is_only_voter(server) {
            server.metrics.scrubbing.hash.is_damaged.set(0);
        } else if server.storage.backend.damage().is_none() && compare_once(server).await {
            pause = interval;
        }
    }
}

/// Returns whether all hashes were equal.
async fn compare_once(server: &Arc<Server>) -> bool {
    let (generation, mut comparison) = (server.storage.backend.generation(), Comparison::default());
    let (verdict, revision) = loop {
        let round = hashes::round(server, generation).await;
        match comparison.add(round.as_ref().map_err(String::as_str)) {
            None => sleep(server.config.election).await,
            Some(Ok(verdict)) => break (verdict, round.map_or(0, |round| round.hashed.current)),
            Some(Err(reason)) => {
                tracing::info!(reason, "scrubbing could not compare hashes; it is repeated later");
                return false;
            }
        }
    };
    server.metrics.scrubbing.hash.complete(verdict != Verdict::Equal);
    match &verdict {
        Verdict::Equal => tracing::info!(check = "hash", revision, "scrubbing found no damage"),
        Verdict::Differ(ids) => tracing::error!(
            revision,
            members = names(ids),
            advice = "This member keeps serving. Start any members that are down, and run `etcdctl doctor`",
            "scrubbing found members whose data differs from this member's"
        ),
        Verdict::Outvoted(ids) => {
            let evidence =
                format!("at revision {revision}, the members {} agree on other data", names(ids));
            server
                .storage
                .backend
                .mark_damaged(generation, &Damage { cause: Cause::Majority, evidence });
        }
    }
    verdict == Verdict::Equal
}
