//! OpenTelemetry spans of gRPC calls, as etcd exports them.
//!
//! ```text
//!  grpc::call ─► Traces::begin ─► CallSpan ─── end, with the status ─► collector
//!                                    └─► step ("put", "range", …), from 3.7 on
//!                                          └─► Credentials ─► RaftNode: "Send raft proposal", …
//! ```
//!
//! Names and attributes of spans depend on the emulated etcd version, because dashboards search for them. From 3.7 on, the
//! steps of a call include keys, as in etcd (cut at [`otlp::TEXT_BYTES_MAX`] bytes). Spans never include values, user names or
//! passwords.
//!
//! If tracing is disabled there is no [`Traces`], and the only cost for a call is to check that.
//!
//! Upstream: server/embed/config_tracing.go and otelgrpc (0.46 in 3.5.30, 0.59 in 3.6.16, 0.68 in 3.7.3);
//! server/etcdserver/v3_server.go and api/v3rpc/watch.go (3.7.3).

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::Duration;

use http::HeaderMap;
use machine::Version;
use otlp::{Parent, Scope, Span, Value};
use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, TxnRequest,
    WatchCreateRequest,
};
use tonic::Code;

use crate::config::Tracing;

/// Time to export the remaining spans when the member stops.
pub(crate) const SHUTDOWN_LIMIT: Duration = Duration::from_secs(2);

/// The library that creates etcd's spans of calls. Its version depends on etcd's.
const OF_CALLS: &str =
    "go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc";
/// Scope of the steps within a call.
const OF_STEPS: Scope = Scope { name: "go.etcd.io/etcd", version: "" };

/// Names of the gRPC codes in the attributes of 3.7, by number.
const CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Codes that count as errors of the server: unknown, deadline exceeded, unimplemented, internal, unavailable, data loss.
const FAULTS: [usize; 6] = [2, 4, 12, 13, 14, 15];

/// The etcd version whose attribute names are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Edition {
    V35,
    V36,
    V37,
}

/// Why spans cannot be exported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SetupError {
    #[error(transparent)]
    Address(#[from] otlp::AddressError),
    #[error(transparent)]
    Encryption(#[from] otlp::EncryptionError),
    #[error("the exporter is not built in")]
    LeftOut,
}

/// Refuses settings with which spans could not be exported. Does not connect to the collector.
pub(crate) fn check(config: &Tracing) -> Result<(), SetupError> {
    otlp::check_address(&config.address)?;
    environment()?;
    Ok(())
}

/// Reads the environment variables that etcd's exporter uses.
fn environment() -> Result<otlp::Environment, SetupError> {
    // The exporter is then unreachable, and the linker leaves it out.
    if !cfg!(feature = "otlp-export") {
        return Err(SetupError::LeftOut);
    }
    Ok(otlp::Environment::read(|name| std::env::var(name).ok())?)
}

/// Starts the spans of calls.
#[derive(Debug, Clone)]
pub(crate) struct Traces {
    tracer: otlp::Tracer,
    edition: Edition,
    scope: Scope,
}

impl Traces {
    /// Starts the exporter on the current runtime.
    pub(crate) fn start(
        config: &Tracing,
        version: Version,
    ) -> Result<(Self, otlp::Exporter), SetupError> {
        let mut resource = vec![("service.name", config.service_name.clone())];
        if !config.instance_id.is_empty() {
            resource.push(("service.instance.id", config.instance_id.clone()));
        }
        let settings = otlp::Settings {
            address: config.address.clone(),
            resource,
            environment: environment()?,
            sampler: otlp::Sampler::per_million(config.rate_per_million),
        };
        let (tracer, exporter) = otlp::Exporter::start(settings)?;
        tracing::debug!(
            address = config.address,
            service_name = config.service_name,
            service_instance_id = config.instance_id,
            sampling_rate = config.rate_per_million,
            "distributed tracing enabled"
        );
        let (edition, library) = if version.traces_request_steps() {
            (Edition::V37, "0.68.0")
        } else if version.traces_peer_with_headers() {
            (Edition::V36, "0.59.0")
        } else {
            (Edition::V35, "0.46.0")
        };
        tracing::info!("distributed tracing setup enabled");
        Ok((Self { tracer, edition, scope: Scope { name: OF_CALLS, version: library } }, exporter))
    }

    /// Starts the span of a call on a connection with these addresses. Returns `None` if the call is not recorded.
    pub(crate) fn begin(
        &self,
        path: &str,
        headers: &HeaderMap,
        local: Option<SocketAddr>,
        remote: Option<SocketAddr>,
    ) -> Option<Box<CallSpan>> {
        let name = path.strip_prefix('/').unwrap_or(path);
        let mut span = self.tracer.serve(self.scope, || Cow::Owned(name.to_owned()), headers);
        let parent = span.parent()?;
        match self.edition {
            Edition::V35 | Edition::V36 => {
                let (service, method) = name.rsplit_once('/').unwrap_or_default();
                span.set("rpc.system", "grpc");
                span.set("rpc.service", Value::of_text(service));
                span.set("rpc.method", Value::of_text(method));
            }
            Edition::V37 => {
                span.set("rpc.method", Value::of_text(name));
                span.set("rpc.system.name", "grpc");
                place(&mut span, "server.address", "server.port", local);
            }
        }
        if self.edition == Edition::V35 {
            place(&mut span, "net.sock.peer.addr", "net.sock.peer.port", remote);
        }
        let parent_of_steps = (self.edition == Edition::V37).then_some(parent);
        Some(Box::new(CallSpan { span, edition: self.edition, remote, parent_of_steps }))
    }
}

fn place(
    span: &mut Span,
    address_key: &'static str,
    port_key: &'static str,
    address: Option<SocketAddr>,
) {
    if let Some(address) = address {
        span.set(address_key, Value::of_text(&address.ip().to_string()));
        span.set(port_key, i64::from(address.port()));
    }
}

/// The span of a call in progress.
#[derive(Debug)]
pub(crate) struct CallSpan {
    span: Span,
    edition: Edition,
    remote: Option<SocketAddr>,
    /// `None` if the emulated version does not record the steps of a call.
    pub(crate) parent_of_steps: Option<Parent>,
}

impl CallSpan {
    /// Called if the response has headers of its own, and not just an error. 3.6 records the client's address only then.
    pub(crate) fn has_headers(&mut self) {
        if self.edition == Edition::V36 {
            place(&mut self.span, "net.sock.peer.addr", "net.sock.peer.port", self.remote);
        }
    }

    /// Ends the span with the call's code and error text.
    pub(crate) fn end(mut self, code: Code, error: &str) {
        let code = code as usize;
        if FAULTS.contains(&code) {
            self.span.fail(error);
        }
        match self.edition {
            Edition::V35 | Edition::V36 => {
                self.span.set("rpc.grpc.status_code", i64::try_from(code).unwrap_or(0));
            }
            Edition::V37 => {
                let name = CODES.get(code).copied().unwrap_or(CODES[2]);
                self.span.set("rpc.response.status_code", name);
            }
        }
    }
}

/// Records that a request is proposed to raft.
pub(crate) fn proposed(span: Option<&Parent>) {
    if let Some(span) = span {
        span.event("Send raft proposal");
    }
}

/// Records that the state machine has responded.
pub(crate) fn applied(span: Option<&Parent>) {
    if let Some(span) = span {
        span.event("Receive raft result");
    }
}

/// Records why there is no response of the state machine.
pub(crate) fn not_applied(span: Option<&Parent>, error: &dyn std::fmt::Display) {
    if let Some(span) = span {
        let message = Value::of_text(&error.to_string());
        span.event_with("exception", vec![("exception.message", message)]);
    }
}

/// Starts a span for a step of a call. It replaces `parent`, so later events of the call are recorded in it.
fn step<const N: usize>(
    parent: &mut Option<Parent>,
    name: &'static str,
    attributes: impl FnOnce() -> [(&'static str, Value); N],
) -> Span {
    let step = begin(parent.as_ref(), name, attributes);
    if step.is_recording() {
        *parent = step.parent();
    }
    step
}

fn begin<const N: usize>(
    parent: Option<&Parent>,
    name: &'static str,
    attributes: impl FnOnce() -> [(&'static str, Value); N],
) -> Span {
    let Some(parent) = parent else { return Span::NONE };
    let mut step = parent.child(OF_STEPS, name);
    for (key, value) in attributes() {
        step.set(key, value);
    }
    step
}

pub(crate) fn range(parent: &mut Option<Parent>, request: &RangeRequest) -> Span {
    step(parent, "range", || {
        [
            ("range_begin", Value::of_bytes(&request.key)),
            ("range_end", Value::of_bytes(&request.range_end)),
            ("rev", request.revision.into()),
            ("limit", request.limit.into()),
            ("count_only", request.count_only.into()),
            ("keys_only", request.keys_only.into()),
        ]
    })
}

pub(crate) fn range_stream(call: Option<&Parent>, request: &RangeRequest) -> Span {
    begin(call, "range_streaming", || {
        [
            ("range_begin", Value::of_bytes(&request.key)),
            ("range_end", Value::of_bytes(&request.range_end)),
            ("rev", request.revision.into()),
            ("limit", request.limit.into()),
            ("count_only", request.count_only.into()),
        ]
    })
}

pub(crate) fn put(parent: &mut Option<Parent>, request: &PutRequest) -> Span {
    step(parent, "put", || [("key", Value::of_bytes(&request.key))])
}

pub(crate) fn delete_range(parent: &mut Option<Parent>, request: &DeleteRangeRequest) -> Span {
    step(parent, "delete_range", || {
        [
            ("range_begin", Value::of_bytes(&request.key)),
            ("range_end", Value::of_bytes(&request.range_end)),
        ]
    })
}

pub(crate) fn txn(
    parent: &mut Option<Parent>,
    request: &TxnRequest,
    is_read_only: impl FnOnce() -> bool,
) -> Span {
    step(parent, "txn", || {
        let compared = request.compare.first().map_or(&[][..], |compare| &compare.key);
        let first = request.success.first().and_then(|op| op.request.as_ref());
        let (key, kind, lease): (&[u8], &'static str, i64) = match first {
            None => (&[], "", -1),
            Some(TxnOp::RequestRange(range)) => (&range.key, "range", -1),
            Some(TxnOp::RequestPut(put)) => (&put.key, "put", put.lease),
            Some(TxnOp::RequestDeleteRange(delete)) => (&delete.key, "delete_range", -1),
            Some(TxnOp::RequestTxn(_)) => (&[], "txn", -1),
        };
        let len = |len: usize| i64::try_from(len).unwrap_or(i64::MAX).into();
        [
            ("compare_first_key", Value::of_bytes(compared)),
            ("success_first_key", Value::of_bytes(key)),
            ("success_first_type", kind.into()),
            ("success_first_lease", lease.into()),
            ("compare_len", len(request.compare.len())),
            ("success_len", len(request.success.len())),
            ("failure_len", len(request.failure.len())),
            ("read_only", is_read_only().into()),
        ]
    })
}

pub(crate) fn compact(parent: &mut Option<Parent>, request: &CompactionRequest) -> Span {
    step(parent, "compact", || {
        [("is_physical", request.physical.into()), ("rev", request.revision.into())]
    })
}

pub(crate) fn lease_grant(parent: &mut Option<Parent>, request: &LeaseGrantRequest) -> Span {
    step(parent, "lease_grant", || [("id", request.id.into()), ("ttl", request.ttl.into())])
}

pub(crate) fn lease_revoke(parent: &mut Option<Parent>, id: i64) -> Span {
    step(parent, "lease_revoke", || [("id", id.into())])
}

pub(crate) fn lease_renew(call: Option<&Parent>, id: i64) -> Span {
    begin(call, "lease_renew", || [("id", id.into())])
}

/// Starts a span that lasts as long as the watcher.
pub(crate) fn watch(call: Option<&Parent>, request: &WatchCreateRequest) -> Span {
    begin(call, "watch", || {
        [
            ("key", Value::of_bytes(&request.key)),
            ("range_end", Value::of_bytes(&request.range_end)),
            ("start_rev", request.start_revision.into()),
            ("progress_notify", request.progress_notify.into()),
            ("prev_kv", request.prev_kv.into()),
            ("fragment", request.fragment.into()),
        ]
    })
}
