//! A simulated node: a replica with its disk, its state machine and its clients. It can crash, pause and restart.

mod apply;
mod clients;
mod send;
mod write;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft::{
    Applied, ConfChangeKind, ConfState, Entry, Message, NodeId, Role, Snapshot, Transition,
};

use crate::cluster::check::{NodeLog, Violation, broken};
use crate::cluster::disk::{Disk, Write};
use crate::cluster::env::{Env, Event, Life};
use crate::cluster::marks::Mark;
use crate::cluster::member::{Member, NodeEffect, NodeInput, Start, Status, decode};
use crate::cluster::plant::PlantedBug;

/// The state machine. Its state is a hash over all applied entries, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Machine {
    pub(super) applied: u64,
    pub(super) hash: u64,
    pub(super) conf: ConfState,
}

impl Machine {
    fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(16);
        bytes.extend(self.applied.to_le_bytes());
        bytes.extend(self.hash.to_le_bytes());
        bytes.into()
    }

    /// Returns the state in a snapshot. Its data includes the applied index.
    fn restore(snapshot: &Snapshot) -> Self {
        let word = |range| snapshot.data.get(range).and_then(decode).unwrap_or(0);
        Self { applied: word(0..8), hash: word(8..16), conf: snapshot.metadata.conf_state.clone() }
    }
}

/// Maximum number of missed ticks that a node makes up for after a pause, like the server's driver.
const TICKS_AT_ONCE_MAX: u32 = 2;

/// Maximum number of unanswered reads on a node. If there are more, the oldest is given up.
const READS_WAITING_MAX: usize = 200;

/// A batch of entries for the state machine.
struct Applying {
    entries: VecDeque<(Entry, Option<u64>)>,
    done: Applied,
}

/// The state of a node that a crash loses.
pub(super) struct Live {
    member: Member,
    pub(super) status: Status,
    pub(super) machine: Machine,
    /// Conf state of the raft core.
    pub(super) conf: ConfState,
    conf_result: Option<Result<ConfState, String>>,
    /// Whether the state machine is applying a conf change for the first time.
    is_changing: bool,
    log: NodeLog,
    /// Index of the last snapshot that replaced the log, or of the one that the node started from.
    restored: u64,
    /// The last entry that was reported to raft as applied.
    reported_applied: u64,
    writes: VecDeque<Write>,
    applies: VecDeque<Applying>,
    is_applying: bool,
    is_saving: bool,
    last_snapshot: u64,
    inbox: Vec<NodeInput>,
    is_waking: bool,
    pub(super) is_paused: bool,
    deferred: Vec<Event>,
    missed_ticks: u32,
    /// Reads without an answer from raft, each with the lowest index that it may return.
    reads: BTreeMap<u64, u64>,
    /// Reads that wait until their read index is applied: this index, and the lowest one that they may return.
    waiting: Vec<(u64, u64)>,
    /// Proposals that clients wait for, and whether this node led when they were made.
    proposals: BTreeMap<u64, bool>,
    effects: Vec<NodeEffect>,
}

/// Whether a node is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Up,
    Down,
    /// Stopped because it was removed from the group.
    Retired,
}

/// A node, running or not.
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) state: State,
    is_founder: bool,
    pub(super) disk: Disk,
    /// The state machine's own durable state.
    durable: Machine,
    tick_us: u64,
    write_us: (u64, u64),
    /// No write completes before this time.
    pub(super) stalled_until_us: u64,
    number: u32,
    pub(super) live: Option<Live>,
    /// Whether a client got a proposal acknowledged here after all faults were healed.
    pub(super) is_probed: bool,
    pub(super) probed_us: u64,
}

/// etcd's heartbeat interval.
const TICK_US: u64 = 100_000;

impl Node {
    pub(super) fn new(id: u64, is_founder: bool, env: &mut Env) -> Self {
        let drift = env.swarm.drift_ppm;
        let rate = 1_000_000 - drift + env.clock.below(2 * drift + 1);
        let slower = [1, 1, 1, 4][usize::try_from(env.disk.below(4)).unwrap_or(0)];
        let (low, high) = env.swarm.write_us;
        Self {
            id,
            state: State::Down,
            is_founder,
            disk: Disk::default(),
            durable: Machine::default(),
            tick_us: TICK_US * rate / 1_000_000,
            write_us: (low * slower, high * slower),
            stalled_until_us: 0,
            number: 0,
            live: None,
            is_probed: false,
            probed_us: 0,
        }
    }

    pub(super) fn life(&self) -> Life {
        Life { node: self.id, number: self.number }
    }

    pub(super) fn role(&self) -> Option<Role> {
        self.live.as_ref().map(|live| live.status.role)
    }

    /// Returns whether the node accepts client requests.
    pub(super) fn serves(&self) -> bool {
        self.live.as_ref().is_some_and(|live| !live.is_paused)
    }

    /// Ends the faults of clock and disk.
    pub(super) fn calm(&mut self, write_us: (u64, u64)) {
        self.write_us = write_us;
        self.stalled_until_us = 0;
        self.tick_us = TICK_US;
    }

    // -- Starting and stopping.

    pub(super) fn start(&mut self, founders: &[u64], env: &mut Env) -> Result<(), Violation> {
        if self.live.is_some() {
            return Ok(());
        }
        self.number += 1;
        self.state = State::Up;
        env.forwarding.started(self.id);
        self.plant_disk_damage(env);
        let disk = &mut self.disk;
        let is_new = disk.hard_state.is_empty() && disk.snapshot.is_empty();
        let mut bootstrap = &[][..];
        if is_new && self.is_founder {
            // Entries in a log without a hard state are a part of the bootstrap entries, and are overwritten.
            disk.entries.clear();
            bootstrap = founders;
        }
        let metadata = &disk.snapshot.metadata;
        let (index, term) = (metadata.index.0, metadata.term.0);
        let machine = if self.durable.applied >= index {
            self.durable.clone()
        } else {
            Machine::restore(&disk.snapshot)
        };
        if machine.applied > index {
            env.mark(Mark::RestartedReplaying);
        }
        env.trace(self.id, "start", [index, disk.last_index(), machine.applied]);
        let entries: Vec<Entry> = disk.entries.iter().cloned().collect();
        let log = env.check.started(self.id, (index, term), &entries)?;
        let mut conf = metadata.conf_state.clone();
        conf.voters.extend(bootstrap.iter().map(|&id| NodeId(id)));
        let start = Start {
            id: self.id,
            snapshot: disk.snapshot.clone(),
            hard_state: disk.hard_state,
            entries,
            founders: bootstrap.to_vec(),
            election_ticks: env.swarm.election_ticks,
            pre_vote: env.swarm.pre_vote,
            seed: env.clock.bits(),
        };
        let member = match Member::start(start) {
            Ok(member) => member,
            Err(error) => {
                return broken("restart", format!("n{} does not start: {error}", self.id));
            }
        };
        self.live = Some(Live {
            member,
            status: Status::default(),
            machine,
            conf,
            conf_result: None,
            is_changing: false,
            log,
            restored: index,
            reported_applied: index,
            writes: VecDeque::new(),
            applies: VecDeque::new(),
            is_applying: false,
            is_saving: false,
            last_snapshot: index,
            inbox: Vec::new(),
            is_waking: false,
            is_paused: false,
            deferred: Vec::new(),
            missed_ticks: 0,
            reads: BTreeMap::new(),
            waiting: Vec::new(),
            proposals: BTreeMap::new(),
            effects: Vec::new(),
        });
        let phase = env.clock.below(self.tick_us);
        env.after(phase, Event::Tick(self.life()));
        self.carry_out_effects(env)
    }

    /// Applies the planted bugs that damage the disk between a crash and the next start.
    fn plant_disk_damage(&mut self, env: &mut Env) {
        let commit = self.disk.hard_state.commit.0;
        match env.plant {
            PlantedBug::TruncatedOnRestart => {
                let at_risk = self.disk.last_index().saturating_sub(commit);
                let lost = env.disk.below(at_risk.min(3) + 1);
                for _ in 0..lost {
                    self.disk.entries.pop_back();
                }
            }
            PlantedBug::Amnesia if self.number > 1 && env.disk.percent(30) => {
                self.disk = Disk::default();
                self.durable = Machine::default();
            }
            _ => {}
        }
    }

    /// Simulates a power loss.
    pub(super) fn crash(&mut self, env: &mut Env) {
        let Some(live) = self.live.take() else { return };
        self.state = State::Down;
        let damage = self.disk.crash(&live.writes, env.now_us, env.plant, &mut env.disk);
        env.trace(
            self.id,
            "crash",
            [live.writes.len() as u64, damage.lost_writes as u64, u64::from(damage.is_torn)],
        );
        let is_leader = live.status.role == Role::Leader;
        env.mark(Mark::CrashedNode);
        for (is_reached, mark) in [
            (is_leader, Mark::CrashedLeader),
            (damage.unsynced_entries > 0, Mark::CrashedUnsynced),
            (is_leader && damage.unsynced_entries > 0, Mark::CrashedLeaderUnsynced),
            (damage.lost_writes > 0, Mark::LostWrites),
            (damage.is_torn, Mark::TornWrite),
            (damage.lost_commit, Mark::LostCommit),
        ] {
            if is_reached {
                env.mark(mark);
            }
        }
        // If the crash made a snapshot durable, the state machine restores it at the next start.
    }

    pub(super) fn pause(&mut self, env: &mut Env) {
        let Some(live) = &mut self.live else { return };
        live.is_paused = true;
        env.trace(self.id, "pause", [0; 3]);
        env.mark(Mark::Paused);
    }

    /// Ends a pause. Returns the events that came meanwhile.
    pub(super) fn resume(&mut self, env: &mut Env) -> Result<Vec<Event>, Violation> {
        let Some(live) = &mut self.live else { return Ok(Vec::new()) };
        live.is_paused = false;
        let deferred = std::mem::take(&mut live.deferred);
        let ticks = std::mem::take(&mut live.missed_ticks);
        env.trace(self.id, "resume", [deferred.len() as u64, u64::from(ticks), 0]);
        for _ in 0..ticks {
            self.take_input(NodeInput::Tick, env)?;
        }
        Ok(deferred)
    }

    /// Keeps an event for later if the node is paused. Otherwise returns it.
    pub(super) fn defer_if_paused(&mut self, event: Event) -> Option<Event> {
        match &mut self.live {
            Some(live) if live.is_paused => {
                live.deferred.push(event);
                None
            }
            _ => Some(event),
        }
    }

    // -- Inputs.

    pub(super) fn tick(&mut self, env: &mut Env) -> Result<(), Violation> {
        env.after(self.tick_us, Event::Tick(self.life()));
        match &mut self.live {
            Some(live) if live.is_paused => {
                live.missed_ticks = (live.missed_ticks + 1).min(TICKS_AT_ONCE_MAX);
                Ok(())
            }
            _ => self.take_input(NodeInput::Tick, env),
        }
    }

    /// May report a peer as gone, after its last messages have arrived. A partition gives the same evidence as a crash.
    pub(super) fn notice_loss(&self, peer: u64, env: &mut Env) {
        if env.forwarding.notices_loss() {
            env.input_after(env.swarm.delay_us.1, self.life(), NodeInput::Gone(peer));
        }
    }

    pub(super) fn receive(&mut self, mut message: Message, env: &mut Env) -> Result<(), Violation> {
        env.forwarding.downgrade(self.id, &mut message);
        if message.is_fenced()
            && self.live.as_ref().is_some_and(|live| message.term < live.status.term)
        {
            env.mark(Mark::FencedTooLate);
            if env.plant == PlantedBug::FenceIgnored {
                message.term = raft::Term::ZERO;
            }
        }
        let numbers = [message.from.0, message.term.0, send::detail(&message.body)];
        env.trace(self.id, send::kind_name(&message.body), numbers);
        self.take_input(NodeInput::Message(message), env)
    }

    pub(super) fn propose(&mut self, value: u64, env: &mut Env) -> Result<(), Violation> {
        let Some(live) = &mut self.live else { return Ok(()) };
        let is_leader = live.status.role == Role::Leader;
        live.proposals.insert(value, is_leader);
        env.trace(self.id, "propose", [value, 0, 0]);
        env.proposals += 1;
        self.take_input(NodeInput::Propose(value), env)
    }

    pub(super) fn read(&mut self, env: &mut Env) -> Result<(), Violation> {
        let floor = env.check.floor;
        let mut read_id = env.next_id();
        let Some(live) = &mut self.live else { return Ok(()) };
        env.reads += 1;
        if live.status.reads_locally && env.workload.percent(50) {
            env.mark(Mark::ReadLocally);
            return env.check.read(self.id, live.machine.applied, floor);
        }
        if env.plant == PlantedBug::ReadContextReused {
            read_id = read_id % 2 + 1;
        }
        live.reads.insert(read_id, floor);
        if live.reads.len() > READS_WAITING_MAX {
            live.reads.pop_first();
        }
        env.trace(self.id, "read", [read_id, floor, 0]);
        if env.plant == PlantedBug::ReadWithoutRound && live.status.role == Role::Leader {
            let index = live.status.commit.0;
            return self.read_ready(index, read_id, env);
        }
        self.take_input(NodeInput::Read(read_id), env)
    }

    /// Passes an input to the replica, at once or together with the inputs of a short time.
    pub(super) fn take_input(&mut self, input: NodeInput, env: &mut Env) -> Result<(), Violation> {
        let life = self.life();
        let Some(live) = &mut self.live else { return Ok(()) };
        live.inbox.push(input);
        if env.swarm.gather_us == 0 {
            return self.wake(env);
        }
        if !live.is_waking {
            live.is_waking = true;
            let span = env.disk.below(env.swarm.gather_us);
            env.after(span, Event::Wake(life));
        }
        Ok(())
    }

    /// Passes all collected inputs to the replica.
    pub(super) fn wake(&mut self, env: &mut Env) -> Result<(), Violation> {
        let Some(live) = &mut self.live else { return Ok(()) };
        live.is_waking = false;
        let is_one_write = matches!(live.inbox.as_slice(), [NodeInput::Persisted(_)]);
        let can_wait = is_one_write && !live.member.awaits_persisted();
        for mut input in live.inbox.drain(..) {
            if let NodeInput::Persisted(append) = &mut input
                && can_wait
            {
                live.member.persist_without_work(std::mem::take(append))?;
            } else {
                live.member.take_input(input);
            }
        }
        self.carry_out_effects(env)
    }

    /// Carries out the effects of the replica until there are none.
    fn carry_out_effects(&mut self, env: &mut Env) -> Result<(), Violation> {
        loop {
            let Some(live) = &mut self.live else { return Ok(()) };
            let mut effects = std::mem::take(&mut live.effects);
            live.member.flush(&mut effects);
            if effects.is_empty() {
                live.effects = effects;
                return Ok(());
            }
            let next = effects.iter().rev().find_map(|effect| match effect {
                NodeEffect::Status(status) => Some(*status),
                _ => None,
            });
            let status = next.unwrap_or(live.status);
            for effect in effects.drain(..) {
                match effect {
                    NodeEffect::Send(messages) => {
                        for message in messages {
                            self.send(message, env)?;
                        }
                    }
                    NodeEffect::SendSnapshot(message) => self.send_snapshot(message, env)?,
                    NodeEffect::Install(snapshot) => self.install(&snapshot, env)?,
                    NodeEffect::Persist(append) => self.persist(append, status, env)?,
                    NodeEffect::Apply(entries, done) => {
                        if let Some(live) = &mut self.live {
                            let entries = entries.into();
                            live.applies.push_back(Applying { entries, done });
                        }
                        self.start_apply(env);
                    }
                    NodeEffect::Conf(result) => {
                        if let Some(live) = &mut self.live {
                            if let Ok(conf) = &result {
                                live.conf = conf.clone();
                                if live.is_changing {
                                    // The next snapshot of the state machine must have the new conf state.
                                    live.machine.conf = conf.clone();
                                }
                            }
                            live.conf_result = Some(result);
                        }
                    }
                    NodeEffect::ReadReady { index, read } => {
                        let Some(read) = read else {
                            return broken("reads", "a read has a strange context".to_owned());
                        };
                        self.read_ready(index, read, env)?;
                    }
                    NodeEffect::Dropped(value) => self.dropped(value, env),
                    NodeEffect::Refused(why) => self.refused(&why, env)?,
                    NodeEffect::Status(status) => self.status_changed(status, env)?,
                }
            }
            if let Some(live) = &mut self.live {
                live.effects = effects;
            }
        }
    }

    fn dropped(&mut self, value: u64, env: &mut Env) {
        env.trace(self.id, "dropped", [value, 0, 0]);
        env.mark(Mark::ProposalDropped);
        let Some(live) = &mut self.live else { return };
        if live.proposals.contains_key(&value)
            && let Some(span) = env.forwarding.repeats_after_us()
        {
            env.mark(Mark::ProposalRepeated);
            env.input_after(span, self.life(), NodeInput::Propose(value));
        } else {
            live.proposals.remove(&value);
        }
    }

    fn refused(&mut self, why: &str, env: &mut Env) -> Result<(), Violation> {
        env.trace(self.id, "refused", [0; 3]);
        env.mark(Mark::MessageRefused);
        if why.contains("malformed") || why.contains("out of range") {
            // Here all peers are correct, so this is a bug.
            return broken("messages of correct peers are taken", format!("n{}: {why}", self.id));
        }
        Ok(())
    }
}

/// Returns a conf change of a single member.
pub(super) fn single_change(kind: ConfChangeKind, node: u64) -> raft::ConfChange {
    raft::ConfChange { id: 0, kind, node_id: NodeId(node), context: Bytes::new() }
}

/// Returns a conf change of several members.
pub(super) fn multi_change(
    transition: Transition,
    changes: &[(ConfChangeKind, u64)],
) -> raft::ConfChangeV2 {
    let changes = changes
        .iter()
        .map(|&(kind, node)| raft::ConfChangeSingle { kind, node_id: NodeId(node) })
        .collect();
    raft::ConfChangeV2 { transition, changes, context: Bytes::new() }
}
