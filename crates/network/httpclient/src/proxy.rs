//! The choice of a proxy, and the form that requests need on their way through it.

use std::io;

use dial::{Protocol, Proxies, Route, Target};
use http::{HeaderValue, Request, header};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::{DialError, Dialler};

/// Largest head of a proxy's response to `CONNECT`.
const TUNNEL_HEAD_BYTES_MAX: usize = 8 * 1024;

/// The proxy that a [`Dialler`] uses.
#[derive(Debug, Clone)]
pub enum Proxy {
    /// Connections are direct, whatever the environment says.
    None,
    /// The proxies of `HTTP_PROXY` and `HTTPS_PROXY`.
    Environment(Proxies),
    /// A tunnel through this proxy.
    Tunnel(Tunnel),
}

/// A proxy that opens tunnels. It is reached without TLS.
#[derive(Debug, Clone)]
pub struct Tunnel {
    /// A name, or an IP address without brackets.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// The value of `Proxy-Authorization`. Mark it as sensitive, so that `Debug` omits it.
    pub authorization: Option<HeaderValue>,
}

impl Tunnel {
    /// Connects to the proxy and requests a tunnel. Each of the two steps has the dialler's connect timeout.
    pub(crate) async fn open(
        &self,
        dialler: &Dialler,
        target: Target,
    ) -> Result<TcpStream, DialError> {
        let failed = |text: String| DialError::Tunnel(io::Error::other(text));
        let limit = dialler.connect_timeout;
        let mut stream = dial::connect_from(dialler.from, &self.host, self.port, limit).await?;
        let login =
            self.authorization.as_ref().map(|login| String::from_utf8_lossy(login.as_bytes()));
        let request =
            dial::request_tunnel(&mut stream, &target, login.as_deref(), TUNNEL_HEAD_BYTES_MAX);
        let head = match timeout(limit, request).await {
            Ok(Ok(head)) => head,
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(failed("the proxy's response to CONNECT is too long".to_owned()));
            }
            Ok(Err(error)) => return Err(DialError::Tunnel(error)),
            Err(_) => {
                let proxy =
                    Target { protocol: Protocol::Http, host: self.host.clone(), port: self.port };
                return Err(failed(format!("proxyconnect tcp {proxy}: i/o timeout")));
            }
        };
        let head = String::from_utf8_lossy(&head);
        let line = head.lines().next().unwrap_or_default();
        let status = line.split_once(' ').map_or("", |(_, status)| status);
        if line.starts_with("HTTP/1.") && status.starts_with('2') {
            return Ok(stream);
        }
        // Go reports the status without its number.
        Err(failed(status.split_once(' ').map_or(status, |(_, reason)| reason).to_owned()))
    }
}

/// The proxy that reads and forwards the requests of a connection, if there is one. A tunnel does not count.
#[derive(Debug, Default)]
pub struct Forwarding(Option<Route>);

impl Forwarding {
    pub(crate) fn new(route: Route) -> Self {
        Self(route.is_forwarded().then_some(route))
    }

    /// Returns true if a proxy forwards the requests. A response may then be the proxy's own.
    #[must_use]
    pub fn has_proxy(&self) -> bool {
        self.0.is_some()
    }

    /// Gives a request the form that this connection needs. The request may have been prepared for another connection before.
    ///
    /// # Errors
    /// The URL or the proxy's credentials are not valid in HTTP.
    pub fn prepare<B>(&self, request: &mut Request<B>) -> Result<(), http::Error> {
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
}
