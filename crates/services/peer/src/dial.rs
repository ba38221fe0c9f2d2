//! Dials other members. All connections to them are made here.
//!
//! If the environment names a proxy for a member, each new connection is preceded by a probe of its route (`dial::Proxies`).
//! A proxy that passes the probe may still reject or buffer other requests. [`is_refusal`] and [`Dialler::head_timeout`] detect that.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use dial::{Proxies, ProxyFailure, Unreachable};
use http::Response;
use httpclient::{Address, Dialled, Forwarding, HeaderCase, Probe, Proxy, Server};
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
    /// The host's name cannot be resolved, or no address of the host can be reached.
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
    /// The connection through a proxy failed or timed out.
    #[error(transparent)]
    Tunnel(httpclient::DialError),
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
    /// Neither the proxy nor a direct connection works.
    #[error("{direct} ({proxy})")]
    Proxy {
        /// The error of the direct connection.
        direct: Box<DialError>,
        /// The failure of the proxy.
        proxy: ProxyFailure,
    },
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
            Cause::Tunnel(_) | Cause::ProbeTimedOut => Self::Tunnel(error),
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
        let probe = Probe { response_timeout: self.timeouts.read, total_timeout: None };
        let dialler = httpclient::Dialler {
            connect_timeout: self.limit,
            tls: self.tls.clone(),
            tls_timeout: Some(self.timeouts.read),
            from: self.from,
            proxy: Proxy::Environment(self.proxies.clone(), Some(probe)),
        };
        let address = url.socket_path().map_or(Address::Tcp(url.host(), url.port()), Address::Unix);
        let server = Server { address, tls_name: url.is_secure().then(|| url.tls_name()) };
        let dialled = dialler.dial(server, |error| DialError::new(error, url)).await;
        dialled.map_err(|failed| match failed {
            Unreachable { direct, proxy: None } => direct,
            Unreachable { direct, proxy: Some(proxy) } => {
                DialError::Proxy { direct: Box::new(direct), proxy }
            }
        })
    }

    /// Connects and starts HTTP/1.1.
    pub(crate) async fn connect(&self, url: &Url) -> Result<Connection, DialError> {
        Ok(Connection::start(self.dial(url).await?, HEADER_CASE).await?)
    }

    /// Returns how long to wait for the head of a stream. A proxy that buffers responses never sends it, and the member's messages
    /// are lost meanwhile. So a proxy only gets the dial timeout.
    pub(crate) fn head_timeout(&self, forwarding: &Forwarding) -> Duration {
        let read = self.timeouts.read;
        if forwarding.has_proxy() { read.min(self.limit) } else { read }
    }
}

/// Returns true, and reports the proxy, if a response is the proxy's own error.
pub(crate) fn is_refusal<B>(forwarding: &Forwarding, response: &Response<B>) -> bool {
    let status = response.status().as_u16();
    let is_refusal = forwarding.has_proxy()
        && matches!(status, 403 | 405 | 407 | 411 | 413 | 501..=504)
        && !response.headers().contains_key("x-etcd-cluster-id");
    if is_refusal {
        forwarding.report_failure(&format!("status {status}"));
    }
    is_refusal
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
