//! Collects the status that a member shows to its peers, and by which its own tasks decide.

use std::sync::Arc;
use std::time::Instant;

use automation::{MemberStatus, pre_stop};
use tokio::sync::watch;

use super::leaving::Leaving;
use super::{RaftNode, Server, Storage};
use crate::pipeline::Pipeline;

/// The sources of the status.
#[derive(Debug)]
pub(crate) struct StatusReporter {
    raft: RaftNode,
    storage: Storage,
    leaving: Arc<Leaving>,
    /// See [`Server::jobs`].
    pub(crate) jobs: watch::Sender<MemberStatus>,
}

impl StatusReporter {
    pub(crate) fn of(server: &Server) -> Self {
        Self {
            raft: server.raft.clone(),
            storage: server.storage.clone(),
            leaving: Arc::clone(&server.leaving),
            jobs: server.jobs.clone(),
        }
    }

    /// Returns the status that peers get from `/retcd/status`.
    pub(crate) fn status(&self) -> MemberStatus {
        let Pipeline { peers, cluster, quarantine, .. } = &self.raft.pipeline;
        let id = self.raft.local.member_id;
        let is_connected = |other: &u64| {
            *other == id || peers.transport().and_then(|all| all.active_since(*other)).is_some()
        };
        let is_stable = |other: &u64| {
            let since = peers.transport().and_then(|all| all.active_since(*other));
            since.is_some_and(|since| since.elapsed() >= pre_stop::STABLE_AFTER)
        };
        let is_flapping = |other: &u64| {
            let times = peers
                .transport()
                .and_then(|all| all.active_since(*other).zip(all.losses(*other)[1]));
            times.is_some_and(|(connected, lost)| {
                pre_stop::is_flapping(connected.elapsed(), lost.elapsed())
            })
        };
        let known = cluster.get();
        let members = || known.membership.members().map(|member| member.id);
        let space = self.raft.status.space().borrow().clone();
        MemberStatus {
            member_id: Some(id),
            token: self.raft.config.initial_cluster_token.clone(),
            applied: Some((self.raft.status.applied().0, self.storage.store.current_revision())),
            db_bytes: self.storage.backend.size().total_bytes,
            is_stalled: self.raft.status.stalled().is_some(),
            is_short_of_space: space.is_short,
            fits_in_files: space.fits_in_files,
            is_out_of_space: space.is_out_of_space(self.raft.pipeline.backlog.is_full()),
            is_damaged: self.storage.has_wrong_checksum(),
            provenance: automation::Provenance::of(self.storage.backend.is_unconfirmed()),
            has_mismatch: self.raft.metrics.scrubbing.hash.is_damaged.get() > 0,
            is_quarantined: quarantine.is_active(),
            connected_members: members().filter(is_connected).collect(),
            stable_members: members().filter(is_stable).collect(),
            flapping_members: members().filter(is_flapping).collect(),
            is_leaving: self.leaving.is_active(Instant::now()),
            ..self.jobs.borrow().clone()
        }
    }
}
