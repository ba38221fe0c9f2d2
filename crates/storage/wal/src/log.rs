//! The log's interface: create, open, append, cut, release.

mod repair;
mod resync;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use proto::{raftpb, walpb};
use vfs::{Dir, OpenMode};

pub use self::repair::Unrepaired;
use crate::cursor::Position;
use crate::entry_reader::Tail;
use crate::frame::Encoder;
use crate::prealloc::{Preallocator, Reserved};
use crate::purging::purge_dir;
use crate::recover::{self, Content, LogReader};
use crate::segment::{self, Segment, SegmentName};
use crate::zero_fill::ZeroFill;
use crate::{
    EntryReader, Error, NeededSegments, PurgedSegment, Replacement, SEGMENT_BYTES, Scrubber, marker,
};

/// Staged bytes are written at this size even if no sync is needed. etcd's write buffer has the same size.
const STAGED_BYTES_MAX: usize = 128 << 10;

/// A larger write buffer is not reused. A batch of 64 large Kubernetes objects fits.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// Settings of a log.
#[derive(Debug, Clone)]
pub struct Options {
    /// Length at which a segment is cut. The same length is reserved for the next one.
    pub segment_bytes: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options { segment_bytes: SEGMENT_BYTES }
    }
}

/// The entries and hard state of one raft `Ready`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Batch<'a> {
    /// New entries; the first may replace entries that were written before.
    pub entries: &'a [raftpb::Entry],
    /// The hard state, if it changed. An empty one (all zero) is not written.
    pub hard_state: Option<raftpb::HardState>,
}

/// The result of [`Wal::append`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Appended {
    /// Everything staged so far was synced. False only if nothing but `commit` changed.
    pub synced: bool,
    /// A new segment was started: run the [`Preallocator`] again.
    pub cut: bool,
}

/// Entries that the caller of [`Wal::open_after`] has applied already, and of which it needs little.
#[derive(Debug, Clone, Copy)]
pub struct AppliedEntries {
    /// Index of the last of them.
    pub last: u64,
    /// The entries at the end of the log stay complete as far as they fit into this much memory.
    pub tail_bytes: u64,
    /// Returns whether the data of an entry is needed in any case.
    pub needs_data: fn(&raftpb::Entry) -> bool,
}

/// The content of the log after the snapshot that it was opened with.
#[derive(Debug, Clone, Default)]
pub struct Recovered {
    /// The metadata record, an encoded `etcdserverpb.Metadata`.
    pub metadata: Bytes,
    /// The last hard state; all zero if there is none.
    pub hard_state: raftpb::HardState,
    /// The entries after the start snapshot, without gaps. Entries above `hard_state.commit` may still be replaced.
    pub entries: Vec<raftpb::Entry>,
    /// Number of entries, the first ones, that may lack their data: see [`Wal::open_after`]. They are committed.
    pub stripped: usize,
    /// Whether the log has a record of the start snapshot. If not, etcd starts all the same, but refuses to read
    /// the log in read-only mode; here the caller decides.
    pub snapshot_found: bool,
    /// Whether the start snapshot came from the leader, instead of being taken by this member from its own entries.
    /// The database that came with it may contain later changes than the snapshot's index.
    pub snapshot_from_leader: bool,
    /// Set if data after the last valid record was cut off.
    pub repair: Option<Repair>,
}

/// Data after the last valid record, which was cut off. In read-only mode: an incomplete last record, which was left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// The segment.
    pub file: String,
    /// Offset at which the log ends now.
    pub offset: u64,
    /// A description of the data at that offset.
    pub what: String,
    /// Name of the copy that was made before the repair; `None` in read-only mode.
    pub copy: Option<String>,
}

/// An open log, positioned at its end.
///
/// ```
/// use bytes::Bytes;
/// use proto::{raftpb, walpb};
/// use wal::{Batch, Options, Wal};
///
/// let disk = vfs::sim::SimDisk::new();
/// let member = disk.dir();
/// let mut wal = Wal::create(&member, "wal", Bytes::from_static(b"\x08\x01\x10\x02"), &Options::default())?;
/// let entry = raftpb::Entry { term: 1, index: 1, data: Some(Bytes::from_static(b"put")), ..Default::default() };
/// let hard_state = raftpb::HardState { term: 1, vote: 1, commit: 0 };
/// wal.append(&Batch { entries: &[entry], hard_state: Some(hard_state) })?; // durable from here on
/// drop(wal);
///
/// let (_wal, recovered) = Wal::open(&member, "wal", &walpb::Snapshot::default(), &Options::default())?;
/// assert_eq!(recovered.entries.len(), 1);
/// assert_eq!(recovered.hard_state, hard_state);
/// # Ok::<(), wal::Error>(())
/// ```
#[derive(Debug)]
pub struct Wal {
    dir: Arc<dyn Dir>,
    options: Options,
    metadata: Bytes,
    /// The last staged hard state. It is repeated at the start of the next segment.
    hard_state: raftpb::HardState,
    last_index: u64,
    /// Earlier segments that are still locked, oldest first.
    older: VecDeque<Segment>,
    /// The segment that records are appended to.
    current: Segment,
    /// Offset of the next write in the current segment.
    offset: u64,
    /// The current segment has space up to this offset.
    reserved_bytes: u64,
    zero_fill: ZeroFill,
    staged: Encoder,
    must_sync: bool,
    /// Whether records were written that are not synced yet.
    is_unsynced: bool,
    /// Set if the log writes sync markers.
    marker_seed: Option<u64>,
    /// The nonce of the markers that the current segment had when it was opened.
    found_nonce: Option<u64>,
    has_failed: bool,
    preallocator: Preallocator,
    /// Receives the end of the durable records, if the log is scrubbed.
    scrubber: Option<Scrubber>,
    tail: Tail,
    /// Receives the names of `older` and `current`.
    needed: NeededSegments,
}

/// Renames a locked file. Some network shares cannot rename an open file, so it is then closed meanwhile, as in etcd.
fn rename_first_segment(
    dir: &dyn Dir,
    file: Arc<dyn vfs::File>,
    from: &str,
    to: &str,
) -> std::io::Result<Arc<dyn vfs::File>> {
    use std::io::ErrorKind::{PermissionDenied, ResourceBusy};

    match dir.rename(from, to) {
        Err(error) if matches!(error.kind(), PermissionDenied | ResourceBusy) => drop(file),
        renamed => return renamed.map(|()| file),
    }
    dir.rename(from, to)?;
    let file = dir.open(to, OpenMode::ReadWrite)?;
    if file.try_lock(vfs::Lock::Record)? { Ok(file) } else { Err(ResourceBusy.into()) }
}

impl Wal {
    /// Creates a new log `name` in `parent`, with one segment that holds `metadata` and the empty snapshot. Everything
    /// is durable on return. Returns [`Error::Exists`] if there is a log.
    ///
    /// The directory may exist, and may be a mount point or a link: it stays, with all other files in it. The log exists from the
    /// moment when its complete first segment gets its name, so a crash leaves either a log or none.
    pub fn create(
        parent: &Arc<dyn Dir>,
        name: &str,
        metadata: Bytes,
        options: &Options,
    ) -> Result<Wal, Error> {
        let path = parent.path().join(name).display().to_string();
        if exists(parent, name)? {
            return Err(Error::Exists { dir: path });
        }
        // etcd builds a new log in this directory, and leaves it behind if it is killed meanwhile.
        remove_subdir_if_exists(parent, &format!("{name}.tmp"))?;
        let dir = parent.create_subdir(name).map_err(Error::io(&path, "create directory"))?;
        parent.sync().map_err(Error::io(parent.path().display(), "sync directory"))?;

        let preallocator = Preallocator::new(dir.clone(), options.segment_bytes);
        preallocator.remove_leftovers()?;
        crate::lost::clear(parent, name)?;
        let Reserved { name: reserved, file, len_bytes } = preallocator.take()?;
        let segment_name = SegmentName { seq: 0, index: 0 };
        let segment_path = format!("{path}/{segment_name}");
        let mut head = Encoder::new(0);
        head.crc();
        head.metadata(&metadata);
        head.snapshot(&walpb::Snapshot::default());
        file.write_at(&head.buffer, 0).map_err(Error::io(&segment_path, "write head"))?;
        file.sync_data().map_err(Error::io(&segment_path, "sync"))?;
        let file = rename_first_segment(&*dir, file, &reserved, &segment_name.to_string())
            .map_err(Error::io(&segment_path, "rename segment"))?;
        dir.sync().map_err(Error::io(&path, "sync directory"))?;
        let end =
            Position { segment: segment_name, offset: head.buffer.len() as u64, chain: head.chain };
        Ok(Wal {
            preallocator,
            dir,
            options: options.clone(),
            metadata,
            hard_state: raftpb::HardState::default(),
            last_index: 0,
            older: VecDeque::new(),
            current: Segment { name: segment_name, file, path: segment_path },
            offset: head.buffer.len() as u64,
            reserved_bytes: len_bytes,
            zero_fill: ZeroFill::default(),
            staged: Encoder::new(head.chain),
            marker_seed: None,
            found_nonce: None,
            must_sync: false,
            is_unsynced: false,
            has_failed: false,
            scrubber: None,
            tail: Tail::new(1, end),
            needed: NeededSegments::default(),
        })
    }

    /// Opens the log for appending and reads the records after `start` (the default value means from the
    /// beginning). Data after the last valid record is cut off, and reported in [`Recovered::repair`].
    ///
    /// All records that were read are durable on return. If the previous process was killed, or its last sync has failed, they may
    /// have been in the page cache only, and the caller is about to act on them.
    pub fn open(
        parent: &Arc<dyn Dir>,
        name: &str,
        start: &walpb::Snapshot,
        options: &Options,
    ) -> Result<(Wal, Recovered), Error> {
        Wal::open_after(parent, name, start, options, None)
    }

    /// Like [`Wal::open`], but checks most of the entries that the caller has applied without keeping their data, so that a long
    /// log takes little memory. Index, term and type of all entries are returned.
    pub fn open_after(
        parent: &Arc<dyn Dir>,
        name: &str,
        start: &walpb::Snapshot,
        options: &Options,
        applied: Option<&AppliedEntries>,
    ) -> Result<(Wal, Recovered), Error> {
        let (unrepaired, recovered) = Wal::read_locked(parent, name, start, options, applied)?;
        let (wal, repair) = unrepaired.repair()?;
        Ok((wal, Recovered { repair, ..recovered }))
    }

    /// The first half of [`Wal::open_after`]: locks and reads the log, but changes no file. The caller checks the entries, and
    /// then calls [`Unrepaired::repair`]. [`Recovered::repair`] is not set.
    pub fn read_locked(
        parent: &Arc<dyn Dir>,
        name: &str,
        start: &walpb::Snapshot,
        options: &Options,
        applied: Option<&AppliedEntries>,
    ) -> Result<(Unrepaired, Recovered), Error> {
        let dir = open_dir(parent, name)?;
        let names = recover::select(&dir, &segment::list(&dir)?, start.index)?;
        let mut segments: VecDeque<Segment> =
            recover::open_segments(&dir, &names, OpenMode::ReadWrite)?.into();
        let mut reader = LogReader::new(segments.iter().cloned().collect());
        let content = Content::read(&mut reader, start, applied.copied())?;
        let (chain, found_nonce, hole) = (reader.chain, reader.nonce, reader.hole.take());
        let last_marker = reader.last_marker;
        let (offset, torn) = reader.end();
        let Some(current) = segments.pop_back() else {
            let what = "no segment".to_owned();
            return Err(Error::NotFound { dir: dir.path().display().to_string(), what });
        };
        let Some(metadata) = content.metadata else {
            return Err(Error::Corrupt {
                file: current.path,
                offset,
                what: "the WAL has no metadata record".to_owned(),
            });
        };

        let end = Position { segment: current.name, offset, chain };
        let wal = Wal {
            preallocator: Preallocator::new(dir.clone(), options.segment_bytes),
            dir,
            options: options.clone(),
            metadata: metadata.clone(),
            hard_state: content.hard_state,
            last_index: content.last_index,
            older: segments,
            current,
            offset,
            reserved_bytes: offset,
            zero_fill: ZeroFill::default(),
            staged: Encoder::new(chain),
            marker_seed: None,
            found_nonce,
            must_sync: false,
            is_unsynced: false,
            has_failed: false,
            scrubber: None,
            tail: Tail::new(content.last_index.saturating_add(1), end),
            needed: NeededSegments::default(),
        };
        let recovered = Recovered {
            metadata,
            hard_state: content.hard_state,
            entries: content.entries,
            stripped: content.stripped,
            snapshot_found: content.snapshot_found,
            snapshot_from_leader: content.snapshot_from_leader,
            repair: None,
        };
        Ok((Unrepaired { wal, torn: torn.map(|torn| torn.what), hole, last_marker }, recovered))
    }

    /// Writes sync markers from now on, so that a later start can distinguish a hole from a torn write. Clients must not be able to
    /// guess `seed`. Without this call, the log has the same bytes as etcd's.
    pub fn enable_sync_markers(&mut self, seed: u64) {
        self.marker_seed = Some(seed);
    }

    /// Returns the nonce, if the next record is the first after a sync, and so follows a marker.
    fn due_marker(&self) -> Option<u64> {
        let seed =
            self.marker_seed.filter(|_| self.staged.buffer.is_empty() && !self.is_unsynced)?;
        Some(self.found_nonce.unwrap_or(seed ^ self.current.name.seq))
    }

    /// Returns the encoder for the next record.
    fn encoder(&mut self) -> &mut Encoder {
        if let Some(nonce) = self.due_marker() {
            self.staged.marker(nonce, self.offset);
        }
        &mut self.staged
    }

    /// Makes sure that the staged records and `bytes` more have space in the current segment. Returns false if the volume is full.
    /// Nothing is lost then, and the caller may try again, after [`Wal::cut_early`] or [`Preallocator::release`]. An append that finds no
    /// space is fatal.
    pub fn reserve(&mut self, bytes: u64) -> Result<bool, Error> {
        let marker_bytes = self.due_marker().map_or(0, |_| marker::FRAME_BYTES_MAX);
        let end = self.offset + (self.staged.buffer.len() + marker_bytes) as u64 + bytes;
        Ok(end <= self.reserved_bytes || self.grow(end)?)
    }

    /// Begins the next segment although the current one is not full. Returns false if the next one is not reserved, or the staged records
    /// have no space in the current one.
    pub fn cut_early(&mut self) -> Result<bool, Error> {
        if self.staged.buffer.len() as u64 > self.unused_bytes() {
            return Ok(false);
        }
        self.flush()?;
        let Some(next) = self.preallocator.take_ready() else { return Ok(false) };
        let cut = self.cut(next);
        self.has_failed = cut.is_err();
        cut.map(|()| true)
    }

    /// Returns the space that the current segment has reserved and not yet filled.
    #[must_use]
    pub fn unused_bytes(&self) -> u64 {
        self.reserved_bytes.saturating_sub(self.offset)
    }

    /// Reserves space up to a step beyond `end`, if the volume has it.
    fn grow(&mut self, end: u64) -> Result<bool, Error> {
        assert!(end > self.reserved_bytes && end >= self.offset, "the segment would shrink");
        let Segment { file, path, .. } = &self.current;
        let step_bytes = self.preallocator.step_bytes();
        let (old_bytes, new_bytes) = (self.reserved_bytes.max(self.offset), end + step_bytes);
        if !self.preallocator.has_free(new_bytes - old_bytes + step_bytes) {
            return Ok(false);
        }
        match file.allocate(new_bytes) {
            Ok(()) => self.reserved_bytes = new_bytes,
            // The file system may have kept a part.
            Err(error) if vfs::is_volume_full(&error) => {
                file.set_len(old_bytes)
                    .map_err(Error::io(path, "truncate after the reservation"))?;
            }
            Err(error) => return Err(Error::io(path, "reserve space")(error)),
        }
        Ok(end <= self.reserved_bytes)
    }

    /// Encodes a batch after the records that are staged already, without writing to disk. Call [`Wal::commit`]
    /// afterwards; several staged batches then share one write and one sync.
    pub fn stage(&mut self, batch: &Batch<'_>) {
        for entry in batch.entries {
            self.encoder().entry(entry);
            self.last_index = entry.index;
        }
        self.must_sync |= !batch.entries.is_empty();
        if let Some(state) = batch.hard_state
            && state != raftpb::HardState::default()
        {
            self.must_sync |=
                state.term != self.hard_state.term || state.vote != self.hard_state.vote;
            self.encoder().hard_state(&state);
            self.hard_state = state;
        }
    }

    /// Writes the staged records and makes them durable, then cuts the segment if it is full. If nothing but
    /// `commit` changed since the last sync, the records stay staged in memory.
    pub fn commit(&mut self) -> Result<Appended, Error> {
        if !self.must_sync && self.staged.buffer.len() < STAGED_BYTES_MAX {
            self.check_not_failed()?;
            return Ok(Appended { synced: self.staged.buffer.is_empty(), cut: false });
        }
        self.flush()?;
        Ok(Appended { synced: true, cut: self.cut_if_full()? })
    }

    /// Writes the staged records without making them durable. They survive the end of the process, but not a power cut.
    pub fn write_staged(&mut self) -> Result<(), Error> {
        self.check_not_failed()?;
        if self.staged.buffer.is_empty() {
            return Ok(());
        }
        let written = self.write_buffer();
        self.has_failed = written.is_err();
        written?;
        self.is_unsynced = true;
        self.take_staged();
        Ok(())
    }

    /// Writes the staged records. If they find no space, they take that of the next segment: on a copy-on-write file system, a
    /// reservation is no guarantee.
    fn write_buffer(&self) -> Result<(), Error> {
        assert!(!self.has_failed, "a record follows a failed write");
        // Otherwise the length of a frame could be torn.
        assert!(self.staged.buffer.len().is_multiple_of(8), "the staged frames are not aligned");
        let write = || self.current.file.write_at(&self.staged.buffer, self.offset);
        let written = match write() {
            Err(error) if vfs::is_volume_full(&error) && self.preallocator.release()? => write(),
            written => written,
        };
        written.map_err(Error::io(&self.current.path, "append"))
    }

    /// Counts the staged records as written.
    fn take_staged(&mut self) {
        self.offset += self.staged.buffer.len() as u64;
        self.staged.buffer.clear();
        if self.staged.buffer.capacity() > KEPT_BYTES_MAX {
            self.staged.buffer.shrink_to(STAGED_BYTES_MAX);
        }
    }

    /// [`Wal::stage`] and [`Wal::commit`] in one.
    pub fn append(&mut self, batch: &Batch<'_>) -> Result<Appended, Error> {
        self.stage(batch);
        self.commit()
    }

    /// Writes the staged records, even if only `commit` changed, and makes them durable. Call it before a clean
    /// stop, and before the state machine installs a snapshot from the leader.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.flush()
    }

    /// Writes a record that the snapshot file of this index and term is complete. The record is durable on return.
    ///
    /// # Panics
    /// When a snapshot above index 0 has no `conf_state`: a newer member could not start from it.
    pub fn save_snapshot(&mut self, snapshot: &walpb::Snapshot) -> Result<(), Error> {
        assert!(
            snapshot.index == 0 || snapshot.conf_state.is_some(),
            "a snapshot record needs the members at index {}",
            snapshot.index
        );
        self.encoder().snapshot(snapshot);
        self.last_index = self.last_index.max(snapshot.index);
        self.flush()
    }

    /// Releases the locks of segments that only hold entries below `index`, so that [`crate::purge`] may remove them. The
    /// newest segment that starts before `index` stays locked, because it may contain `index` itself.
    pub fn release_to(&mut self, index: u64) {
        // Release all segments before the last one whose first index is below `index`.
        let all =
            self.older.iter().map(|segment| segment.name.index).chain([self.current.name.index]);
        let below = all.take_while(|&first| first < index).count();
        self.older.drain(..below.saturating_sub(1).min(self.older.len()));
        let oldest = self.older.front().unwrap_or(&self.current).name.index;
        assert!(below == 0 || oldest < index, "the segment with entry {index} is released");
        self.publish_needed();
    }

    /// Completes a [`Replacement`] once its old segments are released, and returns them like [`crate::purge`].
    pub fn purge_replaced(&self) -> Result<Vec<PurgedSegment>, Error> {
        let oldest = self.older.front().unwrap_or(&self.current).name;
        if let Some(scrubber) = &self.scrubber
            && matches!(scrubber.replacement(), Some(Replacement::Cut { seq, .. }) if seq <= oldest.seq)
        {
            let purged = purge_dir(&self.dir, self.older.len() + 1)?;
            *scrubber.lock_replacement() = None;
            return Ok(purged);
        }
        Ok(Vec::new())
    }

    /// Returns a handle for another thread to learn which segments the next start reads.
    #[must_use]
    pub fn needed_segments(&self) -> NeededSegments {
        self.publish_needed();
        self.needed.clone()
    }

    fn publish_needed(&self) {
        self.needed.set(self.older.iter().chain([&self.current]).map(|segment| segment.name));
    }

    /// Syncs, removes the reserved next segment and releases all locks.
    pub fn close(mut self) -> Result<(), Error> {
        self.flush()?;
        self.preallocator.close()
    }

    /// Returns a handle for another thread to prepare the next segment with.
    #[must_use]
    pub fn preallocator(&self) -> Preallocator {
        self.preallocator.clone()
    }

    /// Returns a reader of entries, for another thread.
    #[must_use]
    pub fn entry_reader(&self) -> EntryReader {
        EntryReader::new(self.dir.clone(), self.tail.clone())
    }

    /// Returns the index that each segment in the directory begins with, oldest first.
    pub fn segment_indexes(&self) -> Result<Vec<u64>, Error> {
        Ok(segment::list(&self.dir)?.iter().map(|name| name.index).collect())
    }

    /// Returns the approximate size of the full segments that [`Wal::release_to`] has not released.
    #[must_use]
    pub fn unreleased_bytes(&self) -> u64 {
        self.older.len() as u64 * self.options.segment_bytes
    }

    /// Returns a handle for another thread to verify the log with. Call it right after the log was opened.
    pub fn scrubber(&mut self) -> Scrubber {
        let end = (self.current.name, self.offset);
        self.scrubber.get_or_insert_with(|| Scrubber::new(self.dir.clone(), end)).clone()
    }

    /// Returns the metadata record.
    #[must_use]
    pub fn metadata(&self) -> &Bytes {
        &self.metadata
    }

    /// Returns the last staged hard state.
    #[must_use]
    pub fn hard_state(&self) -> raftpb::HardState {
        self.hard_state
    }

    /// Returns the index of the last staged entry or snapshot.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    /// Returns the number of staged bytes that are not written yet.
    #[must_use]
    pub fn staged_bytes(&self) -> usize {
        self.staged.buffer.len()
    }

    fn check_not_failed(&self) -> Result<(), Error> {
        if self.has_failed {
            Err(Error::Failed { file: self.current.path.clone() })
        } else {
            Ok(())
        }
    }

    /// Writes and syncs all staged records.
    fn flush(&mut self) -> Result<(), Error> {
        self.check_not_failed()?;
        if self.staged.buffer.is_empty() && !self.is_unsynced {
            return Ok(());
        }
        let file = &self.current.file;
        let append = self.offset..self.offset + self.staged.buffer.len() as u64;
        let written = match append.is_empty() {
            true => Ok(()),
            false => self.write_buffer().and_then(|()| {
                let end = self.reserved_bytes.min(self.options.segment_bytes);
                let filled = self.zero_fill.run(&**file, append, end);
                filled.map_err(Error::io(&self.current.path, "append"))
            }),
        };
        let written =
            written.and_then(|()| file.sync_data().map_err(Error::io(&self.current.path, "sync")));
        // After a failed write or sync the content of the disk is unknown (on Linux the next sync would even
        // succeed), so nothing may be written after it.
        self.has_failed = written.is_err();
        written?;
        self.take_staged();
        self.must_sync = false;
        self.is_unsynced = false;
        self.tail.set(
            self.last_index.saturating_add(1),
            Position { segment: self.current.name, offset: self.offset, chain: self.staged.chain },
        );
        if let Some(scrubber) = &self.scrubber {
            scrubber.set_end((self.current.name, self.offset));
        }
        Ok(())
    }

    fn cut_if_full(&mut self) -> Result<bool, Error> {
        let replacement = self.scrubber.as_ref().and_then(Scrubber::replacement);
        if self.offset < self.options.segment_bytes && replacement != Some(Replacement::Requested) {
            return Ok(false);
        }
        let cut = match self.preallocator.take() {
            // The segment stays the current one until the next fits.
            Err(error) if error.is_volume_full() => return Ok(false),
            next => next.and_then(|reserved| self.cut(reserved)),
        };
        self.has_failed = cut.is_err();
        cut.map(|()| true)
    }

    /// Ends the current segment after its last record and starts the next one.
    ///
    /// The old segment and the first records of the new one are durable before the new one gets its name: only the
    /// last segment may end inside a record, and the chain of checksums continues from one segment to the next.
    fn cut(&mut self, reserved: Reserved) -> Result<(), Error> {
        assert!(self.staged.buffer.is_empty(), "a segment is cut before its records are written");
        assert!(!self.is_unsynced, "a segment is cut before its records are synced");
        let old = &self.current;
        old.file.set_len(self.offset).map_err(Error::io(&old.path, "truncate the full segment"))?;
        old.file.sync_data().map_err(Error::io(&old.path, "sync"))?;

        let seq = old.name.seq.checked_add(1).ok_or_else(|| numbers_exhausted(&old.path))?;
        let mut head = Encoder::new(self.staged.chain);
        head.crc();
        // Before the metadata, so that a reader either learns the nonce or finds the head damaged.
        if let Some(seed) = self.marker_seed {
            head.marker(seed ^ seq, head.buffer.len() as u64);
        }
        head.metadata(&self.metadata);
        if self.hard_state != raftpb::HardState::default() {
            head.hard_state(&self.hard_state);
        }
        let index = self.last_index.checked_add(1).ok_or_else(|| numbers_exhausted(&old.path))?;
        let name = SegmentName { seq, index };
        let path = self.dir.path().join(name.to_string()).display().to_string();
        reserved.file.write_at(&head.buffer, 0).map_err(Error::io(&path, "write head"))?;
        reserved.file.sync_data().map_err(Error::io(&path, "sync"))?;
        self.dir
            .rename(&reserved.name, &name.to_string())
            .map_err(Error::io(&path, "rename segment"))?;
        self.dir.sync().map_err(Error::io(self.dir.path().display(), "sync directory"))?;

        // The lock remains: it belongs to the open file, whatever its name.
        let new = Segment { name, file: reserved.file, path };
        self.older.push_back(std::mem::replace(&mut self.current, new));
        self.publish_needed();
        self.offset = head.buffer.len() as u64;
        self.reserved_bytes = reserved.len_bytes;
        self.zero_fill = ZeroFill::default();
        self.staged.chain = head.chain;
        self.found_nonce = None;
        let Some(scrubber) = &self.scrubber else { return Ok(()) };
        scrubber.set_end((name, self.offset));
        if scrubber.replacement() == Some(Replacement::Requested) {
            // An older segment has a higher index if a new leader has replaced its entries.
            let index = self.older.iter().map(|segment| segment.name.index).fold(index, u64::max);
            *scrubber.lock_replacement() = Some(Replacement::Cut { seq, index });
        }
        Ok(())
    }
}

fn numbers_exhausted(file: &str) -> Error {
    Error::Corrupt {
        file: file.to_owned(),
        offset: 0,
        what: "no number is left for another segment".to_owned(),
    }
}

/// Returns whether there is a log: a directory with at least one segment.
pub fn exists(parent: &Arc<dyn Dir>, name: &str) -> Result<bool, Error> {
    match parent.subdir(name) {
        Ok(dir) => Ok(!segment::list(&dir)?.is_empty()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Error::io(parent.path().join(name).display(), "open directory")(error)),
    }
}

/// Reads the records after `start` without locking or changing anything. An incomplete last record is left out.
pub fn read_only(
    parent: &Arc<dyn Dir>,
    name: &str,
    start: &walpb::Snapshot,
) -> Result<Recovered, Error> {
    let dir = open_dir(parent, name)?;
    let names = recover::select(&dir, &segment::list(&dir)?, start.index)?;
    let segments = recover::open_segments(&dir, &names, OpenMode::Read)?;
    let mut reader = LogReader::new(segments.clone());
    let content = Content::read(&mut reader, start, None)?;
    reader.hole.take().map_or(Ok(()), Err)?;
    let (offset, torn) = reader.end();
    let file = segments.last().map(|segment| segment.path.clone()).unwrap_or_default();
    Ok(Recovered {
        metadata: content.metadata.unwrap_or_default(),
        hard_state: content.hard_state,
        entries: content.entries,
        stripped: content.stripped,
        snapshot_found: content.snapshot_found,
        snapshot_from_leader: content.snapshot_from_leader,
        repair: torn.map(|torn| Repair { file, offset, what: torn.what, copy: None }),
    })
}

/// Returns the snapshots that the log, in any of its segments, has a record of, with an index up to the last
/// commit. They are sorted oldest first; a new log has the empty snapshot.
///
/// Skips damage before the last segment. Opening the log fails later if the chosen snapshot needs a damaged segment.
pub fn valid_snapshots(parent: &Arc<dyn Dir>, name: &str) -> Result<Vec<walpb::Snapshot>, Error> {
    scan_snapshots(parent, name).map(|scan| scan.snapshots)
}

/// Like [`valid_snapshots`], but also returns the terms of the entries, and the damage that it skipped.
pub fn scan_snapshots(parent: &Arc<dyn Dir>, name: &str) -> Result<recover::Scan, Error> {
    let segments = recover::open_all(&open_dir(parent, name)?)?;
    recover::scan(&mut LogReader::new(segments))
}

pub(crate) fn open_dir(parent: &Arc<dyn Dir>, name: &str) -> Result<Arc<dyn Dir>, Error> {
    parent.subdir(name).map_err(Error::io(parent.path().join(name).display(), "open directory"))
}

fn remove_subdir_if_exists(parent: &Arc<dyn Dir>, name: &str) -> Result<(), Error> {
    match parent.remove_subdir(name) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::io(parent.path().join(name).display(), "remove directory")(error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}
