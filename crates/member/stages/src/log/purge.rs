//! Decides which WAL segments and raft snapshots stay, and when the next segment is reserved.
//!
//! The WAL keeps the segments after the last raft snapshot in any case. Of the older ones it keeps, as far as
//! [free space](crate::space) allows:
//! - enough to have [`LogFiles::segments_max`];
//! - those that a follower needs, up to twice the size of the database plus [`LogFiles::held_bytes`]. A link that is faster than the
//!   writes carries a database before as many bytes are written, so the follower can then catch up.
//!
//! The purger also tells raft which of those entries a follower should get instead of the database: as many as are cheaper to send.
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

/// Bytes of a database that a follower receives and loads in the time in which it applies a small entry. An estimate, not a measurement.
const DB_BYTES_PER_ENTRY: u64 = 1024;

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
        purger.report_segments(
            &wal.segment_indexes().unwrap_or_default(),
            wal,
            &purger.files.volumes.space(),
        );
        purger
    }

    /// Reports the WAL's segments, by their first indexes.
    fn report_segments(&self, indexes: &[u64], wal: &Wal, space: &Space) {
        let volumes = &self.files.volumes;
        let sizes = (space.db_bytes, volumes.quota_bytes().unwrap_or(u64::MAX));
        volumes.set_wal_serves_after(match self.files.extends_catch_up {
            true => cheaper_after(indexes, wal.last_index(), sizes, volumes.segment_bytes()),
            false => u64::MAX,
        });
        let is_purged = self.files.segments_max > 0;
        volumes.set_old_segments(if is_purged { indexes.len().saturating_sub(1) } else { 0 });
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
        self.report_segments(&indexes[indexes.len() - count..], wal, &space);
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

/// Returns the entry after which the WAL has all entries, and they cost a follower less than the database, in number and in bytes.
///
/// A follower that runs etcd or retcd 0.4 applies them faster than it compacts. So they must also fit into the quota, at twice their size.
fn cheaper_after(
    indexes: &[u64],
    last_index: u64,
    (db_bytes, quota_bytes): (u64, u64),
    segment_bytes: u64,
) -> u64 {
    let bytes = db_bytes.max(segment_bytes).min(quota_bytes.saturating_sub(db_bytes) / 2);
    let segments = usize::try_from(bytes / segment_bytes).unwrap_or(usize::MAX);
    let first = indexes.get(indexes.len().saturating_sub(segments)).copied().unwrap_or(u64::MAX);
    first.saturating_sub(1).max(last_index.saturating_sub(db_bytes / DB_BYTES_PER_ENTRY))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Files, Frozen};

    /// Returns the entry after which a follower is served from the WAL, before and after the first of three segments is purged.
    fn serves_after(extends_catch_up: bool) -> [u64; 2] {
        let Files { dir, snap, mut wal, volumes, .. } = Files::new();
        for index in 1..=5 {
            let data = Some(vec![0; 600_000].into());
            let entry = proto::raftpb::Entry { index, term: 2, data, r#type: 0 };
            wal.append(&wal::Batch { entries: &[entry], hard_state: None }).unwrap();
        }
        assert_eq!(wal.segment_indexes().unwrap(), [0, 3, 5]);
        let files = LogFiles {
            parent: dir,
            name: "wal".to_owned(),
            segments_max: 2,
            held_bytes: 0,
            extends_catch_up,
            volumes: volumes.clone(),
            snap_dir: snap,
            snapshots_max: 1,
            purge_interval: Duration::ZERO,
        };
        let mut purger = Purger::new(files, &wal, Duration::ZERO);
        let before = volumes.wal_serves_after();
        purger.segment_began();
        purger.run(&wal, &mut Frozen).unwrap();
        assert_eq!(volumes.wal_serves_after(), before, "nothing was purged");
        wal.release_to(5);
        purger.snapshot_recorded(5);
        purger.run(&wal, &mut Frozen).unwrap();
        assert_eq!(wal.segment_indexes().unwrap(), [3, 5]);
        [before, volumes.wal_serves_after()]
    }

    #[test]
    fn wal_serves_followers_only_if_the_settings_allow_it() {
        assert_eq!(serves_after(true), [4, 4]);
        assert_eq!(serves_after(false), [u64::MAX; 2]);
    }

    #[test]
    fn wal_serves_what_it_has_unless_the_database_is_cheaper() {
        const MB: u64 = 1 << 20;
        let indexes = [1001, 2001, 3001, 4001, 5001];
        for (db_bytes, expected) in
            [(8000 * MB, 1000), (191 * MB, 4000), (10 * MB, 5000), (MB / 4, 5244), (0, 5500)]
        {
            let after = cheaper_after(&indexes, 5500, (db_bytes, u64::MAX), 64 * MB);
            assert_eq!(after, expected, "{db_bytes}");
        }
        let within = |quota_mb| cheaper_after(&indexes, 5500, (1000 * MB, quota_mb * MB), 64 * MB);
        assert_eq!([2000, 1256, 1128].map(within), [1000, 4000, 5000]);
        assert!(within(1127) > 5500 && within(900) > 5500);
    }
}
