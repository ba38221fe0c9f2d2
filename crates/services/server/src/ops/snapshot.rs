//! Snapshots in the format of `etcdctl snapshot save`: the database file, followed by its SHA-256.

use backend::schema::meta;
use bytes::Bytes;
use sha256::Sha256;

use super::maintenance::MaintenanceError;
use crate::state::Server;

/// Size of a chunk, as in etcd.
const CHUNK_BYTES: usize = 32 * 1024;

/// The database at one commit, as an iterator of chunks. It ends after the checksum, or after an error.
///
/// Iterate on a thread that may block. Writes continue meanwhile, but the database cannot reuse the pages of this commit until the
/// snapshot is dropped.
pub(crate) struct Snapshot {
    database: backend::Snapshot,
    storage_version: Option<String>,
    /// Hash of the chunks so far; `None` after the last chunk.
    hash: Option<Sha256>,
}

/// A part of a snapshot.
#[derive(Debug)]
pub(crate) enum Chunk {
    /// Bytes of the database file, and the number of its bytes that follow.
    Data { bytes: Bytes, remaining_bytes: u64 },
    /// The SHA-256 of the database file.
    Checksum(Bytes),
}

impl Snapshot {
    /// Takes a snapshot that contains everything that is applied by now.
    pub(crate) async fn take(server: &Server) -> Result<Self, MaintenanceError> {
        server.raft.commit().await?;
        let commit = server.storage.backend.view().committed();
        let storage_version = match server.local.version.has_storage_version() {
            true => meta::storage_version(&commit)?.filter(|version| !version.is_empty()),
            false => None,
        };
        Ok(Self { database: commit.checked_snapshot(), storage_version, hash: Some(Sha256::new()) })
    }

    /// Returns the size of the database file, without the checksum.
    pub(crate) fn len_bytes(&self) -> u64 {
        self.database.len_bytes()
    }

    /// Returns the storage version of the database. 3.5 has none.
    pub(crate) fn storage_version(&self) -> Option<&str> {
        self.storage_version.as_deref()
    }
}

impl Iterator for Snapshot {
    type Item = Result<Chunk, MaintenanceError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut hash = self.hash.take()?;
        let mut buffer = vec![0; CHUNK_BYTES];
        Some(match self.database.read(&mut buffer) {
            Ok(0) => Ok(Chunk::Checksum(Bytes::copy_from_slice(&hash.finalize()))),
            Ok(length) => {
                buffer.truncate(length);
                hash.update(&buffer);
                self.hash = Some(hash);
                let remaining_bytes = self.database.remaining_bytes();
                Ok(Chunk::Data { bytes: buffer.into(), remaining_bytes })
            }
            // Damaged data gets no checksum, so that the client keeps its previous backup.
            Err(error) => Err(error.into()),
        })
    }
}
