//! Reads a log record by record, for tools that show it. Takes little memory, however long the log is.
//!
//! The log also has entries that were [replaced](crate::rewinds). To leave them out, [`Records::open`] reads the whole log once and
//! remembers where it went back to an earlier index.

use std::sync::Arc;

use bytes::Bytes;
use proto::{raftpb, walpb};
use vfs::{Dir, OpenMode};

use crate::Error;
use crate::frame::kind;
use crate::log::{Repair, open_dir};
use crate::recover::{self, LogReader, corrupt, decode, open_segments};
use crate::rewinds::Rewinds;
use crate::segment::{self, Record, Segment};

/// The records of a log, in order. After an error there are no more.
#[derive(Debug)]
pub struct Records {
    reader: LogReader,
    summary: Summary,
    /// The place of an entry is its number, as in `entries`.
    rewinds: Rewinds<u64>,
    /// Number of entries read so far, with the replaced ones.
    entries: u64,
    has_failed: bool,
}

/// The content of a record.
#[derive(Debug, Clone, PartialEq)]
pub enum RecordContent {
    /// An entry that no later record replaces.
    Entry(raftpb::Entry),
    /// Term, vote and commit index.
    HardState(raftpb::HardState),
    /// A snapshot file was complete.
    Snapshot(walpb::Snapshot),
}

/// The whole log, or its part before the first damage.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    /// The metadata record, an encoded `etcdserverpb.Metadata`.
    pub metadata: Bytes,
    /// The last hard state.
    pub hard_state: raftpb::HardState,
    /// Index of the first entry in the log's first segment that was read; 0 if there is none.
    pub first_index: u64,
    /// Index of the last entry; 0 if there is none.
    pub last_index: u64,
    /// The incomplete record at the end, which the next start cuts off.
    pub torn: Option<Repair>,
}

impl Records {
    /// Opens a log for reading, without a lock: from the segment that can hold `index` on, or from the oldest one that exists.
    ///
    /// # Errors
    /// The log or a segment is missing, or cannot be read. Damaged records are reported when they are reached.
    pub fn open(parent: &Arc<dyn Dir>, name: &str, index: u64) -> Result<Self, Error> {
        let dir = open_dir(parent, name)?;
        let names = segment::list(&dir)?;
        let oldest = names.first().map_or(0, |first| first.index);
        let names = recover::select(&dir, &names, index.max(oldest))?;
        let segments = open_segments(&dir, &names, OpenMode::Read)?;
        let (summary, rewinds) = summarize(segments.clone());
        let reader = LogReader::new(segments);
        Ok(Self { reader, summary, rewinds, entries: 0, has_failed: false })
    }

    /// Describes the whole log.
    #[must_use]
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    fn read(&mut self) -> Result<Option<RecordContent>, Error> {
        while let Some((record, segment)) = self.reader.next()? {
            match parse(&record, segment)? {
                Some(RecordContent::Entry(entry)) => {
                    self.entries += 1;
                    if !self.rewinds.replaces(&self.entries, entry.index) {
                        return Ok(Some(RecordContent::Entry(entry)));
                    }
                }
                Some(other) => return Ok(Some(other)),
                None => {}
            }
        }
        self.reader.hole.take().map_or(Ok(None), Err)
    }
}

impl Iterator for Records {
    type Item = Result<RecordContent, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        let read = self.read().transpose();
        self.has_failed = matches!(read, Some(Err(_)));
        read
    }
}

/// Returns the metadata of a log, an encoded `etcdserverpb.Metadata`, from the start of its newest segment.
///
/// # Errors
/// There is no log, or the segment's first records are damaged.
pub fn metadata(parent: &Arc<dyn Dir>, name: &str) -> Result<Bytes, Error> {
    let dir = open_dir(parent, name)?;
    let names = segment::list(&dir)?;
    let newest = names.get(names.len().saturating_sub(1)..).unwrap_or_default();
    let mut reader = LogReader::new(open_segments(&dir, newest, OpenMode::Read)?);
    while let Some((record, _)) = reader.next()? {
        if record.kind == kind::METADATA {
            return Ok(record.data);
        }
    }
    let dir = dir.path().display().to_string();
    Err(Error::NotFound { dir, what: "no metadata record".to_owned() })
}

/// Returns the content of a record, unless it is one that only matters for reading the log.
fn parse(record: &Record, segment: &Segment) -> Result<Option<RecordContent>, Error> {
    Ok(Some(match record.kind {
        kind::ENTRY => RecordContent::Entry(decode(record, segment, "raftpb.Entry")?),
        kind::STATE => RecordContent::HardState(decode(record, segment, "raftpb.HardState")?),
        kind::SNAPSHOT => RecordContent::Snapshot(decode(record, segment, "walpb.Snapshot")?),
        kind::METADATA | kind::CRC => return Ok(None),
        other => return Err(corrupt(record, segment, format!("unexpected block type {other}"))),
    }))
}

/// Reads the whole log. Stops at the first damage, which the caller will reach too.
fn summarize(segments: Vec<Segment>) -> (Summary, Rewinds<u64>) {
    let file = segments.last().map(|segment| segment.path.clone()).unwrap_or_default();
    let mut summary = Summary::default();
    let mut rewinds = Rewinds::default();
    let mut entries = 0;
    let mut reader = LogReader::new(segments);
    while let Ok(Some((record, segment))) = reader.next() {
        if record.kind == kind::METADATA {
            summary.metadata = Bytes::copy_from_slice(&record.data);
        }
        match parse(&record, segment) {
            Ok(Some(RecordContent::Entry(entry))) => {
                entries += 1;
                rewinds.note(entries, entry.index);
                if entries == 1 {
                    summary.first_index = entry.index;
                }
                summary.last_index = entry.index;
            }
            Ok(Some(RecordContent::HardState(state))) => summary.hard_state = state,
            Ok(Some(RecordContent::Snapshot(_)) | None) => {}
            Err(_) => break,
        }
    }
    let (offset, torn) = reader.end();
    summary.torn = torn.map(|torn| Repair { file, offset, what: torn.what, copy: None });
    (summary, rewinds)
}

#[cfg(test)]
mod tests {
    use vfs::sim::SimDisk;

    use super::*;
    use crate::{Batch, Options, Wal};

    #[test]
    fn wal_records_leave_replaced_entries_out() {
        let disk = SimDisk::new();
        let dir = disk.dir();
        let options = Options { segment_bytes: 300 };
        let mut wal = Wal::create(&dir, "wal", Bytes::from_static(b"\x08\x01"), &options).unwrap();
        let data = Some(Bytes::from(vec![7; 50]));
        let entry = |term, index| raftpb::Entry { term, index, data: data.clone(), r#type: 0 };
        for (term, indexes) in [(1, 1..=6), (2, 5..=7), (3, 3..=4), (4, 5..=5)] {
            for index in indexes {
                let hard_state = Some(raftpb::HardState { term, vote: 1, commit: 2 });
                wal.append(&Batch { entries: &[entry(term, index)], hard_state }).unwrap();
            }
        }
        drop(wal);
        let read = |from| {
            let records = Records::open(&dir, "wal", from).unwrap();
            assert_eq!(records.summary().last_index, 5);
            assert_eq!(records.summary().hard_state.term, 4);
            assert_eq!(&records.summary().metadata[..], b"\x08\x01");
            let entries = records.filter_map(|record| match record.unwrap() {
                RecordContent::Entry(entry) => Some((entry.term, entry.index)),
                RecordContent::HardState(_) | RecordContent::Snapshot(_) => None,
            });
            entries.collect::<Vec<_>>()
        };
        assert_eq!(read(0), [(1, 1), (1, 2), (3, 3), (3, 4), (4, 5)]);
        assert_eq!(read(5).last(), Some(&(4, 5)));
        assert_eq!(&metadata(&dir, "wal").unwrap()[..], b"\x08\x01");
    }
}
