//! The state of a running member, which all services, operations and background tasks share.
//!
//! [`Server`] is etcd's `EtcdServer`. Each of its parts has one job: [`RaftNode`] for proposals and linearizable reads,
//! [`Access`] for authentication, [`Storage`] for reading the data, [`Leases`] for the lessor, [`Health`] for its faults.

pub(crate) mod backup_requests;
pub(crate) mod certificates;
pub(crate) mod client_tasks;
pub(crate) mod forwarded_promotions;
pub(crate) mod inspection;
pub(crate) mod leases;
pub(crate) mod proposal_timeout;
mod raft_node;
pub(crate) mod rate_limits;
mod refusal;
pub(crate) mod runtime_config;
mod status;
pub(crate) mod storage_version;
pub(crate) mod v2;

use std::sync::Arc;

use ids::{ClusterId, MemberId};
use machine::{Member, Version};
use proto::etcdserverpb::ResponseHeader;
use tokio::sync::watch;

pub(crate) use raft_node::{Proposal, RaftNode};
pub(crate) use refusal::Refusal;

use crate::access::Access;
use crate::config::{Config, GRPC_OVERHEAD_BYTES};
use crate::observe::audit::Audit;
use crate::observe::history::History;
use crate::observe::metrics::Metrics;
use crate::observe::traces::Traces;
use crate::observe::traffic::Traffic;
use crate::pipeline::Pipeline;
use crate::pipeline::cluster_view::ClusterView;
use crate::pipeline::health::Health;
use crate::pipeline::peers::Peers;
use client_tasks::ClientTasks;
use leases::Leases;
use v2::V2State;

/// The identity of this member. It does not change while the member runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalMember {
    pub(crate) cluster_id: ClusterId,
    pub(crate) member_id: MemberId,
    /// The etcd version that this member emulates.
    pub(crate) version: Version,
}

/// Read access to the member's data. Only the apply stage writes it.
#[derive(Debug, Clone)]
pub(crate) struct Storage {
    pub(crate) store: mvcc::Reader,
    pub(crate) backend: backend::Reader,
    /// Measures the free disk space.
    pub(crate) volumes: stages::Volumes,
    /// The v2 store; `None` from 3.6 on.
    pub(crate) v2: Option<Arc<V2State>>,
    /// Revision of the last compaction that has removed all its rows.
    pub(crate) compacted: watch::Sender<i64>,
}

impl Storage {
    pub(crate) fn has_wrong_checksum(&self) -> bool {
        self.backend.damage().is_some_and(|damage| damage.cause == backend::Cause::Checksum)
    }
}

/// The state of a running member.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) local: LocalMember,
    /// The configuration at the start.
    pub(crate) config: Arc<Config>,
    pub(crate) runtime: Arc<runtime_config::RuntimeConfig>,
    pub(crate) rate_limits: rate_limits::RateLimits,
    pub(crate) audit: Arc<Audit>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) history: Arc<History>,
    pub(crate) inspection: inspection::Inspection,
    pub(crate) raft: RaftNode,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) access: Arc<Access>,
    pub(crate) storage: Storage,
    pub(crate) leases: Leases,
    /// Direct access to the stages, for the code that starts, stops and watches them. Requests go through `raft`.
    pub(crate) pipeline: Pipeline,
    pub(crate) memory: memory::Budget,
    pub(crate) metrics: Arc<Metrics>,
    /// Exporter of spans for calls; `None` unless distributed tracing is on.
    pub(crate) traces: Option<Traces>,
    /// Promotions of learners that this member is forwarding to the leader.
    pub(crate) forwarded_promotions: forwarded_promotions::ForwardedPromotions,
    /// The jobs that tasks announce in [`Server::status`]. Change a field with `send_modify`.
    pub(crate) jobs: watch::Sender<status::Jobs>,
    pub(crate) backup_requests: Arc<backup_requests::BackupRequests>,
    pub(crate) certificates: Arc<certificates::Certificates>,
    pub(crate) health: Arc<Health>,
    pub(crate) client_tasks: Arc<ClientTasks>,
    /// Each `Lock` or `Campaign` call holds a receiver until it has its turn, or has left the queue.
    pub(crate) lock_calls: watch::Sender<()>,
    /// Whether each other member ran retcd when it last responded to a status request, by its ID.
    pub(crate) runs_retcd: locks::Mutex<std::collections::BTreeMap<u64, bool>>,
}

impl Server {
    /// Returns all members but this one.
    pub(crate) fn other_members(&self) -> Vec<Member> {
        let known = self.cluster.get();
        known.membership.members().filter(|m| m.id != self.local.member_id.0).cloned().collect()
    }

    /// Returns a response header without a revision.
    pub(crate) fn bare_header(&self) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.local.cluster_id.0,
            member_id: self.local.member_id.0,
            revision: 0,
            raft_term: self.raft.status.term().0,
        }
    }

    /// Returns a response header. Revision 0 means the current one.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        let revision = if revision == 0 { self.storage.store.current_revision() } else { revision };
        ResponseHeader { revision, ..self.bare_header() }
    }

    /// Returns the maximum size of a message from a client.
    pub(crate) fn message_bytes_max(&self) -> usize {
        usize::try_from(self.config.max_request_bytes + GRPC_OVERHEAD_BYTES).unwrap_or(usize::MAX)
    }
}
