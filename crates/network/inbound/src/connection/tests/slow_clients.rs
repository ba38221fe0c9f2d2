//! Clients that stop reading, stop sending or leave, and the stop of the server. The clock is paused, so a sleep returns when the
//! connection has nothing left to do.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use http_body::Frame;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use super::*;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const PING_KIND: u8 = 6;
const PERMITS: usize = 10_000;
/// Long enough for every stall to be noticed.
const LONG: Duration = Duration::from_secs(10);

/// Serves `/N`, a message of N bytes after a second; `/chunks`, a body without end; and `/watch` and `/lock`, which wait forever after
/// and before their head. Each call holds a permit.
#[derive(Clone)]
struct Service {
    permits: Arc<Semaphore>,
    started: Arc<AtomicUsize>,
}

/// A body that always has a chunk, or never.
#[derive(Default)]
struct Chunks {
    permit: Option<OwnedSemaphorePermit>,
    is_silent: bool,
}

impl HttpBody for Chunks {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        static CHUNK: [u8; 64 * 1024] = [0; 64 * 1024];
        if self.is_silent {
            return Poll::Pending;
        }
        Poll::Ready(self.permit.as_ref().map(|_| Ok(Frame::data(Bytes::from_static(&CHUNK)))))
    }
}

impl RequestHandler for Service {
    type Body = Chunks;
    type Answer = Pin<Box<dyn Future<Output = Reply<Chunks>> + Send>>;

    fn needs_whole_body(&self, _: &[u8]) -> bool {
        true
    }

    fn is_endless(&self, target: &[u8]) -> bool {
        matches!(target, b"/watch" | b"/lock")
    }

    fn call(&self, request: Request<RequestBody>) -> Self::Answer {
        self.started.fetch_add(1, Ordering::Relaxed);
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            if body.collect().await.is_err() {
                return Reply::Http(
                    Response::builder().status(503).body(Chunks::default()).unwrap(),
                );
            }
            match &head.uri.path()[1..] {
                "lock" => std::future::pending().await,
                name @ ("chunks" | "watch" | "etcdserverpb.KV/Range") => {
                    Reply::Http(Response::new(Chunks { permit, is_silent: name == "watch" }))
                }
                length => {
                    sleep(Duration::from_secs(1)).await;
                    Reply::Message(vec![0; length.parse().unwrap()].into())
                }
            }
        })
    }
}

struct Test {
    served: Served,
    service: Service,
    budget: Budget,
    next_stream: u32,
}

impl Test {
    async fn http1(request: &str) -> Self {
        let service =
            Service { permits: Arc::new(Semaphore::new(PERMITS)), started: Arc::default() };
        let budget = budget();
        let options = ConnectionOptions { max_streams: u32::MAX, ..OPTIONS };
        let served = serve_within(service.clone(), options, &budget);
        let mut test = Self { served, service, budget, next_stream: 1 };
        test.write(request.as_bytes()).await;
        test
    }

    /// Connects with this window for each stream.
    async fn http2(window: u32) -> Self {
        let mut test = Self::http1("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
        test.write(&frame(4, 0, 0, &[&[0, 4][..], &window.to_be_bytes()].concat())).await;
        test.write(&frame(8, 0, 0, &(1_u32 << 30).to_be_bytes())).await;
        test
    }

    async fn write(&mut self, bytes: &[u8]) {
        self.served.client.write_all(bytes).await.unwrap();
    }

    /// Sends the head of a request, and returns its stream.
    async fn request(&mut self, path: &str, is_complete: bool, more: &[u8]) -> u32 {
        let length = u8::try_from(path.len()).unwrap();
        let block = [&[0x83, 0x86, 4, length], path.as_bytes(), more].concat();
        let stream = self.next_stream;
        self.next_stream += 2;
        self.write(&frame(HEADERS, 4 | u8::from(is_complete), stream, &block)).await;
        stream
    }

    async fn call(&mut self, path: &str) -> u32 {
        self.request(path, true, &[]).await
    }

    /// Reads a frame, and answers it if it is a ping. Returns its kind, stream and payload; `None` after a long silence.
    async fn frame(&mut self) -> Option<(u8, u32, Vec<u8>)> {
        let mut head = [0; 9];
        timeout(LONG, self.served.client.read_exact(&mut head)).await.ok()?.ok()?;
        let [_, high, low, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; usize::from(u16::from_be_bytes([high, low]))];
        self.served.client.read_exact(&mut payload).await.unwrap();
        if (kind, flags) == (PING_KIND, 0) {
            self.write(&frame(PING_KIND, 1, 0, &payload)).await;
        }
        Some((kind, u32::from_be_bytes(stream), payload))
    }

    /// Reads until a frame of this kind arrives on this stream. Returns its payload, and the bytes of DATA before it.
    async fn until(&mut self, kind: u8, stream: u32) -> (Vec<u8>, usize) {
        let mut data_bytes = 0;
        loop {
            let found = self.frame().await.expect("the frame arrives");
            if (found.0, found.1) == (kind, stream) {
                return (found.2, data_bytes);
            }
            data_bytes += if found.0 == DATA { found.2.len() } else { 0 };
            assert!(data_bytes < 8 << 20, "the frame waits behind data");
        }
    }

    fn calls_in_progress(&self) -> usize {
        PERMITS - self.service.permits.available_permits()
    }

    fn exhaust(pool: &memory::Pool) -> memory::Reservation {
        pool.force(pool.capacity())
    }
}

#[tokio::test(start_paused = true)]
async fn calls_finish_although_their_client_reads_nothing() {
    let _watchdog = testenv::watchdog();
    let mut test = Test::http2(0).await;
    for _ in 0..30 {
        test.call("/10000000").await;
    }
    sleep(LONG).await;
    assert_eq!((test.service.started.load(Ordering::Relaxed), test.calls_in_progress()), (30, 0));
}

#[tokio::test(start_paused = true)]
async fn ping_and_small_call_pass_a_large_response() {
    let _watchdog = testenv::watchdog();
    for large in ["/200000000", "/chunks"] {
        let mut test = Test::http2(1 << 30).await;
        let large = test.call(large).await;
        test.until(DATA, large).await;
        test.write(PING).await;
        let small = test.call("/1").await;
        sleep(LONG).await;
        let before_pong = test.until(PING_KIND, 0).await.1;
        let before_response = test.until(DATA, small).await.1;
        assert!(before_pong + before_response < 256 * 1024, "{before_pong} {before_response}");
    }
}

#[tokio::test(start_paused = true)]
async fn unread_mid_size_responses_are_bounded() {
    let _watchdog = testenv::watchdog();
    let mut test = Test::http2(0).await;
    let others = test.budget.responses.force(3 * test.budget.responses.capacity());
    for _ in 0..400 {
        test.call("/100000").await;
    }
    let (mut answered, mut refused) = (0, 0);
    while answered < 400 {
        let (HEADERS, _, head) = test.frame().await.unwrap() else { continue };
        answered += 1;
        refused += usize::from(head.windows(14).any(|text| text == b"--memory-limit"));
    }
    drop(others);
    let pool = test.budget.responses.clone();
    assert!(pool.is_exhausted() && pool.used() < pool.capacity() + 200_000, "{}", pool.used());
    assert!((400 - refused) * 100_000 < pool.capacity() + 200_000, "{refused}");
    // A further call starts when the client gives the others up.
    let late = test.call("/1").await;
    sleep(Duration::from_millis(10)).await;
    assert_eq!(test.service.started.load(Ordering::Relaxed), 400);
    for stream in (1..800).step_by(2) {
        test.write(&frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])).await;
    }
    test.until(HEADERS, late).await;
    assert_eq!(pool.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn suspended_client_loses_its_connection_only_when_memory_is_short() {
    let _watchdog = testenv::watchdog();
    let mut http2 = Test::http2(1 << 30).await;
    http2.call("/chunks").await;
    for test in [http2, Test::http1("GET /chunks HTTP/1.1\r\n\r\n").await] {
        sleep(LONG * 10).await;
        assert!(test.calls_in_progress() == 1 && test.budget.responses.used() > 0);
        let _others = Test::exhaust(&test.budget.watch);
        sleep(LONG).await;
        assert!(test.served.connection.is_finished());
        assert_eq!((test.calls_in_progress(), test.budget.responses.used()), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn live_client_loses_only_the_stream_that_it_does_not_read() {
    let _watchdog = testenv::watchdog();
    let mut test = Test::http2(1000).await;
    let _others = Test::exhaust(&test.budget.responses);
    test.call("/watch").await;
    // Only a read is refused: a client would repeat a write that was applied.
    for (path, reason) in [("/chunks", 2), ("/etcdserverpb.KV/Range", 7)] {
        let unread = test.call(path).await;
        assert_eq!(test.until(RST_STREAM, unread).await.0, [0, 0, 0, reason]);
    }
    let small = test.call("/1").await;
    test.until(DATA, small).await;
    assert_eq!(test.calls_in_progress(), 1);
}

#[tokio::test(start_paused = true)]
async fn deadline_ends_a_response_that_is_not_read() {
    let _watchdog = testenv::watchdog();
    let mut test = Test::http2(0).await;
    test.request("/chunks", true, b"\0\x0cgrpc-timeout\x025S").await;
    sleep(Duration::from_secs(4)).await;
    assert_eq!(test.calls_in_progress(), 1);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(test.calls_in_progress(), 0);
}

#[tokio::test(start_paused = true)]
async fn client_that_stops_sending_holds_what_it_sent_until_memory_is_short() {
    let _watchdog = testenv::watchdog();
    const SENT: usize = 30 * 16_000;
    let mut http2 = Test::http2(0).await;
    let stream = http2.request("/1", false, &[]).await;
    http2.write(&frame(DATA, 0, stream, &[0; 16_000]).repeat(30)).await;
    let mut http1 = Test::http1("PUT /1 HTTP/1.1\r\ncontent-length: 1000000\r\n\r\n").await;
    http1.write(&vec![0; SENT]).await;
    sleep(LONG).await;
    for test in [&http2, &http1] {
        let pool = &test.budget.requests;
        assert_eq!((test.calls_in_progress(), pool.used()), (1, SENT));
        let _others = Test::exhaust(pool);
        sleep(LONG).await;
        assert_eq!(test.calls_in_progress(), 0);
    }
    assert_eq!(http2.until(RST_STREAM, stream).await.0, [0, 0, 0, 7]);
}

#[tokio::test(start_paused = true)]
async fn large_request_waits_for_memory_and_a_small_one_does_not() {
    let _watchdog = testenv::watchdog();
    let mut test = Test::http2(1000).await;
    let others = Test::exhaust(&test.budget.requests);
    let small = test.call("/1").await;
    test.until(DATA, small).await;
    let large = test.request("/1", false, &[]).await;
    let parts = frame(DATA, 0, large, &[0; 16_000]).repeat(30);
    let begun = tokio::time::Instant::now();
    tokio::join!(test.write(&parts), async move {
        sleep(Duration::from_secs(4)).await;
        drop(others);
    });
    assert!(begun.elapsed() >= Duration::from_secs(4));
    test.write(&frame(DATA, 1, large, &[])).await;
    test.until(DATA, large).await;
    assert_eq!(test.budget.requests.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn request_that_gets_no_memory_is_told_the_limit() {
    let _watchdog = testenv::watchdog();
    let mut test = Test::http2(1000).await;
    let _others = Test::exhaust(&test.budget.requests);
    let large = test.request("/1", false, &[]).await;
    test.write(&frame(DATA, 0, large, &[0; 16_000]).repeat(30)).await;
    let head = test.until(HEADERS, large).await.0;
    assert!(head.windows(14).any(|text| text == b"--memory-limit"));
    assert_eq!(test.calls_in_progress(), 0);
}

#[tokio::test(start_paused = true)]
async fn interleaved_requests_that_exceed_the_pool_are_completed() {
    let _watchdog = testenv::watchdog();
    let mut test = Test::http2(1000).await;
    let _others = test.budget.requests.force(1);
    let mut streams = Vec::new();
    for _ in 0..16 {
        streams.push(test.request("/1", false, &[]).await);
    }
    for last in (0..60).map(|part| u8::from(part == 59)) {
        for stream in &streams {
            test.write(&frame(DATA, last, *stream, &[0; 16_000])).await;
        }
    }
    let mut answered = 0;
    while answered < streams.len() {
        let kind = test.frame().await.unwrap().0;
        assert_ne!(kind, RST_STREAM);
        answered += usize::from(kind == DATA);
    }
}

#[tokio::test(start_paused = true)]
async fn interleaved_requests_beyond_the_overdraft_lose_only_the_newest_and_at_once() {
    let _watchdog = testenv::watchdog();
    let mut test = Test::http2(1000).await;
    let mut streams = Vec::new();
    for _ in 0..48 {
        streams.push(test.request("/1", false, &[]).await);
    }
    let begun = tokio::time::Instant::now();
    for last in (0..60).map(|part| u8::from(part == 59)) {
        for stream in &streams {
            test.write(&frame(DATA, last, *stream, &[0; 16_000])).await;
            assert!(test.budget.requests.used() <= 4 * test.budget.requests.capacity());
        }
    }
    assert_eq!(begun.elapsed(), Duration::ZERO, "the connection was not read for a while");
    let (mut answered, mut refused) = (Vec::new(), Vec::new());
    while answered.len() + refused.len() < streams.len() {
        match test.frame().await.unwrap() {
            (DATA, stream, _) => answered.push(stream),
            (RST_STREAM, stream, _) => refused.push(stream),
            _ => {}
        }
    }
    assert_eq!(answered.len(), 24);
    assert!(answered.iter().max() < refused.iter().min());
}

#[tokio::test(start_paused = true)]
async fn waiting_http1_call_is_cancelled_when_its_client_leaves() {
    let _watchdog = testenv::watchdog();
    // Some clients send a line break after the body, which stays in hyper's buffer.
    for (path, after) in [("/lock", ""), ("/watch", ""), ("/lock", "\r\n")] {
        let request = format!("POST {path} HTTP/1.1\r\ncontent-length: 2\r\n\r\n{{}}{after}");
        let mut test = Test::http1(&request).await;
        sleep(LONG * 10).await;
        assert_eq!(test.calls_in_progress(), 1);
        test.served.client.shutdown().await.unwrap();
        sleep(Duration::from_millis(1)).await;
        assert!(test.served.connection.is_finished() && test.calls_in_progress() == 0, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn http1_client_that_shuts_down_its_side_can_only_read() {
    let _watchdog = testenv::watchdog();
    let get = "GET /1 HTTP/1.1\r\n\r\n";
    let post = "POST /1 HTTP/1.1\r\ncontent-length: 2\r\n\r\n{}";
    // 505 is the response to a call of this service that has run to its end.
    for (request, statuses) in [
        (get, &["505"][..]),
        (post, &["499"]),
        (&post.replace("1.1", "1.0"), &["499"]),
        (&format!("{get}{post}{post}"), &["505", "499"]),
    ] {
        let mut test = Test::http1(request).await;
        test.served.client.shutdown().await.unwrap();
        let mut responses = String::new();
        test.served.client.read_to_string(&mut responses).await.unwrap();
        let heads = responses.lines().filter(|line| line.starts_with('H'));
        let found: Vec<_> = heads.map(|head| head.split(' ').nth(1).unwrap()).collect();
        assert_eq!(found, statuses, "{request}: {responses}");
    }
}

#[tokio::test(start_paused = true)]
async fn http1_call_that_may_write_ends_at_once_when_its_client_gives_up() {
    let _watchdog = testenv::watchdog();
    let mut test = Test::http1("POST /1 HTTP/1.1\r\ncontent-length: 2\r\n\r\n{}").await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(test.calls_in_progress(), 1);
    test.served.client.shutdown().await.unwrap();
    sleep(Duration::from_millis(1)).await;
    assert!(test.served.connection.is_finished() && test.calls_in_progress() == 0);
}

#[tokio::test(start_paused = true)]
async fn drain_waits_for_unary_calls_and_their_output_and_not_for_watches() {
    let _watchdog = testenv::watchdog();
    let mut test = Test::http2(0).await;
    test.call("/watch").await;
    let unary = test.call("/100").await;
    sleep(Duration::from_millis(10)).await;
    test.served.stopping.send_replace(true);
    test.until(HEADERS, unary).await;
    sleep(LONG).await;
    assert!(!test.served.stopping.is_closed());
    test.write(&frame(8, 0, unary, &1000_u32.to_be_bytes())).await;
    assert_eq!(test.until(DATA, unary).await.0.len(), 105);
    test.until(PING_KIND, 0).await;
    sleep(Duration::from_millis(1)).await;
    assert!(test.served.stopping.is_closed() && test.calls_in_progress() == 1);

    for (path, is_awaited) in [("/watch", false), ("/1", true)] {
        let test = Test::http1(&format!("GET {path} HTTP/1.1\r\n\r\n")).await;
        sleep(Duration::from_millis(10)).await;
        test.served.stopping.send_replace(true);
        sleep(Duration::from_millis(10)).await;
        assert_eq!(test.served.stopping.is_closed(), !is_awaited);
        timeout(LONG, test.served.stopping.closed()).await.unwrap();
    }
}
