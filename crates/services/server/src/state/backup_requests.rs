//! Passes an operator's request for a backup to the thread that takes backups.

use backup_format::Manifest;
use locks::Mutex;
use tokio::sync::{mpsc, oneshot};

/// Most requests that wait for an earlier one.
const WAITING_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct BackupRequest {
    pub(crate) accepts_new_store: bool,
    pub(crate) response: oneshot::Sender<Result<Manifest, String>>,
}

/// The queue of the current thread, which a reload replaces.
#[derive(Debug, Default)]
pub(crate) struct BackupRequests(Mutex<Option<mpsc::Sender<BackupRequest>>>);

impl BackupRequests {
    pub(crate) fn open(&self) -> mpsc::Receiver<BackupRequest> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        *self.0.lock() = Some(sender);
        receiver
    }

    /// Takes a full backup, and waits until it is verified.
    pub(crate) async fn back_up(&self, accepts_new_store: bool) -> Result<Manifest, String> {
        let queue = self.0.lock().clone();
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
