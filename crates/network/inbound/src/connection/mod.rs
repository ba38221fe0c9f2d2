//! Serves the requests of one connection: HTTP/2 with the crate [`http2`], HTTP/1.1 with hyper.
//!
//! ```text
//!  socket ──► first bytes ─┬─ HTTP/2's preface ──► Http2Task ──► a call for each request
//!                          └─ all others ────────► hyper
//! ```
//!
//! A connection is one task. It reads requests, polls their calls, and writes the responses that are ready with one system call.
//! So a call that needs much time without waiting delays the other calls of its connection, and has to use a blocking thread.
//! A thread that completes a call can also [write the response itself](respond_directly).
//!
//! # What can fail
//! The client breaks a rule of the protocol, pings too often, does not answer pings, or disconnects: its calls are dropped, which
//! cancels them. Other clients notice nothing.
//!
//! A call that has started is polled whether or not its client reads, so it meets its deadline and releases its permits. Only the
//! body of a response waits for the client: it is polled when its previous part has been sent. Streams send in turns.
//!
//! # Memory
//! Besides the limits of the crate [`http2`], and what its calls hold, a client can make a connection hold:
//! - 1 MiB of requests that are not complete, so that their calls have not started (`ARRIVING_BYTES_MAX`). The deadline of such a
//!   request does not count yet. Clients reset requests that they give up;
//! - large requests while they arrive. They reserve from [`Budget::requests`]; the connection is not read while it waits for room;
//! - responses that it does not read. The first [`COUNTED_BYTES_MAX`] of each count against [`Budget::responses`]. The producer of a
//!   larger response attaches a reservation to it, or produces it in parts.
//!
//! While [`Budget::is_exhausted`], a client that neither reads its response nor sends the rest of its request for `STALL_LIMIT` loses
//! that call or its connection. At other times it may pause for as long as it likes.
//!
//! # Stopping
//! A connection keeps its receiver of `stopping` until it is drained: it accepts no more calls, and its client has the responses of all
//! calls but the [endless](RequestHandler::is_endless) ones. So the server can wait with [`watch::Sender::closed`].
//!
//! The number of requests at the same time is limited by [`ConnectionOptions::max_streams`] alone. By default there is no limit, as
//! in etcd. A request whose call has not started takes less than 1 KiB.

mod arrival;
mod body;
mod calls;
mod direct;
mod head;
mod http1;
mod http2_task;
mod pings;
mod upload_rate;

use std::error::Error;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Request, Response};
use http_body::Body as HttpBody;
use memory::Budget;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::sync::watch;

pub use arrival::NoRequestMemory;
pub use body::RequestBody;
use direct::Lending;
pub use direct::respond_directly;
pub use http1::Http1Body;
pub use http2::COUNTED_BYTES_MAX;
use http2_task::Http2Task;

/// Beginning of HTTP/2's preface, `PRI * HTTP/2.0`. It is not the beginning of any request of HTTP/1.1.
const HTTP2_BEGIN: &[u8; 4] = b"PRI ";

/// Flow-control window of a stream. A request of the default `--max-request-bytes` (1.5 MiB) fits, so it need not wait for an
/// update of this window. [`CONNECTION_WINDOW_BYTES`] limits the memory of all streams together.
const STREAM_WINDOW_BYTES: u32 = 1600 * 1024;
/// Largest flow-control window of a connection. A slow link gets less, see [`upload_rate`].
const CONNECTION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// Largest headers of a request. The largest that real clients send is a token.
const HEADERS_BYTES_MAX: u32 = 64 * 1024;
/// Bytes of incomplete requests that wait for their calls to start. With more, the calls start and read their requests while these
/// arrive. A quarter of the window: up to another quarter may be free without the client knowing yet, and it must be able to go on.
const ARRIVING_BYTES_MAX: u32 = CONNECTION_WINDOW_BYTES / 4;
/// Time without progress after which a client counts as stalled. Short enough that requests which wait for its memory get it before
/// they time out.
const STALL_LIMIT: Duration = Duration::from_secs(3);
/// Longest time that a request waits for memory. Longer than it takes to drop stalled clients.
pub const MEMORY_WAIT_LIMIT: Duration = Duration::from_secs(6);
/// Connections overdraw a pool to at most this multiple of its capacity: a quarter of the memory limit for incomplete requests, and
/// half of it for unread responses.
const OVERDRAFT_FACTOR: usize = 4;
/// Interval at which a connection that holds memory for its client checks for a stall.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest keep-alive interval. Same as grpc-go.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Settings of the connections of a listener.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionOptions {
    /// Whether HTTP/1.1 is served too.
    pub accepts_http1: bool,
    /// If not, an HTTP/2 connection is closed before its handshake, so a gRPC client sends no request on it.
    pub accepts_http2: bool,
    /// Requests at the same time on an HTTP/2 connection.
    pub max_streams: u32,
    /// Time without a sign of life after which the client is pinged; `None` if it never is.
    pub keepalive_interval: Option<Duration>,
    /// Time to answer that ping. Zero turns the pings off.
    pub keepalive_timeout: Duration,
    /// Shortest allowed time between two pings of a client; `None` if it may ping as it likes.
    pub ping_interval_min: Option<Duration>,
}

impl ConnectionOptions {
    /// Returns the interval and the timeout of keep-alive pings; `None` if they are off.
    fn keepalive(&self) -> Option<(Duration, Duration)> {
        let interval = self.keepalive_interval.filter(|_| !self.keepalive_timeout.is_zero())?;
        Some((interval.max(KEEPALIVE_INTERVAL_MIN), self.keepalive_timeout))
    }
}

/// The response to a request.
#[derive(Debug)]
pub enum Reply<B> {
    /// Any response.
    Http(Response<B>),
    /// The encoded message of a unary gRPC call that succeeded. It needs no headers, which saves a good part of a small call's
    /// time. Only for HTTP/2.
    Message(Bytes),
}

/// Handles the requests of a connection.
pub trait RequestHandler: Send + Unpin + 'static {
    /// The body of a response. The default is empty.
    type Body: HttpBody<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>>
        + Default
        + Send
        + Unpin
        + 'static;
    /// The future of a response.
    type Answer: Future<Output = Reply<Self::Body>> + Send + Unpin;

    /// Whether the call for this path does nothing before it has read its whole request. It then starts later, and the request is
    /// [`RequestBody::Whole`] unless it is large.
    fn needs_whole_body(&self, path: &[u8]) -> bool;

    /// Whether the call for this path and query may last without limit, as a watch or a lock does. A stopping server does not wait for
    /// it, and its request is a stream of messages, which do not add up in memory.
    fn is_endless(&self, _target: &[u8]) -> bool {
        false
    }

    /// Whether [`respond_directly`] may poll the call for this path. Each poll of such a call must be short, because it delays the thread
    /// that woke the call.
    fn may_respond_directly(&self, _path: &[u8]) -> bool {
        false
    }

    /// The client's address, for the log.
    fn remote(&self) -> Option<SocketAddr> {
        None
    }

    /// Starts a call.
    fn call(&self, request: Request<RequestBody>) -> Self::Answer;
}

/// Serves a connection until the client leaves, or until `stopping` is true and its calls have ended.
///
/// # Errors
/// The connection failed, or the client broke a rule of the protocol.
pub async fn serve_connection<S, H>(
    mut socket: S,
    handler: H,
    options: &ConnectionOptions,
    budget: &Budget,
    mut stopping: watch::Receiver<bool>,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    H: RequestHandler,
{
    let mut begin = BytesMut::new();
    if options.accepts_http1 {
        while begin.len() < HTTP2_BEGIN.len() && HTTP2_BEGIN.starts_with(&begin) {
            let read = tokio::select! {
                read = socket.read_buf(&mut begin) => read?,
                () = stopped(&mut stopping) => return Ok(()),
            };
            if read == 0 {
                return Ok(());
            }
        }
        if !begin.starts_with(HTTP2_BEGIN) {
            return http1::serve(socket, begin, handler, budget, stopping).await;
        }
    }
    if !options.accepts_http2 {
        return Ok(());
    }
    Lending::new(|lender| Http2Task::new(socket, begin, handler, options, budget, stopping, lender))
        .await
}

/// Waits until the server is stopping.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    // An error means that the server is gone, so it counts as a stop too.
    let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
}

/// Logs that a client loses its connection or some calls, because it is stalled while memory is short.
fn warn_stalled(remote: Option<SocketAddr>, action: &str) {
    tracing::warn!(
        remote_addr = remote.map(|remote| remote.to_string()).unwrap_or_default(),
        action,
        "client is stalled and holds memory that other clients need; see --memory-limit"
    );
}

#[cfg(test)]
mod tests;
