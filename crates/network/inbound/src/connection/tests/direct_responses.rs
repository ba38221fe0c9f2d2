//! Responses that the waking thread writes. The runtime has one thread, so the connection's task runs only while the test awaits.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::task::yield_now;

use super::*;

const DATA: u8 = 0;
const HEADERS: u8 = 1;

/// Responds with a message of this many bytes once it gets a permit.
struct Gated(Arc<Semaphore>, usize);

impl RequestHandler for Gated {
    type Body = Full<Bytes>;
    type Answer = BoxedAnswer;

    fn needs_whole_body(&self, _: &[u8]) -> bool {
        true
    }

    fn may_respond_directly(&self, path: &[u8]) -> bool {
        path == b"/whole"
    }

    fn call(&self, _: Request<RequestBody>) -> BoxedAnswer {
        let (gate, bytes) = (Arc::clone(&self.0), self.1);
        Box::pin(async move {
            gate.acquire().await.unwrap().forget();
            Reply::Message(body(bytes))
        })
    }
}

/// Returns a connection with a call that waits for the gate.
async fn waiting_call(response_bytes: usize) -> (Served, Arc<Semaphore>) {
    let gate = Arc::new(Semaphore::new(0));
    let mut served = serve_with(Gated(Arc::clone(&gate), response_bytes), OPTIONS);
    served.client.write_all(&[PREFACE, &frame(HEADERS, 5, 1, POST), PING].concat()).await.unwrap();
    read_until(&mut served.client, 6).await;
    yield_now().await;
    (served, gate)
}

/// Reads the message of a response, without gRPC's prefix.
async fn read_message(client: &mut DuplexStream) -> Vec<u8> {
    let mut data = Vec::new();
    loop {
        match read_frame(client).await {
            (DATA, _, _, payload) => data.extend(payload),
            (HEADERS, flags, ..) if flags & 1 == 1 => return data.split_off(5),
            _ => {}
        }
    }
}

#[tokio::test]
async fn response_is_written_without_the_task() {
    let _watchdog = testenv::watchdog();
    let (mut served, gate) = waiting_call(100).await;
    for stream in [3, 5] {
        respond_directly(|| gate.add_permits(1));
        let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
        let message = std::pin::pin!(read_message(&mut served.client)).poll(context);
        assert_eq!(message, std::task::Poll::Ready(body(100).to_vec()));
        // The task still reads requests.
        served.client.write_all(&frame(HEADERS, 5, stream, POST)).await.unwrap();
        yield_now().await;
    }
    // And it is still woken in the usual way.
    gate.add_permits(1);
    assert_eq!(read_message(&mut served.client).await, body(100));
}

#[tokio::test]
async fn other_calls_are_left_to_the_task() {
    let _watchdog = testenv::watchdog();
    let (mut served, gate) = waiting_call(100).await;
    gate.add_permits(1);
    read_message(&mut served.client).await;
    served.client.write_all(&frame(HEADERS, 5, 3, b"\x83\x86\x04\x06/login")).await.unwrap();
    yield_now().await;
    respond_directly(|| gate.add_permits(1));
    let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
    assert!(std::pin::pin!(read_frame(&mut served.client)).poll(context).is_pending());
    assert_eq!(read_message(&mut served.client).await, body(100));
}

#[tokio::test]
async fn task_completes_a_response_that_fills_the_socket() {
    let _watchdog = testenv::watchdog();
    let (mut served, gate) = waiting_call(50_000).await;
    respond_directly(|| gate.add_permits(1));
    assert!(read_message(&mut served.client).await == body(50_000));
}

#[tokio::test]
async fn failed_write_ends_the_task_with_its_error() {
    let _watchdog = testenv::watchdog();
    let (Served { client, connection, stopping: _stopping }, gate) = waiting_call(100).await;
    drop(client);
    respond_directly(|| gate.add_permits(1));
    assert_eq!(connection.await.unwrap().unwrap_err().kind(), io::ErrorKind::BrokenPipe);
}
