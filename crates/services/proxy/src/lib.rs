//! The TCP gateway and the gRPC proxy, which stand between clients and a cluster.
//!
//! ```text
//!  client ──TCP──► gateway ──TCP──► member            copies bytes, reads none
//!
//!  client ──gRPC─► grpc ─┬─ kv       cache, leasing        ─┬─► client::Client ─► members
//!                        ├─ watch    shared watches        ─┤
//!                        ├─ lease    keep-alive streams    ─┤
//!                        └─ forward  all other calls       ─┘
//! ```
//!
//! - [`gateway`] picks an endpoint for each connection, and skips endpoints that cannot be dialled.
//! - [`grpc`] decodes calls where that saves work for the cluster: it answers serializable reads from a cache,
//!   answers reads of keys that it owns from memory, and lets watchers of one range share a watch of the cluster. It
//!   can also add a namespace prefix to all keys. All other calls are forwarded as HTTP/2 frames.
//!
//! Neither writes to disk, except for a generated certificate (`--auto-tls`), and neither takes part in the decisions
//! of the cluster. A request that fails here fails for its client only, with the cluster's own error or `Unavailable`.
//!
//! Upstream: `server/proxy` and `server/etcdmain` (3.6.16).

pub mod gateway;
pub mod grpc;

mod auth_probe;
mod cache;
mod call_log;
mod cluster;
mod concurrency;
mod forward;
mod kv;
mod leader;
mod lease;
mod leasing;
mod listen;
mod metrics;
mod namespace;
mod register;
mod response_queue;
mod upstream;
mod users;
mod watch;
mod web;
