//! The changes to a log that was read, before it is appended to: everything after the last record is copied, then cleared.
//!
//! Reading ends at an incomplete record or at a length word of zeros. A crash can cause both, since the sectors of a write reach
//! the disk in any order. But so can a disk that lost a sector, and only a later sync marker proves that. So the caller first checks
//! the entries against its other files, and a tail with any byte other than zero is copied before it is cleared.
//!
//! Upstream: `ReadAll` in wal.go, and repair.go (3.5.30). Differs: etcd clears the tail while it reads, makes a copy only for an
//! incomplete record, and overwrites an earlier copy.

use std::ops::ControlFlow;
use std::sync::Arc;

use vfs::{Dir, OpenMode};

use super::{Batch, Repair, Wal, resync};
use crate::Error;
use crate::segment::{Segment, visit_data};

/// A log that was read and is locked. Its files are unchanged, and stay so if this is dropped.
#[derive(Debug)]
pub struct Unrepaired {
    pub(super) wal: Wal,
    /// Why the last record is considered torn, if it is.
    pub(super) torn: Option<String>,
    /// Set if a sync marker proves that records are lost there.
    pub(super) hole: Option<Error>,
    /// The offset of the last segment's last sync marker, or 0.
    pub(super) last_marker: u64,
}

impl Unrepaired {
    /// Returns the damage, if the records end at a hole in synced records. [`Unrepaired::repair`] fails with this error, unless the
    /// caller takes it, and so accepts the loss of all later records.
    pub fn take_hole(&mut self) -> Option<Error> {
        self.hole.take()
    }

    /// Like [`Wal::stage`]: keeps the batch in memory until the log's next write.
    pub fn stage(&mut self, batch: &Batch<'_>) {
        self.wal.stage(batch);
    }

    /// Clears everything after the last record, and makes all records durable. Returns the log, and a [`Repair`] if the cleared
    /// part had any data.
    pub fn repair(self) -> Result<(Wal, Option<Repair>), Error> {
        let Self { mut wal, torn, hole, last_marker } = self;
        hole.map_or(Ok(()), Err)?;
        let Wal { dir, current, offset, .. } = &wal;
        // First, because the copy may need their space.
        wal.preallocator.remove_leftovers()?;
        let what = match torn {
            Some(what) => Some(what),
            None => first_data(current, *offset)?.map(|at| {
                format!("zeros follow the last record, and more data follows at offset {at}")
            }),
        };
        let len_bytes =
            current.file.len_bytes().map_err(Error::read(&current.path, "read length"))?;
        let repair = match what {
            Some(what) => {
                let copy = Some(copy_segment(dir, current, *offset)?);
                // A tail of zeros keeps its space, which another process could otherwise take.
                let truncated = current.file.set_len(*offset);
                truncated.map_err(Error::io(&current.path, "truncate after the last record"))?;
                Some(Repair { file: current.path.clone(), offset: *offset, what, copy })
            }
            None => None,
        };
        let wanted_bytes =
            if wal.preallocator.has_plenty() { wal.options.segment_bytes } else { 0 };
        let reserved_bytes = reserve(current, *offset, len_bytes.max(wanted_bytes))?;
        resync::make_durable(current, last_marker..*offset)?;
        dir.sync().map_err(Error::io(dir.path().display(), "sync directory"))?;
        wal.reserved_bytes = reserved_bytes;
        Ok((wal, repair))
    }
}

/// Returns the offset of the first byte from `offset` on that is not zero.
fn first_data(segment: &Segment, offset: u64) -> Result<Option<u64>, Error> {
    visit_data(segment, offset, |at, chunk| {
        ControlFlow::Break(at + chunk.iter().take_while(|&&byte| byte == 0).count() as u64)
    })
}

/// Makes a durable, sparse copy of the segment, for an operator to examine. Returns its name: `SEGMENT.broken`, or
/// `SEGMENT.1.broken` and so on if there are earlier copies. If space is short, the copy has only the data from `tail`
/// on: the rest stays in the segment.
fn copy_segment(dir: &Arc<dyn Dir>, from: &Segment, tail: u64) -> Result<String, Error> {
    let entries = dir.list().map_err(Error::io(dir.path().display(), "list"))?;
    let mut name = format!("{}.broken", from.name);
    let mut number = 0;
    while entries.iter().any(|entry| entry.name == name) {
        number += 1;
        name = format!("{}.{number}.broken", from.name);
    }
    // If the free space is unknown, the attempt tells.
    let free_bytes = dir.free_bytes().unwrap_or(None);
    let is_short = free_bytes.is_some_and(|free| free < tail.saturating_mul(2));
    let copied = write_copy(dir, from, &name, if is_short { tail } else { 0 });
    if copied.is_err() {
        // The disk may be full, and each further start would leave another part. The first error is the one to report.
        let _ = dir.remove(&name);
    }
    copied.map(|()| name)
}

fn write_copy(dir: &Arc<dyn Dir>, from: &Segment, name: &str, start: u64) -> Result<(), Error> {
    let path = dir.path().join(name).display().to_string();
    let len_bytes = from.file.len_bytes().map_err(Error::read(&from.path, "read length"))?;
    let copy = dir.open(name, OpenMode::Truncate).map_err(Error::io(&path, "create the copy"))?;
    let failure = visit_data(from, start, |at, chunk| match copy.write_at(chunk, at - start) {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => ControlFlow::Break(error),
    })?;
    failure
        .map_or_else(|| copy.set_len(len_bytes.saturating_sub(start)), Err)
        .map_err(Error::io(&path, "write the copy"))?;
    copy.sync_all().map_err(Error::io(&path, "sync the copy"))?;
    dir.sync().map_err(Error::io(dir.path().display(), "sync directory"))
}

/// Reserves `len_bytes` for a segment whose records end at `end`. Returns the reserved length.
fn reserve(segment: &Segment, end: u64, len_bytes: u64) -> Result<u64, Error> {
    let reserved = match segment.file.allocate(len_bytes) {
        // Without a reservation appends only take longer. A full disk must not prevent a member from starting.
        Err(error) if vfs::is_volume_full(&error) => segment.file.set_len(end).map(|()| end),
        reserved => reserved.map(|()| len_bytes),
    };
    reserved.map_err(Error::io(&segment.path, "reserve segment"))
}
