//! The start of a chain: a commit of the database with the v2 store, or the entries of a continuation. It is read in chunks, and ends with their SHA-256.

use backend::schema::meta;
use backup_format::{Base, ChainId, HistoryIds, Manifest, Origin, Point, Time, V2Appendix, Writer};
use bytes::Bytes;
use machine::V2Copy;
use sha256::Sha256;

use super::Settings;
use super::continuation::{self, Backlog, ContinueError};

/// A [`Spool`](crate::Spool) syncs each chunk. More unsynced data would delay the syncs of the WAL.
const CHUNK_BYTES: usize = 1 << 20;

/// The last commit of the database, with the values that describe it. It pins the commit's pages: read it at once.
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
    /// The database, and the [`V2Appendix`] after it, which may be empty.
    Database(Box<backend::Snapshot>, Bytes),
    Entries(Box<Backlog>),
}

impl Capture {
    /// Captures a [committed](backend::View::committed) view. Read `time` after taking it.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn new(view: &backend::View, time: Time, random: u64) -> Result<Self, backend::Error> {
        let revision = mvcc::stored_revision(view)?;
        Ok(Self {
            chain: ChainId::new(time, random),
            point: Point { index: meta::consistent_index(view)?, revision, time },
            empty_at: None,
            history_ids: HistoryIds::default(),
            origin: Origin::default(),
            term: meta::term(view)?,
            writer: Writer::default(),
            content: Content::Database(Box::new(view.checked_snapshot()), Bytes::new()),
        })
    }

    /// Adds the v2 store, if the member has one. A store without data of clients is saved too: later writes depend on its index.
    ///
    /// # Errors
    /// The store is not at the database's last entry, because the member has just found its database damaged.
    pub fn with_v2(mut self, v2: Option<V2Copy>) -> Result<Self, String> {
        let Some(V2Copy { index, document, has_client_data }) = v2 else { return Ok(self) };
        if index != self.point.index {
            return Err(format!(
                "the v2 store is at entry {index}, but the database is at entry {}",
                self.point.index
            ));
        }
        self.writer.has_v2_data = has_client_data;
        if let Content::Database(_, appendix) = &mut self.content {
            *appendix = V2Appendix::encode(index, &document).into();
        }
        Ok(self)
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

    /// See [`Backlog::new_terms`].
    pub(super) fn new_terms(&self) -> Vec<(u64, u64)> {
        match &self.content {
            Content::Database(..) => Vec::new(),
            Content::Entries(backlog) => backlog.new_terms(),
        }
    }

    /// Returns the content, and a manifest without its hash and with an estimate of its size.
    #[must_use]
    pub fn open(self, settings: &Settings) -> (Manifest, Chunks) {
        let Self { chain, point, empty_at, history_ids, origin, writer, term, content } = self;
        let base = if let Content::Entries(backlog) = &content { Some(backlog.base) } else { None };
        let chunks = Chunks {
            rest: Some((content, Sha256::new())),
            password_hasher: settings.password_hasher,
        };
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
            size_bytes: chunks.remaining_bytes(),
            sha256: [0; 32],
            origin: Some(origin),
            stored: None,
            base,
            writer: Some(writer),
        };
        (manifest, chunks)
    }
}

/// The content of a capture, as in `etcdctl snapshot save`. Reading blocks, and checks the database. It ends after an error.
#[derive(Debug)]
pub struct Chunks {
    rest: Option<(Content, Sha256)>,
    password_hasher: Option<machine::PasswordHasher>,
}

impl Chunks {
    /// Returns the unread size of the database and the v2 store. That of entries is unknown.
    #[must_use]
    pub fn remaining_bytes(&self) -> u64 {
        if let Some((Content::Database(database, appendix), _)) = &self.rest {
            database.remaining_bytes() + appendix.len() as u64
        } else {
            0
        }
    }
}

impl Iterator for Chunks {
    type Item = Result<Vec<u8>, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let (mut content, mut hash) = self.rest.take()?;
        let read = match &mut content {
            Content::Database(database, appendix)
                if database.remaining_bytes() == 0 && !appendix.is_empty() =>
            {
                let len = appendix.len().min(CHUNK_BYTES);
                Ok(Some(appendix.split_to(len).to_vec()))
            }
            Content::Database(database, _) => {
                let mut chunk = vec![
                    0;
                    usize::try_from(database.remaining_bytes())
                        .unwrap_or(usize::MAX)
                        .min(CHUNK_BYTES)
                ];
                let read = database
                    .read(&mut chunk)
                    .map_err(|error| format!("read the database: {error}"));
                read.map(|len| (len > 0).then_some(chunk))
            }
            Content::Entries(backlog) => backlog
                .read(CHUNK_BYTES as u64, self.password_hasher)
                .map_err(|error| format!("read the WAL: {error}")),
        };
        Some(read.map(|chunk| {
            let Some(chunk) = chunk else { return hash.finalize().to_vec() };
            hash.update(&chunk);
            self.rest = Some((content, hash));
            chunk
        }))
    }
}
