//! Clients, and how a member serves their requests. A client has one operation in progress at a time, and
//! may never learn its outcome.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::internal_raft_request::Request;
use proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestHeader, RequestOp, TxnRequest, request_op,
};
use raft::{NodeId, Role};
use raft_driver::{Input, Proposal};
use stages::standing::{HandedBack, State};

use super::env::{Env, Event, Life, Step};
use super::holding;
use super::marks::Mark;
use super::node::Live;
use super::plant::PlantedBug;
use super::reads::PendingRead;
use super::world::World;
use crate::model::Told;
use crate::rng::Stream;

/// Maximum time that a client waits for an answer.
const CLIENT_TIMEOUT_US: u64 = 2_000_000;

/// A request of a client.
#[derive(Debug, Clone)]
pub(super) enum Op {
    Write(Request),
    Linearizable(RangeRequest, i64),
    /// With the newest revision that the client has read from this member, and the member's life in which it did so.
    Serializable(RangeRequest, Option<(Life, i64)>),
    /// Renew a lease. The flag is set if another member forwarded the request.
    Renew(i64, bool),
}

/// Answer of a member.
#[derive(Debug)]
pub(super) enum Answer {
    Written(Told),
    Read {
        revision: i64,
        life: Life,
    },
    Renewed,
    /// There is no such lease or revision.
    Refused,
    /// The member could not carry out the request. Nothing has changed.
    Unavailable,
    /// The client is to send its write again, to another member.
    HandedBack(HandedBack),
}

/// A client.
#[derive(Debug, Default)]
pub(super) struct Client {
    node: u64,
    /// Number of its operations so far.
    number: u64,
    under_way: Option<(u64, bool)>,
    /// Its latest write, to send it again.
    write: Option<Op>,
    /// The newest revision that it has read from each member, by life.
    seen: BTreeMap<Life, i64>,
    leases: Vec<i64>,
    /// The newest revision that it knows, for the comparisons of its transactions.
    revision: i64,
}

/// Returns the key with this number.
pub(super) fn key(number: u64) -> Vec<u8> {
    format!("k{number:02}").into_bytes()
}

/// Returns a proposal for a request. `name` is the request's id.
pub(super) fn proposal(name: u64, request: Request) -> Proposal {
    let request = InternalRaftRequest {
        header: Some(RequestHeader { id: name, ..RequestHeader::default() }),
        request: Some(request),
        ..InternalRaftRequest::default()
    };
    let data = Bytes::from(request.encode_to_vec());
    Proposal { request_id: name, data, request: Arc::new(request) }
}

fn put(key: Vec<u8>, rng: &mut Stream, name: u64, lease: i64) -> PutRequest {
    let length = rng.pick(&[5, 5, 30, 120, 700]).unwrap_or(5);
    let mut value = name.to_string().into_bytes();
    value.resize(value.len().max(length), b'v');
    PutRequest {
        key: key.into(),
        value: value.into(),
        lease,
        prev_kv: rng.percent(30),
        ..PutRequest::default()
    }
}

fn op(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

impl World {
    /// Lets a client begin an operation, unless one is in progress.
    pub(super) fn begin_operation(&mut self, place: usize) {
        let span = self.env.workload.around(self.env.swarm.think_us);
        self.env.after(span, Event::BeginOperation(place));
        if self.env.is_calm
            || self.clients.get(place).is_none_or(|client| client.under_way.is_some())
        {
            return;
        }
        let known: Vec<u64> = self.nodes.keys().copied().collect();
        let env = &mut self.env;
        let Some(client) = self.clients.get_mut(place) else { return };
        if client.node == 0 || env.workload.percent(env.swarm.roam_percent) {
            client.node = env.workload.pick(&known).unwrap_or(1);
        }
        let op = client.draw(env);
        client.number += 1;
        client.under_way = Some((client.number, matches!(op, Op::Write(_))));
        if let Op::Write(_) = op {
            client.write = Some(op.clone());
        }
        env.ops += 1;
        let (number, at) = (client.number, client.node);
        let delay = env.workload.around(1_000);
        env.after(delay, Event::Arrive { client: place, number, at, op: Box::new(op) });
        env.after(CLIENT_TIMEOUT_US, Event::GiveUp { client: place, number });
    }

    /// Delivers a client's request to a member.
    pub(super) fn arrive(&mut self, client: usize, number: u64, at: u64, op: Op) -> Step {
        let env = &mut self.env;
        match self
            .nodes
            .get_mut(&at)
            .and_then(|node| node.live.as_mut())
            .filter(|live| !live.is_quarantined())
        {
            Some(live) => live.serve(client, number, op, env),
            None => {
                let answer = Box::new(Answer::Unavailable);
                env.after(1_000, Event::Answer { client, number, answer });
                Ok(())
            }
        }
    }

    /// Delivers an answer to a client.
    pub(super) fn answered(&mut self, place: usize, number: u64, answer: &Answer) {
        let World { env, clients, probes, nodes, .. } = self;
        if let Answer::Written(told) = answer {
            env.witness.learned(told.revision);
        }
        if place == usize::MAX {
            // This answers a probe of the recovery.
            if let (Answer::Written(_), Some(&id)) = (answer, probes.get(&number))
                && let Some(node) = nodes.get_mut(&id)
            {
                node.is_probed = true;
            }
            return;
        }
        let Some(client) = clients.get_mut(place) else { return };
        let is_current = client.under_way.is_some_and(|(under_way, _)| under_way == number);
        match answer {
            Answer::Read { revision, life } => {
                env.witness.learned(*revision);
                let seen = client.seen.entry(*life).or_default();
                *seen = (*seen).max(*revision);
                client.revision = client.revision.max(*revision);
            }
            Answer::Written(told) => client.revision = client.revision.max(told.revision),
            // Next time, try another member.
            Answer::Unavailable => client.node = 0,
            Answer::HandedBack(_) if is_current && let Some(write) = client.write.clone() => {
                env.mark(Mark::WriteHandedBack);
                let next = nodes.range(client.node + 1..).next().or(nodes.first_key_value());
                client.node = next.map_or(client.node, |(id, _)| *id);
                let (at, op) = (client.node, Box::new(write));
                return env.after(1_000, Event::Arrive { client: place, number, at, op });
            }
            Answer::Renewed | Answer::Refused | Answer::HandedBack(_) => {}
        }
        if is_current {
            client.under_way = None;
        }
    }

    /// Ends a client's wait for an answer.
    pub(super) fn give_up(&mut self, place: usize, number: u64) {
        let Some(client) = self.clients.get_mut(place) else { return };
        if let Some((under_way, is_write)) = client.under_way
            && under_way == number
        {
            client.under_way = None;
            client.node = 0;
            if is_write {
                self.env.mark(Mark::WriteUnknown);
            }
        }
    }
}

impl Client {
    fn draw(&mut self, env: &mut Env) -> Op {
        let name = env.name();
        let known = env.witness.revision();
        let floor = env.witness.floor();
        let compacted = env.witness.model().compacted();
        let keys = env.swarm.keys;
        let kind = env.workload.weighted(&env.swarm.mix).unwrap_or(0);
        let rng = &mut env.workload;
        let one = key(rng.below(keys));
        let end = if rng.percent(50) { Vec::new() } else { key(rng.below(keys + 1)) };
        let range = RangeRequest {
            key: one.clone().into(),
            range_end: if end > one { end.clone().into() } else { Bytes::new() },
            ..RangeRequest::default()
        };
        let seen = self.seen.iter().filter(|(life, _)| life.node == self.node);
        let seen = seen.map(|(life, seen)| (*life, *seen)).max();
        match kind {
            1 => Op::Write(Request::DeleteRange(DeleteRangeRequest {
                key: range.key,
                range_end: range.range_end,
                prev_kv: rng.percent(50),
            })),
            2 => Op::Write(Request::Txn(self.txn(one, range, name, keys, rng))),
            3 => Op::Linearizable(range, floor),
            4 => Op::Serializable(range, seen),
            5 => {
                let low = (compacted - 3).max(1).unsigned_abs();
                let revision = rng.between((low, known.unsigned_abs().max(low)));
                let revision = i64::try_from(revision).unwrap_or(1);
                Op::Linearizable(RangeRequest { revision, ..range }, floor)
            }
            6 => {
                let back = i64::try_from(rng.below(30)).unwrap_or(0);
                Op::Write(Request::Compaction(CompactionRequest {
                    revision: (known - back).max(1),
                    ..CompactionRequest::default()
                }))
            }
            7 => {
                let id = i64::try_from(name).unwrap_or(1);
                self.leases.push(id);
                let ttl = i64::try_from(rng.between((1, 5))).unwrap_or(2);
                Op::Write(Request::LeaseGrant(LeaseGrantRequest { id, ttl }))
            }
            8 if !self.leases.is_empty() => Op::Renew(self.lease(rng), false),
            9 if !self.leases.is_empty() => {
                let id = self.lease(rng);
                Op::Write(Request::LeaseRevoke(LeaseRevokeRequest { id }))
            }
            _ => {
                let lease = if rng.percent(25) { self.lease(rng) } else { 0 };
                Op::Write(Request::Put(put(one, rng, name, lease)))
            }
        }
    }

    /// Returns one of the client's newest leases, or 0 if it has none.
    fn lease(&self, rng: &mut Stream) -> i64 {
        let newest = self.leases.len().saturating_sub(3);
        rng.pick(&self.leases[newest..]).unwrap_or(0)
    }

    fn txn(
        &self,
        one: Vec<u8>,
        range: RangeRequest,
        name: u64,
        keys: u64,
        rng: &mut Stream,
    ) -> TxnRequest {
        let mut compare = Compare { key: one.clone().into(), ..Compare::default() };
        if rng.percent(50) {
            compare.set_target(CompareTarget::Version);
            compare.set_result(CompareResult::Less);
            let version = i64::try_from(1 + rng.below(4)).unwrap_or(1);
            compare.target_union = Some(TargetUnion::Version(version));
        } else {
            compare.set_target(CompareTarget::Mod);
            compare.set_result(CompareResult::Equal);
            let revision = if rng.percent(50) { 0 } else { self.revision };
            compare.target_union = Some(TargetUnion::ModRevision(revision));
        }
        // Use two different keys: etcd refuses to put a key twice.
        let other = key(keys + rng.below(keys));
        let lease = if rng.percent(20) { self.lease(rng) } else { 0 };
        TxnRequest {
            compare: vec![compare],
            success: vec![
                op(request_op::Request::RequestPut(put(one, rng, name, lease))),
                op(request_op::Request::RequestPut(put(other.clone(), rng, name, 0))),
            ],
            failure: vec![
                op(request_op::Request::RequestRange(range)),
                op(request_op::Request::RequestDeleteRange(DeleteRangeRequest {
                    key: other.into(),
                    ..DeleteRangeRequest::default()
                })),
            ],
        }
    }
}

impl Live {
    /// Handles a client's request.
    pub(super) fn serve(&mut self, client: usize, number: u64, op: Op, env: &mut Env) -> Step {
        let arrived_us = env.now_us();
        match op {
            Op::Write(request)
                if self.standing.state != State::InTouch && holding::moves_on(client) =>
            {
                self.hold(client, number, request, env)?;
            }
            Op::Write(_) if self.status.leader == NodeId::NONE => {
                self.answer(client, number, Answer::Unavailable, env);
            }
            Op::Write(request) => {
                let name = self.propose_for(client, number, request, env);
                if env.plant == PlantedBug::AckOnPropose && self.status.role == Role::Leader {
                    let revision = self.reader.current_revision() + 1;
                    let told = Told { revision, ..Told::default() };
                    env.witness.acknowledged(name, &told)?;
                }
            }
            Op::Linearizable(request, floor) => {
                let pending = PendingRead {
                    client,
                    number,
                    request,
                    floor,
                    arrived_us,
                    releases_write: false,
                };
                self.read_linearizable(pending, env)?;
            }
            Op::Serializable(request, seen) => {
                env.mark(Mark::ReadSerializable);
                let request = RangeRequest { serializable: true, ..request };
                // After a restart, a member may be behind what the client saw.
                let floor = seen.map_or(0, |(life, seen)| if life == self.life { seen } else { 0 });
                self.read_now(
                    PendingRead {
                        client,
                        number,
                        request,
                        floor,
                        arrived_us,
                        releases_write: false,
                    },
                    env,
                )?;
            }
            Op::Renew(id, is_forwarded) => self.renew(client, number, id, is_forwarded, env)?,
        }
        Ok(())
    }

    /// Proposes a client's write, and returns the id of the request.
    pub(super) fn propose_for(
        &mut self,
        client: usize,
        number: u64,
        request: Request,
        env: &mut Env,
    ) -> u64 {
        let name = env.name();
        self.waiters.insert(name, (client, number));
        env.witness.attempts(name, client, number);
        let proposal = proposal(name, request);
        if let Some(degraded) = &mut env.degraded {
            degraded.proposed(proposal.data.len());
        }
        env.trace(self.id(), "propose", [name, 0, 0]);
        match self.waiters.len() {
            1 => self.push_as_guest(Input::Propose(proposal), env),
            _ => self.push_raft_input(Input::Propose(proposal), env),
        }
        name
    }
}
