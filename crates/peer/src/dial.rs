//! Dials other members. All connections to them are made here.
//!
//! If the environment names a proxy for a member, each new connection is preceded by a probe of its route (`dial::Proxies`).
//! A proxy that passes the probe may still reject or buffer other requests. The caller reports that through `Forwarding`.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use axum::body::Body;
use dial::{Protocol, Proxies, ProxyFailure, Route, Target, Unreachable};
use http::{HeaderValue, Request, Response, header};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serving::socket;
use tls::Connector;
use tokio::net::UnixStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{Timeouts, Url, UrlError};

/// How long to wait for a closed connection to report why it ended. An orderly shutdown takes a moment.
const CAUSE_LIMIT: Duration = Duration::from_secs(1);

/// The connection below HTTP, with or without TLS.
pub(crate) type Socket = tls::Stream;

/// Must be polled for requests to make progress.
pub(crate) type Driver = http1::Connection<TokioIo<Socket>, Body>;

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

    pub(crate) async fn dial(&self, url: &Url) -> Result<(Socket, Forwarding), DialError> {
        if let Some(path) = url.socket_path() {
            let failed = |source| DialError::Unix { path: path.display().to_string(), source };
            let socket = UnixStream::connect(path).await.map_err(failed)?;
            return Ok((self.secure(socket.into(), url).await?, Forwarding(None)));
        }
        let protocol = if url.is_secure() { Protocol::Https } else { Protocol::Http };
        let target = Target { protocol, host: url.host().to_owned(), port: url.port() };
        let attempt = |route: Route| async move {
            if route.has_alternative() {
                route.probe(self.open(&route, url).await?, self.timeouts.read).await?;
            }
            let socket = self.open(&route, url).await?;
            Ok::<_, DialError>((socket, Forwarding(route.is_forwarded().then_some(route))))
        };
        self.proxies.dial(target, self.limit, attempt).await.map_err(|failed| match failed {
            Unreachable { direct, proxy: None } => direct,
            Unreachable { direct, proxy: Some(proxy) } => {
                DialError::Proxy { direct: Box::new(direct), proxy }
            }
        })
    }

    async fn open(&self, route: &Route, url: &Url) -> Result<Socket, DialError> {
        let socket = route.connect(self.from, self.limit).await?;
        socket::set_up(&socket);
        self.secure(socket.into(), url).await
    }

    /// Performs the TLS handshake if the URL requires it.
    async fn secure(&self, socket: tls::Socket, url: &Url) -> Result<Socket, DialError> {
        if !url.is_secure() {
            return Ok(Socket::Plain(socket));
        }
        let Some(connector) = &self.tls else {
            return Err(DialError::NotSecured { address: address_of(url) });
        };
        timeout(self.timeouts.read, connector.connect(socket, url.tls_name()))
            .await
            .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout")))
            .map_err(|source| DialError::Handshake { address: address_of(url), source })
    }

    /// Connects and starts HTTP/1.1. The caller must poll the driver.
    pub(crate) async fn connect(
        &self,
        url: &Url,
    ) -> Result<(http1::SendRequest<Body>, Driver, Forwarding), DialError> {
        let (socket, forwarding) = self.dial(url).await?;
        let (sender, driver) = start_http(socket).await?;
        Ok((sender, driver, forwarding))
    }
}

/// Starts HTTP/1.1 on a dialled connection.
pub(crate) async fn start_http(
    socket: Socket,
) -> Result<(http1::SendRequest<Body>, Driver), DialError> {
    Ok(http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(socket)).await?)
}

/// The proxy that reads and forwards the requests of a connection, if there is one. A tunnel does not count.
#[derive(Debug)]
pub(crate) struct Forwarding(Option<Route>);

impl Forwarding {
    /// Gives a request the form that this connection needs. The request may have been prepared for another connection before.
    pub(crate) fn prepare(&self, request: &mut Request<Body>) -> Result<(), http::Error> {
        if self.0.is_none() && request.uri().scheme().is_none() {
            return Ok(());
        }
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let target =
            self.0.as_ref().map_or_else(|| path.to_owned(), |route| route.request_target(path));
        *request.uri_mut() = target.parse()?;
        request.headers_mut().remove(header::PROXY_AUTHORIZATION);
        if let Some(login) = self.0.as_ref().and_then(Route::proxy_authorization) {
            let mut login = HeaderValue::from_str(login)?;
            login.set_sensitive(true);
            request.headers_mut().insert(header::PROXY_AUTHORIZATION, login);
        }
        Ok(())
    }

    /// Returns true, and reports the proxy, if a response is the proxy's own error.
    pub(crate) fn is_refusal<B>(&self, response: &Response<B>) -> bool {
        let status = response.status().as_u16();
        let is_refusal = self.0.is_some()
            && matches!(status, 403 | 405 | 407 | 411 | 413 | 501..=504)
            && !response.headers().contains_key("x-etcd-cluster-id");
        if is_refusal {
            self.report_failure(&format!("status {status}"));
        }
        is_refusal
    }

    /// Returns how long to wait for the head of a stream. A proxy that buffers responses never sends it, and the member's messages
    /// are lost meanwhile. So a proxy only gets the dial timeout.
    pub(crate) fn head_timeout(&self, dialler: &Dialler) -> Duration {
        let read = dialler.timeouts.read;
        if self.0.is_some() { read.min(dialler.limit) } else { read }
    }

    /// Makes the next connection to this member prefer the direct route.
    pub(crate) fn report_failure(&self, reason: &str) {
        if let Some(route) = &self.0 {
            route.report_failure(reason);
        }
    }
}

/// A connection that is used for several requests in turn.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) sender: http1::SendRequest<Body>,
    pub(crate) forwarding: Forwarding,
    /// False after an error response of the proxy, so that the next request chooses its route again.
    pub(crate) is_reusable: bool,
    /// Task that drives the connection until this is dropped. `None` after [`Connection::cause`] has used it.
    driver: Option<JoinHandle<Result<(), hyper::Error>>>,
}

/// Reasons why a request on a connection failed.
#[derive(Debug)]
pub(crate) enum Broken {
    /// An error on the connection.
    Error(hyper::Error),
    /// The peer closed the connection.
    Closed,
}

/// Returns true if a request's error only says that the connection has ended, not why.
pub(crate) fn hides_cause(error: &hyper::Error) -> bool {
    error.is_canceled() || error.is_closed()
}

impl Connection {
    /// Connects to a member.
    pub(crate) async fn open(url: &Url, dialler: &Dialler) -> Result<Self, DialError> {
        let (sender, driver, forwarding) = dialler.connect(url).await?;
        Ok(Self { sender, forwarding, is_reusable: true, driver: Some(tokio::spawn(driver)) })
    }

    /// Finds out why a request failed. If the connection ended before the request, only its driver knows the reason.
    pub(crate) async fn cause(&mut self, told: hyper::Error) -> Broken {
        if !hides_cause(&told) {
            return Broken::Error(told);
        }
        let Some(driver) = self.driver.take() else { return Broken::Error(told) };
        let stopping = driver.abort_handle();
        match timeout(CAUSE_LIMIT, driver).await {
            // If the connection is closed before the first response, hyper reports an incomplete message.
            Ok(Ok(Err(cause))) if cause.is_incomplete_message() => Broken::Closed,
            Ok(Ok(Ok(()))) => Broken::Closed,
            Ok(Ok(Err(cause))) => Broken::Error(cause),
            Ok(Err(_)) => Broken::Error(told),
            Err(_) => {
                stopping.abort();
                Broken::Error(told)
            }
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(driver) = &self.driver {
            driver.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::CallError;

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
    async fn peer_request_reports_why_its_connection_ended() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let dialler = Dialler::new(Duration::from_secs(10), None);
        for (resets, expected) in [(true, "Connection reset by peer"), (false, "EOF")] {
            let (opened, accepted) =
                tokio::join!(Connection::open(&url, &dialler), listener.accept());
            let accepted = accepted.unwrap().0;
            if resets {
                accepted.set_zero_linger().unwrap();
            }
            drop(accepted);
            let mut connection = opened.unwrap();
            let told = loop {
                match connection.sender.ready().await {
                    Ok(()) => tokio::task::yield_now().await,
                    Err(told) => break told,
                }
            };
            assert!(hides_cause(&told), "{told:?}");
            let cause = CallError::from(connection.cause(told).await).to_string();
            assert!(cause.starts_with(expected), "{cause}");
        }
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
        assert!(dialled.unwrap().0.is_secure() && accepted.is_ok());
    }
}
