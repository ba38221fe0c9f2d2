//! Members with `HTTP_PROXY`. `0.0.0.0` is this machine, but does not count as loopback, which never gets a proxy.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::*;

/// The proxy's treatment of requests for raft. The probe of the route always succeeds.
#[derive(Debug, Clone, Copy)]
enum Raft {
    Forwarded,
    /// The proxy sends these bytes, and nothing more.
    Answered(&'static str),
    /// The proxy closes the connection of a snapshot, and forwards all other requests.
    WithoutSnapshots,
}

/// Starts a proxy that requires a login, and forwards all requests to `member`. Returns a dialler that uses it.
async fn proxy_to(member: SocketAddr, raft: Raft) -> Dialler {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("me:secret@{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client, member, raft));
        }
    });
    let mut dialler = Dialler::new(Duration::from_secs(2), None);
    dialler.proxies =
        ::dial::Proxies::from_variables(|name| (name == "HTTP_PROXY").then(|| url.clone()));
    dialler
}

async fn forward(mut client: TcpStream, member: SocketAddr, raft: Raft) -> std::io::Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(char::from(client.read_u8().await?));
    }
    if !head.contains(" http://0.0.0.0:") || !head.contains("Authorization: Basic bWU6c2VjcmV0\r\n")
    {
        return client.write_all(b"HTTP/1.1 407 Login\r\n\r\n").await;
    }
    if head.contains("/version ") {
        // These members serve only raft.
        return client.write_all(b"HTTP/1.1 200 OK\r\n\r\n{\"etcdserver\":\"3.5.0\"}").await;
    }
    if let Raft::Answered(response) = raft {
        client.write_all(response.as_bytes()).await?;
        return tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop);
    }
    if matches!(raft, Raft::WithoutSnapshots) && head.contains("/raft/snapshot ") {
        return Ok(());
    }
    let mut server = TcpStream::connect(member).await?;
    if matches!(raft, Raft::WithoutSnapshots) && !head.contains("/raft/stream/") {
        // Only the first request of a connection is inspected.
        head = head.replace("\r\n\r\n", "\r\nConnection: close\r\n\r\n");
    }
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
    // Raft repeats messages too: a request that the proxy has swallowed is lost.
    until("a message by POST", || {
        one.transport.send(vec![heartbeat(1, 2, 8)]);
        two.delivered.try_recv().is_ok()
    })
    .await;
}

#[tokio::test]
async fn peer_that_only_the_proxy_reaches_gets_and_sends_messages() {
    let (two, port) = (Member::start(2).await, testenv::reserve_address().unwrap().port());
    let dialler = proxy_to(two.address, Raft::Forwarded).await;
    check_messages_arrive(two, dialler, port).await;
}

#[tokio::test]
async fn peer_is_dialled_directly_if_the_proxy_cannot_stream() {
    let check = async |response| {
        let two = Member::start(2).await;
        let timeouts = Timeouts { read: Duration::from_secs(2), ..Timeouts::DEFAULT };
        let dialler = proxy_to(two.address, Raft::Answered(response)).await.with_timeouts(timeouts);
        let port = two.address.port();
        check_messages_arrive(two, dialler, port).await;
    };
    tokio::join!(
        check(""),
        check("HTTP/1.1 200 OK\r\nX-Server-Version: 3.5.30\r\nTransfer-Encoding: chunked\r\n\r\n"),
        // It passes on the member's head, and buffers the body.
        check(
            "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: 49d379cbf559ade7\r\nX-Server-Version: 3.5.30\r\nTransfer-Encoding: chunked\r\n\r\n"
        ),
        check("HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n"),
        check("HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n"),
    );
}

#[tokio::test]
async fn snapshot_is_sent_directly_after_the_proxy_has_cut_it_off() {
    let mut two = Member::start(2).await;
    let dialler = proxy_to(two.address, Raft::WithoutSnapshots).await;
    let (any, limits) = ("127.0.0.1:0".parse().unwrap(), serve::Limits::new(Timeouts::DEFAULT));
    let one = Member::start_dialling(1, any, CLUSTER, limits, None, dialler).await;
    two.knows(&one);
    one.transport.add_peer(2, &[format!("http://0.0.0.0:{}", two.address.port())]);
    let (reader, _writer, _) = snapshots::database(0);
    until("a snapshot", || {
        one.transport.send_snapshot(snapshots::snapshot_message(1, 2, 7), reader.view().snapshot());
        two.delivered.try_recv().is_ok()
    })
    .await;
}
