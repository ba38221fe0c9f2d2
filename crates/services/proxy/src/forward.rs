//! Forwards gRPC calls to the cluster without decoding them: HTTP/2 headers, data frames and trailers.
//!
//! Tokens, deadlines and the require-leader flag are headers, so they are forwarded too. Streams work in both directions,
//! with their flow control. A stream belongs to the member that serves it, and ends with that member's status.
//!
//! All calls share the connections to the members. A client that does not read fills the window of its own stream, and never that of the
//! connection.

use http::header;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use memory::Pool;
use tonic::Status;
use tonic::body::Body;
use tower_service::Service as _;

use client::{Error, Transport};

use crate::upstream::status_of;

/// Services whose methods are forwarded, except those that another module handles.
const SERVICES: &[&str] = &[
    "etcdserverpb.Lease",
    "etcdserverpb.Cluster",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Auth",
    "v3lockpb.Lock",
    "v3electionpb.Election",
];

/// The only forwarded call whose response fills its window as soon as its client pauses.
const SNAPSHOT_PATH: &str = "/etcdserverpb.Maintenance/Snapshot";

/// Headers that concern a single connection; the next connection sets its own.
const HOP_BY_HOP_HEADERS: &[header::HeaderName] =
    &[header::HOST, header::CONNECTION, header::EXPECT, header::TRANSFER_ENCODING, header::UPGRADE];

/// Forwards a call, or answers that the service is unknown.
pub(crate) async fn forward(
    mut transport: Transport,
    pool: &Pool,
    mut request: Request<Body>,
) -> Response<Body> {
    if let Some(refusal) = unknown(request.uri().path()) {
        return refusal.into_http();
    }
    strip(request.headers_mut());
    let is_snapshot = request.uri().path() == SNAPSHOT_PATH;
    let window = is_snapshot.then(|| pool.force(Transport::STREAM_WINDOW_BYTES as usize));
    match transport.call(request).await {
        Ok(response) => {
            let mut response = response.map(|body| {
                Body::new(body.map_frame(move |frame| {
                    // The reservation lasts as long as the body.
                    let _window = &window;
                    frame
                }))
            });
            strip(response.headers_mut());
            response
        }
        Err(status) => status_of(&Error::from(status)).into_http(),
    }
}

fn strip(headers: &mut HeaderMap) {
    for name in HOP_BY_HOP_HEADERS {
        headers.remove(name);
    }
}

/// Returns the error for a path that names no known service, with grpc-go's text.
fn unknown(path: &str) -> Option<Status> {
    let malformed = || Status::unimplemented(format!("malformed method name: {path:?}"));
    let Some((service, method)) = path.strip_prefix('/').and_then(|path| path.rsplit_once('/'))
    else {
        return Some(malformed());
    };
    if !SERVICES.contains(&service) {
        return Some(Status::unimplemented(format!("unknown service {service}")));
    }
    // A Go member with TLS decodes `%` escapes, so an escaped name would get past the routes that apply the namespace.
    let is_plain = method.bytes().all(|byte| byte.is_ascii_alphanumeric());
    (!is_plain)
        .then(|| Status::unimplemented(format!("unknown method {method} for service {service}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forward_rejects_unknown_services() {
        assert!(unknown("/etcdserverpb.Auth/AuthEnable").is_none());
        assert!(unknown("/v3lockpb.Lock/Lock").is_none());
        let text = |path| unknown(path).unwrap().message().to_owned();
        assert_eq!(text("/a.B/C"), "unknown service a.B");
        assert_eq!(
            text("/etcdserverpb.Maintenance/%53napshot"),
            "unknown method %53napshot for service etcdserverpb.Maintenance"
        );
        assert_eq!(text("/x"), "malformed method name: \"/x\"");
    }
}
