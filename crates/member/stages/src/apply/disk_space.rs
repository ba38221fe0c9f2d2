//! The apply stage's part in the [budget of disk space](crate::space): it measures, reports the [`SpaceStatus`], takes raft snapshots
//! by size, and repeats commits and snapshots that have found no space.
//!
//! The stage measures before each commit, after every few megabytes of entries, and from time to time.

use std::time::Duration;

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};

use super::space_alarms::{PROPOSER, SpaceAlarms};
use super::{ApplyStage, Output, over_quota};
use crate::commit::{AfterCommit, Refused};
use crate::space::{Growth, RETRY, SpaceStatus};
use crate::{Environment, Space, Volumes};

/// Approximate size of an entry's records in the WAL without its data, including a hard state.
const RECORD_BYTES: u64 = 64;

/// Measurements for each WAL segment's worth of entries.
const CHECKS_PER_SEGMENT: u64 = 16;

/// Longest time between two measurements, because other processes fill and free the volume too. During a shortage it is [`RETRY`].
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Pause between two attempts at work that may take long: a large commit, or encoding the v2 store.
const LONG_RETRY: Duration = Duration::from_secs(5);

/// Length of the pause after a commit without space, in durations of that attempt.
const PAUSE_FACTOR: u32 = 4;

/// The last measurement, and the sizes and times that decide when the stage measures, commits and takes a snapshot.
#[derive(Debug)]
pub(super) struct DiskSpace {
    pub(super) volumes: Volumes,
    pub(super) alarms: SpaceAlarms,
    pub(super) space: Space,
    growth: Growth,
    /// The status that the environment has.
    status: SpaceStatus,
    measure_at: Duration,
    /// Size of the entries since the last measurement.
    unmeasured_bytes: u64,
    /// Size of the entries since the last raft snapshot.
    wal_bytes: u64,
    /// When a shortage may make the stage look at the size of the v2 store again.
    replan_at: Duration,
    /// When to try again, if a commit waits for space.
    pub(super) commit_retry_at: Option<Duration>,
    /// The same for a raft snapshot.
    pub(super) snapshot_retry_at: Option<Duration>,
}

impl DiskSpace {
    pub(super) fn new(volumes: Volumes, alarms: SpaceAlarms, wal_bytes: u64) -> Self {
        let space = volumes.space();
        let growth = if alarms.members().is_empty() {
            Growth::default()
        } else {
            Growth::under_alarm(&space)
        };
        Self {
            space,
            volumes,
            alarms,
            growth,
            status: SpaceStatus::default(),
            measure_at: Duration::ZERO,
            unmeasured_bytes: 0,
            wal_bytes,
            replan_at: Duration::ZERO,
            commit_retry_at: None,
            snapshot_retry_at: None,
        }
    }

    pub(super) fn is_short(&self) -> bool {
        self.status.is_short
    }

    pub(super) fn count_entry(&mut self, data_bytes: usize) {
        let bytes = RECORD_BYTES + data_bytes as u64;
        self.wal_bytes += bytes;
        self.unmeasured_bytes += bytes;
    }

    pub(super) fn snapshot_taken(&mut self, file_bytes: usize) {
        self.volumes.plan_snapshot(file_bytes);
        (self.wal_bytes, self.snapshot_retry_at) = (0, None);
    }

    /// Returns when to measure or to repeat a snapshot.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let may_change = self.space.is_known() || self.status.is_short;
        may_change.then_some(self.measure_at).into_iter().chain(self.snapshot_retry_at).min()
    }

    /// Tells the environment if the status has changed.
    pub(super) fn report(&mut self, env: &mut impl Environment) {
        self.report_shortage(self.status.is_short, self.status.fits_in_files, env);
    }

    fn report_shortage(&mut self, is_short: bool, fits_in_files: bool, env: &mut impl Environment) {
        let Space { wal_waits, commit_waits, download_waits, .. } = self.space;
        let status = SpaceStatus {
            is_short,
            wal_waits,
            commit_waits,
            download_waits,
            fits_in_files,
            alarms: self.alarms.members(),
        };
        if status != self.status {
            env.space_changed(&status, &self.space);
            self.status = status;
        }
    }
}

/// Returns the approximate size of a raft snapshot's file.
pub(super) fn file_bytes(snapshot: &proto::raftpb::Snapshot) -> usize {
    snapshot.data.as_ref().map_or(0, bytes::Bytes::len)
}

impl<W> ApplyStage<W> {
    /// Asks for a raft snapshot if the entries up to `last` are enough, by count or by size.
    pub(super) fn want_snapshot_if_due(&mut self, last: u64) {
        let disk = &self.disk_space;
        let is_due = last.saturating_sub(self.last_snapshot) > self.policy.snapshot_count
            || self.is_wal_large();
        self.is_snapshot_wanted |= is_due && disk.snapshot_retry_at.is_none();
    }

    pub(super) fn is_wal_large(&self) -> bool {
        self.disk_space.wal_bytes
            >= self.disk_space.space.snapshot_bytes(self.policy.snapshot_bytes)
    }

    pub(super) fn check_space_if_due(&mut self, now: Duration, env: &mut impl Environment) {
        let disk = &mut self.disk_space;
        self.is_snapshot_wanted |= disk.snapshot_retry_at.take_if(|at| now >= *at).is_some();
        if now >= disk.measure_at
            || disk.unmeasured_bytes >= disk.volumes.segment_bytes() / CHECKS_PER_SEGMENT
        {
            self.check_space(env);
            // The WAL of an idle member must shrink too.
            if self.machine.applied() > self.last_snapshot {
                self.want_snapshot_if_due(self.machine.applied());
            }
        }
    }

    /// Measures the free space, and reports the status if it has changed.
    pub fn check_space(&mut self, env: &mut impl Environment) {
        let (now, disk) = (env.now(), &mut self.disk_space);
        let (uncommitted_bytes, was_short) =
            (self.machine.writer().uncommitted_bytes(), disk.status.is_short);
        let is_short = |space: &Space| space.is_short(uncommitted_bytes, was_short);
        let before = std::mem::replace(&mut disk.space, disk.volumes.space());
        // The v2 store may have shrunk since the last snapshot.
        if disk.space.snapshot_file_bytes > 0 && is_short(&disk.space) && now >= disk.replan_at {
            disk.volumes.plan_snapshot(file_bytes(&self.machine.snapshot()));
            (disk.space, disk.replan_at) = (disk.volumes.space(), env.now() + LONG_RETRY);
        }
        env.space_measured(&disk.space);
        // A defragmentation gives its space back, however it ends.
        let (is_short, takes_reserve) = if self.defrag.holds_space() {
            (was_short || disk.space.waits(), disk.growth.has_taken_reserve())
        } else {
            (
                is_short(&disk.space),
                disk.growth.takes_reserve(&before, &disk.space, uncommitted_bytes),
            )
        };
        if !is_short {
            disk.growth = Growth::default();
        }
        disk.report_shortage(is_short, is_short && !takes_reserve && !disk.space.waits(), env);
        disk.unmeasured_bytes = 0;
        disk.measure_at = now + if disk.status.is_short { RETRY } else { CHECK_INTERVAL };
    }

    /// Proposes this member's NOSPACE alarm, unless the shortage has ended or there is an alarm already.
    pub(super) fn raise_space_alarm(&mut self, env: &mut impl Environment, output: &mut Output<W>) {
        self.check_space(env);
        if self.disk_space.status.needs_alarm() && !self.machine.alarms().stands(AlarmType::Nospace)
        {
            let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
            let request = AlarmRequest { action, member_id: self.machine.member_id(), alarm };
            output.inputs.push(over_quota::propose(request, PROPOSER, env.next_request_id()));
        }
    }

    /// Takes back a commit that has found no space or a damaged page, with the work that waited for it.
    pub(super) fn commit_refused(
        &mut self,
        refused: Refused<W>,
        env: &mut impl Environment,
    ) -> Result<(), machine::Fatal> {
        let Refused { mut job, then, took } = refused;
        let damage = job.take_damage();
        self.machine.busy_writer().expect("a job keeps its writer busy").take_back(job);
        for after in then {
            match after {
                AfterCommit::SaveSnapshot(_) => self.is_snapshot_wanted = true,
                AfterCommit::SendState(receivers, _) => self.receivers.extend(receivers),
                AfterCommit::Installed(_) | AfterCommit::Answer(_) | AfterCommit::Capture(..) => {
                    self.after_commit.push(after)
                }
            }
        }
        self.defrag.commit_refused();
        self.compactions.commit_refused();
        if let Some(error) = damage {
            // A suspended machine does not repeat the raft snapshot that has waited for this commit.
            self.last_snapshot = self.saved_snapshot;
            return super::repair::tolerate(error.into());
        }
        let pause = took.saturating_mul(PAUSE_FACTOR).clamp(RETRY, LONG_RETRY);
        self.set_commit_retry(Some(env.now() + pause), env);
        // A stop that was passed over may overtake now.
        self.waiting_orders = 0;
        Ok(())
    }

    /// Sets when a commit that waits for space is tried again; `None` after a successful one.
    pub(super) fn set_commit_retry(&mut self, at: Option<Duration>, env: &mut impl Environment) {
        let before = std::mem::replace(&mut self.disk_space.commit_retry_at, at);
        if before.is_some() != at.is_some() {
            self.disk_space.volumes.set_commit_waits(at.is_some());
            self.check_space(env);
        }
    }

    /// Sets whether the leader's snapshot waits for space. The leader repeats it, and any progress of this member ends the wait.
    pub(super) fn set_download_waits(&mut self, waits: bool, env: &mut impl Environment) {
        if self.disk_space.space.download_waits != waits {
            self.disk_space.volumes.set_download_waits(waits);
            self.check_space(env);
        }
    }

    /// Plans another attempt at a raft snapshot whose file has found no space.
    pub(super) fn snapshot_refused(&mut self, env: &impl Environment) {
        self.disk_space.snapshot_retry_at = Some(env.now() + LONG_RETRY);
    }
}
