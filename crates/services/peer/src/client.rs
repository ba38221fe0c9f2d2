//! HTTP client for single requests to other members' peer URLs. Keeps connections open for a while.
//!
//! Clients can cause any number of requests, so a [`Reserve`] of file descriptors can limit the connections, idle ones included.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use axum::body::Body;
use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use httpclient::{BodyError, SendError, read_body};
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use ids::ClusterId;
use inbound::descriptors::{Permit, Reserve};
use locks::Mutex;
use tokio::time::timeout;

use super::dial::{Connection, DialError, Dialler, address_of};
use super::{CLUSTER_ID, Url, UrlError, cluster_header, id_header};

/// Largest accepted response. Responses are small: a list of members, or a status.
const ANSWER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Idle connections kept for each URL; a Go leader needs one for each concurrent keep-alive.
const IDLE_MAX: usize = 64;
/// How long an idle connection is kept. Members close connections after 5 s without a request, and a new request must not run
/// into that. Longer than the prober's interval, so that it need not dial for each probe.
const IDLE_FOR: Duration = Duration::from_millis(4500);

/// Sends requests to any member. All users share a single client.
#[derive(Debug)]
pub struct PeerClient {
    dialler: Dialler,
    /// Idle connections by URL. Locked to add or remove a connection.
    idle: Mutex<BTreeMap<Url, Vec<(Instant, Connection)>>>,
    /// Each request holds a permit. Idle connections fit into the permits that are left.
    reserve: Option<Reserve>,
}

/// A request to a member.
#[derive(Debug, Clone)]
pub struct Question<'a> {
    method: Method,
    path: &'a str,
    headers: HeaderMap,
    body: Bytes,
}

impl<'a> Question<'a> {
    /// Creates a request.
    #[must_use]
    pub fn new(method: Method, path: &'a str) -> Self {
        Self { method, path, headers: HeaderMap::new(), body: Bytes::new() }
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, name: http::HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }

    /// Creates a GET request for a path.
    #[must_use]
    pub fn get(path: &'a str) -> Self {
        Self::new(Method::GET, path)
    }

    /// Creates a POST request. Unless the body is empty, the caller also sets its content type.
    #[must_use]
    pub fn post(path: &'a str, body: impl Into<Bytes>) -> Self {
        Self::new(Method::POST, path).with_body(body)
    }

    /// Creates the request for a member's hash at a revision. [`crate::answers::hash`] decodes the response.
    #[must_use]
    pub fn hash(cluster_id: ClusterId, revision: i64) -> Self {
        let mut headers = cluster_header(cluster_id);
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let body = serde_json::json!({ "revision": revision }).to_string();
        Self::get("/members/hashkv").with_headers(headers).with_body(body)
    }

    /// Sets the body.
    #[must_use]
    pub fn with_body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    /// Replaces all headers.
    #[must_use]
    pub fn with_headers(self, headers: HeaderMap) -> Self {
        Self { headers, ..self }
    }

    /// Sets the content type to protobuf.
    #[must_use]
    pub fn protobuf(mut self) -> Self {
        let protobuf = HeaderValue::from_static("application/protobuf");
        self.headers.insert(header::CONTENT_TYPE, protobuf);
        self
    }
}

/// A response that was read completely.
#[derive(Debug, Clone)]
pub struct Answer {
    /// Status code.
    pub status: StatusCode,
    /// All headers.
    pub headers: HeaderMap,
    /// The whole body.
    pub body: Bytes,
}

impl Answer {
    /// Returns the cluster of the member that has responded.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        id_header(&self.headers, CLUSTER_ID).map(ClusterId)
    }
}

/// Reasons why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// Dialling failed.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// An error on the connection.
    #[error("{}", super::innermost(.0))]
    Http(hyper::Error),
    /// The connection was closed before the response arrived; `EOF` is Go's text for this.
    #[error("EOF")]
    Closed,
    /// The response body was cut off, or is too long.
    #[error("reading the response: {0}")]
    Answer(String),
    /// The path or a header is not valid in HTTP.
    #[error("the request cannot be written: {0}")]
    Request(#[from] http::Error),
    /// No complete response within this time.
    #[error("the request timed out after {0:?}")]
    TimedOut(Duration),
    /// Other requests use all file descriptors of the client's reserve.
    #[error("too many requests are in progress for the limit of open files")]
    NoDescriptor,
}

impl From<SendError> for CallError {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Request(error) => Self::Request(error),
            SendError::Http(error) => Self::Http(error),
            SendError::Closed => Self::Closed,
        }
    }
}

impl From<UrlError> for CallError {
    fn from(error: UrlError) -> Self {
        Self::Dial(error.into())
    }
}

impl PeerClient {
    /// Creates a client without connections.
    #[must_use]
    pub fn new(dialler: Dialler) -> Self {
        Self { dialler, idle: Mutex::default(), reserve: None }
    }

    /// Keeps the connections within a reserve. When it is used up, [`Self::call`] waits, and [`Self::forward`] fails.
    #[must_use]
    pub fn within(self, reserve: Reserve) -> Self {
        Self { reserve: Some(reserve), ..self }
    }

    /// Sends a request to the member at `url` and reads the whole response, all within `limit`.
    ///
    /// # Errors
    /// There is no complete response. Any status counts as a response.
    pub async fn call(
        &self,
        url: &str,
        question: Question<'_>,
        limit: Duration,
    ) -> Result<Answer, CallError> {
        let url = Url::parse(url)?;
        let Question { method, path, headers, body } = question;
        let request = request(method, &url, path, headers, Body::from(body))?;
        let answered = async {
            let _permit = match &self.reserve {
                Some(reserve) => Some(reserve.take().await),
                None => None,
            };
            let (response, connection) = self.send(&url, request).await?;
            self.read(&url, response, connection).await
        };
        timeout(limit, answered).await.unwrap_or(Err(CallError::TimedOut(limit)))
    }

    /// Sends a GET request.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn get(&self, url: &str, path: &str, limit: Duration) -> Result<Answer, CallError> {
        self.call(url, Question::get(path), limit).await
    }

    /// Sends a request to `url`, and returns the response before its body has arrived.
    ///
    /// # Errors
    /// There is no response.
    pub async fn forward(
        self: &Arc<Self>,
        url: &str,
        question: Question<'_>,
    ) -> Result<Response<Body>, CallError> {
        let url = Url::parse(url)?;
        let Question { method, path, headers, body } = question;
        let request = request(method, &url, path, headers, Body::from(body))?;
        let take = |reserve: &Reserve| reserve.try_take().ok_or(CallError::NoDescriptor);
        let permit = self.reserve.as_ref().map(take).transpose()?;
        let (response, connection) = self.send(&url, request).await?;
        let (client, connection) = (Arc::clone(self), Some(connection));
        Ok(response
            .map(|body| Body::new(ArrivingBody { body, url, client, connection, _permit: permit })))
    }

    /// Sends a request over an idle or a new connection. The caller must hold the connection while it reads the response.
    pub(super) async fn send(
        &self,
        url: &Url,
        mut request: Request<Body>,
    ) -> Result<(Response<Incoming>, Connection), CallError> {
        loop {
            let kept = self.take_idle(url);
            let is_kept = kept.is_some();
            let mut connection = match kept {
                Some(connection) => connection,
                None => {
                    self.trim_idle();
                    self.dialler.connect(url).await?
                }
            };
            match connection.try_send(request).await {
                Ok(response) => return Ok((response, connection)),
                // The peer had closed the idle connection and nothing was written, so try another connection.
                Err(failed) => match failed.unsent {
                    Some(unsent) if is_kept => request = unsent,
                    _ => return Err(connection.cause(failed.error).await.into()),
                },
            }
        }
    }

    /// Reads the whole response, then keeps the connection for further requests.
    pub(super) async fn read(
        &self,
        url: &Url,
        response: Response<Incoming>,
        connection: Connection,
    ) -> Result<Answer, CallError> {
        let (head, body) = response.into_parts();
        let body = read_body(body, ANSWER_BYTES_MAX).await.map_err(|error| {
            CallError::Answer(match error {
                BodyError::TooLong => format!("it is longer than {ANSWER_BYTES_MAX} bytes"),
                BodyError::Http(error) => error.to_string(),
            })
        })?;
        self.keep(url, connection);
        Ok(Answer { status: head.status, headers: head.headers, body })
    }

    /// Closes all idle connections.
    pub(super) fn close_idle(&self) {
        self.idle.lock().clear();
    }

    /// Closes the idle connections for which the reserve has no room, the oldest of each URL first.
    fn trim_idle(&self) {
        let Some(mut room) = self.reserve.as_ref().map(Reserve::available) else { return };
        for kept in self.idle.lock().values_mut() {
            kept.drain(..kept.len().saturating_sub(room));
            room -= kept.len();
        }
    }

    fn take_idle(&self, url: &Url) -> Option<Connection> {
        let mut idle = self.idle.lock();
        let kept = idle.get_mut(url)?;
        // Most recently used first, since that connection is least likely to be closed.
        while let Some((since, connection)) = kept.pop() {
            if since.elapsed() < IDLE_FOR && connection.is_reusable() {
                return Some(connection);
            }
        }
        None
    }

    fn keep(&self, url: &Url, connection: Connection) {
        if !connection.is_reusable() {
            return;
        }
        let mut idle = self.idle.lock();
        for kept in idle.values_mut() {
            kept.retain(|(since, connection)| {
                since.elapsed() < IDLE_FOR && connection.is_reusable()
            });
        }
        idle.retain(|_, kept| !kept.is_empty());
        let kept = idle.entry(url.clone()).or_default();
        if kept.len() < IDLE_MAX {
            kept.push((Instant::now(), connection));
        }
    }
}

/// The body of a response that is still arriving. Its connection is kept for further requests once the body is complete.
struct ArrivingBody {
    body: Incoming,
    url: Url,
    client: Arc<PeerClient>,
    /// `None` after the end.
    connection: Option<Connection>,
    _permit: Option<Permit>,
}

impl hyper::body::Body for ArrivingBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if frame.is_none()
            && let Some(connection) = self.connection.take()
        {
            self.client.keep(&self.url, connection);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ArrivingBody {
    fn drop(&mut self) {
        // Readers of an empty body do not ask for a frame.
        if self.body.is_end_stream()
            && let Some(connection) = self.connection.take()
        {
            self.client.keep(&self.url, connection);
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.status, String::from_utf8_lossy(&self.body).trim())
    }
}

/// Builds a request as origin servers expect it: with a path only, and the server's name in the `Host` header.
pub(super) fn request(
    method: Method,
    url: &Url,
    path: &str,
    headers: HeaderMap,
    body: Body,
) -> Result<Request<Body>, http::Error> {
    let mut request = Request::new(body);
    *request.method_mut() = method;
    *request.uri_mut() = Uri::from(PathAndQuery::try_from(path)?);
    *request.headers_mut() = headers;
    request.headers_mut().insert(header::HOST, HeaderValue::from_str(&address_of(url))?);
    Ok(request)
}
