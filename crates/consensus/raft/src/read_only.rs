//! Linearizable reads that write nothing to the log.
//!
//! The leader records its commit index for each request, and answers once a quorum has confirmed, after the request
//! arrived, that it still leads. Requests are counted; each heartbeat carries the count so far, and a follower that
//! echoes it confirms all requests counted until then:
//!
//! ```text
//!   requests   1   2   3   4          follower acknowledged   A: 3   B: 2   leader: 4
//!   confirmed ─────►│                 a quorum of three acknowledged 3 => requests 1..=3 are confirmed
//! ```
//!
//! The count belongs to one term of one leader and never repeats within it, so a delayed or duplicated echo cannot
//! confirm a request that came after it. (etcd before 3.7 sends the requests' own contexts instead; there the echo
//! of a first attempt can confirm a retry with the same context: etcd #20418.)
//!
//! A voter's request needs no heartbeat if that voter and the leader form a quorum, as in a group of three. The voter ignores the
//! response unless it is still in the leader's term. So when the read began, neither of the two had entered a later term, and no
//! later leader existed.
//!
//! Upstream: read_only.go (3.7), which always sends heartbeats.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::{
    config::ReadMode,
    quorum::Joint,
    types::{LogIndex, NodeId},
};

/// Most read requests that wait at once. Further ones are dropped, and their members ask again. A member batches
/// its reads into few requests, so only an attacker comes near this limit.
pub(crate) const WAITING_READS_MAX: usize = 16 * 1024;

/// A request for a read index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadRequest {
    /// The member that asks; [`NodeId::NONE`] for the leader itself.
    pub(crate) from: NodeId,
    /// Identifies the request to the member that asks.
    pub(crate) context: Bytes,
}

/// Read requests that wait for a quorum. Reset in each term.
#[derive(Debug)]
pub(crate) struct ReadOnly {
    pub(crate) mode: ReadMode,
    /// The highest count that each member echoed.
    acks: BTreeMap<NodeId, u64>,
    waiting: VecDeque<(ReadRequest, LogIndex)>,
    /// How many requests were answered and removed from `waiting`.
    confirmed: u64,
    /// The count that the last heartbeats carried.
    asked: u64,
}

impl ReadOnly {
    pub(crate) fn new(mode: ReadMode) -> Self {
        Self { mode, acks: BTreeMap::new(), waiting: VecDeque::new(), confirmed: 0, asked: 0 }
    }

    /// Forgets everything, for a new term.
    pub(crate) fn reset(&mut self) {
        self.acks.clear();
        self.waiting.clear();
        self.confirmed = 0;
        self.asked = 0;
    }

    pub(crate) fn is_full(&self) -> bool {
        self.waiting.len() >= WAITING_READS_MAX
    }

    /// Adds a request that arrived while the commit index was `index`.
    pub(crate) fn add(&mut self, index: LogIndex, request: ReadRequest) {
        self.waiting.push_back((request, index));
    }

    /// Returns the number of requests counted in this term.
    pub(crate) fn issued(&self) -> u64 {
        self.confirmed + self.waiting.len() as u64
    }

    /// Returns the context for heartbeats that are about to be sent: the count, or nothing if no request waits.
    pub(crate) fn heartbeat_context(&mut self) -> Bytes {
        if self.waiting.is_empty() {
            return Bytes::new();
        }
        self.asked = self.issued();
        Bytes::copy_from_slice(&self.asked.to_le_bytes())
    }

    /// Returns whether requests wait that no heartbeat has counted yet. If heartbeats are lost, the regular ones replace them.
    pub(crate) fn needs_heartbeat_round(&self) -> bool {
        !self.waiting.is_empty() && self.asked < self.issued()
    }

    /// Records that a member echoed `count`, or that the leader itself confirms it.
    pub(crate) fn acknowledge(&mut self, from: NodeId, count: u64) {
        let acked = self.acks.entry(from).or_default();
        *acked = count.max(*acked);
    }

    /// Removes and returns the requests that a quorum has confirmed.
    pub(crate) fn advance(
        &mut self,
        voters: &Joint,
    ) -> impl Iterator<Item = (ReadRequest, LogIndex)> + use<> {
        let confirmed = voters.acked_by_quorum(|id| self.acks.get(&id).copied()).min(self.issued());
        let count = usize::try_from(confirmed.saturating_sub(self.confirmed)).unwrap_or(usize::MAX);
        self.confirmed = self.confirmed.max(confirmed);
        let rest = self.waiting.split_off(count.min(self.waiting.len()));
        std::mem::replace(&mut self.waiting, rest).into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(name: &'static str) -> ReadRequest {
        ReadRequest { from: NodeId::NONE, context: Bytes::from_static(name.as_bytes()) }
    }

    fn voters(ids: &[u64]) -> Joint {
        Joint {
            incoming: ids.iter().copied().map(NodeId).collect(),
            outgoing: std::iter::empty().collect(),
        }
    }

    fn confirmed(reads: &mut ReadOnly, voters: &Joint) -> Vec<Bytes> {
        reads.advance(voters).map(|(request, _)| request.context).collect()
    }

    #[test]
    fn read_index_is_confirmed_only_by_later_heartbeats() {
        let mut reads = ReadOnly::new(ReadMode::Safe);
        let voters = voters(&[1, 2, 3]);
        assert!(reads.heartbeat_context().is_empty());
        reads.add(LogIndex(5), request("a"));
        assert_eq!(&reads.heartbeat_context()[..], 1u64.to_le_bytes());
        reads.acknowledge(NodeId(1), 1);
        assert!(confirmed(&mut reads, &voters).is_empty());
        reads.add(LogIndex(6), request("b"));
        reads.acknowledge(NodeId(1), 2);
        reads.acknowledge(NodeId(2), 1);
        assert_eq!(confirmed(&mut reads, &voters), ["a"]);
        // The same echo once more, and one from a member that does not vote.
        reads.acknowledge(NodeId(2), 1);
        reads.acknowledge(NodeId(9), 2);
        assert!(confirmed(&mut reads, &voters).is_empty());
        reads.acknowledge(NodeId(3), 2);
        assert_eq!(confirmed(&mut reads, &voters), ["b"]);
        assert!(reads.heartbeat_context().is_empty());
        reads.add(LogIndex(7), request("c"));
        assert_eq!(&reads.heartbeat_context()[..], 3u64.to_le_bytes());
    }

    #[test]
    fn read_index_does_not_wait_for_the_heartbeat_round_before_it() {
        let mut reads = ReadOnly::new(ReadMode::Safe);
        assert!(!reads.needs_heartbeat_round());
        for name in ["a", "b"] {
            reads.add(LogIndex(5), request(name));
            assert!(reads.needs_heartbeat_round());
            let _ = reads.heartbeat_context();
            assert!(!reads.needs_heartbeat_round());
        }
    }
}
