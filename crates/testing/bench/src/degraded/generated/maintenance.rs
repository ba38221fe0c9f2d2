//! The maintenance job that an operator starts during the fault.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use proto::etcdserverpb as pb;
use tokio::time::sleep_until;

use crate::access::Access;
use crate::dataset::Dataset;
use crate::grpc::{self, Connection, frame};

/// Shortest wait before a failed job is repeated.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// A maintenance job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Job {
    Compaction,
    /// Deletes half of the keys in one request, and compacts.
    Deletion,
    Defrag,
    /// The download of `etcdctl snapshot save`.
    Snapshot,
}

impl Job {
    /// Returns true if only the member that receives the request does the work.
    pub(super) fn is_local(self) -> bool {
        matches!(self, Self::Defrag | Self::Snapshot)
    }

    /// Runs the job until it succeeds. A member may refuse it during the fault, so it is repeated only from `fault_end` on.
    pub(super) async fn complete(self, endpoint: String, keys: Dataset, fault_end: Instant) {
        while let Err(error) = self.attempt(&endpoint, &keys).await {
            if Instant::now() < fault_end {
                eprintln!("    the job failed during the fault: {error:#}");
            }
            sleep_until((Instant::now().max(fault_end) + RETRY_AFTER).into()).await;
        }
    }

    async fn attempt(self, endpoint: &str, keys: &Dataset) -> Result<()> {
        let connection = Connection::open(endpoint, &Access::default()).await?;
        match self {
            Self::Compaction => compact(&connection).await,
            Self::Deletion => {
                let (key, range_end) = (keys.key(0), keys.key(keys.count() / 2));
                let request = pb::DeleteRangeRequest { key, range_end, ..Default::default() };
                connection.call::<pb::DeleteRangeResponse>(grpc::DELETE_RANGE, &request).await?;
                compact(&connection).await
            }
            Self::Defrag => {
                let request = pb::DefragmentRequest {};
                connection
                    .call::<pb::DefragmentResponse>(grpc::DEFRAGMENT, &request)
                    .await
                    .map(drop)
            }
            Self::Snapshot => {
                let request = frame(&pb::SnapshotRequest {});
                let call = connection.send(&connection.method(grpc::SNAPSHOT), request).await?;
                Ok(call.response().await?.finish().await?)
            }
        }
    }
}

/// Compacts at the member's revision, and waits until that member has deleted the rows.
pub(super) async fn compact(connection: &Connection) -> Result<()> {
    let status: pb::StatusResponse = connection.call(grpc::STATUS, &pb::StatusRequest {}).await?;
    let revision = status.header.context("a status has no header")?.revision;
    let request = pb::CompactionRequest { revision, physical: true };
    connection.call::<pb::CompactionResponse>(grpc::COMPACT, &request).await.map(drop)
}
