//! Calls of `retcd.v1.Operations`, which concern a single member: see [`Client::at`]. Each returns a JSON document. etcd responds with
//! `Unimplemented`.

use rpc::operations::operations_client::OperationsClient;
use rpc::operations::{
    BackupRequest, FactsRequest, PeerFactsRequest, ReloadRequest, SettingsRequest, UsageRequest,
};

use crate::client::Client;
use crate::error::Result;
use crate::retry::Policy;

impl Client {
    /// Returns the facts that `etcdctl doctor` checks.
    pub async fn facts(&self) -> Result<String> {
        let invoke = |transport, request| async move {
            OperationsClient::new(transport).facts(request).await
        };
        Ok(self.call(Policy::Repeatable, FactsRequest {}, invoke).await?.json)
    }

    /// Returns what this member finds out about the member with this ID.
    pub async fn peer_facts(&self, member_id: u64) -> Result<String> {
        let invoke = |transport, request| async move {
            OperationsClient::new(transport).peer_facts(request).await
        };
        Ok(self.call(Policy::Repeatable, PeerFactsRequest { member_id }, invoke).await?.json)
    }

    /// Like [`Client::facts`], for a client whose endpoint is a member's peer URL.
    pub async fn facts_from_peer_port(&self) -> Result<String> {
        Ok(self.get_page("/retcd/facts").await?.0)
    }

    /// Returns space and traffic by prefix and by client.
    pub async fn usage(&self, request: UsageRequest) -> Result<String> {
        let invoke = |transport, request| async move {
            OperationsClient::new(transport)
                .max_decoding_message_size(usize::MAX)
                .usage(request)
                .await
        };
        Ok(self.call(Policy::Repeatable, request, invoke).await?.json)
    }

    /// Returns the settings in force.
    pub async fn settings(&self) -> Result<String> {
        let invoke = |transport, request| async move {
            OperationsClient::new(transport).settings(request).await
        };
        Ok(self.call(Policy::Repeatable, SettingsRequest {}, invoke).await?.json)
    }

    /// Makes the member take a full backup into its `--backup-url`, and waits until that is verified. With `new_store`, the member
    /// accepts a store that lacks its earlier backups.
    pub async fn backup(&self, new_store: bool) -> Result<String> {
        let invoke = |transport, request| async move {
            OperationsClient::new(transport).backup(request).await
        };
        Ok(self.call(Policy::NonRepeatable, BackupRequest { new_store }, invoke).await?.json)
    }

    /// Makes the member read its `--runtime-config-file` again, and returns the settings in force.
    pub async fn reload(&self) -> Result<String> {
        let invoke = |transport, request| async move {
            OperationsClient::new(transport).reload(request).await
        };
        Ok(self.call(Policy::Repeatable, ReloadRequest {}, invoke).await?.json)
    }
}
