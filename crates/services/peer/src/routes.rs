//! Handlers of `/raft` and the paths below it, with etcd's checks in etcd's order and etcd's answers.
//!
//! Upstream: server/etcdserver/api/rafthttp/http.go (3.5.30). Differs: an invalid version is refused, where etcd drops the
//! connection; a message that is not accepted is answered with a complete 500, where etcd's response breaks off.

use std::borrow::Cow;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use ids::MemberId;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::codec::{StreamKind, decode_posted};
use super::headers::{PEER_URLS, RAFT_TO, SERVER_FROM, claim, claim_header, parse_id, text};
use super::metrics::PeerFigures;
use super::snapshot_receive::{self, ReceiveError};
use super::stream_writer::StreamWriter;
use super::{Delivery, Shared, Transport, UNKNOWN_MEMBER, prober};

/// Unit in which [`read_body`] reserves memory. Most messages need a single unit.
const ROOM_UNIT_BYTES: usize = 64 * 1024;

/// Memory for all posted messages that are being read. A message that is larger must have it to itself. Members post only small
/// messages; even the large ones, sent while a stream is not open yet, have a few MiB.
#[derive(Debug)]
pub(super) struct Room {
    /// Capacity, in units of [`ROOM_UNIT_BYTES`].
    units: usize,
    free: Semaphore,
}

impl Room {
    pub(super) fn new(bytes: usize) -> Self {
        let units = bytes.div_ceil(ROOM_UNIT_BYTES);
        Self { units, free: Semaphore::new(units) }
    }
}

/// Builds the router for `/raft` and all paths below it.
pub(super) fn routes(transport: &Arc<Transport>) -> Router {
    let at = |path: &str, router: Router, handler: Handler| {
        let transport = Arc::clone(transport);
        let answer = move |request: Request| {
            let transport = Arc::clone(&transport);
            async move { handler.answer(&transport, request).await }
        };
        router.route(path, any(answer))
    };
    let router = at("/raft", Router::new(), Handler::Post);
    let router = at("/raft/snapshot", router, Handler::Snapshot);
    let router = at("/raft/probing", router, Handler::Probing);
    let router = at("/raft/stream/", router, Handler::Stream);
    at("/raft/stream/{*rest}", router, Handler::Stream)
}

/// Response extension: after the head of the response, the writer gets the socket and runs on this executor.
#[derive(Debug, Clone)]
pub(super) struct TakeOver {
    pub(super) writer: Arc<StreamWriter>,
    pub(super) executor: Handle,
    pub(super) is_chunked: bool,
}

/// The body that the HTTP server sees of a stream: of unknown length, and never ready.
struct PendingBody;

impl hyper::body::Body for PendingBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Pending
    }
}

#[derive(Debug, Clone, Copy)]
enum Handler {
    Post,
    Snapshot,
    Probing,
    Stream,
}

impl Handler {
    async fn answer(self, transport: &Transport, request: Request) -> Response {
        match self {
            Self::Post => post(transport, request).await,
            Self::Snapshot => snapshot(transport, request).await,
            Self::Probing => probing(),
            Self::Stream => stream(transport, &request),
        }
    }
}

/// An error status and text, in the form of Go's `http.Error`.
#[derive(Debug)]
struct Refusal(StatusCode, Cow<'static, str>);

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let mut response = (self.0, format!("{}\n", self.1)).into_response();
        let headers = response.headers_mut();
        let plain = HeaderValue::from_static("text/plain; charset=utf-8");
        headers.insert(header::CONTENT_TYPE, plain);
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        response
    }
}

fn refuse(status: StatusCode, text: &'static str) -> Refusal {
    Refusal(status, text.into())
}

/// Returns 405. Unlike the other answers, it has no cluster id or version headers.
fn not_allowed(allowed: &'static str) -> Response {
    let mut response = refuse(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed").into_response();
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    response
}

fn answer(answer: Result<Response, Refusal>, headers: HeaderMap) -> Response {
    let mut response = answer.into_response();
    response.headers_mut().extend(headers);
    response
}

impl Transport {
    fn check_caller(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let identity = &self.shared.identity;
        let from = text(headers, &SERVER_FROM).unwrap_or_default();
        let refused = |text| refuse(StatusCode::PRECONDITION_FAILED, text);
        if !identity.is_compatible(headers) {
            if let Some(count) = self.shared.refused.is_due() {
                tracing::warn!(from, count, "request of a member with an incompatible version");
            }
            return Err(refused("incompatible version"));
        }
        if !identity.is_same_cluster(headers) {
            self.shared.unknown_peers.record(headers, Instant::now());
            if let Some(count) = self.shared.refused.is_due() {
                let theirs = text(headers, &super::headers::CLUSTER_ID).unwrap_or_default();
                tracing::warn!(
                    from,
                    count,
                    local_member_cluster_id = %identity.cluster_id,
                    remote_peer_cluster_id = theirs,
                    advice = "If you are restoring the cluster, first stop and restore the members that still have their earlier data. If both \
                              are restored, one has another point or token: stop the one that has served no writes that you need, move its data \
                              aside, and restore it again with the flags that the others printed. Otherwise check --initial-cluster and the peer URLs",
                    "request cluster ID mismatch"
                );
            }
            return Err(refused("cluster ID mismatch"));
        }
        self.check_origin(headers)
    }

    /// Refuses a caller that has this cluster's id, but other data because of a restore.
    fn check_origin(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let from = text(headers, &SERVER_FROM).and_then(parse_id).unwrap_or(UNKNOWN_MEMBER);
        let (Some(own), Some(theirs)) = (self.shared.host.claim(from), claim(headers)) else {
            return Ok(());
        };
        let Err(conflict) = own.check(&theirs) else { return Ok(()) };
        if let Some(count) = self.shared.refused.is_due() {
            tracing::warn!(
                sender = %MemberId(from),
                receiver = %self.shared.identity.member_id,
                count,
                reason = %conflict,
                advice = "Decide which data to keep. If restored members have that data and a quorum, stop each other member, and run \
                          `etcdutl reset` there. If only one member has that data, stop all members, and run \
                          `etcdutl recover --in-place` on that member. If a snapshot file has it, stop all members, and restore each \
                          member from that file. `etcdctl doctor` names the members, and the command for giving up a restore",
                "refused a member whose data does not continue the same restore"
            );
        }
        Err(Refusal(StatusCode::PRECONDITION_FAILED, conflict.to_string().into()))
    }

    fn check_connected(&self) -> Result<(), Refusal> {
        if self.read().is_disconnected {
            return Err(refuse(StatusCode::SERVICE_UNAVAILABLE, "member is out of disk space"));
        }
        Ok(())
    }

    /// Returns the metrics of the member with this id. The id is not verified, so all unknown ids share the same metrics.
    fn figures_of(&self, id: u64) -> Arc<PeerFigures> {
        let is_known = self.read().get(id).is_some();
        self.shared.options.metrics.of(if is_known { id } else { UNKNOWN_MEMBER })
    }

    /// Counts a message that cannot be decoded, so that its sender is unknown. etcd counts these under the sender's address
    /// and port, with a new series for each.
    fn count_unread(&self) {
        self.shared.options.metrics.of(UNKNOWN_MEMBER).receive_failures.count();
    }

    /// Adds the caller as a remote, so that it gets answers even before the local membership lists it. Its cluster id was
    /// checked.
    fn note_caller(&self, headers: &HeaderMap) {
        let from = text(headers, &SERVER_FROM).and_then(parse_id);
        if let (Some(from), Some(urls)) = (from, text(headers, &PEER_URLS)) {
            self.note_remote(from, urls);
        }
    }

    fn note_remote(&self, id: u64, urls: &str) {
        if !urls.is_empty() && !self.shared.host.is_removed(id) {
            let urls: Vec<String> = urls.split(',').map(str::to_owned).collect();
            self.add_remote(id, &urls);
        }
    }
}

async fn post(transport: &Transport, request: Request) -> Response {
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let posted = post_checked(transport, request).await;
    answer(posted, transport.shared.identity.answer_headers())
}

async fn post_checked(transport: &Transport, request: Request) -> Result<Response, Refusal> {
    transport.check_caller(request.headers())?;
    transport.check_connected()?;
    transport.note_caller(request.headers());
    let caller = text(request.headers(), &SERVER_FROM).and_then(parse_id);
    if let Some(peer) = caller.and_then(|id| transport.peer(id)) {
        peer.status.note_headers(request.headers());
    }
    let Shared { room, sizes, .. } = &*transport.shared;
    let bytes =
        read_body(request.into_body(), room, sizes.message_bytes).await.map_err(|error| {
            transport.count_unread();
            tracing::warn!(error, "failed to read Raft message");
            refuse(StatusCode::BAD_REQUEST, "error reading raft message")
        })?;
    let length = bytes.len() as u64;
    let message = decode_posted(bytes).map_err(|error| {
        transport.count_unread();
        tracing::warn!(error = %error, "failed to unmarshal Raft message");
        refuse(StatusCode::BAD_REQUEST, "error unmarshalling raft message")
    })?;
    transport.figures_of(message.from.0).received_bytes.add(length);
    let from = message.from.0;
    match transport.shared.accept(message) {
        Ok(Delivery::Taken) => {
            if let Some(peer) = transport.peer(from) {
                peer.status.contact();
            }
            Ok(StatusCode::NO_CONTENT.into_response())
        }
        // Never 403: etcd would conclude that it was removed from the cluster.
        Ok(Delivery::Full | Delivery::Stopped) | Err(_) => {
            Err(refuse(StatusCode::INTERNAL_SERVER_ERROR, "error processing raft message"))
        }
    }
}

/// Reads a whole message. Its memory counts against `room` while it is being read.
async fn read_body(mut body: Body, room: &Room, bytes_max: u64) -> Result<Bytes, String> {
    let no_room = |_| "there is no room for another message".to_owned();
    let mut taken = room.free.try_acquire_many(1).map_err(no_room)?;
    let mut first = Bytes::new();
    let mut gathered = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let bytes = frame.map_err(|error| error.to_string())?.into_data().unwrap_or_default();
        let count = first.len() + gathered.len() + bytes.len();
        if count as u64 > bytes_max {
            return Err("it is too large".to_owned());
        }
        let missing =
            count.div_ceil(ROOM_UNIT_BYTES).min(room.units).saturating_sub(taken.num_permits());
        let missing = u32::try_from(missing).unwrap_or(u32::MAX);
        taken.merge(room.free.try_acquire_many(missing).map_err(no_room)?);
        // Most messages arrive in a single piece, which need not be copied.
        if first.is_empty() && gathered.is_empty() {
            first = bytes;
        } else {
            gathered.extend_from_slice(&std::mem::take(&mut first));
            gathered.extend_from_slice(&bytes);
        }
    }
    Ok(if gathered.is_empty() { first } else { gathered.freeze() })
}

async fn snapshot(transport: &Transport, request: Request) -> Response {
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let received = snapshot_checked(transport, request).await;
    answer(received, transport.shared.identity.answer_headers())
}

async fn snapshot_checked(transport: &Transport, request: Request) -> Result<Response, Refusal> {
    transport.check_caller(request.headers())?;
    transport.check_connected()?;
    transport.note_caller(request.headers());
    let received = snapshot_receive::receive(&transport.shared, request).await;
    received.map_err(|error| {
        // The log messages are etcd's.
        match error {
            ReceiveError::Decode(_) => {
                transport.count_unread();
                tracing::warn!(%error, "failed to decode Raft message");
            }
            ReceiveError::WrongType => tracing::warn!(%error, "unexpected Raft message type"),
            ReceiveError::Save(_) => {
                tracing::warn!(%error, "failed to save incoming database snapshot");
            }
            ReceiveError::Process(_) => tracing::warn!(%error, "failed to process Raft message"),
        }
        let status = match error {
            ReceiveError::Decode(_) | ReceiveError::WrongType => StatusCode::BAD_REQUEST,
            ReceiveError::Save(_) | ReceiveError::Process(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Refusal(status, error.to_string().into())
    })?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn stream(transport: &Transport, request: &Request) -> Response {
    if request.method() != Method::GET {
        return not_allowed("GET");
    }
    let opened = stream_checked(transport, request);
    answer(opened, transport.shared.identity.stream_answer_headers())
}

fn stream_checked(transport: &Transport, request: &Request) -> Result<Response, Refusal> {
    let headers = request.headers();
    transport.check_caller(headers)?;
    let rest = request.uri().path().strip_prefix("/raft/stream/").unwrap_or_default();
    let (kind, id) = rest.rsplit_once('/').unwrap_or(("", rest));
    let not_found = |text| refuse(StatusCode::NOT_FOUND, text);
    let kind = StreamKind::from_segment(kind).ok_or_else(|| not_found("invalid path"))?;
    let from = parse_id(id).ok_or_else(|| not_found("invalid from"))?;
    if transport.shared.host.is_removed(from) {
        tracing::warn!(remote_peer_id_from = %MemberId(from), "rejected stream from remote peer because it was removed");
        return Err(refuse(StatusCode::GONE, "removed member"));
    }
    let Some(peer) = transport.peer(from) else {
        transport.shared.unknown_peers.record(headers, Instant::now());
        // The caller may be a new member that this one does not know yet.
        if let Some(urls) = text(headers, &PEER_URLS) {
            transport.note_remote(from, urls);
        }
        tracing::warn!(
            remote_peer_id_from = %MemberId(from),
            remote_peer_id_stream_handler = %transport.shared.identity.member_id,
            "failed to find remote peer in cluster"
        );
        return Err(not_found("error sender not found"));
    };
    let to = transport.shared.identity.member_id.to_string();
    if text(headers, &RAFT_TO) != Some(to.as_str()) {
        return Err(refuse(StatusCode::PRECONDITION_FAILED, "to field mismatch"));
    }
    // After the peer is looked up: if the transport disconnects later, it stops these channels.
    transport.check_connected()?;
    let writer = peer.attach(kind).ok_or_else(|| not_found("error sender not found"))?;
    let host = &transport.shared.host;
    host.met(from, claim(headers));
    let mut response = Response::new(Body::new(PendingBody));
    response.headers_mut().extend(claim_header(host.claim(from)));
    response.extensions_mut().insert(TakeOver {
        writer: Arc::new(writer),
        executor: transport.shared.options.streams.clone(),
        is_chunked: request.version() != Version::HTTP_10,
    });
    Ok(response)
}

fn probing() -> Response {
    let body = format!("{{\"OK\":true,\"Now\":\"{}\"}}\n", gotext::format_time(prober::now()));
    let mut response = body.into_response();
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn raft_message_posts_share_a_memory_limit() {
        let room = Room::new(3 * ROOM_UNIT_BYTES);
        let read = async |units: usize| {
            let body = Body::from(vec![1; units * ROOM_UNIT_BYTES]);
            let read = read_body(body, &room, 5 * ROOM_UNIT_BYTES as u64).await;
            read.map(|bytes| bytes.len() / ROOM_UNIT_BYTES)
        };
        assert_eq!(read(3).await, Ok(3));
        assert_eq!(read(5).await, Ok(5), "a larger message has the room to itself");
        assert!(read(6).await.unwrap_err().contains("too large"));
        let other = room.free.try_acquire_many(2).unwrap();
        assert!(read(2).await.unwrap_err().contains("no room"));
        assert!(read(5).await.unwrap_err().contains("no room"));
        assert_eq!(read(1).await, Ok(1));
        drop(other);
        assert_eq!(read(2).await, Ok(2));
        assert_eq!(room.free.available_permits(), 3);
    }
}
