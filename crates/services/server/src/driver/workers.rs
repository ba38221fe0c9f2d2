//! The worker threads of a member that has peers. They share the node loop, the log writer and the apply stage.
//!
//! Waking a thread costs about as much as applying a put. So a stage has no thread of its own: the worker whose turn has made work for
//! another stage runs that stage next, while a second worker waits for messages. This is the Leader/Followers pattern;
//! [`stages::schedule`] has its rules.
//!
//! For the same reason, the rpc thread that has a member's only proposal runs that turn of the node loop itself ([`Runner::run`]). On a
//! follower, it thus forwards the proposal without waking anybody. The node loop never waits for a disk, so neither does that thread.
//!
//! Each stage is behind a lock, which only the thread that runs it takes. The schedule's lock is never held during a turn.
//!
//! A stage that fails is reported and dropped, and the node loop is told to end. The worker that ends the node loop closes the other
//! two stages, after their current turns.

use std::io;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Instant;

use locks::{Condvar, Mutex, MutexGuard};
use peer::Poller;
use stages::schedule::{Action, Due, Schedule, Stage, Wake};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use super::Failures;
use super::apply::ApplyDriver;
use super::log_writer::LogDriver;
use super::node_loop::NodeDriver;
use crate::pipeline::mailbox::Runner;

/// The schedule, and the two places where workers wait.
#[derive(Debug)]
struct Scheduler {
    schedule: Mutex<Schedule>,
    sleeping: Condvar,
    poller: Arc<Poller>,
    /// Start of the time that the stages count.
    epoch: Instant,
}

impl Scheduler {
    /// Returns a worker's next action. Sleeps if there is none.
    fn next(&self, finished: Action, due: &Due) -> io::Result<Action> {
        let mut schedule = self.lock_with(due);
        let (mut action, mut wake) = schedule.next(finished);
        self.set_alarm(&mut schedule)?;
        while action == Action::Sleep {
            schedule = self.sleeping.wait(schedule);
            (action, wake) = schedule.next(Action::Sleep);
        }
        drop(schedule);
        self.wake_worker(wake);
        Ok(action)
    }

    fn end_guest_turn(&self, due: &Due) -> io::Result<()> {
        let mut schedule = self.lock_with(due);
        let wake = schedule.end_guest_turn();
        let alarm = self.set_alarm(&mut schedule);
        drop(schedule);
        self.wake_worker(wake);
        alarm
    }

    /// Locks the schedule, and adds the work that a turn has left.
    fn lock_with(&self, due: &Due) -> MutexGuard<'_, Schedule> {
        let mut schedule = self.schedule.lock();
        schedule.add(due, || self.epoch.elapsed());
        schedule
    }

    /// Runs under the schedule's lock, so that a later time cannot overwrite an earlier one.
    fn set_alarm(&self, schedule: &mut Schedule) -> io::Result<()> {
        let now = self.epoch.elapsed();
        let Some(alarm) = schedule.next_alarm(now) else { return Ok(()) };
        self.poller.set_alarm(alarm.saturating_sub(now))
    }

    fn wake_worker(&self, wake: Wake) {
        match wake {
            Wake::Nobody => {}
            Wake::Poller => self.poller.wake(),
            Wake::Sleeper => self.sleeping.notify_one(),
        }
    }

    fn stop(&self) {
        self.schedule.lock().stop();
        self.sleeping.notify_all();
        self.poller.wake();
    }
}

/// The state that the workers share. A stage is `None` once it has ended.
struct Workers {
    scheduler: Scheduler,
    /// `self`, for the inbox of the node loop.
    runner: Weak<dyn Runner>,
    node: Mutex<Option<NodeDriver>>,
    log: Mutex<Option<LogDriver>>,
    apply: Mutex<Option<ApplyDriver>>,
    failures: Failures,
}

/// Runs the stages until the node loop ends. The calling thread runs the tasks of `streams` meanwhile.
pub(crate) fn run(
    node: NodeDriver,
    log: LogDriver,
    apply: ApplyDriver,
    streams: &Runtime,
) -> io::Result<()> {
    let workers = &Arc::new_cyclic(|workers: &Weak<Workers>| Workers {
        scheduler: Scheduler {
            schedule: Mutex::new(Schedule::new()),
            sleeping: Condvar::default(),
            poller: Arc::clone(&node.poller),
            epoch: node.env.epoch,
        },
        runner: workers.clone(),
        failures: node.failures.clone(),
        node: Mutex::new(Some(node)),
        log: Mutex::new(Some(log)),
        apply: Mutex::new(Some(apply)),
    });
    thread::scope(|scope| {
        // Closed when the last worker has ended.
        let (running, mut ended) = mpsc::channel::<()>(1);
        for _ in Stage::ALL {
            let running = running.clone();
            let started =
                thread::Builder::new().name("node".to_owned()).spawn_scoped(scope, move || {
                    workers.failures.catch("node", || workers.work());
                    workers.finish();
                    drop(running);
                });
            started.inspect_err(|_| workers.scheduler.stop())?;
        }
        drop(running);
        streams.block_on(ended.recv());
        Ok(())
    })
}

impl Workers {
    fn work(&self) -> io::Result<()> {
        let (mut action, mut due) = (Action::Peek, Due::default());
        loop {
            action = self.scheduler.next(action, &due)?;
            due = Due::default();
            match action {
                Action::Run(Stage::Node) => {
                    if self.node_turn(&mut due) {
                        return Ok(());
                    }
                }
                Action::Run(Stage::Log) => {
                    self.turn("wal", &self.log, |log| {
                        log.turn(|| self.wake(), &mut due).map(|()| false)
                    });
                }
                Action::Run(Stage::Apply) => {
                    self.turn("apply", &self.apply, |apply| apply.turn(&mut due));
                }
                Action::Poll | Action::Peek => {
                    let polled = self.scheduler.poller.wait(action == Action::Poll)?;
                    due = Due::polled(polled.is_readable, polled.is_alarm);
                }
                Action::Sleep | Action::Exit => return Ok(()),
            }
        }
    }

    /// Returns true if the node loop has ended.
    fn node_turn(&self, due: &mut Due) -> bool {
        self.turn("node", &self.node, |node| node.worker_turn(&self.runner, due))
    }

    /// Runs a turn, which returns true if the stage has ended. Drops a stage that has ended or failed, and then returns true.
    fn turn<S, E: Into<Box<dyn std::error::Error + Send + Sync>>>(
        &self,
        name: &'static str,
        stage: &Mutex<Option<S>>,
        turn: impl FnOnce(&mut S) -> Result<bool, E>,
    ) -> bool {
        let mut stage = stage.lock_for_long();
        let has_ended = stage.as_mut().and_then(|stage| self.failures.catch(name, || turn(stage)));
        if has_ended != Some(false) {
            *stage = None;
        }
        stage.is_none()
    }

    /// Stops the workers and ends the stages. The log is closed even if the last commit has failed, because the next start begins with it.
    fn finish(&self) {
        self.scheduler.stop();
        *self.node.lock_for_long() = None;
        *self.apply.lock_for_long() = None;
        if let Some(log) = self.log.lock_for_long().take() {
            self.failures.catch("wal", || log.close());
        }
    }
}

impl Runner for Workers {
    fn wake(&self) {
        let wake = self.scheduler.schedule.lock().wake_node();
        self.scheduler.wake_worker(wake);
    }

    fn run(&self) {
        if !self.scheduler.schedule.lock().begin_guest_turn() {
            return self.wake();
        }
        let mut due = Due::default();
        if self.node_turn(&mut due) {
            self.scheduler.stop();
        } else {
            self.failures.catch("node", || self.scheduler.end_guest_turn(&due));
        }
    }
}
