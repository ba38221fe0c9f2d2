//! Time until a cluster has a leader after its members start, in virtual time and over many seeds.
//!
//! The members start at random moments and connect to each other some time later. Messages to members without a connection are
//! lost.
#![allow(clippy::wildcard_enum_match_arm, reason = "the tests ignore most effects")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use raft::{
    Append, Entry, HardState, LogIndex, Message, NodeId, Peer, Snapshot, SplitMix64, codec,
};
use raft_driver::{Effect, Input, Replica, Setup};

const SEEDS: u64 = 100;

/// Everything happens within this time.
const END_MS: u64 = 10_000;
const HEARTBEAT_MS: u64 = 100;
/// Interval between two reports of the connections.
const REPORT_MS: u64 = 50;

enum Event {
    Start(u64),
    Tick(u64),
    Report(u64),
    Connect(u64, u64),
    Deliver(Message),
    Persisted(u64, Box<Append>),
}

/// The log of a member.
#[derive(Clone, Default)]
struct Disk {
    hard_state: HardState,
    entries: Vec<Entry>,
}

struct Cluster {
    rng: SplitMix64,
    now_ms: u64,
    /// Future events by time, and by the order in which they were added.
    events: BTreeMap<(u64, u64), Event>,
    added: u64,
    voters: u64,
    pre_vote: bool,
    disks: BTreeMap<u64, Disk>,
    running: BTreeMap<u64, Replica>,
    /// Pairs of connected members, the lower id first.
    links: BTreeSet<(u64, u64)>,
    /// Time of the last start.
    started_ms: u64,
}

impl Cluster {
    fn new(voters: u64, pre_vote: bool, seed: u64) -> Self {
        Self {
            rng: SplitMix64::new(seed),
            now_ms: 0,
            events: BTreeMap::new(),
            added: 0,
            voters,
            pre_vote,
            disks: (1..=voters).map(|id| (id, Disk::default())).collect(),
            running: BTreeMap::new(),
            links: BTreeSet::new(),
            started_ms: 0,
        }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.rng.next_u64() % bound
    }

    fn after(&mut self, span_ms: u64, event: Event) {
        self.added += 1;
        self.events.insert((self.now_ms + span_ms, self.added), event);
    }

    /// Starts these members within 300 ms, and returns the time from the last start until all of them follow one leader.
    fn start(&mut self, ids: impl IntoIterator<Item = u64>) -> u64 {
        let end_ms = self.now_ms + END_MS;
        let mut missing = BTreeSet::new();
        for id in ids {
            let span = self.below(300);
            self.after(span, Event::Start(id));
            missing.insert(id);
        }
        while let Some(((at, _), event)) = self.events.pop_first() {
            assert!(at < end_ms, "no leader");
            self.now_ms = at;
            if let Event::Start(id) = &event {
                missing.remove(id);
            }
            self.handle(event);
            let leaders: BTreeSet<NodeId> =
                self.running.values().map(|member| member.status().leader).collect();
            if missing.is_empty() && leaders.len() == 1 && !leaders.contains(&NodeId::NONE) {
                return self.now_ms - self.started_ms;
            }
        }
        panic!("nothing happens any more");
    }

    fn stop(&mut self, id: u64) {
        self.running.remove(&id);
        self.links.retain(|(one, other)| *one != id && *other != id);
        self.events.retain(|_, event| match event {
            Event::Start(of) | Event::Tick(of) | Event::Report(of) | Event::Persisted(of, _) => {
                *of != id
            }
            Event::Connect(one, other) => *one != id && *other != id,
            Event::Deliver(message) => message.to.0 != id,
        });
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Start(id) => self.start_one(id),
            Event::Tick(id) => {
                self.after(HEARTBEAT_MS, Event::Tick(id));
                self.take_input(id, Input::Tick);
            }
            Event::Report(id) => {
                self.after(REPORT_MS, Event::Report(id));
                let others = (1..=self.voters).filter(|other| self.is_connected(id, *other));
                let connected = others.map(NodeId).collect();
                self.take_input(id, Input::Connected(connected));
            }
            Event::Connect(one, other) => {
                self.links.insert((one.min(other), one.max(other)));
            }
            Event::Deliver(message) => self.take_input(message.to.0, Input::Received(message)),
            Event::Persisted(id, append) => {
                let disk = self.disks.get_mut(&id).unwrap();
                if let Some(state) = append.hard_state {
                    disk.hard_state = state;
                }
                if let Some(first) = append.entries.first() {
                    disk.entries.retain(|entry| entry.index < first.index);
                    disk.entries.extend(append.entries.iter().cloned());
                }
                self.take_input(id, Input::Persisted(*append));
            }
        }
    }

    fn is_connected(&self, one: u64, other: u64) -> bool {
        self.links.contains(&(one.min(other), one.max(other)))
    }

    fn start_one(&mut self, id: u64) {
        let Disk { hard_state, entries } = self.disks[&id].clone();
        let peer = |id| Peer { id: NodeId(id), context: Bytes::new() };
        let is_new = entries.is_empty();
        let setup = Setup {
            id: NodeId(id),
            snapshot: Snapshot::default(),
            hard_state,
            entries,
            applied: LogIndex::ZERO,
            bootstrap: if is_new { (1..=self.voters).map(peer).collect() } else { Vec::new() },
            evicted: Vec::new(),
            compactable: LogIndex::ZERO,
            omits_bootstrap_ids: false,
            election_ticks: 10,
            pre_vote: self.pre_vote,
            seed: self.rng.next_u64(),
            trace: Arc::new(raft::Silent),
        };
        let others: Vec<u64> = self.running.keys().copied().collect();
        self.running.insert(id, Replica::new(setup).unwrap());
        self.started_ms = self.now_ms;
        // A member dials the others at once, and they dial it every 100 ms.
        for other in others {
            let span = 5 + self.below(100);
            self.after(span, Event::Connect(id, other));
        }
        let phase = self.below(HEARTBEAT_MS);
        self.after(phase, Event::Tick(id));
        self.after(0, Event::Report(id));
        self.carry_out(id, Vec::new());
    }

    fn take_input(&mut self, id: u64, input: Input) {
        let mut effects = Vec::new();
        let Some(member) = self.running.get_mut(&id) else { return };
        member.handle(input, &mut effects);
        self.carry_out(id, effects);
    }

    fn carry_out(&mut self, id: u64, mut effects: Vec<Effect>) {
        loop {
            let member = self.running.get_mut(&id).unwrap();
            member.flush(&mut effects);
            if effects.is_empty() {
                return;
            }
            let mut next = Vec::new();
            for effect in effects {
                match effect {
                    Effect::Persist(append) => {
                        // Writes keep their order, because all take the same time.
                        self.after(8, Event::Persisted(id, Box::new(append)));
                    }
                    Effect::Send(messages) => {
                        for message in messages {
                            if self.is_connected(id, message.to.0) {
                                let span = 1 + self.below(4);
                                self.after(span, Event::Deliver(message));
                            }
                        }
                    }
                    Effect::Apply(apply) => {
                        let member = self.running.get_mut(&id).unwrap();
                        for committed in &apply.entries {
                            let index = committed.entry.index;
                            if let Some(change) = codec::conf_change_of(&committed.entry).unwrap() {
                                let input = Input::ConfChangeApplied { index, change };
                                member.handle(input, &mut next);
                            }
                        }
                        member.handle(Input::Applied(apply.done), &mut next);
                    }
                    Effect::SendSnapshot(message) => panic!("no log is compacted: {message:?}"),
                    _ => {}
                }
            }
            effects = next;
        }
    }
}

/// Returns the time that nine of ten seeds need at most.
fn usual_ms(time_ms: impl Fn(u64) -> u64) -> u64 {
    let mut times: Vec<u64> = (1..=SEEDS).map(time_ms).collect();
    times.sort_unstable();

    times[times.len() * 9 / 10]
}

#[test]
fn election_after_the_first_start_does_not_wait_for_the_whole_timeout() {
    // With the random timeouts alone, the first election takes 1.0 to 1.9 s.
    for (voters, running, pre_vote) in
        [(1, 1, true), (2, 2, true), (3, 3, true), (3, 3, false), (3, 2, true), (5, 5, true)]
    {
        let time_ms = |seed| Cluster::new(voters, pre_vote, seed).start(1..=running);
        let usual_ms = usual_ms(time_ms);
        assert!(usual_ms < 600, "{running} of {voters}, PreVote {pre_vote}: {usual_ms} ms");
    }
}

#[test]
fn election_after_a_restart_of_all_members_does_not_wait_for_the_whole_timeout() {
    for pre_vote in [true, false] {
        let usual_ms = usual_ms(|seed| {
            let mut cluster = Cluster::new(3, pre_vote, seed);
            cluster.start(1..=3);
            (1..=3).for_each(|id| cluster.stop(id));
            cluster.start(1..=3)
        });
        assert!(usual_ms < 600, "PreVote {pre_vote}: {usual_ms} ms");
    }
}

#[test]
fn member_restart_causes_no_election_while_there_is_a_leader() {
    for seed in 1..=SEEDS {
        let mut cluster = Cluster::new(3, seed % 2 == 0, seed);
        cluster.start(1..=3);
        let leader = cluster.running[&1].status();
        let follower = (1..=3).find(|id| *id != leader.leader.0).unwrap();
        cluster.stop(follower);
        cluster.start([follower]);
        let status = cluster.running[&follower].status();
        assert_eq!((status.leader, status.term), (leader.leader, leader.term), "seed {seed}");
    }
}
