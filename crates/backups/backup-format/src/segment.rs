//! Log segments: consecutive applied entries, with time marks between them.
//!
//! ```text
//!  "RETCDLOG" | format u32 | chain 2 x u64 | first index u64 | records | CRC-32C u32      little-endian
//!  entry:  kind u8 (0 to 2) | term u64 | length u32 | data
//!  mark:   3 u8 | time u64 | revision i64                     the last record is a mark
//! ```

use bytes::{Buf as _, BufMut as _, Bytes, TryGetError};
use raft::{Entry, EntryKind, LogIndex, Term};

use crate::{ChainId, FORMAT, FORMAT_V2_DATA, FormatError, Point, SegmentName, Time};

/// Largest segment: far above a full segment plus the largest request that a cluster can replicate in practice.
pub const SEGMENT_BYTES_MAX: usize = 256 << 20;

/// Size at which a segment should be finished. It uploads in one request, and bounds the memory of a restore.
const SEGMENT_BYTES_FULL: usize = 8 << 20;

/// Room for an entry's header, the final mark and the checksum.
const RESERVED_BYTES: usize = 64;

/// The kind, term and length of an entry.
pub(crate) const ENTRY_HEADER_BYTES: usize = 13;

const MAGIC: &[u8; 8] = b"RETCDLOG";
const TAG_NORMAL: u8 = 0;
const TAG_CONF_CHANGE: u8 = 1;
const TAG_CONF_CHANGE_V2: u8 = 2;
const TAG_MARK: u8 = 3;

/// Encodes the log of a chain, one segment after another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentBuilder {
    chain: ChainId,
    first_index: u64,
    last_index: u64,
    /// The chain's last mark. Times never go below it, even if the clock is set back.
    marked: Point,
    /// The current segment; empty until it has an entry.
    buffer: Vec<u8>,
}

impl SegmentBuilder {
    /// Starts the log after the chain's full backup.
    #[must_use]
    pub fn new(chain: ChainId, after: Point) -> Self {
        Self { chain, first_index: 0, last_index: after.index, marked: after, buffer: Vec::new() }
    }

    /// Appends an entry. The caller has removed its secrets.
    ///
    /// # Errors
    /// The entry is not the next one, or is too large. The builder is unchanged, and the chain cannot continue.
    pub fn push(&mut self, entry: &Entry) -> Result<(), FormatError> {
        let (expected, found) = (self.last_index.saturating_add(1), entry.index.0);
        if found != expected {
            return Err(FormatError::NotConsecutive { expected, found });
        }
        if self.buffer.len() + entry.data.len() + 2 * RESERVED_BYTES > SEGMENT_BYTES_MAX {
            return Err(FormatError::TooLarge(SEGMENT_BYTES_MAX));
        }
        if self.buffer.is_empty() {
            self.first_index = found;
            self.buffer.put_slice(MAGIC);
            self.buffer.put_u32_le(FORMAT);
            self.buffer.put_u64_le(self.chain.seconds);
            self.buffer.put_u64_le(self.chain.random);
            self.buffer.put_u64_le(found);
        }
        encode_entry(entry, &mut self.buffer)?;
        self.last_index = found;
        Ok(())
    }

    /// Records that the last pushed entry is a write of the v2 API, which raises the format of the current segment.
    pub fn mark_v2_write(&mut self) {
        if let Some(format) = self.buffer.get_mut(MAGIC.len()..MAGIC.len() + size_of::<u32>()) {
            format.copy_from_slice(&FORMAT_V2_DATA.to_le_bytes());
        }
    }

    /// Records the time and the revision after the last pushed entry. A mark for another index is ignored, and so is a second
    /// mark for the same index.
    pub fn mark(&mut self, point: Point) {
        if point.index == self.last_index && point.index != self.marked.index {
            self.put_mark(point.time, point.revision);
        }
    }

    /// Returns true if the current segment has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Returns the size of the current segment.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns true if the current segment should be finished before its interval ends.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.buffer.len() >= SEGMENT_BYTES_FULL
    }

    /// Returns the current segment unless it is empty, and starts the next one. `revision` is that after the last pushed entry.
    pub fn finish(&mut self, now: Time, revision: i64) -> Option<(SegmentName, Bytes)> {
        if self.is_empty() {
            return None;
        }
        self.put_mark(now, revision);
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.put_u32_le(crc32c::crc32c(&buffer));
        let name =
            SegmentName { chain: self.chain, first_index: self.first_index, end: self.marked };
        Some((name, buffer.into()))
    }

    fn put_mark(&mut self, time: Time, revision: i64) {
        self.marked = Point { index: self.last_index, revision, time: time.max(self.marked.time) };
        self.buffer.put_u8(TAG_MARK);
        self.buffer.put_u64_le(self.marked.time.0);
        self.buffer.put_i64_le(revision);
    }
}

/// A decoded segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    /// The name. Replaying the entries must lead to the revision `name.end.revision`.
    pub name: SegmentName,
    /// Consecutive entries; at least one.
    pub entries: Vec<Entry>,
    /// The time marks in ascending order. The last one is `name.end`.
    pub marks: Vec<Point>,
}

impl Segment {
    /// Decodes the object with this name. The entries share `bytes`.
    ///
    /// # Errors
    /// The segment is damaged, was stored under another name, or has another format version.
    pub fn decode(name: &SegmentName, bytes: Bytes) -> Result<Self, FormatError> {
        let mut body = checked_body(bytes)?;
        let chain = ChainId { seconds: body.try_get_u64_le()?, random: body.try_get_u64_le()? };
        if chain != name.chain || body.try_get_u64_le()? != name.first_index {
            return Err(FormatError::WrongName);
        }
        let out_of_range = || FormatError::malformed("index out of range");
        let mut index = name.first_index.checked_sub(1).ok_or_else(out_of_range)?;
        let (mut entries, mut marks) = (Vec::new(), Vec::<Point>::new());
        while body.has_remaining() {
            if body[0] == TAG_MARK {
                body.advance(1);
                let (time, revision) = (Time(body.try_get_u64_le()?), body.try_get_i64_le()?);
                if marks.last().is_some_and(|last| last.time > time || last.revision > revision) {
                    return Err(FormatError::malformed("time marks out of order"));
                }
                marks.push(Point { index, revision, time });
            } else {
                index = index.checked_add(1).ok_or_else(out_of_range)?;
                entries.push(decode_entry(&mut body, index)?);
            }
        }
        if entries.is_empty() || index != name.end.index || marks.last() != Some(&name.end) {
            return Err(FormatError::WrongName);
        }
        Ok(Self { name: *name, entries, marks })
    }
}

/// Appends the record of an entry. The caller has removed its secrets.
///
/// # Errors
/// The entry is too large.
pub fn encode_entry(entry: &Entry, buffer: &mut Vec<u8>) -> Result<(), FormatError> {
    let fits = ENTRY_HEADER_BYTES + entry.data.len() <= SEGMENT_BYTES_MAX;
    let len = u32::try_from(entry.data.len())
        .ok()
        .filter(|_| fits)
        .ok_or(FormatError::TooLarge(SEGMENT_BYTES_MAX))?;
    buffer.put_u8(match entry.kind {
        EntryKind::Normal => TAG_NORMAL,
        EntryKind::ConfChange => TAG_CONF_CHANGE,
        EntryKind::ConfChangeV2 => TAG_CONF_CHANGE_V2,
    });
    buffer.put_u64_le(entry.term.0);
    buffer.put_u32_le(len);
    buffer.put_slice(&entry.data);
    Ok(())
}

pub(crate) fn decode_entry(body: &mut Bytes, index: u64) -> Result<Entry, FormatError> {
    let kind = match body.try_get_u8()? {
        TAG_NORMAL => EntryKind::Normal,
        TAG_CONF_CHANGE => EntryKind::ConfChange,
        TAG_CONF_CHANGE_V2 => EntryKind::ConfChangeV2,
        _ => return Err(FormatError::malformed("unknown record type")),
    };
    let term = Term(body.try_get_u64_le()?);
    let len = body.try_get_u32_le()? as usize;
    if len > body.len() {
        return Err(FormatError::malformed("truncated"));
    }
    Ok(Entry { kind, term, index: LogIndex(index), data: body.split_to(len) })
}

/// Checks the magic number, the format and the checksum. Returns the bytes between the format and the checksum.
fn checked_body(mut bytes: Bytes) -> Result<Bytes, FormatError> {
    if bytes.len() > SEGMENT_BYTES_MAX {
        return Err(FormatError::TooLarge(SEGMENT_BYTES_MAX));
    }
    if !bytes.starts_with(MAGIC) {
        return Err(FormatError::malformed("not a log segment"));
    }
    let stored = bytes.split_off(bytes.len() - size_of::<u32>()).try_get_u32_le()?;
    if stored != crc32c::crc32c(&bytes) {
        return Err(FormatError::Checksum);
    }
    bytes.try_copy_to_slice(&mut [0; MAGIC.len()])?;
    match bytes.try_get_u32_le()? {
        FORMAT | FORMAT_V2_DATA => Ok(bytes),
        other => Err(FormatError::Version(other)),
    }
}

impl From<TryGetError> for FormatError {
    fn from(_: TryGetError) -> Self {
        Self::malformed("truncated")
    }
}
