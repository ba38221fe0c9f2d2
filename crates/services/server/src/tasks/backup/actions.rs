//! Carries out the actions of [`backup`]: requests to the store, to raft and to the peers.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use automation::PeerStatus;
use backup::{Action, Capture, Event, Peer, Settings, Survey};
use backup_format::{Base, MANIFEST_BYTES_MAX, Manifest, Point, Scope, StoreId};
use backup_store::{Codec, Location, Options, Store};
use stages::commit::CommittedState;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use vfs::real::RealDir;

use super::{Handles, HistoryFiles, standing, time_of_day};
use crate::ops::peer_status;
use crate::pipeline::pacer::wait_for_room;
use crate::pipeline::reads::ReadError;
use crate::state::Refusal;

/// Errors end up as text for the operator.
pub(super) type Error = Box<dyn std::error::Error + Send + Sync>;

pub(super) struct Actions {
    pub(super) handles: Arc<Handles>,
    /// Ends the paced release of a copy. It guards no other data, so its ordering is relaxed.
    pub(super) is_stopped: AtomicBool,
    settings: Settings,
    location: Location,
    options: Options,
    codec: Codec,
    pub(super) files: Arc<HistoryFiles>,
    /// Opened at first use, and again after a failure: a credentials file or a CA may be mounted late.
    store: OnceLock<Store>,
    /// The member's runtime, which owns the connections to peers.
    runtime: Handle,
}

impl Actions {
    pub(super) fn new(
        handles: &Arc<Handles>,
        settings: Settings,
        location: Location,
        options: Options,
        codec: Codec,
        files: Arc<HistoryFiles>,
    ) -> Self {
        Self {
            handles: Arc::clone(handles),
            is_stopped: AtomicBool::new(false),
            settings,
            location,
            options,
            codec,
            files,
            store: OnceLock::new(),
            runtime: Handle::current(),
        }
    }

    pub(super) async fn run(self: Arc<Self>, action: Action) -> Event {
        let text = |error: Error| match error
            .downcast_ref()
            .is_some_and(backup_store::Error::is_full)
        {
            true => format!(
                "{error}; enlarge the store; a lower --backup-retention also frees space, but the oldest states can then no longer be restored"
            ),
            false => error.to_string(),
        };
        match action {
            Action::AskPeers => Event::PeersAsked(self.peers().await.0),
            Action::Survey => Event::Surveyed(self.survey().await.map_err(text)),
            Action::Capture(base) => {
                self.capture(base).await.unwrap_or_else(|error| Event::Captured(Err(text(error))))
            }
            Action::Confirm => {
                let confirmed = self.confirm_state().await.ok();
                Event::Confirmed(confirmed.map(|()| self.handles.server.raft.status.applied().0))
            }
            Action::Publish(capture, marker) => {
                Event::Published(self.publish(capture, marker).await.map(Box::new).map_err(text))
            }
            Action::Prune { retention, newest, is_verified } => {
                let pruned =
                    async { Ok(self.store()?.prune(&retention, newest, is_verified).await?) };
                Event::Pruned(pruned.await.map_err(text))
            }
            Action::Upload(name, bytes, marker) => {
                let uploaded = async {
                    self.check_mounted(marker).await?;
                    self.check_folder_space(bytes.len() as u64).await?;
                    Ok(self.store()?.put_log(&name, bytes).await?)
                };
                Event::Uploaded(uploaded.await.map_err(text))
            }
        }
    }

    fn store(&self) -> Result<&Store, Error> {
        if let Some(store) = self.store.get() {
            return Ok(store);
        }
        let pacer = Arc::clone(&self.handles.server.pipeline.pacer);
        let store = Store::open(&self.location, &self.options)?
            .with_codec(self.codec.clone())
            .with_pace(Arc::new(move |took| pacer.pause_after(took)));
        Ok(self.store.get_or_init(|| store))
    }

    /// Also returns whether a voter has not responded. A member that [continues other data](automation::origin) counts as silent: its
    /// history ids would join the timelines from before and after a restore.
    async fn peers(&self) -> (Vec<Peer>, bool) {
        let handles = Arc::clone(&self.handles);
        let fetching = self.runtime.spawn(async move { peer_status::fetch(&handles.server).await });
        // The task fails only when the member's runtime shuts down.
        let Ok(mut responses) = fetching.await else { return (Vec::new(), true) };
        let origin = self.handles.server.peers.origin.borrow().clone();
        for (_, response) in &mut responses {
            if let Some(status) = response.known()
                && origin.conflict_with(self.settings.member_id.0, status).is_some()
            {
                *response = PeerStatus::Unreachable;
            }
        }
        let known = self.handles.server.cluster.get();
        let has_silent_voter = responses
            .iter()
            .any(|(id, response)| *response == PeerStatus::Unreachable && known.is_voter(*id));
        let peers = responses.into_iter().filter_map(|(id, response)| match response {
            PeerStatus::Known(jobs) => Some(Peer {
                id,
                is_backing_up: jobs.is_backing_up,
                is_archiving: jobs.is_archiving,
                log_backup: jobs.log_backup,
                has_mismatch: jobs.has_mismatch,
                store: jobs.store,
                policy: jobs.backup_policy,
                history_ids: jobs.history_ids,
                lineage: *jobs.lineage.unwrap_or_default(),
                written: jobs.written,
            }),
            PeerStatus::Unsupported | PeerStatus::Unreachable => None,
        });
        (peers.collect(), has_silent_voter)
    }

    async fn survey(&self) -> Result<Survey, Error> {
        let catalog = self.store()?.catalog(Scope::Survey(self.settings.cluster_id)).await?;
        // While others take the backups, this member would notice only at its turn. An empty folder may be a bare mount point.
        if !catalog.chains.is_empty() {
            self.store()?.check_writable().await?;
        }
        self.confirm_state().await?;
        let current = Point {
            index: self.handles.server.raft.status.applied().0,
            revision: self.handles.server.storage.store.current_revision(),
            time: time_of_day(),
        };
        let (peers, has_silent_voter) = self.peers().await;
        let v2 = self.handles.server.storage.v2.as_ref();
        let has_v2_data = v2.is_some_and(|v2| v2.lock().store.has_client_data());
        Ok(Survey {
            catalog,
            current,
            has_v2_data,
            peers,
            has_silent_voter,
            random: rand::random(),
        })
    }

    /// Waits until the member has applied everything that the cluster has committed. An isolated member fails here.
    async fn confirm_state(&self) -> Result<(), Error> {
        match self.handles.server.raft.linearizable().await {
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

    async fn capture(&self, base: Option<Base>) -> Result<Event, Error> {
        self.confirm_state().await?;
        let CommittedState { database, v2 } = self.handles.server.raft.capture().await?;
        let capture = Capture::new(&database, time_of_day(), rand::random())?.with_v2(v2)?;
        if self.settings.log_interval.is_none() {
            return Ok(Event::Captured(Ok(Box::new(capture))));
        }
        let wal = self.handles.wal.clone();
        Ok(match spawn_blocking(move || capture.with_log(base, wal)).await? {
            Ok(capture) => Event::Captured(Ok(Box::new(capture))),
            Err(error) => Event::CannotContinue(error),
        })
    }

    async fn publish(
        self: &Arc<Self>,
        capture: Box<Capture>,
        marker: Option<StoreId>,
    ) -> Result<Manifest, Error> {
        let this = Arc::clone(self);
        let saving = spawn_blocking(move || -> Result<_, Error> {
            wait_for_room(&this.handles.server.storage.volumes, stages::space::SMALL_FILES_BYTES)?;
            Ok(this.files.save()?)
        });
        saving.await??;
        let (manifest, chunks) = capture.open(&self.settings);
        let mut stream = super::stream::start(chunks, Arc::clone(self)).await?;
        self.check_mounted(marker).await?;
        stream.store_disk = self.check_folder_space(manifest.size_bytes).await?;
        let store = self.store()?;
        if marker.is_none() {
            store.put(&StoreId::from(manifest.chain).to_string(), StoreId::NOTICE.into()).await?;
        }
        if standing(&self.handles.server).is_quarantined {
            return Err("this member's data is damaged".into());
        }
        tokio::select! {
            published = store.publish(&manifest, stream) => Ok(published?),
            _ = self.handles.server.health.quarantined.wait_for(true) => Err("this member is quarantined".into()),
        }
    }

    /// Checks that a share was not unmounted since the last survey.
    async fn check_mounted(&self, marker: Option<StoreId>) -> Result<(), Error> {
        let Some(marker) = marker.filter(|_| self.location.folder().is_some()) else {
            return Ok(());
        };
        match self.store()?.get(&marker.to_string(), MANIFEST_BYTES_MAX).await {
            Err(error) if error.is_not_found() => {
                Err(format!("{} has lost its marker {marker}: mount the share", self.location)
                    .into())
            }
            Err(error) if error.is_outage() => Err(error.into()),
            // The marker of another member may be unreadable. The write reports all other failures.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Keeps a backup folder on the member's own disk from filling it, which would stop the member. Returns a directory on that disk.
    async fn check_folder_space(&self, len_bytes: u64) -> Result<Option<Arc<dyn vfs::Dir>>, Error> {
        let Some(folder) = self.location.folder().map(Path::to_owned) else { return Ok(None) };
        let own = [self.handles.snap_dir.path().to_owned(), self.handles.server.config.wal_path()];
        let checking = spawn_blocking(move || -> Result<_, Error> {
            let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
            // The folder does not exist before the first backup.
            let folder_device = std::path::absolute(folder)?.ancestors().find_map(device);
            let dir = own
                .iter()
                .find(|path| device(path) == folder_device)
                .map(RealDir::open)
                .transpose()?;
            dir.iter().try_for_each(|dir| check_lasting_space(&**dir, len_bytes))?;
            Ok(dir)
        });
        let checked = tokio::time::timeout(self.options.timeout, checking).await;
        checked.map_err(|_| format!("{} does not respond", self.location))??
    }
}

/// Checks the space for an object that stays on the disk. It leaves two WAL segments even if the database is small: the archived log can be
/// far larger than the database.
pub(super) fn check_lasting_space(dir: &dyn vfs::Dir, len_bytes: u64) -> Result<(), Error> {
    let (path, needed) = (dir.path().display(), len_bytes + 2 * wal::SEGMENT_BYTES);
    match dir.free_bytes()?.filter(|free| *free < needed) {
        Some(free) => Err(format!(
            "{path} has {free} bytes free, but {needed} are needed: free some disk space"
        )
        .into()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use vfs::sim::SimDisk;

    use super::*;

    #[test]
    fn backup_folder_leaves_room_for_two_wal_segments() {
        let disk = SimDisk::new();
        disk.set_capacity(Some(128_001_000));
        let dir = disk.dir();
        check_lasting_space(&*dir, 1000).unwrap();
        assert!(check_lasting_space(&*dir, 1001).is_err());
    }
}
