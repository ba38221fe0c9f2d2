//! Scrubbing: verifies the checksums of a log that is in use, in short steps, reading past the page cache.
//!
//! The writer publishes where its durable records end, and a pass reads only up to that point. So it never meets a write in progress,
//! and any invalid record is damage. Segments that are purged meanwhile are skipped. A pass takes no file lock and keeps one
//! segment open.
//!
//! The same handle asks the writer to [replace](Replacement) the segments of a damaged log.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Arc;

use locks::{Mutex, MutexGuard};
use proto::walpb;
use vfs::{Dir, OpenMode};

use crate::Error;
use crate::recover::{Content, NO_HEAD};
use crate::segment::{self, Damage, Segment, SegmentName, SegmentReader};

/// A segment, and the offset after its last durable record.
pub(crate) type End = (SegmentName, u64);

/// The progress of replacing all segments of a log with a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replacement {
    /// The next write is the last one of its segment.
    Requested,
    /// The new segment has begun, with the term and the vote.
    Cut {
        /// Its sequence number.
        seq: u64,
        /// A snapshot above this index releases all older segments, for [`crate::Wal::purge_replaced`].
        index: u64,
    },
}

/// A handle for scrubbing a log from another thread. See [`crate::Wal::scrubber`].
#[derive(Debug, Clone)]
pub struct Scrubber {
    dir: Arc<dyn Dir>,
    /// The lock is only held to copy or replace the value.
    end: Arc<Mutex<End>>,
    /// Locked like `end`.
    replacement: Arc<Mutex<Option<Replacement>>>,
}

impl Scrubber {
    pub(crate) fn new(dir: Arc<dyn Dir>, end: End) -> Self {
        Self { dir, end: Arc::new(Mutex::new(end)), replacement: Arc::default() }
    }

    pub(crate) fn set_end(&self, end: End) {
        *self.end.lock() = end;
    }

    pub(crate) fn lock_replacement(&self) -> MutexGuard<'_, Option<Replacement>> {
        self.replacement.lock()
    }

    /// Asks the writer to replace all present segments, unless a replacement is in progress.
    pub fn request_replacement(&self) {
        self.lock_replacement().get_or_insert(Replacement::Requested);
    }

    /// Returns the replacement that is in progress.
    #[must_use]
    pub fn replacement(&self) -> Option<Replacement> {
        *self.lock_replacement()
    }

    /// Begins a pass over the records that are durable now. Touches no file.
    #[must_use]
    pub fn begin(&self) -> Scrub {
        let end = *self.end.lock();
        Scrub { dir: Arc::clone(&self.dir), end, names: None, current: None, chain: 0 }
    }
}

/// The progress of one pass over a log.
#[derive(Debug)]
pub struct Scrub {
    dir: Arc<dyn Dir>,
    end: End,
    /// The segments that are not opened yet; `None` before the first step.
    names: Option<VecDeque<SegmentName>>,
    current: Option<(Segment, SegmentReader, Content)>,
    /// The checksum so far; 0 if the previous segment is gone.
    chain: u32,
}

impl Scrub {
    /// Verifies about `bytes` more bytes of records. Returns their exact number, or `None` if the pass was complete already.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for the first record that is damaged or cannot be read. Other errors say nothing about the log's content.
    pub fn step(&mut self, bytes: u64) -> Result<Option<u64>, Error> {
        if self.current.is_none() {
            self.current = self.open_next()?;
        }
        let Some((segment, reader, content)) = &mut self.current else { return Ok(None) };
        let (name, start) = (segment.name, reader.offset());
        // No checksum covers a record's type, so this makes the checks of a start too. With this snapshot, they keep no entry.
        let covers_all = walpb::Snapshot { index: u64::MAX, ..walpb::Snapshot::default() };
        let what = loop {
            match reader.next(&mut self.chain) {
                Ok(Some(record)) => {
                    content.take(&record, segment, &covers_all)?;
                    if reader.offset() - start >= bytes {
                        return Ok(Some(reader.offset() - start));
                    }
                }
                // In an earlier segment, the checksum at the start of the next one shows whether records are missing.
                Ok(None) if name == self.end.0 && reader.offset() < self.end.1 => {
                    break format!("records are missing up to offset {}", self.end.1);
                }
                Ok(None) if content.metadata.is_none() => break NO_HEAD.to_owned(),
                Ok(None) => {
                    let read = reader.offset() - start;
                    let next = self.names.as_ref().and_then(VecDeque::front);
                    if next.is_none_or(|next| next.seq.checked_sub(1) != Some(name.seq)) {
                        self.chain = 0;
                    }
                    self.current = None;
                    return Ok(Some(read));
                }
                Err(Damage::Torn(what) | Damage::Corrupt(what)) => break what,
                Err(Damage::Io(error)) if vfs::is_unreadable(&error) => {
                    break format!("cannot read the record: {error}");
                }
                Err(failed @ Damage::Io(_)) => {
                    return Err(failed.into_error(segment, reader.offset()));
                }
            }
        };
        let offset = reader.offset();
        Err(Error::Corrupt { file: self.path(name), offset, what })
    }

    fn open_next(&mut self) -> Result<Option<(Segment, SegmentReader, Content)>, Error> {
        if self.names.is_none() {
            let names = segment::list(&self.dir)?.into_iter();
            self.names = Some(names.filter(|name| *name <= self.end.0).collect());
        }
        while let Some(name) = self.names.as_mut().and_then(VecDeque::pop_front) {
            let limit = if name == self.end.0 { self.end.1 } else { u64::MAX };
            let file = self.dir.open(&name.to_string(), OpenMode::Read);
            match file.and_then(|file| {
                Ok((SegmentReader::for_scrubbing(Arc::clone(&file), limit)?, file))
            }) {
                Ok((reader, file)) => {
                    let segment = Segment { name, file, path: self.path(name) };
                    let mut content = Content::default();
                    content.last_index = name.index.saturating_sub(1);
                    return Ok(Some((segment, reader, content)));
                }
                Err(error) if error.kind() == ErrorKind::NotFound => self.chain = 0,
                Err(error) => return Err(Error::io(self.path(name), "open segment")(error)),
            }
        }
        Ok(None)
    }

    fn path(&self, name: SegmentName) -> String {
        self.dir.path().join(name.to_string()).display().to_string()
    }
}
