//! Connects to a host that may have several addresses.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout_at};

use crate::lookup::{Addresses, LookupError, Reason};
use crate::resolver::{Resolver, SYSTEM};

/// How long an address may be silent before the next one is tried as well. The same as Go's delay between address families.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(300);

/// Maximum number of addresses that are tried. Real hosts have fewer.
const ADDRESSES_MAX: usize = 16;

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The host's name cannot be resolved.
    #[error("dial tcp: {0}")]
    Lookup(#[from] LookupError),
    /// The connection was refused, or another network error occurred.
    #[error("dial tcp {address}: connect: {}", gotext::system_error(source))]
    Connect {
        /// The address that failed first.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// No address answered in time.
    #[error("dial tcp {address}: i/o timeout")]
    TimedOut {
        /// The address that was tried first.
        address: SocketAddr,
    },
    /// The host has no address that can be reached from the given local address.
    #[error("dial tcp: address {host}: no suitable address found")]
    NoSuitableAddress {
        /// The host.
        host: String,
    },
    /// The proxy cannot be used, cannot be reached, or did not open a tunnel. This says nothing about the target.
    #[error("proxyconnect {target} through the proxy of {variable}: {reason}")]
    Proxy {
        /// The variable or flag that names the proxy.
        variable: &'static str,
        /// `host:port` of the target.
        target: String,
        /// The failure, without the proxy's credentials.
        reason: String,
    },
}

/// Connects to a host: a name, or an address without brackets. An empty host is this machine. `limit` includes the lookup.
///
/// # Errors
/// See [`DialError`].
pub async fn connect(host: &str, port: u16, limit: Duration) -> Result<TcpStream, DialError> {
    connect_from(None, host, port, limit).await
}

/// Like [`connect()`], from a local address.
///
/// # Errors
/// See [`DialError`].
pub async fn connect_from(
    from: Option<IpAddr>,
    host: &str,
    port: u16,
    limit: Duration,
) -> Result<TcpStream, DialError> {
    SYSTEM.connect_from(from, host, port, limit).await
}

impl Resolver {
    pub(crate) async fn connect_from(
        &self,
        from: Option<IpAddr>,
        host: &str,
        port: u16,
        limit: Duration,
    ) -> Result<TcpStream, DialError> {
        let deadline = Instant::now() + limit;
        let host = if host.is_empty() { "localhost" } else { host };
        let Addresses { early, late } = match timeout_at(deadline, self.look_up(host)).await {
            Ok(found) => found?,
            Err(_) => return Err(LookupError::new(host, Reason::TimedOut).into()),
        };
        let connect = |mut found: Vec<SocketAddr>| {
            found.iter_mut().for_each(|address| address.set_port(port));
            connect_before(deadline, in_dial_order(found, from), from)
        };
        let mut early = pin!(connect(early));
        let mut late = pin!(async { connect(timeout_at(deadline, late).await.ok()?).await });
        let (first, other) = tokio::select! {
            first = &mut early => (first, late.left_future()),
            first = &mut late => (first, early.right_future()),
        };
        let error = match first {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(error)) => Some(error),
            None => None,
        };
        match (other.await, error) {
            (Some(Ok(stream)), _) => Ok(stream),
            (_, Some(error)) | (Some(Err(error)), None) => Err(error),
            (None, None) => Err(DialError::NoSuitableAddress { host: host.to_owned() }),
        }
    }
}

/// Connects to any of the addresses. Returns `None` if there is no address.
async fn connect_before(
    deadline: Instant,
    addresses: Vec<SocketAddr>,
    from: Option<IpAddr>,
) -> Option<Result<TcpStream, DialError>> {
    let first = *addresses.first()?;
    // Leaves time for each address, however short the limit is.
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX);
    let share = deadline.duration_since(Instant::now()) / count;
    let connecting = connect_to_any(addresses, from, NEXT_ADDRESS_DELAY.min(share));
    Some(match timeout_at(deadline, connecting).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err((address, source))) => Err(DialError::Connect { address, source }),
        Err(_) => Err(DialError::TimedOut { address: first }),
    })
}

/// Takes IPv6 and IPv4 addresses in turn, so that a family that cannot be reached delays little. Leaves out those that cannot be
/// reached from the local address.
fn in_dial_order(found: Vec<SocketAddr>, from: Option<IpAddr>) -> Vec<SocketAddr> {
    let found = found.into_iter();
    let reachable =
        found.filter(|address| from.is_none_or(|from| from.is_ipv6() == address.is_ipv6()));
    let (v6, v4): (Vec<_>, Vec<_>) = reachable.partition(SocketAddr::is_ipv6);
    let (mut v6, mut v4) = (v6.into_iter(), v4.into_iter());
    let mut ordered = Vec::new();
    while ordered.len() < ADDRESSES_MAX {
        let pair = [v6.next(), v4.next()];
        if pair == [None, None] {
            break;
        }
        ordered.extend(pair.into_iter().flatten());
    }
    ordered
}

/// Begins with the first address. Adds the next one when an attempt fails, and after each `delay`. Returns the first connection, or
/// the first error if all fail. Dropping the future ends all attempts.
async fn connect_to_any(
    addresses: Vec<SocketAddr>,
    from: Option<IpAddr>,
    delay: Duration,
) -> Result<TcpStream, (SocketAddr, io::Error)> {
    let mut waiting = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut first_error = None;
    loop {
        if let Some(address) = waiting.next() {
            attempts.push(async move { (address, attempt(address, from).await) });
        }
        let has_more = waiting.len() > 0;
        tokio::select! {
            ended = attempts.next() => match (ended, first_error.take()) {
                (Some((_, Ok(stream))), _) => return Ok(stream),
                (Some((address, Err(error))), earlier) => {
                    first_error = earlier.or(Some((address, error)));
                }
                (None, Some(error)) => return Err(error),
                // `addresses` was empty.
                (None, None) => std::future::pending().await,
            },
            () = sleep(delay), if has_more => {}
        }
    }
}

async fn attempt(address: SocketAddr, from: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv6() { TcpSocket::new_v6() } else { TcpSocket::new_v4() }?;
    if let Some(from) = from {
        socket.bind(SocketAddr::new(from, 0))?;
    }
    socket.connect(address).await
}
