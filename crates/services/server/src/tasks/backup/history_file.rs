//! Keeps the member's [`HistoryIds`] and [`MemberState`] in two files in `member`, which etcd ignores. Earlier releases know only
//! the first one.
//!
//! A lost file costs no backup: at worst the member starts a new timeline, and the old one stays. But the files must never outlive
//! the data that they describe.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backend::OwnFile::{self, BackupHistory, BackupState};
use backup_format::{HistoryIds, MemberState};
use locks::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use vfs::real::RealDir;

use crate::config::Config;

/// Returns the path of the file with the ids.
pub(crate) fn path(config: &Config) -> PathBuf {
    config.member_dir().join(BackupHistory.name())
}

/// Starts a new timeline if this start does not continue the old one. Call it before the member's threads start.
pub(crate) fn prepare(config: &Config, origin: &bootstrap::Origin) -> io::Result<()> {
    let bootstrap::Origin::Restart(restart) = origin else { return remove(config) };
    if restart.forced.is_some_and(|forced| forced.has_changed_members)
        && path(config).try_exists()?
    {
        let files = HistoryFiles::load(config);
        files.content.send_modify(|(_, state)| state.origin.lineage.branch_off(rand::random()));
        files.save().map_err(io::Error::other)?;
    }
    Ok(())
}

/// Removes the files, which remain if only the WAL and the database were deleted.
fn remove(config: &Config) -> io::Result<()> {
    let dir = RealDir::open(config.member_dir())?;
    [BackupHistory, BackupState].into_iter().try_for_each(|file| file.remove(&*dir))
}

pub(super) struct HistoryFiles {
    dir: PathBuf,
    /// The content that the files should have.
    pub(super) content: watch::Sender<(HistoryIds, MemberState)>,
    /// The content that they have. It is locked during a write.
    saved: Mutex<(HistoryIds, MemberState)>,
}

impl HistoryFiles {
    /// Reads the files. A data directory without ids gets a new one. Blocks.
    pub(super) fn load(config: &Config) -> Self {
        let dir = config.member_dir();
        let saved: (HistoryIds, MemberState) = (read(&dir, BackupHistory), read(&dir, BackupState));
        let ids =
            if saved.0.is_empty() { HistoryIds::new(rand::random()) } else { saved.0.clone() };
        Self { dir, content: watch::Sender::new((ids, saved.1.clone())), saved: Mutex::new(saved) }
    }

    /// Saves the content now, and whenever it changes.
    pub(super) async fn keep_saved(self: Arc<Self>) {
        let mut changes = self.content.subscribe();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            let files = Arc::clone(&self);
            // The task itself fails only when the runtime shuts down.
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || files.save()).await {
                tracing::warn!(
                    error,
                    "failed to save the backup history; the next backup tries again"
                );
            }
        }
    }

    /// Makes the current content durable. Blocks.
    pub(super) fn save(&self) -> Result<(), String> {
        let mut saved = self.saved.lock_for_long();
        let (ids, state) = self.content.borrow().clone();
        if ids != saved.0 {
            self.write(BackupHistory, serde_json::json!(ids).to_string().as_bytes())?;
        }
        if state != saved.1 {
            self.write(BackupState, &state.encode())?;
        }
        *saved = (ids, state);
        Ok(())
    }

    fn write(&self, file: OwnFile, content: &[u8]) -> Result<(), String> {
        let written = RealDir::open(&self.dir).and_then(|dir| file.replace(&*dir, content));
        written.map_err(|error| format!("write {}: {error}", self.dir.join(file.name()).display()))
    }
}

fn read<T: DeserializeOwned + Default>(dir: &Path, file: OwnFile) -> T {
    let read = || -> io::Result<T> {
        let Some(content) = file.read(&*RealDir::open(dir)?)? else { return Ok(T::default()) };
        Ok(serde_json::from_slice(&content)?)
    };
    read().unwrap_or_else(|error| {
        tracing::warn!(path = %dir.join(file.name()).display(), %error, "failed to read the backup history; new backups may start a new timeline");
        T::default()
    })
}
