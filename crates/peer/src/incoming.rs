//! Streams that this member reads. It dials the peer and requests them, and dials again whenever they end.

use std::future::Future as _;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body as RequestBody;
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use httpclient::{Dialled, Driver, Forwarding, handshake, hides_cause};
use hyper::body::{Body as _, Incoming};
use raft::NodeId;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::codec::{Decoder, StreamError, StreamKind};
use super::dial::{DialError, HEADER_CASE, is_refusal};
use super::headers::RAFT_TO;
use super::status::{LogThrottle, Status};
use super::urls::Urls;
use super::{Delivery, Shared, Url, client};

/// Shortest time between two attempts, as in etcd.
const TRY_INTERVAL: Duration = Duration::from_millis(100);
/// A peer that is not admitted after this many attempts gets a warning. The first attempts of a good peer may fail too.
const ADMISSION_TRIES: u64 = 10;
/// After this many bytes the task yields, because it shares its thread with the node loop.
const AT_ONCE_BYTES: usize = 256 * 1024;
/// Largest error text that is read from a refusal.
const REFUSAL_BYTES_MAX: usize = 4096;

/// Reads a single kind of stream from a single peer.
#[derive(Debug)]
pub(crate) struct StreamReader {
    pub(crate) kind: StreamKind,
    pub(crate) peer: NodeId,
    pub(crate) urls: Arc<Urls>,
    pub(crate) status: Arc<Status>,
    pub(crate) shared: Arc<Shared>,
}

/// Reasons why the peer did not open a stream.
#[derive(Debug, thiserror::Error)]
enum AskError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("{}", super::innermost(.0))]
    Http(#[from] hyper::Error),
    #[error("the request cannot be written: {0}")]
    Request(#[from] http::Error),
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("unsupported stream type")]
    NoStreams,
    #[error("failed to find remote peer in cluster")]
    Unknown,
    #[error("the peer has not connected with an allowed certificate")]
    NotAdmitted,
    #[error("{0}")]
    Incompatible(String),
    #[error("unhandled http status {0}")]
    Status(StatusCode),
    #[error("i/o timeout")]
    TimedOut,
}

/// Reasons why a stream ended.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("EOF")]
    End,
    #[error("{}", super::innermost(.0))]
    Http(#[from] hyper::Error),
    #[error("i/o timeout")]
    TimedOut,
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error("this member is stopping")]
    Stopped,
}

impl StreamReader {
    /// Runs until the caller aborts it, which happens when the peer is removed.
    pub(crate) async fn run(self) {
        let channel = self.kind.to_string();
        // A failing peer is tried ten times a second, so the log line is rate-limited.
        let refusals = LogThrottle::default();
        let mut not_admitted = 0_u64;
        loop {
            let next_try = Instant::now() + TRY_INTERVAL;
            tracing::debug!(
                from = format!("{:x}", self.shared.identity.member_id),
                to = %self.peer,
                "dial stream reader"
            );
            match self.ask().await {
                Ok(stream) => match self.read(stream).await {
                    ReadError::Stopped => return,
                    // A peer closes a stream when it stops, or when it has a newer one.
                    ReadError::End => {}
                    error @ (ReadError::Http(_) | ReadError::TimedOut | ReadError::Stream(_)) => {
                        self.status.deactivate(&channel, "read", &error);
                    }
                },
                Err(AskError::Removed) => {
                    self.status.deactivate(&channel, "dial", &AskError::Removed);
                    self.shared.host.removed_from_cluster(self.peer.0);
                    return;
                }
                // The peer is reachable, but only supports POST.
                Err(AskError::NoStreams) => {}
                Err(error @ AskError::NotAdmitted) => {
                    not_admitted += 1;
                    if not_admitted >= ADMISSION_TRIES && refusals.is_due().is_some() {
                        tracing::warn!(remote_peer_id = %self.peer, %error, "ignored stream of remote peer");
                    }
                }
                Err(error) => {
                    if let (AskError::Incompatible(_), Some(count)) = (&error, refusals.is_due()) {
                        tracing::warn!(
                            remote_peer_id = %self.peer,
                            error = %error,
                            count,
                            "request sent was ignored by remote peer"
                        );
                    }
                    self.status.deactivate(&channel, "dial", &error);
                }
            }
            tokio::time::sleep_until(next_try).await;
        }
    }

    async fn ask(&self) -> Result<Stream, AskError> {
        let url = self.urls.pick();
        let asked = self.ask_at(&url).await;
        match &asked {
            Ok(_) => {}
            // A refusal counts as a failure too, although the member's other URLs would give the same answer.
            Err(_) => self.urls.failed(&url),
        }
        asked
    }

    async fn ask_at(&self, url: &Url) -> Result<Stream, AskError> {
        let path =
            format!("/raft/stream/{}/{:x}", self.kind.segment(), self.shared.identity.member_id);
        let mut headers: HeaderMap = self.shared.request_headers.clone();
        if let Ok(to) = HeaderValue::from_str(&self.peer.to_string()) {
            headers.insert(RAFT_TO, to);
        }
        let mut request = client::request(Method::GET, url, &path, headers, RequestBody::empty())?;
        let dialler = &self.shared.options.dialler;
        let Dialled { stream: socket, forwarding } = dialler.dial(url).await?;
        self.shared.callers.record_dialled(self.peer.0, dialler, &socket);
        let (mut sender, mut driver) = handshake(socket, HEADER_CASE).await?;
        forwarding.prepare(&mut request)?;
        let answer = async {
            let mut answer = pin!(sender.send_request(request));
            // Polls the connection here instead of in a task of its own, so that received bytes are decoded without a task
            // switch.
            std::future::poll_fn(|context| {
                let driven = Pin::new(&mut driver).poll(context);
                match (answer.as_mut().poll(context), driven) {
                    (Poll::Ready(Err(told)), Poll::Ready(Err(cause))) if hides_cause(&told) => {
                        Poll::Ready(Err(cause.into()))
                    }
                    (Poll::Ready(answer), _) => Poll::Ready(answer.map_err(AskError::from)),
                    (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error.into())),
                    (Poll::Pending, Poll::Ready(Ok(())) | Poll::Pending) => Poll::Pending,
                }
            })
            .await
        };
        let read_timeout = self.shared.options.dialler.timeouts.read;
        let answered = timeout(dialler.head_timeout(&forwarding), answer).await;
        let response = answered.unwrap_or(Err(AskError::TimedOut)).inspect_err(|error| {
            forwarding.report_failure(&format!("no response to a stream request: {error}"));
        })?;
        if is_refusal(&forwarding, &response) {
            return Err(AskError::Status(response.status()));
        }
        // Checked after the request, because the peer may be waiting for a request of this member in the same way.
        if !self.shared.callers.admits(self.peer.0) {
            return Err(AskError::NotAdmitted);
        }
        let (head, body) = response.into_parts();
        let stream = Stream::new(driver, body, forwarding, read_timeout);
        if !self.shared.identity.is_streaming(&head.headers) {
            return Err(AskError::NoStreams);
        }
        match head.status {
            StatusCode::OK => Ok(stream),
            StatusCode::GONE => Err(AskError::Removed),
            StatusCode::NOT_FOUND => Err(AskError::Unknown),
            StatusCode::PRECONDITION_FAILED => Err(AskError::Incompatible(stream.refusal().await)),
            other => Err(AskError::Status(other)),
        }
    }

    async fn read(&self, mut stream: Stream) -> ReadError {
        self.status.activate();
        tracing::info!(
            stream_reader_type = %self.kind,
            local_member_id = format!("{:x}", self.shared.identity.member_id),
            remote_peer_id = %self.peer,
            "established TCP streaming connection with remote peer"
        );
        let ended = self.deliver_all(&mut stream).await;
        if matches!(ended, ReadError::TimedOut) || !stream.has_data {
            stream.forwarding.report_failure(&format!("the stream delivers no data: {ended}"));
        }
        tracing::warn!(
            stream_reader_type = %self.kind,
            local_member_id = format!("{:x}", self.shared.identity.member_id),
            remote_peer_id = %self.peer,
            error = %ended,
            "lost TCP streaming connection with remote peer"
        );
        ended
    }

    async fn deliver_all(&self, stream: &mut Stream) -> ReadError {
        let local = NodeId(self.shared.identity.member_id);
        let mut decoder =
            Decoder::new(self.kind, local, self.peer, self.shared.sizes.message_bytes);
        let mut messages = Vec::new();
        let mut since_pause = 0;
        loop {
            let arrived = match stream.next().await {
                Ok(arrived) => arrived,
                Err(error) => return error,
            };
            self.status.figures().received_bytes.add(arrived.len() as u64);
            stream.has_data = true;
            since_pause += arrived.len();
            let decoded = decoder.decode(arrived, &mut messages);
            for message in messages.drain(..) {
                match self.shared.accept(message) {
                    // Raft tolerates lost messages, so a refused message does not end the stream.
                    Ok(Delivery::Taken | Delivery::Full) | Err(_) => {}
                    Ok(Delivery::Stopped) => return ReadError::Stopped,
                }
            }
            if let Err(error) = decoded {
                self.status.figures().receive_failures.count();
                return error.into();
            }
            if since_pause >= AT_ONCE_BYTES {
                since_pause = 0;
                yield_now().await;
            }
        }
    }
}

/// The response body, with the connection that it is read from and a limit on silence.
struct Stream {
    driver: Option<Driver<RequestBody>>,
    body: Incoming,
    forwarding: Forwarding,
    /// Whether any data has arrived.
    has_data: bool,
    /// Reset only when it fires, not for each read, because most reads end long before.
    silence: Pin<Box<Sleep>>,
    last_read: Instant,
    /// Peers send link heartbeats, so a stream that is silent for this long is dead.
    read_timeout: Duration,
}

impl Stream {
    fn new(
        driver: Driver<RequestBody>,
        body: Incoming,
        forwarding: Forwarding,
        read_timeout: Duration,
    ) -> Self {
        Self {
            driver: Some(driver),
            body,
            forwarding,
            has_data: false,
            silence: Box::pin(sleep(read_timeout)),
            read_timeout,
            last_read: Instant::now(),
        }
    }

    async fn next(&mut self) -> Result<Bytes, ReadError> {
        self.last_read = Instant::now();
        std::future::poll_fn(|context| self.poll_next(context)).await
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, ReadError>> {
        loop {
            if let Poll::Ready(read) = self.poll_frame(context) {
                return Poll::Ready(read);
            }
            let Some(driver) = &mut self.driver else { break };
            // Polling the driver may make data available, even when the connection has ended.
            let driven = Pin::new(driver).poll(context);
            if let Poll::Ready(read) = self.poll_frame(context) {
                return Poll::Ready(read);
            }
            match driven {
                Poll::Ready(Ok(())) => self.driver = None,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error.into())),
                Poll::Pending => break,
            }
        }
        while self.silence.as_mut().poll(context).is_ready() {
            let limit = self.last_read + self.read_timeout;
            if limit <= Instant::now() {
                return Poll::Ready(Err(ReadError::TimedOut));
            }
            self.silence.as_mut().reset(limit);
        }
        Poll::Pending
    }

    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, ReadError>> {
        Pin::new(&mut self.body).poll_frame(context).map(|frame| match frame {
            None => Err(ReadError::End),
            Some(Err(error)) => Err(error.into()),
            // Trailers are ignored.
            Some(Ok(frame)) => Ok(frame.into_data().unwrap_or_default()),
        })
    }

    /// Reads the error text of a refused request.
    async fn refusal(mut self) -> String {
        let mut text = BytesMut::new();
        while text.len() < REFUSAL_BYTES_MAX {
            match self.next().await {
                Ok(bytes) => text.extend_from_slice(&bytes),
                Err(_) => break,
            }
        }
        text.truncate(REFUSAL_BYTES_MAX);
        String::from_utf8_lossy(&text).trim().to_owned()
    }
}
