//! Preallocation of the next segment.
//!
//! Reserving 64 MB takes milliseconds. It is done while the current segment fills, so that appends need not wait for it.
//!
//! A reservation never takes the last space of a volume, which the database may need. A log that must begin a segment then gets
//! a file with little reserved space, which [grows in steps](crate::Wal::reserve).
//!
//! Upstream: server/storage/wal/file_pipeline.go (3.5.30). Differs: the caller provides the thread, and a file left by
//! an earlier process is emptied first, since its content could otherwise follow the first records of the new segment.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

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
    /// Whether the next segment is reserved, or being reserved. Relaxed, because it is only used for an estimate.
    has_next: Arc<AtomicBool>,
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
        Preallocator { dir, segment_bytes, slot: Arc::default(), has_next: Arc::default() }
    }

    /// Reserves the next segment if that has not been done yet. Call it on a separate thread: once after the log was
    /// opened, and whenever [`crate::Appended::cut`] is set. An append that needs the segment before it is ready waits.
    ///
    /// After an error (a full disk, say) the log stays usable: the next cut tries again.
    pub fn run(&self) -> Result<(), Error> {
        let mut slot = self.lock();
        if slot.ready.is_none() && !slot.is_closed {
            self.has_next.store(true, Ordering::Relaxed);
            let reserved = self.reserve(&mut slot, true);
            self.has_next.store(reserved.is_ok(), Ordering::Relaxed);
            slot.ready = Some(reserved?);
        }
        Ok(())
    }

    /// Returns the length at which a segment is cut.
    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Returns whether space is reserved for the next segment. Does not wait.
    #[must_use]
    pub fn has_next(&self) -> bool {
        self.has_next.load(Ordering::Relaxed)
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
        let mut slot = self.lock();
        self.has_next.store(false, Ordering::Relaxed);
        match slot.ready.take() {
            Some(reserved) => Ok(reserved),
            None => self.reserve(&mut slot, false),
        }
    }

    /// Returns the reserved file, if there is one.
    pub(crate) fn take_ready(&self) -> Option<Reserved> {
        self.lock().ready.take().inspect(|_| self.has_next.store(false, Ordering::Relaxed))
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
        let mut slot = self.lock();
        let Some(name) = slot.ready.take().map(|reserved| reserved.name) else { return Ok(false) };
        let removed = self.dir.remove(&name);
        // Only now, so that its space is always counted: as reserved, or as free.
        self.has_next.store(false, Ordering::Relaxed);
        removed.map(|()| true).map_err(Error::io(self.path(&name), "remove"))
    }

    /// Removes the reserved file, and reserves no more.
    pub(crate) fn close(&self) -> Result<(), Error> {
        self.lock().is_closed = true;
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
        let fits =
            if needs_space { self.has_free(self.segment_bytes / 4 * 5) } else { self.has_plenty() };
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

    fn lock(&self) -> MutexGuard<'_, Slot> {
        // A panic while reserving leaves the slot empty, which is a valid state.
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
