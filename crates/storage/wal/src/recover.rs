//! Reading a log from a start snapshot on: all segments in order, with one chain of checksums.
//!
//! Upstream: ReadAll, ValidSnapshotEntries in server/storage/wal/wal.go (3.5.30). Differs: if a later leader
//! replaced the log from an index before the start snapshot on, the old entries after the snapshot are dropped
//! (etcd still returns them to raft), and sequences of terms and commits that raft cannot produce are refused.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::{raftpb, walpb};
use vfs::{Dir, OpenMode};

use crate::entry_reader::Terms;
use crate::frame::kind;
use crate::segment::{self, Damage, Record, Segment, SegmentName, SegmentReader};
use crate::{AppliedEntries, Error, marker};

/// No crash causes this: a segment's first records are durable before it gets its name.
pub(crate) const NO_HEAD: &str = "the segment has no metadata record";

/// The reason why the last record of a log is considered torn.
#[derive(Debug)]
pub(crate) struct Torn {
    pub(crate) what: String,
}

/// Reads records through a sequence of segments.
#[derive(Debug, Default)]
pub(crate) struct LogReader {
    segments: Vec<Segment>,
    current: usize,
    reader: Option<SegmentReader>,
    pub(crate) chain: u32,
    /// The nonce of the current segment's sync markers.
    pub(crate) nonce: Option<u64>,
    /// The offset of the current segment's last sync marker, or 0. The records before it were durable.
    pub(crate) last_marker: u64,
    /// Whether the current segment's metadata record was read.
    has_head: bool,
    torn: Option<Torn>,
    /// Set if the records end at a hole in synced records, which etcd takes for a torn write.
    pub(crate) hole: Option<Error>,
}

impl LogReader {
    pub(crate) fn new(segments: Vec<Segment>) -> LogReader {
        LogReader { segments, ..LogReader::default() }
    }

    /// Returns the next record and its segment, or `None` at the end, which may be a torn record or a [hole](Self::hole).
    pub(crate) fn next(&mut self) -> Result<Option<(Record, &Segment)>, Error> {
        while self.torn.is_none()
            && let Some(segment) = self.segments.get(self.current)
        {
            let is_last = self.current + 1 == self.segments.len();
            let reader = match &mut self.reader {
                Some(reader) => reader,
                None => {
                    let reader = SegmentReader::new(segment.file.clone(), is_last)
                        .map_err(Error::read(&segment.path, "read length"))?;
                    (self.nonce, self.last_marker, self.has_head) = (None, 0, false);
                    self.reader.insert(reader)
                }
            };
            let offset = reader.offset();
            let mut read = reader.next(&mut self.chain);
            let synced_to = match (&read, self.nonce) {
                (Ok(None) | Err(Damage::Torn(_)), Some(nonce)) => {
                    marker::find_after(segment, nonce, offset)?
                }
                _ => None,
            };
            // Damage needs a second read: the page cache may be wrong, or a running member has written the record meanwhile.
            if synced_to.is_some() || matches!(read, Err(Damage::Corrupt(_) | Damage::Io(_))) {
                read = reader.reread(&mut self.chain);
            }
            let torn = match read {
                Ok(Some(record)) => {
                    if let Some(nonce) = marker::decode(record.kind, &record.data, offset) {
                        self.nonce.get_or_insert(nonce);
                        self.last_marker = offset;
                    }
                    self.has_head |= record.kind == kind::METADATA;
                    return Ok(Some((record, segment)));
                }
                Ok(None) => None,
                Err(Damage::Torn(what)) => Some(Torn { what }),
                Err(damage) => return Err(damage.into_error(segment, offset)),
            };
            let corrupt = |what| Error::Corrupt { file: segment.path.clone(), offset, what };
            if !self.has_head {
                return Err(corrupt(NO_HEAD.to_owned()));
            }
            let hole = synced_to.map(|end| {
                corrupt(format!("a record is lost, although the WAL was synced up to offset {end}"))
            });
            if is_last {
                (self.torn, self.hole) = (torn, hole);
                break;
            }
            hole.map_or(Ok(()), Err)?;
            (self.current, self.reader) = (self.current + 1, None);
        }
        Ok(None)
    }

    /// After an error, continues at the next start of a segment, with a new chain of checksums. Returns false if there is none.
    fn skip_damage(&mut self) -> bool {
        // A mismatch in a segment's first record may be due to the segment before, so that record gets a second attempt.
        let is_at_start = self.reader.take().is_some_and(|reader| reader.offset() == 0);
        if std::mem::take(&mut self.chain) == 0 || !is_at_start {
            self.current += 1;
        }
        self.current < self.segments.len()
    }

    /// Returns the offset after the last valid record, and the torn record there, if any.
    pub(crate) fn end(self) -> (u64, Option<Torn>) {
        (self.reader.map_or(0, |reader| reader.offset()), self.torn)
    }
}

/// Returns the approximate memory of an entry.
fn entry_bytes(entry: &raftpb::Entry) -> u64 {
    (size_of::<raftpb::Entry>() + entry.data.as_ref().map_or(0, Bytes::len)) as u64
}

/// The content of the records after a start snapshot.
#[derive(Debug, Default)]
pub(crate) struct Content {
    pub(crate) metadata: Option<Bytes>,
    pub(crate) hard_state: raftpb::HardState,
    pub(crate) entries: Vec<raftpb::Entry>,
    /// Number of entries, the first ones, that have lost their data, unless it is needed.
    pub(crate) stripped: usize,
    /// Memory of the other entries.
    complete_bytes: u64,
    applied: Option<AppliedEntries>,
    pub(crate) snapshot_found: bool,
    /// Whether the start snapshot came from the leader: the log did not contain the snapshot's last entry before.
    pub(crate) snapshot_from_leader: bool,
    /// Index of the last entry or the newest snapshot record, for the name of the next segment.
    pub(crate) last_index: u64,
    /// Term of the entry at the start snapshot's index, if the log has had it so far.
    start_entry_term: Option<u64>,
}

impl Content {
    pub(crate) fn read(
        reader: &mut LogReader,
        start: &walpb::Snapshot,
        applied: Option<AppliedEntries>,
    ) -> Result<Content, Error> {
        let mut content = Content { last_index: start.index, applied, ..Content::default() };
        while let Some((record, segment)) = reader.next()? {
            content.take(&record, segment, start)?;
        }
        Ok(content)
    }

    pub(crate) fn take(
        &mut self,
        record: &Record,
        segment: &Segment,
        start: &walpb::Snapshot,
    ) -> Result<(), Error> {
        let refuse = |what| corrupt(record, segment, what);
        match record.kind {
            kind::ENTRY => {
                self.take_entry(decode(record, segment, "raftpb.Entry")?, start).map_err(refuse)?
            }
            kind::STATE => {
                let state: raftpb::HardState = decode(record, segment, "raftpb.HardState")?;
                if state.term < self.hard_state.term {
                    return Err(refuse(format!(
                        "the term goes back from {} to {}",
                        self.hard_state.term, state.term
                    )));
                }
                self.hard_state = state;
                self.strip();
            }
            kind::METADATA => take_metadata(&mut self.metadata, record, segment)?,
            kind::SNAPSHOT => {
                let snapshot: walpb::Snapshot = decode(record, segment, "walpb.Snapshot")?;
                self.last_index = self.last_index.max(snapshot.index);
                if snapshot.index == start.index {
                    if snapshot.term != start.term {
                        return Err(Error::SnapshotMismatch {
                            file: segment.path.clone(),
                            offset: record.offset,
                            index: snapshot.index,
                            found: snapshot.term,
                            wanted: start.term,
                        });
                    }
                    self.snapshot_found = true;
                    self.snapshot_from_leader =
                        snapshot.index > 0 && self.start_entry_term != Some(snapshot.term);
                    // The log had another entry there, so this snapshot came from the leader and replaced the whole
                    // log, including the entries after the snapshot's index.
                    if self.start_entry_term.is_some_and(|term| term != snapshot.term) {
                        self.truncate(0);
                    }
                }
            }
            kind::CRC => {}
            other => return Err(refuse(format!("unexpected block type {other}"))),
        }
        Ok(())
    }

    /// Adds an entry, or replaces old entries with it.
    ///
    /// The checksum of a record does not cover its type, and a hard state can be decoded as an entry. So this also
    /// checks the guarantees of raft: terms start at 1 and never decrease, and committed entries are not replaced.
    fn take_entry(&mut self, entry: raftpb::Entry, start: &walpb::Snapshot) -> Result<(), String> {
        let index = entry.index;
        if raftpb::EntryType::try_from(entry.r#type).is_err() {
            return Err(format!("entry {index} has the unknown type {}", entry.r#type));
        }
        // This is a hard state of term 1 or 2.
        if entry.r#type() != raftpb::EntryType::EntryNormal
            && entry.data.is_none()
            && index <= self.last_index
        {
            return Err(format!("entry {index} comes again as a conf change without data"));
        }
        self.last_index = index;
        let Some(place) = index.checked_sub(start.index).and_then(|above| above.checked_sub(1))
        else {
            // The snapshot covers this entry. But since the log continues from here, all later entries read so far were replaced.
            self.truncate(0);
            self.start_entry_term = (index == start.index).then_some(entry.term);
            return Ok(());
        };
        let place = usize::try_from(place).unwrap_or(usize::MAX);
        if place > self.entries.len() {
            let before = start.index + self.entries.len() as u64;
            return Err(format!(
                "wal: slice bounds out of range: entry {index} follows entry {before}"
            ));
        }
        let commit = self.hard_state.commit;
        if place < self.entries.len() && index <= commit {
            return Err(format!(
                "entry {index} comes again although all up to {commit} are committed"
            ));
        }
        let before = place.checked_sub(1).and_then(|before| self.entries.get(before));
        let term_min = before.map_or(1, |entry| entry.term.max(1));
        if entry.term < term_min {
            return Err(format!("entry {index} has term {}, below {term_min}", entry.term));
        }
        // An entry of a new leader replaces the old one with this index, and all later ones.
        self.truncate(place);
        self.complete_bytes += entry_bytes(&entry);
        self.entries.push(entry);
        Ok(())
    }

    fn truncate(&mut self, len: usize) {
        let removed = self.entries.get(len.max(self.stripped)..).unwrap_or_default();
        self.complete_bytes -= removed.iter().map(entry_bytes).sum::<u64>();
        self.entries.truncate(len);
        self.stripped = self.stripped.min(len);
    }

    /// Releases the data of entries that the caller does not need. Waits until they are committed: before, another entry may
    /// take their place, so even an entry with the index of an applied one may be needed.
    fn strip(&mut self) {
        let Some(AppliedEntries { last, tail_bytes, needs_data }) = self.applied else { return };
        let last = last.min(self.hard_state.commit);
        while self.complete_bytes > tail_bytes
            && let Some(entry) = self.entries.get_mut(self.stripped).filter(|e| e.index <= last)
        {
            self.complete_bytes -= entry_bytes(entry);
            // A copy does not keep its chunk of the file in memory.
            let is_needed = needs_data(entry);
            entry.data = entry.data.take().filter(|_| is_needed).map(|data| copy(&data));
            self.stripped += 1;
        }
    }
}

/// The result of a pass over all segments.
#[derive(Debug, Default)]
pub struct Scan {
    /// The snapshots that the log has a record of, with an index up to the last commit.
    pub snapshots: Vec<walpb::Snapshot>,
    /// The entries since the last damage.
    pub terms: Terms,
    /// The damage that was skipped.
    pub skipped: Vec<Error>,
}

/// The fields of a `raftpb.Entry` that are quick to decode.
#[derive(Message)]
pub(crate) struct EntryHead {
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
}

pub(crate) fn scan(reader: &mut LogReader) -> Result<Scan, Error> {
    let (mut hard_state, mut scan) = (raftpb::HardState::default(), Scan::default());
    let mut read = |reader: &mut LogReader, scan: &mut Scan| -> Result<(), Error> {
        let mut metadata = None;
        while let Some((record, segment)) = reader.next()? {
            match record.kind {
                kind::STATE => hard_state = decode(&record, segment, "raftpb.HardState")?,
                kind::METADATA => take_metadata(&mut metadata, &record, segment)?,
                kind::SNAPSHOT => {
                    let snapshot: walpb::Snapshot = decode(&record, segment, "walpb.Snapshot")?;
                    scan.terms.add_snapshot(snapshot.index, snapshot.term);
                    scan.snapshots.push(snapshot);
                }
                kind::ENTRY => match EntryHead::decode(&*record.data) {
                    Ok(EntryHead { term, index: index @ 1.. }) => scan.terms.add_entry(index, term),
                    // Opening the log reports it, if it needs that entry.
                    Ok(_) | Err(_) => scan.terms = Terms::default(),
                },
                _ => {}
            }
        }
        Ok(())
    };
    while let Err(error) = read(reader, &mut scan) {
        if !error.is_damage() || !reader.skip_damage() {
            return Err(error);
        }
        scan.terms = Terms::default();
        scan.skipped.push(error);
    }
    scan.snapshots.retain(|snapshot| snapshot.index <= hard_state.commit);
    Ok(scan)
}

/// Returns a copy, which does not keep its chunk of the file in memory.
fn copy(data: &Bytes) -> Bytes {
    Bytes::copy_from_slice(data)
}

fn take_metadata(
    metadata: &mut Option<Bytes>,
    record: &Record,
    segment: &Segment,
) -> Result<(), Error> {
    match metadata {
        Some(first) if *first != record.data => {
            Err(corrupt(record, segment, "wal: conflicting metadata found".to_owned()))
        }
        Some(_) => Ok(()),
        None => {
            *metadata = Some(copy(&record.data));
            Ok(())
        }
    }
}

pub(crate) fn decode<M: Message + Default>(
    record: &Record,
    segment: &Segment,
    message: &str,
) -> Result<M, Error> {
    M::decode(record.data.clone())
        .map_err(|error| corrupt(record, segment, format!("no {message}: {error}")))
}

pub(crate) fn corrupt(record: &Record, segment: &Segment, what: String) -> Error {
    Error::Corrupt { file: segment.path.clone(), offset: record.offset, what }
}

/// Returns the segments with all entries after `index`, starting with the last one whose first index is not above it.
pub(crate) fn select(
    dir: &Arc<dyn Dir>,
    names: &[SegmentName],
    index: u64,
) -> Result<Vec<SegmentName>, Error> {
    let not_found = |what: String| Error::NotFound { dir: dir.path().display().to_string(), what };
    let first = names.iter().rposition(|name| name.index <= index).ok_or_else(|| {
        not_found(format!("none of {} segments can hold index {index}", names.len()))
    })?;
    let chosen = names.get(first..).unwrap_or_default().to_vec();
    check_sequence(dir, &chosen)?;
    Ok(chosen)
}

/// Returns an error if a segment is missing in the sequence.
fn check_sequence(dir: &Arc<dyn Dir>, names: &[SegmentName]) -> Result<(), Error> {
    for pair in names.windows(2) {
        if let [before, after] = pair
            && before.seq.checked_add(1) != Some(after.seq)
        {
            let what = format!("{before} is followed by {after}");
            return Err(Error::NotFound { dir: dir.path().display().to_string(), what });
        }
    }
    Ok(())
}

/// Opens segments. For writing, each one is locked like in etcd, so that no two processes append to the log.
pub(crate) fn open_segments(
    dir: &Arc<dyn Dir>,
    names: &[SegmentName],
    mode: OpenMode,
) -> Result<Vec<Segment>, Error> {
    names.iter().map(|&name| open_segment(dir, name, mode)).collect()
}

pub(crate) fn open_segment(
    dir: &Arc<dyn Dir>,
    name: SegmentName,
    mode: OpenMode,
) -> Result<Segment, Error> {
    let path = dir.path().join(name.to_string()).display().to_string();
    let file = dir.open(&name.to_string(), mode).map_err(Error::io(&path, "open segment"))?;
    if mode != OpenMode::Read
        && !file.try_lock(vfs::Lock::Record).map_err(Error::io(&path, "lock segment"))?
    {
        return Err(Error::Locked { file: path });
    }
    Ok(Segment { name, file, path })
}

/// Opens all segments for reading.
pub(crate) fn open_all(dir: &Arc<dyn Dir>) -> Result<Vec<Segment>, Error> {
    let names = segment::list(dir)?;
    if names.is_empty() {
        let what = "no segment".to_owned();
        return Err(Error::NotFound { dir: dir.path().display().to_string(), what });
    }
    open_segments(dir, &names, OpenMode::Read)
}
