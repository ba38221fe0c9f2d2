//! The socket below a connection: TCP or Unix.

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A connected socket.
#[derive(Debug)]
pub enum Socket {
    /// A TCP connection.
    Tcp(TcpStream),
    /// A Unix socket.
    #[cfg(unix)]
    Unix(tokio::net::UnixStream),
}

/// Returns an IPv4 address as such. A listener for both families gets the addresses of IPv4 clients as IPv6 addresses
/// (`::ffff:127.0.0.1`).
#[must_use]
pub fn unmapped(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        // An IPv6 address keeps its scope.
        IpAddr::V6(_) => address,
        ip @ IpAddr::V4(_) => (ip, address.port()).into(),
    }
}

impl Socket {
    /// Connects to a Unix socket.
    ///
    /// # Errors
    /// The socket is missing, or refuses the connection. On Windows, this always fails.
    pub async fn connect_unix(path: &Path) -> io::Result<Self> {
        cfg_select! {
            unix => tokio::net::UnixStream::connect(path).await.map(Self::Unix),
            _ => Err(io::Error::other(format!("{} needs a system with Unix sockets", path.display()))),
        }
    }

    /// Returns the TCP connection; `None` for a Unix socket.
    #[must_use]
    pub fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(socket) => Some(socket),
            #[cfg(unix)]
            Self::Unix(_) => None,
        }
    }

    /// Returns the remote address; `None` for a Unix socket.
    #[must_use]
    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.tcp()?.peer_addr().ok().map(unmapped)
    }

    /// Returns the local address; `None` for a Unix socket.
    #[must_use]
    pub fn local_address(&self) -> Option<SocketAddr> {
        self.tcp()?.local_addr().ok().map(unmapped)
    }

    /// Waits until there is something to read, or the other side has closed the connection.
    pub(crate) async fn readable(&self) -> io::Result<()> {
        match self {
            Self::Tcp(socket) => socket.readable().await,
            #[cfg(unix)]
            Self::Unix(socket) => socket.readable().await,
        }
    }

    /// Returns the TLS version at the start of a ClientHello that has already arrived. Newer versions are in an
    /// extension further behind.
    pub(crate) async fn first_version(&self) -> Option<u16> {
        /// Headers of the record and of the message in it, and the version.
        const LEN: usize = 5 + 4 + 2;
        let mut begin = [0; LEN];
        let len = self.tcp()?.peek(&mut begin).await.ok()?;
        let &[.., high, low] = begin.get(..len).filter(|read| read.len() == LEN)? else {
            return None;
        };
        Some(u16::from_be_bytes([high, low]))
    }

    /// Returns the remote address, to compare it with the names in a certificate; `None` for a Unix socket.
    pub(crate) fn origin(&self) -> io::Result<Option<IpAddr>> {
        self.tcp().map(|socket| Ok(unmapped(socket.peer_addr()?).ip())).transpose()
    }
}

impl From<TcpStream> for Socket {
    fn from(socket: TcpStream) -> Self {
        Self::Tcp(socket)
    }
}

#[cfg(unix)]
impl From<tokio::net::UnixStream> for Socket {
    fn from(socket: tokio::net::UnixStream) -> Self {
        Self::Unix(socket)
    }
}

/// Calls a method of the inner socket.
macro_rules! inner {
    ($self:expr, $socket:ident => $call:expr) => {
        match $self.get_mut() {
            Socket::Tcp($socket) => $call,
            #[cfg(unix)]
            Socket::Unix($socket) => $call,
        }
    };
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        inner!(self, socket => Pin::new(socket).poll_read(context, buffer))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        inner!(self, socket => Pin::new(socket).poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        inner!(self, socket => Pin::new(socket).poll_write_vectored(context, parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        inner!(self, socket => Pin::new(socket).poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        inner!(self, socket => Pin::new(socket).poll_shutdown(context))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Logs, certificates and lists of allowed addresses have IPv4 addresses as such.
    #[tokio::test]
    async fn socket_of_both_families_gives_ipv4_addresses_as_such() {
        // The kernel treats this address like `[::]`, but accepts only connections from this machine.
        let listener = TcpListener::bind("[::ffff:127.0.0.1]:0").await.unwrap();
        let address = ("127.0.0.1", listener.local_addr().unwrap().port());
        let client = TcpStream::connect(address).await.unwrap();
        let (accepted, seen) = listener.accept().await.unwrap();
        assert!(seen.is_ipv6());
        let socket = Socket::from(accepted);
        assert_eq!(socket.peer_address(), client.local_addr().ok());
        assert_eq!(socket.local_address(), client.peer_addr().ok());
        assert_eq!(socket.origin().unwrap(), Some([127, 0, 0, 1].into()));
        let linked = "[fe80::1%3]:7".parse().unwrap();
        assert_eq!(unmapped(linked), linked);
    }
}
