//! Bodies of the fuzz targets for the client port and the JSON gateway, as plain functions.

mod rpc;

pub use crate::http::gateway::fuzz::gateway_requests;
pub use rpc::rpc_requests;
