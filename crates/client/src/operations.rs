//! Calls of `retcd.v1.Operations`, which concern a single member: see [`Client::at`]. Each returns a JSON document. etcd responds with
//! `Unimplemented`.

use rpc::operations::operations_client::OperationsClient;
use rpc::operations::{
    BackupRequest, FactsRequest, PeerFactsRequest, ReloadRequest, SettingsRequest, UsageRequest,
};

use crate::client::{Client, call};
use crate::error::Result;

impl Client {
    /// Returns the facts that `etcdctl doctor` checks.
    pub async fn facts(&self) -> Result<String> {
        Ok(call!(self, Repeatable, OperationsClient::facts, FactsRequest {}).await?.json)
    }

    /// Returns what this member finds out about the member with this ID.
    pub async fn peer_facts(&self, member_id: u64) -> Result<String> {
        Ok(call!(self, Repeatable, OperationsClient::peer_facts, PeerFactsRequest { member_id })
            .await?
            .json)
    }

    /// Like [`Client::facts`], for a client whose endpoint is a member's peer URL.
    pub async fn facts_from_peer_port(&self) -> Result<String> {
        Ok(self.get_page("/retcd/facts").await?.0)
    }

    /// Returns space and traffic by prefix and by client.
    pub async fn usage(&self, request: UsageRequest) -> Result<String> {
        Ok(call!(self, Repeatable, OperationsClient::usage, request, usize::MAX).await?.json)
    }

    /// Returns the settings in force.
    pub async fn settings(&self) -> Result<String> {
        Ok(call!(self, Repeatable, OperationsClient::settings, SettingsRequest {}).await?.json)
    }

    /// Makes the member take a full backup into its `--backup-url`, and waits until that is verified. With `new_store`, the member
    /// accepts a store that lacks its earlier backups.
    pub async fn backup(&self, new_store: bool) -> Result<String> {
        Ok(call!(self, NonRepeatable, OperationsClient::backup, BackupRequest { new_store })
            .await?
            .json)
    }

    /// Makes the member read its `--runtime-config-file` again, and returns the settings in force.
    pub async fn reload(&self) -> Result<String> {
        Ok(call!(self, Repeatable, OperationsClient::reload, ReloadRequest {}).await?.json)
    }
}
