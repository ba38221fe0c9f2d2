//! Reads the body of a request. The connection reserves memory while it arrives, and this module for its values afterwards.

use axum::body::Body;
use axum::http::StatusCode;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use inbound::connection::NoRequestMemory;
use memory::Pool;

use super::Failure;

/// Largest accepted body, as in Go's forms. `--max-request-bytes` applies only to keys that are kept in the v3 store.
const BODY_BYTES_MAX: usize = 10 * 1024 * 1024;

/// A shorter body is not counted.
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

/// Reads a body. A large one counts against the pool until the result is dropped, so that further large requests wait.
pub(super) async fn read(mut body: Body, pool: &Pool) -> Result<Bytes, BodyError> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| match NoRequestMemory::caused(&error) {
            true => BodyError::NoMemory,
            false => BodyError::Invalid(error.to_string()),
        })?;
        let Ok(data) = frame.into_data() else { continue };
        if bytes.len() + data.len() > BODY_BYTES_MAX {
            return Err(BodyError::Invalid("http: POST too large".to_owned()));
        }
        bytes.extend_from_slice(&data);
    }
    if bytes.len() <= UNRESERVED_BYTES {
        return Ok(bytes.into());
    }
    Ok(pool.force(bytes.len() * MEMORY_FACTOR).attach(bytes.into()))
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    #[tokio::test]
    async fn v2_large_body_is_counted_once_it_is_complete() {
        let pool = memory::Budget::new(memory::LIMIT_MIN_BYTES).requests;
        // A reservation before the end would make the connection wait for its own request.
        let seen = pool.clone();
        let parts = (0..10).map(move |_| {
            assert_eq!(seen.used(), 0);
            Ok::<_, NoRequestMemory>(vec![b'a'; BODY_BYTES_MAX / 10])
        });
        let largest = read(Body::from_stream(stream::iter(parts)), &pool).await.unwrap();
        assert_eq!(pool.used(), MEMORY_FACTOR * BODY_BYTES_MAX);
        drop(largest);
        let too_large = read(Body::from(vec![b'a'; BODY_BYTES_MAX + 1]), &pool).await;
        assert!(matches!(too_large, Err(BodyError::Invalid(_))));
        let refused = Body::from_stream(stream::iter([Err::<Bytes, _>(NoRequestMemory)]));
        assert!(matches!(read(refused, &pool).await, Err(BodyError::NoMemory)));
        assert_eq!(pool.used(), 0);
    }
}
