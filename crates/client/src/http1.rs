//! Requests over HTTP/1.1, each on a connection of its own: a member's metrics, and the v2 API.

use std::time::Duration;

use bytes::Bytes;
use dial::{Protocol, Proxies, Route, Target};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tls::{Connector, Socket, Stream};
use tokio::net::UnixStream;

use crate::endpoint::{Address, Endpoint};

/// How long a member may take to respond to the probe of a route. Same as the read timeout between members.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A request.
#[derive(Clone, Debug, Default)]
pub struct HttpRequest {
    /// The method, such as `GET`.
    pub method: &'static str,
    /// Path and query.
    pub target: String,
    /// Headers. `Host` is added.
    pub headers: Vec<(&'static str, String)>,
    /// The body; may be empty.
    pub body: Vec<u8>,
}

/// The head of a response. Its body is still to be read.
#[derive(Debug)]
pub struct HttpResponse {
    response: http::Response<Incoming>,
    /// Keeps the connection open.
    _sender: SendRequest<Full<Bytes>>,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// The server cannot be reached, or the connection broke.
    #[error("{0}")]
    Connection(String),
    /// The request or the response is invalid, or TLS failed.
    #[error("{0}")]
    Invalid(String),
    /// The body is longer than the caller allows.
    #[error("the response is longer than {0} bytes")]
    TooLong(usize),
}

/// How to connect.
#[derive(Clone, Copy, Debug)]
pub struct HttpConnection<'a> {
    /// TLS, if the connection has it.
    pub tls: Option<&'a Connector>,
    /// The name that the server's certificate must have, if not that of the host.
    pub server_name: Option<&'a str>,
    /// Time limit of connecting.
    pub timeout: Duration,
}

/// Sends a request and waits for the head of the response. It follows no redirects.
///
/// # Errors
/// See [`HttpError`].
pub async fn send_http1(
    endpoint: &Endpoint,
    connection: HttpConnection<'_>,
    request: HttpRequest,
) -> Result<HttpResponse, HttpError> {
    let authority = endpoint.authority();
    let (stream, route) = connect(endpoint, &authority, connection).await?;
    let target = route.as_ref().map(|route| route.request_target(&request.target));
    let mut builder = http::Request::builder()
        .method(request.method)
        .uri(target.unwrap_or(request.target))
        .header(http::header::HOST, authority.as_str());
    if let Some(login) = route.as_ref().and_then(Route::proxy_authorization) {
        builder = builder.header(http::header::PROXY_AUTHORIZATION, login);
    }
    for (name, value) in request.headers {
        builder = builder.header(name, value);
    }
    let request = builder
        .body(Full::new(Bytes::from(request.body)))
        .map_err(|error| HttpError::Invalid(error.to_string()))?;
    let (mut sender, driver) = http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
    // An error of the connection also fails the request, which reports it.
    tokio::spawn(driver);
    let response = sender.send_request(request).await.map_err(broken)?;
    Ok(HttpResponse { response, _sender: sender })
}

impl HttpResponse {
    /// The status code.
    #[must_use]
    pub fn status(&self) -> u16 {
        self.response.status().as_u16()
    }

    /// The value of a header, if it is text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.response.headers().get(name)?.to_str().ok()
    }

    /// Reads the body.
    ///
    /// # Errors
    /// The connection breaks, or the body is longer than `bytes_max`.
    pub async fn body(self, bytes_max: usize) -> Result<Bytes, HttpError> {
        let body = Limited::new(self.response.into_body(), bytes_max).collect().await;
        let body = body.map_err(|error| {
            if error.is::<LengthLimitError>() {
                return HttpError::TooLong(bytes_max);
            }
            match error.downcast::<hyper::Error>() {
                Ok(error) => broken(*error),
                Err(error) => HttpError::Invalid(error.to_string()),
            }
        })?;
        Ok(body.to_bytes())
    }
}

/// Returns the route too, unless the endpoint is a Unix socket.
async fn connect(
    endpoint: &Endpoint,
    authority: &http::uri::Authority,
    connection: HttpConnection<'_>,
) -> Result<(Stream, Option<Route>), HttpError> {
    let host = authority.host().trim_matches(['[', ']']);
    let port = match &endpoint.address {
        Address::Unix(path) => {
            let socket = UnixStream::connect(path).await.map_err(|error| {
                let (path, reason) = (path.display(), gotext::system_error(&error));
                HttpError::Connection(format!("dial unix {path}: connect: {reason}"))
            })?;
            return Ok((secure(socket.into(), host, connection).await?, None));
        }
        Address::Tcp(address) => authority
            .port_u16()
            .ok_or_else(|| HttpError::Invalid(format!("no port in {address:?}")))?,
    };
    let protocol = if connection.tls.is_some() { Protocol::Https } else { Protocol::Http };
    let attempt = |route: Route| async move {
        if route.has_alternative() {
            let probe = async {
                let stream = open(&route, host, connection).await?;
                route.probe(stream, PROBE_TIMEOUT).await.map_err(unreachable)
            };
            // The TLS handshake has no limit of its own.
            let probed =
                tokio::time::timeout(connection.timeout.saturating_add(PROBE_TIMEOUT), probe).await;
            probed.map_err(|_| unreachable("i/o timeout"))??;
        }
        Ok((open(&route, host, connection).await?, Some(route)))
    };
    let target = Target { protocol, host: host.to_owned(), port };
    let dialled = Proxies::from_environment().dial(target, connection.timeout, attempt).await;
    dialled.map_err(|failed: dial::Unreachable<HttpError>| match failed.proxy {
        Some(_) => unreachable(failed),
        None => failed.direct,
    })
}

fn unreachable(error: impl ToString) -> HttpError {
    HttpError::Connection(error.to_string())
}

async fn open(
    route: &Route,
    host: &str,
    connection: HttpConnection<'_>,
) -> Result<Stream, HttpError> {
    let socket = route.connect(None, connection.timeout).await.map_err(unreachable)?;
    secure(socket.into(), host, connection).await
}

async fn secure(
    socket: Socket,
    host: &str,
    connection: HttpConnection<'_>,
) -> Result<Stream, HttpError> {
    match connection.tls {
        None => Ok(Stream::Plain(socket)),
        Some(connector) => connector
            .connect(socket, connection.server_name.unwrap_or(host))
            .await
            .map_err(|error| HttpError::Invalid(gotext::system_error(&error))),
    }
}

/// Sorts an error of the HTTP library, and gives it Go's text if the server closed the connection.
fn broken(error: hyper::Error) -> HttpError {
    if error.is_incomplete_message() {
        return HttpError::Invalid("EOF".to_owned());
    }
    let source = std::error::Error::source(&error);
    match source.and_then(|source| source.downcast_ref::<std::io::Error>()) {
        Some(source) => HttpError::Connection(gotext::system_error(source)),
        None => HttpError::Invalid(match source {
            Some(source) => format!("{error}: {source}"),
            None => error.to_string(),
        }),
    }
}
