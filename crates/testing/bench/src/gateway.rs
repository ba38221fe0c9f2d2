//! Client of the JSON gateway over HTTP/1.1. Each caller has its own connection, which carries one request at a time.

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;

/// A connection to the gateway.
pub(crate) struct Gateway {
    sender: SendRequest<Full<Bytes>>,
    authority: String,
}

impl Gateway {
    /// Connects to `host:port`. Must be called inside a `LocalSet`.
    pub(crate) async fn open(address: &str) -> Result<Self> {
        let socket = crate::socket::connect(address).await?;
        let (sender, connection) = handshake(TokioIo::new(socket)).await.context("HTTP/1.1")?;
        tokio::task::spawn_local(async move {
            // An error also fails the request in progress, which reports it.
            let _ = connection.await;
        });
        Ok(Self { sender, authority: address.to_owned() })
    }

    /// Posts a JSON document and returns the body of the response.
    pub(crate) async fn post(&mut self, path: &'static str, body: String) -> Result<Bytes> {
        self.request(http::Method::POST, path, body).await
    }

    /// Sends a request, and returns the body of the response.
    pub(crate) async fn request(
        &mut self,
        method: http::Method,
        path: &str,
        body: String,
    ) -> Result<Bytes> {
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("host", &self.authority)
            .header("content-type", "application/json")
            .body(Full::new(Bytes::from(body)))
            .context("build a request")?;
        self.sender.ready().await.context("wait for the connection")?;
        let response = self.sender.send_request(request).await.context("send a request")?;
        let status = response.status();
        let body = response.into_body().collect().await.context("read a response")?.to_bytes();
        ensure!(status.is_success(), "{status}: {}", String::from_utf8_lossy(&body));
        Ok(body)
    }
}

/// Encodes bytes in base64, as JSON requests carry keys and values.
pub(crate) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}
