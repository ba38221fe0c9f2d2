//! The Maintenance service: alarms, status, defragmentation, hashes, snapshots, leader transfer and downgrade.

use std::sync::Arc;
use std::time::{Duration, Instant};

use machine::Version;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use rpc::errors::Error;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;

use super::call::Call;
use super::deadline::Deadline;
use super::{response, status};
use crate::observe::log_format::Transfer;
use crate::ops::downgrade::{self, DowngradeError};
use crate::ops::snapshot::{Chunk, Snapshot};
use crate::ops::{alarms, maintenance};
use crate::pipeline::health::QUARANTINED;
use crate::pipeline::pacer::Pacer;
use crate::state::Server;

/// Snapshot chunks that are read ahead of the client. The next step is hashed while the last one is sent.
const CHUNKS_AHEAD: usize = 2 * CHUNKS_PER_STEP;

/// Chunks that are read between two pauses. On a busy machine, each pause lasts some milliseconds longer than it should.
const CHUNKS_PER_STEP: usize = 8;

pub(super) async fn alarm(call: &Call, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    Ok(alarms::execute(call.server(), call.credentials(), request).await?)
}

pub(super) async fn status(call: &Call, _: StatusRequest) -> Result<StatusResponse, Status> {
    let mut status = maintenance::status(call.server());
    if call.server().health.quarantined.is_set() {
        status.errors.push(QUARANTINED.to_owned());
    } else if call.server().storage.has_wrong_checksum() {
        status.errors.push(automation::reconfigure::DAMAGED.to_owned());
    }
    Ok(status)
}

pub(super) async fn defragment(
    call: &Call,
    _: DefragmentRequest,
) -> Result<DefragmentResponse, Status> {
    maintenance::defragment(call.server(), call.deadline().map(Deadline::remaining)).await?;
    Ok(DefragmentResponse { header: None })
}

pub(super) async fn hash(call: &Call, _: HashRequest) -> Result<HashResponse, Status> {
    Ok(maintenance::hash(call.server()).await?)
}

pub(super) async fn hash_kv(call: &Call, request: HashKvRequest) -> Result<HashKvResponse, Status> {
    let found = maintenance::hash_kv(&call.server().storage, request.revision).await?;
    let has_hash_revision = call.server().local.version.has_hash_revision();
    Ok(HashKvResponse {
        header: Some(call.server().header(found.current_revision)),
        hash: found.hashed.hash,
        compact_revision: found.hashed.compact_revision,
        hash_revision: if has_hash_revision { found.hashed.revision } else { 0 },
    })
}

pub(super) async fn snapshot(call: &Call, _: SnapshotRequest) -> Result<Body, Status> {
    let (snapshot, pacer) = (Snapshot::take(call.server()).await?, &call.server().pipeline.pacer);
    let paced =
        call.deadline().map_or(Duration::MAX, |at| stages::pace::paced_time(at.remaining()));
    Ok(response::of_stream(stream_snapshot(snapshot, Arc::clone(pacer), paced)))
}

pub(super) async fn move_leader(
    call: &Call,
    request: MoveLeaderRequest,
) -> Result<MoveLeaderResponse, Status> {
    maintenance::move_leader(call.server(), request.target_id).await?;
    Ok(MoveLeaderResponse { header: None })
}

pub(super) async fn downgrade(
    call: &Call,
    request: DowngradeRequest,
) -> Result<DowngradeResponse, Status> {
    let own = call.server().local.version;
    let action = DowngradeAction::try_from(request.action).map_err(|_| Error::UnknownMethod)?;
    let cluster = execute_downgrade(call.server(), action, &request.version).await;
    let cluster = cluster.map_err(|error| status::of_downgrade(error, own))?;
    let version =
        if own.downgrade_omits_patch() { cluster.major_minor() } else { cluster.to_string() };
    Ok(DowngradeResponse { header: Some(call.server().header(0)), version })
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
            Err(error @ DowngradeError::NotInProgress)
                if server.local.version.downgrade_cancel_is_idempotent() =>
            {
                tracing::warn!(%error, "failed to cancel downgrade");
            }
            cancelled => cancelled?,
        },
    }
    downgrade::cluster_version(server)
}

/// Reads the snapshot on a blocking thread, with pauses during the time `paced`. The thread ends when the client leaves.
fn stream_snapshot(
    mut snapshot: Snapshot,
    pacer: Arc<Pacer>,
    paced: Duration,
) -> ReceiverStream<Result<SnapshotResponse, Status>> {
    let (total_bytes, begun) = (snapshot.len_bytes(), Instant::now());
    let (size, version) =
        (gotext::format_bytes(total_bytes), snapshot.storage_version().map(str::to_owned));
    let storage_version = version.as_deref();
    tracing::info!(total_bytes, size, storage_version, "sending database snapshot to client");
    let (sender, receiver) = mpsc::channel(CHUNKS_AHEAD);
    let transfer = Transfer::begin(total_bytes);
    tokio::task::spawn_blocking(move || {
        let _in_progress = transfer;
        loop {
            let (chunks, took) =
                vfs::Times::of(|| Vec::from_iter(snapshot.by_ref().take(CHUNKS_PER_STEP)));
            if chunks.is_empty() {
                break;
            }
            let next_step = Instant::now() + pacer.pause_after(took);
            for chunk in chunks {
                let response =
                    chunk.map(|chunk| snapshot_response(chunk, total_bytes, version.as_deref()));
                let has_failed = response.is_err();
                if sender.blocking_send(response.map_err(Status::from)).is_err() || has_failed {
                    return;
                }
            }
            if begun.elapsed() < paced {
                std::thread::sleep(next_step.saturating_duration_since(Instant::now()));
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
