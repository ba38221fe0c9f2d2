//! A leader that removed itself from the group.

use bytes::Bytes;
use raft::{
    Append, Body, ConfChange, ConfChangeKind, Config, Core, MemoryStorage, Message, NodeId, Peer,
    ReadState, Role, SplitMix64, codec,
};

pub(crate) fn founder(id: u64) -> Core<MemoryStorage> {
    let config = Config::new(NodeId(id), Box::new(SplitMix64::new(id)));
    let mut core = Core::new(config, MemoryStorage::new()).unwrap();
    let peer = |id| Peer { id: NodeId(id), context: Bytes::new() };
    core.bootstrap(&[peer(1), peer(2)]).unwrap();
    core
}

fn write(core: &mut Core<MemoryStorage>, append: Append) {
    if let Some(state) = append.hard_state {
        core.storage_mut().set_hard_state(state);
    }
    core.storage_mut().append(append.entries);
    core.persisted(append.done);
}

/// Writes and applies everything that is ready. Returns the messages for the other member, and the answered reads.
pub(crate) fn run(core: &mut Core<MemoryStorage>) -> (Vec<Message>, Vec<ReadState>) {
    let (mut sent, mut reads) = (Vec::new(), Vec::new());
    while core.has_ready() {
        let ready = core.ready();
        sent.extend(ready.messages);
        reads.extend(ready.read_states);
        if let Some(append) = ready.append {
            sent.extend(append.responses.clone());
            write(core, append);
        }
        if let Some(apply) = ready.apply {
            for entry in &apply.entries {
                if let Some(change) = codec::conf_change_of(entry).unwrap() {
                    core.apply_conf_change_at(entry.index, &change).unwrap();
                }
            }
            core.applied(apply.done);
        }
    }
    (sent, reads)
}

/// Runs both members until they have nothing more to say to each other.
pub(crate) fn settle(cores: &mut [Core<MemoryStorage>; 2]) {
    loop {
        let sent: Vec<Message> = cores.iter_mut().flat_map(|core| run(core).0).collect();
        if sent.is_empty() {
            return;
        }
        for message in sent {
            if let Some(core) = cores.iter_mut().find(|core| core.status().id == message.to) {
                core.step(message).unwrap();
            }
        }
    }
}

/// The one remaining voter may have elected itself and written more. etcd 3.5.35 took the removed leader for that voter, and
/// answered with its own old commit index.
#[test]
fn etcd_22652_read_index_of_a_removed_leader_waits_for_the_remaining_voter() {
    let mut cores = [founder(1), founder(2)];
    settle(&mut cores);
    cores[0].campaign();
    settle(&mut cores);
    let remove = ConfChange {
        kind: ConfChangeKind::RemoveNode,
        node_id: NodeId(1),
        ..ConfChange::default()
    };
    cores[0].propose_conf_change(&remove).unwrap();
    settle(&mut cores);
    let leader = &mut cores[0];
    assert_eq!(leader.role(), Role::Leader, "it still sends what others lack");
    assert!(leader.configuration().voters.is_singleton());

    leader.read_index(Bytes::from_static(b"read"));
    let (sent, reads) = run(leader);
    assert!(reads.is_empty(), "{reads:?}");
    assert!(sent.iter().any(|message| matches!(message.body, Body::Heartbeat { .. })));
}
