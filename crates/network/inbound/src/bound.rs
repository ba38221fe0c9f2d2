//! Binds the sockets of all listeners: of members, of the gRPC proxy and of the TCP gateway.
//!
//! As in Go, a listener without a specific address (`0.0.0.0`, `[::]`, or no host at all) accepts both IPv4 and IPv6
//! connections, with one IPv6 socket. The kernel then gives the addresses of IPv4 clients as IPv6 addresses
//! (`::ffff:127.0.0.1`); [`Socket::peer_address`] converts them back.
//!
//! Upstream: Go's `net/ipsock_posix.go` and `net/sock_linux.go` (1.26).

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::task::{Context, Poll, ready};

use rustix::net::sockopt;
use tls::Socket;
use tokio::net::{TcpListener, TcpSocket, UnixListener};

use crate::socket;

/// Connections that the kernel queues until they are accepted. It lowers the number to its own limit, `net.core.somaxconn`,
/// which is what Go asks for.
const BACKLOG: u32 = i32::MAX.cast_unsigned();

/// Options of a TCP listener.
#[derive(Debug, Clone, Copy, Default)]
pub struct ListenOptions {
    /// Lets other sockets listen on the same port (`SO_REUSEPORT`).
    pub reuse_port: bool,
    /// Accepts only IPv4 connections on `0.0.0.0`.
    pub ipv4_only: bool,
}

/// A bound socket that accepts connections.
#[derive(Debug)]
pub enum BoundSocket {
    /// A TCP port.
    Tcp(TcpListener),
    /// A Unix socket.
    Unix(UnixSocket),
}

/// A bound Unix socket. Dropping this removes its file.
#[derive(Debug)]
pub struct UnixSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // The file may already be gone. If it stays, the next listener removes it.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl From<TcpListener> for BoundSocket {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl BoundSocket {
    /// Binds a Unix socket. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// The socket cannot be bound, for example because there is a file of another type.
    pub fn bind_unix(path: &Path) -> io::Result<Self> {
        // A killed process leaves its socket behind. Files of any other type are kept.
        if std::fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket()) {
            std::fs::remove_file(path)?;
        }
        let socket = tokio::net::UnixSocket::new_stream()?;
        socket.bind(path)?;
        let listener = socket.listen(BACKLOG)?;
        Ok(Self::Unix(UnixSocket { listener, path: path.to_owned() }))
    }

    /// Accepts a connection, and sets its options.
    ///
    /// # Errors
    /// As for [`TcpListener::accept`]. Later calls may succeed.
    pub async fn accept(&self) -> io::Result<Socket> {
        std::future::poll_fn(|context| self.poll_accept(context)).await
    }

    /// The same as [`Self::accept`], as a poll function.
    ///
    /// # Errors
    /// The same.
    pub fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<Socket>> {
        Poll::Ready(Ok(match self {
            Self::Tcp(listener) => {
                let (accepted, _) = ready!(listener.poll_accept(context))?;
                socket::set_up(&accepted);
                accepted.into()
            }
            // Unix sockets need no options.
            Self::Unix(UnixSocket { listener, .. }) => {
                ready!(listener.poll_accept(context))?.0.into()
            }
        }))
    }
}

/// Binds a TCP port. `host` is an IP address or a name; an empty one stands for all addresses. Must be called on a tokio
/// runtime.
///
/// # Errors
/// The host has no address, or the port cannot be bound.
pub async fn bind_tcp(host: &str, port: u16, options: ListenOptions) -> io::Result<TcpListener> {
    let address = if host.is_empty() {
        (Ipv4Addr::UNSPECIFIED, port).into()
    } else {
        // If a name has several addresses, this prefers IPv4, as Go does.
        let addresses = dial::resolve(host, port).await.map_err(io::Error::other)?;
        let Some(first) = addresses.first() else {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the host has no address"));
        };
        tls::unmapped(*first)
    };
    let (socket, address) = listening_socket(address, options.ipv4_only, TcpSocket::new_v6)?;
    // Connections of a previous process may still be in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    if options.reuse_port {
        socket.set_reuseport(true)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Creates a socket to listen on this address, and returns it with the address to bind. For `0.0.0.0` that is `[::]`, unless
/// the system has no IPv6.
fn listening_socket(
    address: SocketAddr,
    ipv4_only: bool,
    new_v6: impl Fn() -> io::Result<TcpSocket>,
) -> io::Result<(TcpSocket, SocketAddr)> {
    let new_v6 = || {
        let socket = new_v6()?;
        // The default depends on the system (`net.ipv6.bindv6only`).
        sockopt::set_ipv6_v6only(&socket, false)?;
        Ok::<_, io::Error>(socket)
    };
    match address {
        SocketAddr::V6(_) => Ok((new_v6()?, address)),
        SocketAddr::V4(v4) if v4.ip().is_unspecified() && !ipv4_only => match new_v6() {
            Ok(socket) => Ok((socket, (Ipv6Addr::UNSPECIFIED, v4.port()).into())),
            Err(_) => Ok((TcpSocket::new_v4()?, address)),
        },
        SocketAddr::V4(_) => Ok((TcpSocket::new_v4()?, address)),
    }
}

/// Returns why an address cannot be bound, with Go's text, since people and scripts search for it.
#[must_use]
pub fn bind_error(error: &io::Error) -> String {
    let known = [
        (io::ErrorKind::AddrInUse, "bind: address already in use"),
        (io::ErrorKind::AddrNotAvailable, "bind: cannot assign requested address"),
        (io::ErrorKind::PermissionDenied, "bind: permission denied"),
    ];
    let found = known.iter().find(|(kind, _)| *kind == error.kind());
    found.map_or_else(|| error.to_string(), |(_, text)| (*text).to_owned())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    use tokio::net::{TcpStream, UnixStream};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn listener_of_an_unspecified_address_is_for_both_families() {
        let anywhere: SocketAddr = "[::]:7".parse().unwrap();
        for address in ["0.0.0.0:7", "[::]:7"] {
            let (socket, bound) =
                listening_socket(address.parse().unwrap(), false, TcpSocket::new_v6).unwrap();
            assert_eq!(bound, anywhere, "{address}");
            assert!(!sockopt::ipv6_v6only(&socket).unwrap(), "{address}");
        }
        for (address, ipv4_only) in
            [("0.0.0.0:7", true), ("127.0.0.1:7", false), ("[::1]:7", false)]
        {
            let address = address.parse().unwrap();
            let (_, bound) = listening_socket(address, ipv4_only, TcpSocket::new_v6).unwrap();
            assert_eq!(bound, address);
        }
    }

    #[tokio::test]
    async fn listener_uses_ipv4_where_the_system_has_no_ipv6() {
        let no_ipv6 = || Err(rustix::io::Errno::AFNOSUPPORT.into());
        let anywhere = "0.0.0.0:7".parse().unwrap();
        let (_, bound) = listening_socket(anywhere, false, no_ipv6).unwrap();
        assert_eq!(bound, anywhere);
        // Go refuses it, too.
        assert!(listening_socket("[::]:7".parse().unwrap(), false, no_ipv6).is_err());
    }

    /// The listeners had a backlog of 1024, whatever the system allows.
    #[tokio::test]
    async fn listener_backlog_is_the_limit_of_the_system() {
        let limit = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let connections = limit.trim().parse::<usize>().unwrap().min(1100);
        // Each connection is a descriptor.
        let descriptors = getrlimit(Resource::Nofile);
        let raised = Rlimit { current: descriptors.maximum, ..descriptors };
        setrlimit(Resource::Nofile, raised).unwrap();

        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let tcp = bind_tcp("127.0.0.1", 0, ListenOptions::default()).await.unwrap();
        let _unix = BoundSocket::bind_unix(&path).unwrap();
        let (mut waiting, mut waiting_at_path) = (Vec::new(), Vec::new());
        for number in 0..connections {
            let connected = TcpStream::connect(tcp.local_addr().unwrap());
            let connected = timeout(Duration::from_secs(30), connected).await;
            waiting
                .push(connected.unwrap_or_else(|_| panic!("{number} connections wait")).unwrap());
            waiting_at_path.push(UnixStream::connect(&path).await.unwrap());
        }
    }
}
