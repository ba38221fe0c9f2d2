//! Membership calls.

use proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use rpc::etcdserverpb::cluster_client::ClusterClient;

use crate::client::{Client, call};
use crate::error::Result;

impl Client {
    /// Lists the members; linearizable unless asked otherwise, as etcd's client does.
    pub async fn member_list(&self, linearizable: bool) -> Result<MemberListResponse> {
        let request = MemberListRequest { linearizable };
        call!(self, Repeatable, ClusterClient::member_list, request).await
    }

    /// Adds a member.
    pub async fn member_add(&self, request: MemberAddRequest) -> Result<MemberAddResponse> {
        call!(self, NonRepeatable, ClusterClient::member_add, request).await
    }

    /// Removes a member.
    pub async fn member_remove(&self, id: u64) -> Result<MemberRemoveResponse> {
        let request = MemberRemoveRequest { id };
        call!(self, NonRepeatable, ClusterClient::member_remove, request).await
    }

    /// Changes a member's peer URLs.
    pub async fn member_update(
        &self,
        request: MemberUpdateRequest,
    ) -> Result<MemberUpdateResponse> {
        call!(self, NonRepeatable, ClusterClient::member_update, request).await
    }

    /// Promotes a learner to a voter.
    pub async fn member_promote(&self, id: u64) -> Result<MemberPromoteResponse> {
        let request = MemberPromoteRequest { id };
        call!(self, NonRepeatable, ClusterClient::member_promote, request).await
    }
}
