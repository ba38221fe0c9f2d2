//! Writes that a follower forwards: each is applied at most once, and is reported as dropped only if it can never be applied.
#![allow(clippy::wildcard_enum_match_arm, reason = "the tests ignore most effects")]

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::InternalRaftRequest;
use raft::{Body, HardState, LogIndex, Message, NodeId, Peer, Snapshot, Term, codec};
use raft_driver::{Effect, Input, Proposal, Replica, Setup};

const LEADER: NodeId = NodeId(1);
const FOLLOWER: NodeId = NodeId(2);
const OTHER: NodeId = NodeId(3);

/// Three members. All messages arrive at once, except for forwarded proposals, which the test delivers.
#[derive(Default)]
struct Cluster {
    members: BTreeMap<NodeId, Replica>,
    held: Vec<Message>,
    /// Ids of the requests that [`FOLLOWER`] has applied.
    applied: Vec<u64>,
    /// Ids of the requests that any member has reported as dropped.
    dropped: Vec<u64>,
}

impl Cluster {
    /// The leader has not sent a heartbeat yet, so it looks like etcd, which does not announce fencing.
    fn without_fencing() -> Self {
        let mut cluster = Self::default();
        let ids = [LEADER, FOLLOWER, OTHER];
        for id in ids {
            let setup = Setup {
                id,
                snapshot: Snapshot::default(),
                hard_state: HardState::default(),
                entries: Vec::new(),
                applied: LogIndex::ZERO,
                bootstrap: ids.map(|id| Peer { id, context: Bytes::new() }).into(),
                evicted: Vec::new(),
                compactable: LogIndex::ZERO,
                omits_bootstrap_ids: false,
                election_ticks: 10,
                pre_vote: true,
                seed: id.0,
                trace: Arc::new(raft::Silent),
            };
            cluster.members.insert(id, Replica::new(setup).unwrap());
            cluster.run(id, Input::Tick);
        }
        cluster.run(LEADER, Input::Campaign);
        cluster
    }

    fn new() -> Self {
        let mut cluster = Self::without_fencing();
        cluster.run(LEADER, Input::Tick);
        cluster
    }

    /// Handles an input and all its consequences.
    fn run(&mut self, id: NodeId, input: Input) {
        let mut inputs = VecDeque::from([(id, input)]);
        while let Some((id, input)) = inputs.pop_front() {
            let mut effects = Vec::new();
            let member = self.members.get_mut(&id).unwrap();
            member.handle(input, &mut effects);
            member.flush(&mut effects);
            for effect in effects {
                self.carry_out(id, effect, &mut inputs);
            }
        }
    }

    fn carry_out(&mut self, id: NodeId, effect: Effect, inputs: &mut VecDeque<(NodeId, Input)>) {
        match effect {
            Effect::Persist(append) => inputs.push_back((id, Input::Persisted(append))),
            Effect::Send(messages) => {
                for message in messages {
                    match message.body {
                        Body::Propose { .. } => self.held.push(message),
                        _ => inputs.push_back((message.to, Input::Received(message))),
                    }
                }
            }
            Effect::Apply(apply) => {
                for entry in apply.entries.into_iter().map(|committed| committed.entry) {
                    let index = entry.index;
                    if let Some(change) = codec::conf_change_of(&entry).unwrap() {
                        inputs.push_back((id, Input::ConfChangeApplied { index, change }));
                    } else if id == FOLLOWER && !entry.data.is_empty() {
                        self.applied.push(InternalRaftRequest::decode(entry.data).unwrap().id);
                    }
                }
                inputs.push_back((id, Input::Applied(apply.done)));
            }
            Effect::Dropped { request_id } => self.dropped.push(request_id),
            _ => {}
        }
    }

    /// Proposes a request at [`FOLLOWER`], and returns its message to the leader.
    fn forward(&mut self, request_id: u64) -> Message {
        let request = Arc::new(InternalRaftRequest { id: request_id, ..Default::default() });
        let data = request.encode_to_vec().into();
        self.run(FOLLOWER, Input::Propose(Proposal { request_id, data, request }));
        self.held.pop().unwrap()
    }

    /// Delivers a proposal, also through a former leader that passes it on.
    fn deliver(&mut self, message: &Message) {
        self.held.push(message.clone());
        while let Some(message) = self.held.pop() {
            self.run(message.to, Input::Received(message));
        }
        // A heartbeat brings the commit index.
        self.run(self.members[&FOLLOWER].status().leader, Input::Tick);
    }

    fn transfer_to(&mut self, id: NodeId) {
        self.run(id, Input::TransferLeader(id));
        self.run(id, Input::Tick);
        assert_eq!(self.members[&FOLLOWER].status().leader, id);
    }
}

#[test]
fn duplicated_and_reordered_writes_are_applied_once() {
    let mut cluster = Cluster::new();
    let [first, second, third] = [1, 2, 3].map(|id| cluster.forward(id));
    for message in [&third, &first, &third, &second, &first, &second] {
        cluster.deliver(message);
    }
    assert_eq!((cluster.applied, cluster.dropped), (vec![3, 1, 2], vec![]));
}

#[test]
fn write_that_misses_its_term_is_dropped_and_only_its_retry_is_applied() {
    let mut cluster = Cluster::new();
    let [timely, late] = [1, 2].map(|id| cluster.forward(id));
    cluster.deliver(&timely);
    for leader in [OTHER, LEADER] {
        cluster.transfer_to(leader);
        cluster.deliver(&late);
        assert_eq!(cluster.applied, [1]);
        assert_eq!(cluster.dropped, [2]);
    }
    let retry = cluster.forward(2);
    cluster.deliver(&retry);
    assert_eq!((cluster.applied, cluster.dropped), (vec![1, 2], vec![2]));
}

#[test]
fn write_to_a_leader_without_fencing_is_not_dropped_because_the_next_leader_may_apply_it() {
    let mut cluster = Cluster::without_fencing();
    let late = cluster.forward(1);
    assert_eq!(late.term, Term::ZERO);
    cluster.transfer_to(OTHER);
    cluster.deliver(&late);
    assert_eq!((cluster.applied, cluster.dropped), (vec![1], vec![]));
}

#[test]
fn write_that_was_not_sent_is_dropped_once_and_only_by_its_proposer() {
    for mut cluster in [Cluster::new(), Cluster::without_fencing()] {
        let message = cluster.forward(1);
        cluster.run(OTHER, Input::NotSent(message.clone()));
        assert_eq!(cluster.dropped, [0; 0]);
        cluster.run(FOLLOWER, Input::NotSent(message));
        assert_eq!(cluster.dropped, [1]);
        cluster.transfer_to(OTHER);
        assert_eq!(cluster.dropped, [1]);
    }
}
