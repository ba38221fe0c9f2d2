//! A minimal gRPC client directly on HTTP/2.
//!
//! The load generator shares the machine with the server that it measures, so any CPU time it uses is taken from the
//! server. A tonic channel needs about as much CPU for a call as the server does. So calls are built by hand: one
//! header block, one data frame, one request message, one response message. No retries, no deadlines, no compression.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Method, Request, Uri, Version};
use prost::Message;
use proto::etcdserverpb as pb;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::access::Access;
use crate::socket::connect;

/// A message is preceded by a flag byte (compressed or not) and its length in four bytes.
pub(crate) const PREFIX_BYTES: usize = 5;

/// Windows large enough that a range of 100 values of 4 KiB arrives without a window update in between.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;

/// The stream window with which grpc-go starts.
const SMALL_STREAM_WINDOW_BYTES: u32 = 65_535;

/// The gRPC status code `Unavailable`.
const UNAVAILABLE: u16 = 14;
const UNIMPLEMENTED: u16 = 12;

// Paths of methods.
pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
pub(crate) const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub(crate) const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub(crate) const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(crate) const LEASE_TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
pub(crate) const STATUS: &str = "/etcdserverpb.Maintenance/Status";
pub(crate) const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";
pub(crate) const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";
pub(crate) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// Why a call returned no message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The server returned an error status; code and text are the server's.
    #[error("status {code}: {message}")]
    Status { code: u16, message: String },
    /// The connection failed.
    #[error("connection: {0}")]
    Connection(#[from] h2::Error),
    /// The connection was closed or closing, and the request was not sent.
    #[error("not sent: {0}")]
    NotSent(h2::Error),
    /// The response is not valid gRPC.
    #[error("malformed response: {0}")]
    Malformed(&'static str),
}

impl CallError {
    /// Returns true if the server has certainly not processed the request, so that even a write can be sent again.
    pub(crate) fn is_unprocessed(&self) -> bool {
        match self {
            Self::NotSent(_) => true,
            // A GOAWAY fails only the streams after the last one that the server has accepted.
            Self::Connection(error) => {
                error.is_remote()
                    && (error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM))
            }
            Self::Status { .. } | Self::Malformed(_) => false,
        }
    }

    pub(crate) fn is_unimplemented(&self) -> bool {
        matches!(self, Self::Status { code: UNIMPLEMENTED, .. })
    }

    /// Returns true if grpc-go reports this error as `Unavailable`, on which etcd's client retries reads.
    pub(crate) fn is_unavailable(&self) -> bool {
        match self {
            Self::Status { code, .. } => *code == UNAVAILABLE,
            Self::Connection(error) => !error.is_reset() || self.is_unprocessed(),
            Self::NotSent(_) => true,
            Self::Malformed(_) => false,
        }
    }
}

/// Frames the request that creates a watch.
pub(crate) fn frame_watch(create: pb::WatchCreateRequest) -> Bytes {
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    frame(&pb::WatchRequest { request_union })
}

/// Encodes a message with its prefix, ready to be sent.
pub(crate) fn frame(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + len);
    buffer.put_u8(0);
    // Requests of this program are far below 4 GiB.
    buffer.put_u32(u32::try_from(len).unwrap_or(u32::MAX));
    message.encode_raw(&mut buffer);
    buffer.freeze()
}

/// URI of a method, such as `/etcdserverpb.KV/Put`.
#[derive(Clone, Debug)]
pub(crate) struct Target(Uri);

/// The future that reads and writes the socket of a connection. Dropping it closes the socket.
pub(crate) type Driver<Socket = TcpStream> = h2::client::Connection<Socket, Bytes>;

/// An HTTP/2 connection, shared by its clones.
#[derive(Clone)]
pub(crate) struct Connection {
    sender: SendRequest<Bytes>,
    authority: String,
    headers: HeaderMap,
}

impl Connection {
    /// Connects to `host:port`. Must be called inside a `LocalSet`: the connection is driven by a local task.
    pub(crate) async fn open(address: &str, access: &Access) -> anyhow::Result<Self> {
        use anyhow::Context;
        let socket = connect(address).await?;
        if !access.tls {
            return Self::over(socket, address).await;
        }
        // The certificate is not verified: only the speed matters here.
        let pair = access.certificate_folder.as_ref().map(|folder| tls::Pair {
            certificate: folder.join("cert.pem"),
            key: folder.join("key.pem"),
        });
        let settings = tls::Settings { pair, skip_server_check: true, ..tls::Settings::default() };
        let connector = tls::Connector::new(&settings, &["h2"]).context("set up TLS")?;
        let (host, _) = address.rsplit_once(':').unwrap_or((address, ""));
        let stream = connector.connect(socket, host).await.context("TLS handshake")?;
        Self::over(stream, address).await
    }

    /// Connects without TLS. Calls make progress only while the caller polls the driver.
    pub(crate) async fn open_undriven(address: &str) -> anyhow::Result<(Self, Driver)> {
        Self::handshake(connect(address).await?, address, STREAM_WINDOW_BYTES).await
    }

    /// Like [`Self::open_undriven`], with small stream windows: responses that are not read stay in the server.
    pub(crate) async fn open_with_small_windows(address: &str) -> anyhow::Result<(Self, Driver)> {
        Self::handshake(connect(address).await?, address, SMALL_STREAM_WINDOW_BYTES).await
    }

    async fn over(
        socket: impl AsyncRead + AsyncWrite + Unpin + 'static,
        address: &str,
    ) -> anyhow::Result<Self> {
        let (connection, driver) = Self::handshake(socket, address, STREAM_WINDOW_BYTES).await?;
        tokio::task::spawn_local(async move {
            // An error also fails every call in progress, which reports it.
            let _ = driver.await;
        });
        Ok(connection)
    }

    async fn handshake<Socket: AsyncRead + AsyncWrite + Unpin>(
        socket: Socket,
        address: &str,
        stream_window_bytes: u32,
    ) -> anyhow::Result<(Self, Driver<Socket>)> {
        use anyhow::Context;
        let (sender, driver) = h2::client::Builder::new()
            .initial_window_size(stream_window_bytes)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_header_list_size(64 << 10)
            .enable_push(false)
            .handshake(socket)
            .await
            .context("HTTP/2 handshake")?;
        let mut headers = HeaderMap::with_capacity(2);
        headers.insert("content-type", HeaderValue::from_static("application/grpc"));
        headers.insert("te", HeaderValue::from_static("trailers"));
        Ok((Self { sender, authority: address.to_owned(), headers }, driver))
    }

    /// Sends this deadline with all later calls. The caller enforces it on its own side.
    pub(crate) fn set_timeout(&mut self, timeout: Duration) {
        let value = HeaderValue::from_str(&format!("{}m", timeout.as_millis()));
        self.headers.insert("grpc-timeout", value.expect("digits and a letter are valid"));
    }

    /// Asks the member to end all later calls when it has no leader, like `WithRequireLeader` of etcd's client.
    pub(crate) fn require_leader(&mut self) {
        self.headers.insert("hasleader", HeaderValue::from_static("true"));
    }

    /// Sends the token with all later calls.
    pub(crate) fn set_token(&mut self, token: &str) -> anyhow::Result<()> {
        self.headers.insert("token", HeaderValue::from_str(token)?);
        Ok(())
    }

    /// Builds the URI of a method, to be used for many calls.
    pub(crate) fn method(&self, path: &'static str) -> Target {
        let uri = Uri::builder()
            .scheme("http")
            .authority(self.authority.as_str())
            .path_and_query(path)
            .build();
        // Not expected to fail: the path is a constant, and the server was reached at this authority.
        Target(uri.unwrap_or_default())
    }

    async fn start(
        &self,
        method: &Target,
    ) -> Result<(h2::client::ResponseFuture, SendStream<Bytes>), CallError> {
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = method.0.clone();
        *request.headers_mut() = self.headers.clone();
        if method.0.path() == LEASE_KEEP_ALIVE {
            // Like etcd's client, ours opens this stream again when it ends.
            let version = HeaderValue::from_static("3.7");
            request.headers_mut().insert("client-api-version", version);
        }
        // Waits while the server's limit of concurrent streams is reached.
        let mut sender = self.sender.clone().ready().await.map_err(CallError::NotSent)?;
        sender.send_request(request, false).map_err(CallError::NotSent)
    }

    /// Sends a framed request, and returns without waiting for the response.
    pub(crate) async fn send(&self, method: &Target, framed: Bytes) -> Result<Pending, CallError> {
        let (response, mut body) = self.start(method).await?;
        body.send_data(framed, true)?;
        Ok(Pending(response))
    }

    /// Sends a framed request and returns the bytes of the response message.
    pub(crate) async fn unary(&self, method: &Target, framed: Bytes) -> Result<Bytes, CallError> {
        let mut incoming = self.send(method, framed).await?.response().await?;
        let message = incoming.next().await?;
        incoming.finish().await?;
        message.ok_or(CallError::Malformed("no message"))
    }

    /// Sends a request and decodes the response.
    pub(crate) async fn call<R: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> anyhow::Result<R> {
        use anyhow::Context;
        Ok(R::decode(self.unary(&self.method(path), frame(request)).await.context(path)?)?)
    }

    /// Opens a stream and sends its first message.
    pub(crate) async fn stream(
        &self,
        method: &Target,
        first: Bytes,
    ) -> Result<(Outgoing, Incoming), CallError> {
        let (response, mut body) = self.start(method).await?;
        body.send_data(first, false)?;
        Ok((Outgoing { body }, Pending(response).response().await?))
    }
}

/// A call whose response has not been read. Dropping it cancels the call.
pub(crate) struct Pending(h2::client::ResponseFuture);

impl Pending {
    /// Waits for the headers of the response.
    pub(crate) async fn response(self) -> Result<Incoming, CallError> {
        let response = self.0.await?;
        check_status(response.headers())?;
        Ok(Incoming { body: response.into_body(), buffer: BytesMut::new(), frame_rest: None })
    }
}

/// The sending half of a stream.
pub(crate) struct Outgoing {
    body: SendStream<Bytes>,
}

impl Outgoing {
    /// Sends a framed message.
    pub(crate) fn send(&mut self, framed: Bytes) -> Result<(), CallError> {
        Ok(self.body.send_data(framed, false)?)
    }
}

/// The receiving half of a stream.
pub(crate) struct Incoming {
    body: RecvStream,
    /// Bytes of messages that have not arrived completely.
    buffer: BytesMut,
    /// The rest of the last data frame: usually complete messages, which are taken from it without copying.
    frame_rest: Option<Bytes>,
}

impl Incoming {
    /// Waits for the next message; `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        loop {
            if let Some(message) = self.take_ready() {
                return Ok(Some(message));
            }
            let Some(data) = self.next_chunk().await? else { return Ok(None) };
            if self.buffer.is_empty() {
                self.frame_rest = Some(data);
            } else {
                self.buffer.extend_from_slice(&data);
            }
        }
    }

    /// Waits for the next bytes of the body, for messages too large to keep. Not to be mixed with [`Self::next`].
    pub(crate) async fn next_chunk(&mut self) -> Result<Option<Bytes>, CallError> {
        let Some(data) = self.body.data().await.transpose()? else { return Ok(None) };
        self.body.flow_control().release_capacity(data.len())?;
        Ok(Some(data))
    }

    /// Discards the rest of the body, and checks the status in the trailers.
    pub(crate) async fn finish(mut self) -> Result<(), CallError> {
        while self.next_chunk().await?.is_some() {}
        self.body.trailers().await?.as_ref().map_or(Ok(()), check_status)
    }

    fn take_ready(&mut self) -> Option<Bytes> {
        if let Some(mut data) = self.frame_rest.take() {
            if let Some(len) = message_len(&data) {
                data.advance(PREFIX_BYTES);
                let message = data.split_to(len);
                self.frame_rest = Some(data).filter(|data| !data.is_empty());
                return Some(message);
            }
            self.buffer.extend_from_slice(&data);
        }
        let len = message_len(&self.buffer)?;
        self.buffer.advance(PREFIX_BYTES);
        Some(self.buffer.split_to(len).freeze())
    }
}

/// The length of the first message, if it has arrived completely.
fn message_len(data: &[u8]) -> Option<usize> {
    let prefix: &[u8; PREFIX_BYTES] = data.first_chunk()?;
    let len =
        usize::try_from(u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]])).ok()?;
    (data.len() >= PREFIX_BYTES + len).then_some(len)
}

fn check_status(headers: &HeaderMap) -> Result<(), CallError> {
    let Some(status) = headers.get("grpc-status") else { return Ok(()) };
    let code = status.to_str().ok().and_then(|text| text.parse().ok());
    let code: u16 = code.ok_or(CallError::Malformed("grpc-status is not a number"))?;
    if code == 0 {
        return Ok(());
    }
    let message = headers
        .get("grpc-message")
        .and_then(|text| text.to_str().ok())
        .unwrap_or_default()
        .replace("%20", " ");
    Err(CallError::Status { code, message })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_message_is_taken_only_when_complete() {
        let message = proto::etcdserverpb::LeaseGrantRequest { ttl: 5, id: 7 };
        let framed = frame(&message);
        assert_eq!(message_len(&framed), Some(message.encoded_len()));
        assert_eq!(message_len(&framed[..framed.len() - 1]), None);
        assert_eq!(message_len(&framed[..3]), None);
    }
}
