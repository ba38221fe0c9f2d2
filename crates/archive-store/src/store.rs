//! The archive's operations on a backend.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use archive::{
    Catalog, ChainId, FormatError, MANIFEST_BYTES_MAX, Manifest, Name, Object, Retention,
    SEGMENT_BYTES_MAX, Segment, SegmentName, Time,
};
use bytes::Bytes;

use crate::backend::{Backend, Level, Upload};
use crate::folder::Folder;
use crate::location::Place;
use crate::s3::Bucket;
use crate::worker::Worker;
use crate::{Environment, Error, Location, OBJECTS_MAX, Options, PIECE_BYTES};

/// An open store. Cheap to clone.
#[derive(Clone)]
pub struct Store {
    location: Location,
    backend: Arc<Backend>,
    timeout: Duration,
}

/// The result of [`Store::prune`].
#[derive(Debug)]
pub struct Pruned {
    /// Number of deleted objects.
    pub objects: usize,
    /// The catalogue before the deletion.
    pub catalog: Catalog,
}

impl Store {
    /// Opens a store with the variables of this process.
    ///
    /// # Errors
    /// A setting is invalid, or S3 credentials are missing.
    pub fn open(location: &Location, options: &Options) -> Result<Self, Error> {
        Self::open_with(location, options, &|name| std::env::var(name).ok())
    }

    /// Like [`Store::open`], with other variables.
    ///
    /// # Errors
    /// The same as for [`Store::open`].
    pub fn open_with(
        location: &Location,
        options: &Options,
        env: Environment<'_>,
    ) -> Result<Self, Error> {
        let backend = match &location.0 {
            Place::Folder(path) => Backend::Folder(Folder::new(path, options.timeout)),
            Place::Bucket { name, prefix } => {
                let env = |name: &str| env(name).filter(|value| !value.is_empty());
                Backend::Bucket(Bucket::open(name, prefix, options, &env)?)
            }
        };
        let (location, backend) = (location.clone(), Arc::new(backend));
        Ok(Self { location, backend, timeout: options.timeout })
    }

    /// Lists the archive and reads its manifests.
    ///
    /// # Errors
    /// The store fails. Damage is not an error, but is in [`Catalog::problems`].
    pub async fn catalog(&self) -> Result<Catalog, Error> {
        self.read_catalog(self.list().await?).await
    }

    /// Like [`Store::catalog`], but does not list segments. Use it only to find full backups.
    ///
    /// # Errors
    /// The store fails.
    pub async fn backups(&self) -> Result<Catalog, Error> {
        self.read_catalog(self.list_level("").await?.objects).await
    }

    /// Uploads a snapshot with its trailer, reads it back and verifies it, and then writes its manifest.
    ///
    /// # Errors
    /// The store fails, or the stored snapshot does not match the manifest. The objects are then deleted, if that is possible.
    pub async fn publish(
        &self,
        manifest: &Manifest,
        snapshot: impl Read + Send + 'static,
    ) -> Result<(), Error> {
        let snapshot_name = Name::Snapshot(manifest.chain).to_string();
        let manifest_name = Name::Manifest(manifest.chain).to_string();
        let failed = |cause| self.failed("write", &snapshot_name, cause);
        let mut upload = self.backend.upload(&snapshot_name).await.map_err(failed)?;
        let written = self.copy(snapshot, &mut upload).await;
        upload.end(written).await.map_err(failed)?;

        let committing = async {
            self.download(manifest, |_| Ok(())).await?;
            let json = Bytes::from(manifest.encode());
            self.put(&manifest_name, json.clone()).await?;
            if self.get(&manifest_name, MANIFEST_BYTES_MAX).await? != json {
                return Err(self.damaged(&manifest_name, FormatError::Checksum));
            }
            Ok(())
        };
        let result = committing.await;
        // A write that timed out may have succeeded, so the manifest goes first. Only the first error is reported.
        if result.is_err() && self.delete(&manifest_name).await.is_ok() {
            let _ = self.delete(&snapshot_name).await;
        }
        result
    }

    /// Passes a snapshot with its trailer to `sink`, piece by piece. The pieces are verified only when this returns `Ok`.
    ///
    /// # Errors
    /// The store or `sink` fails, or the snapshot does not match the manifest.
    pub async fn download(
        &self,
        manifest: &Manifest,
        mut sink: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), Error> {
        let name = Name::Snapshot(manifest.chain).to_string();
        let mut check = manifest.check();
        let take = |piece: &[u8], found| {
            let expected = manifest.size_bytes;
            if found != expected {
                return Err(self.damaged(&name, FormatError::Size { expected, found }));
            }
            check.update(piece);
            sink(piece).map_err(|cause| self.failed("save a copy of", &name, cause))
        };
        self.read(&name, take).await?;
        check.finish().map_err(|cause| self.damaged(&name, cause))
    }

    /// Uploads a segment. Repeating this after an error is harmless.
    ///
    /// # Errors
    /// The store fails.
    pub async fn put_segment(&self, name: &SegmentName, bytes: Bytes) -> Result<(), Error> {
        self.put(&name.to_string(), bytes).await
    }

    /// Downloads and decodes a segment.
    ///
    /// # Errors
    /// The store fails, or the segment is missing or damaged.
    pub async fn segment(&self, name: &SegmentName) -> Result<Segment, Error> {
        let object = name.to_string();
        let bytes = self.get(&object, SEGMENT_BYTES_MAX).await?;
        Segment::decode(name, bytes).map_err(|cause| self.damaged(&object, cause))
    }

    /// Deletes the chains that the backup `verified` supersedes, and the remains of interrupted uploads.
    ///
    /// # Errors
    /// The store fails. The next call continues the work.
    pub async fn prune(
        &self,
        retention: &Retention,
        verified: ChainId,
        now: Time,
    ) -> Result<Pruned, Error> {
        let catalog = self.catalog().await?;
        let names = catalog.prune(retention, verified, now);
        for name in &names {
            self.delete(name).await?;
        }
        Ok(Pruned { objects: names.len(), catalog })
    }

    /// Lists the top level and the chains' segment folders, sorted by name.
    ///
    /// # Errors
    /// The store fails.
    pub async fn list(&self) -> Result<Vec<Object>, Error> {
        let Level { mut objects, folders } = self.list_level("").await?;
        for folder in folders.iter().filter(|folder| Name::is_log_folder(folder)) {
            for Object { name, size_bytes } in self.list_level(folder).await?.objects {
                objects.push(Object { name: format!("{folder}/{name}"), size_bytes });
            }
            if objects.len() > OBJECTS_MAX {
                return Err(self.failed("list", "", crate::too_many_objects()));
            }
        }
        objects.sort();
        Ok(objects)
    }

    /// Reads a whole object.
    ///
    /// # Errors
    /// The store fails, or the object is missing or larger than `bytes_max`.
    pub async fn get(&self, name: &str, bytes_max: usize) -> Result<Bytes, Error> {
        let mut bytes = Vec::new();
        let take = |piece: &[u8], size_bytes| {
            if size_bytes > bytes_max as u64 {
                return Err(self.damaged(name, FormatError::TooLarge(bytes_max)));
            }
            bytes.extend_from_slice(piece);
            Ok(())
        };
        self.read(name, take).await?;
        Ok(bytes.into())
    }

    /// Writes an object atomically.
    ///
    /// # Errors
    /// The store fails.
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Error> {
        self.backend.put(checked(name)?, bytes).await.map_err(|e| self.failed("write", name, e))
    }

    /// Deletes an object if it exists.
    ///
    /// # Errors
    /// The store fails.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        self.backend.delete(checked(name)?).await.map_err(|e| self.failed("delete", name, e))
    }

    async fn list_level(&self, folder: &str) -> Result<Level, Error> {
        self.backend.list(folder).await.map_err(|cause| self.failed("list", folder, cause))
    }

    async fn read_catalog(&self, objects: Vec<Object>) -> Result<Catalog, Error> {
        let mut manifests = BTreeMap::new();
        for object in &objects {
            let Some(Name::Manifest(chain)) = Name::parse(&object.name) else { continue };
            let manifest = match self.get(&object.name, MANIFEST_BYTES_MAX).await {
                Ok(json) => Manifest::decode(&json),
                Err(Error::Damaged { cause, .. }) => Err(cause),
                Err(error) if error.is_not_found() => continue,
                Err(error) => return Err(error),
            };
            manifests.insert(chain, manifest);
        }
        Ok(Catalog::new(&objects, &manifests))
    }

    /// Passes each piece of an object to `take`, with the size of the whole object.
    async fn read(
        &self,
        name: &str,
        mut take: impl FnMut(&[u8], u64) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let failed = |cause| self.failed("read", name, cause);
        let mut offset = 0;
        loop {
            let piece = self.backend.read(checked(name)?, offset).await.map_err(failed)?;
            take(&piece.bytes, piece.size_bytes)?;
            offset += piece.bytes.len() as u64;
            if offset >= piece.size_bytes {
                return Ok(());
            }
            if piece.bytes.is_empty() {
                return Err(failed(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    async fn copy(
        &self,
        mut source: impl Read + Send + 'static,
        upload: &mut Upload,
    ) -> io::Result<()> {
        let reader = Worker::new(self.timeout);
        loop {
            let read = move || {
                let mut piece = Vec::with_capacity(PIECE_BYTES);
                source.by_ref().take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
                Ok((source, piece))
            };
            let (rest, piece) = reader.run(read).await.map_err(|error| {
                io::Error::other(format!("read the snapshot: {}", gotext::system_error(&error)))
            })?;
            if piece.is_empty() {
                return Ok(());
            }
            source = rest;
            upload.append(piece.into()).await?;
        }
    }

    fn failed(&self, action: &'static str, name: &str, cause: io::Error) -> Error {
        Error::Io { action, object: self.location.object(name), cause }
    }

    fn damaged(&self, name: &str, cause: FormatError) -> Error {
        Error::Damaged { object: self.location.object(name), cause }
    }
}

/// Refuses a name that leads out of the store.
fn checked(name: &str) -> Result<&str, Error> {
    if name.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err(Error::Settings(format!("{name:?} is not a valid object name")));
    }
    Ok(name)
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Store({self})")
    }
}
