//! HTTP besides gRPC: for clients the JSON gateway, the v2 API, health, metrics and version; for peers [`peer_port`].
//!
//! A single port serves gRPC and HTTP. A request passes the same steps as in etcd's nested handlers:
//!
//! ```text
//!  call_router ─┬─► gRPC services
//!               └─► routing: hosts ─► cors ─► paths ─┬─► gateway, v2
//!                                                    └─► health, metrics_page, status_page, version, debug
//! ```
//!
//! [`client_routes`] chooses the parts that each kind of listener serves.
//!
//! Upstream: server/embed/serve.go, and Go's net/http for errors such as 404.

mod audit;
pub(crate) mod call_router;
mod client_routes;
mod cors;
mod debug;
mod discard_body;
mod errors;
pub(crate) mod gateway;
mod health;
mod hosts;
mod metrics_page;
mod paths;
pub(crate) mod peer_port;
mod pre_stop;
mod routing;
mod status_page;
mod v2;
mod version;

pub(crate) use client_routes::{ClientRoutes, metrics_router};
use errors::{error, method_not_allowed, not_found};

#[cfg(test)]
mod tests;
