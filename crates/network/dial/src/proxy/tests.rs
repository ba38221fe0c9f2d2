//! The selection of a proxy, and routes through proxies on loopback. `0.0.0.0` is this machine too, but gets a proxy.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

/// Longer than any test needs.
const LIMIT: Duration = Duration::from_secs(60);

fn proxies(variables: &[(&str, &str)]) -> Proxies {
    Proxies::from_variables(|name| {
        variables.iter().find(|(other, _)| *other == name).map(|(_, value)| (*value).to_owned())
    })
}

fn target(protocol: Protocol, host: &str, port: u16) -> Target {
    Target { protocol, host: host.to_owned(), port }
}

fn selected(variables: &[(&str, &str)], protocol: Protocol, host: &str) -> String {
    match proxies(variables).settings.proxy_for(&target(protocol, host, 2379)) {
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
    check("", &["localhost", "127.0.0.2", "::1", "::ffff:127.0.0.1", ""], &["0.0.0.0"]);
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

fn proxies_at(port: u16) -> Proxies {
    let url = format!("http://me:s%65cret@127.0.0.1:{port}");
    proxies(&[("HTTP_PROXY", &url), ("HTTPS_PROXY", &url)])
}

/// Reads the head of one request, and sends the response in one write. Returns the head.
async fn respond(proxy: &TcpListener, response: &str) -> String {
    let (mut stream, _) = proxy.accept().await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(char::from(stream.read_u8().await.unwrap()));
    }
    stream.write_all(response.as_bytes()).await.unwrap();
    head
}

#[tokio::test]
async fn tunnel_gets_the_credentials_and_keeps_the_first_bytes_of_the_server() {
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = testenv::reserve_address().unwrap().port();
    let proxies = proxies_at(proxy.local_addr().unwrap().port());
    let route = proxies.route(target(Protocol::Grpc, "0.0.0.0", port)).unwrap();
    let response = "HTTP/1.0 200 Connection established\r\n\r\n!";
    let (stream, head) = tokio::join!(route.connect(None, LIMIT), respond(&proxy, response));
    assert!(head.starts_with(&format!("CONNECT 0.0.0.0:{port} HTTP/1.1\r\n")), "{head}");
    assert!(head.contains("Proxy-Authorization: Basic bWU6c2VjcmV0\r\n"), "{head}");
    assert_eq!(stream.unwrap().read_u8().await.unwrap(), b'!');
    // The server behind a tunnel must not get the credentials.
    assert_eq!(route.proxy_authorization(), None);
}

#[tokio::test]
async fn failure_of_the_proxy_is_an_error_and_the_server_is_not_dialled() {
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = server.local_addr().unwrap().port();
    let failure = async |proxy_port: u16, limit: Duration| {
        let route = proxies_at(proxy_port).route(target(Protocol::Grpc, "0.0.0.0", port)).unwrap();
        route.connect(None, limit).await.unwrap_err().to_string()
    };
    let prefix = format!("proxyconnect 0.0.0.0:{port} through the proxy of HTTPS_PROXY");
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy_port = proxy.local_addr().unwrap().port();
    for (response, reason) in [
        ("HTTP/1.1 407 me:secret is wrong\r\n\r\n", "status 407"),
        ("nonsense\r\n\r\n", "malformed response"),
    ] {
        let (error, _) = tokio::join!(failure(proxy_port, LIMIT), respond(&proxy, response));
        assert_eq!(error, format!("{prefix}: CONNECT: {reason}"));
    }
    let silent = failure(proxy_port, Duration::from_millis(20)).await;
    assert!(silent.starts_with(&prefix) && silent.ends_with("i/o timeout"), "{silent}");
    let refused = failure(testenv::reserve_address().unwrap().port(), LIMIT).await;
    assert!(refused.starts_with(&prefix) && refused.ends_with("connection refused"), "{refused}");
    server.set_nonblocking(true).unwrap();
    assert_eq!(server.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[test]
fn target_has_no_route_if_its_proxy_cannot_be_used() {
    let socks = proxies(&[("HTTPS_PROXY", "socks5://p"), ("NO_PROXY", "excepted")]);
    assert!(socks.route(target(Protocol::Grpc, "m", 1)).is_err());
    assert!(socks.route(target(Protocol::Grpc, "excepted", 1)).is_ok());
    assert!(socks.route(target(Protocol::Http, "m", 1)).is_ok());
    assert!(proxies_at(1).route(target(Protocol::Grpc, "a\r\nb", 1)).is_err());
}
