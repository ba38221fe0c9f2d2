//! Checks the host that a request names (`--host-whitelist`).

use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, Version, header};
use axum::response::Response;

use super::error;
use crate::access::ConnectionInfo;

/// Refuses HTTP/1.1 requests without exactly one `Host` header. With several, a proxy and this member could choose different
/// ones.
pub(super) fn refuse_ambiguous(request: &Request) -> Option<Response> {
    // A request without this extension was made in this process.
    let is_foreign = request.extensions().get::<ConnectionInfo>().is_some();
    if !is_foreign || request.version() != Version::HTTP_11 {
        return None;
    }
    let what = match request.headers().get_all(header::HOST).iter().count() {
        0 => "missing required Host header",
        1 => return None,
        _ => "too many Host headers",
    };
    let mut refusal = error(StatusCode::BAD_REQUEST, &format!("400 Bad Request: {what}"));
    refusal.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    Some(refusal)
}

/// Refuses hosts that are not on `--host-whitelist`. Otherwise an attacker's page could reach this member after its own
/// host name was changed to resolve to this member's address (DNS rebinding).
pub(super) fn refuse_unlisted(allowed: &[String], request: &Request) -> Option<Response> {
    let named = request
        .uri()
        .host()
        .or_else(|| request.headers().get(header::HOST)?.to_str().ok())
        .unwrap_or_default();
    let host = without_port(named);
    if allowed.is_empty() || allowed.iter().any(|known| known == "*" || known == host) {
        return None;
    }
    tracing::warn!(host, "rejecting HTTP request to prevent DNS rebinding attacks");
    let text = format!(
        "The host {host:?} of this request is not in the host whitelist.\n\n\
         Use HTTPS, for which any host will do, or start the server with --host-whitelist {host:?}.\n\n\
         (This protects against DNS rebinding: CVE-2018-5702.)"
    );
    Some(error(StatusCode::MISDIRECTED_REQUEST, &text))
}

/// Removes the port, and the brackets around an IPv6 address.
fn without_port(host: &str) -> &str {
    let name = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => return address,
        None => host.rsplit_once(':'),
    };
    match name {
        Some((name, _)) if !name.contains(':') => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_whitelist_ignores_ports_and_brackets() {
        for (host, expected) in [
            ("example.com:2379", "example.com"),
            ("example.com", "example.com"),
            ("10.4.7.121:1", "10.4.7.121"),
            ("[::1]:2379", "::1"),
            ("::1", "::1"),
            ("", ""),
        ] {
            assert_eq!(without_port(host), expected);
        }
    }
}
