//! Tests of the order of work, with a single member.

use raft::{ConfChangeKind, Silent};

use super::*;

fn start() -> Replica {
    Replica::new(Setup {
        id: NodeId(1),
        snapshot: Snapshot::default(),
        hard_state: HardState::default(),
        entries: Vec::new(),
        applied: LogIndex::ZERO,
        bootstrap: vec![Peer { id: NodeId(1), context: Bytes::from_static(b"{}") }],
        evicted: Vec::new(),
        compactable: LogIndex::ZERO,
        omits_bootstrap_ids: false,
        election_ticks: 10,
        pre_vote: true,
        seed: 7,
        trace: Arc::new(Silent),
    })
    .unwrap()
}

fn proposal(number: u64) -> Proposal {
    Proposal {
        request_id: number,
        data: Bytes::from(vec![u8::try_from(number).unwrap()]),
        request: Arc::new(InternalRaftRequest { id: number, ..InternalRaftRequest::default() }),
    }
}

/// Completes all effects immediately. Adds the applied entries to `applied`, and the read indexes to `reads`.
fn settle(replica: &mut Replica, applied: &mut Vec<Committed>, reads: &mut Vec<LogIndex>) {
    let mut effects = Vec::new();
    replica.flush(&mut effects);
    while !effects.is_empty() {
        for effect in std::mem::take(&mut effects) {
            match effect {
                Effect::Persist(append) => replica.handle(Input::Persisted(append), &mut effects),
                Effect::Apply(apply) => {
                    for committed in &apply.entries {
                        if committed.entry.kind == raft::EntryKind::ConfChange {
                            let change =
                                raft::codec::decode_conf_change(committed.entry.data.clone())
                                    .unwrap();
                            let (index, change) = (committed.entry.index, change.into());
                            replica
                                .handle(Input::ConfChangeApplied { index, change }, &mut effects);
                        }
                    }
                    applied.extend(apply.entries);
                    replica.handle(Input::Applied(apply.done), &mut effects);
                }
                Effect::ReadReady { index, .. } => reads.push(index),
                Effect::ConfState(state) => assert_eq!(state.unwrap().voters, [NodeId(1)]),
                Effect::Status(_) => {}
                Effect::Send(_)
                | Effect::SendSnapshot(_)
                | Effect::Fetch(_)
                | Effect::Install(_)
                | Effect::Dropped { .. }
                | Effect::Rejected(_) => {
                    panic!("unexpected {effect:?}")
                }
            }
        }
        replica.flush(&mut effects);
    }
}

fn lead() -> (Replica, Vec<Committed>) {
    let mut replica = start();
    let (mut applied, mut reads) = (Vec::new(), Vec::new());
    settle(&mut replica, &mut applied, &mut reads);
    replica.handle(Input::Campaign, &mut Vec::new());
    settle(&mut replica, &mut applied, &mut reads);
    (replica, applied)
}

#[test]
fn conf_change_of_bootstrap_is_applied_and_member_leads() {
    let (replica, applied) = lead();
    assert_eq!(applied.len(), 2, "the conf change and the leader's empty entry");
    assert_eq!(replica.status().role, Role::Leader);
    assert!(replica.status().reads_locally);
}

#[test]
fn entry_is_applied_only_after_it_is_durable() {
    let (mut replica, _) = lead();
    let mut effects = Vec::new();
    replica.handle(Input::Propose(proposal(9)), &mut effects);
    replica.flush(&mut effects);
    let Some(Effect::Persist(append)) =
        effects.iter().position(|e| matches!(e, Effect::Persist(_))).map(|at| effects.remove(at))
    else {
        panic!("no write: {effects:?}")
    };
    assert!(append.must_sync);
    assert!(!effects.iter().any(|e| matches!(e, Effect::Apply(_))), "{effects:?}");
    replica.handle(Input::Persisted(append), &mut effects);
    replica.flush(&mut effects);
    assert!(effects.iter().any(|e| matches!(e, Effect::Apply(_))), "{effects:?}");
}

#[test]
fn proposals_of_a_batch_become_one_write_and_keep_their_requests() {
    let (mut replica, _) = lead();
    let mut effects = Vec::new();
    for number in 1..=5 {
        replica.handle(Input::Propose(proposal(number)), &mut effects);
    }
    replica.flush(&mut effects);
    let writes: Vec<usize> = effects
        .iter()
        .filter_map(
            |e| if let Effect::Persist(append) = e { Some(append.entries.len()) } else { None },
        )
        .collect();
    assert_eq!(writes, [5]);
    let (mut applied, mut reads) = (Vec::new(), Vec::new());
    for effect in effects {
        if let Effect::Persist(append) = effect {
            replica.handle(Input::Persisted(append), &mut Vec::new());
        }
    }
    settle(&mut replica, &mut applied, &mut reads);
    let requests: Vec<u64> = applied.iter().map(|c| c.request.as_ref().unwrap().id).collect();
    assert_eq!(requests, [1, 2, 3, 4, 5]);
}

#[test]
fn proposal_without_leader_is_dropped() {
    let mut replica = start();
    let mut effects = Vec::new();
    replica.handle(Input::Propose(proposal(3)), &mut effects);
    assert!(matches!(effects[..], [Effect::Dropped { request_id: 3 }]), "{effects:?}");
}

#[test]
fn read_index_is_the_commit_index() {
    let (mut replica, _) = lead();
    replica.handle(Input::ReadIndex { context: Bytes::from_static(b"r") }, &mut Vec::new());
    let (mut applied, mut reads) = (Vec::new(), Vec::new());
    settle(&mut replica, &mut applied, &mut reads);
    assert_eq!(reads, [replica.status().commit]);
}

#[test]
fn linearizable_read_is_not_local_with_second_voter() {
    let (mut replica, _) = lead();
    let change = ConfChange {
        id: 1,
        kind: ConfChangeKind::AddNode,
        node_id: NodeId(2),
        context: Bytes::new(),
    };
    let mut effects = Vec::new();
    replica.handle(
        Input::ConfChangeApplied { index: LogIndex(9), change: change.into() },
        &mut effects,
    );
    replica.flush(&mut effects);
    assert!(!replica.status().reads_locally);
}

#[test]
fn raft_log_in_memory_is_compacted_at_size_limit() {
    let (mut replica, mut applied) = lead();
    let (mut reads, before) = (Vec::new(), applied.len());
    let large = Bytes::from(vec![1; 1 << 20]);
    for number in 0..200 {
        let proposal = Proposal { data: large.clone(), ..proposal(number) };
        replica.handle(Input::Propose(proposal), &mut Vec::new());
        settle(&mut replica, &mut applied, &mut reads);
        assert!(replica.core.storage().size_bytes() <= Limits::DEFAULT.spare_bytes);
    }
    assert_eq!(applied.len() - before, 200);
    let storage = replica.core.storage();
    assert!(
        storage.size_bytes() >= Limits::DEFAULT.spare_bytes / 2,
        "not more is forgotten than must"
    );
    // A follower that lacks compacted entries gets a snapshot, which must cover them.
    assert!(storage.snapshot().unwrap().metadata.index >= storage.first_in_memory().prev());
}

/// A leader that was paused may propose to revoke leases that expired on its clock. It must not forward this to a new leader,
/// under which clients have renewed them.
#[test]
fn proposal_as_leader_is_not_forwarded_by_follower() {
    let mut replica = start();
    let mut effects = Vec::new();
    replica.handle(Input::ProposeAsLeader(replica.status().term, proposal(5)), &mut effects);
    assert!(matches!(effects[..], [Effect::Dropped { request_id: 5 }]), "{effects:?}");
    let (mut applied, mut reads) = (Vec::new(), Vec::new());
    settle(&mut replica, &mut applied, &mut reads);
    replica.handle(Input::Campaign, &mut effects);
    settle(&mut replica, &mut applied, &mut reads);
    effects.clear();
    let term = replica.status().term;
    replica.handle(Input::ProposeAsLeader(Term(term.0 - 1), proposal(5)), &mut effects);
    assert!(matches!(effects[..], [Effect::Dropped { request_id: 5 }]), "of an earlier term");
    effects.clear();
    replica.handle(Input::ProposeAsLeader(term, proposal(6)), &mut effects);
    assert!(effects.is_empty(), "{effects:?}");
    settle(&mut replica, &mut applied, &mut reads);
    let request = applied.last().and_then(|committed| committed.request.as_ref());
    assert_eq!(request.map(|request| request.id), Some(6));
}

/// Seed 4422 of the simulator: the member started an election, looked for conf changes that are not applied yet, and the entries
/// were missing.
#[test]
fn snapshot_within_a_batch_keeps_all_entries_of_the_batch() {
    let (mut replica, _) = lead();
    let mut effects = Vec::new();
    for number in 1..=3 {
        replica.handle(Input::Propose(proposal(number)), &mut effects);
    }
    replica.flush(&mut effects);
    for effect in std::mem::take(&mut effects) {
        if let Effect::Persist(append) = effect {
            replica.handle(Input::Persisted(append), &mut effects);
        }
    }
    replica.flush(&mut effects);
    let batch = effects.iter().find_map(|e| if let Effect::Apply(a) = e { Some(a) } else { None });
    let [first, second, _] = &batch.unwrap().entries[..] else { panic!("{batch:?}") };
    let (first, second) = (first.entry.index, second.entry.index);
    let taken = Input::SnapshotTaken {
        index: second,
        conf_state: ConfState { voters: vec![NodeId(1)], ..ConfState::default() },
        data: Bytes::new(),
        compact: second,
    };
    replica.handle(taken, &mut Vec::new());
    let storage = replica.core.storage();
    assert_eq!(storage.snapshot().unwrap().metadata.index, second);
    assert!(storage.first_index() <= first, "{} is gone", first);
}

#[test]
fn leader_is_full_until_its_proposals_are_applied() {
    let (mut replica, _) = lead();
    replica.limits.proposed_bytes = 1000;
    for (number, is_full) in [(1, false), (2, true)] {
        let data = Bytes::from(vec![1; 700]);
        replica.handle(Input::Propose(Proposal { data, ..proposal(number) }), &mut Vec::new());
        assert_eq!(replica.is_full(), is_full);
    }
    settle(&mut replica, &mut Vec::new(), &mut Vec::new());
    assert!(!replica.is_full());
}

#[test]
fn leader_has_room_for_the_waiting_proposals_of_all_members() {
    let limits = Limits::DEFAULT;
    assert!((1..=7).all(|members| limits.waiting_bytes(members) > members * limits.proposed_bytes));
}

#[test]
fn derived_limits_fit_into_the_others() {
    let limits = Limits::DEFAULT;
    assert!((limits.spare_bytes / 2..limits.spare_bytes).contains(&limits.restart_bytes()));
    assert!((limits.spare_bytes..limits.needed_bytes / 2).contains(&limits.inflight_bytes()));
    assert!(
        limits.applying_bytes >= limits.spare_bytes && limits.proposed_bytes >= limits.spare_bytes
    );
}

#[test]
fn other_messages_are_sent_beside_a_snapshot() {
    let message = |body| Message { from: NodeId(1), to: NodeId(2), term: Term(1), body };
    let mut effects = Vec::new();
    send(vec![message(Body::Snapshot(Box::default())), message(Body::TimeoutNow)], &mut effects);
    assert!(
        matches!(&effects[..], [Effect::Send(others), Effect::SendSnapshot(_)] if others.len() == 1)
    );
}
