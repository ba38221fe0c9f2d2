//! A route to a target: direct, through a proxy's tunnel, or to a proxy that forwards requests.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use super::settings::Proxy;
use super::{Protocol, Proxies, Target};
use crate::{DialError, connect_from};

/// Maximum length of the response to `CONNECT` or to a probe that is read.
const RESPONSE_BYTES_MAX: usize = 16 * 1024;

/// The empty line after the headers.
const HEAD_END: &[u8] = b"\r\n\r\n";

/// A route to a target, which [`Proxies::dial`] passes to an attempt.
#[derive(Debug, Clone)]
pub struct Route {
    target: Target,
    kind: Kind,
}

#[derive(Debug, Clone)]
enum Kind {
    /// The target has no proxy.
    Only,
    /// The direct route to a target that has a proxy.
    Fallback,
    Proxied(Arc<Proxy>, Proxies),
}

impl Route {
    pub(super) fn only(target: Target) -> Self {
        Self { target, kind: Kind::Only }
    }

    pub(super) fn fallback(target: Target) -> Self {
        Self { target, kind: Kind::Fallback }
    }

    pub(super) fn proxied(target: Target, proxy: Arc<Proxy>, proxies: Proxies) -> Self {
        Self { target, kind: Kind::Proxied(proxy, proxies) }
    }

    /// Returns true if the target has another route. The attempt must then get a response of the server before it succeeds.
    #[must_use]
    pub fn has_alternative(&self) -> bool {
        !matches!(self.kind, Kind::Only)
    }

    /// Returns true if a proxy reads and forwards each request. Requests then need [`Route::request_target`] and
    /// [`Route::proxy_authorization`].
    #[must_use]
    pub fn is_forwarded(&self) -> bool {
        self.target.protocol == Protocol::Http && self.proxy().is_some()
    }

    /// Returns the target of the request line for a path: the whole URL if the request is forwarded.
    #[must_use]
    pub fn request_target(&self, path: &str) -> String {
        if self.is_forwarded() { format!("http://{}{path}", self.target) } else { path.to_owned() }
    }

    /// Returns the value of `Proxy-Authorization` for requests on this route, if they need the header.
    #[must_use]
    pub fn proxy_authorization(&self) -> Option<&str> {
        self.proxy().filter(|_| self.is_forwarded())?.authorization.as_deref()
    }

    /// Reports that an established connection was of no use. If it went through a proxy, the next one prefers the direct route.
    pub fn report_failure(&self, reason: &str) {
        if let Kind::Proxied(_, proxies) = &self.kind {
            proxies.bypass(&self.target, reason);
        }
    }

    /// Opens a connection from a local address, including the tunnel if the route has one.
    ///
    /// # Errors
    /// See [`DialError`].
    pub async fn connect(
        &self,
        from: Option<IpAddr>,
        limit: Duration,
    ) -> Result<TcpStream, DialError> {
        let Some(proxy) = self.proxy() else {
            return connect_from(from, &self.target.host, self.target.port, limit).await;
        };
        let deadline = Instant::now() + limit;
        let mut stream = connect_from(from, &proxy.host, proxy.port, limit).await?;
        if !self.is_forwarded() {
            let opened = timeout_at(deadline, open_tunnel(&mut stream, proxy, &self.target)).await;
            checked("CONNECT", opened.ok())?;
        }
        Ok(stream)
    }

    /// Checks that an etcd member responds to HTTP/1.1 on a connection of this route, and closes the connection.
    ///
    /// A completed TLS handshake is not enough: a member refuses a peer certificate only afterwards, for example because it
    /// does not name the proxy's address.
    ///
    /// # Errors
    /// There is no response within `limit`, or it is the proxy's own.
    pub async fn probe(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        limit: Duration,
    ) -> Result<(), DialError> {
        let request = format!(
            "GET {} HTTP/1.1\r\nHost: {}\r\nCache-Control: no-cache\r\nConnection: close\r\n{}\r\n",
            self.request_target("/version"),
            self.target,
            authorization_line(self.proxy_authorization())
        );
        let mut stream = BufReader::new(stream);
        let exchange = async {
            stream.write_all(request.as_bytes()).await?;
            stream.flush().await?;
            let status =
                status_of(&read_through(&mut stream, HEAD_END, RESPONSE_BYTES_MAX).await?)?;
            if self.is_forwarded() {
                require_success(status)?;
                // Some proxies send their own page with status 200.
                let found = read_through(&mut stream, b"etcdserver", RESPONSE_BYTES_MAX).await;
                found.map_err(|_| io::Error::other("the response is not from etcd"))?;
            }
            Ok(())
        };
        checked("GET /version", timeout(limit, exchange).await.ok())
    }

    fn proxy(&self) -> Option<&Proxy> {
        match &self.kind {
            Kind::Proxied(proxy, _) => Some(proxy),
            Kind::Only | Kind::Fallback => None,
        }
    }
}

/// Converts the outcome of a request; `None` is a timeout.
fn checked(request: &'static str, outcome: Option<io::Result<()>>) -> Result<(), DialError> {
    let outcome = outcome.unwrap_or_else(|| Err(io::Error::other("i/o timeout")));
    outcome.map_err(|source| DialError::Request { request, source })
}

async fn open_tunnel(stream: &mut TcpStream, proxy: &Proxy, target: &Target) -> io::Result<()> {
    let authorization = proxy.authorization.as_deref();
    let head = request_tunnel(stream, target, authorization, RESPONSE_BYTES_MAX).await?;
    require_success(status_of(&head)?)
}

/// Sends `CONNECT` to a proxy, and returns the head of its response. The bytes after the head stay in the stream.
///
/// # Errors
/// The connection fails, or the head is longer than `bytes_max` ([`io::ErrorKind::InvalidData`]).
pub async fn request_tunnel(
    stream: &mut TcpStream,
    target: &Target,
    authorization: Option<&str>,
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let login = authorization_line(authorization);
    let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n");
    stream.write_all(request.as_bytes()).await?;
    read_through(stream, HEAD_END, bytes_max).await
}

fn authorization_line(value: Option<&str>) -> String {
    value.map(|value| format!("Proxy-Authorization: {value}\r\n")).unwrap_or_default()
}

fn require_success(status: u16) -> io::Result<()> {
    match status {
        200..300 => Ok(()),
        _ => Err(io::Error::other(format!("status {status}"))),
    }
}

/// Returns only the status code of a response: the proxy's text may repeat the credentials.
fn status_of(head: &[u8]) -> io::Result<u16> {
    let head = String::from_utf8_lossy(head);
    let status = head.strip_prefix("HTTP/1.").and_then(|rest| rest.split_whitespace().nth(1));
    status.and_then(|code| code.parse().ok()).ok_or_else(|| io::Error::other("malformed response"))
}

/// Reads up to and including `end`. Reads byte by byte, since the following bytes belong to the tunnel.
async fn read_through(
    stream: &mut (impl AsyncRead + Unpin),
    end: &[u8],
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while !bytes.ends_with(end) {
        if bytes.len() == bytes_max {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the response is too long"));
        }
        bytes.push(stream.read_u8().await?);
    }
    Ok(bytes)
}
