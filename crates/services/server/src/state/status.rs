//! Collects the status that a member shows to its peers, and by which its own tasks decide.

use std::time::Instant;

use automation::recovery::Recovered;
use automation::{MemberStatus, Provenance, pre_stop};
use backup_format::{ChainId, HistoryIds, Lineage, Policy, StoreId, Written};
use stages::standing::Cause;

use super::Server;

/// The part of the status that tasks announce. [`MemberStatus`] describes each field under the same name.
///
/// The member's health is not here: read it from [`Server::health`] or [`Server::status`].
#[derive(Debug, Clone, Default)]
pub(crate) struct Jobs {
    pub(crate) wants_repair: bool,
    pub(crate) is_recent_replacement: bool,
    pub(crate) wants_defrag: bool,
    pub(crate) is_backing_up: bool,
    pub(crate) is_archiving: bool,
    pub(crate) log_backup: Option<(u64, ChainId)>,
    pub(crate) store: Option<StoreId>,
    /// All markers in that store. Only the member's facts have them.
    pub(crate) store_markers: Vec<StoreId>,
    pub(crate) history_ids: HistoryIds,
    pub(crate) lineage: Option<Box<Lineage>>,
    pub(crate) written: Option<Written>,
    pub(crate) backup_policy: Option<Policy>,
    pub(crate) is_fit_to_lead: bool,
    pub(crate) moved_leader_term: Option<u64>,
    pub(crate) is_starting: bool,
    pub(crate) recovered: Option<Box<Recovered>>,
}

impl Server {
    /// Returns the peers whose links make this member stuck: its leader, and those that it does not hear.
    pub(crate) fn peers_to_blame(&self) -> Vec<machine::Member> {
        if !matches!(self.health.standing.cause(), Some(Cause::CutOff | Cause::SlowLink)) {
            return Vec::new();
        }
        let leader = self.raft.status.leader().0;
        let mut peers = self.other_members();
        peers.retain(|peer| peer.id == leader || self.peers.active_since(peer.id).is_none());
        // A member that has never started has no name, and no link.
        peers.retain(|peer| !peer.name.is_empty());
        peers
    }

    /// Returns the status that peers get from `/retcd/status`.
    pub(crate) fn status(&self) -> MemberStatus {
        let Self { config, health, peers, storage, .. } = self;
        let age = |id: &u64| peers.active_since(*id).map(|since| since.elapsed());
        let is_connected = |id: &u64| *id == self.local.member_id.0 || age(id).is_some();
        let is_stable = |id: &u64| age(id) >= Some(pre_stop::STABLE_AFTER);
        let is_flapping = |id: &u64| {
            let times = age(id).zip(peers.transport().and_then(|all| all.losses(*id)[1]));
            times.is_some_and(|(age, lost)| pre_stop::is_flapping(age, lost.elapsed()))
        };
        let known = self.cluster.get();
        let members = || known.membership.members().map(|member| member.id);
        let space = health.space.borrow().clone();
        let is_defragmenting = *health.defragmentations.borrow() > 0;
        let jobs = self.jobs.borrow().clone();
        let origin = peers.origin.borrow().clone();
        MemberStatus {
            member_id: Some(self.local.member_id.0),
            token: config.initial_cluster_token.clone(),
            learner_serves_reads: config.learner_serve_reads,
            leader_priority: config.leader_priority,
            applied: Some((self.raft.status.applied().0, storage.store.current_revision())),
            db_bytes: storage.backend.size().total_bytes,
            is_stalled: health.stalled().is_some(),
            is_short_of_space: space.is_short,
            fits_in_files: space.fits_in_files,
            is_out_of_space: space.is_out_of_space(self.pipeline.backlog.is_full()),
            is_damaged: storage.has_wrong_checksum(),
            provenance: Provenance::of(storage.backend.is_unconfirmed()),
            has_mismatch: health.mismatch.is_set(),
            is_quarantined: health.quarantined.is_set(),
            is_defragmenting,
            is_stopping: health.stopping.is_set(),
            is_leaving: health.leaving.is_active(Instant::now()),
            connected_members: members().filter(is_connected).collect(),
            stable_members: members().filter(is_stable).collect(),
            flapping_members: members().filter(is_flapping).collect(),
            wants_repair: jobs.wants_repair,
            keeps_log: true,
            is_recent_replacement: jobs.is_recent_replacement,
            wants_defrag: jobs.wants_defrag,
            is_backing_up: jobs.is_backing_up,
            is_archiving: jobs.is_archiving,
            log_backup: jobs.log_backup,
            store: jobs.store,
            is_starting: jobs.is_starting,
            recovered: jobs.recovered,
            origin: Some(Box::new(origin)),
            history_ids: jobs.history_ids,
            lineage: jobs.lineage,
            written: jobs.written,
            backup_policy: jobs.backup_policy,
            is_fit_to_lead: jobs.is_fit_to_lead,
            moved_leader_term: jobs.moved_leader_term,
        }
    }
}
