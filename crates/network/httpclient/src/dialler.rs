//! Opens the connection below HTTP: a TCP or Unix socket, through a proxy if there is one, then TLS.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dial::{Protocol, Proxies, Target, socket};
use tls::{Connector, Socket, Stream};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::Forwarding;

/// The settings for new connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Dialler {
    /// Time to look up a host and connect to it, without the TLS handshake.
    pub connect_timeout: Duration,
    /// The trusted CAs and the client certificate, for servers that use TLS.
    pub tls: Option<Connector>,
    /// Time for the TLS handshake, if it is to be shorter than [`tls::HANDSHAKE_LIMIT`].
    pub tls_timeout: Option<Duration>,
    /// The local address; the system chooses it if `None`.
    pub from: Option<IpAddr>,
    /// The proxies for TCP connections. With `None`, connections are direct, whatever the environment says.
    pub proxies: Option<Proxies>,
}

/// A server to connect to.
#[derive(Debug, Clone, Copy)]
pub struct Server<'a> {
    /// Where the server listens.
    pub address: Address<'a>,
    /// The name that its certificate must have; `None` for a connection without TLS.
    pub tls_name: Option<&'a str>,
}

/// The address of a server.
#[derive(Debug, Clone, Copy)]
pub enum Address<'a> {
    /// A host, which is a name or an IP address without brackets, and a port.
    Tcp(&'a str, u16),
    /// The path of a Unix socket.
    Unix(&'a Path),
}

/// A connection on which nothing has been sent yet.
#[derive(Debug)]
pub struct Dialled {
    /// The socket, with TLS if the server uses it.
    pub stream: Stream,
    /// The proxy that will read the requests, if any.
    pub forwarding: Forwarding,
}

/// Reasons why there is no connection to a server.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The host or its proxy cannot be resolved or reached.
    #[error(transparent)]
    Tcp(#[from] dial::DialError),
    /// The Unix socket cannot be reached.
    #[error("dial unix {}: connect: {}", path.display(), gotext::system_error(source))]
    Unix {
        /// Path of the socket.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The TLS handshake failed.
    #[error(transparent)]
    Handshake(io::Error),
    /// The server uses TLS, but [`Dialler::tls`] is `None`.
    #[error("no certificates")]
    NoConnector,
}

impl Dialler {
    /// Creates a dialler that connects directly.
    #[must_use]
    pub fn new(connect_timeout: Duration, tls: Option<Connector>) -> Self {
        Self { connect_timeout, tls, tls_timeout: None, from: None, proxies: None }
    }

    /// Connects to a server.
    ///
    /// # Errors
    /// See [`DialError`].
    pub async fn dial(&self, server: Server<'_>) -> Result<Dialled, DialError> {
        let stream = match (server.address, &self.proxies) {
            (Address::Unix(path), _) => self.open_unix(path, server).await?,
            (Address::Tcp(host, port), None) => {
                let connecting = dial::connect_from(self.from, host, port, self.connect_timeout);
                self.open_tcp(connecting, server).await?
            }
            (Address::Tcp(host, port), Some(proxies)) => {
                let route = proxies.route(server.target(host, port))?;
                let connecting = route.connect(self.from, self.connect_timeout);
                let stream = self.open_tcp(connecting, server).await?;
                return Ok(Dialled { stream, forwarding: Forwarding::new(route) });
            }
        };
        Ok(Dialled { stream, forwarding: Forwarding::default() })
    }

    async fn open_tcp(
        &self,
        connecting: impl Future<Output = Result<TcpStream, dial::DialError>>,
        server: Server<'_>,
    ) -> Result<Stream, DialError> {
        let stream = connecting.await?;
        socket::set_up(&stream);
        self.secure(stream.into(), server).await
    }

    async fn open_unix(&self, path: &Path, server: Server<'_>) -> Result<Stream, DialError> {
        let failed = |source| DialError::Unix { path: path.to_owned(), source };
        self.secure(Socket::connect_unix(path).await.map_err(failed)?, server).await
    }

    /// Performs the TLS handshake if the server uses TLS.
    async fn secure(&self, socket: Socket, server: Server<'_>) -> Result<Stream, DialError> {
        let Some(name) = server.tls_name else { return Ok(Stream::Plain(socket)) };
        let connector = self.tls.as_ref().ok_or(DialError::NoConnector)?;
        within(self.tls_timeout, connector.connect(socket, name))
            .await
            .unwrap_or_else(|| Err(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout")))
            .map_err(DialError::Handshake)
    }
}

impl Server<'_> {
    fn target(&self, host: &str, port: u16) -> Target {
        let protocol = if self.tls_name.is_some() { Protocol::Https } else { Protocol::Http };
        Target { protocol, host: host.to_owned(), port }
    }
}

/// Returns `None` if there is a limit and the future exceeds it.
async fn within<T>(limit: Option<Duration>, future: impl Future<Output = T>) -> Option<T> {
    timeout(limit.unwrap_or(Duration::MAX), future).await.ok()
}
