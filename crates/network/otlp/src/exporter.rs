//! The task that sends the spans in the queue to the collector.
//!
//! ```text
//!  a batch is full, or some seconds have passed ──► send ──► accepted
//!                                                    │ temporary error: pause and retry, for a minute at most
//!                                                    └─► permanent error: counted as dropped
//! ```
//!
//! While a batch is retried, others wait in the queue, which drops spans when it is full.
//!
//! Upstream: the defaults of OpenTelemetry's batch processor and of its OTLP exporter.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::uri::{PathAndQuery, Scheme, Uri};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::client::Grpc;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

use crate::connection::Connection;
use crate::environment::Environment;
use crate::message;
use crate::queue::{BATCH_SPANS, Queue};
use crate::sampler::Sampler;
use crate::shared::{EXPORT_PATH, SharedCodec};
use crate::span::Record;
use crate::tracer::Tracer;
use crate::wire::ExportTraceServiceRequest;

/// How long spans wait if there are fewer than a batch.
const DELAY: Duration = Duration::from_secs(5);
/// Pause after the first temporary error. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// Maximum pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long a batch is retried.
const TRY_LIMIT: Duration = Duration::from_secs(60);
/// Minimum interval between two warnings about dropped spans.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Settings of an exporter.
#[derive(Debug, Clone)]
pub struct Settings {
    /// `host:port` of the collector. The environment decides whether the connection uses TLS.
    pub address: String,
    /// Attributes of this process: keys and values. They take precedence over those of the environment.
    pub resource: Vec<(&'static str, String)>,
    /// Settings from environment variables.
    pub environment: Environment,
    /// Decides which traces that begin here are recorded.
    pub sampler: Sampler,
}

/// An address is not `host:port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressError {
    /// The address.
    pub address: String,
}

impl fmt::Display for AddressError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} is not the host:port of a collector", self.address)
    }
}

impl std::error::Error for AddressError {}

/// Checks the format of an address. Does not connect to it.
///
/// # Errors
/// The address is not `host:port`.
pub fn check_address(address: &str) -> Result<(), AddressError> {
    endpoint(address, Scheme::HTTP).map(drop)
}

/// Returns the URL of a collector.
fn endpoint(address: &str, scheme: Scheme) -> Result<Uri, AddressError> {
    let wrong = || AddressError { address: address.to_owned() };
    let authority: http::uri::Authority = address.parse().map_err(|_| wrong())?;
    if authority.port_u16().is_none() || authority.host().is_empty() || address.contains('@') {
        return Err(wrong());
    }
    let url = Uri::builder().scheme(scheme).authority(authority).path_and_query("/");
    url.build().map_err(|_| wrong())
}

/// The running export task. Dropping it aborts the task.
#[derive(Debug)]
pub struct Exporter {
    queue: Arc<Queue>,
    task: JoinHandle<()>,
}

impl Drop for Exporter {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Exporter {
    /// Starts the export task on the current runtime. The collector need not be available.
    ///
    /// # Errors
    /// The address is not `host:port`.
    pub fn start(settings: Settings) -> Result<(Tracer, Self), AddressError> {
        let Settings { address, resource, environment, sampler } = settings;
        let collector = endpoint(
            &address,
            if environment.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP },
        )?;
        let queue = Arc::new(Queue::default());
        let sender = Sender {
            queue: Arc::clone(&queue),
            collector: Grpc::with_origin(Connection::new(environment.tls.clone()), collector),
            address,
            resource: environment.resource_with(resource),
            headers: environment.headers,
            answer_limit: environment.answer_limit,
            lost: 0,
            last_error: None,
            last_warning: None,
        };
        let task = tokio::spawn(sender.run());
        Ok((Tracer::new(sampler, Arc::clone(&queue)), Self { queue, task }))
    }

    /// Sends the remaining spans and stops, within the limit. Spans that end later are dropped.
    pub async fn shutdown(mut self, limit: Duration) {
        self.queue.close();
        if timeout(limit, &mut self.task).await.is_err() {
            self.task.abort();
            // The batch that was being sent is not counted, since it may have arrived.
            tracing::warn!(
                spans = self.queue.len() as u64 + self.queue.take_dropped(),
                "stopped before all spans were sent to the trace collector"
            );
        }
    }
}

/// State of the export task.
struct Sender {
    queue: Arc<Queue>,
    collector: Grpc<Connection>,
    address: String,
    resource: Vec<(String, String)>,
    headers: MetadataMap,
    answer_limit: Duration,
    /// Number of dropped spans since the last warning.
    lost: u64,
    /// Why the last batch was dropped.
    last_error: Option<Status>,
    last_warning: Option<Instant>,
}

impl Sender {
    async fn run(mut self) {
        loop {
            let is_closed = self.queue.is_closed();
            if !is_closed {
                // Look for spans after a notification and after the timeout.
                let _ = timeout(DELAY, self.queue.due()).await;
            }
            loop {
                let batch = self.queue.take();
                let count = batch.len();
                if count > 0 {
                    self.send(batch).await;
                }
                if count < BATCH_SPANS {
                    break;
                }
            }
            self.lost += self.queue.take_dropped();
            self.warn_about_losses(is_closed);
            if is_closed {
                return;
            }
        }
    }

    /// Sends a batch, and retries it after temporary errors.
    async fn send(&mut self, batch: Vec<Record>) {
        let count = batch.len() as u64;
        let request = Arc::new(message::request(&self.resource, batch));
        let give_up = Instant::now() + TRY_LIMIT;
        let mut pause = FIRST_PAUSE;
        loop {
            match self.try_once(&request).await {
                Ok(rejected) => {
                    self.lost += rejected.min(count);
                    return;
                }
                Err(status) => {
                    let again = Instant::now() + pause.mul_f64(0.5 + rand::random::<f64>());
                    let is_final =
                        !is_temporary(status.code()) || again > give_up || self.queue.is_closed();
                    if is_final {
                        self.lost += count;
                        self.last_error = Some(status);
                        return;
                    }
                    self.pause_until(again).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
            }
        }
    }

    /// Waits until `again`. Returns early when the queue is closed, for a last attempt.
    async fn pause_until(&self, again: Instant) {
        while !self.queue.is_closed() {
            // Full batches also end the wait of `due`, but have to wait like this one.
            if timeout_at(again, self.queue.due()).await.is_err() {
                return;
            }
        }
    }

    /// Sends a request once. Returns the number of spans that the collector rejected.
    async fn try_once(&mut self, request: &Arc<ExportTraceServiceRequest>) -> Result<u64, Status> {
        let mut request = Request::new(Arc::clone(request));
        *request.metadata_mut() = self.headers.clone();
        let answered = async {
            let path = PathAndQuery::from_static(EXPORT_PATH);
            self.collector.unary(request, path, SharedCodec).await
        };
        let answer = timeout(self.answer_limit, answered).await;
        let answer =
            answer.map_err(|_| Status::deadline_exceeded("the request timed out"))??.into_inner();
        let Some(partial) = answer.partial_success else { return Ok(0) };
        let rejected = u64::try_from(partial.rejected_spans).unwrap_or(0);
        if rejected > 0 {
            self.last_error = Some(Status::invalid_argument(partial.error_message));
        }
        Ok(rejected)
    }

    /// Logs a warning about dropped spans, if there are any and the last warning is old enough. `is_last` logs it in
    /// any case.
    fn warn_about_losses(&mut self, is_last: bool) {
        let is_time =
            self.last_warning.is_none_or(|last_warning| last_warning.elapsed() >= WARNING_INTERVAL);
        if self.lost == 0 || !(is_time || is_last) {
            return;
        }
        let error = self.last_error.take().map_or_else(
            || "the queue is full".to_owned(),
            |status| format!("{:?}: {}", status.code(), status.message()),
        );
        tracing::warn!(
            address = self.address,
            spans = self.lost,
            error,
            "dropped spans that could not be sent to the trace collector"
        );
        self.lost = 0;
        self.last_warning = Some(Instant::now());
    }
}

/// Whether the error is temporary, by OTLP's list.
fn is_temporary(code: Code) -> bool {
    match code {
        Code::Cancelled
        | Code::DeadlineExceeded
        | Code::Aborted
        | Code::OutOfRange
        | Code::Unavailable
        | Code::DataLoss => true,
        Code::Ok
        | Code::Unknown
        | Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::ResourceExhausted
        | Code::FailedPrecondition
        | Code::Unimplemented
        | Code::Internal
        | Code::Unauthenticated => false,
    }
}
