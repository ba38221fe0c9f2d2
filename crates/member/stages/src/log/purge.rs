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
        (self.is_wanted, self.next_check) = (true, Duration::ZERO);
    }

    pub(super) fn segment_began(&mut self) {
        (self.is_wanted, self.next_check) = (true, Duration::ZERO);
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
        let mut space = self.files.volumes.space();
        self.is_measured = space.is_known();
        self.files.volumes.set_wal_purged_early(match self.files.segments_max {
            0 => false,
            1 => true,
            _ => !space.fits_old_segment(),
        });
        if self.needed_after.is_some() {
            self.db_bytes = self.db_bytes.max(space.db_bytes);
        }
        let is_short = space.wal_excess() > 0;
        if space.is_short_for_snapshots() {
            // Zero keeps all.
            self.purge_snapshots(self.files.snapshots_max.min(1))?;
        }
        if !self.is_wanted && !space.wants_segment() && !is_short {
            return Ok(());
        }
        let indexes = wal.segment_indexes()?;
        let (mut count, keep) = (indexes.len(), self.segments_to_keep(&indexes, &space));
        let is_time = self.is_wanted && now >= self.purged_at + self.files.purge_interval;
        if is_time || count > keep + usize::from(!is_short) {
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
        if is_time || is_short {
            (self.is_wanted, self.purged_at) = (false, now);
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

    /// `indexes` are the first indexes of the segments, oldest first.
    fn segments_to_keep(&self, indexes: &[u64], space: &Space) -> usize {
        if self.files.segments_max == 0 {
            return indexes.len();
        }
        let budget_bytes = self.files.held_bytes.saturating_add(2 * self.db_bytes);
        let segment_bytes = self.files.volumes.segment_bytes();
        let needed = self
            .needed_after
            .and_then(|after| indexes.iter().rposition(|first| *first <= after.next().0))
            .map(|first| indexes.len() - first)
            .filter(|needed| *needed as u64 * segment_bytes <= budget_bytes);
        let wanted = self.files.segments_max.max(needed.unwrap_or(0));
        wanted.min(indexes.len().saturating_sub(space.wal_excess())).max(1)
    }

    fn purge_snapshots(&mut self, keep: usize) -> Result<(), wal::Error> {
        let Some(index) = self.snapshot.take() else { return Ok(()) };
        let names = wal::snap::purge(&self.files.snap_dir, keep, index)?;
        names.iter().for_each(|name| tracing::info!(path = name, "purged"));
        Ok(())
    }
}
