//! HTTP besides gRPC: for clients the JSON gateway, the v2 API, health and version; for peers version and members.
//!
//! A single port serves gRPC and HTTP. Requests that are not gRPC calls come here through the [`CallRouter`], whatever their
//! path. They pass the same steps as in etcd's nested handlers: the gateway's old prefix, CORS, cleaning of the path, and then
//! the path itself.
//!
//! Upstream: server/embed/serve.go, and Go's net/http for errors such as 404.

pub(crate) mod call_router;
mod debug;
pub(crate) mod gateway;
mod health;
mod metrics_page;
pub(crate) mod peer_port;
mod unread;
mod v2;

use std::sync::Arc;

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use serving::{has_grpc_content_type, metrics_response, profile};
use tonic::Status;

use crate::access::ConnectionInfo;
use crate::config::V2Api;
use crate::driver::watching::Watching;
use crate::grpc;
use crate::grpc::Services;
use crate::http::call_router::CallRouter;
use crate::observe::metrics;
use crate::state::Server;
use crate::state::storage_version::storage_version;
use gateway::Gateway;
use unread::UnreadBody;
use v2::OverV3;

/// Path prefix of the gateway.
const GATEWAY: &str = "/v3/";
/// Path prefix of the gateway in etcd 3.3.
const OLD_GATEWAY: &str = "/v3beta/";

/// Builds what each client listener serves, according to its purpose.
pub(crate) struct ClientRoutes {
    services: Services,
    front: Arc<Front>,
}

impl ClientRoutes {
    /// Creates the gRPC services, and the gateway if it is enabled.
    pub(crate) fn new(server: &Arc<Server>, watching: &Arc<Watching>) -> Self {
        let services = grpc::services(server, watching);
        let gateway = server
            .config
            .enable_grpc_gateway
            .then(|| {
                let websocket_tasks = Arc::clone(&server.websocket_tasks);
                let bytes_max = server.message_bytes_max();
                Gateway::new(
                    &services,
                    bytes_max,
                    server.local.version,
                    &server.config,
                    &server.memory,
                    websocket_tasks,
                )
            })
            .map(Arc::new);
        let prefix = &server.config.v2_over_v3;
        let over_v3 = prefix.as_ref().map(|prefix| OverV3::new(&services, prefix));
        let front =
            Front { server: Arc::clone(server), watching: Arc::clone(watching), gateway, over_v3 };
        Self { services, front: Arc::new(front) }
    }

    /// For listeners that serve gRPC and HTTP.
    pub(crate) fn all(&self) -> CallRouter {
        let front = Arc::clone(&self.front);
        CallRouter::new(Some(&self.services), move |request| {
            let front = Arc::clone(&front);
            async move { front.answer(request).await }
        })
    }

    /// For listeners that serve only gRPC.
    pub(crate) fn without_http(&self) -> CallRouter {
        CallRouter::new(Some(&self.services), async |request: Request| not_grpc(request.headers()))
    }

    /// For gRPC clients that connect to a peer port.
    pub(crate) fn of_peer_port(&self) -> CallRouter {
        let services = grpc::peer_port_services(&self.services);
        CallRouter::new(Some(&services), async |request: Request| not_grpc(request.headers()))
    }

    /// For listeners that serve only HTTP. gRPC calls are answered 404.
    pub(crate) fn without_grpc(&self) -> CallRouter {
        let front = Arc::clone(&self.front);
        CallRouter::new(None, move |request: Request| {
            let front = Arc::clone(&front);
            async move {
                if has_grpc_content_type(request.headers()) {
                    not_found()
                } else {
                    front.answer(request).await
                }
            }
        })
    }
}

/// Answers all client requests that are not gRPC calls.
#[derive(Debug)]
struct Front {
    server: Arc<Server>,
    watching: Arc<Watching>,
    gateway: Option<Arc<Gateway>>,
    over_v3: Option<OverV3>,
}

/// For listeners that serve only health and metrics. Hosts and origins are not checked there.
pub(crate) fn metrics_entrance(server: &Arc<Server>, watching: &Arc<Watching>) -> CallRouter {
    let watching = Arc::clone(watching);
    let front =
        Arc::new(Front { server: Arc::clone(server), watching, gateway: None, over_v3: None });
    CallRouter::new(None, move |request: Request| {
        let front = Arc::clone(&front);
        async move {
            let (head, _) = request.into_parts();
            front.look(&head, head.uri.path()).await.unwrap_or_else(not_found)
        }
    })
}

impl Front {
    async fn answer(&self, request: Request) -> Response {
        let is_secure = request
            .extensions()
            .get::<ConnectionInfo>()
            .is_some_and(|connection| connection.is_secure);
        // Without TLS, HTTP/2 is only for gRPC.
        if request.version() == Version::HTTP_2 && !is_secure {
            return not_grpc(request.headers());
        }
        if let Some(refusal) = refuse_hosts(&request) {
            return refusal;
        }
        if !is_secure && let Some(refusal) = self.refuse_host(&request) {
            return refusal;
        }
        let origin = self.allowed_origin(request.headers());
        let (head, body) = request.into_parts();
        let (body, unread) = UnreadBody::of(body);
        let mut response = self.answer_http(Request::from_parts(head, body)).await;
        if let Some(unread) = unread {
            unread.drop_rest().await;
        }
        // Browsers ignore CORS headers on WebSockets, so etcd sends none.
        if let Some(origin) = origin
            && response.status() != StatusCode::SWITCHING_PROTOCOLS
        {
            allow_origin(response.headers_mut(), origin);
        }
        response
    }

    /// Refuses hosts that are not on `--host-whitelist`. Otherwise an attacker's page could reach this member after its own
    /// host name was changed to resolve to this member's address (DNS rebinding).
    fn refuse_host(&self, request: &Request) -> Option<Response> {
        let allowed = &self.server.config.host_whitelist;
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
            "The host {host:?} of this request is none that this etcd is known by.\n\n\
             Use HTTPS, for which any host will do, or start the server with --host-whitelist {host:?}.\n\n\
             (This protects against DNS rebinding: CVE-2018-5702.)"
        );
        Some(error(StatusCode::MISDIRECTED_REQUEST, &text))
    }

    /// Returns the origin whose pages may read the response, if there is one.
    fn allowed_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let allowed = &self.server.config.cors;
        if allowed.is_empty() || allowed.iter().any(|origin| origin == "*") {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = headers.get(header::ORIGIN)?;
        allowed.iter().any(|known| known.as_bytes() == origin.as_bytes()).then(|| origin.clone())
    }

    async fn answer_http(&self, request: Request) -> Response {
        if request.method() == Method::OPTIONS {
            return StatusCode::OK.into_response();
        }
        let Some(path) = unescaped(request.uri().path()) else {
            return error(StatusCode::BAD_REQUEST, "400 Bad Request");
        };
        let path = match path.strip_prefix(OLD_GATEWAY) {
            Some(rest) => format!("{GATEWAY}{rest}"),
            None => path,
        };
        if let Some(cleaned) = cleaned(&path) {
            return moved(&cleaned, &request);
        }
        let (head, body) = request.into_parts();
        if let Some(answer) = self.look(&head, &path).await {
            return answer;
        }
        let request = Request::from_parts(head, body);
        if path.starts_with("/v2/")
            && self.server.config.v2 == V2Api::Served
            && let Some(store) = &self.server.storage.v2
        {
            return v2::answer(&self.server, store, self.over_v3.as_ref(), &path, request).await;
        }
        match (path.as_str(), &self.gateway) {
            ("/debug/vars", _) => match *request.method() {
                Method::GET => debug::vars(&self.server).await,
                _ => method_not_allowed(),
            },
            ("/debug/pprof", _) if self.server.config.enable_pprof => {
                moved(profile::PREFIX, &request)
            }
            (path, _) if self.server.config.enable_pprof && path.starts_with(profile::PREFIX) => {
                let name = path.strip_prefix(profile::PREFIX).unwrap_or_default();
                let query = request.uri().query().unwrap_or_default();
                profile::answer(&self.server.config.command_line, name, query).await
            }
            ("/version", _) => match *request.method() {
                Method::GET => version_of_cluster(&self.server),
                _ => method_not_allowed(),
            },
            (path, Some(_)) if path.starts_with(GATEWAY) && self.shows_ignored_name(&request) => {
                error(
                    StatusCode::BAD_REQUEST,
                    "CommonName of client sending a request against gateway will be ignored and not used as expected",
                )
            }
            ("/v3", Some(_)) => moved(GATEWAY, &request),
            (path, Some(gateway))
                if path.starts_with(GATEWAY)
                    && gateway::is_websocket_asked_for(request.headers()) =>
            {
                gateway.open_websocket(path, request)
            }
            (path, Some(gateway)) if path.starts_with(GATEWAY) => {
                gateway.answer(path, request).await
            }
            _ => not_found(),
        }
    }
}

impl Front {
    /// Returns true if the client's certificate has a common name. The gateway ignores it, which the client might not expect.
    fn shows_ignored_name(&self, request: &Request) -> bool {
        let info = request.extensions().get::<ConnectionInfo>();
        self.server.config.client_tls.client_cert_auth
            && self.server.access.is_enabled()
            && info.and_then(|info| info.common_name.as_ref()).is_some_and(|name| !name.is_empty())
    }

    /// Answers requests for health and metrics; `None` for any other path.
    async fn look(&self, head: &Parts, path: &str) -> Option<Response> {
        if path == "/metrics" {
            let text = metrics_page::page(&self.server, &self.watching);
            return Some(metrics_response(&head.headers, metrics::CONTENT_TYPE, text.into()).await);
        }
        let query = head.uri.query().unwrap_or_default();
        health::answer(&self.server, &head.method, path, query).await
    }
}

/// Refuses HTTP/1.1 requests without exactly one `Host` header. With several, a proxy and this member could choose different
/// ones.
fn refuse_hosts(request: &Request) -> Option<Response> {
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

fn content_type(headers: &HeaderMap) -> &str {
    headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns grpc-go's response to a request that is not a gRPC call.
fn not_grpc(headers: &HeaderMap) -> Response {
    let text = format!("invalid gRPC request content-type {:?}", content_type(headers));
    let mut response: Response = Status::invalid_argument(text).into_http();
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    response
}

/// Adds CORS headers for this origin. The methods and headers are etcd's fixed lists.
fn allow_origin(headers: &mut HeaderMap, origin: HeaderValue) {
    for (name, value) in [
        (
            header::ACCESS_CONTROL_ALLOW_METHODS,
            HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
        ),
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin),
        (
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            HeaderValue::from_static("accept, content-type, authorization"),
        ),
    ] {
        headers.insert(name, value);
    }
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

/// Removes empty, `.` and `..` parts from a path; `None` if there are none.
fn cleaned(path: &str) -> Option<String> {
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
fn moved(path: &str, request: &Request) -> Response {
    let path = escaped(path);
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

/// Decodes the escapes in a path; `None` if an escape is malformed. Invalid UTF-8 is replaced, since no path here contains it.
fn unescaped(path: &str) -> Option<String> {
    let mut parts = path.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        let is_escape = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        bytes.push(u8::from_str_radix(digits, 16).ok().filter(|_| is_escape)?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Escapes a path for use in a URL.
fn escaped(path: &str) -> String {
    let mut escaped = String::with_capacity(path.len());
    for byte in path.bytes() {
        match byte {
            b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => escaped.push(char::from(byte)),
            b'/' | b'-' | b'_' | b'.' | b'~' | b'$' | b'&' | b'+' | b':' | b'=' | b'@' => {
                escaped.push(char::from(byte));
            }
            _ => escaped.push_str(&format!("%{byte:02X}")),
        }
    }
    escaped
}

/// Creates a response like Go's `http.Error`.
pub(crate) fn error(status: StatusCode, text: &str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (status, headers, format!("{text}\n")).into_response()
}

pub(crate) fn not_found() -> Response {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

pub(crate) fn method_not_allowed() -> Response {
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
    response
}

pub(crate) fn version_of_cluster(server: &Arc<Server>) -> Response {
    let cluster = server
        .cluster
        .get()
        .membership
        .version()
        .map_or_else(|| "not_decided".to_owned(), |v| v.to_string());
    // Formatted by hand to keep etcd's order of fields.
    let mut body =
        format!(r#"{{"etcdserver":"{}","etcdcluster":"{cluster}""#, server.local.version);
    if server.local.version.has_storage_version() {
        let storage =
            storage_version(&server.storage.backend).unwrap_or_else(|| "unknown".to_owned());
        body.push_str(&format!(r#","storage":"{storage}""#));
    }
    body.push('}');
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use std::convert::Infallible;

    use axum::body::{Body, to_bytes};
    use tonic::Code;
    use tower_service::Service as _;

    use super::*;
    use crate::member::unconnected;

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
            assert_eq!(cleaned(path).as_deref(), expected, "{path}");
        }
    }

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

    /// Profiles show details of the process, so they are disabled by default.
    #[tokio::test(flavor = "multi_thread")]
    async fn pprof_is_disabled_by_default() {
        for (is_on, statuses) in [(true, [307, 200, 200, 404]), (false, [404; 4])] {
            let data_dir = tempfile::tempdir().unwrap();
            let mut config = unconnected::config(data_dir.path());
            config.enable_pprof = is_on;
            let (member, routes) = unconnected::start(config).await;
            let mut found = Vec::new();
            for name in ["", "/", "/profile?seconds=1", "/nosuch"] {
                let path = format!("/debug/pprof{name}");
                let request = Request::get(path).body(Body::empty()).unwrap();
                let response = routes.clone().call(request).await.unwrap();
                found.push(response.status().as_u16());
                if name.starts_with("/profile") && is_on {
                    let body = to_bytes(Body::new(response.into_body()), usize::MAX).await.unwrap();
                    let text = String::from_utf8_lossy(&body).into_owned();
                    assert!(text.contains("node"), "the stages are there under their names");
                }
            }
            assert_eq!(found, statuses);
            member.stop().await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn cve_2018_1099_only_known_hosts_and_origins_are_served() {
        let data_dir = tempfile::tempdir().unwrap();
        let mut config = unconnected::config(data_dir.path());
        config.host_whitelist = vec!["good.example".to_owned()];
        config.cors = vec!["http://page.example".to_owned()];
        let (member, routes) = unconnected::start(config).await;
        for (host, origin, is_secure, status, allowed) in [
            ("good.example:999", "http://page.example", false, 200, Some("http://page.example")),
            ("good.example", "http://other.example", false, 200, None),
            ("evil.example", "http://page.example", false, 421, None),
            ("evil.example", "http://page.example", true, 200, Some("http://page.example")),
        ] {
            let request = http::Request::get("/version")
                .header(header::HOST, host)
                .header(header::ORIGIN, origin)
                .extension(ConnectionInfo { is_secure, ..ConnectionInfo::default() });
            let (head, body) = answered(&routes, request, "").await;
            assert_eq!(head.status.as_u16(), status, "{host}");
            let found = head.headers.get(header::ACCESS_CONTROL_ALLOW_ORIGIN);
            assert_eq!(found.map(|value| value.to_str().unwrap()), allowed, "{host} {origin}");
            assert_eq!(body.contains("--host-whitelist \"evil.example\""), status == 421, "{body}");
        }
        member.stop().await;
    }

    /// CVE-2018-1098 (GHSA-5gjm-fj42-x983): requests that a page of another origin can send without a CORS preflight have no
    /// rights, whatever credentials the browser knows. Without authentication they are served, as in etcd; there,
    /// `--host-whitelist` and client certificates keep pages out.
    #[tokio::test(flavor = "multi_thread")]
    async fn cve_2018_1098_requests_without_preflight_have_no_rights() {
        let data_dir = tempfile::tempdir().unwrap();
        let mut config = unconnected::config(data_dir.path());
        config.cors = vec!["http://page.example".to_owned()];
        let (member, routes) = unconnected::start(config).await;
        let [root, _] = unconnected::guard(&routes, &[]).await;
        let put = r#"{"key":"Zm9v","value":"YmFy"}"#;
        let simple = ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data"];
        for (path, body) in [("/v3/kv/put", put), ("/v3/auth/disable", "{}")] {
            for kind in simple {
                let request = http::Request::post(format!("{path}?token={root}"))
                    .header(header::ORIGIN, "http://evil.example")
                    .header(header::CONTENT_TYPE, kind)
                    .header(header::COOKIE, format!("token={root}"));
                let (head, answer) = answered(&routes, request, body).await;
                assert_eq!(head.status, StatusCode::BAD_REQUEST, "{path} {kind}");
                assert!(answer.contains("user name is empty"), "{answer}");
                assert!(!head.headers.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN));
            }
            // The preflight for a request with a token does not allow the page's origin.
            let asked = http::Request::options(path).header(header::ORIGIN, "http://evil.example");
            let (head, _) = answered(&routes, asked, "").await;
            assert!(!head.headers.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN));
        }
        let by_root = http::Request::post("/v3/kv/range").header(header::AUTHORIZATION, &root);
        let (head, found) = answered(&routes, by_root, r#"{"key":"Zm9v"}"#).await;
        assert_eq!(head.status, StatusCode::OK);
        assert!(!found.contains("kvs"), "{found}");
        member.stop().await;
    }

    /// A path and a body do not make a request a gRPC call. Otherwise pages could get past the host whitelist and use the
    /// browser's certificate.
    #[tokio::test(flavor = "multi_thread")]
    async fn cve_2018_1099_grpc_calls_need_their_content_type() {
        let data_dir = tempfile::tempdir().unwrap();
        let mut config = unconnected::config(data_dir.path());
        config.host_whitelist = vec!["good.example".to_owned()];
        let (member, routes) = unconnected::start(config).await;
        let put = "\0\0\0\0\u{6}\n\u{1}k\u{12}\u{1}v";
        let grpc_alone = CallRouter::new(routes.services(), async |request: Request| {
            not_grpc(request.headers())
        });
        let post = |version, host: &str, kind: &str, is_secure| {
            http::Request::post("/etcdserverpb.KV/Put")
                .version(version)
                .header(header::HOST, host)
                .header(header::CONTENT_TYPE, kind)
                .extension(ConnectionInfo { is_secure, ..ConnectionInfo::default() })
        };
        let (one, two) = (Version::HTTP_11, Version::HTTP_2);
        for (version, host, kind, is_secure, status) in [
            (one, "evil.example", "text/plain", false, 421),
            (one, "evil.example", "", false, 421),
            (one, "evil.example", "application/grpc", false, 421),
            (one, "good.example", "text/plain", false, 404),
            (one, "good.example", "application/grpc", false, 404),
            (one, "evil.example", "text/plain", true, 404),
            (two, "evil.example", "text/plain", true, 404),
            (two, "evil.example", "text/plain", false, 415),
        ] {
            let request = post(version, host, kind, is_secure);
            let (head, _) = answered(&routes, request, put).await;
            assert_eq!(head.status.as_u16(), status, "{version:?} {host} {kind} {is_secure}");
            let (head, _) = answered(&grpc_alone, post(version, host, kind, is_secure), put).await;
            assert_eq!(head.status.as_u16(), 415, "{version:?} {kind}");
        }
        let is_there = async || {
            let request = http::Request::post("/v3/kv/range").header(header::HOST, "good.example");
            answered(&routes, request, r#"{"key":"aw=="}"#).await.1.contains("kvs")
        };
        assert!(!is_there().await);
        let request = post(two, "evil.example", "application/grpc", false);
        routes.clone().call(request.body(Body::from(put)).unwrap()).await.unwrap();
        assert!(is_there().await);
        member.stop().await;
    }

    /// Sends a request without a connection, and returns the response.
    async fn answered(
        routes: &CallRouter,
        request: http::request::Builder,
        body: &str,
    ) -> (http::response::Parts, String) {
        let request = request.body(Body::from(body.to_owned())).unwrap();
        let (head, body) = routes.clone().call(request).await.unwrap().into_parts();
        let body = to_bytes(Body::new(body), usize::MAX).await.unwrap();
        (head, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn http_responses_match_gos() {
        let data_dir = tempfile::tempdir().unwrap();
        let (member, routes) = unconnected::start(unconnected::config(data_dir.path())).await;
        let not_found = "404 page not found\n";
        let not_allowed = "Method Not Allowed\n";
        for (method, path, status, body) in [
            (Method::GET, "/", 404, not_found),
            (Method::GET, "/nosuch", 404, not_found),
            (Method::GET, "/v2/keys", 404, not_found),
            (Method::PUT, "/config/local/log", 404, not_found),
            (Method::POST, "/v3alpha/kv/range", 404, not_found),
            (Method::GET, "/health", 200, r#"{"health":"true","reason":""}"#),
            (Method::GET, "/livez", 200, "ok\n"),
            (Method::GET, "/livez?verbose", 200, "[+]serializable_read ok\nok\n"),
            (
                Method::GET,
                "/readyz?verbose",
                200,
                "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n",
            ),
            (
                Method::GET,
                "/readyz?exclude=linearizable_read&exclude=non_learner&exclude=other&verbose",
                200,
                "[+]data_corruption ok\n[+]serializable_read ok\nok\n",
            ),
            (Method::GET, "/readyz/data_corruption", 200, "ok\n"),
            (Method::GET, "/readyz/nosuch", 404, not_found),
            (Method::GET, "/livez/data_corruption", 404, not_found),
            (Method::POST, "/readyz", 405, not_allowed),
            (Method::GET, "/health?serializable=true", 200, r#"{"health":"true","reason":""}"#),
            (Method::GET, "/version", 200, r#"{"etcdserver":"3.5.37","etcdcluster":"3.5.0"}"#),
            (Method::POST, "/health", 405, not_allowed),
            (Method::HEAD, "/version", 405, ""),
            (Method::OPTIONS, "/v3/kv/put", 200, ""),
            (Method::POST, "//v3/kv/range", 307, "/v3/kv/range"),
            (Method::POST, "/v3//a%0a?b=%0a", 307, "/v3/a%0A?b=%0a"),
            (Method::POST, "/v3", 307, "/v3/"),
            (Method::GET, "/%68ealth", 200, r#"{"health":"true","reason":""}"#),
            (Method::GET, "/health%2", 400, "400 Bad Request\n"),
            (Method::GET, "/health%+1", 400, "400 Bad Request\n"),
            (Method::POST, "/debug/vars", 405, not_allowed),
        ] {
            let (head, found) =
                answered(&routes, http::Request::builder().method(&method).uri(path), "").await;
            assert_eq!(head.status.as_u16(), status, "{method} {path}");
            assert_eq!(head.headers[header::ACCESS_CONTROL_ALLOW_ORIGIN], "*", "{method} {path}");
            let header = |name: header::HeaderName| {
                head.headers.get(name).map(|value| value.to_str().unwrap())
            };
            assert_eq!(header(header::ALLOW), (status == 405).then_some("GET"), "{method} {path}");
            // Redirects have no body, so compare their location instead.
            let is_moved = status == 307;
            let found = if is_moved { header(header::LOCATION) } else { Some(found.as_str()) };
            assert_eq!(found, Some(body), "{method} {path}");
            let is_check = path.contains("/livez") || path.contains("/readyz");
            let is_error = is_check || matches!(status, 400 | 404 | 405);
            assert_eq!(
                header(header::X_CONTENT_TYPE_OPTIONS),
                is_error.then_some("nosniff"),
                "{method} {path}"
            );
        }

        let request = http::Request::get("/version").version(Version::HTTP_2);
        let (head, _) = answered(&routes, request, "").await;
        assert_eq!(head.status, StatusCode::UNSUPPORTED_MEDIA_TYPE);
        let status = Status::from_header_map(&head.headers).unwrap();
        assert_eq!(status.message(), "invalid gRPC request content-type \"\"");
        let (head, found) = answered(&routes, http::Request::get("//a&b"), "").await;
        assert_eq!(head.headers[header::CONTENT_TYPE], "text/html; charset=utf-8");
        assert_eq!(found, "<a href=\"/a&amp;b\">Temporary Redirect</a>.\n\n");
        member.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn metrics_are_compressed_on_request() {
        let data_dir = tempfile::tempdir().unwrap();
        let (member, mut routes) = unconnected::start(unconnected::config(data_dir.path())).await;
        let request = http::Request::get("/metrics").header(header::ACCEPT_ENCODING, "gzip");
        let response = routes.call(request.body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(response.headers()[header::CONTENT_ENCODING], "gzip");
        let body = to_bytes(Body::new(response.into_body()), usize::MAX).await.unwrap();
        let page = std::io::read_to_string(flate2::read::GzDecoder::new(&body[..])).unwrap();
        assert!(page.contains("\netcd_server_has_leader "), "{page}");
        member.stop().await;
    }

    /// If the body were not read, curl would report a reset HTTP/2 stream for about half of these requests.
    #[tokio::test(flavor = "multi_thread")]
    async fn http_request_body_is_read_before_the_response() {
        let data_dir = tempfile::tempdir().unwrap();
        let (member, routes) = unconnected::start(unconnected::config(data_dir.path())).await;
        for path in ["/version", "/nosuch", "/health", "/v3/nosuch", "//v3/kv/put", "/debug/vars"] {
            let read = Arc::new(AtomicUsize::new(0));
            let counter = Arc::clone(&read);
            let pieces = (0..3).map(move |_| {
                counter.fetch_add(1, Ordering::Relaxed);
                Ok::<_, Infallible>("{}")
            });
            let request = http::Request::post(path)
                .version(Version::HTTP_2)
                .extension(ConnectionInfo { is_secure: true, ..ConnectionInfo::default() })
                .body(Body::from_stream(tokio_stream::iter(pieces)))
                .unwrap();
            let answer = routes.clone().call(request).await.unwrap();
            assert_eq!(read.load(Ordering::Relaxed), 3, "{path} {}", answer.status());
        }
        member.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn grpc_errors_match_grpc_gos() {
        let data_dir = tempfile::tempdir().unwrap();
        let (member, routes) = unconnected::start(unconnected::config(data_dir.path())).await;
        let too_large = "\0\0\x30\0\0";
        for (path, body, code, message) in [
            (
                "/etcdserverpb.KV/Get",
                "",
                Code::Unimplemented,
                "unknown method Get for service etcdserverpb.KV",
            ),
            (
                "/etcdserverpb.Watch/See",
                "",
                Code::Unimplemented,
                "unknown method See for service etcdserverpb.Watch",
            ),
            ("/some.Service/Call", "", Code::Unimplemented, "unknown service some.Service"),
            ("/health", "", Code::Unimplemented, "malformed method name: \"/health\""),
            (
                "/etcdserverpb.KV/Put",
                too_large,
                Code::ResourceExhausted,
                "grpc: received message larger than max (3145728 vs. 2097152)",
            ),
            (
                "/etcdserverpb.KV/Range",
                too_large,
                Code::ResourceExhausted,
                "grpc: received message larger than max (3145728 vs. 2097152)",
            ),
        ] {
            let request = http::Request::post(path)
                .version(Version::HTTP_2)
                .header(header::CONTENT_TYPE, "application/grpc");
            let (head, _) = answered(&routes, request, body).await;
            assert_eq!(head.status, StatusCode::OK, "{path}");
            let status = Status::from_header_map(&head.headers).unwrap();
            assert_eq!((status.code(), status.message()), (code, message), "{path}");
        }
        member.stop().await;
    }
}
