//! Segment files: their names, and reading their records.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use proto::walpb;
use vfs::{Dir, File};

use crate::Error;
use crate::frame::{WORD_BYTES, kind, parse_length_word};

/// Unit in which a disk writes. A part of a record that was never written reads as at least one sector of zeros.
const SECTOR_BYTES: u64 = 512;

/// Size of the first read of a segment. Most segments have few records, and the rest of their 64 MB are zeros that
/// need not be read.
const CHUNK_BYTES_MIN: u64 = 64 << 10;

/// Largest size of later reads: large enough to make read calls cheap, and small enough because a single entry
/// keeps its whole chunk in memory.
const CHUNK_BYTES_MAX: u64 = 1 << 20;

/// Size of the chunks in which a segment is examined and copied.
const VISIT_BYTES: usize = 64 << 10;

/// Largest record that any member can write: the length of a gRPC request has 32 bits, and the headers around it are short.
const RECORD_BYTES_MAX: u64 = (1 << 32) + (1 << 20);

/// Name of a segment: `SEQ-INDEX.wal`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentName {
    /// Sequence number; increases by one with each segment.
    pub(crate) seq: u64,
    /// Index of the first entry that the segment can contain.
    pub(crate) index: u64,
}

impl SegmentName {
    pub(crate) fn parse(name: &str) -> Option<SegmentName> {
        let (seq, index) = name.strip_suffix(".wal")?.split_once('-')?;
        let hex = |digits: &str| {
            let is_hex = digits.len() == 16
                && digits.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
            if is_hex { u64::from_str_radix(digits, 16).ok() } else { None }
        };
        Some(SegmentName { seq: hex(seq)?, index: hex(index)? })
    }
}

impl std::fmt::Display for SegmentName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}-{:016x}.wal", self.seq, self.index)
    }
}

/// Returns the names of the log's segments, in order. Other files in the directory are ignored.
pub(crate) fn list(dir: &Arc<dyn Dir>) -> Result<Vec<SegmentName>, Error> {
    let entries = dir.list().map_err(Error::io(dir.path().display(), "list"))?;
    let mut names: Vec<SegmentName> = entries
        .iter()
        .filter(|entry| !entry.is_dir)
        .filter_map(|entry| SegmentName::parse(&entry.name))
        .collect();
    names.sort();
    Ok(names)
}

/// An open segment.
#[derive(Debug, Clone)]
pub(crate) struct Segment {
    pub(crate) name: SegmentName,
    pub(crate) file: Arc<dyn File>,
    /// Path for messages.
    pub(crate) path: String,
}

/// Calls `visit` with the offset and the bytes of each chunk from `offset` on that is not all zeros, until it breaks.
pub(crate) fn visit_data<T>(
    segment: &Segment,
    offset: u64,
    mut visit: impl FnMut(u64, &[u8]) -> ControlFlow<T>,
) -> Result<Option<T>, Error> {
    let Segment { file, path, .. } = segment;
    let zeros = vec![0; VISIT_BYTES];
    let mut buffer = vec![0; VISIT_BYTES];
    // Most of the last segment is reserved space, which a start need not read.
    for Range { start, end } in file.data_ranges(offset).map_err(Error::io(path, "find data"))? {
        for at in (start..end).step_by(VISIT_BYTES) {
            let wanted = usize::try_from(end - at).unwrap_or(VISIT_BYTES).min(VISIT_BYTES);
            let count = file
                .read_at(&mut buffer[..wanted], at)
                .map_err(Error::read(path, "read segment"))?;
            if buffer[..count] != zeros[..count]
                && let ControlFlow::Break(result) = visit(at, &buffer[..count])
            {
                return Ok(Some(result));
            }
        }
    }
    Ok(None)
}

/// A record whose checksum was verified.
#[derive(Debug, Clone)]
pub(crate) struct Record {
    pub(crate) kind: i64,
    pub(crate) data: Bytes,
    /// Offset of its frame in the segment.
    pub(crate) offset: u64,
}

/// Why a record could not be read.
#[derive(Debug)]
pub(crate) enum Damage {
    /// A crash during a write can have caused it.
    Torn(String),
    /// A crash cannot have caused it.
    Corrupt(String),
    /// Reading the file failed.
    Io(std::io::Error),
}

impl Damage {
    /// Returns the error for a record that was durable.
    pub(crate) fn into_error(self, segment: &Segment, offset: u64) -> Error {
        match self {
            Self::Torn(what) | Self::Corrupt(what) => {
                Error::Corrupt { file: segment.path.clone(), offset, what }
            }
            Self::Io(source) => Error::read(&segment.path, "read record")(source),
        }
    }
}

/// Reads the records of one segment in order.
#[derive(Debug)]
pub(crate) struct SegmentReader {
    file: Arc<dyn File>,
    len_bytes: u64,
    /// Only the last segment can contain an interrupted write.
    is_last: bool,
    bypasses_cache: bool,
    /// Bytes read ahead.
    chunk: Bytes,
    /// Number of bytes in the chunk before `offset`.
    consumed: usize,
    /// The chunk before. When no record refers to it any more, its memory is used again.
    previous: Bytes,
    /// Offset of the next frame.
    offset: u64,
    next_chunk_bytes: u64,
}

impl SegmentReader {
    pub(crate) fn new(file: Arc<dyn File>, is_last: bool) -> std::io::Result<SegmentReader> {
        let len_bytes = file.len_bytes()?;
        Ok(SegmentReader {
            file,
            len_bytes,
            is_last,
            bypasses_cache: false,
            chunk: Bytes::new(),
            consumed: 0,
            previous: Bytes::new(),
            offset: 0,
            next_chunk_bytes: CHUNK_BYTES_MIN,
        })
    }

    /// Returns a reader of durable records that begins at the frame at `offset`.
    pub(crate) fn from_offset(file: Arc<dyn File>, offset: u64) -> std::io::Result<SegmentReader> {
        let reader = SegmentReader::new(file, false)?;
        Ok(SegmentReader { offset: offset.min(reader.len_bytes), ..reader })
    }

    /// Returns a reader of the first `limit` bytes that bypasses the page cache.
    pub(crate) fn for_scrubbing(file: Arc<dyn File>, limit: u64) -> std::io::Result<SegmentReader> {
        let reader = SegmentReader::new(file, limit != u64::MAX)?;
        Ok(SegmentReader { len_bytes: reader.len_bytes.min(limit), bypasses_cache: true, ..reader })
    }

    /// Returns a reader of the frames in this range that bypasses the page cache.
    pub(crate) fn from_disk(
        file: Arc<dyn File>,
        range: Range<u64>,
    ) -> std::io::Result<SegmentReader> {
        let reader = SegmentReader::for_scrubbing(file, range.end)?;
        Ok(SegmentReader { offset: range.start.min(reader.len_bytes), ..reader })
    }

    /// Like [`SegmentReader::next`], but reads the record again, past the page cache.
    pub(crate) fn reread(&mut self, chain: &mut u32) -> Result<Option<Record>, Damage> {
        self.len_bytes = self.file.len_bytes().map_err(Damage::Io)?.max(self.offset);
        (self.consumed, self.bypasses_cache) = (self.chunk.len(), true);
        self.next(chain)
    }

    /// Returns the offset after the last valid record.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the next record, or `None` at the end of the segment, and updates `chain`. If the record is damaged,
    /// the reader keeps its position.
    pub(crate) fn next(&mut self, chain: &mut u32) -> Result<Option<Record>, Damage> {
        let left = self.len_bytes - self.offset;
        if left == 0 {
            return Ok(None);
        }
        self.fill(left.min(WORD_BYTES as u64))?;
        if left < WORD_BYTES as u64 {
            // If the reserved length is not a multiple of a word, only part of a word is left at the end.
            if self.ahead().iter().all(|&byte| byte == 0) {
                return Ok(None);
            }
            return Err(self.torn(format!("only {left} bytes of a length word")));
        }
        let word = self.ahead().get(..WORD_BYTES).unwrap_or_default().get_u64_le();
        if word == 0 {
            return Ok(None);
        }
        let Some((length, padding)) = parse_length_word(word) else {
            return Err(Damage::Corrupt(format!("{word:#018x} is not a valid record length")));
        };
        let frame_bytes = WORD_BYTES as u64 + length + padding;
        if frame_bytes > left {
            let what = format!(
                "a record of {length} bytes does not fit into the {left} bytes left in the file"
            );
            return Err(self.torn(what));
        }
        if length > RECORD_BYTES_MAX {
            return Err(Damage::Corrupt(format!(
                "a record of {length} bytes is above the limit of {RECORD_BYTES_MAX}"
            )));
        }
        self.fill(frame_bytes)?;
        let place = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        // `fill` guarantees these lengths.
        let end = self.consumed.saturating_add(place(frame_bytes)).min(self.chunk.len());
        let frame = self.chunk.slice(self.consumed..end);
        let body = frame.slice(WORD_BYTES..place(WORD_BYTES as u64 + length).min(frame.len()));

        let mut after = *chain;
        let record = match walpb::Record::decode(body) {
            Ok(record) => record,
            Err(error) => return Err(self.damaged(&frame, format!("no protobuf record: {error}"))),
        };
        let data = record.data.unwrap_or_default();
        if record.r#type != kind::CRC {
            after = crc32c::crc32c_append(after, &data);
            if after != record.crc {
                let what = format!(
                    "walpb: crc mismatch: {:08x} in the record, {after:08x} computed",
                    record.crc
                );
                return Err(self.damaged(&frame, what));
            }
        } else {
            // A reader that starts in a later segment has no checksum yet, and uses this one.
            if after != 0 && after != record.crc {
                let what = format!(
                    "wal: crc mismatch: the records before end with {after:08x}, not {:08x}",
                    record.crc
                );
                return Err(Damage::Corrupt(what));
            }
            after = record.crc;
        }
        let offset = self.offset;
        self.consumed = end;
        self.offset += frame_bytes;
        *chain = after;
        Ok(Some(Record { kind: record.r#type, data, offset }))
    }

    /// Reads until `bytes` bytes are available at the reader's offset. The caller has checked that the file is long enough.
    fn fill(&mut self, bytes: u64) -> Result<(), Damage> {
        let ahead = self.ahead().len();
        let have = ahead as u64;
        if have >= bytes {
            return Ok(());
        }
        let left = self.len_bytes - self.offset;
        let wanted = bytes.max(self.next_chunk_bytes).min(left);
        self.next_chunk_bytes = (self.next_chunk_bytes * 2).min(CHUNK_BYTES_MAX);
        let wanted = usize::try_from(wanted).unwrap_or(usize::MAX);
        let mut chunk = match std::mem::take(&mut self.previous).try_into_mut() {
            Ok(unused) if unused.len() >= wanted => unused,
            Ok(_) | Err(_) => BytesMut::zeroed(wanted),
        };
        chunk.truncate(wanted);
        let (old, new) = chunk.split_at_mut(ahead);
        old.copy_from_slice(self.ahead());
        let read = match self.bypasses_cache {
            true => self.file.read_from_disk(new, self.offset + have),
            false => self.file.read_at(new, self.offset + have),
        };
        let count = read.map_err(Damage::Io)?;
        if have + (count as u64) < bytes {
            // The file was truncated since it was opened: another process is writing to it.
            return Err(self.torn("the file ends inside the record".to_owned()));
        }
        chunk.truncate(ahead + count);
        self.previous = std::mem::replace(&mut self.chunk, chunk.freeze());
        self.consumed = 0;
        Ok(())
    }

    /// Returns the bytes read ahead; the first of them is at `offset`.
    fn ahead(&self) -> &[u8] {
        self.chunk.get(self.consumed..).unwrap_or_default()
    }

    fn torn(&self, what: String) -> Damage {
        if self.is_last {
            Damage::Torn(what)
        } else {
            Damage::Corrupt(format!("{what}, and this is not the last segment"))
        }
    }

    /// Classifies a record with wrong content: it is torn if one of its sectors was never written, and otherwise damaged.
    ///
    /// Upstream: isTornEntry in server/storage/wal/decoder.go (3.5.30).
    fn damaged(&self, frame: &Bytes, what: String) -> Damage {
        let written = frame.get(WORD_BYTES..).unwrap_or_default();
        if self.is_last && has_zero_sector(self.offset + WORD_BYTES as u64, written) {
            Damage::Torn(format!("{what}; a sector of it is all zero"))
        } else {
            Damage::Corrupt(what)
        }
    }
}

/// Returns whether one of the sectors that these bytes cover, or the part of a sector at either end, is all zero.
fn has_zero_sector(mut offset: u64, mut bytes: &[u8]) -> bool {
    while !bytes.is_empty() {
        let in_sector =
            usize::try_from(SECTOR_BYTES - offset % SECTOR_BYTES).unwrap_or(1).min(bytes.len());
        let (piece, rest) = bytes.split_at(in_sector);
        if piece.iter().all(|&byte| byte == 0) {
            return true;
        }
        offset += in_sector as u64;
        bytes = rest;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_segment_name_round_trips() {
        let name = SegmentName { seq: 0x1a, index: 0xdead };
        assert_eq!(name.to_string(), "000000000000001a-000000000000dead.wal");
        assert_eq!(SegmentName::parse(&name.to_string()), Some(name));
        for wrong in [
            "0.tmp",
            "000000000000001a-000000000000dead.wal.broken",
            "000000000000001A-000000000000dead.wal",
            "+00000000000001a-000000000000dead.wal",
            "1a-dead.wal",
            "000000000000001a-.wal",
            "",
        ] {
            assert_eq!(SegmentName::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn wal_zero_sector_is_found_at_sector_boundaries_only() {
        let zeros_at = |offset: u64, zeros: Range<usize>, len: usize| {
            let mut bytes = vec![1; len];
            bytes[zeros].fill(0);
            has_zero_sector(offset, &bytes)
        };
        assert!(zeros_at(0, 512..1024, 2000));
        assert!(!zeros_at(8, 512..1024, 2000), "512 zeros across a border are no sector");
        assert!(zeros_at(8, 504..1016, 2000));
        assert!(zeros_at(8, 0..504, 2000), "the piece before the first border counts");
        assert!(zeros_at(0, 1536..2000, 2000), "and the one behind the last");
        assert!(!has_zero_sector(0, &[]));
    }
}
