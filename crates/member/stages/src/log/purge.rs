//! Decides which WAL segments and raft snapshots stay, and when the next segment is reserved.
//!
//! The WAL keeps the segments after the last raft snapshot in any case. Of the older ones it keeps, as far as
//! [free space](crate::space) allows:
//! - enough to have [`LogFiles::segments_max`];
//! - those that a follower needs, up to twice the size of the database plus [`LogFiles::held_bytes`]. A link that is faster than the
//!   writes carries a database before as many bytes are written, so the follower can then catch up.
//!
//! Unneeded files are removed some time later, as in etcd, because backups are made by copying the directory. That does not apply if the
//! WAL has two segments too many, or space is short. The segments of a [damaged WAL](crate::heal) never stay.

use std::time::Duration;

use raft::LogIndex;
use wal::Wal;

use super::LogFiles;
use crate::Environment;
use crate::space::Space;

/// Longest time between two looks at the free space. Other processes may fill the volume too.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// See the [module's documentation](self).
#[derive(Debug)]
pub(super) struct Purger {
    pub(super) files: LogFiles,
    /// The entry after which a follower needs all entries.
    needed_after: Option<LogIndex>,
    /// The largest size of the database since a follower has needed old segments. A defragmentation does not shorten its transfer.
    db_bytes: u64,
    /// The index of the last recorded snapshot, if older snapshot files may still be there.
    snapshot: Option<u64>,
    /// Whether there may be files to remove.
    is_wanted: bool,
    next_check: Duration,
    /// Whether the free space could be measured at the last check.
    is_measured: bool,
    /// When files were last removed; at first, when the member started.
    purged_at: Duration,
}

impl Purger {
    pub(super) fn new(files: LogFiles, wal: &Wal, now: Duration) -> Self {
        let purger = Self {
            files,
            needed_after: None,
            db_bytes: 0,
            snapshot: None,
            is_wanted: false,
            next_check: Duration::ZERO,
            is_measured: false,
            purged_at: now,
        };
        // After an error, the first check fails too.
        purger.report_segments(wal.segment_indexes().map_or(0, |indexes| indexes.len()));
        purger
    }

    fn report_segments(&self, count: usize) {
        let is_purged = self.files.segments_max > 0;
        self.files.volumes.set_old_segments(if is_purged { count.saturating_sub(1) } else { 0 });
    }

    /// Returns when an idle log writer should check again.
    pub(super) fn deadline(&self, now: Duration) -> Option<Duration> {
        self.is_measured.then_some(now + CHECK_INTERVAL)
    }

    pub(super) fn hold(&mut self, needed_after: Option<LogIndex>) {
        self.needed_after = needed_after;
        self.is_wanted = true;
        if needed_after.is_none() {
            self.db_bytes = 0;
        }
    }

    pub(super) fn snapshot_recorded(&mut self, index: u64) {
        self.snapshot = Some(index);
        self.is_wanted = true;
        self.next_check = Duration::ZERO;
    }

    pub(super) fn segment_began(&mut self) {
        self.is_wanted = true;
        self.next_check = Duration::ZERO;
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        now >= self.next_check
    }

    /// Removes files, and asks for the next segment, if it is time.
    pub(super) fn run(&mut self, wal: &Wal, env: &mut impl Environment) -> Result<(), wal::Error> {
        let now = env.now();
        if !self.is_due(now) {
            return Ok(());
        }
        self.next_check = now + CHECK_INTERVAL.min(self.files.purge_interval);
        let replaced = wal.purge_replaced()?;
        if !replaced.is_empty() {
            replaced.iter().for_each(|segment| tracing::info!(path = segment.name, "purged"));
            env.segments_purged(replaced);
        }

        let mut space = self.measure_space();
        let is_short = space.wal_excess() > 0;
        if space.is_short_for_snapshots() {
            // Zero keeps all.
            self.purge_snapshots(self.files.snapshots_max.min(1))?;
        }
        if !self.is_wanted && !space.wants_segment() && !is_short {
            return Ok(());
        }

        let is_time = self.is_wanted && now >= self.purged_at + self.files.purge_interval;
        self.purge_segments(wal, &space, is_time, env)?;
        if is_time || is_short {
            self.is_wanted = false;
            self.purged_at = now;
            self.purge_snapshots(self.files.snapshots_max)?;
        }

        if is_short {
            space = self.files.volumes.space();
        }
        // The reservation is missing after a cut, and after a full volume has taken its space.
        if space.wants_segment() {
            env.segment_wanted();
        }
        Ok(())
    }

    /// Returns the free space, and notes what follows from it for later checks and for the other stages.
    fn measure_space(&mut self) -> Space {
        let space = self.files.volumes.space();
        self.is_measured = space.is_known();
        self.files.volumes.set_wal_purged_early(match self.files.segments_max {
            0 => false,
            1 => true,
            _ => !space.fits_old_segment(),
        });
        if self.needed_after.is_some() {
            self.db_bytes = self.db_bytes.max(space.db_bytes);
        }
        space
    }

    /// Removes the surplus segments. Unless space is short, a single one stays until `is_time`.
    ///
    /// Example: five segments are to be kept. A sixth stays until the purge interval has passed. With a seventh, both go at once.
    fn purge_segments(
        &self,
        wal: &Wal,
        space: &Space,
        is_time: bool,
        env: &mut impl Environment,
    ) -> Result<(), wal::Error> {
        let indexes = wal.segment_indexes()?;
        let keep = self.segments_to_keep(&indexes, space);
        let is_short = space.wal_excess() > 0;
        let tolerated = if is_short { keep } else { keep + 1 };
        let mut count = indexes.len();
        if is_time || count > tolerated {
            let segments = wal::purge(&self.files.parent, &self.files.name, keep)?;
            segments.iter().for_each(|segment| tracing::info!(path = segment.name, "purged"));
            count -= segments.len();
            if is_short {
                // The space is needed now.
                drop(segments);
            } else if !segments.is_empty() {
                env.segments_purged(segments);
            }
        }
        self.report_segments(count);
        Ok(())
    }

    /// `indexes` are the first indexes of the segments, oldest first.
    fn segments_to_keep(&self, indexes: &[u64], space: &Space) -> usize {
        if self.files.segments_max == 0 {
            return indexes.len();
        }
        let wanted = self.files.segments_max.max(self.segments_for_follower(indexes));
        let fitting = indexes.len().saturating_sub(space.wal_excess());
        wanted.min(fitting).max(1)
    }

    /// Returns the number of segments that a follower needs. Returns 0 if the WAL lacks its next entry, or if they exceed the budget.
    ///
    /// Example: the segments begin at the entries 1, 100 and 200. A follower that has entry 150 needs the last two.
    fn segments_for_follower(&self, indexes: &[u64]) -> usize {
        let Some(after) = self.needed_after else { return 0 };
        let Some(oldest) = indexes.iter().rposition(|first| *first <= after.next().0) else {
            return 0;
        };
        let needed = indexes.len() - oldest;
        let needed_bytes = needed as u64 * self.files.volumes.segment_bytes();
        let budget_bytes = self.files.held_bytes.saturating_add(2 * self.db_bytes);
        if needed_bytes <= budget_bytes { needed } else { 0 }
    }

    fn purge_snapshots(&mut self, keep: usize) -> Result<(), wal::Error> {
        let Some(index) = self.snapshot.take() else { return Ok(()) };
        let names = wal::snap::purge(&self.files.snap_dir, keep, index)?;
        names.iter().for_each(|name| tracing::info!(path = name, "purged"));
        Ok(())
    }
}
