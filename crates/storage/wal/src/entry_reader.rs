//! Reads committed entries from a log that is in use: for a follower or a backup store that lacks them, or after a repair.
//!
//! The log also has entries that were never committed. The reader skips those that a later record [replaces](crate::rewinds). It also
//! skips those with another term than the caller expects: a snapshot from the leader replaces entries without a record for each.
//!
//! A reader remembers where it stopped, so that a long range is not searched again. It never waits for the writer, and keeps no file open.

use std::ops::RangeInclusive;
use std::sync::Arc;

use locks::Mutex;
use proto::{raftpb, walpb};
use vfs::Dir;

use crate::Error;
use crate::cursor::{Bookmark, Cursor, Position};
use crate::frame::kind;
use crate::recover::{self, decode};
use crate::segment;

/// Reads old entries from the log. See [`crate::Wal::entry_reader`].
#[derive(Debug, Clone)]
pub struct EntryReader {
    dir: Arc<dyn Dir>,
    /// The index after the last entry that was read, and the place after its record.
    last: Option<(u64, Bookmark)>,
    /// The next index and the end of the log at [`EntryReader::skip_written`].
    skipped: Option<(u64, Position)>,
    tail: Tail,
}

/// The next index and the end of the log at its last sync. The lock is only held to copy or replace the value.
#[derive(Debug, Clone)]
pub(crate) struct Tail(Arc<Mutex<(u64, Position)>>);

impl Tail {
    pub(crate) fn new(next_index: u64, position: Position) -> Self {
        Self(Arc::new(Mutex::new((next_index, position))))
    }

    pub(crate) fn set(&self, next_index: u64, position: Position) {
        *self.0.lock() = (next_index, position);
    }

    fn get(&self) -> (u64, Position) {
        *self.0.lock()
    }
}

impl EntryReader {
    pub(crate) fn new(dir: Arc<dyn Dir>, tail: Tail) -> Self {
        Self { dir, last: None, skipped: None, tail }
    }

    /// Makes the reading of later entries independent of the records that the log has now, which may be damaged.
    pub fn skip_written(&mut self) {
        self.skipped = Some(self.tail.get());
    }

    /// Returns the number of segments from the one with this entry to the newest, or `None` if that segment was purged.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn segments_from(&self, index: u64) -> Result<Option<u64>, Error> {
        let names = segment::list(&self.dir)?;
        let first = names.iter().rposition(|name| name.index <= index);
        Ok(first.map(|first| (names.len() - first) as u64))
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
        let bookmark = match self.last.take() {
            Some((next, bookmark)) if next == first => bookmark,
            Some(_) | None => {
                let start = self.segment_start(first)?;
                Bookmark::at(match self.skipped {
                    Some((next, end)) if next <= first && end.segment == start.segment => end,
                    Some(_) | None => start,
                })
            }
        };
        let mut cursor = Cursor::resume(&self.dir, bookmark, self.tail.get().1);
        let (mut entries, mut next, mut bytes) = (Vec::new(), first, 0);
        while let Some((record, segment)) = cursor.next()? {
            if record.kind != kind::ENTRY {
                continue;
            }
            let entry: raftpb::Entry = decode(&record, segment, "raftpb.Entry")?;
            if (entry.index, entry.term) != (next, term) || cursor.is_replaced(next)? {
                continue;
            }
            entries.push(entry);
            (next, bytes) = (next + 1, bytes + record.data.len() as u64);
            if next > last || bytes >= max_bytes {
                self.last = Some((next, cursor.pause()));
                return Ok(entries);
            }
        }
        Err(self.not_found(next))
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
        let bookmark = Bookmark::at(self.segment_start(first)?);
        let mut cursor = Cursor::resume(&self.dir, bookmark, self.tail.get().1);
        let mut terms = Terms::default();
        while let Some((record, segment)) = cursor.next()? {
            if record.kind == kind::SNAPSHOT {
                let snapshot: walpb::Snapshot = decode(&record, segment, "walpb.Snapshot")?;
                terms.add_snapshot(snapshot.index, snapshot.term);
            } else if record.kind == kind::ENTRY {
                let entry: raftpb::Entry = decode(&record, segment, "raftpb.Entry")?;
                terms.add_entry(entry.index, entry.term);
                if (entry.index, entry.term) == (last, last_term) && !cursor.is_replaced(last)? {
                    return terms.since(first).ok_or_else(|| self.not_found(first));
                }
            }
        }
        Err(self.not_found(last))
    }

    /// Returns the start of the segment from which to search for this entry.
    fn segment_start(&self, index: u64) -> Result<Position, Error> {
        let names = recover::select(&self.dir, &segment::list(&self.dir)?, index)?;
        let segment = *names.first().ok_or_else(|| self.not_found(index))?;
        Ok(Position { segment, offset: 0, chain: 0 })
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
    use vfs::OpenMode;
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

    /// Returns a log like that after `--force-new-cluster`: it has discarded the entries from 4 on, and has written entries 4 to 6 again
    /// in the current term. The data of the discarded entries begins with 7, and that of the others with 1.
    fn forced_log(segment_bytes: u64, commit: u64) -> Wal {
        let (dir, options) = (SimDisk::new().dir(), Options { segment_bytes });
        let mut wal = Wal::create(&dir, "wal", Bytes::from_static(b"\x08\x01"), &options).unwrap();
        let write_again = |wal: &mut Wal, term, indexes: RangeInclusive<u64>, commit| {
            let data = Some(Bytes::from(vec![1; 50]));
            let entry = |index| raftpb::Entry { term, index, data: data.clone(), r#type: 0 };
            let entries: Vec<_> = indexes.map(entry).collect();
            let hard_state = Some(raftpb::HardState { term, vote: 1, commit });
            wal.append(&Batch { entries: &entries, hard_state }).unwrap();
        };
        write_again(&mut wal, 1, 1..=3, 3);
        append(&mut wal, 1, 4..=4);
        append(&mut wal, 2, 5..=12);
        write_again(&mut wal, 2, 4..=6, commit);
        wal
    }

    #[test]
    fn entries_that_a_forced_start_has_discarded_are_not_read() {
        // In one segment or in many; with a record of the new commit index, or before it is written.
        for (segment_bytes, commit) in [(1 << 16, 6), (1 << 16, 3), (200, 6), (200, 3)] {
            let wal = forced_log(segment_bytes, commit);
            for (first, max_bytes) in [(4, u64::MAX), (4, 1), (5, u64::MAX), (6, 1)] {
                let (mut reader, mut found) = (wal.entry_reader(), Vec::new());
                while let next @ ..=6 = first + found.len() as u64 {
                    found.extend(reader.read((next, 6), 2, max_bytes).unwrap());
                }
                assert!(found.iter().map(|entry| entry.index).eq(first..=6));
                assert!(
                    found.iter().all(|entry| entry.data.as_ref().unwrap()[0] == 1),
                    "{found:?}"
                );
            }
            assert_eq!(wal.entry_reader().terms(3, (5, 2)).unwrap(), [(3..=3, 1), (4..=5, 2)]);
        }
    }

    #[test]
    fn damage_after_the_commit_of_an_entry_does_not_prevent_reading_it() {
        let mut wal = forced_log(1 << 16, 6);
        let mut reader = wal.entry_reader();
        let (_, end) = reader.tail.get();
        append(&mut wal, 2, 7..=9);
        let file = reader.dir.open(&end.segment.to_string(), OpenMode::ReadWrite).unwrap();
        file.write_at(&[1; 64], end.offset).unwrap();
        assert_eq!(read(&mut reader, (4, 6), 2, u64::MAX), [4, 5, 6]);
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
