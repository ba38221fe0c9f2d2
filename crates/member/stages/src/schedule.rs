//! Decides which worker thread runs which stage, and when a thread must be woken. It has no threads or clock of its own, so the
//! server and the simulator both run it.
//!
//! A worker asks for its [`Action`] each time it has finished one. The rules:
//!
//! 1. One worker at a time runs a stage.
//! 2. A worker starts a stage that can wait for the disk only if another worker polls or runs the node loop. So heartbeats and votes
//!    never wait for the disk, and with a worker for each stage, neither does one stage wait for another.
//! 3. A worker that has nothing to do polls, unless the node loop is running: then it sleeps, and the node loop's worker polls between
//!    its turns. Otherwise each message to a busy member would wake a thread for nothing.
//! 4. A thread outside the pool may run one turn of an idle node loop, as a guest. It runs no other stage and never polls, so it wakes a
//!    worker for whatever is left.
//!
//! Under light load, two workers poll, and the one that receives a message does all the work that follows from it. Under heavy load,
//! one worker tends to stay with the node loop and wakes the others.

use std::mem;
use std::time::Duration;

use crate::apply::Output;
use crate::log::LogWork;

/// The alarm is never postponed to a deadline that is further away than this. The next request would only bring it forward again.
const NEAR: Duration = Duration::from_millis(10);

/// Time without a write after which the last commit index is written, although nothing waits for it. Under load, the next write takes it
/// along before.
const STAGED_PAUSE: Duration = Duration::from_millis(5);

/// The node loop is woken for the report of applied entries only after this many bytes, far below those that make raft wait for it.
/// Otherwise it finds the report at its next turn.
pub const UNREPORTED_BYTES_MAX: u64 = 64 << 10;

/// A worker writes responses and watch events itself if a step has at most this many answers and revisions. A larger step means that the
/// member is busy: apply has no time for sockets then, and the executor is probably awake.
const DIRECT_MAX: usize = 2;

/// The stages that workers run, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The node loop.
    Node,
    /// The log writer.
    Log,
    /// The apply stage.
    Apply,
}

impl Stage {
    /// All stages. There is a worker for each.
    pub const ALL: [Self; 3] = [Self::Node, Self::Log, Self::Apply];
}

/// The next step of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Run a turn of this stage.
    Run(Stage),
    /// Wait in the poller.
    Poll,
    /// Take the poller's events without waiting.
    Peek,
    /// Wait until another thread wakes this one.
    Sleep,
    /// End the thread.
    Exit,
}

/// The kind of worker that the caller must wake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Wake {
    /// No worker.
    Nobody,
    /// A worker that polls, now or next.
    Poller,
    /// A worker that sleeps.
    Sleeper,
}

/// The work that a turn or a wait leaves for the stages.
#[derive(Debug, Default)]
pub struct Due {
    now: [bool; 3],
    deadlines: [Option<Duration>; 3],
    is_alarm: bool,
}

impl Due {
    /// Returns the work of a worker that has polled: whether a stream has messages, and whether the alarm has gone off.
    #[must_use]
    pub fn polled(is_readable: bool, is_alarm: bool) -> Self {
        Self { now: [is_readable, false, false], is_alarm, ..Self::default() }
    }

    /// The stage must run.
    pub fn now(&mut self, stage: Stage) {
        self.now[stage as usize] = true;
    }

    /// The stage must run by `deadline`. A turn of the stage clears its deadline.
    pub fn by(&mut self, stage: Stage, deadline: Duration) {
        self.deadlines[stage as usize] = Some(deadline);
    }

    /// The log writer is given this work.
    pub fn log_work(&mut self, work: &LogWork, now: impl FnOnce() -> Duration) {
        match work {
            LogWork::Commit(_) => self.staged(now()),
            LogWork::Write(_) | LogWork::RecordSnapshot(_) | LogWork::Hold(_) => {
                self.now(Stage::Log)
            }
        }
    }

    /// The log writer has a commit index that nothing waits for.
    pub fn staged(&mut self, now: Duration) {
        self.by(Stage::Log, now + STAGED_PAUSE);
    }
}

/// The applied entries that the node loop was not woken for.
#[derive(Debug, Default)]
pub struct Unreported {
    bytes: u64,
}

impl Unreported {
    /// Returns whether these inputs from the apply stage must wake the node loop.
    pub fn must_wake(&mut self, inputs: &[raft_driver::Input]) -> bool {
        let must_wake = match inputs {
            [] => return false,
            [raft_driver::Input::Applied(done)] => {
                self.bytes += done.encoded_bytes;
                self.bytes > UNREPORTED_BYTES_MAX
            }
            _ => true,
        };
        if must_wake {
            self.bytes = 0;
        }
        must_wake
    }
}

/// Returns whether the worker that has applied a step writes its responses and watch events itself.
#[must_use]
pub fn responds_directly<W>(output: &Output<W>) -> bool {
    output.answers.len() <= DIRECT_MAX && output.events.len() <= DIRECT_MAX
}

/// See the [module's documentation](self).
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Schedule {
    stages: [StageState; 3],
    /// Workers whose action is `Poll` or `Peek`. All begin as if they had polled.
    pollers: usize,
    sleepers: usize,
    /// A worker was woken and none has returned from a wait since. That worker wakes the next if needed.
    is_waking: bool,
    /// When the poller's alarm goes off.
    alarm: Option<Duration>,
    is_stopped: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct StageState {
    is_due: bool,
    is_running: bool,
    /// When the stage becomes due by itself.
    deadline: Option<Duration>,
}

impl Schedule {
    /// Returns a schedule in which all stages are due. The first call of each worker reports [`Action::Peek`] as finished.
    #[must_use]
    pub fn new() -> Self {
        let stage = StageState { is_due: true, ..StageState::default() };
        Self { stages: [stage; 3], pollers: Stage::ALL.len(), ..Self::default() }
    }

    /// Adds the work that a turn or a wait has left. For a thread that calls [`Schedule::next`] or [`Schedule::end_guest_turn`] afterwards.
    pub fn add(&mut self, due: &Due, now: impl FnOnce() -> Duration) {
        for stage in Stage::ALL {
            if due.now[stage as usize] {
                self.set_due(stage);
            }
            if let Some(deadline) = due.deadlines[stage as usize] {
                self.set_deadline(stage, deadline);
            }
        }
        if due.is_alarm {
            self.expire(now());
        }
    }

    fn set_due(&mut self, stage: Stage) {
        self.stages[stage as usize].is_due = true;
    }

    /// Notes that the node loop has work. For any thread.
    pub fn wake_node(&mut self) -> Wake {
        self.set_due(Stage::Node);
        if self.is_node_running() || self.is_waking {
            return Wake::Nobody;
        }
        self.is_waking = true;
        if self.pollers > 0 { Wake::Poller } else { Wake::Sleeper }
    }

    /// Lets a guest run a turn of the node loop, if the loop is idle and no worker is on its way to it.
    pub fn begin_guest_turn(&mut self) -> bool {
        let is_idle = !self.is_node_running() && !self.is_waking && !self.is_stopped;
        if is_idle {
            self.begin(Stage::Node);
        }
        is_idle
    }

    /// Ends the turn of a guest. Returns whom it must wake.
    pub fn end_guest_turn(&mut self) -> Wake {
        self.stages[Stage::Node as usize].is_running = false;
        // Workers may have stopped polling, because the node loop was running.
        if self.pollers > 0 && self.first_runnable().is_none() {
            return Wake::Nobody;
        }
        self.wake_worker()
    }

    /// Makes a stage due at `deadline`, unless it runs before.
    fn set_deadline(&mut self, stage: Stage, deadline: Duration) {
        let current = &mut self.stages[stage as usize].deadline;
        *current = Some(current.map_or(deadline, |current| current.min(deadline)));
    }

    /// Handles the poller's alarm.
    fn expire(&mut self, now: Duration) {
        self.alarm = None;
        for stage in &mut self.stages {
            stage.is_due |= stage.deadline.take_if(|deadline| *deadline <= now).is_some();
        }
    }

    /// Returns the time to which the caller must set the alarm, if any.
    ///
    /// Most deadlines move with each request, so an alarm that is too early usually stays. It follows a near deadline once it
    /// would go off in the first half of the wait: setting it costs less than a wake-up for nothing.
    pub fn next_alarm(&mut self, now: Duration) -> Option<Duration> {
        let first = self.stages.iter().filter_map(|stage| stage.deadline).min()?;
        let wait = first.saturating_sub(now);
        let must_move = |alarm: Duration| {
            first < alarm || (wait <= NEAR && (now..now + wait / 2).contains(&alarm))
        };
        self.alarm.is_none_or(must_move).then(|| *self.alarm.insert(first))
    }

    /// Ends the workers. The caller wakes all sleepers; pollers wake one another.
    pub fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Returns the next action of a worker that has finished one, and whom it must wake first.
    pub fn next(&mut self, finished: Action) -> (Action, Wake) {
        match finished {
            Action::Run(stage) => self.stages[stage as usize].is_running = false,
            Action::Poll | Action::Peek => {
                (self.pollers, self.is_waking) = (self.pollers - 1, false)
            }
            Action::Sleep => (self.sleepers, self.is_waking) = (self.sleepers - 1, false),
            Action::Exit => {}
        }
        if self.is_stopped {
            return (Action::Exit, Wake::Poller);
        }
        let action = self.choose(finished);
        match action {
            Action::Run(stage) => self.begin(stage),
            Action::Poll | Action::Peek => self.pollers += 1,
            Action::Sleep => self.sleepers += 1,
            Action::Exit => {}
        }
        if action == Action::Peek || self.first_runnable().is_none() {
            return (action, Wake::Nobody);
        }
        (action, self.wake_worker())
    }

    fn begin(&mut self, stage: Stage) {
        self.stages[stage as usize] = StageState { is_running: true, ..StageState::default() };
    }

    fn wake_worker(&mut self) -> Wake {
        match mem::replace(&mut self.is_waking, true) {
            true => Wake::Nobody,
            false if self.sleepers > 0 => Wake::Sleeper,
            false => Wake::Poller,
        }
    }

    fn choose(&self, finished: Action) -> Action {
        let has_polled = matches!(finished, Action::Poll | Action::Peek);
        match self.first_runnable() {
            // Read the streams, however busy the inbox is.
            Some(Stage::Node) if self.pollers == 0 && !has_polled => Action::Peek,
            Some(Stage::Node) => Action::Run(Stage::Node),
            Some(stage) if self.pollers > 0 || self.is_node_running() => Action::Run(stage),
            None if self.is_node_running() => Action::Sleep,
            Some(_) | None => Action::Poll,
        }
    }

    fn first_runnable(&self) -> Option<Stage> {
        let mut stages = Stage::ALL.into_iter().zip(self.stages);
        stages.find(|(_, state)| state.is_due && !state.is_running).map(|(stage, _)| stage)
    }

    fn is_node_running(&self) -> bool {
        self.stages[Stage::Node as usize].is_running
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The workers, with the wake-ups that have not arrived yet.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    struct Model {
        schedule: Schedule,
        workers: [Action; 3],
        has_guest: bool,
        has_poller_event: bool,
        /// Sleepers that were notified. A condition variable forgets a notification that finds none.
        notified: usize,
    }

    impl Model {
        fn new() -> Self {
            let workers = [Action::Peek; 3];
            Self {
                schedule: Schedule::new(),
                workers,
                has_guest: false,
                has_poller_event: false,
                notified: 0,
            }
        }

        fn wake(&mut self, wake: Wake) {
            self.has_poller_event |= wake == Wake::Poller;
            self.notified += usize::from(wake == Wake::Sleeper);
            self.notified = self.notified.min(self.schedule.sleepers);
        }

        fn finish(&self, worker: usize, due: &[Stage]) -> Self {
            let mut next = self.clone();
            match self.workers[worker] {
                Action::Poll | Action::Peek => next.has_poller_event = false,
                Action::Sleep => next.notified = next.notified.saturating_sub(1),
                Action::Run(_) | Action::Exit => {}
            }
            due.iter().for_each(|stage| next.schedule.set_due(*stage));
            let (action, wake) = next.schedule.next(self.workers[worker]);
            next.workers[worker] = action;
            next.workers.sort_unstable();
            next.wake(wake);
            next
        }

        fn finish_guest(&self, due: &[Stage]) -> Self {
            let mut next = Self { has_guest: false, ..self.clone() };
            due.iter().for_each(|stage| next.schedule.set_due(*stage));
            let wake = next.schedule.end_guest_turn();
            next.wake(wake);
            next
        }

        /// Lets the workers run without new work, while the stages in `hung` never finish.
        fn settle(mut self, hung: &[Stage]) -> Self {
            if self.has_guest {
                self = self.finish_guest(&[]);
            }
            for _ in 0..100 {
                let can_finish = |action: &Action| match action {
                    Action::Run(stage) => !hung.contains(stage),
                    Action::Poll => self.has_poller_event,
                    Action::Peek => true,
                    Action::Sleep => self.notified > 0,
                    Action::Exit => false,
                };
                let Some(worker) = self.workers.iter().position(can_finish) else { return self };
                self = self.finish(worker, &[]);
            }
            panic!("the workers never rest: {self:?}");
        }
    }

    #[test]
    fn no_stage_waits_for_another_in_any_reachable_state() {
        use Stage::{Apply, Log, Node};
        let subsets: Vec<Vec<Stage>> = (0..8)
            .map(|bits| {
                Stage::ALL.into_iter().filter(|stage| bits >> *stage as usize & 1 == 1).collect()
            })
            .collect();
        let (mut seen, mut open) = (BTreeSet::new(), vec![Model::new()]);
        while let Some(model) = open.pop() {
            if !seen.insert(model.clone()) {
                continue;
            }
            for stage in Stage::ALL {
                let workers = model.workers.iter().filter(|action| **action == Action::Run(stage));
                assert!(workers.count() + usize::from(model.has_guest && stage == Node) <= 1);
            }
            for hung in [&[][..], &[Log], &[Apply], &[Log, Apply]] {
                let settled = model.clone().settle(hung);
                assert_eq!(settled.schedule.first_runnable(), None, "{model:?}, {hung:?}");
                assert!(settled.workers.contains(&Action::Poll), "{model:?}, {hung:?}");
                assert!(!settled.workers.contains(&Action::Run(Node)));
            }
            let mut stopped = model.clone();
            stopped.schedule.stop();
            (stopped.notified, stopped.has_poller_event) = (stopped.schedule.sleepers, true);
            assert_eq!(stopped.settle(&[]).workers, [Action::Exit; 3], "{model:?}");

            let mut woken = model.clone();
            let wake = woken.schedule.wake_node();
            woken.wake(wake);
            open.push(woken);
            let mut visited = model.clone();
            if model.has_guest {
                open.extend(subsets.iter().map(|due| model.finish_guest(due)));
            } else if visited.schedule.begin_guest_turn() {
                open.push(Model { has_guest: true, ..visited });
            }
            // Any wait may end at any time, and any action may make any stages due.
            open.extend(
                (0..3)
                    .flat_map(|worker| subsets.iter().map(move |due| (worker, due)))
                    .map(|(worker, due)| model.finish(worker, due)),
            );
        }
        assert!(seen.len() > 100);
    }

    #[test]
    fn append_and_commit_on_an_idle_follower_wake_no_second_thread() {
        let mut schedule = Schedule::new();
        schedule.stages = Default::default();
        for stage in [Stage::Log, Stage::Apply] {
            schedule.set_due(Stage::Node);
            assert_eq!(schedule.next(Action::Poll), (Action::Run(Stage::Node), Wake::Nobody));
            schedule.set_due(stage);
            assert_eq!(schedule.next(Action::Run(Stage::Node)), (Action::Run(stage), Wake::Nobody));
            assert_eq!(schedule.next(Action::Run(stage)), (Action::Poll, Wake::Nobody));
        }
    }

    #[test]
    fn alarm_is_set_for_the_first_deadline() {
        let (mut schedule, now) = (Schedule::default(), Duration::from_secs(100));
        let [early, late] = [1, 2].map(|seconds| now + Duration::from_secs(seconds));
        schedule.set_deadline(Stage::Node, late);
        assert_eq!(schedule.next_alarm(now), Some(late));
        schedule.set_deadline(Stage::Apply, early);
        schedule.set_deadline(Stage::Apply, late);
        assert_eq!([schedule.next_alarm(now), schedule.next_alarm(now)], [Some(early), None]);
        schedule.expire(early);
        assert_eq!(schedule.first_runnable(), Some(Stage::Apply));
        assert_eq!(schedule.next_alarm(early), Some(late));
    }

    #[test]
    fn alarm_never_goes_off_while_steady_writes_postpone_a_deadline() {
        let (mut schedule, start) = (Schedule::default(), Duration::from_secs(100));
        schedule.set_deadline(Stage::Node, start + Duration::from_secs(1));
        let mut settings = 0;
        for now in (0..100).map(|millis| start + Duration::from_millis(millis)) {
            assert!(schedule.alarm.is_none_or(|alarm| alarm > now));
            schedule.begin(Stage::Log);
            settings += schedule.next_alarm(now).iter().count();
            let deadline = now + Duration::from_millis(5);
            schedule.set_deadline(Stage::Log, deadline);
            settings += schedule.next_alarm(now).iter().count();
            assert!(schedule.alarm.is_some_and(|alarm| alarm <= deadline));
        }
        assert!(settings < 40, "{settings}");
    }

    #[test]
    fn guest_that_only_forwards_a_proposal_wakes_nobody() {
        let mut schedule = Schedule::new();
        schedule.stages = Default::default();
        assert!(schedule.begin_guest_turn());
        assert!(!schedule.begin_guest_turn());
        assert_eq!(schedule.end_guest_turn(), Wake::Nobody);
    }
}
