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
mod hashes;
mod mismatch;
mod wal_healing;

use std::sync::Arc;
use std::time::Duration;

use automation::scrub::{Comparison, SOON, Verdict, names};
use backend::{Cause, Damage};
use stages::apply::Request;
use tokio::time::{Instant, sleep};

use crate::state::Server;
use mismatch::Mismatch;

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

/// Compares once per interval. After a mismatch, a failure or the installation of a copy, it compares again soon.
async fn compare(server: &Server, interval: Duration, delay: Duration) -> ! {
    let (backend, mut mismatch) = (&server.storage.backend, Mismatch::load(server));
    sleep(delay).await;
    loop {
        let (generation, mut pause) = (backend.generation(), interval.min(SOON));
        if server.other_members().iter().all(|member| member.is_learner) {
            mismatch.voters.clear();
            server.health.mismatch.set(false);
        } else if backend.damage().is_none()
            && compare_once(server, generation, &mut mismatch).await
        {
            pause = interval;
        }
        mismatch.save(server).await;
        let compared = Instant::now();
        while let Some(left) = pause.checked_sub(compared.elapsed())
            && backend.generation() == generation
        {
            sleep(left.min(SOON)).await;
        }
    }
}

/// Returns whether all hashes were equal.
async fn compare_once(server: &Server, generation: u64, mismatch: &mut Mismatch) -> bool {
    let mut comparison = Comparison::default();
    let (verdict, round) = loop {
        let round = hashes::round(server, generation).await;
        match comparison.add(round.as_ref().map_err(String::as_str)) {
            None => sleep(server.config.election).await,
            Some(Ok(verdict)) => break (verdict, round),
            Some(Err(reason)) => {
                tracing::info!(reason, "scrubbing could not compare hashes; it is repeated later");
                return false;
            }
        }
    };
    let revision = round.as_ref().map_or(0, |round| round.hashed.current);
    round.iter().for_each(|round| round.update_mismatch(&verdict, &mut mismatch.voters));
    let verdict = match verdict {
        Verdict::Equal if !mismatch.voters.is_empty() => {
            Verdict::Differ(mismatch.voters.iter().copied().collect())
        }
        Verdict::Equal | Verdict::Differ(_) | Verdict::Outvoted(_) => verdict,
    };
    if verdict == Verdict::Equal
        && server.storage.backend.is_unconfirmed()
        && round.is_ok_and(|round| round.is_unanimous())
    {
        server.pipeline.node.send_all([Request::ConfirmDatabase(generation).into()]);
    }
    server.health.mismatch.set(verdict != Verdict::Equal);
    server.metrics.scrubbing.hash.complete();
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
