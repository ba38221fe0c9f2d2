//! The connection to the collector.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use dial::{Protocol, Proxies, Route, Target};
use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tls::Connector;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::timeout;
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
        let sender = Proxies::from_environment()
            .dial(target, CONNECTION_LIMIT, |route| connect(route, self.tls.as_ref(), host))
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        *kept = Some(sender.clone());
        Ok(sender)
    }
}

async fn connect(
    route: Route,
    tls: Option<&Connector>,
    host: &str,
) -> Result<SendRequest<Body>, String> {
    let open = async || route.connect(None, CONNECTION_LIMIT).await.map_err(|e| e.to_string());
    // A TLS handshake shows by itself that the collector responds.
    if route.has_alternative() && tls.is_none() {
        let greeted = timeout(CONNECTION_LIMIT, greet(open().await?)).await;
        let greeted = greeted.unwrap_or_else(|elapsed| Err(elapsed.into()));
        greeted.map_err(|error| format!("error reading server preface: {error}"))?;
    }
    let socket = open().await?;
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

/// Checks that an HTTP/2 server responds on a connection, and closes it. hyper's handshake does not wait for the server.
async fn greet(mut stream: TcpStream) -> io::Result<()> {
    const SETTINGS: u8 = 4;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await?;
    // A frame begins with three bytes of length, and its type.
    match stream.read_u32().await?.to_be_bytes() {
        [_, _, _, SETTINGS] => Ok(()),
        _ => Err(io::Error::other("not HTTP/2")),
    }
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

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Connects to a collector that only a proxy can reach, which sends these bytes through its tunnel.
    async fn connect_through(tunnelled: &'static [u8]) -> Result<(), String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((mut client, _)) = listener.accept().await {
                client.write_all(&[b"HTTP/1.1 200 OK\r\n\r\n", tunnelled].concat()).await.unwrap();
                open.push(client);
            }
        });
        let port = testenv::reserve_address().unwrap().port();
        // This machine, but not loopback, which never gets a proxy.
        let target = Target { protocol: Protocol::Grpc, host: "0.0.0.0".to_owned(), port };
        let proxies = Proxies::from_variables(|name| (name == "HTTPS_PROXY").then(|| url.clone()));
        proxies
            .dial(target, CONNECTION_LIMIT, |route| connect(route, None, ""))
            .await
            .map(drop)
            .map_err(|e| e.to_string())
    }

    #[tokio::test]
    async fn tunnel_is_used_only_if_the_collector_responds() {
        assert_eq!(connect_through(b"\0\0\0\x04\0\0\0\0\0").await, Ok(()));
        assert!(connect_through(b"<html>").await.unwrap_err().contains("not HTTP/2"));
    }
}
