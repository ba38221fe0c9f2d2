//! A group with a learner.

use bytes::Bytes;
use raft::{ConfChange, ConfChangeKind, NodeId};

use crate::removed_leader::{founder, run, settle};

#[test]
fn read_index_sends_heartbeats_only_to_voters() {
    let mut cores = [founder(1), founder(2)];
    settle(&mut cores);
    cores[0].campaign();
    settle(&mut cores);
    let (kind, node_id) = (ConfChangeKind::AddLearnerNode, NodeId(3));
    cores[0].propose_conf_change(&ConfChange { kind, node_id, ..ConfChange::default() }).unwrap();
    settle(&mut cores);
    let leader = &mut cores[0];

    leader.read_index(Bytes::from_static(b"read"));
    let receivers: Vec<_> = run(leader).0.iter().map(|message| message.to).collect();
    assert_eq!(receivers, [NodeId(2)]);

    leader.tick();
    let receivers: Vec<_> = run(leader).0.iter().map(|message| message.to).collect();
    assert_eq!(receivers, [NodeId(2), NodeId(3)]);
}

#[test]
fn leader_drops_its_own_conf_change_until_the_previous_one_is_applied() {
    let mut cores = [founder(1), founder(2)];
    settle(&mut cores);
    cores[0].campaign();
    settle(&mut cores);
    let kind = ConfChangeKind::AddLearnerNode;
    let add = |id| ConfChange { kind, node_id: NodeId(id), ..ConfChange::default() };
    cores[0].propose_conf_change(&add(3)).unwrap();
    let last = cores[0].last_index();
    assert!(cores[0].propose_conf_change(&add(4)).is_err());
    assert_eq!(cores[0].last_index(), last);

    settle(&mut cores);
    cores[0].propose_conf_change(&add(4)).unwrap();
    settle(&mut cores);
    assert_eq!(cores[0].progress().count(), 4);
}
