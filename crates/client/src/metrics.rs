//! Reads a member's metrics, which its client port serves over HTTP/1.1.

use std::time::Duration;

use tls::Connector;
use tonic::Code;

use crate::endpoint::Endpoint;
use crate::error::{Error, Result};
use crate::http1::{HttpConnection, HttpRequest, send_http1};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of the answer. That of a member has about 100 KB.
const METRICS_BYTES_MAX: usize = 16 << 20;

/// Reads a page such as `/metrics` over a connection of its own, with TLS if there is a connector.
pub(crate) async fn read(
    endpoint: &Endpoint,
    path: &str,
    connector: Option<Connector>,
) -> Result<(String, Option<tls::Validity>)> {
    let connection =
        HttpConnection { tls: connector.as_ref(), server_name: None, timeout: CONNECT_TIMEOUT };
    let request = HttpRequest { method: "GET", target: path.to_owned(), ..HttpRequest::default() };
    let response = send_http1(endpoint, connection, request).await.map_err(failed)?;
    if response.status() != 200 {
        return Err(failed(format!("the server responded with status {}", response.status())));
    }
    let certificate = response.certificate;
    let body = response.body(METRICS_BYTES_MAX).await.map_err(failed)?;
    Ok((String::from_utf8_lossy(&body).into_owned(), certificate))
}

fn failed(error: impl ToString) -> Error {
    Error::rpc(Code::Unavailable, error.to_string())
}
