//! Carries out the actions of [`stages::backup`]: requests to the store, to raft and to the peers.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use archive::{Manifest, Point};
use archive_store::{Location, Options, Store};
use automation::PeerStatus;
use stages::backup::{Action, Capture, Event, Peer, Settings, SpoolError, Survey, check_space};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use vfs::real::RealDir;

use super::{is_damaged, time_of_day};
use crate::pipeline::reads::ReadError;
use crate::state::{Refusal, Server};
use crate::tasks::peer_status;

/// Errors end up in the log, and nowhere else.
type Error = Box<dyn std::error::Error + Send + Sync>;

pub(super) struct Actions {
    pub(super) server: Arc<Server>,
    /// Cancels a running copy. It guards no other data, so its ordering is relaxed.
    pub(super) is_stopped: AtomicBool,
    settings: Settings,
    location: Location,
    options: Options,
    /// Opened at first use, and again after a failure: a credentials file or a CA may be mounted late.
    store: OnceLock<Store>,
    snap_dir: Arc<dyn vfs::Dir>,
    /// The member's runtime, which owns the connections to peers.
    runtime: Handle,
}

impl Actions {
    pub(super) fn new(
        server: &Arc<Server>,
        settings: Settings,
        (location, options): (Location, Options),
        snap_dir: Arc<dyn vfs::Dir>,
    ) -> Self {
        Self {
            server: Arc::clone(server),
            is_stopped: AtomicBool::new(false),
            settings,
            location,
            options,
            store: OnceLock::new(),
            snap_dir,
            runtime: Handle::current(),
        }
    }

    pub(super) async fn run(self: Arc<Self>, action: Action) -> Event {
        let text = |error: Error| error.to_string();
        match action {
            Action::AskPeers => Event::PeersAsked(self.peers().await),
            Action::Survey => Event::Surveyed(self.survey().await.map_err(text)),
            Action::Capture => Event::Captured(self.capture().await.map_err(text)),
            Action::Publish(capture) => Event::Published(self.publish(capture).await.map_err(text)),
            Action::Prune(retention, verified) => {
                let pruned = async {
                    Ok(self.store()?.prune(&retention, verified, time_of_day()).await?.objects)
                };
                Event::Pruned(pruned.await.map_err(text))
            }
            Action::Upload(name, bytes) => {
                let uploaded = async {
                    self.check_folder_space(bytes.len() as u64).await?;
                    Ok(self.store()?.put_segment(&name, bytes).await?)
                };
                Event::Uploaded(uploaded.await.map_err(text))
            }
        }
    }

    fn store(&self) -> Result<&Store, Error> {
        if let Some(store) = self.store.get() {
            return Ok(store);
        }
        let store = Store::open(&self.location, &self.options)?;
        Ok(self.store.get_or_init(|| store))
    }

    async fn peers(&self) -> Vec<Peer> {
        let server = Arc::clone(&self.server);
        let fetching = self.runtime.spawn(async move { peer_status::fetch(&server).await });
        // The task fails only when the member's runtime shuts down.
        let responses = fetching.await.unwrap_or_default().into_iter();
        let peers = responses.filter_map(|(id, response)| match response {
            PeerStatus::Known(jobs) => Some(Peer {
                id,
                is_backing_up: jobs.is_backing_up,
                is_archiving: jobs.is_archiving,
                history_ids: jobs.history_ids,
            }),
            PeerStatus::Unsupported | PeerStatus::Unreachable => None,
        });
        peers.collect()
    }

    async fn survey(&self) -> Result<Survey, Error> {
        let catalog = self.store()?.catalog().await?;
        self.confirm_state().await?;
        let current = Point {
            index: self.server.raft.status.applied().0,
            revision: self.server.storage.store.current_revision(),
            time: time_of_day(),
        };
        Ok(Survey { catalog, current, peers: self.peers().await })
    }

    /// Waits until the member has applied everything that the cluster has committed. An isolated member fails here.
    async fn confirm_state(&self) -> Result<(), Error> {
        match self.server.raft.linearizable().await {
            Ok(()) => Ok(()),
            // This is no failure to report: the thread ends next.
            Err(Refusal::Stopped | Refusal::Read(ReadError::Stopped)) => {
                std::future::pending().await
            }
            Err(error) => {
                Err(format!("a quorum did not confirm this member's state: {error}").into())
            }
        }
    }

    async fn capture(&self) -> Result<Box<Capture>, Error> {
        self.confirm_state().await?;
        self.server.raft.commit().await?;
        let commit = self.server.storage.backend.digest_check();
        Ok(Box::new(Capture::new(commit, time_of_day(), rand::random())?))
    }

    async fn publish(self: &Arc<Self>, capture: Box<Capture>) -> Result<Manifest, Error> {
        let this = Arc::clone(self);
        let spooling = spawn_blocking(move || {
            let is_cancelled = || this.is_stopped.load(Ordering::Relaxed);
            capture.spool(&this.settings, &this.snap_dir, &is_cancelled)
        });
        let (manifest, spool) = spooling.await??;
        self.check_folder_space(manifest.size_bytes).await?;
        let mut jobs = self.server.jobs.subscribe();
        let quarantined = async { jobs.wait_for(|jobs| jobs.is_quarantined).await.is_ok() };
        if !is_damaged(&self.server) {
            let publishing = self.store()?.publish(&manifest, spool);
            tokio::select! {
                published = publishing => published?,
                _ = quarantined => {}
            }
        }
        if is_damaged(&self.server) {
            return Err("this member's data is damaged".into());
        }
        Ok(manifest)
    }

    /// Keeps a backup folder on the member's own disk from filling it, which would stop the member.
    async fn check_folder_space(&self, len_bytes: u64) -> Result<(), Error> {
        let Some(folder) = self.location.folder().map(Path::to_owned) else { return Ok(()) };
        let own = [self.snap_dir.path().to_owned(), self.server.config.wal_path()];
        let checking = spawn_blocking(move || -> Result<(), Error> {
            let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
            // The folder does not exist before the first backup.
            let folder_device = std::path::absolute(folder)?.ancestors().find_map(device);
            if let Some(path) = own.iter().find(|path| device(path) == folder_device) {
                check_lasting_space(&*RealDir::open(path)?, len_bytes)?;
            }
            Ok(())
        });
        let checked = tokio::time::timeout(self.options.timeout, checking).await;
        checked.map_err(|_| format!("{} does not respond", self.location))??
    }
}

/// Checks the space for an object that stays on the disk. Unlike a temporary copy, it leaves the whole reserve even if the
/// database is small: the archived log can be far larger than the database.
fn check_lasting_space(dir: &dyn vfs::Dir, len_bytes: u64) -> Result<(), SpoolError> {
    check_space(dir, len_bytes, backend::DISK_RESERVE_BYTES)
}

#[cfg(test)]
mod tests {
    use vfs::sim::SimDisk;

    use super::*;

    #[test]
    fn backup_folder_leaves_room_for_two_wal_segments() {
        let disk = SimDisk::new();
        disk.set_capacity(Some((128 << 20) + 1000));
        let dir = disk.dir();
        check_lasting_space(&*dir, 1000).unwrap();
        assert!(matches!(check_lasting_space(&*dir, 1001), Err(SpoolError::NoSpace { .. })));
    }
}
