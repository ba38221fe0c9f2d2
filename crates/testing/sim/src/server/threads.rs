//! The turns of a member's stages. Each runs its stage of [`stages`] at a time that depends on the seed and on the
//! [workers](super::workers), and delivers the results.
//!
//! As in the server, a member that founded its cluster alone starts with one thread, and gets more when it
//! learns of another member.
//!
//! Some planted bugs are here, between the stages: work that is lost, changed or done too early.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mvcc::EventBatch;
use proto::etcdserverpb::InternalRaftRequest;
use proto::etcdserverpb::internal_raft_request::Request;
use proto::nested::Nested as _;
use raft::{Append, Message, NodeId, Role};
use raft_driver::Status;
use stages::apply::{Order, Output};
use stages::commit::{AfterCommit, Job};
use stages::log::{LogWork, take_responses};
use stages::node::{Effect, Input};
use stages::schedule::{self, Stage};
use stages::stall::Sample;
use stages::watch::Work;
use stages::{ApplyStage, commit};

use super::client::Answer;
use super::env::{Actor, Env, Step, Stop};
use super::marks::Mark;
use super::node::Live;
use super::plant::{CLOCK_LATE, PlantedBug};
use super::surroundings::Surroundings;
use super::witness::{HEARTBEAT, of_outcome};
use crate::violation::broken;

impl Live {
    /// Runs a turn of the node loop. `is_armed`: the power fails during its first write to the disk.
    pub(super) fn run_node(&mut self, is_armed: bool, env: &mut Env) -> Step {
        let now = self.local(env);
        self.node.begin_turn(self.seen.uncommitted > env.swarm.backlog_bytes);
        for input in self.node_in.drain(..) {
            self.node.take(input);
        }
        let mut effects = Vec::new();
        loop {
            let writes = self.seen.durable_writes;
            let mut around = Surroundings::new(self.life, now, &mut self.seen, env);
            let goes_on = self.node.step(&mut around, &mut effects);
            around.end()?;
            if !goes_on? {
                break;
            }
            if is_armed && self.seen.durable_writes > writes {
                // Stop before anything follows from the write.
                return Err(Stop::Torn);
            }
            for effect in effects.drain(..) {
                self.carry_out(effect, env)?;
            }
        }
        self.make_segment_ready();
        self.end_turn(Stage::Node, env)
    }

    fn carry_out(&mut self, effect: Effect<()>, env: &mut Env) -> Step {
        match effect {
            Effect::Send(messages) => self.send(messages, env)?,
            Effect::ReadReady { index, context } => self.confirm_read(&context, index, env)?,
            Effect::Dropped { request_id } => {
                env.trace(self.id(), "dropped", [request_id, 0, 0]);
                env.mark(Mark::WriteDropped);
                env.witness.drops(request_id)?;
                self.rounds.request_ended(request_id, self.local(env));
                if let Some((client, number)) = self.waiters.remove(&request_id) {
                    self.answer(client, number, Answer::Unavailable, env);
                }
            }
            Effect::Status(status) => self.status_is(status, env)?,
            Effect::Standing(standing) => self.set_standing(standing, env),
            Effect::Authority(authority) => self.set_authority(authority, env)?,
            Effect::Fetch(fetch) => {
                self.fetches.push_back(fetch);
                self.wake(Actor::WalReader, env);
            }
            Effect::Log(work) => self.give_to_log(work, env),
            Effect::Apply(order) => self.give_to_apply(order, env)?,
            Effect::StartThreads(stages) => {
                env.mark(Mark::ThreadsStarted);
                let (log, apply) = *stages;
                (self.log, self.apply) = (Some(log), Some(apply));
            }
            Effect::Applied(output) => self.deliver(output, env)?,
        }
        Ok(())
    }

    fn send(&mut self, messages: Vec<Message>, env: &mut Env) -> Step {
        for message in messages {
            env.witness.sends(self.id(), &message, &self.seen.durable)?;
            let to = message.to;
            // The transport notices some of the losses.
            if !env.send(self.id(), message) && env.workload.percent(20) {
                self.push_raft_input(raft_driver::Input::Unreachable(to), env);
            }
        }
        Ok(())
    }

    fn give_to_log(&mut self, work: LogWork, env: &mut Env) {
        let work = match work {
            LogWork::Write(append) if env.plant == PlantedBug::AckBeforeFsync => {
                let copy = copy_without_responses(&append);
                self.push_raft_input(raft_driver::Input::Persisted(append), env);
                LogWork::Write(copy)
            }
            LogWork::Hold(_) if env.plant == PlantedBug::SegmentsNotHeld => return,
            work => work,
        };
        let now = self.local(env);
        self.due.log_work(&work, || now);
        self.log_in.push_back(work);
    }

    fn give_to_apply(&mut self, mut order: Order<()>, env: &mut Env) -> Step {
        match &mut order {
            // The log already has the snapshot, but its database is not installed yet.
            Order::Install(_)
                if !env.is_calm && env.swarm.degraded.is_none() && env.schedule.percent(8) =>
            {
                return Err(Stop::Power);
            }
            Order::Leadership(None) if env.plant == PlantedBug::DeposedLeaderRevokes => {
                return Ok(());
            }
            // The lessor would otherwise keep its old term, and expire no lease in the new one.
            Order::Leadership(Some(_)) if env.plant == PlantedBug::DeposedLeaderRevokes => {
                self.apply_in.push_back(Order::Leadership(None));
            }
            Order::Apply(batch) if env.plant == PlantedBug::DivergentApply && self.id() == 1 => {
                for committed in &mut batch.entries {
                    if env.disk.percent(2) {
                        change_put(committed);
                    }
                }
            }
            _ => {}
        }
        self.apply_in.push_back(order);
        self.due.now(Stage::Apply);
        Ok(())
    }

    /// Lets the log writer write everything in its mailbox. `is_armed`: the power fails during that write.
    pub(super) fn run_log(&mut self, is_armed: bool, env: &mut Env) -> Step {
        let (now, writes) = (self.local(env), self.seen.durable_writes);
        let Some(log) = &mut self.log else { return Ok(()) };
        let batch = self.log_batch.take().unwrap_or(self.log_in.len());
        for work in self.log_in.drain(..batch) {
            log.push(work);
        }
        if log.pending_writes() == 0 {
            log.write_staged()?;
        }
        let mut persisted = Vec::new();
        let mut around = Surroundings::new(self.life, now, &mut self.seen, env);
        log.write(false, &mut around, &mut persisted)?;
        log.record_snapshot(&mut around)?;
        around.end()?;
        if log.has_staged() {
            self.due.staged(now);
        } else if let Some(deadline) = log.deadline(now) {
            self.due.by(Stage::Log, deadline);
        }
        if is_armed && self.seen.durable_writes > writes {
            // Stop before the responses are sent.
            return Err(Stop::Torn);
        }
        let responses = take_responses(&mut persisted);
        for append in persisted {
            if let Some(snapshot) = &append.snapshot
                && env.plant == PlantedBug::ReceivedGoesEarly
            {
                wal::snap::remove_orphan_dbs(&self.snap, snapshot.metadata.index.0)?;
            }
            if env.plant != PlantedBug::AckBeforeFsync {
                self.node_in.push_back(Input::Replica(raft_driver::Input::Persisted(append)));
                if self.node_awaits_log() {
                    self.due.now(Stage::Node);
                }
            }
        }
        self.send(responses, env)?;
        self.make_segment_ready();
        self.end_turn(Stage::Log, env)
    }

    /// Lets the WAL reader read the entries that raft has asked for.
    pub(super) fn run_wal_reader(&mut self, env: &mut Env) -> Step {
        while let Some(fetch) = self.fetches.pop_front() {
            let mut around = Surroundings::new(self.life, self.local(env), &mut self.seen, env);
            let input = self.wal_reader.run(fetch, &mut around);
            around.end()?;
            if matches!(&input, raft_driver::Input::Fetched(_, entries) if !entries.is_empty()) {
                env.mark(Mark::EntriesFromWal);
            }
            self.push_raft_input(input, env);
        }
        Ok(())
    }

    /// Samples the stages, as the server's task does once per heartbeat interval.
    pub(super) fn look_for_stall(&mut self, env: &mut Env) {
        let mut has_run = mem::take(&mut self.has_run);
        has_run[Actor::Committer as usize] |=
            self.first_sync_us.take_if(|at| *at <= env.now_us()).is_some();
        let samples = [Actor::Log, Actor::Committer, Actor::Apply].map(|actor| {
            let has_progressed =
                has_run[actor as usize] && env.plant != PlantedBug::QueueingCountsAsStall;
            let waits_for_space = (actor == Actor::Log && self.seen.space.wal_waits)
                || (actor == Actor::Committer && self.seen.space.commit_waits);
            if (self.awake[actor as usize] && !has_progressed) || waits_for_space {
                Sample::Waiting
            } else {
                Sample::Alive
            }
        });
        let stalled = self.detector.tick(samples);
        if mem::replace(&mut self.stalled, stalled) != stalled
            && env.plant != PlantedBug::StallNotReported
        {
            env.trace(self.id(), "stalled", [stalled.map_or(0, |stage| stage as u64 + 1), 0, 0]);
            self.push_input(Input::Stalled(stalled), env);
        }
        self.hand_back_writes(env);
        self.wake_at(Actor::Stall, self.local(env) + HEARTBEAT, env);
    }

    fn make_segment_ready(&mut self) {
        if mem::take(&mut self.seen.has_new_segment) {
            // As in the server, the WAL reserves the segment itself after a failure.
            let _ = self.preallocator.run();
        }
    }

    /// Lets the apply stage handle everything in its mailbox, and then the work that is due.
    pub(super) fn run_apply(&mut self, env: &mut Env) -> Step {
        let late =
            if env.plant == PlantedBug::ApplyClockLate { CLOCK_LATE } else { Duration::ZERO };
        let now = self.local(env).saturating_sub(late);
        if let Some(stage) = &mut self.apply {
            for order in self.apply_in.drain(..) {
                stage.push(order);
            }
        }
        let mut output = Output::default();
        while let Some(stage) = &mut self.apply {
            let mut around = Surroundings::new(self.life, now, &mut self.seen, env);
            let goes_on = stage.step(&mut around, &mut output)?;
            if !goes_on {
                stage.run_due_work(&mut around, &mut output)?;
            }
            around.end()?;
            self.deliver(mem::take(&mut output), env)?;
            if !goes_on {
                break;
            }
        }
        if self.seen.uncommitted > env.swarm.backlog_bytes {
            env.mark(Mark::ApplyPaused);
        }
        if let Some(deadline) = self.apply.as_mut().and_then(ApplyStage::deadline) {
            self.due.by(Stage::Apply, deadline + late);
        }
        self.end_turn(Stage::Apply, env)
    }

    /// Delivers the output of the apply stage.
    fn deliver(&mut self, output: Output<()>, env: &mut Env) -> Step {
        let is_direct = self.workers.is_some() && schedule::responds_directly(&output);
        let Output { inputs, answers, events, reloaded, jobs, replaced } = output;
        if self.unreported.must_wake(&inputs) {
            inputs.into_iter().for_each(|input| self.push_raft_input(input, env));
        } else {
            self.node_in.extend(inputs.into_iter().map(Input::Replica));
        }
        self.release_reads(env)?;
        let answer = |live: &mut Self, env: &mut Env| {
            answers.iter().try_for_each(|it| live.answer_write(it.request_id, &it.outcome, env))
        };
        if is_direct { self.respond_directly(env, answer) } else { answer(self, env) }?;
        if !events.is_empty() && self.watch.streams() > 0 {
            self.watch_in.extend(events.into_iter().map(Work::Events));
            self.wake(Actor::Watch, env);
        }
        if let Some(revision) = reloaded {
            self.reload_watchers(revision, env);
        }
        if !jobs.is_empty() {
            self.committer_in.extend(jobs);
            self.wake(Actor::Committer, env);
        }
        drop(replaced);
        Ok(())
    }

    fn reload_watchers(&mut self, revision: i64, env: &mut Env) {
        if self.watch.hub.stats().watchers > 0 {
            env.mark(Mark::WatchOverInstall);
        }
        if env.plant == PlantedBug::WatchOverInstall {
            let first = self.watch.hub.current_revision() + 1;
            let empty = |revision| Arc::new(EventBatch { revision, events: Vec::new() });
            self.watch_in.extend((first..=revision).map(empty).map(Work::Events));
        } else {
            self.watch_in.push_back(Work::Reloaded(revision));
        }
        self.wake(Actor::Watch, env);
    }

    fn answer_write(&mut self, name: u64, outcome: &machine::Outcome, env: &mut Env) -> Step {
        self.rounds.request_ended(name, self.local(env));
        let Some((client, number)) = self.waiters.remove(&name) else { return Ok(()) };
        if matches!(outcome, Ok(answer) if matches!(answer.response, machine::Response::Members(_)))
        {
            return Ok(());
        }
        let now_us = env.now_us();
        if let Some(degraded) = &mut env.degraded {
            degraded.acknowledged(self.id(), now_us);
        }
        let told = of_outcome(outcome);
        env.witness.acknowledged(name, &told)?;
        if let Some(filled) = env.filled.as_mut().filter(|_| !told.is_refused) {
            filled.acknowledged(self.id(), now_us);
        }
        if told.is_refused {
            env.mark(Mark::WriteRefused);
        } else {
            env.mark(Mark::Acknowledged);
            if self.status.role != Role::Leader {
                env.mark(Mark::AcknowledgedByFollower);
            }
        }
        env.trace(self.id(), "ack", [name, told.revision.unsigned_abs(), number]);
        self.answer(client, number, Answer::Written(told), env);
        Ok(())
    }

    /// Lets the committer run one job.
    pub(super) fn run_committer(&mut self, env: &mut Env) -> Step {
        let Some(job) = self.committer_in.pop_front() else { return Ok(()) };
        if env.plant == PlantedBug::SnapshotDataStale && self.stale.is_none() {
            self.stale = Some(self.backend.view());
        }
        let mut effects = Vec::new();
        let now = self.local(env);
        let mut around = Surroundings::new(self.life, now, &mut self.seen, env);
        let result = match job {
            Job::Commit { job, mut then }
                if around.plant() == PlantedBug::SnapshotBeforeCommit
                    && matches!(then.first(), Some(AfterCommit::SaveSnapshot(_))) =>
            {
                let save = then.remove(0);
                self.committer_in.push_front(Job::Commit { job, then });
                self.committer.finish(save, &mut around, &mut effects)
            }
            job => self.committer.run(job, &mut around, &mut effects),
        };
        around.end()?;
        for effect in effects {
            match effect {
                commit::Effect::Node(input) => self.push_input(input, env),
                commit::Effect::Answer((), Ok(())) => {}
                commit::Effect::Answer((), Err(why))
                    if self.has_bad_disk
                        || self.backend.damage().is_some()
                        || env.filled.is_some()
                        || why.contains("No space left on device")
                        || why.contains("not enough disk space") =>
                {
                    env.mark(Mark::DefragmentationFailed);
                    env.trace(self.id(), "no defrag", [why.len() as u64, 0, 0]);
                }
                commit::Effect::Answer((), Err(why)) => return Err(Stop::Failed(why)),
                commit::Effect::SendSnapshot(message, database) => {
                    env.mark(Mark::SnapshotSent);
                    let stale =
                        self.stale.take().filter(|_| env.plant == PlantedBug::SnapshotDataStale);
                    let database = stale.map_or(database, |view| view.snapshot());
                    self.outgoing.push((message, database));
                }
            }
        }
        result?;
        if !self.committer_in.is_empty() {
            self.wake(Actor::Committer, env);
        }
        Ok(())
    }

    /// Lets the watch stage pass new events to the watchers.
    pub(super) fn run_watch(&mut self, env: &mut Env) -> Step {
        let now = self.local(env);
        let gathered: VecDeque<Work> = mem::take(&mut self.watch_in);
        // It only breaks when it is told to stop, which never happens here.
        let _ = self.watch.turn(gathered, &self.reader, now)?;
        if let Some(deadline) = self.watch.deadline(now) {
            if deadline <= now {
                env.mark(Mark::WatchLagged);
                self.wake(Actor::Watch, env);
            } else {
                self.wake_at(Actor::Watch, deadline, env);
            }
        }
        Ok(())
    }

    fn status_is(&mut self, status: Status, env: &mut Env) -> Step {
        let before = mem::replace(&mut self.status, status);
        let leader = env.routes.get(&status.leader.0).copied().unwrap_or(0);
        env.trace(self.id(), "status", [status.term.0, leader, status.commit.0]);
        if status.term < before.term || status.commit < before.commit {
            let detail = format!("n{} goes from {before:?} to {status:?}", self.id());
            return Ok(broken("term and commit only grow", detail)?);
        }
        let (leads, led) = (status.role == Role::Leader, before.role == Role::Leader);
        if leads && !(led && status.term == before.term) {
            env.mark(Mark::Elected);
            if env.transferee.0 == self.id() && env.now_us() < env.transferee.1 {
                env.mark(Mark::TransferDone);
            }
            env.witness.leads(self.id(), status.term.0)?;
            if !env.witness.live_leases().is_empty() {
                env.mark(Mark::LeaderChangedWithLeases);
            }
        }
        if led && !leads {
            env.mark(Mark::Deposed);
        }
        if before.leader != status.leader {
            if status.leader == NodeId::NONE {
                env.trace(self.id(), "leaderless", [status.term.0, 0, 0]);
            }
            self.tell_reads_of_leader(status.leader != NodeId::NONE, env);
        }
        self.acknowledge_renewals(env)
    }
}

/// Copies a write without the responses that depend on it.
fn copy_without_responses(append: &Append) -> Append {
    Append {
        hard_state: append.hard_state,
        snapshot: append.snapshot.clone(),
        entries: append.entries.clone(),
        must_sync: append.must_sync,
        responses: Vec::new(),
        done: append.done.clone(),
    }
}

/// Changes the value of a put, for one member only.
fn change_put(committed: &mut raft_driver::Committed) {
    let request = match &committed.request {
        Some(request) => Some(InternalRaftRequest::clone(request)),
        None => InternalRaftRequest::decode_nested(committed.entry.data.clone()).ok(),
    };
    if let Some(mut request) = request
        && let Some(Request::Put(put)) = &mut request.request
    {
        put.value = Bytes::from_static(b"another");
        committed.request = Some(Arc::new(request));
    }
}
