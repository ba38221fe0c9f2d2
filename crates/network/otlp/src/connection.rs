//! The connection to the collector.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use dial::{Protocol, Proxies, Target};
use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tls::Connector;
use tokio::sync::Mutex;
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;

/// Timeout for establishing a connection, and for the response to a keep-alive ping.
const CONNECTION_LIMIT: Duration = Duration::from_secs(10);
/// Time without incoming data after which a keep-alive ping is sent. Without a response within [`CONNECTION_LIMIT`]
/// the connection is closed.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// Sends calls to the collector. The first call connects, and so does the first after a loss.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    tls: Option<Connector>,
    /// Locked while a call connects. Others wait for the same connection.
    sender: Arc<Mutex<Option<SendRequest<Body>>>>,
}

impl Connection {
    pub(crate) fn new(tls: Option<Connector>) -> Self {
        Self { tls, sender: Arc::default() }
    }

    async fn sender(&self, collector: &Uri) -> Result<SendRequest<Body>, Status> {
        let mut kept = self.sender.lock().await;
        if let Some(sender) = kept.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        let host = collector.host().unwrap_or_default();
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let port = collector.port_u16().unwrap_or_default();
        let target = Target { protocol: Protocol::Grpc, host: host.to_owned(), port };
        let sender = connect(target, self.tls.as_ref(), host).await.map_err(Status::unavailable)?;
        *kept = Some(sender.clone());
        Ok(sender)
    }
}

async fn connect(
    target: Target,
    tls: Option<&Connector>,
    host: &str,
) -> Result<SendRequest<Body>, String> {
    let route = Proxies::from_environment().route(target).map_err(|error| error.to_string())?;
    let socket = route.connect(None, CONNECTION_LIMIT).await.map_err(|error| error.to_string())?;
    dial::socket::set_up(&socket);
    let stream = match tls {
        Some(tls) => tls
            .connect(socket, host)
            .await
            .map_err(|error| format!("TLS handshake with the collector: {error}"))?,
        None => tls::Stream::Plain(socket.into()),
    };
    let (sender, connection) = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(CONNECTION_LIMIT)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|error| format!("connection to the collector: {error}"))?;
    // Ends with the connection. The calls get its error.
    tokio::spawn(connection);
    Ok(sender)
}

fn unavailable(error: hyper::Error) -> Status {
    Status::unavailable(format!("connection to the collector: {error}"))
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Incoming>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Incoming>, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let connection = self.clone();
        Box::pin(async move {
            let mut sender = connection.sender(request.uri()).await?;
            sender.send_request(request).await.map_err(unavailable)
        })
    }
}
