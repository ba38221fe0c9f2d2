//! Requests over HTTP/1.1, each on a connection of its own: a member's metrics, and the v2 API.

use std::time::Duration;

use bytes::Bytes;
use dial::Proxies;
use http_body_util::Full;
use httpclient::{
    BodyError, Connection, DialError, Dialled, Dialler, HeaderCase, ResponseBody, SendError,
    Server, read_body,
};
use tls::Connector;

use crate::endpoint::{Address, Endpoint};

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
    response: http::Response<ResponseBody>,
    /// The validity of the server's certificate.
    pub(crate) certificate: Option<tls::Validity>,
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
    let dialled = connect(endpoint, &authority, connection).await?;
    let certificate = tls::Validity::of_server(&dialled.stream);
    let mut builder = http::Request::builder()
        .method(request.method)
        .uri(request.target)
        .header(http::header::HOST, authority.as_str());
    for (name, value) in request.headers {
        builder = builder.header(name, value);
    }
    let request = builder
        .body(Full::new(Bytes::from(request.body)))
        .map_err(|error| HttpError::Invalid(error.to_string()))?;
    let connection = Connection::start(dialled, HeaderCase::Lower).await.map_err(broken)?;
    match connection.send(request).await {
        Ok(response) => Ok(HttpResponse { response, certificate }),
        Err(SendError::Http(error)) => Err(broken(error)),
        Err(error @ (SendError::Request(_) | SendError::Closed)) => {
            Err(HttpError::Invalid(error.to_string()))
        }
    }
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
        read_body(self.response.into_body(), bytes_max).await.map_err(|error| match error {
            BodyError::TooLong => HttpError::TooLong(bytes_max),
            BodyError::Http(error) => broken(error),
        })
    }
}

async fn connect(
    endpoint: &Endpoint,
    authority: &http::uri::Authority,
    connection: HttpConnection<'_>,
) -> Result<Dialled, HttpError> {
    let host = authority.host().trim_matches(['[', ']']);
    let address = match (&endpoint.address, authority.port_u16()) {
        (Address::Unix(path), _) => httpclient::Address::Unix(path),
        (Address::Tcp(_), Some(port)) => httpclient::Address::Tcp(host, port),
        (Address::Tcp(address), None) => {
            return Err(HttpError::Invalid(format!("no port in {address:?}")));
        }
    };
    let tls_name = connection.tls.map(|_| connection.server_name.unwrap_or(host));
    let dialler = Dialler {
        proxies: Some(Proxies::from_environment()),
        ..Dialler::new(connection.timeout, connection.tls.cloned())
    };
    dialler.dial(Server { address, tls_name }).await.map_err(dial_error)
}

fn dial_error(error: DialError) -> HttpError {
    if let DialError::Handshake(source) = &error {
        return HttpError::Invalid(gotext::system_error(source));
    }
    HttpError::Connection(error.to_string())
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
