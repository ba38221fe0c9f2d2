//! Reads the records of a log that is in use, from any position, and leaves out the entries that were replaced.
//!
//! A [`Cursor`] reads each record twice. Its *scout* runs ahead, and notes where the log [goes back](crate::rewinds). No record
//! replaces a committed entry, so the scout only has to reach a hard state that commits the entry in question, or the end of the log.

use std::sync::Arc;

use prost::Message as _;
use proto::raftpb;
use vfs::{Dir, OpenMode};

use crate::Error;
use crate::frame::kind;
use crate::recover::{self, EntryHead, corrupt, decode};
use crate::rewinds::Rewinds;
use crate::segment::{self, Record, Segment, SegmentName, SegmentReader};

/// The start of a record, or the end of the log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Position {
    pub(crate) segment: SegmentName,
    pub(crate) offset: u64,
    /// The checksum of the records before; 0 at the start of a segment.
    pub(crate) chain: u32,
}

/// The sequence number of a segment, and an offset in it.
type Place = (u64, u64);

impl Position {
    fn place(&self) -> Place {
        (self.segment.seq, self.offset)
    }
}

/// The state of a [`Cursor`] between two reads. It keeps no file open, so that purged segments free their space.
#[derive(Debug, Clone)]
pub(crate) struct Bookmark {
    position: Position,
    scout: Position,
    /// The highest commit index that the scout has passed.
    commit: u64,
    rewinds: Rewinds<Place>,
}

impl Bookmark {
    pub(crate) fn at(position: Position) -> Self {
        Self { position, scout: position, commit: 0, rewinds: Rewinds::default() }
    }
}

/// See the [module's documentation](self).
#[derive(Debug)]
pub(crate) struct Cursor<'a> {
    main: Walk<'a>,
    scout: Walk<'a>,
    commit: u64,
    rewinds: Rewinds<Place>,
    /// The end of the durable records. Beyond it, the scout could meet a write in progress.
    end: Place,
}

impl<'a> Cursor<'a> {
    pub(crate) fn resume(dir: &'a Arc<dyn Dir>, bookmark: Bookmark, end: Position) -> Self {
        let Bookmark { position, scout, commit, rewinds } = bookmark;
        let main = Walk { dir, position, open: None };
        let scout = Walk { dir, position: scout, open: None };
        Self { main, scout, commit, rewinds, end: end.place() }
    }

    pub(crate) fn pause(self) -> Bookmark {
        let Self { main, scout, commit, rewinds, .. } = self;
        Bookmark { position: main.position, scout: scout.position, commit, rewinds }
    }

    /// Returns the next record, even a replaced entry, or `None` at the end of the log.
    pub(crate) fn next(&mut self) -> Result<Option<(Record, &Segment)>, Error> {
        self.main.next()
    }

    /// Returns whether a later record replaces the entry that [`Cursor::next`] has just returned. The caller must know that an entry
    /// with this index is committed and durable.
    pub(crate) fn is_replaced(&mut self, index: u64) -> Result<bool, Error> {
        while self.commit < index && self.scout.position.place() < self.end {
            let Some((record, segment)) = self.scout.next()? else { break };
            if record.kind == kind::STATE {
                let state: raftpb::HardState = decode(&record, segment, "raftpb.HardState")?;
                self.commit = self.commit.max(state.commit);
            } else if record.kind == kind::ENTRY {
                let head = EntryHead::decode(&*record.data).map_err(|error| {
                    corrupt(&record, segment, format!("no raftpb.Entry: {error}"))
                })?;
                self.rewinds.note(self.scout.position.place(), head.index);
            }
        }
        Ok(self.rewinds.replaces(&self.main.position.place(), index))
    }
}

/// Reads records in order, from one segment into the next.
#[derive(Debug)]
struct Walk<'a> {
    dir: &'a Arc<dyn Dir>,
    /// The position after the last record that was read.
    position: Position,
    open: Option<(Segment, SegmentReader)>,
}

impl Walk<'_> {
    fn next(&mut self) -> Result<Option<(Record, &Segment)>, Error> {
        loop {
            let (segment, mut reader) = match self.open.take() {
                Some(open) => open,
                None => self.open_segment()?,
            };
            let read = reader.next(&mut self.position.chain);
            let record = read.map_err(|damage| damage.into_error(&segment, reader.offset()))?;
            if let Some(record) = record {
                self.position.offset = reader.offset();
                let (segment, _) = self.open.insert((segment, reader));
                return Ok(Some((record, segment)));
            }
            let names = segment::list(self.dir)?;
            let Some(following) = names.into_iter().find(|name| name.seq > segment.name.seq) else {
                return Ok(None);
            };
            self.position.segment = following;
            self.position.offset = 0;
        }
    }

    fn open_segment(&self) -> Result<(Segment, SegmentReader), Error> {
        let segment = recover::open_segment(self.dir, self.position.segment, OpenMode::Read)?;
        let reader = SegmentReader::from_offset(Arc::clone(&segment.file), self.position.offset)
            .map_err(Error::read(&segment.path, "read length"))?;
        Ok((segment, reader))
    }
}
