//! Everything around the core of a member: threads, sockets, timers, services, and the start from a data directory.
//!
//! `raft-driver`, `machine` and the crates under them make the decisions; this crate carries them out. Start reading at
//! [`Member`], then `driver` for the threads, `grpc` for the path of a request, and `state` for what all requests share.
//!
//! A module imports only from the modules below it in this table. `cargo xtask layers` checks that.
//!
//! | Module | Holds |
//! | --- | --- |
//! | `fuzz` | bodies of the fuzz targets |
//! | `v2_proxy` | the proxy of the v2 API, which runs instead of a member |
//! | `member` | start and stop of a member: data directory, joining a cluster, TLS |
//! | `listen` | sockets and connections |
//! | `http` | routing, the JSON gateway, the v2 API, health, metrics, the status page, and the routes of the peer port |
//! | `grpc` | the method table and the services: KV, Watch, Lease, Cluster, Maintenance, Auth, Lock, Election, health, Operations |
//! | `tasks` | background tasks: lease expiry, auto-compaction, corruption checks, cluster version |
//! | `ops` | operations that services and tasks share: maintenance, leases, membership, reloads, facts and usage |
//! | `driver` | the threads of a member: node loop, log writer, apply, committer, watch |
//! | `state` | the state of a running member; proposals and linearizable reads |
//! | `access` | authentication: tokens, passwords, current permissions |
//! | `pipeline` | the queues and the status through which services and threads communicate |
//! | `observe` | metrics, spans, log lines in etcd's form; the audit log, traffic counts and their history |
//! | `config` | the part of the crate `config` that the library exports |
//! | `version` | the emulated versions, and the version of this binary |

mod access;
pub mod config;
mod driver;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod grpc;
mod http;
mod listen;
mod member;
mod observe;
mod ops;
mod pipeline;
mod state;
mod tasks;
mod v2_proxy;
pub mod version;

pub use ::config::{Config, V2ProxyOptions};
pub use access::TokenOptionsError;
pub use driver::Failure;
pub use member::ask_peers::{Verdict, ask_peers};
pub use member::auto_join::ask_auto_join;
pub use member::bootstrap::StartError;
pub use member::earlier_cluster::PlannedRestore;
pub use member::{BoundMember, Member, ReloadHandle, RunError, signal, systemd};
pub use v2_proxy::run_v2_proxy;
