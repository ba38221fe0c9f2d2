//! The standard gRPC health service. As in etcd, the server as a whole (the empty service name) reports SERVING, and every
//! other name is unknown.
//!
//! With `StopGRPCServiceOnDefrag`, a member reports NOT_SERVING while it defragments its database, so that clients use other
//! members. It continues to serve requests all the same. A quarantined member always reports NOT_SERVING.

use rpc::health::health_check_response::ServingStatus;
use rpc::health::{HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse};
use tokio_stream::wrappers::WatchStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;
use tonic::body::Body;

use super::call::Call;
use crate::pipeline::health::Health;
use crate::state::Server;

/// Returns the status to report while this many defragmentations are in progress.
fn status_of(defragmentations: usize) -> ServingStatus {
    if defragmentations == 0 { ServingStatus::Serving } else { ServingStatus::NotServing }
}

fn current(server: &Server) -> ServingStatus {
    if server.health.quarantined.is_set() {
        return ServingStatus::NotServing;
    }
    status_of(*server.health.not_serving.borrow())
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

pub(super) async fn check(
    call: &Call,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Status> {
    if !request.service.is_empty() {
        return Err(Status::not_found("unknown service"));
    }
    Ok(answer(current(call.server())))
}

pub(super) async fn list(call: &Call, _: HealthListRequest) -> Result<HealthListResponse, Status> {
    let whole = answer(current(call.server()));
    Ok(HealthListResponse { statuses: [(String::new(), whole)].into() })
}

pub(super) async fn watch(call: &Call, request: HealthCheckRequest) -> Result<Body, Status> {
    // The stream stays open until the client leaves or, if the client requires a leader, until the leader is lost. The
    // status does not give the reason: etcd's gRPC library sends the same one.
    let end = Status::cancelled("Stream has ended.");
    if request.service.is_empty() {
        let Health { not_serving, quarantined, .. } = &*call.server().health;
        let counts = WatchStream::new(not_serving.subscribe());
        let quarantines = WatchStream::from_changes(quarantined.changes());
        // A quarantine looks like one more defragmentation.
        let mut latest = [*not_serving.borrow(), quarantined.is_set().into()];
        let updates =
            counts.map(|count| (0, count)).merge(quarantines.map(|is_on| (1, is_on.into())));
        let counts = updates.map(move |(source, count)| {
            latest[source] = count;
            latest.iter().sum()
        });
        let counts = counts.chain(tokio_stream::pending());
        Ok(call.stream_while_led(changes(counts).map(|status| Ok(answer(status))), end))
    } else {
        let first = tokio_stream::once(Ok(answer(ServingStatus::ServiceUnknown)));
        Ok(call.stream_while_led(first.chain(tokio_stream::pending()), end))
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
