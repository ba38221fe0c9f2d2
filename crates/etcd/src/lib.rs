//! The parts of the `etcd` program: discovery of the other members, and settings of the process ([`memory`],
//! [`descriptors`], [`os_text`]). `main.rs` has the program itself; the member is [`server::Member`]. [`gateway`] and [`grpc_proxy`] are the
//! subcommands `etcd gateway` and `etcd grpc-proxy`.

pub mod descriptors;
pub mod discovery;
pub mod gateway;
pub mod grpc_proxy;
pub mod log;
pub mod memory;
pub mod os_text;
mod proxy_command;
