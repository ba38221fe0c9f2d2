//! Tells gRPC calls from other HTTP requests, and reads their timeouts.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Request, Version, header};

/// Content type of gRPC calls; some have a suffix (`+proto`).
const GRPC: &[u8] = b"application/grpc";
/// Header with the timeout of a call.
const TIMEOUT: &str = "grpc-timeout";
/// Most digits of a timeout.
const DIGITS_MAX: usize = 8;

/// Whether a request is a gRPC call: HTTP/2 with gRPC's content type, as in etcd. The path is not enough: any web
/// page can make a browser post to any path, with the browser's client certificate. It can set this content type
/// only if the server allows it.
pub fn is_grpc_call<B>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_2 && has_grpc_content_type(request.headers())
}

/// Whether a request has gRPC's content type, whatever the version of HTTP.
#[must_use]
pub fn has_grpc_content_type(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(GRPC))
}

/// Whether the gRPC call with this path may last without limit: it is a stream of events or renewals, or waits for another client.
#[must_use]
pub fn is_endless_call(path: &[u8]) -> bool {
    matches!(
        path,
        b"/etcdserverpb.Watch/Watch"
            | b"/etcdserverpb.Lease/LeaseKeepAlive"
            | b"/v3lockpb.Lock/Lock"
            | b"/v3electionpb.Election/Campaign"
            | b"/v3electionpb.Election/Observe"
            | b"/grpc.health.v1.Health/Watch"
    )
}

/// Returns the first value of a header. A call has few headers and lacks most optional ones, so comparing names is cheaper than
/// hashing one.
#[inline]
#[must_use]
pub fn find_header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.keys().any(|present| present.as_str() == name).then(|| headers.get(name))?
}

/// Reads the timeout of a gRPC call; `None` if it has none.
///
/// # Errors
/// The header is malformed. The text is grpc-go's.
pub fn grpc_timeout(headers: &HeaderMap) -> Result<Option<Duration>, String> {
    let Some(value) = find_header(headers, TIMEOUT) else { return Ok(None) };
    let text = String::from_utf8_lossy(value.as_bytes());
    timeout(&text).map(Some).map_err(|why| format!("malformed grpc-timeout: {why}: {text:?}"))
}

/// Parses at most eight digits and a unit. Errors have grpc-go's text.
fn timeout(text: &str) -> Result<Duration, &'static str> {
    let Some((unit_at, unit)) = text.char_indices().next_back().filter(|(at, _)| *at > 0) else {
        return Err("transport: timeout string is too short");
    };
    if unit_at > DIGITS_MAX {
        return Err("transport: timeout string is too long");
    }
    let of_nanoseconds = match unit {
        'H' => |amount| Duration::from_secs(amount * 3600),
        'M' => |amount| Duration::from_secs(amount * 60),
        'S' => Duration::from_secs,
        'm' => Duration::from_millis,
        'u' => Duration::from_micros,
        'n' => Duration::from_nanos,
        _ => return Err("transport: timeout unit is not recognized"),
    };
    let digits = &text[..unit_at];
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("invalid syntax");
    }
    digits.parse().map(of_nanoseconds).map_err(|_| "invalid syntax")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_call_needs_http2_and_its_content_type() {
        let request = |version, kind: &str| {
            Request::post("/etcdserverpb.KV/Put")
                .version(version)
                .header(header::CONTENT_TYPE, kind)
                .body(())
                .unwrap()
        };
        for (version, kind, is_one) in [
            (Version::HTTP_2, "application/grpc", true),
            (Version::HTTP_2, "application/grpc+proto", true),
            (Version::HTTP_2, "application/json", false),
            (Version::HTTP_2, "text/plain", false),
            (Version::HTTP_11, "application/grpc", false),
        ] {
            assert_eq!(is_grpc_call(&request(version, kind)), is_one, "{version:?} {kind}");
        }
        assert!(!is_grpc_call(&Request::new(())));
        assert!(has_grpc_content_type(request(Version::HTTP_11, "application/grpc").headers()));
    }

    #[test]
    fn grpc_timeout_is_parsed_as_in_grpc_go() {
        for (text, expected) in [
            ("1S", Ok(Duration::from_secs(1))),
            ("100m", Ok(Duration::from_millis(100))),
            ("99999999H", Ok(Duration::from_secs(99_999_999 * 3600))),
            ("3M", Ok(Duration::from_secs(180))),
            ("5u", Ok(Duration::from_micros(5))),
            ("0n", Ok(Duration::ZERO)),
            ("", Err("transport: timeout string is too short")),
            ("S", Err("transport: timeout string is too short")),
            ("123456789S", Err("transport: timeout string is too long")),
            ("1x", Err("transport: timeout unit is not recognized")),
            ("1é", Err("transport: timeout unit is not recognized")),
            ("-1S", Err("invalid syntax")),
            ("+1S", Err("invalid syntax")),
            ("1.5S", Err("invalid syntax")),
        ] {
            assert_eq!(timeout(text), expected, "{text}");
        }
    }
}
