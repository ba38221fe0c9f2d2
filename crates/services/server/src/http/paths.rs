//! URL paths as Go's net/http treats them: escaping, cleaning, and redirects.

use address::percent;
use axum::extract::Request;
use axum::http::uri::PathAndQuery;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};

/// Decodes the escapes in a path; `None` if an escape is malformed. Invalid UTF-8 is replaced, since no path here contains it.
pub(super) fn unescape(path: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&percent::decode(path.as_bytes()).ok()?).into_owned())
}

/// Removes empty, `.` and `..` parts from a path; `None` if there are none.
pub(super) fn clean(path: &str) -> Option<String> {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    let mut cleaned = format!("/{}", parts.join("/"));
    // A trailing slash names a different resource, so it is kept.
    if path.ends_with('/') && cleaned != "/" {
        cleaned.push('/');
    }
    (cleaned != path).then_some(cleaned)
}

/// Redirects the client to another path, with the same method and body.
pub(super) fn redirect(path: &str, request: &Request) -> Response {
    let path = percent::encode(path.as_bytes(), b"/$&+:=@");
    let location = match request.uri().path_and_query().and_then(PathAndQuery::query) {
        Some(query) => format!("{path}?{query}"),
        None => path,
    };
    let headers = [(header::LOCATION, location.clone())];
    match *request.method() {
        Method::GET | Method::HEAD => {
            let shown = location.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            let shown = shown.replace('"', "&#34;").replace('\'', "&#39;");
            let text = format!("<a href=\"{shown}\">Temporary Redirect</a>.\n\n");
            let kind = [(header::CONTENT_TYPE, "text/html; charset=utf-8")];
            (StatusCode::TEMPORARY_REDIRECT, headers, kind, text).into_response()
        }
        _ => (StatusCode::TEMPORARY_REDIRECT, headers).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_path_is_cleaned_as_in_go() {
        for (path, expected) in [
            ("//v3/kv/range", Some("/v3/kv/range")),
            ("/v3/kv/../kv/./range", Some("/v3/kv/range")),
            ("/..", Some("/")),
            ("/a//", Some("/a/")),
            ("/", None),
            ("/v3/kv/range", None),
            ("/v3/kv/range/", None),
        ] {
            assert_eq!(clean(path).as_deref(), expected, "{path}");
        }
    }
}
