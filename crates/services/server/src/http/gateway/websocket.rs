//! The gateway over WebSockets, at the same paths, for clients that cannot stream requests over HTTP, such as browsers.
//!
//! ```text
//!  GET, Upgrade: websocket ──► 101 ──► message ─► line of a POST's body ─► gateway ─► line of the response ─► text message
//! ```
//!
//! The call starts after the handshake and is a POST like any other, so even an unknown path is reported in a message. Each
//! side ends the other: if the client disconnects, its call is cancelled; when the call ends, the connection is closed,
//! without a close frame, as in etcd. The server sends no pings; TCP keep-alive detects dead clients.
//!
//! Only a few of the request's headers reach the call: `Origin`, `Referer`, and a token. Scripts in a browser can only send
//! the token as a subprotocol (`Sec-WebSocket-Protocol: Bearer, token`) or as a cookie (`token`).
//!
//! A connection buffers a single message in each direction: the next message is read when the call has taken the previous one,
//! and the next response is requested when the previous one is sent. Only a very long response is sent in fragments.
//!
//! Upstream: github.com/tmc/grpc-websocket-proxy (v0.0.0-20201229170055) as configured by etcd 3.5 and later. Differs:
//! messages have a size limit (there they have none), text that is not UTF-8 is refused, and a call with a single request is
//! answered right after it (etcd 3.6 waits until the client closes the connection, and then the response is lost).

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::header::{self, HeaderName};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode, Version};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use sha1::{Digest as _, Sha1};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes};

use super::Gateway;
use crate::http;

/// Appended to the client's key to compute the response to it (RFC 6455, section 1.3).
const ACCEPT_SALT: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// Length of a key before its base64 encoding.
const KEY_BYTES: usize = 16;
/// Most messages from clients are shorter. A longer message gets its own buffer.
const READ_BUFFER_BYTES: usize = 4 * 1024;
/// A longer line is sent in fragments, which bounds the memory of a client that stops reading. etcd sends each line as one frame, and
/// hand-written clients rely on that. This is twice an event with the largest value and its previous value, by default.
const FRAGMENT_BYTES: usize = 8 << 20;
/// Time to send a close frame and to shut down, as in gorilla/websocket.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);
/// Name of the subprotocol, and prefix of a token.
const BEARER: &str = "Bearer";

/// A connection that no longer uses HTTP.
type Socket = TokioIo<Upgraded>;
type Outgoing = SplitSink<WebSocketStream<Socket>, Message>;
type Incoming = SplitStream<WebSocketStream<Socket>>;

/// Returns true if a request asks for a WebSocket, even with an invalid handshake.
pub(crate) fn is_asked_for(headers: &HeaderMap) -> bool {
    has_token(headers, &header::CONNECTION, "upgrade")
        && has_token(headers, &header::UPGRADE, "websocket")
}

impl Gateway {
    /// Answers a WebSocket handshake for a path below `/v3/`, and starts the task that handles the connection.
    pub(crate) fn open_websocket(self: &Arc<Self>, path: &str, request: Request) -> Response {
        let (mut head, body) = request.into_parts();
        let accepted = match handshake(&mut head, &body) {
            Ok(accepted) => accepted,
            Err(status) => return refusal(status),
        };
        let headers = call_headers(&head.headers);
        let answer = [
            (header::UPGRADE, HeaderValue::from_static("websocket")),
            (header::CONNECTION, HeaderValue::from_static("Upgrade")),
            (header::SEC_WEBSOCKET_ACCEPT, accepted.key),
        ];
        let mut answer = (StatusCode::SWITCHING_PROTOCOLS, answer).into_response();
        if subprotocol(&head.headers).starts_with(BEARER.as_bytes()) {
            let bearer = HeaderValue::from_static(BEARER);
            answer.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, bearer);
        }
        let (gateway, path, socket) = (Arc::clone(self), path.to_owned(), accepted.socket);
        self.client_tasks.spawn(async move {
            // Fails if the client has disconnected.
            if let Ok(socket) = socket.await {
                gateway.converse(TokioIo::new(socket), &path, headers, head.extensions).await;
            }
        });
        answer
    }

    /// Passes messages to a call, and its responses back, until either side ends.
    async fn converse(
        &self,
        socket: Socket,
        path: &str,
        headers: HeaderMap,
        extensions: Extensions,
    ) {
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .write_buffer_size(0)
            .max_message_size(Some(self.value_bytes_max))
            .max_frame_size(Some(self.value_bytes_max));
        let websocket = WebSocketStream::from_raw_socket(socket, Role::Server, Some(config)).await;
        let (mut outgoing, mut incoming) = websocket.split();
        let (lines, body) = mpsc::channel(1);
        let mut request = Request::new(Body::from_stream(ReceiverStream::new(body)));
        *request.method_mut() = Method::POST;
        *request.headers_mut() = headers;
        *request.extensions_mut() = extensions;
        let answering = async {
            let answer = self.answer(path, request).await;
            send_lines(answer.into_body(), &mut outgoing).await
        };
        let failure = tokio::select! {
            received = receive_lines(&mut incoming, lines) => received.err(),
            sent = answering => sent.err(),
        };
        if let Some(failure) = &failure {
            tracing::debug!(path, error = %failure, "gateway WebSocket failed");
        }
        if let Some(frame) = failure.as_ref().and_then(close_frame) {
            // Give up if the client does not read it in time.
            let _ = timeout(CLOSE_LIMIT, outgoing.send(Message::Close(Some(frame)))).await;
        }
        // Never fails: both are halves of the same WebSocket.
        if let Ok(websocket) = outgoing.reunite(incoming) {
            let _ = timeout(CLOSE_LIMIT, websocket.into_inner().shutdown()).await;
        }
    }
}

/// Result of a valid handshake.
struct Accepted {
    /// Response to the client's key.
    key: HeaderValue,
    socket: OnUpgrade,
}

/// Checks a handshake and takes over its connection.
fn handshake(head: &mut Parts, body: &Body) -> Result<Accepted, StatusCode> {
    if head.method != Method::GET {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let key = head.headers.get(header::SEC_WEBSOCKET_KEY).filter(|key| {
        STANDARD.decode(key.as_bytes()).is_ok_and(|decoded| decoded.len() == KEY_BYTES)
    });
    let is_version_known = has_token(&head.headers, &header::SEC_WEBSOCKET_VERSION, "13");
    // An HTTP/1.1 connection can be taken over when the whole request has arrived. An HTTP/2 connection is shared with other
    // requests.
    let can_leave = head.version == Version::HTTP_11 && body.is_end_stream();
    let accepted = key.and_then(|key| accept(key.as_bytes()));
    match (accepted, head.extensions.remove::<OnUpgrade>()) {
        (Some(key), Some(socket)) if is_version_known && can_leave => Ok(Accepted { key, socket }),
        _ => Err(StatusCode::BAD_REQUEST),
    }
}

fn accept(key: &[u8]) -> Option<HeaderValue> {
    let digest = Sha1::new().chain_update(key).chain_update(ACCEPT_SALT).finalize();
    HeaderValue::try_from(STANDARD.encode(digest)).ok()
}

/// Refuses a handshake and names the supported protocol version.
fn refusal(status: StatusCode) -> Response {
    let mut answer = http::error(status, status.canonical_reason().unwrap_or_default());
    answer.headers_mut().insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    answer
}

/// Returns true if a header's list contains this token, ignoring case.
fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    headers
        .get_all(name)
        .iter()
        .flat_map(|value| value.as_bytes().split(|&byte| byte == b','))
        .any(|found| found.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
}

fn subprotocol(headers: &HeaderMap) -> &[u8] {
    headers.get(header::SEC_WEBSOCKET_PROTOCOL).map(HeaderValue::as_bytes).unwrap_or_default()
}

/// Selects the headers that are passed to the call.
fn call_headers(asked: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for name in [header::ORIGIN, header::REFERER] {
        if let Some(value) = asked.get(&name) {
            headers.insert(name, value.clone());
        }
    }
    if let Some(authorization) = authorization(asked) {
        headers.insert(header::AUTHORIZATION, authorization);
    }
    headers
}

/// Returns the token in the form that HTTP clients use. A subprotocol without a token counts as an empty one.
fn authorization(asked: &HeaderMap) -> Option<HeaderValue> {
    let token = match (cookie(asked), subprotocol(asked)) {
        (Some(token), _) => token,
        (None, []) => return None,
        (None, subprotocol) => {
            let mut rests = (0..subprotocol.len()).map(|at| &subprotocol[at..]);
            match rests.find_map(|rest| rest.strip_prefix(b"Bearer,")) {
                Some(token) => token.trim_ascii(),
                None => return Some(HeaderValue::from_static("")),
            }
        }
    };
    HeaderValue::from_bytes(&[BEARER.as_bytes(), b" ", token].concat()).ok()
}

/// Returns the value of the cookie `token`.
fn cookie(asked: &HeaderMap) -> Option<&[u8]> {
    asked
        .get_all(header::COOKIE)
        .iter()
        .flat_map(|value| value.as_bytes().split(|&byte| byte == b';'))
        .find_map(|cookie| cookie.trim_ascii().strip_prefix(b"token="))
}

/// Passes each message on as a line, until the client closes the connection.
async fn receive_lines(
    incoming: &mut Incoming,
    lines: mpsc::Sender<Result<Bytes, std::convert::Infallible>>,
) -> Result<(), Error> {
    // After a close frame, the next poll sends the reply to it, and then the stream ends.
    while let Some(message) = incoming.next().await {
        let line = match message? {
            Message::Text(text) => Bytes::from(text),
            Message::Binary(bytes) => bytes,
            Message::Ping(_) | Message::Pong(_) | Message::Close(_) | Message::Frame(_) => continue,
        };
        for part in [line, Bytes::from_static(b"\n")] {
            // Fails if the call reads no more requests. It is about to end; until then, messages are discarded.
            let _ = lines.send(Ok(part)).await;
        }
    }
    Ok(())
}

/// Sends each line of a response as a message.
async fn send_lines(body: Body, outgoing: &mut Outgoing) -> Result<(), Error> {
    let mut pieces = body.into_data_stream();
    let mut lines = Lines::default();
    // Whether the first fragment of a line has been sent, and its last has not.
    let mut is_within = false;
    while let Some(piece) = pieces.next().await {
        // A client must not take the beginning of a response for all of it.
        let piece = piece.map_err(|error| Error::Io(std::io::Error::other(error)))?;
        for part in piece.chunks(FRAGMENT_BYTES) {
            lines.begun.extend_from_slice(part);
            while let Some(line) = lines.next() {
                send_text(line, true, &mut is_within, outgoing).await?;
            }
            if lines.begun.len() >= FRAGMENT_BYTES {
                let fragment = std::mem::take(&mut lines).begun.freeze();
                send_text(fragment, false, &mut is_within, outgoing).await?;
            }
        }
        if lines.begun.is_empty() {
            // An idle stream keeps no buffer here.
            lines = Lines::default();
        }
    }
    send_text(lines.begun.freeze(), true, &mut is_within, outgoing).await
}

/// Splits a response into lines.
#[derive(Debug, Default)]
struct Lines {
    begun: BytesMut,
    /// This many bytes contain no line feed. So a line in many pieces is searched only once.
    searched: usize,
}

impl Lines {
    /// Removes and returns the first line, if it is complete.
    fn next(&mut self) -> Option<Bytes> {
        let rest = self.begun.get(self.searched..).unwrap_or_default();
        let Some(found) = rest.iter().position(|&byte| byte == b'\n') else {
            self.searched = self.begun.len();
            return None;
        };
        let end = self.searched + found;
        self.searched = 0;
        Some(self.begun.split_to(end + 1).freeze().slice(..end))
    }
}

/// Sends a line, or a fragment of it.
async fn send_text(
    text: Bytes,
    is_last: bool,
    is_within: &mut bool,
    outgoing: &mut Outgoing,
) -> Result<(), Error> {
    let kind = if *is_within { Data::Continue } else { Data::Text };
    if text.is_empty() && kind == Data::Text {
        return Ok(());
    }
    *is_within = !is_last;
    outgoing.send(Message::Frame(Frame::message(text, OpCode::Data(kind), is_last))).await
}

/// Returns the close frame for a client that sent an invalid message; `None` if it cannot be sent, or if the client closed the
/// connection.
fn close_frame(failure: &Error) -> Option<CloseFrame> {
    let code = if matches!(failure, Error::Capacity(_)) {
        CloseCode::Size
    } else if matches!(failure, Error::Utf8(_)) {
        CloseCode::Invalid
    } else if matches!(failure, Error::Protocol(_)) {
        CloseCode::Protocol
    } else {
        return None;
    };
    Some(CloseFrame { code, reason: Utf8Bytes::from_static("") })
}

#[cfg(test)]
mod tests;
