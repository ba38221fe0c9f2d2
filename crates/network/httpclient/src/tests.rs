//! Tests against scripted servers on loopback.

use std::time::Duration;

use bytes::Bytes;
use dial::Proxies;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use tls::{Acceptor, Connector, Settings};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

async fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

fn plain(port: u16) -> Server<'static> {
    Server { address: Address::Tcp("127.0.0.1", port), tls_name: None }
}

fn get() -> Request<Full<Bytes>> {
    Request::get("/a?b").header("host", "h").body(Full::default()).unwrap()
}

async fn open(dialler: &Dialler, server: Server<'_>) -> Connection<Full<Bytes>> {
    let dialled = dialler.dial(server).await.unwrap();
    Connection::start(dialled, HeaderCase::Title).await.unwrap()
}

/// Returns both ends of a new connection.
async fn pair() -> (Connection<Full<Bytes>>, TcpStream) {
    let (listener, port) = listen().await;
    let connection = open(&Dialler::new(TIMEOUT, None), plain(port)).await;
    (connection, listener.accept().await.unwrap().0)
}

/// Reads the head of a request, sends the response, and returns the head.
async fn respond(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), response: &str) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    stream.write_all(response.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    head
}

async fn assert_closed(mut stream: TcpStream) {
    let read = timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
    assert!(read.is_ok(), "the client keeps the connection open");
}

#[tokio::test]
async fn body_is_read_up_to_its_limit() {
    let cut_off = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\no";
    for (sent, bytes_max, expected) in [
        (OK, 2, Ok("ok")),
        (OK, 1, Err("length limit exceeded")),
        (cut_off, 2, Err("error reading a body from connection")),
    ] {
        let (connection, mut server) = pair().await;
        let (response, head) = tokio::join!(connection.send(get()), respond(&mut server, sent));
        assert_eq!(head, "GET /a?b HTTP/1.1\r\nHost: h\r\n\r\n");
        drop(server);
        let body = read_body(response.unwrap().into_body(), bytes_max).await;
        let expected = expected.map(Bytes::from).map_err(str::to_owned);
        assert_eq!(body.map_err(|error| error.to_string()), expected);
    }
}

#[tokio::test]
async fn body_is_streamed_and_closes_its_connection_when_dropped() {
    let (connection, mut server) = pair().await;
    let endless = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    let (response, _) = tokio::join!(connection.send(get()), respond(&mut server, endless));
    let mut body = response.unwrap().into_body();
    for part in ["a", "b"] {
        server.write_all(format!("1\r\n{part}\r\n").as_bytes()).await.unwrap();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), part);
    }
    drop(body);
    assert_closed(server).await;
}

#[tokio::test]
async fn cancelled_request_closes_its_connection() {
    let (connection, mut server) = pair().await;
    tokio::select! {
        response = connection.send(get()) => panic!("{response:?}"),
        _ = respond(&mut server, "") => {}
    }
    assert_closed(server).await;
}

#[tokio::test]
async fn closed_connection_returns_the_request_and_knows_the_cause() {
    for (resets, expected) in [(true, "ConnectionReset"), (false, "Closed")] {
        let (mut connection, server) = pair().await;
        if resets {
            server.set_zero_linger().unwrap();
        }
        drop(server);
        let closed = async {
            while connection.is_reusable() {
                tokio::task::yield_now().await;
            }
        };
        timeout(TIMEOUT, closed).await.unwrap();
        let failed = connection.try_send(get()).await.unwrap_err();
        assert_eq!(failed.unsent.unwrap().uri(), "/a?b");
        let cause = format!("{:?}", connection.cause(failed.error).await);
        assert!(cause.contains(expected), "{cause}");
    }
}

#[tokio::test]
async fn proxy_of_the_environment_gets_the_whole_url_and_its_login() {
    let (proxy, port) = listen().await;
    let url = format!("http://me:s%3Acret@127.0.0.1:{port}");
    let proxies = Proxies::from_variables(|name| (name == "HTTP_PROXY").then(|| url.clone()));
    let dialler = Dialler { proxies: Some(proxies), ..Dialler::new(TIMEOUT, None) };
    // Loopback addresses have no proxy, but 0.0.0.0 has.
    let port = testenv::reserve_address().unwrap().port();
    let server = Server { address: Address::Tcp("0.0.0.0", port), tls_name: None };
    let connection = open(&dialler, server).await;
    let mut accepted = proxy.accept().await.unwrap().0;
    let (response, head) = tokio::join!(connection.send(get()), respond(&mut accepted, OK));
    assert_eq!(response.unwrap().status(), 200);
    assert!(head.starts_with(&format!("GET http://0.0.0.0:{port}/a?b ")), "{head}");
    assert!(head.contains("Proxy-Authorization: Basic bWU6czpjcmV0\r\n"), "{head}");
}

fn tunnel_at(port: u16, tls: Option<Connector>) -> Dialler {
    let proxies = Proxies::from_flag("--proxy", &format!("me@127.0.0.1:{port}")).unwrap();
    Dialler { proxies: Some(proxies), ..Dialler::new(TIMEOUT, tls) }
}

#[tokio::test]
async fn tunnel_carries_tls_that_is_verified_with_a_ca_file() {
    let folder = tempfile::tempdir().unwrap();
    let pair = tls::generate(folder.path(), &["store".to_owned()], 1).unwrap().pair;
    let trusting = Settings { trusted_ca: Some(pair.certificate.clone()), ..Settings::default() };
    let acceptor =
        Acceptor::new(&Settings { pair: Some(pair), ..Settings::default() }, &[]).unwrap();
    let (proxy, port) = listen().await;
    let connector = Connector::new(&trusting, &[]).unwrap();
    let dialler = tunnel_at(port, Some(connector));
    let serving = async {
        let mut accepted = proxy.accept().await.unwrap().0;
        let connect = respond(&mut accepted, "HTTP/1.1 200 OK\r\n\r\n").await;
        let mut secured = acceptor.accept(accepted).await.unwrap();
        (connect, respond(&mut secured, OK).await, secured)
    };
    let server = Server { address: Address::Tcp("store", 443), tls_name: Some("store") };
    let requesting = async { open(&dialler, server).await.send(get()).await.unwrap() };
    let (response, (connect, head, _secured)) = tokio::join!(requesting, serving);
    let expected =
        "CONNECT store:443 HTTP/1.1\r\nHost: store:443\r\nProxy-Authorization: Basic bWU6\r\n\r\n";
    assert_eq!(connect, expected);
    assert_eq!(head, "GET /a?b HTTP/1.1\r\nHost: h\r\n\r\n");
    assert_eq!(read_body(response.into_body(), 2).await.unwrap(), "ok");
}

#[tokio::test]
async fn proxy_of_a_flag_is_used_for_loopback_and_named_in_errors() {
    let (proxy, port) = listen().await;
    let dialler = tunnel_at(port, None);
    let refusal = "HTTP/1.1 403 Not Here\r\n\r\n";
    let serving = async { respond(&mut proxy.accept().await.unwrap().0, refusal).await };
    let server = Server { tls_name: Some("store"), ..plain(port) };
    let (dialled, _) = tokio::join!(dialler.dial(server), serving);
    let error = dialled.unwrap_err().to_string();
    assert!(error.ends_with("the proxy of --proxy: CONNECT: status 403"), "{error}");
}

#[tokio::test]
async fn tls_needs_a_connector_and_a_server_that_responds() {
    let (_silent, port) = listen().await;
    let server = Server { tls_name: Some("store"), ..plain(port) };
    let unverified = Settings { skip_server_check: true, ..Settings::default() };
    let connector = Connector::new(&unverified, &[]).unwrap();
    for (tls, expected) in [(None, "no certificates"), (Some(connector), "i/o timeout")] {
        let tls_timeout = Some(Duration::from_millis(10));
        let dialler = Dialler { tls_timeout, ..Dialler::new(TIMEOUT, tls) };
        assert_eq!(dialler.dial(server).await.unwrap_err().to_string(), expected);
    }
}
