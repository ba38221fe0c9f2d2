//! Calls of the server's Lock and Election services. A waiting call fails when its member stops; `concurrency` has no such limit.

use bytes::Bytes;
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ResignRequest,
    ResignResponse,
};
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use rpc::v3electionpb::election_client::ElectionClient;
use rpc::v3lockpb::lock_client::LockClient;

use crate::client::{Client, Streaming, call};
use crate::error::Result;

impl Client {
    /// Waits for a lock, and holds it until its key is deleted or the lease expires. Dropping the future gives up
    /// the place in the queue, unless its turn has come: then repeat the call, or revoke the lease.
    pub async fn lock(&self, name: impl Into<Bytes>, lease: i64) -> Result<LockResponse> {
        let request = LockRequest { name: name.into(), lease };
        call!(self, NonRepeatable, LockClient::lock, request).await
    }

    /// Releases a lock by the key that [`Client::lock`] returned.
    pub async fn unlock(&self, key: impl Into<Bytes>) -> Result<UnlockResponse> {
        let request = UnlockRequest { key: key.into() };
        call!(self, NonRepeatable, LockClient::unlock, request).await
    }

    /// Waits until this candidate is the leader. Dropping the future withdraws the candidate, as with [`Client::lock`].
    pub async fn campaign(
        &self,
        name: impl Into<Bytes>,
        lease: i64,
        value: impl Into<Bytes>,
    ) -> Result<CampaignResponse> {
        let request = CampaignRequest { name: name.into(), lease, value: value.into() };
        call!(self, NonRepeatable, ElectionClient::campaign, request).await
    }

    /// Gives up the leadership of an election.
    pub async fn resign(&self, leader: LeaderKey) -> Result<ResignResponse> {
        let request = ResignRequest { leader: Some(leader) };
        call!(self, NonRepeatable, ElectionClient::resign, request).await
    }

    /// Streams the leaders of an election, and the values that they proclaim.
    pub async fn observe_election(
        &self,
        name: impl Into<Bytes>,
    ) -> Result<Streaming<LeaderResponse>> {
        self.open_stream(LeaderRequest { name: name.into() }, |transport, request| async move {
            ElectionClient::new(transport)
                .max_decoding_message_size(usize::MAX)
                .observe(request)
                .await
        })
        .await
    }
}
