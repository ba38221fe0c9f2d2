//! Scrubbing: verifies the checksums of a log that is in use, in short steps, reading past the page cache.
//!
//! The writer publishes where its durable records end, and a pass reads only up to that point. So it never meets a write in progress,
//! and any invalid record is damage. Segments that are purged meanwhile are skipped. A pass takes no file lock and keeps one
//! segment open.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, PoisonError};

use vfs::{Dir, OpenMode};

use crate::Error;
use crate::segment::{self, Damage, SegmentName, SegmentReader};

/// A segment, and the offset after its last durable record.
pub(crate) type End = (SegmentName, u64);

/// A handle for scrubbing a log from another thread. See [`crate::Wal::scrubber`].
#[derive(Debug, Clone)]
pub struct Scrubber {
    dir: Arc<dyn Dir>,
    /// The lock is only held to copy or replace the value.
    end: Arc<Mutex<End>>,
}

impl Scrubber {
    pub(crate) fn new(dir: Arc<dyn Dir>, end: End) -> Self {
        Self { dir, end: Arc::new(Mutex::new(end)) }
    }

    pub(crate) fn set_end(&self, end: End) {
        *self.end.lock().unwrap_or_else(PoisonError::into_inner) = end;
    }

    /// Begins a pass over the records that are durable now. Touches no file.
    #[must_use]
    pub fn begin(&self) -> Scrub {
        let end = *self.end.lock().unwrap_or_else(PoisonError::into_inner);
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
    current: Option<(SegmentName, SegmentReader)>,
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
        let Some((name, reader)) = &mut self.current else { return Ok(None) };
        let (name, start) = (*name, reader.offset());
        let what = loop {
            match reader.next(&mut self.chain) {
                Ok(Some(_)) if reader.offset() - start < bytes => {}
                Ok(Some(_)) => return Ok(Some(reader.offset() - start)),
                // In an earlier segment, the checksum at the start of the next one shows whether records are missing.
                Ok(None) if name == self.end.0 && reader.offset() < self.end.1 => {
                    break format!("records are missing up to offset {}", self.end.1);
                }
                // That needs a checksum, which the oldest segment gets from its first records.
                Ok(None) if self.chain == 0 => break "the segment has no records".to_owned(),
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
                Err(Damage::Io(error)) => break format!("cannot read the record: {error}"),
            }
        };
        let offset = reader.offset();
        Err(Error::Corrupt { file: self.path(name), offset, what })
    }

    fn open_next(&mut self) -> Result<Option<(SegmentName, SegmentReader)>, Error> {
        if self.names.is_none() {
            let names = segment::list(&self.dir)?.into_iter();
            self.names = Some(names.filter(|name| *name <= self.end.0).collect());
        }
        while let Some(name) = self.names.as_mut().and_then(VecDeque::pop_front) {
            let limit = if name == self.end.0 { self.end.1 } else { u64::MAX };
            let file = self.dir.open(&name.to_string(), OpenMode::Read);
            match file.and_then(|file| SegmentReader::for_scrubbing(file, limit)) {
                Ok(reader) => return Ok(Some((name, reader))),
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
