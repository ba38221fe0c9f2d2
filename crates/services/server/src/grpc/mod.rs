//! The gRPC services.
//!
//! [`methods`] is the table of all methods. [`services`] finds a call's row, [`call`] takes the call through its steps, and
//! [`admission`] makes the checks of its row. The handlers ([`kv`], [`lease`], ...) then pass the request to the crates below, and
//! fill in the header of the response.
//!
//! The lock and election services call KV, Lease and Watch within this process ([`local_client`]). Both queue their clients
//! with [`candidate`].

mod admission;
mod audit;
mod auth;
mod call;
mod candidate;
mod cluster;
mod deadline;
mod election;
#[cfg(test)]
mod faults_of_etcd;
mod grpc_go_errors;
mod hand_back;
mod health;
mod keys;
mod kv;
mod large_deletions;
mod large_reads;
mod lease;
mod local_client;
mod lock;
mod maintenance;
mod messages;
mod methods;
mod operations;
mod pipelined;
mod quick_reads;
mod range_stream;
mod receive;
mod response;
mod services;
mod status;
mod stream_end;
mod txn_for_etcd;
mod txn_ranges;
mod watch;

pub(crate) use call::{Answer, CallBody, into_http};
pub(crate) use methods::{is_unary_kv, only_responds_after_apply};
pub(crate) use receive::reserve as reserve_request;
pub(crate) use services::Services;

/// Returns the error message that a client receives for this refusal.
pub(crate) fn text_of(refusal: &crate::state::Refusal) -> String {
    status::of(refusal).message().to_owned()
}

#[cfg(test)]
mod tests;
