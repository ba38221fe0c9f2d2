//! A connection to one server.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::Context as _;
use http::uri::{Authority, Scheme};
use http::{Request, Response, Uri};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;

/// Longest wait for a connection. It is short because all servers are on this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects at its first call, and again at the first call after a loss. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Channel {
    server: Authority,
    tls: Option<tls::Connector>,
    sender: Arc<Mutex<Option<SendRequest<Body>>>>,
}

impl Channel {
    /// Makes a channel to `http://host:port`, without a connection.
    pub fn new(url: &str) -> anyhow::Result<Self> {
        let url: Uri = url.parse().context("parse the URL")?;
        let server = url.authority().context("a URL without a host")?.clone();
        Ok(Self { server, tls: None, sender: Arc::default() })
    }

    /// Makes a new channel use TLS.
    pub(crate) fn with_tls(self, connector: tls::Connector) -> Self {
        Self { tls: Some(connector), ..self }
    }

    /// Returns the body of a page. A member serves pages over HTTP/2 only with TLS.
    pub(crate) async fn get(self, path: &str) -> anyhow::Result<String> {
        let response = self.send(Request::get(path).body(Body::empty())?).await?;
        anyhow::ensure!(response.status().is_success(), "{path}: {}", response.status());
        let (mut body, mut page) = (response.into_body(), Vec::new());
        while let Some(frame) =
            timeout(testenv::TIMEOUT, poll_fn(|cx| Pin::new(&mut body).poll_frame(cx))).await?
        {
            page.extend(frame?.into_data().unwrap_or_default());
        }
        Ok(String::from_utf8(page)?)
    }

    /// Connects, unless there is a connection.
    pub async fn connect(&self) -> Result<(), Status> {
        self.sender().await.map(drop)
    }

    async fn sender(&self) -> Result<SendRequest<Body>, Status> {
        let mut kept = self.sender.lock().await;
        if let Some(sender) = kept.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        let connecting = timeout(CONNECT_TIMEOUT, TcpStream::connect(self.server.as_str())).await;
        let socket = connecting.map_err(failed)?.map_err(failed)?;
        socket.set_nodelay(true).map_err(failed)?;
        let sender = match &self.tls {
            Some(tls) => {
                start_http2(tls.connect(socket, self.server.host()).await.map_err(failed)?).await?
            }
            None => start_http2(socket).await?,
        };
        *kept = Some(sender.clone());
        Ok(sender)
    }

    async fn send(self, request: Request<Body>) -> Result<Response<Incoming>, Status> {
        let (mut head, body) = request.into_parts();
        let mut url = head.uri.into_parts();
        let scheme = if self.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
        (url.scheme, url.authority) = (Some(scheme), Some(self.server.clone()));
        head.uri = Uri::from_parts(url).map_err(failed)?;
        let mut sender = self.sender().await?;
        let response = sender.send_request(Request::from_parts(head, body));
        timeout(testenv::TIMEOUT, response).await.map_err(expired)?.map_err(failed)
    }
}

async fn start_http2(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<SendRequest<Body>, Status> {
    let connecting = handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (sender, connection) = connecting.map_err(failed)?;
    // Ends with the connection. The calls get its error.
    tokio::spawn(connection);
    Ok(sender)
}

/// The tests know a lost connection by this text.
fn failed(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("transport error: {error}"))
}

/// Turns the expiry of [`testenv::TIMEOUT`] into the status of a call.
pub(super) fn expired(_: Elapsed) -> Status {
    Status::deadline_exceeded(format!("no response in {:?}", testenv::TIMEOUT))
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Incoming>, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}
