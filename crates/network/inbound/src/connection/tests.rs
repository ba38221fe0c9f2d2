mod direct_responses;
mod slow_clients;

use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncWriteExt as _, DuplexStream, duplex};
use tokio::task::JoinHandle;

use super::http2_task::LEAVE_LIMIT;
use super::*;

const OPTIONS: ConnectionOptions = ConnectionOptions {
    accepts_http1: true,
    accepts_http2: true,
    max_streams: 1000,
    keepalive_interval: None,
    keepalive_timeout: Duration::from_secs(20),
    ping_interval_min: Some(Duration::from_secs(5)),
};
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// An encoded POST request for `/whole`.
const POST: &[u8] = b"\x83\x86\x04\x06/whole";
const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0 a ping ";

/// Answers each request with its body, after it has read all of it.
struct Echo;

type BoxedAnswer = std::pin::Pin<Box<dyn Future<Output = Reply<Full<Bytes>>> + Send>>;

impl RequestHandler for Echo {
    type Body = Full<Bytes>;
    type Answer = BoxedAnswer;

    fn needs_whole_body(&self, path: &[u8]) -> bool {
        path == b"/whole"
    }

    fn call(&self, request: Request<RequestBody>) -> BoxedAnswer {
        Box::pin(async move {
            let host = request.headers().get("host").cloned();
            let body = request.into_body().collect().await;
            let mut response = Response::new(Full::new(body.unwrap().to_bytes()));
            if let Some(host) = host {
                response.headers_mut().insert("x-host", host);
            }
            Reply::Http(response)
        })
    }
}

struct Served {
    client: DuplexStream,
    connection: JoinHandle<io::Result<()>>,
    stopping: watch::Sender<bool>,
}

fn serve(options: ConnectionOptions) -> Served {
    serve_within(Echo, options, &Budget::new(1 << 30))
}

fn serve_with(handler: impl RequestHandler + Sync, options: ConnectionOptions) -> Served {
    serve_within(handler, options, &budget())
}

/// The smallest budget: 8 MiB for requests and 16 MiB for responses.
fn budget() -> Budget {
    Budget::new(memory::LIMIT_MIN_BYTES)
}

fn serve_within(
    handler: impl RequestHandler,
    options: ConnectionOptions,
    budget: &Budget,
) -> Served {
    let (client, server) = duplex(1024);
    let (stopping, stopped) = watch::channel(false);
    let budget = budget.clone();
    let connection =
        tokio::spawn(
            async move { serve_connection(server, handler, &options, &budget, stopped).await },
        );
    Served { client, connection, stopping }
}

/// Encodes a frame of HTTP/2.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Reads a frame, and returns its kind, flags, stream and payload.
async fn read_frame(client: &mut (impl AsyncRead + Unpin)) -> (u8, u8, u32, Vec<u8>) {
    let mut head = [0; 9];
    client.read_exact(&mut head).await.unwrap();
    let [_, high, low, kind, flags, stream @ ..] = head;
    let mut payload = vec![0; usize::from(u16::from_be_bytes([high, low]))];
    client.read_exact(&mut payload).await.unwrap();
    (kind, flags, u32::from_be_bytes(stream), payload)
}

/// Reads frames until one is of this kind, and returns its flags.
async fn read_until(client: &mut (impl AsyncRead + Unpin), kind: u8) -> u8 {
    loop {
        let (found, flags, _, payload) = read_frame(client).await;
        if found == kind {
            return flags;
        }
        assert_ne!(found, 7, "{payload:?}");
    }
}

fn body(length: usize) -> Bytes {
    (0..length).map(|at| u8::try_from(at % 251).unwrap()).collect()
}

#[tokio::test]
async fn requests_of_any_size_are_answered_at_the_same_time() {
    let _watchdog = testenv::watchdog();
    let Served { client, connection, stopping } = serve(OPTIONS);
    let (sender, driver) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(client))
            .await
            .unwrap();
    let driver = tokio::spawn(driver);
    let mut calls = tokio::task::JoinSet::new();
    let lengths = [0, 1, 100, 70_000, 3_000_000, 5, 1_500_000, 20];
    for (length, path) in lengths.into_iter().flat_map(|length| [(length, "x"), (length, "whole")])
    {
        let mut sender = sender.clone();
        calls.spawn(async move {
            let sent = body(length);
            let request =
                Request::post(format!("http://a.example/{path}")).body(Full::new(sent.clone()));
            let request = request.unwrap();
            let response = sender.send_request(request).await.unwrap();
            assert_eq!(response.headers()["x-host"], "a.example");
            assert!(response.into_body().collect().await.unwrap().to_bytes() == sent, "{length}");
        });
    }
    while let Some(call) = calls.join_next().await {
        call.unwrap();
    }
    // The client learns that the server is leaving, and closes the connection, perhaps in the middle of a frame.
    stopping.send_replace(true);
    let _ = connection.await.unwrap();
    driver.await.unwrap().unwrap();
    assert!(sender.is_closed());
}

#[tokio::test]
async fn http1_is_served_on_the_same_port() {
    let _watchdog = testenv::watchdog();
    let Served { mut client, stopping: _stopping, .. } = serve(OPTIONS);
    // The first bytes arrive one by one.
    for byte in b"PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\nconnection: close\r\n\r\nhi" {
        client.write_all(&[*byte]).await.unwrap();
        tokio::task::yield_now().await;
    }
    let mut answer = String::new();
    client.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.ends_with("hi"), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn http1_request_must_arrive_in_time() {
    let _watchdog = testenv::watchdog();
    for begin in ["GET / HTTP/1.1\r\nhost: a\r\n", "GET / HTTP/1.1\r\nhost: a\r\n\r\nGET /"] {
        let Served { mut client, stopping: _stopping, .. } = serve(OPTIONS);
        client.write_all(begin.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        let ended = client.read_to_end(&mut answer);
        tokio::time::timeout(http1::HEAD_LIMIT * 2, ended).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn http1_idle_connection_stays_open() {
    let _watchdog = testenv::watchdog();
    let Served { mut client, stopping: _stopping, .. } = serve(OPTIONS);
    for last_header in ["", "connection: close\r\n"] {
        client.write_all(b"PUT / HTTP/1.1\r\nhost: a\r\n").await.unwrap();
        tokio::time::sleep(http1::HEAD_LIMIT / 2).await;
        let rest = format!("content-length: 2\r\n{last_header}\r\nhi");
        client.write_all(rest.as_bytes()).await.unwrap();
        tokio::time::sleep(http1::HEAD_LIMIT * 1000).await;
    }
    let mut responses = String::new();
    client.read_to_string(&mut responses).await.unwrap();
    assert_eq!(responses.matches("HTTP/1.1 200 OK").count(), 2, "{responses}");
}

#[tokio::test]
async fn keepalive_pings_that_are_too_frequent_end_the_connection() {
    let _watchdog = testenv::watchdog();
    let Served { mut client, connection, stopping: _stopping } = serve(OPTIONS);
    client.write_all(PREFACE).await.unwrap();
    client.write_all(&PING.repeat(5)).await.unwrap();
    let mut told = Vec::new();
    client.read_to_end(&mut told).await.unwrap();
    assert!(told.ends_with(b"\0\0\0\x0btoo_many_pings"), "{told:?}");
    drop(client);
    connection.await.unwrap().unwrap();
}

/// grpc-go measures the bandwidth with a ping for each part of a large message.
#[tokio::test]
async fn keepalive_pings_are_allowed_while_a_large_response_arrives() {
    let _watchdog = testenv::watchdog();
    let response = Bytes::from(vec![0; 1 << 20]);
    let Served { mut client, stopping: _stopping, .. } =
        serve_with(Answering(move || response.clone()), OPTIONS);
    // The window of a stream is one frame.
    let settings = frame(4, 0, 0, &[0, 4, 0, 0, 0x40, 0]);
    client.write_all(&[&PREFACE[..24], &settings, &frame(1, 5, 1, POST)].concat()).await.unwrap();
    while read_until(&mut client, 0).await & 1 == 0 {
        let more = 0x4000_u32.to_be_bytes();
        let windows = [frame(8, 0, 0, &more), frame(8, 0, 1, &more)].concat();
        client.write_all(&[PING, &windows].concat()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn keepalive_closes_the_connection_of_a_silent_client() {
    let _watchdog = testenv::watchdog();
    let interval = Duration::from_secs(60);
    for answers in [false, true] {
        let options = ConnectionOptions { keepalive_interval: Some(interval), ..OPTIONS };
        let Served { client, connection, stopping: _stopping } = serve(options);
        let (mut reader, mut writer) = tokio::io::split(client);
        writer.write_all(PREFACE).await.unwrap();
        let answering = tokio::spawn(async move {
            let mut frame = [0; 9];
            while reader.read_exact(&mut frame).await.is_ok() {
                let [_, high, low, kind, flags, ..] = frame;
                let mut payload = vec![0; usize::from(u16::from_be_bytes([high, low]))];
                reader.read_exact(&mut payload).await.unwrap();
                if answers && kind == 6 && flags == 0 {
                    let answer = [&[0, 0, 8, 6, 1, 0, 0, 0, 0], &payload[..]].concat();
                    writer.write_all(&answer).await.unwrap();
                }
            }
        });
        tokio::time::sleep(interval * 10).await;
        assert_eq!(connection.is_finished(), !answers);
        answering.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn keepalive_timeout_of_zero_turns_pings_off() {
    let _watchdog = testenv::watchdog();
    let keepalive_interval = Some(Duration::from_secs(2));
    let options =
        ConnectionOptions { keepalive_interval, keepalive_timeout: Duration::ZERO, ..OPTIONS };
    let Served { mut client, connection, stopping: _stopping } = serve(options);
    client.write_all(PREFACE).await.unwrap();
    let ping = tokio::time::timeout(Duration::from_secs(600), read_until(&mut client, 6));
    assert!(ping.await.is_err() && !connection.is_finished());
}

#[tokio::test(start_paused = true)]
async fn keepalive_interval_is_at_least_a_second() {
    let _watchdog = testenv::watchdog();
    let keepalive_interval = Some(Duration::from_nanos(1));
    let begun = tokio::time::Instant::now();
    let Served { mut client, stopping: _stopping, .. } =
        serve(ConnectionOptions { keepalive_interval, ..OPTIONS });
    client.write_all(PREFACE).await.unwrap();
    read_until(&mut client, 6).await;
    assert_eq!(begun.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn expect_100_continue_is_answered_before_the_body_arrives() {
    let _watchdog = testenv::watchdog();
    let Served { mut client, stopping: _stopping, .. } = serve(OPTIONS);
    let head = [POST, b"\0\x06expect\x0c100-Continue"].concat();
    client.write_all(&[PREFACE, &frame(1, 4, 1, &head)].concat()).await.unwrap();
    let next_headers = async |client: &mut DuplexStream| loop {
        if let (1, flags, 1, block) = read_frame(client).await {
            return (flags, block);
        }
    };
    let interim = tokio::time::timeout(Duration::from_secs(1), next_headers(&mut client));
    assert_eq!(interim.await.unwrap(), (4, b"\x08\x03100".to_vec()));
    client.write_all(&frame(0, 1, 1, b"body")).await.unwrap();
    assert_eq!(next_headers(&mut client).await, (4, vec![0x88]));
    assert_eq!(read_frame(&mut client).await.3, b"body");
}

#[tokio::test]
async fn http2_query_may_have_unescaped_quotes() {
    let _watchdog = testenv::watchdog();
    struct Query;
    impl RequestHandler for Query {
        type Body = Full<Bytes>;
        type Answer = BoxedAnswer;
        fn needs_whole_body(&self, _: &[u8]) -> bool {
            true
        }
        fn call(&self, request: Request<RequestBody>) -> BoxedAnswer {
            let query = request.uri().query().unwrap().to_owned();
            Box::pin(async move { Reply::Http(Response::new(Full::from(query))) })
        }
    }
    let Served { mut client, stopping: _stopping, .. } = serve_with(Query, OPTIONS);
    let head = frame(1, 5, 1, b"\x82\x86\x04\x08/a?v=\"x\"");
    client.write_all(&[PREFACE, &head].concat()).await.unwrap();
    let (kind, .., payload) = loop {
        if let found @ (0 | 3, ..) = read_frame(&mut client).await {
            break found;
        }
    };
    assert_eq!((kind, &payload[..]), (0, &b"v=%22x%22"[..]));
}

const UPLOAD_FRAME_BYTES: u32 = 16 * 1024;
/// Frames of a request of the default maximum size.
const UPLOAD_FRAMES: u32 = 97;

/// Sends three requests of the default maximum size, with a pause before each frame. Returns the connection's window before each frame.
async fn windows_of_uploads(pause: Duration) -> Vec<u32> {
    let Served { mut client, stopping: _stopping, .. } = serve_with(Answering(Bytes::new), OPTIONS);
    client.write_all(PREFACE).await.unwrap();
    let number = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().unwrap());
    let settings = read_frame(&mut client).await.3;
    let initial = settings.chunks(6).find(|setting| setting[1] == 4).unwrap();
    assert!(number(&initial[2..]) >= UPLOAD_FRAMES * UPLOAD_FRAME_BYTES);
    let (mut window, mut windows) = (65_535, Vec::new());
    for stream in [1, 3, 5] {
        client.write_all(&frame(1, 4, stream, POST)).await.unwrap();
        for count in 1..=UPLOAD_FRAMES {
            // The clock is paused, so this times out only when the server has nothing more to send.
            while let Ok(read) = tokio::time::timeout(pause, read_frame(&mut client)).await {
                if let (8, _, 0, more) = read {
                    window += number(&more);
                }
            }
            windows.push(window);
            window = window.checked_sub(UPLOAD_FRAME_BYTES).expect("room on the connection");
            let is_last = u8::from(count == UPLOAD_FRAMES);
            let data = frame(0, is_last, stream, &[0; UPLOAD_FRAME_BYTES as usize]);
            client.write_all(&data).await.unwrap();
        }
    }
    windows
}

#[tokio::test(start_paused = true)]
async fn largest_default_request_fits_into_the_window_of_a_fast_link() {
    let _watchdog = testenv::watchdog();
    let windows = windows_of_uploads(Duration::from_millis(1)).await;
    let after_first = windows[UPLOAD_FRAMES as usize..].iter().min().unwrap();
    assert!(*after_first >= UPLOAD_FRAMES * UPLOAD_FRAME_BYTES, "{windows:?}");
}

/// etcdctl waits six seconds for the response to a ping.
#[tokio::test(start_paused = true)]
async fn keepalive_ping_waits_at_most_four_seconds_behind_a_slow_upload() {
    let _watchdog = testenv::watchdog();
    for pause in [30, 330, 900].map(Duration::from_millis) {
        let window = windows_of_uploads(pause).await.into_iter().max().unwrap();
        assert!(
            pause * window / UPLOAD_FRAME_BYTES <= Duration::from_secs(4),
            "{pause:?} {window}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_calls_and_not_for_silent_clients() {
    let _watchdog = testenv::watchdog();
    let Served { mut client, connection, stopping } = serve(OPTIONS);
    client.write_all(PREFACE).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!connection.is_finished());
    stopping.send_replace(true);
    tokio::time::timeout(LEAVE_LIMIT * 5, connection).await.unwrap().unwrap().unwrap();
}

#[tokio::test]
async fn call_is_cancelled_when_its_client_disconnects() {
    let _watchdog = testenv::watchdog();
    struct Never(tokio::sync::mpsc::Sender<()>);
    impl RequestHandler for Never {
        type Body = Full<Bytes>;
        type Answer = BoxedAnswer;
        fn needs_whole_body(&self, _: &[u8]) -> bool {
            false
        }
        fn call(&self, _: Request<RequestBody>) -> BoxedAnswer {
            let held = self.0.clone();
            Box::pin(async move {
                let _held = held;
                std::future::pending().await
            })
        }
    }
    let (held, mut released) = tokio::sync::mpsc::channel(1);
    let (client, server) = duplex(1024);
    let (_stopping, stopped) = watch::channel(false);
    let connection = tokio::spawn(async move {
        serve_connection(server, Never(held), &OPTIONS, &budget(), stopped).await
    });
    let (mut sender, driver) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(client))
            .await
            .unwrap();
    let driver = tokio::spawn(driver);
    let call = tokio::spawn(async move {
        let request = Request::post("http://a/").body(Full::new(Bytes::new())).unwrap();
        sender.send_request(request).await
    });
    tokio::time::sleep(Duration::from_millis(20)).await;
    call.abort();
    driver.abort();
    connection.await.unwrap().unwrap();
    assert!(released.recv().await.is_none());
}

/// Calls a function for each request when its body is complete, and answers with the body that it returns.
struct Answering<F>(F);

impl<F: Fn() -> Bytes + Clone + Send + Unpin + 'static> RequestHandler for Answering<F> {
    type Body = Full<Bytes>;
    type Answer = BoxedAnswer;

    fn needs_whole_body(&self, _: &[u8]) -> bool {
        true
    }

    fn call(&self, request: Request<RequestBody>) -> BoxedAnswer {
        let answer = self.0.clone();
        Box::pin(async move {
            request.into_body().collect().await.unwrap();
            Reply::Http(Response::new(Full::new(answer())))
        })
    }
}

/// Many requests that arrive in turns, as gRPC clients send them: together their first parts are larger than the window of the
/// connection. This client does not even wait for the window.
#[tokio::test]
async fn requests_that_arrive_at_the_same_time_do_not_wait_for_each_other() {
    let _watchdog = testenv::watchdog();
    const REQUESTS: u32 = 400;
    let options = ConnectionOptions { max_streams: REQUESTS, ..OPTIONS };
    let served = serve_with(Answering(Bytes::new), options);
    let (mut reader, mut writer) = tokio::io::split(served.client);
    let sending = tokio::spawn(async move {
        writer.write_all(PREFACE).await.unwrap();
        let part = vec![0; 16_000];
        for stream in (0..REQUESTS).map(|number| number * 2 + 1) {
            writer.write_all(&frame(1, 4, stream, POST)).await.unwrap();
            writer.write_all(&frame(0, 0, stream, &part)).await.unwrap();
        }
        for stream in (0..REQUESTS).map(|number| number * 2 + 1) {
            writer.write_all(&frame(0, 1, stream, b"end")).await.unwrap();
        }
        writer
    });
    for _ in 0..REQUESTS {
        assert_eq!(read_until(&mut reader, 1).await, 5);
    }
    sending.await.unwrap();
}

#[tokio::test]
async fn calls_that_wake_themselves_without_end_delay_no_other_connection() {
    let _watchdog = testenv::watchdog();
    struct Restless;
    impl RequestHandler for Restless {
        type Body = Full<Bytes>;
        type Answer = BoxedAnswer;
        fn needs_whole_body(&self, _: &[u8]) -> bool {
            false
        }
        fn call(&self, _: Request<RequestBody>) -> BoxedAnswer {
            Box::pin(std::future::poll_fn(|context| {
                context.waker().wake_by_ref();
                std::task::Poll::Pending
            }))
        }
    }
    let requests = [PREFACE, &frame(1, 5, 1, POST), &frame(1, 5, 3, POST)].concat();
    let mut restless = serve_with(Restless, OPTIONS);
    restless.client.write_all(&requests).await.unwrap();
    tokio::task::yield_now().await;
    // Both connections have the same thread.
    let mut other = serve(OPTIONS);
    other.client.write_all(&requests).await.unwrap();
    assert_eq!(read_until(&mut other.client, 1).await, 5);
}

/// A paused server finds the request and the end of the input together.
#[tokio::test]
async fn request_of_a_client_that_has_closed_its_socket_is_not_executed() {
    let _watchdog = testenv::watchdog();
    let post =
        |body: &str| format!("PUT / HTTP/1.1\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    for request in [
        post("{}").into_bytes(),
        post(&"x".repeat(40_000)).into_bytes(),
        b"POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n".to_vec(),
        [PREFACE, &frame(1, 5, 1, POST)].concat(),
    ] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = tokio::net::TcpStream::connect(address).await.unwrap();
        client.write_all(&request).await.unwrap();
        drop(client);
        let (socket, _) = listener.accept().await.unwrap();
        while !socket.ready(tokio::io::Interest::READABLE).await.unwrap().is_read_closed() {
            tokio::task::yield_now().await;
        }
        let (executed, stopping) = (watch::Sender::new(false), watch::Sender::new(false));
        let was_executed = executed.subscribe();
        let handler = Answering(move || {
            executed.send_replace(true);
            Bytes::new()
        });
        // The connection may end with or without an error.
        let _ = serve_connection(socket, handler, &OPTIONS, &budget(), stopping.subscribe()).await;
        assert!(!*was_executed.borrow(), "{}", request[..20].escape_ascii());
    }
}
