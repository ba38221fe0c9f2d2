//! A store in a folder. A file is written under a temporary name, synced, and renamed; then the folder is synced.
//! [`access`] decides who may read it.

mod access;

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backup_format::{Name, Object, TEMPORARY_SUFFIX};
use bytes::Bytes;
use vfs::real::RealDir;
use vfs::{Dir, OpenMode};

use crate::backend::{Level, Piece};
use crate::worker::Worker;
use crate::{OBJECTS_MAX, PIECE_BYTES};
pub use access::{check_folder, explain_denial};

/// Bytes that are written between two syncs. More would delay the WAL, if that is on the same disk.
const STEP_BYTES: usize = 1 << 20;

/// Bytes of a deleted backup that are freed at a time, for the same reason.
const RELEASE_BYTES: u64 = 4 << 20;

#[derive(Debug)]
pub(crate) struct Folder {
    root: PathBuf,
    worker: Worker,
}

impl Folder {
    pub(crate) fn new(root: &Path, timeout: Duration) -> Self {
        Self { root: root.to_owned(), worker: Worker::new(timeout) }
    }

    /// Lists a subfolder, or the root for `""`. A folder that does not exist yet is empty.
    pub(crate) async fn list(&self, folder: &str) -> io::Result<Level> {
        let path = self.root.join(folder);
        self.run(move || Ok(unless_missing(list(&path))?.unwrap_or_default())).await
    }

    pub(crate) async fn read(&self, name: &str, offset: u64) -> io::Result<Piece> {
        let (folder, name) = self.split(name);
        let read = move || {
            let file = RealDir::open(folder)?.open(&name, OpenMode::Read)?;
            let size_bytes = file.len_bytes()?;
            let left = usize::try_from(size_bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
            let mut bytes = vec![0; left.min(PIECE_BYTES)];
            let len = file.read_at(&mut bytes, offset)?;
            file.evict(offset..offset + len as u64);
            bytes.truncate(len);
            Ok(Piece { bytes: bytes.into(), size_bytes })
        };
        self.run(read).await
    }

    pub(crate) async fn check_writable(&self) -> io::Result<()> {
        let root = self.root.clone();
        self.run(move || check_folder(&root)).await
    }

    pub(crate) async fn create(&self, name: &str) -> io::Result<NewFile> {
        let (folder, name) = self.split(name);
        let (root, worker) = (self.root.clone(), self.worker.clone());
        let create = move || {
            access::create_folder(&folder)?;
            let dir = RealDir::open(&folder)?;
            let temporary = format!("{name}{TEMPORARY_SUFFIX}");
            // A leftover may have other permissions, or be a link.
            unless_missing(dir.remove(&temporary))?;
            let file = Some(Arc::new(access::create_file(&root, &folder.join(&temporary))?));
            Ok(NewFile { worker, dir, file, temporary, name, len_bytes: 0 })
        };
        self.run(create).await
    }

    pub(crate) async fn delete(&self, name: &str) -> io::Result<()> {
        let is_in_log = name
            .split_once('/')
            .is_some_and(|(folder, _)| Name::log_folder_chain(folder).is_some());
        let (folder, name) = self.split(name);
        let delete = move || {
            let dir = RealDir::open(&folder)?;
            // Network and FUSE file systems have no block device, and some cannot delete an open file.
            let is_local = !is_in_log && rustix::fs::major(folder.metadata()?.dev()) != 0;
            // Another user's file is freed at once.
            let file = is_local.then(|| dir.open(&name, OpenMode::ReadWrite).ok()).flatten();
            let file = file.filter(|file| file.len_bytes().is_ok_and(|len| len > RELEASE_BYTES));
            dir.remove(&name)?;
            if !is_in_log {
                return vfs::if_supported(dir.sync()).map(|()| file);
            }
            // Segments are not synced one by one: a chain has thousands, and the next run deletes any that come back.
            match std::fs::remove_dir(&folder) {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(None),
                removed => removed.map(|()| None),
            }
        };
        let mut rest = unless_missing(self.run(delete).await)?.flatten();
        while let Some(file) = rest {
            rest = self
                .run(move || Ok((!file.shrink_deleted(RELEASE_BYTES)?).then_some(file)))
                .await?;
        }
        Ok(())
    }

    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let root = self.root.clone();
        self.worker.run(move || operation().map_err(|error| explain_denial(&root, error))).await
    }

    fn split(&self, name: &str) -> (PathBuf, String) {
        match name.rsplit_once('/') {
            Some((folder, file)) => (self.root.join(folder), file.to_owned()),
            None => (self.root.clone(), name.to_owned()),
        }
    }
}

/// A file that still has its temporary name.
#[derive(Debug, Clone)]
pub(crate) struct NewFile {
    worker: Worker,
    dir: Arc<dyn Dir>,
    /// `None` once it is closed.
    file: Option<Arc<File>>,
    temporary: String,
    name: String,
    len_bytes: u64,
}

impl NewFile {
    pub(crate) async fn append(&mut self, mut piece: Bytes, pace: &crate::Pace) -> io::Result<()> {
        loop {
            let (file, offset, step) = (
                self.file.clone().expect("nothing is appended to a complete file"),
                self.len_bytes,
                piece.split_to(piece.len().min(STEP_BYTES)),
            );
            self.len_bytes += step.len() as u64;
            let write = move || -> io::Result<()> {
                file.write_all_at(&step, offset)?;
                file.sync_data()?;
                // A backup must not displace the database from the page cache. After an error the bytes only stay cached.
                let _ = rustix::fs::fadvise(&*file, offset, None, rustix::fs::Advice::DontNeed);
                Ok(())
            };
            let (written, took) = self.worker.run(move || Ok(vfs::Times::of(write))).await?;
            written?;
            crate::pause(pace, took).await;
            if piece.is_empty() {
                return Ok(());
            }
        }
    }

    pub(crate) async fn complete(&mut self) -> io::Result<()> {
        let file = self.file.take();
        let Self { dir, temporary, name, .. } = self.clone();
        let complete = move || {
            // Some network and FUSE file systems cannot rename an open file.
            drop(file);
            dir.rename(&temporary, &name)?;
            vfs::if_supported(dir.sync())
        };
        self.worker.run(complete).await
    }

    pub(crate) async fn abort(&self) -> io::Result<()> {
        let Self { dir, temporary, .. } = self.clone();
        self.worker.run(move || dir.remove(&temporary)).await
    }
}

fn list(path: &Path) -> io::Result<Level> {
    let mut level = Level::default();
    for (count, entry) in std::fs::read_dir(path)?.enumerate() {
        if count == OBJECTS_MAX {
            return Err(crate::too_many_objects());
        }
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        // Links are followed. A file may have been renamed or deleted since the folder was read.
        let metadata = std::fs::metadata(entry.path()).or_else(|_| entry.metadata());
        match unless_missing(metadata)? {
            Some(found) if found.is_dir() => level.folders.push(name),
            Some(found) if found.is_file() => {
                level.objects.push(Object { name, size_bytes: found.len() });
            }
            Some(_) | None => {}
        }
    }
    Ok(level)
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
