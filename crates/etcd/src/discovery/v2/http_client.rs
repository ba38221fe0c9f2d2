//! The HTTP requests of v2 discovery. Each has its own connection, since there are only a few.
//!
//! Follows a few redirects. Answers are limited in length. Only connecting has a time limit here; the caller limits the whole
//! request.
//!
//! Upstream: `client/v2/client.go` (3.5.30), which uses Go's HTTP library.

use std::time::Duration;

use bytes::Bytes;
use dial::Proxies;
use http::{HeaderMap, Method, Request, StatusCode, header};
use http_body_util::Full;
use httpclient::{BodyError, Connection, DialError, Dialled, Dialler, HeaderCase, read_body};
use tls::{Connector, Settings};

use super::url::HttpUrl;

/// Largest answer that is read: a directory of registrations.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// Time limit of connecting, including the tunnel of a proxy.
const DIAL_LIMIT: Duration = Duration::from_secs(30);
/// Redirects that are followed.
const REDIRECTS_MAX: usize = 10;

/// A request.
#[derive(Debug, Clone)]
pub(super) struct HttpRequest {
    pub(super) method: Method,
    pub(super) url: HttpUrl,
    /// The body: an encoded form.
    pub(super) form: Option<String>,
}

impl HttpRequest {
    fn build(&self) -> Result<Request<Full<Bytes>>, HttpError> {
        let Self { method, url, form } = self;
        let mut request = Request::builder()
            .method(method.clone())
            .uri(url.target())
            .header(header::HOST, url.authority());
        if let Some(login) = url.basic() {
            request = request.header(header::AUTHORIZATION, login);
        }
        if form.is_some() {
            request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let body = Full::new(Bytes::from(form.clone().unwrap_or_default()));
        request.body(body).map_err(|error| broken(&error))
    }
}

/// An answer with its whole body.
#[derive(Debug)]
pub(super) struct HttpResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HttpError {
    /// The server or the proxy cannot be reached, breaks the protocol, or redirects too often.
    #[error("{0}")]
    Broken(String),
    /// The answer is longer than any that discovery expects.
    #[error("client: response is longer than {ANSWER_BYTES_MAX} bytes")]
    TooLong,
}

/// Makes an error whose text includes the cause.
fn broken(error: &dyn std::error::Error) -> HttpError {
    HttpError::Broken(match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    })
}

/// The HTTP client, with the proxy that it uses, if any.
pub(super) struct HttpClient {
    /// Trusts the system's CA certificates.
    dialler: Dialler,
}

impl HttpClient {
    /// # Errors
    /// The system's CA certificates cannot be read.
    pub(super) fn new(proxies: Option<Proxies>) -> Result<Self, tls::Error> {
        let connector = Connector::new(&Settings::default(), &[])?;
        Ok(Self { dialler: Dialler { proxies, ..Dialler::new(DIAL_LIMIT, Some(connector)) } })
    }

    /// Sends a request and follows redirects.
    pub(super) async fn send(
        &self,
        mut http_request: HttpRequest,
    ) -> Result<HttpResponse, HttpError> {
        for _ in 0..=REDIRECTS_MAX {
            let answer = self.exchange(&http_request).await?;
            if !answer.status.is_redirection() {
                return Ok(answer);
            }
            let Some(location) = answer.headers.get(header::LOCATION) else {
                return Err(HttpError::Broken("location header not set".to_owned()));
            };
            let location = location.to_str().map_err(|error| broken(&error))?;
            // The new request has the name and password of the new URL, if any. The old ones must not go to another server.
            http_request.url = HttpUrl::parse(location).map_err(HttpError::Broken)?;
        }
        Err(HttpError::Broken("client: too many redirects".to_owned()))
    }

    async fn exchange(&self, http_request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let request = http_request.build()?;
        let dialled = self.connect(&http_request.url).await?;
        let connection =
            Connection::start(dialled, HeaderCase::Lower).await.map_err(|error| broken(&error))?;
        let response = connection.send(request).await.map_err(|error| broken(&error))?;
        let (head, body) = response.into_parts();
        let body = read_body(body, ANSWER_BYTES_MAX).await.map_err(|error| match error {
            BodyError::TooLong => HttpError::TooLong,
            BodyError::Http(error) => broken(&error),
        })?;
        Ok(HttpResponse { status: head.status, headers: head.headers, body })
    }

    /// Opens the connection for requests to that URL.
    async fn connect(&self, url: &HttpUrl) -> Result<Dialled, HttpError> {
        self.dialler.dial(url.server()).await.map_err(|failed| match failed {
            // This text includes its cause already.
            DialError::Tcp(error) => HttpError::Broken(error.to_string()),
            error @ (DialError::Unix { .. } | DialError::Handshake(_) | DialError::NoConnector) => {
                broken(&error)
            }
        })
    }
}
