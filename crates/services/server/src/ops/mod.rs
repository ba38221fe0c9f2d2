//! Operations on a running member and its cluster, independent of any API.
//!
//! ```text
//!  grpc ───────────┐
//!  v2, peer port ──┼─► ops ─► state::Server
//!  tasks ──────────┘
//! ```
//!
//! An operation is a function of the [`crate::state::Server`]. It needs no client and does no admission checks: an API checks its caller
//! first, and a background task acts as the member itself. Only operations whose raft entry names the client's user take
//! its credentials.
//!
//! Each kind of operation has an error type. The APIs map these errors to their responses (`grpc::status`, `http::v2`,
//! `http::peer_port`), and tasks log them.
//!
//! Dropping the future of an operation stops the wait, not the work: a proposed entry may still be applied, and a
//! defragmentation runs to its end.

pub(crate) mod alarms;
pub(crate) mod downgrade;
pub(crate) mod facts;
mod forward;
pub(crate) mod leases;
pub(crate) mod maintenance;
pub(crate) mod membership;
pub(crate) mod peer_status;
pub(crate) mod reload;
pub(crate) mod snapshot;
mod space;
pub(crate) mod usage;

pub(crate) use forward::ForwardError;

use crate::state::RaftNode;

/// The committed entries were not applied within the request timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("etcdserver: request timed out, waiting for the applied index took too long")]
pub(crate) struct ApplyTimeout;

/// Waits until this member has applied the entries that it knows to be committed.
pub(crate) async fn wait_for_apply(raft: &RaftNode) -> Result<(), ApplyTimeout> {
    let applied = raft.status.wait_applied(raft.status.commit());
    tokio::time::timeout(raft.config.request_timeout(), applied).await.map_err(|_| ApplyTimeout)
}

#[cfg(test)]
mod tests;
