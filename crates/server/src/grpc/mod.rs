//! The gRPC services. They validate a request, pass it to `Server`, and fill in the header of the response. The crates below
//! (`machine`, `mvcc`, `lease`, `auth`) execute it.
//!
//! The lock and election services call KV, Lease and Watch within this process ([`local_client`]).

mod auth;
mod call;
mod cluster;
pub(crate) mod deadline;
mod election;
mod grpc_go_errors;
mod health;
mod kv;
mod large_reads;
mod lease;
mod limits;
mod local_client;
mod lock;
mod maintenance;
mod quota;
mod range_stream;
mod receive;
mod response;
mod services;
mod stall_guard;
mod status;
mod txn_ranges;
mod watch;

pub(crate) use call::{Answer, CallBody, into_http};
pub(crate) use kv::is_unary_kv;
pub(crate) use limits::CLIENT_API_VERSION;
pub(crate) use receive::reserve as reserve_request;
pub(crate) use services::Services;

use std::sync::Arc;

use rpc::etcdserverpb::auth_server::AuthServer;
use rpc::etcdserverpb::cluster_server::ClusterServer;
use rpc::etcdserverpb::lease_server::LeaseServer;
use rpc::etcdserverpb::maintenance_server::MaintenanceServer;
use rpc::health::health_server::HealthServer;
use rpc::v3electionpb::election_server::{self, ElectionServer};
use rpc::v3lockpb::lock_server::{self, LockServer};
use tonic::codec::CompressionEncoding;

use crate::driver::watching::Watching;
use crate::state::Server;
use grpc_go_errors::Generated;

/// Compression that clients may use for their requests.
const GZIP: CompressionEncoding = CompressionEncoding::Gzip;

/// Returns all gRPC services that clients can call.
pub(crate) fn services(server: &Arc<Server>, watching: &Arc<Watching>) -> Services {
    let bytes_max = server.message_bytes_max();
    // Settings of every generated server; a macro, because the servers have no common trait. Requests may use gzip, as in
    // etcd, where it is registered with grpc-go. Responses are not compressed: clients accept them uncompressed, and
    // compression costs CPU time.
    macro_rules! served {
        ($server:expr) => {
            Generated($server.max_decoding_message_size(bytes_max).accept_compressed(GZIP))
        };
    }
    let kv = |is_for_clients| kv::KvEndpoint::new(server, bytes_max, is_for_clients);
    let watches = || Generated(watch::Watches::new(&server, watching, bytes_max));
    let leases = || served!(LeaseServer::new(lease::Service::new(server)));
    // Calls that the lock and election services make are not counted or logged as client calls.
    let own = local_client::LocalClient::new(
        Services::for_own_calls().with(kv(false)).with(watches()).with(leases()),
    );
    Services::for_clients(&server)
        .with(kv(true))
        .with(watches())
        .with(leases())
        .with(served!(ClusterServer::new(cluster::Service::new(&server))))
        .with(served!(MaintenanceServer::new(maintenance::Service::new(server))))
        .with(served!(AuthServer::new(auth::Service::new(&server))))
        .with(served!(HealthServer::new(health::Service::new(server))))
        .with(served!(LockServer::new(lock::Service::new(&server, &own))))
        .with(served!(ElectionServer::new(election::Service::new(&server, &own))))
}

/// Returns the services that etcd 3.5 has on its peer port, too.
pub(crate) fn peer_port_services(services: &Services) -> Services {
    services.without(&[lock_server::SERVICE_NAME, election_server::SERVICE_NAME])
}

/// Returns the error message that a client receives for this refusal.
pub(crate) fn text_of(refusal: &crate::state::Refusal) -> String {
    status::of(refusal).message().to_owned()
}

#[cfg(test)]
mod tests;
