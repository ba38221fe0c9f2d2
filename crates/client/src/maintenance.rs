//! Maintenance calls. All except alarms and downgrades concern a single member: see [`Client::at`].

use proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use rpc::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::client::{Client, Streaming, call};
use crate::error::Result;

impl Client {
    /// Gets, raises or clears alarms.
    pub async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse> {
        call!(self, Repeatable, MaintenanceClient::alarm, request).await
    }

    /// Returns the status of the member.
    pub async fn status(&self) -> Result<StatusResponse> {
        call!(self, Repeatable, MaintenanceClient::status, StatusRequest {}).await
    }

    /// Defragments the member's backend.
    pub async fn defragment(&self) -> Result<DefragmentResponse> {
        call!(self, NonRepeatable, MaintenanceClient::defragment, DefragmentRequest {}).await
    }

    /// Returns the hash of the member's whole backend.
    pub async fn hash(&self) -> Result<HashResponse> {
        call!(self, Repeatable, MaintenanceClient::hash, HashRequest {}).await
    }

    /// Returns the hash of the key history up to a revision; 0 stands for the current revision.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse> {
        let request = HashKvRequest { revision };
        call!(self, Repeatable, MaintenanceClient::hash_kv, request).await
    }

    /// Transfers the leadership to another member. Must be sent to the leader.
    pub async fn move_leader(&self, target_id: u64) -> Result<MoveLeaderResponse> {
        let request = MoveLeaderRequest { target_id };
        call!(self, Repeatable, MaintenanceClient::move_leader, request).await
    }

    /// Checks, starts or cancels a downgrade of the cluster.
    pub async fn downgrade(&self, request: DowngradeRequest) -> Result<DowngradeResponse> {
        call!(self, NonRepeatable, MaintenanceClient::downgrade, request).await
    }

    /// Streams a snapshot of the member's backend, followed by its SHA-256. The client's timeout applies only to the
    /// opening of the stream; the caller has to limit the reading.
    pub async fn snapshot(&self) -> Result<Streaming<SnapshotResponse>> {
        self.open_stream(SnapshotRequest {}, |transport, request| async move {
            let mut stub = MaintenanceClient::new(transport).max_decoding_message_size(usize::MAX);
            stub.snapshot(request).await
        })
        .await
    }
}
