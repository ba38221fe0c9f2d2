//! Everything around the core of a member: threads, sockets, timers, services, and the start from a data directory.
//!
//! `replica`, `machine` and the crates under them make the decisions; this crate carries them out. Start reading at
//! [`Member`], then `driver` for the threads, `state::request` for the path of a request, and `grpc` for the services.
//!
//! | Folder | Holds |
//! | --- | --- |
//! | `config` | the configuration, as the command line and the file give it |
//! | `member` | start and stop of a member: data directory, joining a cluster, TLS, signals |
//! | `driver` | the threads of a member: node loop, log writer, apply, committer, watch |
//! | `state` | state that all services share, and their access to the pipeline |
//! | `access` | authentication: tokens, passwords, current permissions |
//! | `listen` | sockets, and the routing of connections to gRPC or HTTP |
//! | `grpc` | KV, Watch, Lease, Cluster, Maintenance, Auth, Lock, Election, health |
//! | `http` | the JSON gateway, health, version, and what the peer port answers |
//! | `tasks` | background tasks: auto-compaction, corruption checks, cluster version |
//! | `observe` | metrics, spans, log lines in etcd's form |
//! | `v2_proxy` | the proxy of the v2 API, which runs instead of a member |
//! | `fuzz` | bodies of the fuzz targets |

mod access;
pub mod config;
mod driver;
pub mod fuzz;
mod grpc;
mod http;
mod listen;
mod member;
mod observe;
mod state;
mod tasks;
mod v2_proxy;

pub use access::TokenOptionsError;
pub use config::Config;
pub use driver::Failure;
pub use member::ask_peers::{Verdict, ask_peers};
pub use member::bootstrap::StartError;
pub use member::{Member, RunError, signal, systemd, version};
pub use v2_proxy::{V2ProxyOptions, run_v2_proxy};
