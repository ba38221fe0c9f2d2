//! Tests with followers that fall behind, while the leader continues to write and to compact its log after each raft snapshot.

mod replica;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb::InternalRaftRequest;
use raft::{
    Append, Body, ConfChange, ConfChangeKind, Entry, HardState, LogIndex, Message, NO_LIMIT,
    NodeId, Peer, Role, Snapshot, SnapshotMetadata, Storage as _, codec,
};

use super::RESTART_TIMEOUTS;
use crate::{Effect, Input, Lacked, Proposal, Replica, Setup};

const ELECTION_TICKS: u32 = 10;

/// Catch-up entries: the last entries covered by a raft snapshot, which always stay in memory.
const CATCH_UP: u64 = 5;

const LEADER: u64 = 1;

/// Members whose state machines apply entries at once, in a network without delay.
struct Group {
    members: BTreeMap<u64, Replica>,
    /// Members that are disconnected from all others.
    disconnected: BTreeSet<u64>,
    /// Members whose disks are stalled, with their pending writes.
    stalled: BTreeMap<u64, VecDeque<Append>>,
    /// Snapshot messages that the leader has to complete and send.
    requested_snapshots: Vec<Message>,
    /// Number of appends and bytes of entries that each member was sent.
    appended: BTreeMap<u64, (usize, usize)>,
    /// Whether a follower also gets entries from the WAL that were not kept for it.
    serves_all: bool,
    /// The leader's WAL.
    wal: BTreeMap<LogIndex, Entry>,
}

impl Group {
    /// Starts three members and makes the first one the leader.
    fn new() -> Self {
        let mut group = Self {
            members: BTreeMap::new(),
            disconnected: BTreeSet::new(),
            stalled: BTreeMap::new(),
            requested_snapshots: Vec::new(),
            appended: BTreeMap::new(),
            serves_all: false,
            wal: BTreeMap::new(),
        };
        for id in 1..=3 {
            let peer = |id| Peer { id: NodeId(id), context: Bytes::new() };
            group.start(id, Setup { bootstrap: (1..=3).map(peer).collect(), ..group.setup(id) });
        }
        group.settle();
        group.take_input(LEADER, Input::Campaign);
        assert_eq!(group.leader().status().role, Role::Leader);
        group
    }

    fn setup(&self, id: u64) -> Setup {
        Setup {
            id: NodeId(id),
            snapshot: Snapshot::default(),
            hard_state: HardState::default(),
            entries: Vec::new(),
            applied: LogIndex::ZERO,
            bootstrap: Vec::new(),
            evicted: Vec::new(),
            compactable: LogIndex::ZERO,
            omits_bootstrap_ids: false,
            election_ticks: ELECTION_TICKS,
            pre_vote: true,
            seed: id,
            trace: Arc::new(raft::Silent),
        }
    }

    fn start(&mut self, id: u64, setup: Setup) {
        self.members.insert(id, Replica::new(setup).unwrap());
    }

    fn restart(&mut self, id: u64) {
        let storage = self.members[&id].core.storage();
        let mut entries = Vec::new();
        if storage.last_index() >= storage.first_in_memory() {
            let behind = storage.last_index().next();
            storage.entries(storage.first_in_memory(), behind, NO_LIMIT, &mut entries).unwrap();
        }
        let snapshot = storage.snapshot().unwrap();
        let hard_state = storage.hard_state();
        let applied = snapshot.metadata.index;
        self.start(id, Setup { snapshot, hard_state, entries, applied, ..self.setup(id) });
    }

    fn leader(&self) -> &Replica {
        &self.members[&LEADER]
    }

    fn leader_mut(&mut self) -> &mut Replica {
        self.members.get_mut(&LEADER).unwrap()
    }

    fn first_in_memory(&self) -> LogIndex {
        self.leader().core.storage().first_in_memory()
    }

    fn take_input(&mut self, id: u64, input: Input) {
        let mut effects = Vec::new();
        self.members.get_mut(&id).unwrap().handle(input, &mut effects);
        self.carry_out(id, effects);
        self.settle();
    }

    /// Carries out the effects of all members until there are none.
    fn settle(&mut self) {
        loop {
            let mut is_quiet = true;
            for id in self.members.keys().copied().collect::<Vec<_>>() {
                let mut effects = Vec::new();
                self.members.get_mut(&id).unwrap().flush(&mut effects);
                is_quiet &= effects.is_empty();
                self.carry_out(id, effects);
            }
            if is_quiet {
                return;
            }
        }
    }

    fn carry_out(&mut self, id: u64, effects: Vec<Effect>) {
        let mut effects = VecDeque::from(effects);
        while let Some(effect) = effects.pop_front() {
            let mut more = Vec::new();
            let member = self.members.get_mut(&id).unwrap();
            match effect {
                Effect::Persist(append) => match self.stalled.get_mut(&id) {
                    Some(waiting) => waiting.push_back(append),
                    None => member.handle(Input::Persisted(append), &mut more),
                },
                Effect::Apply(apply) => {
                    for committed in &apply.entries {
                        self.wal.insert(committed.entry.index, committed.entry.clone());
                        if let Some(change) = codec::conf_change_of(&committed.entry).unwrap() {
                            let index = committed.entry.index;
                            member.handle(Input::ConfChangeApplied { index, change }, &mut more);
                        }
                    }
                    member.handle(Input::Applied(apply.done), &mut more);
                }
                Effect::Send(messages) => {
                    for message in messages {
                        self.deliver(id, message);
                    }
                }
                Effect::SendSnapshot(message) => self.requested_snapshots.push(message),
                Effect::Fetch(Lacked { fetch, is_kept, .. }) => {
                    let entry = self.wal.get(&fetch.first).filter(|_| is_kept || self.serves_all);
                    let entries = entry.cloned().into_iter().collect();
                    member.handle(Input::Fetched(fetch, entries), &mut more);
                }
                Effect::Rejected(error) => panic!("{id} refuses a message: {error}"),
                Effect::ConfState(state) => drop(state.unwrap()),
                Effect::Install(_)
                | Effect::ReadReady { .. }
                | Effect::Dropped { .. }
                | Effect::Status(_) => {}
            }
            effects.extend(more);
        }
    }

    fn deliver(&mut self, from: u64, message: Message) {
        let to = message.to.0;
        if self.disconnected.contains(&from) || self.disconnected.contains(&to) {
            return;
        }
        if let Body::Append { entries, .. } = &message.body {
            let (count, bytes) = self.appended.entry(to).or_default();
            *count += 1;
            *bytes += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        }
        let Some(member) = self.members.get_mut(&to) else { return };
        let mut effects = Vec::new();
        member.handle(Input::Received(message), &mut effects);
        self.carry_out(to, effects);
    }

    fn tick(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.take_input(LEADER, Input::Tick);
        }
    }

    fn put(&mut self, data: Bytes) {
        let request = Arc::new(InternalRaftRequest::default());
        self.take_input(LEADER, Input::Propose(Proposal { request_id: 1, data, request }));
    }

    /// Writes entries, each followed by a raft snapshot.
    fn write(&mut self, entries: u64) {
        for _ in 0..entries {
            self.put(Bytes::from_static(b"entry"));
            self.take_snapshot();
        }
    }

    fn take_snapshot(&mut self) {
        let Snapshot { metadata, data } = self.state();
        let compact = LogIndex(metadata.index.0.saturating_sub(CATCH_UP).max(1));
        let SnapshotMetadata { index, conf_state, .. } = metadata;
        self.take_input(LEADER, Input::SnapshotTaken { index, conf_state, data, compact });
    }

    /// Returns a snapshot of the leader's current state.
    fn state(&self) -> Snapshot {
        let core = &self.leader().core;
        let index = core.applied_index();
        let term = core.log_term(index).unwrap();
        let conf_state = core.conf_state();
        Snapshot { metadata: SnapshotMetadata { conf_state, index, term }, data: Bytes::new() }
    }

    /// Completes the snapshot message for this member, which must be the only one that the leader has to send.
    #[track_caller]
    fn complete_snapshot(&mut self, to: u64) -> Message {
        let receivers: Vec<u64> =
            self.requested_snapshots.iter().map(|message| message.to.0).collect();
        assert_eq!(receivers, [to]);
        let snapshot = self.state();
        let index = snapshot.metadata.index;
        let message = self.requested_snapshots.remove(0);
        self.take_input(LEADER, Input::SnapshotMade { to: NodeId(to), index });
        Message { body: Body::Snapshot(Box::new(snapshot)), ..message }
    }

    /// Delivers a snapshot. The leader learns of the success before the receiver has written the snapshot to its log.
    fn deliver_snapshot(&mut self, database: Message) {
        let to = database.to;
        self.stalled.insert(to.0, VecDeque::new());
        self.take_input(to.0, Input::Received(database));
        self.take_input(LEADER, Input::SnapshotSent { to, is_taken: true });
        self.tick(2);
        self.write(2 * CATCH_UP);
        for append in self.stalled.remove(&to.0).unwrap() {
            self.take_input(to.0, Input::Persisted(append));
        }
    }

    /// Disconnects a member until the leader has compacted entries that it lacks, and connects it again.
    fn fall_behind(&mut self, id: u64) {
        self.disconnected.insert(id);
        self.tick(3 * u64::from(ELECTION_TICKS));
        self.write(3 * CATCH_UP);
        self.disconnected.remove(&id);
        self.tick(2);
    }

    #[track_caller]
    fn assert_caught_up(&mut self, id: u64) {
        self.tick(2);
        assert!(
            self.requested_snapshots.is_empty(),
            "another database is wanted: {:?}",
            self.requested_snapshots
        );
        assert_eq!(self.members[&id].core.commit(), self.leader().core.commit());
    }

    /// Asserts that only the catch-up entries are in memory.
    #[track_caller]
    fn assert_compacted(&self) {
        let kept = self.leader().core.applied_index().since(self.first_in_memory()) as u64 + 1;
        assert_eq!(kept, CATCH_UP);
    }
}

#[test]
fn snapshot_is_sent_once_to_lagging_follower_however_slow_the_transfer() {
    let mut group = Group::new();
    group.fall_behind(3);
    let database = group.complete_snapshot(3);
    group.write(20 * CATCH_UP);
    group.deliver_snapshot(database);
    group.assert_caught_up(3);
    group.write(1);
    group.assert_compacted();
}

#[test]
fn snapshot_is_sent_once_to_new_learner_however_slow_the_transfer() {
    let mut group = Group::new();
    group.write(3 * CATCH_UP);
    let change = ConfChange {
        id: 1,
        kind: ConfChangeKind::AddLearnerNode,
        node_id: NodeId(4),
        context: Bytes::new(),
    };
    group.take_input(LEADER, Input::ProposeConfChange { request_id: 1, change });
    // The learner starts long after it was added.
    group.tick(5 * u64::from(ELECTION_TICKS));
    group.write(3 * CATCH_UP);
    group.start(4, group.setup(4));
    group.tick(2);
    let database = group.complete_snapshot(4);
    group.write(20 * CATCH_UP);
    group.deliver_snapshot(database);
    group.assert_caught_up(4);
    group.write(1);
    group.assert_compacted();
}

#[test]
fn snapshot_that_is_made_late_keeps_only_entries_after_it() {
    let mut group = Group::new();
    group.fall_behind(3);
    // A defragmentation may delay the commit after which the database is sent.
    group.write(20 * CATCH_UP);
    let database = group.complete_snapshot(3);
    group.write(1);
    let Body::Snapshot(snapshot) = &database.body else { panic!("{database:?}") };
    assert!(group.first_in_memory() > LogIndex(snapshot.metadata.index.0 - CATCH_UP));
    group.write(20 * CATCH_UP);
    assert_eq!(group.first_in_memory(), snapshot.metadata.index.next());
    group.deliver_snapshot(database);
    group.assert_caught_up(3);
}

#[test]
fn snapshot_is_sent_once_to_follower_that_restarts_after_it() {
    let mut group = Group::new();
    group.fall_behind(3);
    let database = group.complete_snapshot(3);
    group.write(4 * CATCH_UP);
    group.take_input(3, Input::Received(database));
    group.disconnected.insert(3);
    group.take_input(LEADER, Input::SnapshotSent { to: NodeId(3), is_taken: true });
    group.tick((RESTART_TIMEOUTS - 1) * u64::from(ELECTION_TICKS));
    group.write(4 * CATCH_UP);
    group.restart(3);
    group.disconnected.remove(&3);
    group.assert_caught_up(3);
}

#[test]
fn follower_that_stays_silent_after_snapshot_is_given_up() {
    let mut group = Group::new();
    group.fall_behind(3);
    let database = group.complete_snapshot(3);
    group.disconnected.insert(3);
    group.take_input(LEADER, Input::SnapshotSent { to: database.to, is_taken: true });
    group.write(4 * CATCH_UP);
    group.tick(RESTART_TIMEOUTS * u64::from(ELECTION_TICKS));
    group.assert_compacted();
}

#[test]
fn snapshot_that_failed_is_sent_again_and_entries_after_it_are_kept() {
    let mut group = Group::new();
    group.fall_behind(3);
    let database = group.complete_snapshot(3);
    group.write(4 * CATCH_UP);
    group.take_input(LEADER, Input::Unreachable(database.to));
    group.take_input(LEADER, Input::SnapshotSent { to: database.to, is_taken: false });
    group.write(1);
    group.assert_compacted();
    group.tick(2);
    let database = group.complete_snapshot(3);
    group.write(20 * CATCH_UP);
    group.deliver_snapshot(database);
    group.assert_caught_up(3);
}

/// Seed 20303 of the server simulator: the end of each transfer made the leader start another one.
#[test]
fn snapshot_of_earlier_term_does_not_start_another_when_it_ends() {
    let mut group = Group::new();
    group.fall_behind(3);
    let old = group.complete_snapshot(3);
    group.disconnected.insert(3);
    group.take_input(LEADER, Input::TransferLeader(NodeId(2)));
    group.take_input(2, Input::TransferLeader(NodeId(LEADER)));
    assert_eq!(group.leader().status().role, Role::Leader);
    group.disconnected.remove(&3);
    group.tick(2);
    let new = group.complete_snapshot(3);
    group.take_input(3, Input::Received(old));
    group.take_input(LEADER, Input::SnapshotSent { to: NodeId(3), is_taken: false });
    group.tick(2);
    assert!(group.requested_snapshots.is_empty(), "{:?}", group.requested_snapshots);
    group.write(4 * CATCH_UP);
    group.deliver_snapshot(new);
    group.assert_caught_up(3);
}

#[test]
fn follower_that_is_furthest_behind_decides_which_entries_are_kept() {
    let mut group = Group::new();
    let learner = |id| ConfChange {
        id,
        kind: ConfChangeKind::AddLearnerNode,
        node_id: NodeId(id),
        context: Bytes::new(),
    };
    group.write(3 * CATCH_UP);
    let mut databases = Vec::new();
    for id in [4, 5] {
        group.take_input(LEADER, Input::ProposeConfChange { request_id: id, change: learner(id) });
        group.start(id, group.setup(id));
        group.tick(2);
        databases.push(group.complete_snapshot(id));
        group.write(4 * CATCH_UP);
    }
    // The later database arrives first.
    for database in databases.into_iter().rev() {
        let id = database.to.0;
        group.deliver_snapshot(database);
        group.assert_caught_up(id);
    }
    group.write(1);
    group.assert_compacted();
}

#[test]
fn follower_that_was_removed_keeps_no_entries() {
    let mut group = Group::new();
    group.fall_behind(3);
    drop(group.complete_snapshot(3));
    group.write(4 * CATCH_UP);
    let change = ConfChange {
        id: 1,
        kind: ConfChangeKind::RemoveNode,
        node_id: NodeId(3),
        context: Bytes::new(),
    };
    group.take_input(LEADER, Input::ProposeConfChange { request_id: 1, change });
    group.write(1);
    group.assert_compacted();
}

#[test]
fn leader_that_steps_down_keeps_no_entries_for_followers() {
    let mut group = Group::new();
    group.fall_behind(3);
    drop(group.complete_snapshot(3));
    group.write(4 * CATCH_UP);
    group.take_input(LEADER, Input::TransferLeader(NodeId(2)));
    assert_eq!(group.leader().status().role, Role::Follower);
    group.take_snapshot();
    group.assert_compacted();
}

/// No snapshot is being sent here: a follower that is only slow gets all entries from the log.
#[test]
fn follower_with_slow_disk_catches_up_from_the_log() {
    let mut group = Group::new();
    group.stalled.insert(3, VecDeque::new());
    group.write(4 * CATCH_UP);
    group.tick(3 * u64::from(ELECTION_TICKS));
    group.write(4 * CATCH_UP);
    for append in group.stalled.remove(&3).unwrap() {
        group.take_input(3, Input::Persisted(append));
    }
    group.assert_caught_up(3);
    group.write(1);
    group.assert_compacted();
}

#[test]
fn follower_that_is_silent_keeps_no_entries() {
    let mut group = Group::new();
    group.disconnected.insert(3);
    group.write(4 * CATCH_UP);
    group.tick(3 * u64::from(ELECTION_TICKS));
    group.assert_compacted();
}

/// Starts a transfer to member 3, and writes far more than the leader's memory holds. Returns the database.
fn write_during_transfer(group: &mut Group) -> Message {
    let limits =
        crate::Limits { spare_bytes: 100_000, needed_bytes: 400_000, ..crate::Limits::DEFAULT };
    group.members.get_mut(&LEADER).unwrap().set_limits(limits);
    group.fall_behind(3);
    let database = group.complete_snapshot(3);
    let index = group.leader().core.applied_index();
    for _ in 0..50 {
        group.put(Bytes::from(vec![1; 100_000]));
        group.take_snapshot();
        assert!(group.leader().log_bytes() <= limits.needed_bytes);
        assert_eq!(group.leader().needed_after(), Some(index));
    }
    database
}

#[test]
fn entries_that_were_written_during_a_transfer_come_from_the_wal_once_each() {
    let mut group = Group::new();
    let database = write_during_transfer(&mut group);
    group.appended.clear();
    group.deliver_snapshot(database);
    group.assert_caught_up(3);
    assert!(group.appended[&3].1 < 51 * 100_000, "{:?}", group.appended);
    group.write(1);
    group.assert_compacted();
}

#[test]
fn follower_gets_another_snapshot_if_the_wal_lacks_its_entries() {
    let mut group = Group::new();
    let database = write_during_transfer(&mut group);
    group.wal.clear();
    group.deliver_snapshot(database);
    let database = group.complete_snapshot(3);
    group.deliver_snapshot(database);
    group.assert_caught_up(3);
}

#[test]
fn follower_that_was_briefly_away_needs_no_snapshot_however_little_memory_there_is() {
    let mut group = Group::new();
    let limits = crate::Limits { spare_bytes: 0, needed_bytes: 1_000, ..crate::Limits::DEFAULT };
    group.members.get_mut(&LEADER).unwrap().set_limits(limits);
    group.disconnected.insert(3);
    group.tick(3 * u64::from(ELECTION_TICKS));
    (0..20).for_each(|_| group.put(Bytes::from(vec![1; 10_000])));
    group.disconnected.remove(&3);
    group.assert_caught_up(3);
}

/// Writes this many entries of 10 kB while member 3 is silent. Memory has room for 2 spare entries, or for 25 instead of the WAL.
fn write_during_absence(entries: usize, is_wal_purged_early: bool) -> Group {
    let mut group = Group::new();
    let limits =
        crate::Limits { spare_bytes: 25_000, needed_bytes: 1_040_000, ..crate::Limits::DEFAULT };
    for member in group.members.values_mut() {
        member.set_limits(limits);
        member.set_wal_purged_early(is_wal_purged_early);
    }
    group.disconnected.insert(3);
    group.tick(3 * u64::from(ELECTION_TICKS));
    (0..entries).for_each(|_| group.put(Bytes::from(vec![1; 10_000])));
    group
}

/// A tight volume purges the WAL early, and may have no room for a second database either.
#[test]
fn follower_that_was_briefly_away_needs_no_snapshot_from_any_leader_if_the_wal_was_purged() {
    for leader in [LEADER, 2] {
        let mut group = write_during_absence(20, true);
        group.take_input(LEADER, Input::TransferLeader(NodeId(leader)));
        assert_eq!(group.members[&leader].status().role, Role::Leader);
        group.wal.clear();
        group.disconnected.remove(&3);
        (0..3).for_each(|_| group.take_input(leader, Input::Tick));
        assert!(group.requested_snapshots.is_empty(), "{:?}", group.requested_snapshots);
        let applied = |id| group.members[&id].core.applied_index();
        assert_eq!(applied(3), applied(leader));
    }
}

#[test]
fn absent_follower_holds_no_memory_while_the_wal_keeps_its_entries() {
    let group = write_during_absence(20, false);
    assert!(group.members.values().all(|member| member.log_bytes() <= 25_000));
}

#[test]
fn entries_that_replace_the_wal_are_limited_and_freed_once_it_has_space_again() {
    let mut group = write_during_absence(60, true);
    let kept = group.leader().log_bytes();
    assert!((180_000..=260_000).contains(&kept), "{kept}");
    group.members.get_mut(&LEADER).unwrap().set_wal_purged_early(false);
    group.tick(1);
    assert!(group.leader().log_bytes() <= 25_000);
}

#[test]
fn follower_with_a_stalled_wal_gets_one_empty_probe_per_tick_and_no_snapshot() {
    let mut group = Group::new();
    group.stalled.insert(3, VecDeque::new());
    group.take_input(LEADER, Input::Unreachable(NodeId(3)));
    group.put(Bytes::from(vec![0; 1000]));
    // With no room for entries, the leader evicts those that the follower lacks.
    let limits = crate::Limits { spare_bytes: 0, needed_bytes: 1, ..crate::Limits::DEFAULT };
    group.members.get_mut(&LEADER).unwrap().limits = limits;
    group.appended.clear();
    for tick in 0..10 {
        group.tick(1);
        for read in 0..20 {
            group.take_input(LEADER, Input::ReadIndex { context: vec![tick, read].into() });
        }
    }
    assert_eq!(group.appended[&3], (10, 0));
    assert!(group.requested_snapshots.is_empty());
    for append in group.stalled.remove(&3).unwrap() {
        group.take_input(3, Input::Persisted(append));
    }
    group.assert_caught_up(3);
}

/// The leader may be etcd, or have more memory.
#[test]
fn follower_with_a_stalled_wal_keeps_no_more_than_its_own_limit() {
    let mut group = Group::new();
    let limits =
        crate::Limits { spare_bytes: 10_000, needed_bytes: 50_000, ..crate::Limits::DEFAULT };
    group.members.get_mut(&3).unwrap().set_limits(limits);
    group.stalled.insert(3, VecDeque::new());
    for _ in 0..200 {
        group.put(Bytes::from(vec![0; 1000]));
        group.tick(1);
    }
    assert!(group.members[&3].log_bytes() < 53_000, "{}", group.members[&3].log_bytes());
    assert_eq!(group.leader().successors(), [NodeId(2)]);
    for append in group.stalled.remove(&3).unwrap() {
        group.take_input(3, Input::Persisted(append));
    }
    group.assert_caught_up(3);
}

/// The follower has all entries, and has responded within the election timeout.
#[test]
fn leadership_is_not_transferred_to_a_follower_that_has_just_stopped() {
    for (stopped, running) in [(2, 3), (3, 2)] {
        for input in [Input::YieldLeadership, Input::Quarantine] {
            let mut group = Group::new();
            group.disconnected.insert(stopped);
            group.take_input(LEADER, Input::Unreachable(NodeId(stopped)));
            assert_eq!(group.leader().successors(), [NodeId(running), NodeId(stopped)]);
            group.take_input(LEADER, input);
            group.tick(1);
            assert_eq!(group.members[&running].status().role, Role::Leader);
        }
    }
}

#[test]
fn only_the_follower_that_missed_a_write_lacks_entries() {
    let mut group = Group::new();
    group.disconnected.insert(3);
    group.write(1);
    assert_eq!([2, 3].map(|id| group.leader().lacks_entries(NodeId(id))), [false, true]);
}

#[test]
fn only_the_leader_repairs_and_one_member_at_a_time() {
    let mut group = Group::new();
    for (from, to) in [(2, 3), (LEADER, 2), (LEADER, 3)] {
        group.take_input(from, Input::Repair(NodeId(to)));
    }
    let sent: Vec<_> =
        group.requested_snapshots.iter().map(|sent| (sent.from.0, sent.to.0)).collect();
    assert_eq!(sent, [(LEADER, 2)]);
}

#[test]
fn eviction_at_the_memory_limit_removes_only_a_quarter() {
    let mut group = Group::new();
    let limits =
        crate::Limits { spare_bytes: 390_000, needed_bytes: 400_000, ..crate::Limits::DEFAULT };
    group.members.get_mut(&LEADER).unwrap().set_limits(limits);
    group.stalled.insert(3, VecDeque::new());
    (0..40).for_each(|_| group.put(Bytes::from(vec![1; 10_000])));
    let kept = group.leader().log_bytes();
    assert!((280_000..320_000).contains(&kept), "{kept}");
}

/// Only then does a leader with a stalled disk step down: another member is known to do better.
#[test]
fn leader_is_behind_the_quorum_only_if_the_others_commit_without_it() {
    for (stalled, is_behind) in
        [(&[][..], false), (&[3], false), (&[LEADER], true), (&[LEADER, 3], false)]
    {
        let mut group = Group::new();
        group.stalled.extend(stalled.iter().map(|id| (*id, VecDeque::new())));
        group.put(Bytes::from_static(b"entry"));
        assert_eq!(group.leader().is_behind_quorum(), is_behind, "{stalled:?}");
        assert!(!group.members[&2].is_behind_quorum());
    }
}

#[test]
fn absent_follower_can_get_older_entries_from_the_wal_and_costs_no_memory() {
    let mut group = Group::new();
    group.serves_all = true;
    group.disconnected.insert(3);
    group.tick(3 * u64::from(ELECTION_TICKS));
    group.write(20 * CATCH_UP);
    group.assert_compacted();
    assert_eq!(group.leader().needed_after(), Some(group.leader().last_index()));
    group.disconnected.remove(&3);
    group.assert_caught_up(3);
}

#[test]
fn follower_that_has_begun_to_get_older_entries_is_kept_the_rest() {
    let mut group = Group::new();
    group.serves_all = true;
    group.stalled.insert(3, VecDeque::new());
    group.take_input(LEADER, Input::Unreachable(NodeId(3)));
    group.fall_behind(3);
    for append in group.stalled.insert(3, VecDeque::new()).unwrap() {
        group.take_input(3, Input::Persisted(append));
    }
    group.tick(2);
    group.write(4 * CATCH_UP);
    assert!(group.leader().needed_after() < Some(group.leader().compactable()));
    group.serves_all = false;
    for append in group.stalled.remove(&3).unwrap() {
        group.take_input(3, Input::Persisted(append));
    }
    group.assert_caught_up(3);
}

#[test]
fn entries_that_are_kept_for_one_follower_are_not_promised_to_another() {
    let mut group = Group::new();
    let change = ConfChange {
        id: 1,
        kind: ConfChangeKind::AddLearnerNode,
        node_id: NodeId(4),
        context: Bytes::new(),
    };
    group.take_input(LEADER, Input::ProposeConfChange { request_id: 1, change });
    group.start(4, group.setup(4));
    group.assert_caught_up(4);
    group.stalled.insert(4, VecDeque::new());
    group.disconnected.insert(3);
    group.tick(3 * u64::from(ELECTION_TICKS));
    group.write(4 * CATCH_UP);
    assert!(group.leader().retention.kept_after(NodeId(4)) < group.leader().compactable());
    assert_eq!(group.leader().retention.kept_after(NodeId(3)), group.leader().compactable());
}

/// etcd serves no request between a snapshot and the next entry.
#[test]
fn snapshot_is_followed_by_an_entry_in_an_idle_cluster() {
    let mut group = Group::new();
    group.fall_behind(3);
    let (database, index) = (group.complete_snapshot(3), group.leader().last_index());
    group.take_input(3, Input::Received(database));
    group.take_input(LEADER, Input::SnapshotSent { to: NodeId(3), is_taken: true });
    group.assert_caught_up(3);
    assert_eq!(group.members[&3].core.applied_index(), index.next());
}

#[test]
fn late_acknowledgement_of_old_entries_starts_no_second_snapshot() {
    let mut group = Group::new();
    group.fall_behind(3);
    let database = group.complete_snapshot(3);
    let index = group.members[&3].last_index().next();
    let body = Body::AppendResponse { index, rejection: None };
    let late = Message { from: NodeId(3), to: NodeId(LEADER), term: database.term, body };
    group.take_input(LEADER, Input::Received(late));
    group.deliver_snapshot(database);
    group.assert_caught_up(3);
}

#[test]
fn memory_follows_each_raft_snapshot() {
    let mut group = Group::new();
    assert_eq!(group.first_in_memory(), LogIndex(2), "the caller decides about an empty log");
    group.write(3 * CATCH_UP);
    for more in 0..3 {
        (0..more).for_each(|_| group.put(Bytes::from_static(b"entry")));
        group.write(1);
        assert_eq!(
            group.leader().core.applied_index().0 - CATCH_UP,
            group.leader().compactable().0
        );
        assert_eq!(group.first_in_memory(), group.leader().compactable().next());
    }
}
