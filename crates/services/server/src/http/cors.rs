//! CORS (`--cors`): the origins whose pages may read responses in a browser.

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;

/// Returns the value of `Access-Control-Allow-Origin` for a request; `None` if its origin is not allowed.
pub(super) fn allowed_origin(allowed: &[String], request: &HeaderMap) -> Option<HeaderValue> {
    if allowed.is_empty() || allowed.iter().any(|origin| origin == "*") {
        return Some(HeaderValue::from_static("*"));
    }
    let origin = request.get(header::ORIGIN)?;
    allowed.iter().any(|known| known.as_bytes() == origin.as_bytes()).then(|| origin.clone())
}

/// Adds the CORS headers for this origin. The methods and headers are etcd's fixed lists.
pub(super) fn add_headers(response: &mut Response, origin: HeaderValue) {
    // Browsers ignore CORS headers on WebSockets, so etcd sends none.
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return;
    }
    let headers = response.headers_mut();
    let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    let names = HeaderValue::from_static("accept, content-type, authorization");
    headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names);
}
