//! The three workers of a member that has peers, and the guests of its node loop. [`stages::schedule`] decides what each does.
//!
//! This file has the parts that the operating system provides in the server: the poller with its alarm, and the condition variable.
//! Whenever a worker changes its action, it checks that no stage has work without a thread on its way.

use std::mem;
use std::time::Duration;

use stages::log::LogWork;
use stages::node::Input;
use stages::schedule::{Action, Due, Schedule, Stage, Wake};

use super::env::{Actor, Env, Step};
use super::marks::Mark;
use super::node::Live;
use super::plant::PlantedBug;
use crate::violation::broken;

/// The workers, and the events that wait for them.
#[derive(Debug, Default)]
pub(super) struct Workers {
    schedule: Schedule,
    polling: usize,
    sleeping: usize,
    /// Sleepers that were notified. A condition variable forgets a notification that finds none.
    notified: usize,
    is_poller_woken: bool,
    /// Whether a stream has a message.
    is_readable: bool,
    alarm: Option<Duration>,
    has_alarm_gone_off: bool,
    /// Whether the next input must wake the node loop, and whether a completed write must too.
    is_parked: bool,
    awaits_log: bool,
    /// Whether a guest runs the current turn of the node loop.
    has_guest: bool,
}

impl Workers {
    fn has_poller_event(&self) -> bool {
        self.is_poller_woken || self.is_readable || self.has_alarm_gone_off
    }

    fn take_poller_events(&mut self) -> Due {
        self.is_poller_woken = false;
        Due::polled(mem::take(&mut self.is_readable), mem::take(&mut self.has_alarm_gone_off))
    }
}

impl Live {
    /// Starts the workers. Each begins as if it had polled.
    pub(super) fn start_workers(&mut self, env: &mut Env) -> Step {
        self.workers = Some(Workers { schedule: Schedule::new(), ..Workers::default() });
        for _ in Stage::ALL {
            self.next_action(Action::Peek, Due::default(), env);
        }
        self.check_workers()
    }

    /// Sends an input to the node loop.
    pub(super) fn push_input(&mut self, input: Input<()>, env: &mut Env) {
        self.node_in.push_back(input);
        let Some(workers) = &mut self.workers else { return self.wake(Actor::Node, env) };
        if mem::take(&mut workers.is_parked) {
            let wake = workers.schedule.wake_node();
            self.wake_worker(wake, env);
        }
    }

    pub(super) fn push_raft_input(&mut self, input: raft_driver::Input, env: &mut Env) {
        self.push_input(Input::Replica(input), env);
    }

    /// Sends a member's only proposal. Its thread runs the node loop, if that is idle.
    pub(super) fn push_as_guest(&mut self, input: raft_driver::Input, env: &mut Env) {
        let workers = self.workers.as_mut().filter(|workers| workers.is_parked);
        let Some(workers) = workers else { return self.push_raft_input(input, env) };
        if !workers.schedule.begin_guest_turn() {
            return self.push_raft_input(input, env);
        }
        env.mark(Mark::GuestTurn);
        (workers.is_parked, workers.has_guest) = (false, true);
        self.node_in.push_back(Input::Replica(input));
        self.wake(Actor::Node, env);
    }

    /// Delivers a message through a stream, which the poller watches.
    pub(super) fn push_message(&mut self, message: raft::Message, env: &mut Env) {
        let input = raft_driver::Input::Received(message);
        let Some(workers) = &mut self.workers else { return self.push_raft_input(input, env) };
        workers.is_readable = true;
        self.node_in.push_back(Input::Replica(input));
        self.wake_poller(env);
    }

    /// Returns whether the node loop waits for the writes that the log writer has just given back.
    pub(super) fn node_awaits_log(&self) -> bool {
        self.workers.as_ref().is_some_and(|workers| workers.is_parked && workers.awaits_log)
    }

    /// Ends the turn of a stage, and finds the next action of its thread.
    pub(super) fn end_turn(&mut self, stage: Stage, env: &mut Env) -> Step {
        let (mut due, now) = (mem::take(&mut self.due), self.local(env));
        let Some(workers) = &mut self.workers else {
            if self.log.is_some() {
                return self.start_workers(env);
            }
            let deadline = self.node.deadline();
            self.wake_at(Actor::Alarm, deadline, env);
            return Ok(());
        };
        if stage == Stage::Node {
            workers.is_readable = false;
            (workers.is_parked, workers.awaits_log) =
                (self.node_in.is_empty(), self.node.awaits_log());
            if !workers.is_parked {
                due.now(Stage::Node);
            }
            due.by(Stage::Node, self.node.deadline());
        }
        if stage == Stage::Node && mem::take(&mut workers.has_guest) {
            workers.schedule.add(&due, || now);
            let wake = workers.schedule.end_guest_turn();
            self.set_alarm(env);
            if env.plant != PlantedBug::GuestWakesNobody {
                self.wake_worker(wake, env);
            }
        } else {
            self.next_action(Action::Run(stage), due, env);
        }
        self.check_workers()
    }

    /// Lets a worker return from the poller.
    pub(super) fn run_poller(&mut self, env: &mut Env) -> Step {
        let Some(workers) = &mut self.workers else { return Ok(()) };
        if workers.polling > 0 && workers.has_poller_event() {
            workers.polling -= 1;
            let due = workers.take_poller_events();
            self.next_action(Action::Poll, due, env);
        }
        self.check_workers()
    }

    /// Lets the workers that were notified return from their sleep.
    pub(super) fn run_sleepers(&mut self, env: &mut Env) -> Step {
        let notified = self.workers.as_mut().map_or(0, |workers| {
            workers.sleeping -= workers.notified;
            mem::take(&mut workers.notified)
        });
        for _ in 0..notified {
            self.next_action(Action::Sleep, Due::default(), env);
        }
        self.check_workers()
    }

    /// Lets the alarm go off, unless it was postponed.
    pub(super) fn run_alarm(&mut self, env: &mut Env) {
        let now = self.local(env);
        let Some(workers) = &mut self.workers else { return self.wake(Actor::Node, env) };
        if workers.alarm.take_if(|alarm| *alarm <= now).is_some() {
            workers.has_alarm_gone_off = true;
            self.wake_poller(env);
        } else if let Some(alarm) = workers.alarm {
            self.wake_at(Actor::Alarm, alarm, env);
        }
    }

    fn next_action(&mut self, mut finished: Action, mut due: Due, env: &mut Env) {
        let now = self.local(env);
        while let Some(workers) = &mut self.workers {
            workers.schedule.add(&due, || now);
            let (action, wake) = workers.schedule.next(finished);
            match action {
                Action::Peek => (finished, due) = (action, workers.take_poller_events()),
                Action::Poll => workers.polling += 1,
                Action::Sleep => workers.sleeping += 1,
                Action::Run(Stage::Node) => {
                    workers.is_parked = false;
                    self.wake(Actor::Node, env);
                }
                Action::Run(Stage::Log) => self.wake(Actor::Log, env),
                Action::Run(Stage::Apply) => self.wake(Actor::Apply, env),
                Action::Exit => unreachable!("simulated members are never stopped cleanly"),
            }
            self.set_alarm(env);
            self.wake_worker(wake, env);
            if action != Action::Peek {
                return self.wake_poller(env);
            }
        }
    }

    fn set_alarm(&mut self, env: &mut Env) {
        let now = self.local(env);
        if let Some(workers) = &mut self.workers
            && let Some(alarm) = workers.schedule.next_alarm(now)
        {
            workers.alarm = Some(alarm);
            self.wake_at(Actor::Alarm, alarm, env);
        }
    }

    fn wake_worker(&mut self, wake: Wake, env: &mut Env) {
        let Some(workers) = &mut self.workers else { return };
        match wake {
            Wake::Nobody => {}
            Wake::Poller => {
                workers.is_poller_woken = true;
                self.wake_poller(env);
            }
            Wake::Sleeper => {
                env.mark(Mark::SleeperWoken);
                workers.notified = workers.sleeping.min(workers.notified + 1);
                self.wake(Actor::Sleepers, env);
            }
        }
    }

    fn wake_poller(&mut self, env: &mut Env) {
        if self.workers.as_ref().is_some_and(|it| it.polling > 0 && it.has_poller_event()) {
            self.wake(Actor::Poller, env);
        }
    }

    /// Checks that no stage waits for a timer, or for the disk of another stage.
    fn check_workers(&self) -> Step {
        let Some(workers) = &self.workers else { return Ok(()) };
        let is_awake = |actor| self.awake[actor as usize];
        if [Actor::Node, Actor::Poller, Actor::Sleepers].into_iter().any(is_awake) {
            return Ok(());
        }
        let has_write = self.log_in.iter().any(|work| matches!(work, LogWork::Write(_)));
        let waiting = if workers.polling == 0 || !workers.is_parked {
            "the node loop"
        } else if has_write && !is_awake(Actor::Log) {
            "the log writer"
        } else if !self.apply_in.is_empty() && !is_awake(Actor::Apply) {
            "the apply stage"
        } else {
            return Ok(());
        };
        Ok(broken("due stages run", format!("{waiting} of n{} waits: {workers:?}", self.id()))?)
    }
}
