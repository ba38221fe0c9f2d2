//! Interface to [`raft_driver`]: translates a node's inputs and the replica's effects. No other file of the simulator calls it.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use raft::{
    Append, Applied, Body, ConfChange, ConfChangeV2, ConfState, Entry, EntryKind, HardState,
    LogIndex, Message, NodeId, Peer, Snapshot, Term, codec,
};
pub(super) use raft_driver::Status;
use raft_driver::{Effect, Input, Proposal, Replica, Setup};

use crate::violation::{Violation, broken};

/// The state and the settings that a member starts with.
pub(super) struct Start {
    pub(super) id: u64,
    pub(super) snapshot: Snapshot,
    pub(super) hard_state: HardState,
    pub(super) entries: Vec<Entry>,
    pub(super) founders: Vec<u64>,
    pub(super) election_ticks: u32,
    pub(super) pre_vote: bool,
    pub(super) seed: u64,
}

/// An input for the replica.
#[derive(Debug)]
pub(super) enum NodeInput {
    Tick,
    Propose(u64),
    Change(ConfChange),
    ChangeV2(ConfChangeV2),
    Message(Message),
    Persisted(Append),
    Applied(Applied),
    ConfChanged { index: u64, change: ConfChangeV2 },
    Read(u64),
    SnapshotTaken { index: u64, conf_state: ConfState, data: Bytes, compact: u64 },
    Campaign,
    Transfer(u64),
    Unreachable(u64),
    NotSent(Message),
    Gone(u64),
    SnapshotSent { to: u64, is_taken: bool },
}

/// An effect that the node has to carry out.
#[derive(Debug)]
pub(super) enum NodeEffect {
    Send(Vec<Message>),
    SendSnapshot(Message),
    Install(Snapshot),
    Persist(Append),
    /// Entries, each with its value if this node proposed it.
    Apply(Vec<(Entry, Option<u64>)>, Applied),
    Conf(Result<ConfState, String>),
    ReadReady {
        index: u64,
        read: Option<u64>,
    },
    Dropped(u64),
    Refused(String),
    Status(Status),
}

/// A replica and its pending effects.
pub(super) struct Member {
    id: NodeId,
    replica: Replica,
    effects: Vec<Effect>,
}

/// Request id of all conf changes: no client waits for their outcome.
const NOBODY: u64 = 0;

impl Member {
    pub(super) fn start(start: Start) -> Result<Self, String> {
        let id = NodeId(start.id);
        let peer = |&id: &u64| Peer { id: NodeId(id), context: Bytes::new() };
        let replica = Replica::new(Setup {
            id,
            applied: start.snapshot.metadata.index,
            snapshot: start.snapshot,
            hard_state: start.hard_state,
            entries: start.entries,
            bootstrap: start.founders.iter().map(peer).collect(),
            evicted: Vec::new(),
            compactable: Default::default(),
            omits_bootstrap_ids: false,
            election_ticks: start.election_ticks,
            pre_vote: start.pre_vote,
            seed: start.seed,
            trace: Arc::new(raft::Silent),
        });
        let replica = replica.map_err(|error| error.to_string())?;
        Ok(Self { id, replica, effects: Vec::new() })
    }

    /// Passes an input to the replica.
    pub(super) fn take_input(&mut self, input: NodeInput) {
        let input = match input {
            NodeInput::Tick => Input::Tick,
            NodeInput::Propose(value) => {
                let request = Arc::new(InternalRaftRequest {
                    header: Some(RequestHeader { id: value, ..RequestHeader::default() }),
                    ..InternalRaftRequest::default()
                });
                let data = request.encode_to_vec().into();
                Input::Propose(Proposal { request_id: value, data, request })
            }
            NodeInput::Change(change) => Input::ProposeConfChange { request_id: NOBODY, change },
            NodeInput::ChangeV2(change) => {
                // Like etcd, a replica only proposes changes of a single member. So send this one as if a peer had forwarded it.
                let data = codec::encode_conf_change_v2(&change);
                let entry = Entry { kind: EntryKind::ConfChangeV2, data, ..Entry::default() };
                let body = Body::Propose { entries: vec![entry] };
                Input::Received(Message { to: self.id, from: self.id, term: Term::ZERO, body })
            }
            NodeInput::Message(message) => Input::Received(message),
            NodeInput::Persisted(append) => Input::Persisted(append),
            NodeInput::Applied(done) => Input::Applied(done),
            NodeInput::ConfChanged { index, change } => {
                Input::ConfChangeApplied { index: LogIndex(index), change }
            }
            NodeInput::Read(read) => Input::ReadIndex { context: encode(read) },
            NodeInput::SnapshotTaken { index, conf_state, data, compact } => Input::SnapshotTaken {
                index: LogIndex(index),
                conf_state,
                data,
                compact: LogIndex(compact),
            },
            NodeInput::Campaign => Input::Campaign,
            NodeInput::Transfer(to) => Input::TransferLeader(NodeId(to)),
            NodeInput::Unreachable(to) => Input::Unreachable(NodeId(to)),
            NodeInput::NotSent(message) => Input::NotSent(message),
            NodeInput::Gone(id) => Input::Gone(NodeId(id)),
            NodeInput::SnapshotSent { to, is_taken } => {
                Input::SnapshotSent { to: NodeId(to), is_taken }
            }
        };
        self.replica.handle(input, &mut self.effects);
    }

    pub(super) fn awaits_persisted(&self) -> bool {
        self.replica.awaits_persisted()
    }

    /// Confirms a write for which the server would not wake its node loop, and checks that only its responses follow.
    pub(super) fn persist_without_work(&mut self, mut append: Append) -> Result<(), Violation> {
        let (responses, before) = (std::mem::take(&mut append.responses), self.effects.len());
        self.replica.handle(Input::Persisted(append), &mut self.effects);
        self.replica.flush(&mut self.effects);
        if let Some(effect) = self.effects.get(before) {
            return broken(
                "raft awaits the writes that cause work",
                format!("n{}: {effect:?}", self.id),
            );
        }
        self.effects.push(Effect::Send(responses));
        Ok(())
    }

    /// Moves all pending effects to `effects`.
    pub(super) fn flush(&mut self, effects: &mut Vec<NodeEffect>) {
        self.replica.flush(&mut self.effects);
        // At this level there is no WAL to read from, so a follower gets a snapshot for entries that are not in memory.
        while let Some(place) =
            self.effects.iter().position(|effect| matches!(effect, Effect::Fetch(_)))
        {
            let Effect::Fetch(lacked) = self.effects.remove(place) else {
                unreachable!("it was just found")
            };
            self.replica.handle(Input::Fetched(lacked.fetch, Vec::new()), &mut self.effects);
            self.replica.flush(&mut self.effects);
        }
        effects.extend(self.effects.drain(..).map(|effect| {
            match effect {
                Effect::Send(messages) => NodeEffect::Send(messages),
                Effect::Fetch(_) => unreachable!("fetches were answered above"),
                Effect::SendSnapshot(message) => NodeEffect::SendSnapshot(message),
                Effect::Install(snapshot) => NodeEffect::Install(snapshot),
                Effect::Persist(append) => NodeEffect::Persist(append),
                Effect::Apply(apply) => NodeEffect::Apply(
                    apply
                        .entries
                        .into_iter()
                        .map(|committed| {
                            let request = committed.request.as_ref();
                            let header = request.and_then(|request| request.header.as_ref());
                            let value = header.map(|header| header.id);
                            (committed.entry, value)
                        })
                        .collect(),
                    apply.done,
                ),
                Effect::ConfState(result) => {
                    NodeEffect::Conf(result.map_err(|error| error.to_string()))
                }
                Effect::ReadReady { index, context } => {
                    NodeEffect::ReadReady { index: index.0, read: decode(&context) }
                }
                Effect::Dropped { request_id } => NodeEffect::Dropped(request_id),
                Effect::Rejected(error) => NodeEffect::Refused(error.to_string()),
                Effect::Status(status) => NodeEffect::Status(status),
            }
        }));
    }
}

fn encode(value: u64) -> Bytes {
    Bytes::copy_from_slice(&value.to_le_bytes())
}

/// Returns the value that a client has proposed in this entry.
pub(super) fn value_of(entry: &Entry) -> Option<u64> {
    let request = InternalRaftRequest::decode(entry.data.clone()).ok()?;
    request.header.map(|header| header.id)
}

/// Decodes a number in a snapshot or the id of a read. Returns `None` for data that does not come from the simulated clients.
pub(super) fn decode(data: &[u8]) -> Option<u64> {
    data.try_into().ok().map(u64::from_le_bytes)
}
