//! The steps around each decoded call: memory for a compressed request, and grpc-go's errors for a request that cannot be received.

use axum::body::Body;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use inbound::connection::{MEMORY_WAIT_LIMIT, NoRequestMemory};
use inbound::is_endless_call;
use memory::{Pool, Reservation};
use rpc::wording::reworded;
use tonic::Status;

/// Largest request, also after decompression: the default of tonic and of grpc-go, which etcd's proxy keeps.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Runs a call. `pool` is the pool of requests.
pub(super) async fn call(pool: &Pool, mut request: Request, next: Next) -> Response {
    let is_compressed = request.headers().get("grpc-encoding").is_some_and(|name| name == "gzip");
    let mut _reservation = None;
    if is_compressed && !is_endless_call(request.uri().path().as_bytes()) {
        match reserve_for_gzip(pool, request.body_mut()).await {
            Ok(reserved) => _reservation = reserved,
            Err(status) => return status.into_http(),
        }
    }
    let response = next.run(request).await;
    // If a call fails before its first message, the status is in the headers.
    match Status::from_header_map(response.headers()).as_ref().and_then(reworded) {
        Some(status) => status.into_http(),
        None => response,
    }
}

/// Receives a compressed body, and reserves the memory that decompressing it can take.
async fn reserve_for_gzip(pool: &Pool, body: &mut Body) -> Result<Option<Reservation>, Status> {
    let received = inbound::gzip::receive(std::mem::take(body), MESSAGE_BYTES_MAX).await;
    let (compressed, bytes) = received.map_err(|error| Status::from_error(error.into_inner()))?;
    *body = compressed.into();
    let Some(bytes) = bytes else { return Ok(None) };
    match tokio::time::timeout(MEMORY_WAIT_LIMIT, pool.reserve(bytes)).await {
        Ok(Ok(reservation)) => Ok(Some(reservation)),
        Ok(Err(_)) | Err(_) => Err(Status::unavailable(NoRequestMemory.to_string())),
    }
}
