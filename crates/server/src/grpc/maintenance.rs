//! The Maintenance service: alarms, status, defragmentation, hashes, snapshots, leader transfer and downgrade.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use machine::Version;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use rpc::errors::Error;
use rpc::etcdserverpb::maintenance_server::Maintenance;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{limits, status};
use crate::observe::log_format::Transfer;
use crate::ops::downgrade::{self, DowngradeError};
use crate::ops::snapshot::{Chunk, Snapshot};
use crate::ops::{alarms, maintenance};
use crate::state::Server;

/// Snapshot chunks that are read ahead of the client.
const CHUNKS_AHEAD: usize = 4;

/// Implements the generated `Maintenance` trait.
#[derive(Debug)]
pub(super) struct Service {
    server: Arc<Server>,
}

impl Service {
    pub(super) fn new(server: &Arc<Server>) -> Self {
        Self { server: Arc::clone(server) }
    }

    /// Requires an administrator, for calls that affect or return the whole database.
    async fn require_admin<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let allowed = self.server.access.require_admin(&self.server.credentials(request)).await;
        allowed.map_err(|error| status::of_maintenance_auth(error, self.server.local.version.minor))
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
        Ok(Response::new(alarms::execute(&self.server, &credentials, request).await?))
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        limits::check_metadata(&self.server, request.metadata())?;
        let credentials = self.server.credentials(&request);
        self.server.access.require_identity(&credentials).await.map_err(status::of_auth)?;
        Ok(Response::new(maintenance::status(&self.server)))
    }

    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        self.require_admin(&request).await?;
        maintenance::defragment(&self.server).await?;
        Ok(Response::new(DefragmentResponse { header: None }))
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        self.require_admin(&request).await?;
        Ok(Response::new(maintenance::hash(&self.server).await?))
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        self.require_admin(&request).await?;
        let found = maintenance::hash_kv(&self.server, request.get_ref().revision).await?;
        let has_hash_revision = self.server.local.version.minor >= 6;
        Ok(Response::new(HashKvResponse {
            header: Some(self.server.header(found.current_revision)),
            hash: found.hashed.hash,
            compact_revision: found.hashed.compact_revision,
            hash_revision: if has_hash_revision { found.hashed.revision } else { 0 },
        }))
    }

    type SnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotResponse, Status>> + Send>>;

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        limits::check_metadata(&self.server, request.metadata())?;
        self.require_admin(&request).await?;
        Ok(Response::new(Box::pin(stream_snapshot(Snapshot::take(&self.server).await?))))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let credentials = self.server.credentials(&request);
        self.server.access.require_admin(&credentials).await.map_err(status::of_auth)?;
        maintenance::move_leader(&self.server, request.get_ref().target_id).await?;
        Ok(Response::new(MoveLeaderResponse { header: None }))
    }

    async fn downgrade(
        &self,
        request: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let credentials = self.server.credentials(&request);
        self.server.access.require_admin(&credentials).await.map_err(status::of_auth)?;
        let (request, own) = (request.into_inner(), self.server.local.version);
        let action = DowngradeAction::try_from(request.action).map_err(|_| Error::UnknownMethod)?;
        let cluster = execute_downgrade(&self.server, action, &request.version).await;
        let cluster = cluster.map_err(|error| status::of_downgrade(error, own))?;
        let version = if own.minor < 6 {
            cluster.to_string()
        } else {
            format!("{}.{}", cluster.major, cluster.minor)
        };
        Ok(Response::new(DowngradeResponse { header: Some(self.server.header(0)), version }))
    }
}

/// Executes a downgrade action, and returns the cluster version.
///
/// In etcd 3.5, enable and cancel take effect but send no response, and the client's call times out. Here both respond.
async fn execute_downgrade(
    server: &Server,
    action: DowngradeAction,
    target: &str,
) -> Result<Version, DowngradeError> {
    match action {
        DowngradeAction::Validate => return downgrade::validate(server, target).await,
        DowngradeAction::Enable => downgrade::enable(server, target).await?,
        DowngradeAction::Cancel => match downgrade::cancel(server).await {
            Ok(()) => {}
            Err(error) if server.local.version.minor < 6 => return Err(error),
            Err(error) => tracing::warn!(%error, "failed to cancel downgrade"),
        },
    }
    downgrade::cluster_version(server)
}

/// Reads the snapshot on a blocking thread, as fast as the client takes it. The thread ends when the client leaves.
fn stream_snapshot(snapshot: Snapshot) -> ReceiverStream<Result<SnapshotResponse, Status>> {
    let (total_bytes, begun) = (snapshot.len_bytes(), Instant::now());
    let (size, version) =
        (gotext::format_bytes(total_bytes), snapshot.storage_version().map(str::to_owned));
    let storage_version = version.as_deref();
    tracing::info!(total_bytes, size, storage_version, "sending database snapshot to client");
    let (sender, receiver) = mpsc::channel(CHUNKS_AHEAD);
    let transfer = Transfer::begin(total_bytes);
    tokio::task::spawn_blocking(move || {
        let _in_progress = transfer;
        for chunk in snapshot {
            let response =
                chunk.map(|chunk| snapshot_response(chunk, total_bytes, version.as_deref()));
            let has_failed = response.is_err();
            if sender.blocking_send(response.map_err(Status::from)).is_err() || has_failed {
                return;
            }
        }
        // 3.5 has no storage version, and logs the time in words, such as `2 seconds ago`.
        let took = match version {
            Some(_) => gotext::format_duration(begun.elapsed()),
            None => gotext::format_ago(begun.elapsed()),
        };
        tracing::info!(
            total_bytes,
            size,
            took,
            storage_version = version.as_deref(),
            "successfully sent database snapshot to client"
        );
    });
    ReceiverStream::new(receiver)
}

fn snapshot_response(chunk: Chunk, total_bytes: u64, version: Option<&str>) -> SnapshotResponse {
    let (blob, remaining_bytes) = match chunk {
        Chunk::Data { bytes, remaining_bytes } => (bytes, remaining_bytes),
        Chunk::Checksum(checksum) => {
            let checksum_size = checksum.len();
            tracing::info!(
                total_bytes,
                checksum_size,
                "sending database sha256 checksum to client"
            );
            (checksum, 0)
        }
    };
    let version = version.unwrap_or_default().to_owned();
    SnapshotResponse { header: None, remaining_bytes, blob, version }
}

#[cfg(test)]
mod tests;
