//! Client and peer listeners. They are bound before the member starts, and serve gRPC and HTTP on a single port or on separate
//! ones.
//!
//! ```text
//!  URLs ──► bind ──► Listener ──► serve(traffic)
//!                    one for each address: if an address has both http and https URLs, the first byte of a connection
//!                    decides (a TLS record begins with 22, no HTTP request does)
//! ```
//!
//! TLS handshakes run concurrently, so a slow one delays no other connection. A [`Gate`] refuses the connections for which no
//! file descriptor is left.
//!
//! A member whose volume is full closes its client connections and sockets, as if it had stopped. An error for each request would not do:
//! gRPC clients keep using a server as long as they are connected to it, and TCP load balancers as long as it accepts connections.
//!
//! While a member emulates etcd 3.5, its peer ports pass gRPC clients on to [`serve_on_peer_port`].
//!
//! Upstream: server/embed/serve.go, client/pkg/transport/unix_listener.go (3.5.30).

mod port;

use std::future::poll_fn;
use std::io;
use std::net::Ipv6Addr;
use std::task::Poll;
use std::time::Duration;

use inbound::connection::{ConnectionOptions, serve_connection};
use inbound::{
    Admission, BoundSocket, Gate, ListenOptions, Ticket, bind_error, bind_tcp, tls_handshake,
};
use memory::Budget;
use tls::{Acceptor, Socket};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::config::{Config, Url};
use crate::http::call_router::{CallRouter, ConnectionRouter};
pub(crate) use port::Port;

/// First byte of a TLS handshake.
const TLS_RECORD: u8 = 22;

/// A bound socket and the URLs that it serves.
#[derive(Debug)]
pub(crate) struct Listener {
    /// The first URL. Other URLs of the same address differ only in their scheme.
    url: Url,
    /// Whether connections use TLS.
    security: Security,
    options: ListenOptions,
    socket: BoundSocket,
}

/// Whether the connections of a listener use TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Security {
    Plain,
    Secured,
    /// Some do: the address has both `http` and `https` URLs.
    Mixed,
}

impl Listener {
    /// Returns the address for the log: host and port, or a path.
    pub(crate) fn address(&self) -> String {
        match &self.socket {
            BoundSocket::Tcp(listener) => {
                listener.local_addr().map_or_else(|_| self.url.to_string(), |at| at.to_string())
            }
            BoundSocket::Unix(_) => self.url.to_string(),
        }
    }

    /// Returns the first URL, with the bound port in place of port 0.
    pub(crate) fn bound_url(&self) -> Url {
        let BoundSocket::Tcp(listener) = &self.socket else { return self.url.clone() };
        listener.local_addr().map_or_else(|_| self.url.clone(), |at| self.url.with_port(at.port()))
    }

    /// Returns the socket, and the TLS acceptor if any URL is secure. The peer port then requires TLS on all connections.
    pub(crate) fn into_parts(self, tls: Option<&Acceptor>) -> (BoundSocket, Option<Acceptor>) {
        let tls = tls.filter(|_| self.security != Security::Plain).cloned();
        (self.socket, tls)
    }
}

/// Protocols that a client listener serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// Both gRPC and HTTP.
    All,
    /// Only gRPC: HTTP has separate listeners.
    Grpc,
    /// Only HTTP.
    Http,
    /// Only health and metrics.
    Metrics,
}

impl Traffic {
    fn name(self) -> &'static str {
        match self {
            Self::All => "grpc+http",
            Self::Grpc => "grpc",
            Self::Http => "http",
            Self::Metrics => "metrics",
        }
    }
}

/// Settings for client connections.
#[derive(Debug, Clone)]
pub(crate) struct GrpcOptions {
    max_concurrent_streams: u32,
    keepalive_interval: Option<Duration>,
    keepalive_timeout: Duration,
    /// Shortest allowed time between two pings from a client.
    keepalive_min_time: Duration,
    memory: Budget,
    /// For all listeners but those for metrics.
    pub(crate) admission: Admission,
    /// Whether the client ports must be closed now.
    pub(crate) refusing: watch::Receiver<bool>,
    /// Whether they serve only HTTP/1.1 now. The member then looks stopped to gRPC clients, and keeps its probes and metrics.
    pub(crate) quarantined: watch::Receiver<bool>,
}

impl GrpcOptions {
    pub(crate) fn of(config: &Config, memory: &Budget) -> Self {
        Self {
            memory: memory.clone(),
            admission: Admission::Unreserved,
            refusing: watch::channel(false).1,
            quarantined: watch::channel(false).1,
            max_concurrent_streams: config.max_concurrent_streams,
            keepalive_interval: Some(config.keepalive_interval)
                .filter(|interval| !interval.is_zero()),
            keepalive_timeout: config.keepalive_timeout,
            keepalive_min_time: config.keepalive_min_time,
        }
    }

    /// Returns the settings of a connection.
    fn of_connection(&self, accepts_http1: bool, limits_pings: bool) -> ConnectionOptions {
        ConnectionOptions {
            accepts_http1,
            accepts_http2: !*self.quarantined.borrow(),
            max_streams: self.max_concurrent_streams,
            keepalive_interval: self.keepalive_interval,
            keepalive_timeout: self.keepalive_timeout,
            ping_interval_min: limits_pings.then_some(self.keepalive_min_time),
        }
    }
}

/// A URL cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("listen on {url}")]
pub(crate) struct BindError {
    pub(crate) url: String,
    pub(crate) source: io::Error,
}

/// Binds all URLs. URLs with the same address share a listener.
pub(crate) async fn bind(urls: &[Url], reuse_port: bool) -> Result<Vec<Listener>, BindError> {
    let mut listeners: Vec<Listener> = Vec::new();
    for url in urls {
        let security = if url.is_secure() { Security::Secured } else { Security::Plain };
        let is_same = |listener: &&mut Listener| {
            url.socket_path().is_none()
                && (listener.url.host(), listener.url.port()) == (url.host(), url.port())
                && url.port() != 0
        };
        if let Some(listener) = listeners.iter_mut().find(is_same) {
            if listener.security != security {
                listener.security = Security::Mixed;
            }
            continue;
        }
        let options = ListenOptions { reuse_port, ipv4_only: has_ipv6_url(urls, url.port()) };
        let socket = bind_one(url, options).await.map_err(|error| BindError {
            url: url.to_string(),
            source: io::Error::new(error.kind(), bind_error(&error)),
        })?;
        listeners.push(Listener { url: url.clone(), security, options, socket });
    }
    Ok(listeners)
}

/// Whether a URL has an IPv6 address and this port. `http://0.0.0.0:2379,http://[::1]:2379` is then two listeners, one for
/// each family. etcd refuses such URLs.
fn has_ipv6_url(urls: &[Url], port: u16) -> bool {
    let is_ipv6 = |url: &Url| url.host().parse::<Ipv6Addr>().is_ok();
    port != 0 && urls.iter().any(|url| url.port() == port && is_ipv6(url))
}

async fn bind_one(url: &Url, options: ListenOptions) -> io::Result<BoundSocket> {
    if let Some(path) = url.socket_path() {
        return BoundSocket::bind_unix(path);
    }
    bind_tcp(url.host(), url.port(), options).await.map(BoundSocket::Tcp)
}

/// Closes all new connections, until the caller stops polling this. Later ones wait in the listeners until they are served.
pub(crate) async fn turn_away(listeners: &[Listener]) -> ! {
    poll_fn(|context| {
        for listener in listeners {
            // After an error, the connections of this listener wait.
            while let Poll::Ready(Ok(connection)) = listener.socket.poll_accept(context) {
                drop(connection);
            }
        }
        Poll::Pending
    })
    .await
}

/// Serves clients until `stopping` is true.
pub(crate) async fn serve(
    port: Port,
    traffic: Traffic,
    tls: Option<&Acceptor>,
    call_router: CallRouter,
    mut options: GrpcOptions,
    stopping: watch::Receiver<bool>,
) {
    if traffic == Traffic::Metrics {
        options.refusing = watch::channel(false).1;
        options.quarantined = options.refusing.clone();
    }
    let address = port.address.as_str();
    match (traffic, port.security) {
        (Traffic::Metrics, _) => tracing::info!(address, "serving metrics"),
        (_, Security::Secured | Security::Mixed) => {
            tracing::info!(traffic = traffic.name(), address, "serving client traffic securely");
        }
        (_, Security::Plain) => tracing::info!(
            traffic = traffic.name(),
            address,
            "serving client traffic insecurely; this is strongly discouraged!"
        ),
    }
    let tls = tls.filter(|_| port.security != Security::Plain).cloned();
    let (side, admission) = match traffic {
        Traffic::Metrics => ("metrics", Admission::for_metrics()),
        Traffic::All | Traffic::Grpc | Traffic::Http => ("client", options.admission.clone()),
    };
    let incoming =
        Incoming::Listener { port, gate: None, side, admission, tls, handshakes: JoinSet::new() };
    let of_connection = |stream: &tls::Stream| {
        // In etcd, another server handles TLS connections that may carry both gRPC and HTTP, and it does not limit pings.
        let limits_pings = traffic == Traffic::Grpc || !stream.is_secure();
        options.of_connection(traffic != Traffic::Grpc, limits_pings)
    };
    serve_connections(incoming, &call_router, of_connection, &options, stopping).await;
}

/// Serves the gRPC clients that connect to a peer port, until `stopping` is true. They have the limits of a client port.
pub(crate) async fn serve_on_peer_port(
    clients: mpsc::Receiver<Socket>,
    call_router: CallRouter,
    options: GrpcOptions,
    stopping: watch::Receiver<bool>,
) {
    let incoming = Incoming::PeerPorts(clients);
    let of_connection = |_: &tls::Stream| options.of_connection(false, true);
    serve_connections(incoming, &call_router, of_connection, &options, stopping).await;
}

/// Serves these connections until `stopping` is true and their calls have ended.
async fn serve_connections(
    mut incoming: Incoming,
    call_router: &CallRouter,
    options: impl Fn(&tls::Stream) -> ConnectionOptions,
    GrpcOptions { memory, refusing, quarantined, .. }: &GrpcOptions,
    mut stopping: watch::Receiver<bool>,
) {
    let (mut connections, mut refusing) = (JoinSet::new(), refusing.clone());
    let mut quarantined = quarantined.clone();
    loop {
        let is_quarantined = *quarantined.borrow();
        let is_refusing = *refusing.borrow_and_update();
        if is_refusing {
            connections.abort_all();
        }
        let (stream, ticket) = tokio::select! {
            // An error means that the member is gone, so it counts as a stop too.
            _ = stopping.wait_for(|is_stopping| *is_stopping) => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            Ok(()) = refusing.changed() => continue,
            Ok(()) = quarantined.changed() => {
                if *quarantined.borrow() {
                    connections.abort_all();
                }
                continue;
            }
            Some(admitted) = incoming.next(is_refusing, is_quarantined) => admitted,
            else => break,
        };
        let (options, memory, stopping) = (options(&stream), memory.clone(), stopping.clone());
        let router = ConnectionRouter::new(call_router, &stream);
        connections.spawn(async move {
            let ended = tokio::select! {
                biased;
                () = ticket.displaced() => Ok(()),
                ended = serve_connection(stream, router, &options, &memory, stopping) => ended,
            };
            if let Err(error) = ended {
                // Typical for clients that disconnect while a response is on its way.
                tracing::debug!(error = %error, "client connection ended");
            }
        });
    }
    // From here on only connections that are not drained hold a receiver.
    drop((incoming, stopping));
    while connections.join_next().await.is_some() {}
}

/// A source of client connections.
#[expect(clippy::large_enum_variant, reason = "there is one for each listener")]
enum Incoming {
    /// Accepts connections, and completes their TLS handshakes.
    Listener {
        port: Port,
        /// It has the socket while that is open.
        gate: Option<Gate>,
        side: &'static str,
        admission: Admission,
        tls: Option<Acceptor>,
        /// Handshakes in progress. Failed ones return `None`.
        handshakes: JoinSet<Option<(tls::Stream, Ticket)>>,
    },
    /// Connections that a peer port has admitted as clients.
    PeerPorts(mpsc::Receiver<Socket>),
}

impl Incoming {
    /// Returns the next connection; `None` if there will be no more. Dropping this future loses no connection.
    async fn next(
        &mut self,
        is_refusing: bool,
        prefers_http1: bool,
    ) -> Option<(tls::Stream, Ticket)> {
        match self {
            Self::PeerPorts(clients) => loop {
                let socket = clients.recv().await?;
                if !is_refusing {
                    return Some((tls::Stream::Plain(socket), Ticket::default()));
                }
            },
            Self::Listener { port, gate, handshakes, .. } if is_refusing => {
                port.close();
                (*gate, *handshakes) = (None, JoinSet::new());
                std::future::pending().await
            }
            Self::Listener { port, gate, side, admission, tls, handshakes } => loop {
                let gate = match gate {
                    Some(gate) => gate,
                    None => gate.insert(Gate::new(port.open().await, side, admission.clone())),
                };
                let (socket, ticket) = tokio::select! {
                    admitted = gate.accept() => admitted,
                    Some(ended) = handshakes.join_next() => match ended {
                        Ok(Some(secured)) => return Some(secured),
                        Ok(None) | Err(_) => continue,
                    },
                };
                let Some(acceptor) = tls.as_ref() else {
                    return Some((tls::Stream::Plain(socket), ticket));
                };
                let acceptor =
                    if prefers_http1 { acceptor.preferring_http1() } else { acceptor.clone() };
                let is_mixed = port.security == Security::Mixed;
                handshakes.spawn(async move {
                    let stream = tokio::select! {
                        stream = secure(acceptor, socket, is_mixed) => stream,
                        () = ticket.displaced() => None,
                    };
                    Some((stream?, ticket))
                });
            },
        }
    }
}

/// Performs the TLS handshake, unless the listener is mixed and the client begins none.
async fn secure(acceptor: Acceptor, socket: Socket, is_mixed: bool) -> Option<tls::Stream> {
    if is_mixed && !begins_tls(&socket).await {
        return Some(tls::Stream::Plain(socket));
    }
    tls_handshake(acceptor, socket, "client").await
}

/// Returns true if the connection begins with a TLS handshake. A silent client also counts as TLS, so its handshake then
/// fails.
async fn begins_tls(socket: &Socket) -> bool {
    let Some(socket) = socket.tcp() else { return true };
    let mut first = [0];
    match tokio::time::timeout(tls::HANDSHAKE_LIMIT, socket.peek(&mut first)).await {
        Ok(Ok(1..)) => first == [TLS_RECORD],
        Ok(Ok(0) | Err(_)) | Err(_) => true,
    }
}

#[cfg(test)]
pub(crate) mod test_server;
#[cfg(test)]
mod tests;
