//! The probable reason why a proposal had no outcome in time. The client gets it as part of the error.
//!
//! It holds for everything that clients and the member bring through the log. Linearizable reads, and requests that are
//! forwarded to the leader, time out without a reason.
//!
//! Upstream: `parseProposeCtxErr` in `server/etcdserver/server.go` (3.5.30; the same in 3.7.1).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft::NodeId;

/// A proposal was made, but its outcome was not known in time. It may still take effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProposalTimeout {
    /// There is no leader, or the cluster is slow.
    #[error("timed out")]
    Unexplained,
    /// The proposal probably went to a leader that had failed: soon afterwards, this member was elected.
    #[error("timed out, possibly due to previous leader failure")]
    LeaderFailure,
    /// This member was not connected to the leader all the time or, if it leads, to a quorum.
    #[error("timed out, possibly due to connection lost")]
    ConnectionLoss,
}

/// This member's view of its cluster at the moment of the timeout.
#[derive(Debug, Clone)]
pub(crate) struct LeaderView {
    /// ID of this member.
    pub(crate) own: NodeId,
    /// The leader, or [`NodeId::NONE`].
    pub(crate) leader: NodeId,
    /// When this member was last elected.
    pub(crate) elected: Option<Instant>,
    pub(crate) election_timeout: Duration,
    /// All members, including learners and this one. Each with the time since when this member is connected to it; `None`
    /// without a connection.
    pub(crate) connected_since: BTreeMap<NodeId, Option<Instant>>,
}

impl LeaderView {
    /// Explains why a proposal of that time has timed out.
    pub(crate) fn explain_timeout(&self, proposed: Instant) -> ProposalTimeout {
        // A failed leader is replaced after one to two election timeouts.
        let has_leader_failed = self.elected.is_some_and(|elected| {
            proposed < elected && elected.duration_since(proposed) < 2 * self.election_timeout
        });
        if has_leader_failed {
            return ProposalTimeout::LeaderFailure;
        }
        let is_connected = |id: &NodeId| {
            self.connected_since.get(id).copied().flatten().is_some_and(|since| since < proposed)
        };
        let has_lost_connection = if self.leader == NodeId::NONE {
            false
        } else if self.leader == self.own {
            let members = self.connected_since.keys();
            let connected = members.filter(|id| **id == self.own || is_connected(id)).count();
            connected <= self.connected_since.len() / 2
        } else {
            !is_connected(&self.leader)
        };
        if has_lost_connection {
            ProposalTimeout::ConnectionLoss
        } else {
            ProposalTimeout::Unexplained
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: NodeId = NodeId(1);

    /// Explains the timeout of a proposal that was made at second 100. Members 2, 3 and so on are connected since these seconds.
    #[track_caller]
    fn check(
        leader: u64,
        elected: Option<u64>,
        connected_since: &[Option<u64>],
        expected: ProposalTimeout,
    ) {
        let epoch = Instant::now();
        let at = |second: u64| epoch + Duration::from_secs(second);
        let others = connected_since.iter().zip(2..);
        let others = others.map(|(since, id)| (NodeId(id), since.map(at)));
        let view = LeaderView {
            own: OWN,
            leader: NodeId(leader),
            elected: elected.map(at),
            election_timeout: Duration::from_secs(10),
            connected_since: others.chain([(OWN, None)]).collect(),
        };
        assert_eq!(view.explain_timeout(at(100)), expected);
    }

    #[test]
    fn proposal_timeout_is_due_to_leader_failure_if_this_member_was_elected_soon_after() {
        use ProposalTimeout::{LeaderFailure, Unexplained};
        let connected = [Some(1), Some(1)];
        check(1, Some(101), &connected, LeaderFailure);
        check(1, Some(119), &connected, LeaderFailure);
        check(1, Some(120), &connected, Unexplained);
        check(1, Some(100), &connected, Unexplained);
        check(1, Some(99), &connected, Unexplained);
        // The current leader and the connections do not matter then.
        check(0, Some(101), &[None, None], LeaderFailure);
        check(2, Some(101), &[None, None], LeaderFailure);
        // Another member was elected.
        check(2, None, &connected, Unexplained);
        check(0, None, &connected, Unexplained);
    }

    #[test]
    fn proposal_timeout_is_due_to_lost_connection_to_the_leader_or_to_a_quorum() {
        use ProposalTimeout::{ConnectionLoss, Unexplained};
        // A follower needs only the leader.
        check(2, None, &[Some(99), None], Unexplained);
        check(2, None, &[Some(100), Some(1)], ConnectionLoss);
        check(2, None, &[None, Some(1)], ConnectionLoss);
        check(9, None, &[Some(1), Some(1)], ConnectionLoss);
        // A leader needs more than half of the members, itself included.
        check(1, Some(1), &[], Unexplained);
        check(1, Some(1), &[None], ConnectionLoss);
        check(1, Some(1), &[Some(99), None], Unexplained);
        check(1, Some(1), &[Some(101), None], ConnectionLoss);
        check(1, Some(1), &[Some(99), None, None], ConnectionLoss);
        check(1, Some(1), &[Some(99), Some(99), None], Unexplained);
        check(0, Some(1), &[None, None], Unexplained);
    }
}
