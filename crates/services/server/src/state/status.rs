//! Collects the status that a member shows to its peers, and by which its own tasks decide.

use std::time::Instant;

use automation::{MemberStatus, Provenance, pre_stop};

use super::Server;

impl Server {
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
            ..self.jobs.borrow().clone()
        }
    }
}
