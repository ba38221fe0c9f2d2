//! Start, bootstrap, and the interface to the driver. Groups of members are tested in `tests/`.

use std::{
    fmt,
    sync::{Arc, Mutex},
};

use bytes::Bytes;

use super::*;
use crate::{
    confchange::{ConfChangeKind, ConfChangeSingle, ConfChangeV2, Transition},
    error::ConfChangeError,
    rng::SplitMix64,
    storage::MemoryStorage,
    trace::{Level, Trace},
    types::{ConfState, Entry, Snapshot, SnapshotMetadata},
};

fn config(id: u64) -> Config {
    Config::new(NodeId(id), Box::new(SplitMix64::new(id)))
}

fn peers(count: u64) -> Vec<Peer> {
    (1..=count)
        .map(|id| Peer { id: NodeId(id), context: Bytes::from(format!("{{{id}}}")) })
        .collect()
}

fn snapshot(index: u64, voters: &[u64]) -> Snapshot {
    let conf_state =
        ConfState { voters: voters.iter().copied().map(NodeId).collect(), ..ConfState::default() };
    let metadata = SnapshotMetadata { conf_state, index: LogIndex(index), term: Term(1) };
    Snapshot { metadata, ..Snapshot::default() }
}

/// Voters 1, 2, 3; a snapshot at 5, entries 6 to 8, committed up to 6.
fn storage() -> MemoryStorage {
    let mut storage = MemoryStorage::new();
    storage.apply_snapshot(snapshot(5, &[1, 2, 3])).unwrap();
    let entry = |index| Entry { term: Term(1), index: LogIndex(index), ..Entry::default() };
    storage.append((6..=8).map(entry));
    storage.set_hard_state(HardState { term: Term(1), vote: NodeId(2), commit: LogIndex(6) });
    storage
}

#[track_caller]
fn check_refused(change: impl FnOnce(&mut Config), expected: &str) {
    let mut config = config(1);
    change(&mut config);
    let error = Core::new(config, storage()).map(drop).unwrap_err();
    assert_eq!(error.to_string(), expected);
}

#[test]
fn config_with_invalid_settings_is_refused() {
    check_refused(|config| config.id = NodeId::NONE, "cannot use none or a local target as id");
    check_refused(|config| config.id = NodeId(u64::MAX), "cannot use none or a local target as id");
    check_refused(|config| config.heartbeat_ticks = 0, "heartbeat tick must be greater than 0");
    check_refused(
        |config| config.election_ticks = 1,
        "election tick must be greater than heartbeat tick",
    );
    check_refused(
        |config| config.max_inflight_messages = 0,
        "max inflight messages must be greater than 0",
    );
    check_refused(
        |config| config.max_inflight_bytes = 9,
        "max inflight bytes must be >= max message size",
    );
    check_refused(
        |config| {
            config.read_mode = crate::ReadMode::LeaseBased;
            config.check_quorum = false;
        },
        "check_quorum must be enabled when reads are lease based",
    );
    check_refused(|config| config.applied = LogIndex(4), "applied(4) is out of range [5, 8]");
    check_refused(|config| config.applied = LogIndex(9), "applied(9) is out of range [5, 8]");
}

#[test]
fn start_with_inconsistent_storage_is_refused() {
    let mut damaged = storage();
    damaged.set_hard_state(HardState { term: Term(1), vote: NodeId::NONE, commit: LogIndex(9) });
    let error = Core::new(config(1), damaged).map(drop).unwrap_err();
    assert_eq!(error.to_string(), "1 state.commit 9 is out of range [5, 8]");

    let mut damaged = MemoryStorage::new();
    damaged.apply_snapshot(snapshot(5, &[1, 2, 2])).unwrap();
    let error = Core::new(config(1), damaged).map(drop).unwrap_err();
    assert_eq!(error, ConfigError::ConfState(ConfChangeError::NotEquivalent));
}

#[test]
fn applied_index_counts_as_committed_at_start() {
    let mut config = config(1);
    config.applied = LogIndex(8);
    let core = Core::new(config, storage()).unwrap();
    assert_eq!((core.commit(), core.applied_index()), (LogIndex(8), LogIndex(8)));
    assert_eq!(core.hard_state().vote, NodeId(2));
    assert!(!core.has_ready());
}

#[test]
fn bootstrap_adds_each_founding_member() {
    let entries = bootstrap_entries(&peers(2));
    // id 0, AddNode, node 2, context {2}: the bytes that every founding member of an etcd 3.5 cluster writes.
    assert_eq!(entries[1].data, b"\x08\x00\x10\x00\x18\x02\x22\x03{2}"[..]);
    assert_eq!((entries[1].term, entries[1].index), (Term(1), LogIndex(2)));
    assert_eq!(crate::codec::without_zero_id(&entries[1].data), entries[1].data[2..], "as in 3.7");

    let mut core = Core::new(config(1), MemoryStorage::new()).unwrap();
    assert!(core.bootstrap(&[]).is_err());
    assert!(core.bootstrap(&[Peer::default()]).is_err());
    core.bootstrap(&peers(2)).unwrap();
    assert!(core.bootstrap(&peers(2)).is_err(), "begun already");
    let append = core.ready().append.unwrap();
    assert_eq!(append.entries, entries);
    assert_eq!(
        append.hard_state.unwrap(),
        HardState { term: Term(1), vote: NodeId::NONE, commit: LogIndex(2) }
    );
    assert!(append.must_sync);
    assert!(
        Core::new(config(1), storage()).unwrap().bootstrap(&peers(1)).is_err(),
        "storage is not empty"
    );
}

#[test]
fn conf_change_covered_by_a_snapshot_is_not_applied_again() {
    let mut core = Core::new(config(1), storage()).unwrap();
    let mut restored = snapshot(20, &[1, 2, 3, 4]);
    restored.metadata.term = Term(2);
    let body = Body::Snapshot(Box::new(restored));
    core.step(Message { to: NodeId(1), from: NodeId(2), term: Term(2), body }).unwrap();
    let remove = ConfChangeV2 {
        transition: Transition::Auto,
        changes: vec![ConfChangeSingle { kind: ConfChangeKind::RemoveNode, node_id: NodeId(4) }],
        context: Bytes::new(),
    };
    let conf_state = core.apply_conf_change_at(LogIndex(7), &remove).unwrap();
    assert_eq!(conf_state.voters.len(), 4);
    let conf_state = core.apply_conf_change_at(LogIndex(21), &remove).unwrap();
    assert_eq!(conf_state.voters.len(), 3);
}

#[test]
fn ready_is_empty_when_there_is_no_work() {
    let mut core = Core::new(config(1), storage()).unwrap();
    // Entry 6 is committed and not applied yet.
    assert!(core.has_ready());
    assert_eq!(core.ready().apply.unwrap().done.index, LogIndex(6));
    assert!(!core.has_ready());
    assert!(core.ready().is_empty());
}

#[test]
#[should_panic(expected = "advance must not be called with asynchronous storage writes")]
fn advance_panics_with_asynchronous_storage() {
    Core::new(config(1), storage()).unwrap().advance();
}

#[test]
#[should_panic(expected = "two accepted Ready structs without call to Advance")]
fn ready_panics_before_advance_with_synchronous_storage() {
    let mut config = config(1);
    config.async_storage_writes = false;
    let mut core = Core::new(config, storage()).unwrap();
    core.campaign();
    let _ = core.ready();
    core.campaign();
    let _ = core.ready();
}

#[test]
fn trace_gets_only_enabled_levels() {
    #[derive(Default)]
    struct Lines(Mutex<Vec<String>>);
    impl Trace for Lines {
        fn enabled(&self, level: Level) -> bool {
            level >= Level::Warn
        }
        fn line(&self, level: Level, text: fmt::Arguments<'_>) {
            self.0.lock().unwrap().push(format!("{level:?} {text}"));
        }
    }
    let lines = Arc::new(Lines::default());
    let mut config = config(9);
    config.trace = lines.clone();
    let mut core = Core::new(config, storage()).unwrap();
    core.campaign();
    assert_eq!(*lines.0.lock().unwrap(), ["Warn 9 is unpromotable and can not campaign"]);
}

#[test]
fn election_starts_after_election_timeout() {
    let mut core = Core::new(config(1), storage()).unwrap();
    let _ = core.ready();
    for _ in 0..9 {
        core.tick();
    }
    assert_eq!(core.role(), Role::Follower);
    for _ in 9..20 {
        core.tick();
    }
    assert_eq!(core.role(), Role::PreCandidate);
    assert_eq!(core.term(), Term(1), "a pre-candidate keeps its term");
}

fn receive(core: &mut Core<MemoryStorage>, from: u64, term: u64, body: Body) {
    core.step(Message { to: NodeId(1), from: NodeId(from), term: Term(term), body }).unwrap();
}

/// Returns the leader of term 2.
fn leader() -> Core<MemoryStorage> {
    let mut core = Core::new(config(1), storage()).unwrap();
    receive(&mut core, 2, 1, Body::TimeoutNow);
    receive(&mut core, 2, 2, Body::VoteResponse { reject: false });
    receive(&mut core, 3, 2, Body::VoteResponse { reject: false });
    assert_eq!(core.role(), Role::Leader);
    core
}

#[test]
fn quarantined_member_votes_and_leaves_campaigns_to_the_others() {
    let mut core = Core::new(config(1), storage()).unwrap();
    core.campaign();
    core.quarantine();
    receive(&mut core, 2, 1, Body::TimeoutNow);
    core.campaign();
    for _ in 0..50 {
        assert_eq!((core.role(), core.term()), (Role::Follower, Term(1)));
        core.tick();
    }
    let request = crate::message::VoteRequest { last: core.log.last_id(), transfer: false };
    receive(&mut core, 3, 2, Body::Vote(request));
    assert_eq!(core.vote, NodeId(3));
}

#[test]
fn quarantined_member_campaigns_after_it_has_refused_a_shorter_log() {
    let mut core = Core::new(config(1), storage()).unwrap();
    core.quarantine();
    let last = crate::EntryId { term: Term(1), index: LogIndex(7) };
    receive(&mut core, 3, 2, Body::PreVote(crate::message::VoteRequest { last, transfer: false }));
    (0..20).for_each(|_| core.tick());
    assert_ne!(core.role(), Role::Follower);
}

#[test]
fn quarantined_leader_tries_each_voter_and_then_steps_down() {
    let mut core = leader();
    core.config.check_quorum = false;
    receive(&mut core, 2, 2, Body::AppendResponse { index: LogIndex(9), rejection: None });
    core.quarantine();
    assert!(core.messages.iter().any(|sent| matches!(sent.body, Body::TimeoutNow)));
    let mut targets = Vec::new();
    for _ in 0..30 {
        targets.push(core.transferee.0);
        core.tick();
    }
    targets.dedup();
    assert_eq!((targets, core.role()), (vec![2, 3, 0], Role::Follower));
}

#[test]
fn quarantined_leader_sends_no_snapshot() {
    for is_quarantined in [false, true] {
        let mut core = leader();
        core.tracker.progress.get_mut(&NodeId(3)).unwrap().recent_active = true;
        if is_quarantined {
            core.quarantine();
        }
        assert_eq!(core.send_snapshot(NodeId(3)), !is_quarantined);
    }
}

#[test]
fn follower_responds_to_an_empty_append_unless_it_raises_the_commit_index() {
    use crate::{Body, EntryId, Message};

    let mut core = Core::new(config(1), storage()).unwrap();
    let mut responses = |prev, commit| {
        let prev = EntryId { term: Term(1), index: LogIndex(prev) };
        let body = Body::Append { prev, entries: Vec::new(), commit: LogIndex(commit) };
        core.step(Message { to: NodeId(1), from: NodeId(2), term: Term(1), body }).unwrap();
        std::mem::take(&mut core.after_append).len()
    };
    assert_eq!(responses(8, 7), 0);
    assert_eq!(responses(8, 7), 1, "a repeated probe");
    assert_eq!(responses(9, 9), 1, "a rejection");
}

fn heartbeat() -> Body {
    Body::Heartbeat {
        commit: LogIndex(6),
        context: Bytes::new(),
        fences: false,
        leader_commit: LogIndex::ZERO,
    }
}

fn change(core: &mut Core<MemoryStorage>, kind: ConfChangeKind, id: u64) {
    let changes = vec![ConfChangeSingle { kind, node_id: NodeId(id) }];
    let change = ConfChangeV2 { transition: Transition::Auto, changes, context: Bytes::new() };
    core.apply_conf_change(&change).unwrap();
}

/// Completes the next write.
fn persist(core: &mut Core<MemoryStorage>) {
    let append = core.ready().append.unwrap();
    core.storage_mut().append(append.entries);
    core.persisted(append.done);
}

#[test]
fn learner_forgets_a_silent_leader() {
    let mut core = Core::new(config(1), storage()).unwrap();
    change(&mut core, ConfChangeKind::AddLearnerNode, 1);
    receive(&mut core, 2, 1, heartbeat());
    (0..9).for_each(|_| core.tick());
    assert_eq!(core.leader, NodeId(2));
    (9..20).for_each(|_| core.tick());
    assert_eq!((core.leader, core.role()), (NodeId::NONE, Role::Follower));
}

#[test]
fn pre_vote_for_a_term_is_refused_after_a_vote_in_it() {
    let mut core = Core::new(config(1), storage()).unwrap();
    let request = crate::message::VoteRequest { last: core.log.last_id(), transfer: false };
    for (term, reject) in [(1, true), (2, false)] {
        receive(&mut core, 3, term, Body::PreVote(request));
        let response = core.messages.pop().or_else(|| core.after_append.pop()).unwrap();
        assert_eq!(response.body, Body::PreVoteResponse { reject });
    }
}

#[test]
fn follower_campaigns_for_a_shorter_log_only_if_its_leader_is_silent_too() {
    for (silent_ticks, role) in [(9, Role::Follower), (10, Role::PreCandidate)] {
        let mut core = Core::new(Config { check_quorum: false, ..config(1) }, storage()).unwrap();
        receive(&mut core, 2, 1, heartbeat());
        core.set_election_timeout(19);
        (0..silent_ticks).for_each(|_| core.tick());
        let last = crate::EntryId { term: Term(1), index: LogIndex(7) };
        receive(
            &mut core,
            3,
            2,
            Body::PreVote(crate::message::VoteRequest { last, transfer: false }),
        );
        assert_eq!(core.role(), role);
    }
}

/// The read waits for the first commit of the term, or for a quorum's confirmation.
#[test]
fn waiting_read_is_answered_when_the_silent_voters_are_removed() {
    for has_committed in [false, true] {
        let mut core = leader();
        persist(&mut core);
        if has_committed {
            receive(&mut core, 2, 2, Body::AppendResponse { index: LogIndex(9), rejection: None });
        }
        core.read_index(Bytes::from_static(b"read"));
        change(&mut core, ConfChangeKind::RemoveNode, 2);
        assert!(core.read_states.is_empty());
        change(&mut core, ConfChangeKind::RemoveNode, 3);
        let indexes: Vec<_> = core.ready().read_states.iter().map(|read| read.index).collect();
        assert_eq!(indexes, [LogIndex(9)], "{has_committed}");
    }
}

#[test]
fn many_entries_survive_the_completion_of_an_earlier_write() {
    let mut core = Core::new(config(1), storage()).unwrap();
    let append = |core: &mut Core<MemoryStorage>, count: u64| {
        let prev = core.log.last_id();
        let entry = |index| Entry {
            term: Term(1),
            index: LogIndex(prev.index.0 + index),
            ..Entry::default()
        };
        receive(
            core,
            2,
            1,
            Body::Append { prev, entries: (1..=count).map(entry).collect(), commit: LogIndex(6) },
        );
    };
    append(&mut core, 1);
    let first = core.ready().append.unwrap();
    append(&mut core, 10_000);
    core.storage_mut().append(first.entries);
    core.persisted(first.done);
    assert_eq!(core.ready().append.unwrap().entries.len(), 10_000);
}

#[test]
fn leader_awaits_its_own_write_only_behind_a_follower() {
    let mut core = leader();
    persist(&mut core);
    receive(&mut core, 2, 2, Body::AppendResponse { index: LogIndex(9), rejection: None });
    core.propose(Bytes::from_static(b"put")).unwrap();
    let _ = core.ready();
    assert!(!core.awaits_persisted());
    receive(&mut core, 2, 2, Body::AppendResponse { index: LogIndex(10), rejection: None });
    assert!(core.awaits_persisted());
}

#[test]
fn only_a_granted_vote_that_comes_late_extends_the_next_election() {
    for reject in [true, false] {
        let mut core = Core::new(Config { pre_vote: false, ..config(1) }, storage()).unwrap();
        receive(&mut core, 2, 1, Body::VoteResponse { reject });
        core.campaign();
        let timeout = core.election_timeout;
        persist(&mut core);
        assert_eq!(core.election_timeout == timeout, reject);
    }
}

#[test]
fn follower_forwards_a_leadership_transfer_only_if_it_knows_a_leader() {
    let mut core = Core::new(config(1), storage()).unwrap();
    core.transfer_leader(NodeId(3));
    assert_eq!(core.ready().messages, []);

    let body = Body::Heartbeat {
        commit: LogIndex(6),
        context: Default::default(),
        fences: false,
        leader_commit: LogIndex::ZERO,
    };
    core.step(Message { from: NodeId(2), to: NodeId(1), term: Term(1), body }).unwrap();
    core.transfer_leader(NodeId(3));
    let sent = core.ready().messages.pop().unwrap();
    assert_eq!((sent.from, sent.to, sent.body), (NodeId(3), NodeId(2), Body::TransferLeader));
}

/// A recorded seed must repeat its simulation, and different seeds must start the sequence numbers of proposals far apart.
#[test]
fn random_numbers_are_those_of_splitmix64() {
    let mut rng = SplitMix64::new(0);
    for expected in [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f] {
        assert_eq!(rng.next_u64(), expected);
    }
}
