//! Reads the messages of a gRPC response as JSON.
//!
//! A large message is converted in parts, and other tasks run between them. The JSON of a large unary response is sent part by part,
//! as its client reads. A line of a stream is sent in one piece, because some clients parse each HTTP chunk on its own. While memory
//! is short, large lines are sent in parts too: waiting for memory would let clients that do not read delay all others.

use axum::body::Body;
use axum::http::HeaderMap;
use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use inbound::connection::Reply;
use memory::Pool;
use prost_reflect::MessageDescriptor;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::requests::Rest;
use super::transcode::{Transcoder, WHOLE_BYTES_MAX};
use super::{Dialect, PREFIX_BYTES, errors, messages, until};

/// Bytes of a message that are converted before other tasks get their turn.
const PART_BYTES: usize = 64 * 1024;
/// The same for a line that is sent in parts. hyper queues up to 16 of them for a client that does not read.
const LINE_PART_BYTES: usize = 4 * 1024;
/// Largest unary response whose JSON is built whole, and so has a `Content-Length`.
const BUFFERED_BYTES_MAX: usize = 256 * 1024;

/// The messages of a response.
pub(super) struct Responses {
    /// `None` after the end.
    body: Option<tonic::body::Body>,
    /// The rest of the body's latest part.
    unread: Bytes,
    descriptor: MessageDescriptor,
    /// Bytes of the current message that are not converted.
    left: usize,
    /// The conversion of the current message, once it has begun in parts.
    transcoder: Option<Transcoder>,
    /// Whether the current message has come without a prefix, and is not announced yet.
    is_bare: bool,
    /// Whether the beginning of a line has been returned, and its end has not.
    is_within_line: bool,
    pool: Pool,
}

impl Responses {
    /// Fails if the call has failed before its response began. Large JSON counts against `pool`.
    pub(super) fn new(
        reply: Reply<tonic::body::Body>,
        descriptor: &MessageDescriptor,
        pool: &Pool,
    ) -> Result<Self, Status> {
        let (body, unread) = match reply {
            Reply::Message(message) => (None, message),
            Reply::Http(response) => {
                check_status(response.headers())?;
                (Some(response.into_body()), Bytes::new())
            }
        };
        Ok(Self {
            is_bare: body.is_none(),
            is_within_line: false,
            body,
            left: unread.len(),
            unread,
            descriptor: descriptor.clone(),
            transcoder: None,
            pool: pool.clone(),
        })
    }

    /// Waits for unread bytes. Returns false at the end of a call that succeeded.
    async fn fill(&mut self) -> Result<bool, Status> {
        while self.unread.is_empty() {
            let Some(body) = &mut self.body else { return Ok(false) };
            match body.frame().await.transpose()?.map(|frame| frame.into_data()) {
                Some(Ok(data)) => self.unread = data,
                Some(Err(frame)) => {
                    self.body = None;
                    frame.trailers_ref().map_or(Ok(()), check_status)?;
                }
                None => self.body = None,
            }
        }
        Ok(true)
    }

    /// Returns between one and `bytes_max` bytes from within a message.
    async fn take(&mut self, bytes_max: usize) -> Result<Bytes, Status> {
        if !self.fill().await? {
            return Err(Status::internal("unexpected EOF"));
        }
        Ok(self.unread.split_to(bytes_max.min(self.unread.len())))
    }

    /// Waits for the next message. Returns false at the end of a call that succeeded.
    async fn begin_message(&mut self) -> Result<bool, Status> {
        if std::mem::take(&mut self.is_bare) {
            return Ok(true);
        }
        if !self.fill().await? {
            return Ok(false);
        }
        let mut prefix = Vec::with_capacity(PREFIX_BYTES);
        while prefix.len() < PREFIX_BYTES {
            prefix.extend_from_slice(&self.take(PREFIX_BYTES - prefix.len()).await?);
        }
        // The first byte is zero: the services compress no response.
        self.left = (&prefix[1..]).get_u32() as usize;
        Ok(true)
    }

    /// Converts up to `part_bytes` of the current message, and appends the JSON. Returns true if more follows.
    async fn write_part(&mut self, json: &mut Vec<u8>, part_bytes: usize) -> Result<bool, Status> {
        let mut transcoder = match self.transcoder.take() {
            Some(transcoder) => {
                tokio::task::yield_now().await;
                transcoder
            }
            None if self.left <= WHOLE_BYTES_MAX.min(self.unread.len()) => {
                let message = self.unread.split_to(std::mem::take(&mut self.left));
                json.reserve(2 * message.len());
                return messages::write_json(&self.descriptor, message, json).map(|()| false);
            }
            None => Transcoder::new(self.descriptor.clone(), self.left, json),
        };
        let part = self.take(self.left.min(part_bytes)).await?;
        self.left -= part.len();
        transcoder.push(&part, json)?;
        self.transcoder = (self.left > 0).then_some(transcoder);
        Ok(self.left > 0)
    }

    /// Counts large JSON against the pool until it is sent. It does not wait for room: the message that the JSON replaces may hold a
    /// reservation.
    fn counted(&self, json: Vec<u8>) -> Bytes {
        if json.len() <= PART_BYTES {
            return json.into();
        }
        self.pool.force(json.capacity()).attach(json.into())
    }

    /// Returns the JSON of a unary call. A call that fails in the middle of a large response aborts the body.
    pub(super) async fn into_single(mut self) -> Result<Body, Status> {
        if !self.begin_message().await? {
            return Err(Status::internal("the call has no response"));
        }
        if self.left <= BUFFERED_BYTES_MAX {
            let mut json = Vec::new();
            while self.write_part(&mut json, PART_BYTES).await? {}
            self.fill().await?;
            return Ok(self.counted(json).into());
        }
        Ok(Body::from_stream(stream::try_unfold(Some(self), |responses| async move {
            let Some(mut responses) = responses else { return Ok::<_, Status>(None) };
            let mut json = Vec::new();
            let has_more = responses.write_part(&mut json, PART_BYTES).await?;
            if !has_more {
                responses.fill().await?;
            }
            Ok(Some((json, has_more.then_some(responses))))
        })))
    }

    /// Returns the next message of a stream as a line `{"result":...}`, or the next part of such a line; `None` after the last.
    pub(super) async fn next_line(&mut self) -> Result<Option<Bytes>, Status> {
        let mut line = Vec::new();
        if !self.is_within_line {
            if !self.begin_message().await? {
                return Ok(None);
            }
            line.extend_from_slice(br#"{"result":"#);
            let capacity = self.left / 2 * 3 + 256;
            if self.left <= PART_BYTES || self.pool.can_spare(capacity) {
                let _building = (self.left > PART_BYTES).then(|| self.pool.force(capacity));
                line.reserve_exact(capacity);
                while self.write_part(&mut line, PART_BYTES).await? {}
                line.extend_from_slice(b"}\n");
                return Ok(Some(self.counted(line)));
            }
        }
        // A part in the middle of a field may give no JSON yet.
        loop {
            if !self.write_part(&mut line, LINE_PART_BYTES).await? {
                self.is_within_line = false;
                line.extend_from_slice(b"}\n");
                return Ok(Some(line.into()));
            }
            if !line.is_empty() {
                self.is_within_line = true;
                return Ok(Some(line.into()));
            }
        }
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok).map_or(Ok(()), Err)
}

/// A stream after its first response.
pub(super) struct Lines {
    pub(super) responses: Responses,
    pub(super) dialect: Dialect,
    pub(super) deadline: Option<Instant>,
    /// Reads the rest of the request's body, to notice when the client disconnects.
    pub(super) rest: Rest,
    /// Permit for this call.
    pub(super) _permit: OwnedSemaphorePermit,
}

impl Lines {
    /// Returns all lines. If the stream fails, the last line is `{"error":...}`.
    pub(super) fn into_body(self, first: Bytes) -> Body {
        let others = stream::unfold(Some(self), |lines| async move {
            let mut lines = lines?;
            let line = tokio::select! {
                biased;
                never = &mut lines.rest => match never {},
                line = until(lines.deadline, lines.responses.next_line()) => line,
            };
            match line {
                Ok(line) => Some((Ok(line?), Some(lines))),
                // An error line cannot follow half a line, so the body is aborted.
                Err(status) if lines.responses.is_within_line => Some((Err(status), None)),
                Err(status) => Some((Ok(errors::line(lines.dialect, &status).into()), None)),
            }
        });
        Body::from_stream(stream::iter([Ok(first)]).chain(others))
    }
}
