//! Connections: a task for each endpoint keeps one HTTP/2 connection open. Calls use the ready connections in turn
//! (round robin).
//!
//! This replaces tonic's own channel, for two reasons. A call must wait for a ready connection and then know whether
//! its request was sent, since a write that may have been sent is not repeated. tonic's balancer fails with the
//! first connect error and does not tell. And each tonic channel passes every request through an additional task,
//! which would distort the measurements of the load generator.
//!
//! States of one endpoint:
//!
//! ```text
//!   connecting ──ok──► ready ──closed──► connecting (at once)
//!       └──failed──► waiting (backoff) ──► connecting
//! ```
//!
//! A connection is ready when the server has sent its first bytes: see `preface`.

use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use dial::{Protocol, Proxies, Target};
use http::uri::{Authority, PathAndQuery, Scheme as UriScheme};
use hyper::client::conn::http2::{Connection, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use locks::Mutex;
use tls::Connector;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

use crate::connect_error::ConnectError;
use crate::endpoint::{Address, Endpoint};
use crate::keepalive::SilenceTimer;
use crate::preface::{FirstBytes, Watched};
use crate::retry::UNPROCESSED;

/// gRPC's connection backoff: 1 s, growing by 1.6. gRPC goes up to 120 s, but a lease would then expire after the cluster is back.
const BACKOFF_FIRST: Duration = Duration::from_secs(1);
const BACKOFF_GROWTH: f64 = 1.6;
const BACKOFF_MAX: Duration = Duration::from_secs(3);

/// Timeout of a connection attempt: gRPC's minimum.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Minimum interval between pings, whatever is configured. Same as in gRPC.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// The keep-alive timeout if zero is configured. Same as in gRPC.
const KEEPALIVE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// The largest HTTP/2 window. Streams that are not read keep their share of it, and must not stop the other calls of the connection.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// A change of the connection to an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionEvent<'a> {
    /// An attempt to connect begins.
    Connecting,
    /// Calls can use the connection.
    Ready,
    /// The attempt failed, for this reason in gRPC's words. The next one follows after a pause.
    Failed(&'a str),
    /// The connection was closed.
    Closed,
}

/// Called with the address of an endpoint at each change of its connection.
pub type ConnectionObserver = Arc<dyn Fn(&str, ConnectionEvent<'_>) + Send + Sync>;

/// How to establish connections.
#[derive(Clone)]
pub(crate) struct Dialing {
    /// Adds TLS to connections; `None` if no endpoint used it when the client was made.
    pub(crate) tls: Option<Connector>,
    /// Whether endpoints without a scheme use TLS.
    pub(crate) tls_without_scheme: bool,
    /// The name that certificates must have, in place of the endpoint's.
    pub(crate) server_name: Option<String>,
    pub(crate) keepalive_time: Option<Duration>,
    pub(crate) keepalive_timeout: Duration,
    /// Whether connections without active calls are pinged too.
    pub(crate) keepalive_while_idle: bool,
    pub(crate) observer: Option<ConnectionObserver>,
}

/// The first connection that a call used.
#[derive(Clone, Debug)]
pub(crate) struct UsedConnection {
    /// Remote and local address.
    pub(crate) addresses: Arc<(String, String)>,
    pub(crate) is_secure: bool,
}

/// Where the transport puts the connection of a call.
pub(crate) type ConnectionSlot = Arc<OnceLock<UsedConnection>>;

/// The gRPC transport that generated stubs use. Cheap to clone.
#[derive(Clone)]
pub struct Transport {
    pool: Arc<Pool>,
    /// Replaces the pool's position in the round robin; see [`Transport::with_own_rotation`].
    rotation: Option<Arc<Rotation>>,
}

/// Index at which a caller's next round-robin search starts; `None` before its first call.
type Rotation = Mutex<Option<usize>>;

impl Transport {
    /// The most unread bytes of a response: enough that flow control does not slow down a response of some MiB on a LAN.
    pub const STREAM_WINDOW_BYTES: u32 = 8 << 20;

    /// Starts a connection task for each endpoint. The tasks end with the last clone of the transport.
    pub(crate) fn start(endpoints: &[Endpoint], dialing: Dialing) -> Self {
        let state = Mutex::new(State::default());
        let shared = Arc::new(Shared { state, changed: Notify::new() });
        let transport = Self { pool: Arc::new(Pool { shared, dialing }), rotation: None };
        transport.set_endpoints(endpoints);
        transport
    }

    /// Returns a transport whose calls go through the connections in turn, whatever other calls do. So a retry reaches another member.
    pub(crate) fn with_own_rotation(self) -> Self {
        Self { rotation: Some(Arc::default()), ..self }
    }

    /// Replaces the endpoints. Endpoints that are in both lists keep their connection. Calls on the connections of
    /// removed endpoints are completed.
    pub(crate) fn set_endpoints(&self, endpoints: &[Endpoint]) {
        let shared = &self.pool.shared;
        let mut state = shared.lock();
        let mut old = std::mem::take(&mut state.slots);
        for endpoint in endpoints {
            let slot = match old.iter().position(|slot| slot.endpoint == *endpoint) {
                Some(index) => old.swap_remove(index),
                None => {
                    state.last_id += 1;
                    let id = state.last_id;
                    let task = keep_connected(
                        Arc::clone(shared),
                        id,
                        endpoint.clone(),
                        self.pool.dialing.clone(),
                    );
                    let task = tokio::spawn(task).abort_handle();
                    Slot { id, endpoint: endpoint.clone(), ready: None, task }
                }
            };
            state.slots.push(slot);
        }
        // An idle connection closes when its last handle is dropped, which ends its task. A task that is still
        // connecting has no handle, and is aborted.
        for slot in old.iter().filter(|slot| slot.ready.is_none()) {
            slot.task.abort();
        }
    }

    /// Waits until an endpoint is connected.
    pub(crate) async fn connected(&self) {
        self.pool.shared.pick(None).await;
    }

    /// Returns the lowest limit on concurrent streams among the connected endpoints, as of their last calls.
    pub fn streams_max(&self) -> Option<usize> {
        let state = self.pool.shared.lock();
        let ready = state.slots.iter().filter_map(|slot| slot.ready.as_ref());
        ready.map(|ready| ready.streams_max.load(Ordering::Relaxed)).min()
    }

    /// Returns why the latest connection attempt failed; `None` if any endpoint is connected.
    pub(crate) fn last_connect_error(&self) -> Option<ConnectError> {
        let state = self.pool.shared.lock();
        if state.slots.iter().any(|slot| slot.ready.is_some()) {
            None
        } else {
            state.last_error.clone()
        }
    }

    async fn send(
        self,
        request: http::Request<Body>,
    ) -> Result<http::Response<hyper::body::Incoming>, Status> {
        let (mut parts, body) = request.into_parts();
        let slot = parts.extensions.remove::<ConnectionSlot>();
        let path = parts.uri.path_and_query().cloned();
        let mut request = http::Request::from_parts(parts, body);
        loop {
            let mut ready = self.pool.shared.pick(self.rotation.as_deref()).await;
            let scheme = if ready.is_secure { UriScheme::HTTPS } else { UriScheme::HTTP };
            *request.uri_mut() = uri(scheme, ready.authority.clone(), path.clone());
            if let Some(slot) = &slot {
                // Set once: a call that moves to a second connection reports the first.
                let addresses = Arc::clone(&ready.addresses);
                let _ = slot.set(UsedConnection { addresses, is_secure: ready.is_secure });
            }
            // The flag guards no other data.
            ready.was_used.store(true, Ordering::Relaxed);
            match ready.sender.try_send_request(request).await {
                Ok(response) => return Ok(response),
                Err(mut error) => match error.take_message() {
                    // The connection closed before the request was sent, so another one can be used, also for a write.
                    Some(unsent) => request = unsent,
                    None => return Err(broken(error.into_error())),
                },
            }
        }
    }
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}

impl tower_service::Service<http::Request<Body>> for Transport {
    type Response = http::Response<hyper::body::Incoming>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    /// Always ready. Waiting for a connection is part of the call, and is subject to its deadline.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

/// Aborts the connection tasks when the last clone of the transport is dropped.
struct Pool {
    shared: Arc<Shared>,
    dialing: Dialing,
}

impl Drop for Pool {
    fn drop(&mut self) {
        for slot in &self.shared.lock().slots {
            slot.task.abort();
        }
    }
}

struct Shared {
    /// Guards the table of connections; held only for a lookup or a change, never across an await.
    state: Mutex<State>,
    /// Notified when a connection becomes ready, or closes.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// A slot for each endpoint.
    slots: Vec<Slot>,
    /// Id of the newest slot. Ids are never reused, so the task of a removed slot cannot find another one.
    last_id: u64,
    /// Index at which the next round-robin search starts.
    next: usize,
    last_error: Option<ConnectError>,
}

struct Slot {
    id: u64,
    endpoint: Endpoint,
    /// `None` while the endpoint is not connected.
    ready: Option<Ready>,
    /// The task that keeps the endpoint connected.
    task: AbortHandle,
}

#[derive(Clone)]
struct Ready {
    sender: SendRequest<Body>,
    authority: Authority,
    /// Remote and local address.
    addresses: Arc<(String, String)>,
    is_secure: bool,
    /// Whether a call has used this connection.
    was_used: Arc<AtomicBool>,
    /// The server's limit on concurrent streams.
    streams_max: Arc<AtomicUsize>,
}

impl Shared {
    fn lock(&self) -> locks::MutexGuard<'_, State> {
        self.state.lock()
    }

    async fn pick(&self, rotation: Option<&Rotation>) -> Ready {
        loop {
            // Register before the lookup, so that a connection that becomes ready in between is not missed.
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            if let Some(ready) = self.lock().pick(rotation) {
                return ready;
            }
            changed.await;
        }
    }
}

impl State {
    fn pick(&mut self, rotation: Option<&Rotation>) -> Option<Ready> {
        let mut own = rotation.map(|own| own.lock());
        let (count, start) = (self.slots.len(), own.as_ref().and_then(|own| **own));
        for step in 0..count {
            let index = (start.unwrap_or(self.next) + step) % count;
            let ready = self.slots.get(index).and_then(|slot| slot.ready.as_ref());
            if let Some(ready) = ready.filter(|ready| !ready.sender.is_closed()) {
                let ready = ready.clone();
                self.next = (index + 1) % count;
                if let Some(own) = &mut own {
                    **own = Some(self.next);
                }
                return Some(ready);
            }
        }
        None
    }
}

/// Keeps an endpoint connected until its slot is removed.
async fn keep_connected(shared: Arc<Shared>, id: u64, endpoint: Endpoint, dialing: Dialing) {
    let tell = |event: ConnectionEvent<'_>| {
        if let Some(observer) = &dialing.observer {
            observer(&endpoint.target(), event);
        }
    };
    let mut backoff = BACKOFF_FIRST;
    loop {
        tell(ConnectionEvent::Connecting);
        let attempt = tokio::time::timeout(CONNECT_TIMEOUT, dial(&endpoint, &dialing)).await;
        let failure = match attempt {
            Ok(Ok((ready, mut connection))) => {
                let (since, was_used) = (Instant::now(), Arc::clone(&ready.was_used));
                let streams_max = Arc::clone(&ready.streams_max);
                streams_max.store(connection.current_max_send_streams(), Ordering::Relaxed);
                tell(ConnectionEvent::Ready);
                if !shared.publish(id, Some(ready)) {
                    return;
                }
                // Drive the connection until it closes. The calls on it get the error.
                let _ = std::future::poll_fn(|context| {
                    streams_max.store(connection.current_max_send_streams(), Ordering::Relaxed);
                    Pin::new(&mut connection).poll(context)
                })
                .await;
                drop(connection);
                tell(ConnectionEvent::Closed);
                if !shared.publish(id, None) {
                    return;
                }
                // A load balancer may end a busy connection after a fraction of a second. The pauses between the attempts of
                // a call prevent a busy loop then.
                if since.elapsed() >= BACKOFF_FIRST || was_used.load(Ordering::Relaxed) {
                    backoff = BACKOFF_FIRST;
                    continue;
                }
                // A server that closes the connection at once does not use HTTP/2. Wait before the next attempt, to avoid a
                // busy loop.
                ConnectError::closed()
            }
            Ok(Err(failure)) => failure,
            Err(_) => ConnectError::timed_out(),
        };
        shared.lock().last_error = Some(failure.clone());
        tell(ConnectionEvent::Failed(&failure.text));
        tokio::time::sleep(backoff).await;
        backoff = backoff.mul_f64(BACKOFF_GROWTH).min(BACKOFF_MAX);
    }
}

impl Shared {
    /// Stores the connection in the slot of the endpoint. Returns false if the slot has been removed.
    fn publish(&self, id: u64, ready: Option<Ready>) -> bool {
        let is_wanted = match self.lock().slots.iter_mut().find(|slot| slot.id == id) {
            Some(slot) => {
                slot.ready = ready;
                true
            }
            None => false,
        };
        self.changed.notify_waiters();
        is_wanted
    }
}

/// The future that moves the bytes of a connection.
type Driver<S = tls::Stream> = Connection<TokioIo<Watched<S>>, Body, TokioExecutor>;

async fn dial(endpoint: &Endpoint, dialing: &Dialing) -> Result<(Ready, Driver), ConnectError> {
    match &endpoint.address {
        Address::Tcp(address) => dial_tcp(address, endpoint, dialing).await,
        Address::Unix(path) => {
            let name = path.display().to_string();
            let stream = tls::Socket::connect_unix(path).await.map_err(|error| {
                let error = gotext::system_error(&error);
                ConnectError::unreachable(format_args!("dial unix {name}: connect: {error}"))
            })?;
            let (sender, connection, is_secure) =
                handshake(stream, &host_of_socket(path), endpoint, dialing).await?;
            let (authority, (was_used, streams_max)) = (endpoint.authority(), Default::default());
            let addresses = Arc::new((name, "@".to_owned()));
            Ok((
                Ready { sender, authority, addresses, is_secure, was_used, streams_max },
                connection,
            ))
        }
    }
}

async fn dial_tcp(
    address: &str,
    endpoint: &Endpoint,
    dialing: &Dialing,
) -> Result<(Ready, Driver), ConnectError> {
    let (host, port) = split_address(address)?;
    let target = Target { protocol: Protocol::Grpc, host: host.to_owned(), port };
    let route = Proxies::from_environment().route(target).map_err(ConnectError::from_dial)?;
    let stream = route.connect(None, CONNECT_TIMEOUT).await.map_err(ConnectError::from_dial)?;
    let local = stream.local_addr().map(|a| a.to_string()).unwrap_or_default();
    let peer = stream.peer_addr().map(|a| a.to_string()).unwrap_or_default();
    dial::socket::set_up(&stream);
    let (sender, connection, is_secure) = handshake(stream.into(), host, endpoint, dialing).await?;
    let (authority, (was_used, streams_max)) = (endpoint.authority(), Default::default());
    let addresses = Arc::new((peer, local));
    Ok((Ready { sender, authority, addresses, is_secure, was_used, streams_max }, connection))
}

/// The host that a server's certificate must name if the connection is a Unix socket: the name of its file without a port, as in etcd.
fn host_of_socket(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.rsplit_once(':').map_or(&*name, |(host, _)| host).to_owned()
}

/// Performs the handshakes of TLS, if the endpoint uses it, and of HTTP/2. `host` is the name that the certificate must have. Returns
/// whether the connection uses TLS, too.
async fn handshake(
    socket: tls::Socket,
    host: &str,
    endpoint: &Endpoint,
    dialing: &Dialing,
) -> Result<(SendRequest<Body>, Driver, bool), ConnectError> {
    let is_secure = endpoint.uses_tls(dialing.tls_without_scheme);
    let stream = match &dialing.tls {
        _ if !is_secure => tls::Stream::Plain(socket),
        Some(connector) => connector
            .connect(socket, dialing.server_name.as_deref().unwrap_or(host))
            .await
            .map_err(ConnectError::from_tls_handshake)?,
        // The endpoint came later, see `Client::set_endpoints`.
        None => return Err(ConnectError::other("the client was made without TLS")),
    };
    let (sender, connection) = http2_handshake(stream, dialing).await?;
    Ok((sender, connection, is_secure))
}

async fn http2_handshake<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
    stream: S,
    dialing: &Dialing,
) -> Result<(SendRequest<Body>, Driver<S>), ConnectError> {
    let keepalive_time = dialing.keepalive_time.map(|time| time.max(KEEPALIVE_TIME_MIN));
    let timer = SilenceTimer::new(keepalive_time.unwrap_or_default());
    let (stream, mut first_bytes) = Watched::new(stream, timer.clone());
    let connecting = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .timer(timer)
        .initial_stream_window_size(Transport::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(keepalive_time)
        .keep_alive_timeout(keepalive_timeout(dialing.keepalive_timeout))
        .keep_alive_while_idle(dialing.keepalive_while_idle)
        .handshake(TokioIo::new(stream));
    match connecting.await {
        Ok((sender, connection)) => {
            await_preface(first_bytes).await?;
            Ok((sender, connection))
        }
        // The client's first bytes could not be written.
        Err(error) => Err(match first_bytes.try_recv() {
            Ok(Err(reason)) => reason,
            Ok(Ok(())) | Err(_) => ConnectError::other(error),
        }),
    }
}

fn keepalive_timeout(configured: Duration) -> Duration {
    if configured.is_zero() { KEEPALIVE_TIMEOUT_DEFAULT } else { configured }
}

async fn await_preface(first_bytes: FirstBytes) -> Result<(), ConnectError> {
    // A connection that is dropped was closed.
    first_bytes.await.unwrap_or_else(|_| Err(ConnectError::closed()))
}

/// Splits `host:port`, and removes the brackets around an IPv6 address.
fn split_address(address: &str) -> Result<(&str, u16), ConnectError> {
    let after_host = address.rsplit_once(']').map_or(address, |(_, port)| port);
    let complaint = match after_host.matches(':').count() {
        0 => "missing port in address",
        1 => {
            let (host, port) = address.rsplit_once(':').unwrap_or_default();
            let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
            return match port.parse() {
                Ok(port) => Ok((bare.unwrap_or(host), port)),
                Err(_) => Err(ConnectError::unreachable(format_args!(
                    "dial tcp: lookup tcp/{port}: unknown port"
                ))),
            };
        }
        _ => "too many colons in address",
    };
    Err(ConnectError::unreachable(format_args!("dial tcp: address {address}: {complaint}")))
}

fn uri(scheme: UriScheme, authority: Authority, path: Option<PathAndQuery>) -> http::Uri {
    let mut parts = http::uri::Parts::default();
    parts.scheme = Some(scheme);
    parts.authority = Some(authority);
    parts.path_and_query = Some(path.unwrap_or_else(|| PathAndQuery::from_static("/")));
    http::Uri::from_parts(parts).unwrap_or_default()
}

/// The error of a call that got no response. The server may have processed the request, unless it says otherwise.
fn broken(error: hyper::Error) -> Status {
    let cause =
        std::error::Error::source(&error).and_then(|cause| cause.downcast_ref::<h2::Error>());
    // h2 fails a stream with the server's GOAWAY only if the stream is above the last one that the frame names. The others go on,
    // and fail with an I/O error if the connection closes (RFC 9113, section 8.7).
    let is_unprocessed = cause.is_some_and(|cause| {
        cause.is_remote()
            && (cause.is_go_away() || cause.reason() == Some(h2::Reason::REFUSED_STREAM))
    });
    match is_unprocessed {
        true => Status::unavailable(UNPROCESSED),
        false => Status::unavailable(format!("error reading from server: {error}")),
    }
}

#[cfg(test)]
mod tests;
