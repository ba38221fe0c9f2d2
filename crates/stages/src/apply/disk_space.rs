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
    /// Size of the entries since the last measurement.
    unmeasured_bytes: u64,
    retry_at: Option<Duration>,
}

impl DiskSpace {
    pub(super) fn new(volumes: Volumes, wal_bytes: u64, snapshot_bytes: u64) -> Self {
        Self { volumes, wal_bytes, snapshot_bytes, unmeasured_bytes: u64::MAX, retry_at: None }
    }

    pub(super) fn count_entry(&mut self, data_bytes: usize) {
        let bytes = RECORD_BYTES + data_bytes as u64;
        self.wal_bytes += bytes;
        self.unmeasured_bytes = self.unmeasured_bytes.saturating_add(bytes);
    }

    pub(super) fn snapshot_taken(&mut self) {
        self.wal_bytes = 0;
    }

    /// Returns when to try again, if a commit waits for space.
    pub(super) fn retry_at(&self) -> Option<Duration> {
        self.retry_at
    }
}

impl<W> ApplyStage<W> {
    /// Asks for a raft snapshot if the entries since the last one are large enough. Its file contains the whole v2 store, so the snapshot
    /// is skipped if that would take more than half of the free space.
    pub(super) fn want_snapshot_by_size(&mut self) {
        let DiskSpace { volumes, wal_bytes, snapshot_bytes, .. } = &mut self.disk_space;
        if self.is_snapshot_wanted || wal_bytes < snapshot_bytes {
            return;
        }
        let file_bytes = self.machine.snapshot().data.map_or(0, |data| data.len() as u64);
        // A commit waits for the space of a small file.
        self.is_snapshot_wanted = file_bytes < volumes.segment_bytes() / 16
            || file_bytes <= volumes.space().db_free_bytes / 2;
        if !self.is_snapshot_wanted {
            *wal_bytes = 0;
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
        // The tombstones of a large deletion may not fit. A compaction drops them from the commit, which waits for its end.
        let bytes = match self.is_compacting() {
            true => self.machine.writer().pending_bytes(),
            false => self.machine.writer().commit_bytes(),
        };
        let fits = space.fits_commit(bytes);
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
        let space = self.disk_space.volumes.space();
        env.space_measured(&space);
        self.disk_space.unmeasured_bytes = 0;
        self.disk_space.snapshot_bytes = space.snapshot_bytes(self.policy.snapshot_bytes);
        if space.is_full(self.machine.writer().uncommitted_bytes()) && self.over_quota.is_none() {
            let (member_id, alarm) = (self.machine.member_id(), AlarmType::Nospace.into());
            let is_member = self.machine.membership().member(member_id).is_some();
            let raised = self.machine.alarms().list(alarm);
            if is_member && !raised.iter().any(|raised| raised.member_id == member_id) {
                env.volume_full(&space);
                let action = AlarmAction::Activate.into();
                self.raise_alarm(AlarmRequest { action, member_id, alarm }, None, env, output);
            }
        }
        space
    }
}
