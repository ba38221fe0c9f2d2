//! The standard gRPC health service. As in etcd, the server as a whole (the empty service name) reports SERVING, and every
//! other name is unknown.
//!
//! With `StopGRPCServiceOnDefrag`, a member reports NOT_SERVING while it defragments its database, so that clients use other
//! members. It continues to serve requests all the same.

use std::sync::Arc;

use rpc::health::health_check_response::ServingStatus;
use rpc::health::health_server::Health;
use rpc::health::{HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

use super::limits;
use crate::state::Server;

/// Implements the generated `Health` trait.
#[derive(Debug)]
pub(crate) struct Service {
    server: Arc<Server>,
    /// Number of defragmentations in progress.
    defragmentations: watch::Sender<usize>,
}

impl Service {
    pub(super) fn new(server: &Arc<Server>) -> Self {
        Self {
            server: Arc::clone(server),
            defragmentations: server.storage.defragmentations.clone(),
        }
    }
}

/// Returns the status to report while this many defragmentations are in progress.
fn status_of(defragmentations: usize) -> ServingStatus {
    if defragmentations == 0 { ServingStatus::Serving } else { ServingStatus::NotServing }
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for Service {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        if !request.get_ref().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(answer(status_of(*self.defragmentations.borrow()))))
    }

    async fn list(
        &self,
        request: Request<HealthListRequest>,
    ) -> Result<Response<HealthListResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let whole = answer(status_of(*self.defragmentations.borrow()));
        Ok(Response::new(HealthListResponse { statuses: [(String::new(), whole)].into() }))
    }

    type WatchStream =
        std::pin::Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        limits::admit(&self.server, request.metadata())?;
        // The stream stays open until the client leaves or, if the client requires a leader, until the leader is lost. The
        // status does not give the reason: etcd's gRPC library sends the same one.
        let end = Status::cancelled("Stream has ended.");
        let led =
            |statuses| limits::end_without_leader(&self.server, request.metadata(), statuses, end);
        let statuses: Self::WatchStream = if request.get_ref().service.is_empty() {
            let counts = WatchStream::new(self.defragmentations.subscribe());
            Box::pin(changes(counts).map(|status| Ok(answer(status))))
        } else {
            let first = tokio_stream::once(Ok(answer(ServingStatus::ServiceUnknown)));
            Box::pin(first.chain(tokio_stream::pending()))
        };
        Ok(Response::new(Box::pin(led(statuses))))
    }
}

/// Returns the current status first, and then each change.
fn changes(counts: impl Stream<Item = usize> + Send) -> impl Stream<Item = ServingStatus> + Send {
    let mut last = None;
    counts.filter_map(move |count| {
        let status = status_of(count);
        (last.replace(status) != Some(status)).then_some(status)
    })
}

#[cfg(test)]
mod tests;
