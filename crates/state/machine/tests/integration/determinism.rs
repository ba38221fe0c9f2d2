//! Random logs, applied by two members. One takes the requests as they were proposed and never stops. The other decodes them,
//! and is killed from time to time. Both must have the same rows after each entry, give the same answers, and never panic.
//!
//! Also random membership changes, applied by a member that is restarted with other flags, from every older snapshot.
//!
//! `MACHINE_SEEDS` sets the number of logs (default 200), `MACHINE_SEED` replays one.

#![allow(clippy::wildcard_enum_match_arm, reason = "a test stops at what it does not expect")]

use std::sync::Arc;

use backend::schema::Bucket;
use bytes::Bytes;
use machine::{
    Applied, ConfChangeContext, Effect, Machine, Member, Options, Payload, Quota, Version,
};
use prost::Message;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, Compare, DeleteRangeRequest, InternalRaftRequest,
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestHeader, RequestOp, TxnRequest, request_op,
};
use proto::{membershippb, raftpb};

use crate::common::{self, Fixture, MEMBER, open};

const ENTRIES: u64 = 300;

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ z >> 31) % bound
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    fn number(&mut self, bound: i64) -> i64 {
        i64::try_from(self.below(bound.unsigned_abs())).unwrap()
    }

    /// A random value of an enumeration, sometimes an undefined one.
    fn choice(&mut self, count: u64) -> i32 {
        i32::try_from(self.below(count + 1)).unwrap()
    }

    fn key(&mut self) -> Bytes {
        Bytes::from(format!("k{}", self.below(12)))
    }

    fn range_end(&mut self) -> Bytes {
        match self.below(4) {
            0 => Bytes::from_static(b"\0"),
            1 => self.key(),
            _ => Bytes::new(),
        }
    }

    fn value(&mut self) -> Bytes {
        Bytes::from(vec![b'v'; usize::try_from(self.below(40)).unwrap()])
    }

    fn put(&mut self) -> PutRequest {
        let ignore_value = self.chance(10);
        PutRequest {
            key: self.key(),
            value: if ignore_value { Bytes::new() } else { self.value() },
            lease: if self.chance(30) { self.number(5) } else { 0 },
            prev_kv: self.chance(20),
            ignore_value,
            ignore_lease: self.chance(5),
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        DeleteRangeRequest {
            key: self.key(),
            range_end: self.range_end(),
            prev_kv: self.chance(30),
        }
    }

    fn range(&mut self) -> RangeRequest {
        RangeRequest {
            key: self.key(),
            range_end: self.range_end(),
            revision: if self.chance(30) { self.number(60) } else { 0 },
            limit: self.number(4),
            sort_order: i32::try_from(self.below(3)).unwrap(),
            sort_target: i32::try_from(self.below(5)).unwrap(),
            ..RangeRequest::default()
        }
    }

    fn txn(&mut self, depth: u64) -> TxnRequest {
        let list = |random: &mut Self| {
            let count = random.below(4);
            (0..count).map(|_| RequestOp { request: random.op(depth) }).collect()
        };
        let (success, failure) = (list(self), list(self));
        let compare = (0..self.below(3))
            .map(|_| Compare {
                result: self.choice(4),
                target: self.choice(5),
                key: self.key(),
                range_end: self.range_end(),
                target_union: match self.below(3) {
                    0 => Some(TargetUnion::Version(self.number(3))),
                    1 => Some(TargetUnion::ModRevision(self.number(50))),
                    _ => None,
                },
            })
            .collect();
        TxnRequest { compare, success, failure }
    }

    fn op(&mut self, depth: u64) -> Option<request_op::Request> {
        Some(match self.below(4) {
            0 => request_op::Request::RequestRange(self.range()),
            1 => request_op::Request::RequestPut(self.put()),
            2 => request_op::Request::RequestDeleteRange(self.delete()),
            _ if depth > 0 => request_op::Request::RequestTxn(self.txn(depth - 1)),
            _ => return None,
        })
    }

    fn request(&mut self) -> Op {
        match self.below(100) {
            0..40 => Op::Put(self.put()),
            40..55 => Op::DeleteRange(self.delete()),
            55..75 => Op::Txn(self.txn(2)),
            75..80 => {
                Op::Compaction(CompactionRequest { revision: self.number(200), physical: false })
            }
            80..86 => {
                Op::LeaseGrant(LeaseGrantRequest { id: self.number(5), ttl: self.number(100) })
            }
            86..90 => Op::LeaseRevoke(LeaseRevokeRequest { id: self.number(5) }),
            90..92 => {
                let checkpoint =
                    LeaseCheckpoint { id: self.number(5), remaining_ttl: self.number(50) };
                Op::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints: vec![checkpoint] })
            }
            // Mostly clears alarms, because an active one would refuse most of the log.
            92..97 => Op::Alarm(AlarmRequest {
                action: if self.chance(70) { 2 } else { self.choice(3) },
                member_id: self.below(2),
                alarm: self.choice(3),
            }),
            97 => Op::ClusterVersionSet(membershippb::ClusterVersionSetRequest {
                ver: "3.5.0".into(),
            }),
            98 => Op::ClusterMemberAttrSet(membershippb::ClusterMemberAttrSetRequest {
                member_id: self.below(4),
                member_attributes: Some(membershippb::Attributes {
                    name: "name".into(),
                    client_urls: vec!["http://x:1".into()],
                }),
            }),
            _ => Op::DowngradeInfoSet(membershippb::DowngradeInfoSetRequest {
                enabled: false,
                ver: "3.5.0".into(),
            }),
        }
    }

    fn payload(&mut self, request_id: u64) -> Payload {
        if self.below(100) == 0 {
            return Payload::Empty;
        }
        Payload::Request(Arc::new(InternalRaftRequest {
            header: Some(RequestHeader { id: request_id, ..RequestHeader::default() }),
            request: Some(self.request()),
            ..InternalRaftRequest::default()
        }))
    }

    fn pick(&mut self, ids: &[u64]) -> Option<u64> {
        let place = self.below(ids.len().max(1) as u64);
        ids.get(usize::try_from(place).unwrap()).copied()
    }

    /// A membership change as clients and leaders propose it: a client only knows the ids of members that were added,
    /// because an id depends on the time, and a leader only promotes its own learners.
    fn membership(&mut self, seconds: u64, machine: &Machine) -> Payload {
        use raftpb::ConfChangeType::{
            ConfChangeAddLearnerNode, ConfChangeAddNode, ConfChangeRemoveNode, ConfChangeUpdateNode,
        };
        let peer_urls = vec![format!("http://m:{}", self.below(6))];
        let members: Vec<u64> = machine.membership().members().map(|member| member.id).collect();
        let conf_state = machine.conf_state();
        let (kind, known) = match self.below(12) {
            0..3 => (ConfChangeAddNode, None),
            3..6 => (ConfChangeAddLearnerNode, None),
            6..8 => (ConfChangeAddNode, self.pick(&conf_state.learners)),
            8..10 => (ConfChangeUpdateNode, self.pick(&members)),
            10 => match self.pick(&members) {
                Some(id) if conf_state.voters != [id] => (ConfChangeRemoveNode, Some(id)),
                _ => return Payload::Empty,
            },
            _ => {
                let attributes =
                    membershippb::Attributes { name: "name".into(), client_urls: peer_urls };
                return common::request(Op::ClusterMemberAttrSet(
                    membershippb::ClusterMemberAttrSetRequest {
                        member_id: self.pick(&members).unwrap_or(0),
                        member_attributes: Some(attributes),
                    },
                ));
            }
        };
        let id = known.unwrap_or_else(|| ids::added_member_id(&peer_urls, seconds));
        let is_learner = kind == ConfChangeAddLearnerNode;
        let is_promote = known.is_some() && kind == ConfChangeAddNode;
        let member = Member { id, peer_urls, is_learner, ..Member::default() };
        Payload::ConfChange(raftpb::ConfChange {
            id: 1,
            r#type: kind.into(),
            node_id: id,
            context: Some(ConfChangeContext { member, is_promote }.encode().into()),
        })
    }
}

fn decoded_again(payload: &Payload) -> Payload {
    match payload {
        Payload::Request(request) => Payload::Raw(Bytes::from(request.encode_to_vec())),
        other => other.clone(),
    }
}

fn same(ours: &Applied, theirs: &Applied, seed: u64, index: u64) {
    assert_eq!(ours.outcome, theirs.outcome, "seed {seed}, entry {index}");
    assert_eq!(ours.events, theirs.events, "seed {seed}, entry {index}");
    assert_eq!(ours.request_id, theirs.request_id, "seed {seed}, entry {index}");
}

/// Returns all rows except those that only a commit writes.
fn rows(fixture: &mut Fixture) -> String {
    let rows = fixture.rows(&Bucket::ALL);
    rows.lines()
        .filter(|row| !row.contains("\tconsistent_index\t") && !row.contains("\tterm\t"))
        .collect::<Vec<_>>()
        .join("\n")
}

fn run(seed: u64) {
    let mut random = Random(seed);
    let mut steady = Fixture::new();
    let mut killed = Fixture::new();
    let first =
        Member { id: MEMBER, peer_urls: vec!["http://first:1".into()], ..Member::default() };
    let founding = Payload::ConfChange(raftpb::ConfChange {
        node_id: MEMBER,
        context: Some(ConfChangeContext { member: first, is_promote: false }.encode().into()),
        ..raftpb::ConfChange::default()
    });
    let mut log = vec![founding.clone()];
    steady.apply(founding.clone());
    killed.apply(founding);
    for index in 2..=ENTRIES {
        let payload = if random.chance(7) {
            random.membership(index, &steady.machine)
        } else {
            random.payload(index)
        };
        log.push(decoded_again(&payload));
        let ours = steady.apply(payload);
        let theirs = killed.apply(decoded_again(log.last().unwrap()));
        same(&ours, &theirs, seed, index);
        if random.chance(10) {
            killed.commit();
        }
        if random.chance(3) && killed.machine.writer().consistent().index > 0 {
            // Commits before the snapshot, as the server does.
            killed.commit();
            killed.snapshot = killed.machine.snapshot();
        }
        if random.chance(4) {
            killed = killed.restart();
            let start = usize::try_from(killed.index).unwrap();
            for payload in &log[start..] {
                killed.apply(payload.clone());
            }
            assert_eq!(
                rows(&mut killed),
                rows(&mut steady),
                "seed {seed}, restart after entry {index}"
            );
            assert_eq!(
                killed.machine.membership(),
                steady.machine.membership(),
                "seed {seed}, entry {index}"
            );
            assert_eq!(
                killed.machine.conf_state(),
                steady.machine.conf_state(),
                "seed {seed}, entry {index}"
            );
        }
    }
    assert_eq!(rows(&mut killed), rows(&mut steady), "seed {seed}");
    let hash = |fixture: &Fixture| {
        let reader = fixture.machine.reader();
        reader.hash_kv(reader.current_revision()).unwrap().hashed
    };
    let (ours, theirs) = (hash(&killed), hash(&steady));
    // The hash stored by a compaction has another compact revision, and is lost at a restart.
    if ours.compact_revision == theirs.compact_revision {
        assert_eq!(ours, theirs, "seed {seed}");
    }
}

fn for_each_seed(run: fn(u64)) {
    if let Ok(seed) = std::env::var("MACHINE_SEED") {
        return run(seed.parse().unwrap());
    }
    (0..testenv::count("MACHINE_SEEDS", 40, 200)).for_each(run);
}

#[test]
fn apply_gives_the_same_rows_on_two_members_despite_crashes() {
    for_each_seed(run);
}

/// Length of a log of membership changes. The member is stopped after each entry, and started from each snapshot before it.
const CHANGES: usize = 14;

/// Random flags for a restart.
fn any_options(random: &mut Random) -> Options {
    let place = usize::try_from(random.below(3)).unwrap();
    Options {
        learners_max: usize::try_from(random.below(4)).unwrap(),
        quota: Quota::from_flag(random.number(2)),
        persists_checkpoints: random.chance(50),
        ..Options::new(MEMBER, Version::EMULATED[place])
    }
}

/// Applies conf changes to voters and learners, as raft does.
fn apply_conf_changes(voters: &mut Vec<u64>, learners: &mut Vec<u64>, applied: &Applied) {
    for effect in &applied.effects {
        let Effect::ConfChange(change) = effect else { continue };
        let id = change.node_id;
        if id == 0 || change.r#type() == raftpb::ConfChangeType::ConfChangeUpdateNode {
            continue;
        }
        voters.retain(|voter| *voter != id);
        learners.retain(|learner| *learner != id);
        match change.r#type() {
            raftpb::ConfChangeType::ConfChangeAddNode => voters.push(id),
            raftpb::ConfChangeType::ConfChangeAddLearnerNode => learners.push(id),
            _ => {}
        }
    }
    voters.sort_unstable();
    learners.sort_unstable();
}

/// Applies a log, and restarts the member after each entry, with other flags and from every older snapshot. Members,
/// rows and raft's configuration must not change.
fn restart_with_other_flags(seed: u64) {
    let mut random = Random(seed);
    let mut seconds = 1_700_000_000;
    let first_options = any_options(&mut random);
    let first = Member { id: MEMBER, peer_urls: vec!["http://m:0".into()], ..Member::default() };
    let mut log = vec![Payload::ConfChange(raftpb::ConfChange {
        node_id: MEMBER,
        context: Some(ConfChangeContext { member: first, is_promote: false }.encode().into()),
        ..raftpb::ConfChange::default()
    })];
    let mut snapshots = vec![raftpb::Snapshot::default()];
    while log.len() < CHANGES {
        let mut before = Fixture::with(first_options.clone());
        for payload in &log {
            before.apply(payload.clone());
        }
        before.commit();
        snapshots.push(before.machine.snapshot());
        let members = before.machine.membership().clone();
        let conf_state = before.machine.conf_state().clone();
        let expected = rows(&mut before);
        // Some changes happen within the same second.
        seconds += random.below(2);
        log.push(random.membership(seconds, &before.machine));
        let (dir, held) = (before.dir, log.len() - 1);
        drop(before.machine);

        for (start, snapshot) in snapshots.iter().enumerate() {
            // A raft snapshot of etcd 3.8 has no document.
            for has_document in [true, false] {
                if start == 0 && !has_document {
                    continue;
                }
                let data = snapshot.data.clone().filter(|_| has_document);
                let snapshot = raftpb::Snapshot { data, ..snapshot.clone() };
                let options = any_options(&mut random);
                let case = format!(
                    "seed {seed}: entries up to {held} are in the database, the snapshot is at {start}, document: \
                     {has_document}, at first {first_options:?}, then {options:?}"
                );
                let machine = open(&dir, &options, &snapshot);
                let raftpb::ConfState { mut voters, mut learners, .. } =
                    machine.conf_state().clone();
                let mut after = Fixture {
                    dir: Arc::clone(&dir),
                    options,
                    snapshot,
                    machine,
                    index: start as u64,
                    term: 1,
                };
                for payload in &log[start..held] {
                    let applied = after.apply(payload.clone());
                    apply_conf_changes(&mut voters, &mut learners, &applied);
                }
                assert_eq!(after.machine.conf_state(), &conf_state, "{case}");
                assert_eq!(
                    (voters, learners),
                    (conf_state.voters.clone(), conf_state.learners.clone()),
                    "{case}"
                );
                assert_eq!(after.machine.membership(), &members, "{case}");
                assert_eq!(rows(&mut after), expected, "{case}");
            }
        }
    }
}

#[test]
fn conf_state_survives_restarts_with_other_flags() {
    for_each_seed(restart_with_other_flags);
}

/// Applying an entry with arbitrary content must give an answer or an error.
#[test]
fn apply_of_arbitrary_bytes_does_not_panic() {
    let mut random = Random(1);
    let mut fixture = Fixture::new();
    for _ in 0..20_000 {
        let mut bytes = match random.payload(1) {
            Payload::Request(request) => request.encode_to_vec(),
            _ => Vec::new(),
        };
        for _ in 0..random.below(4) {
            let at = usize::try_from(random.below(bytes.len() as u64 + 1)).unwrap();
            let byte = u8::try_from(random.below(256)).unwrap();
            match random.below(3) {
                0 => bytes.insert(at, byte),
                1 if at < bytes.len() => bytes[at] = byte,
                _ => bytes.truncate(at),
            }
        }
        if bytes.is_empty() {
            continue;
        }
        if fixture.try_apply(Payload::Raw(Bytes::from(bytes))).is_err() {
            fixture = Fixture::new();
        }
    }
}
