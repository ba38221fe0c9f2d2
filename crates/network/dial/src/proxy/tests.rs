//! The selection of a proxy, and the fallback, with proxies on loopback. `0.0.0.0` is this machine too, but gets a proxy.

use std::sync::atomic::AtomicUsize;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;
use crate::DialError;

/// Longer than any test needs.
const LIMIT: Duration = Duration::from_secs(60);

const VERSION: &str = "HTTP/1.1 200 OK\r\n\r\n{\"etcdserver\":\"3.5.0\"}";

fn proxies(variables: &[(&str, &str)]) -> Proxies {
    Proxies::from_variables(|name| {
        variables.iter().find(|(other, _)| *other == name).map(|(_, value)| (*value).to_owned())
    })
}

fn target(protocol: Protocol, host: &str, port: u16) -> Target {
    Target { protocol, host: host.to_owned(), port }
}

fn selected(variables: &[(&str, &str)], protocol: Protocol, host: &str) -> String {
    match proxies(variables).shared.settings.proxy_for(&target(protocol, host, 2379)) {
        Some(Ok(proxy)) => format!("{proxy:?}"),
        Some(Err(reason)) => reason.to_owned(),
        None => "direct".to_owned(),
    }
}

#[test]
fn proxy_variable_depends_on_the_protocol() {
    let all =
        [("HTTP_PROXY", "a:1"), ("http_proxy", "b"), ("HTTPS_PROXY", ""), ("https_proxy", "c")];
    assert_eq!(selected(&all, Protocol::Http, "m"), "a:1");
    assert_eq!(selected(&all, Protocol::Https, "m"), "c:80");
    assert_eq!(selected(&all, Protocol::Grpc, "m"), "c:80");
    assert_eq!(selected(&all[..2], Protocol::Grpc, "m"), "direct");
    assert_eq!(selected(&all[2..], Protocol::Http, "m"), "direct");
    let cgi = [("HTTP_PROXY", "a"), ("REQUEST_METHOD", "GET")];
    assert!(selected(&cgi, Protocol::Http, "m").contains("CGI"));
}

#[test]
fn proxy_url_is_parsed_without_showing_credentials() {
    for (url, expected) in [
        ("http://me:secret@p:3128/", "p:3128"),
        ("me:sec/r@t@[::1]:8", "[::1]:8"),
        ("HTTP://[::1]", "[::1]:80"),
        ("socks5://me:secret@p", "only http:// proxies are supported"),
        ("http://me:secret", "the value is not a valid URL"),
        ("http://", "the value is not a valid URL"),
    ] {
        let variables = [("HTTPS_PROXY", url)];
        assert_eq!(selected(&variables, Protocol::Grpc, "m"), expected);
        let shown = format!("{:?}", proxies(&variables));
        assert!(!shown.contains("secret") && !shown.contains("Basic"), "{shown}");
    }
}

#[test]
fn no_proxy_is_matched_as_in_go() {
    let check = |list: &str, direct: &[&str], proxied: &[&str]| {
        let variables = [("HTTPS_PROXY", "p"), ("no_proxy", list)];
        for (hosts, expected) in [(direct, "direct"), (proxied, "p:80")] {
            for host in hosts {
                assert_eq!(selected(&variables, Protocol::Grpc, host), expected, "{list}: {host}");
            }
        }
    };
    check("", &["localhost", "127.0.0.2", "::1", "::ffff:127.0.0.1", "", "a\r\nb"], &["0.0.0.0"]);
    check("x, *", &["m", "10.0.0.1"], &[]);
    check(" A.test ,,", &["a.test", "m.A.test"], &["ba.test", "test"]);
    check(".a.test,*.b.test", &["m.a.test", "m.b.test"], &["a.test", "b.test"]);
    check("a.test,b.test.", &["m.a.test.", "b.test", "b.test."], &[]);
    check("a:2379,b:1,:2379", &["a"], &["b", "c"]);
    check("10.0.0.1,10.0.0.2:2379,10.0.0.3:1", &["10.0.0.1", "10.0.0.2"], &["10.0.0.3"]);
    check("10.1.0.0/16,fd00::/8", &["10.1.9.9", "fd12::1"], &["10.2.0.1", "fe00::1", "::a01:1"]);
    check("::/0,10.0.0.0/33,0.1", &["fd00::1"], &["10.0.0.0", "10.0.0.1", "m"]);
    check("fd00::1,[fd00::2]:2379,[fd00::3]:1", &["fd00:0::1", "fd00::2"], &["fd00::3"]);
}

/// A server that sends the same bytes on each connection when it has read the head of a request.
struct Mock {
    port: u16,
    heads: Arc<Mutex<Vec<String>>>,
}

impl Mock {
    async fn start(response: &str) -> Self {
        Self::serve(TcpListener::bind("127.0.0.1:0").await.unwrap(), response)
    }

    fn serve(listener: TcpListener, response: &str) -> Self {
        let port = listener.local_addr().unwrap().port();
        let heads = Arc::new(Mutex::new(Vec::new()));
        let (seen, response) = (Arc::clone(&heads), response.to_owned());
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    let Ok(byte) = stream.read_u8().await else { break };
                    head.push(char::from(byte));
                }
                seen.lock().push(head);
                let _ = stream.write_all(response.as_bytes()).await;
                open.push(stream);
            }
        });
        Self { port, heads }
    }
}

/// A port that refuses connections.
fn refusing() -> u16 {
    testenv::reserve_address().unwrap().port()
}

fn proxies_at(port: u16) -> Proxies {
    let url = format!("http://me:s%65cret@127.0.0.1:{port}");
    proxies(&[("HTTP_PROXY", &url), ("HTTPS_PROXY", &url)])
}

/// Dials a port of this machine, and returns the route that worked.
async fn dial(proxies: &Proxies, protocol: Protocol, port: u16) -> Result<Route, String> {
    let attempt = |route: Route| async move {
        route.probe(route.connect(None, LIMIT).await?, LIMIT).await?;
        Ok::<_, DialError>(route)
    };
    let target = target(protocol, "0.0.0.0", port);
    let dialled = proxies.dial(target, Duration::from_millis(100), attempt);
    timeout(LIMIT / 2, dialled).await.unwrap().map_err(|error| error.to_string())
}

#[tokio::test]
async fn proxy_gets_a_tunnel_request_or_the_whole_url_with_credentials() {
    let port = refusing();
    let tunnel = format!("HTTP/1.0 200 Connection established\r\n\r\n{VERSION}");
    for (protocol, response, line) in [
        (Protocol::Grpc, tunnel.as_str(), format!("CONNECT 0.0.0.0:{port} HTTP/1.1\r\n")),
        (Protocol::Http, VERSION, format!("GET http://0.0.0.0:{port}/version HTTP/1.1\r\n")),
    ] {
        let proxy = Mock::start(response).await;
        let proxies = proxies_at(proxy.port);
        let route = dial(&proxies, protocol, port).await.unwrap();
        let head = proxy.heads.lock()[0].clone();
        assert!(head.starts_with(&line), "{head}");
        assert!(head.contains("Proxy-Authorization: Basic bWU6c2VjcmV0\r\n"), "{head}");
        // The server behind a tunnel must not get the credentials.
        assert_eq!(route.proxy_authorization().is_some(), protocol == Protocol::Http);
        assert!(!proxies.shared.has_warned.load(Ordering::Relaxed));
    }
}

#[tokio::test]
async fn dial_falls_back_when_the_proxy_hangs_refuses_or_fails() {
    let server = Mock::start(VERSION).await;
    let mut ports = vec![refusing()];
    let endless = "x".repeat(20_000);
    for response in [
        "",
        "HTTP/1.1 403 Forbidden\r\n\r\n",
        "HTTP/1.1 502 Bad Gateway\r\n\r\n",
        "HTTP/1.1 200 OK\r\n\r\nblocked",
        "nonsense\r\n\r\n",
        &endless,
    ] {
        ports.push(Mock::start(response).await.port);
    }
    for port in ports {
        for protocol in [Protocol::Http, Protocol::Https] {
            let proxies = proxies_at(port);
            let route = dial(&proxies, protocol, server.port).await.unwrap();
            assert_eq!(route.request_target("/"), "/");
            assert!(proxies.shared.has_warned.load(Ordering::Relaxed));
            assert_eq!(proxies.bypassed().len(), 1);
        }
    }
    assert!(server.heads.lock().iter().all(|head| !head.contains("Proxy-")));
}

#[tokio::test]
async fn dial_returns_to_the_proxy_when_the_direct_route_fails() {
    let (proxy, port) = (Mock::start(VERSION).await, refusing());
    let proxies = proxies_at(proxy.port);
    dial(&proxies, Protocol::Http, port).await.unwrap().report_failure("no stream");
    assert_eq!(proxies.bypassed().len(), 1);
    assert!(dial(&proxies, Protocol::Http, port).await.unwrap().is_forwarded());
    assert!(proxies.bypassed().is_empty());
}

#[tokio::test]
async fn dial_reports_both_routes_without_credentials() {
    let proxy = Mock::start("HTTP/1.1 407 me:secret is wrong\r\n\r\n").await;
    let port = refusing();
    assert_eq!(
        dial(&proxies_at(proxy.port), Protocol::Grpc, port).await.unwrap_err(),
        format!(
            "dial tcp 0.0.0.0:{port}: connect: connection refused (0.0.0.0:{port} through the proxy of HTTPS_PROXY: \
             CONNECT: status 407)"
        )
    );
}

#[tokio::test]
async fn dial_repeats_the_direct_attempt_while_the_proxy_hangs() {
    let direct_attempts = &AtomicUsize::new(0);
    let attempt = |route: Route| async move {
        if route.is_forwarded() {
            std::future::pending::<()>().await;
        }
        match direct_attempts.fetch_add(1, Ordering::Relaxed) {
            0 => Err("connection refused"),
            earlier => Ok(earlier),
        }
    };
    let (proxies, target) = (proxies(&[("HTTP_PROXY", "p")]), target(Protocol::Http, "m", 1));
    assert_eq!(proxies.dial(target, Duration::from_millis(4), attempt).await.unwrap(), 1);
}
