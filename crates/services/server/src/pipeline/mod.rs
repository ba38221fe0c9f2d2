//! The interface between the services and the threads of the pipeline (`driver`): the queues into the node loop, the callers
//! that wait for a result, and the status that the stages publish.
//!
//! The documentation of each part says which thread writes it and who may wait for it.

pub(crate) mod address_wait;
pub(crate) mod cluster_view;
pub(crate) mod health;
pub(crate) mod leaving;
pub(crate) mod mailbox;
pub(crate) mod pacer;
pub(crate) mod peers;
pub(crate) mod proposals;
pub(crate) mod raft_status;
pub(crate) mod reads;
pub(crate) mod standing;
pub(crate) mod waking;

use std::sync::Arc;

use stages::node::Input;
use tokio::sync::oneshot;

use cluster_view::ClusterView;
use mailbox::Sender;
use pacer::Pacer;
use peers::Peers;
use proposals::{Backlog, Outcome, RequestIds, Waiters};
use raft_status::RaftStatus;
use reads::Reads;

/// The parts that the services and the stages share.
#[derive(Debug, Clone)]
pub(crate) struct Pipeline {
    /// The inbox of the node loop.
    pub(crate) node: Sender<Work>,
    pub(crate) ids: Arc<RequestIds>,
    /// Proposals that wait for their outcome.
    pub(crate) waiters: Arc<Waiters<Outcome>>,
    pub(crate) backlog: Arc<Backlog>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) pacer: Arc<Pacer>,
    pub(crate) health: Arc<health::Health>,
}

/// A caller who waits for a commit or a defragmentation. Only a defragmentation can report an error.
pub(crate) type Waiter = oneshot::Sender<Result<(), String>>;

/// Work for the thread of the node loop.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all values are the large one, and a box would cost each an allocation"
)]
pub(crate) enum Work {
    /// For the node loop itself.
    Node(Input<Waiter>),
    /// Asks for the replication progress of all members. The answer is empty unless this member leads.
    Followers(oneshot::Sender<Vec<raft_driver::Follower>>),
    /// End at once, without the last commit. After a failure, the apply stage may be waiting for the stage that failed.
    Abort,
}

impl Work {
    /// Returns the size of the entries in a proposal. Other work is small, or limited by the leader's window.
    pub(crate) fn bytes(&self) -> usize {
        let Self::Node(Input::Replica(input)) = self else { return 0 };
        stages::proposal_bytes(input).unwrap_or(0)
    }
}

impl From<raft_driver::Input> for Work {
    fn from(input: raft_driver::Input) -> Self {
        Self::Node(Input::Replica(input))
    }
}

impl From<stages::apply::Request<Waiter>> for Work {
    fn from(request: stages::apply::Request<Waiter>) -> Self {
        Self::Node(Input::Apply(request))
    }
}
