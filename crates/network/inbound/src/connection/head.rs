//! Converts the heads of requests and responses between the crates `http2` and `http`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, Version, header, response};
use http2::Encoder;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};

use super::http1::escape_of;

/// Converts the heads of requests. Clients repeat them, so the last one is kept.
#[derive(Debug, Default)]
pub(super) struct RequestHeads {
    last: Option<(Arc<http2::Request>, Converted)>,
}

#[derive(Debug, Clone)]
struct Converted {
    method: Method,
    uri: Uri,
    headers: HeaderMap,
}

impl RequestHeads {
    /// Returns a request with this head; `None` if the head is invalid.
    pub(super) fn request<B>(&mut self, head: &Arc<http2::Request>, body: B) -> Option<Request<B>> {
        let is_known = self.last.as_ref().is_some_and(|(last, _)| Arc::ptr_eq(last, head));
        if !is_known {
            self.last = Some((Arc::clone(head), convert(head)?));
        }
        let (_, Converted { method, uri, headers }) = self.last.clone()?;
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        *request.version_mut() = Version::HTTP_2;
        *request.headers_mut() = headers;
        Some(request)
    }
}

/// Returns the timeout of a gRPC call, if it has a valid one.
pub(super) fn grpc_timeout(head: &http2::Request) -> Option<Duration> {
    crate::grpc_timeout(&convert(head)?.headers).ok()?
}

/// Whether the client waits for `100 Continue` before it sends the body.
pub(super) fn expects_continue(head: &http2::Request) -> bool {
    head.header("expect").is_some_and(|value| value.eq_ignore_ascii_case(b"100-continue"))
}

fn convert(head: &http2::Request) -> Option<Converted> {
    let path = PathAndQuery::from_maybe_shared(head.path.clone())
        .or_else(|_| PathAndQuery::from_maybe_shared(escape_target(&head.path)))
        .ok()?;
    let mut headers = HeaderMap::with_capacity(head.headers.len() + 1);
    // Many clients send no valid authority, so it is no part of the URI.
    if let Some(authority) = &head.authority
        && let Ok(host) = HeaderValue::from_maybe_shared(authority.clone())
    {
        headers.insert(header::HOST, host);
    }
    for field in &head.headers {
        let name = HeaderName::from_bytes(&field.name).ok()?;
        let value = HeaderValue::from_maybe_shared(Bytes::clone(&field.value)).ok()?;
        if name == header::HOST {
            // The authority counts.
            headers.entry(name).or_insert(value);
        } else {
            headers.append(name, value);
        }
    }
    Some(Converted { method: Method::from_bytes(&head.method).ok()?, uri: path.into(), headers })
}

/// Percent-encodes the characters that Go accepts in a request target and `http` does not. curl sends them as they are typed.
fn escape_target(target: &[u8]) -> Bytes {
    let mut escaped = Vec::with_capacity(target.len());
    for byte in target {
        escaped.extend(escape_of(*byte).unwrap_or(std::slice::from_ref(byte)));
    }
    escaped.into()
}

/// Encodes the head of a response.
pub(super) fn encode_response(head: &response::Parts, encoder: &mut Encoder<'_>) {
    encoder.field(":status", head.status.as_str().as_bytes());
    encode_headers(&head.headers, encoder);
}

/// Encodes headers or trailers.
fn encode_headers(headers: &HeaderMap, encoder: &mut Encoder<'_>) {
    for (name, value) in headers {
        if name == GRPC_MESSAGE {
            encoder.field(GRPC_MESSAGE, &with_plain_punctuation(value.as_bytes()));
        } else {
            encoder.field(name.as_str(), value.as_bytes());
        }
    }
}

/// Encodes trailers. As in etcd, a gRPC status always has a message, even if that is empty.
pub(super) fn encode_trailers(trailers: &HeaderMap, encoder: &mut Encoder<'_>) {
    encode_headers(trailers, encoder);
    if trailers.contains_key("grpc-status") && !trailers.contains_key(GRPC_MESSAGE) {
        encoder.field(GRPC_MESSAGE, b"");
    }
}

const GRPC_MESSAGE: &str = "grpc-message";

/// Escapes only those bytes of a status message that etcd escapes. tonic also escapes spaces and some punctuation, and a hand-written client
/// may compare the message without decoding it.
fn with_plain_punctuation(message: &[u8]) -> Vec<u8> {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    let text: Vec<u8> = percent_decode(message).collect();
    // HTTP/2 forbids a space at either end of a value.
    percent_encode(text.trim_ascii(), ESCAPED).flat_map(str::bytes).collect()
}
