//! The events of one message. Their bytes are in memory, or have been evicted and are read from history while they are sent.
//!
//! ```text
//!   resident   | event | event | event | large event         | event |     encoded bytes, shared with other lists
//!   evicted    | block                 | block               | block |     for each: its length, its first and last row
//! ```
//!
//! Both forms give the same bytes at the same offsets, so a list can be evicted while streams are in the middle of it.

use std::{
    ops::{ControlFlow, Range},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use backend::schema::Revision;
use bytes::{BufMut, Bytes};
use locks::{RwLock, RwLockReadGuard};

use super::{Event, EventKind, History, groups::Watched, hub::EventOptions};
use crate::{
    StorageError,
    row::{RowView, key_of, write_event},
};

/// Maximum size of a block of several events. To send any part of a block, all its rows are visited.
const BLOCK_BYTES: usize = 8 * 1024;

/// Why evicted events cannot be sent.
#[derive(Debug, thiserror::Error)]
pub enum RereadError {
    /// A compaction has removed their rows. The stream cannot continue.
    #[error("the events have been compacted")]
    Compacted,
    /// History cannot be read. Fatal.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Events of a response, in order. Shared by all watchers that get the same events.
///
/// Each event is a field `events` of a `WatchResponse`, including tag and length.
#[derive(Debug)]
pub struct Events {
    count: usize,
    len_bytes: usize,
    first_revision: i64,
    /// With `options`, selects the rows of a block that belong to this list.
    watched: Arc<Watched>,
    options: EventOptions,
    /// The write lock is taken once, to swap in the evicted form. No other lock is taken while a resident list is locked.
    content: RwLock<Content>,
    /// The hub's count of bytes in use, once this list is part of it.
    used: Option<Arc<AtomicUsize>>,
}

#[derive(Debug, PartialEq, Eq)]
enum Content {
    Resident(Vec<Part>),
    Evicted(Vec<Block>),
}

/// An event in memory.
#[derive(Debug, PartialEq, Eq)]
struct Part {
    /// Offset in the list.
    start: usize,
    row: Revision,
    bytes: Bytes,
}

/// Consecutive evicted events.
#[derive(Debug, PartialEq, Eq)]
struct Block {
    /// Offsets in the list.
    bytes: Range<usize>,
    first: Revision,
    last: Revision,
}

impl Events {
    pub(super) fn new(watched: Arc<Watched>, options: EventOptions) -> Self {
        let content = RwLock::new(Content::Resident(Vec::new()));
        Events { count: 0, len_bytes: 0, first_revision: 0, watched, options, content, used: None }
    }

    /// Appends the event of a row. A list that grows beyond `resident_bytes_max` is evicted at once.
    pub(super) fn push(&mut self, row: Revision, bytes: Bytes, resident_bytes_max: usize) {
        let part = Part { start: self.len_bytes, row, bytes };
        if self.count == 0 {
            self.first_revision = row.main;
        }
        self.count += 1;
        self.len_bytes += part.bytes.len();
        let content = self.content.get_mut();
        if self.len_bytes > resident_bytes_max
            && let Content::Resident(parts) = content
        {
            *content = Content::evicted(parts);
        }
        match content {
            Content::Resident(parts) => parts.push(part),
            Content::Evicted(blocks) => add_to_blocks(blocks, &part),
        }
    }

    /// Revision of the first event; 0 if there is none.
    pub(super) fn first_revision(&self) -> i64 {
        self.first_revision
    }

    /// Number of events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there are no events.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Total encoded size.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    /// Adds the memory of this list to `used`, until the list is dropped. Returns whether the list is resident.
    pub(super) fn count_in(&mut self, used: &Arc<AtomicUsize>) -> bool {
        let content = self.content.get_mut();
        // Relaxed: the count guards no other data.
        used.fetch_add(content.memory_bytes(), Ordering::Relaxed);
        self.used = Some(Arc::clone(used));
        matches!(content, Content::Resident(_))
    }

    /// Drops the bytes of the events.
    pub(super) fn evict(&self) {
        // Only the hub writes, so this long read blocks no stream.
        let evicted = match &*self.content.read_for_long() {
            Content::Resident(parts) => Content::evicted(parts),
            Content::Evicted(_) => return,
        };
        let bytes = evicted.memory_bytes();
        let resident = std::mem::replace(&mut *self.content.write(), evicted);
        if let Some(used) = &self.used {
            used.fetch_add(bytes, Ordering::Relaxed);
            used.fetch_sub(resident.memory_bytes(), Ordering::Relaxed);
        }
    }

    /// Returns the end of the fragment that starts at this offset. The fragment is below `bytes_max`, or is a single event or block.
    pub(super) fn fragment_end(&self, start: usize, bytes_max: usize) -> usize {
        let limit = start.saturating_add(bytes_max);
        if self.len_bytes < limit {
            return self.len_bytes;
        }
        let (last_fitting, first) = match &*self.content() {
            Content::Resident(parts) => boundaries(parts, |part| part.start, start, limit),
            Content::Evicted(blocks) => boundaries(blocks, |block| block.bytes.start, start, limit),
        };
        last_fitting.or(first).unwrap_or(self.len_bytes)
    }

    /// Writes a range of the encoded events. Returns false, and writes nothing, if they are evicted.
    pub(super) fn write_resident(&self, range: Range<usize>, buf: &mut impl BufMut) -> bool {
        let Content::Resident(parts) = &*self.content() else { return false };
        let first = parts.partition_point(|part| part.start + part.bytes.len() <= range.start);
        for part in parts[first..].iter().take_while(|part| part.start < range.end) {
            write_overlap(&part.bytes, part.start, &range, buf);
        }
        true
    }

    /// Writes a range of the encoded events. After an error, the written bytes are not valid.
    pub(super) fn write(
        &self,
        range: Range<usize>,
        buf: &mut impl BufMut,
        history: &dyn History,
    ) -> Result<(), RereadError> {
        if self.write_resident(range.clone(), buf) {
            return Ok(());
        }
        // An evicted list is never written again, so this long read blocks no other thread.
        let Content::Evicted(blocks) = &*self.content.read_for_long() else {
            unreachable!("an evicted list stays evicted")
        };
        let first = blocks.partition_point(|block| block.bytes.end <= range.start);
        for block in blocks[first..].iter().take_while(|block| block.bytes.start < range.end) {
            let mut offset = block.bytes.start;
            self.reread(block, history, &mut |piece| {
                write_overlap(piece, offset, &range, buf);
                offset += piece.len();
            })?;
            // A compaction only removes rows and previous pairs, so an equal length means equal bytes.
            if offset != block.bytes.end {
                return Err(RereadError::Compacted);
            }
        }
        Ok(())
    }

    /// Passes the encoded events of a block to `write`, in pieces. Values are borrowed from the store, not copied.
    fn reread(
        &self,
        block: &Block,
        history: &dyn History,
        write: &mut dyn FnMut(&[u8]),
    ) -> Result<(), StorageError> {
        history.rows_from(block.first, block.last.main, &mut |row_key, row| {
            let revision = row_key.revision;
            if revision > block.last {
                return Ok(ControlFlow::Break(()));
            }
            let key = key_of(row).map_err(|error| StorageError::row(revision, error.0))?;
            if !self.watched.contains(key) {
                return Ok(ControlFlow::Continue(()));
            }
            let deleted;
            let (kind, kv) = if row_key.is_tombstone {
                deleted = Event::delete(key, revision.main).0;
                (EventKind::Delete, deleted.kv())
            } else {
                let pair = RowView::parse(row).map_err(|e| StorageError::row(revision, e.0))?;
                (EventKind::Put { is_create: pair.create_revision == pair.mod_revision }, row)
            };
            if !self.options.wants(kind) {
                return Ok(ControlFlow::Continue(()));
            }
            let mut event =
                |previous: Option<&[u8]>| write_event(row_key.is_tombstone, kv, previous, write);
            if self.options.wants_previous && kind.has_previous() {
                history.with_previous(key, revision.main - 1, &mut event)?;
            } else {
                event(None);
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    fn content(&self) -> RwLockReadGuard<'_, Content> {
        self.content.read()
    }
}

impl PartialEq for Events {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other) || *self.content() == *other.content()
    }
}

impl Eq for Events {}

impl Drop for Events {
    fn drop(&mut self) {
        if let Some(used) = &self.used {
            let content = self.content.get_mut();
            used.fetch_sub(content.memory_bytes(), Ordering::Relaxed);
        }
    }
}

impl Content {
    fn evicted(parts: &[Part]) -> Self {
        locks::rule::count_steps(parts.len());
        let mut blocks = Vec::with_capacity(1);
        for part in parts {
            add_to_blocks(&mut blocks, part);
        }
        Content::Evicted(blocks)
    }

    /// Returns the memory of a list with this content. An event that is in several lists counts for each.
    fn memory_bytes(&self) -> usize {
        let content = match self {
            Content::Resident(parts) => {
                let events = parts.last().map_or(0, |part| part.start + part.bytes.len());
                parts.capacity() * size_of::<Part>() + events
            }
            Content::Evicted(blocks) => blocks.capacity() * size_of::<Block>(),
        };
        size_of::<Events>() + content
    }
}

fn add_to_blocks(blocks: &mut Vec<Block>, part: &Part) {
    let end = part.start + part.bytes.len();
    match blocks.last_mut() {
        Some(block) if end - block.bytes.start <= BLOCK_BYTES => {
            (block.bytes.end, block.last) = (end, part.row);
        }
        _ => blocks.push(Block { bytes: part.start..end, first: part.row, last: part.row }),
    }
}

/// Looks at the items that start after the offset `after`. Returns the start of the last one below `limit`, and that of the first one.
fn boundaries<T>(
    items: &[T],
    start: impl Fn(&T) -> usize,
    after: usize,
    limit: usize,
) -> (Option<usize>, Option<usize>) {
    let later = &items[items.partition_point(|item| start(item) <= after)..];
    let fitting = &later[..later.partition_point(|item| start(item) < limit)];
    (fitting.last().map(&start), later.first().map(&start))
}

/// Writes the bytes of `piece`, which starts at `offset`, that lie in `range`.
pub(super) fn write_overlap(
    piece: &[u8],
    offset: usize,
    range: &Range<usize>,
    buf: &mut impl BufMut,
) {
    let within = |at: usize| at.saturating_sub(offset).min(piece.len());
    buf.put_slice(&piece[within(range.start)..within(range.end)]);
}
