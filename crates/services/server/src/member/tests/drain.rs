//! A member that stops while clients are connected.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::*;
use crate::listen::{self, Traffic};

#[tokio::test(flavor = "multi_thread")]
async fn stop_completes_a_put_in_progress() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { unsafe_no_fsync: true, ..unconnected::config(dir.path()) };
    let (mut member, routes) = unconnected::start(config).await;
    let listeners =
        listen::bind(&[Url::parse("http://127.0.0.1:0").unwrap()], false).await.unwrap();
    let address = listeners[0].address();
    member.listen(listeners.into_iter().map(Into::into).collect(), Traffic::All, None, &routes);

    let body = r#"{"key":"YQ=="}"#;
    let head =
        "POST /v3/kv/put HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 14\r\n\r\n";
    let mut client = TcpStream::connect(&address).await.unwrap();
    client.write_all(head.as_bytes()).await.unwrap();
    // The call has started when the member asks for the body.
    client.read_exact(&mut [0; b"HTTP/1.1 100 Continue\r\n\r\n".len()]).await.unwrap();
    let stop = tokio::spawn(member.shutdown());
    while TcpStream::connect(&address).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    client.write_all(body.as_bytes()).await.unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
    stop.await.unwrap().unwrap();
}
