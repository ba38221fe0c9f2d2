//! The request of a damaged member for the leader's database (`--auto-repair`).
//!
//! The request is a field of the member's status. The leader [responds](raft::Core::repair) with an ordinary snapshot, so the
//! installation is as safe against crashes as any other.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;
use std::{fs, io};

use automation::PeerStatus;
use vfs::real::RealDir;

use super::quarantine::replacement_advice;
use crate::config::Config;
use crate::ops::peer_status;
use crate::state::Server;

/// Election timeouts between two log lines about a repair that has not happened.
pub(crate) const REMINDER_ELECTIONS: u32 = 60;

pub(crate) const NO_RESPONSE: &str = "no database has arrived yet. The leader must run a release of retcd that has --auto-repair, with \
                           --scrub-interval, and needs a quorum without this member; see its log, or use `etcdctl move-leader`. If it logs that \
                           users, roles or leases differ, do not replace this member yet: a new one would copy the leader's";

#[derive(Debug, Default)]
pub(super) struct Request {
    is_open: bool,
    logged: Option<Instant>,
}

impl Request {
    /// Opens or withdraws the request.
    pub(super) async fn update(&mut self, server: &Arc<Server>, is_wanted: bool) {
        if !is_wanted {
            *self = Self::default();
        } else if self.is_open {
            self.remind(server, NO_RESPONSE);
        } else if let Err(obstacle) = prepare(server).await {
            self.remind(server, &obstacle);
        } else {
            tracing::warn!("auto-repair: asking the leader for a copy of the database");
            *self = Self { is_open: true, logged: Some(Instant::now()) };
        }
        server.jobs.send_if_modified(|jobs| {
            std::mem::replace(&mut jobs.wants_repair, self.is_open) != self.is_open
        });
    }

    fn remind(&mut self, server: &Server, reason: &str) {
        if self.logged.is_none_or(|at| at.elapsed() >= server.config.election * REMINDER_ELECTIONS)
        {
            self.logged = Some(Instant::now());
            tracing::warn!(reason, advice = replacement_advice(server), "auto-repair: waiting");
        }
    }
}

/// Returns the name under which the latest damaged database is kept.
fn damaged_path(config: &Config) -> PathBuf {
    config.member_dir().join("db.damaged")
}

/// Checks that a repair is possible, and keeps the damaged file.
async fn prepare(server: &Arc<Server>) -> Result<(), String> {
    if super::hashes::is_only_voter(server) {
        return Err("there is no other voter to copy from".to_owned());
    }
    if server.metrics.scrubbing.wal.is_damaged.get() > 0 {
        return Err("the WAL is damaged too, so this member needs a new ID".to_owned());
    }
    let config = Arc::clone(&server.config);
    // Any of them may lead when the database is sent.
    let peers = peer_status::fetch(server).await;
    let leader = server.raft.status.leader();
    if !peers.iter().any(|(id, status)| *id == leader.0 && *status != PeerStatus::Unreachable) {
        return Err(
            "the leader has not reported the size of its database, which must fit on this volume"
                .to_owned(),
        );
    }
    let copy_bytes =
        peers.iter().filter_map(|(_, status)| Some(status.known()?.db_bytes)).max().unwrap_or(0);
    let preparing = tokio::task::spawn_blocking(move || keep_damaged_file(&config, copy_bytes));
    let kept = preparing.await.unwrap_or_else(|error| Err(io::Error::other(error)));
    kept.map_err(|error| format!("keep the damaged database: {error}"))
}

/// Gives the database a second name, so that it outlives the installation. Fails if the volume has no room for a second database of
/// its size, or of `copy_bytes`.
pub(crate) fn keep_damaged_file(config: &Config, copy_bytes: u64) -> io::Result<()> {
    let (db, kept) = (config.db_path(), damaged_path(config));
    if !db.try_exists()? {
        return Ok(());
    }
    if kept.try_exists()? {
        fs::remove_file(&kept)?;
    }
    let free_bytes = RealDir::open(config.member_dir())?.free_bytes()?.unwrap_or(u64::MAX);
    let needed_bytes =
        stages::Space::needed_for_copy(db.metadata()?.len().max(copy_bytes), free_bytes);
    if free_bytes < needed_bytes {
        let text = format!(
            "a second database needs {} of free disk space",
            gotext::format_bytes(needed_bytes)
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    fs::hard_link(db, kept)
}

pub(crate) fn log_success(config: &Config) {
    let damaged_file = Some(damaged_path(config)).filter(|path| path.exists());
    let damaged_file = damaged_file.map(|path| path.display().to_string());
    tracing::warn!(
        damaged_file,
        "auto-repair: replaced the database; check the disk, and delete any damaged file"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repair_needs_room_for_a_second_database() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::new(dir.path().to_owned());
        let snap = RealDir::create(config.member_dir().join("snap")).unwrap();
        let db = fs::File::create(config.db_path()).unwrap();
        keep_damaged_file(&config, 0).unwrap();
        assert!(damaged_path(&config).exists());
        let larger_copy = keep_damaged_file(&config, 2 * snap.free_bytes().unwrap().unwrap());
        assert_eq!(larger_copy.unwrap_err().kind(), io::ErrorKind::StorageFull);
        // The file is sparse.
        db.set_len(2 * snap.free_bytes().unwrap().unwrap()).unwrap();
        assert_eq!(keep_damaged_file(&config, 0).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
