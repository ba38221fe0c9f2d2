//! The JSON gateway: `POST /v3/...` with JSON, for clients without gRPC.
//!
//! It is a client of the gRPC services in the same process. A JSON body is converted to an encoded request for the routes that
//! also serve gRPC calls, and the response is converted back to JSON. So all that surrounds a service (size limits, checks,
//! errors) applies here too, and a new method only needs a line in [`routes`]. Messages are handled by their descriptors
//! ([`messages`]), not by their Rust types.
//!
//! ```text
//! HTTP body ─► scan ─► one JSON value ─► messages ─► encoded request ─► gRPC routes
//!                                                                          │
//! HTTP body ◄── one JSON value, or a line for each ◄── messages ◄── encoded response
//! ```
//!
//! A stream's requests are read while its responses are written, so a client may keep the body open and send more requests.
//! All calls together count as a single gRPC connection: `--max-concurrent-streams` limits them, and further calls wait.
//!
//! Large values do not hold up the worker thread: requests are decoded on a blocking thread, and responses are converted in parts
//! ([`responses`]).
//!
//! The accepted JSON and the form of errors depend on the etcd version, see [`Dialect`].
//!
//! Upstream: grpc-gateway v1 as configured by etcd 3.5, v2 as by 3.6 and 3.7 (server/embed/serve.go). Differs: some error
//! texts for values that do not fit their field; malformed JSON in place of a stream's first request is an error, where etcd
//! 3.6 opens the stream and sends nothing.

mod errors;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzz;
mod headers;
mod messages;
mod reader;
mod requests;
mod responses;
mod routes;
mod scan;
mod transcode;
mod websocket;

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderName, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use machine::Version;
use memory::Budget;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

use requests::{Requests, Rest};
use responses::{Lines, Responses};
use routes::Call;
pub(crate) use websocket::is_asked_for as is_websocket_asked_for;

use crate::state::client_tasks::ClientTasks;

use crate::access::ConnectionInfo;
use crate::config::Config;
use crate::grpc::{CallBody, Services};
use crate::http;

/// Header of all successful responses. Errors do not have it.
const ANSWERED: (HeaderName, &str) =
    (HeaderName::from_static("grpc-metadata-content-type"), "application/grpc");

/// Length of a gRPC message's prefix: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// Rules for JSON and errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dialect {
    /// Rules of grpc-gateway v1, for etcd 3.5.
    V1,
    /// Rules of grpc-gateway v2, for etcd 3.6 and later.
    V2,
}

/// The gateway of a member.
#[derive(Debug)]
pub(crate) struct Gateway {
    calls: HashMap<&'static str, Call>,
    dialect: Dialect,
    services: Services,
    /// Longest accepted JSON value.
    value_bytes_max: usize,
    /// Permits for concurrent calls.
    permits: Arc<Semaphore>,
    budget: Budget,
    client_tasks: Arc<ClientTasks>,
}

/// A stream that has sent its first response, failed, or ended.
struct Opened {
    /// The first line, or its first part.
    first: Result<Option<Bytes>, Status>,
    responses: Responses,
    permit: OwnedSemaphorePermit,
}

impl Gateway {
    /// Creates a gateway to these services, which accept messages of up to `message_bytes_max`.
    pub(crate) fn new(
        services: &Services,
        message_bytes_max: usize,
        version: Version,
        config: &Config,
        budget: &Budget,
        client_tasks: Arc<ClientTasks>,
    ) -> Self {
        let streams = usize::try_from(config.max_concurrent_streams).unwrap_or(usize::MAX);
        Self {
            calls: routes::calls(),
            dialect: if version.has_grpc_gateway_v2() { Dialect::V2 } else { Dialect::V1 },
            services: services.clone(),
            // Base64 adds a third to a message's size, and the rest of the JSON is small in comparison where messages are
            // large. The service itself checks the size of the message.
            value_bytes_max: message_bytes_max.saturating_mul(2),
            permits: Arc::new(Semaphore::new(streams.min(Semaphore::MAX_PERMITS))),
            budget: budget.clone(),
            client_tasks,
        }
    }

    /// Answers a request to a path below `/v3/`.
    pub(crate) async fn answer(&self, path: &str, request: Request) -> Response {
        let Some(call) = self.calls.get(path) else {
            return match self.dialect {
                Dialect::V1 => http::error(StatusCode::NOT_FOUND, "Not Found"),
                Dialect::V2 => errors::response(self.dialect, &Status::not_found("Not Found")),
            };
        };
        if request.method() != Method::POST {
            let text = "Method Not Allowed";
            return match self.dialect {
                Dialect::V1 => http::error(StatusCode::METHOD_NOT_ALLOWED, text),
                Dialect::V2 => errors::response(self.dialect, &Status::unimplemented(text)),
            };
        }
        let (head, body) = request.into_parts();
        self.forward(call, &head, body)
            .await
            .unwrap_or_else(|status| errors::response(self.dialect, &status))
    }

    async fn forward(&self, call: &Call, head: &Parts, body: Body) -> Result<Response, Status> {
        let headers = &head.headers;
        let deadline = headers::deadline(headers)?;
        headers::check_binary(headers)?;
        let (requests, mut rest) = Requests::new(
            body,
            call.request.clone(),
            self.dialect,
            self.value_bytes_max,
            &self.budget.requests,
        );
        if call.streams_answers {
            let opened = until(deadline, self.open(call, head, requests));
            let opened = tokio::select! {
                opened = opened => opened?,
                never = &mut rest => match never {},
            };
            Ok(self.stream(opened, deadline, rest))
        } else {
            tokio::select! {
                answered = until(deadline, self.forward_one(call, head, requests)) => answered,
                never = rest => match never {},
            }
        }
    }

    async fn forward_one(
        &self,
        call: &Call,
        head: &Parts,
        requests: Requests,
    ) -> Result<Response, Status> {
        let request = CallBody::Whole(framed(&first_message(requests).await?));
        let _permit = self.permits.acquire().await.map_err(|_| stopped_error())?;
        let json = self.call(call, head, request).await?.into_single().await?;
        Ok(([(CONTENT_TYPE, "application/json"), ANSWERED], json).into_response())
    }

    /// Calls a service, and waits until its response begins.
    async fn call(&self, call: &Call, head: &Parts, body: CallBody) -> Result<Responses, Status> {
        let mut request = axum::http::Request::new(body);
        *request.method_mut() = Method::POST;
        *request.version_mut() = axum::http::Version::HTTP_2;
        *request.uri_mut() = call.grpc_path.clone().into();
        *request.headers_mut() = headers::of_call(&head.headers);
        // As in etcd, a certificate does not identify a user of the gateway.
        let outer = head.extensions.get::<ConnectionInfo>();
        request.extensions_mut().insert(ConnectionInfo {
            remote: outer.and_then(|info| info.remote),
            gateway_common_name: outer.and_then(|info| info.common_name.clone()),
            ..ConnectionInfo::default()
        });
        let answer = match headers::deadline(&head.headers)? {
            Some(_) => self.services.answer(request),
            None => self.services.for_http().answer(request),
        };
        Responses::new(answer.await, &call.response, &self.budget.responses)
    }

    /// Starts a stream and waits for its first response. Only then is the HTTP status sent, so an error that comes first can
    /// still set the status.
    async fn open(
        &self,
        call: &Call,
        head: &Parts,
        mut requests: Requests,
    ) -> Result<Opened, Status> {
        let body = if call.streams_requests {
            let first = requests.next().await.transpose().map_err(|error| match self.dialect {
                Dialect::V1 => Status::unknown(error.message()),
                Dialect::V2 => error,
            })?;
            // Malformed JSON ends the requests, as in etcd. Earlier requests stay in effect.
            let messages = tokio_stream::iter(first).chain(requests.map_while(Result::ok));
            let messages = messages.map(|message| Ok::<_, Infallible>(framed(&message)));
            CallBody::Stream(tonic::body::Body::new(Body::from_stream(messages)))
        } else {
            CallBody::Whole(framed(&first_message(requests).await?))
        };
        let permit =
            Arc::clone(&self.permits).acquire_owned().await.map_err(|_| stopped_error())?;
        let mut responses = self.call(call, head, body).await?;
        let first = responses.next_line().await;
        Ok(Opened { first, responses, permit })
    }

    fn stream(&self, opened: Opened, deadline: Option<Instant>, rest: Rest) -> Response {
        let Opened { first, responses, permit } = opened;
        match first {
            Ok(Some(first)) => {
                let lines =
                    Lines { responses, dialect: self.dialect, deadline, rest, _permit: permit };
                ([(CONTENT_TYPE, "application/json"), ANSWERED], lines.into_body(first))
                    .into_response()
            }
            Ok(None) => StatusCode::OK.into_response(),
            Err(status) => errors::stream_response(self.dialect, &status),
        }
    }
}

/// Puts gRPC's prefix before a message.
fn framed(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&[0], &length[..], message].concat().into()
}

/// Returns the first message of a body, and ignores the rest. An empty body counts as an empty message.
async fn first_message(mut requests: Requests) -> Result<Bytes, Status> {
    requests.next().await.unwrap_or(Ok(Bytes::new()))
}

async fn until<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match deadline {
        // Timers are coarse: without this check, a fast call could succeed after its deadline.
        Some(deadline) if deadline <= Instant::now() => Err(deadline_error()),
        Some(deadline) => {
            tokio::time::timeout_at(deadline, work).await.unwrap_or_else(|_| Err(deadline_error()))
        }
        None => work.await,
    }
}

/// Go's error for an exceeded deadline.
fn deadline_error() -> Status {
    Status::new(Code::DeadlineExceeded, "context deadline exceeded")
}

/// Never needed, since the semaphore is not closed. If it were, the member would be stopping.
fn stopped_error() -> Status {
    rpc::errors::Error::Stopped.into()
}

#[cfg(test)]
mod tests;
