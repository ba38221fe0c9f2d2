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
