//! Calls to a server that sends single HTTP/2 frames.

use std::sync::atomic::AtomicUsize;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::{Client, Code, Options};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// The server's windows. It never opens them further.
const WINDOW_BYTES: u32 = 2 << 20;

/// The server's reaction to a complete request.
#[derive(Clone, Copy, Debug)]
enum Reaction {
    Respond,
    /// Responds, and sends GOAWAY with this stream as the last.
    RespondAndGoAway,
    /// GOAWAY that names no stream as processed.
    GoAway,
    /// GOAWAY with this stream as the last, and this error code. Then the connection is closed.
    GoAwayAfter(u32),
    Reset(u32),
    Close,
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn go_away(last: u32, code: u32) -> Vec<u8> {
    frame(GOAWAY, 0, 0, &[last.to_be_bytes(), code.to_be_bytes()].concat())
}

/// Status 200, an empty message, and gRPC's status 0.
fn response(stream: u32) -> Vec<u8> {
    let trailers = frame(HEADERS, END_HEADERS | END_STREAM, stream, b"\0\x0bgrpc-status\x010");
    [frame(HEADERS, END_HEADERS, stream, &[0x88]), frame(DATA, 0, stream, &[0; 5]), trailers]
        .concat()
}

async fn serve(mut socket: TcpStream, react: impl Fn() -> Reaction) -> std::io::Result<()> {
    let window = WINDOW_BYTES.to_be_bytes();
    let settings = frame(SETTINGS, 0, 0, &[&[0, 4], &window[..]].concat());
    socket.write_all(&[settings, frame(WINDOW_UPDATE, 0, 0, &window)].concat()).await?;
    socket.read_exact(&mut [0; 24]).await?;
    loop {
        let head = socket.read_u32().await?;
        let (flags, stream) = (socket.read_u8().await?, socket.read_u32().await?);
        socket.read_exact(&mut vec![0; (head >> 8) as usize]).await?;
        if head.to_be_bytes()[3] != DATA || flags & END_STREAM == 0 {
            continue;
        }
        let frames = match react() {
            Reaction::Respond => response(stream),
            Reaction::RespondAndGoAway => [go_away(stream, 0), response(stream)].concat(),
            Reaction::GoAway => go_away(0, 0),
            Reaction::GoAwayAfter(code) => return socket.write_all(&go_away(stream, code)).await,
            Reaction::Reset(code) => frame(RST_STREAM, 0, stream, &code.to_be_bytes()),
            Reaction::Close => return Ok(()),
        };
        socket.write_all(&frames).await?;
    }
}

/// Starts a server that responds after it has used up `reactions`. Returns its client, and the count of requests.
async fn start(reactions: &[Reaction]) -> (Client, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let requests = Arc::new(AtomicUsize::new(0));
    let (count, reactions) = (Arc::clone(&requests), reactions.to_vec());
    let react =
        move || *reactions.get(count.fetch_add(1, Ordering::SeqCst)).unwrap_or(&Reaction::Respond);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(serve(socket, react.clone()));
        }
    });
    let options = Options { timeout: Some(Duration::from_secs(30)), ..Options::default() };
    (Client::connect([address], options).await.unwrap(), requests)
}

const INTERNAL_ERROR: u32 = 2;
const REFUSED_STREAM: u32 = 7;

#[tokio::test]
async fn call_is_repeated_if_the_server_declares_it_unprocessed() {
    let _watchdog = testenv::watchdog();
    for reaction in [Reaction::GoAway, Reaction::Reset(REFUSED_STREAM)] {
        let (client, requests) = start(&[reaction, Reaction::Respond, reaction]).await;
        client.put("k", "v").await.unwrap();
        assert!(client.snapshot().await.unwrap().message().await.unwrap().is_some());
        assert_eq!(requests.load(Ordering::SeqCst), 4, "{reaction:?}");
    }
}

#[tokio::test]
async fn write_is_not_repeated_if_the_server_may_have_processed_it() {
    let _watchdog = testenv::watchdog();
    for reaction in [
        Reaction::GoAwayAfter(0),
        Reaction::GoAwayAfter(INTERNAL_ERROR),
        Reaction::GoAwayAfter(REFUSED_STREAM),
        Reaction::Reset(INTERNAL_ERROR),
        Reaction::Close,
    ] {
        let (client, requests) = start(&[reaction]).await;
        assert_eq!(client.put("k", "v").await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(requests.load(Ordering::SeqCst), 1, "{reaction:?}");
    }
}

/// With a backoff after each short connection, the pauses would exceed the timeout of a call.
#[tokio::test]
async fn connection_that_has_served_a_call_is_replaced_without_backoff() {
    let _watchdog = testenv::watchdog();
    let (client, requests) = start(&[Reaction::RespondAndGoAway; 16]).await;
    for _ in 0..16 {
        client.put("k", "v").await.unwrap();
    }
    assert_eq!(requests.load(Ordering::SeqCst), 16);
}

#[tokio::test]
async fn large_put_is_sent_without_waiting_for_the_server() {
    let _watchdog = testenv::watchdog();
    let (client, requests) = start(&[]).await;
    client.put("k", vec![0_u8; 1_400_000]).await.unwrap();
    assert_eq!(requests.load(Ordering::SeqCst), 1);
}

/// Makes a call to a server that responds to no ping. After a pause, it sends a window update every five seconds, and then falls silent.
/// Returns the seconds until the call fails.
async fn seconds_until_keepalive_timeout(pause_seconds: u64, updates: u32) -> u64 {
    let (socket, mut server) = tokio::io::duplex(4096);
    let dialing = Dialing {
        tls: None,
        tls_without_scheme: false,
        server_name: None,
        keepalive_time: Some(Duration::from_secs(10)),
        keepalive_timeout: Duration::from_secs(6),
        keepalive_while_idle: false,
        observer: None,
    };
    let start = Instant::now();
    server.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
    let (mut sender, connection) = http2_handshake(socket, &dialing).await.unwrap();
    tokio::spawn(connection);
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_secs(pause_seconds)).await;
        for _ in 0..updates {
            tokio::time::sleep(Duration::from_secs(5)).await;
            server.write_all(&frame(WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1])).await.unwrap();
        }
        std::future::pending::<()>().await;
    });
    let request = http::Request::post("http://member/").body(Body::empty()).unwrap();
    sender.send_request(request).await.unwrap_err();
    start.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn keepalive_closes_only_a_silent_connection() {
    let _watchdog = testenv::watchdog();
    assert_eq!(seconds_until_keepalive_timeout(0, 0).await, 16);
    // No ping is due until the updates end.
    assert_eq!(seconds_until_keepalive_timeout(0, 20).await, 116);
    // The updates begin after the ping, whose response waits behind them.
    assert_eq!(seconds_until_keepalive_timeout(8, 20).await, 118);
}

#[test]
fn keepalive_timeout_of_zero_is_the_default_of_grpc() {
    assert_eq!(keepalive_timeout(Duration::ZERO), Duration::from_secs(20));
    assert_eq!(keepalive_timeout(Duration::from_secs(1)), Duration::from_secs(1));
}
