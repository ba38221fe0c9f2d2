//! Thrifty replication: which followers get an append at once, and how long the others wait.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use raft::{
    Append, Body, ConfChange, ConfChangeKind, Config, Core, MemoryStorage, Message, NodeId, Peer,
    SplitMix64, codec,
};

const INTERVAL: Duration = Duration::from_millis(3);
const MILLISECOND: Duration = Duration::from_millis(1);
const LEADER: usize = 0;

/// A group whose messages take no time, nor by default its writes. A member's id is its position plus one.
struct Group {
    cores: Vec<Core<MemoryStorage>>,
    now: Duration,
    /// Members that do nothing, and lose their messages.
    down: BTreeSet<usize>,
    /// Members whose writes never complete.
    hung: BTreeSet<usize>,
    /// The time that a WAL sync takes on each member.
    sync_times: Vec<Duration>,
    /// Writes in progress, with their end and their member.
    writes: Vec<(Duration, usize, Append)>,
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
        let (sync_times, syncs) = (vec![Duration::ZERO; size], vec![0; size]);
        let (now, writes) = (Duration::ZERO, Vec::new());
        let mut group = Self { cores, now, down, hung, sync_times, writes, syncs };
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

    /// Moves the clock on, and runs the members until they are idle: at the end of each write, and at the end of `time`.
    fn wait(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let first = self.writes.iter().enumerate().min_by_key(|(_, write)| write.0);
            let due = first.filter(|(_, write)| write.0 <= end).map(|(position, _)| position);
            match due.map(|position| self.writes.remove(position)) {
                Some((now, member, append)) => {
                    self.now = now;
                    self.complete(member, append);
                }
                None => self.now = end,
            }
            self.settle();
            if due.is_none() {
                return;
            }
        }
    }

    fn settle(&mut self) {
        loop {
            self.cores.iter_mut().for_each(|core| core.set_time(self.now));
            let Some(member) = (0..self.cores.len())
                .find(|member| !self.down.contains(member) && self.cores[*member].has_ready())
            else {
                return;
            };
            self.run(member);
        }
    }

    fn complete(&mut self, member: usize, append: Append) {
        self.syncs[member] += u32::from(append.must_sync);
        self.cores[member].storage_mut().append(append.entries);
        self.cores[member].persisted(append.done);
        self.deliver(append.responses);
    }

    fn run(&mut self, member: usize) {
        let ready = self.cores[member].ready();
        if let Some(append) = ready.append.filter(|_| !self.hung.contains(&member)) {
            let earlier = self.writes.iter().rfind(|write| write.1 == member);
            let start = earlier.map_or(self.now, |write| write.0);
            let end = start + self.sync_times[member] * u32::from(append.must_sync);
            if earlier.is_none() && end == self.now {
                self.complete(member, append);
            } else {
                self.writes.push((end, member, append));
            }
        }
        let core = &mut self.cores[member];
        if let Some(apply) = ready.apply {
            for entry in &apply.entries {
                if let Some(change) = codec::conf_change_of(entry).unwrap() {
                    core.apply_conf_change_at(entry.index, &change).unwrap();
                }
            }
            core.applied(apply.done);
        }
        self.deliver(ready.messages);
    }

    fn deliver(&mut self, messages: Vec<Message>) {
        for message in messages {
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
fn followers_that_are_about_equally_fast_take_turns() {
    let mut group = Group::new(3, INTERVAL);
    group.sync_times = [300, 300, 360].map(Duration::from_micros).to_vec();
    (0..100).for_each(|_| group.put(LEADER));
    group.syncs.fill(0);
    (0..100).for_each(|_| group.put(LEADER));
    assert_eq!(group.syncs, [100, 50, 50]);
}

#[test]
fn commits_never_wait_for_the_slower_follower_even_if_it_has_readers() {
    let (fast, slow) = (Duration::from_micros(300), Duration::from_micros(600));
    let mut group = Group::new(3, INTERVAL);
    for (slowest, has_readers) in [(1, false), (2, false), (1, true), (2, true)] {
        group.sync_times.fill(fast);
        group.sync_times[slowest] = slow;
        for number in 0..200 {
            if has_readers {
                group.cores[slowest].read_index(Bytes::from(format!("{:?}", group.now)));
                group.wait(Duration::ZERO);
            }
            group.wait(MILLISECOND.saturating_sub(fast));
            group.cores[LEADER].propose(Bytes::from_static(b"put")).unwrap();
            group.wait(Duration::ZERO);
            group.wait(fast);
            if number == 100 {
                group.syncs.fill(0);
            }
            assert!(number < 100 || group.has_applied_all(LEADER), "{slowest} {number}");
        }
        assert_eq!(group.syncs[slowest] < 50, !has_readers, "{:?}", group.syncs);
    }
}

#[test]
fn fast_follower_is_chosen_again_soon_after_its_disk_has_stalled() {
    let mut group = Group::new(3, INTERVAL);
    group.sync_times = [200, 200, 800].map(Duration::from_micros).to_vec();
    (0..100).for_each(|_| group.put(LEADER));
    let fast = std::mem::replace(&mut group.sync_times[1], 100 * MILLISECOND);
    group.put(LEADER);
    group.sync_times[1] = fast;
    (0..130).for_each(|_| group.put(LEADER));
    for _ in 0..10 {
        group.put(LEADER);
        group.wait(fast);
        assert!(group.has_applied_all(LEADER));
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

/// A leader that has to step down chooses its successor by this.
#[test]
fn deferred_follower_is_told_apart_from_one_that_lags() {
    let (mut group, _, deferred) = Group::with_a_deferred_follower();
    let is_only_deferred = |group: &Group| {
        let mut members = group.cores[LEADER].progress();
        members.any(|(member, progress)| member == id(deferred) && progress.lacks_only_deferred())
    };
    assert!(is_only_deferred(&group));
    group.hung.insert(deferred);
    group.wait(INTERVAL);
    for _ in 0..10 {
        group.put(LEADER);
        assert!(!is_only_deferred(&group));
    }
}
