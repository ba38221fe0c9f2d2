//! Requests and responses on a dialled connection.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::{Dialled, Forwarding};

/// How long to wait for a closed connection to report why it ended. An orderly shutdown takes a moment.
const CAUSE_TIMEOUT: Duration = Duration::from_secs(1);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A connection for requests with bodies of type `B`. Dropping it closes the socket.
#[derive(Debug)]
pub struct Connection<B> {
    sender: SendRequest<B>,
    forwarding: Forwarding,
    task: DriverTask,
}

/// How the names of request headers are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeaderCase {
    /// `content-type`.
    Lower,
    /// `Content-Type`, as Go writes them.
    Title,
}

/// Reasons why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The request cannot be addressed to the proxy.
    #[error(transparent)]
    Request(#[from] http::Error),
    /// An error on the connection.
    #[error(transparent)]
    Http(#[from] hyper::Error),
    /// The server closed the connection before the request was sent; `EOF` is Go's text for this.
    #[error("EOF")]
    Closed,
}

/// The error of [`Connection::try_send`].
#[derive(Debug)]
pub struct TrySendError<B> {
    /// The request, if no byte of it was written. It is then safe to send it on another connection.
    pub unsent: Option<Request<B>>,
    /// The error as first reported. [`Connection::cause`] may know more.
    pub error: SendError,
}

impl<B> Connection<B>
where
    B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
{
    /// Starts HTTP/1.1 on a connection, and a task that drives it.
    ///
    /// # Errors
    /// hyper cannot set up the connection.
    pub async fn start(dialled: Dialled, case: HeaderCase) -> Result<Self, hyper::Error> {
        let mut builder = http1::Builder::new();
        builder.title_case_headers(case == HeaderCase::Title);
        let (sender, driver) = builder.handshake(TokioIo::new(dialled.stream)).await?;
        let task = DriverTask(tokio::spawn(driver));
        Ok(Self { sender, forwarding: dialled.forwarding, task })
    }

    /// Sends the only request of this connection, and waits for the head of the response. The response body keeps the
    /// connection open.
    ///
    /// # Errors
    /// There is no response. Any status counts as a response.
    pub async fn send(
        mut self,
        mut request: Request<B>,
    ) -> Result<Response<ResponseBody>, SendError> {
        if self.forwarding.has_proxy() {
            self.forwarding.prepare(&mut request)?;
        }
        let response = self.sender.send_request(request).await?;
        Ok(response.map(|body| ResponseBody { body, _task: self.task }))
    }

    /// Sends the next request of a connection that is used for several, and waits for the head of the response. The caller must
    /// hold the connection while it reads the body.
    ///
    /// # Errors
    /// There is no response. Any status counts as a response.
    pub async fn try_send(
        &mut self,
        mut request: Request<B>,
    ) -> Result<Response<Incoming>, Box<TrySendError<B>>> {
        let failed = |unsent, error| Box::new(TrySendError { unsent, error });
        if let Err(error) = self.sender.ready().await {
            return Err(failed(Some(request), SendError::Http(error)));
        }
        self.forwarding.prepare(&mut request).map_err(|error| failed(None, error.into()))?;
        let sent = self.sender.try_send_request(request).await;
        sent.map_err(|mut error| failed(error.take_message(), error.into_error().into()))
    }
}

impl<B> Connection<B> {
    /// Finds out why a request failed. If the connection ended before the request, only its driver knows the reason.
    pub async fn cause(mut self, reported: SendError) -> SendError {
        let is_hidden = matches!(&reported, SendError::Http(error) if hides_cause(error));
        if !is_hidden {
            return reported;
        }
        match timeout(CAUSE_TIMEOUT, &mut self.task.0).await {
            // If the connection is closed before the first response, hyper reports an incomplete message.
            Ok(Ok(Err(cause))) if cause.is_incomplete_message() => SendError::Closed,
            Ok(Ok(Ok(()))) => SendError::Closed,
            Ok(Ok(Err(cause))) => SendError::Http(cause),
            Ok(Err(_)) | Err(_) => reported,
        }
    }

    /// Returns true unless the connection is closed.
    #[must_use]
    pub fn is_reusable(&self) -> bool {
        !self.sender.is_closed()
    }
}

/// Aborts the task of a connection when it is dropped.
#[derive(Debug)]
struct DriverTask(JoinHandle<Result<(), hyper::Error>>);

impl Drop for DriverTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Returns true if a request's error only says that the connection has ended, not why.
fn hides_cause(error: &hyper::Error) -> bool {
    error.is_canceled() || error.is_closed()
}

/// The body of a response that is still arriving. Dropping it closes the connection.
#[derive(Debug)]
pub struct ResponseBody {
    body: Incoming,
    _task: DriverTask,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Reasons why a response body cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The body is longer than the caller allows.
    #[error("length limit exceeded")]
    TooLong,
    /// The connection broke, or the body is malformed.
    #[error(transparent)]
    Http(hyper::Error),
}

/// Reads a whole response body.
///
/// # Errors
/// The connection breaks, or the body is longer than `bytes_max`.
pub async fn read_body(
    body: impl Body<Data = Bytes, Error = hyper::Error>,
    bytes_max: usize,
) -> Result<Bytes, BodyError> {
    match Limited::new(body, bytes_max).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        // `Limited` adds only one error to those of the body.
        Err(error) => {
            Err(error.downcast().map_or(BodyError::TooLong, |error| BodyError::Http(*error)))
        }
    }
}
