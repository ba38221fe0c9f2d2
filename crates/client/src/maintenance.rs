//! Maintenance calls. All except alarms and downgrades concern a single member: see [`Client::at`].

use proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use rpc::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::client::{Client, Streaming};
use crate::error::Result;
use crate::retry::Policy;

impl Client {
    /// Gets, raises or clears alarms.
    pub async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse> {
        self.call(Policy::Repeatable, request, |transport, request| async move {
            MaintenanceClient::new(transport).alarm(request).await
        })
        .await
    }

    /// Returns the status of the member.
    pub async fn status(&self) -> Result<StatusResponse> {
        self.call(Policy::Repeatable, StatusRequest {}, |transport, request| async move {
            MaintenanceClient::new(transport).status(request).await
        })
        .await
    }

    /// Defragments the member's backend.
    pub async fn defragment(&self) -> Result<DefragmentResponse> {
        self.call(Policy::NonRepeatable, DefragmentRequest {}, |transport, request| async move {
            MaintenanceClient::new(transport).defragment(request).await
        })
        .await
    }

    /// Returns the hash of the member's whole backend.
    pub async fn hash(&self) -> Result<HashResponse> {
        self.call(Policy::Repeatable, HashRequest {}, |transport, request| async move {
            MaintenanceClient::new(transport).hash(request).await
        })
        .await
    }

    /// Returns the hash of the key history up to a revision; 0 stands for the current revision.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse> {
        let request = HashKvRequest { revision };
        self.call(Policy::Repeatable, request, |transport, request| async move {
            MaintenanceClient::new(transport).hash_kv(request).await
        })
        .await
    }

    /// Transfers the leadership to another member. Must be sent to the leader.
    pub async fn move_leader(&self, target_id: u64) -> Result<MoveLeaderResponse> {
        let request = MoveLeaderRequest { target_id };
        self.call(Policy::Repeatable, request, |transport, request| async move {
            MaintenanceClient::new(transport).move_leader(request).await
        })
        .await
    }

    /// Checks, starts or cancels a downgrade of the cluster.
    pub async fn downgrade(&self, request: DowngradeRequest) -> Result<DowngradeResponse> {
        self.call(Policy::NonRepeatable, request, |transport, request| async move {
            MaintenanceClient::new(transport).downgrade(request).await
        })
        .await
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
