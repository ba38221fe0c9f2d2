//! Dials other members. All connections to them are made here.
//!
//! A connection goes through the proxy that the environment names for the member (`dial::Proxies`), as in etcd.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use dial::Proxies;
use httpclient::{Address, Dialled, HeaderCase, Server};
use tls::Connector;

use super::{Timeouts, Url, UrlError};

/// Requests between members look like etcd's.
pub(crate) const HEADER_CASE: HeaderCase = HeaderCase::Title;

/// A connection to a member that is used for several requests in turn.
pub(crate) type Connection = httpclient::Connection<axum::body::Body>;

/// Reasons why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The URL cannot be dialled.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// The host's name cannot be resolved, no address of the host can be reached, or its proxy fails.
    #[error(transparent)]
    Tcp(#[from] dial::DialError),
    /// The Unix socket cannot be reached.
    #[error("dial unix {path}: connect: {}", gotext::system_error(source))]
    Unix {
        /// Path of the socket.
        path: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The TLS handshake failed.
    #[error("dial tcp {address}: TLS handshake: {source}")]
    Handshake {
        /// `host:port`.
        address: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The URL needs TLS, but this member has neither certificates nor authorities for peer connections.
    #[error(
        "dial tcp {address}: TLS is not set up for members (--peer-trusted-ca-file, --peer-cert-file)"
    )]
    NotSecured {
        /// `host:port`.
        address: String,
    },
    /// The HTTP connection could not be set up.
    #[error("{}", super::innermost(.0))]
    Http(#[from] hyper::Error),
}

impl DialError {
    /// Returns true if the member's machine has answered that nothing listens at the address.
    pub(crate) fn is_connection_refused(&self) -> bool {
        matches!(self, Self::Tcp(dial::DialError::Connect { source, .. }) | Self::Unix { source, .. }
            if source.kind() == io::ErrorKind::ConnectionRefused)
    }

    fn new(error: httpclient::DialError, url: &Url) -> Self {
        use httpclient::DialError as Cause;
        match error {
            Cause::Handshake(source) => Self::Handshake { address: address_of(url), source },
            Cause::NoConnector => Self::NotSecured { address: address_of(url) },
            Cause::Tcp(error) => Self::Tcp(error),
            Cause::Unix { path, source } => Self::Unix { path: path.display().to_string(), source },
        }
    }
}

/// Returns `host:port` of a URL, with brackets around an IPv6 address.
pub(crate) fn address_of(url: &Url) -> String {
    match url.host().contains(':') {
        true => format!("[{}]:{}", url.host(), url.port()),
        false => format!("{}:{}", url.host(), url.port()),
    }
}

/// Connects to members, with TLS if their URL requires it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Dialler {
    limit: Duration,
    pub(crate) tls: Option<Connector>,
    /// Local address of outgoing connections; the system chooses it if `None`.
    from: Option<IpAddr>,
    pub(crate) timeouts: Timeouts,
    pub(crate) proxies: Proxies,
}

impl Dialler {
    /// `limit` is the time to look up a host and connect to it, without the TLS handshake.
    #[must_use]
    pub fn new(limit: Duration, tls: Option<Connector>) -> Self {
        Self {
            limit,
            tls,
            from: None,
            timeouts: Timeouts::DEFAULT,
            proxies: Proxies::from_environment(),
        }
    }

    /// Sets the local address of outgoing connections.
    #[must_use]
    pub fn coming_from(self, from: Option<IpAddr>) -> Self {
        Self { from, ..self }
    }

    /// Sets the timeouts of outgoing connections.
    #[must_use]
    pub fn with_timeouts(self, timeouts: Timeouts) -> Self {
        Self { timeouts, ..self }
    }

    pub(crate) async fn dial(&self, url: &Url) -> Result<Dialled, DialError> {
        let dialler = httpclient::Dialler {
            connect_timeout: self.limit,
            tls: self.tls.clone(),
            tls_timeout: Some(self.timeouts.read),
            from: self.from,
            proxies: Some(self.proxies.clone()),
        };
        let address = url.socket_path().map_or(Address::Tcp(url.host(), url.port()), Address::Unix);
        let server = Server { address, tls_name: url.is_secure().then(|| url.tls_name()) };
        dialler.dial(server).await.map_err(|error| DialError::new(error, url))
    }

    /// Connects and starts HTTP/1.1.
    pub(crate) async fn connect(&self, url: &Url) -> Result<Connection, DialError> {
        Ok(Connection::start(self.dial(url).await?, HEADER_CASE).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn peer_connection_uses_the_configured_local_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        for from in [None, Some(IpAddr::from([127, 0, 0, 2]))] {
            let dialler = Dialler::new(Duration::from_secs(10), None).coming_from(from);
            let (dialled, accepted) = tokio::join!(dialler.dial(&url), listener.accept());
            dialled.unwrap();
            let expected = from.unwrap_or(IpAddr::from([127, 0, 0, 1]));
            assert_eq!(accepted.unwrap().1.ip(), expected);
        }
        // An IPv4 address cannot be reached from an IPv6 address.
        let dialler = Dialler::new(Duration::from_secs(10), None)
            .coming_from(Some(std::net::Ipv6Addr::LOCALHOST.into()));
        assert!(matches!(dialler.dial(&url).await, Err(DialError::Tcp(_))));
    }

    #[tokio::test]
    async fn peer_connection_uses_tls_over_a_unix_socket() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("m1:2380");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        let pair = tls::generate(folder.path(), &["m1".to_owned()], 1).unwrap().pair;
        let trusted_ca = Some(pair.certificate.clone());
        let trusting = tls::Settings { trusted_ca, ..tls::Settings::default() };
        let serving = tls::Settings { pair: Some(pair), ..tls::Settings::default() };
        let acceptor = tls::Acceptor::new(&serving, &[]).unwrap();
        let connector = Connector::new(&trusting, &[]).unwrap();
        let dialler = Dialler::new(Duration::from_secs(10), Some(connector));
        let url = Url::parse(&format!("unixs://{}", path.display())).unwrap();
        let accepting = async { acceptor.accept(listener.accept().await.unwrap().0).await };
        let (dialled, accepted) = tokio::join!(dialler.dial(&url), accepting);
        assert!(dialled.unwrap().stream.is_secure() && accepted.is_ok());
    }
}
