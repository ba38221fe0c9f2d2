//! Thrifty replication: which followers get an append at once, and how long the others wait.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use raft::{
    Body, ConfChange, ConfChangeKind, Config, Core, MemoryStorage, NodeId, Peer, SplitMix64, codec,
};

const INTERVAL: Duration = Duration::from_millis(3);
const MILLISECOND: Duration = Duration::from_millis(1);
const LEADER: usize = 0;

/// A group whose messages and writes take no time. A member's id is its position plus one.
struct Group {
    cores: Vec<Core<MemoryStorage>>,
    now: Duration,
    /// Members that do nothing, and lose their messages.
    down: BTreeSet<usize>,
    /// Members whose writes never complete.
    hung: BTreeSet<usize>,
    /// A member that runs only when all others are idle.
    slowest: Option<usize>,
    /// WAL syncs of each member.
    syncs: Vec<u32>,
}

fn id(member: usize) -> NodeId {
    NodeId(member as u64 + 1)
}

impl Group {
    /// Returns an idle group with a leader.
    fn new(size: usize, interval: Duration) -> Self {
        let peers: Vec<Peer> =
            (0..size).map(|member| Peer { id: id(member), context: Bytes::new() }).collect();
        let start = |peer: &Peer| {
            let config = Config::new(peer.id, Box::new(SplitMix64::new(peer.id.0)));
            let mut core = Core::new(config, MemoryStorage::new()).unwrap();
            core.bootstrap(&peers).unwrap();
            core.set_batch_interval(interval);
            core
        };
        let cores = peers.iter().map(start).collect();
        let (down, hung) = Default::default();
        let mut group =
            Self { cores, now: Duration::ZERO, down, hung, slowest: None, syncs: vec![0; size] };
        group.wait(Duration::ZERO);
        group.cores[LEADER].campaign();
        group.wait(Duration::from_secs(1));
        group.syncs.fill(0);
        group
    }

    /// Returns a group of three under steady load, and the followers that have and lack the last entry.
    fn with_a_deferred_follower() -> (Self, usize, usize) {
        let mut group = Self::new(3, INTERVAL);
        group.warm_up();
        let [deferred] = group.lacking()[..] else { panic!("{:?}", group.lacking()) };
        (group, 3 - deferred, deferred)
    }

    /// Puts entries until the leader defers one.
    fn warm_up(&mut self) {
        let defers = (0..100).any(|_| {
            self.put(LEADER);
            !self.lacking().is_empty()
        });
        assert!(defers);
    }

    /// Moves the clock on, and runs the members until they are idle.
    fn wait(&mut self, time: Duration) {
        self.now += time;
        self.cores.iter_mut().for_each(|core| core.set_time(self.now));
        while let Some(member) = (0..self.cores.len())
            .filter(|member| !self.down.contains(member) && self.cores[*member].has_ready())
            .min_by_key(|member| self.slowest == Some(*member))
        {
            self.run(member);
        }
    }

    fn run(&mut self, member: usize) {
        let core = &mut self.cores[member];
        let mut ready = core.ready();
        if let Some(mut append) = ready.append.filter(|_| !self.hung.contains(&member)) {
            self.syncs[member] += u32::from(append.must_sync);
            ready.messages.append(&mut append.responses);
            core.storage_mut().append(append.entries);
            core.persisted(append.done);
        }
        if let Some(apply) = ready.apply {
            for entry in &apply.entries {
                if let Some(change) = codec::conf_change_of(entry).unwrap() {
                    core.apply_conf_change_at(entry.index, &change).unwrap();
                }
            }
            core.applied(apply.done);
        }
        for message in ready.messages {
            let to = (0..self.cores.len()).find(|to| id(*to) == message.to).unwrap();
            if !self.down.contains(&to) {
                self.cores[to].step(message).unwrap();
            }
        }
    }

    /// Proposes an entry through a member, a millisecond from now.
    fn put(&mut self, member: usize) {
        self.wait(MILLISECOND);
        self.cores[member].propose(Bytes::from_static(b"put")).unwrap();
        self.wait(Duration::ZERO);
    }

    fn has_applied_all(&self, member: usize) -> bool {
        self.cores[member].applied_index() == self.cores[LEADER].last_index()
    }

    /// Returns the members that lack some of the leader's entries.
    fn lacking(&self) -> Vec<usize> {
        let last = self.cores[LEADER].last_index();
        (0..self.cores.len()).filter(|member| self.cores[*member].last_index() < last).collect()
    }
}

#[test]
fn steady_puts_save_syncs_and_no_client_waits() {
    for (size, most_syncs) in [(3, 605), (5, 1205)] {
        let mut group = Group::new(size, INTERVAL);
        group.warm_up();
        group.syncs.fill(0);
        for member in (0..size).cycle().take(300) {
            group.put(member);
            assert!(group.has_applied_all(member));
        }
        assert!(group.syncs.iter().sum::<u32>() <= most_syncs, "{:?}", group.syncs);
    }
}

#[test]
fn every_member_applies_an_entry_within_the_interval() {
    let mut group = Group::new(5, INTERVAL);
    group.warm_up();
    let mut indexes = Vec::new();
    for number in 0..50 {
        if number < 40 {
            group.put(if number % 7 == 0 { 2 } else { LEADER });
        } else {
            group.wait(MILLISECOND);
        }
        indexes.push(group.cores[LEADER].last_index());
        if let Some(due) = indexes.iter().nth_back(3) {
            assert!(group.cores.iter().all(|core| core.applied_index() >= *due), "{number}");
        }
    }
    assert_eq!(group.cores[LEADER].deferred_until(), None);
}

#[test]
fn nothing_is_deferred_at_a_low_rate_in_a_burst_or_without_an_interval() {
    let none = Duration::ZERO;
    for (interval, pause, puts) in
        [(INTERVAL, MILLISECOND, 200), (INTERVAL, none, 20), (none, none, 200)]
    {
        let mut group = Group::new(3, interval);
        for _ in 0..puts {
            group.wait(pause);
            group.put(LEADER);
            assert!((0..3).all(|member| group.has_applied_all(member)));
        }
    }
}

#[test]
fn hung_disk_delays_one_put_by_the_interval_and_no_later_put() {
    for is_leader_hung in [false, true] {
        let (mut group, current, deferred) = Group::with_a_deferred_follower();
        group.put(deferred);
        group.hung.insert(if is_leader_hung { LEADER } else { current });
        group.put(current);
        let leader = &group.cores[LEADER];
        assert!(leader.commit() < leader.last_index());
        assert_eq!(leader.deferred_until(), Some(group.now + INTERVAL));
        group.wait(INTERVAL);
        assert!(group.has_applied_all(deferred));
        for member in [LEADER, current, deferred].repeat(3) {
            group.put(member);
            assert_eq!(group.cores[LEADER].commit(), group.cores[LEADER].last_index());
        }
    }
}

#[test]
fn leader_chooses_the_fastest_follower_even_if_the_other_has_readers() {
    let (mut group, ..) = Group::with_a_deferred_follower();
    for slowest in [1, 2, 1] {
        group.slowest = Some(slowest);
        group.cores[LEADER].tick();
        group.put(LEADER);
        group.put(LEADER);
        assert_eq!(group.lacking(), [slowest]);

        group.cores[slowest].read_index(Bytes::from(format!("{:?}", group.now)));
        group.put(LEADER);
        assert_eq!(group.lacking(), [0; 0]);
    }
}

#[test]
fn linearizable_read_never_waits_for_the_interval() {
    let (mut group, current, deferred) = Group::with_a_deferred_follower();
    for _ in 0..3 {
        for member in [deferred, current] {
            group.cores[member].read_index(Bytes::from(format!("{member} {:?}", group.now)));
            group.wait(Duration::ZERO);
            assert!(group.has_applied_all(member));
        }
        group.put(LEADER);
        assert_eq!(group.lacking(), [0; 0], "readers get the next entry at once");
    }
}

#[test]
fn leadership_moves_to_a_deferred_follower_at_once() {
    let (mut group, _, deferred) = Group::with_a_deferred_follower();
    group.cores[LEADER].transfer_leader(id(deferred));
    group.wait(Duration::ZERO);
    assert!(group.cores[deferred].is_leader());
    assert_eq!(group.cores[LEADER].deferred_until(), None);
}

#[test]
fn followers_learn_at_once_that_the_leader_is_removed() {
    let (mut group, current, deferred) = Group::with_a_deferred_follower();
    let change = ConfChange {
        kind: ConfChangeKind::RemoveNode,
        node_id: id(LEADER),
        ..ConfChange::default()
    };
    group.cores[LEADER].propose_conf_change(&change).unwrap();
    group.wait(Duration::ZERO);
    assert!(group.has_applied_all(current) && group.has_applied_all(deferred));
}

#[test]
fn failover_takes_the_shorter_timeout_although_that_follower_is_deferred() {
    let (mut group, current, deferred) = Group::with_a_deferred_follower();
    group.down.insert(LEADER);
    group.cores[deferred].set_election_timeout(12);
    group.cores[current].set_election_timeout(19);
    for _ in 0..12 {
        assert!(!group.cores[current].is_leader());
        group.cores[current].tick();
        group.cores[deferred].tick();
        group.wait(Duration::ZERO);
    }
    assert!(group.cores[current].is_leader());
}

#[test]
fn pre_vote_of_a_deferred_follower_does_not_disturb_a_live_leader() {
    let (mut group, current, deferred) = Group::with_a_deferred_follower();
    group.cores[deferred].campaign();
    for message in group.cores[deferred].ready().messages {
        if message.to == id(current) {
            group.cores[current].step(message).unwrap();
        }
    }
    let messages = group.cores[current].ready().messages;
    assert!(!messages.iter().any(|message| matches!(message.body, Body::PreVote(_))));
}
