use axum::body::Body;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

fn proxy(dir: &tempfile::TempDir, endpoints: &[&str], is_read_only: bool) -> V2Proxy {
    let dialler = Dialler::new(Duration::from_secs(5), None);
    V2Proxy {
        options: V2ProxyOptions { is_read_only, ..V2ProxyOptions::default() },
        client: Arc::new(PeerClient::new(dialler.clone())),
        peers: PeerClient::new(dialler),
        cluster_file: dir.path().join("cluster"),
        endpoints: Mutex::new(
            endpoints
                .iter()
                .map(|url| Endpoint { url: (*url).to_owned(), failed_until: None })
                .collect(),
        ),
    }
}

async fn send(proxy: &V2Proxy, method: &str, path: &str, body: &'static str) -> (u16, String) {
    let request = Request::builder().method(method).uri(path).header("connection", "close");
    let request = request.header("x-forwarded-for", "10.0.0.1").body(Body::from(body)).unwrap();
    let (head, body) = proxy.answer(request).await.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (head.status.as_u16(), String::from_utf8(body.to_vec()).unwrap())
}

/// A server that answers each request with the request itself. Returns its URL.
async fn echo() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut seen = Vec::new();
                while socket.read_buf(&mut seen).await.is_ok_and(|count| count > 0) {
                    // All requests of these tests end so.
                    if seen.ends_with(b"value=1") {
                        let text = String::from_utf8_lossy(&std::mem::take(&mut seen)).into_owned();
                        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}", text.len());
                        socket.write_all(format!("{head}\r\n\r\n{text}").as_bytes()).await.unwrap();
                    }
                }
            });
        }
    });
    url
}

#[tokio::test]
async fn v2_proxy_passes_requests_on_to_a_member_that_answers() {
    let dir = tempfile::tempdir().unwrap();
    let closed = testenv::reserve_address().unwrap();
    let (closed, member) = (format!("http://{closed}"), echo().await);
    let proxy = proxy(&dir, &[&closed, &member], false);
    for _ in 0..2 {
        let (status, text) = send(&proxy, "PUT", "/v2/keys/a?x=1", "value=1").await;
        assert_eq!(status, 200, "{text}");
        assert!(text.starts_with("PUT /v2/keys/a?x=1 HTTP/1.1\r\n"), "{text}");
        assert!(
            text.contains("X-Forwarded-For: 10.0.0.1\r\n") && !text.contains("close"),
            "{text}"
        );
        // The other one is left out for a while.
        assert_eq!(proxy.available(), [member.as_str()]);
    }
    let (_, configuration) = send(&proxy, "GET", "/v2/config/local/proxy", "").await;
    assert_eq!(configuration, format!("{{\"endpoints\":[\"{member}\"]}}\n"));
}

#[tokio::test]
async fn v2_proxy_refuses_with_etcds_texts() {
    let dir = tempfile::tempdir().unwrap();
    let closed = testenv::reserve_address().unwrap();
    let alone = proxy(&dir, &[&format!("http://{closed}")], false);
    let none = r#"{"message":"httpproxy: unable to get response from 1 endpoint(s)"}"#;
    assert_eq!(send(&alone, "GET", "/", "").await, (502, none.to_owned()));
    let none = r#"{"message":"httpproxy: zero endpoints currently available"}"#;
    assert_eq!(send(&alone, "GET", "/", "").await, (503, none.to_owned()));
    assert_eq!(send(&proxy(&dir, &[], true), "PUT", "/", "").await.0, 501);
}

#[tokio::test]
async fn v2_proxy_remembers_the_peer_urls() {
    let dir = tempfile::tempdir().unwrap();
    let proxy = proxy(&dir, &[], false);
    let config = crate::member::unconnected::config(dir.path());
    assert_eq!(proxy.known_peers(&config).unwrap(), ["http://localhost:2380"]);
    let moved = ["http://10.0.0.9:2380".to_owned()];
    proxy.save(&moved).unwrap();
    let file = fs::read_to_string(&proxy.cluster_file).unwrap();
    assert_eq!(file, r#"{"PeerURLs":["http://10.0.0.9:2380"]}"#);
    assert_eq!(proxy.known_peers(&config).unwrap(), moved);
}
