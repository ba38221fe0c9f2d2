//! The peer port: HTTP/1.1 connections, their limits, and shutdown.
//!
//! etcd 3.5 also serves gRPC on a peer port without TLS. So [`serve()`] can pass on connections that begin with HTTP/2. Until
//! they are taken they count as waiting.
//!
//! Strangers can connect and send nothing, or send slowly, or send garbage; members must still be served. A connection counts
//! as waiting until its first request. If there are too many waiting connections, the oldest is closed, so a flood of silent
//! connections cannot displace active ones. Reading a request and writing a response both have time limits; [`super::timely`]
//! has those of request bodies.
//!
//! The port has a reserve of file descriptors, so members can connect while clients use all others. gRPC clients get none of it. When it
//! is full, a new connection displaces the least recently used one that carries neither a stream nor a snapshot.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use inbound::descriptors::Reserve;
use inbound::{Admission, BoundSocket, Gate, Ticket, tls_handshake};
use locks::{Mutex, MutexGuard};
use tls::{Acceptor, Socket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tower_service::Service as _;

use super::Timeouts;
use super::routes::TakeOver;
use super::timely::{BodyLimits, limit_time};
use super::write_timeout::WriteTimeout;

/// Time for requests in progress to finish when the member stops.
const GRACE: Duration = Duration::from_secs(2);
/// File descriptors that are reserved for a peer port. A peer needs eight: two streams, four senders, a probe and a snapshot.
const DESCRIPTORS: u16 = 48;
/// Read buffer of a connection, and therefore the largest request head. A member's head has a few hundred bytes and its URLs.
const READ_AHEAD_BYTES: usize = 128 * 1024;
/// Beginning of HTTP/2's preface, `PRI * HTTP/2.0`. Requests of members begin with `GET` or `POST`.
const HTTP2_BEGIN: &[u8; 3] = b"PRI";
/// Path on which a database arrives.
const SNAPSHOT_PATH: &str = "/raft/snapshot";
/// Pause before the first bytes of a connection are looked at again.
const PEEK_PAUSE: Duration = Duration::from_millis(10);

/// Limits on the resources that clients of the peer port can use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Open connections. A peer has two streams, four senders and a few more; a cluster has a handful of peers.
    pub(crate) connections: usize,
    /// Connections without a request so far.
    pub(crate) waiting: usize,
    /// Time for the head of a request to arrive. Also limits the TLS handshake, and the pause between two requests.
    pub(crate) head: Duration,
    /// Time for the body of a request to arrive.
    pub(crate) body: BodyLimits,
    /// Longest time for a single write. A peer that accepts no data for this long is gone.
    pub(crate) write: Duration,
}

impl Limits {
    /// Returns the limits of a member's peer port. etcd has no limits on the number of connections.
    pub(crate) fn new(Timeouts { read, write }: Timeouts) -> Self {
        let body = BodyLimits { pause: read, bytes_per_second: 1024 };
        Self { connections: 1024, waiting: 256, head: read, body, write }
    }
}

/// Serves the routes until `stopping` is true, then closes all connections. Without TLS, connections that begin with HTTP/2 go
/// to `http2`, if it is given.
pub async fn serve(
    timeouts: Timeouts,
    listener: impl Into<BoundSocket>,
    tls: Option<Acceptor>,
    routes: Router,
    http2: Option<mpsc::Sender<Socket>>,
    stopping: watch::Receiver<bool>,
) {
    serve_within(Limits::new(timeouts), listener, tls, routes, http2, stopping).await;
}

/// Like [`serve`], with the given limits.
pub(crate) async fn serve_within(
    limits: Limits,
    listener: impl Into<BoundSocket>,
    tls: Option<Acceptor>,
    routes: Router,
    http2: Option<mpsc::Sender<Socket>>,
    mut stopping: watch::Receiver<bool>,
) {
    let admission = Admission::WithReserve(Reserve::new(DESCRIPTORS));
    let mut gate = Gate::new(listener, "peer", admission);
    let permits = Arc::new(Semaphore::new(limits.connections));
    let waiting = Arc::new(Waiting::default());
    let mut connections = JoinSet::new();
    loop {
        let (socket, ticket, permit) = tokio::select! {
            () = stopped(&mut stopping) => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            Some(accepted) = accept(&mut gate, &permits, &waiting) => accepted,
        };
        let (tls, routes, http2) = (tls.clone(), routes.clone(), http2.clone());
        let (stopping, place) = (stopping.clone(), Waiting::enter(&waiting));
        let number = place.number;
        let task = connections.spawn(async move {
            let admitted = (socket, ticket.clone());
            tokio::select! {
                () = connection(admitted, tls, routes, http2, stopping, limits, place) => {}
                () = ticket.displaced() => {}
            }
            drop(permit);
        });
        waiting.keep_to(limits.waiting, number, task);
    }
    drop(gate);
    let ended = async { while connections.join_next().await.is_some() {} };
    if timeout(GRACE, ended).await.is_err() {
        connections.shutdown().await;
    }
}

/// Connections that have not sent a request yet.
#[derive(Debug, Default)]
struct Waiting {
    /// Locked to add, remove or abort a connection.
    list: Mutex<WaitingList>,
}

#[derive(Debug, Default)]
struct WaitingList {
    /// Number of the newest connection.
    last: u64,
    /// Tasks by number, so the oldest connection is first. `None` until the task has been spawned.
    tasks: BTreeMap<u64, Option<AbortHandle>>,
}

impl Waiting {
    /// Adds a connection.
    fn enter(this: &Arc<Self>) -> Place {
        let mut list = this.lock();
        list.last += 1;
        let number = list.last;
        list.tasks.insert(number, None);
        Place { number, waiting: Arc::clone(this) }
    }

    /// Stores the connection's task, unless its first request has already arrived. If more than `max` connections are waiting,
    /// aborts the oldest.
    fn keep_to(&self, max: usize, number: u64, task: AbortHandle) {
        let mut list = self.lock();
        if let Some(place) = list.tasks.get_mut(&number) {
            *place = Some(task);
        }
        let is_over = list.tasks.len() > max;
        drop(list);
        if is_over {
            self.end_oldest();
        }
    }

    fn end_oldest(&self) {
        let oldest = self.lock().tasks.pop_first();
        if let Some((_, Some(task))) = oldest {
            task.abort();
        }
    }

    fn lock(&self) -> MutexGuard<'_, WaitingList> {
        self.list.lock()
    }
}

/// Entry of a waiting connection in the list. Dropped when the first request arrives.
#[derive(Debug)]
struct Place {
    number: u64,
    waiting: Arc<Waiting>,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.waiting.lock().tasks.remove(&self.number);
    }
}

async fn stopped(stopping: &mut watch::Receiver<bool>) {
    // An error means that the member is gone, so it counts as a stop too.
    let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
}

/// Returns `None` only if `permits` is closed, which it never is.
async fn accept(
    gate: &mut Gate,
    permits: &Arc<Semaphore>,
    waiting: &Waiting,
) -> Option<(Socket, Ticket, OwnedSemaphorePermit)> {
    let permit = match Arc::clone(permits).try_acquire_owned() {
        Ok(permit) => permit,
        Err(_) => {
            waiting.end_oldest();
            Arc::clone(permits).acquire_owned().await.ok()?
        }
    };
    let (socket, ticket) = gate.accept().await;
    Some((socket, ticket, permit))
}

async fn connection(
    (socket, ticket): (Socket, Ticket),
    tls: Option<Acceptor>,
    routes: Router,
    http2: Option<mpsc::Sender<Socket>>,
    mut stopping: watch::Receiver<bool>,
    limits: Limits,
    place: Place,
) {
    let socket = match tls {
        None => {
            let kept = tokio::select! {
                kept = pass_on_http2(socket, &ticket, http2, limits.head) => kept,
                () = stopped(&mut stopping) => return,
            };
            let Some(socket) = kept else { return };
            tls::Stream::Plain(socket)
        }
        Some(acceptor) => {
            let secured = tokio::select! {
                secured = handshake(acceptor, socket, limits.head) => secured,
                () = stopped(&mut stopping) => return,
            };
            let Some(secured) = secured else { return };
            secured
        }
    };
    let place = Mutex::new(Some(place));
    let (take_over, mut take_overs) = mpsc::channel(1);
    let own_ticket = ticket.clone();
    let answer = service_fn(move |request: hyper::Request<Incoming>| {
        own_ticket.mark_used();
        if request.uri().path() == SNAPSHOT_PATH {
            own_ticket.protect();
        }
        // The first request has arrived, so the connection no longer counts as waiting.
        drop(place.lock().take());
        let (mut routes, take_over) = (routes.clone(), take_over.clone());
        async move {
            // No need for `poll_ready`: a router is always ready.
            let request = request.map(|body| limit_time(Body::new(body), limits.body));
            let answered: Result<_, Infallible> = routes.call(request).await;
            answered.map(|mut response| {
                if let Some(stream) = response.extensions_mut().remove::<TakeOver>() {
                    // The channel has room: this is the last request of its connection.
                    let _ = take_over.try_send(stream);
                }
                response
            })
        }
    });
    let mut serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.head)
        .max_buf_size(READ_AHEAD_BYTES)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(WriteTimeout::new(socket, limits.write)), answer);
    let stream = tokio::select! {
        // The server is polled first, so it has sent the head of a stream's response before it loses the socket.
        biased;
        ended = &mut serving => return tell_ended(ended),
        Some(stream) = take_overs.recv() => Some(stream),
        () = stopped(&mut stopping) => None,
    };
    let Some(TakeOver { writer, executor, is_chunked }) = stream else {
        Pin::new(&mut serving).graceful_shutdown();
        // A stream that is requested now is never written, so end the connection then.
        return tokio::select! {
            ended = serving => tell_ended(ended),
            Some(_) = take_overs.recv() => {}
        };
    };
    ticket.protect();
    let mut socket = serving.into_parts().io.into_inner();
    if socket.is_blocked() {
        return tell_ended(Err("the client does not read its responses"));
    }
    // A firewall may begin to drop the packets of this connection. Its messages then go by POST.
    if let Some(tcp) = socket.get_mut().socket().tcp()
        && let Err(error) = dial::socket::limit_unacknowledged(tcp, limits.write)
    {
        tracing::warn!(%error, "failed to set the timeout of a peer's stream");
    }
    // The moved task is aborted if this task ends.
    let mut moved = JoinSet::new();
    moved.spawn_on(async move { tell_ended(writer.run(socket, is_chunked).await) }, &executor);
    while moved.join_next().await.is_some() {}
}

/// Performs the TLS handshake within the limit. Failures are logged.
async fn handshake(acceptor: Acceptor, socket: Socket, limit: Duration) -> Option<tls::Stream> {
    let remote = socket.peer_address();
    timeout(limit, tls_handshake(acceptor, socket, "peer")).await.unwrap_or_else(|_| {
        let remote_addr = remote.map(|address| address.to_string()).unwrap_or_default();
        tracing::warn!(
            remote_addr,
            server_name = "",
            error = "i/o timeout",
            "rejected connection on peer endpoint"
        );
        None
    })
}

/// Passes a connection on if it begins with HTTP/2. Returns any other connection, unless it sends nothing within the limit.
async fn pass_on_http2(
    socket: Socket,
    ticket: &Ticket,
    http2: Option<mpsc::Sender<Socket>>,
    limit: Duration,
) -> Option<Socket> {
    let Some(http2) = http2 else { return Some(socket) };
    if !timeout(limit, begins_http2(&socket)).await.ok()? {
        return Some(socket);
    }
    if ticket.admits_client() {
        // Fails if the member is stopping.
        let _ = http2.send(socket).await;
    }
    None
}

/// Looks at the first bytes of a connection without reading them. Always false for a Unix socket.
async fn begins_http2(socket: &Socket) -> bool {
    let Some(socket) = socket.tcp() else { return false };
    let mut first = [0; HTTP2_BEGIN.len()];
    loop {
        match socket.peek(&mut first).await {
            // A beginning in several packets. Until the next one arrives, `peek` returns the same bytes at once.
            Ok(length @ 1..3) if HTTP2_BEGIN.starts_with(&first[..length]) => {
                sleep(PEEK_PAUSE).await;
            }
            Ok(_) => return first == *HTTP2_BEGIN,
            Err(_) => return false,
        }
    }
}

/// Logged at debug level only, because peers close connections all the time and the streams log their own loss.
fn tell_ended(ended: Result<(), impl std::fmt::Display>) {
    if let Err(error) = ended {
        tracing::debug!(error = %error, "peer connection ended");
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn peer_port_passes_on_connections_that_begin_with_http2() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (http2, mut passed_on) = mpsc::channel(1);
        for (pieces, is_http2) in [
            (&["PRI * HTTP/2.0\r\n"][..], true),
            (&["P", "R", "I * HTTP/2.0\r\n"], true),
            (&["GET /version HTTP/1.1\r\n"], false),
            (&["P", "OST /raft HTTP/1.1\r\n"], false),
        ] {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            client.set_nodelay(true).unwrap();
            let socket = listener.accept().await.unwrap().0.into();
            let http2 = Some(http2.clone());
            let kept = tokio::spawn(async move {
                pass_on_http2(socket, &Ticket::default(), http2, Duration::from_secs(60)).await
            });
            for piece in pieces {
                client.write_all(piece.as_bytes()).await.unwrap();
                sleep(PEEK_PAUSE).await;
            }
            let socket = match kept.await.unwrap() {
                Some(socket) if !is_http2 => socket,
                None if is_http2 => passed_on.recv().await.unwrap(),
                _ => panic!("{pieces:?}"),
            };
            // Nothing is lost.
            drop(client);
            let mut received = String::new();
            tls::Stream::Plain(socket).read_to_string(&mut received).await.unwrap();
            assert_eq!(received, pieces.concat());
        }
        let _silent = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let socket = listener.accept().await.unwrap().0.into();
        assert!(
            pass_on_http2(socket, &Ticket::default(), Some(http2), Duration::ZERO).await.is_none()
        );
        assert!(passed_on.try_recv().is_err());
    }
}
