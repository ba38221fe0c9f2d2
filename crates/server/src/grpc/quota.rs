//! The check before writes that the database has room for them.

use std::sync::Arc;

use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use rpc::errors::Error;
use tonic::Status;

use crate::observe::log_format;
use crate::state::Server;

/// Refuses requests that would exceed the database quota.
#[derive(Debug, Clone)]
pub(super) struct QuotaCheck {
    server: Arc<Server>,
    backend: backend::Reader,
    quota: machine::Quota,
}

impl QuotaCheck {
    pub(super) fn new(server: &Arc<Server>) -> Self {
        Self {
            server: Arc::clone(server),
            backend: server.storage.backend.clone(),
            quota: server.storage.quota,
        }
    }

    /// Refuses a request for which there is no room, and raises the NOSPACE alarm. An alarm that is active already is not raised
    /// again, so clients that keep trying add nothing to the log.
    pub(super) fn check(&self, cost_bytes: u64) -> Result<(), Status> {
        if cost_bytes == 0 || self.quota.has_room(self.backend.size_when_committed(), cost_bytes) {
            return Ok(());
        }
        let server = Arc::clone(&self.server);
        let kind = AlarmType::Nospace.into();
        let standing = server.cluster.get().alarms.list(kind);
        if standing.iter().any(|alarm| alarm.member_id == server.local.member_id) {
            return Err(Error::NoSpace.into());
        }
        log_format::over_quota(&server.config);
        let alarm = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: server.local.member_id,
            alarm: kind,
        };
        tokio::spawn(async move {
            if let Err(error) = server.raft.propose(Op::Alarm(alarm).into()).await {
                tracing::warn!(error = %error, "failed to raise alarm");
            }
        });
        Err(Error::NoSpace.into())
    }
}
