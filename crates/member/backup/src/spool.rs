//! Copies the start of a chain to a local file, from which it is uploaded: a commit of the database, or the entries of a continuation.
//!
//! The database cannot reuse the pages of a commit while it is being read, so reading at the store's pace would let it grow
//! towards its quota. The copy has a name only while it is written; after a crash, the next start removes it.

use std::io;
use std::sync::Arc;

use backend::schema::meta;
use backup_format::{Base, ChainId, HistoryIds, Manifest, Origin, Point, Time, Writer};
use sha256::Sha256;
use vfs::{Dir, File, OpenMode};

use super::Settings;
use super::continuation::{self, Backlog, ContinueError};

/// Bytes between two syncs and checks of the free space. More unsynced data would delay the syncs of the WAL.
const CHUNK_BYTES: usize = 1 << 20;

/// Why a copy failed. The member is not affected.
#[derive(Debug, thiserror::Error)]
pub enum SpoolError {
    /// The copy cannot be written.
    #[error("write a temporary copy of the database: {0}")]
    Io(#[from] io::Error),
    /// The database cannot be read, or is damaged.
    #[error("read the database: {0}")]
    Backend(#[from] backend::Error),
    /// The entries of a continuation cannot be read.
    #[error("read the WAL: {0}")]
    Wal(String),
    /// The caller cancelled the copy.
    #[error("cancelled")]
    Cancelled,
}

/// The last commit of the database, with the values that describe it. It pins the commit's pages: spool it at once.
#[derive(Debug)]
pub struct Capture {
    pub(super) chain: ChainId,
    pub(super) point: Point,
    /// See [`Manifest::empty_at`].
    pub(super) empty_at: Option<Time>,
    pub(super) history_ids: HistoryIds,
    pub(super) origin: Origin,
    pub(super) writer: Writer,
    pub(super) term: u64,
    content: Content,
}

#[derive(Debug)]
enum Content {
    Database(Box<backend::Snapshot>),
    Entries(Box<Backlog>),
}

impl Capture {
    /// Captures a [committed](backend::View::committed) view. Read `time` after taking it.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn new(view: &backend::View, time: Time, random: u64) -> Result<Self, backend::Error> {
        let last_row = view.last_tree_row()?.map(|row| row.revision.main);
        // A compaction can remove the last row, and a restore can mark later revisions as compacted.
        let revisions =
            [last_row, meta::scheduled_compaction(view)?, meta::finished_compaction(view)?];
        let revision = revisions.into_iter().flatten().fold(mvcc::FIRST_REVISION, i64::max);
        Ok(Self {
            chain: ChainId::new(time, random),
            point: Point { index: meta::consistent_index(view)?, revision, time },
            empty_at: None,
            history_ids: HistoryIds::default(),
            origin: Origin::default(),
            term: meta::term(view)?,
            writer: Writer::default(),
            content: Content::Database(Box::new(view.checked_snapshot())),
        })
    }

    /// Prepares a chain with a log. With a base, the entries since then replace the database. Reads the WAL, and blocks.
    ///
    /// # Errors
    /// The WAL lacks some of these entries, or has another history.
    pub fn with_log(
        mut self,
        base: Option<Base>,
        mut wal: wal::EntryReader,
    ) -> Result<Self, ContinueError> {
        let last = (self.point.index, self.term);
        self.writer.request = continuation::last_request(&mut wal, last);
        if let Some(base) = base {
            self.content = Content::Entries(Backlog::find(wal, base, last)?.into());
        }
        Ok(self)
    }

    /// Writes the database and its SHA-256 to a file in the database's directory, and checks its structure and its digest
    /// meanwhile. Blocks. Before each chunk, it calls `between_steps` with the sizes of that chunk and of the known rest, which
    /// includes it. That may pause, or end the copy.
    ///
    /// # Errors
    /// [`SpoolError`]. The file is removed.
    pub fn spool(
        self,
        settings: &Settings,
        dir: &Arc<dyn Dir>,
        between_steps: &mut dyn FnMut(u64, u64) -> Result<(), SpoolError>,
    ) -> Result<(Manifest, Spool), SpoolError> {
        let Self { chain, point, empty_at, history_ids, origin, writer, term, content } = self;
        // Both retcd and etcd remove files with this prefix when they start.
        let name = format!("db.tmp.backup-{chain}");
        let file = dir.open(&name, OpenMode::Truncate)?;
        let mut output = Output { file: &*file, hash: Sha256::new(), len_bytes: 0, between_steps };
        let (base, copied) = match content {
            Content::Database(database) => (None, output.copy_database(*database)),
            Content::Entries(backlog) => {
                (Some(backlog.base), output.copy_entries(*backlog, settings))
            }
        };
        let (sha256, len_bytes): ([u8; 32], _) = (output.hash.finalize(), output.len_bytes);
        let copied = copied.and_then(|()| Ok(file.write_at(&sha256, len_bytes)?));
        let removed = dir.remove(&name);
        copied?;
        removed?;
        let manifest = Manifest {
            chain,
            cluster_id: settings.cluster_id,
            member_id: settings.member_id,
            member_name: settings.member_name.clone(),
            version: settings.version.clone(),
            term,
            point,
            empty_at,
            history_ids,
            size_bytes: len_bytes + sha256.len() as u64,
            sha256,
            origin: Some(origin),
            stored: None,
            base,
            writer: Some(writer),
        };
        Ok((manifest, Spool { file, offset: 0 }))
    }
}

struct Output<'a> {
    file: &'a dyn File,
    hash: Sha256,
    len_bytes: u64,
    between_steps: &'a mut dyn FnMut(u64, u64) -> Result<(), SpoolError>,
}

impl Output<'_> {
    /// Releases the database's pages at the end.
    fn copy_database(&mut self, mut database: backend::Snapshot) -> Result<(), SpoolError> {
        let chunk_bytes =
            usize::try_from(database.len_bytes()).unwrap_or(usize::MAX).min(CHUNK_BYTES);
        let mut chunk = vec![0; chunk_bytes];
        while database.remaining_bytes() > 0 {
            (self.between_steps)(chunk_bytes as u64, database.remaining_bytes())?;
            let len = database.read(&mut chunk)?;
            self.append(&chunk[..len])?;
        }
        Ok(())
    }

    fn copy_entries(
        &mut self,
        mut backlog: Backlog,
        settings: &Settings,
    ) -> Result<(), SpoolError> {
        let unreadable = |error: Box<dyn std::error::Error>| SpoolError::Wal(error.to_string());
        while let Some(chunk) =
            backlog.read(CHUNK_BYTES as u64, settings.password_hasher).map_err(unreadable)?
        {
            (self.between_steps)(chunk.len() as u64, chunk.len() as u64)?;
            self.append(&chunk)?;
        }
        Ok(())
    }

    fn append(&mut self, chunk: &[u8]) -> Result<(), SpoolError> {
        self.hash.update(chunk);
        self.file.write_at(chunk, self.len_bytes)?;
        self.len_bytes += chunk.len() as u64;
        Ok(self.file.sync_data()?)
    }
}

/// A copy in the format of `etcdctl snapshot save`. Dropping its last clone frees its disk space at once.
#[derive(Debug, Clone)]
pub struct Spool {
    file: Arc<dyn File>,
    offset: u64,
}

impl Spool {
    /// Frees a part of its disk space; see [`File::shrink_deleted`]. Returns true if nothing is left to do.
    ///
    /// # Errors
    /// The file cannot be truncated.
    pub fn shrink(&self, bytes: u64) -> io::Result<bool> {
        self.file.shrink_deleted(bytes)
    }
}

impl io::Read for Spool {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_at(buf, self.offset)?;
        self.offset += len as u64;
        Ok(len)
    }
}
