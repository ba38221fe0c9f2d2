//! The budget of disk space: how the WAL and the database share their volumes, and when writes must stop.
//!
//! The member's own needs come first. As free space shrinks, these things happen in this order:
//!
//! | Free space is less than | Then | Decided by |
//! | --- | --- | --- |
//! | the reserve and three WAL segments | raft snapshots come sooner, and all segments that they cover may be purged | `Space::wal_excess` |
//! | the reserve | the member raises the NOSPACE alarm. Deletions, compactions and restarts use the reserve | [`Space::is_full`] |
//! | the next commit of the database | the WAL gives up its reserved segment. If that is not enough, the commit waits, and the member goes on from memory and the WAL | `Space::fits_commit` |
//!
//! A raft snapshot contains the v2 store, and is written beside the previous one. If it is large, its size adds to the reserve.
//!
//! The log writer and the apply stage each have a [`Volumes`], and take a [`Space`] from it when they decide. Free space that cannot be
//! measured counts as unlimited. All sizes are multiples of a WAL segment, so the simulator runs the same rules on small disks.
//!
//! Upstream: none. etcd exits when a volume is full.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use vfs::Dir;
use wal::{Preallocator, Wal};

/// Segments of free space beyond the reserve, below which the WAL shrinks: one for the next cut, and two for the database's growth
/// until then.
const MARGIN_SEGMENTS: u64 = 3;

/// A raft snapshot below this size has little more than the members. This only matters for the simulator's small segments.
const LARGE_SNAPSHOT_BYTES_MIN: u64 = 4096;

/// Handles that measure the volumes of a member.
#[derive(Debug, Clone)]
pub struct Volumes {
    db_dir: Arc<dyn Dir>,
    wal: Preallocator,
    segments: wal::NeededSegments,
    backend: backend::Reader,
    /// See [`Space::snapshot_file_bytes`]. Relaxed, because it is only an estimate.
    snapshot_file_bytes: Arc<AtomicU64>,
}

impl Volumes {
    /// `db_dir` is the directory of `backend`.
    #[must_use]
    pub fn new(db_dir: Arc<dyn Dir>, wal: &Wal, backend: backend::Reader) -> Self {
        Self {
            db_dir,
            wal: wal.preallocator(),
            segments: wal.needed_segments(),
            backend,
            snapshot_file_bytes: Arc::default(),
        }
    }

    /// Sets space aside for a raft snapshot of this size.
    pub(crate) fn plan_snapshot(&self, bytes: usize) {
        let bytes = bytes as u64;
        let is_large = bytes >= (self.segment_bytes() / 16).max(LARGE_SNAPSHOT_BYTES_MIN);
        self.snapshot_file_bytes.store(if is_large { bytes } else { 0 }, Ordering::Relaxed);
    }

    /// Returns the size of a WAL segment.
    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.wal.segment_bytes()
    }

    /// Returns the file names of the WAL segments that the next start reads.
    #[must_use]
    pub fn needed_segments(&self) -> Vec<String> {
        self.segments.file_names()
    }

    /// Measures. Takes two system calls.
    #[must_use]
    pub fn space(&self) -> Space {
        let free_bytes = |dir: &Arc<dyn Dir>| {
            let measured = dir.free_bytes().inspect_err(|error| {
                tracing::debug!(path = %dir.path().display(), %error, "failed to measure free space");
            });
            measured.ok().flatten().unwrap_or(u64::MAX)
        };
        let backend::Size { total_bytes: db_bytes, in_use_bytes } = self.backend.size();
        Space {
            segment_bytes: self.segment_bytes(),
            db_free_bytes: free_bytes(&self.db_dir),
            wal_free_bytes: free_bytes(self.wal.dir()),
            has_next_segment: self.wal.has_next(),
            snapshot_file_bytes: self.snapshot_file_bytes.load(Ordering::Relaxed),
            db_bytes,
            reusable_bytes: db_bytes.saturating_sub(in_use_bytes),
            unused_bytes: db_bytes.saturating_sub(self.backend.live_bytes()),
        }
    }

    /// Frees the space of the next WAL segment for the database, if the two seem to share a volume.
    pub(crate) fn release_next_segment(&self, space: &Space) {
        if space.has_next_segment
            && space.is_one_volume()
            && let Err(error) = self.wal.release()
        {
            tracing::warn!(%error, "failed to remove the reserved WAL segment");
        }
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
    /// Size of the next raft snapshot; zero if the margin of a commit covers it.
    pub snapshot_file_bytes: u64,
    /// Size of the database.
    pub db_bytes: u64,
    /// Its free pages.
    reusable_bytes: u64,
    /// Its free pages, and those that only a later commit will free. Under a NOSPACE alarm, there may be no such commit.
    unused_bytes: u64,
}

impl Space {
    /// Returns the space that clients cannot fill: a quarter of what the database could have, but between a quarter of a segment and one and
    /// a half. That is room for the writes in progress, and to defragment a database that deletions have made small.
    ///
    /// It is less than what a copy of the database leaves free ([`backend::DISK_RESERVE_BYTES`]), so that defragmentations and backups
    /// raise no alarm.
    #[must_use]
    pub fn reserve_bytes(&self) -> u64 {
        reserve_bytes(self.db_free_bytes.saturating_add(self.db_bytes), self.segment_bytes)
    }

    /// Returns the free space that a second database of this size needs, so that it raises no NOSPACE alarm.
    #[must_use]
    pub fn needed_for_copy(db_bytes: u64, free_bytes: u64) -> u64 {
        db_bytes + reserve_bytes(free_bytes.saturating_add(db_bytes), wal::SEGMENT_BYTES)
    }

    /// Returns whether the WAL and the database seem to share a volume.
    fn is_one_volume(&self) -> bool {
        self.wal_free_bytes.abs_diff(self.db_free_bytes) < self.segment_bytes / 16
    }

    /// Returns the free space that the WAL must leave on its volume.
    fn wal_reserve_bytes(&self) -> u64 {
        self.reserve_bytes() + if self.is_one_volume() { self.snapshot_file_bytes } else { 0 }
    }

    /// Returns whether writes must stop, with `uncommitted_bytes` still on their way to the database.
    ///
    /// Free pages count, so that deleting and compacting is enough to go on. But they may be too scattered for large values, so a quarter
    /// of the reserve must be outside the file.
    #[must_use]
    pub fn is_full(&self, uncommitted_bytes: u64) -> bool {
        let reserve_bytes = self.reserve_bytes();
        let unused_bytes = self.unused_bytes.min(reserve_bytes / 4 * 3 + uncommitted_bytes);
        self.db_free_bytes.saturating_add(unused_bytes)
            < reserve_bytes + self.snapshot_file_bytes + uncommitted_bytes
            || (!self.has_next_segment && self.wal_free_bytes < self.segment_bytes / 4)
    }

    /// Returns the free space with which the database's volume and the WAL's accept writes, also after an alarm.
    #[must_use]
    pub fn needed_bytes(&self) -> (u64, u64) {
        (self.reserve_bytes() / 4 * 5 + self.snapshot_file_bytes, self.segment_bytes / 4)
    }

    /// Returns whether there is so much room that an alarm would not come back at once.
    #[must_use]
    pub fn has_room_again(&self) -> bool {
        !self.is_full(self.reserve_bytes() / 4)
    }

    /// Returns the size of the proposals that a member may have in progress. An alarm cannot stop them any more, and those of all members
    /// need space twice: in the WAL and in the database.
    #[must_use]
    pub fn proposed_bytes_max(&self) -> u64 {
        let next_bytes = if self.has_next_segment { self.segment_bytes } else { 0 };
        let wal_bytes = self.wal_free_bytes.saturating_add(next_bytes);
        wal_bytes.min(self.db_free_bytes.saturating_add(self.reusable_bytes)) / 32
    }

    /// Returns whether a deletion with tombstones of this size may be proposed. They may fill their pages only in part.
    #[must_use]
    pub fn fits_tombstones(&self, bytes: u64) -> bool {
        bytes < self.segment_bytes / 16 || self.fits_commit(bytes / 2 * 3)
    }

    /// Returns whether a commit of this size, and a raft snapshot after it, will probably find room.
    pub(crate) fn fits_commit(&self, bytes: u64) -> bool {
        self.db_free_bytes >= self.segment_bytes / 256
            && self.db_free_bytes.saturating_add(self.reusable_bytes)
                >= bytes + self.segment_bytes / 16
    }

    /// Returns whether the next raft snapshot fits. The commit before it waits for the space of a small one.
    pub(crate) fn fits_snapshot(&self) -> bool {
        self.snapshot_file_bytes == 0
            || self.db_free_bytes >= self.snapshot_file_bytes + self.segment_bytes / 16
    }

    /// Returns whether only the last raft snapshot should be kept.
    pub(crate) fn is_short_for_snapshots(&self) -> bool {
        self.wal_excess() > 0
            || self.db_free_bytes < self.reserve_bytes() + 2 * self.snapshot_file_bytes
    }

    /// Returns the number of segments that the WAL should give up, whoever needs them.
    pub(crate) fn wal_excess(&self) -> usize {
        let wanted_bytes = self.wal_reserve_bytes() + MARGIN_SEGMENTS * self.segment_bytes;
        let missing_bytes = wanted_bytes.saturating_sub(self.wal_free_bytes);
        usize::try_from(missing_bytes.div_ceil(self.segment_bytes)).unwrap_or(usize::MAX)
    }

    /// Returns whether the next segment fits beside the reserve.
    pub(crate) fn fits_segment(&self) -> bool {
        self.wal_free_bytes >= self.wal_reserve_bytes() + self.segment_bytes
    }

    /// Returns the size of the entries after which a raft snapshot is due, if `usual_bytes` is that with enough space.
    pub(crate) fn snapshot_bytes(&self, usual_bytes: u64) -> u64 {
        if self.wal_excess() > 0 { usual_bytes.min(self.segment_bytes / 4) } else { usual_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    fn space(free_mb: u64, db_mb: u64, reusable_mb: u64) -> Space {
        Space {
            segment_bytes: wal::SEGMENT_BYTES,
            db_free_bytes: free_mb * MB,
            wal_free_bytes: free_mb * MB,
            has_next_segment: true,
            snapshot_file_bytes: 0,
            db_bytes: db_mb * MB,
            reusable_bytes: reusable_mb * MB,
            unused_bytes: reusable_mb * MB,
        }
    }

    #[test]
    fn wal_shrinks_before_writes_stop_and_writes_stop_before_commits_wait() {
        let state = |free_mb| {
            let space = space(free_mb, 2_000, 0);
            (space.wal_excess(), space.is_full(0), space.fits_commit(0))
        };
        assert_eq!(state(288), (0, false, true));
        assert_eq!(state(96), (3, false, true));
        assert_eq!(state(95), (4, true, true));
        assert_eq!(state(3), (5, true, false));
    }

    #[test]
    fn copy_of_the_database_that_passes_its_own_check_raises_no_alarm() {
        for db_mb in [20, 100, 134, 700, 8_000] {
            let left_mb = db_mb.min(backend::DISK_RESERVE_BYTES / MB);
            assert!(!space(left_mb, db_mb, 0).is_full(MB), "{db_mb} MB");
        }
    }

    #[test]
    fn writes_stop_while_a_large_snapshot_still_fits() {
        let space = |free_mb| Space { snapshot_file_bytes: 100 * MB, ..space(free_mb, 2_000, 0) };
        assert!(!space(196).is_full(0) && space(195).is_full(0));
        assert!(space(110).fits_snapshot() && !space(100).fits_snapshot());
        assert!(Space { wal_free_bytes: u64::MAX, ..space(250) }.is_short_for_snapshots());
        assert_eq!(Space { wal_free_bytes: 300 * MB, ..space(5_000) }.wal_excess(), 0);
    }

    #[test]
    fn small_database_fits_on_a_small_volume() {
        assert!(!space(20, 1, 0).is_full(MB));
        assert!(space(15, 1, 0).is_full(0));
    }

    #[test]
    fn free_pages_make_room_without_a_defragmentation() {
        assert!(space(90, 2_000, 0).is_full(0));
        assert!(!space(90, 2_000, 1_000).is_full(500 * MB));
        assert!(Space { reusable_bytes: 0, ..space(90, 2_000, 1_000) }.has_room_again());
        assert!(space(20, 2_000, 1_000).is_full(0));
    }

    #[test]
    fn wal_on_its_own_volume_is_full_only_without_a_next_segment() {
        let space = Space { wal_free_bytes: 0, ..space(10_000, 1, 0) };
        assert!(!space.is_full(0));
        assert!(Space { has_next_segment: false, ..space }.is_full(0));
    }
}
