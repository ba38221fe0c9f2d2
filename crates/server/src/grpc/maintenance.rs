//! The Maintenance service: alarms, status, defragmentation, hashes, snapshots, leader transfer and downgrade.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use backend::HashRule;
use backend::schema::meta;
use bytes::Bytes;
use machine::Response as Applied;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse,
    StatusRequest, StatusResponse, alarm_request::AlarmAction,
};
use rpc::errors::Error;
use rpc::etcdserverpb::maintenance_server::Maintenance;
use sha2::{Digest as _, Sha256};
use stages::apply;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use super::{downgrade, health, limits, status};
use crate::config::QUOTA_DEFAULT_BYTES;
use crate::observe::log_format::Transfer;
use crate::state::storage_version::storage_version;
use crate::state::{Proposal, Refusal, Server};

/// Size of a snapshot chunk, as in etcd.
const CHUNK_BYTES: usize = 32 * 1024;

/// Snapshot chunks that are read ahead of the client.
const CHUNKS_AHEAD: usize = 4;

/// Changes the number of running defragmentations, and returns it.
fn change_count(count: &watch::Sender<usize>, change: impl FnOnce(usize) -> usize) -> usize {
    let mut changed = 0;
    count.send_modify(|count| {
        *count = change(*count);
        changed = *count;
    });
    changed
}

/// Implements the generated `Maintenance` trait.
#[derive(Debug)]
pub(crate) struct Service {
    server: Arc<Server>,
    backend: backend::Reader,
    /// Number of defragmentations in progress, for the health service.
    defragmentations: watch::Sender<usize>,
}

impl Service {
    pub(super) fn new(server: &Arc<Server>) -> Self {
        Self {
            server: Arc::clone(server),
            backend: server.storage.backend.clone(),
            defragmentations: server.storage.defragmentations.clone(),
        }
    }

    /// Requires an administrator, for calls that affect or return the whole database.
    async fn require_admin<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let allowed = self.server.access.require_admin(&self.server.credentials(request)).await;
        allowed.map_err(|error| status::of_maintenance_auth(error, self.server.local.version.minor))
    }

    /// Returns the status fields that exist since 3.6. All of them are empty in 3.5.
    fn status_since_3_6(&self) -> StatusResponse {
        let server = &self.server;
        if server.local.version.minor < 6 {
            return StatusResponse::default();
        }
        let known = server.cluster.get();
        let downgrade = known.membership.downgrade();
        let quota = match server.config.quota_backend_bytes {
            0 => i64::try_from(QUOTA_DEFAULT_BYTES).unwrap_or(i64::MAX),
            bytes => bytes,
        };
        StatusResponse {
            storage_version: storage_version(&self.backend).unwrap_or_default(),
            db_size_quota: quota,
            downgrade_info: Some(DowngradeInfo {
                enabled: downgrade.enabled,
                target_version: downgrade.target_version.clone(),
            }),
            ..StatusResponse::default()
        }
    }
}

#[tonic::async_trait]
impl Maintenance for Service {
    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let credentials = self.server.credentials(&request);
        let request = request.into_inner();
        let allowed = if request.action == i32::from(AlarmAction::Get) {
            self.server.access.require_identity(&credentials).await
        } else {
            self.server.access.require_admin(&credentials).await
        };
        allowed.map_err(status::of_auth)?;
        // An unknown action crashes etcd. An unknown alarm type crashes 3.5, and is raised as an alarm by later versions.
        // Here the client gets an error instead of each crash.
        let Ok(action) = AlarmAction::try_from(request.action) else {
            return Err(Status::invalid_argument("etcdserver: unknown alarm action"));
        };
        let is_known = AlarmType::try_from(request.alarm).is_ok();
        if !is_known && action == AlarmAction::Activate && self.server.local.version.minor < 6 {
            return Err(Status::invalid_argument("etcdserver: unknown alarm type"));
        }
        let answer = self
            .server
            .raft
            .propose(Proposal::of_client(&credentials, Op::Alarm(request)))
            .await
            .map_err(|refusal| status::of(&refusal))?;
        let Applied::Alarms(alarms) = answer.response else {
            return Err(Status::internal("the state machine answered another request"));
        };
        Ok(Response::new(AlarmResponse {
            header: Some(self.server.header(answer.revision)),
            alarms,
        }))
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        let server = &self.server;
        limits::check_metadata(server, request.metadata())?;
        let credentials = server.credentials(&request);
        server.access.require_identity(&credentials).await.map_err(status::of_auth)?;
        let size = self.backend.size();
        let leader = server.raft.status.leader();
        let mut errors = Vec::new();
        if leader == raft::NodeId::NONE {
            errors.push(Error::NoLeader.message().to_owned());
        }
        let alarms = server.cluster.get().alarms.list(AlarmType::None.into());
        errors.extend(alarms.iter().map(|alarm| alarm_text(alarm, server.local.version.minor)));
        let to_i64 = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        Ok(Response::new(StatusResponse {
            header: Some(server.header(0)),
            version: server.local.version.to_string(),
            db_size: to_i64(size.total_bytes),
            db_size_in_use: to_i64(size.in_use_bytes),
            leader: leader.0,
            raft_index: server.raft.status.commit().0,
            raft_applied_index: server.raft.status.applied().0,
            raft_term: server.raft.status.term().0,
            is_learner: server.raft.status.is_learner(),
            errors,
            ..self.status_since_3_6()
        }))
    }

    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        self.require_admin(&request).await?;
        let (reply, done) = oneshot::channel();
        self.server.pipeline.node.send_all([apply::Request::Defragment(reply).into()]);
        let done = if self.server.config.stops_grpc_on_defrag {
            let defragmentations = self.defragmentations.clone();
            if change_count(&defragmentations, |count| count + 1) == 1 {
                health::log_status(false);
            }
            // A separate task, so that the count is restored even if the client leaves.
            let defragmenting = tokio::spawn(async move {
                let done = done.await;
                if change_count(&defragmentations, |count| count - 1) == 0 {
                    health::log_status(true);
                }
                done
            });
            defragmenting.await.map_err(|error| Status::internal(error.to_string()))?
        } else {
            done.await
        };
        match done {
            Ok(Ok(_)) => Ok(Response::new(DefragmentResponse { header: None })),
            Ok(Err(why)) => Err(Status::new(Code::Unknown, why)),
            Err(_) => Err(status::of(&Refusal::Stopped)),
        }
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        self.require_admin(&request).await?;
        self.server.raft.commit().await.map_err(|refusal| status::of(&refusal))?;
        let (view, header) = (self.backend.view(), self.server.header(0));
        let rule = if self.server.local.version.has_storage_version() {
            HashRule::V3_6
        } else {
            HashRule::V3_5
        };
        let hash = blocking(move || view.hash(rule))
            .await?
            .map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(HashResponse { header: Some(header), hash }))
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        self.require_admin(&request).await?;
        let revision = request.get_ref().revision;
        let store = self.server.storage.store.clone();
        let found = blocking(move || store.hash_kv(revision))
            .await?
            .map_err(|error| status::of_read(&error))?;
        Ok(Response::new(HashKvResponse {
            header: Some(self.server.header(found.current_revision)),
            hash: found.hashed.hash,
            compact_revision: found.hashed.compact_revision,
            hash_revision: if self.server.local.version.minor < 6 {
                0
            } else {
                found.hashed.revision
            },
        }))
    }

    type SnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotResponse, Status>> + Send>>;

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        limits::check_metadata(&self.server, request.metadata())?;
        self.require_admin(&request).await?;
        // The snapshot contains everything that is applied so far.
        self.server.raft.commit().await.map_err(|refusal| status::of(&refusal))?;
        let view = self.backend.view();
        let version = if self.server.local.version.has_storage_version() {
            let version = meta::storage_version(&view);
            version.map_err(|error| Status::internal(error.to_string()))?.unwrap_or_default()
        } else {
            String::new()
        };
        let snapshot = view.snapshot();
        let total_bytes = snapshot.len_bytes();
        tracing::info!(
            total_bytes,
            size = gotext::format_bytes(total_bytes),
            storage_version = (!version.is_empty()).then_some(version.as_str()),
            "sending database snapshot to client"
        );
        let (sender, receiver) = mpsc::channel(CHUNKS_AHEAD);
        let transfer = Transfer::begin(total_bytes);
        tokio::task::spawn_blocking(move || {
            let _under_way = transfer;
            send_snapshot(snapshot, &version, &sender);
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        self.server
            .access
            .require_admin(&self.server.credentials(&request))
            .await
            .map_err(status::of_auth)?;
        if !self.server.raft.status.is_leader() {
            return Err(Error::NotLeader.into());
        }
        let target = request.get_ref().target_id;
        let is_voter = {
            let known = self.server.cluster.get();
            known.membership.member(target).is_some_and(|member| !member.is_learner)
        };
        if !is_voter {
            return Err(Error::BadLeaderTransferee.into());
        }
        if target != self.server.local.member_id {
            let to = raft::NodeId(target);
            self.server.raft.move_leader(to).await.map_err(|refusal| status::of(&refusal))?;
        }
        Ok(Response::new(MoveLeaderResponse { header: None }))
    }

    async fn downgrade(
        &self,
        request: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        self.server
            .access
            .require_admin(&self.server.credentials(&request))
            .await
            .map_err(status::of_auth)?;
        let version = downgrade::carry_out(&self.server, request.get_ref()).await?;
        Ok(Response::new(DowngradeResponse { header: Some(self.server.header(0)), version }))
    }
}

/// Returns an alarm as Go prints it, with a trailing space before 3.7.
pub(crate) fn alarm_text(alarm: &AlarmMember, minor: u32) -> String {
    let mut text = String::new();
    if alarm.member_id != 0 {
        text.push_str(&format!("memberID:{} ", alarm.member_id));
    }
    if alarm.alarm != i32::from(AlarmType::None) {
        text.push_str(&format!("alarm:{} ", machine::alarm_name(alarm.alarm)));
    }
    if minor >= 7 {
        text.truncate(text.trim_end().len());
    }
    text
}

/// Runs work that reads a lot or waits for the disk on a thread that may block.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Status::internal(error.to_string()))
}

/// Sends the snapshot in chunks, and then its SHA-256. Stops when the client leaves or a read fails.
fn send_snapshot(
    mut snapshot: backend::Snapshot,
    version: &str,
    sender: &mpsc::Sender<Result<SnapshotResponse, Status>>,
) {
    let piece = |blob, remaining_bytes| SnapshotResponse {
        header: None,
        remaining_bytes,
        blob,
        version: version.to_owned(),
    };
    let begun = Instant::now();
    let total_bytes = snapshot.len_bytes();
    let mut hash = Sha256::new();
    let mut buffer = vec![0; CHUNK_BYTES];
    while snapshot.remaining_bytes() > 0 {
        let piece = match snapshot.read(&mut buffer) {
            Ok(0) => break,
            Ok(length) => {
                hash.update(&buffer[..length]);
                Ok(piece(Bytes::copy_from_slice(&buffer[..length]), snapshot.remaining_bytes()))
            }
            Err(error) => Err(Status::internal(error.to_string())),
        };
        let is_last = piece.is_err();
        if sender.blocking_send(piece).is_err() || is_last {
            return;
        }
    }
    let digest = Bytes::copy_from_slice(&hash.finalize());
    tracing::info!(
        total_bytes,
        checksum_size = digest.len(),
        "sending database sha256 checksum to client"
    );
    if sender.blocking_send(Ok(piece(digest, 0))).is_ok() {
        let took = begun.elapsed();
        // 3.5 has no storage version, and logs the time in words, such as `2 seconds ago`.
        let took = if version.is_empty() {
            gotext::format_ago(took)
        } else {
            gotext::format_duration(took)
        };
        tracing::info!(
            total_bytes,
            size = gotext::format_bytes(total_bytes),
            took,
            storage_version = (!version.is_empty()).then_some(version),
            "successfully sent database snapshot to client"
        );
    }
}

#[cfg(test)]
mod tests;
