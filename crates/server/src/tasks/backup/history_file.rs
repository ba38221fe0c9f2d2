//! Keeps the member's [`HistoryIds`] in `member/backup-history.json`, which etcd ignores.
//!
//! A lost or torn file is harmless. The member gets the ids from its peers again; without peers, its backups start a new timeline,
//! and the old ones stay. But the file must never outlive the data that it describes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use archive::HistoryIds;
use vfs::OpenMode;
use vfs::real::RealDir;

use crate::config::Config;
use crate::state::Server;

const NAME: &str = "backup-history.json";

/// Returns the path of the file.
pub(crate) fn path(config: &Config) -> PathBuf {
    config.member_dir().join(NAME)
}

/// Removes the file, which remains if only the WAL and the database were deleted. Call it before a new member's threads start.
pub(crate) fn remove(config: &Config) -> io::Result<()> {
    if !path(config).try_exists()? {
        return Ok(());
    }
    let dir = RealDir::open(config.member_dir())?;
    dir.remove(NAME)?;
    dir.sync()
}

/// Reads the ids, or saves a new one. Blocks.
pub(super) fn load(config: &Config) -> HistoryIds {
    let path = path(config);
    let read = || -> io::Result<HistoryIds> { Ok(serde_json::from_slice(&std::fs::read(&path)?)?) };
    match read() {
        Ok(ids) if !ids.is_empty() => return ids,
        Err(error) if error.kind() != io::ErrorKind::NotFound => tracing::warn!(
            path = %path.display(),
            %error,
            "failed to read the backup history; retention may leave the earlier backups in the store"
        ),
        Ok(_) | Err(_) => {}
    }
    let ids = HistoryIds::new(rand::random());
    save(&config.member_dir(), &ids);
    ids
}

/// Saves the ids in the member's job status whenever they change.
pub(super) async fn keep_saved(server: Arc<Server>, mut saved: HistoryIds) {
    let mut jobs = server.jobs.subscribe();
    loop {
        let changed = jobs.wait_for(|jobs| jobs.history_ids != saved).await;
        let Ok(ids) = changed.map(|jobs| jobs.history_ids.clone()) else { return };
        saved = ids.clone();
        let dir = server.config.member_dir();
        // The task fails only when the runtime shuts down.
        let _ = tokio::task::spawn_blocking(move || save(&dir, &ids)).await;
    }
}

fn save(member_dir: &Path, ids: &HistoryIds) {
    let write = || -> io::Result<()> {
        let dir = RealDir::open(member_dir)?;
        let file = dir.open(NAME, OpenMode::Truncate)?;
        file.write_at(&serde_json::to_vec(ids)?, 0)?;
        file.sync_all()?;
        dir.sync()
    };
    if let Err(error) = write() {
        tracing::warn!(
            path = %member_dir.join(NAME).display(),
            %error,
            "failed to save the backup history; after a restart, retention may leave the earlier backups in the store"
        );
    }
}
