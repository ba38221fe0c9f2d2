//! Maintenance of this member: status, defragmentation, hashes and leadership transfer.
//!
//! Upstream: `server/etcdserver/api/v3rpc/maintenance.go`.

pub(crate) mod defrag;

use backend::HashRule;
use proto::etcdserverpb::{AlarmType, DowngradeInfo, HashResponse, StatusResponse};
use tokio::task::{JoinError, spawn_blocking};

use super::alarms;
use crate::config::QUOTA_DEFAULT_BYTES;
use crate::state::storage_version::storage_version;
use crate::state::{Refusal, Server};

pub(crate) use defrag::{defragment, log_serving};

/// Why a maintenance operation, a snapshot or an alarm request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MaintenanceError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The store does not have the revision, or cannot read it.
    #[error(transparent)]
    Store(#[from] mvcc::Error),
    /// The database cannot be read.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// The task that did the work panicked, or the runtime is shutting down.
    #[error(transparent)]
    Task(#[from] JoinError),
    /// The defragmentation failed for this reason, and changed nothing.
    #[error("{0}")]
    Defragment(String),
    #[error("etcdserver: not leader")]
    NotLeader,
    /// The target of a leadership transfer is not a voter.
    #[error("etcdserver: bad leader transferee")]
    BadTransferee,
    #[error("etcdserver: unknown alarm action")]
    UnknownAlarmAction,
    #[error("etcdserver: unknown alarm type")]
    UnknownAlarmType,
    #[error("the state machine returned a response of the wrong type")]
    UnexpectedResponse,
}

/// Returns the status of this member. Never waits.
pub(crate) fn status(server: &Server) -> StatusResponse {
    let (raft, version) = (&server.raft.status, server.local.version);
    let (size, leader, known) =
        (server.storage.backend.size(), raft.leader(), server.cluster.get());
    let mut errors = Vec::new();
    if leader == raft::NodeId::NONE {
        errors.push("etcdserver: no leader".to_owned());
    }
    let active = known.alarms.list(AlarmType::None.into());
    errors.extend(active.iter().map(|alarm| alarms::format(alarm, version)));
    let to_i64 = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let mut status = StatusResponse {
        header: Some(server.header(0)),
        version: version.to_string(),
        db_size: to_i64(size.total_bytes),
        db_size_in_use: to_i64(size.in_use_bytes),
        leader: leader.0,
        raft_index: raft.commit().0,
        raft_applied_index: raft.applied().0,
        raft_term: raft.term().0,
        is_learner: raft.is_learner(),
        errors,
        ..StatusResponse::default()
    };
    if version.has_extended_status() {
        let downgrade = known.membership.downgrade();
        status.storage_version = storage_version(&server.storage.backend).unwrap_or_default();
        status.db_size_quota = match server.runtime.get().quota_backend_bytes {
            0 => to_i64(QUOTA_DEFAULT_BYTES),
            bytes => bytes,
        };
        status.downgrade_info = Some(DowngradeInfo {
            enabled: downgrade.enabled,
            target_version: downgrade.target_version.clone(),
        });
    }
    status
}

/// Hashes the whole database, with everything that is applied by now.
pub(crate) async fn hash(server: &Server) -> Result<HashResponse, MaintenanceError> {
    server.raft.commit().await?;
    let (view, header) = (server.storage.backend.view(), server.header(0));
    let rule =
        if server.local.version.has_storage_version() { HashRule::V3_6 } else { HashRule::V3_5 };
    let hash = spawn_blocking(move || view.hash(rule)).await??;
    Ok(HashResponse { header: Some(header), hash })
}

/// Hashes the history of the keys up to a revision. Revision 0 means the current one.
///
/// A hash that depends on the progress of a compaction waits for its end, because etcd and scripts compare it nevertheless.
pub(crate) async fn hash_kv(
    storage: &crate::state::Storage,
    revision: i64,
) -> Result<mvcc::HashKv, MaintenanceError> {
    let mut compacted = storage.compacted.subscribe();
    loop {
        let (store, finished) = (storage.store.clone(), *compacted.borrow_and_update());
        let found = spawn_blocking(move || store.hash_kv(revision)).await??;
        if found.hashed.is_comparable || finished >= found.hashed.compact_revision {
            return Ok(found);
        }
        compacted.changed().await.map_err(|_| Refusal::Stopped)?;
    }
}

/// Transfers this member's leadership to a voter, and waits until that member leads.
pub(crate) async fn move_leader(server: &Server, target: u64) -> Result<(), MaintenanceError> {
    if !server.raft.status.is_leader() {
        return Err(MaintenanceError::NotLeader);
    }
    if server.cluster.get().membership.member(target).is_none_or(|member| member.is_learner) {
        return Err(MaintenanceError::BadTransferee);
    }
    if target != server.local.member_id.0 {
        server.raft.move_leader(raft::NodeId(target)).await?;
        // The new leader reads this, and does not undo the transfer because of `--leader-priority`.
        let term = server.raft.status.term().0;
        server.jobs.send_modify(|jobs| jobs.moved_leader_term = Some(term));
    }
    Ok(())
}
