//! The path of every gRPC call, whether it comes from a client port, the peer port, the JSON gateway or a WebSocket.
//!
//! ```text
//!  Call::begin    the call is counted; its span and its deadline start
//!  Call::accept   the request is received, decoded and admitted
//!  the handler    executes it
//!  Call::respond  a slow request is logged; the response is encoded
//!  drop           the call has ended: its result goes to the audit log, the metrics, the span and the log
//! ```
//!
//! A [`Call`] owns all that is known about a call: method, client address, user, deadline, key range, result and revision. It is
//! dropped exactly once, however the call ends: with a response, at the end of its stream, at its deadline, or because its client
//! disconnects. A check that applies to all calls belongs in [`super::admission`], and a record of all calls in that `drop`.

mod recording;

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use inbound::connection::{Reply, RequestBody};
use memory::Reservation;
use otlp::Span;
use tokio_stream::Stream;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Status, Streaming};

use super::deadline::{Deadline, deadline_error};
use super::messages::{Request, Response};
use super::methods::{Kind, Method};
use super::services::Services;
use super::stream_end::{self, Guard};
use super::{admission, hand_back, receive, response};
use crate::access::{ConnectionInfo, Credentials};
use crate::observe::audit::{Class, Fields};
use crate::observe::metrics::calls::CallRecord;
use crate::observe::slow::{self, KvMethod, Outcome, Timer};
use crate::observe::traces::CallSpan;
use crate::state::Server;

/// Metadata of a client that requires a leader.
pub(super) const HAS_LEADER: &str = "hasleader";

/// The future of a response.
pub(crate) type Answer = Pin<Box<dyn Future<Output = Reply<Body>> + Send + 'static>>;

/// The messages of a request.
#[derive(Debug)]
pub(crate) enum CallBody {
    /// All of them. Nearly every unary call has this.
    Whole(Bytes),
    /// They are still to be read.
    Stream(Body),
}

impl From<RequestBody> for CallBody {
    fn from(body: RequestBody) -> Self {
        match body {
            RequestBody::Whole(bytes) => Self::Whole(bytes),
            body @ (RequestBody::Http1(_) | RequestBody::Parts(_)) => Self::Stream(Body::new(body)),
        }
    }
}

impl From<CallBody> for Body {
    fn from(body: CallBody) -> Self {
        match body {
            CallBody::Whole(bytes) => Self::new(Full::new(bytes)),
            CallBody::Stream(body) => body,
        }
    }
}

/// Request extension of a call that the lock or election service makes for a client's call.
#[derive(Debug, Clone, Default)]
pub(super) struct OnBehalfOf {
    pub(super) credentials: Credentials,
    /// Only for the log: the inner call is dropped when the client's call ends.
    pub(super) deadline: Option<Deadline>,
    /// The client's connection and method, for the audit log.
    pub(super) connection: Option<ConnectionInfo>,
    pub(super) method: &'static str,
    /// Set if the inner call runs in a task of its own. It cannot be upgraded once the client's call has ended.
    pub(super) interest: Option<Weak<()>>,
}

/// The context of a call in progress.
#[derive(Debug)]
pub(super) struct Call {
    services: Services,
    method: &'static Method,
    metadata: MetadataMap,
    extensions: Extensions,
    deadline: Option<Deadline>,
    /// See [`OnBehalfOf::interest`].
    interest: Option<Weak<()>>,
    /// They also name the user, once any check has identified it.
    credentials: Credentials,
    /// Key and range end, once the request is decoded.
    key_range: Option<(Bytes, Bytes)>,
    class: Class,
    is_admitted: bool,
    /// Size of the only request.
    request_bytes: usize,
    /// Duration of a unary handler, once it has ended.
    took: Option<Duration>,
    /// Further fields of its audit record.
    details: Fields,
    /// The encoded transaction, if it may be audited or counted. Taken when its operations go into `details`.
    txn: Option<Bytes>,
    /// The keys of the lease to be revoked, if it is audited.
    lease_keys: Vec<lease::Key>,
    /// Revision of the response; 0 without one.
    revision: i64,
    /// `None` until the call ends, and if it is cancelled.
    result: Option<Result<(), Box<Status>>>,
    /// The request's share of the memory budget.
    reservation: Option<Reservation>,
    /// Runs from the decoding of a unary request until its handler ends.
    timer: Option<Timer>,
    /// `None` for the calls of the lock and election services, which are not counted.
    record: Option<CallRecord>,
    /// `None` if the call is not traced.
    span: Option<Box<CallSpan>>,
    /// The span of the handler.
    step_span: Span,
}

/// Serves a call to a method.
pub(super) async fn serve(
    services: Services,
    route: usize,
    deadline: Option<Deadline>,
    request: http::Request<CallBody>,
) -> Reply<Body> {
    let (mut call, body) = Call::begin(services, route, deadline, request);
    let handling = (call.method.handler)(&mut call, body);
    let result = match deadline {
        None => Some(handling.await),
        Some(deadline) => deadline.limit(handling).await,
    };
    let status = match result {
        Some(Ok(Reply::Message(message))) => {
            call.send_headers();
            if let Some(record) = &call.record {
                record.count_message_sent(message.len());
            }
            call.result = Some(Ok(()));
            return Reply::Message(message);
        }
        Some(Ok(Reply::Http(response))) => {
            call.send_headers();
            if call.method.is_open_ended {
                call.record_open_stream();
            }
            let response = match deadline {
                Some(deadline) if call.method.kind != Kind::Unary => deadline.limit_body(response),
                // A unary response is one message, which may come in chunks. Trailers must not follow a part of it.
                Some(_) | None => response,
            };
            return Reply::Http(
                response.map(|body| Body::new(ResponseBody { body, call: Some(call) })),
            );
        }
        Some(Err(status)) => {
            if status.message() == rpc::errors::NOT_SENT {
                // It was held on purpose, so it is not logged as a slow request.
                call.timer = None;
            }
            call.end_handler(Outcome::Failed(&status));
            status
        }
        None => deadline_error(),
    };
    call.result = Some(Err(Box::new(status.clone())));
    Reply::Http(status.into_http())
}

/// The steps of a call.
impl Call {
    fn begin(
        services: Services,
        route: usize,
        mut deadline: Option<Deadline>,
        request: http::Request<CallBody>,
    ) -> (Self, CallBody) {
        let (method, record) = services.begin(route, request.headers());
        let traces = services.server().traces.as_ref().filter(|_| record.is_some());
        let (mut head, body) = request.into_parts();
        let span = traces.and_then(|traces| {
            let connection = head.extensions.get::<ConnectionInfo>();
            let (local, remote) = connection.map_or((None, None), |info| (info.local, info.remote));
            traces.begin(method.path, &head.headers, local, remote)
        });
        let mut credentials = Credentials::default();
        credentials.span = span.as_ref().and_then(|span| span.parent_of_steps.clone());
        credentials.may_be_abandoned = services.may_be_abandoned();
        let mut details = Fields::default();
        let mut interest = None;
        if services.is_internal()
            && let Some(outer) = head.extensions.remove::<OnBehalfOf>()
        {
            (credentials, deadline, interest) = (outer.credentials, outer.deadline, outer.interest);
            head.extensions.insert(outer.connection.unwrap_or_default());
            details.text("via", outer.method.trim_start_matches('/'));
        }
        let body = match (&record, body) {
            (None, body) => body,
            (Some(record), CallBody::Whole(bytes)) => {
                record.count_received(&bytes);
                CallBody::Whole(bytes)
            }
            (Some(record), CallBody::Stream(body)) => {
                CallBody::Stream(record.counting_received(body))
            }
        };
        let call = Self {
            services,
            method,
            metadata: MetadataMap::from_headers(head.headers),
            extensions: head.extensions,
            deadline,
            interest,
            credentials,
            key_range: None,
            class: method.class,
            is_admitted: false,
            request_bytes: 0,
            took: None,
            details,
            txn: None,
            lease_keys: Vec::new(),
            revision: 0,
            result: None,
            reservation: None,
            timer: None,
            record,
            span,
            step_span: Span::NONE,
        };
        (call, body)
    }

    /// Receives, decodes and admits the only request of a call.
    pub(super) async fn accept<R: Request>(&mut self, body: CallBody) -> Result<R, Status> {
        let is_unary = self.method.kind == Kind::Unary;
        let message = receive::message(self.server(), self.metadata.as_ref(), body).await?;
        self.reservation = admission::reserve_memory(self, &message).await?;
        // The log decodes a slow request again, so that fast ones need not be copied.
        let encoded = R::KV_METHOD.map(|method| (method, message.clone()));
        self.request_bytes = message.len();
        let request = R::decode_request(message)?;
        let is_audited = self.server().audit.is_on();
        if is_audited {
            request.describe(&mut self.details);
            if let Some(id) = request.revoked_lease() {
                self.lease_keys = crate::ops::leases::keys_for_audit(
                    &self.server().leases,
                    &self.server().audit,
                    id,
                );
            }
        }
        if let Some((KvMethod::Txn, txn)) = &encoded
            && (is_audited || self.server().traffic.is_counting())
        {
            self.txn = Some(txn.clone());
        }
        self.timer = is_unary.then(|| Timer::start(encoded));
        let request = self.admit(request).await?;
        if is_unary {
            self.step_span = request.step_span(&mut self.credentials.span);
        }
        Ok(request)
    }

    /// Admits a call whose client sends a stream of requests. The stream keeps the user of its token, which cannot be replaced.
    pub(super) async fn accept_stream<R: prost::Message + Default + 'static>(
        &mut self,
        body: CallBody,
    ) -> Result<Streaming<R>, Status> {
        let requests = receive::stream(self.server(), self.metadata.as_ref(), body).await?;
        self.admit(()).await?;
        // etcd's client logs in for each stream. A stuck member would wait in vain for that login, and then call the token invalid.
        let authenticated = tokio::select! {
            biased;
            authenticated = self.server().access.authenticate(&self.credentials) => authenticated,
            end = stream_end::stuck(self.server()), if hand_back::client_moves_on(self) => return Err(end),
        };
        // An invalid token stays, so that each request that needs a user is refused in its own way.
        if let Ok(Some(user)) = authenticated {
            self.credentials.replace_token(user);
        }
        Ok(requests)
    }

    async fn admit<R: Request>(&mut self, request: R) -> Result<R, Status> {
        self.key_range = request.key_range().map(|(key, end)| (key.clone(), end.clone()));
        if self.server().access.is_enabled() {
            self.credentials = self.lasting_credentials();
        }
        if request.is_read_only() {
            self.class = Class::Read;
        }
        let request = admission::check(self, request).await?;
        self.is_admitted = true;
        Ok(request)
    }

    /// Encodes the response of a unary call.
    pub(super) async fn respond(&mut self, response: impl Response) -> Result<Reply<Body>, Status> {
        self.revision = response.revision();
        self.end_handler(response.outcome());
        self.describe_response(&response);
        response.into_reply(&self.server().memory).await
    }

    /// Ends the span of a unary handler, and logs its request if it was slow. Later calls do nothing.
    fn end_handler(&mut self, outcome: Outcome<'_>) {
        self.step_span = Span::NONE;
        let Some(timer) = self.timer.take() else { return };
        let server = self.server();
        let took = timer.stop(&slow::Report {
            config: &server.config,
            version: server.local.version,
            metrics: &server.metrics,
            path: self.record.as_ref().map(|_| self.method.path),
            remote: &|| self.remote(),
            outcome,
            revision: self.revision,
        });
        self.took = Some(took);
        self.count_traffic(outcome);
    }

    fn send_headers(&mut self) {
        if let Some(span) = &mut self.span {
            span.has_headers();
        }
    }
}

/// The end of every call.
impl Drop for Call {
    fn drop(&mut self) {
        if self.timer.is_some() {
            let is_late = self.deadline.is_some_and(Deadline::has_passed);
            let why = if is_late { "context deadline exceeded" } else { "context canceled" };
            self.end_handler(Outcome::Abandoned(why));
        }
        if self.method.kind == Kind::ServerStream {
            self.count_traffic(Outcome::Other);
        }
        self.audit();
        let Some(record) = &self.record else { return };
        let (code, error) = match &self.result {
            Some(Ok(())) => (Code::Ok, None),
            Some(Err(status)) => (status.code(), Some(status.message())),
            None => (record.cancelled_code(), None),
        };
        record.end(code);
        if let Some(span) = self.span.take() {
            span.end(code, error.unwrap_or_default());
        }
        if let Some(error) = error {
            // The key itself may be a secret, and the caller may not be authenticated.
            let key_range = self.key_range.as_ref();
            tracing::debug!(
                method = self.method.path,
                code = ?code,
                error,
                remote = self.remote().map(tracing::field::display),
                user = self.credentials.user(),
                key_bytes = key_range.map(|(key, _)| key.len()),
                range_end_bytes = key_range.map(|(_, end)| end.len()),
                "gRPC call failed"
            );
        }
    }
}

/// The context, for admission and the handlers.
impl Call {
    pub(super) fn server(&self) -> &Arc<Server> {
        self.services.server()
    }

    pub(super) const fn services(&self) -> &Services {
        &self.services
    }

    pub(super) const fn method(&self) -> &'static Method {
        self.method
    }

    pub(super) const fn metadata(&self) -> &MetadataMap {
        &self.metadata
    }

    pub(super) const fn deadline(&self) -> Option<Deadline> {
        self.deadline
    }

    pub(super) const fn interest(&self) -> Option<&Weak<()>> {
        self.interest.as_ref()
    }

    /// Returns the client's address; `None` for a Unix socket.
    pub(super) fn remote(&self) -> Option<SocketAddr> {
        self.connection()?.remote
    }

    pub(super) fn connection(&self) -> Option<&ConnectionInfo> {
        self.extensions.get()
    }

    /// Returns the name in the client's certificate.
    pub(super) fn common_name(&self) -> Option<&str> {
        self.connection()?.client_name().map(Arc::as_ref)
    }

    /// Returns when the request was decoded. For a unary call this saves reading the clock.
    pub(super) fn received_at(&self) -> Instant {
        self.timer.as_ref().map_or_else(Instant::now, Timer::started)
    }

    /// Whether a client makes the call, and not another service of this member.
    pub(super) fn is_external(&self) -> bool {
        self.services.is_external()
    }

    /// Returns the credentials. If authentication was off at admission, they contain no more than the call's span.
    pub(super) const fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Returns credentials that also work if authentication is turned on later, for streams and for calls that wait.
    pub(super) fn lasting_credentials(&self) -> Credentials {
        self.credentials.or_read(&self.metadata, &self.extensions)
    }

    /// Returns the timer of a unary call, on which a read marks its steps.
    pub(super) const fn timer(&mut self) -> Option<&mut Timer> {
        self.timer.as_mut()
    }

    pub(super) fn requires_leader(&self) -> bool {
        inbound::find_header(self.metadata.as_ref(), HAS_LEADER)
            .is_some_and(|value| value.as_bytes() == b"true")
    }

    /// Whether the request may change something.
    pub(super) fn is_write(&self) -> bool {
        self.class == Class::Write
    }

    /// Returns the body for a stream of responses. If the client requires a leader, it ends with the status `end` when there has
    /// been none for some time.
    pub(super) fn stream_while_led<T: prost::Message + 'static>(
        &self,
        responses: impl Stream<Item = Result<T, Status>> + Send + 'static,
        end: Status,
    ) -> Body {
        response::of_stream(Guard::new(stream_end::required_leader_lost(self, end)).over(responses))
    }
}

/// A response body that keeps its call until the trailers, and counts its messages.
#[derive(Debug)]
struct ResponseBody {
    body: Body,
    /// `None` after the end.
    call: Option<Call>,
}

impl ResponseBody {
    fn end(&mut self, status: Status) {
        if let Some(mut call) = self.call.take() {
            call.result = Some(if status.code() == Code::Ok { Ok(()) } else { Err(status.into()) });
        }
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &frame {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    let status = Status::from_header_map(trailers);
                    self.end(status.unwrap_or_else(|| Status::unknown("")));
                } else if let Some(data) = frame.data_ref()
                    && let Some(record) = self.call.as_mut().and_then(|call| call.record.as_mut())
                {
                    record.count_sent(data);
                }
            }
            // The stream is reset, so the client gets no status.
            Some(Err(error)) => self.end(Status::unknown(error.message())),
            None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Returns a reply as a response with headers and trailers, for callers in this process.
pub(crate) fn into_http(reply: Reply<Body>) -> http::Response<Body> {
    match reply {
        Reply::Http(response) => response,
        Reply::Message(message) => {
            response::in_chunks(message.len(), tokio_stream::once(Ok(message)))
        }
    }
}

#[cfg(test)]
mod tests;
