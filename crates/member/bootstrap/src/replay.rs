//! Replays archived log entries onto a full backup. The result is an ordinary database, as of the chosen point.
//!
//! ```text
//! full backup ─► Machine::open ─► entries of each segment, up to the target ─► commit ─► database
//! ```
//!
//! The caller downloads the backup into a directory, and passes the segments of a [`Plan`] in order. The revision is compared with
//! the archive's at each time mark and at the end of each segment, so a replay that gets another result than the cluster fails.
//!
//! The flags of the cluster are not archived. Replay does not need them:
//!
//! | Setting | In replay |
//! | --- | --- |
//! | emulated version | That of the full backup, until an entry raises the cluster version beyond it. |
//! | quota | None. It changes no row: writes are refused because of an alarm, which is an entry. |
//! | `--max-learners` | Conf changes are skipped. They change only the members, which a restore replaces. |
//! | shortest TTL of a lease | The default. A member raises shorter TTLs to its own minimum when it starts. |
//! | storing lease checkpoints (3.5) | On if the backup has a stored checkpoint, which a later renewal must be able to clear. |
//!
//! The lessor is never promoted, so no lease expires: expirations are entries.
//!
//! The v2 store follows the database in the backup and in the result (`saved_v2`). Backups of release 0.5.0 and earlier have none. Their v2
//! writes are then dropped: without the earlier users and roles, the later keys would be open to all clients.
//!
//! Memory holds the key index, as in a member, one segment, and about 32 MiB of uncommitted rows. Commits are not synced, and after
//! a failure the database is of no use.

use std::sync::Arc;
use std::time::Duration;

use backend::schema::lease;
use backup_format::{Manifest, Plan, Point, Segment, TIME_ERROR_MAX, Target};
use machine::{Committed, Effect, Machine, Payload, Quota, Version};
use proto::etcdserverpb::AlarmType;
use proto::raftpb;
use raft::EntryKind;
use v2store::Store;
use vfs::Dir;

use crate::RestoreError;
use crate::saved::open_saved;
use crate::saved_v2::{append_v2_store, take_v2_store};

/// Rows are committed when they take this much memory. Large commits rewrite fewer branch pages.
const COMMIT_BYTES: u64 = 32 << 20;
/// Rows in a step of a compaction.
const COMPACTION_ROWS: usize = 10_000;

/// A replay in progress.
#[derive(Debug)]
pub struct Replay {
    dir: Arc<dyn Dir>,
    machine: Machine,
    /// The backup's v2 store, with the entries so far. The machine's own store lacks the earlier data, and the conf changes.
    v2: Option<Store>,
    /// Whether the log has a v2 write, although the backup has no v2 store.
    drops_v2_writes: bool,
    plan: Plan,
    point: Point,
    /// Whether an entry was applied under a NOSPACE alarm.
    was_full: bool,
    /// Whether the machine has applied the entry after a [`Target::Revision`]. That entry is never committed.
    has_passed_revision: bool,
    /// Whether a change of users or roles may have happened just before a [`Target::Time`].
    skips_auth_request: bool,
    /// See [`Replay::keep_changes`].
    changes: Option<Vec<ReplayedChange>>,
}

/// An entry that has changed keys.
#[derive(Debug)]
pub struct ReplayedChange {
    /// The entry's data.
    pub entry: bytes::Bytes,
    /// The first time at which it is known to have been applied.
    pub time: backup_format::Time,
    /// Its changes.
    pub events: Arc<mvcc::EventBatch>,
}

/// The reason why a replay failed.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// The backup is from a newer release.
    #[error(
        "the backup was written by a member of version {version:?}, and this binary supports {}: use a newer one",
        Version::list_emulated("and")
    )]
    Version {
        /// The version in the manifest.
        version: String,
    },
    /// The backup has another state than its manifest says.
    #[error(
        "the backup is at index {index} and revision {revision}, but its manifest has index {} and revision {}",
        expected.index, expected.revision
    )]
    Manifest {
        /// The index of the database.
        index: u64,
        /// The revision of the database.
        revision: i64,
        /// The point in the manifest.
        expected: Point,
    },
    /// The entries gave another result than in the cluster.
    #[error(
        "replay is at revision {revision} after entry {}, but the cluster was at revision {}. If it served with a damaged \
         database, only its data directories have the later writes: try `etcdutl recover --dry-run`, and then `etcdutl defrag --accept-damage`",
        expected.index, expected.revision
    )]
    Diverged {
        /// The revision of the replay.
        revision: i64,
        /// The point in the archive.
        expected: Point,
    },
    /// The segments ended before the target.
    #[error("the archived log ends at {last}, before the requested point")]
    Incomplete {
        /// The last point reached.
        last: Point,
    },
    /// An entry cannot be applied.
    #[error(transparent)]
    Entry(#[from] machine::Fatal),
    /// The backup cannot be opened.
    #[error(transparent)]
    Backup(#[from] RestoreError),
    /// The backup has rows that no member could read.
    #[error(transparent)]
    Rows(#[from] machine::OpenError),
    /// A compaction cannot read a row.
    #[error(transparent)]
    Compaction(#[from] mvcc::StorageError),
    /// The database cannot be read or written.
    #[error(transparent)]
    Backend(#[from] backend::Error),
}

impl ReplayError {
    /// Whether the archive is at fault. Other errors may be local, such as a full disk.
    #[must_use]
    pub fn is_in_archive(&self) -> bool {
        !matches!(self, Self::Backend(_) | Self::Backup(RestoreError::Io { .. }))
    }
}

impl Replay {
    /// Opens the plan's full backup, which is the file [`backend::DB_FILE`] in `dir`, with or without its hash.
    ///
    /// # Errors
    /// The backup cannot be opened, or does not match its manifest.
    pub fn open(dir: &Arc<dyn Dir>, plan: &Plan) -> Result<Self, ReplayError> {
        let manifest = &plan.manifest;
        let Some(version) = Version::parse(&manifest.version).and_then(Version::emulated_for)
        else {
            return Err(ReplayError::Version { version: manifest.version.clone() });
        };
        let v2 = take_v2_store(dir)?;
        let writer = open_saved(dir)?;
        let mut persists_checkpoints = false;
        for lease in lease::all(&writer.view())? {
            persists_checkpoints |= lease?.remaining_ttl > 0;
        }
        let options = machine::Options {
            quota: Quota::from_flag(-1),
            persists_checkpoints,
            ..machine::Options::new(0, version)
        };
        let backend::Consistent { index, term } = writer.consistent();
        let metadata = raftpb::SnapshotMetadata { index, term, ..Default::default() };
        let (machine, compaction) =
            Machine::open(options, writer, &raftpb::Snapshot { data: None, metadata })?;
        let (revision, point) = (machine.revision(), manifest.point);
        if (index, revision) != (point.index, point.revision) {
            return Err(ReplayError::Manifest { index, revision, expected: point });
        }
        let mut replay = Self {
            dir: Arc::clone(dir),
            machine,
            v2,
            drops_v2_writes: false,
            plan: plan.clone(),
            point,
            was_full: false,
            has_passed_revision: false,
            skips_auth_request: false,
            changes: None,
        };
        if let Some(compaction) = compaction {
            replay.compact(compaction)?;
        }
        Ok(replay)
    }

    /// Keeps the changes of keys from now on, until they are [taken](Replay::take_changes).
    pub fn keep_changes(&mut self) {
        self.changes.get_or_insert_default();
    }

    /// Returns the changes that were kept since the last call.
    pub fn take_changes(&mut self) -> Vec<ReplayedChange> {
        self.changes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Applies the entries of the plan's next segment, up to the target.
    ///
    /// # Errors
    /// An entry cannot be applied or gives another revision than in the cluster, or the database cannot be written.
    pub fn apply(&mut self, segment: &Segment) -> Result<(), ReplayError> {
        let entries = self.plan.entries(segment);
        if let Target::Time(time) = self.plan.target
            && let Some(uncertain) =
                segment.marks.iter().rfind(|mark| mark.time.since(time) <= TIME_ERROR_MAX)
        {
            let mut skipped = segment.entries[entries.len()..]
                .iter()
                .take_while(|entry| entry.index.0 <= uncertain.index);
            self.skips_auth_request |= skipped.any(|entry| {
                entry.kind == EntryKind::Normal && machine::is_auth_request(&entry.data)
            });
        }
        self.apply_marked(entries, &segment.marks, segment.name.end)
    }

    /// Applies the next of the entries with which a continuation starts, up to the target.
    ///
    /// # Errors
    /// The same as for [`Replay::apply`].
    pub fn apply_continuation(
        &mut self,
        manifest: &Manifest,
        entries: &[raft::Entry],
    ) -> Result<(), ReplayError> {
        self.apply_marked(entries, &[], manifest.point)
    }

    /// Returns true if the cluster may have changed users or roles after this state and within the target.
    #[must_use]
    pub fn may_lack_auth_changes(&self) -> bool {
        self.skips_auth_request
            || (matches!(self.plan.target, Target::Revision(_)) && !self.has_passed_revision)
    }

    /// Returns true if the cluster had v2 data that the result lacks, because the full backup has no v2 store. `is_v2_used` says that
    /// other backups of the cluster have v2 data.
    #[must_use]
    pub fn lacks_v2_data(&self, is_v2_used: bool) -> bool {
        self.v2.is_none() && self.machine.v2().is_some() && (self.drops_v2_writes || is_v2_used)
    }

    fn apply_marked(
        &mut self,
        entries: &[raft::Entry],
        marks: &[Point],
        end: Point,
    ) -> Result<(), ReplayError> {
        let mut marks = marks.iter().copied().peekable();
        for entry in entries {
            if self.has_passed_revision || self.plan.target == Target::Index(self.point.index) {
                break;
            }
            // Only applying an entry shows whether it takes a revision, so the database is completed first.
            let is_at_revision = self.plan.target == Target::Revision(self.point.revision);
            if is_at_revision {
                self.complete()?;
            }
            let events = self.apply_entry(entry)?;
            let (index, revision) = (self.machine.applied(), self.machine.revision());
            self.has_passed_revision = is_at_revision && revision != self.point.revision;
            if self.has_passed_revision {
                break;
            }
            self.commit_if_due()?;
            while marks.next_if(|mark| mark.index < index).is_some() {}
            let next = marks.peek().copied().unwrap_or(end);
            let differs = |mark: &Point| mark.index == index && mark.revision != revision;
            if let Some(expected) = [next, end].into_iter().find(differs) {
                return Err(ReplayError::Diverged { revision, expected });
            }
            // Entries have no time. The next mark is the earliest time at which this one is known to have been applied.
            self.point = Point { index, revision, time: next.time };
            if let (Some(changes), Some(events)) = (&mut self.changes, events) {
                changes.push(ReplayedChange { entry: entry.data.clone(), time: next.time, events });
            }
        }
        Ok(())
    }

    /// Returns the point that the database is at.
    #[must_use]
    pub fn point(&self) -> Point {
        self.point
    }

    /// Returns true if the cluster was at its quota during the replayed entries. A defragmentation is not an entry, so the
    /// database is still as large as it was then.
    #[must_use]
    pub fn was_full(&self) -> bool {
        self.was_full
    }

    /// Returns the state machine, to read from it. With a [`Target::Revision`], it can be one entry ahead.
    #[must_use]
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// Commits and closes the database, and appends the v2 store, but no hash. The file is not synced.
    ///
    /// # Errors
    /// The target was not reached, or the database cannot be written.
    pub fn finish(mut self) -> Result<Point, ReplayError> {
        let is_complete = match self.plan.target {
            Target::Revision(revision) => self.point.revision == revision,
            Target::Index(index) => self.point.index == index,
            Target::Latest => self.point.index == self.plan.end().index,
            Target::Time(_) => self.point.index >= self.plan.last().point.index,
        };
        if !is_complete {
            return Err(ReplayError::Incomplete { last: self.point });
        }
        if !self.has_passed_revision {
            self.complete()?;
        }
        drop(self.machine);
        if let Some(store) = &self.v2 {
            append_v2_store(&self.dir, store)?;
        }
        Ok(self.point)
    }

    fn complete(&mut self) -> Result<(), ReplayError> {
        // Members change the storage version without an entry. It may be lowered, because a restore begins a new log.
        self.machine.migrate_storage(true)?;
        self.commit()
    }

    fn apply_entry(
        &mut self,
        entry: &raft::Entry,
    ) -> Result<Option<Arc<mvcc::EventBatch>>, ReplayError> {
        self.was_full |= self.machine.alarms().stands(AlarmType::Nospace);
        let payload = match entry.kind {
            EntryKind::Normal if !entry.data.is_empty() => Payload::Raw(entry.data.clone()),
            EntryKind::Normal | EntryKind::ConfChange | EntryKind::ConfChangeV2 => Payload::Empty,
        };
        let committed = Committed { index: entry.index.0, term: entry.term.0, payload };
        // No client waits, so responses get no memory.
        let apply = |machine: &mut Machine| {
            machine.apply_metered(&committed, Duration::ZERO, &|_, _| false)
        };
        let mut applied = apply(&mut self.machine);
        if let Err(machine::Fatal::ClusterVersion { cluster, .. }) = applied
            && let Some(version) = Version::emulated_for(cluster)
        {
            self.machine.upgrade(version);
            applied = apply(&mut self.machine);
        }
        let applied = applied?;
        for effect in applied.effects {
            if let Effect::Compact(compaction) = effect {
                self.compact(compaction)?;
            }
        }
        self.apply_to_v2(entry)?;
        Ok(applied.events)
    }

    fn apply_to_v2(&mut self, entry: &raft::Entry) -> Result<(), ReplayError> {
        if self.machine.v2().is_none() {
            // The members have dropped their v2 stores in the upgrade to 3.6.
            self.v2 = None;
        } else if let Some(store) = &mut self.v2 {
            let committed = Committed::from_entry(raft::codec::entry_to_proto(entry))?;
            machine::replay_on_v2(store, committed)?;
        } else if entry.kind == EntryKind::Normal {
            self.drops_v2_writes |= machine::is_v2_write(&entry.data);
        }
        Ok(())
    }

    fn compact(&mut self, mut compaction: mvcc::Compaction) -> Result<(), ReplayError> {
        while compaction.step(COMPACTION_ROWS)?.apply(self.machine.writer()).is_continue() {
            self.commit_if_due()?;
        }
        Ok(())
    }

    fn commit_if_due(&mut self) -> Result<(), ReplayError> {
        let writer = self.machine.writer();
        // A pending change takes memory even if it has no value, as a deletion does.
        let bytes = writer.pending_bytes().saturating_add(writer.pending_ops().saturating_mul(64));
        if bytes >= COMMIT_BYTES { self.commit() } else { Ok(()) }
    }

    fn commit(&mut self) -> Result<(), ReplayError> {
        if let Some(job) = self.machine.writer().take_commit() {
            job.run()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
