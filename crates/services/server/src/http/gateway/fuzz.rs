//! Body of the fuzz target `gateway_requests` (`fuzz/`), as a plain function, so that an ordinary test can replay the corpus.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::OnceLock;

use axum::body::Body;
use bytes::Bytes;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use tokio_stream::StreamExt as _;

use super::requests::Requests;
use super::routes::{self, Call};
use super::{Dialect, messages};

/// Limit on the size of messages relative to their JSON. A number in JSON and its comma take at most ten bytes of protobuf.
const GROWTH_MAX: usize = 8;

/// Reads a request to the gateway. The input has the size of the pieces in which the body arrives (a byte), the path, a line
/// feed, and the body.
///
/// # Panics
/// A promise is broken: the result depends on the size of the pieces; a message is too large for its JSON or does not match
/// its descriptor; or a message changes when it is written as JSON and read again.
pub fn gateway_requests(bytes: &[u8]) {
    static CALLS: OnceLock<HashMap<&'static str, Call>> = OnceLock::new();
    let Some((&piece_bytes, rest)) = bytes.split_first() else { return };
    let mut parts = rest.splitn(2, |byte| *byte == b'\n');
    let (path, body) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let Ok(path) = std::str::from_utf8(path) else { return };
    let Some(call) = CALLS.get_or_init(routes::calls).get(path) else { return };
    for dialect in [Dialect::V1, Dialect::V2] {
        let whole = read(dialect, call, body, usize::MAX);
        let pieces = read(dialect, call, body, usize::from(piece_bytes).max(1));
        assert_eq!(whole, pieces, "how a body arrives changes no message");
        let mut sum = 0;
        for message in whole.iter().flatten() {
            sum += message.len();
            check(dialect, &call.request, message);
        }
        assert!(
            sum <= GROWTH_MAX * body.len(),
            "{sum} bytes of messages from {} of JSON",
            body.len()
        );
    }
}

/// Reads the messages of a body that arrives in pieces of `piece_bytes`. The last item may be an error.
fn read(
    dialect: Dialect,
    call: &Call,
    body: &[u8],
    piece_bytes: usize,
) -> Vec<Result<Bytes, String>> {
    let pieces: Vec<Result<Bytes, Infallible>> =
        body.chunks(piece_bytes).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();
    let body = Body::from_stream(tokio_stream::iter(pieces));
    let pool = memory::Pool::new(usize::MAX, usize::MAX);
    let (requests, _rest) = Requests::new(body, call.request.clone(), dialect, usize::MAX, &pool);
    let read = requests.map(|message| message.map_err(|status| status.message().to_owned()));
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().build() else {
        return Vec::new();
    };
    runtime.block_on(read.collect())
}

fn check(dialect: Dialect, descriptor: &MessageDescriptor, message: &Bytes) {
    let decoded = DynamicMessage::decode(descriptor.clone(), message.clone());
    assert!(decoded.is_ok(), "what was read from JSON is a message");
    let json = messages::to_json(descriptor, message.clone());
    let again = json.and_then(|json| messages::from_json(dialect, descriptor, &json));
    assert!(
        again.as_ref().is_ok_and(|again| again == message),
        "written as JSON and read again, {message:?} is {again:?}"
    );
}

/// Returns the gateway's path for a gRPC method.
pub(crate) fn posted_to(grpc_path: &str) -> Option<&'static str> {
    routes::ROUTES.iter().find(|(_, known)| *known == grpc_path).map(|(path, _)| *path)
}
