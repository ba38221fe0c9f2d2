//! Records spans and exports them to an OpenTelemetry collector.
//!
//! ```text
//!  a call ──► Tracer::serve ──► Span ──drop──► queue ──► Exporter's task ──► collector
//!               │ sampled?        └─► Parent::child ──► Span         (OTLP over gRPC, in batches)
//!               └─ no: Span::NONE, which records nothing
//! ```
//!
//! - [`Context`] identifies the caller's span, as the W3C headers name it. [`Sampler`] decides whether a trace is
//!   recorded. Both are pure.
//! - The owner of a [`Span`] adds attributes to it. Dropping it ends the span and puts it into the queue.
//! - The [`Exporter`] owns the task that empties the queue. [`Environment`] has the exporter's settings from
//!   environment variables.
//!
//! Tracing must never delay a call or use unbounded memory. The queue is limited by the number of spans and by
//! bytes. Spans that do not fit are dropped and counted, and a warning reports them at most once a minute. If the
//! collector is not available, each batch is retried for up to a minute. After [`Exporter::start`] has parsed the
//! address, no function returns an error.
//!
//! The caller chooses the names and attributes of spans.

mod connection;
mod context;
mod environment;
mod exporter;
mod message;
mod queue;
mod sampler;
mod shared;
mod span;
mod tracer;

pub use context::{Context, SpanId, TraceId};
pub use environment::{EncryptionError, Environment};
pub use exporter::{AddressError, Exporter, Settings, check_address};
pub use sampler::{PER_MILLION_MAX, Sampler};
pub use span::{Kind, Scope, TEXT_BYTES_MAX, Value};
pub use tracer::{Parent, Span, Tracer};

#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::wildcard_enum_match_arm,
    reason = "generated code; the .proto file carries the documentation"
)]
#[rustfmt::skip]
/// Messages and stub of OTLP (package `opentelemetry.proto.collector.trace.v1`), as far as spans need them.
pub mod wire {
    include!("gen/opentelemetry.proto.collector.trace.v1.rs");
}
