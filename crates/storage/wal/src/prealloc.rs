//! Preallocation of the next segment.
//!
//! Reserving 64 MB takes milliseconds. It is done while the current segment fills, so that appends need not wait for it.
//!
//! A reservation never takes the last space of a volume, which the database may need. A log that must begin a segment then gets
//! a file with little reserved space, which [grows in steps](crate::Wal::reserve).
//!
//! Upstream: server/storage/wal/file_pipeline.go (3.5.30). Differs: the caller provides the thread, and a file left by
//! an earlier process is emptied first, since its content could otherwise follow the first records of the new segment.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use locks::Mutex;
use vfs::{Dir, File, Lock, OpenMode};

use crate::Error;

/// Two names alternate, because one file may still wait for its rename while the next one is being created.
const NAMES: u64 = 2;

/// Enough for the first records of a segment. Only the small segments of tests have less in a step.
const STEP_BYTES_MIN: u64 = 512;

/// Returns the name of the reserved file with this number.
fn file_name(count: u64) -> String {
    format!("{}.tmp", count % NAMES)
}

/// Prepares the next segment while the current one fills. All clones belong to the same log.
#[derive(Debug, Clone)]
pub struct Preallocator {
    dir: Arc<dyn Dir>,
    segment_bytes: u64,
    /// Guards the reserved file. It is held while one is being created, so that an append that needs the file
    /// waits. No other lock is taken while it is held.
    slot: Arc<Mutex<Slot>>,
    /// The space that the next segment has, or is getting. Relaxed, because it is only used for an estimate.
    next_bytes: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct Slot {
    ready: Option<Reserved>,
    /// Number of files created so far.
    count: u64,
    is_closed: bool,
}

/// A reserved file, empty of content.
#[derive(Debug)]
pub(crate) struct Reserved {
    pub(crate) name: String,
    pub(crate) file: Arc<dyn File>,
    pub(crate) len_bytes: u64,
}

impl Preallocator {
    pub(crate) fn new(dir: Arc<dyn Dir>, segment_bytes: u64) -> Preallocator {
        Preallocator { dir, segment_bytes, slot: Arc::default(), next_bytes: Arc::default() }
    }

    /// Reserves the next segment, unless it has all its space. Call it on a separate thread: once after the log was
    /// opened, and whenever [`crate::Appended::cut`] is set. An append that needs the segment before it is ready waits.
    ///
    /// After an error (a full disk, say) the log stays usable: the next cut tries again.
    pub fn run(&self) -> Result<(), Error> {
        let mut slot = self.slot.lock_for_long();
        if slot.ready.is_some() {
            drop(slot);
            // In place, because another process could take its space between a removal and a new reservation.
            let fits = self.has_free(self.segment_bytes - self.next_bytes() + self.step_bytes());
            return if fits { self.regrow(self.segment_bytes) } else { Ok(()) };
        } else if !slot.is_closed {
            self.next_bytes.store(self.segment_bytes, Ordering::Relaxed);
            let reserved = self.reserve(&mut slot, true);
            self.next_bytes
                .store(reserved.as_ref().map_or(0, |next| next.len_bytes), Ordering::Relaxed);
            slot.ready = Some(reserved?);
        }
        Ok(())
    }

    /// Returns the length at which a segment is cut.
    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Returns the space that is reserved for the next segment. Does not wait.
    #[must_use]
    pub fn next_bytes(&self) -> u64 {
        self.next_bytes.load(Ordering::Relaxed)
    }

    /// Returns the log's directory.
    #[must_use]
    pub fn dir(&self) -> &Arc<dyn Dir> {
        &self.dir
    }

    /// Returns the size by which a segment grows beyond its reservation. It always leaves as much free.
    #[must_use]
    pub fn step_bytes(&self) -> u64 {
        (self.segment_bytes / 64).max(STEP_BYTES_MIN)
    }

    /// Returns whether the volume has this much free space. If that is unknown, the attempt tells.
    pub(crate) fn has_free(&self, bytes: u64) -> bool {
        self.dir.free_bytes().unwrap_or(None).is_none_or(|free| free >= bytes)
    }

    /// Returns whether a segment may be reserved although no caller has asked for it.
    pub(crate) fn has_plenty(&self) -> bool {
        self.has_free(self.segment_bytes / 2 * 5)
    }

    /// Returns the reserved file, and creates it now if there is none.
    pub(crate) fn take(&self) -> Result<Reserved, Error> {
        let mut slot = self.slot.lock_for_long();
        self.next_bytes.store(0, Ordering::Relaxed);
        match slot.ready.take() {
            Some(reserved) => Ok(reserved),
            None => self.reserve(&mut slot, false),
        }
    }

    /// Returns the reserved file, if there is one.
    pub(crate) fn take_ready(&self) -> Option<Reserved> {
        self.slot
            .lock_for_long()
            .ready
            .take()
            .inspect(|_| self.next_bytes.store(0, Ordering::Relaxed))
    }

    /// Removes the reserved files of a killed process. The caller holds the lock of the last segment, so no running
    /// process uses them.
    pub(crate) fn remove_leftovers(&self) -> Result<(), Error> {
        for count in 0..NAMES {
            let name = file_name(count);
            match self.dir.remove(&name) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(Error::io(
                        self.path(&name),
                        "remove the reserved segment of an earlier run",
                    )(error));
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Removes the reserved file, because its space is needed for something else. Returns whether there was one.
    pub fn release(&self) -> Result<bool, Error> {
        self.remove(&mut self.slot.lock_for_long())
    }

    /// Frees `bytes` of the reserved file, or all of it if less than a step would remain. Returns whether there was one.
    pub fn shrink(&self, bytes: u64) -> Result<bool, Error> {
        let mut slot = self.slot.lock_for_long();
        let needed_bytes = bytes.saturating_add(self.step_bytes());
        let Some(next) = slot.ready.as_mut().filter(|next| next.len_bytes >= needed_bytes) else {
            return self.remove(&mut slot);
        };
        next.len_bytes -= bytes;
        let truncated = next.file.set_len(next.len_bytes);
        self.next_bytes.store(next.len_bytes, Ordering::Relaxed);
        truncated.map(|()| true).map_err(Error::io(self.path(&next.name), "truncate"))
    }

    /// Takes back up to `bytes` of the space that [`Preallocator::shrink`] has freed. A full volume is no error.
    pub fn regrow(&self, bytes: u64) -> Result<(), Error> {
        let mut slot = self.slot.lock_for_long();
        let Some(next) = slot.ready.as_mut().filter(|next| next.len_bytes < self.segment_bytes)
        else {
            return Ok(());
        };
        let len_bytes = next.len_bytes.saturating_add(bytes).min(self.segment_bytes);
        let result = match next.file.allocate(len_bytes) {
            // The file system may have kept a part.
            Err(error) if vfs::is_volume_full(&error) => next.file.set_len(next.len_bytes),
            allocated => allocated.map(|()| next.len_bytes = len_bytes),
        };
        self.next_bytes.store(next.len_bytes, Ordering::Relaxed);
        result.map_err(Error::io(self.path(&next.name), "reserve the next segment"))
    }

    fn remove(&self, slot: &mut Slot) -> Result<bool, Error> {
        let Some(name) = slot.ready.take().map(|reserved| reserved.name) else { return Ok(false) };
        // The other name may still wait for its rename.
        slot.count -= 1;
        let removed = self.dir.remove(&name);
        // Only now, so that its space is always counted: as reserved, or as free.
        self.next_bytes.store(0, Ordering::Relaxed);
        removed.map(|()| true).map_err(Error::io(self.path(&name), "remove"))
    }

    /// Removes the reserved file, and reserves no more.
    pub(crate) fn close(&self) -> Result<(), Error> {
        self.slot.lock_for_long().is_closed = true;
        self.release().map(drop)
    }

    /// Creates the next file. Unless it `needs_space` for a whole segment, one step is enough.
    fn reserve(&self, slot: &mut Slot, needs_space: bool) -> Result<Reserved, Error> {
        let name = file_name(slot.count);
        let file = self
            .dir
            .open(&name, OpenMode::Truncate)
            .map_err(Error::io(self.path(&name), "create the next segment"))?;
        if !file
            .try_lock(Lock::Record)
            .map_err(Error::io(self.path(&name), "lock the next segment"))?
        {
            return Err(Error::Locked { file: self.path(&name) });
        }
        let allocate = |len_bytes| file.allocate(len_bytes).map(|()| len_bytes);
        let fits = if needs_space {
            self.has_free(self.segment_bytes + self.step_bytes())
        } else {
            self.has_plenty()
        };
        let mut reserved = match fits {
            true => allocate(self.segment_bytes),
            false => Err(std::io::ErrorKind::StorageFull.into()),
        };
        // An incomplete reservation is useless, and takes space that a compaction may need.
        if !needs_space && reserved.as_ref().is_err_and(vfs::is_volume_full) {
            reserved = file.set_len(0).and_then(|()| allocate(self.step_bytes()));
        }
        let len_bytes = reserved.map_err(|error| {
            let _ = self.dir.remove(&name);
            Error::io(self.path(&name), "reserve the next segment")(error)
        })?;
        slot.count += 1;
        Ok(Reserved { name, file, len_bytes })
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }
}
