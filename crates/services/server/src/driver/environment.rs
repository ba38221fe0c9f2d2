//! Observes the stages of a running member: writes metrics and log lines, and updates the state that services read.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::Tap;
use machine::{Effect, Machine, Membership};
use prost::Message as _;
use raft::{Append, ConfChangeError, ConfState, LogIndex, NodeId, StepError};
use stages::apply::CaughtUp;
use stages::catch_up::{Follower, Reason};
use stages::defrag::Cancellation;
use stages::stall::Stage;
use stages::watch::Work;
use stages::{CompactionDone, Environment, LogWrite};
use tokio::sync::watch;

use super::activity::Activities;
use super::response_memory::ResponseMemory;
use super::wal_space;
use super::watching::Mail;
use crate::access::{Access, Passwords};
use crate::config::Config;
use crate::observe::apply_log::{self, ApplyLog};
use crate::observe::log_format;
use crate::observe::metrics::Metrics;
use crate::pipeline::cluster_view::ClusterView;
use crate::pipeline::mailbox::Sender;
use crate::pipeline::peers::Peers;
use crate::pipeline::proposals::{Backlog, RequestIds};
use crate::pipeline::raft_status::RaftStatus;
use crate::state::runtime_config::RuntimeConfig;
use crate::state::v2::V2State;

/// etcd warns if a write to the WAL takes longer.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// The [`Environment`] of the stages in a running member. Each thread has a copy.
#[derive(Debug, Clone)]
pub(crate) struct MemberEnvironment {
    /// Start of the time that all stages and the lessor count.
    pub(crate) epoch: Instant,
    pub(crate) ids: Arc<RequestIds>,
    pub(crate) apply_log: ApplyLog,
    pub(crate) config: Arc<Config>,
    pub(crate) runtime: Arc<RuntimeConfig>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) raft_status: Arc<RaftStatus>,
    pub(crate) health: Arc<crate::pipeline::health::Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) access: Arc<Access>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) backlog: Arc<Backlog>,
    pub(crate) activities: Arc<Activities>,
    pub(crate) backend: backend::Reader,
    /// Revision of the last compaction that has removed all its rows.
    pub(crate) compacted: watch::Sender<i64>,
    /// The thread that allocates and frees the space of WAL segments.
    pub(crate) wal_space: Sender<wal_space::Job>,
    /// The watch stage, whose streams have to know when users lose permissions.
    pub(crate) watch: Sender<Mail>,
    /// The v2 store, whose watchers have to look for events; `None` from 3.6 on.
    pub(crate) v2: Option<Arc<V2State>>,
    pub(crate) response_memory: ResponseMemory,
    /// Passes applied entries to the log archive; `None` without `--backup-log`.
    pub(crate) archive: Option<Tap>,
    pub(crate) callback_state: CallbackState,
}

/// State that is kept from the start of an operation to its end.
#[derive(Debug, Clone, Default)]
pub(crate) struct CallbackState {
    /// Whether each entry is logged, which depends on the log level.
    logs_entries: bool,
    /// The members before the conf change that is being applied.
    members: Option<Membership>,
    /// Whether authentication was on before the snapshot that is being installed.
    had_auth: bool,
}

impl MemberEnvironment {
    /// Converts a time of the stages to an [`Instant`].
    pub(crate) fn instant(&self, at: Duration) -> Instant {
        self.epoch + at
    }

    fn db_path(&self) -> PathBuf {
        self.config.db_path()
    }

    /// Updates the metrics after an entry was applied.
    fn count(&self, applied: &machine::Applied, took: Duration) {
        let (Some(op), Some(outcome)) = (applied.op, &applied.outcome) else { return };
        let Metrics { applying, leases, .. } = &*self.metrics;
        applying.applied(op, outcome, took);
        leases.applied(outcome);
        if applied.effects.iter().any(|effect| matches!(effect, Effect::Compact(_))) {
            applying.index_compactions.observe(took);
        }
        if took > self.config.warning_apply_duration {
            applying.slow.count();
        }
        if let Some(events) = &applied.events {
            if matches!(
                outcome,
                Ok(machine::Answer { response: machine::Response::LeaseRevoke(_), .. })
            ) {
                applying.revoked(events.events.len());
            }
            let is_put = |event: &&mvcc::watch::Event| {
                matches!(event.kind, mvcc::watch::EventKind::Put { .. })
            };
            let bytes = events.events.iter().filter(is_put).map(|event| event.encoded().len());
            applying.put_bytes.add(bytes.sum::<usize>() as u64);
        }
    }

    /// Carries out the effects of an entry outside of the state machine: permissions, peers and log lines.
    fn carry_out_effects(
        &mut self,
        entry: &machine::Committed,
        applied: &machine::Applied,
        machine: &Machine,
    ) {
        for effect in &applied.effects {
            match effect {
                Effect::ConfChange(change) => {
                    // Do not log changes that were refused, or that are replayed after a restart.
                    if let Some(before) = self.callback_state.members.take()
                        && change.node_id != 0
                        && applied.outcome.is_some()
                    {
                        self.apply_log.membership(change, &before, machine.membership());
                    }
                }
                // Do this at once: the rows of the next entry must only be visible to users who may read them by then.
                Effect::Auth(effect) => {
                    tracing::debug!("Refreshing rangePermCache");
                    let (before, after) = (self.access.rights(), machine.auth());
                    self.apply_log.auth(&entry.payload, &before, after);
                    let revision = self.access.revision_in_force();
                    self.access.apply(LogIndex(entry.index), effect, after);
                    if self.access.revision_in_force() != revision {
                        self.watch.send_all([Mail::Work(Work::PermissionsChanged)]);
                    }
                }
                Effect::ClusterVersion { old, new } => self.apply_log.cluster_version(*old, *new),
                Effect::Peer(change) => self.peers.change(change),
                Effect::RepeatedPromotion { id, is_row_corrected } => {
                    let member_id = ids::MemberId(*id);
                    if *is_row_corrected {
                        tracing::info!(%member_id, "Forcibly apply member promotion request in v3store");
                    } else {
                        tracing::info!(%member_id, "ignore already promoted member in v3store");
                    }
                }
                Effect::SelfRemoved => self.peers.removed(),
                Effect::V2Changed => self.notify_v2_watchers(),
                Effect::EmptyEntry
                | Effect::Compact(_)
                | Effect::RaiseAlarm(_)
                | Effect::Snapshot => {}
            }
        }
    }

    /// Shows the services the applied index, the members and the alarms.
    fn share_progress(&self, machine: &Machine) {
        self.cluster.update(machine);
        self.raft_status.set_applied(LogIndex(machine.visible()));
    }

    fn notify_v2_watchers(&self) {
        if let Some(v2) = &self.v2 {
            v2.notify();
        }
    }

    fn share_compaction(&self, revision: i64) {
        self.compacted.send_modify(|last| *last = (*last).max(revision));
    }
}

impl Environment for MemberEnvironment {
    fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    fn times(&self) -> vfs::Times {
        vfs::Times::now()
    }

    fn next_request_id(&mut self) -> u64 {
        self.ids.next()
    }

    fn ticked(&mut self) {
        self.raft_status.ticked();
    }

    fn heartbeat_late(&mut self, by: Duration) {
        warn_late_heartbeat(by, self.config.heartbeat);
        self.metrics.consensus.late_heartbeats.count();
    }

    fn leadership_yielded(&mut self, stalled: Stage, to: NodeId) {
        tracing::warn!(stage = stalled.name(), transferee_member_id = %to, "disk is stalled; transferring leadership");
    }

    fn configured(&mut self, state: &ConfState) {
        tracing::debug!(voters = ?state.voters, learners = ?state.learners, "switched configuration");
    }

    fn conf_change_refused(&mut self, error: &ConfChangeError) {
        tracing::error!(error = %error, "raft refused a committed configuration change");
    }

    fn message_refused(&mut self, error: &StepError) {
        tracing::warn!(error = %error, "rejected a message from another member");
    }

    fn log_written(&mut self, _appends: &[Append], write: &LogWrite) {
        let metrics = &self.metrics.log;
        metrics.write.observe(write.encoding);
        metrics.written_bytes.add(write.bytes);
        if write.is_synced {
            metrics.fsync.observe(write.writing);
        }
        warn_slow_sync(write.writing);
    }

    fn segment_wanted(&mut self) {
        self.wal_space.send_all([wal_space::Job::Preallocate]);
    }

    fn follower(&self, id: NodeId) -> Follower {
        let cluster = self.cluster.get();
        Follower {
            replays_safely: self.peers.transport().is_some_and(|peers| peers.replays_safely(id.0)),
            // A member publishes its client URLs at its first start.
            has_started: cluster
                .membership
                .member(id.0)
                .is_some_and(|member| !member.client_urls.is_empty()),
        }
    }

    fn snapshot_chosen(&mut self, lacked: &raft_driver::Lacked, reason: Reason) {
        tracing::info!(
            remote_peer_id = %lacked.fetch.to,
            missed_entries = lacked.count,
            %reason,
            "a follower will get a snapshot instead of entries"
        );
    }

    fn fetch_failed(&mut self, fetch: &raft::Fetch, error: &dyn std::error::Error) {
        tracing::warn!(
            remote_peer_id = %fetch.to,
            index = fetch.first.0,
            error = %error,
            "failed to read entries for a follower from the WAL; it will get a snapshot"
        );
    }

    fn segments_purged(&mut self, segments: Vec<wal::PurgedSegment>) {
        self.wal_space.send_all([wal_space::Job::Free(segments)]);
    }

    fn snapshot_file_saved(&mut self, encoding: Duration, writing: Duration) {
        let metrics = &self.metrics.committing;
        metrics.snap_marshal.observe(encoding);
        metrics.snap_fsync.observe(writing);
        metrics.snap_save.observe(encoding + writing);
    }

    fn batch_begins(&mut self, entries: &[raft_driver::Committed]) {
        if let Some(archive) = &mut self.archive {
            archive.batch_begins(entries);
        }
        self.callback_state.logs_entries = tracing::enabled!(tracing::Level::DEBUG);
        if self.callback_state.logs_entries {
            tracing::debug!(num_entries = entries.len(), "Applying entries");
        }
    }

    fn entry_begins(&mut self, entry: &machine::Committed, machine: &Machine) {
        if self.callback_state.logs_entries {
            self.apply_log.entry(entry, machine.applied());
        }
        // A batch may contain several conf changes. Each is logged with the members just before it.
        if matches!(entry.payload, machine::Payload::ConfChange(_)) {
            self.callback_state.members = Some(machine.membership().clone());
        }
    }

    fn may_respond(&self, request_id: u64, bytes: usize) -> bool {
        self.response_memory.allows(request_id, bytes)
    }

    fn password_hasher(&self) -> Option<machine::PasswordHasher> {
        Some(Passwords::hash_logged)
    }

    fn entry_applied(
        &mut self,
        entry: &machine::Committed,
        applied: &machine::Applied,
        machine: &Machine,
        took: Duration,
    ) {
        self.response_memory.end_entry(applied.is_response_cut);
        if let Some(archive) = &mut self.archive {
            archive.entry_applied(machine);
        }
        self.count(applied, took);
        if took > self.config.warning_apply_duration {
            let form = log_format::Form::of(self.apply_log.version);
            let limit = self.config.warning_apply_duration;
            warn_slow_entry(entry, form, took, limit, applied.outcome.as_ref());
        }
        self.carry_out_effects(entry, applied, machine);
    }

    fn batch_applied(&mut self, machine: &Machine) {
        self.response_memory.end_batch();
        // In this order: an archived entry beyond the applied index means that the member has lost data.
        self.share_progress(machine);
        if let Some(archive) = &mut self.archive {
            archive.batch_applied(machine);
        }
    }

    fn caught_up(&mut self, how: &CaughtUp) {
        self.metrics.applying.catch_ups[how.from as usize].count();
        tracing::info!(
            source = how.from.name(),
            missed_entries = how.missed_entries,
            took = gotext::format_duration(how.took),
            "caught up with the leader"
        );
    }

    fn quota_enforced(&mut self, is_enforced: bool) {
        self.health.enforces_quota.set(is_enforced);
    }

    fn over_quota(&mut self) {
        log_format::over_quota(&self.runtime.get());
    }

    fn space_measured(&mut self, space: &stages::Space) {
        self.backlog.limit_large(space.proposed_bytes_max());
    }

    fn space_changed(&mut self, status: &stages::SpaceStatus, space: &stages::Space) {
        let before = self.health.space.send_replace(status.clone());
        match (before.is_short, status.is_short) {
            (false, true) => tracing::warn!(
                database_volume_free = gotext::format_bytes(space.db_free_bytes),
                wal_volume_free = gotext::format_bytes(space.wal_free_bytes),
                reserve = gotext::format_bytes(space.reserve_bytes()),
                reserve_for_v2_snapshot = gotext::format_bytes(space.snapshot_file_bytes),
                current_db_size = gotext::format_bytes(space.db_bytes),
                "the volume is nearly full. Free disk space. If the database takes it, delete keys, compact and defragment"
            ),
            (true, false) => tracing::info!("the volume has enough free space again"),
            (false, false) | (true, true) => {}
        }
        for (action, path, waits) in [
            ("write the WAL", self.config.wal_path(), (before.wal_waits, status.wal_waits)),
            ("commit the database", self.db_path(), (before.commit_waits, status.commit_waits)),
            ("receive a snapshot", self.db_path(), (before.download_waits, status.download_waits)),
        ] {
            match waits {
                (false, true) => {
                    tracing::error!(path = %path.display(), "no space to {action}; waiting until disk space is freed. If the other members have gone on, deleting keys does not help this one: enlarge its volume, or replace it");
                }
                (true, false) => tracing::info!("there is space to {action} again"),
                (false, false) | (true, true) => {}
            }
        }
    }

    fn snapshot_skipped(&mut self, bytes: u64) {
        tracing::warn!(
            snapshot_size = gotext::format_bytes(bytes),
            "no space for a raft snapshot; the WAL cannot shrink until disk space is freed"
        );
    }

    fn compaction_stepped(&mut self, rows: usize, took: Duration) {
        if rows > 0 {
            self.metrics.applying.compacted_rows.add(rows as u64);
            tracing::debug!(rows, "removed rows of a compaction");
        }
        self.metrics.applying.compaction_steps.observe(took);
    }

    /// The compaction has no hash if a restart has interrupted it, or if the database is large and no check needs one.
    fn compaction_finished(&mut self, done: &CompactionDone, machine: &Machine) {
        let CompactionDone { revision, rows, took } = *done;
        let sizes = self.backend.view().size();
        let hash = machine.reader().compaction_hashes().first().copied();
        let hash = hash.filter(|hash| hash.revision == revision);
        tracing::info!(
            compact_revision = revision,
            took = gotext::format_duration(took),
            // The fields are in etcd's order. This one exists from 3.7 on.
            number_of_keys_compacted = self.apply_log.version.logs_compacted_keys().then_some(rows),
            hash = hash.map(|hash| hash.hash),
            current_db_size_bytes = sizes.total_bytes,
            current_db_size = gotext::format_bytes(sizes.total_bytes),
            current_db_size_in_use_bytes = sizes.in_use_bytes,
            current_db_size_in_use = gotext::format_bytes(sizes.in_use_bytes),
            "finished scheduled compaction"
        );
        if let Some(mvcc::RevisionHash { hash, revision, compact_revision, .. }) = hash {
            tracing::info!(hash, revision, compact_revision, "storing new hash");
        }
        self.metrics.applying.compaction_finished(took);
        self.share_compaction(revision);
    }

    fn uncommitted(&mut self, bytes: u64) {
        self.backlog.set_uncommitted(bytes);
    }

    fn snapshot_begins(&mut self, index: u64, last: u64) {
        let ApplyLog { member_id, version, .. } = self.apply_log;
        let count = self.config.snapshot_count(version);
        tracing::info!(
            local_member_id = %member_id,
            local_member_applied_index = index,
            local_member_snapshot_index = last,
            local_member_snapshot_count = count,
            snapshot_forced =
                version.logs_forced_snapshots().then_some(index.saturating_sub(last) <= count),
            "triggering snapshot"
        );
    }

    fn install_begins(&mut self, index: LogIndex, machine: &Machine) {
        self.metrics.applying.installing.set(1);
        tracing::info!(
            current_applied_index = machine.applied(),
            incoming_leader_snapshot_index = index.0,
            "applying snapshot"
        );
    }

    fn permissions_received(&mut self, rights: &auth::Snapshot) {
        self.callback_state.had_auth = self.access.is_enabled();
        // Do this before the new permissions take effect. Only this thread creates tokens, so no new ones appear meanwhile.
        // A client that loses its token too early just logs in again.
        self.access.end_tokens_before(rights);
    }

    fn publish_permissions(&mut self, rights: &Arc<auth::Snapshot>) {
        self.access.set_rights(rights);
    }

    fn installed(&mut self, machine: &Machine) {
        if let Some(archive) = &self.archive {
            archive.installed();
        }
        self.access.tell_switch(self.callback_state.had_auth);
        self.watch.send_all([Mail::Work(Work::PermissionsChanged)]);
        self.share_compaction(machine.reader().compact_revision());
        self.peers.replace(machine.membership());
        self.notify_v2_watchers();
        self.share_progress(machine);
        self.raft_status.installed.notify_waiters();
        self.metrics.applying.installing.set(0);
        tracing::info!(applied_index = machine.applied(), "applied snapshot");
    }

    fn quarantine_changed(&mut self, is_quarantined: bool) {
        self.health.quarantined.set(is_quarantined);
    }

    fn committed(&mut self, stats: &backend::CommitStats, took: Duration) {
        let metrics = &self.metrics.committing;
        metrics.commit.observe(took);
        tracing::debug!(took = gotext::format_duration(took), "committed to the database");
        metrics.rebalance.observe(stats.times.rebalance);
        metrics.spill.observe(stats.times.spill);
        metrics.write.observe(stats.times.write);
    }

    fn defragmentation_begins(&mut self) {
        tracing::info!("starting defragment");
        log_format::defragmenting(&self.db_path(), self.backend.view().size());
        self.metrics.committing.defragmenting.set(1);
    }

    fn defragmentation_swapped(&mut self, took: Duration) {
        self.metrics.committing.defrag_blocking.observe(took);
    }

    fn defragmentation_canceled(&mut self, cause: Cancellation) {
        self.metrics.committing.defragmenting.set(0);
        let reason = match cause {
            Cancellation::Shutdown => "the member is stopping",
            Cancellation::Snapshot => "it starts again after the leader's snapshot is installed",
        };
        tracing::info!(reason, "canceled defragment");
    }

    fn defragmented(
        &mut self,
        result: &Result<backend::DefragStats, backend::Error>,
        took: Duration,
    ) {
        self.metrics.committing.defragmenting.set(0);
        self.metrics.committing.defrag.observe(took);
        match result {
            Ok(stats) => {
                log_format::defragmented(&self.db_path(), stats, took);
                tracing::info!("finished defragment");
            }
            Err(error) => {
                self.metrics.committing.defrag_failures.count();
                tracing::warn!(error = %error, "failed to defragment");
            }
        }
    }

    fn snapshot_saved(&mut self, index: LogIndex, compact: LogIndex) {
        if !self.apply_log.version.logs_snapshot_to_disk() {
            tracing::info!(snapshot_index = index.0, "saved snapshot");
            tracing::info!(compact_index = compact.0, "compacted Raft logs");
        } else {
            tracing::info!(snapshot_index = index.0, "saved snapshot to disk");
            tracing::debug!(compact_index = compact.0, "compacted Raft logs");
        }
    }
}

/// Warns of a heartbeat that is more than one interval late.
fn warn_late_heartbeat(late: Duration, heartbeat: Duration) {
    tracing::warn!(
        heartbeat_interval = gotext::format_duration(heartbeat),
        expected_duration = gotext::format_duration(2 * heartbeat),
        exceeded_duration = gotext::format_duration(late.saturating_sub(heartbeat)),
        "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
    );
}

/// Warns of a write to the WAL that took longer than etcd expects.
fn warn_slow_sync(took: Duration) {
    if took > SLOW_SYNC {
        tracing::warn!(
            took = gotext::format_duration(took),
            expected_duration = gotext::format_duration(SLOW_SYNC),
            "slow fdatasync"
        );
    }
}

/// Warns of an entry that took long to apply.
fn warn_slow_entry(
    entry: &machine::Committed,
    form: log_format::Form,
    took: Duration,
    limit: Duration,
    outcome: Option<&machine::Outcome>,
) {
    // Conf changes are not requests of clients, and etcd does not log them here.
    let Some(request) = apply_log::proposal(&entry.payload, form) else { return };
    match outcome {
        Some(Err(error)) => log_format::slow(took, limit, "", &request, "", Some(error)),
        Some(Ok(answer)) => log_format::slow(took, limit, "", &request, &answer_size(answer), None),
        None => log_format::slow(took, limit, "", &request, "", None),
    }
}

/// Returns the size of an answer as etcd logs it for an applied entry. At that time etcd's header only contains the revision.
/// Here, the header of a transaction still lacks it, so its size is added. Empty if the request does not change keys.
fn answer_size(answer: &machine::Answer) -> String {
    let bytes = match &answer.response {
        machine::Response::Put(response) => response.encoded_len(),
        machine::Response::DeleteRange(response) => response.encoded_len(),
        machine::Response::Txn(response) => {
            response.encoded_len() + prost::encoding::int64::encoded_len(3, &answer.revision)
        }
        machine::Response::Done
        | machine::Response::LeaseRevoke(_)
        | machine::Response::LeaseGrant(_)
        | machine::Response::Alarms(_)
        | machine::Response::Members(_)
        | machine::Response::Auth(_)
        | machine::Response::V2(_) => return String::new(),
    };
    format!("size:{bytes}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::log_format::lines::Lines;

    #[test]
    fn wal_write_of_more_than_a_second_is_logged() {
        let (lines, _told) = Lines::gather();
        warn_slow_sync(SLOW_SYNC);
        assert_eq!(lines.with(&[]), 0);
        warn_slow_sync(Duration::from_millis(1_500));
        let told = ["WARN", "took=1.5s", "expected_duration=1s", "message=slow fdatasync"];
        assert_eq!(lines.with(&told), 1);
    }

    #[test]
    fn heartbeat_that_is_late_is_logged_with_the_excess() {
        let (lines, _told) = Lines::gather();
        warn_late_heartbeat(Duration::from_millis(130), Duration::from_millis(100));
        let told = [
            "WARN",
            "heartbeat_interval=100ms expected_duration=200ms exceeded_duration=30ms",
            "leader failed to send out heartbeat on time",
        ];
        assert_eq!(lines.with(&told), 1);
    }
}
