//! A route to a target: direct, through a proxy's tunnel, or to a proxy that forwards requests.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::settings::Proxy;
use super::{Protocol, Target};
use crate::{DialError, connect_from};

/// Maximum length of the response to `CONNECT` that is read.
const RESPONSE_BYTES_MAX: usize = 16 * 1024;

/// The empty line after the headers.
const HEAD_END: &[u8] = b"\r\n\r\n";

/// The route to a target, from [`super::Proxies::route`].
#[derive(Debug, Clone)]
pub struct Route {
    pub(super) target: Target,
    pub(super) proxy: Option<Arc<Proxy>>,
    pub(super) flag: Option<&'static str>,
}

impl Route {
    /// Returns true if a proxy reads and forwards each request. Requests then need [`Route::request_target`] and
    /// [`Route::proxy_authorization`].
    #[must_use]
    pub fn is_forwarded(&self) -> bool {
        self.target.protocol == Protocol::Http && self.proxy.is_some()
    }

    /// Returns the target of the request line for a path: the whole URL if the request is forwarded.
    #[must_use]
    pub fn request_target(&self, path: &str) -> String {
        if self.is_forwarded() { format!("http://{}{path}", self.target) } else { path.to_owned() }
    }

    /// Returns the value of `Proxy-Authorization` for requests on this route, if they need the header.
    #[must_use]
    pub fn proxy_authorization(&self) -> Option<&str> {
        self.proxy.as_ref().filter(|_| self.is_forwarded())?.authorization.as_deref()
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
        let Some(proxy) = &self.proxy else {
            return connect_from(from, &self.target.host, self.target.port, limit).await;
        };
        let failed = |reason: String| self.target.proxy_error(self.flag, reason);
        let deadline = Instant::now() + limit;
        let connected = connect_from(from, &proxy.host, proxy.port, limit).await;
        let mut stream = connected.map_err(|error| failed(error.to_string()))?;
        if !self.is_forwarded() {
            let opened = timeout_at(deadline, open_tunnel(&mut stream, proxy, &self.target)).await;
            let opened = opened.unwrap_or_else(|_| Err(io::Error::other("i/o timeout")));
            opened.map_err(|error| failed(format!("CONNECT: {}", gotext::system_error(&error))))?;
        }
        Ok(stream)
    }
}

/// Sends `CONNECT` to a proxy, and reads the head of its response. The bytes after the head stay in the stream.
async fn open_tunnel(stream: &mut TcpStream, proxy: &Proxy, target: &Target) -> io::Result<()> {
    let authorization = proxy.authorization.as_deref();
    let login =
        authorization.map(|value| format!("Proxy-Authorization: {value}\r\n")).unwrap_or_default();
    let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n");
    stream.write_all(request.as_bytes()).await?;
    // Byte by byte, since the following bytes belong to the tunnel.
    let mut head = Vec::new();
    while !head.ends_with(HEAD_END) {
        if head.len() == RESPONSE_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the response is too long"));
        }
        head.push(stream.read_u8().await?);
    }
    match status_of(&head)? {
        200..300 => Ok(()),
        status => Err(io::Error::other(format!("status {status}"))),
    }
}

/// Returns only the status code of a response: the proxy's text may repeat the credentials.
fn status_of(head: &[u8]) -> io::Result<u16> {
    let head = String::from_utf8_lossy(head);
    let status = head.strip_prefix("HTTP/1.").and_then(|rest| rest.split_whitespace().nth(1));
    status.and_then(|code| code.parse().ok()).ok_or_else(|| io::Error::other("malformed response"))
}
