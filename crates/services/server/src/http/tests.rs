use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{Method, StatusCode, Version, header};
use tonic::{Code, Status};
use tower_service::Service as _;

use super::call_router::CallRouter;
use super::client_routes::grpc_only;
use crate::access::ConnectionInfo;
use crate::member::unconnected;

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
    let grpc_alone = grpc_only(routes.services().unwrap());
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
        let header =
            |name: header::HeaderName| head.headers.get(name).map(|value| value.to_str().unwrap());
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

#[tokio::test(flavor = "multi_thread")]
async fn quarantined_member_admits_no_user() {
    let data_dir = tempfile::tempdir().unwrap();
    let mut config = unconnected::config(data_dir.path());
    (config.enable_status_page, config.enable_grpc_gateway) = (true, true);
    let (member, routes) = unconnected::start(config).await;
    let [root, _] = unconnected::guard(&routes, &[]).await;
    for status in [200, 503] {
        for (method, path) in [
            ("GET", "/retcd/ui/"),
            ("GET", "/retcd/ui/status.json"),
            ("POST", "/v3/cluster/member/list"),
            ("POST", "/v3/maintenance/status"),
        ] {
            let request = Request::builder().method(method).uri(path);
            let request = request.header(header::AUTHORIZATION, &root).body(Body::from("{}"));
            let response = routes.clone().call(request.unwrap()).await.unwrap();
            assert_eq!(response.status(), status, "{path}");
        }
        unconnected::server(&member).health.quarantined.set(true);
    }
    member.stop().await;
}
