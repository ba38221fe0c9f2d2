//! A range response that is encoded in chunks while it is sent.
//!
//! gRPC needs the length of a message first. So the range is read twice: the first pass lists the revisions of the selected rows, a
//! few bytes each, and adds up their lengths. The second pass copies the rows, one chunk at a time. Rows never change, so each chunk
//! is read from the newest view, and a client that stops reading pins no pages, buffers or history. [`super::retained`] covers
//! compactions that run meanwhile.

use std::sync::Arc;

use backend::{View, schema::Revision};
use bytes::{Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};
use proto::etcdserverpb::ResponseHeader;

use super::retained::{Retention, Slot};
use super::{EncodedRange, KVS, KeyValues, RangePlan, parse, without_value};
use crate::row::{nested_len, put_length};
use crate::shared::{Rows, Source};
use crate::{Error, KeyRange, Reader};

/// Size of a chunk: large enough for an efficient write, and small enough that a thousand stalled responses take little memory.
const CHUNK_BYTES: usize = 64 * 1024;

/// Rows that are measured between two calls of the meter.
const ROWS_PER_CHECK: usize = 1024;

/// The result of a range request, of any size, before it is encoded.
#[derive(Debug)]
pub struct SelectedRange {
    /// Everything but the pairs in `rows`.
    head: EncodedRange,
    rows: Option<RowCursor>,
}

impl From<EncodedRange> for SelectedRange {
    fn from(head: EncodedRange) -> Self {
        Self { head, rows: None }
    }
}

impl SelectedRange {
    /// Makes the first pass. The result is incomplete if the allowance of `source` is exceeded.
    pub(crate) fn read(
        reader: &Reader,
        source: &Source<'_>,
        plan: &RangePlan,
        range: KeyRange<'_>,
    ) -> Result<Self, Error> {
        if plan.from_index || plan.count_only {
            return plan.answer(source, range, source.at).map(Self::from);
        }
        let (mut list, mut pairs, mut kvs_bytes) = (RevisionList::default(), 0, 0);
        let (count, more) = plan.select(source, range, source.at, &mut |run| {
            let mut rows = source.rows()?;
            for found in run {
                let is_check_due = pairs % ROWS_PER_CHECK == 0;
                if !source.fits(list.encoded.len()) || (is_check_due && !source.may_continue()) {
                    break;
                }
                let row = rows.row(found.modified)?;
                kvs_bytes += nested_len(if plan.keys_only {
                    without_value(parse(&row, found.modified, &source.view)?).len()
                } else {
                    row.len()
                });
                list.push(found.modified);
                pairs += 1;
            }
            Ok(())
        })?;
        let rows = RowCursor {
            reader: reader.clone(),
            slot: reader.shared().retained.register(source)?,
            at: source.at,
            keys_only: plan.keys_only,
            list,
            pairs,
            bytes_left: kvs_bytes,
            next: Position::default(),
            offset: 0,
        };
        let kvs = KeyValues::with_capacity(0);
        Ok(Self {
            head: EncodedRange { revision: source.current, count, more, kvs },
            rows: Some(rows),
        })
    }

    /// Returns the store's revision at the time of reading.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.head.revision
    }

    /// Returns the number of keys in the range, regardless of limit and filters.
    #[must_use]
    pub fn count(&self) -> i64 {
        self.head.count
    }

    /// Returns the number of pairs in the response.
    #[must_use]
    pub fn pairs(&self) -> usize {
        self.rows.as_ref().map_or(self.head.kvs.len(), |rows| rows.pairs)
    }

    /// Returns the memory that is in use until the response is sent.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.head.kvs.buf.len() + self.rows.as_ref().map_or(0, |rows| rows.list.encoded.len())
    }

    /// Starts to encode the `RangeResponse` with this header.
    #[must_use]
    pub fn encode(self, header: &ResponseHeader) -> RangeChunks {
        let mut tail = self.head.encode(header);
        // The pairs go between the header and the other fields, as in a response that is encoded at once.
        let header_bytes = match self.rows {
            Some(_) => nested_len(prost::Message::encoded_len(header)),
            None => tail.len(),
        };
        let head = if header_bytes == tail.len() {
            std::mem::take(&mut tail)
        } else {
            tail.split_to(header_bytes)
        };
        RangeChunks { head, rows: self.rows.map(Box::new), tail }
    }
}

/// An encoded `RangeResponse`. The iterator yields its bytes in order.
///
/// A chunk fails with [`RequestError::Compacted`](crate::RequestError::Compacted) if a compaction has removed its rows; see [`Retention`].
#[derive(Debug)]
pub struct RangeChunks {
    head: Bytes,
    rows: Option<Box<RowCursor>>,
    tail: Bytes,
}

impl RangeChunks {
    /// Returns the number of bytes that are still to come.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.head.len() + self.rows.as_ref().map_or(0, |rows| rows.bytes_left) + self.tail.len()
    }

    /// Returns the whole response if it is in memory already.
    ///
    /// # Errors
    /// Gives `self` back if rows are still to be read.
    pub fn into_whole(self) -> Result<Bytes, Self> {
        if self.rows.is_none() && self.tail.is_empty() { Ok(self.head) } else { Err(self) }
    }

    /// Returns the handle that limits how long this response may keep compacted rows.
    #[must_use]
    pub fn retention(&self) -> Option<Retention> {
        self.rows.as_ref().map(|rows| Retention::of(&rows.slot))
    }
}

impl Iterator for RangeChunks {
    type Item = Result<Bytes, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if !self.head.is_empty() {
            return Some(Ok(std::mem::take(&mut self.head)));
        }
        if let Some(rows) = self.rows.as_mut().filter(|rows| rows.bytes_left > 0) {
            return Some(rows.read_chunk());
        }
        self.rows = None;
        Some(std::mem::take(&mut self.tail)).filter(|tail| !tail.is_empty()).map(Ok)
    }
}

/// The state of the second pass.
#[derive(Debug)]
struct RowCursor {
    reader: Reader,
    slot: Arc<Slot>,
    /// The revision that was read.
    at: i64,
    keys_only: bool,
    list: RevisionList,
    pairs: usize,
    bytes_left: usize,
    next: Position,
    /// Bytes of the next pair that earlier chunks contain.
    offset: usize,
}

impl RowCursor {
    fn read_chunk(&mut self) -> Result<Bytes, Error> {
        let (slot, reader) = (Arc::clone(&self.slot), self.reader.clone());
        let mut chunk = Bytes::new();
        slot.read(&reader, self.at, |view| {
            chunk = self.copy_rows(view)?;
            Ok(chunk.len())
        })?;
        Ok(chunk)
    }

    fn copy_rows(&mut self, view: &View) -> Result<Bytes, Error> {
        let size = self.bytes_left.min(CHUNK_BYTES);
        // The tag and the length of a pair are never split, so the chunk may get a few bytes longer.
        let mut chunk = BytesMut::with_capacity(size + 8);
        let mut rows = Rows::new(view)?;
        while chunk.len() < size {
            let (revision, after) = self.list.get(self.next);
            let row = rows.row(revision)?;
            let stripped;
            let pair = if self.keys_only {
                stripped = without_value(parse(&row, revision, view)?);
                &stripped[..]
            } else {
                &row[..]
            };
            if self.offset == 0 {
                put_length(&mut chunk, KVS, pair.len());
            }
            let end = pair.len().min(self.offset + size.saturating_sub(chunk.len()).max(1));
            chunk.extend_from_slice(&pair[self.offset..end]);
            (self.next, self.offset) =
                if end == pair.len() { (after, 0) } else { (self.next, end) };
        }
        self.bytes_left -= chunk.len();
        Ok(chunk.freeze())
    }
}

/// Revisions as varints: the difference to the previous main revision (zigzag), and the sub revision. That is two bytes for keys that
/// were written in order, and about five for others.
#[derive(Debug, Default)]
pub(super) struct RevisionList {
    encoded: Vec<u8>,
    last_main: i64,
}

/// A place in a [`RevisionList`].
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Position {
    byte: usize,
    last_main: i64,
}

impl RevisionList {
    pub(super) fn len_bytes(&self) -> usize {
        self.encoded.len()
    }

    pub(super) fn is_end(&self, at: Position) -> bool {
        at.byte == self.encoded.len()
    }

    pub(super) fn push(&mut self, revision: Revision) {
        let delta = revision.main.wrapping_sub(self.last_main);
        encode_varint(((delta << 1) ^ (delta >> 63)).cast_unsigned(), &mut self.encoded);
        encode_varint(revision.sub.cast_unsigned(), &mut self.encoded);
        self.last_main = revision.main;
    }

    /// Returns the revision at a position, and the next position.
    pub(super) fn get(&self, at: Position) -> (Revision, Position) {
        let mut rest = &self.encoded[at.byte..];
        let mut next = || decode_varint(&mut rest).expect("the rows are as long as they measured");
        let (zigzag, sub) = (next(), next());
        let delta = (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed();
        let main = at.last_main.wrapping_add(delta);
        let after = Position { byte: self.encoded.len() - rest.len(), last_main: main };
        (Revision::new(main, sub.cast_signed()), after)
    }
}
