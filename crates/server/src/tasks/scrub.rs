//! Background scrubbing (`--scrub-interval`): finds damaged data before a client or a restart does.
//!
//! | Check | Finds | Reaction |
//! | --- | --- | --- |
//! | [`files`] | database pages and WAL records that are malformed or unreadable on disk | log line and metric |
//! | [`hashes`] | members whose keys and values differ | log line and metric |
//! | [`hashes`] | that a majority agrees on other keys and values than this member has | [`quarantine`] |
//!
//! Only a majority proves that this member serves wrong data and that others can take over. A member with a damaged file may be
//! serving correct data from memory, or be the only member, so it keeps serving. Each member judges only itself. Scrubbing proposes
//! nothing, and never raises the CORRUPT alarm, which would stop writes on all members.

mod files;
mod hashes;
pub(crate) mod quarantine;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::state::Server;

/// Longest wait for the first check, and for the next one after a check without a result. It is short, so that a member that restarts
/// more often than the interval is scrubbed too.
const SOON: Duration = Duration::from_secs(600);

/// Scrubs until the member stops or is quarantined. `wal` is `None` if scrubbing is off.
pub(crate) async fn run(server: Arc<Server>, wal: Option<wal::Scrubber>) {
    let (Some(interval), Some(wal)) = (server.config.scrub_interval, wal) else { return };
    if server.quarantine.is_active() {
        return;
    }
    tracing::info!(interval = gotext::format_duration(interval), "enabled scrubbing");
    // Members that start together should not all read their disks at once.
    sleep(interval.min(SOON).mul_f64(rand::random_range(0.5..1.0))).await;
    // Side by side, because reading the files can take hours.
    let evidence = tokio::select! {
        evidence = hashes::until_outvoted(&server, interval) => evidence,
        never = files::watch(&server, &wal, interval) => match never {},
    };
    quarantine::impose(&server, &evidence).await;
}
