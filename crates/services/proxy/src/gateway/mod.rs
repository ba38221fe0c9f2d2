//! The TCP gateway: connects each client to one of the endpoints, and copies the bytes in both directions.
//!
//! ```text
//!   active ──a dial fails──► inactive ──a dial of the monitor succeeds──► active
//! ```
//!
//! The gateway does not interpret the bytes: TLS ends at the member. It picks an endpoint once for each connection
//! (`pick`). When that member fails, the connection breaks, and the client's next one goes to another endpoint. If
//! no endpoint is active, connections are closed at once. So are those beyond half of the unreserved file descriptors, because each
//! needs a second descriptor for its endpoint.
//!
//! Upstream: `server/proxy/tcpproxy` (3.6.16). Differs: a dial is given up after [`DIAL_LIMIT`].

mod copy;
mod pick;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use inbound::descriptors::Reserve;
use inbound::{Admission, Gate, socket};
use locks::Mutex;
use tls::Socket;
use tokio::net::{TcpListener, TcpStream};

use crate::listen;
use pick::Table;

/// Timeout for dialling an endpoint. Without it, an address that drops packets would delay each client for minutes.
pub const DIAL_LIMIT: Duration = Duration::from_secs(10);

/// File descriptors for the listener, name lookups, the monitor's connections and the threads' pipes.
const OWN_DESCRIPTORS: u16 = 48;

/// Settings of a gateway.
#[derive(Debug, Clone)]
pub struct Options {
    /// `host:port` to accept connections on.
    pub listen_address: String,
    /// Endpoints that connections go to.
    pub targets: Vec<Target>,
    /// How often an inactive endpoint is dialled again.
    pub retry_delay: Duration,
}

/// An endpoint, as an SRV record describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// Host name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// Endpoints with the lowest value are used as long as one of them is active.
    pub priority: u16,
    /// Share of connections within the priority; 0 for endpoints without SRV records.
    pub weight: u16,
}

impl Target {
    /// Parses an endpoint as flags give it, with or without a scheme. It has no weight.
    ///
    /// # Errors
    /// The text is not `host:port`.
    pub fn parse(endpoint: &str) -> Result<Self, StartError> {
        let refused = || StartError::Endpoint(endpoint.to_owned());
        let address = listen::without_scheme(endpoint);
        let (host, port) = listen::split_host_port(address).ok_or_else(refused)?;
        let port = port.parse().map_err(|_| refused())?;
        Ok(Self { host: host.to_owned(), port, priority: 0, weight: 0 })
    }

    /// `host:port`, an IPv6 address in brackets.
    #[must_use]
    pub fn address(&self) -> String {
        listen::join_host_port(&self.host, self.port)
    }
}

/// Why a gateway cannot start. The texts are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// An endpoint cannot be parsed.
    #[error("error parsing endpoint {0:?}")]
    Endpoint(String),
    /// There are no endpoints.
    #[error("no endpoints found")]
    NoEndpoints,
    /// The host of an endpoint has no IP address.
    #[error("failed to resolve endpoint host: {0}")]
    EndpointHost(String),
    /// The listen address cannot be parsed.
    #[error("failed to validate listen address: {0}")]
    ListenAddress(String),
    /// The host of the listen address has no IP address.
    #[error("failed to resolve listen host: {0}")]
    ListenHost(String),
    /// An endpoint is the gateway itself, which would connect to itself without end.
    #[error(
        "SRV or endpoint ({target}->{ip}:{port}) should not resolve to the gateway listen addr ({listen_address})",
        target = target.address(), port = target.port
    )]
    Loop {
        /// The offending endpoint.
        target: Target,
        /// IP address of the endpoint's host.
        ip: IpAddr,
        /// Listen address of the gateway.
        listen_address: String,
    },
    /// The listen address cannot be bound.
    #[error("listen tcp {address}: {}", inbound::bind_error(source))]
    Listen {
        /// Address as it was configured.
        address: String,
        /// Error of the operating system.
        source: io::Error,
    },
}

/// A gateway whose listener is bound. Call [`Gateway::run`] to serve clients.
#[derive(Debug)]
pub struct Gateway {
    listener: TcpListener,
    shared: Arc<Shared>,
}

/// State that the connections and the monitor share.
#[derive(Debug)]
struct Shared {
    targets: Vec<Target>,
    retry_delay: Duration,
    /// Guards the state of the endpoints; held only for a lookup or a change.
    table: Mutex<Table>,
}

impl Gateway {
    /// Checks the endpoints and binds the listener.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn bind(options: Options) -> Result<Self, StartError> {
        let Options { listen_address, targets, retry_delay } = options;
        let listen_error = || StartError::ListenAddress(listen_address.clone());
        let (host, port) = listen::split_host_port(&listen_address).ok_or_else(listen_error)?;
        let own = addresses(host).await.ok_or_else(|| StartError::ListenHost(host.to_owned()))?;
        let is_wildcard = own.iter().any(IpAddr::is_unspecified);
        for target in &targets {
            let found = addresses(&target.host)
                .await
                .ok_or_else(|| StartError::EndpointHost(target.host.clone()))?;
            if port.parse() != Ok(target.port) {
                continue;
            }
            // A wildcard listener is also reached over loopback. With a second endpoint, connections get there in the end.
            let is_own = |ip: &&IpAddr| {
                own.contains(ip)
                    || is_wildcard && targets.len() == 1 && ip.is_loopback() && ip.is_ipv4()
            };
            if let Some(ip) = found.iter().find(is_own) {
                let (target, ip) = (target.clone(), *ip);
                return Err(StartError::Loop { target, ip, listen_address });
            }
        }
        if targets.is_empty() {
            return Err(StartError::NoEndpoints);
        }
        let listener = listen::bind(&listen_address)
            .await
            .map_err(|source| StartError::Listen { address: listen_address.clone(), source })?;
        let table = Mutex::new(Table::new(&targets));
        Ok(Self { listener, shared: Arc::new(Shared { targets, retry_delay, table }) })
    }

    /// Returns the address of the listener.
    ///
    /// # Errors
    /// The operating system does not return the address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Accepts clients until the future is dropped.
    pub async fn run(self) -> ! {
        let endpoints: Vec<String> = self.shared.targets.iter().map(Target::address).collect();
        tracing::info!(endpoints = ?endpoints, "ready to proxy client requests");
        let _reserve = Reserve::new(OWN_DESCRIPTORS);
        let mut gate =
            Gate::new(self.listener, "client", Admission::Within(Reserve::half_of_rest()));
        let accepting = async {
            loop {
                let (client, ticket) = gate.accept().await;
                let shared = Arc::clone(&self.shared);
                tokio::spawn(async move {
                    serve(shared, client).await;
                    drop(ticket);
                });
            }
        };
        tokio::select! {
            never = accepting => never,
            never = monitor(Arc::clone(&self.shared)) => never,
        }
    }
}

impl Shared {
    fn with_table<T>(&self, act: impl FnOnce(&mut Table) -> T) -> T {
        act(&mut self.table.lock())
    }
}

/// Connects a client to an endpoint, and copies bytes until both sides have closed.
async fn serve(shared: Arc<Shared>, client: Socket) {
    // The listener has a TCP address.
    let Socket::Tcp(client) = client else { return };
    loop {
        let Some(index) = shared.with_table(|table| table.pick(&shared.targets, pick::random()))
        else {
            return;
        };
        let Some(target) = shared.targets.get(index) else { return };
        match dial(target).await {
            Ok(member) => {
                // Errors are ignored: client and member both see the connection end.
                let _ = copy::both_ways(client, member).await;
                return;
            }
            Err(error) => {
                shared.with_table(|table| table.set_active(index, false));
                tracing::warn!(
                    address = target.address(),
                    interval = ?shared.retry_delay,
                    error = %error,
                    "deactivated endpoint"
                );
            }
        }
    }
}

/// Dials the inactive endpoints at regular intervals, and activates those that accept a connection.
async fn monitor(shared: Arc<Shared>) -> ! {
    // `interval` panics if the period is zero.
    let mut ticks = tokio::time::interval(shared.retry_delay.max(Duration::from_millis(1)));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    ticks.tick().await;
    loop {
        ticks.tick().await;
        for index in shared.with_table(|table| table.inactive()) {
            let shared = Arc::clone(&shared);
            tokio::spawn(async move { retry(&shared, index).await });
        }
    }
}

async fn retry(shared: &Shared, index: usize) {
    let Some(target) = shared.targets.get(index) else { return };
    let address = target.address();
    match dial(target).await {
        Ok(_) => {
            shared.with_table(|table| table.set_active(index, true));
            tracing::info!(address, "activated");
        }
        Err(error) => tracing::warn!(
            address,
            interval = ?shared.retry_delay,
            error = %error,
            "failed to activate endpoint (stay inactive for another interval)"
        ),
    }
}

async fn dial(target: &Target) -> Result<TcpStream, dial::DialError> {
    let member = dial::connect(&target.host, target.port, DIAL_LIMIT).await?;
    socket::set_up(&member);
    Ok(member)
}

/// Returns the IP addresses of a host; `None` if it has none. As in Go, an empty host has none.
async fn addresses(host: &str) -> Option<BTreeSet<IpAddr>> {
    let found = dial::resolve(host, 0).await.ok()?;
    Some(found.iter().map(SocketAddr::ip).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_endpoint_is_parsed_without_its_scheme() {
        for (text, address) in [
            ("127.0.0.1:2379", "127.0.0.1:2379"),
            ("http://h:1", "h:1"),
            ("https://h:1/path", "h:1"),
            ("[::1]:2", "[::1]:2"),
        ] {
            assert_eq!(Target::parse(text).unwrap().address(), address, "{text}");
        }
        for text in ["h", "", "h:x", "h:70000", "::1:2"] {
            let error = Target::parse(text).unwrap_err().to_string();
            assert_eq!(error, format!("error parsing endpoint {text:?}"));
        }
    }
}
