//! The apply stage's part in the [budget of disk space](crate::space): raft snapshots by size, the NOSPACE alarm, and commits that wait.
//!
//! The stage measures before each commit, and between commits after every few megabytes of entries.

use std::time::Duration;

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};

use super::{ApplyStage, Output};
use crate::{Environment, Space, Volumes};

/// Approximate size of an entry's records in the WAL without its data, including a hard state.
const RECORD_BYTES: u64 = 64;

/// Measurements for each WAL segment's worth of entries.
const CHECKS_PER_SEGMENT: u64 = 16;

/// Bytes that a byte of a v2 request may add to a raft snapshot: it is escaped for JSON, and stored as a value and in an event.
const SNAPSHOT_GROWTH_MAX: u64 = 12;

/// Time after which a commit that has found no room is tried again.
const RETRY: Duration = Duration::from_millis(200);

/// The sizes that decide when the stage measures free space and takes a snapshot.
#[derive(Debug)]
pub(super) struct DiskSpace {
    volumes: Volumes,
    /// Size of the entries since the last raft snapshot.
    wal_bytes: u64,
    /// The size at which the next one is due.
    snapshot_bytes: u64,
    /// The index at which a snapshot was last skipped for lack of space.
    skipped_at: u64,
    /// Size of the entries since the last measurement.
    unmeasured_bytes: u64,
    retry_at: Option<Duration>,
}

impl DiskSpace {
    pub(super) fn new(volumes: Volumes, wal_bytes: u64, snapshot_bytes: u64) -> Self {
        Self {
            volumes,
            wal_bytes,
            snapshot_bytes,
            skipped_at: 0,
            unmeasured_bytes: u64::MAX,
            retry_at: None,
        }
    }

    pub(super) fn measure(&self) -> Space {
        self.volumes.space()
    }

    /// Measures with the present size of a raft snapshot. That encodes the v2 store, which may take long.
    fn measure_with_snapshot(&self, machine: &machine::Machine) -> Space {
        self.volumes.plan_snapshot(file_bytes(&machine.snapshot()));
        self.measure()
    }

    pub(super) fn count_entry(&mut self, data_bytes: usize) {
        let bytes = RECORD_BYTES + data_bytes as u64;
        self.wal_bytes += bytes;
        self.unmeasured_bytes = self.unmeasured_bytes.saturating_add(bytes);
    }

    pub(super) fn snapshot_taken(&mut self, file_bytes: usize) {
        self.volumes.plan_snapshot(file_bytes);
        self.wal_bytes = 0;
    }

    /// Returns when to try again, if a commit waits for space.
    pub(super) fn retry_at(&self) -> Option<Duration> {
        self.retry_at
    }
}

/// Returns the approximate size of a raft snapshot's file.
pub(super) fn file_bytes(snapshot: &proto::raftpb::Snapshot) -> usize {
    snapshot.data.as_ref().map_or(0, bytes::Bytes::len)
}

impl<W> ApplyStage<W> {
    /// Asks for a raft snapshot if the entries up to `last` are enough, by count or by size.
    ///
    /// Its file contains the whole v2 store. The reserve has space for a file like the last one, so the snapshot has to be skipped only if
    /// that store has grown, or another process has taken the space.
    pub(super) fn want_snapshot_if_due(&mut self, last: u64, env: &mut impl Environment) {
        let disk = &mut self.disk_space;
        let count = last.saturating_sub(self.last_snapshot.max(disk.skipped_at));
        let is_due = count > self.policy.snapshot_count || disk.wal_bytes >= disk.snapshot_bytes;
        if self.is_snapshot_wanted || !is_due {
            return;
        }
        let mut space = disk.measure();
        if space.db_free_bytes / SNAPSHOT_GROWTH_MAX < space.snapshot_file_bytes + disk.wal_bytes {
            space = disk.measure_with_snapshot(&self.machine);
        }
        self.is_snapshot_wanted = space.fits_snapshot();
        if !self.is_snapshot_wanted {
            env.snapshot_skipped(space.snapshot_file_bytes);
            (disk.wal_bytes, disk.skipped_at) = (0, last);
        }
    }

    /// Returns the size of the next commit. The tombstones of a large deletion may not fit. A compaction drops them from the commit, which
    /// waits for its end.
    pub(super) fn commit_bytes(&mut self) -> u64 {
        match self.is_compacting() {
            true => self.machine.writer().pending_bytes(),
            false => self.machine.writer().commit_bytes(),
        }
    }

    pub(super) fn check_space_if_due(
        &mut self,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) {
        let DiskSpace { volumes, unmeasured_bytes, .. } = &self.disk_space;
        if *unmeasured_bytes >= volumes.segment_bytes() / CHECKS_PER_SEGMENT {
            self.check_space(env, output);
        }
    }

    /// Returns whether the next commit may begin. A commit that ran out of space would stop the member.
    pub(super) fn has_space_for_commit(
        &mut self,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> bool {
        let now = env.now();
        if self.disk_space.retry_at.is_some_and(|at| now < at) {
            return false;
        }
        let space = self.check_space(env, output);
        let fits = space.fits_commit(self.commit_bytes());
        if !fits {
            self.disk_space.volumes.release_next_segment(&space);
        }
        if fits == self.disk_space.retry_at.is_some() {
            env.commits_wait_for_space(!fits);
        }
        self.disk_space.retry_at = (!fits).then_some(now + RETRY);
        fits
    }

    /// Measures, and raises this member's NOSPACE alarm if a volume is nearly full.
    fn check_space(&mut self, env: &mut impl Environment, output: &mut Output<W>) -> Space {
        let mut space = self.disk_space.measure();
        env.space_measured(&space);
        self.disk_space.unmeasured_bytes = 0;
        self.disk_space.snapshot_bytes = space.snapshot_bytes(self.policy.snapshot_bytes);
        let uncommitted_bytes = self.machine.writer().uncommitted_bytes();
        if !space.is_full(uncommitted_bytes) || self.over_quota.is_some() {
            return space;
        }
        let (member_id, alarm) = (self.machine.member_id(), AlarmType::Nospace.into());
        let is_member = self.machine.membership().member(member_id).is_some();
        let raised = self.machine.alarms().list(alarm);
        if !is_member || raised.iter().any(|raised| raised.member_id == member_id) {
            return space;
        }
        // The v2 store may have shrunk since the last snapshot.
        if space.snapshot_file_bytes > 0 {
            space = self.disk_space.measure_with_snapshot(&self.machine);
        }
        if space.is_full(uncommitted_bytes) {
            env.volume_full(&space);
            let action = AlarmAction::Activate.into();
            self.raise_alarm(AlarmRequest { action, member_id, alarm }, None, env, output);
        }
        space
    }
}
