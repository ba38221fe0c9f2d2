//! Keeps the member's [`HistoryIds`] and [`MemberState`] in two files in `member`, which etcd ignores. Earlier releases know only
//! the first one.
//!
//! A lost file costs no backup: at worst the member starts a new timeline, and the old one stays. But the files must never outlive
//! the data that they describe.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use archive::{HistoryIds, MemberState};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use vfs::OpenMode;
use vfs::real::RealDir;

use crate::config::Config;

const NAME: &str = "backup-history.json";

/// Returns the path of the file with the ids.
pub(crate) fn path(config: &Config) -> PathBuf {
    config.member_dir().join(NAME)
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
    for name in [NAME, MemberState::FILE] {
        if config.member_dir().join(name).try_exists()? {
            let dir = RealDir::open(config.member_dir())?;
            dir.remove(name)?;
            dir.sync()?;
        }
    }
    Ok(())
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
        let saved: (HistoryIds, MemberState) =
            (read(dir.join(NAME)), read(dir.join(MemberState::FILE)));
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
        let mut saved = self.saved.lock().unwrap_or_else(PoisonError::into_inner);
        let (ids, state) = self.content.borrow().clone();
        if ids != saved.0 {
            self.write(NAME, serde_json::json!(ids).to_string().as_bytes())?;
        }
        if state != saved.1 {
            self.write(MemberState::FILE, &state.encode())?;
        }
        *saved = (ids, state);
        Ok(())
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<(), String> {
        let write = || -> io::Result<()> {
            let (dir, temporary) = (RealDir::open(&self.dir)?, format!("{name}.tmp"));
            let file = dir.open(&temporary, OpenMode::Truncate)?;
            file.write_at(content, 0)?;
            file.sync_all()?;
            dir.rename(&temporary, name)?;
            dir.sync()
        };
        write().map_err(|error| format!("write {}: {error}", self.dir.join(name).display()))
    }
}

fn read<T: DeserializeOwned + Default>(path: PathBuf) -> T {
    let read = || -> io::Result<T> { Ok(serde_json::from_slice(&std::fs::read(&path)?)?) };
    read().unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(path = %path.display(), %error, "failed to read the backup history; new backups may start a new timeline");
        }
        T::default()
    })
}
