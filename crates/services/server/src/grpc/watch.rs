//! The Watch service. One stream carries many watchers. This module passes the client's requests to the watch hub, and the
//! hub's messages to the client.
//!
//! The events of a message are encoded once, and shared by all watchers that receive them; only the head of each response is
//! encoded here. So the stream does not use tonic's encoder, which also copies each response into a buffer that never shrinks:
//! [`Responses`] is the body of the response, which it sends in chunks (`output`).
//!
//! A stream gets no events that a new stream of its client would not get: see [`permissions`]. [`end`] decides when and how it ends.

mod end;
mod output;
mod permissions;

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderMap;
use hyper::body::Frame;
use locks::{Mutex, MutexGuard};
use mvcc::watch::{Body, Message, RereadError, Taken};
use otlp::Span;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tonic::{Status, Streaming};

use super::call::Call;
use super::{grpc_go_errors, status};
use crate::access::{Credentials, Identity};
use crate::driver::watching::{CHUNK_BYTES, OpenStream, SMALL_CHUNK_BYTES};
use crate::observe::audit::{Class, Record, Verdict};
use crate::observe::traces;
use crate::observe::traffic::{self, StreamClient};
use crate::state::Server;
use crate::state::rate_limits::range_has_prefix;
use end::{End, Outcome, Reason};
use output::Output;
pub(super) use permissions::LOGIN_ENDED;
use permissions::{Passed, Permissions};

/// Pause before checking again whether a stream's queue has room for the responses to further requests. It is etcd's interval
/// for retrying events that did not fit.
const ROOM_PAUSE: Duration = Duration::from_millis(10);

/// Ends a stream whose evicted events cannot be read. The client resumes its watches, and learns which ones are compacted.
const EVENTS_LOST: &str = "etcdserver: unsent events exceeded --memory-limit and are no longer in history; resume the watches";

/// Starts a stream.
pub(super) fn start(call: &Call, requests: Streaming<WatchRequest>) -> tonic::body::Body {
    let server = call.server();
    let connection = call.connection().cloned().unwrap_or_default();
    let client = StreamClient {
        user: Arc::default(),
        common_name: connection.client_name().cloned(),
        remote: connection.remote,
    };
    let stream = Arc::new(OpenStream::new(call.services().watching()));
    let (failed, client_error) = oneshot::channel();
    let credentials = call.lasting_credentials();
    let spans = credentials.span.is_some().then(|| Arc::new(Spans::default()));
    let permissions = Permissions::new(server, credentials.clone());
    let passed = permissions.passed();
    let caller =
        Caller { server: Arc::clone(server), credentials, client, is_external: call.is_external() };
    let reader = Reader { stream: Arc::clone(&stream), caller, passed, spans: spans.clone() };
    let reading = tokio::spawn(read_requests(reader, requests, failed));
    tonic::body::Body::new(Responses {
        server: Arc::clone(server),
        end: End::new(call, Arc::clone(&stream), client_error),
        permissions,
        stream,
        fragment_bytes: server.message_bytes_max(),
        messages: VecDeque::new(),
        output: Output::default(),
        state: State::Open,
        spans,
        reading: reading.abort_handle(),
    })
}

/// Carries out the client's requests until the client closes its side of the stream. The watchers continue after that.
async fn read_requests(
    reader: Reader,
    mut requests: Streaming<WatchRequest>,
    failed: oneshot::Sender<Status>,
) {
    let stream = &reader.stream;
    stream.start(reader.caller.client.clone()).await;
    loop {
        while !stream.has_room() {
            tokio::time::sleep(ROOM_PAUSE).await;
        }
        match requests.message().await {
            Ok(Some(WatchRequest { request_union })) => match request_union {
                Some(RequestUnion::CreateRequest(create)) => reader.create(&create).await,
                Some(RequestUnion::CancelRequest(cancel)) => {
                    tracing::debug!(watch_id = cancel.watch_id, "cancelling a watch");
                    // A cancelled watcher would escape the check, but its events stay in the queue.
                    while !reader.passed.is_current(&reader.caller.server) {
                        tokio::time::sleep(ROOM_PAUSE).await;
                    }
                    stream.cancel(cancel.watch_id).await;
                }
                Some(RequestUnion::ProgressRequest(_)) => stream.request_progress().await,
                // As in etcd, an empty request is ignored.
                None => {}
            },
            Ok(None) => return,
            Err(status) => {
                tracing::debug!(
                    error = status.message(),
                    "failed to receive watch request from gRPC stream"
                );
                // This fails only if the response stream has ended as well.
                let _ = failed.send(grpc_go_errors::translate(status));
                return;
            }
        }
    }
}

/// Carries out the requests of one stream.
struct Reader {
    stream: Arc<OpenStream>,
    caller: Caller,
    passed: Passed,
    spans: Option<Arc<Spans>>,
}

impl Reader {
    async fn create(&self, create: &WatchCreateRequest) {
        let mut checked = self.caller.check(create).await;
        // A watcher with a negative revision is cancelled without a check of its permission.
        self.caller.wait_for_tokens(create, checked.is_ok() && create.start_revision >= 0).await;
        if let Some(spans) = &self.spans {
            spans.asked(match checked {
                Ok(_) => traces::watch(self.caller.credentials.span.as_ref(), create),
                Err(_) => Span::NONE,
            });
        }
        tracing::debug!(
            start_revision = create.start_revision,
            watch_id = create.watch_id,
            is_refused = checked.is_err(),
            "creating a watch"
        );
        loop {
            match checked {
                Ok(revision) => {
                    if self.stream.create(create, revision).await {
                        return self.caller.record(create, None);
                    }
                    checked = self.caller.check(create).await;
                }
                Err(refused) => {
                    self.caller.record(create, Some(refused));
                    return self.stream.refuse(reason(refused)).await;
                }
            }
        }
    }
}

/// Trace spans of one stream's watchers, if the call is traced. A span ends when its watcher is cancelled, or with the
/// stream.
#[derive(Debug, Default)]
struct Spans(Mutex<SpansOf>);

/// The content of [`Spans`]. Its lock is held for one method call.
#[derive(Debug, Default)]
struct SpansOf {
    /// Spans of requested watchers. The hub answers the requests in their order.
    asked: VecDeque<Span>,
    /// Spans of created watchers, by watch ID.
    created: HashMap<i64, Span>,
}

impl Spans {
    fn asked(&self, span: Span) {
        self.lock().asked.push_back(span);
    }

    /// Updates the spans for a message that is sent to the client.
    fn follow(&self, message: &Message) {
        let mut spans = self.lock();
        match &message.body {
            Body::Created => {
                if let Some(span) = spans.asked.pop_front() {
                    spans.created.insert(message.watch_id, span);
                }
            }
            Body::Refused { .. } => {
                if let Some(span) = spans.asked.pop_front() {
                    span.discard();
                }
            }
            // etcd keeps the span of a watcher whose revision is compacted until the stream ends, so its memory grows.
            Body::Canceled | Body::Compacted { .. } => {
                spans.created.remove(&message.watch_id);
            }
            Body::Progress | Body::Events(_) => {}
        }
    }

    fn lock(&self) -> MutexGuard<'_, SpansOf> {
        self.0.lock()
    }
}

/// The client that opened the stream. Its permissions are checked when a watcher is created, and after each change.
struct Caller {
    server: Arc<Server>,
    credentials: Credentials,
    /// Its user is that of the first watcher that was created with authentication enabled. All requests of a stream have the same
    /// credentials.
    client: StreamClient,
    /// False for the watches of the lock, election and v2 services.
    is_external: bool,
}

impl Caller {
    /// Counts and audits the creation of a watcher, as a read.
    fn record(&self, create: &WatchCreateRequest, refused: Option<auth::Error>) {
        if !self.is_external {
            return;
        }
        self.server.traffic.record(None, || traffic::Request {
            method: "Watch",
            client: self.client.client(),
            key: Some(&create.key),
            is_write: false,
            is_error: refused.is_some(),
            bytes: create.key.len(),
            txn_keys: Vec::new(),
        });
        let verdict = match refused {
            Some(_) => Verdict::Denied,
            None if create.start_revision < 0 => Verdict::Failed,
            None => Verdict::Ok,
        };
        if self.server.audit.wants(Class::Read, verdict) {
            let status = refused.map(status::of_auth);
            self.server.audit.write(&Record {
                user: self.credentials.user(),
                common_name: self.client.common_name.as_deref(),
                remote: self.client.remote,
                key_range: Some((&create.key, &create.range_end)),
                error: status.as_ref().map(Status::message),
                ..Record::new("etcdserverpb.Watch/Watch", verdict)
            });
        }
    }

    /// Waits until a new watcher fits the rate limits. One that is denied counts only for its address.
    async fn wait_for_tokens(&self, create: &WatchCreateRequest, is_allowed: bool) {
        let limits = &self.server.rate_limits;
        if !self.is_external || !limits.is_on() {
            return;
        }
        let client = self.client.client();
        let client = traffic::Client { user: client.user.filter(|_| is_allowed), ..client };
        let has_prefix =
            |prefix: &[u8]| is_allowed && range_has_prefix(&create.key, &create.range_end, prefix);
        limits.wait(client, has_prefix).await;
    }

    /// Checks the permission for a new watcher. Returns the revision of the permissions, for [`OpenStream::create`].
    async fn check(&self, create: &WatchCreateRequest) -> Result<u64, auth::Error> {
        let is_outdated = |error: &auth::Error| *error == auth::Error::AuthOldRevision;
        self.server.access.through_changes(is_outdated, || self.check_once(create)).await
    }

    async fn check_once(&self, create: &WatchCreateRequest) -> Result<u64, auth::Error> {
        let server = &self.server;
        let revision = server.access.revision_in_force();
        // A malformed request is refused later, with an error of its own.
        if revision == 0 || create.start_revision < 0 {
            return Ok(revision);
        }
        let identity = server.access.identify(&self.credentials).await?;
        // An empty key stands for the first possible one. The range end is checked as the client gave it: one zero byte means
        // all keys from `key` on.
        let key: &[u8] = if create.key.is_empty() { &[0] } else { &create.key };
        let caller = Identity::caller(identity.as_ref());
        server.access.rights().check_read(caller, key, &create.range_end)?;
        if let Some(identity) = identity {
            let _ = self.client.user.set(identity.user);
        }
        Ok(revision)
    }
}

/// Returns the cancel reason for a refused watcher. As in etcd, it is a gRPC status written as text.
fn reason(refused: auth::Error) -> String {
    let is_told = matches!(
        refused,
        auth::Error::InvalidAuthToken | auth::Error::AuthOldRevision | auth::Error::UserEmpty
    );
    let told = if is_told { refused } else { auth::Error::PermissionDenied };
    let status = status::of_auth(told);
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

/// The response body of one call.
#[derive(Debug)]
struct Responses {
    server: Arc<Server>,
    permissions: Permissions,
    fragment_bytes: usize,
    messages: VecDeque<Message>,
    output: Output,
    /// Dropped after the messages, so that closing it releases their memory in the pool.
    stream: Arc<OpenStream>,
    state: State,
    spans: Option<Arc<Spans>>,
    reading: AbortHandle,
    end: End,
}

#[derive(Debug)]
enum State {
    Open,
    /// The stream ends with this status when its output is sent.
    Ending(Box<Status>),
    Ended,
}

impl Responses {
    fn encode(&mut self, message: &Message) {
        let sends = self.server.metrics.watch_sends.as_ref().map(|sends| (sends, Instant::now()));
        let header = self.server.bare_header();
        for response in message.encode(&header, self.fragment_bytes) {
            self.output.push(response);
        }
        if let Some((sends, begun)) = sends {
            sends.sent(&message.body, begun.elapsed());
        }
    }

    /// Encodes messages until the output fills a chunk. Returns the status that ends the stream, if it must end.
    fn fill_output(&mut self, context: &mut Context<'_>) -> Option<Status> {
        loop {
            let Poll::Ready(outcome) = self.end.poll_outcome(context) else { return None };
            if let Some(Outcome { resume_points, status }) = outcome {
                resume_points.iter().for_each(|point| self.encode(point));
                if status.is_some() {
                    return status;
                }
            }
            let reason = self.encode_messages(context)?;
            self.end.begin(reason, &self.messages);
        }
    }

    /// Encodes messages until the output fills a chunk, or the stream has a reason to end.
    fn encode_messages(&mut self, context: &mut Context<'_>) -> Option<Reason> {
        while self.output.len_bytes() < CHUNK_BYTES {
            match self.permissions.poll_check(&self.stream, context) {
                Poll::Ready(None) => {}
                Poll::Ready(Some(reason)) => return Some(reason),
                Poll::Pending => return self.end.poll_reason(context),
            }
            if let Some(message) = self.messages.pop_front() {
                if let Some(spans) = &self.spans {
                    spans.follow(&message);
                }
                self.encode(&message);
                continue;
            }
            if let Some(reason) = self.end.poll_reason(context) {
                return Some(reason);
            }
            if self.stream.poll(&mut self.messages, context.waker()) == Taken::Closed {
                return Some(Reason::Final(Status::unavailable(automation::reconfigure::DAMAGED)));
            }
            // Permissions that changed before the waker was registered would not wake this task.
            if self.messages.is_empty() && !self.permissions.have_changed() {
                break;
            }
        }
        None
    }

    /// Takes the next chunk of the output, and counts it in the `watch` pool until it is sent.
    fn take_chunk(&mut self) -> Result<Bytes, RereadError> {
        let store = &self.server.storage.store;
        if self.output.len_bytes() < SMALL_CHUNK_BYTES {
            // The usual case does without the pool's lock.
            return self.output.take(SMALL_CHUNK_BYTES, store);
        }
        let chunk = self.output.take(self.stream.chunk_bytes(), store)?;
        Ok(self.server.memory.watch.force(chunk.len()).attach(chunk))
    }

    /// Returns the next chunk, or the end of the stream if evicted events cannot be read.
    fn next_frame(&mut self) -> Result<Frame<Bytes>, Status> {
        let is_within_response = self.output.is_within_response();
        match self.take_chunk() {
            Ok(chunk) => return Ok(Frame::data(chunk)),
            Err(RereadError::Compacted) => {
                tracing::warn!(reason = EVENTS_LOST, "ending a watch stream");
            }
            Err(RereadError::Storage(error)) if error.is_damage() => {
                tracing::warn!(%error, "ending a watch stream")
            }
            Err(RereadError::Storage(error)) => self.stream.fail_stage(error),
        }
        (self.output, self.state) = (Output::default(), State::Ended);
        let status = Status::unavailable(EVENTS_LOST);
        // Trailers cannot follow half a response. An error resets the stream, and the official client resumes after that too.
        if is_within_response { Err(status) } else { trailers(&status) }
    }
}

fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

impl hyper::body::Body for Responses {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if let State::Open = this.state
            && let Some(status) = this.fill_output(context)
        {
            this.state = State::Ending(Box::new(status));
        }
        if this.output.len_bytes() > 0 {
            return Poll::Ready(Some(this.next_frame()));
        }
        this.end.output_is_sent();
        match &this.state {
            State::Open => Poll::Pending,
            State::Ending(status) => {
                let frame = trailers(status);
                this.state = State::Ended;
                Poll::Ready(Some(frame))
            }
            State::Ended => Poll::Ready(None),
        }
    }
}

impl Drop for Responses {
    fn drop(&mut self) {
        self.reading.abort();
    }
}

#[cfg(test)]
mod tests;
