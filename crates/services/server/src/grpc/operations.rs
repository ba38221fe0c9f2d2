//! The service `retcd.v1.Operations`, which etcd does not have. Its responses are the documents of the crate `diagnosis`.

use std::time::Duration;

use rpc::operations::{
    BackupRequest, Document, FactsRequest, PeerFactsRequest, ReloadRequest, SettingsRequest,
    UsageRequest,
};
use tonic::Status;

use super::call::Call;
use crate::ops::{self, usage::Scan};
use crate::state::inspection::Grouping;

/// Each row of a scan has a copy of the prefix.
const PREFIX_BYTES_MAX: usize = 1024;

pub(super) async fn facts(call: &Call, _: FactsRequest) -> Result<Document, Status> {
    document(&ops::facts::collect(call.server()).await)
}

pub(super) async fn peer_facts(call: &Call, request: PeerFactsRequest) -> Result<Document, Status> {
    let member = call.server().cluster.get().membership.member(request.member_id).cloned();
    let member = member.ok_or(rpc::errors::Error::MemberNotFound)?;
    document(&ops::facts::peers::examine(call.server(), &member).await)
}

pub(super) async fn usage(call: &Call, request: UsageRequest) -> Result<Document, Status> {
    if request.prefix.len() > PREFIX_BYTES_MAX {
        return Err(Status::invalid_argument(format!(
            "the prefix is longer than {PREFIX_BYTES_MAX} bytes"
        )));
    }
    let grouping = Grouping { prefix: request.prefix.to_vec(), depth: request.depth as usize };
    let scan = match request.scan_age_max_ms {
        _ if request.traffic_only => Scan::Skip,
        0 => Scan::Recent,
        age => Scan::NoOlderThan(Duration::from_millis(age)),
    };
    let usage = ops::usage::collect(
        call.server(),
        call.services().watching(),
        grouping,
        scan,
        request.limit as usize,
    );
    document(&usage.await.map_err(|error| Status::internal(error.to_string()))?)
}

pub(super) async fn settings(call: &Call, _: SettingsRequest) -> Result<Document, Status> {
    document(&ops::reload::settings(call.server()))
}

pub(super) async fn reload(call: &Call, _: ReloadRequest) -> Result<Document, Status> {
    let requester = ops::reload::Requester {
        via: call.method().path.trim_start_matches('/'),
        user: call.credentials().user().map(str::to_owned),
        connection: call.connection().cloned().unwrap_or_default(),
    };
    ops::reload::reload(call.server(), requester).await.map_err(Status::failed_precondition)?;
    document(&ops::reload::settings(call.server()))
}

pub(super) async fn backup(call: &Call, request: BackupRequest) -> Result<Document, Status> {
    let server = call.server();
    let saved = server.backup_requests.back_up(&server.runtime, request.new_store).await;
    let manifest = saved.map_err(Status::failed_precondition)?;
    document(&diagnosis::SavedBackup {
        chain: manifest.chain.to_string(),
        revision: manifest.point.revision,
        bytes: manifest.stored_bytes(),
        is_encrypted: !manifest.recipients().is_empty(),
    })
}

fn document(content: &impl serde::Serialize) -> Result<Document, Status> {
    Ok(Document {
        json: serde_json::to_string(content)
            .map_err(|error| Status::internal(error.to_string()))?,
    })
}
