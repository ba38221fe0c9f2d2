//! Early elections after evidence that the leader is gone, with messages that take time and members that tick out of step.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use raft::{Body, Config, Core, MemoryStorage, Message, NodeId, Peer, SplitMix64, Term, codec};

const TICK_MS: u64 = 100;
const LINK_MS: u64 = 2;
const LEADER: NodeId = NodeId(1);

struct Group {
    /// Each member, with the millisecond of the interval in which it ticks.
    members: Vec<(Core<MemoryStorage>, u64)>,
    in_flight: VecDeque<(u64, Message)>,
    /// The members without a link to [`LEADER`].
    cut_off: BTreeSet<NodeId>,
    link_ms: u64,
    now_ms: u64,
}

impl Group {
    /// Returns a group that [`LEADER`] leads in term 2. For even seeds, the members tick almost at once.
    fn new(size: u64, seed: u64, pre_vote: bool) -> Self {
        let mut rng = SplitMix64::new(seed);
        let spread_ms = if seed.is_multiple_of(2) { 4 * LINK_MS } else { TICK_MS };
        let peers: Vec<_> =
            (1..=size).map(|id| Peer { id: NodeId(id), context: Bytes::new() }).collect();
        let mut members = Vec::new();
        for peer in &peers {
            let config = Config::new(peer.id, Box::new(SplitMix64::new(rng.next_u64())));
            let mut core = Core::new(Config { pre_vote, ..config }, MemoryStorage::new()).unwrap();
            core.bootstrap(&peers).unwrap();
            members.push((core, rng.next_u64() % spread_ms));
        }
        let mut group = Self {
            members,
            in_flight: VecDeque::new(),
            cut_off: BTreeSet::new(),
            link_ms: LINK_MS,
            now_ms: 0,
        };
        group.run(1);
        group.members[0].0.campaign();
        group.run(TICK_MS + rng.next_u64() % TICK_MS);
        group
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis {
            self.now_ms += 1;
            while let Some((_, message)) = self.in_flight.pop_front_if(|(at, _)| *at <= self.now_ms)
            {
                let ends = [message.from, message.to];
                if !ends.contains(&LEADER) || !ends.iter().any(|id| self.cut_off.contains(id)) {
                    self.member(message.to.0).step(message).unwrap();
                }
            }
            for (core, phase) in &mut self.members {
                if self.now_ms % TICK_MS == *phase {
                    core.tick();
                }
                self.in_flight.extend(
                    settle(core).into_iter().map(|sent| (self.now_ms + self.link_ms, sent)),
                );
            }
        }
    }

    fn member(&mut self, id: u64) -> &mut Core<MemoryStorage> {
        &mut self.members[usize::try_from(id - 1).unwrap()].0
    }

    /// Cuts these members off from the leader, and gives them the evidence.
    fn refuse(&mut self, ids: impl IntoIterator<Item = u64>) {
        for id in ids {
            self.cut_off.insert(NodeId(id));
            self.member(id).report_gone(LEADER);
        }
    }

    /// Returns the term and the leader, on which all members but the first must agree.
    fn view(&self) -> (Term, NodeId) {
        let others = self.members[1..].iter();
        let mut views: BTreeSet<_> =
            others.map(|(core, _)| (core.term(), core.status().soft_state.leader)).collect();
        assert_eq!(views.len(), 1, "{views:?}");
        views.pop_first().unwrap()
    }
}

/// Writes and applies everything, and returns the messages to send.
fn settle(core: &mut Core<MemoryStorage>) -> Vec<Message> {
    let mut sent = Vec::new();
    while core.has_ready() {
        let ready = core.ready();
        sent.extend(ready.messages);
        if let Some(append) = ready.append {
            sent.extend(append.responses);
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
    }
    sent
}

#[test]
fn gone_leader_is_replaced_within_a_few_ticks_and_one_term() {
    for (size, seed) in (0..900).flat_map(|seed| [(3, seed), (5, seed)]) {
        let mut group = Group::new(size, seed, true);
        // In most runs, some followers lack the last entry.
        group.cut_off = (2..=size).filter(|id| (seed >> id) & 1 == 1).map(NodeId).collect();
        group.member(1).propose("write".into()).unwrap();
        group.run(2 * LINK_MS);
        group.refuse(2..=size);
        group.link_ms = [LINK_MS, 30, 100][usize::try_from(seed % 3).unwrap()];
        group.run(4 * TICK_MS + 6 * group.link_ms);
        let (term, leader) = group.view();
        assert!(term == Term(3) && leader > LEADER, "{size} members, seed {seed}: {term} {leader}");
    }
}

#[test]
fn leader_that_returns_at_any_moment_causes_no_election_timeout() {
    for (seed, away_ms) in (0..8).flat_map(|seed| (100..320).map(move |away_ms| (seed, away_ms))) {
        let mut group = Group::new(3, seed, true);
        group.link_ms = 10;
        group.refuse(2..=3);
        group.run(away_ms);
        group.cut_off.clear();
        if seed >= 4 {
            group.member(1).propose("write".into()).unwrap();
        }
        group.run(5 * TICK_MS);
        assert_ne!(group.view().1, NodeId::NONE, "seed {seed}, after {away_ms} ms");
    }
}

#[test]
fn minority_with_wrong_evidence_keeps_following_its_leader() {
    for (size, minority) in [(3, 3..=3), (5, 4..=5)] {
        let mut group = Group::new(size, 1, true);
        group.refuse(minority);
        group.run(8 * TICK_MS);
        assert_eq!(group.view(), (Term(2), LEADER));
    }
}

#[test]
fn next_heartbeat_cancels_the_evidence_of_all_followers() {
    for seed in 0..200 {
        let mut group = Group::new(3, seed, true);
        group.refuse(2..=3);
        group.cut_off.clear();
        group.run(8 * TICK_MS);
        assert_eq!(group.view(), (Term(2), LEADER), "seed {seed}");
    }
}

#[test]
fn evidence_about_a_follower_or_without_pre_vote_changes_nothing() {
    for (pre_vote, gone) in [(false, LEADER), (true, NodeId(5))] {
        let mut group = Group::new(5, 1, pre_vote);
        for id in 2..=4 {
            group.cut_off.insert(NodeId(id));
            group.member(id).report_gone(gone);
        }
        group.run(8 * TICK_MS);
        assert_eq!(group.view(), (Term(2), LEADER));
    }
}

#[test]
fn member_with_a_stalled_disk_leaves_the_early_election_to_another() {
    for seed in 0..20 {
        let mut group = Group::new(3, seed, true);
        group.member(3).set_disk_stalled(true);
        group.refuse(2..=3);
        group.run(4 * TICK_MS);
        assert_eq!(group.view(), (Term(3), NodeId(2)), "seed {seed}");
    }
}

/// If it asked at once, it would compete with a leader that is alive, or with the candidate that has its pre-vote.
#[test]
fn member_waits_before_it_asks_for_pre_votes_and_again_after_it_has_granted_one() {
    let mut group = Group::new(3, 1, true);
    group.refuse(2..=3);
    let request_after = |core: &mut Core<MemoryStorage>, silent_ticks: u32| {
        for _ in 0..silent_ticks {
            core.tick();
            assert_eq!(settle(core), []);
        }
        core.tick();
        settle(core).pop().unwrap()
    };
    request_after(group.member(2), 1);
    let request = request_after(group.member(3), 1);
    group.member(2).step(request).unwrap();
    assert_eq!(settle(group.member(2))[0].body, Body::PreVoteResponse { reject: false });
    request_after(group.member(2), 2);
}
