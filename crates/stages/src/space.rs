//! The budget of disk space: how the WAL and the database share their volumes, and when a member is short of space.
//!
//! As free space shrinks, these things happen in this order:
//!
//! | Free space is less than | Then | Decided by |
//! | --- | --- | --- |
//! | the reserve and three WAL segments | the WAL shrinks: a raft snapshot follows each segment, and the segments that it covers are purged | `Space::wal_excess` |
//! | the reserve | the WAL gives up its next segment | `Space::needs_next_segment` |
//! | the reserve, even with all that the WAL can give up | the member is short of space. It goes on, and `automation::space` decides what follows | [`Space::is_short`] |
//! | the next write and a floor of 1 MB | that WAL write or commit waits, and is tried again | [`wal::Wal::reserve`], `Volumes::commit` |
//!
//! Writes are not estimated. The WAL allocates its space before it writes, and a commit that does not fit is undone. So a quota that
//! the free space does not show ends in the last row too. A raft snapshot contains the v2 store, and is written beside the previous
//! one. If it is large, its size adds to the reserve.
//!
//! The stages share one [`Volumes`], and take a [`Space`] from it when they decide. Free space that cannot be measured counts as
//! unlimited. The limits are multiples of a WAL segment, so the simulator runs the same rules on small disks.
//!
//! Upstream: none. etcd exits when a volume is full.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use backend::{CommitJob, CommitStats};
use vfs::Dir;
use wal::{Preallocator, Wal};

/// Segments of free space beyond the reserve, below which the WAL shrinks: one for the next cut, and two for the database's growth
/// until then.
const MARGIN_SEGMENTS: u64 = 3;

/// A raft snapshot below this size has little more than the members. This only matters for the simulator's small segments.
const LARGE_SNAPSHOT_BYTES_MIN: u64 = 4096;

/// Most bytes that a compaction makes one commit write again. The next commit reuses their old pages, so the file grows by about this.
const REWRITE_BYTES_MAX: u64 = 8_000_000;

/// Time after which a write that has found no space is tried again.
pub(crate) const RETRY: Duration = Duration::from_millis(200);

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
    /// See [`Space::fits_in_files`].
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
        Self { db_dir, wal: wal.preallocator(), segments, backend, reported }
    }

    /// Sets space aside for a raft snapshot of this size.
    pub(crate) fn plan_snapshot(&self, bytes: usize) {
        let bytes = bytes as u64;
        let is_large = bytes >= (self.segment_bytes() / 16).max(LARGE_SNAPSHOT_BYTES_MIN);
        self.reported
            .snapshot_file_bytes
            .store(if is_large { bytes } else { 0 }, Ordering::Relaxed);
    }

    /// Sets the number of segments that the WAL could purge, now or after a raft snapshot.
    pub(crate) fn set_old_segments(&self, count: usize) {
        self.reported.old_segments.store(count as u64, Ordering::Relaxed);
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
        let db_bytes = self.backend.size().total_bytes;
        Space {
            segment_bytes: self.segment_bytes(),
            // Before the free space, so that a segment that is freed meanwhile is not missed.
            has_next_segment: self.wal.has_next(),
            old_segments: self.reported.old_segments.load(Ordering::Relaxed),
            db_free_bytes: free_bytes(&self.db_dir),
            wal_free_bytes: free_bytes(self.wal.dir()),
            needed_segments: self.segments.count(),
            snapshot_file_bytes: self.reported.snapshot_file_bytes.load(Ordering::Relaxed),
            db_bytes,
            unused_bytes: db_bytes.saturating_sub(self.backend.live_bytes()),
            wal_unused_bytes: self.reported.wal_unused_bytes.load(Ordering::Relaxed),
            wal_waits: self.reported.wal_waits.load(Ordering::Relaxed),
            commit_waits: self.reported.commit_waits.load(Ordering::Relaxed),
            download_waits: self.reported.download_waits.load(Ordering::Relaxed),
        }
    }

    /// Runs a commit if it leaves the floor free, if need be in the space of the next WAL segment. Otherwise returns the job.
    pub(crate) fn commit(
        &self,
        job: CommitJob,
        now: &dyn Fn() -> Duration,
    ) -> Result<Result<CommitStats, CommitJob>, backend::Error> {
        let growth_bytes =
            |space: &Space| space.db_free_bytes.saturating_sub(self.wal.step_bytes());
        let space = self.space();
        match job.try_run(growth_bytes(&space), now)? {
            Err(job) if self.release_next_segment(&space) => {
                job.try_run(growth_bytes(&self.space()), now)
            }
            attempt => Ok(attempt),
        }
    }

    /// Frees the space of the next WAL segment for the database, if the two seem to share a volume. Returns whether it did.
    pub(crate) fn release_next_segment(&self, space: &Space) -> bool {
        space.is_one_volume()
            && self.wal.release().unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to remove the reserved WAL segment");
                false
            })
    }
}

/// See [`Space::reserve_bytes`].
fn reserve_bytes(usable_bytes: u64, segment_bytes: u64) -> u64 {
    (usable_bytes / 4).clamp(segment_bytes / 4, segment_bytes / 2 * 3)
}

/// The volumes at one moment. The WAL and the database usually share one.
#[derive(Debug, Clone, Copy)]
pub struct Space {
    segment_bytes: u64,
    /// Free space of the database's volume.
    pub db_free_bytes: u64,
    /// Free space of the WAL's volume.
    pub wal_free_bytes: u64,
    /// Whether the WAL has reserved its next segment.
    pub(crate) has_next_segment: bool,
    /// Segments that the WAL could purge, now or after a raft snapshot.
    old_segments: u64,
    /// Segments that no raft snapshot covers, including the current one.
    needed_segments: usize,
    /// Size of the next raft snapshot; zero if it is small.
    pub snapshot_file_bytes: u64,
    /// Size of the database.
    pub db_bytes: u64,
    /// Its free pages, and those that only a later commit will free. Under a NOSPACE alarm, there may be no such commit.
    unused_bytes: u64,
    /// See [`Wal::unused_bytes`].
    wal_unused_bytes: u64,
    pub(crate) wal_waits: bool,
    pub(crate) commit_waits: bool,
    pub(crate) download_waits: bool,
}

impl Space {
    /// Returns the space that clients should not fill: a quarter of what the database could have, but between a quarter of a segment and
    /// one and a half. That is room for the writes in progress, and to defragment a database that deletions have made small.
    ///
    /// It is less than what a copy of the database leaves free ([`backend::DISK_RESERVE_BYTES`]), so that defragmentations and backups
    /// cause no shortage.
    #[must_use]
    pub fn reserve_bytes(&self) -> u64 {
        reserve_bytes(self.db_room_bytes().saturating_add(self.db_bytes), self.segment_bytes)
    }

    /// Returns the free space that a second database of this size needs, so that it causes no shortage.
    #[must_use]
    pub fn needed_for_copy(db_bytes: u64, free_bytes: u64) -> u64 {
        db_bytes + reserve_bytes(free_bytes.saturating_add(db_bytes), wal::SEGMENT_BYTES)
    }

    /// Returns whether the free space of a volume could be measured.
    pub(crate) fn is_known(&self) -> bool {
        self.db_free_bytes.min(self.wal_free_bytes) < u64::MAX
    }

    /// Returns whether the WAL and the database seem to share a volume.
    pub(crate) fn is_one_volume(&self) -> bool {
        self.wal_free_bytes.abs_diff(self.db_free_bytes) < self.segment_bytes / 16
    }

    /// Returns the space that the WAL can give up.
    fn spare_bytes(&self) -> u64 {
        (self.old_segments + u64::from(self.has_next_segment)) * self.segment_bytes
    }

    /// Returns the free space of the database's volume once the WAL has shrunk.
    fn db_room_bytes(&self) -> u64 {
        self.db_free_bytes.saturating_add(if self.is_one_volume() { self.spare_bytes() } else { 0 })
    }

    /// Returns how much the WAL can still write.
    fn wal_capacity_bytes(&self) -> u64 {
        self.wal_free_bytes.saturating_add(self.spare_bytes() + self.wal_unused_bytes)
    }

    /// Returns the part of that which counts against a shortage. On a shared volume, the rest of the current segment does not: the WAL's
    /// reserve is also the database's room to grow, and the database cannot grow into a segment.
    fn wal_room_bytes(&self) -> u64 {
        self.wal_capacity_bytes() - if self.is_one_volume() { self.wal_unused_bytes } else { 0 }
    }

    /// Returns the free space that the WAL must leave on its volume.
    fn wal_reserve_bytes(&self) -> u64 {
        if self.is_one_volume() {
            self.reserve_bytes() + self.snapshot_file_bytes
        } else {
            self.segment_bytes / 4
        }
    }

    /// Returns whether the member is short of space, with `uncommitted_bytes` still on their way to the database. If it `was_short`, it
    /// needs a quarter more, so that the shortage does not come back at once.
    ///
    /// Free pages count, so that deleting and compacting is enough to go on. But they may be too scattered for large values, so a quarter
    /// of the reserve must be outside the file.
    #[must_use]
    pub fn is_short(&self, uncommitted_bytes: u64, was_short: bool) -> bool {
        let needed = |bytes: u64| if was_short { bytes / 4 * 5 } else { bytes };
        let reserve_bytes = needed(self.reserve_bytes());
        let unused_bytes = self.unused_bytes.min(reserve_bytes / 4 * 3 + uncommitted_bytes);
        self.wal_waits
            || self.commit_waits
            || self.download_waits
            || self.wal_room_bytes() < needed(self.segment_bytes / 4)
            || self.db_room_bytes().saturating_add(unused_bytes)
                < reserve_bytes + self.snapshot_file_bytes + uncommitted_bytes
    }

    /// Returns whether another process has taken even the floor, but the writes still fit into the database's free pages and the current
    /// WAL segment. etcd would go on too, until a write does not fit. This ends while both have some room left, but a large value may find no
    /// contiguous pages before that, and its commit then waits.
    #[must_use]
    pub fn fits_in_files(&self) -> bool {
        self.db_room_bytes() < self.segment_bytes / 128
            && !(self.wal_waits || self.commit_waits || self.download_waits)
            && self.unused_bytes >= self.segment_bytes / 16
            && self.wal_capacity_bytes() >= self.segment_bytes / 16
    }

    /// Returns the free space with which a shortage ends on the database's volume and on the WAL's.
    #[must_use]
    pub fn needed_bytes(&self) -> (u64, u64) {
        (self.reserve_bytes() / 4 * 5 + self.snapshot_file_bytes, self.segment_bytes / 16 * 5)
    }

    /// Returns whether there is so much room that a shortage would end.
    #[must_use]
    pub fn has_room_again(&self) -> bool {
        !self.is_short(0, true)
    }

    /// Returns the size of the proposals that a member may have in progress. An alarm cannot stop them any more, and those of all members
    /// need space twice: in the WAL and in the database.
    #[must_use]
    pub fn proposed_bytes_max(&self) -> u64 {
        self.wal_capacity_bytes().min(self.db_room_bytes().saturating_add(self.unused_bytes)) / 32
    }

    /// Returns whether a deletion with tombstones of this size may be proposed. They may fill their pages only in part.
    #[must_use]
    pub fn fits_tombstones(&self, bytes: u64) -> bool {
        let small_bytes = self.segment_bytes / 16;
        bytes < small_bytes
            || bytes / 2 * 3 + small_bytes <= self.db_room_bytes().saturating_add(self.unused_bytes)
    }

    /// Returns how many bytes a compaction may make the next commit write again.
    pub(crate) fn rewrite_bytes_max(&self) -> u64 {
        (self.db_free_bytes / 4).max(self.segment_bytes / 256).min(REWRITE_BYTES_MAX)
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

    /// Returns whether the next segment fits beside the reserve.
    pub(crate) fn fits_segment(&self) -> bool {
        !self.is_wal_volume_full()
            && self.wal_free_bytes >= self.wal_reserve_bytes() + self.segment_bytes
    }

    /// Returns whether the next segment takes space of the reserve. Once it is the current one, it cannot be given up.
    pub(crate) fn needs_next_segment(&self) -> bool {
        self.has_next_segment && self.wal_free_bytes < self.wal_reserve_bytes()
    }

    /// Returns the size of the entries after which a raft snapshot is due, if `usual_bytes` is that with enough space.
    pub(crate) fn snapshot_bytes(&self, usual_bytes: u64) -> u64 {
        let frees_space = self.wal_excess() > 0 && self.needed_segments > 1;
        if frees_space { usual_bytes.min(self.segment_bytes / 256) } else { usual_bytes }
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
            has_next_segment: false,
            old_segments: 0,
            needed_segments: 1,
            snapshot_file_bytes: 0,
            db_bytes: db_mb * MB,
            unused_bytes: unused_mb * MB,
            wal_unused_bytes: 0,
            wal_waits: false,
            commit_waits: false,
            download_waits: false,
        }
    }

    #[test]
    fn wal_shrinks_and_gives_up_its_next_segment_before_the_member_is_short() {
        let state = |free_mb| {
            let space = Space { has_next_segment: true, ..space(free_mb, 2_000, 0) };
            (space.wal_excess(), space.needs_next_segment(), space.is_short(0, false))
        };
        assert_eq!(state(288), (0, false, false));
        assert_eq!(state(96), (3, false, false));
        assert_eq!(state(32), (4, true, false));
        assert_eq!(state(31), (5, true, true));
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
        assert!(!space(119, 2_000, 0).has_room_again() && space(120, 2_000, 0).has_room_again());
    }

    #[test]
    fn writes_go_on_in_the_files_only_if_there_is_no_free_space_to_keep() {
        let filled = Space { wal_unused_bytes: 30 * MB, ..space(0, 50, 10) };
        assert!(filled.is_short(0, false) && filled.fits_in_files());
        assert!(!Space { wal_unused_bytes: 30 * MB, ..space(1, 50, 10) }.fits_in_files());
        assert!(!Space { wal_unused_bytes: 3 * MB, ..filled }.fits_in_files());
        assert!(!Space { unused_bytes: 3 * MB, ..filled }.fits_in_files());
        assert!(!Space { commit_waits: true, ..filled }.fits_in_files());
        assert_eq!(filled.proposed_bytes_max(), 10 * MB / 32);
    }

    #[test]
    fn rest_of_the_current_segment_is_room_only_on_a_separate_volume() {
        let apart = Space { wal_free_bytes: 0, ..space(5_000, 50, 0) };
        assert!(!Space { wal_unused_bytes: 16 * MB, ..apart }.is_short(0, false));
        assert_eq!(Space { wal_unused_bytes: 32 * MB, ..apart }.proposed_bytes_max(), MB);
        assert!(Space { wal_unused_bytes: 15 * MB, ..apart }.is_short(0, false));
        assert!(Space { wal_unused_bytes: 60 * MB, ..space(10, 50, 30) }.is_short(0, false));
    }

    #[test]
    fn separate_wal_volume_keeps_no_reserve_for_the_database() {
        let apart = |free_mb| Space { wal_free_bytes: free_mb * MB, ..space(5_000, 2_000, 0) };
        assert!(apart(80).fits_segment() && !apart(79).fits_segment());
        assert_eq!((apart(208).wal_excess(), apart(207).wal_excess()), (0, 1));
    }

    #[test]
    fn write_that_waits_is_a_shortage_whatever_the_free_space() {
        let plenty = space(10_000, 1, 0);
        for space in [Space { wal_waits: true, ..plenty }, Space { commit_waits: true, ..plenty }] {
            assert!(space.is_short(0, false) && space.wal_excess() > 0 && !space.fits_segment());
        }
    }

    #[test]
    fn copy_of_the_database_that_passes_its_own_check_causes_no_shortage() {
        for db_mb in [20, 100, 134, 700, 8_000] {
            let left_mb = db_mb.min(backend::DISK_RESERVE_BYTES / MB);
            assert!(!space(left_mb, db_mb, 0).is_short(MB, false), "{db_mb} MB");
        }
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
        assert!(!space(20, 1, 0).is_short(MB, false));
        assert!(space(15, 1, 0).is_short(0, false));
    }

    #[test]
    fn free_pages_make_room_without_a_defragmentation() {
        assert!(space(90, 2_000, 0).is_short(0, false));
        assert!(!space(90, 2_000, 1_000).is_short(500 * MB, false));
        assert!(space(90, 2_000, 1_000).has_room_again());
        assert!(space(20, 2_000, 1_000).is_short(0, false));
    }

    #[test]
    fn wal_on_its_own_volume_is_short_only_without_a_next_segment() {
        let space = Space { wal_free_bytes: 0, ..space(10_000, 1, 0) };
        assert!(space.is_short(0, false));
        assert!(!Space { has_next_segment: true, ..space }.is_short(0, false));
    }
}
