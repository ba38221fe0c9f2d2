//! Streams that this member reads. It dials the peer and requests them, hands them to the `poller`, and dials again whenever they end.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body as RequestBody;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use httpclient::Dialled;
use httpclient::streaming::{self, BodyStart};
use raft::NodeId;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, timeout};

use super::codec::{Decoder, StreamKind};
use super::dial::DialError;
use super::headers::{RAFT_TO, claim};
use super::status::{LogThrottle, Status};
use super::stream_reader::{LastRead, ReadError, StreamReader};
use super::urls::Urls;
use super::{Shared, Url, client};

/// Shortest time between two attempts, as in etcd.
const TRY_INTERVAL: Duration = Duration::from_millis(100);
/// A peer that is not admitted after this many attempts gets a warning. The first attempts of a good peer may fail too.
const ADMISSION_TRIES: u64 = 10;
/// Largest error text that is read from a refusal.
const REFUSAL_BYTES_MAX: usize = 4096;

/// Dials a single kind of stream from a single peer.
#[derive(Debug)]
pub(crate) struct Incoming {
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
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the request cannot be written: {0}")]
    Request(#[from] http::Error),
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error(
        "the response with http status {0} lacks this cluster's X-Etcd-Cluster-ID, so it is not from a member"
    )]
    Foreign(StatusCode),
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

impl Incoming {
    /// Runs until the caller aborts it, which happens when the peer is removed.
    pub(crate) async fn run(self) {
        let channel = self.kind.to_string();
        // A failing peer is tried ten times a second, so the log line is rate-limited.
        let refusals = LogThrottle::default();
        let mut not_admitted = 0_u64;
        // Set until the loss is reported. A firewall that always refuses this direction says nothing about the peer.
        let mut has_lost_stream = false;
        loop {
            let next_try = Instant::now() + TRY_INTERVAL;
            tracing::debug!(from = %self.shared.identity.member_id, to = %self.peer, "dial stream reader");
            match self.ask().await {
                Ok(stream) => {
                    self.status.stream_opened();
                    let ended = self.read(stream).await;
                    if matches!(ended, ReadError::Stopped) {
                        return;
                    }
                    self.status.stream_closed(&channel, &ended);
                    has_lost_stream = true;
                }
                Err(AskError::Dial(error)) if error.is_connection_refused() => {
                    self.status.failed(&channel, "dial", &error);
                    if !self.status.has_stream() && std::mem::take(&mut has_lost_stream) {
                        self.shared.host.gone(self.peer);
                    }
                }
                Err(AskError::Removed) => {
                    self.status.failed(&channel, "dial", &AskError::Removed);
                    self.shared.host.removed_from_cluster(self.peer.0);
                    return;
                }
                Err(error) => {
                    if let AskError::NotAdmitted = error {
                        not_admitted += 1;
                        if not_admitted >= ADMISSION_TRIES && refusals.is_due().is_some() {
                            tracing::warn!(remote_peer_id = %self.peer, %error, "ignored stream of remote peer");
                        }
                    } else if let AskError::Incompatible(_) | AskError::Foreign(StatusCode::OK) =
                        error
                        && let Some(count) = refusals.is_due()
                    {
                        tracing::warn!(remote_peer_id = %self.peer, %error, count, "request sent was ignored by remote peer");
                    }
                    // Any response without a stream counts: it may come from another process at the peer's address.
                    self.status.failed(&channel, "dial", &error);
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
            format!("/raft/stream/{}/{}", self.kind.segment(), self.shared.identity.member_id);
        let mut headers: HeaderMap = self.shared.headers_for(self.peer);
        if let Ok(to) = HeaderValue::from_str(&self.peer.to_string()) {
            headers.insert(RAFT_TO, to);
        }
        let mut request = client::request(Method::GET, url, &path, headers, RequestBody::empty())?;
        let dialler = &self.shared.options.dialler;
        let Dialled { stream: mut socket, forwarding } = dialler.dial(url).await?;
        self.shared.callers.record_dialled(self.peer.0, dialler, &socket);
        forwarding.prepare(&mut request)?;
        let answered = timeout(dialler.timeouts.read, streaming::open(&mut socket, request)).await;
        let response = answered.map_err(|_| AskError::TimedOut)??;
        // Checked after the request, because the peer may be waiting for a request of this member in the same way.
        if !self.shared.callers.admits(self.peer.0) {
            return Err(AskError::NotAdmitted);
        }
        let (head, body) = response.into_parts();
        // Another program may have the peer's address, or stand in front of it. Members of other clusters explain their refusal.
        if !self.shared.identity.is_same_cluster(&head.headers)
            && head.status != StatusCode::PRECONDITION_FAILED
        {
            return Err(AskError::Foreign(head.status));
        }
        let stream = Stream { socket, body };
        if !self.shared.identity.is_streaming(&head.headers) {
            return Err(AskError::NoStreams);
        }
        match head.status {
            StatusCode::OK => {
                self.status.note_headers(&head.headers);
                self.shared.host.met(self.peer.0, claim(&head.headers));
                Ok(stream)
            }
            StatusCode::GONE => Err(AskError::Removed),
            StatusCode::NOT_FOUND => Err(AskError::Unknown),
            StatusCode::PRECONDITION_FAILED => {
                Err(AskError::Incompatible(stream.refusal(dialler.timeouts.read).await))
            }
            other => Err(AskError::Status(other)),
        }
    }

    async fn read(&self, stream: Stream) -> ReadError {
        tracing::info!(
            stream_reader_type = %self.kind,
            local_member_id = %self.shared.identity.member_id,
            remote_peer_id = %self.peer,
            "established TCP streaming connection with remote peer"
        );
        let Stream { socket, body } = stream;
        let last_read = Arc::new(LastRead::new());
        let Err(ended) = self.deliver_all(socket, body, &last_read).await;
        tracing::warn!(
            stream_reader_type = %self.kind,
            local_member_id = %self.shared.identity.member_id,
            remote_peer_id = %self.peer,
            error = %ended,
            "lost TCP streaming connection with remote peer"
        );
        ended
    }

    /// Lets the poller read the stream, until it ends or falls silent.
    async fn deliver_all(
        &self,
        socket: tls::Stream,
        body: BodyStart,
        last_read: &Arc<LastRead>,
    ) -> Result<!, ReadError> {
        let local = self.shared.identity.member_id;
        let mut reader = StreamReader {
            socket: tls::Reader::new(socket)?,
            body: body.decoder,
            decoder: Decoder::new(self.kind, local, self.peer, self.shared.sizes.message_bytes),
            messages: Vec::new(),
            last_read: Arc::clone(last_read),
            status: Arc::clone(&self.status),
            shared: Arc::clone(&self.shared),
        };
        reader.deliver(&body.arrived)?;
        let (registration, mut ended) = self.shared.options.poller.register(reader)?;
        // Peers send link heartbeats, so a stream that is silent for this long is dead.
        let limit = self.shared.options.dialler.timeouts.read;
        while let Some(left) = limit.checked_sub(last_read.elapsed()) {
            match timeout(left, &mut ended).await {
                Ok(reason) => return Err(reason.unwrap_or(ReadError::Stopped)),
                // This process may have been paused, with data waiting in the socket.
                Err(_) => registration.read_now(),
            }
        }
        Err(ReadError::TimedOut)
    }
}

/// The response to a stream request, after its head.
struct Stream {
    socket: tls::Stream,
    body: BodyStart,
}

impl Stream {
    /// Reads the error text of a refused request, as far as it arrives within `limit`.
    async fn refusal(mut self, limit: Duration) -> String {
        let BodyStart { mut decoder, mut arrived } = self.body;
        let mut text = Vec::new();
        let reading = async {
            loop {
                let mut input = arrived.as_slice();
                while let Some(piece) = decoder.next_piece(&mut input)? {
                    text.extend(piece);
                }
                arrived.clear();
                if decoder.is_complete()
                    || text.len() >= REFUSAL_BYTES_MAX
                    || self.socket.read_buf(&mut arrived).await? == 0
                {
                    return io::Result::Ok(());
                }
            }
        };
        // The refusal is the error to report, even if its text is cut off.
        let _ = timeout(limit, reading).await;
        text.truncate(REFUSAL_BYTES_MAX);
        String::from_utf8_lossy(&text).trim().to_owned()
    }
}
