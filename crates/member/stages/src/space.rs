//! The budget of disk space: how the WAL and the database share their volumes, and when a member is short of space.
//!
//! As free space shrinks, these things happen in this order:
//!
//! | Free space is less than | Then | Decided by |
//! | --- | --- | --- |
//! | the reserve and five WAL segments, with the old ones | the last entries stay in memory, for an absent follower | `Space::fits_old_segment` |
//! | the reserve and three WAL segments | the WAL shrinks: a raft snapshot follows each segment, and the segments that it covers are purged | `Space::wal_excess` |
//! | the reserve, after that | the member is short of space. It accepts all writes, but should not lead | [`Space::is_short`] |
//! | a write needs | the next WAL segment gives up that much. It keeps the rest, because another process may take all that is free | `Volumes::make_room` |
//! | the reserve, with all that the WAL can give up | a database that grows needs the alarm, and `automation::space` decides. One that reuses its pages does not | `Growth` |
//! | the next write and a floor of 1 MB | that WAL write or commit waits, and is tried again | [`wal::Wal::reserve`], `Volumes::commit` |
//!
//! The damaged database that a repair has left is only evidence. It is deleted when a write or a copy of the database needs its space.
//!
//! Writes are not estimated. The WAL allocates its space before it writes, and a commit that does not fit is undone. So a quota that
//! the free space does not show ends in the last row too. A raft snapshot contains the v2 store, and is written beside the previous
//! one. If it is large, its size adds to the reserve.
//!
//! The stages share one [`Volumes`], and take a [`Space`] from it when they decide. Free space that cannot be measured counts as
//! unlimited. The reserve and the floor scale with a WAL segment, so the simulator runs the same rules on small disks.
//!
//! Upstream: none. etcd exits when a volume is full.

mod growth;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use backend::{CommitJob, CommitStats, OwnFile};
use vfs::Dir;
use wal::{Preallocator, Wal};

pub(crate) use growth::Growth;

/// Segments of free space beyond the reserve, below which the WAL shrinks: one for the next cut, and two for the database's growth
/// until then.
const MARGIN_SEGMENTS: u64 = 3;

/// A raft snapshot below this size has little more than the members. This only matters for the simulator's small segments.
const LARGE_SNAPSHOT_BYTES_MIN: u64 = 4096;

/// Most bytes that a compaction makes one commit write again. The next commit reuses their old pages, so the file grows by about this.
const REWRITE_BYTES_MAX: u64 = 8_000_000;

/// Time after which a write that has found no space is tried again.
pub const RETRY: Duration = Duration::from_millis(200);

/// Free space for markers and state files.
pub const SMALL_FILES_BYTES: u64 = 16 << 10;

/// Longest time for which a copy of the database waits for the purge of old WAL segments.
const PURGE_TIMEOUT: Duration = Duration::from_secs(3);

/// A member's state of disk space, as the apply stage reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SpaceStatus {
    /// See [`Space::is_short`].
    pub is_short: bool,
    /// Whether the next write to the WAL waits for space.
    pub wal_waits: bool,
    /// Whether the next commit of the database waits for space.
    pub commit_waits: bool,
    /// Whether the database of the leader's snapshot waits for space.
    pub download_waits: bool,
    /// Whether the member is short of space, but needs no alarm, because its writes do not take the reserve.
    pub fits_in_files: bool,
    /// The members whose NOSPACE alarms are known to have no other cause than disk space.
    pub alarms: Vec<u64>,
}

impl SpaceStatus {
    /// Returns whether a write to the WAL or a commit waits for space.
    #[must_use]
    pub fn write_waits(&self) -> bool {
        self.wal_waits || self.commit_waits
    }

    /// Returns whether the member's own writes take the room for its recovery.
    #[must_use]
    pub fn needs_alarm(&self) -> bool {
        self.is_short && !self.fits_in_files
    }

    /// Returns whether the member can complete no write. Until its backlog is full, it serves from memory and the WAL.
    #[must_use]
    pub fn is_out_of_space(&self, is_backlog_full: bool) -> bool {
        self.wal_waits || self.download_waits || (self.commit_waits && is_backlog_full)
    }
}

/// Handles that measure the volumes of a member.
#[derive(Debug, Clone)]
pub struct Volumes {
    db_dir: Arc<dyn Dir>,
    member_dir: Option<Arc<dyn Dir>>,
    wal: Preallocator,
    segments: wal::NeededSegments,
    backend: backend::Reader,
    reported: Arc<Reported>,
}

/// The stages' reports about their files. Each value has one writer, and is relaxed, because a later measurement corrects it.
#[derive(Debug, Default)]
struct Reported {
    snapshot_file_bytes: AtomicU64,
    old_segments: AtomicU64,
    wal_unused_bytes: AtomicU64,
    is_wal_purged_early: AtomicBool,
    wal_waits: AtomicBool,
    commit_waits: AtomicBool,
    download_waits: AtomicBool,
}

impl Volumes {
    /// `db_dir` is the directory of `backend`.
    #[must_use]
    pub fn new(db_dir: Arc<dyn Dir>, wal: &Wal, backend: backend::Reader) -> Self {
        let reported =
            Reported { wal_unused_bytes: wal.unused_bytes().into(), ..Reported::default() };
        let (segments, reported) = (wal.needed_segments(), Arc::new(reported));
        Self { db_dir, member_dir: None, wal: wal.preallocator(), segments, backend, reported }
    }

    /// Sets the directory in which a repair leaves the damaged database.
    #[must_use]
    pub fn with_member_dir(self, dir: Arc<dyn Dir>) -> Self {
        Self { member_dir: Some(dir), ..self }
    }

    /// Returns the directory of the damaged database. Until the repair, that file is a link to the database in use, and takes no space.
    fn damaged_file_dir(&self) -> Option<&dyn Dir> {
        if self.backend.damage().is_some() { None } else { self.member_dir.as_deref() }
    }

    /// Returns the size of the damaged database that a repair has left, if it can be opened.
    #[must_use]
    pub fn damaged_file_bytes(&self) -> Option<u64> {
        let name = OwnFile::DamagedDatabase.name();
        self.damaged_file_dir()?.open(name, vfs::OpenMode::Read).ok()?.len_bytes().ok()
    }

    /// Deletes the damaged database that a repair has left. Returns whether it did.
    #[must_use]
    pub fn delete_damaged_file(&self) -> bool {
        let Some(dir) = self.damaged_file_dir() else { return false };
        match dir.remove(OwnFile::DamagedDatabase.name()) {
            Ok(()) => {
                tracing::warn!(
                    "deleted member/db.damaged, because the member needs its disk space"
                );
                true
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => {
                tracing::warn!(%error, "failed to delete member/db.damaged");
                false
            }
        }
    }

    /// Sets space aside for a raft snapshot of this size.
    pub(crate) fn plan_snapshot(&self, bytes: usize) {
        let bytes = bytes as u64;
        let is_large = bytes >= small_bytes(self.segment_bytes()).max(LARGE_SNAPSHOT_BYTES_MIN);
        self.reported
            .snapshot_file_bytes
            .store(if is_large { bytes } else { 0 }, Ordering::Relaxed);
    }

    /// Sets the number of segments that the WAL could purge, now or after a raft snapshot.
    pub(crate) fn set_old_segments(&self, count: usize) {
        self.reported.old_segments.store(count as u64, Ordering::Relaxed);
    }

    /// Returns whether the WAL may keep less than one old segment, as the log writer last reported.
    pub(crate) fn is_wal_purged_early(&self) -> bool {
        self.reported.is_wal_purged_early.load(Ordering::Relaxed)
    }

    pub(crate) fn set_wal_purged_early(&self, is_early: bool) {
        self.reported.is_wal_purged_early.store(is_early, Ordering::Relaxed);
    }

    pub(crate) fn set_wal_unused(&self, bytes: u64) {
        self.reported.wal_unused_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_wal_waits(&self, waits: bool) {
        self.reported.wal_waits.store(waits, Ordering::Relaxed);
    }

    pub(crate) fn set_commit_waits(&self, waits: bool) {
        self.reported.commit_waits.store(waits, Ordering::Relaxed);
    }

    pub(crate) fn set_download_waits(&self, waits: bool) {
        self.reported.download_waits.store(waits, Ordering::Relaxed);
    }

    /// Returns the size of a WAL segment.
    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.wal.segment_bytes()
    }

    /// Returns the open directories of the database and of the WAL.
    #[must_use]
    pub fn dirs(&self) -> (&dyn Dir, &dyn Dir) {
        (&*self.db_dir, &**self.wal.dir())
    }

    /// Returns the file names of the WAL segments that the next start reads.
    #[must_use]
    pub fn needed_segments(&self) -> Vec<String> {
        self.segments.file_names()
    }

    /// Measures. Takes a few system calls.
    #[must_use]
    pub fn space(&self) -> Space {
        let space = self.measure();
        // One volume looks like two if a segment is freed between the two calls.
        if space.is_one_volume() { space } else { self.measure() }
    }

    fn measure(&self) -> Space {
        let free_bytes = |dir: &Arc<dyn Dir>| {
            let measured = dir.free_bytes().inspect_err(|error| {
                tracing::debug!(path = %dir.path().display(), %error, "failed to measure free space");
            });
            measured.ok().flatten().unwrap_or(u64::MAX)
        };
        Space {
            segment_bytes: self.segment_bytes(),
            // Before the free space, so that a segment that is freed meanwhile is not missed.
            next_bytes: self.wal.next_bytes(),
            old_segments: self.reported.old_segments.load(Ordering::Relaxed),
            db_free_bytes: free_bytes(&self.db_dir),
            wal_free_bytes: free_bytes(self.wal.dir()),
            needed_segments: self.segments.count(),
            snapshot_file_bytes: self.reported.snapshot_file_bytes.load(Ordering::Relaxed),
            db_bytes: self.backend.size().total_bytes,
            live_bytes: self.backend.size().in_use_bytes,
            wal_unused_bytes: self.reported.wal_unused_bytes.load(Ordering::Relaxed),
            wal_waits: self.reported.wal_waits.load(Ordering::Relaxed),
            commit_waits: self.reported.commit_waits.load(Ordering::Relaxed),
            download_waits: self.reported.download_waits.load(Ordering::Relaxed),
        }
    }

    /// Runs a commit if it leaves the floor, if need be in the space of the next WAL segment. Otherwise returns the job.
    pub(crate) fn commit(
        &self,
        mut job: CommitJob,
        now: &dyn Fn() -> Duration,
    ) -> Result<Result<CommitStats, CommitJob>, backend::Error> {
        // The size of a commit is known only once it has succeeded.
        let mut release_bytes = increment_bytes(self.segment_bytes());
        loop {
            let space = self.space();
            let above_floor =
                space.db_free_with(space.next_bytes).saturating_sub(self.wal.step_bytes());
            match job.try_run(above_floor.min(space.db_free_bytes), now)? {
                Err(refused) if self.shrink_next_segment(&space, release_bytes) => job = refused,
                attempt => {
                    if release_bytes > increment_bytes(space.segment_bytes) {
                        self.regrow_next_segment();
                    }
                    return Ok(attempt);
                }
            }
            release_bytes = release_bytes.saturating_mul(2);
        }
    }

    /// Shrinks the next WAL segment until the database's volume has `bytes` free. Returns whether it has.
    pub(crate) fn make_room(&self, bytes: u64) -> bool {
        let space = self.space();
        let missing_bytes = bytes.saturating_sub(space.db_free_bytes);
        missing_bytes == 0
            || (missing_bytes <= space.next_bytes
                && self.shrink_next_segment(
                    &space,
                    missing_bytes + increment_bytes(space.segment_bytes),
                ))
    }

    /// Makes room for the next `step_bytes` of a copy of the database, of which at most `rest_bytes` remain. Returns false if the step must
    /// wait for the space of old WAL segments or of a damaged database. It has `waited` so far.
    ///
    /// # Errors
    /// The step does not fit.
    pub fn make_room_for_copy(
        &self,
        step_bytes: u64,
        rest_bytes: u64,
        waited: Duration,
    ) -> io::Result<bool> {
        let (space, floor_bytes) = (self.space(), self.wal.step_bytes());
        let (step_bytes, rest_bytes) =
            (step_bytes.min(rest_bytes) + floor_bytes, rest_bytes + floor_bytes);
        // A copy that may not fit leaves the next segment alone, because another process could take that space afterwards.
        if step_bytes <= space.db_free_bytes
            || (rest_bytes <= space.db_room_bytes() && self.make_room(step_bytes))
        {
            Ok(true)
        } else if step_bytes <= space.db_free_with(space.old_bytes()) && waited < PURGE_TIMEOUT {
            Ok(false)
        } else if rest_bytes - floor_bytes <= space.db_free_bytes {
            // This is the recovery for which the floor is kept.
            Ok(true)
        } else if self.delete_damaged_file() {
            Ok(false)
        } else {
            Err(no_space_for_copy(
                rest_bytes.saturating_sub(space.db_free_with(space.next_bytes)).max(1),
            ))
        }
    }

    /// Gives free space back to a next WAL segment that has shrunk, before another process takes it. Leaves room for small files.
    pub fn regrow_next_segment(&self) {
        let space = self.space();
        let bytes = space.wal_free_bytes.saturating_sub(SMALL_FILES_BYTES);
        if space.next_bytes < space.segment_bytes
            && let Err(error) = self.wal.regrow(bytes)
        {
            tracing::warn!(%error, "failed to grow the reserved WAL segment");
        }
    }

    /// Frees space of the next WAL segment for the database, if the two seem to share a volume. Returns whether it did.
    pub(crate) fn shrink_next_segment(&self, space: &Space, bytes: u64) -> bool {
        space.is_one_volume()
            && self.wal.shrink(bytes).unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to shrink the reserved WAL segment");
                false
            })
    }
}

fn no_space_for_copy(missing_bytes: u64) -> io::Error {
    let missing = missing_bytes.div_ceil(1 << 20);
    let text = format!(
        "not enough disk space for a copy of the database: free {missing} MiB more, or delete keys and compact"
    );
    io::Error::new(io::ErrorKind::StorageFull, text)
}

/// Returns the size below which a write needs no planning, because the smallest reserve covers it: 4 MB.
fn small_bytes(segment_bytes: u64) -> u64 {
    segment_bytes / 16
}

/// Returns the least amount of space that is worth a truncation, a commit or a raft snapshot: 250 kB.
fn increment_bytes(segment_bytes: u64) -> u64 {
    segment_bytes / 256
}

/// The volumes at one moment. The WAL and the database usually share one.
#[derive(Debug, Clone, Copy)]
pub struct Space {
    segment_bytes: u64,
    /// Free space of the database's volume.
    pub db_free_bytes: u64,
    /// Free space of the WAL's volume.
    pub wal_free_bytes: u64,
    /// The space that the WAL has reserved for its next segment.
    pub next_bytes: u64,
    /// Segments that the WAL could purge, now or after a raft snapshot.
    old_segments: u64,
    /// Segments that no raft snapshot covers, including the current one.
    needed_segments: usize,
    /// Size of the next raft snapshot; zero if it is small.
    pub snapshot_file_bytes: u64,
    /// Size of the database.
    pub db_bytes: u64,
    /// Its size without free pages, and without those that only a later commit will free.
    pub live_bytes: u64,
    /// See [`Wal::unused_bytes`].
    wal_unused_bytes: u64,
    pub(crate) wal_waits: bool,
    pub(crate) commit_waits: bool,
    pub(crate) download_waits: bool,
}

impl Space {
    /// Returns the room for recovery: a quarter of what the database could have, but at most one and a half segments. That is enough for the
    /// writes in progress, to delete and compact, and to defragment a database that deletions have made small.
    #[must_use]
    pub fn reserve_bytes(&self) -> u64 {
        self.reserve_beside(0)
    }

    /// Returns the reserve once a copy of this size is on the volume.
    #[must_use]
    pub fn reserve_beside(&self, copy_bytes: u64) -> u64 {
        let usable_bytes =
            self.db_room_bytes().saturating_sub(copy_bytes).saturating_add(self.db_bytes);
        (usable_bytes / 4).clamp(small_bytes(self.segment_bytes), self.segment_bytes / 2 * 3)
    }

    /// Checks that a copy of this size fits, with all that the WAL can give up.
    ///
    /// # Errors
    /// It does not.
    pub fn check_copy(&self, bytes: u64) -> io::Result<()> {
        match bytes.saturating_sub(self.db_room_bytes()) {
            0 => Ok(()),
            missing_bytes => Err(no_space_for_copy(missing_bytes)),
        }
    }

    /// Returns whether the free space of a volume could be measured.
    pub(crate) fn is_known(&self) -> bool {
        self.db_free_bytes.min(self.wal_free_bytes) < u64::MAX
    }

    /// Returns whether the WAL and the database seem to share a volume.
    pub(crate) fn is_one_volume(&self) -> bool {
        self.wal_free_bytes.abs_diff(self.db_free_bytes) < small_bytes(self.segment_bytes)
    }

    fn old_bytes(&self) -> u64 {
        self.old_segments * self.segment_bytes
    }

    /// Returns the free space of the database's volume once the WAL has given up this much.
    fn db_free_with(&self, wal_bytes: u64) -> u64 {
        self.db_free_bytes.saturating_add(if self.is_one_volume() { wal_bytes } else { 0 })
    }

    /// Returns the free space of the database's volume once the WAL has given up all that it can.
    fn db_room_bytes(&self) -> u64 {
        self.db_free_with(self.old_bytes() + self.next_bytes)
    }

    /// Returns how much the database can still store, with its free pages.
    fn db_capacity_bytes(&self) -> u64 {
        self.db_room_bytes().saturating_add(self.db_bytes.saturating_sub(self.live_bytes))
    }

    /// Returns the least growth of the database's file for these writes.
    fn growth_bytes(&self, uncommitted_bytes: u64) -> u64 {
        (self.live_bytes + uncommitted_bytes).saturating_sub(self.db_bytes)
    }

    /// Returns how much the WAL can still write.
    fn wal_capacity_bytes(&self) -> u64 {
        self.wal_free_bytes
            .saturating_add(self.old_bytes() + self.next_bytes + self.wal_unused_bytes)
    }

    /// Returns whether the WAL needs the rest of its space for the requests of a recovery.
    fn is_wal_ending(&self) -> bool {
        self.wal_capacity_bytes() < small_bytes(self.segment_bytes)
    }

    /// Returns the free space that the WAL must leave on its volume.
    pub(crate) fn wal_reserve_bytes(&self) -> u64 {
        let (db_bytes, wal_bytes) = self.needed_bytes();
        if self.is_one_volume() { db_bytes } else { wal_bytes }
    }

    /// Returns whether a write waits for space.
    pub(crate) fn waits(&self) -> bool {
        self.wal_waits || self.commit_waits || self.download_waits
    }

    /// Returns whether the member is short of space, with `uncommitted_bytes` still on their way to the database. If it `was_short`, it
    /// needs a quarter more, so that the shortage does not come back at once.
    #[must_use]
    pub fn is_short(&self, uncommitted_bytes: u64, was_short: bool) -> bool {
        let (ending_bytes, wal_bytes) = self.needed_bytes();
        let db_bytes =
            if was_short { ending_bytes } else { self.reserve_bytes() + self.snapshot_file_bytes };
        self.waits()
            || self.wal_free_bytes.saturating_add(self.old_bytes()) < wal_bytes
            || self.db_free_with(self.old_bytes()) < db_bytes + self.growth_bytes(uncommitted_bytes)
    }

    /// Returns the free space with which a shortage ends on the database's volume and on the WAL's.
    #[must_use]
    pub fn needed_bytes(&self) -> (u64, u64) {
        (self.reserve_bytes() / 4 * 5 + self.snapshot_file_bytes, small_bytes(self.segment_bytes))
    }

    /// Returns the size of the proposals that a member may have in progress, and of the writes that may wait for a commit. An alarm cannot
    /// stop them any more, and those of all members need space twice: in the WAL and in the database.
    #[must_use]
    pub fn proposed_bytes_max(&self) -> u64 {
        (self.wal_capacity_bytes().min(self.db_room_bytes()) / 32)
            .max(increment_bytes(self.segment_bytes))
    }

    /// Returns whether a deletion with tombstones of this size may be proposed. They may fill their pages only in part.
    #[must_use]
    pub fn fits_tombstones(&self, bytes: u64) -> bool {
        let small_bytes = small_bytes(self.segment_bytes);
        bytes < small_bytes || bytes / 2 * 3 + small_bytes <= self.db_capacity_bytes()
    }

    /// Returns how many bytes a compaction may make the next commit write again.
    pub(crate) fn rewrite_bytes_max(&self) -> u64 {
        (self.db_free_bytes / 4).max(increment_bytes(self.segment_bytes)).min(REWRITE_BYTES_MAX)
    }

    /// Returns whether only the last raft snapshot should be kept.
    pub(crate) fn is_short_for_snapshots(&self) -> bool {
        self.wal_excess() > 0
            || self.db_free_bytes < self.reserve_bytes() + 2 * self.snapshot_file_bytes
    }

    /// Returns whether a write to the WAL's volume waits. Under a quota, that may happen with any amount of free space.
    fn is_wal_volume_full(&self) -> bool {
        self.wal_waits || ((self.commit_waits || self.download_waits) && self.is_one_volume())
    }

    /// Returns the number of segments that the WAL should give up, whoever needs them.
    pub(crate) fn wal_excess(&self) -> usize {
        if self.is_wal_volume_full() {
            return usize::MAX;
        }
        let wanted_bytes = self.wal_reserve_bytes() + MARGIN_SEGMENTS * self.segment_bytes;
        let missing_bytes = wanted_bytes.saturating_sub(self.wal_free_bytes);
        usize::try_from(missing_bytes.div_ceil(self.segment_bytes)).unwrap_or(usize::MAX)
    }

    /// Returns whether the WAL can keep an old segment, even after the database has grown by as much.
    pub(crate) fn fits_old_segment(&self) -> bool {
        let wanted_bytes = self.wal_reserve_bytes() + (MARGIN_SEGMENTS + 2) * self.segment_bytes;
        !self.is_wal_volume_full()
            && self.wal_free_bytes.saturating_add(self.old_bytes()) >= wanted_bytes
    }

    /// Returns whether the next segment lacks space that the volume has beside the reserve.
    pub(crate) fn wants_segment(&self) -> bool {
        let missing_bytes = self.segment_bytes - self.next_bytes;
        missing_bytes > 0
            && !self.is_wal_volume_full()
            && self.wal_free_bytes >= self.wal_reserve_bytes() + missing_bytes
    }

    /// Returns the size of the entries after which a raft snapshot is due, if `usual_bytes` is that with enough space.
    pub(crate) fn snapshot_bytes(&self, usual_bytes: u64) -> u64 {
        let frees_space = self.wal_excess() > 0 && self.needed_segments > 1;
        if frees_space { usual_bytes.min(increment_bytes(self.segment_bytes)) } else { usual_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// Returns a volume whose WAL has nothing to give up.
    fn space(free_mb: u64, db_mb: u64, unused_mb: u64) -> Space {
        Space {
            segment_bytes: wal::SEGMENT_BYTES,
            db_free_bytes: free_mb * MB,
            wal_free_bytes: free_mb * MB,
            next_bytes: 0,
            old_segments: 0,
            needed_segments: 1,
            snapshot_file_bytes: 0,
            db_bytes: db_mb * MB,
            live_bytes: (db_mb - unused_mb) * MB,
            wal_unused_bytes: 0,
            wal_waits: false,
            commit_waits: false,
            download_waits: false,
        }
    }

    /// Returns whether each measurement after the first needs the alarm. Each has the arguments of [`space`].
    fn alarms<const N: usize>(next_mb: u64, first: [u64; 3], later: [[u64; 3]; N]) -> [bool; N] {
        let measure = |[free, db, unused]: [u64; 3]| Space {
            next_bytes: next_mb * MB,
            wal_unused_bytes: 30 * MB,
            ..space(free, db, unused)
        };
        let (mut growth, mut before) = (Growth::default(), measure(first));
        later
            .map(measure)
            .map(|now| growth.takes_reserve(&std::mem::replace(&mut before, now), &now, 0))
    }

    #[test]
    fn wal_shrinks_before_the_member_is_short() {
        let state = |free_mb| {
            let space = space(free_mb, 2_000, 0);
            (space.wal_excess(), space.is_short(0, false))
        };
        assert_eq!([312, 96, 95].map(state), [(0, false), (4, false), (4, true)]);
    }

    #[test]
    fn segments_that_can_be_purged_count_before_they_are() {
        assert!(space(0, 2_000, 0).is_short(0, false));
        assert!(!Space { old_segments: 2, ..space(0, 2_000, 0) }.is_short(0, false));
        let apart = Space { wal_free_bytes: 5_000 * MB, old_segments: 2, ..space(0, 2_000, 0) };
        assert!(apart.is_short(0, false));
    }

    #[test]
    fn shortage_ends_with_a_quarter_more_than_the_reserve() {
        assert!(!space(96, 2_000, 0).is_short(0, false));
        assert!(space(119, 2_000, 0).is_short(0, true) && !space(120, 2_000, 0).is_short(0, true));
    }

    #[test]
    fn database_that_does_not_grow_needs_no_alarm() {
        for free in [0, 1, 5, 50] {
            for db in [2, 50, 8_000] {
                assert_eq!(alarms(0, [500, db, 2], [[free, db, 1], [free, db, 0]]), [false; 2]);
            }
        }
    }

    #[test]
    fn growth_into_the_reserve_needs_the_alarm_until_the_data_shrinks() {
        let later =
            [[33, 901, 0], [31, 903, 0], [29, 905, 0], [29, 905, 1], [29, 905, 2], [29, 905, 0]];
        assert_eq!(alarms(64, [34, 900, 0], later), [false, false, true, true, false, false]);
        // Free pages that the values cannot use.
        assert_eq!(alarms(0, [50, 900, 400], [[48, 902, 400]]), [true]);
    }

    #[test]
    fn repeated_growth_needs_ever_more_free_pages() {
        let later = [[47, 903, 0], [47, 903, 3], [46, 904, 3], [46, 904, 7], [46, 904, 8]];
        assert_eq!(alarms(0, [50, 900, 0], later), [true, false, true, true, false]);
    }

    #[test]
    fn uncommitted_writes_count_as_far_as_they_exceed_the_free_pages() {
        let now = space(100, 900, 10);
        let takes = |mb| Growth::default().takes_reserve(&now, &now, mb * MB);
        assert_eq!([14, 15].map(takes), [false, true]);
    }

    #[test]
    fn wal_on_a_full_volume_needs_the_alarm_only_at_its_end() {
        let takes = |(unused_mb, next_mb)| {
            let now = Space {
                wal_free_bytes: 0,
                wal_unused_bytes: unused_mb * MB,
                next_bytes: next_mb * MB,
                ..space(5_000, 50, 0)
            };
            assert!(now.is_short(0, false));
            Growth::default().takes_reserve(&now, &now, 0)
        };
        assert_eq!([(0, 64), (4, 0), (3, 0)].map(takes), [false, false, true]);
    }

    #[test]
    fn separate_wal_volume_keeps_no_reserve_for_the_database() {
        let apart = |free_mb| Space { wal_free_bytes: free_mb * MB, ..space(5_000, 2_000, 0) };
        assert!(apart(68).wants_segment() && !apart(67).wants_segment());
        assert_eq!((apart(196).wal_excess(), apart(195).wal_excess()), (0, 1));
    }

    #[test]
    fn write_that_waits_is_a_shortage_whatever_the_free_space() {
        let plenty = space(10_000, 1, 0);
        for space in [Space { wal_waits: true, ..plenty }, Space { commit_waits: true, ..plenty }] {
            assert!(space.is_short(0, false) && space.wal_excess() > 0 && !space.wants_segment());
        }
    }

    #[test]
    fn copy_may_take_all_that_the_wal_can_give_up() {
        let space = Space { old_segments: 2, next_bytes: 64 * MB, ..space(8, 2_000, 0) };
        assert!(space.check_copy(200 * MB).is_ok() && space.check_copy(201 * MB).is_err());
    }

    #[test]
    fn shortage_begins_while_a_large_snapshot_still_fits() {
        let space = |free_mb| Space { snapshot_file_bytes: 100 * MB, ..space(free_mb, 2_000, 0) };
        assert!(!space(196).is_short(0, false) && space(195).is_short(0, false));
        assert!(Space { wal_free_bytes: u64::MAX, ..space(250) }.is_short_for_snapshots());
        assert_eq!(Space { wal_free_bytes: 300 * MB, ..space(5_000) }.wal_excess(), 0);
    }

    #[test]
    fn small_database_fits_on_a_small_volume() {
        assert!(!space(5, 1, 0).is_short(MB, false));
        assert!(space(3, 1, 0).is_short(0, false));
    }

    /// Otherwise each purge would evict the entries in memory, just when the WAL has lost them too.
    #[test]
    fn purge_does_not_change_whether_an_old_segment_fits() {
        for free_mb in (0..1_000).step_by(10) {
            let before = Space { old_segments: 1, ..space(free_mb, 2_000, 0) };
            let after = space(free_mb + wal::SEGMENT_BYTES / MB, 2_000, 0);
            assert_eq!(before.fits_old_segment(), after.fits_old_segment(), "{free_mb}");
            assert!(!before.fits_old_segment() || before.wal_excess() == 0, "{free_mb}");
            assert_eq!(before.fits_old_segment(), free_mb >= 380, "{free_mb}");
        }
        assert!(!Space { wal_waits: true, ..space(5_000, 2_000, 0) }.fits_old_segment());
    }
}
