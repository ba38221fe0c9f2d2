//! Converts HTTP request headers to a call's deadline and metadata.

use std::time::Duration;

use axum::http::header::{self, HeaderName};
use axum::http::{HeaderMap, HeaderValue};
use base64::engine::general_purpose;
use base64::{DecodeError, Engine as _};
use tokio::time::Instant;
use tonic::Status;

const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Headers with this prefix become metadata, without the prefix.
const METADATA_PREFIX: &str = "grpc-metadata-";

/// Prefix of the metadata made from standard HTTP headers. Services recognise calls from the gateway by it.
const STANDARD_PREFIX: &str = "grpcgateway-";

/// Standard headers that are passed on with [`STANDARD_PREFIX`].
const STANDARD: &[HeaderName] = &[
    header::ACCEPT,
    header::ACCEPT_CHARSET,
    header::ACCEPT_LANGUAGE,
    header::ACCEPT_RANGES,
    header::AUTHORIZATION,
    header::CACHE_CONTROL,
    header::CONTENT_TYPE,
    header::COOKIE,
    header::DATE,
    header::EXPECT,
    header::FROM,
    header::HOST,
    header::IF_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_NONE_MATCH,
    header::IF_UNMODIFIED_SINCE,
    header::MAX_FORWARDS,
    header::ORIGIN,
    header::PRAGMA,
    header::REFERER,
    header::USER_AGENT,
    header::VIA,
    header::WARNING,
];

/// Returns the deadline that `Grpc-Timeout` sets, if any, counted from now.
pub(super) fn deadline(headers: &HeaderMap) -> Result<Option<Instant>, Status> {
    let Some(value) = headers.get(TIMEOUT) else { return Ok(None) };
    let text = String::from_utf8_lossy(value.as_bytes());
    if text.is_empty() {
        return Ok(None);
    }
    let timeout = timeout(&text)
        .ok_or_else(|| Status::invalid_argument(format!("invalid grpc-timeout: {text}")))?;
    // A time beyond the clock's range is never reached.
    Ok(timeout.and_then(|timeout| Instant::now().checked_add(timeout)))
}

/// Parses a number with a unit; `Some(None)` means no timeout. That is how zero counts. A negative timeout has already
/// expired.
fn timeout(text: &str) -> Option<Option<Duration>> {
    let (unit_at, unit) = text.char_indices().next_back()?;
    let amount: i64 = text[..unit_at].parse().ok()?;
    let nanoseconds_each: u64 = match unit {
        'H' => 3_600_000_000_000,
        'M' => 60_000_000_000,
        'S' => 1_000_000_000,
        'm' => 1_000_000,
        'u' => 1_000,
        'n' => 1,
        _ => return None,
    };
    let amount_past_zero = u64::try_from(amount).unwrap_or(0);
    let timeout = Duration::from_nanos(amount_past_zero.saturating_mul(nanoseconds_each));
    Some((amount != 0).then_some(timeout))
}

/// Refuses metadata with binary values that are not base64.
pub(super) fn check_binary(headers: &HeaderMap) -> Result<(), Status> {
    for (name, value) in headers {
        let name = name.as_str();
        if name.starts_with(METADATA_PREFIX)
            && name.ends_with("-bin")
            && let Err(at) = check_base64(value.as_bytes())
        {
            let name = go_name(name);
            return Err(Status::invalid_argument(format!(
                "invalid binary header {name}: illegal base64 data at input byte {at}"
            )));
        }
    }
    Ok(())
}

/// Checks padded or unpadded base64. The error is the position of the first invalid byte.
fn check_base64(text: &[u8]) -> Result<(), usize> {
    let engine = if text.len().is_multiple_of(4) {
        general_purpose::STANDARD
    } else {
        general_purpose::STANDARD_NO_PAD
    };
    match engine.decode(text) {
        Ok(_) => Ok(()),
        Err(DecodeError::InvalidByte(at, _)) => Err(at),
        Err(_) => Err(text.len()),
    }
}

/// Formats a header name as Go does, with each word capitalised.
fn go_name(name: &str) -> String {
    let words = name.split('-').map(|word| {
        let (first, rest) = word.split_at(word.len().min(1));
        format!("{}{rest}", first.to_ascii_uppercase())
    });
    words.collect::<Vec<_>>().join("-")
}

/// Returns the headers of the gRPC call, with metadata from the HTTP headers.
pub(super) fn of_call(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        if let Some(name) = name.as_str().strip_prefix(METADATA_PREFIX) {
            append(&mut metadata, name, value);
        }
        if name == header::AUTHORIZATION {
            append(&mut metadata, name.as_str(), value);
        }
        if STANDARD.contains(name) {
            append(&mut metadata, &format!("{STANDARD_PREFIX}{name}"), value);
        }
    }
    metadata.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    metadata.insert(header::TE, HeaderValue::from_static("trailers"));
    metadata
}

fn append(metadata: &mut HeaderMap, name: &str, value: &HeaderValue) {
    // If the header's name is only the prefix, the rest is empty and not a valid name.
    if let Ok(name) = HeaderName::from_bytes(name.as_bytes()) {
        metadata.append(name, value.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeout_is_parsed() {
        for (text, expected) in [
            ("1S", Some(Duration::from_secs(1))),
            ("100m", Some(Duration::from_millis(100))),
            ("2H", Some(Duration::from_secs(7200))),
            ("3M", Some(Duration::from_secs(180))),
            ("5u", Some(Duration::from_micros(5))),
            ("7n", Some(Duration::from_nanos(7))),
            ("0S", None),
            ("-1S", Some(Duration::ZERO)),
        ] {
            assert_eq!(timeout(text), Some(expected), "{text}");
        }
        for text in ["", "S", "1", "1s", "x1S", "1.5S", "1é"] {
            assert_eq!(timeout(text), None, "{text}");
        }
    }

    #[test]
    fn grpc_timeout_that_is_malformed_is_refused() {
        let headers = HeaderMap::from_iter([(TIMEOUT, HeaderValue::from_static("soon"))]);
        let status = deadline(&headers).unwrap_err();
        assert_eq!(
            (status.code(), status.message()),
            (tonic::Code::InvalidArgument, "invalid grpc-timeout: soon")
        );
    }

    #[test]
    fn metadata_with_binary_values_must_be_base64() {
        for (text, expected) in [("YQ==", Ok(())), ("YQ", Ok(())), ("", Ok(())), ("!!", Err(0))] {
            assert_eq!(check_base64(text.as_bytes()), expected, "{text}");
        }
        let name = HeaderName::from_static("grpc-metadata-foo-bin");
        let headers = HeaderMap::from_iter([(name, HeaderValue::from_static("!!"))]);
        assert_eq!(
            check_binary(&headers).unwrap_err().message(),
            "invalid binary header Grpc-Metadata-Foo-Bin: illegal base64 data at input byte 0"
        );
    }

    #[test]
    fn metadata_is_taken_from_http_headers() {
        let headers = HeaderMap::from_iter([
            (HeaderName::from_static("grpc-metadata-hasleader"), HeaderValue::from_static("true")),
            (HeaderName::from_static("grpc-metadata-"), HeaderValue::from_static("nothing")),
            (header::AUTHORIZATION, HeaderValue::from_static("token")),
            (header::ACCEPT, HeaderValue::from_static("*/*")),
            (HeaderName::from_static("x-own"), HeaderValue::from_static("stays here")),
        ]);
        let metadata = of_call(&headers);
        let found = |name: &str| metadata.get(name).map(|value| value.as_bytes().to_vec());
        assert_eq!(found("hasleader").as_deref(), Some(b"true".as_slice()));
        assert_eq!(found("authorization").as_deref(), Some(b"token".as_slice()));
        assert_eq!(found("grpcgateway-authorization").as_deref(), Some(b"token".as_slice()));
        assert_eq!(found("grpcgateway-accept").as_deref(), Some(b"*/*".as_slice()));
        // The others are gRPC's own.
        assert_eq!(metadata.len(), 4 + 2);
    }
}
