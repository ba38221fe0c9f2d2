//! Passes an operator's request for a backup to the thread that takes backups.

use std::sync::Arc;

use backup_format::Manifest;
use locks::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use super::runtime_config::RuntimeConfig;
use crate::config::Config;

/// Most requests that wait for an earlier one.
const WAITING_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct BackupRequest {
    pub(crate) accepts_new_store: bool,
    pub(crate) response: oneshot::Sender<Result<Manifest, String>>,
}

/// The queue of the current thread, which a reload replaces.
#[derive(Debug, Default)]
pub(crate) struct BackupRequests {
    queue: Mutex<Option<mpsc::Sender<BackupRequest>>>,
    /// The settings of that thread.
    applied: watch::Sender<Option<Arc<Config>>>,
}

/// Returns whether one thread serves for both configurations.
pub(crate) fn have_same_backups(one: &Config, other: &Config) -> bool {
    one.backup == other.backup && one.backup_options == other.backup_options
}

impl BackupRequests {
    pub(crate) fn open(&self) -> mpsc::Receiver<BackupRequest> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        *self.queue.lock() = Some(sender);
        receiver
    }

    /// Records that the thread for these settings has started, or that they have none.
    pub(crate) fn set_applied(&self, settings: &Arc<Config>) {
        self.applied.send_replace(Some(Arc::clone(settings)));
    }

    /// Takes a full backup with the settings in force, and waits until it is verified.
    pub(crate) async fn back_up(
        &self,
        runtime: &RuntimeConfig,
        accepts_new_store: bool,
    ) -> Result<Manifest, String> {
        // A reload responds before the old thread has ended.
        let is_current = |applied: &Option<Arc<Config>>| {
            applied.as_ref().is_some_and(|applied| have_same_backups(applied, &runtime.get()))
        };
        // The sender is in `self`, so this cannot fail.
        drop(self.applied.subscribe().wait_for(is_current).await);
        let queue = self.queue.lock().clone();
        let queue = queue.filter(|queue| !queue.is_closed());
        let queue = queue.ok_or(
            "this member has no --backup-url; `etcdctl snapshot save` writes a file instead",
        )?;
        let (response, responded) = oneshot::channel();
        let request = BackupRequest { accepts_new_store, response };
        queue.try_send(request).map_err(|_| "too many requests wait for a backup")?;
        responded
            .await
            .map_err(|_| "the member is stopping, or its backup settings have changed")?
    }
}
