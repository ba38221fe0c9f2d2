//! The event loop.

use std::collections::BTreeMap;

use bootstrap::{Beginning, FoundingOptions};
use machine::bootstrap::Founding;
use raft::Message;

use super::Options;
use super::client::Client;
use super::damage::{self, Rot};
use super::degraded::ONSET_US;
use super::env::{Actor, Env, Event, Life, Step, Stop};
use super::forced::{self, Forcing};
use super::marks::Mark;
use super::node::{Live, Node, State, Stopping};
use super::operator::Operator;
use super::transfer::{Taken, Transfer};
use super::volumes::{DISARM_US, Placement};
use super::watching::Watcher;
use crate::violation::{Violation, broken};

/// Maximum number of events at the same virtual time. More of them mean an endless loop.
const EVENTS_AT_ONCE_MAX: u64 = 100_000;

/// A cluster, from its bootstrap to its recovery.
pub(super) struct World {
    pub(super) env: Env,
    pub(super) nodes: BTreeMap<u64, Node>,
    pub(super) clients: Vec<Client>,
    pub(super) watchers: Vec<Watcher>,
    pub(super) transfers: BTreeMap<u64, Transfer>,
    /// Databases that a member has recently received from another one.
    pub(super) taken: BTreeMap<(Life, Life), Taken>,
    pub(super) operator: Operator,
    pub(super) rot: Rot,
    /// Members that a probe of the recovery was sent to, by the number of the probe.
    pub(super) probes: BTreeMap<u64, u64>,
    pub(super) healed_us: Option<u64>,
    pub(super) partition: u64,
    pub(super) has_ended: bool,
}

/// Returns the peer URL of a member.
pub(super) fn url(id: u64) -> String {
    format!("http://n{id}:2380")
}

impl World {
    pub(super) fn new(seed: u64, options: Options) -> Self {
        let mut env = Env::new(seed, options);
        let count = env.swarm.founders;
        let members: Vec<(String, Vec<String>)> =
            (1..=count).map(|id| (format!("n{id}"), vec![url(id)])).collect();
        let founding = Founding::new(members.iter().cloned(), "sim");
        let mut nodes = BTreeMap::new();
        for id in 1..=count {
            let name = format!("n{id}");
            let raft_id = founding.member(&name).map_or(0, |member| member.id);
            let beginning = Beginning::Found(FoundingOptions {
                name,
                members: members.clone(),
                cluster_token: "sim".to_owned(),
            });
            env.routes.insert(raft_id, id);
            nodes.insert(id, Node::new(id, raft_id, beginning, &mut env));
            let span = env.schedule.below(300_000);
            env.after(span, Event::Start(id));
        }
        let clients = (0..env.swarm.clients).map(|_| Client::default()).collect::<Vec<_>>();
        let watchers: Vec<Watcher> =
            (0..env.swarm.watchers).map(|_| Watcher::draw(&mut env)).collect();
        for place in 0..clients.len() {
            env.after(500_000, Event::BeginOperation(place));
        }
        for place in 0..watchers.len() {
            env.after(500_000, Event::Poll(place));
        }
        env.after(1_500_000, Event::Fault);
        env.after(1_500_000, Event::Operate);
        env.after(DISARM_US, Event::Disarm);
        env.after(DISARM_US, Event::CheckSpace);
        env.after(damage::ROUND_US, Event::Damage);
        env.after(ONSET_US, Event::CheckProgress);
        env.after(env.swarm.chaos_us, Event::CheckRecovery);
        if env.swarm.has_forced_start {
            env.after(forced::ATTEMPT_US, Event::Force(Forcing::CutOffLeader));
        }
        let mut world = Self {
            operator: Operator::new(founding.cluster_id, count + 1, env.swarm.changes_flags),
            env,
            nodes,
            clients,
            watchers,
            transfers: BTreeMap::new(),
            taken: BTreeMap::new(),
            probes: BTreeMap::new(),
            healed_us: None,
            rot: Rot::new(seed),
            partition: 0,
            has_ended: false,
        };
        if world.env.swarm.full_volumes == Some(Placement::Learner) {
            world.plan_learner();
        }
        world
    }

    /// Handles events until the run ends.
    pub(super) fn run(&mut self) -> Result<(), Violation> {
        let (mut moment, mut count) = (0, 0);
        while !self.has_ended {
            let Some(event) = self.env.queue.next() else {
                return broken("time goes on", "nothing happens any more".to_owned());
            };
            if self.env.now_us() > moment {
                (moment, count) = (self.env.now_us(), 0);
            }
            count += 1;
            if count > EVENTS_AT_ONCE_MAX {
                return broken("time goes on", format!("for ever {event:?} at {moment} us"));
            }
            match self.handle_event(event) {
                Ok(()) => {}
                Err(Stop::Broken(violation)) => return Err(violation),
                Err(Stop::Failed(why)) => return broken("no stage fails", why),
                Err(Stop::Power | Stop::Torn) => {
                    return broken("no stage fails", "power".to_owned());
                }
            }
        }
        Ok(())
    }

    fn handle_event(&mut self, event: Event) -> Step {
        let Some(event) = self.defer_if_paused(event) else { return Ok(()) };
        match event {
            Event::Run(life, actor) => return self.run_actor(life, actor),
            Event::Deliver { from, message } => self.deliver(from, *message),
            Event::Start(id) => return self.start(id),
            Event::Retire(life) => {
                if let Some(node) = self.nodes.get_mut(&life.node)
                    && node.live.as_ref().is_some_and(|live| live.life == life)
                {
                    node.stop(Stopping::Kill, &mut self.env);
                    node.state = State::Gone;
                }
            }
            Event::Piece(number) => self.piece(number)?,
            Event::BeginOperation(client) => self.begin_operation(client),
            Event::Arrive { client, number, at, op } => {
                let step = self.arrive(client, number, at, *op);
                return self.stop_if_disk_failed(at, step);
            }
            Event::Answer { client, number, answer } => self.answered(client, number, &answer),
            Event::GiveUp { client, number } => self.give_up(client, number),
            Event::Poll(watcher) => return self.poll(watcher),
            Event::Fault => self.fault(),
            Event::Heal(partition) => {
                if partition == self.partition {
                    self.env.net.heal();
                    self.env.trace(0, "heal", [0; 3]);
                }
            }
            Event::Operate => self.operate(),
            Event::FreeDisk(id) => self.free_disk(id),
            Event::Disarm => return self.disarm(),
            Event::Damage => return self.damage_and_repair(),
            Event::Replace(id) => self.plan_replacement(id),
            Event::Force(step) => return self.force(step),
            Event::CheckSpace => return self.check_space(),
            Event::CheckProgress => return self.check_progress(),
            Event::CheckRecovery => return self.check_recovery(),
        }
        Ok(())
    }

    /// Delays an event until its member's pause ends. Returns the event if the member is not paused.
    fn defer_if_paused(&mut self, event: Event) -> Option<Event> {
        let id = match &event {
            Event::Run(life, _) | Event::Retire(life) => life.node,
            Event::Deliver { message, .. } => *self.env.routes.get(&message.to.0)?,
            Event::Arrive { at, .. } => *at,
            _ => return Some(event),
        };
        let until = self.nodes.get(&id).map_or(0, |node| node.paused_until_us);
        if until > self.env.now_us() {
            // The threads of a member continue in random order. Messages keep their order.
            let span = match &event {
                Event::Run(..) if self.env.schedule.percent(70) => self.env.schedule.below(20_000),
                _ => 0,
            };
            self.env.queue.at(until + span, event);
            return None;
        }
        Some(event)
    }

    fn running_member(&mut self, life: Life) -> Option<(&mut Live, &mut Env)> {
        let live = self.nodes.get_mut(&life.node).and_then(|node| node.live.as_mut());
        live.filter(|live| live.life == life).map(|live| (&mut **live, &mut self.env))
    }

    fn run_actor(&mut self, life: Life, actor: Actor) -> Step {
        let touches_disk =
            matches!(actor, Actor::Node | Actor::Log | Actor::Committer | Actor::Apply);
        let is_armed = touches_disk
            && self.nodes.get(&life.node).is_some_and(|node| {
                node.is_armed && node.live.as_ref().is_some_and(|live| live.life == life)
            });
        if is_armed && let Some(node) = self.nodes.get(&life.node) {
            node.disk.record();
        }
        let has_bad_disk = self.nodes.get(&life.node).is_some_and(|node| node.has_bad_disk);
        let Some((live, env)) = self.running_member(life) else { return Ok(()) };
        live.has_woken(actor);
        live.has_bad_disk = has_bad_disk;
        let step = match actor {
            Actor::Node => live.run_node(is_armed, env),
            Actor::Log => live.run_log(is_armed, env),
            Actor::Apply => live.run_apply(env),
            Actor::Committer => live.run_committer(env),
            Actor::Watch => live.run_watch(env),
            Actor::WalReader => live.run_wal_reader(env),
            Actor::Poller => live.run_poller(env),
            Actor::Sleepers => live.run_sleepers(env),
            Actor::Alarm => {
                live.run_alarm(env);
                Ok(())
            }
            Actor::Connection => {
                live.run_connection(env);
                Ok(())
            }
            Actor::Borrower => live.run_borrower(env),
            Actor::Reads => {
                live.ask_reads_again(env);
                Ok(())
            }
            Actor::Stall => {
                live.look_for_stall(env);
                Ok(())
            }
            Actor::Expiry => {
                let wait_us = u64::try_from(live.expire(env).as_micros()).unwrap_or(u64::MAX);
                env.after(wait_us, Event::Run(life, Actor::Expiry));
                Ok(())
            }
        };
        if is_armed && matches!(step, Ok(()) | Err(Stop::Torn)) && self.crash_torn(life.node) {
            return Ok(());
        }
        self.stop_if_disk_failed(life.node, step)?;
        self.begin_transfers(life.node)
    }

    /// Simulates a power failure in the middle of the last disk operations. Returns false if there were none.
    fn crash_torn(&mut self, id: u64) -> bool {
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        let is_torn = node.stop_torn(&mut self.env);
        if is_torn {
            self.env.mark(Mark::CrashedTorn);
            self.restart_later(id, 1);
        }
        is_torn
    }

    /// Stops a member whose stage failed. Only a faulty disk may be the reason.
    pub(super) fn stop_if_disk_failed(&mut self, id: u64, step: Step) -> Step {
        let why = match step {
            Err(Stop::Failed(why)) => why,
            Err(Stop::Power | Stop::Torn) => {
                self.crash(Some(id), Stopping::Power);
                return Ok(());
            }
            step => return step,
        };
        // A member whose database was repaired cannot replay a damaged WAL.
        let is_wal_lost = self.env.swarm.damages_wal_of(id) && why.contains("read it from the WAL");
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.has_bad_disk || is_wal_lost)
        else {
            return Err(Stop::Failed(format!("n{id}: {why}")));
        };
        self.env.trace(id, "failed", [0; 3]);
        let how = if why.contains("No space") || why.contains("os error 28") {
            self.env.mark(Mark::DiskFull);
            Stopping::Kill
        } else {
            self.env.mark(Mark::DiskFailed);
            // Usually only the process ends, and the next one finds the page cache as it was.
            if self.env.disk.percent(80) { Stopping::Kill } else { Stopping::Power }
        };
        node.stop(how, &mut self.env);
        self.restart_later(id, 2);
        Ok(())
    }

    pub(super) fn restart_later(&mut self, id: u64, times_longer: u64) {
        let span = self.env.schedule.around(self.env.swarm.downtime_us * times_longer);
        self.env.after(span, Event::Start(id));
    }

    pub(super) fn start(&mut self, id: u64) -> Step {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        if node.state != State::Down {
            return Ok(());
        }
        let is_cut =
            !self.env.is_calm && self.env.swarm.degraded.is_none() && self.env.disk.percent(5);
        if is_cut {
            node.disk.record();
        }
        node.start(&mut self.env)?;
        if is_cut {
            if node.stop_torn(&mut self.env) {
                self.env.mark(Mark::CrashedOpening);
                self.restart_later(id, 1);
            } else {
                let _ = node.disk.take_journal();
            }
        }
        Ok(())
    }

    /// Returns whether no raft message gets from one member to the other.
    pub(super) fn is_cut(&self, from: u64, to: u64) -> bool {
        let mut ends = [from, to].into_iter().filter_map(|id| self.nodes.get(&id)?.live.as_ref());
        self.env.net.is_blocked(from, to) || ends.any(|live| live.is_disconnected)
    }

    fn deliver(&mut self, from: u64, message: Message) {
        let Some(&to) = self.env.routes.get(&message.to.0) else { return };
        if self.is_cut(from, to) {
            return;
        }
        let sender = self.nodes.get(&from).map_or(0, |node| node.raft_id);
        let Some(live) = self.nodes.get_mut(&to).and_then(|node| node.live.as_mut()) else {
            return;
        };
        // The transport refuses messages from removed members.
        if !live.machine().membership().is_removed(sender) {
            live.push_message(message, &mut self.env);
        }
    }

    /// Returns a random member that runs and is not paused.
    pub(super) fn pick_serving(&mut self) -> Option<u64> {
        let now = self.env.now_us();
        let serves = |node: &&Node| {
            node.live.as_ref().is_some_and(|live| !live.is_quarantined())
                && node.paused_until_us <= now
        };
        let ids: Vec<u64> = self.nodes.values().filter(serves).map(|node| node.id).collect();
        self.env.workload.pick(&ids)
    }
}
