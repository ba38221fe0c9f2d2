//! Reads committed entries from a log that is in use, for a follower or a backup store that lacks them.
//!
//! The log also has entries that a later leader replaced. The caller knows the term of each committed entry, and raft never has two
//! entries with the same index and term. So the reader skips all records but those with the next index and that term.
//!
//! A reader remembers where it stopped, so that it reads a long range only once. It never waits for the writer, and keeps no file open.

use std::ops::RangeInclusive;
use std::sync::Arc;

use locks::Mutex;
use proto::{raftpb, walpb};
use vfs::{Dir, OpenMode};

use crate::Error;
use crate::frame::kind;
use crate::recover::{self, decode};
use crate::segment::{self, Segment, SegmentName, SegmentReader};

/// Reads old entries from the log. See [`crate::Wal::entry_reader`].
#[derive(Debug, Clone)]
pub struct EntryReader {
    dir: Arc<dyn Dir>,
    /// The index after the last entry that was read, and the position after its record.
    last: Option<(u64, Position)>,
    /// The same for the end of the log at [`EntryReader::skip_written`].
    skipped: Option<(u64, Position)>,
    tail: Tail,
}

/// The next index and the end of the log at its last sync. The lock is only held to copy or replace the value.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tail(Arc<Mutex<Option<(u64, Position)>>>);

impl Tail {
    pub(crate) fn set(&self, next_index: u64, position: Position) {
        *self.0.lock() = Some((next_index, position));
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Position {
    pub(crate) segment: SegmentName,
    pub(crate) offset: u64,
    /// The checksum of the records before.
    pub(crate) chain: u32,
}

impl EntryReader {
    pub(crate) fn new(dir: Arc<dyn Dir>, tail: Tail) -> Self {
        Self { dir, last: None, skipped: None, tail }
    }

    /// Makes the reading of later entries independent of the records that the log has now, which may be damaged.
    pub fn skip_written(&mut self) {
        self.skipped = *self.tail.0.lock();
    }

    /// Returns the entries of `term` from `first` to `last`, or fewer once they have `max_bytes`. They must be committed and durable.
    ///
    /// # Errors
    /// Their segment was purged, is damaged, or cannot be read. The log stays usable for writing.
    pub fn read(
        &mut self,
        (first, last): (u64, u64),
        term: u64,
        max_bytes: u64,
    ) -> Result<Vec<raftpb::Entry>, Error> {
        let mut position = match self.last.take() {
            Some((next, position)) if next == first => position,
            Some(_) | None => {
                let names = recover::select(&self.dir, &segment::list(&self.dir)?, first)?;
                let segment = *names.first().ok_or_else(|| self.not_found(first))?;
                let skipped = self
                    .skipped
                    .filter(|(next, position)| *next <= first && position.segment == segment);
                skipped.map_or(Position { segment, offset: 0, chain: 0 }, |(_, position)| position)
            }
        };
        let (mut entries, mut next, mut bytes) = (Vec::new(), first, 0);
        loop {
            let (segment, mut reader) = self.open(position)?;
            while let Some(record) = reader
                .next(&mut position.chain)
                .map_err(|damage| damage.into_error(&segment, reader.offset()))?
            {
                if record.kind != kind::ENTRY {
                    continue;
                }
                let entry: raftpb::Entry = decode(&record, &segment, "raftpb.Entry")?;
                if (entry.index, entry.term) != (next, term) {
                    continue;
                }
                entries.push(entry);
                (next, bytes) = (next + 1, bytes + record.data.len() as u64);
                if next > last || bytes >= max_bytes {
                    self.last = Some((next, Position { offset: reader.offset(), ..position }));
                    return Ok(entries);
                }
            }
            let names = segment::list(&self.dir)?;
            let following = names.into_iter().find(|name| name.seq > segment.name.seq);
            position.segment = following.ok_or_else(|| self.not_found(next))?;
            position.offset = 0;
        }
    }

    /// Returns the entries from `first` to the committed entry `last`, as ranges with their terms. `first` may be that of a snapshot.
    ///
    /// When the record of `last` was written, the log before it was the committed one, by raft's log matching property.
    ///
    /// # Errors
    /// The log lacks one of the entries, because it was purged or a snapshot took its place. Or a segment cannot be read.
    pub fn terms(
        &self,
        first: u64,
        (last, last_term): (u64, u64),
    ) -> Result<Vec<(RangeInclusive<u64>, u64)>, Error> {
        let (mut terms, mut chain) = (Terms::default(), 0);
        for name in recover::select(&self.dir, &segment::list(&self.dir)?, first)? {
            let (segment, mut reader) = self.open(Position { segment: name, offset: 0, chain })?;
            while let Some(record) = reader
                .next(&mut chain)
                .map_err(|damage| damage.into_error(&segment, reader.offset()))?
            {
                if record.kind == kind::SNAPSHOT {
                    let snapshot: walpb::Snapshot = decode(&record, &segment, "walpb.Snapshot")?;
                    terms.add_snapshot(snapshot.index, snapshot.term);
                } else if record.kind == kind::ENTRY {
                    let entry: raftpb::Entry = decode(&record, &segment, "raftpb.Entry")?;
                    terms.add_entry(entry.index, entry.term);
                    if (entry.index, entry.term) == (last, last_term) {
                        return terms.since(first).ok_or_else(|| self.not_found(first));
                    }
                }
            }
        }
        Err(self.not_found(last))
    }

    fn open(&self, position: Position) -> Result<(Segment, SegmentReader), Error> {
        let segment = recover::open_segment(&self.dir, position.segment, OpenMode::Read)?;
        let reader = SegmentReader::from_offset(Arc::clone(&segment.file), position.offset)
            .map_err(Error::read(&segment.path, "read length"))?;
        Ok((segment, reader))
    }

    fn not_found(&self, index: u64) -> Error {
        let dir = self.dir.path().display().to_string();
        Error::NotFound { dir, what: format!("no segment has entry {index}") }
    }
}

/// The consecutive entries at the end of a log, as ranges with their terms.
#[derive(Debug, Default)]
pub struct Terms(Vec<(RangeInclusive<u64>, u64)>);

impl Terms {
    /// Returns the index and term of the first entry and of the last one of each term, up to the committed entry `last`. Returns nothing
    /// if the log lacks that entry. The first may be the place of a snapshot, so only those after it can be read.
    #[must_use]
    pub fn up_to(&self, last: (u64, u64)) -> Vec<(u64, u64)> {
        let Some(place) =
            self.0.iter().position(|(range, term)| range.contains(&last.0) && *term == last.1)
        else {
            return Vec::new();
        };
        let first = self.0.first().map(|(range, term)| (*range.start(), *term));
        let ends = self.0.iter().take(place).map(|(range, term)| (*range.end(), *term));
        let mut ids: Vec<_> = first.into_iter().chain(ends).chain([last]).collect();
        ids.dedup();
        ids
    }

    pub(crate) fn add_entry(&mut self, index: u64, term: u64) {
        while self.0.pop_if(|(range, _)| *range.start() >= index).is_some() {}
        match self.0.last_mut() {
            Some((range, _)) if *range.end() < index - 1 => self.0.clear(),
            Some((range, previous)) if *previous == term => {
                *range = *range.start()..=index;
                return;
            }
            Some((range, _)) => *range = *range.start()..=index - 1,
            None => {}
        }
        self.0.push((index..=index, term));
    }

    /// A snapshot that does not match the log came from a leader. The entries before it may never have been committed.
    pub(crate) fn add_snapshot(&mut self, index: u64, term: u64) {
        let is_older = self.0.first().is_some_and(|(range, _)| index < *range.start());
        if !is_older
            && !self.0.iter().any(|(range, found)| range.contains(&index) && *found == term)
        {
            self.0 = vec![(index..=index, term)];
        }
    }

    fn since(mut self, first: u64) -> Option<Vec<(RangeInclusive<u64>, u64)>> {
        self.0.retain(|(range, _)| *range.end() >= first);
        let (range, _) = self.0.first_mut().filter(|(range, _)| range.contains(&first))?;
        *range = first..=*range.end();
        Some(self.0)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use vfs::sim::SimDisk;

    use super::*;
    use crate::{Batch, Options, Wal};

    fn append(wal: &mut Wal, term: u64, indexes: RangeInclusive<u64>) {
        for index in indexes {
            let entry = raftpb::Entry { term, index, data: Some(vec![7; 50].into()), r#type: 0 };
            wal.append(&Batch { entries: &[entry], hard_state: None }).unwrap();
        }
    }

    fn read(reader: &mut EntryReader, range: (u64, u64), term: u64, max_bytes: u64) -> Vec<u64> {
        let entries = reader.read(range, term, max_bytes).unwrap();
        assert!(entries.iter().all(|entry| entry.term == term));
        entries.iter().map(|entry| entry.index).collect()
    }

    #[test]
    fn later_entries_are_read_despite_damage_in_the_skipped_ones() {
        let dir = SimDisk::new().dir();
        let mut wal = Wal::create(
            &dir,
            "wal",
            Bytes::from_static(b"\x08\x01"),
            &Options { segment_bytes: 1 << 16 },
        )
        .unwrap();
        append(&mut wal, 1, 1..=9);
        let mut reader = wal.entry_reader();
        reader.skip_written();
        append(&mut wal, 1, 10..=12);
        let name = segment::list(&reader.dir).unwrap()[0].to_string();
        reader.dir.open(&name, OpenMode::ReadWrite).unwrap().write_at(&[1; 64], 200).unwrap();
        assert!(wal.entry_reader().read((11, 12), 1, u64::MAX).is_err());
        assert_eq!(read(&mut reader, (11, 12), 1, u64::MAX), [11, 12]);
    }

    #[test]
    fn entries_before_a_snapshot_from_the_leader_do_not_count() {
        for (snapshot_term, expected) in [(1, Some(vec![(3..=5, 1), (6..=6, 2)])), (2, None)] {
            let mut terms = Terms::default();
            (1..=9).for_each(|index| terms.add_entry(index, 1));
            terms.add_snapshot(5, snapshot_term);
            terms.add_entry(6, 2);
            assert_eq!(terms.since(3), expected);
        }
    }

    #[test]
    fn scan_finds_the_terms_before_an_entry_but_not_across_damage() {
        let dir = SimDisk::new().dir();
        let options = Options { segment_bytes: 300 };
        let mut wal = Wal::create(&dir, "wal", Bytes::from_static(b"\x08\x01"), &options).unwrap();
        append(&mut wal, 1, 1..=12);
        append(&mut wal, 2, 10..=20);
        let up_to = |last| crate::scan_snapshots(&dir, "wal").unwrap().terms.up_to(last);
        assert_eq!(up_to((15, 2)), [(0, 0), (9, 1), (15, 2)]);
        assert_eq!(up_to((11, 1)), [], "it was replaced");
        let dir = wal.entry_reader().dir;
        let names = segment::list(&dir).unwrap();
        dir.open(&names[1].to_string(), OpenMode::ReadWrite)
            .unwrap()
            .write_at(&[1; 64], 100)
            .unwrap();
        assert_eq!(up_to((15, 2)), [(names[2].index, 1), (9, 1), (15, 2)]);
    }

    #[test]
    fn committed_entries_are_read_across_segments_without_the_replaced_ones() {
        let dir = SimDisk::new().dir();
        let options = Options { segment_bytes: 300 };
        let mut wal = Wal::create(&dir, "wal", Bytes::from_static(b"\x08\x01"), &options).unwrap();
        append(&mut wal, 1, 1..=12);
        append(&mut wal, 2, 3..=9);
        let mut reader = wal.entry_reader();
        assert_eq!(reader.terms(2, (8, 2)).unwrap(), [(2..=2, 1), (3..=8, 2)]);
        assert!(reader.terms(2, (10, 2)).is_err());
        assert_eq!(read(&mut reader, (1, 2), 1, u64::MAX), [1, 2]);
        assert_eq!(read(&mut reader, (3, 9), 2, 100), [3, 4]);
        assert_eq!(read(&mut reader, (5, 9), 2, u64::MAX), [5, 6, 7, 8, 9]);
        append(&mut wal, 2, 10..=20);
        assert_eq!(read(&mut reader, (10, 20), 2, 1), [10], "written since the last read");
        for first in 3..=20 {
            assert!(read(&mut reader, (first, 20), 2, u64::MAX).into_iter().eq(first..=20));
        }
        assert!(matches!(reader.read((20, 21), 2, u64::MAX), Err(Error::NotFound { .. })));
        wal.release_to(20);
        crate::purge(&dir, "wal", 2).unwrap();
        assert!(matches!(reader.read((3, 9), 2, u64::MAX), Err(Error::NotFound { .. })));
    }
}
