//! Candidates. A candidate's vote and log must be durable before it asks for votes, since otherwise it can campaign
//! twice in one term. Two members that campaign at the same moment must not keep the group from having a leader.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::{
    Append, Body, CompatMode, Config, Core, MemoryStorage, Message, NodeId, Peer, Role, SplitMix64,
    Term, codec,
};

/// Returns a founding member of a group of three that has written and applied its first entries.
fn founder(id: u64, compat: CompatMode) -> Core<MemoryStorage> {
    let mut config = Config::new(NodeId(id), Box::new(SplitMix64::new(id)));
    config.compat = compat;
    founder_with(config)
}

fn founder_with(config: Config) -> Core<MemoryStorage> {
    let mut core = Core::new(config, MemoryStorage::new()).unwrap();
    let peer = |id| Peer { id: NodeId(id), context: Bytes::new() };
    core.bootstrap(&[peer(1), peer(2), peer(3)]).unwrap();
    while core.has_ready() {
        let ready = core.ready();
        if let Some(append) = ready.append {
            write(&mut core, append);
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
    core
}

fn write(core: &mut Core<MemoryStorage>, append: Append) {
    if let Some(state) = append.hard_state {
        core.storage_mut().set_hard_state(state);
    }
    core.storage_mut().append(append.entries);
    core.persisted(append.done);
}

/// Suppose node 1 is elected by nodes 2 and 3 before term 2 is on its own disk, sends entries, and crashes. Its disk
/// says term 1, so it campaigns in term 2 again. A voter that the entries did not reach votes for it again, now with a
/// log that lacks them, and one term has two logs. So neither vote requests nor entries may be sent before the write.
#[test]
fn vote_requests_wait_until_own_vote_is_durable() {
    let mut core = founder(1, CompatMode::Hardened);
    core.campaign();
    let ready = core.ready();
    assert!(ready.messages.iter().all(|message| matches!(message.body, Body::PreVote(_))));
    if let Some(append) = ready.append {
        write(&mut core, append);
    }
    for from in [2, 3] {
        let body = Body::PreVoteResponse { reject: false };
        let message = Message { to: NodeId(1), from: NodeId(from), term: Term(2), body };
        core.step(message).unwrap();
    }
    let ready = core.ready();
    let asks = |messages: &[Message]| {
        messages.iter().filter(|message| matches!(message.body, Body::Vote(_))).count()
    };
    assert_eq!(asks(&ready.messages), 0, "nothing leaves before the write");
    let append = ready.append.unwrap();
    let state = append.hard_state.unwrap();
    assert_eq!((state.term, state.vote), (Term(2), NodeId(1)));
    assert!(append.must_sync);
    assert_eq!(asks(&append.responses), 2, "both leave behind it");
}

/// Returns the number of leaders after an election in which the third member is down, and the other two start their
/// pre-votes at the same moment and would vote for each other.
fn leaders_after_a_tie(compat: CompatMode) -> usize {
    let mut cores = [founder(1, compat), founder(2, compat)];
    for core in &mut cores {
        core.campaign();
    }
    let mut sent: Vec<Message> = Vec::new();
    loop {
        for core in &mut cores {
            while core.has_ready() {
                let ready = core.ready();
                sent.extend(ready.messages);
                if let Some(append) = ready.append {
                    sent.extend(append.responses.clone());
                    write(core, append);
                }
                if let Some(apply) = ready.apply {
                    core.applied(apply.done);
                }
            }
        }
        if sent.is_empty() {
            break;
        }
        for message in sent.drain(..) {
            if let Some(core) = cores.iter_mut().find(|core| core.status().id == message.to) {
                core.step(message).unwrap();
            }
        }
    }
    cores.iter().filter(|core| core.role() == Role::Leader).count()
}

#[test]
fn pre_vote_tie_elects_a_leader_at_once() {
    assert_eq!(leaders_after_a_tie(CompatMode::Upstream), 0, "the tie is one");
    assert_eq!(leaders_after_a_tie(CompatMode::Hardened), 1);
}

/// Runs two of three members, whose syncs take these numbers of ticks. Returns the term in which one of them is elected.
fn elected_term(sync_ticks: [u32; 2]) -> Option<Term> {
    let mut cores = [founder(1, CompatMode::Hardened), founder(2, CompatMode::Hardened)];
    // The writes of each member, with the ticks at which they end.
    let mut writes: [VecDeque<(u32, Append)>; 2] = Default::default();
    let mut sent: Vec<Message> = Vec::new();
    for now in 0..600 {
        for message in std::mem::take(&mut sent) {
            if let Some(core) = cores.iter_mut().find(|core| core.id() == message.to) {
                core.step(message).unwrap();
            }
        }
        for ((core, writes), ticks) in cores.iter_mut().zip(&mut writes).zip(sync_ticks) {
            core.tick();
            let ready = core.ready();
            sent.extend(ready.messages);
            if let Some(append) = ready.append {
                let begins = writes.back().map_or(now, |(ends, _)| *ends);
                writes.push_back((begins + if append.must_sync { ticks } else { 0 }, append));
            }
            while writes.front().is_some_and(|(ends, _)| *ends <= now) {
                let (_, mut append) = writes.pop_front().unwrap();
                sent.append(&mut append.responses);
                write(core, append);
            }
            if core.is_leader() {
                return Some(core.term());
            }
        }
    }
    None
}

#[test]
fn leader_is_elected_although_syncs_take_longer_than_the_election_timeout() {
    for sync_ticks in [[11, 11], [30, 30], [60, 60]] {
        assert_eq!(elected_term(sync_ticks), Some(Term(2)), "{sync_ticks:?}");
    }
    for sync_ticks in [[0, 50], [50, 0]] {
        let term = elected_term(sync_ticks);
        assert!(term.is_some_and(|term| term <= Term(6)), "{sync_ticks:?}: {term:?}");
    }
}

#[test]
fn member_with_a_stalled_disk_asks_for_pre_votes_even_if_they_are_off() {
    for (is_stalled, role) in [(false, Role::Candidate), (true, Role::PreCandidate)] {
        let config = Config::new(NodeId(1), Box::new(SplitMix64::new(1)));
        let mut core = founder_with(Config { pre_vote: false, ..config });
        core.set_disk_stalled(is_stalled);
        core.campaign();
        assert_eq!(core.role(), role);
    }
}

#[test]
fn member_whose_disk_stalled_campaigns_after_all_others() {
    for has_recovered in [false, true] {
        let mut core = founder(1, CompatMode::Hardened);
        core.set_disk_stalled(true);
        let body = Body::TimeoutNow;
        core.step(Message { to: NodeId(1), from: NodeId(2), term: Term(1), body }).unwrap();
        core.set_disk_stalled(!has_recovered);
        (0..19).for_each(|_| core.tick());
        assert_eq!(core.role(), Role::Follower);
        (19..30).for_each(|_| core.tick());
        assert_eq!(core.role(), Role::PreCandidate);
    }
}
