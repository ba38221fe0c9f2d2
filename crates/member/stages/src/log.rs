//! The log writer: makes all waiting writes to the log durable, with one write and one fdatasync.
//!
//! Raft snapshots are recorded here too: a snapshot file counts only when the log has a record of it. Then the log
//! releases the segments that the snapshot covers, and `purge` decides when they are removed.
//!
//! Space is reserved before a write. On a full volume, writes wait in order and are tried again. To the other stages that is a stalled
//! disk: the member acknowledges nothing more, and its memory stays bounded.
//!
//! Databases that came with the leader's snapshots stay until the state machine has installed them: the log may be at a later
//! snapshot already ([`crate::commit`] removes them).

mod purge;

use std::sync::Arc;
use std::time::Duration;

use proto::{raftpb, walpb};
use raft::{Append, HardState, LogIndex, Message};
use vfs::Dir;
use wal::{Batch, Wal};

use crate::space::RETRY;
use crate::{Environment, LogWrite, Volumes, snapshot_file};
use purge::Purger;

/// Most bytes that the record of an entry adds to its data. A hard state is not larger.
const RECORD_BYTES: usize = 64;

/// Enough for the record of a raft snapshot. Writes leave room for two, because that record lets the WAL shrink.
const SNAPSHOT_RECORD_BYTES: u64 = 256;

/// Work for the log writer.
#[derive(Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "nearly all values are the large variant; a box would cost each an allocation"
)]
pub enum LogWork {
    /// Make this durable, and give it back to raft with [`raft_driver::Input::Persisted`].
    Write(Append),
    /// Only the commit index has changed, and all earlier writes were given back. Nothing waits for this, so it goes with the next write.
    Commit(HardState),
    /// The file of a raft snapshot is complete: record the snapshot.
    RecordSnapshot(walpb::Snapshot),
    /// Keep the entries after this one although a snapshot covers them, because a follower lacks them. Replaces the last such order.
    Hold(Option<LogIndex>),
}

/// Where the files are, and how many stay.
#[derive(Debug)]
pub struct LogFiles {
    /// The directory that holds the log's directory.
    pub parent: Arc<dyn Dir>,
    /// The name of the log's directory.
    pub name: String,
    /// Segments that stay although a snapshot covers them; 0 for all.
    pub segments_max: usize,
    /// Size of the segments that may stay for a follower, in addition to twice the size of the database.
    pub held_bytes: u64,
    /// Measures the free space.
    pub volumes: Volumes,
    /// The directory of the raft snapshots.
    pub snap_dir: Arc<dyn Dir>,
    /// Raft snapshots that stay.
    pub snapshots_max: usize,
    /// Shortest time between two searches for files to remove. etcd has 30 seconds.
    pub purge_interval: Duration,
}

/// Owns the log. See the [module's documentation](self).
#[derive(Debug)]
pub struct LogWriter {
    wal: Wal,
    purger: Purger,
    /// Writes to be made durable.
    writes: Vec<Append>,
    /// When to try again, if they wait for space.
    retry_at: Option<Duration>,
    /// The last snapshot to be recorded. It covers what an earlier one does.
    snapshot: Option<walpb::Snapshot>,
    /// Kept between calls for its memory.
    records: Vec<raftpb::Entry>,
}

impl LogWriter {
    /// Makes the writer of an open log.
    #[must_use]
    pub fn new(wal: Wal, files: LogFiles, now: Duration) -> Self {
        Self {
            purger: Purger::new(files, &wal, now),
            wal,
            writes: Vec::new(),
            retry_at: None,
            snapshot: None,
            records: Vec::new(),
        }
    }

    pub(crate) fn volumes(&self) -> &Volumes {
        &self.purger.files.volumes
    }

    /// Adds work, to be done by [`LogWriter::write`] and then [`LogWriter::record_snapshot`].
    pub fn push(&mut self, work: LogWork) {
        match work {
            LogWork::Write(append) => self.writes.push(append),
            LogWork::Commit(state) => {
                let hard_state = Some(raft::codec::hard_state_to_proto(&state));
                self.wal.stage(&Batch { entries: &[], hard_state });
            }
            // This snapshot only covers entries that are already written, so it may wait for the writes that gathered with it.
            LogWork::RecordSnapshot(snapshot) => self.snapshot = Some(snapshot),
            LogWork::Hold(after) => self.purger.hold(after),
        }
    }

    /// Returns how many writes wait.
    #[must_use]
    pub fn pending_writes(&self) -> usize {
        self.writes.len()
    }

    /// Makes all writes that find space durable and adds them to `persisted`, in order. `is_alone`: the member leads a cluster of one, so its entries are
    /// committed as soon as they are durable. Their commit index is written with them, for a start with `--force-new-cluster` and for
    /// other tools, which discard what may not be committed.
    ///
    /// # Errors
    /// The log cannot be written. What is on the disk is unknown, so nothing may follow.
    pub fn write(
        &mut self,
        is_alone: bool,
        env: &mut impl Environment,
        persisted: &mut Vec<Append>,
    ) -> Result<(), wal::Error> {
        if self.writes.is_empty() {
            return Ok(());
        }
        let begin = env.now();
        if self.retry_at.is_some_and(|at| begin < at) {
            return Ok(());
        }
        let mut count = self.writes.len();
        while count > 0 && !self.make_room(count, env)? {
            count /= 2;
        }
        let waits = count < self.writes.len();
        if std::mem::replace(&mut self.retry_at, waits.then_some(begin + RETRY)).is_some() != waits
        {
            self.purger.files.volumes.set_wal_waits(waits);
        }
        if count == 0 {
            return Ok(());
        }
        let mut received = None;
        for append in &self.writes[..count] {
            if let Some(snapshot) = &append.snapshot {
                // Write the earlier appends first, so that they stay before the snapshot.
                self.wal.commit()?;
                // The leader's snapshot takes the place of the log so far. Its file and its database lie ready.
                let raftpb::SnapshotMetadata { conf_state, index, term } =
                    raft::codec::snapshot_to_proto(snapshot).metadata;
                tracing::info!(
                    snapshot_index = index,
                    snapshot_term = term,
                    "saved received snapshot"
                );
                let conf_state = Some(conf_state);
                self.wal.save_snapshot(&walpb::Snapshot { index, term, conf_state })?;
                received = Some(index);
                // The record of a snapshot counts only with a commit index that covers it. It has to be durable before entries
                // follow: if a power cut kept these and not the commit index, the log would have a gap.
                if let Some(hard_state) = &append.hard_state {
                    let hard_state = raft::codec::hard_state_to_proto(hard_state);
                    let hard_state = Some(raftpb::HardState { commit: index, ..hard_state });
                    self.wal.stage(&Batch { entries: &[], hard_state });
                    self.wal.sync()?;
                }
            }
            self.records.clear();
            self.records.extend(append.entries.iter().map(raft::codec::entry_to_proto));
            let mut hard_state = append.hard_state.as_ref().map(raft::codec::hard_state_to_proto);
            if is_alone {
                let known = self.wal.hard_state();
                let last = self.records.last().map_or(0, |entry| entry.index);
                let state = hard_state.get_or_insert(known);
                state.commit = state.commit.max(known.commit).max(last);
                hard_state = hard_state.filter(|state| *state != known);
            }
            self.wal.stage(&Batch { entries: &self.records, hard_state });
        }
        // The payloads are shared with the raft core, which could not free them if they stayed here.
        self.records.clear();
        let bytes = self.wal.staged_bytes() as u64;
        let encoded = env.now();
        if let Some(index) = received {
            self.wal.sync()?;
            self.release_to(index);
        }
        let written = self.wal.commit()?;
        self.purger.files.volumes.set_wal_unused(self.wal.unused_bytes());
        let write = LogWrite {
            bytes,
            encoding: encoded.saturating_sub(begin),
            writing: env.now().saturating_sub(encoded),
            is_synced: written.synced,
        };
        env.log_written(&self.writes[..count], &write);
        if written.cut {
            self.purger.segment_began();
        }
        persisted.extend(self.writes.drain(..count));
        Ok(())
    }

    /// Reserves space for the first `count` writes, and saves the files of their snapshots. Returns false if the volume is full.
    fn make_room(&mut self, count: usize, env: &mut impl Environment) -> Result<bool, wal::Error> {
        let writes = &self.writes[..count];
        let entries = writes.iter().flat_map(|append| &append.entries);
        let bytes = entries.map(|entry| entry.data.len() + RECORD_BYTES).sum::<usize>()
            + count * RECORD_BYTES;
        let records = 2 + writes.iter().filter(|append| append.snapshot.is_some()).count() as u64;
        if !self.reserve(bytes as u64 + records * SNAPSHOT_RECORD_BYTES)? {
            return Ok(false);
        }
        let snapshots = self.writes[..count].iter().filter_map(|append| append.snapshot.as_ref());
        for snapshot in snapshots.map(raft::codec::snapshot_to_proto) {
            if !snapshot_file::save(
                &self.purger.files.snap_dir,
                &self.purger.files.volumes,
                &snapshot,
                env,
            )? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reserves space in the WAL. If the current segment cannot grow, the next one begins.
    fn reserve(&mut self, bytes: u64) -> Result<bool, wal::Error> {
        if bytes <= self.wal.unused_bytes() && self.wal.reserve(bytes)? {
            return Ok(true);
        }
        // A segment that has begun cannot shrink, and the old one is purged only after a commit. So the database gets its reserve now.
        let volumes = &self.purger.files.volumes;
        let space = volumes.space();
        if let Some(missing_bytes) = space.wal_reserve_bytes().checked_sub(space.wal_free_bytes) {
            volumes.shrink_next_segment(&space, missing_bytes);
        }
        if self.wal.reserve(bytes)? {
            return Ok(true);
        }
        if self.wal.cut_early()? {
            self.purger.files.volumes.set_wal_unused(self.wal.unused_bytes());
            self.purger.segment_began();
        } else if !self.wal.preallocator().release()? {
            return Ok(false);
        }
        self.wal.reserve(bytes)
    }

    /// Returns when the next turn is due, if no work comes before: to repeat writes, or to look at the free space.
    #[must_use]
    pub fn deadline(&self, now: Duration) -> Option<Duration> {
        self.retry_at.or(self.purger.deadline(now))
    }

    /// Records the snapshot whose file is complete, if there is one, and removes files that are no longer needed. Call it
    /// when the writes are reported: this takes a while.
    ///
    /// # Errors
    /// As [`LogWriter::write`], or files cannot be removed.
    pub fn record_snapshot(&mut self, env: &mut impl Environment) -> Result<(), wal::Error> {
        // The record counts only with a commit index that covers it, which may be among the writes that wait.
        let (has_writes, commit) = (!self.writes.is_empty(), self.wal.hard_state().commit);
        if self.snapshot.as_ref().is_some_and(|snapshot| !has_writes || snapshot.index <= commit)
            && self.reserve(SNAPSHOT_RECORD_BYTES)?
            && let Some(snapshot) = self.snapshot.take()
        {
            // The record first: without it, the removal of older files could take the last snapshot that has one.
            self.wal.save_snapshot(&snapshot)?;
            self.release_to(snapshot.index);
        }
        self.purger.run(&self.wal, env)
    }

    /// Returns whether [`LogWriter::record_snapshot`] has anything to do.
    #[must_use]
    pub fn has_snapshot_work(&self, env: &impl Environment) -> bool {
        self.snapshot.is_some() || self.purger.is_due(env.now())
    }

    /// Releases the segments that a snapshot covers, so that they can be removed.
    fn release_to(&mut self, index: u64) {
        self.wal.release_to(index);
        self.purger.snapshot_recorded(index);
    }

    /// Whether records wait for the next write, because only the commit index has changed.
    #[must_use]
    pub fn has_staged(&self) -> bool {
        self.wal.staged_bytes() > 0 && self.retry_at.is_none()
    }

    /// Writes these records without making them durable. Call it when no other write follows soon: the log of a process that is killed then
    /// has its commit index.
    ///
    /// # Errors
    /// As [`LogWriter::write`].
    pub fn write_staged(&mut self) -> Result<(), wal::Error> {
        if self.reserve(0)? { self.wal.write_staged() } else { Ok(()) }
    }

    /// Returns a handle with which another thread makes the next segment ready.
    #[must_use]
    pub fn preallocator(&self) -> wal::Preallocator {
        self.wal.preallocator()
    }

    /// Makes everything durable and gives up the locks.
    ///
    /// # Errors
    /// As [`LogWriter::write`].
    pub fn close(self) -> Result<(), wal::Error> {
        self.wal.close()
    }
}

/// Takes the votes and acknowledgements out of durable writes, so that the log writer can send them. Queue the writes for the
/// node loop first: it must see a write before any answer to its responses.
pub fn take_responses(persisted: &mut [Append]) -> Vec<Message> {
    persisted.iter_mut().flat_map(|append| append.responses.drain(..)).collect()
}
