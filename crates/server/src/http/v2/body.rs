//! Reads the body of a request. A large body takes its memory from the `requests` pool.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::StatusCode;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use memory::{Pool, Reservation};
use tokio::time::{Instant, timeout, timeout_at};

use super::Failure;

/// Largest accepted body, as in Go's forms. A request in the log has its own, smaller limit (`--max-request-bytes`).
const BODY_BYTES_MAX: usize = 10 * 1024 * 1024;

/// A body reserves memory when this much of it has arrived, so a client cannot reserve by sending only headers.
const UNRESERVED_BYTES: usize = 64 * 1024;

/// Memory for each byte of a body: the byte, its unescaped copy, and three bytes if that is not valid UTF-8.
const MEMORY_FACTOR: usize = 5;

/// Why a body was not read.
#[derive(Debug)]
pub(super) enum BodyError {
    /// It is too large or malformed, or the client is gone.
    Invalid(String),
    /// There is no memory for it at the moment.
    NoMemory,
}

impl BodyError {
    /// Converts the error. Each handler has its own response to an invalid body.
    pub(super) fn into_failure(self, invalid: impl FnOnce(String) -> Failure) -> Failure {
        match self {
            Self::Invalid(why) => invalid(why),
            Self::NoMemory => Failure::Message(
                StatusCode::SERVICE_UNAVAILABLE,
                "too many large requests for --memory-limit; try again".to_owned(),
            ),
        }
    }
}

/// Reads a body. The reservation lasts until the result is dropped, and also covers the values that are parsed from it.
///
/// `wait` limits the wait for memory. It also limits the time that a slow client may keep a reservation while the pool is exhausted.
pub(super) async fn read(mut body: Body, pool: &Pool, wait: Duration) -> Result<Bytes, BodyError> {
    let announced = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
    let expected = announced.unwrap_or(usize::MAX).min(BODY_BYTES_MAX);
    let mut bytes = Vec::new();
    let mut reserved: Option<(Reservation, Instant)> = None;
    loop {
        let frame = match &mut reserved {
            None => body.frame().await,
            Some((_, deadline)) => match timeout_at(*deadline, body.frame()).await {
                Ok(frame) => frame,
                Err(_) if pool.is_exhausted() => return Err(BodyError::NoMemory),
                Err(_) => {
                    *deadline += wait;
                    continue;
                }
            },
        };
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|error| BodyError::Invalid(error.to_string()))?;
        let Ok(data) = frame.into_data() else { continue };
        let len = bytes.len() + data.len();
        if len > BODY_BYTES_MAX {
            return Err(BodyError::Invalid("http: POST too large".to_owned()));
        }
        if len > UNRESERVED_BYTES && reserved.is_none() {
            // The lowest memory limit allows a reservation for the largest body, so only the wait can fail.
            let Ok(Ok(reservation)) = timeout(wait, pool.reserve(expected * MEMORY_FACTOR)).await
            else {
                return Err(BodyError::NoMemory);
            };
            reserved = Some((reservation, Instant::now() + wait));
            bytes.reserve_exact(expected.saturating_sub(bytes.len()));
        }
        bytes.extend_from_slice(&data);
    }
    let Some((mut reservation, _)) = reserved else { return Ok(bytes.into()) };
    bytes.shrink_to_fit();
    reservation.shrink_to(bytes.len() * MEMORY_FACTOR);
    Ok(reservation.attach(bytes.into()))
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt as _, stream};

    use super::*;

    const WAIT: Duration = Duration::from_secs(7);

    #[tokio::test(start_paused = true)]
    async fn v2_large_body_waits_for_the_pool_and_a_small_one_does_not() {
        let pool = memory::Budget::new(memory::LIMIT_MIN_BYTES).requests;
        let body = |len| Body::from(vec![b'a'; len]);
        let largest = read(body(BODY_BYTES_MAX), &pool, WAIT).await.unwrap();
        assert_eq!(pool.used(), MEMORY_FACTOR * BODY_BYTES_MAX);
        assert!(matches!(read(body(100_000), &pool, WAIT).await, Err(BodyError::NoMemory)));
        assert_eq!(read(body(1000), &pool, WAIT).await.unwrap().len(), 1000);
        let (waited, ()) =
            tokio::join!(biased; read(body(100_000), &pool, WAIT), async { drop(largest) });
        assert_eq!(waited.unwrap().len(), 100_000);
        assert!(matches!(
            read(body(BODY_BYTES_MAX + 1), &pool, WAIT).await,
            Err(BodyError::Invalid(_))
        ));
        assert_eq!(pool.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn v2_stalled_body_loses_its_reservation_if_the_pool_is_exhausted() {
        let pool = memory::Budget::new(memory::LIMIT_MIN_BYTES).requests;
        let start = stream::iter([Ok::<_, std::io::Error>(vec![b'a'; 100_000])]);
        let stalled = Body::from_stream(start.chain(stream::pending()));
        assert!(matches!(read(stalled, &pool, WAIT).await, Err(BodyError::NoMemory)));
        assert_eq!(pool.used(), 0);
    }
}
