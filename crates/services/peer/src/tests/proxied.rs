//! Members with `HTTP_PROXY`. `0.0.0.0` is this machine, but does not count as loopback, which never gets a proxy.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::*;

/// Starts a proxy that requires a login, and forwards all requests to `member`. Returns a dialler that uses it.
async fn proxy_to(member: SocketAddr) -> Dialler {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("me:secret@{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client, member));
        }
    });
    let mut dialler = Dialler::new(Duration::from_secs(2), None);
    dialler.proxies =
        ::dial::Proxies::from_variables(|name| (name == "HTTP_PROXY").then(|| url.clone()));
    dialler
}

async fn forward(mut client: TcpStream, member: SocketAddr) -> std::io::Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(char::from(client.read_u8().await?));
    }
    if !head.contains(" http://0.0.0.0:") || !head.contains("Authorization: Basic bWU6c2VjcmV0\r\n")
    {
        return client.write_all(b"HTTP/1.1 407 Login\r\n\r\n").await;
    }
    let mut server = TcpStream::connect(member).await?;
    server.write_all(head.as_bytes()).await?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}

/// Starts member 1 with a dialler. It knows member 2 at `port`. Member 2 cannot dial back, so both directions need that dialler.
async fn check_messages_arrive(mut two: Member, dialler: Dialler, port: u16) {
    let (any, limits) = ("127.0.0.1:0".parse().unwrap(), serve::Limits::new(Timeouts::DEFAULT));
    let mut one = Member::start_dialling(1, any, CLUSTER, limits, None, dialler).await;
    let closed_port = testenv::reserve_address().unwrap().port();
    two.transport.add_peer(1, &[format!("http://127.0.0.1:{closed_port}")]);
    one.transport.add_peer(2, &[format!("http://0.0.0.0:{port}")]);
    until("streams", || two.is_read_by(1)).await;
    two.transport.send(vec![heartbeat(2, 1, 7)]);
    assert_eq!(one.next().await, heartbeat(2, 1, 7));
    until("a message by POST", || {
        one.transport.send(vec![heartbeat(1, 2, 8)]);
        two.delivered.try_recv().is_ok()
    })
    .await;
}

#[tokio::test]
async fn peer_that_only_the_proxy_reaches_gets_and_sends_messages() {
    let (two, port) = (Member::start(2).await, testenv::reserve_address().unwrap().port());
    let dialler = proxy_to(two.address).await;
    check_messages_arrive(two, dialler, port).await;
}

/// A refused connection would start an election.
#[tokio::test]
async fn refusal_of_the_proxy_fails_the_dial_and_is_no_refusal_of_the_peer() {
    let two = Member::start(2).await;
    let proxy = testenv::reserve_address().unwrap().to_string();
    let mut dialler = Dialler::new(Duration::from_secs(2), None);
    dialler.proxies =
        ::dial::Proxies::from_variables(|name| (name == "HTTP_PROXY").then(|| proxy.clone()));
    let url = Url::parse(&format!("http://0.0.0.0:{}", two.address.port())).unwrap();
    let error = dialler.dial(&url).await.unwrap_err();
    assert!(error.to_string().contains("HTTP_PROXY") && !error.is_connection_refused(), "{error}");
}
