//! The memory that a compressed gRPC request needs.

use std::future::poll_fn;
use std::pin::Pin;

use bytes::Bytes;

/// The most that gzip can compress.
const RATIO_MAX: usize = 1032;
/// Requests that cannot grow beyond this size need no reservation.
const FREE_BYTES: usize = 128 * 1024;
/// How far a body is read beyond the largest message. The decoder refuses a longer message by its prefix.
const EXCESS_BYTES: usize = 32 * 1024;

/// Receives a compressed body whose message may have `bytes_max`. Returns it with the bytes to reserve for decompressing it, if any.
///
/// # Errors
/// That of the body.
pub async fn receive<B: http_body::Body<Data = Bytes> + Unpin>(
    mut body: B,
    bytes_max: usize,
) -> Result<(Bytes, Option<usize>), B::Error> {
    let mut compressed = Vec::new();
    while compressed.len() <= bytes_max + EXCESS_BYTES
        && let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
    {
        compressed.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    let bytes = compressed.len().saturating_mul(RATIO_MAX).min(bytes_max);
    Ok((compressed.into(), (bytes > FREE_BYTES).then_some(bytes)))
}
