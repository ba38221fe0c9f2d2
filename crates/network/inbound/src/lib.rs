//! Connection handling and profiles that members and the proxy share.
//!
//! - [`bind_tcp`] and [`BoundSocket`], which accepts connections, and [`bind_error`], the text for an address that cannot
//!   be bound.
//! - [`descriptors`], the budget of file descriptors, and [`Gate`], which admits connections within it.
//! - [`socket`], the options of all TCP connections, and [`tls_handshake`].
//! - [`connection`], the task of a connection: it reads requests, polls their calls, and writes the responses.
//! - [`is_grpc_call`], which tells gRPC calls from other HTTP requests, [`is_endless_call`] and [`grpc_timeout`].
//! - [`metrics_response`], which compresses a page of metrics.
//! - [`profile`], the pages below `/debug/pprof/`.
//!
//! This crate does not read certificates or implement a service.

mod bound;
mod calls;
pub mod connection;
pub mod descriptors;
mod gate;
pub mod gzip;
mod handshake;
mod metrics;
pub mod profile;

pub use bound::{BoundSocket, ListenOptions, UnixSocket, bind_error, bind_tcp};
pub use calls::{find_header, grpc_timeout, has_grpc_content_type, is_endless_call, is_grpc_call};
pub use dial::socket;
pub use gate::{Admission, Gate, Ticket, refused};
pub use handshake::tls_handshake;
pub use metrics::metrics_response;
